//! Computes when the next backup or check of a part is due. All times are on the wall clock. They depend only on the
//! stored `BackupState`, so a new leader computes the same times.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;

use skep_base::sys::backoff::Backoff;
use skep_base::types::labels::schedule::{Schedule, time_zone};
use skep_base::types::workload::backup::coverage::{Covered, DEFAULT_CHECK_SCHEDULE};
use skep_base::types::workload::backup::trial::{Trial, TrialResult};
use skep_base::types::workload::backup::{Attempt, BackupSettings, BackupState, Cause};

pub(super) const SECOND_MS: u64 = 1000;
pub(super) const MINUTE_MS: u64 = 60 * SECOND_MS;
pub(super) const HOUR_MS: u64 = 60 * MINUTE_MS;

/// The schedules of all parts, parsed once for a pass.
pub(super) struct Calendar<'a> {
    /// The schedule of the swarm's own backups.
    pub saves: &'a str,
    /// The schedule of checks.
    checks: &'a str,
    /// Maps the text of each schedule to the parsed schedule, or to `None` if the text is invalid.
    parsed: BTreeMap<&'a str, Option<Schedule>>,
    zone: TimeZone,
    now_ms: u64,
    settings_changed_ms: u64,
}

impl<'a> Calendar<'a> {
    pub fn new(settings: &'a BackupSettings, covered: &'a [Covered], now_ms: u64, settings_changed_ms: u64) -> Self {
        let saves = settings.usual_schedule();
        let checks = settings.check_schedule.as_deref().unwrap_or(DEFAULT_CHECK_SCHEDULE);

        // Parse each distinct schedule once: those of the volumes and paths, and the two swarm-wide schedules.
        let mut schedule_texts = vec![saves, checks];
        for volume in covered {
            if let Ok(plan) = &volume.plan {
                schedule_texts.extend(plan.schedules.iter().map(String::as_str));
            }
        }
        let mut parsed = BTreeMap::new();
        for text in schedule_texts {
            parsed.entry(text).or_insert_with(|| Schedule::parse(text).ok());
        }

        let zone = settings.time_zone.as_deref().and_then(|name| time_zone(name).ok()).unwrap_or(TimeZone::UTC);
        Self { saves, checks, parsed, zone, now_ms, settings_changed_ms }
    }

    /// Returns when the next backup of a part is due: at the next time of one of its `schedules`, or at the retry time
    /// after a failure. The time is counted from the last attempt, so several missed times cause only one backup.
    pub fn save_due_ms<'s>(&self, state: &BackupState, schedules: impl Iterator<Item = &'s str>) -> u64 {
        let Some(last) = self.unless_in_future(&state.last_save) else {
            // There is no attempt to count from, so the backup is already due.
            return state.since.0.min(self.now_ms);
        };
        let Some(fault) = &last.fault else {
            return self.earliest_next_ms(schedules, last.began.0);
        };
        let failed_at_ms = last.ended.0;
        if fault.cause == Cause::PauseTooLong {
            return failed_at_ms + delay_after_long_pause_ms(state);
        }
        // New settings may have removed the cause, so the retry comes at once.
        if failed_at_ms < self.settings_changed_ms {
            return failed_at_ms;
        }

        // Retry with a growing delay, but no later than the next scheduled backup.
        let is_temporary =
            matches!(fault.cause, Cause::Interrupted | Cause::Busy | Cause::NodeDown | Cause::Held | Cause::AwaitsLoad);
        let backoff =
            if is_temporary { Backoff::new(10 * SECOND_MS, HOUR_MS) } else { Backoff::new(MINUTE_MS, 4 * HOUR_MS) };
        let retry_at_ms = failed_at_ms + backoff.doubled(state.failures.saturating_sub(1));
        retry_at_ms.min(self.earliest_next_ms(schedules, failed_at_ms))
    }

    /// Returns the first time later than `after_ms` at which any of the `schedules` is due, or `u64::MAX` for never.
    fn earliest_next_ms<'s>(&self, schedules: impl Iterator<Item = &'s str>, after_ms: u64) -> u64 {
        schedules.map(|text| self.next_ms(text, after_ms)).min().unwrap_or(u64::MAX)
    }

    /// Returns when the next check of a part is due. A check that could not read the data is retried after an hour. A
    /// check that has found damage is not retried, because it would only find the damage again.
    pub fn check_due_ms(&self, state: &BackupState) -> u64 {
        if state.last_check.is_none() {
            return self.next_ms(self.checks, state.since.0);
        }
        let Some(last) = self.unless_in_future(&state.last_check) else {
            // A wrong clock has dated the last check in the future, so check again now.
            return self.now_ms;
        };
        match &last.fault {
            Some(fault) if fault.cause != Cause::Damaged => last.ended.0 + HOUR_MS,
            _ => self.next_ms(self.checks, last.began.0),
        }
    }

    /// Returns when the next trial of a part is due: soon after its first copy, soon after the first copy by a new
    /// recipe, and with each check. After a setback it is repeated sooner, but ever more rarely.
    pub fn trial_due_ms(&self, state: &BackupState) -> u64 {
        let Some(copy) = &state.last_good else { return u64::MAX };
        let trials = &state.trials;
        let last = trials.last.as_ref().filter(|last| last.ended.0 <= self.now_ms + MINUTE_MS);
        let last = match last {
            Some(last) if !trials.has_new_recipe => last,
            // The delay lets the other backups of this round go first.
            _ => return self.unless_in_future(&state.last_save).map_or(0, |save| save.ended.0 + 30 * SECOND_MS),
        };
        if last.result == TrialResult::NotTried && (last.ended.0 + 1..=self.now_ms).contains(&self.settings_changed_ms)
        {
            return last.ended.0;
        }
        // A full check has disproved the damage that the trial found.
        if last.cause() == Some(Cause::Damaged) && state.damage().is_none() {
            return last.ended.0;
        }
        let scheduled_ms = self.next_ms(self.checks, last.began.0);
        let would_fail_again = last.result == TrialResult::Failed && last.snapshot == copy.snapshot;
        if trials.setbacks == 0 || would_fail_again {
            return scheduled_ms;
        }
        let backoff = Backoff::new(first_delay_after_setback_ms(last), 30 * 24 * HOUR_MS);
        scheduled_ms.min(last.ended.0 + backoff.doubled(trials.setbacks - 1))
    }

    /// Returns the attempt, or `None` if a wrong clock has dated it in the future. A schedule that counted from that
    /// date would make no backup until then.
    fn unless_in_future<'s>(&self, attempt: &'s Option<Attempt>) -> Option<&'s Attempt> {
        let attempt = attempt.as_ref()?;
        let latest_time = attempt.began.max(attempt.ended);
        let is_in_future = latest_time.0 > self.now_ms + MINUTE_MS;
        if is_in_future { None } else { Some(attempt) }
    }

    /// Returns the first time later than `after_ms` at which the schedule `text` is due. Returns `u64::MAX` if the
    /// schedule is invalid or never due again.
    fn next_ms(&self, text: &str, after_ms: u64) -> u64 {
        let Some(Some(schedule)) = self.parsed.get(text) else { return u64::MAX };
        schedule.next_run_ms(after_ms, &self.zone).unwrap_or(u64::MAX)
    }
}

/// Returns the delay before a backup is retried after it has paused its services for too long.
fn delay_after_long_pause_ms(state: &BackupState) -> u64 {
    let has_succeeded_before = state.last_good.is_some();
    // An earlier backup kept within the limit, so the repository was probably just slow. Retry soon, once.
    if has_succeeded_before && state.failures == 1 {
        return 5 * MINUTE_MS;
    }
    // Back off for hours, even if the schedule is more frequent. Each attempt pauses the service, and will probably
    // fail again.
    let first_delay_ms = if has_succeeded_before { 3 * HOUR_MS } else { 6 * HOUR_MS };
    Backoff::new(first_delay_ms, 24 * HOUR_MS).doubled(state.failures.saturating_sub(1))
}

/// Returns the delay after the first trial of a series that has ended as this one has.
///
/// An interruption, such as a boot or a restart of the service, says nothing about the backup and is soon over. So such
/// a trial waits only about as long as it has run, which keeps a large one from occupying its node.
fn first_delay_after_setback_ms(trial: &Trial) -> u64 {
    const USUAL_MS: u64 = 5 * MINUTE_MS;
    if trial.cause() != Some(Cause::Interrupted) {
        return USUAL_MS;
    }
    trial.ended.0.saturating_sub(trial.began.0).clamp(10 * SECOND_MS, USUAL_MS)
}
