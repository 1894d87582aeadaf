//! Validates a spec's access to the host: devices, privileges, and the volumes of a process.

use std::collections::BTreeSet;
use std::path::Path;

use super::validate::{Checked, demand};
use crate::{records, settings};
use skep_base::types::object::{ContainerSpec, MountKind, ServiceSpec};
use skep_base::types::workload::devices::{self, HostAccess, MAX_PATHS};
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Kind, Status, labels};
use skep_consensus::store::State;

pub(super) fn check(spec: &ServiceSpec) -> Checked {
    let access = HostAccess::of(&spec.annotations.labels);
    let container = spec.task.container();
    let message = || "--device, --privileged, --shm-size and the address of a port need a container".to_owned();
    let hint = "a process has the devices of its node that its user may open; see --user and --group";
    demand(access == HostAccess::default() || container.is_some_and(|it| !it.is_host()), message, hint)?;
    for address in &access.port_addresses {
        let message = || format!("label {}: no port in host mode is {address}", labels::PORT_ADDRESSES.key);
        let has_port = settings::ports(spec).iter().any(|port| address.is_for(port));
        demand(has_port, message, "publish it with mode=host, or take it out of the label")?;
        let message = || format!("port {address}: on the network host, the program itself chooses its address");
        demand(spec.task.networks.iter().all(|it| it.target != HOST_NETWORK_ID), message, "leave the address out")?;
    }
    let has_mount =
        container.is_some_and(|it| it.mounts.iter().any(|it| Path::new(&it.target) == Path::new("/dev/shm")));
    let message = || "--shm-size has no effect beside a mount at /dev/shm".to_owned();
    demand(access.shm_bytes.is_none() || !has_mount, message, "leave out one of them")?;
    container.filter(|it| it.is_host()).map_or(Ok(()), process_mounts)
}

/// Checks the mounts of a process task. Each volume appears under its target's base name, so the base names must be
/// distinct.
fn process_mounts(spec: &ContainerSpec) -> Checked {
    let mut bases = BTreeSet::new();
    for mount in &spec.mounts {
        let is_plain = matches!(&mount.kind, MountKind::Volume(volume) if volume.subpath.is_empty()
            && volume.driver.as_ref().is_none_or(|it| it.options.is_empty() && ["", "local"].contains(&it.name.as_str())));
        let message =
            || format!("mount {:.120} needs a container, and the image host runs a plain process", mount.target);
        let hint = "a process has the files of its node, and named volumes without options: --mount src=NAME,dst=/data";
        demand(is_plain && !mount.source.is_empty(), message, hint)?;
        let is_new = Path::new(&mount.target).file_name().is_some_and(|base| bases.insert(base));
        let message = || format!("mount {:.120}: the targets of a process must end in different names", mount.target);
        demand(is_new, message, "it finds each volume in $SKEP_VOLUMES_DIR, under that name")?;
    }
    Ok(())
}

pub(super) fn check_swarm(state: &State, spec: &ServiceSpec) -> Checked {
    let others = state.services().map(|it| &it.spec).filter(|it| it.annotations.name != spec.annotations.name);
    if spec.annotations.labels.contains_key(labels::DEVICES.key)
        && devices::paths(others.chain([spec])).len() > MAX_PATHS
    {
        let message = format!("the services of a swarm ask for at most {MAX_PATHS} different devices");
        let hint = "name a directory of devices, such as /dev/dri";
        return Err(Status::new(Code::FailedPrecondition, message).with_hint(hint));
    }
    check_restrictions(state, spec)
}

/// Refuses a new label that should restrict the access to the host, and would have no effect.
fn check_restrictions(state: &State, spec: &ServiceSpec) -> Checked {
    // A deploy has checked its files before its first write, and its undo or a rollback must be able to write any old spec.
    let stack = spec.annotations.labels.get(STACK_LABEL);
    if stack.is_some_and(|stack| records::get::<StackLease>(state, stack).is_some()) {
        return Ok(());
    }
    let stored = state.by_name(Kind::Service, &spec.annotations.name);
    let old = stored.and_then(|stored| state.service(stored.object.id()));
    settings::restrictions::check_service(old.map(|old| &old.spec), spec)
}
