//! The leader's controller that opens an [`Alert`] for each failure that lasts,
//! and ends the alert when the failure is over.
//!
//! A failure must last for the *alert delay* (`skep alert update --after`) before its alert opens.
//!
//! The controller works in rounds. A store change or a deadline triggers a round. Two rounds are at least one tick
//! apart, and a tick is a tenth of the alert delay. In a round, `control::findings` gives a verdict on each subject.
//! Then `ledger` opens, updates or ends alerts to match those verdicts.
//!
//! Invariants:
//!
//! - At most one alert is open for each key.
//! - An alert is written only when it opens, ends or gets worse, or when its text has become misleading.
//! - A new leader takes the start time of each failure from the store, so an election does not restart the alert delay.
//!
//! Not here: telling the receivers (`manager::notify`). That module also raises the alert about a lost majority, which
//! cannot be stored.

mod ledger;
mod rules;

use crate::backup::is_on_standby;
use crate::control::findings::round::{Round, Timers, tick_ms};
use crate::control::findings::tracker::ServiceTracker;
#[cfg(any(test, feature = "testing"))]
pub use crate::control::findings::tracker::take_reads;
use crate::control::{findings, room};
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::{maps, records};
use skep_base::types::alert::{self, Alert, AlertSettings};
use skep_consensus::store::State;

/// The controller that writes the `Alert` records.
#[derive(Debug, Default)]
pub struct Alerts {
    /// The alert delay (`--after`): how long a failure must last before its alert opens.
    after_ms: u64,
    tracker: ServiceTracker,
    /// The timers that were running in the last round. It is `None` before the first round of the term.
    timers: Option<Timers>,
    /// The steady time of the last round. It is `None` before the first call of `reconcile`.
    last_round_ms: Option<u64>,
    /// The steady time at which the next round is due. `None` means that no round is needed until the store changes.
    round_due_ms: Option<u64>,
    /// Whether the maps or another total may have been nearly full in the last round.
    was_short_of_room: bool,
}

impl Controller for Alerts {
    /// Makes the next round read all services again.
    ///
    /// The timers keep running.
    /// If each rebuild reset them, a leader that often misses events would never open an alert.
    fn rebuild(&mut self, state: &State) {
        self.after_ms = settings(state).after_ms;
        self.round_due_ms = Some(0);
        self.tracker.rebuild(state);
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        if let Changed::Record { old, new } = change
            && let Some(record) = new.or(old)
        {
            if record.is::<Alert>() {
                return;
            }
            if record.is::<AlertSettings>() {
                self.after_ms = settings(state).after_ms;
            }
        }
        self.tracker.changed(state, change);
        self.round_due_ms = Some(0);
    }

    fn store_moved(&mut self, state: &State) {
        if self.was_short_of_room || may_be_short_of_room(state) {
            self.round_due_ms = Some(0);
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let now_ms = clock.now_ms();
        if self.last_round_ms.is_none() {
            // The first round reads all tasks, so delay it until the new leader's other controllers have run. To do so,
            // pretend that there was an earlier round, at a time that makes the next one due within `FIRST_ROUND_MS`.
            let backdated_ms = tick_ms(self.after_ms).saturating_sub(FIRST_ROUND_MS);
            self.last_round_ms = Some(now_ms.saturating_sub(backdated_ms));
            return;
        }
        // There are no alerts while a restored swarm is on standby.
        if is_on_standby(state) {
            self.last_round_ms = Some(now_ms);
            self.timers = Some(Timers::new());
            self.round_due_ms = None;
            self.tracker.rebuild(state);
            return;
        }

        let mut round = Round::new(clock, state, self.after_ms, self.timers.clone());
        // A large swarm is read over several calls. The round is judged in the last of them.
        let has_read_all = self.tracker.read_slice(&mut round, batch.slice_tasks());
        if !has_read_all {
            return;
        }
        self.last_round_ms = Some(now_ms);
        self.was_short_of_room = may_be_short_of_room(state);
        findings::judge(&mut round, &mut self.tracker);
        ledger::write(&mut round, batch);
        self.timers = Some(round.timers);
        self.round_due_ms = round.next_ms;
    }

    fn clock_stepped(&mut self, _: &State) {
        self.round_due_ms = Some(0);
    }

    fn retry(&mut self) {
        self.round_due_ms = Some(0);
    }

    fn next_deadline(&self) -> Option<u64> {
        let round_due_ms = self.round_due_ms?;
        let next_tick_ms = self.last_round_ms.map_or(0, |last_ms| last_ms + tick_ms(self.after_ms));
        Some(round_due_ms.max(next_tick_ms))
    }
}

/// Whether a write to a map, a secret or a config could change a finding. No `Changed` announces such a write.
fn may_be_short_of_room(state: &State) -> bool {
    maps::may_be_nearly_full(state) || room::is_any_nearly_full(state)
}

/// Returns the open alerts, the gravest first.
pub fn open(state: &State) -> Vec<Alert> {
    alert::open(records::list(state))
}

/// Returns the swarm's alert settings, or the defaults if none are stored.
pub fn settings(state: &State) -> AlertSettings {
    records::get(state, AlertSettings::KEY).unwrap_or_default()
}

/// The longest delay before the first round of a term.
const FIRST_ROUND_MS: u64 = 1000;
