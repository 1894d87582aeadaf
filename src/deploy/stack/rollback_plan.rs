//! Turns the rollback that `manager::revisions` plans into a plan that the user can be shown and asked about.

use std::collections::BTreeMap;

use super::node::{Location, Warnings};
use super::plan::DeployPlan;
use super::step::{Action, Operation, Step};
use super::{Loss, ServiceDefinition};
use skep_base::types::Status;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory};
use skep_manager::revisions::rollback::{Restore, RollbackPlan, SwarmSnapshot};
use skep_manager::revisions::rollback_steps;

/// The plan of a rollback.
pub struct Rollback {
    pub plan: DeployPlan,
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
        for warning in &planned.warnings {
            warnings.push(warning.clone());
        }
        let mut plan = DeployPlan { is_rollback: true, ..DeployPlan::default() };
        for ordered in rollback_steps::of(&planned, present, to)? {
            let step = Step::of_leader(&ordered);
            let restore = planned.restores.iter().find(|restore| restore.name() == ordered.name);
            let operation = match (restore, step.action()) {
                (None, _) => Operation::Remove,
                (Some(_), Action::Keep) => Operation::Keep,
                (Some(restore), Action::Create) => Operation::CreateService(definition(restore, to).into()),
                (Some(restore), _) => Operation::UpdateService(definition(restore, to).into()),
            };
            if restore.is_some() && !ordered.is_awaited {
                plan.settled.insert(ordered.name);
            }
            plan.steps.push(Step { operation, ..step });
        }

        for summary in &present.services {
            plan.former_specs.insert(summary.service.spec.annotations.name.clone(), summary.service.spec.clone());
        }
        plan.networks = present.networks.iter().map(|network| (network.name().to_owned(), network.id)).collect();
        Ok(Self { plan, risks: planned.risks, exposures: Vec::new() })
    }
}

fn definition(restore: &Restore<'_>, to: u64) -> ServiceDefinition {
    ServiceDefinition {
        location: Location::in_file(&format!("revision {to}"), 0),
        after: BTreeMap::new(),
        spec: restore.spec.clone(),
        networks: restore.networks.clone(),
        compose_options: None,
        key: restore.name().to_owned(),
        is_compose: false,
        travelled: Vec::new(),
    }
}
