//! Plans a deploy, warns of what the plan does, and asks before it takes something away.

use std::collections::BTreeSet;

use super::observer::{Observer, with_warnings};
use super::options::RolloutOptions;
use super::queries::{read_history, swarm};
use super::{backups, mounts};
use crate::command::context::CommandContext;
use crate::command::output::warn;
use crate::command::port_warnings::{PortChange, warn_of_ports};
use crate::command::protections::{self, Consent};
use crate::command::{heartbeat, pinned};
use crate::stack::{Action, Condition, DeployOptions, DeployPlan, Stack, Step};
use skep_base::types::{Code, Kind};
use skep_transport::client::ClientError;

/// Compares the stack with the swarm, and returns the steps that deploy it. Prints the warnings about the plan, and
/// asks the user before a service leaves its data behind, or a route loses a protection.
pub fn make_plan(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &RolloutOptions,
    observer: &mut dyn Observer,
) -> Result<DeployPlan, ClientError> {
    heartbeat::set_activity("comparing the files with the swarm, and asking the nodes for their data");
    let json = context.out.json;
    let plan_options = DeployOptions {
        prunes: options.prunes,
        recreates: options.recreates,
        skips_silent_nodes: options.skips_silent_nodes,
        is_local: !context.is_remote(),
    };
    let mut plan = with_warnings(json, |warnings| {
        let planned = swarm(context).plan_deploy(stack, plan_options, warnings);
        observer.take_remarks(warnings);
        planned
    })?;
    spare_data_of_revisions(context, &stack.name, &mut plan)?;

    // Check what happens to the data. A dry run changes nothing, so it needs no confirmation.
    mounts::review(json, &mut plan.storage, options.is_dry_run).map_err(ClientError::Refused)?;
    backups::warn_of_empty_volumes(context, &stack.name, &plan);
    mounts::confirm(json, &plan.storage.losses, options.assumes_yes || options.is_dry_run)
        .map_err(ClientError::Refused)?;
    let consent = Consent::of_flag(options.assumes_yes || options.is_dry_run);
    protections::confirm(json, &plan.lost_protections, "Deploy all the same?", consent)
        .map_err(ClientError::Refused)?;
    warn_of_unpinned_volumes(json, &plan);
    warn_of_firewall(context, stack, &plan);

    if options.is_detached && !options.is_dry_run && needs_waits_for_dependencies(&plan) {
        warn(json, "with --detach, depends_on only orders the writes, and a failed service stops nothing");
    }
    Ok(plan)
}

/// Returns whether some `depends_on` of the plan requires more than that the dependency has started.
fn needs_waits_for_dependencies(plan: &DeployPlan) -> bool {
    let mut conditions = plan.steps.iter().flat_map(|step| step.after.values());
    conditions.any(|condition| *condition > Condition::Started)
}

/// Removes from the plan each step that would delete a secret or config of an earlier revision. A rollback to that
/// revision would need the object.
fn spare_data_of_revisions(
    context: &mut CommandContext,
    stack: &str,
    plan: &mut DeployPlan,
) -> Result<(), ClientError> {
    let removes_data = |step: &Step| step.kind != Kind::Service && step.action() == Action::Remove;
    if !plan.steps.iter().any(removes_data) {
        return Ok(());
    }
    let ids_in_revisions = match read_history(context, stack) {
        Ok(history) => history.kept_data(),
        // The swarm is too old for revisions.
        Err(ClientError::Refused(status)) if status.code == Code::Unimplemented => BTreeSet::new(),
        Err(error) => return Err(error),
    };
    let removes_needed_data =
        |step: &Step| removes_data(step) && step.id.is_some_and(|id| ids_in_revisions.contains(&id));
    plan.steps.retain(|step| !removes_needed_data(step));
    Ok(())
}

/// Warns of the new services whose tasks could move away from their local volumes.
fn warn_of_unpinned_volumes(json: bool, plan: &DeployPlan) {
    let unpinned = plan.steps.iter().filter(|step| step.created().is_some_and(pinned::is_loose));
    let names: Vec<&str> = unpinned.map(|step| step.name.as_str()).collect();
    if !names.is_empty() {
        warn(json, &pinned::advice(&names, "add `skep.volumes: pin` to deploy.labels, or deploy with --compose"));
    }
}

/// Warns if a firewall would block the stack's published ports, or if those ports bypass the firewall.
fn warn_of_firewall(context: &CommandContext, stack: &mut Stack, plan: &DeployPlan) {
    let mut services = Vec::new();
    for spec in stack.specs_mut() {
        let step = plan.steps.iter().find(|step| step.kind == Kind::Service && step.name == spec.annotations.name);
        let change = match step.map(Step::action) {
            Some(Action::Create) => PortChange::Publishes,
            Some(Action::Update) => PortChange::Updates,
            _ => PortChange::Keeps,
        };
        services.push((&*spec, change));
    }
    warn_of_ports(context, &services);
}
