//! Does what `skep up` needs before it takes the lease: connects to the swarm, reads the files, builds and pushes.
//!
//! The checks come first, so that a mistake shows before a long build. The lease is taken afterwards, so that a long
//! build blocks no other deploy.

use super::git;
use super::images::build::{self, BuildOptions, Provided};
use super::observer::with_warnings;
use super::options::RolloutOptions;
use super::project::files::FileOptions;
use super::project::{LoadedProject, LocatedProject, checks};
use super::queries::{self, deployed_inputs, is_preview, services_of};
use super::rollout;
use crate::command::args::Common;
use crate::command::context::CommandContext;
use crate::command::error::cannot;
use crate::command::exit::Failure;
use crate::command::progress::{Board, Verbosity};
use crate::command::ui::{Heartbeat, Ui};
use crate::stack::{Stack, Warnings};
use skep_base::types::Code;
use skep_base::types::object::Runtime;
use skep_base::types::preview::PATTERN_RULE;
use skep_base::types::user::UserRole;
use skep_base::types::workload::image;
use skep_base::types::workload::revision::GitCommit;

/// What `skep up` was asked to do.
pub struct UpOptions {
    /// The name of the stack. With `None` it is the name of the project.
    pub stack: Option<String>,
    /// The services to deploy. If the list is empty, all are deployed.
    pub only: Vec<String>,
    /// The deploy may replace a stack that was deployed without `--compose`.
    pub takes_over: bool,
    /// The tags of pushed images are resolved to their digests.
    pub pins_pushed_images: bool,
    pub build: BuildOptions,
    pub rollout: RolloutOptions,
}

/// A project that is ready to be deployed: its files are read, and its images are built and pushed.
pub struct Prepared {
    pub context: CommandContext,
    pub stack: Stack,
    /// The commit that the files were read from, if they are in a Git repository.
    pub commit: Option<GitCommit>,
    /// The images that the project builds.
    pub images: Provided,
    /// The progress of each service so far.
    pub board: Board,
    /// The harmless warnings about the files. They have not been printed.
    pub remarks: Vec<String>,
    /// Prints the command's current activity from time to time, until it is dropped.
    pub heartbeat: Option<Heartbeat>,
}

/// Reads the project, checks that it may be deployed, and brings its images to the managers.
pub fn for_up(common: &Common, ui: &Ui, files: FileOptions, options: &UpOptions) -> Result<Prepared, Failure> {
    let is_quiet = !ui.shows_progress(options.build.is_quiet);

    let located = LocatedProject::new(files, options.stack.as_deref())?;
    let heartbeat = ui.heartbeat(is_quiet, "connecting to the swarm");
    let mut context = located.connect(common, ui)?;

    let name = located.name.clone();
    queries::ask_for_checks(&mut context, &name);
    checks::directory(&mut context, &located, None).map_err(cannot("deploy stack", &name))?;
    let is_project_name = located.destination.name.as_ref() == Some(&name);
    let is_key_in_files = located.destination.service_keys.contains(&name);
    let read_result = with_warnings(ui, |warnings| {
        let mut loaded = located.load(&mut context, warnings)?;
        let stack = convert_to_stack(&mut loaded, options, warnings)?;
        Ok::<_, Failure>((loaded, stack, warnings.take_remarks()))
    });
    // Under the name of a service the project gets none of its stack's variables, so it may have failed to load.
    let is_service = match &read_result {
        Ok((loaded, ..)) => loaded.project.has_service(&name),
        Err(_) => is_key_in_files,
    };
    if is_service && !is_project_name {
        refuse_service_name(&mut context, &name).map_err(cannot("deploy stack", &name))?;
    }
    if read_result.is_err() {
        // A user who may not deploy the stack gets none of its variables, so the files may not be at fault.
        check_role(&mut context, &name).map_err(cannot("deploy stack", &name))?;
    }
    let (loaded, mut stack, remarks) = read_result.map_err(cannot("deploy stack", &name))?;
    check_deploy(&mut context, &stack.name, options).map_err(cannot("deploy stack", &stack.name))?;
    checks::override_file(&mut context, &loaded).map_err(cannot("deploy stack", &stack.name))?;
    checks::values(&mut context, &mut stack).map_err(cannot("deploy stack", &stack.name))?;
    if !options.rollout.is_dry_run {
        ui.announce();
    }
    // The commit is read before the build, because the checkout may change during a long one.
    let commit = git::commit_of(ui, &loaded.project.directory);

    let (images, board) = build_and_push(&mut context, &mut stack, &options.build, is_quiet)?;
    if !images.rows.is_empty() {
        // A build may have taken minutes.
        context.client.forget_reads();
        queries::ask_for_checks(&mut context, &stack.name);
    }
    if let Some(inputs) = &mut stack.inputs {
        inputs.recorded.has_built = !options.build.no_build && !images.rows.is_empty();
    }
    if options.pins_pushed_images {
        pin_pushed(&mut context, &mut stack)?;
    }
    loaded.mark(&mut stack, &mut context)?;
    if !options.only.is_empty()
        && let Some(inputs) = &mut stack.inputs
    {
        inputs.of_other_services = deployed_inputs(&mut context, &stack.name)?;
    }
    Ok(Prepared { context, stack, commit, images, board, remarks, heartbeat })
}

/// Converts the project into a stack by the rules of `skep up`.
fn convert_to_stack(
    loaded: &mut LoadedProject,
    options: &UpOptions,
    warnings: &mut Warnings,
) -> Result<Stack, Failure> {
    loaded.project.is_up = true;
    let mut stack = rollout::read(&options.rollout, loaded, warnings)?;
    stack.select(&options.only, warnings)?;
    Ok(stack)
}

/// Builds and pushes the stack's images. Returns them, and the board that shows the progress of each service.
fn build_and_push(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &BuildOptions,
    is_quiet: bool,
) -> Result<(Provided, Board), Failure> {
    context.ui.set_activity("looking for the images and their builder");
    let verbosity = if is_quiet {
        Verbosity::Quiet
    } else if options.is_verbose {
        Verbosity::Verbose
    } else {
        Verbosity::Normal
    };
    let mut board = Board::new(&context.ui, verbosity, stack.specs_mut().map(|spec| spec.annotations.name.clone()));
    let images = build::provide(context, stack, options, &mut board);
    board.clear();
    Ok((images?, board))
}

/// Makes the checks that can refuse a deploy before the build.
fn check_deploy(context: &mut CommandContext, stack: &str, options: &UpOptions) -> Result<(), Failure> {
    check_role(context, stack)?;
    if !options.rollout.is_dry_run {
        queries::check_level(context)?;
    }
    check_take_over(context, stack, options)
}

/// Refuses `skep up web` if `web` is a service of the project. A user of Compose expects that to start one service, but
/// it would create a second stack named `web`. The name is allowed if a deployed stack has it too.
fn refuse_service_name(context: &mut CommandContext, name: &str) -> Result<(), Failure> {
    let is_deployed_stack = !services_of(context, Some(name))?.is_empty();
    if is_deployed_stack {
        return Ok(());
    }
    Err(Failure::usage(format!("{name} is a service of the project, and the argument names a stack")).with_hint(
        format!("`skep up --only {name}` deploys that service; for a new stack of that name, set COMPOSE_PROJECT_NAME"),
    ))
}

/// Refuses a user who may not change the stack. The manager would refuse too, but only after the build.
fn check_role(context: &mut CommandContext, stack: &str) -> Result<(), Failure> {
    // An admin is not a restricted user, and may change every stack.
    let Some(user) = context.client.restricted_user(context.timeout)? else { return Ok(()) };
    if user.role == UserRole::Deployer && user.stacks.contains(stack) {
        return Ok(());
    }
    if user.pattern_for(stack).is_some() {
        // The manager refuses this read if the name is in use by a stack that the pattern has not created.
        is_preview(context, stack)?;
        return Ok(());
    }
    context.client.report_denial(stack, "", context.timeout);
    let why = format!("the {} {} may not change stack {stack}", user.role, user.name);
    let advice = if user.stack_patterns.is_empty() {
        "without a `name` in the file, a stack is named after its directory".to_owned()
    } else {
        format!("`skep up STACK` names a preview; {PATTERN_RULE}")
    };
    Err(Failure::refused(Code::PermissionDenied, why).with_hint(format!("`skep user ls` shows its stacks; {advice}")))
}

/// Refuses to replace a stack that was deployed without `--compose`, unless the user has given `--take-over`. `skep up`
/// reads the file by Compose's rules, so the services could get different restart policies, volumes and ports.
fn check_take_over(context: &mut CommandContext, stack: &str, options: &UpOptions) -> Result<(), Failure> {
    let services = services_of(context, Some(stack))?;
    let is_new_stack = services.is_empty();
    let was_deployed_with_compose = services.iter().any(|summary| summary.service.spec.is_of_compose());
    if options.takes_over || is_new_stack || was_deployed_with_compose {
        return Ok(());
    }
    let why =
        "it was deployed without --compose or by an earlier version, and may get other restart policies and volumes";
    Err(Failure::refused(Code::FailedPrecondition, why)
        .with_hint("`skep up --take-over --dry-run` shows what would change, and `skep up --take-over` deploys"))
}

/// Gives each pushed image the digest of its newest version, whatever the pull policy. A user who pushes an image again
/// wants it deployed.
fn pin_pushed(context: &mut CommandContext, stack: &mut Stack) -> Result<(), Failure> {
    let mut containers = Vec::new();
    for spec in stack.specs_mut() {
        if let Runtime::Container(container) = &mut spec.task.runtime
            && !container.is_host()
            && !image::is_pinned(&container.image)
        {
            containers.push(container);
        }
    }
    context.ahead(|context| {
        for container in &containers {
            let _ = context.client.find_images(vec![container.image.clone()], context.timeout);
        }
    });
    for container in containers {
        let found = context.client.find_images(vec![container.image.clone()], context.timeout)?;
        // The answer has one entry for the one name. The entry is `None` if no such image was pushed.
        for pushed in found.into_iter().flatten() {
            container.image = image::pinned(&container.image, &pushed.digest);
        }
    }
    Ok(())
}
