//! When a job runs next: after a write of its spec, or by its schedule.
//!
//! Schedules follow the wall clock, which may have been stepped since the last run.

use super::view::View;
use crate::settings::{self, Settings, TaskTemplate};
use skep_base::types::object::{JobStatus, Service, ServiceMode, ServiceSpec, Task};
use skep_base::types::{Selector, Timestamp};
use skep_consensus::store::State;

/// Returns the status that a job has once `new` is its spec, and `None` for a service that is no job.
pub(super) fn status_after_write(state: &State, old: &Service, new: &ServiceSpec, now_ms: u64) -> Option<JobStatus> {
    let status = old.job_status?;
    let now = Some(Timestamp(now_ms));
    if write_starts_run(old, new) {
        return Some(JobStatus { iteration: status.iteration + 1, last_execution: now });
    }
    if !new.runs_only_on_schedule() || old.awaits_first_run() {
        return Some(status);
    }
    let is_live = |task: &Task| task.is_wanted() && !task.status.state.is_terminal();
    if reopens_slots(&old.spec, new) && !state.tasks(Selector::Service(old.id)).any(is_live) {
        // The run that has ended would go on in those slots, so the job waits as it does before its first run.
        return Some(JobStatus { iteration: status.iteration + 1, last_execution: None });
    }
    if !Settings::of(new).has_same_schedule(&Settings::of(&old.spec)) {
        // A new schedule counts from now. It would otherwise make up for times that it never had.
        return Some(JobStatus { last_execution: now, ..status });
    }
    Some(status)
}

/// Whether a job runs at once when `new` becomes its spec.
pub fn write_starts_run(old: &Service, new: &ServiceSpec) -> bool {
    let is_forced = new.task.force_update > old.spec.task.force_update;
    if new.runs_only_on_schedule() {
        is_forced
    } else if old.awaits_first_run() {
        is_forced || !Settings::of(new).defers_first_run()
    } else {
        TaskTemplate::of(new) != TaskTemplate::of(&old.spec) || completions(new) != completions(&old.spec)
    }
}

/// Whether the new spec could give a run more slots, or a failed slot more attempts.
fn reopens_slots(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    completions(new) > completions(old)
        || settings::restart_policy(new) != settings::restart_policy(old)
        || (new.mode.is_global() && new.task.placement != old.task.placement)
}

const fn completions(spec: &ServiceSpec) -> Option<u64> {
    if let ServiceMode::ReplicatedJob { total_completions, .. } = spec.mode { Some(total_completions) } else { None }
}

/// The wall-clock time of the next run; `None` without a schedule.
///
/// After a step back the stored time of the last run lies ahead. Waiting for it could take years, so the schedule goes on from
/// the time that the clock was stepped to, without the time that the last run was for.
pub(super) fn next_run_ms(view: &View<'_>) -> Option<u64> {
    let next_after = |at_ms| view.settings.next_run_ms(at_ms);
    let clock = &view.clock;
    let last_ms = view.service.scheduled_from()?.0;
    let planned_ms = next_after(last_ms)?;
    if last_ms <= clock.wall_ms() {
        return Some(planned_ms);
    }
    // The last run, on the present clock.
    let ran_ms = clock.wall_ms().saturating_sub(clock.now_ms().saturating_sub(clock.last_run_ms(view.service)));
    let mut after_ms = clock.stepped_to_ms().max(ran_ms);
    if view.service.awaits_first_run() {
        return next_after(after_ms);
    }
    if last_ms.saturating_sub(after_ms) <= CORRECTION_MS {
        // Earlier times come again too. The job keeps its pace, to the nearest time of its schedule.
        after_ms = after_ms.max(ran_ms + (planned_ms - last_ms) / 2);
    }
    let at_ms = next_after(after_ms)?;
    Some(if next_after(at_ms).is_some_and(|following_ms| following_ms <= last_ms) { at_ms } else { planned_ms })
}

/// As in Vixie cron, a clock that goes back further was wrong before, and its times have not been served.
const CORRECTION_MS: u64 = 3 * 3_600_000;
