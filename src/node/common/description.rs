//! What a node tells others about itself.

use skep_base::image::emulation::emulated;
use skep_base::image::platform::Platform;
use skep_base::pki;
use skep_base::types::api::{FEATURE_LEVEL, Hello, PROTOCOL};
use skep_base::types::object::NodeDescription;
use skep_base::types::{Lineage, Position, Revision};

/// Describes this machine as it is now. `name` replaces the host name.
pub fn describe(name: Option<&str>) -> NodeDescription {
    let mut description = describe_machine(name);
    match super::links::addresses() {
        Ok(addresses) => description.update_facts(|facts| facts.link_addresses = addresses),
        Err(error) => debug!("cannot list the addresses of this machine: {error}"),
    }
    description
}

/// Describes the properties of the machine that do not change while a node runs.
pub fn describe_machine(name: Option<&str>) -> NodeDescription {
    let system = rustix::system::uname();
    let text = |name: &std::ffi::CStr| name.to_string_lossy().into_owned();
    let memory = rustix::system::sysinfo();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut description = NodeDescription {
        nano_cpus: cores as i64 * 1_000_000_000,
        memory_bytes: memory.totalram as i64 * i64::from(memory.mem_unit),
        hostname: name.map(str::to_owned).unwrap_or_else(|| text(system.nodename())),
        architecture: text(system.machine()),
        os: text(system.sysname()).to_lowercase(),
        engine_version: env!("CARGO_PKG_VERSION").to_owned(),
        ..NodeDescription::default()
    };
    description.state_feature_level();
    let native = Platform::native(&description.architecture);
    description.update_facts(|facts| {
        facts.platforms.native = Some(native.to_string());
        facts.platforms.emulated = emulated().iter().map(Platform::to_string).collect();
    });
    description
}

/// The hello of a node that is not a member of the Raft group.
pub fn non_member_hello(identity: &pki::Identity, boot: u64, nonce: u64, advertise: &str) -> Hello {
    Hello {
        protocol: PROTOCOL,
        cluster_id: identity.cluster_id,
        node_id: identity.node_id,
        raft_id: None,
        lineage: Lineage(0),
        boot,
        nonce,
        last: Position::default(),
        advertise: advertise.to_owned(),
        feature_level: FEATURE_LEVEL,
        revision: Revision(0),
    }
}
