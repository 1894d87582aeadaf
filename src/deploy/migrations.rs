//! Finds the jobs and tasks that may be migrating data, and waits for the jobs that a plan would cut short.

use std::collections::{BTreeMap, BTreeSet};

use super::lease::Lease;
use super::queries::{services_of, tasks_of};
use super::wait::{Waiter, is_transient};
use crate::command::context::CommandContext;
use crate::command::error::repeatable;
use crate::command::exit::Failure;
use crate::command::heartbeat;
use crate::command::output::warn;
use crate::stack::{Action, DeployPlan};
use skep_base::types::object::{Service, ServiceSpec, Task, TaskState};
use skep_base::types::workload::Convergence;
use skep_base::types::workload::readiness::Delay;
use skep_base::types::{Kind, Revision};
use skep_manager::revisions::migrations::{completed_job, endangered_jobs, is_running};
use skep_manager::verdict::procedure::Situation;
use skep_transport::client::ClientError;

/// Waits until no job runs whose task or dependencies `plan` would stop. Returns the jobs that the lease now keeps from
/// starting a retry. If the time is up, the running job is left alone.
pub fn await_jobs(
    context: &mut CommandContext,
    lease: &Lease,
    plan: &DeployPlan,
    waiter: &Waiter,
) -> Result<BTreeSet<String>, Failure> {
    let Some(stack) = lease.stack() else { return Ok(BTreeSet::new()) };
    let jobs = unfinished_jobs(context, stack, plan)?;
    if jobs.is_empty() {
        return Ok(jobs);
    }
    lease.hold_jobs(context, &jobs).map_err(repeatable)?;
    await_end(context, stack, &jobs, waiter)?;
    Ok(jobs)
}

/// Waits for the jobs of a deploy that has failed, and returns what its choice depends on. `written` and `unwritten` have
/// the deploy's services, and `held_jobs` the jobs that its lease holds already.
pub fn await_own_jobs(
    context: &mut CommandContext,
    lease: &Lease,
    written: &BTreeMap<String, Revision>,
    unwritten: Vec<ServiceSpec>,
    held_jobs: &BTreeSet<String>,
    waiter: &Waiter,
) -> Result<Situation, Failure> {
    let stack_name = lease.stack().ok_or_else(|| Failure::internal("the deploy has no lease"))?;
    let summaries = services_of(context, Some(stack_name))?;
    let services: Vec<Service> = summaries.into_iter().map(|summary| summary.service).collect();
    let stack: Vec<ServiceSpec> = services.iter().map(|service| service.spec.clone()).collect();
    let jobs = endangered_jobs(&stack, &written.keys().cloned().collect());
    if jobs.is_empty() {
        return Ok(Situation { stack, unwritten, completed_job: None });
    }
    lease.hold_jobs(context, &jobs.union(held_jobs).cloned().collect()).map_err(repeatable)?;
    await_end(context, stack_name, &jobs, waiter)?;

    let filter = tasks_of(stack_name).with_states(vec![TaskState::Complete]);
    let listed = context.client.tasks(&filter, false, context.timeout)?;
    let tasks: Vec<Task> = listed.into_iter().map(|listed| listed.task).collect();
    Ok(Situation { stack, unwritten, completed_job: completed_job(&services, &tasks, written) })
}

/// Waits until no task of the `jobs` runs.
fn await_end(
    context: &mut CommandContext,
    stack: &str,
    jobs: &BTreeSet<String>,
    waiter: &Waiter,
) -> Result<(), Failure> {
    let filter = tasks_of(stack).with_states(TaskState::ALL.into_iter().filter(|state| !state.is_terminal()).collect());
    let mut announced = BTreeSet::new();
    let mut poll = waiter.poll();
    loop {
        context.check_not_ended()?;
        let listed = match context.client.tasks(&filter, false, poll.read_timeout()) {
            Ok(listed) => listed,
            Err(error) if is_transient(&error) && poll.pause() => continue,
            Err(error) => return Err(error.into()),
        };
        let running = listed.iter().map(|listed| &listed.task).filter(|task| is_running(task));
        let mut names = running.map(|task| &task.service_annotations.name);
        let Some(job) = names.find(|name| jobs.contains(*name)) else { return Ok(()) };

        let hint = format!("`skep service logs {job}` prints its output, and `skep stop {job}` ends it");
        if !poll.pause() {
            let what = format!("the job {job} is still running");
            return Err(waiter.timed_out(&what, "it may be a migration, and was left alone").with_hint(hint));
        }
        if announced.insert(job.clone()) {
            warn(context.out.json, &format!("waiting for the job {job}, which may be a migration; {hint}"));
            heartbeat::set_activity(&format!("waiting for the job {job}"));
        }
    }
}

/// Returns the jobs that `plan` endangers, and whose run has not ended.
fn unfinished_jobs(context: &mut CommandContext, stack: &str, plan: &DeployPlan) -> Result<BTreeSet<String>, Failure> {
    let mut specs = Vec::new();
    let mut unfinished = BTreeSet::new();
    for summary in services_of(context, Some(stack))? {
        let spec = summary.service.spec;
        if spec.mode.is_job() && matches!(summary.tasks, Convergence::Converging { .. }) {
            unfinished.insert(spec.annotations.name.clone());
        }
        specs.push(spec);
    }
    let mut disturbed = BTreeSet::new();
    for step in plan.steps.iter().filter(|step| step.writes_service()) {
        if step.replaces_tasks || step.action() == Action::Remove || unfinished.contains(&step.name) {
            disturbed.insert(step.name.clone());
        }
    }
    Ok(endangered_jobs(&specs, &disturbed).intersection(&unfinished).cloned().collect())
}

/// Returns the tasks that the plan would stop and that may be migrating their data.
pub fn migrating_tasks(context: &mut CommandContext, plan: &DeployPlan) -> Result<Vec<Delay>, ClientError> {
    let mut tasks = Vec::new();
    for step in &plan.steps {
        let stops_tasks = step.kind == Kind::Service && (step.replaces_tasks || step.action() == Action::Remove);
        if stops_tasks && let Some(id) = step.id {
            let readiness = context.client.readiness(&id.to_string(), context.timeout)?;
            tasks.extend(readiness.migrating);
        }
    }
    Ok(tasks)
}
