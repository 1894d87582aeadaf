//! Finds the services that a deploy does not change, and notes how all services were before it.
//!
//! An unchanged service whose spec has never worked counts as changed. Otherwise a failed deploy would succeed when it is
//! repeated.

use std::collections::{BTreeMap, BTreeSet};

use super::lease::Lease;
use super::queries::{read_history, services_of};
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::command::output::warn;
use crate::stack::{Action, Change, DeployPlan, Step};
use skep_base::types::workload::revision::{DeployOutcome, StackHistory};
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_base::types::{Kind, Revision};
use skep_manager::verdict::{Comparison, ServiceFacts};

/// The services of a plan that the files have not changed. The keys of both maps are their names.
#[derive(Default)]
pub struct Untouched {
    /// The services whose specs have worked, each as it was before the deploy. The deploy does not wait for them.
    pub left_alone: BTreeMap<String, ServiceSummary>,
    /// The services whose specs have never worked, each with a revision of the store. Only tasks that fail after that
    /// revision count against this deploy.
    pub never_worked: BTreeMap<String, Revision>,
}

impl Untouched {
    /// Finds the services that `plan` does not change, and divides them by whether their specs have ever worked.
    pub fn find(context: &mut CommandContext, lease: &Lease, stack: &str, plan: &DeployPlan) -> Result<Self, Failure> {
        let services_that_worked = services_whose_spec_has_worked(&read_history(context, stack)?);

        let before_deploy = lease.revision(context)?;
        let mut untouched = Self::default();
        for summary in services_of(context, Some(stack))? {
            let name = summary.service.spec.annotations.name.clone();
            let Some(step) = service_steps(plan).find(|step| step.name == name) else { continue };

            if services_that_worked.contains(&name) {
                if may_leave_alone(plan, step, &summary) {
                    untouched.left_alone.insert(name, summary);
                }
            } else if step.action() == Action::Keep {
                // This service is waited for, but its earlier failures do not count against the deploy.
                untouched.never_worked.insert(name, before_deploy);
            }
        }
        Ok(untouched)
    }
}

/// Returns whether a deploy can skip the wait for a service whose spec has worked before. `step` is the service's step
/// in `plan`.
fn may_leave_alone(plan: &DeployPlan, step: &Step, summary: &ServiceSummary) -> bool {
    // An unchanged service needs no wait.
    if step.action() == Action::Keep {
        return true;
    }
    // A service that gets a new spec is always waited for, and so is a job.
    if !is_only_restarted(step) || summary.service.spec.mode.is_job() {
        return false;
    }
    // Every deploy restarts a service that the swarm has stopped retrying. That is no change of the service, and
    // its next failure must not fail the changes to other services.
    let swarm_has_stopped_retrying = matches!(summary.tasks, Convergence::Failed { .. });
    swarm_has_stopped_retrying && changes_any_service(plan)
}

/// Returns whether the plan creates, updates or removes a service. A mere restart does not count.
fn changes_any_service(plan: &DeployPlan) -> bool {
    service_steps(plan).any(|step| step.action() != Action::Keep && !is_only_restarted(step))
}

fn service_steps(plan: &DeployPlan) -> impl Iterator<Item = &Step> {
    plan.steps.iter().filter(|step| step.kind == Kind::Service)
}

/// Notes what fails in the lease's stack. With `watches_unchanged`, it also notes the services that run and do not change.
pub fn note_services(
    context: &mut CommandContext,
    lease: &Lease,
    watches_unchanged: bool,
    comparison: &mut Comparison,
) -> Result<(), Failure> {
    let Some(stack) = lease.stack() else { return Ok(()) };
    let before_deploy = lease.revision(context)?;
    for summary in services_of(context, Some(stack))? {
        let readiness = context.client.readiness(&summary.service.id.to_string(), context.timeout)?;
        let facts = ServiceFacts { summary, readiness, tasks: Vec::new() };
        comparison.note_service(&facts, watches_unchanged.then_some(before_deploy));
    }
    Ok(())
}

/// Warns if a service that the deploy has left alone runs fewer tasks than it should.
pub fn warn_of(json: bool, summary: &ServiceSummary) {
    let detail = match &summary.tasks {
        Convergence::Failed { reason, .. } => reason,
        Convergence::Converging { obstacle } => obstacle,
        _ => return,
    };
    let ServiceSummary { service, running, desired, .. } = summary;
    if running >= desired {
        return;
    }
    let name = &service.spec.annotations.name;
    let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
    let state = format!("runs {running} of {desired} tasks{detail}");
    warn(json, &format!("{name}, which this deploy has not changed, {state}; see `skep service why {name}`"));
}

/// Returns whether the step replaces the tasks of a service without changing what they run.
fn is_only_restarted(step: &Step) -> bool {
    let mut is_forced = false;
    for change in &step.changes {
        match change {
            Change::Field(name) if name == "force_update" => is_forced = true,
            // The status of an update is no part of what the tasks run.
            Change::UpdateStatus(_) => {}
            _ => return false,
        }
    }
    is_forced
}

/// Returns the names of the services whose present spec was part of a good revision. A revision deployed with
/// `--detach` does not count, because nobody checked that its tasks ran.
fn services_whose_spec_has_worked(history: &StackHistory) -> BTreeSet<String> {
    let Some(newest) = history.revisions.last() else { return BTreeSet::new() };
    let last_checked =
        history.revisions.iter().rfind(|revision| revision.is_good() && revision.outcome != DeployOutcome::Detached);
    let Some(last_checked) = last_checked else { return BTreeSet::new() };

    // A present spec was part of that revision if it first appeared in that revision or before.
    let present_specs = history.specs_of(newest.number);
    let checked_specs = present_specs.filter(|spec| spec.first <= last_checked.number);
    checked_specs.map(|spec| spec.service.clone()).collect()
}
