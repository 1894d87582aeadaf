//! Deploys a stack: pins its images, takes the lease, plans, writes and waits, and rolls back after a failure.

use std::collections::BTreeSet;

use super::apply::{self, PlanRun, RunError};
use super::backups::{self, KnownGaps};
use super::images::{credentials, resolve};
use super::lease::{Lease, Origin};
use super::observer::{Observer, with_warnings};
use super::project::LoadedProject;
use super::project::files::Disk;
use super::queries::{read_history, swarm};
use super::untouched::Untouched;
use super::wait::{WaitOptions, Waiter};
use super::{mounts, rollback};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, repeatable};
use crate::command::exit::Failure;
use crate::command::output::warn;
use crate::command::port_warnings::{PortChange, warn_of_ports};
use crate::command::protections::{self, Consent};
use crate::command::{heartbeat, pinned};
use crate::stack::images::PullPolicy;
use crate::stack::{Action, Condition, DeployOptions, DeployPlan, Stack, Step, Swarm, Warnings};
use skep_base::types::object::{Runtime, Service};
use skep_base::types::workload::revision::{GitCommit, Purpose};
use skep_base::types::{Code, Kind};
use skep_transport::client::ClientError;

/// How a stack is deployed.
pub struct RolloutOptions {
    /// The services that the files no longer have are removed.
    pub prunes: bool,
    /// The tasks of all services are replaced, also if nothing has changed.
    pub recreates: bool,
    /// The plan is shown, and nothing is written.
    pub is_dry_run: bool,
    /// Whether new volumes are pinned even if some node does not answer. That node may have a volume of the same name.
    pub skips_silent_nodes: bool,
    /// The user is not asked before a service leaves its data behind, or a route loses a protection.
    pub assumes_yes: bool,
    /// The deploy returns after its writes, and waits for no task.
    pub is_detached: bool,
    pub wait: WaitOptions,
    /// The services get the logins that `docker login` has stored.
    pub sends_registry_auth: bool,
    /// Says which tags are resolved to digests. With `None`, the `pull_policy` of each service decides.
    pub pull_policy: Option<PullPolicy>,
    /// A deploy that fails returns the stack to its last good revision.
    pub rolls_back: bool,
    /// Whether new tasks must keep running for their monitor period. If so, the first failed task ends the deploy.
    pub stays_up: bool,
}

/// Converts the project into a stack, and makes all checks that need no manager.
pub fn read(options: &RolloutOptions, loaded: &LoadedProject, warnings: &mut Warnings) -> Result<Stack, Failure> {
    let mut stack = loaded.project.stack(&loaded.name, &Disk, warnings)?;
    if options.sends_registry_auth {
        add_credentials(&mut stack, warnings);
    }
    Ok(stack)
}

/// Gives each service the login that `docker login` has stored for the registry of its image.
fn add_credentials(stack: &mut Stack, warnings: &mut Warnings) {
    for spec in stack.specs_mut() {
        let Runtime::Container(container) = &mut spec.task.runtime else { continue };
        if container.is_host() {
            continue;
        }
        match credentials::for_image(&container.image) {
            Ok(credentials) => container.registry_auth = credentials,
            // A missing login is only a warning, because a stack may also have public images, which need none.
            Err(failure) => warnings.push(failure.message),
        }
    }
}

/// Deploys `stack`, and returns the number of the revision that runs afterwards. There is no number after a dry run, or
/// in a swarm that is too old for revisions. `commit` is the commit that the files were read from.
pub fn deploy(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &RolloutOptions,
    commit: Option<GitCommit>,
    observer: &mut dyn Observer,
) -> Result<Option<u64>, CommandError> {
    heartbeat::set_activity("looking up the images");
    resolve::images(context, stack, options.pull_policy)?;
    if options.is_dry_run {
        let plan =
            make_plan(context, stack, options, observer).map_err(|error| cannot_deploy(&stack.name, error.into()))?;
        apply::show(context, &plan, observer)?;
        return Ok(None);
    }

    let origin = Origin { commit, inputs: None };
    let (lease, waiter) = take_lease(context, &stack.name, options.wait, origin)?;
    // A swarm that is too old for leases keeps no revisions either.
    let swarm_keeps_revisions = lease.is_held();
    let former_backup_gaps = deploy_under_lease(context, lease, &waiter, stack, options, observer)?;

    if let Some(former_backup_gaps) = former_backup_gaps {
        former_backup_gaps.warn_of_new(context);
    }
    Ok(if swarm_keeps_revisions { newest_revision(context, &stack.name) } else { None })
}

/// Takes the stack's lease for a deploy. Returns the lease, and the waiter that holds the deadline of the deploy.
fn take_lease(
    context: &mut CommandContext,
    stack: &str,
    wait: WaitOptions,
    origin: Origin,
) -> Result<(Lease, Waiter), Failure> {
    let waiter = Waiter::new(context, wait);
    let lease = Lease::take_for_deploy(context, stack, Purpose::Deploy, origin, &waiter)
        .map_err(|failure| cannot_deploy(stack, failure))?;

    // An explicit `--timeout` includes the time spent waiting for the lease.
    let has_explicit_timeout = context.is_limited;
    if has_explicit_timeout {
        return Ok((lease, waiter));
    }
    // The default time limit starts again now that the lease is held.
    Ok((lease, Waiter::new(context, wait)))
}

/// Deploys `stack`, rolls a failed deploy back if the options say so, and gives the lease back. On success it returns
/// the volumes and paths that had no backup before the deploy.
fn deploy_under_lease(
    context: &mut CommandContext,
    lease: Lease,
    waiter: &Waiter,
    stack: &mut Stack,
    options: &RolloutOptions,
    observer: &mut dyn Observer,
) -> Result<Option<KnownGaps>, CommandError> {
    let mut run = PlanRun {
        lease: &lease,
        observer: &mut *observer,
        waiter: if options.is_detached { None } else { Some(waiter.clone()) },
        stays_up: options.stays_up,
        settled: None,
    };
    let mut deployed = plan_and_carry_out(context, &mut run, stack, options);

    let outcome_for_history = match &mut deployed {
        // The new specs are at fault, so roll back while the lease is still held.
        Err(failed) if failed.blames_specs && options.rolls_back => {
            rollback::undo(context, &lease, &stack.name, options.wait, waiter, observer, &mut failed.error)
        }
        _ => run.outcome(&deployed),
    };
    apply::finish_run(context, lease, outcome_for_history, &deployed);
    deployed.map_err(|failed| *failed.error)
}

/// Plans the deploy and carries the plan out. Returns the volumes and paths that had no backup before the first write,
/// so that the caller can warn of new cases alone.
fn plan_and_carry_out(
    context: &mut CommandContext,
    run: &mut PlanRun<'_>,
    stack: &mut Stack,
    options: &RolloutOptions,
) -> Result<Option<KnownGaps>, RunError> {
    let plan = make_plan(context, stack, options, run.observer)
        .map_err(|error| cannot_deploy(&stack.name, repeatable(error)))?;
    let former_backup_gaps = KnownGaps::read(context, &plan);
    carry_out(context, run, stack, plan)?;
    Ok(former_backup_gaps)
}

/// Pins the stack's data to its nodes, writes the plan, and waits for its services.
fn carry_out(
    context: &mut CommandContext,
    run: &mut PlanRun<'_>,
    stack: &mut Stack,
    plan: DeployPlan,
) -> Result<(), RunError> {
    let mut plan =
        settle_storage(context, run.lease, plan).map_err(|error| cannot_deploy(&stack.name, repeatable(error)))?;
    // This is `Some` if an image could not be read for the plan. It holds the services as they are before the deploy.
    let services_before_deploy = plan.storage.before_unknown_image.take();
    let is_detached = run.waiter.is_none();
    if is_detached {
        return run.carry_out(context, &mut plan, &Untouched::default());
    }

    // `Untouched::find` needs the stack's revisions, and a swarm that is too old for leases keeps none.
    let swarm_keeps_revisions = run.lease.is_held();
    let untouched = if swarm_keeps_revisions {
        Untouched::find(context, &stack.name, &plan).map_err(|failure| cannot_deploy(&stack.name, failure))?
    } else {
        Untouched::default()
    };
    run.carry_out(context, &mut plan, &untouched)?;

    // The nodes have now pulled any image that could not be read, so its volumes can be checked.
    if let Some(services_before_deploy) = services_before_deploy {
        check_pulled_images(context, stack, &services_before_deploy)?;
    }
    Ok(())
}

/// Checks the volumes that the new images declare, for images that could not be read before the deploy. The nodes have
/// pulled those images by now. The parameter `before` holds the services as they were before the deploy.
fn check_pulled_images(context: &mut CommandContext, stack: &mut Stack, before: &[Service]) -> Result<(), RunError> {
    let json = context.out.json;
    let checked = with_warnings(json, |warnings| swarm(context).check_pulled_images(stack, before, warnings));
    match checked {
        Ok(None) => Ok(()),
        Ok(Some(refusal)) => {
            let failure = cannot_deploy(&stack.name, refusal.into());
            Err(RunError { error: Box::new(failure.into()), blames_specs: true })
        }
        // A check that could not be made does not fail a deploy whose tasks already run.
        Err(error) => {
            warn(json, &format!("cannot read the volumes of the new images: {}", error.status().message));
            Ok(())
        }
    }
}

fn newest_revision(context: &mut CommandContext, stack: &str) -> Option<u64> {
    let history = read_history(context, stack).ok()?;
    Some(history.revisions.last()?.number)
}

fn cannot_deploy(stack: &str, failure: Failure) -> Failure {
    failure.while_attempting(|| format!("cannot deploy stack {stack}"))
}

/// Compares the stack with the swarm, and returns the steps that deploy it. Prints the warnings about the plan, and
/// asks the user before a service leaves its data behind, or a route loses a protection.
fn make_plan(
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

/// Prepares the stack's data before any service changes, for example by writing the claims of volumes.
fn settle_storage(context: &mut CommandContext, lease: &Lease, plan: DeployPlan) -> Result<DeployPlan, ClientError> {
    // Use the command's full timeout, and not the shorter one that the lease offers. This write may take long, because
    // it may copy the data of an anonymous volume.
    let timeout = context.timeout;
    if plan.storage.has_writes() {
        heartbeat::set_activity("pinning the data to its nodes");
        lease.write(context, |client, _| Swarm { client, timeout }.settle_storage(&plan.storage))?;
    }
    Ok(plan)
}
