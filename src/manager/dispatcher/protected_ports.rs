//! Tells a node which task ports of its processes protected routes lead to, so that it filters them.
//!
//! The task cannot tell its node. A route gets a password without a new task, and a task of 0.8.0 says nothing of its routes.

use std::collections::{BTreeMap, BTreeSet};

use skep_base::types::labels::FILTERS_TASK_PORTS;
use skep_base::types::object::{ServiceSpec, Task};
use skep_base::types::workload::PROCESS_EXECUTOR;
use skep_base::types::workload::addresses::protected_targets;
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;

/// What one stream has to say of the ports.
#[derive(Debug, Default)]
pub(super) struct ProtectedPortFeed {
    by_task: BTreeMap<ObjectId, BTreeSet<u16>>,
    is_dirty: bool,
}

impl ProtectedPortFeed {
    /// Follows a change of one of the receiver's tasks, or of its service. `task` is `None` if it was removed.
    pub fn note(&mut self, state: &State, id: ObjectId, task: Option<&Task>) {
        let ports = task.map(|task| of_task(state, task)).unwrap_or_default();
        let before = if ports.is_empty() { self.by_task.remove(&id) } else { self.by_task.insert(id, ports.clone()) };
        self.is_dirty |= before.unwrap_or_default() != ports;
    }

    /// Returns `None` if the receiver is up to date, or could not decode the record.
    pub fn next(&mut self, state: &State, receiver: NodeId) -> Option<Assignment> {
        if !self.is_dirty || state.node(receiver)?.description.feature_level()? < FILTERS_TASK_PORTS.level {
            return None;
        }
        self.is_dirty = false;
        Some(Assignment::ProtectedPorts(self.by_task.values().flatten().copied().collect()))
    }
}

/// Returns whether the task is a process with a filtered port. Its node must then know the swarm's nodes, to admit them.
pub(super) fn needs_peers(state: &State, task: &Task) -> bool {
    is_live_process_with_ports(task)
        && (FILTERS_TASK_PORTS.of(&task.service_annotations.labels) || !targets(state, task).is_empty())
}

/// Returns whether a write of a service changes which ports of its tasks are protected.
pub(super) fn differ(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    protected_targets(&old.annotations.labels) != protected_targets(&new.annotations.labels)
}

fn of_task(state: &State, task: &Task) -> BTreeSet<u16> {
    if !is_live_process_with_ports(task) {
        return BTreeSet::new();
    }
    let targets = targets(state, task);
    let ports = task.status.ports.iter().filter(|port| targets.iter().any(|it| u32::from(*it) == port.target_port));
    ports.filter_map(|port| port.published_port.try_into().ok()).collect()
}

/// A task outlives its service for the time that it takes to stop.
fn targets(state: &State, task: &Task) -> BTreeSet<u16> {
    let service = task.service_id.and_then(|id| state.service(id));
    protected_targets(&service.map_or(&task.service_annotations, |service| &service.spec.annotations).labels)
}

fn is_live_process_with_ports(task: &Task) -> bool {
    let has_ports = task.endpoint.as_ref().is_some_and(|endpoint| !endpoint.spec.ports.is_empty());
    has_ports && !task.status.state.is_terminal() && task.spec.executor() == PROCESS_EXECUTOR
}
