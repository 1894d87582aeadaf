//! Lets a node start a task that was waiting for its restart when the leader was lost (guarantee 27).
//!
//! The successor of a task that has ended names that task's node. The scheduler gives it that node at once, and not after its wait,
//! so the node has the task, its addresses and its grant meanwhile. The task is then assigned, and so counts as possibly started
//! wherever the swarm waits for the end of a task.

use super::record::Record;
use super::view::{Entry, Slot, View};
use crate::settings;
use skep_base::types::NodeId;
use skep_base::types::object::{RestartCondition, TaskState};
use skep_base::types::workload::restart::is_on_restart_node;

/// Returns the node that may start the successor of `last` by itself. The successor must have the same template.
///
/// The program must have run there, and have ended without a decision of the swarm: it has exited, or its machine has lost power.
pub(super) fn node_after(view: &View<'_>, slot: &Slot<'_>, last: &Entry<'_>) -> Option<NodeId> {
    let node = view.node_of(last.task)?;
    let has_exited = matches!(last.task.status.state, TaskState::Complete | TaskState::Failed);
    let is_alone = slot.entries.iter().all(|entry| !view.is_stopping(entry.task));
    let may_restart = settings::restart_policy(&view.service.spec).condition != RestartCondition::None;
    (has_exited && is_alone && may_restart && !last.task.is_exclusive()).then_some(node.id)
}

/// Returns what is left of the delay of a task that has lost its node during that delay. Its successor waits for that long.
pub(super) fn remaining_delay_ms(view: &View<'_>, last: &Entry<'_>) -> u64 {
    let Record { delay_ms, restart_node, .. } = last.record;
    let state = last.task.status.state;
    let may_have_waited = state < TaskState::Starting || matches!(state, TaskState::Shutdown | TaskState::Orphaned);
    if restart_node.is_none() || restart_node != last.task.node_id || !may_have_waited {
        return 0;
    }
    view.clock.created_ms(last.task).saturating_add(delay_ms).saturating_sub(view.clock.now_ms()).min(delay_ms)
}

/// Whether the task's node has started it before the leader has told it to.
pub(super) fn has_started_alone(entry: &Entry<'_>) -> bool {
    matches!(entry.task.status.state, TaskState::Starting | TaskState::Running) && is_on_restart_node(entry.task)
}
