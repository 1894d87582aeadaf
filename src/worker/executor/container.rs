//! The description of a container that both container executors read.
//!
//! Each executor takes a [`Description`] apart without `..`, so a new field does not compile until both handle it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::spec::{Limits, resource_variables};
use super::stop::DEFAULT_STOP_GRACE_MS;
use super::{Launch, NodeInfo};
use skep_base::types::labels::FIREWALL;
use skep_base::types::object::{
    ContainerSpec, DnsConfig, Driver, Isolation, Mount, MountKind, PortConfig, Privileges, Protocol, PublishMode, Task,
    TmpfsOptions, Ulimit,
};
use skep_base::types::workload::devices::HostAccess;
use skep_base::types::workload::host_ports::Port;
use skep_base::types::workload::volumes::system::is_missing_system_file;
use skep_base::types::workload::{addresses, docker_socket};

/// What a task asks of its container, before the defaults of the image apply. It holds no secret data.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    pub image: String,
    /// With Swarm's own.
    pub labels: BTreeMap<String, String>,
    pub entrypoint: Vec<String>,
    pub args: Vec<String>,
    pub hostname: String,
    /// A name without a value unsets the image's variable.
    pub env: Vec<String>,
    pub dir: String,
    pub user: String,
    pub groups: Vec<String>,
    pub privileges: Privileges,
    pub init: Option<bool>,
    pub tty: bool,
    pub open_stdin: bool,
    /// It is a one-off task's, and starts only with the streams of its client.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_client: bool,
    pub read_only: bool,
    pub stop_signal: String,
    pub stop_grace_ms: u64,
    pub mounts: Vec<Mount>,
    /// Where the secrets and then the configs appear in the container.
    pub file_targets: Vec<PathBuf>,
    pub hosts: Vec<String>,
    pub dns: DnsConfig,
    pub sysctls: BTreeMap<String, String>,
    pub capability_add: Vec<String>,
    pub capability_drop: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    pub oom_score_adj: i64,
    pub limits: Limits,
    pub log_driver: Option<Driver>,
    pub host_access: HostAccess,
}

impl Description {
    pub fn new(launch: &Launch, spec: &ContainerSpec, node: &NodeInfo) -> Self {
        let task = &launch.task;
        let own = spec.clone();
        let resources = resource_variables(task).map(|(name, value)| format!("{name}={value}"));
        let secrets = launch.secrets.iter().map(|file| Path::new("/run/secrets").join(&file.target.name));
        let configs = launch.configs.iter().map(|file| Path::new("/").join(&file.target.name));
        Self {
            image: own.image,
            labels: labels(task, spec, node),
            entrypoint: own.command,
            args: own.args,
            hostname: own.hostname,
            env: own.env.into_iter().chain(resources).collect(),
            dir: own.dir,
            user: own.user,
            groups: own.groups,
            privileges: own.privileges.unwrap_or_default(),
            init: own.init,
            tty: own.tty,
            open_stdin: own.open_stdin,
            awaits_client: task.awaits_client(),
            read_only: own.read_only,
            stop_signal: own.stop_signal,
            stop_grace_ms: own.stop_grace_period_ms.unwrap_or(DEFAULT_STOP_GRACE_MS),
            mounts: own.mounts.into_iter().filter(|mount| !is_missing_system_file(mount)).collect(),
            file_targets: secrets.chain(configs).collect(),
            hosts: own.hosts,
            dns: own.dns.unwrap_or_default(),
            sysctls: own.sysctls,
            capability_add: own.capability_add,
            capability_drop: own.capability_drop,
            ulimits: own.ulimits,
            oom_score_adj: own.oom_score_adj,
            limits: Limits::new(task.spec.resources.as_ref(), own.pids_limit),
            log_driver: task.log_driver.clone().or_else(|| task.spec.log_driver.clone()),
            host_access: HostAccess::of(&task.service_annotations.labels),
        }
    }
}

/// The last entry of a name counts, and one without a value unsets it.
pub fn environment(entries: impl DoubleEndedIterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let is_last = |entry: &String| seen.insert(entry.split('=').next().map(str::to_owned));
    let mut kept: Vec<_> = entries.rev().filter(is_last).filter(|entry| entry.find('=') > Some(0)).collect();
    kept.reverse();
    kept
}

/// Refuses what no container on Linux can have.
pub fn check(spec: &ContainerSpec) -> io::Result<()> {
    if spec.isolation != Isolation::Default {
        bail!("isolation needs a Windows node");
    }
    if spec.privileges.as_ref().is_some_and(|privileges| privileges.credential_spec.is_some()) {
        bail!("credential-spec needs a Windows node");
    }
    spec.mounts.iter().try_for_each(|Mount { kind, target, .. }| match kind {
        MountKind::Npipe => bail!("mount {target}: a named pipe needs a Windows node"),
        MountKind::Cluster => bail!("mount {target}: cluster volumes are not supported"),
        MountKind::Bind(_) | MountKind::Volume(_) | MountKind::Tmpfs(_) => Ok(()),
    })
}

/// The ports of the task's status: each with the port of the node that leads to its target.
pub fn mapped_ports(task: &Task, is_on_host: bool, reserved: &[PortConfig]) -> Vec<PortConfig> {
    let wanted = ports(task).iter().cloned();
    if is_on_host {
        return wanted.map(|port| PortConfig { published_port: port.target_port, ..port }).collect();
    }
    wanted.filter(is_fixed).chain(reserved.iter().cloned()).collect()
}

/// A port of the node that leads to a port of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Binding {
    pub protocol: Protocol,
    /// `None` is every address.
    pub ip: Option<IpAddr>,
    pub port: u16,
    pub target: u16,
    /// Clients other than the IPv4 proxies of the swarm use it.
    pub is_public: bool,
}

/// A port behind the proxy is bound at the node's own address, and a port in host mode at the addresses of its label or else at the
/// published ones.
pub fn bindings(task: &Task, mapped: &[PortConfig], node: &NodeInfo) -> Vec<Binding> {
    let mut modes = BTreeMap::<_, Vec<PublishMode>>::new();
    for port in mapped {
        let key = (port.target_port as u16, port.protocol, port.published_port as u16);
        modes.entry(key).or_default().push(port.publish_mode);
    }
    let mut bindings = Vec::new();
    let addresses = HostAccess::of(&task.service_annotations.labels).port_addresses;
    for ((target, protocol, port), modes) in modes {
        let is_ingress = modes.contains(&PublishMode::Ingress);
        let is_host = modes.contains(&PublishMode::Host);
        let is_public = is_host || node.listen_ip.is_ipv6();
        let this = |it: &&PortConfig| {
            (it.target_port, it.protocol, it.published_port) == (target.into(), protocol, port.into())
        };
        let own = addresses.iter().filter(|address| mapped.iter().filter(this).any(|port| address.is_for(port)));
        let own: Vec<_> = own.map(|address| Some(address.ip)).collect();
        let mut ips = node.exposure.container_ips(node.listen_ip, is_ingress, is_host && own.is_empty());
        ips.extend(own);
        bindings.extend(ips.into_iter().map(|ip| Binding { protocol, ip, port, target, is_public }));
    }
    bindings
}

/// Returns the bindings of the ports that the host's firewall must apply to.
pub fn firewalled_bindings(task: &Task, is_on_host: bool, node: &NodeInfo) -> Vec<Binding> {
    if is_on_host {
        return Vec::new();
    }
    let listed = FIREWALL.of(&task.service_annotations.labels);
    let mut wanted = ports(task).to_vec();
    wanted.retain(|port| is_fixed(port) && listed.contains(&Port::of(port)));
    let mut found = bindings(task, &wanted, node);
    found.retain(|binding| !binding.ip.is_some_and(|ip| ip.is_loopback()));
    found
}

/// The ports that a task publishes, in both modes.
pub fn ports(task: &Task) -> &[PortConfig] {
    task.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.spec.ports)
}

/// Whether the spec names the node's port.
pub fn is_fixed(port: &PortConfig) -> bool {
    port.publish_mode == PublishMode::Host && port.published_port != 0
}

/// Swarm's labels come last, so that a spec cannot claim another task's container.
fn labels(task: &Task, spec: &ContainerSpec, node: &NodeInfo) -> BTreeMap<String, String> {
    let own = own_labels(task, node).map(|(name, value)| (name.to_owned(), value));
    spec.labels.clone().into_iter().chain(own).collect()
}

pub fn own_labels(task: &Task, node: &NodeInfo) -> [(&'static str, String); 7] {
    [
        ("com.docker.swarm.task", String::new()),
        (TASK_ID_LABEL, task.id.to_string()),
        ("com.docker.swarm.task.name", task.full_name()),
        (NODE_ID_LABEL, node.id.to_string()),
        (DATA_DIR_LABEL, node.data_dir.to_string_lossy().into_owned()),
        ("com.docker.swarm.service.id", task.service_id.map(|id| id.to_string()).unwrap_or_default()),
        ("com.docker.swarm.service.name", task.service_annotations.name.clone()),
    ]
}

pub const NODE_ID_LABEL: &str = "com.docker.swarm.node.id";

pub const DATA_DIR_LABEL: &str = "skep.data-dir";

pub const TASK_ID_LABEL: &str = "com.docker.swarm.task.id";

/// Whether a mount asks for the engine's socket, and so gets the node's Docker API.
pub fn is_docker_socket(mount: &Mount) -> bool {
    docker_socket::is_socket(mount)
}

/// Whether a route with `auth=`, `allow=` or `forward-auth=` leads to the task.
pub fn has_protected_route(task: &Task) -> bool {
    !addresses::protected_targets(&task.service_annotations.labels).is_empty()
}

/// SwarmKit stores further options as JSON, such as `[["exec"],["uid","1"]]`.
pub fn tmpfs_options(mount: &Mount, tmpfs: &TmpfsOptions) -> String {
    let mut options = vec![if mount.read_only { "ro" } else { "rw" }.to_owned()];
    options.extend((tmpfs.size_bytes > 0).then(|| format!("size={}", tmpfs.size_bytes)));
    options.extend((tmpfs.mode != 0).then(|| format!("mode={:o}", tmpfs.mode)));
    match serde_json::from_slice::<Option<Vec<Vec<String>>>>(tmpfs.options.as_bytes()) {
        Ok(pairs) => options.extend(pairs.iter().flatten().map(|pair| pair.join("="))),
        Err(_) => options.extend(tmpfs.options.split(',').filter(|option| !option.is_empty()).map(str::to_owned)),
    }
    options.join(",")
}

/// Rejects a task whose ports would be open to everybody.
pub const SHIM_LACKS_FIREWALL: &str = "the node's shim is too old for label skep.firewall";
