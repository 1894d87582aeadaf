//! Everything that a task mounts from a disk, whether or not it can have a claim.

use super::expanded_name;
use super::tied::overlap;
use crate::base::template::NodeFields;
use crate::base::types::object::{Annotations, Driver, Mount, MountKind, Task};
use crate::base::types::workload::volumes::{STACK_LABEL, path_name};

/// Each volume and bind mount, with the name that its claim would have. An anonymous volume is `SERVICE at TARGET`.
pub fn of(task: &Task) -> impl Iterator<Item = (String, &Mount)> {
    let service = &task.service_annotations;
    task.spec.container().into_iter().flat_map(|it| &it.mounts).filter_map(move |mount| {
        let name = match mount.kind {
            MountKind::Bind(_) => {
                let stack = service.labels.get(STACK_LABEL);
                stack.map_or_else(|| mount.source.clone(), |stack| path_name(stack, &mount.source))
            }
            MountKind::Volume(_) if mount.source.is_empty() => format!("{} at {}", service.name, mount.target),
            MountKind::Volume(_) if mount.source.contains(".Node.") => mount.source.clone(),
            MountKind::Volume(_) | MountKind::Cluster => expanded_name(task, &NodeFields::default(), mount)?.into(),
            MountKind::Tmpfs(_) | MountKind::Npipe => return None,
        };
        Some((name, mount))
    })
}

/// Returns the source of a bind mount, or the directory that a volume binds.
pub fn host_path(mount: &Mount) -> Option<&String> {
    if matches!(mount.kind, MountKind::Bind(_)) { Some(&mount.source) } else { device_of(mount) }
}

pub fn device_of(mount: &Mount) -> Option<&String> {
    let MountKind::Volume(volume) = &mount.kind else { return None };
    let options = &volume.driver.as_ref()?.options;
    let is_bind = options.get("o")?.split(',').any(|word| ["bind", "rbind"].contains(&word));
    options.get("device").filter(|device| is_bind && device.starts_with('/'))
}

/// Whether a task on the claim's node can change its data, also through a path above or below it.
pub fn can_write(task: &Task, claim: &str) -> bool {
    of(task).any(|(name, mount)| !mount.read_only && (name == claim || overlap(&name, claim)))
}

/// The stack of a service, if the mount declares a plain volume of that stack. An external volume has no label. Neither has
/// a volume that `--compose` names after its service.
pub fn stack<'a>(service: &'a Annotations, mount: &Mount) -> Option<&'a str> {
    let (stack, MountKind::Volume(volume)) = (service.labels.get(STACK_LABEL)?, &mount.kind) else { return None };
    let is_of_service = || mount.source.strip_prefix(&service.name).is_some_and(|rest| rest.starts_with('.'));
    let is_declared = volume.labels.get(STACK_LABEL).map_or_else(is_of_service, |label| label == stack);
    (is_declared && volume.driver.as_ref().is_none_or(is_plain)).then_some(stack.as_str())
}

/// Whether a volume with this driver is only a directory of the node's store.
pub fn is_plain(Driver { name, options }: &Driver) -> bool {
    ["", "local"].contains(&name.as_str()) && options.is_empty()
}

/// The [`Claim::stack`](crate::base::types::workload::volumes::Claim::stack) of a volume with which this task is the first to run.
pub(super) fn claimant(task: &Task, name: &str) -> Option<String> {
    let (_, mount) = of(task).find(|(own, mount)| own == name && matches!(mount.kind, MountKind::Volume(_)))?;
    let service = &task.service_annotations;
    service.labels.contains_key(STACK_LABEL).then(|| stack(service, mount).unwrap_or_default().to_owned())
}
