//! Jobs: slots that run until one task of the present iteration has completed.
//!
//! The completed task is never reaped, and is the record that the slot is finished. It may be one that was given up with its
//! node. A successor that has not started is then withdrawn. One that has started runs to its end, because to stop a job
//! halfway does more harm than to repeat it.

use super::index::{SlotIndex, Tag};
use super::plan::Plan;
use super::record::{Record, Succession};
use super::view::{Entry, Slot, SlotKey, View};
use super::{boot_order, global, restart, schedule};
use crate::records;
use skep_base::types::object::{JobStatus, ServiceMode, Task, TaskState};
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Expect, Kind, Operation, Timestamp};

/// How far a slot is in the present iteration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Phase<'s, 'a> {
    Unstarted,
    /// This task runs, waits to, or is about to be replaced.
    Active(&'s Entry<'a>),
    Completed,
    Failed(&'s Entry<'a>, restart::Exhausted),
    /// The node of a global job is not available, and the job does not wait for it. Or the job has no run yet.
    Skipped,
}

pub(super) fn reconcile(plan: &mut Plan<'_, '_>, index: &mut SlotIndex) {
    let view = plan.view;
    index.take_changed(view);
    while !plan.is_full()
        && let Some(key) = index.next_unsettled()
    {
        let before = plan.operation_count();
        look_at(plan, index, key);
        index.set_timer(view, key);
        // The step may not be committed.
        if plan.operation_count() > before {
            index.mark(key);
        }
    }
    // Runs do not overlap.
    if plan.is_full() || index.count(Tag::Unfinished) > 0 {
        return;
    }
    let (active, (_, concurrent)) = (index.count(Tag::InFlight), limits(view));
    if active == 0 && index.queue().next().is_none() {
        return run_again_if_due(plan);
    }
    for key in index.queue().take(concurrent.saturating_sub(active)) {
        if plan.is_full() {
            break;
        }
        let record = Record { boot_wait: boot_order::wait_of_run(view), ..Record::default() };
        plan.create(&index.slot(view, key), None, record, false);
    }
}

/// Takes the next step in one slot, and tags the slot.
fn look_at(plan: &mut Plan<'_, '_>, index: &mut SlotIndex, key: SlotKey) {
    let (view, slot, (total, _)) = (plan.view, &index.slot(plan.view, key), limits(plan.view));
    index.tag_if(end_former_iterations(plan, slot), Tag::Unfinished, key);
    if global::has_lost_its_node(view, slot) || key.number().is_some_and(|number| number >= total) {
        return plan.remove_slot(slot);
    }
    match phase(view, slot) {
        Phase::Unstarted => index.tag_if(true, Tag::Queued(slot.entries.is_empty().into()), key),
        Phase::Active(entry) => {
            index.tag_if(true, Tag::InFlight, key);
            step(plan, slot, entry);
        }
        Phase::Completed | Phase::Failed(..) | Phase::Skipped => {
            let given_up =
                slot.wanted().filter(|it| is_of_this_run(view, it) && it.task.status.state != TaskState::Complete);
            for entry in given_up {
                plan.give_up(entry);
            }
        }
    }
}

pub(crate) fn phase<'s, 'a>(view: &View<'_>, slot: &'s Slot<'a>) -> Phase<'s, 'a> {
    let Some(newest) = slot.newest().filter(|entry| is_of_this_run(view, entry)) else {
        return if view.is_open(slot) && !view.service.awaits_first_run() { Phase::Unstarted } else { Phase::Skipped };
    };
    let state = newest.task.status.state;
    match restart::successor(view, newest) {
        _ if newest.task.is_wanted() && !state.is_terminal() || view.is_stopping(newest.task) => Phase::Active(newest),
        _ if is_completed(view, slot) => Phase::Completed,
        Err(why) if restart::ended_by_itself(newest) || view.is_open(slot) || has_unknown_outcome(newest.task) => {
            Phase::Failed(newest, why)
        }
        Ok(_) if view.is_open(slot) => Phase::Active(newest),
        _ => Phase::Skipped,
    }
}

/// Returns how many more slots must complete before this run has ended.
pub(super) fn missing_completions(view: &View<'_>) -> u64 {
    let slots = view.slots();
    let counted = slots.values().filter(|slot| view.is_counted(slot));
    let completed = counted.clone().filter(|slot| matches!(phase(view, slot), Phase::Completed)).count() as u64;
    let needed = match view.service.spec.mode {
        ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
        _ => counted.count() as u64,
    };
    needed.saturating_sub(completed)
}

fn is_completed(view: &View<'_>, slot: &Slot<'_>) -> bool {
    let iteration = view.service.job_status.map(|job| job.iteration);
    slot.entries.iter().any(|entry| entry.task.completes(iteration))
}

/// Whether a task that was given up may have done its work, or a part of it.
fn has_unknown_outcome(task: &Task) -> bool {
    !task.status.state.is_terminal() || task.status.state == TaskState::Orphaned || task.was_lost_with_node()
}

/// The numbered slots, and how many slots may be active at once.
pub(super) fn limits(view: &View<'_>) -> (u64, usize) {
    match view.service.spec.mode {
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
            (total_completions, usize::try_from(max_concurrent).ok().filter(|it| *it > 0).unwrap_or(usize::MAX))
        }
        _ => (0, usize::MAX),
    }
}

fn step(plan: &mut Plan<'_, '_>, slot: &Slot<'_>, entry: &Entry<'_>) {
    let view = plan.view;
    let task = entry.task;
    if !task.is_wanted() {
        let is_needed = view.is_open(slot) && !is_completed(view, slot);
        if is_needed
            && !is_held(view)
            && let Ok(record) = restart::successor(view, entry)
        {
            // A report that completes the slot may be committed first.
            let unended = slot.entries.iter().map(|it| it.task).filter(|it| !it.status.state.is_terminal());
            let unchanged = |it: &Task| Operation::Require {
                kind: Kind::Task,
                id: it.id,
                expect: Expect::Version(it.meta.version),
            };
            plan.require(unended.map(unchanged).collect());
            plan.create(slot, None, record, false);
        }
        return;
    }
    let must_leave = view.is_lost(task) || view.is_drained(task) || view.is_misplaced(task);
    let has_old_placement = task.status.state < TaskState::Assigned && !view.is_current(task);
    let is_over = task.status.state.is_terminal() && !view.awaits_node(task);
    let is_needless = task.status.state < TaskState::Starting && is_completed(view, slot);
    if is_over || is_needless || must_leave || has_old_placement || global::is_evicted(view, slot, task) {
        plan.give_up(entry);
    } else if is_out_of_time(view, task) {
        plan.retire(task);
        plan.set_record(task, &Record { succession: Succession::TimedOut, ..entry.record.clone() });
    } else if task.desired_state == TaskState::Ready && !is_held(view) {
        plan.start_if_due(slot, entry);
    }
}

/// Returns whether the task has run for as long as `skep.job.timeout` allows. Waiting for a node or an image does not count.
fn is_out_of_time(view: &View<'_>, task: &Task) -> bool {
    let has_started = matches!(task.status.state, TaskState::Starting | TaskState::Running);
    // The start of a slot's first task causes no pass, so a timer is needed before it too.
    let began_ms = if has_started { view.clock.restarted_ms(view.clock.entered_ms(task)) } else { view.clock.now_ms() };
    view.has_passed(began_ms, view.settings.job_timeout_ms)
}

/// Returns whether a deploy or a rollback keeps the job from starting a run or a retry.
fn is_held(view: &View<'_>) -> bool {
    let annotations = &view.service.spec.annotations;
    let lease = annotations.labels.get(STACK_LABEL).and_then(|stack| records::get::<StackLease>(view.state, stack));
    let name = &annotations.name;
    let is_held = lease.is_some_and(|lease| lease.held_jobs.contains(name) || lease.held_schedules.contains(name));
    if is_held {
        view.look_again_at(view.clock.now_ms() + HELD_LOOK_MS);
    }
    is_held
}

/// Retires the tasks of former iterations. Returns whether one of them may still run.
fn end_former_iterations(plan: &mut Plan<'_, '_>, slot: &Slot<'_>) -> bool {
    let view = plan.view;
    let mut may_run = false;
    for Entry { task, .. } in slot.entries.iter().filter(|entry| !is_of_this_run(view, entry)) {
        if task.is_wanted() {
            plan.retire(task);
        }
        may_run |= task.is_wanted() || plan.view.is_stopping(task);
    }
    may_run
}

/// Begins the next iteration of a job that has ended. However many times of its schedule have passed, that is one run.
fn run_again_if_due(plan: &mut Plan<'_, '_>) {
    let view = plan.view;
    let Some(job) = view.service.job_status else { return };
    match schedule::next_run_ms(view) {
        Some(at_ms) if at_ms <= view.now_ms && is_held(view) => {}
        Some(at_ms) if at_ms <= view.now_ms => {
            // A deploy that has found no run may hold the job before this change is committed.
            if let Some(stack) = view.service.spec.annotations.labels.get(STACK_LABEL) {
                plan.require(vec![records::require_unchanged::<StackLease>(view.state, stack)]);
            }
            let next = JobStatus { iteration: job.iteration + 1, last_execution: Some(Timestamp(view.now_ms)) };
            plan.service_mut().job_status = Some(next);
        }
        Some(at_ms) => view.look_again_at(view.clock.now_ms().saturating_add(at_ms - view.now_ms)),
        None => {}
    }
}

fn is_of_this_run(view: &View<'_>, entry: &Entry<'_>) -> bool {
    entry.task.job_iteration == view.service.job_status.map(|job| job.iteration)
}

/// How often a held job looks whether it may go on.
const HELD_LOOK_MS: u64 = 1000;
