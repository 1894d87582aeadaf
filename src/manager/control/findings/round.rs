//! One round: its verdicts, and the waits that they are made with. All times are steady.

use std::collections::BTreeMap;

use crate::base::types::alert::{self, Alert, AlertKind};
use crate::base::types::finding::{Cause, Finding};
use crate::base::types::{Kind, ObjectId};
use crate::consensus::store::State;
use crate::manager::controller::Clock;
use crate::manager::records;

pub struct Round<'a> {
    pub clock: &'a Clock,
    pub state: &'a State,
    pub after_ms: u64,
    /// By key.
    pub open: BTreeMap<String, Alert>,
    /// By key. A subject without one is gone or switched off.
    pub verdicts: BTreeMap<String, Verdict<'a>>,
    /// What [`Self::since`] has answered in this round.
    pub beginnings: Beginnings,
    /// When the next round has work although nothing changes.
    pub next_ms: Option<u64>,
    /// The beginnings of the round before, unless this is the first of the term.
    former: Option<Beginnings>,
    /// How long a failure must last to count. For the leader this is `after_ms`, less the tick in which it confirms a failure.
    wait_ms: u64,
}

pub type Beginnings = BTreeMap<Timer, u64>;

/// A condition whose duration the rounds measure. A string is the key of a finding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    Failing(String),
    /// The tasks of a service fail in this way.
    Tasks(ObjectId, Cause),
    /// A site that was failing has stopped failing, perhaps only for a moment.
    Lull(String),
    /// The failure has lasted for the wait, and has no alert yet.
    Seen(String),
    /// The failure is graver than its alert says.
    Worse(String),
    /// The failure is milder than its alert says, or as grave for another cause.
    Milder(String),
    /// The subject of an open alert works.
    Well(String),
}

pub enum Verdict<'a> {
    /// The store shows that it has worked since this time.
    Well(u64),
    /// It has not failed for long enough, something is under way, or another alert explains it. An open alert stays.
    Unclear,
    /// It has failed for long enough.
    Failing(Box<Failure<'a>>),
}

pub struct Failure<'a> {
    pub since_ms: u64,
    /// Its summary must not change with time, because another summary rewrites the record.
    pub draft: Finding,
    /// Adds what is costly to find, before the draft is written. Its flag allows a look at all tasks.
    pub complete: Option<Completion<'a>>,
}

type Completion<'a> = Box<dyn FnOnce(&mut Finding, bool) + 'a>;

impl<'a> Round<'a> {
    pub fn new(clock: &'a Clock, state: &'a State, after_ms: u64, former: Option<Beginnings>) -> Self {
        let mut open = BTreeMap::new();
        for mut alert in alert::open(records::list(state)) {
            if alert.kind == AlertKind::UpdateFailed
                && let Some(id) = alert.key.strip_prefix("service/")
            {
                // In 0.4.0 a failed update has the key of its service.
                alert.key = format!("update/{id}");
            }
            open.insert(alert.key.clone(), alert);
        }
        Self {
            clock,
            state,
            after_ms,
            open,
            verdicts: BTreeMap::new(),
            beginnings: BTreeMap::new(),
            next_ms: None,
            former,
            wait_ms: after_ms.saturating_sub(tick_ms(after_ms)),
        }
    }

    /// Returns a round in which each failure counts at once, as it does for whoever asks what is wrong now.
    pub fn without_wait(clock: &'a Clock, state: &'a State, after_ms: u64) -> Self {
        Self { wait_ms: 0, ..Self::new(clock, state, after_ms, None) }
    }

    /// Returns whether the round before has asked [`Self::since`] for the timer.
    pub fn was_running(&self, timer: &Timer) -> bool {
        self.former.as_ref().is_some_and(|former| former.contains_key(timer))
    }

    /// Is like [`Self::since`], for a condition whose beginning the store does not show.
    pub fn since_first_seen(&mut self, what: Timer) -> u64 {
        self.since(what, self.clock.now_ms())
    }

    /// Since when the rounds have asked for `what` without a break. The first round of a term believes `stored_ms`, so that
    /// elections do not restart the wait. Later ones do not, so that a step of the clock does not shorten it.
    pub fn since(&mut self, what: Timer, stored_ms: u64) -> u64 {
        let now_ms = self.clock.now_ms();
        let since_ms =
            self.former.as_ref().map_or(stored_ms.min(now_ms), |it| it.get(&what).copied().unwrap_or(now_ms));
        *self.beginnings.entry(what).or_insert(since_ms)
    }

    /// Returns whether the time has come. If not, there is a round when it has.
    pub fn has_come(&mut self, at_ms: u64) -> bool {
        let has_come = at_ms <= self.clock.now_ms();
        if !has_come {
            self.wake_at(at_ms);
        }
        has_come
    }

    /// Asks for a round at this time, even if nothing changes.
    pub fn wake_at(&mut self, at_ms: u64) {
        self.next_ms = Some(self.next_ms.map_or(at_ms, |earlier_ms| earlier_ms.min(at_ms)));
    }

    /// Asks for a later round, because backups and certificates grow old without an event.
    pub fn wake_for_aging(&mut self) {
        self.wake_at(self.clock.now_ms() + (AGING_FACTOR * self.after_ms).min(LONGEST_AGING_MS));
    }

    pub fn has_lasted(&mut self, since_ms: u64) -> bool {
        self.has_come(since_ms.saturating_add(self.wait_ms()))
    }

    pub const fn wait_ms(&self) -> u64 {
        self.wait_ms
    }

    /// Gives the verdict on a subject that is well unless it has a finding. The store last changed it at `stored_ms`.
    pub fn conclude(&mut self, key: String, stored_ms: u64, finding: Option<Finding>) {
        let verdict = match finding {
            Some(finding) => self.failing(&key, stored_ms, finding),
            None => Verdict::Well(stored_ms),
        };
        self.verdicts.insert(key, verdict);
    }

    /// The verdict on a failure whose beginning only the rounds know for sure.
    pub fn failing(&mut self, key: &str, stored_ms: u64, draft: Finding) -> Verdict<'a> {
        let since_ms = self.since(Timer::Failing(key.to_owned()), stored_ms);
        match self.has_lasted(since_ms) {
            true => Verdict::Failing(Box::new(Failure { since_ms, draft, complete: None })),
            false => Verdict::Unclear,
        }
    }
}

impl Failure<'_> {
    /// Returns the whole finding. `tasks_read` counts the cost, and past a limit a finding goes without its causes.
    pub fn finish(self, state: &State, tasks_read: &mut usize) -> Finding {
        let mut finding = self.draft;
        if let Some(complete) = self.complete {
            *tasks_read += state.count(Kind::Task);
            complete(&mut finding, *tasks_read <= MAX_TASKS_READ);
        }
        finding.detail =
            finding.detail.chars().map(|c| if c.is_control() { ' ' } else { c }).take(DETAIL_CHARS).collect();
        finding
    }
}

/// The least time between two rounds.
pub fn tick_ms(after_ms: u64) -> u64 {
    (after_ms / 10).clamp(100, 30_000)
}

/// Such as `a, b and 3 more`.
pub fn list(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        _ if names.len() > NAMED => format!("{} and {} more", names[..NAMED].join(", "), names.len() - NAMED),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

const NAMED: usize = 8;
const AGING_FACTOR: u64 = 12;
const LONGEST_AGING_MS: u64 = 3_600_000;
const MAX_TASKS_READ: usize = 200_000;
const DETAIL_CHARS: usize = 1000;
