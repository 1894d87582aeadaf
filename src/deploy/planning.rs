//! Plans a deploy, warns of what the plan does, and asks before it takes something away.

use super::observer::{Observer, with_warnings};
use super::options::RolloutOptions;
use super::queries::{read_history, swarm};
use super::{backups, git, mounts, reversals, unloaded};
use crate::command::context::CommandContext;
use crate::command::port_warnings::{PortChange, warn_of_ports};
use crate::command::protections::{self, Consent};
use crate::stack::{
    Action, Condition, DeployOptions, DeployPlan, Loss, LossKind, ProjectInputs, Stack, Step, Vantage, name_list,
};
use skep_base::types::Kind;
use skep_base::types::workload::inputs::DeployInputs;
use skep_base::types::workload::one_off::is_run_only;
use skep_base::types::workload::revision::StackHistory;
use skep_transport::client::ClientError;

/// Compares the stack with the swarm, and returns the steps that deploy it. Prints the warnings about the plan, and
/// asks the user before it takes something away.
pub fn make_plan(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &RolloutOptions,
    observer: &mut dyn Observer,
) -> Result<DeployPlan, ClientError> {
    context.ui.set_activity("comparing the files with the swarm, and asking the nodes for their data");
    let plan_options = DeployOptions {
        prunes: options.prunes,
        recreates: options.recreates,
        skips_silent_nodes: options.skips_silent_nodes,
        vantage: if context.has_separate_machines() {
            Vantage::HostOfMachines
        } else if context.is_remote() {
            Vantage::Remote
        } else {
            Vantage::Node
        },
    };
    let mut plan = with_warnings(&context.ui.clone(), |warnings| {
        let planned = swarm(context).plan_deploy(stack, plan_options, warnings);
        observer.take_remarks(warnings);
        planned
    })?;
    let harms = swarm(context).harms_of(&plan)?;
    plan.add_harms(harms);
    let history = read_history(context, &stack.name)?;
    spare_data_of_revisions(&history, &mut plan);

    // An edit of `.env` that has no effect is explained even if nothing changes.
    let is_quiet = !context.ui.shows_progress(options.wait.is_quiet);
    if !is_quiet
        && let Some(inputs) = &stack.inputs
        && (options.is_dry_run || plan.has_changes() || !inputs.shadowed.is_empty())
    {
        context.ui.note(describe_inputs(inputs, &plan));
    }
    mounts::review(&context.ui, &mut plan.storage, options.is_dry_run).map_err(ClientError::Refused)?;
    plan.awaits_dump = unloaded::review(context, &stack.name, &plan, &history).map_err(ClientError::Refused)?;
    backups::review(context, &stack.name, &plan, is_quiet);
    if !is_quiet {
        for note in plan.socket_notes() {
            context.ui.note(&note);
        }
    }
    let has_rollback = history.revisions.iter().any(|revision| revision.restores.is_some());
    let commit = match &stack.inputs {
        Some(inputs) if has_rollback => git::commit_of(&context.ui, &inputs.directory),
        _ => None,
    };
    for warning in reversals::warnings(&plan, &history, commit.as_ref()) {
        context.ui.warn(&warning);
    }
    confirm_losses(context, stack, &plan, &history, options)?;
    warn_of_firewall(context, stack, &plan);

    // `skep service run` writes a tool without tasks, so there is nothing to wait for.
    let is_tool = stack.specs_mut().all(|spec| is_run_only(spec));
    if options.is_detached && !is_tool && !options.is_dry_run && needs_waits_for_dependencies(&plan) {
        context.ui.warn("with --detach, depends_on only orders the writes, and a failed service stops nothing");
    }
    Ok(plan)
}

/// Returns the inputs that the revision of this deploy records.
pub fn inputs_of(stack: &Stack) -> Option<DeployInputs> {
    let inputs = stack.inputs.as_ref()?;
    let mut recorded = DeployInputs { commit: git::dated_commit_of(&inputs.directory), ..inputs.recorded.clone() };
    if let Some(former) = &inputs.of_other_services {
        recorded.add_variables_of(former);
    }
    recorded.bounded()
}

/// Returns the line of the plan that names the files and the variables.
fn describe_inputs(inputs: &ProjectInputs, plan: &DeployPlan) -> String {
    let mut line = format!("read {}", name_list(inputs.recorded.compose_files.iter().chain(&inputs.env_files)));
    if !inputs.shadowed.is_empty() {
        line += &format!("; `skep env` overrides {} of .env", name_list(&inputs.shadowed));
    }
    if !inputs.overridden.is_empty() {
        line += &format!("; the shell overrides {} of `skep env`", name_list(&inputs.overridden));
    }
    let changed = plan.changed_variables();
    if !changed.is_empty() {
        line += &format!("; changed variables: {}", name_list(changed));
    }
    line
}

/// Shows what the plan takes away, and has it confirmed. A dry run changes nothing, so it needs no confirmation.
fn confirm_losses(
    context: &mut CommandContext,
    stack: &Stack,
    plan: &DeployPlan,
    history: &StackHistory,
    options: &RolloutOptions,
) -> Result<(), ClientError> {
    let former = history.revisions.last().and_then(|newest| newest.inputs.as_ref());
    let mut losses = plan.losses(stack, former);
    if plan.has_changes() {
        losses.extend(former.and_then(|former| older_commit(stack, former)));
    }
    if losses.is_empty() {
        return Ok(());
    }
    let assumes_yes = options.assumes_yes || options.is_dry_run;
    let consent = Consent::of(context, Some(&stack.name), assumes_yes, Consent::Missing { hint: "" })?;
    protections::confirm_losses(&context.ui, &losses, "Deploy all the same?", consent).map_err(ClientError::Refused)
}

/// Describes a checkout that is behind the last deploy.
fn older_commit(stack: &Stack, former: &DeployInputs) -> Option<Loss> {
    let directory = &stack.inputs.as_ref()?.directory;
    let deployed = former.commit.as_ref()?;
    let own = git::dated_commit_of(directory)?;
    let text = format!("the commit {:.8} is older than the deployed {:.8}", own.id, deployed.id);
    git::is_older(directory, &own, deployed).then_some(Loss { kind: LossKind::Setting, text })
}

/// Returns whether some `depends_on` of the plan requires more than that the dependency has started.
fn needs_waits_for_dependencies(plan: &DeployPlan) -> bool {
    let mut conditions = plan.steps.iter().flat_map(|step| step.after.values());
    conditions.any(|condition| *condition > Condition::Started)
}

/// Removes from the plan each step that would delete a secret or config of an earlier revision. A rollback to that
/// revision would need the object.
fn spare_data_of_revisions(history: &StackHistory, plan: &mut DeployPlan) {
    let removes_data = |step: &Step| step.kind != Kind::Service && step.action() == Action::Remove;
    let ids_in_revisions = history.kept_data();
    let removes_needed_data =
        |step: &Step| removes_data(step) && step.id.is_some_and(|id| ids_in_revisions.contains(&id));
    plan.steps.retain(|step| !removes_needed_data(step));
}

/// Warns if a firewall would block the stack's published ports, or if those ports bypass the firewall.
fn warn_of_firewall(context: &CommandContext, stack: &mut Stack, plan: &DeployPlan) {
    let mut services = Vec::new();
    for spec in stack.specs_mut() {
        let step = plan.steps.iter().find(|step| step.kind == Kind::Service && step.name == spec.annotations.name);
        let change = match step.map(Step::action) {
            Some(Action::Create) => PortChange::Publishes,
            Some(Action::Update) => PortChange::of_update(plan.former_specs.get(&spec.annotations.name), spec),
            _ => PortChange::Keeps,
        };
        services.push((&*spec, change));
    }
    warn_of_ports(context, &services);
}
