//! Makes the writes that a plan relies on, and turns the plan into what the leader gets.
//!
//! The command creates the networks, secrets and configs itself. So the stored plan holds no secret's data.

use std::collections::BTreeMap;

use super::step::{Change, Operation, Step};
use super::{DataSpec, DeployPlan, Swarm, versions};
use skep_base::types::Kind;
use skep_base::types::object::{ConfigSpec, SecretSpec};
use skep_base::types::workload::rollout::{PlanStep, StepWrite};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_manager::revisions::plan::{Plan, Scrutiny};
use skep_transport::client::ClientError;

impl Swarm<'_> {
    /// Creates the plan's networks, secrets and configs, and gives their ids to its specs. An error comes with what was
    /// attempted.
    pub fn create_objects(&mut self, plan: &mut DeployPlan) -> Result<(), (String, Box<ClientError>)> {
        let mut new_data = Vec::new();
        let mut writes = Vec::new();
        for index in 0..plan.steps.len() {
            match &plan.steps[index].operation {
                Operation::CreateData(spec) => {
                    new_data.push(index);
                    writes.push(create_data(plan.steps[index].kind, (**spec).clone()));
                }
                // Each network takes the next free subnet, so networks are created one after the other.
                Operation::CreateNetwork(_) | Operation::Relabel { .. } => {
                    self.apply(plan, index).map_err(|error| (plan.steps[index].failure(), Box::new(error)))?;
                }
                _ => {}
            }
        }

        let mut created = BTreeMap::new();
        for (index, result) in new_data.into_iter().zip(self.client.write_together(writes, self.timeout)) {
            let step = &mut plan.steps[index];
            let id = result.map_err(|error| (step.failure(), Box::new(error)))?.id;
            step.id = Some(id);
            created.insert((step.kind, step.name.clone()), id);
        }
        for step in &mut plan.steps {
            if let Operation::CreateService(service) | Operation::UpdateService(service) = &mut step.operation {
                service.resolve_networks(&plan.networks);
                let new_version = |kind, name: &str| Some((name.to_owned(), *created.get(&(kind, name.to_owned()))?));
                versions::replace(&mut service.spec, new_version);
            }
        }
        Ok(())
    }
}

impl DeployPlan {
    /// Returns the plan that the leader runs. It has a step for each step of this one.
    pub fn for_leader(&self, scrutiny: Scrutiny) -> Plan {
        let mut plan = Plan {
            scrutiny,
            circumstances: self.circumstances().collect(),
            paths: self.storage.record.clone(),
            claims: self.storage.claims.clone(),
            unread_images: self.storage.unread_images.clone(),
            ..Plan::default()
        };
        for step in &self.steps {
            let mut stored = self.leader_step(step);
            if let Some(spec) = step.written_spec() {
                stored.write = StepWrite::Put(plan.specs.len());
                plan.specs.push(spec.clone());
            }
            // With `--detach`, `depends_on` only orders the writes.
            if scrutiny == Scrutiny::None {
                stored.after.clear();
            }
            plan.steps.push(stored);
        }
        plan
    }

    fn leader_step(&self, step: &Step) -> PlanStep {
        let write = if matches!(step.operation, Operation::Remove) { StepWrite::Remove } else { StepWrite::None };
        let mut stored = PlanStep::new(step.kind, &step.name, step.id, write);
        stored.after.clone_from(&step.after);
        stored.is_awaited = !self.settled.contains(&step.name) && step.job.as_ref().is_none_or(|job| job.is_awaited);
        stored.runs_job = step.job.as_ref().is_some_and(|job| job.runs_now);
        stored.replaces_tasks = step.replaces_tasks;
        stored.gap = step.gap;
        for change in &step.changes {
            match change {
                Change::UpdateStatus(state) => stored.cleared_status = Some(*state),
                other => stored.fields.push(other.field().to_owned()),
            }
        }
        stored
    }
}

fn create_data(kind: Kind, DataSpec { annotations, templating, data }: DataSpec) -> WorkloadWrite {
    if kind == Kind::Secret {
        return WorkloadWrite::CreateSecret(SecretSpec { annotations, data, templating, driver: None }.into());
    }
    let templating = templating.map(Box::new);
    WorkloadWrite::CreateConfig(ConfigSpec { annotations, data: data.0.clone(), templating }.into())
}
