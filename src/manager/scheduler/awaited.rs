//! The orchestrator may take an awaited task back when its node returns. Its successor waits for that decision.

use super::slot_tasks;
use crate::traffic::is_awaited;
use skep_base::types::object::{NodeState, Task};
use skep_consensus::store::State;

/// Whether the slot of a pending task has an awaited task whose node is back.
pub(super) fn has_returned_predecessor(state: &State, task: &Task) -> bool {
    let is_up = |other: &Task| {
        let node = other.node_id.and_then(|id| state.node(id));
        node.is_some_and(|node| node.status.state != NodeState::Down)
    };
    // The first task of a slot has no records.
    !task.annotations.labels.is_empty() && slot_tasks(state, task).any(|other| is_awaited(other) && is_up(other))
}
