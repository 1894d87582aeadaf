//! Puts the writes of a rollback in order, as the steps of a plan.

use std::collections::BTreeMap;

use super::rollback::{Restore, RollbackPlan, SwarmSnapshot, has_failed_update, name};
use super::route_moves::check_moves;
use super::write_order::{PlannedService, write_order};
use crate::settings::gaps::Gaps;
use skep_base::types::labels::DEPENDS_ON;
use skep_base::types::object::Service;
use skep_base::types::workload::Convergence;
use skep_base::types::workload::rollout::{Condition, PlanStep, StepWrite};
use skep_base::types::{Kind, Status};

/// Returns the steps of `plan`, which returns the stack from `present` to revision `to`.
pub fn of(plan: &RollbackPlan<'_>, present: &SwarmSnapshot, to: u64) -> Result<Vec<PlanStep>, Status> {
    let dependencies: Vec<_> =
        plan.restores.iter().map(|restore| DEPENDS_ON.of(&restore.spec.annotations.labels)).collect();
    let mut planned = Vec::new();
    for (restore, dependencies) in plan.restores.iter().zip(&dependencies) {
        let dependencies = dependencies.keys().map(String::as_str).collect();
        planned.push(PlannedService { spec: &restore.spec, dependencies, origin: format!("revision {to}") });
    }
    let deployed: Vec<Service> = present.services.iter().map(|summary| summary.service.clone()).collect();
    check_moves(&planned, &deployed)?;
    let is_removed_first = |service: &Service| plan.removed_first.iter().any(|removed| removed.id == service.id);
    let staying: Vec<&Service> = deployed.iter().filter(|service| !is_removed_first(service)).collect();

    let mut steps: Vec<PlanStep> = plan.removed_first.iter().map(|service| removal(service)).collect();
    let mut written = BTreeMap::new();
    for index in write_order(&planned, &staying)? {
        let restore = &plan.restores[index];
        let mut step = restoration(restore);
        // The step waits only for those dependencies that this rollback writes.
        for (dependency, must_be_ready) in &dependencies[index] {
            if written.contains_key(dependency) {
                let condition = if *must_be_ready { Condition::Healthy } else { Condition::Started };
                step.after.insert(dependency.clone(), condition);
            }
        }
        if restore.is_write() {
            written.insert(step.name.clone(), Condition::Healthy);
        }
        steps.push(step);
    }
    // The first of the last removals waits until every restored service is healthy.
    for service in &plan.removed_last {
        steps.push(PlanStep { after: std::mem::take(&mut written), ..removal(service) });
    }
    Ok(steps)
}

fn removal(service: &Service) -> PlanStep {
    PlanStep::new(Kind::Service, name(&service.spec), Some(service.id), StepWrite::Remove)
}

/// Returns the step that creates, updates or keeps one service.
fn restoration(restore: &Restore<'_>) -> PlanStep {
    let write = if restore.is_write() { StepWrite::Restore } else { StepWrite::None };
    let id = restore.deployed.map(|deployed| deployed.service.id);
    let mut step = PlanStep::new(Kind::Service, restore.name(), id, write);

    // The rollback does not wait for a job, or for a service that is unchanged and has converged.
    let has_converged = restore.deployed.is_some_and(|summary| summary.update == Convergence::Converged);
    step.is_awaited = !restore.spec.mode.is_job() && (restore.is_write() || !has_converged);
    if let Some(deployed) = restore.deployed {
        let old = &deployed.service;
        step.fields.clone_from(&restore.fields);
        if has_failed_update(old) {
            step.cleared_status = old.update_status.as_ref().map(|status| status.state);
        }
        step.replaces_tasks = !old.spec.mode.is_job() && restore.stops_tasks();
        step.gap = Gaps::default().of_update(&old.spec, &restore.spec);
    }
    step
}
