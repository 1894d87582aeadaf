//! The next step in one slot of a replicated or global service, apart from beginning a paced replacement.

use super::plan::Plan;
use super::record::{Cause, Outside, Rebalance, Record, Succession};
use super::view::{Entry, Slot, View};
use super::{awaited_restart, early, first_start, global, isolation, probes, renewal, restart, returns, update};
use crate::allocator::networks;
use crate::volumes::holds;
use skep_base::types::labels::DISPOSABLE_VOLUMES;
use skep_base::types::object::{Service, Task, TaskState};
use skep_base::types::workload::https::entry::ProbeResult;
use skep_base::types::{Kind, Object};

/// What was done in a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Nothing,
    Taken,
    /// The slot was marked as failed in the update.
    Failed,
}

/// How the update deadline of a slot's new task runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deadline {
    FromBeginning,
    /// It may have been suspended. For a task with a node it counts from the task's last progress.
    FromPlacement,
    Suspended,
}

pub(super) fn step(plan: &mut Plan<'_, '_>, slot: &Slot<'_>, deadline: Deadline) -> Step {
    if returns::step(plan, slot) {
        return Step::Taken;
    }
    let retired = slot.wanted().map(|entry| retire_if_over(plan, slot, entry)).max().unwrap_or(Step::Nothing);
    if retired != Step::Nothing {
        return retired;
    }
    let mut wanted = slot.wanted().rev();
    let newer = wanted.next();
    let older = wanted.next();
    let is_taken = match (newer, older) {
        (Some(newer), _) if plan.view.is_left_from_earlier_update(newer) && plan.view.is_current(newer.task) => {
            monitor_again(plan, slot, newer);
            true
        }
        (None, _) => refill(plan, slot),
        (Some(newer), Some(older)) if early::decides(plan.view, older, newer) => {
            early::hand_over(plan, older, newer) || plan.start_if_due(slot, newer)
        }
        (Some(only), None) if early::is_due(plan.view, only.task) => early::start(plan, slot, only),
        (Some(newer), Some(older)) => hand_over(plan, older, newer) || plan.start_if_due(slot, newer),
        (Some(only), None) => {
            plan.start_if_due(slot, only)
                || after_failed_attempt(plan, slot, only)
                || end_stale_pull(plan, only)
                || renewal::complete(plan, only)
        }
    };
    match newer {
        _ if is_taken => Step::Taken,
        Some(newer) if plan.view.is_monitored(newer) => monitor(plan, newer, deadline),
        _ => Step::Nothing,
    }
}

/// Retires a task that has ended, or that cannot stay on its node.
fn retire_if_over(plan: &mut Plan<'_, '_>, slot: &Slot<'_>, entry: &Entry<'_>) -> Step {
    let view = plan.view;
    let task = entry.task;
    let is_outdated = isolation::is_outdated(view.state, task)
        || has_outdated_ties(view.service, task)
        || has_outdated_way_out(view, entry);
    if holds::must_stop(view.state, task) || is_outdated {
        plan.retire(task);
        plan.set_record(task, &Record { succession: Succession::Stopped, ..entry.record.clone() });
        return Step::Taken;
    }
    let must_leave = view.is_lost(task) || view.is_misplaced(task) || global::is_evicted(view, slot, task);
    if (!task.status.state.is_terminal() || view.awaits_node(task)) && !must_leave {
        return Step::Nothing;
    }
    let record = plan.give_up(entry);
    // A new task that ends beside its predecessor has not taken over, whatever its exit code.
    if view.is_monitored(entry) && restart::is_routine_exit(view, entry) && slot.wanted().count() == 1 {
        plan.set_record(task, &Record { monitored: None, ..record });
        return Step::Taken;
    }
    let has_failed = restart::ended_by_itself(entry) && !record.has_exited_early();
    if view.is_monitored(entry) && has_failed { fail(plan, task, record) } else { Step::Taken }
}

/// Whether a drill has begun or ceased to cut tasks off since this one was made. A container keeps the network that it began with.
///
/// An isolated task goes on loading its dump, and is replaced after that anyway.
fn has_outdated_way_out(view: &View<'_>, entry: &Entry<'_>) -> bool {
    entry.record.outside != Outside::of(view.state)
        && !entry.task.status.state.is_terminal()
        && !isolation::is_isolated(entry.task)
        && !view.is_lost(entry.task)
}

/// Whether a task that waits for a node was made before its service changed which volumes are disposable. The task's own
/// labels tie it to its volumes.
fn has_outdated_ties(service: &Service, task: &Task) -> bool {
    let key = DISPOSABLE_VOLUMES.key;
    let is_unplaced = task.node_id.is_none() && !task.status.state.is_terminal();
    is_unplaced && task.service_annotations.labels.get(key) != service.spec.annotations.labels.get(key)
}

/// Gives a slot without a wanted task another one, if the restart policy allows it.
fn refill(plan: &mut Plan<'_, '_>, slot: &Slot<'_>) -> bool {
    let view = plan.view;
    if !view.is_open(slot) {
        return false;
    }
    let Some(last) = slot.newest() else {
        plan.create(slot, None, view.first_record(), false);
        return true;
    };
    let Ok(mut record) = restart::successor(view, last) else { return false };
    // Nothing of a stopped service serves, so the update that starts it need not bring the old spec back first.
    let model =
        if last.record.succession == Succession::Stopped && view.is_updating() { None } else { model(view, last.task) };
    if model.is_none() && !view.has_template(last.task) {
        record.restarts = Default::default();
    } else {
        record.restart_node = awaited_restart::node_after(view, slot, last);
    }
    plan.create(slot, model, record, false);
    true
}

/// The task to copy when `task` is replaced for another reason than an update. While an update is unfinished, a crash or a
/// drain must not spread the new spec, which may be broken. An old spec whose secrets or networks were removed cannot start.
pub(super) fn model<'t>(view: &View<'_>, task: &'t Task) -> Option<&'t Task> {
    if !view.is_updating() && !view.is_paused() || view.is_current(task) {
        return None;
    }
    let object = Object::from(task.clone());
    let has_files = object.referenced_secrets().all(|id| view.state.get(Kind::Secret, id).is_some())
        && object.referenced_configs().all(|id| view.state.get(Kind::Config, id).is_some());
    let has_networks = object.referenced_networks().all(|id| networks::get(view.state, id).is_some());
    (has_files && has_networks).then_some(task)
}

/// Ends the overlap of a start-first replacement when it is time.
fn hand_over(plan: &mut Plan<'_, '_>, older: &Entry<'_>, newer: &Entry<'_>) -> bool {
    let view = plan.view;
    let is_renewal = renewal::is_renewing(newer);
    // An update does not wait for a renewal, because its own task gets the new certificate too.
    let is_overtaken = newer.task.spec_version != older.task.spec_version || is_renewal && view.is_updating();
    let is_superseded = is_overtaken && !view.is_current(newer.task);
    let is_move = is_renewal || matches!(newer.record.replacement, Some((Cause::Move, _)));
    let is_unanswered = probes::awaited(view, newer).is_some();
    let is_hung = (newer.task.status.state < TaskState::Running || newer.task.is_left_unhealthy() || is_unanswered)
        && if is_move { is_overdue_move(view, newer) } else { view.has_failed_update(newer) };
    let is_given_up = is_hung && view.is_paused() && !is_move && !first_start::may_be_migrating(view, newer.task);
    let has_taken_over = view.has_settled(newer.task) && !is_unanswered && !view.is_silent(newer.task);
    let cannot_overlap = newer.task.needs_stop_first() || newer.task.is_exclusive() || older.task.is_exclusive();
    let loser = if is_superseded || is_given_up {
        newer
    } else if has_taken_over || is_hung && view.is_drained(older.task) {
        older
    } else if is_hung && is_renewal {
        let failed_renewal = Some(renewal::goal(view, older.task));
        plan.set_record(older.task, &Record { failed_renewal, ..older.record.clone() });
        newer
    } else if is_hung && is_move {
        // A rebalance is not worth a task that serves.
        plan.set_record(older.task, &Record { rebalance: Rebalance::Stays, ..older.record.clone() });
        newer
    } else if cannot_overlap && !view.is_paused() {
        if view.is_updating() {
            plan.set_update_state(view.update_state(), FELL_BACK);
        }
        older
    } else {
        return false;
    };
    plan.retire(loser.task);
    true
}

/// A start-first replacement has ended while the old task serves. An update that goes on tries the new spec again. Otherwise
/// the old task becomes the slot's newest, so that its own spec and restart count apply when it ends.
fn after_failed_attempt(plan: &mut Plan<'_, '_>, slot: &Slot<'_>, serving: &Entry<'_>) -> bool {
    let view = plan.view;
    let Some(attempt) = slot.newest().filter(|newest| newest.task.id != serving.task.id) else { return false };
    if view.has_failed_update(attempt) && !view.is_paused() {
        let Ok(record) = restart::successor(view, attempt) else { return false };
        if !view.is_open(slot) {
            return false;
        }
        plan.create(slot, None, record, false);
        return true;
    }
    let is_given_up = update::replacement_due(view, slot).is_none();
    if is_given_up {
        plan.set_record(serving.task, &Record { sequence: slot.next_sequence(), ..serving.record.clone() });
    }
    is_given_up
}

/// Withdraws the request for the image of a spec that the service no longer has.
fn end_stale_pull(plan: &mut Plan<'_, '_>, entry: &Entry<'_>) -> bool {
    let is_stale = entry.record.pull_for.is_some() && entry.record.pull_for != plan.view.service.spec_version;
    if is_stale {
        plan.set_record(entry.task, &Record { pull_for: None, ..entry.record.clone() });
    }
    is_stale
}

/// Ends the monitor period of a new task, or fails the slot if the task has not started or answered its routes in time.
pub(super) fn monitor(plan: &mut Plan<'_, '_>, entry: &Entry<'_>, deadline: Deadline) -> Step {
    let view = plan.view;
    if let Some(unanswered) = probes::awaited(view, entry) {
        let mut since_ms = view.clock.restarted_ms(view.clock.entered_ms(entry.task).max(view.began_ms(entry)));
        // Each write of the service outdates the probes for a moment.
        if unanswered.result == ProbeResult::Pending {
            since_ms = since_ms.max(view.clock.service_updated_ms(view.service));
        }
        let is_overdue = view.has_passed(since_ms, unanswered.limit_ms(view, entry.task));
        return if is_overdue { fail(plan, entry.task, entry.record.clone()) } else { Step::Nothing };
    }
    if view.has_run_for(entry.task, view.update_config().monitor_ms.unwrap_or(0)) {
        plan.set_record(entry.task, &Record { monitored: None, ..entry.record.clone() });
        return Step::Taken;
    }
    let task = entry.task;
    let state = entry.task.status.state;
    let began_ms = match deadline {
        Deadline::Suspended => return Step::Nothing,
        Deadline::FromPlacement if state >= TaskState::Assigned => {
            view.began_ms(entry).max(view.clock.entered_ms(task))
        }
        Deadline::FromPlacement | Deadline::FromBeginning => view.began_ms(entry),
    };
    if (state < TaskState::Running || task.is_left_unhealthy()) && view.is_overdue(task, began_ms) {
        return fail(plan, task, entry.record.clone());
    }
    Step::Nothing
}

/// Makes a task that an earlier update started, with the same template, part of the present one.
fn monitor_again(plan: &mut Plan<'_, '_>, slot: &Slot<'_>, entry: &Entry<'_>) {
    let view = plan.view;
    let now_ms = view.now_ms.saturating_add_signed(view.clock.step_since_creation_ms(entry.task).saturating_neg());
    let monitored = view.service.spec_version;
    let replacement = Some((Cause::Update, now_ms));
    let had_no_node = if slot.has_node() { None } else { monitored };
    let record = Record { monitored, replacement, had_no_node, failed_update: None, ..entry.record.clone() };
    plan.set_record(entry.task, &record);
}

fn fail(plan: &mut Plan<'_, '_>, task: &Task, record: Record) -> Step {
    plan.set_record(task, &Record { monitored: None, failed_update: record.monitored, ..record });
    Step::Failed
}

/// Whether a drain, a rebalance or a renewal has waited long enough for this task.
pub(super) fn is_overdue_move(view: &View<'_>, entry: &Entry<'_>) -> bool {
    matches!(entry.record.replacement, Some((Cause::Move | Cause::Renewal, _)))
        && view.is_overdue(entry.task, view.began_ms(entry))
}

const FELL_BACK: &str = "start-first fell back to stop-first, because the old and the new task do not fit together";
