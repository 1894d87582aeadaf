//! One round: its verdicts, and the waits that they are made with. All times are steady.

use std::collections::BTreeMap;

use crate::base::types::alert::{self, Alert, AlertKind, Subject};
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
    pub beginnings: BTreeMap<String, u64>,
    /// When the next round has work although nothing changes.
    pub next_ms: Option<u64>,
    /// The beginnings of the round before, unless this is the first of the term.
    former: Option<BTreeMap<String, u64>>,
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
    pub draft: Alert,
    /// Adds what is costly to find, before the draft is written. Its flag allows a look at all tasks.
    pub complete: Option<Completion<'a>>,
}

type Completion<'a> = Box<dyn FnOnce(&mut Alert, bool) + 'a>;

impl<'a> Round<'a> {
    pub fn new(clock: &'a Clock, state: &'a State, after_ms: u64, former: Option<BTreeMap<String, u64>>) -> Self {
        let open = alert::open(records::list(state)).into_iter().map(|alert| (alert.key.clone(), alert)).collect();
        Self {
            clock,
            state,
            after_ms,
            open,
            verdicts: BTreeMap::new(),
            beginnings: BTreeMap::new(),
            next_ms: None,
            former,
        }
    }

    /// Since when the rounds have asked for `what` without a break. The first round of a term believes `stored_ms`, so that
    /// elections do not restart the wait. Later ones do not, so that a step of the clock does not shorten it.
    pub fn since(&mut self, what: String, stored_ms: u64) -> u64 {
        let now_ms = self.clock.now_ms();
        let since_ms =
            self.former.as_ref().map_or(stored_ms.min(now_ms), |it| it.get(&what).copied().unwrap_or(now_ms));
        *self.beginnings.entry(what).or_insert(since_ms)
    }

    /// If not, there is a round when it has.
    pub fn has_come(&mut self, at_ms: u64) -> bool {
        let has_come = at_ms <= self.clock.now_ms();
        if !has_come {
            self.next_ms = Some(self.next_ms.map_or(at_ms, |earlier_ms| earlier_ms.min(at_ms)));
        }
        has_come
    }

    /// Asks for a later round, because backups and certificates grow old without an event.
    pub fn wake_for_aging(&mut self) {
        self.has_come(self.clock.now_ms() + (AGING_FACTOR * self.after_ms).min(LONGEST_AGING_MS));
    }

    pub fn has_lasted(&mut self, since_ms: u64) -> bool {
        self.has_come(since_ms.saturating_add(self.wait_ms()))
    }

    /// `after`, less the tick for which `ledger` waits.
    pub fn wait_ms(&self) -> u64 {
        self.after_ms.saturating_sub(tick_ms(self.after_ms))
    }

    /// The verdict on a failure whose beginning only the rounds know for sure.
    pub fn failing(&mut self, key: &str, stored_ms: u64, draft: Alert) -> Verdict<'a> {
        let since_ms = self.since(key.to_owned(), stored_ms);
        match self.has_lasted(since_ms) {
            true => Verdict::Failing(Box::new(Failure { since_ms, draft, complete: None })),
            false => Verdict::Unclear,
        }
    }
}

pub fn draft(kind: AlertKind, subject: Subject, summary: String, hint: String) -> Alert {
    Alert { kind, subject, summary, hint, ..Alert::default() }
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
