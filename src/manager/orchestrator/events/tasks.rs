//! Tasks that fail.
//!
//! The first failure of each version of a service and each kind of cause is an event. Those that follow are counted, and summed
//! up after intervals that grow to an hour, or when they have stopped.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{Report, describe, of_task};
use crate::base::types::duration::short_duration;
use crate::base::types::event::{Event, Kind, Level};
use crate::base::types::object::{Task, TaskState};
use crate::base::types::workload::details::TaskCause;
use crate::base::types::{ObjectId, Revision, Timestamp};
use crate::consensus::store::State;
use crate::manager::controller::{Batch, Dirty};
use crate::manager::volumes;

#[derive(Default)]
pub(super) struct Tasks {
    /// `None` counts the failures of the services for which there is no room.
    folds: BTreeMap<Option<Key>, Fold>,
    dirty: Dirty<Option<Key>>,
    kills: Kills,
}

type Key = (ObjectId, Option<Revision>, Failure);

/// The kind of cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    Exited,
    NotStarted,
    Unhealthy,
    OutOfMemory,
    Reboot,
    Unobserved,
}

#[derive(Default)]
struct Fold {
    /// The failures since the last event, and the last of them.
    count: u64,
    last: Event,
    /// A sum may be written long after it.
    last_at: Timestamp,
    /// There was a failure since the last look.
    is_touched: bool,
    failed_ms: u64,
    /// When the count began, and how long it runs; 0 before the first look.
    began_ms: u64,
    interval_ms: u64,
}

/// Tasks killed for memory in the present interval. The first of each service is named, and the others are counted.
#[derive(Debug, Default)]
struct Kills {
    until_ms: Option<u64>,
    named: BTreeSet<Option<ObjectId>>,
    counted: u64,
    last: String,
}

impl Tasks {
    pub fn changed(&mut self, state: &State, old: Option<&Task>, new: &Task, report: &mut Report) {
        let is_assignment = old.is_some_and(|old| old.node_id.is_none()) && new.node_id.is_some();
        if let Some(left) = is_assignment.then(|| volumes::left_behind(state, new)).flatten() {
            let line = format!("{}: {left}", describe(state, new));
            report.record(Level::Warning, of_task(Kind::Task, state, new, line.clone()));
            report.log(log::Level::Warn, line);
        }
        if new.was_out_of_memory() && !old.is_some_and(|old| old.was_out_of_memory()) {
            if self.kills.named.len() < NAMED_KILLS && self.kills.named.insert(new.service_id) {
                report.log(log::Level::Warn, format!("{} was {}", describe(state, new), new.status.error));
            } else {
                (self.kills.counted, self.kills.last) = (self.kills.counted + 1, describe(state, new));
            }
        }
        if new.status.state.is_terminal()
            && old.is_some_and(|old| !old.status.state.is_terminal() && old.is_wanted())
            && let Some((service, failure)) = new.service_id.zip(Failure::of(new))
        {
            self.failed((service, new.spec_version, failure), state, new, report);
        }
    }

    pub fn reconcile(&mut self, now_ms: u64, batch: &mut Batch, report: &mut Report) {
        self.dirty.drain(now_ms, batch, |key, _| {
            let fold = self.folds.get_mut(&key)?;
            if std::mem::take(&mut fold.is_touched) {
                fold.failed_ms = now_ms;
            }
            if fold.interval_ms == 0 {
                (fold.began_ms, fold.interval_ms) = (now_ms, FIRST_INTERVAL_MS);
            }
            if fold.failed_ms + QUIET_MS <= now_ms {
                self.folds.remove(&key)?.sum_up(key.is_some(), report);
                return None;
            }
            if fold.began_ms + fold.interval_ms <= now_ms {
                fold.sum_up(key.is_some(), report);
                (fold.began_ms, fold.interval_ms) = (now_ms, (fold.interval_ms * 4).min(LAST_INTERVAL_MS));
            }
            Some((fold.began_ms + fold.interval_ms).min(fold.failed_ms + QUIET_MS))
        });
        self.sum_up_kills(now_ms, report);
    }

    pub fn service_removed(&mut self, service: ObjectId, report: &mut Report) {
        let folds = self.folds.range_mut(Some((service, None, Failure::Exited))..);
        folds
            .take_while(|(key, _)| key.is_some_and(|key| key.0 == service))
            .for_each(|(_, fold)| fold.sum_up(true, report));
    }

    pub fn sum_up_all(&mut self, report: &mut Report) {
        self.folds.iter_mut().for_each(|(key, fold)| fold.sum_up(key.is_some(), report));
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let of_kills = (!self.kills.named.is_empty()).then(|| self.kills.until_ms.unwrap_or(0));
        self.dirty.next_deadline().into_iter().chain(of_kills).min()
    }

    fn failed(&mut self, key: Key, state: &State, task: &Task, report: &mut Report) {
        let (text, outcome) = (format!("{} {}", describe(state, task), key.2.words(task)), key.2.name().to_owned());
        let event = Event { outcome, ..of_task(Kind::Task, state, task, text) };
        let is_known = self.folds.contains_key(&Some(key));
        let key = Some(key).filter(|_| is_known || self.folds.len() < MAX_FOLDS);
        let fold = self.folds.entry(key).or_default();
        if is_known || key.is_none() {
            (fold.count, fold.last) = (fold.count + 1, event);
            fold.last_at = task.status.applied_at.unwrap_or(task.status.timestamp);
        } else {
            report.record(Level::Warning, event);
        }
        fold.is_touched = true;
        self.dirty.mark(key);
    }

    fn sum_up_kills(&mut self, now_ms: u64, report: &mut Report) {
        if self.kills.until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
            let Kills { named, counted, last, .. } = std::mem::take(&mut self.kills);
            if counted > 0 {
                let tasks = if counted == 1 { "task was" } else { "tasks were" };
                let line = format!("{counted} more {tasks} killed for memory within a minute; the last was {last}");
                report.log(log::Level::Warn, line);
                // While the kills go on, one line in each interval is enough.
                self.kills.named = named;
            }
        }
        if !self.kills.named.is_empty() {
            self.kills.until_ms.get_or_insert(now_ms + KILL_INTERVAL_MS);
        }
    }
}

impl Fold {
    fn sum_up(&mut self, is_of_one_service: bool, report: &mut Report) {
        let (count, mut event) = (std::mem::take(&mut self.count), std::mem::take(&mut self.last));
        let span = short_duration(self.failed_ms.saturating_sub(self.began_ms).max(1000));
        let at = self.last_at;
        match count {
            0 => return,
            1 => event.text += &format!(" at {at}"),
            _ if is_of_one_service => {
                event.text = format!("{count} more tasks have failed within {span}; the last, at {at}: {}", event.text);
            }
            _ => event = Event::new(Kind::Task, format!("{count} tasks of further services have failed within {span}")),
        }
        report.record(Level::Warning, Event { count, ..event });
    }
}

impl Failure {
    /// `None` for a task that has ended as it should, or has not ended.
    pub fn of(task: &Task) -> Option<Self> {
        match task.status.state {
            TaskState::Complete if task.job_iteration.is_none() => Some(Self::Exited),
            TaskState::Rejected => Some(Self::NotStarted),
            TaskState::Failed => Some(match task.cause() {
                Some(TaskCause::Unhealthy) => Self::Unhealthy,
                Some(TaskCause::OutOfMemory) => Self::OutOfMemory,
                Some(TaskCause::Reboot) => Self::Reboot,
                Some(TaskCause::Unobserved) => Self::Unobserved,
                _ => Self::Exited,
            }),
            _ => None,
        }
    }

    /// What became of the task, as a predicate.
    pub fn words(self, task: &Task) -> String {
        let code = task.status.container.as_ref().map_or(0, |container| container.exit_code);
        match self {
            Self::Exited if code > 0 || task.status.state == TaskState::Complete => {
                return format!("exited with code {code}");
            }
            Self::Exited => "failed",
            Self::NotStarted => "could not start",
            Self::Unhealthy => "failed its health check",
            Self::OutOfMemory => "was killed for memory",
            Self::Reboot => "was lost when its machine or its shim restarted",
            Self::Unobserved => "ended while its node did not watch",
        }
        .to_owned()
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Exited => "exited",
            Self::NotStarted => "not started",
            Self::Unhealthy => "unhealthy",
            Self::OutOfMemory => "out of memory",
            Self::Reboot => "reboot",
            Self::Unobserved => "unobserved",
        }
    }
}

const FIRST_INTERVAL_MS: u64 = 60_000;
const LAST_INTERVAL_MS: u64 = 3_600_000;
/// After this long without a failure, the next one is a first one.
const QUIET_MS: u64 = 300_000;
const MAX_FOLDS: usize = 500;
const KILL_INTERVAL_MS: u64 = 60_000;
/// Services whose first kill in an interval gets a line of its own.
const NAMED_KILLS: usize = 10;
