//! Counts the tasks of a service, and says whether they and their update have converged.

use super::symptom::{self, Symptom};
use super::words;
use crate::backup::standby;
use crate::orchestrator::jobs::{self, Phase};
use crate::orchestrator::record::{BootWait, Record};
use crate::orchestrator::view::{Slot, View};
use crate::orchestrator::{first_start, stopped};
use crate::scheduler::{Needs, NodeLoad};
use crate::{scheduler, volumes};
use skep_base::types::Selector;
use skep_base::types::object::{Service, ServiceMode, Task, TaskState, UpdateState};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::wording::reports::blames_task;
use skep_base::types::workload::{Convergence, ReasonKind, ServiceSummary};
use skep_consensus::store::State;

/// Returns the service with its counts.
pub fn summary(now_ms: u64, state: &State, service: &Service) -> ServiceSummary {
    let view = View::new(now_ms, state, service);
    let slots: Vec<_> = view.slots().into_values().collect();
    of_slots(&view, &slots)
}

pub(super) fn of_slots<'a>(view: &View<'a>, slots: &[Slot<'a>]) -> ServiceSummary {
    let service = view.service;
    let mut running = 0;
    let mut completed = 0;
    let mut up_to_date = 0;
    let mut occupied = 0;
    let mut is_settled = true;
    let mut failed = None;
    let mut obstacle = String::new();
    for slot in slots {
        running += slot.wanted().filter(|entry| view.serves(entry.task)).count() as u64;
        up_to_date += u64::from(slot.running().is_some_and(|task| view.serves(task) && view.is_current(task)));
        is_settled &= !slot.entries.iter().any(|entry| view.is_stopping(entry.task));
        if !view.is_counted(slot) {
            is_settled &= !slot.wanted().any(|entry| !entry.task.status.state.is_terminal());
            continue;
        }
        occupied += 1;
        let is_completed = service.spec.mode.is_job() && matches!(jobs::phase(view, slot), Phase::Completed);
        completed += u64::from(is_completed);
        match symptom::main(view, slot) {
            Some((task, symptom @ Symptom::GivenUp(_))) => {
                let reason = || format!("task {} {}", task.full_name(), words::describe(view, task, &symptom));
                failed.get_or_insert_with(|| (reason(), task.id));
            }
            Some((task, symptom)) => {
                is_settled = false;
                if obstacle.is_empty() {
                    obstacle = trouble(view, slot, task, &symptom).unwrap_or_default();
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
        let is_over = stopped::is_complete(view);
        let tasks = if is_over { Convergence::Converged } else { Convergence::Converging { obstacle } };
        let is_done = |slot: &&Slot<'_>| matches!(jobs::phase(view, slot), Phase::Completed);
        let completed = if service.spec.mode.is_job() { slots.iter().filter(is_done).count() as u64 } else { 0 };
        let service = service.clone();
        let update = Convergence::Converged;
        return ServiceSummary::new(service, tasks, update)
            .with_running(running)
            .with_desired(completed)
            .with_completed(completed)
            .with_up_to_date(up_to_date);
    }
    if standby::holds(view.state, service) {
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
    let update = update_convergence(view, slots, obstacle);
    ServiceSummary::new(service.clone(), tasks, update)
        .with_running(running)
        .with_desired(desired)
        .with_completed(completed)
        .with_up_to_date(up_to_date)
}

/// Returns what someone who waits should be told, or `None` while the slot makes ordinary progress.
fn trouble(view: &View<'_>, slot: &Slot<'_>, task: &Task, symptom: &Symptom<'_>) -> Option<String> {
    let has_failed = |task: &&Task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
    let last_failure = slot.entries.iter().rev().take(2).map(|entry| entry.task).find(has_failed);
    let boot_wait = if task.desired_state == TaskState::Ready { Record::of(task).boot_wait } else { None };
    let is_obstacle =
        symptom.is_lack() && !matches!(symptom, Symptom::Unplaced) && symptom.kind(task) == ReasonKind::Obstacle;
    let is_refused = task.status.state <= TaskState::Assigned && !task.status.error.is_empty();
    let text = match symptom {
        Symptom::Unplaced if boot_wait == Some(BootWait::ForNode) => "waits for a node that is away".to_owned(),
        Symptom::Unplaced if awaits_stop(view, task) => "waits for an earlier task to stop".to_owned(),
        Symptom::NodeShutDown | Symptom::NodeDown => words::describe(view, task, symptom),
        _ if is_obstacle && (boot_wait.is_some() || task.is_serving() && !view.is_unreachable(task)) => {
            words::describe(view, task, symptom)
        }
        // The message has the output of the health check.
        _ if first_start::is_never_healthy(task) && task.cause() == Some(TaskCause::Waiting) => {
            task.status.message.clone()
        }
        _ if is_refused || task.is_left_unhealthy() => task.status.error.clone(),
        _ if symptom.is_lack() => {
            last_failure.filter(|failed| failed.spec_version == task.spec_version)?.status.error.clone()
        }
        _ => return None,
    };
    Some(format!("{}.{}: {text}", task.service_annotations.name, task.slot_name()))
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

/// Says how far the last update is. The task that has failed it is looked for in `slots`.
pub(super) fn update_convergence(view: &View<'_>, slots: &[Slot<'_>], obstacle: String) -> Convergence {
    let Some(status) = &view.service.update_status else { return Convergence::Converged };
    let was_automatic = status.state == UpdateState::RollbackCompleted && view.service.previous_spec.is_none();
    if view.is_updating() {
        Convergence::Converging { obstacle }
    } else if view.is_paused() || was_automatic {
        let failed = slots.iter().flat_map(|slot| &slot.entries).filter(|entry| entry.record.failed_update.is_some());
        let task = failed.map(|entry| entry.task.id).find(|id| blames_task(status, *id));
        Convergence::Failed { reason: status.message.clone(), task }
    } else {
        Convergence::Converged
    }
}

/// A summary must stay cheap in a large swarm.
const MAX_EXAMINED_NODES: usize = 16;
