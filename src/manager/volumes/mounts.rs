//! Everything that a task mounts from a disk, whether or not it can have a claim.

use super::expanded_name;
use super::tied::overlap;
use crate::base::template::NodeFields;
use crate::base::types::object::{Mount, MountKind, Task};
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

/// Whether a task on the claim's node can change its data, also through a path above or below it.
pub fn can_write(task: &Task, claim: &str) -> bool {
    of(task).any(|(name, mount)| !mount.read_only && (name == claim || overlap(&name, claim)))
}
