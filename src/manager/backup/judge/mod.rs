//! Finds out what is wrong with the backups. `skep backup ls`, `skep doctor` and the metrics only show the result, so
//! they always agree.

pub(super) mod anonymous;
pub mod metrics;

use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;

use super::{coverage, is_on_standby, settings};
use crate::records::{self, Rules as _};
use crate::volumes;
use skep_base::types::Timestamp;
use skep_base::types::api::PAGE_BYTES;
use skep_base::types::duration::{ago, short_duration};
use skep_base::types::labels::schedule::{Schedule, time_zone};
use skep_base::types::workload::backup::coverage::{Covered, DAILY_SCHEDULE, Reason};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus, Problem, ProblemKind};
use skep_base::types::workload::backup::{BackupSettings, BackupState, Cause, Fault};
use skep_consensus::store::State;

/// Returns the status of all parts. `now_ms` is the time on the wall clock.
pub fn status(state: &State, now_ms: u64) -> BackupStatus {
    let settings = settings(state).map(BackupSettings::redacted);
    let is_on_standby = is_on_standby(state);
    let zone_name = settings.as_ref().and_then(|settings| settings.time_zone.as_deref());
    let zone = zone_name.and_then(|name| time_zone(name).ok()).unwrap_or(TimeZone::UTC);
    let judge = Judge { now: Timestamp(now_ms), zone, is_on: settings.is_some(), is_on_standby };
    let mut part_states: BTreeMap<_, _> =
        records::list::<BackupState>(state).map(|stored| (stored.part.clone(), stored)).collect();

    // The swarm's own backup comes first. It has no claim, so its generation is 0.
    let swarm_schedule = settings.as_ref().map_or(DAILY_SCHEDULE, BackupSettings::usual_schedule);
    let swarm_schedules = BTreeSet::from([swarm_schedule.to_owned()]);
    let swarm = PartStatus {
        name: Part::swarm().to_string(),
        part: Part::swarm(),
        state: part_states.remove(&Part::swarm()),
        ..PartStatus::default()
    };
    let mut parts = vec![judge.part(swarm, &swarm_schedules, 0)];

    // The volumes and paths follow.
    for Covered { name, part, node, hostname, services, plan } in coverage(state) {
        let generation = volumes::find(state, &name).map_or(0, |claim| claim.generation);
        let mut status = PartStatus {
            name,
            state: part_states.remove(&part),
            part,
            node,
            hostname,
            services,
            ..PartStatus::default()
        };
        let mut schedules = BTreeSet::new();
        match plan {
            Ok(plan) => {
                status.method = Some(plan.method);
                status.daily_because = plan.daily_because;
                status.database = plan.database;
                schedules = plan.schedules;
            }
            Err(gap) => status.gap = Some(gap),
        }
        parts.push(judge.part(status, &schedules, generation));
    }

    // The anonymous volumes, which are never saved, come last.
    let anonymous = anonymous::rows(state, &parts);
    parts.extend(anonymous);
    let lineage = state.lineage().to_string();
    BackupStatus { now: judge.now, settings, is_on_standby, lineage, parts, is_cut: false }
}

/// Returns one page of the status, as JSON. The page begins after the first `skip` parts, and ends once it has
/// [`PAGE_BYTES`] of parts.
pub fn page(state: &State, now_ms: u64, skip: usize) -> String {
    let mut status = status(state, now_ms);
    // Take all parts out of the status, and put back those that belong on this page.
    let all_parts = std::mem::take(&mut status.parts);
    let mut page_bytes = 0;
    for part in all_parts.into_iter().skip(skip) {
        if page_bytes >= PAGE_BYTES {
            status.is_cut = true;
            break;
        }
        page_bytes += serde_json::json!(part).to_string().len();
        status.parts.push(part);
    }
    serde_json::json!(status).to_string()
}

/// The facts about the whole swarm that are needed to judge each part.
struct Judge {
    now: Timestamp,
    zone: TimeZone,
    /// Whether backups are enabled.
    is_on: bool,
    is_on_standby: bool,
}

impl Judge {
    /// Returns the part with its age and its problems filled in. `generation` is the generation of the part's claim.
    fn part(&self, mut part: PartStatus, schedules: &BTreeSet<String>, generation: u64) -> PartStatus {
        let name = if part.part == Part::swarm() { "the swarm" } else { &part.name };
        let makes_backups = self.is_on && !self.is_on_standby;

        // Report a volume that a restore has emptied for a dump.
        if let Some(state) = &part.state
            && state.awaits_load_from.is_some_and(|emptied_generation| generation >= emptied_generation)
        {
            part.problems.push(unloaded_dump_problem(name, state));
        }

        // Report data that is neither saved nor excluded. A removed node is not reported here: it has no data left to
        // save, and its services already raise an alert.
        if let Some(gap) = &part.gap
            && makes_backups
            && !gap.reason.is_harmless()
            && gap.reason != Reason::NodeRemoved
        {
            let text = format!("{name} is not saved: {}", gap.message);
            part.problems.push(Problem { kind: ProblemKind::Unsaved, cause: None, text, hint: gap.hint.clone() });
        }
        let Some(state) = &part.state else { return part };

        // Set the age of a part that is saved, or that has a copy and should still be saved.
        let needs_backups = match &part.gap {
            None => true,
            Some(gap) => !gap.reason.is_harmless() && state.last_good.is_some(),
        };
        if self.is_on && needs_backups {
            part.age_ms = Some(self.now.0.saturating_sub(unsaved_since(state).0));
        }

        // Report the failed and overdue jobs of a part that is saved.
        if makes_backups && part.gap.is_none() {
            let mut problems = self.problems(name, state, schedules);
            if part.has(ProblemKind::AwaitsLoad) {
                // The missing dump is already reported above, so drop the failures that it has caused.
                problems.retain(|problem| problem.cause != Some(Cause::AwaitsLoad));
            }
            part.problems.extend(problems);
        }
        part
    }

    /// Returns the problems of a part that should have backups, the most serious first.
    fn problems(&self, name: &str, state: &BackupState, schedules: &BTreeSet<String>) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some(fault) = &state.blocked {
            problems.push(fault_problem(ProblemKind::Blocked, &format!("the backup of {name} cannot begin"), fault));
        }
        if let Some(save) = &state.last_save
            && let Some(fault) = &save.fault
        {
            let mut headline = format!("the backup of {name} failed {}", ago(save.ended, self.now));
            if state.failures > 1 {
                headline += &format!(" ({} times in a row)", state.failures);
            }
            problems.push(fault_problem(ProblemKind::Failed, &headline, fault));
        }
        if self.deadline_ms(state, schedules).is_some_and(|deadline| self.now.0 > deadline) {
            let age = short_duration(self.now.0.saturating_sub(unsaved_since(state).0));
            let text = if state.last_good.is_some() {
                format!("the last good backup of {name} is {age} old, and a newer one is overdue")
            } else {
                format!("{name} has waited {age} for its first good backup")
            };
            // Suggest a manual backup only if no problem above explains the delay.
            let hint = if problems.is_empty() { Some("`skep backup now` makes one".to_owned()) } else { None };
            problems.push(Problem { kind: ProblemKind::Overdue, cause: None, text, hint });
        }
        if let Some(check) = &state.last_check
            && let Some(fault) = &check.fault
        {
            let headline = format!("the check of {name} failed {}", ago(check.ended, self.now));
            problems.push(fault_problem(ProblemKind::CheckFailed, &headline, fault));
        }
        if let Some(damage) = state.damage()
            && !problems.iter().any(|problem| problem.cause == Some(Cause::Damaged))
        {
            problems.push(fault_problem(
                ProblemKind::Damaged,
                &format!("backups of {name} are damaged or gone"),
                damage,
            ));
        }
        if let Some(trial) = &state.trials.failed
            && let Some(fault) = &trial.reason
        {
            let headline = format!("the backup of {name} failed its trial {}", ago(trial.ended, self.now));
            let problem = fault_problem(ProblemKind::TrialFailed, &headline, fault);
            let is_explained = fault.cause == Cause::Damaged && state.damage().is_some();
            problems.push(if is_explained { Problem { text: headline, hint: None, ..problem } } else { problem });
        }
        if let Some(save) = &state.last_save
            && let Some(fault) = &save.retention_fault
        {
            let headline = format!("old backups of {name} were not removed");
            problems.push(fault_problem(ProblemKind::RetentionFailed, &headline, fault));
        }
        problems
    }

    /// Returns the time after which the part's next backup counts as overdue. That is the scheduled time plus a grace
    /// period, because a node runs its backups one after another. The grace period is a quarter of the schedule's
    /// interval, within fixed limits.
    fn deadline_ms(&self, state: &BackupState, schedules: &BTreeSet<String>) -> Option<u64> {
        let schedules: Vec<_> = schedules.iter().filter_map(|text| Schedule::parse(text).ok()).collect();

        // The interval is the time between the next two scheduled backups.
        let scheduled_ms = self.next_run_ms(&schedules, unsaved_since(state).0)?;
        let following_ms = self.next_run_ms(&schedules, scheduled_ms)?;
        let interval_ms = following_ms.saturating_sub(scheduled_ms);
        let grace_ms = (interval_ms / 4).clamp(LEAST_GRACE_MS, MOST_GRACE_MS);

        // The first backup of a part is due at once.
        let due_ms = if state.last_good.is_some() { scheduled_ms } else { state.since.0 };
        Some(due_ms + grace_ms)
    }

    /// Returns the first time later than `after_ms` at which any of the `schedules` is due.
    fn next_run_ms(&self, schedules: &[Schedule], after_ms: u64) -> Option<u64> {
        schedules.iter().filter_map(|schedule| schedule.next_run_ms(after_ms, &self.zone)).min()
    }
}

/// Returns the time of the part's last good copy. Without a copy, returns the time at which it began to need backups.
fn unsaved_since(state: &BackupState) -> Timestamp {
    state.last_good.as_ref().map_or(state.since, |copy| copy.time)
}

/// Returns the problem of a volume that was emptied for a dump, with the command that loads the dump.
fn unloaded_dump_problem(name: &str, state: &BackupState) -> Problem {
    let text = format!("{name} was emptied for a dump that has not been loaded, and is not saved");
    let command = state.load_command(name);
    Problem { kind: ProblemKind::AwaitsLoad, cause: None, text, hint: Some(format!("`{command}` restores it")) }
}

/// Returns a problem whose text is the `headline`, followed by the fault's message.
fn fault_problem(kind: ProblemKind, headline: &str, fault: &Fault) -> Problem {
    Problem { kind, cause: Some(fault.cause), text: format!("{headline}: {}", fault.message), hint: fault.hint.clone() }
}

const HOUR_MS: u64 = 3_600_000;
const LEAST_GRACE_MS: u64 = HOUR_MS / 4;
const MOST_GRACE_MS: u64 = 6 * HOUR_MS;

#[cfg(test)]
mod tests {
    use super::ProblemKind::{AwaitsLoad, Blocked, CheckFailed, Failed, Overdue, RetentionFailed};
    use super::*;
    use skep_base::types::workload::backup::Attempt;
    use skep_base::types::workload::backup::coverage::Gap;
    use skep_base::types::workload::backup::repository::GoodCopy;

    /// Judges a volume at `hour`, and returns the age of its copy in hours and its problems. The volume has generation
    /// 2 and a good copy from 03:00, unless `change` alters that.
    fn check(
        schedule: &str,
        hour: u64,
        change: impl FnOnce(&mut Judge, &mut BackupState, &mut Option<Gap>),
    ) -> (Option<u64>, Vec<ProblemKind>) {
        let mut judge =
            Judge { now: Timestamp(hour * HOUR_MS), zone: TimeZone::UTC, is_on: true, is_on_standby: false };
        let last_good = Some(GoodCopy { time: Timestamp(3 * HOUR_MS), ..GoodCopy::default() });
        let mut state = BackupState { last_good, ..BackupState::default() };
        let mut gap = None;
        change(&mut judge, &mut state, &mut gap);
        let part = PartStatus { name: "db".to_owned(), state: Some(state), gap, ..PartStatus::default() };
        let part = judge.part(part, &[schedule.to_owned()].into(), 2);
        (part.age_ms.map(|ms| ms / HOUR_MS), part.problems.iter().map(|it| it.kind).collect())
    }

    #[test]
    fn a_copy_is_overdue_by_its_own_schedule() {
        for (schedule, last_in_time) in [("0 3 * * *", 33), ("0 * * * *", 4), ("0 3 * * 4", 177)] {
            assert_eq!(check(schedule, last_in_time, |_, _, _| {}), (Some(last_in_time - 3), vec![]), "{schedule}");
            assert_eq!(check(schedule, last_in_time + 1, |_, _, _| {}).1, [Overdue], "{schedule}");
        }
    }

    #[test]
    fn a_part_that_never_had_a_good_copy_ages_too() {
        assert_eq!(check("0 3 1 * *", 6, |_, state, _| state.last_good = None), (Some(6), vec![]));
        assert_eq!(check("0 3 1 * *", 7, |_, state, _| state.last_good = None), (Some(7), vec![Overdue]));
    }

    #[test]
    fn each_fault_is_a_problem_unless_no_backup_is_expected() {
        let fail = |state: &mut BackupState| {
            let fault = Some(Fault::default());
            let attempt = Attempt { fault: fault.clone(), retention_fault: fault.clone(), ..Attempt::default() };
            state.blocked = fault;
            state.last_save = Some(attempt.clone());
            state.last_check = Some(attempt);
        };
        let all = vec![Blocked, Failed, Overdue, CheckFailed, RetentionFailed];
        assert_eq!(check("0 3 * * *", 50, |_, state, _| fail(state)), (Some(47), all));
        for (is_on, is_on_standby, reason, age) in [
            (false, false, None, None),
            (true, true, None, Some(47)),
            (true, false, Some(Reason::LabelNone), None),
            (true, false, Some(Reason::NodeRemoved), Some(47)),
        ] {
            let judged = check("0 3 * * *", 50, |judge, state, gap| {
                fail(state);
                judge.is_on = is_on;
                judge.is_on_standby = is_on_standby;
                *gap = reason.map(|reason| Gap { reason, ..Gap::default() });
            });
            assert_eq!(judged, (age, vec![]));
        }
    }

    #[test]
    fn a_gap_is_a_problem_even_if_the_part_never_had_a_copy() {
        let problems = |is_on, is_on_standby, reason| {
            let judge = Judge { now: Timestamp(0), zone: TimeZone::UTC, is_on, is_on_standby };
            let part = PartStatus { gap: Some(Gap { reason, ..Gap::default() }), ..PartStatus::default() };
            judge.part(part, &BTreeSet::new(), 0).problems.iter().map(|it| it.kind).collect::<Vec<_>>()
        };
        assert_eq!(problems(true, false, Reason::Remote), [ProblemKind::Unsaved]);
        assert_eq!(problems(true, false, Reason::Excluded), []);
        assert_eq!(problems(false, false, Reason::Remote), []);
        assert_eq!(problems(true, true, Reason::Remote), []);
    }

    #[test]
    fn a_load_is_awaited_only_once_the_volume_was_replaced() {
        assert_eq!(check("0 3 * * *", 4, |_, state, _| state.awaits_load_from = Some(2)).1, [AwaitsLoad]);
        assert!(check("0 3 * * *", 4, |_, state, _| state.awaits_load_from = Some(3)).1.is_empty());
    }
}
