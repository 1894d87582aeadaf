//! One round of judging: its verdicts, and the timers that measure how long each failure has lasted.
//!
//! All times are milliseconds on the steady clock of `controller::Clock`. Setting the wall clock does not change them.
//! The *alert delay* (`skep alert update --after`) is how long a failure must last before its alert opens.

use std::collections::BTreeMap;

use crate::controller::Clock;
use crate::records;
use skep_base::sys::order::Order as _;
use skep_base::types::alert::{self, Alert, AlertKind};
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::{Kind, ObjectId};
use skep_consensus::store::State;

/// The input and the results of one pass over all subjects.
pub struct Round<'a> {
    pub clock: &'a Clock,
    pub state: &'a State,
    /// The alert delay (`--after`): how long a failure must last before its alert opens.
    pub after_ms: u64,
    /// The alerts that were open when the round began.
    pub open: BTreeMap<FindingKey, Alert>,
    /// The verdict on each subject. A subject that is gone or switched off has none.
    pub verdicts: BTreeMap<FindingKey, Verdict<'a>>,
    /// The timers that this round has started or continued. Any other timer is reset for the next round.
    pub timers: Timers,
    /// The time at which another round is needed even if the store does not change.
    pub next_ms: Option<u64>,
    /// The timers of the previous round. It is `None` in the first round of a term.
    previous_timers: Option<Timers>,
    /// How long a failure must last to get the verdict `Failing`. It is 0 for commands such as `skep status`.
    /// For alerts it is one tick less than `after_ms`, because the leader spends that tick on confirming the failure.
    wait_ms: u64,
}

/// The start time of each running timer.
pub type Timers = BTreeMap<Timer, u64>;

/// A condition whose duration the rounds measure.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The subject is failing.
    Failing(FindingKey),
    /// The tasks of this service are failing for this cause.
    Tasks(ObjectId, Cause),
    /// A site that was failing has stopped failing, perhaps only for a moment.
    Recovering(FindingKey),
    /// The failure has lasted long enough for an alert, but the alert has not opened yet.
    Seen(FindingKey),
    /// The failure is graver than its alert says.
    Worse(FindingKey),
    /// The failure is milder than its alert says, or equally grave with another cause.
    Milder(FindingKey),
    /// The subject of an open alert works again.
    Well(FindingKey),
}

/// Whether a point in time has been reached. `Round::wait_until` returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Wait {
    /// The time has come.
    Over,
    /// The time is still ahead, and a round has been scheduled for it.
    Pending,
}

/// What a round has concluded about one subject.
pub enum Verdict<'a> {
    /// The subject works. The value is the time since which it has worked, or 0 if the store does not show that time.
    Well(u64),
    /// No alert opens, and an open alert stays as it is.
    ///
    /// There are three possible reasons: the failure is too recent, an operation such as a deploy is under way, or
    /// another alert explains the failure.
    Unclear,
    /// The subject has been failing for long enough to report it (see `Round::wait_ms`).
    Failing(Box<LastingFailure<'a>>),
}

/// A failure that has lasted long enough to report it.
pub struct LastingFailure<'a> {
    /// The time at which the failure began.
    pub since_ms: u64,
    /// The finding, without the texts that are costly to compute.
    /// Its summary must not change as time passes, because each change rewrites the alert.
    pub draft: Finding,
    /// The function that adds the costly texts to `draft`. It is called only if the finding is stored or shown.
    pub complete: Option<Completion<'a>>,
}

/// A function that adds costly texts to a finding. If its second argument is false, it must not read all tasks.
type Completion<'a> = Box<dyn FnOnce(&mut Finding, bool) + 'a>;

impl<'a> Round<'a> {
    /// Begins a round of the leader. `previous_timers` is `None` for the first round of a term.
    pub fn new(clock: &'a Clock, state: &'a State, after_ms: u64, previous_timers: Option<Timers>) -> Self {
        let mut open = BTreeMap::new();
        for mut alert in alert::open(records::list(state)) {
            let mut key = FindingKey::parse(&alert.key);
            if alert.kind == AlertKind::UpdateFailed
                && let FindingKey::Service(service) = key
            {
                // Version 0.4.0 stores the alert of a failed update under the key of its service.
                key = FindingKey::Update(service);
                alert.key = key.to_string();
            }
            open.insert(key, alert);
        }
        Self {
            clock,
            state,
            after_ms,
            open,
            verdicts: BTreeMap::new(),
            timers: Timers::new(),
            next_ms: None,
            previous_timers,
            wait_ms: after_ms.saturating_sub(tick_ms(after_ms)),
        }
    }

    /// Begins a round in which each failure counts at once. Commands such as `skep status` use it.
    pub fn without_wait(clock: &'a Clock, state: &'a State, after_ms: u64) -> Self {
        Self { wait_ms: 0, ..Self::new(clock, state, after_ms, None) }
    }

    /// Returns how long a failure must last before this round reports it.
    pub const fn wait_ms(&self) -> u64 {
        self.wait_ms
    }

    /// Returns whether the timer was running in the previous round.
    pub fn was_running(&self, timer: &Timer) -> bool {
        self.previous_timers.as_ref().is_some_and(|timers| timers.contains_key(timer))
    }

    /// Starts or continues a timer, and returns its start time.
    /// The timer is reset if a round does not call this for it.
    ///
    /// `stored_ms` is when the timed condition began according to the store, or `None` if the store does not show that.
    /// Only the first round of a term starts a timer at `stored_ms`, so that an election does not delay an alert. Later
    /// rounds start a new timer at the present time, so that a jump of the wall clock cannot open an alert early.
    pub fn run_timer(&mut self, timer: Timer, stored_ms: Option<u64>) -> u64 {
        let now_ms = self.clock.now_ms();
        let started_ms = match &self.previous_timers {
            Some(timers) => timers.get(&timer).copied().unwrap_or(now_ms),
            // This is the first round of the term.
            None => stored_ms.unwrap_or(now_ms).min(now_ms),
        };
        *self.timers.entry(timer).or_insert(started_ms)
    }

    /// Schedules a round for `at_ms`, even if the store does not change until then.
    pub fn wake_at(&mut self, at_ms: u64) {
        self.next_ms = Some(self.next_ms.map_or(at_ms, |scheduled_ms| scheduled_ms.min(at_ms)));
    }

    /// Schedules a later round, for failures that only time causes, such as an overdue backup or an expired
    /// certificate.
    pub fn wake_for_aging(&mut self) {
        let pause_ms = (AGING_FACTOR * self.after_ms).min(LONGEST_AGING_MS);
        self.wake_at(self.clock.now_ms() + pause_ms);
    }

    /// Returns `Over` if `at_ms` has come. Otherwise it schedules a round for that time, and returns `Pending`.
    pub fn wait_until(&mut self, at_ms: u64) -> Wait {
        if at_ms <= self.clock.now_ms() {
            return Wait::Over;
        }
        self.wake_at(at_ms);
        Wait::Pending
    }

    /// Returns `Over` if a failure that began at `since_ms` has lasted for `wait_ms`. Otherwise it schedules a round.
    pub fn wait_from(&mut self, since_ms: u64) -> Wait {
        self.wait_until(since_ms.saturating_add(self.wait_ms))
    }

    /// Records the verdict on a subject. `finding` describes its failure, and is `None` if the subject works.
    ///
    /// `stored_ms` is the time at which the subject last changed in the store.
    pub fn conclude(&mut self, key: FindingKey, stored_ms: u64, finding: Option<Finding>) {
        let verdict = match finding {
            Some(finding) => self.track_failure(&key, Some(stored_ms), finding),
            None => Verdict::Well(stored_ms),
        };
        self.verdicts.insert(key, verdict);
    }

    /// Works like [`Self::conclude`], for a subject of which the store does not show since when it fails or works.
    pub fn conclude_undated(&mut self, key: FindingKey, finding: Option<Finding>) {
        let verdict = match finding {
            Some(finding) => self.track_failure(&key, None, finding),
            None => Verdict::Well(0),
        };
        self.verdicts.insert(key, verdict);
    }

    /// Runs the timer of a failing subject.
    /// Returns `Failing` if the failure has lasted for `wait_ms`, or else `Unclear`.
    ///
    /// `stored_ms` is passed to `run_timer`.
    pub fn track_failure(&mut self, key: &FindingKey, stored_ms: Option<u64>, draft: Finding) -> Verdict<'a> {
        let since_ms = self.run_timer(Timer::Failing(key.clone()), stored_ms);
        match self.wait_from(since_ms) {
            Wait::Over => Verdict::Failing(Box::new(LastingFailure { since_ms, draft, complete: None })),
            Wait::Pending => Verdict::Unclear,
        }
    }
}

impl Wait {
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Over)
    }

    pub const fn is_pending(self) -> bool {
        matches!(self, Self::Pending)
    }
}

impl LastingFailure<'_> {
    /// Adds the costly texts to the draft, and returns the whole finding.
    ///
    /// Finding the causes may read every task, so each call adds the number of tasks to `tasks_read`. Once that sum
    /// exceeds `MAX_TASKS_READ`, the remaining findings of the round are returned without those causes.
    pub fn finish(self, state: &State, tasks_read: &mut usize) -> Finding {
        let mut finding = self.draft;
        if let Some(complete) = self.complete {
            *tasks_read += state.count(Kind::Task);
            let may_scan_tasks = *tasks_read <= MAX_TASKS_READ;
            complete(&mut finding, may_scan_tasks);
        }
        let one_line = finding.detail.replace(char::is_control, " ");
        finding.detail = one_line.chars().take(MAX_DETAIL_CHARS).collect();
        finding
    }
}

/// Returns the length of a tick, which is the shortest time between two rounds of the leader.
pub fn tick_ms(after_ms: u64) -> u64 {
    (after_ms / 10).clamp(100, 30_000)
}

/// Returns the entries of a map, sorted by the text of their keys.
///
/// Alerts are written in this order. Findings of equal importance are shown in this order too.
pub fn in_key_order<T>(map: BTreeMap<FindingKey, T>) -> Vec<(FindingKey, T)> {
    let mut entries: Vec<_> = map.into_iter().collect();
    entries.order_by_key(|(key, _)| key.to_string());
    entries
}

/// Joins names for a sentence, such as `a, b and c`. After `MAX_LISTED` names, it ends with `and 3 more`.
pub fn list(names: &[&str]) -> String {
    if names.len() > MAX_LISTED {
        return format!("{} and {} more", names[..MAX_LISTED].join(", "), names.len() - MAX_LISTED);
    }
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

const MAX_LISTED: usize = 8;
/// `Round::wake_for_aging` schedules its round after this many times `after_ms`, but at most `LONGEST_AGING_MS`.
const AGING_FACTOR: u64 = 12;
const LONGEST_AGING_MS: u64 = 3_600_000;
const MAX_TASKS_READ: usize = 200_000;
const MAX_DETAIL_CHARS: usize = 1000;
