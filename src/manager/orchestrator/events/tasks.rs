//! Tasks that fail. Each version of a service and each kind of cause is folded by itself.

use std::collections::BTreeSet;

use super::folds::{Folds, Topic};
use super::report::{Report, describe, of_task};
use crate::controller::Batch;
use crate::orchestrator::record::{Origin, Record};
use skep_base::types::ObjectId;
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::details::TaskCause;
use skep_consensus::store::State;

#[derive(Default)]
pub(super) struct Tasks {
    folds: Folds,
    kills: Kills,
}

/// The kind of cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    Exited,
    NotStarted,
    Unhealthy,
    OutOfMemory,
    Reboot,
    Unobserved,
    PermitEnded,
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
        if is_assignment && !new.annotations.labels.is_empty() && Record::of(new).origin == Origin::EarlySuccessor {
            let line = format!("{} starts early, to replace a task whose node does not answer", describe(state, new));
            let event =
                Event { outcome: "early successor".to_owned(), ..of_task(Kind::Task, state, new, line.clone()) };
            report.record(Level::Info, event);
            report.log(log::Level::Info, line);
        }
        if let Some(old) = old {
            note_outage(state, old, new, report);
        }
        if new.was_out_of_memory() && !old.is_some_and(|old| old.was_out_of_memory()) {
            if self.kills.named.len() < NAMED_KILLS && self.kills.named.insert(new.service_id) {
                report.log(log::Level::Warn, format!("{} was {}", describe(state, new), new.status.error));
            } else {
                self.kills.counted += 1;
                self.kills.last = describe(state, new);
            }
        }
        if new.status.state.is_terminal()
            && old.is_some_and(|old| !old.status.state.is_terminal() && old.is_wanted())
            && let Some((service, failure)) = new.service_id.zip(Failure::of(new))
        {
            let text = format!("{} {}", describe(state, new), failure.words(new));
            let event = Event { outcome: failure.name().to_owned(), ..of_task(Kind::Task, state, new, text) };
            let at = new.status.applied_at.unwrap_or(new.status.timestamp);
            self.folds.add((service, new.spec_version, Topic::Ended(failure)), event, at, report);
        }
    }

    pub fn reconcile(&mut self, now_ms: u64, batch: &mut Batch, report: &mut Report) {
        self.folds.reconcile(now_ms, batch, report);
        self.sum_up_kills(now_ms, report);
    }

    pub fn service_removed(&mut self, service: ObjectId, report: &mut Report) {
        self.folds.sum_up(service, report);
    }

    pub fn sum_up_all(&mut self, report: &mut Report) {
        self.folds.sum_up_all(report);
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let of_kills = (!self.kills.named.is_empty()).then(|| self.kills.until_ms.unwrap_or(0));
        self.folds.next_deadline().into_iter().chain(of_kills).min()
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

/// Records what became of a task while its node had no leader.
fn note_outage(state: &State, old: &Task, new: &Task, report: &mut Report) {
    // A task without labels has no stored details.
    if new.annotations.labels.is_empty() {
        return;
    }
    if !old.is_wanted() && new.is_wanted() {
        let line = format!("{} was taken back, because its node has returned", describe(state, new));
        report.record(Level::Info, Event { outcome: "taken back".to_owned(), ..of_task(Kind::Task, state, new, line) });
    }
    let times = match new.details().restarts.saturating_sub(old.details().restarts) {
        0 => return,
        1 => "once".to_owned(),
        count => format!("{count} times"),
    };
    let line = format!("{} was restarted in place {times} while its node had no leader", describe(state, new));
    let event = Event { outcome: "restarted in place".to_owned(), ..of_task(Kind::Task, state, new, line.clone()) };
    report.record(Level::Warning, event);
    report.log(log::Level::Warn, line);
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
                Some(TaskCause::PermitEnded) => Self::PermitEnded,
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
            Self::PermitEnded => "was killed because its permit ended",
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
            Self::PermitEnded => "permit ended",
        }
    }
}

const KILL_INTERVAL_MS: u64 = 60_000;
/// Services whose first kill in an interval gets a line of its own.
const NAMED_KILLS: usize = 10;
