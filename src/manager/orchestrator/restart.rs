//! The restart policy: whether and when a slot gets another task.

use super::record::{Cause, Record, Restarts, Succession};
use super::view::{Entry, View};
use super::{awaited_restart, boot_order};
use crate::settings;
use skep_base::sys::backoff::Backoff;
use skep_base::types::labels::UP;
use skep_base::types::object::{RestartCondition, ServiceMode, Task, TaskState};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::https::route;
use skep_base::types::workload::restart::{self, QUICK_CRASH_MS};

/// Why a slot gets no other task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exhausted {
    Condition,
    Attempts(u64),
    Timeout,
}

/// The record of the successor of a task that has ended or was given up.
pub(crate) fn successor(view: &View<'_>, last: &Entry<'_>) -> Result<Record, Exhausted> {
    if last.record.succession == Succession::Stopped {
        return Ok(if is_one_off(view, last) { Record::default() } else { view.first_record() });
    }
    if last.record.has_timed_out() {
        return Err(Exhausted::Timeout);
    }
    let policy = settings::restart_policy(&view.service.spec);
    let state = last.task.status.state;
    let is_allowed = match policy.condition {
        // One outage of the majority must not end an exclusive service for good.
        _ if !ended_by_itself(last) && last.task.is_exclusive() => true,
        // These tasks did not get their one run, or lost it to a node that has come back.
        _ if !ended_by_itself(last)
            && (last.task.node_id.is_none() || view.service.spec.mode == ServiceMode::Global) =>
        {
            true
        }
        RestartCondition::None => {
            let spec = &view.service.spec;
            // A job may have done a part of its work, unless its node has never acknowledged it.
            let may_have_run = spec.mode.is_job() && state > TaskState::Assigned;
            !ended_by_itself(last) && !may_have_run && UP.of(&spec.annotations.labels)
        }
        RestartCondition::OnFailure => state != TaskState::Complete,
        RestartCondition::Any => true,
    };
    if !is_allowed {
        return Err(Exhausted::Condition);
    }
    let mut record = Record { boot_wait: boot_order::wait_after(view, last), ..retry(view, last) };
    if ended_by_itself(last) {
        let ended_ms = ended_ms(view, last).saturating_add_signed(view.clock.step_since_creation_ms(last.task));
        let restarts = &mut record.restarts;
        let has_window = policy.max_attempts > 0 && policy.window_ms > 0;
        // A restart that lies ahead was timed by another clock, and blocks nothing.
        restarts.times_ms.retain(|at_ms| has_window && *at_ms <= ended_ms && ended_ms - *at_ms < policy.window_ms);
        let used = if has_window { restarts.times_ms.len() as u64 } else { restarts.count };
        if policy.max_attempts > 0 && used >= policy.max_attempts {
            return Err(Exhausted::Attempts(policy.max_attempts));
        }
        restarts.count += 1;
        restarts.times_ms.extend(has_window.then_some(ended_ms));
    }
    Ok(record)
}

/// Returns whether the task's program may be meant to exit with 0, so that its successor would fail the monitor period of an
/// update by doing so. Such a successor is not monitored, and the verdict of its deploy watches it instead.
///
/// A run that has failed does not show what the program is. It counts if nothing in a Compose project marks it as a server.
pub(super) fn is_one_off(view: &View<'_>, last: &Entry<'_>) -> bool {
    let spec = &view.service.spec;
    let has_check = spec.task.container().is_some_and(|container| container.has_health_check());
    let may_be_one_off = UP.of(&spec.annotations.labels) && !view.service.is_server() && !has_check;
    let has_exited = last.task.status.state == TaskState::Complete || ended_by_itself(last) && may_be_one_off;
    has_exited && settings::restart_policy(spec).condition != RestartCondition::Any
}

/// Returns whether a worker of `skep up` has exited with 0 and is restarted, as some do whenever their queue is empty.
/// A server that exits has left its clients without an answer, so a service with a route or a port is no such worker.
pub(crate) fn is_routine_exit(view: &View<'_>, ended: &Entry<'_>) -> bool {
    let spec = &view.service.spec;
    let labels = &spec.annotations.labels;
    let is_worker = !spec.mode.is_job() && !route::is_routed(labels) && settings::ports(spec).is_empty();
    ended.task.status.state == TaskState::Complete && is_worker && UP.of(labels) && successor(view, ended).is_ok()
}

/// The record of another attempt after `last`, whatever the policy's limits are.
pub(super) fn retry(view: &View<'_>, last: &Entry<'_>) -> Record {
    let Record { restarts, delay_ms, replacement, monitored, failed_update, had_no_node, .. } = last.record.clone();
    let is_node_away = view.is_unreachable(last.task) || view.is_silent(last.task);
    let is_lost = last.task.was_lost_with_node() || is_node_away && !ended_by_itself(last);
    let started_ms = last.task.meta.created_at.0.saturating_add(delay_ms);
    let has_ended = last.task.status.state.is_terminal() && !is_lost;
    let policy = settings::restart_policy(&view.service.spec);
    let life_ms = ended_ms(view, last).saturating_sub(started_ms);
    let was_quick = if restart::has_growing_delay(&policy) && ended_by_itself(last) {
        // A program that exits with 0 may be meant to run every few seconds.
        last.task.status.state != TaskState::Complete && life_ms < QUICK_CRASH_MS
    } else {
        has_ended && life_ms < QUICK_MS
    };
    let quick_failures = if was_quick { restarts.quick_failures + 1 } else { 0 };
    let policy_delay_ms = if ended_by_itself(last) {
        restart::delay_ms(&policy, quick_failures)
    } else {
        awaited_restart::remaining_delay_ms(view, last)
    };
    let step_ms = view.clock.step_since_creation_ms(last.task);
    let times_ms = restarts.times_ms.iter().map(|at_ms| at_ms.saturating_add_signed(step_ms)).collect();
    // A replacement that is under way goes on. Its deadline begins again only if the time was lost with a node.
    let replacement = replacement.filter(|(cause, _)| *cause != Cause::Update || monitored.is_some());
    let began_ms = |stored_ms: u64| if is_lost { view.now_ms } else { stored_ms.saturating_add_signed(step_ms) };
    let series_began_ms = is_short_crash(last, life_ms)
        .then(|| restarts.series_began_ms.unwrap_or_else(|| ended_ms(view, last)).saturating_add_signed(step_ms));
    Record {
        restarts: Restarts {
            quick_failures,
            times_ms,
            series_began_ms,
            count: restarts.count + last.task.details().restarts,
        },
        delay_ms: policy_delay_ms.max(backoff_ms(quick_failures)),
        replacement: replacement.map(|(cause, stored_ms)| (cause, began_ms(stored_ms))),
        monitored,
        failed_update,
        reached_by: if replacement.is_some() { last.record.reached_by.clone() } else { Vec::new() },
        had_no_node: if is_lost && view.is_updating() { view.service.spec_version } else { had_no_node },
        ..Record::default()
    }
}

/// Whether the task's own program or spec ended it, and not its node or a decision of the swarm.
pub(crate) fn ended_by_itself(entry: &Entry<'_>) -> bool {
    matches!(entry.task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
        && !entry.task.was_lost_with_node()
}

/// Returns whether the task has ended by itself, and its node has seen that. After a power cut, a node may have no record of
/// its tasks at all, which is no sign of a crash.
pub(crate) fn has_crashed(entry: &Entry<'_>) -> bool {
    ended_by_itself(entry) && entry.task.cause() != Some(TaskCause::Unobserved)
}

/// Returns whether a task that has lived for `life_ms` has crashed soon enough to be part of a crash loop.
pub(crate) fn is_short_crash(entry: &Entry<'_>, life_ms: u64) -> bool {
    let never_served = entry.task.status.state == TaskState::Rejected || entry.task.job_iteration.is_some();
    has_crashed(entry) && (never_served || life_ms < long_life_ms(entry.task))
}

/// Returns how long a task must live so that its crash is an accident, and no part of a loop.
pub(crate) fn long_life_ms(task: &Task) -> u64 {
    LONG_LIFE_MS.saturating_add(start_period_ms(task))
}

pub(crate) fn start_period_ms(task: &Task) -> u64 {
    let check = task.spec.container().and_then(|container| container.healthcheck.as_ref());
    check.map_or(0, |check| check.start_period_ms)
}

/// When a task ended, on the clock of its creation. Once the task is retired the answer is stored, so that all managers agree
/// on whether its slot has attempts left.
pub(super) fn ended_ms(view: &View<'_>, entry: &Entry<'_>) -> u64 {
    let stored_ms = entry.task.status.applied_at.unwrap_or_default().0;
    let step_ms = if entry.task.is_wanted() { view.clock.step_before_state_ms(entry.task) } else { 0 };
    entry.record.ended_ms.unwrap_or(stored_ms.saturating_add_signed(step_ms.saturating_neg()))
}

/// The least delay, so that a crash loop with a delay of 0 does not flood the log. The first restart is immediate.
fn backoff_ms(quick_failures: u64) -> u64 {
    if quick_failures < 2 {
        return 0;
    }
    Backoff::new(FIRST_BACKOFF_MS, LONGEST_BACKOFF_MS).doubled(quick_failures - 2)
}

/// A task that ends sooner after its start counts towards the backoff.
const QUICK_MS: u64 = 1000;
const LONG_LIFE_MS: u64 = 10 * 60_000;
const FIRST_BACKOFF_MS: u64 = 100;
/// The default restart delay.
const LONGEST_BACKOFF_MS: u64 = 5000;
