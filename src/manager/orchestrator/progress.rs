//! How far a service is, computed on reading from the same facts that the orchestrator decides from.

use super::boot_order::{self, Hold};
use super::jobs::{self, Phase};
use super::pull::{self, Pull};
use super::record::{BootWait, Rebalance, Record};
use super::restart::{self, Exhausted};
use super::view::{Entry, Slot, SlotKey, View};
use super::{first_start, probes, stopped, update};
use crate::backup::standby;
use crate::scheduler::{Needs, NodeLoad};
use crate::{scheduler, volumes};
use skep_base::types::Selector;
use skep_base::types::duration::short_duration;
use skep_base::types::object::{Service, ServiceMode, Task, TaskState, UpdateState};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::https::entry::ProbeResult;
use skep_base::types::workload::wording::reports::blames_task;
use skep_base::types::workload::{Convergence, ReasonKind, ServiceSummary};
use skep_consensus::store::State;

/// Why a slot has no running task, or why its task is about to be replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holdup {
    /// The scheduler has found no node for the task.
    Unplaced,
    /// The swarm is working on it.
    Waiting(ReasonKind, String),
    /// The swarm has given up.
    Failed(String),
    /// The task runs, and is to be replaced or to stop.
    Leaving(String),
}

/// A slot whose tasks have ended by themselves lately, and that gets another task all the same.
#[derive(Clone, Debug)]
pub struct CrashLoop<'a> {
    /// The slot's newest task.
    pub task: &'a Task,
    pub restarts: u64,
    /// What became of the last such task, as a predicate, and how long ago. `None` if the history no longer has it.
    pub last: Option<(String, u64)>,
}

/// The service with its counts.
pub fn summary(now_ms: u64, state: &State, service: &Service) -> ServiceSummary {
    let view = View::new(now_ms, state, service);
    let slots = view.slots();
    let mut running = 0;
    let mut completed = 0;
    let mut up_to_date = 0;
    let mut occupied = 0;
    let mut is_settled = true;
    let mut failed = None;
    let mut obstacle = String::new();
    for slot in slots.values() {
        let serves = |task: &Task| task.is_serving() && !view.is_unreachable(task) && !view.is_silent(task);
        running += slot.wanted().filter(|entry| serves(entry.task)).count() as u64;
        up_to_date += u64::from(slot.running().is_some_and(|task| serves(task) && view.is_current(task)));
        is_settled &= !slot.entries.iter().any(|entry| view.is_stopping(entry.task));
        if !is_counted(&view, slot) {
            is_settled &= !slot.wanted().any(|entry| !entry.task.status.state.is_terminal());
            continue;
        }
        occupied += 1;
        let is_completed = service.spec.mode.is_job() && matches!(jobs::phase(&view, slot), Phase::Completed);
        completed += u64::from(is_completed);
        match holdup(&view, slot) {
            Some((task, Holdup::Failed(reason))) => {
                failed.get_or_insert_with(|| (format!("task {} {reason}", task.full_name()), task.id));
            }
            Some((task, holdup)) => {
                is_settled = false;
                if obstacle.is_empty() {
                    obstacle = trouble(&view, slot, task, holdup);
                }
            }
            None if service.spec.mode.is_job() => is_settled &= is_completed,
            None => is_settled &= slot.newest().is_some(),
        }
    }
    let desired = match service.spec.mode {
        ServiceMode::Replicated { replicas } | ServiceMode::ReplicatedJob { total_completions: replicas, .. } => {
            replicas
        }
        ServiceMode::Global | ServiceMode::GlobalJob => occupied,
    };
    if view.settings.is_stopped {
        let is_over = stopped::is_complete(&view);
        let tasks = if is_over { Convergence::Converged } else { Convergence::Converging { obstacle } };
        let is_done = |slot: &&Slot<'_>| matches!(jobs::phase(&view, slot), Phase::Completed);
        let completed = if service.spec.mode.is_job() { slots.values().filter(is_done).count() as u64 } else { 0 };
        let service = service.clone();
        let update = Convergence::Converged;
        return ServiceSummary::new(service, tasks, update)
            .with_running(running)
            .with_desired(completed)
            .with_completed(completed)
            .with_up_to_date(up_to_date);
    }
    if standby::holds(state, service) {
        standby::NOTICE.clone_into(&mut obstacle);
    }
    let is_settled = is_settled && occupied == desired || service.awaits_first_run();
    let tasks = match failed {
        // A job has failed only when its other slots have ended too.
        Some((reason, task)) if is_settled || !service.spec.mode.is_job() => {
            Convergence::Failed { reason, task: Some(task) }
        }
        _ if is_settled => Convergence::Converged,
        _ => Convergence::Converging { obstacle: obstacle.clone() },
    };
    let update = update_convergence(&view, slots.values(), obstacle);
    ServiceSummary::new(service.clone(), tasks, update)
        .with_running(running)
        .with_desired(desired)
        .with_completed(completed)
        .with_up_to_date(up_to_date)
}

/// Each slot that is not as it should be: the task that it is about, and why.
pub fn holdups<'a>(now_ms: u64, state: &'a State, service: &'a Service) -> Vec<(&'a Task, Holdup)> {
    let view = View::new(now_ms, state, service);
    let mut holdups = Vec::new();
    for slot in view.slots().values() {
        holdups.extend(is_counted(&view, slot).then(|| holdup(&view, slot)).flatten());
        // The slot's own holdup is about its newest task, and does not say why that task is needed.
        for older in slot.wanted().rev().skip(1).filter(|entry| view.is_silent(entry.task)) {
            holdups.push((older.task, waiting(&view, slot, older)));
        }
        let stopping = slot.entries.iter().filter(|entry| view.is_stopping(entry.task));
        let leaving = |task| Holdup::Leaving(format!("is stopping{}", servers_if_slow(&view, task)));
        holdups.extend(stopping.map(|entry| (entry.task, leaving(entry.task))));
    }
    holdups
}

/// Each slot that was restarted lately. Such a slot looks well most of the time.
pub fn crash_loops<'a>(now_ms: u64, state: &'a State, service: &'a Service) -> Vec<CrashLoop<'a>> {
    let view = View::new(now_ms, state, service);
    let crash_loop = |slot: &Slot<'a>| {
        // The holdup of a first restart that has not begun says all there is.
        let is_news = |it: &&Entry<'_>| it.record.restarts.count > u64::from(it.task.desired_state == TaskState::Ready);
        let newest = slot.newest().filter(is_news).filter(|it| !it.task.status.state.is_terminal())?;
        let last = slot.entries.iter().rev().find(|entry| restart::ended_by_itself(entry)).map(|entry| entry.task);
        let ended = last.and_then(|task| task.status.applied_at).unwrap_or(newest.task.meta.created_at);
        let ago_ms = now_ms.saturating_sub(ended.0);
        let last = last.map(|task| (ending(&view, task), ago_ms));
        let crash_loop = CrashLoop { task: newest.task, restarts: newest.record.restarts.count, last };
        (ago_ms < CRASH_LOOP_MS || !newest.task.is_serving()).then_some(crash_loop)
    };
    view.slots().values().filter(|slot| is_counted(&view, slot)).filter_map(crash_loop).collect()
}

/// Whether the slot is one of those that the service should fill.
pub(super) fn is_counted(view: &View<'_>, slot: &Slot<'_>) -> bool {
    match (view.service.spec.mode, slot.key) {
        _ if view.settings.is_stopped => false,
        (ServiceMode::ReplicatedJob { total_completions, .. }, SlotKey::Number(number)) => number < total_completions,
        (ServiceMode::GlobalJob, _) => !matches!(jobs::phase(view, slot), Phase::Skipped),
        (ServiceMode::Global, _) => {
            view.is_open(slot) || slot.running().is_some_and(|task| !super::global::is_evicted(view, slot, task))
        }
        _ => slot.newest().is_some(),
    }
}

pub(super) fn holdup<'a>(view: &View<'_>, slot: &Slot<'a>) -> Option<(&'a Task, Holdup)> {
    if view.service.spec.mode.is_job() {
        return match jobs::phase(view, slot) {
            Phase::Active(entry) if entry.task.status.state != TaskState::Running => {
                Some((entry.task, waiting(view, slot, entry)))
            }
            Phase::Failed(entry, why) => Some((entry.task, exhausted(view, entry.task, why))),
            _ => None,
        };
    }
    let live = slot.wanted().rfind(|entry| !entry.task.status.state.is_terminal());
    let Some(entry) = live else {
        let last = slot.newest()?;
        return match restart::successor(view, last) {
            _ if update::replacement_due(view, slot).is_some() => Some((last.task, waiting(view, slot, last))),
            Ok(_) => Some((last.task, waiting(view, slot, last))),
            Err(_) if last.task.status.state == TaskState::Complete => None,
            Err(why) => Some((last.task, exhausted(view, last.task, why))),
        };
    };
    if !entry.task.is_serving() || view.is_unreachable(entry.task) || view.is_silent(entry.task) {
        // After a failed start-first update the old task serves, and that is no reason to wait.
        let is_served = view.has_failed_update(entry) && slot.running().is_some() && !view.is_updating();
        return (!is_served).then(|| (entry.task, waiting(view, slot, entry)));
    }
    let is_replacing = view.is_monitored(entry) || slot.wanted().count() > 1 && !view.has_failed_update(entry);
    if is_replacing && let Some(unanswered) = probes::awaited(view, entry) {
        let holdup = match unanswered.result {
            ProbeResult::Pending => Holdup::Waiting(ReasonKind::Step, unanswered.text()),
            _ => Holdup::Waiting(ReasonKind::Obstacle, format!("runs, but {}", unanswered.text())),
        };
        return Some((entry.task, holdup));
    }
    if let Some(Pull::UnderWay(progress)) = entry.record.pull_for.map(|_| pull::of(view, entry)) {
        let node = view.node_of(entry.task).map_or("", |node| &node.description.hostname);
        let progress = progress.unwrap_or_else(|| "pulling".to_owned());
        return Some((entry.task, Holdup::Leaving(format!("runs until {node} has the new image ({progress})"))));
    }
    if view.is_updating()
        && !view.is_current(entry.task)
        && let Some(host) = view.missing_certificate(&view.service.spec.annotations.labels)
    {
        return Some((
            entry.task,
            Holdup::Waiting(ReasonKind::Obstacle, format!("runs until {host} has a certificate")),
        ));
    }
    let must_move = entry.record.rebalance == Rebalance::MustMove || view.is_drained(entry.task);
    must_move.then(|| (entry.task, Holdup::Leaving("waits for its turn to move to another node".to_owned())))
}

/// Why a task does not run yet, or no longer.
fn waiting(view: &View<'_>, slot: &Slot<'_>, entry: &Entry<'_>) -> Holdup {
    let task = entry.task;
    let status = &entry.task.status;
    let ago = |at_ms: u64| short_duration(view.now_ms.saturating_sub(at_ms));
    let predecessor = slot.entries.iter().rev().find(|earlier| earlier.record.sequence < entry.record.sequence);
    let text = match view.node_of(task) {
        Some(node) if view.awaits_node(task) => {
            let end = match volumes::claims(view.state, task).first() {
                Some(claim) => format!("its volume {} is pinned there", claim.name),
                None => "a drain ends the wait".to_owned(),
            };
            format!("waits for node {}, which was shut down; {end}", node.description.hostname)
        }
        _ if status.state.is_terminal() => format!("{}, and is about to be replaced", ending(view, task)),
        Some(node) if view.is_unreachable(task) => {
            format!("is on node {}, which is down for {}", node.description.hostname, ago(node.meta.updated_at.0))
        }
        Some(node) if node.is_silent() => format!("is on node {}, which does not answer", node.description.hostname),
        _ if task.desired_state == TaskState::Ready => match predecessor {
            _ if slot.entries.iter().any(|it| view.is_stopping(it.task)) => {
                "waits for the task before it to stop".to_owned()
            }
            _ if entry.record.delay_ms == 0 => match boot_order::hold(view, entry) {
                Some(Hold::Node) => return Holdup::Unplaced,
                Some(Hold::Dependency(dependency)) => dependency.text(),
                None => return Holdup::Waiting(ReasonKind::Step, "is about to start".to_owned()),
            },
            Some(last) => format!("waits for its restart delay; the task before it {}", ending(view, last.task)),
            None => "waits for its restart delay".to_owned(),
        },
        _ if task.is_left_unhealthy() => format!("runs, and gets no traffic while it is {}", status.error),
        _ if task.cause() == Some(TaskCause::Restarting) => format!("is {}", status.error),
        _ if status.state == TaskState::Running => format!("is stopping: {}", status.error),
        _ if status.state == TaskState::Pending && scheduler::may_be_needless(view.state, task) => {
            "waits for the outcome of the task before it".to_owned()
        }
        _ if matches!(task.cause(), Some(TaskCause::DataInDoubt | TaskCause::PathVanished))
            && status.state == TaskState::Pending =>
        {
            format!("waits: {}", status.error)
        }
        _ if status.state == TaskState::Pending => match view.missing_certificate(&task.service_annotations.labels) {
            Some(host) => format!("waits for the certificate of {host}"),
            None => return Holdup::Unplaced,
        },
        _ if status.state == TaskState::Assigned && !status.error.is_empty() => {
            format!("is {}: {}", status.message, status.error)
        }
        node => {
            let node = node.map_or("its node", |node| &node.description.hostname);
            // The message names any other cause, such as a pull or a health check.
            let cause = task.cause();
            let servers = if status.state > TaskState::Assigned && cause.is_none() {
                servers_if_slow(view, task)
            } else {
                String::new()
            };
            let kind = match cause {
                None if servers.is_empty() => ReasonKind::Step,
                Some(TaskCause::Pulling) => ReasonKind::Pull,
                _ => ReasonKind::Obstacle,
            };
            return Holdup::Waiting(kind, format!("is {} on {node}: {}{servers}", status.state.name(), status.message));
        }
    };
    Holdup::Waiting(ReasonKind::Obstacle, text)
}

/// Names the file servers of a task whose start or stop makes no progress.
fn servers_if_slow(view: &View<'_>, task: &Task) -> String {
    let usual_ms = if task.status.state == TaskState::Running { SLOW_STOP_MS } else { SLOW_START_MS };
    let is_slow = view.now_ms.saturating_sub(task.meta.updated_at.0) >= usual_ms;
    if is_slow { volumes::suspected_servers(task) } else { String::new() }
}

fn exhausted(view: &View<'_>, task: &Task, why: Exhausted) -> Holdup {
    let rule = match why {
        Exhausted::Condition => "its restart condition allows no other".to_owned(),
        Exhausted::Timeout => "it has run for longer than skep.job.timeout allows".to_owned(),
        Exhausted::Attempts(1) => "its one restart is used up".to_owned(),
        Exhausted::Attempts(attempts) => format!("its {attempts} restarts are used up"),
    };
    Holdup::Failed(format!("{}; {rule}", ending(view, task)))
}

/// What became of a task that has ended or was given up, as a predicate.
fn ending(view: &View<'_>, task: &Task) -> String {
    let status = &task.status;
    match status.state {
        TaskState::Complete => "exited with code 0".to_owned(),
        TaskState::Failed => format!("failed: {}", status.error),
        TaskState::Rejected => format!("could not start: {}", status.error),
        TaskState::Orphaned => format!("was given up: {}", status.message),
        _ if task.was_stopped_for_shutdown() => format!("was {}", status.message),
        _ if view.is_unreachable(task) => "was lost with its node".to_owned(),
        _ => "was stopped".to_owned(),
    }
}

/// What someone who waits should be told; empty while the slot makes ordinary progress.
fn trouble(view: &View<'_>, slot: &Slot<'_>, task: &Task, holdup: Holdup) -> String {
    let has_failed = |task: &Task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
    let last_failure = slot.entries.iter().rev().take(2).map(|entry| entry.task).find(|task| has_failed(task));
    let name = format!("{}.{}", task.service_annotations.name, task.slot_name());
    let boot_wait = if task.desired_state == TaskState::Ready { Record::of(task).boot_wait } else { None };
    match (holdup, last_failure) {
        (Holdup::Unplaced, _) if boot_wait == Some(BootWait::ForNode) => {
            format!("{name}: waits for a node that is away")
        }
        (Holdup::Waiting(ReasonKind::Obstacle, text), _) if boot_wait.is_some() => format!("{name}: {text}"),
        (Holdup::Unplaced, _) if awaits_stop(view, task) => format!("{name}: waits for an earlier task to stop"),
        (Holdup::Waiting(ReasonKind::Obstacle, text), _) if task.is_serving() && !view.is_unreachable(task) => {
            format!("{name}: {text}")
        }
        // The message has the output of the health check.
        _ if first_start::is_never_healthy(task) && task.cause() == Some(TaskCause::Waiting) => {
            format!("{name}: {}", task.status.message)
        }
        _ if task.status.state <= TaskState::Assigned && !task.status.error.is_empty() || task.is_left_unhealthy() => {
            format!("{name}: {}", task.status.error)
        }
        (Holdup::Waiting(..) | Holdup::Unplaced, Some(failed)) if failed.spec_version == task.spec_version => {
            format!("{name}: {}", failed.status.error)
        }
        _ => String::new(),
    }
}

/// Whether a task without a node only waits for the volume, the port or the room of a task that is stopping.
fn awaits_stop(view: &View<'_>, task: &Task) -> bool {
    if task.status.error.is_empty() {
        return false;
    }
    let needs = Needs::of(view.state, task);
    if let Some((writer, _)) = volumes::other_writer(view.state, task, &needs.ties.claims) {
        return !view.is_unreachable(writer);
    }
    task.needs_stop_first()
        || needs.nodes(view.state).take(MAX_EXAMINED_NODES).any(|node| {
            let mut load = NodeLoad::default();
            for other in view.state.tasks(Selector::Node(node.id.into())) {
                if other.is_wanted() && scheduler::holds_resources(other) {
                    load.claim(other, &other.assigned_generic_resources, 1);
                }
            }
            needs.obstacle(node, &load).is_none()
        })
}

pub(super) fn update_convergence<'s, 'a: 's>(
    view: &View<'_>,
    slots: impl Iterator<Item = &'s Slot<'a>>,
    obstacle: String,
) -> Convergence {
    let Some(status) = &view.service.update_status else { return Convergence::Converged };
    let was_automatic = status.state == UpdateState::RollbackCompleted && view.service.previous_spec.is_none();
    if view.is_updating() {
        Convergence::Converging { obstacle }
    } else if view.is_paused() || was_automatic {
        let failed = slots.flat_map(|slot| &slot.entries).filter(|entry| entry.record.failed_update.is_some());
        let task = failed.map(|entry| entry.task.id).find(|id| blames_task(status, *id));
        Convergence::Failed { reason: status.message.clone(), task }
    } else {
        Convergence::Converged
    }
}

/// A summary must stay cheap in a large swarm.
const MAX_EXAMINED_NODES: usize = 16;
const SLOW_START_MS: u64 = 3000;
/// More than the default grace period.
const SLOW_STOP_MS: u64 = 12_000;
/// A slot whose task has served for so long after a restart is well again.
pub const CRASH_LOOP_MS: u64 = 10 * 60_000;
