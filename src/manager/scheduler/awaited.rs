//! The mark of a task that the orchestrator may take back when its node returns. Its successor then waits for that decision.

use super::slot_tasks;
use skep_base::types::object::{NodeState, Task, TaskState};
use skep_consensus::store::State;

/// The label of an awaited task.
pub const LABEL: &str = "skep.awaited";

/// Whether the task was retired only because its node was lost, and may still be taken back.
pub fn is_awaited(task: &Task) -> bool {
    task.desired_state == TaskState::Shutdown
        && !task.status.state.is_terminal()
        && task.annotations.labels.contains_key(LABEL)
}

/// Whether the slot of a pending task has an awaited task whose node is back.
pub(super) fn has_returned_predecessor(state: &State, task: &Task) -> bool {
    let is_up = |other: &Task| {
        let node = other.node_id.and_then(|id| state.node(id));
        node.is_some_and(|node| node.status.state != NodeState::Down)
    };
    // The first task of a slot has no records.
    !task.annotations.labels.is_empty() && slot_tasks(state, task).any(|other| is_awaited(other) && is_up(other))
}
