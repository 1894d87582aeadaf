//! Takes a task back when its node returns from `down` and nothing has replaced it.
//!
//! The orchestrator retires the task of a lost node as any other, and marks it as *awaited*. While the mark stands, the
//! dispatcher does not tell the node to stop the task. When the node is back, the scheduler also leaves the successor alone, so
//! that the orchestrator decides first: it either wants the task again and deletes the successor, or removes the mark.
//!
//! If the node has only lost its daemon, an awaited task is a stand-in (`traffic`). A stateless one keeps the mark, and with it
//! its traffic, until its successor serves.
//!
//! The task has kept its addresses and its ports, because a task holds them until it has ended.

use super::global;
use super::plan::Plan;
use super::record::{Record, Succession};
use super::view::{Entry, Slot, View};
use crate::traffic::{self, is_awaited};
use crate::volumes::{self, Ties};
use skep_base::types::object::Task;
use skep_base::types::workload::restart::may_be_running;

/// Whether a task that is about to be retired gets the mark. An exclusive task does not outlive the loss of its node.
pub(super) fn may_await(view: &View<'_>, task: &Task) -> bool {
    may_be_running(task) && task.job_iteration.is_none() && !task.is_exclusive() && view.is_unreachable(task)
}

/// Takes an awaited task of the slot back, or stops waiting for it. Returns whether it did either.
pub(super) fn step(plan: &mut Plan<'_, '_>, slot: &Slot<'_>) -> bool {
    let view = plan.view;
    for entry in &slot.entries {
        if entry.record.succession != Succession::Awaited || !is_awaited(entry.task) {
            continue;
        }
        let is_replaced = has_successor(slot, entry) || is_held(view, entry.task);
        if view.is_unreachable(entry.task) && (!is_replaced || covers_for_successor(view, slot, entry.task)) {
            continue;
        }
        let record = Record { succession: Succession::ByPolicy, ..entry.record.clone() };
        if !is_replaced && may_stay(view, slot, entry.task) {
            plan.take_back(slot, entry.task, record);
        } else {
            plan.set_record(entry.task, &record);
        }
        return true;
    }
    false
}

/// Whether another task has been given a node since, or serves the slot.
fn has_successor(slot: &Slot<'_>, awaited: &Entry<'_>) -> bool {
    slot.entries.iter().any(|other| {
        let is_rival = other.record.sequence > awaited.record.sequence || other.task.is_wanted();
        is_rival && other.task.was_assigned()
    })
}

/// Whether the task is a stateless stand-in whose successor has not taken over yet.
fn covers_for_successor(view: &View<'_>, slot: &Slot<'_>, task: &Task) -> bool {
    let is_stand_in = view.node_of(task).is_some_and(|node| traffic::is_stand_in(view.state, task, node));
    if !is_stand_in || !volumes::keeps_no_data(&task.spec) {
        return false;
    }
    let reached_by = view.probes().reaching(task);
    let has_taken_over = |successor: &Task| {
        !view.is_unreachable(successor)
            && view.has_settled(successor)
            && (reached_by.is_empty() || view.probes().unanswered(successor, &reached_by).is_none())
    };
    !slot.wanted().any(|entry| has_taken_over(entry.task))
}

/// Whether a restore, a move or a backup holds one of the task's volumes on its node.
fn is_held(view: &View<'_>, task: &Task) -> bool {
    volumes::claims(view.state, task).iter().any(|claim| claim.hold.is_some() && Some(claim.node) == task.node_id)
}

/// Whether the service still wants this task on this node, and its pinned volumes are still claimed there.
fn may_stay(view: &View<'_>, slot: &Slot<'_>, task: &Task) -> bool {
    let ties = Ties::of(view.state, task);
    let has_its_data = ties.unclaimed.is_empty() && ties.claims.iter().all(|claim| Some(claim.node) == task.node_id);
    let must_leave = view.is_drained(task) || view.is_misplaced(task) || global::is_evicted(view, slot, task);
    view.is_current(task) && has_its_data && !must_leave
}
