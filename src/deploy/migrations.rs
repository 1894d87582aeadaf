//! Waits for the one-shot jobs that a plan would cut short, because they may be migrations.

use std::collections::BTreeSet;

use super::lease::Lease;
use super::queries::{services_of, tasks_of};
use super::wait::{Waiter, is_transient};
use crate::command::context::CommandContext;
use crate::command::error::repeatable;
use crate::command::exit::Failure;
use crate::command::heartbeat;
use crate::command::output::warn;
use crate::stack::{Action, DeployPlan};
use skep_base::types::object::TaskState;
use skep_base::types::workload::Convergence;
use skep_manager::revisions::migrations::{endangered_jobs, is_running};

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
        let Some(job) = names.find(|name| jobs.contains(*name)) else { return Ok(jobs) };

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
