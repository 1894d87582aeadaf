//! The one definition of a crash loop.
//!
//! A slot is in a crash loop if it was restarted three times or more, and its last task has crashed within ten minutes of its
//! start. The loop is over once a successor has served for twice as long as that task lived, and for the monitor period.

use crate::orchestrator::record::Record;
use crate::orchestrator::restart::{has_crashed, is_short_crash, long_life_ms};
use crate::orchestrator::view::{Entry, Slot, View};
use skep_base::types::object::{Task, TaskState};

/// The crashes after which a slot was restarted. All times are steady.
#[derive(Clone, Copy, Debug)]
pub struct Crashes {
    /// The time of the last one.
    pub last_ms: u64,
    /// When the crash loop began, or `None` if the crashes are too few or too far apart to be one.
    pub loop_began_ms: Option<u64>,
    /// How long the last task has lived. It is `None` if that has exited with 0, has lived long, or is no longer in the history.
    pub failed_after_ms: Option<u64>,
    /// A successor that serves for less has not shown that it does better.
    proof_ms: u64,
    /// `None` unless the successor serves.
    serves_since_ms: Option<u64>,
}

impl Crashes {
    /// Returns `None` unless the slot's newest task is the restart of one that has crashed.
    pub(super) fn of(view: &View<'_>, slot: &Slot<'_>) -> Option<Self> {
        let clock = &view.clock;
        let newest = slot.newest()?;
        let restarts = &newest.record.restarts;
        if restarts.count == 0 || is_periodic(slot, newest) {
            return None;
        }
        let earlier = slot.entries.iter().rev().filter(|entry| entry.record.sequence < newest.record.sequence);
        let last = earlier.clone().next();
        if last.is_some_and(|last| !has_crashed(last)) {
            return None;
        }

        // The series has the short crashes in a row, beginning with the last one.
        let series: Vec<_> = earlier.take_while(|entry| is_short_crash(entry, life_ms(view, entry))).collect();
        // The stored beginning is on the clock of the newest task's creation. A leader before 0.8.0 stores none.
        let stored_ms = restarts.series_began_ms.map(|began_ms| {
            let before_creation_ms = newest.task.meta.created_at.0.saturating_sub(began_ms);
            clock.created_ms(newest.task).saturating_sub(before_creation_ms)
        });
        let seen_ms = series.last().map(|first| entered_ms(view, first.task));
        let began_ms = stored_ms.into_iter().chain(seen_ms).min();
        // Tasks that could not start, as for a failed pull, are disproved by the first one that serves.
        let is_overcome = newest.task.is_serving()
            && !series.is_empty()
            && series.iter().all(|entry| entry.task.status.state == TaskState::Rejected);

        let last_life_ms = series.first().map_or(0, |last| life_ms(view, last));
        let has_failed = series.first().is_some_and(|last| last.task.status.state != TaskState::Complete);
        let monitor_ms = view.update_config().monitor_ms.unwrap_or(0);
        Some(Self {
            last_ms: last.map_or_else(|| clock.created_ms(newest.task), |last| entered_ms(view, last.task)),
            loop_began_ms: if restarts.count >= LOOP_RESTARTS && !is_overcome { began_ms } else { None },
            failed_after_ms: has_failed.then_some(last_life_ms),
            proof_ms: last_life_ms.saturating_mul(2).max(monitor_ms).min(long_life_ms(newest.task)),
            serves_since_ms: newest.task.is_serving().then(|| entered_ms(view, newest.task)),
        })
    }

    /// Returns when the crashes are over if the successor goes on serving, or `None` if it does not serve.
    /// A reader that wants more proof asks for `least_ms` of service.
    pub fn over_at_ms(&self, least_ms: u64) -> Option<u64> {
        Some(self.serves_since_ms?.saturating_add(self.proof_ms.max(least_ms)))
    }

    pub(super) fn are_over(&self, now_ms: u64) -> bool {
        self.over_at_ms(0).is_some_and(|over_ms| over_ms <= now_ms)
    }
}

/// Returns whether the task's slot may be in a crash loop, for a command that has only this task and not its history.
pub fn may_be_in_loop(task: &Task, now_ms: u64) -> bool {
    let age_ms = now_ms.saturating_sub(task.meta.updated_at.0);
    Record::of(task).restarts.count >= LOOP_RESTARTS && age_ms < YOUNG_MS
}

/// Whether a long restart delay serves as the schedule of a program that exits with 0.
pub(super) fn is_periodic(slot: &Slot<'_>, entry: &Entry<'_>) -> bool {
    let last = slot.entries.iter().rfind(|earlier| earlier.record.sequence < entry.record.sequence);
    entry.record.delay_ms >= PERIODIC_MS && last.is_some_and(|last| last.task.status.state == TaskState::Complete)
}

/// Returns when the task entered its present state.
pub(super) fn entered_ms(view: &View<'_>, task: &Task) -> u64 {
    view.clock.entered_ms(task).max(view.clock.created_ms(task))
}

/// Returns how long a task that has ended has lived after its restart delay.
fn life_ms(view: &View<'_>, entry: &Entry<'_>) -> u64 {
    let cycle_ms = entered_ms(view, entry.task).saturating_sub(view.clock.created_ms(entry.task));
    cycle_ms.saturating_sub(entry.record.delay_ms)
}

const LOOP_RESTARTS: u64 = 3;
const YOUNG_MS: u64 = 30_000;
const PERIODIC_MS: u64 = 60_000;
