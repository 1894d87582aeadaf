//! Keeps failures that repeat from flooding the history.
//!
//! The first failure with a key is an event. Those that follow are counted, and summed up after intervals that grow to an hour, or
//! when they have stopped.

use std::collections::BTreeMap;

use super::report::Report;
use super::tasks::Failure;
use crate::controller::{Batch, Dirty};
use skep_base::types::duration::short_duration;
use skep_base::types::event::{Event, Level};
use skep_base::types::finding::Cause;
use skep_base::types::{ObjectId, Revision, Timestamp};

#[derive(Default)]
pub(super) struct Folds {
    /// `None` counts the failures of the subjects for which there is no room.
    folds: BTreeMap<Option<Key>, Fold>,
    dirty: Dirty<Option<Key>>,
}

/// Names a service or a node, the version of the service if that matters, and what has happened.
type Key = (ObjectId, Option<Revision>, Topic);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Ended(Failure),
    Flap(Cause),
}

impl Folds {
    pub fn add(&mut self, key: Key, event: Event, at: Timestamp, report: &mut Report) {
        let is_known = self.folds.contains_key(&Some(key));
        let is_flap = matches!(key.2, Topic::Flap(_));
        let key = (is_known || self.folds.len() < MAX_FOLDS).then_some(key);
        let fold = self.folds.entry(key).or_default();
        if is_known || key.is_none() {
            fold.count += 1;
            fold.last = event;
            fold.last_at = at;
            fold.is_flap = is_flap;
        } else {
            report.record(Level::Warning, event);
        }
        fold.is_touched = true;
        self.dirty.mark(key);
    }

    pub fn reconcile(&mut self, now_ms: u64, batch: &mut Batch, report: &mut Report) {
        self.dirty.drain(now_ms, batch, |key, _| {
            let fold = self.folds.get_mut(&key)?;
            if std::mem::take(&mut fold.is_touched) {
                fold.failed_ms = now_ms;
            }
            if fold.interval_ms == 0 {
                fold.began_ms = now_ms;
                fold.interval_ms = FIRST_INTERVAL_MS;
            }
            if fold.failed_ms + QUIET_MS <= now_ms {
                self.folds.remove(&key)?.sum_up(key, report);
                return None;
            }
            if fold.began_ms + fold.interval_ms <= now_ms {
                fold.sum_up(key, report);
                fold.began_ms = now_ms;
                fold.interval_ms = (fold.interval_ms * 4).min(LAST_INTERVAL_MS);
            }
            Some((fold.began_ms + fold.interval_ms).min(fold.failed_ms + QUIET_MS))
        });
    }

    pub fn sum_up(&mut self, subject: ObjectId, report: &mut Report) {
        for (key, fold) in &mut self.folds {
            if key.is_some_and(|key| key.0 == subject) {
                fold.sum_up(*key, report);
            }
        }
    }

    pub fn sum_up_all(&mut self, report: &mut Report) {
        for (key, fold) in &mut self.folds {
            fold.sum_up(*key, report);
        }
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.dirty.next_deadline()
    }
}

#[derive(Default)]
struct Fold {
    /// The failures since the last event, and the last of them.
    count: u64,
    last: Event,
    is_flap: bool,
    /// A sum may be written long after it.
    last_at: Timestamp,
    /// There was a failure since the last look.
    is_touched: bool,
    failed_ms: u64,
    /// When the count began, and how long it runs; 0 before the first look.
    began_ms: u64,
    interval_ms: u64,
}

impl Fold {
    fn sum_up(&mut self, key: Option<Key>, report: &mut Report) {
        let count = std::mem::take(&mut self.count);
        let mut event = std::mem::take(&mut self.last);
        let span = short_duration(self.failed_ms.saturating_sub(self.began_ms).max(1000));
        let at = self.last_at;
        match count {
            0 => return,
            1 => event.text += &format!(" at {at}"),
            _ if key.is_some() => {
                let what = if self.is_flap { "times" } else { "tasks have failed" };
                event.text = format!("{count} more {what} within {span}; the last, at {at}: {}", event.text);
            }
            _ => {
                let what = if self.is_flap {
                    "short failures of further nodes and services"
                } else {
                    "tasks of further services have failed"
                };
                event = Event::new(event.kind, format!("{count} {what} within {span}"));
            }
        }
        report.record(Level::Warning, Event { count, ..event });
    }
}

const FIRST_INTERVAL_MS: u64 = 60_000;
const LAST_INTERVAL_MS: u64 = 3_600_000;
/// After this long without a failure, the next one is a first one.
const QUIET_MS: u64 = 300_000;
const MAX_FOLDS: usize = 500;
