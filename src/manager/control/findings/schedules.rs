//! Finds the jobs that miss their schedule, because a run does not end.

use std::collections::BTreeMap;

use super::round::{Round, Verdict};
use super::services::{ServiceTroubles, is_switched_off, subject_of};
use crate::settings::Settings;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::{Node, Service, Task, TaskState};
use skep_base::types::{Selector, Timestamp};
use skep_consensus::store::State;

/// Adds a verdict on the schedule of each job that has one.
pub(super) fn judge(round: &mut Round<'_>, troubles: &ServiceTroubles<'_>) {
    for job in round.state.services() {
        if job.spec.annotations.labels.contains_key(SCHEDULE.key) && !is_switched_off(job) {
            let verdict = verdict_on_run(round, job, troubles);
            round.verdicts.insert(FindingKey::Schedule(job.id), verdict);
        }
    }
}

/// A run fails once it has missed two times of the schedule, and has lasted twice as long as the longest success.
fn verdict_on_run<'a>(round: &mut Round<'a>, job: &Service, troubles: &ServiceTroubles<'_>) -> Verdict<'a> {
    let state = round.state;
    let Some(began) = job.job_status.and_then(|status| status.last_execution) else { return Verdict::Well(0) };
    let unended: Vec<&Task> =
        state.tasks(Selector::Service(job.id)).filter(|task| !task.status.state.is_terminal()).collect();
    if unended.is_empty() || !has_missed_two_times(round, job, began) {
        return Verdict::Well(0);
    }
    let unusual_from_ms = round.clock.last_run_ms(job).saturating_add(2 * longest_success_ms(state, job));
    if round.wait_until(unusual_from_ms).is_pending() {
        return Verdict::Unclear;
    }

    // A run that cannot start, or that keeps failing, has another finding. Only a task that hangs is news then.
    let name = job.spec.annotations.name.as_str();
    let is_explained = matches!(round.verdicts.get(&FindingKey::Service(job.id)), Some(Verdict::Failing(_)))
        || troubles.held_up.values().any(|services| services.contains_key(name));
    if is_explained {
        let running_since = unended.iter().filter(|task| is_running(state, task)).map(|task| task.state_since()).min();
        if !running_since.is_some_and(|since| has_missed_two_times(round, job, since)) {
            return Verdict::Unclear;
        }
    }

    let summary = format!("job {name} misses its schedule, because its run of {:.10} has not ended", began.to_string());
    let hint = format!(
        "`skep service logs {name}` shows its output, and `skep service update --force {name}` stops it and runs it \
         again; the label skep.job.timeout limits its time"
    );
    let finding = Finding::new(Cause::RunsMissed, subject_of(job), summary, hint);
    round.track_failure(&FindingKey::Schedule(job.id), Some(unusual_from_ms), finding)
}

/// Returns whether two times of the schedule have passed since `began`. If not, it schedules a round for the second.
fn has_missed_two_times(round: &mut Round<'_>, job: &Service, began: Timestamp) -> bool {
    let settings = Settings::of(&job.spec);
    let second_ms = settings.next_run_ms(began.0).and_then(|first_ms| settings.next_run_ms(first_ms));
    let Some(second_ms) = second_ms else { return false };
    let left_ms = second_ms.saturating_sub(round.clock.wall_ms());
    round.wait_until(round.clock.now_ms().saturating_add(left_ms)).is_over()
}

/// Returns how long the longest earlier run took of which the history has completed tasks, or 0.
fn longest_success_ms(state: &State, job: &Service) -> u64 {
    let present = job.job_status.map(|status| status.iteration);
    let mut runs = BTreeMap::new();
    for task in state.tasks(Selector::Service(job.id)) {
        if task.status.state == TaskState::Complete && task.job_iteration != present {
            let (began_ms, ended_ms) = runs.entry(task.job_iteration).or_insert((u64::MAX, 0_u64));
            *began_ms = task.meta.created_at.0.min(*began_ms);
            *ended_ms = task.state_since().0.max(*ended_ms);
        }
    }
    runs.into_values().map(|(began_ms, ended_ms)| ended_ms.saturating_sub(began_ms)).max().unwrap_or(0)
}

fn is_running(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    task.status.state == TaskState::Running && node.is_some_and(Node::takes_traffic)
}
