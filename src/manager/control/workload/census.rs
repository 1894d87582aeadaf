//! One pass over all tasks, for the status page and the metrics.

use std::collections::{BTreeMap, BTreeSet};

use crate::orchestrator::record::Record;
use skep_base::types::object::{NodeState, Task, TaskState};
use skep_base::types::workload::overview::{Phase, PhaseCounts};
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;

/// The current tasks of all services: every task that has not ended, and the newest task of each slot.
pub(super) struct Census<'a> {
    pub tasks: Vec<(&'a Task, Phase)>,
    services: BTreeMap<ObjectId, ServiceCounts>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServiceCounts {
    pub phases: PhaseCounts,
    /// The restarts of all slots since their task template last changed.
    pub restarts: u64,
}

impl<'a> Census<'a> {
    pub fn take(state: &'a State) -> Self {
        let down: BTreeSet<NodeId> =
            state.nodes().filter(|node| node.status.state == NodeState::Down).map(|node| node.id).collect();
        let slotted = |task: &'a Task| {
            let record = Record::of(task);
            let node = if task.is_global() { task.node_id } else { None };
            Some(((task.service_id?, task.slot, node), record.sequence, record.restarts.count, task))
        };
        let mut sorted: Vec<_> = state.all_tasks().filter_map(slotted).collect();
        sorted.sort_unstable_by_key(|(slot, sequence, ..)| (*slot, *sequence));
        let mut census = Self { tasks: Vec::new(), services: BTreeMap::new() };
        for (position, (slot, _, restarts, task)) in sorted.iter().copied().enumerate() {
            let next = sorted.get(position + 1).filter(|(next, ..)| *next == slot);
            let earlier = position.checked_sub(1).map(|it| &sorted[it]).filter(|(earlier, ..)| *earlier == slot);
            let is_restart = restarts > earlier.map_or(0, |(_, _, restarts, _)| *restarts);
            let counts = census.services.entry(slot.0).or_default();
            counts.restarts += if next.is_none() { restarts } else { 0 };
            let is_lost = task.node_id.is_some_and(|node| down.contains(&node));
            if let Some(phase) = phase(task, next.is_none(), is_restart, is_lost) {
                counts.phases.count(phase);
                census.tasks.push((task, phase));
            }
        }
        census
    }

    pub fn of_service(&self, service: ObjectId) -> ServiceCounts {
        self.services.get(&service).copied().unwrap_or_default()
    }
}

/// Classifies a task. Returns `None` for an ended task that is kept only as history.
fn phase(task: &Task, is_last: bool, is_restart: bool, is_lost: bool) -> Option<Phase> {
    let is_kept = is_last && task.desired_state != TaskState::Remove;
    Some(match task.status.state {
        TaskState::Complete if is_kept => Phase::Complete,
        TaskState::Failed | TaskState::Rejected if is_kept => Phase::Failing,
        state if state.is_terminal() => return None,
        _ if is_lost => Phase::Lost,
        _ if !task.is_wanted() => Phase::Stopping,
        TaskState::Running if task.is_serving() => Phase::Running,
        TaskState::Running => Phase::Failing,
        _ if is_restart && task.desired_state == TaskState::Ready => Phase::Failing,
        TaskState::New | TaskState::Pending => Phase::Pending,
        _ => Phase::Starting,
    })
}
