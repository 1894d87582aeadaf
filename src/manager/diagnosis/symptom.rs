//! Finds why a slot has no serving task, or why its task is about to be replaced.

use super::Flaw;
use crate::orchestrator::boot_order::{self, Dependency, Hold};
use crate::orchestrator::jobs::{self, Phase};
use crate::orchestrator::probes::{self, Unanswered};
use crate::orchestrator::pull::{self, Pull};
use crate::orchestrator::record::Rebalance;
use crate::orchestrator::restart::{self, Exhausted};
use crate::orchestrator::update;
use crate::orchestrator::view::{Entry, Slot, View};
use crate::{exclusive, scheduler};
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::ReasonKind;
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::https::entry::ProbeResult;

/// What is wrong with a task. The task's own status has the details, such as its error.
pub(crate) enum Symptom<'a> {
    /// The scheduler has found no node for it.
    Unplaced,
    /// It waits for the outcome of the task before it, which may have done the job's work.
    AwaitsOutcome,
    /// It waits because its data is in doubt, or its path has vanished.
    AwaitsData,
    /// It mounts the certificate of this host, which does not exist yet.
    AwaitsCertificate(String),
    AwaitsPredecessor,
    /// It waits until another task of its name can no longer run, because one of the two is exclusive.
    AwaitsExclusive(exclusive::Wait<'a>),
    AwaitsDependency(Dependency<'a>),
    /// It waits for its restart delay. The history may no longer have the task before it.
    AwaitsRestart(Option<&'a Task>),
    AboutToStart,
    /// Its node has got it, and does not start it.
    Refused,
    /// Its node prepares or starts it. `is_slow` means that it has not reported a step for a while.
    Starting {
        is_slow: bool,
    },
    /// Its node restarts it without the leader.
    RestartingInPlace,
    /// It fails its health check, and is left running.
    Unhealthy,
    /// Its node stops it, because it has failed.
    Failing,
    /// It is new, and does not answer one of its routes.
    Unanswered(Unanswered),
    /// It has ended, and gets a successor.
    Ended,
    /// It has ended, and gets no successor.
    GivenUp(Exhausted),
    NodeSilent,
    NodeDown,
    /// It was stopped for a shutdown, and its slot waits for the node.
    NodeShutDown,
    /// It serves until its node has pulled the new image. The text is the progress of that.
    ServesUntilPull(Option<String>),
    /// It serves until this host of the new spec has a certificate.
    ServesUntilCertificate(String),
    ServesUntilMove,
    /// It is no longer wanted. `is_slow` means that it has not reported a step for a while.
    Stopping {
        is_slow: bool,
    },
    /// Its slot was restarted lately. Such a slot looks well most of the time.
    ///
    /// `last` is the last task that has ended by itself, if the history still has it.
    Restarted {
        count: u64,
        last: Option<&'a Task>,
        ago_ms: u64,
    },
    Flaw(Flaw),
}

impl Symptom<'_> {
    /// Tells an ordinary step from an obstacle.
    pub fn kind(&self, task: &Task) -> ReasonKind {
        match self {
            Self::AboutToStart => ReasonKind::Step,
            Self::Unanswered(unanswered) if unanswered.result == ProbeResult::Pending => ReasonKind::Step,
            Self::Starting { is_slow } => match task.cause() {
                None if super::words::suspected_servers(task, *is_slow).is_empty() => ReasonKind::Step,
                Some(TaskCause::Pulling) => ReasonKind::Pull,
                _ => ReasonKind::Obstacle,
            },
            _ => ReasonKind::Obstacle,
        }
    }

    /// Returns whether the slot lacks a task that does its work, because of this symptom.
    pub const fn is_lack(&self) -> bool {
        !matches!(
            self,
            Self::ServesUntilPull(_)
                | Self::ServesUntilMove
                | Self::Stopping { .. }
                | Self::Restarted { .. }
                | Self::Flaw(_)
        )
    }
}

/// Returns the symptoms of the slot's tasks: the [`main`] one, and those of the tasks that it replaces.
pub(super) fn all<'a>(view: &View<'a>, slot: &Slot<'a>) -> Vec<(&'a Task, Symptom<'a>)> {
    let mut symptoms = Vec::new();
    if view.is_counted(slot) {
        symptoms.extend(main(view, slot));
        symptoms.extend(restarted(view, slot));
    }
    // The main symptom is about the newest task, and does not say why that task is needed.
    for older in slot.wanted().rev().skip(1).filter(|entry| view.is_silent(entry.task)) {
        symptoms.push((older.task, of_idle_task(view, slot, older)));
    }
    for stopping in slot.entries.iter().filter(|entry| view.is_stopping(entry.task)) {
        symptoms.push((stopping.task, Symptom::Stopping { is_slow: is_slow(view, stopping.task) }));
    }
    symptoms
}

/// Returns what keeps a slot that the service should fill from being as it should be, and the task that has it.
pub(super) fn main<'a>(view: &View<'a>, slot: &Slot<'a>) -> Option<(&'a Task, Symptom<'a>)> {
    if view.service.spec.mode.is_job() {
        return match jobs::phase(view, slot) {
            Phase::Active(entry) if entry.task.status.state != TaskState::Running => {
                Some((entry.task, of_idle_task(view, slot, entry)))
            }
            Phase::Failed(entry, why) => Some((entry.task, Symptom::GivenUp(why))),
            _ => None,
        };
    }
    let Some(entry) = slot.wanted().rfind(|entry| !entry.task.status.state.is_terminal()) else {
        let last = slot.newest()?;
        return match restart::successor(view, last) {
            Err(why) if update::replacement_due(view, slot).is_none() => {
                (last.task.status.state != TaskState::Complete).then_some((last.task, Symptom::GivenUp(why)))
            }
            _ => Some((last.task, of_idle_task(view, slot, last))),
        };
    };
    if view.serves(entry.task) {
        return Some((entry.task, of_serving_task(view, slot, entry)?));
    }
    // After a failed start-first update the old task serves, and that is no reason to wait.
    let is_served = view.has_failed_update(entry) && slot.running().is_some() && !view.is_updating();
    (!is_served).then(|| (entry.task, of_idle_task(view, slot, entry)))
}

fn of_serving_task<'a>(view: &View<'a>, slot: &Slot<'a>, entry: &Entry<'a>) -> Option<Symptom<'a>> {
    let is_replacing = view.is_monitored(entry) || slot.wanted().count() > 1 && !view.has_failed_update(entry);
    if is_replacing && let Some(unanswered) = probes::awaited(view, entry) {
        return Some(Symptom::Unanswered(unanswered));
    }
    if entry.record.pull_for.is_some()
        && let Pull::UnderWay(progress) = pull::of(view, entry)
    {
        return Some(Symptom::ServesUntilPull(progress));
    }
    if view.is_updating()
        && !view.is_current(entry.task)
        && let Some(host) = view.missing_certificate(&view.service.spec.annotations.labels)
    {
        return Some(Symptom::ServesUntilCertificate(host));
    }
    let must_move = entry.record.rebalance == Rebalance::MustMove || view.is_drained(entry.task);
    must_move.then_some(Symptom::ServesUntilMove)
}

/// Returns why a task does not serve yet, or no longer.
fn of_idle_task<'a>(view: &View<'a>, slot: &Slot<'a>, entry: &Entry<'a>) -> Symptom<'a> {
    let task = entry.task;
    match task.status.state {
        _ if view.awaits_node(task) => Symptom::NodeShutDown,
        state if state.is_terminal() => Symptom::Ended,
        _ if view.is_unreachable(task) && view.node_of(task).is_some() => Symptom::NodeDown,
        _ if view.is_silent(task) => Symptom::NodeSilent,
        _ if task.desired_state == TaskState::Ready => of_held_task(view, slot, entry),
        _ if task.is_left_unhealthy() => Symptom::Unhealthy,
        _ if task.cause() == Some(TaskCause::Restarting) => Symptom::RestartingInPlace,
        TaskState::Running => Symptom::Failing,
        TaskState::Pending => of_pending_task(view, task),
        TaskState::Assigned if !task.status.error.is_empty() => Symptom::Refused,
        state => Symptom::Starting { is_slow: state > TaskState::Assigned && is_slow(view, task) },
    }
}

/// Returns why the orchestrator has not told a task to start.
fn of_held_task<'a>(view: &View<'a>, slot: &Slot<'a>, entry: &Entry<'a>) -> Symptom<'a> {
    if let Some(wait) = view.exclusive_wait(entry.task) {
        return Symptom::AwaitsExclusive(wait);
    }
    if slot.entries.iter().any(|other| view.is_stopping(other.task)) {
        return Symptom::AwaitsPredecessor;
    }
    if entry.record.delay_ms > 0 {
        let predecessor = slot.entries.iter().rfind(|earlier| earlier.record.sequence < entry.record.sequence);
        return Symptom::AwaitsRestart(predecessor.map(|earlier| earlier.task));
    }
    match boot_order::hold(view, entry) {
        Some(Hold::Node) => Symptom::Unplaced,
        Some(Hold::Dependency(dependency)) => Symptom::AwaitsDependency(dependency),
        None => Symptom::AboutToStart,
    }
}

fn of_pending_task<'a>(view: &View<'a>, task: &Task) -> Symptom<'a> {
    if scheduler::may_be_needless(view.state, task) {
        return Symptom::AwaitsOutcome;
    }
    if matches!(task.cause(), Some(TaskCause::DataInDoubt | TaskCause::PathVanished)) {
        return Symptom::AwaitsData;
    }
    view.missing_certificate(&task.service_annotations.labels).map_or(Symptom::Unplaced, Symptom::AwaitsCertificate)
}

fn restarted<'a>(view: &View<'a>, slot: &Slot<'a>) -> Option<(&'a Task, Symptom<'a>)> {
    let newest = slot.newest()?;
    let count = newest.record.restarts.count;
    // The main symptom of a first restart that has not begun says all there is.
    let has_begun = count > u64::from(newest.task.desired_state == TaskState::Ready);
    if !has_begun || newest.task.status.state.is_terminal() {
        return None;
    }
    let last = slot.entries.iter().rfind(|entry| restart::ended_by_itself(entry)).map(|entry| entry.task);
    let ended = last.and_then(|task| task.status.applied_at).unwrap_or(newest.task.meta.created_at);
    let ago_ms = view.now_ms.saturating_sub(ended.0);
    let is_news = ago_ms < RECENT_RESTART_MS || !newest.task.is_serving();
    is_news.then_some((newest.task, Symptom::Restarted { count, last, ago_ms }))
}

/// Returns whether the start or the stop of a task makes no progress.
fn is_slow(view: &View<'_>, task: &Task) -> bool {
    let usual_ms = if task.status.state == TaskState::Running { SLOW_STOP_MS } else { SLOW_START_MS };
    view.now_ms.saturating_sub(task.meta.updated_at.0) >= usual_ms
}

/// A restart is worth a mention for this long.
pub const RECENT_RESTART_MS: u64 = 10 * 60_000;
const SLOW_START_MS: u64 = 3000;
/// More than the default grace period.
const SLOW_STOP_MS: u64 = 12_000;
