//! Refuses a spec that asks for a read-only Docker socket and would not get one.
//!
//! This module checks only the spec. The node checks the mounts again, against its own paths, symlinks and volumes.

use super::validate::{Checked, demand};
use skep_base::types::object::{MountKind, ServiceSpec};
use skep_base::types::workload::docker_socket::{
    LABEL, USUAL_PATHS, clean, is_read_only, leads_to_usual_path, node_path,
};

pub(super) fn check(spec: &ServiceSpec) -> Checked {
    let container = spec.task.container();
    if !is_read_only(&spec.annotations.labels) {
        // Other misplaced labels cause only a warning. This one is an error, because the task would get full access.
        let mut keys = spec.annotations.labels.keys().chain(container.iter().flat_map(|it| it.labels.keys()));
        let message = || format!("label {LABEL} is misplaced or misspelt, so the task would get the full socket");
        let hint = "it is a label of the service (--label, or deploy.labels), in lower case";
        return demand(!keys.any(|key| key.trim().eq_ignore_ascii_case(LABEL)), message, hint);
    }
    let message = || format!("label {LABEL} needs a container: nothing keeps a process from the sockets of its node");
    demand(container.is_some_and(|it| !it.is_host()), message, "name an image, or leave the label out")?;
    for mount in container.iter().flat_map(|container| &container.mounts) {
        let Some(path) = node_path(mount).map(clean) else { continue };
        let is_replaced = matches!(mount.kind, MountKind::Bind(_)) && USUAL_PATHS.iter().any(|it| path == clean(it));
        let message = || {
            let target = &mount.target;
            let path = path.display();
            format!("mount {target:.120}: {path} gives the task the full Docker socket, in spite of label {LABEL}")
        };
        let hint = "bind /var/run/docker.sock itself, and no directory above it";
        demand(is_replaced || !leads_to_usual_path(&path), message, hint)?;
    }
    Ok(())
}
