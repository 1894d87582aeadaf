//! Deploys a stack: pins its images, takes the lease, plans, creates what the services need, and hands the plan over.

use super::backups::KnownGaps;
use super::follow::{self, Submission};
use super::images::{credentials, resolve};
use super::lease::{Lease, Origin};
use super::observer::Observer;
use super::options::RolloutOptions;
use super::planning::make_plan;
use super::project::LoadedProject;
use super::project::files::Disk;
use super::queries::{self, swarm};
use super::saving;
use super::wait::Waiter;
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, repeatable};
use crate::command::exit::Failure;
use crate::stack::{DeployPlan, Stack, Swarm, Warnings};
use skep_base::types::object::Runtime;
use skep_base::types::workload::revision::{GitCommit, Purpose};
use skep_manager::revisions::plan::{Plan, Scrutiny};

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
    context.ui.set_activity("looking up the images");
    resolve::images(context, stack, options.pull_policy)?;
    if options.is_dry_run {
        queries::ask_for_plan(context, stack);
        let plan =
            make_plan(context, stack, options, observer).map_err(|error| cannot_deploy(&stack.name, error.into()))?;
        follow::show(context, &plan, observer)?;
        return Ok(None);
    }
    let origin = Origin { commit, inputs: stack.with_accepted_misreadings(super::planning::inputs_of(stack)) };
    carry_out(context, stack, options, Purpose::Deploy, origin, observer)
}

/// Writes services that have no tasks. That says nothing about the rest of the stack, so its history stays as it is.
pub(super) fn define(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &RolloutOptions,
    observer: &mut dyn Observer,
) -> Result<(), CommandError> {
    resolve::images(context, stack, options.pull_policy)?;
    carry_out(context, stack, options, Purpose::Switch, Origin::default(), observer).map(drop)
}

fn carry_out(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &RolloutOptions,
    purpose: Purpose,
    origin: Origin,
    observer: &mut dyn Observer,
) -> Result<Option<u64>, CommandError> {
    queries::open_streams_for_surveys(context, stack);
    let mut waiter = Waiter::new(context, options.wait);
    let lease = Lease::take_for_deploy(context, &stack.name, purpose, origin, &waiter)
        .map_err(|failure| cannot_deploy(&stack.name, failure))?;
    let (shown, stored, former_backup_gaps) = match prepare_plan(context, &lease, stack, options, observer) {
        Ok(prepared) => prepared,
        Err(failure) => {
            lease.give_up(context, &failure);
            return Err(cannot_deploy(&stack.name, failure).into());
        }
    };
    // An explicit `--timeout` includes the wait for the lease and for the user's answers, and the default limit does not.
    if !context.is_limited {
        waiter = Waiter::new(context, options.wait);
    }
    let revision =
        follow::run(context, lease, Submission { stack: &stack.name, stored, shown, waiter: &waiter }, observer)?;

    queries::ask_for_addresses(context, stack);
    if let Some(former_backup_gaps) = former_backup_gaps {
        let has_remarks = options.stays_up && context.ui.shows_progress(options.wait.is_quiet);
        former_backup_gaps.warn_of_new(context, has_remarks);
    }
    Ok(revision)
}

/// Plans the deploy, and makes the writes that the plan relies on. Returns the plan as the user sees it and as the leader
/// gets it, and the volumes and paths that have no backup so far.
fn prepare_plan(
    context: &mut CommandContext,
    lease: &Lease,
    stack: &mut Stack,
    options: &RolloutOptions,
    observer: &mut dyn Observer,
) -> Result<(DeployPlan, Plan, Option<KnownGaps>), Failure> {
    queries::ask_for_plan(context, stack);
    let mut plan = make_plan(context, stack, options, observer).map_err(repeatable)?;
    let backup = saving::need(context, stack, &plan, options)?;
    let former_backup_gaps = KnownGaps::read(context, &plan);
    let mut new_volumes = plan.new_volumes();
    if options.rolls_back {
        new_volumes.extend(swarm(context).volumes_only_of_new_images(&stack.name, &plan).map_err(repeatable)?);
    }

    // This uses the command's full timeout, and not the shorter one that the lease offers, because it may copy data.
    let timeout = context.timeout;
    if plan.storage.has_adoptions() {
        context.ui.set_activity("pinning the data to its nodes");
        lease.write(context, |client, _| Swarm { client, timeout }.adopt_volumes(&plan.storage)).map_err(repeatable)?;
    }
    let created = lease.write(context, |client, _| Ok(Swarm { client, timeout }.create_objects(&mut plan)));
    created.map_err(repeatable)?.map_err(|(attempted, error)| repeatable(*error).while_attempting(|| attempted))?;

    let scrutiny = if options.is_detached {
        Scrutiny::None
    } else if options.stays_up {
        Scrutiny::Comparison
    } else {
        Scrutiny::Convergence { fails_fast: options.wait.fails_fast }
    };
    let stored = Plan { rolls_back: options.rolls_back, backup, new_volumes, ..plan.for_leader(scrutiny) };
    Ok((plan, stored, former_backup_gaps))
}

fn cannot_deploy(stack: &str, failure: Failure) -> Failure {
    failure.while_attempting(|| format!("cannot deploy stack {stack}"))
}
