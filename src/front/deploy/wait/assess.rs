//! Reads a service once, and says how far it is from the goal of a wait.

use std::time::Duration;

use super::verdict::{self, Criterion};
use super::{Goal, Target};
use crate::command::tasks::task_order;
use skep_base::sys::order::Order as _;
use skep_base::types::Revision;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Service, TaskState, UpdateState};
use skep_base::types::workload::{Convergence, ServiceSummary, TaskFilter, TaskSummary};
use skep_manager::orchestrator::update;
use skep_manager::scheduler;
use skep_transport::client::{Client, ClientError};

/// The state of a service at one moment, judged against a goal.
pub struct Assessment {
    pub summary: ServiceSummary,
    pub convergence: Convergence,
    /// A warning that lists the replicas which fit on no node. The service counts as converged without them.
    pub warning: Option<String>,
}

/// Reads the service of `target`, and judges it against the target's goal and against `criterion`.
pub fn assess(
    client: &mut Client,
    target: &Target,
    criterion: Criterion,
    timeout: Duration,
) -> Result<Assessment, ClientError> {
    let (summary, mut convergence) = observe(client, &target.service, &target.goal, timeout)?;

    // A service counts as converged if it lacks only replicas that fit on no node. The user gets a warning of them.
    let mut warning = None;
    if matches!(convergence, Convergence::Converging { .. }) {
        warning = left_unplaced(client, &summary, &target.goal);
        if warning.is_some() {
            convergence = Convergence::Converged;
        }
    }

    // A service that only had to start, and has started, need not meet `criterion`.
    let has_started_as_required = matches!(target.goal, Goal::Started) && convergence == Convergence::Converged;
    if !has_started_as_required {
        convergence = verdict::judge(client, &summary, convergence, criterion, timeout)?;
    }
    Ok(Assessment { summary, convergence, warning })
}

/// Reads a service, and judges it by its update and by the counts of its tasks alone.
fn observe(
    client: &mut Client,
    service: &str,
    goal: &Goal,
    timeout: Duration,
) -> Result<(ServiceSummary, Convergence), ClientError> {
    // Count the tasks that are still to be replaced before reading the summary. In the other order, the summary could
    // still count an old task as running after that task has been replaced.
    let tasks_to_move = count_tasks_to_move(client, service, goal, timeout)?;
    let summary = client.service(service, false, timeout)?;

    if matches!(goal, Goal::Started) && has_started(client, service, &summary, timeout)? {
        return Ok((summary, Convergence::Converged));
    }
    let convergence = convergence_by_counts(&summary, goal, tasks_to_move);
    Ok((summary, convergence))
}

/// Counts the tasks that `goal` wants replaced, and that have not yet been told to stop.
fn count_tasks_to_move(
    client: &mut Client,
    service: &str,
    goal: &Goal,
    timeout: Duration,
) -> Result<usize, ClientError> {
    let Goal::Replaced(old_tasks) = goal else { return Ok(0) };
    if old_tasks.is_empty() {
        return Ok(0);
    }
    let filter = TaskFilter::of_service(service).with_desired_states(wanted_states());
    let wanted_ids = client.tasks_as(&filter, false, timeout, |summary| summary.task.id)?;
    Ok(wanted_ids.iter().filter(|id| old_tasks.contains(id)).count())
}

/// Judges a service first by its update, if `goal` cares about that, and then by the counts of its tasks.
/// `tasks_to_move` is the number of tasks that must still be replaced.
fn convergence_by_counts(summary: &ServiceSummary, goal: &Goal, tasks_to_move: usize) -> Convergence {
    let awaits_update = !matches!(goal, Goal::Tasks | Goal::Replaced(_));
    if awaits_update && summary.update != Convergence::Converged {
        return summary.update.clone();
    }
    if let Goal::OwnUpdate(version) = goal
        && was_rolled_back(&summary.service, *version)
    {
        return Convergence::Failed { reason: "the update was rolled back by another command".to_owned(), task: None };
    }
    if summary.tasks == Convergence::Converged && tasks_to_move > 0 {
        return Convergence::Converging { obstacle: format!("{tasks_to_move} still to move") };
    }
    summary.tasks.clone()
}

/// Returns whether a task with the present spec of the service is starting or running.
fn has_started(
    client: &mut Client,
    service: &str,
    summary: &ServiceSummary,
    timeout: Duration,
) -> Result<bool, ClientError> {
    let states = vec![TaskState::Starting, TaskState::Running];
    let filter = TaskFilter::of_service(service).with_states(states).with_desired_states(wanted_states());
    let started_spec_versions = client.tasks_as(&filter, false, timeout, |summary| summary.task.spec_version)?;
    Ok(summary.up_to_date > 0 || started_spec_versions.contains(&summary.service.spec_version))
}

/// Returns a warning that lists the replicas which fit on no node. Returns `None` unless the update is over and all
/// other replicas are running.
fn left_unplaced(client: &mut Client, summary: &ServiceSummary, goal: &Goal) -> Option<String> {
    let service = &summary.service;
    let awaits_update = matches!(goal, Goal::Update | Goal::OwnUpdate(_));
    let is_update_over = summary.update == Convergence::Converged;
    if !awaits_update || !is_update_over {
        return None;
    }
    // A job, or a service that is completely down, never counts as converged while it lacks replicas.
    if summary.running == 0 || service.spec.mode.is_job() {
        return None;
    }

    // A pending task has an error once the scheduler has tried to place it and has found no node.
    let filter = TaskFilter::of_service(service.id.to_string()).with_states(vec![TaskState::Pending]);
    let mut unplaced = client.tasks(&filter, false, Duration::from_secs(5)).ok()?;
    unplaced.retain(|pending| scheduler::is_due(&pending.task) && !pending.task.status.error.is_empty());
    unplaced.order_by_key(task_order);

    // The command keeps waiting for replicas that it has added, as `service scale` does.
    if are_added_replicas(service, &unplaced) {
        return None;
    }
    let are_all_others_running = summary.up_to_date + unplaced.len() as u64 == summary.desired;
    if !are_all_others_running {
        return None;
    }
    describe_unplaced(&unplaced)
}

/// Returns whether the `unplaced` tasks include replicas that the last write has added without starting an update.
fn are_added_replicas(service: &Service, unplaced: &[TaskSummary]) -> bool {
    let has_started_update = service.update_status.is_some();
    if has_started_update {
        return false;
    }
    // The first task of a slot has the sequence number 0.
    let has_new_slot = unplaced.iter().any(|pending| pending.sequence == 0);
    if !has_new_slot {
        return false;
    }
    // A write that has changed nothing may be a repeat of the command that added the replicas.
    if update::was_left_unchanged(service) {
        return true;
    }
    // The mode holds the number of replicas, so a write that has added replicas has changed the mode.
    match &service.previous_spec {
        Some(previous_spec) => previous_spec.mode != service.spec.mode,
        None => true,
    }
}

/// Returns the warning that names the `unplaced` tasks, with the error of the first. Returns `None` if there are none.
fn describe_unplaced(unplaced: &[TaskSummary]) -> Option<String> {
    let first = unplaced.first()?;
    let named: Vec<&str> = unplaced.iter().take(MAX_NAMED_SLOTS).map(|pending| pending.name.as_str()).collect();
    let mut names = named.join(", ");
    if unplaced.len() > MAX_NAMED_SLOTS {
        names += &format!(" and {} more", unplaced.len() - MAX_NAMED_SLOTS);
    }
    Some(format!("still pending after the update: {names}: {}", first.task.status.error))
}

/// Returns whether the service was rolled back after the write at `version`.
///
/// `Service::spec_version` is the version that the service had just before its spec was last replaced. After a rollback
/// it is therefore at least `version` if the rollback came later than the write.
fn was_rolled_back(service: &Service, version: Revision) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    state == Some(UpdateState::RollbackCompleted) && service.spec_version >= Some(version)
}

/// Describes the state of a service in a few words, such as `2 of 3 tasks running`.
pub fn counts(summary: &ServiceSummary, goal: &Goal) -> String {
    let ServiceSummary { service, running, desired, completed, up_to_date, .. } = summary;
    if STOPPED.of(&service.spec.annotations.labels) {
        let state = if summary.tasks == Convergence::Converged { "stopped" } else { "stopping" };
        return state.to_owned();
    }
    if summary.is_done() {
        return "done".to_owned();
    }
    if service.awaits_first_run() {
        return service.first_run_outlook().to_owned();
    }
    if service.spec.mode.is_job() {
        return format!("{completed} of {desired} tasks completed, {running} running");
    }
    match goal {
        Goal::Settled | Goal::Update | Goal::OwnUpdate(_) => {
            format!("{up_to_date} of {desired} tasks up to date, {running} running")
        }
        Goal::Started if *running == 0 || *up_to_date == 0 => "starting".to_owned(),
        Goal::Tasks | Goal::Started | Goal::Replaced(_) => format!("{running} of {desired} tasks running"),
    }
}

pub fn with_obstacle(counts: String, obstacle: &str) -> String {
    if obstacle.is_empty() { counts } else { format!("{counts}; {obstacle}") }
}

/// Returns a line for the newest task of each slot, with the slots that are not running first. Returns no lines for a
/// service with more than `MAX_LISTED_SLOTS` slots, because listing them at every poll would be slow.
pub fn slots(client: &mut Client, summary: &ServiceSummary) -> Vec<String> {
    if summary.desired > MAX_LISTED_SLOTS {
        return Vec::new();
    }
    let filter = TaskFilter::of_service(summary.service.id.to_string()).with_desired_states(wanted_states());
    let mut tasks = client.tasks(&filter, true, Duration::from_secs(1)).unwrap_or_default();

    // Keep only the newest task of each slot. `task_order` sorts by slot, and within a slot puts the newest first.
    tasks.order_by_key(task_order);
    tasks.dedup_by(|older, newer| older.name == newer.name);

    // Move the slots that are running or complete to the end.
    tasks.order_by_key(|slot| matches!(slot.task.status.state, TaskState::Running | TaskState::Complete));

    let name_width = tasks.iter().map(|slot| slot.name.len()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for slot in &tasks {
        let state = slot.task.status.state.name();
        let error = &slot.task.status.error;
        lines.push(format!("  {:name_width$}  {state:9}  {}  {error}", slot.name, slot.node_name));
    }
    lines
}

/// Returns the desired states of the tasks that have not been told to stop.
fn wanted_states() -> Vec<TaskState> {
    TaskState::ALL.into_iter().filter(|state| *state < TaskState::Shutdown).collect()
}

const MAX_NAMED_SLOTS: usize = 10;

const MAX_LISTED_SLOTS: u64 = 500;
