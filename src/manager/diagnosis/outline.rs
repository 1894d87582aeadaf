//! Words symptoms in a form that is safe for viewers and for unauthenticated readers.
//!
//! The error of a task or node may reveal a command, a path or a health check's output. An [`Outline`] cannot: it is
//! `Copy` and has no lifetime, so it holds only numbers and static text. `words` gives the full text.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Condition, Diagnosis, ServiceSymptom, Symptom};
use crate::backup::standby;
use crate::exclusive::Wait;
use crate::orchestrator::record::Record;
use skep_base::sys::order::Order as _;
use skep_base::types::duration::short_duration;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::exclusive::wait_ms;

/// A symptom without any text of a task or a node. Of two that affect as many tasks, the earlier variant is named first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outline {
    GivenUp(Ending),
    /// The leader has not acted on the end, as when there is none.
    NotReplaced(Ending),
    /// Holds how the previous task ended, or `None` if that task is no longer in the history.
    Restarted(Option<Ending>),
    NoNode {
        obstacle: &'static str,
        nodes: usize,
    },
    /// Holds how long after the last renewal of the exclusive task before it the task may start, in milliseconds.
    AwaitsPermit(u64),
    Ended(Ending),
    /// A whole clause that depends on nothing.
    Plain(&'static str),
    InState(TaskState),
    Leaving,
    /// The task counts as running all the same, so this explains no missing replica.
    Flaw(&'static str),
}

/// How a task has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    Exited(i32),
    Unhealthy,
    OutOfMemory,
    Failed,
    Rejected,
    Lost,
    TimedOut,
    Stopped,
}

impl Diagnosis<'_> {
    /// Returns each outline with the number of tasks that it affects. Those of the whole service come first, with a count
    /// of 0. The rest are sorted by descending count.
    pub fn outlines(&self) -> Vec<(u64, Outline)> {
        let mut affected = BTreeMap::<Outline, BTreeSet<_>>::new();
        for condition in &self.conditions {
            let (task, outlines) = match condition {
                Condition::Service(symptom) => (None, self.outline_service(symptom)),
                Condition::Task(task, Symptom::Unplaced) => {
                    (Some(task.id), self.placements.of(&self.view, task).outlines)
                }
                Condition::Task(task, symptom) => (Some(task.id), self.outline(task, symptom).into_iter().collect()),
            };
            for outline in outlines {
                affected.entry(outline).or_default().extend(task);
            }
        }
        let mut counted: Vec<_> = affected.into_iter().map(|(outline, tasks)| (tasks.len() as u64, outline)).collect();
        let exited = self.summary.exited_servers();
        if exited > 0 {
            counted.insert(0, (exited, Outline::GivenUp(Ending::Exited(0))));
        }
        counted.order_by_key(|(count, _)| (*count > 0, std::cmp::Reverse(*count)));
        counted
    }

    fn outline_service(&self, symptom: &ServiceSymptom<'_>) -> Vec<Outline> {
        let text = match symptom {
            ServiceSymptom::NoEligibleNode => return self.placements.of_new_task(&self.view).outlines,
            ServiceSymptom::Standby => standby::NOTICE,
            ServiceSymptom::UpdateFailed { is_rolled_back: true, .. } => "the update was rolled back after a failure",
            ServiceSymptom::UpdateFailed { is_rolled_back: false, .. } => "the update is paused after a failure",
            ServiceSymptom::Certificate(_) => "a certificate that the service mounts is missing or out of date",
            ServiceSymptom::PortClosed { .. } => "a node cannot serve a published port",
            ServiceSymptom::SubnetConflict(_) => "the subnet of a network overlaps one of a node",
            ServiceSymptom::NoAddress { .. } => "the service waits for a free address",
            ServiceSymptom::TunnelFault(_) => "a node has a fault in its encrypted traffic",
        };
        vec![Outline::Plain(text)]
    }

    /// Returns `None` for a symptom that consists of nothing but a quote.
    fn outline(&self, task: &Task, symptom: &Symptom<'_>) -> Option<Outline> {
        let view = &self.view;
        Some(match symptom {
            Symptom::Flaw(flaw) => Outline::Flaw(flaw.outline()?),
            Symptom::GivenUp(_) => Outline::GivenUp(Ending::of(task)),
            Symptom::Restarted { last, .. } => Outline::Restarted(last.map(Ending::of)),
            Symptom::NodeShutDown => Outline::Plain("waits for a node that was shut down"),
            Symptom::NodeSilent | Symptom::NodeDown => NODE_DOWN,
            Symptom::Ended | Symptom::Stopping { .. } if view.is_unreachable(task) || view.is_silent(task) => NODE_DOWN,
            Symptom::Ended if task.is_wanted() => Outline::NotReplaced(Ending::of(task)),
            Symptom::Ended => Outline::Restarted(Some(Ending::of(task))),
            Symptom::AwaitsRestart(last) => Outline::Restarted(last.map(Ending::of)),
            Symptom::RestartingInPlace => Outline::Restarted(None),
            Symptom::Unhealthy => UNHEALTHY,
            Symptom::Failing | Symptom::Stopping { .. } if task.cause() == Some(TaskCause::Unhealthy) => UNHEALTHY,
            Symptom::Failing | Symptom::Stopping { .. } | Symptom::ServesUntilPull(_) | Symptom::ServesUntilMove => {
                Outline::Leaving
            }
            Symptom::AwaitsExclusive(Wait::Holder(holder)) => Outline::AwaitsPermit(wait_ms(holder.duration_ms)),
            Symptom::AwaitsExclusive(Wait::FormerPermits { wait_ms }) => Outline::AwaitsPermit(*wait_ms),
            Symptom::AwaitsExclusive(Wait::Unguarded(_)) => {
                Outline::Plain("waits until a node reports the end of the task before it")
            }
            Symptom::AwaitsData => Outline::Plain("waits for its data"),
            Symptom::AwaitsCertificate(_) | Symptom::ServesUntilCertificate(_) => {
                Outline::Plain("waits for a certificate")
            }
            Symptom::AwaitsDependency(_) => Outline::Plain("waits for a service that it depends on"),
            Symptom::Unanswered(_) => Outline::Plain("runs, and has not answered its route"),
            Symptom::Unplaced
            | Symptom::AwaitsOutcome
            | Symptom::AwaitsPredecessor
            | Symptom::AboutToStart
            | Symptom::Refused
            | Symptom::Starting { .. } => Outline::InState(task.status.state),
        })
    }
}

impl Outline {
    /// Returns what a viewer is told in place of the task's error.
    pub fn of_error(task: &Task) -> Self {
        match task.status.state {
            state if state.is_terminal() => Self::Ended(Ending::of(task)),
            _ if task.cause() == Some(TaskCause::Unhealthy) => UNHEALTHY,
            state => Self::InState(state),
        }
    }
}

impl Ending {
    fn of(task: &Task) -> Self {
        let status = &task.status;
        let cause = task.cause();
        let code = status.container.as_ref().map(|it| it.exit_code).filter(|code| *code > 0);
        match status.state {
            _ if task.was_lost_with_node() || cause == Some(TaskCause::Unobserved) => Self::Lost,
            _ if cause == Some(TaskCause::Unhealthy) => Self::Unhealthy,
            _ if task.was_out_of_memory() => Self::OutOfMemory,
            TaskState::Complete => Self::Exited(0),
            TaskState::Failed => code.map_or(Self::Failed, Self::Exited),
            TaskState::Rejected => Self::Rejected,
            TaskState::Shutdown if Record::of(task).has_timed_out() => Self::TimedOut,
            TaskState::Shutdown => Self::Stopped,
            _ => Self::Lost,
        }
    }
}

impl fmt::Display for Outline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GivenUp(ending) => write!(f, "{ending}, and is not restarted"),
            Self::NotReplaced(ending) => write!(f, "{ending}, and is not replaced yet"),
            Self::Restarted(Some(ending)) => write!(f, "{ending}, and is restarted"),
            Self::Restarted(None) => f.write_str("is restarted"),
            Self::NoNode { obstacle, nodes: 1 } => write!(f, "{obstacle} on 1 node"),
            Self::NoNode { obstacle, nodes } => write!(f, "{obstacle} on {nodes} nodes"),
            Self::AwaitsPermit(wait_ms) => write!(
                f,
                "waits for the exclusive task before it, at most until {} after its last renewal",
                short_duration(*wait_ms)
            ),
            Self::Ended(ending) => ending.fmt(f),
            Self::Plain(text) | Self::Flaw(text) => f.write_str(text),
            Self::InState(TaskState::Starting) => f.write_str("is starting, or waits for its health check"),
            Self::InState(state) => write!(f, "is {}", state.name()),
            Self::Leaving => f.write_str("is being stopped or replaced"),
        }
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Exited(code) => return write!(f, "exited with code {code}"),
            Self::Unhealthy => "was unhealthy",
            Self::OutOfMemory => "ran out of memory",
            Self::Failed => "failed",
            Self::Rejected => "could not start",
            Self::Lost => "was lost",
            Self::TimedOut => "ran out of time",
            Self::Stopped => "was stopped",
        })
    }
}

const NODE_DOWN: Outline = Outline::Plain("is on a node that is down");
const UNHEALTHY: Outline = Outline::Plain("is unhealthy");
