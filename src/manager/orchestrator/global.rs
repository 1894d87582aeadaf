//! The slots of a global service: one for each node that suits it.

use super::index::SlotIndex;
use super::plan::Plan;
use super::update;
use super::view::{Slot, SlotKey, View};
use skep_base::types::object::{FailureAction, Task, TaskState};

pub(super) fn reconcile(plan: &mut Plan<'_, '_>, index: &mut SlotIndex) {
    update::survey(plan.view, index);
    if would_stop_everywhere(plan.view) && plan.view.slots().values().any(|slot| slot.wanted().next().is_some()) {
        return update::stop(plan, "no node suits the new spec (failure action `continue` stops the tasks anyway)");
    }
    update::reconcile(plan, index, false);
}

/// Whether an update leaves the service no node, as a mistyped constraint does.
fn would_stop_everywhere(view: &View<'_>) -> bool {
    view.is_updating()
        && view.update_config().failure_action != FailureAction::Continue
        && !view.state.nodes().any(|node| view.belongs_on(node))
}

pub(super) fn has_lost_its_node(view: &View<'_>, slot: &Slot<'_>) -> bool {
    matches!(slot.key, SlotKey::Node(id) if view.state.node(id).is_none())
}

/// Whether a task of a global mode must leave its node. A paused node keeps a task that it has been given.
pub(super) fn is_evicted(view: &View<'_>, slot: &Slot<'_>, task: &Task) -> bool {
    let is_unsuited = !view.is_paused() && view.node_of(task).is_some_and(|node| !view.belongs_on(node));
    let is_stranded = task.status.state < TaskState::Assigned && !view.is_open(slot);
    view.service.spec.mode.is_global() && (view.is_drained(task) || is_unsuited || is_stranded)
}
