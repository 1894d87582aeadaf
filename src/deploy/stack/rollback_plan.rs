//! Puts the writes of a rollback in order, as the steps of a plan.
//!
//! Not here: what is written and what that risks (`manager::revisions::rollback`), and reading the swarm (`rollback_read`).

use std::collections::{BTreeMap, BTreeSet};

use super::node::{Location, Warnings};
use super::plan::DeployPlan;
use super::step::{Change, Operation, Step};
use super::{Condition, Loss, ServiceDefinition, guards, ports};
use skep_base::types::labels::DEPENDS_ON;
use skep_base::types::object::Service;
use skep_base::types::workload::Convergence;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory};
use skep_base::types::{Kind, ObjectId, Status};
use skep_manager::revisions::rollback::{Restore, RollbackPlan, SwarmSnapshot};
use skep_manager::settings::gaps::Gaps;

/// The plan of a rollback.
pub struct Rollback {
    pub plan: DeployPlan,
    /// The services that the rollback does not wait for, by name. These are the jobs and the unchanged services.
    pub settled: BTreeSet<String>,
    /// The ways in which the rollback could do harm, each described in a phrase for the user.
    pub risks: Vec<String>,
    /// The ways in which the rollback would expose protected pages.
    pub exposures: Vec<Loss>,
}

impl Rollback {
    /// Plans the rollback to the revision `to`, whose services have the given `specs`.
    pub(super) fn new(
        history: &StackHistory,
        to: u64,
        specs: Vec<RevisionSpec>,
        present: &SwarmSnapshot,
        warnings: &mut Warnings,
    ) -> Result<Self, Status> {
        let planned = RollbackPlan::new(history, to, specs, present)?;
        for warning in planned.warnings {
            warnings.push(warning);
        }
        let definitions: Vec<_> = planned.restores.iter().map(|restore| definition(restore, to)).collect();
        let deployed: Vec<_> = present.services.iter().map(|summary| summary.service.clone()).collect();
        guards::check_moves(&definitions, &deployed)?;

        let plan = DeployPlan { is_rollback: true, ..DeployPlan::default() };
        let mut rollback = Self { plan, settled: BTreeSet::new(), risks: planned.risks, exposures: Vec::new() };
        rollback.add_removals(&planned.removed_first, &BTreeMap::new());
        for index in ports::write_order(&definitions, &without(&deployed, &planned.removed_first))? {
            rollback.add_restore(&planned.restores[index], &definitions[index]);
        }
        // The last removals wait until every restored service is healthy.
        let all_healthy = rollback.written_services().map(|service| (service.clone(), Condition::Healthy)).collect();
        rollback.add_removals(&planned.removed_last, &all_healthy);

        for Service { spec, .. } in deployed {
            rollback.plan.former_specs.insert(spec.annotations.name.clone(), spec);
        }
        rollback.plan.networks =
            present.networks.iter().map(|network| (network.name().to_owned(), network.id)).collect();
        Ok(rollback)
    }

    /// Adds a last step, which replaces the one that the rollback has for the same service.
    pub fn append(&mut self, step: Step) {
        self.plan.steps.retain(|planned| planned.name != step.name);
        self.settled.remove(&step.name);
        self.plan.steps.push(step);
    }

    /// Adds a step that removes each of the `services`. Each step first waits for the services in `waits_for`.
    fn add_removals(&mut self, services: &[&Service], waits_for: &BTreeMap<String, Condition>) {
        for service in services {
            let removal = Step::removal(Kind::Service, &service.spec.annotations.name, service.id);
            self.plan.steps.push(Step { after: waits_for.clone(), ..removal });
        }
    }

    /// Adds the step that restores one service.
    fn add_restore(&mut self, restore: &Restore<'_>, definition: &ServiceDefinition) {
        let mut step = step(restore, definition.clone());

        // The step waits only for those dependencies that this rollback writes.
        for (dependency, condition) in definition.after.clone() {
            if self.written_services().any(|service| *service == dependency) {
                step.after.insert(dependency, condition);
            }
        }

        // The rollback does not wait for a job, or for a service that is unchanged and has converged.
        let has_converged = restore.deployed.is_some_and(|summary| summary.update == Convergence::Converged);
        if restore.spec.mode.is_job() || (!restore.is_write() && has_converged) {
            self.settled.insert(step.name.clone());
        }
        self.plan.steps.push(step);
    }

    /// Returns the names of the services that the steps so far create or update.
    fn written_services(&self) -> impl Iterator<Item = &String> {
        let writes = |step: &&Step| matches!(step.operation, Operation::CreateService(_) | Operation::UpdateService(_));
        self.plan.steps.iter().filter(writes).map(|step| &step.name)
    }
}

/// Returns the `services` that are not among the `removed` ones.
fn without<'s>(services: &'s [Service], removed: &[&Service]) -> Vec<&'s Service> {
    let removed_ids: BTreeSet<ObjectId> = removed.iter().map(|service| service.id).collect();
    services.iter().filter(|service| !removed_ids.contains(&service.id)).collect()
}

fn definition(restore: &Restore<'_>, to: u64) -> ServiceDefinition {
    let mut after = BTreeMap::new();
    for (dependency, must_be_ready) in DEPENDS_ON.of(&restore.spec.annotations.labels) {
        let condition = if must_be_ready { Condition::Healthy } else { Condition::Started };
        after.insert(dependency, condition);
    }
    ServiceDefinition {
        location: Location::in_file(&format!("revision {to}"), 0),
        after,
        spec: restore.spec.clone(),
        networks: restore.networks.clone(),
        compose_options: None,
        key: restore.name().to_owned(),
        is_compose: false,
        travelled: Vec::new(),
    }
}

/// Returns the step that creates, updates or keeps one service.
fn step(restore: &Restore<'_>, new: ServiceDefinition) -> Step {
    let Some(deployed) = restore.deployed else {
        return Step::new(Kind::Service, restore.name(), None, Operation::CreateService(new.into()));
    };
    let old = &deployed.service;
    let operation = if restore.is_write() { Operation::UpdateService(new.into()) } else { Operation::Keep };
    Step {
        changes: restore.fields.iter().cloned().map(Change::Field).chain(Change::of_update_status(old)).collect(),
        replaces_tasks: !old.spec.mode.is_job() && restore.stops_tasks(),
        gap: Gaps::default().of_update(&old.spec, &restore.spec),
        ..Step::new(Kind::Service, restore.name(), Some(old.id), operation)
    }
}
