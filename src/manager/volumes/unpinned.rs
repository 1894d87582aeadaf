//! Keeps the task of a service that is not pinned on the node that has its volumes.
//!
//! Such a service is usually older than the default that pins volumes. It gets no label and no claim, because a claim would
//! change its update order and begin its backups. Its task only waits, where it would otherwise start on an empty volume.
//!
//! A task is free to move if the volume is disposable or released, if the name means a volume on each node (`per_node`), if
//! the node was removed, or if the swarm has `--pin-volumes=false`.

use super::{all_names, data_node, expanded_name, find, has_volumes, live_tasks, must_follow, per_node, places};
use super::{sample, slots, stable_names, volume_names};
use skep_base::template::NodeFields;
use skep_base::types::labels::DISPOSABLE_VOLUMES;
use skep_base::types::object::{Service, Task, TaskState};
use skep_base::types::workload::volumes;
use skep_base::types::{NodeId, Selector};
use skep_consensus::store::State;

/// A volume without a claim, for whose node a task waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnpinnedVolume {
    pub name: String,
    pub node: NodeId,
    pub hostname: String,
}

impl UnpinnedVolume {
    /// Returns the ways to let `task` run on another node.
    pub fn ways_out(&self, task: &Task) -> String {
        let name = &self.name;
        let annotations = &task.service_annotations;
        let mut disposable = DISPOSABLE_VOLUMES.of(&annotations.labels);
        for mount in task.spec.container().into_iter().flat_map(|container| container.local_volumes()) {
            if expanded_name(task, &NodeFields::default(), mount).is_some_and(|it| it == *name) {
                // The label cannot name a volume whose name is a template.
                disposable.insert(if mount.source == *name { name.clone() } else { mount.target.clone() });
            }
        }
        let disposable = disposable.into_iter().collect::<Vec<_>>().join(",");
        format!(
            "`skep volume move {name} NODE` moves the data; `skep volume release {name}` starts without it; for a cache, \
             `skep service update --label-add {}={disposable} {}`",
            DISPOSABLE_VOLUMES.key, annotations.name
        )
    }

    /// Returns whether an earlier task of the slot is still stopping on the volume. A node that returns may have one.
    pub fn is_busy(&self, state: &State, task: &Task) -> bool {
        let mut stopping = live_tasks(state, self.node).filter(|other| !other.is_wanted());
        stopping.any(|other| must_follow(state, task, other) && volume_names(other).contains(&self.name))
    }
}

/// Returns a volume that the slot of `task` would leave behind on any other node than the volume's.
pub fn of_task(state: &State, task: &Task) -> Option<UnpinnedVolume> {
    let service = state.service(task.owner_id()?)?;
    let is_pinned = volumes::is_pinned(&service.spec.annotations.labels);
    if is_pinned || !has_volumes(service) || !super::swarm_defaults(state).pin_volumes {
        return None;
    }
    for name in stable_names(task) {
        if find(state, &name).is_some() || per_node::follows_from(service, &name) {
            continue;
        }
        let Some(place) = places::place(state, &name).filter(|place| place.exists && !place.is_per_node) else {
            continue;
        };
        // Another service with the same name may have overwritten the place, so the slot's own node comes first.
        let Some(node) = state.node(task.node_id.or(data_node(task)).unwrap_or(place.node)) else { continue };
        if !is_used_elsewhere(state, service, &name, node.id) {
            return Some(UnpinnedVolume { name, node: node.id, hostname: node.description.hostname.clone() });
        }
    }
    None
}

/// Returns whether the first task of a service would wait for the node of a volume without a claim.
pub fn keeps(state: &State, service: &Service) -> bool {
    has_volumes(service) && of_task(state, &sample(service, *slots(service).start())).is_some()
}

/// Returns whether another service has a volume of this name on another node: it runs there, or its constraints say so.
fn is_used_elsewhere(state: &State, own: &Service, name: &str, node: NodeId) -> bool {
    let runs_elsewhere = |task: &Task| {
        let runs = task.is_wanted() && task.status.state == TaskState::Running && !task.is_one_off();
        runs && task.node_id != Some(node) && volume_names(task).iter().any(|it| it == name)
    };
    let mounts_name = |other: &Service| {
        let mut mounts = other.spec.task.container().into_iter().flat_map(|container| container.local_volumes());
        mounts.any(|mount| mount.source == name || mount.source.contains("{{")) && all_names(other).contains(name)
    };
    let mut sharing = state.services().filter(|other| other.id != own.id && mounts_name(other));
    sharing.any(|other| {
        state.tasks(Selector::Service(other.id)).any(runs_elsewhere)
            || per_node::exclude_each_other(&own.spec.task, &other.spec.task, state.nodes())
    })
}
