//! Deploys a stack: pins its images, takes the lease, plans, writes and waits, and rolls back after a failure.

use super::apply::{self, Blame, PlanRun, RunError};
use super::backups::KnownGaps;
use super::images::{credentials, resolve};
use super::lease::{Lease, Origin};
use super::observer::Observer;
use super::options::RolloutOptions;
use super::planning::make_plan;
use super::project::LoadedProject;
use super::project::files::Disk;
use super::queries::{read_history, swarm};
use super::undo::{self, Undo};
use super::untouched::Untouched;
use super::wait::{WaitOptions, Waiter};
use super::{dumps, procedure, saving};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, repeatable};
use crate::command::exit::Failure;
use crate::command::heartbeat;
use crate::command::output::warn;
use crate::stack::{DeployPlan, Stack, Swarm, Warnings};
use skep_base::types::object::{Runtime, Service};
use skep_base::types::workload::handover::Handover;
use skep_base::types::workload::one_off::is_run_only;
use skep_base::types::workload::revision::{GitCommit, Purpose};
use skep_transport::client::ClientError;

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

/// Deploys `stack`, and returns the number of the revision that runs afterwards. There is no number after a dry run.
/// `commit` is the commit that the files were read from.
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

    let origin = Origin { commit, inputs: stack.with_accepted_misreadings(super::planning::inputs_of(stack)) };
    let (lease, waiter) = take_lease(context, &stack.name, options.wait, origin)?;
    let former_backup_gaps = deploy_under_lease(context, lease, &waiter, stack, options, observer)?;

    if let Some(former_backup_gaps) = former_backup_gaps {
        let has_remarks = options.stays_up && !options.wait.is_quiet && !context.out.json;
        former_backup_gaps.warn_of_new(context, has_remarks);
    }
    Ok(newest_revision(context, &stack.name))
}

/// Writes services that have no tasks. That says nothing about the rest of the stack, so its history stays as it is.
pub(super) fn define(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &RolloutOptions,
    observer: &mut dyn Observer,
) -> Result<(), CommandError> {
    resolve::images(context, stack, options.pull_policy)?;
    let waiter = Waiter::new(context, options.wait);
    let origin = Origin { commit: None, inputs: None };
    let lease = Lease::take_for_deploy(context, &stack.name, Purpose::Switch, origin, &waiter)?;
    deploy_under_lease(context, lease, &waiter, stack, options, observer).map(drop)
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
        observer,
        waiter: if options.is_detached { None } else { Some(waiter.clone()) },
        stays_up: options.stays_up,
        settled: None,
        handover: None,
    };
    let mut deployed = plan_and_carry_out(context, &mut run, stack, options);

    let outcome_for_history = run.outcome(&deployed);
    if let Err(RunError { error, blame }) = &mut deployed {
        match blame {
            Blame::Worse if options.rolls_back => error.add_to_hint(undo::describe_lack(&stack.name)),
            Blame::Unmended => error.add_to_hint("the deploy stays, because nothing has got worse".to_owned()),
            _ => {}
        }
        if matches!(blame, Blame::Worse | Blame::Handled(_)) {
            saving::offer_rollback(context, &stack.name);
        }
    }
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
    let starts_nothing = stack.specs_mut().all(|spec| is_run_only(spec)) && options.backs_up != Some(true);
    let has_waited = !starts_nothing
        && saving::save_if_needed(context, run.lease, &stack.name, &plan, options)
            .map_err(|failure| cannot_deploy(&stack.name, failure))?;
    let has_awaited_dump =
        dumps::keep_away(context, run.lease, &plan, options).map_err(|failure| cannot_deploy(&stack.name, failure))?;
    // The default time limit leaves out the backup and a dump, which may take hours.
    if (has_waited || has_awaited_dump) && !context.is_limited && !options.is_detached {
        run.waiter = Some(Waiter::new(context, options.wait));
    }
    let former_backup_gaps = KnownGaps::read(context, &plan);
    if options.stays_up && run.lease.is_held() {
        let history = read_history(context, &stack.name).map_err(repeatable)?;
        let mut work = Handover::default();
        work.undo_to = if options.rolls_back { history.undo_target() } else { None };
        work.new_volumes = plan.new_volumes();
        work.has_own_check = plan.storage.before_unknown_image.is_some();
        run.handover = Some(work);
    }
    carry_out(context, run, stack, plan, options.wait)?;
    Ok(former_backup_gaps)
}

/// Pins the stack's data to its nodes, writes the plan, and waits for its services.
fn carry_out(
    context: &mut CommandContext,
    run: &mut PlanRun<'_>,
    stack: &mut Stack,
    plan: DeployPlan,
    wait: WaitOptions,
) -> Result<(), RunError> {
    run.lease.accept_plan(context, &plan).map_err(|error| cannot_deploy(&stack.name, repeatable(error)))?;
    let mut plan =
        settle_storage(context, run.lease, plan).map_err(|error| cannot_deploy(&stack.name, repeatable(error)))?;
    // This is `Some` if an image could not be read for the plan. It holds the services as they are before the deploy.
    let services_before_deploy = plan.storage.before_unknown_image.take();
    let is_detached = run.waiter.is_none();

    let untouched = if run.lease.is_held() && !is_detached {
        Untouched::find(context, run.lease, &stack.name, &plan)
            .map_err(|failure| cannot_deploy(&stack.name, failure))?
    } else {
        Untouched::default()
    };
    let name = stack.name.clone();
    let undo = run
        .handover
        .as_ref()
        .and_then(|work| Some(Undo { stack: &name, to: work.undo_to?, new_volumes: work.new_volumes.clone(), wait }));
    // Once the services run, the nodes have pulled any image that could not be read, so its volumes can be checked.
    let mut check_images = |context: &mut CommandContext| match &services_before_deploy {
        Some(before) if !is_detached => check_pulled_images(context, stack, before),
        _ => Ok(()),
    };
    procedure::follow(context, run, plan, untouched, undo, &mut check_images)
}

/// Checks the volumes that the new images declare, for images that could not be read before the deploy. The nodes have
/// pulled those images by now. The parameter `before` holds the services as they were before the deploy.
fn check_pulled_images(context: &mut CommandContext, stack: &mut Stack, before: &[Service]) -> Result<(), RunError> {
    let json = context.out.json;
    match swarm(context).check_pulled_images(stack, before) {
        Ok(None) => Ok(()),
        Ok(Some(refusal)) => Err(RunError::new(cannot_deploy(&stack.name, refusal.into()), Blame::Spec)),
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
