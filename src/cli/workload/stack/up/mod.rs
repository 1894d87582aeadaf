//! `skep up`: parses the command's arguments, and prints its output.
//!
//! The code that builds, pushes and deploys is in [`skep_deploy`].

mod view;

use std::path::PathBuf;

use clap::Args;

use self::view::UpView;
use super::args::pull_policy;
use skep_deploy::command::args::Common;
use skep_deploy::command::error::CommandError;
use skep_deploy::command::exit::Exit;
use skep_deploy::command::ui::Ui;
use skep_deploy::images::build::BuildOptions;
use skep_deploy::options::RolloutOptions;
use skep_deploy::prepare::{self, Prepared, UpOptions};
use skep_deploy::project::files::FileOptions;
use skep_deploy::wait::WaitOptions;
use skep_deploy::{rollout, unloaded};

#[derive(Clone, Debug, Args)]
pub struct UpArgs {
    /// The name of the stack [default: that of the Compose project]
    stack: Option<String>,
    /// The same as the argument, as the other commands of a project spell it
    #[arg(long = "stack", short_alias = 'p', alias = "project-name", value_name = "NAME", conflicts_with = "stack")]
    project: Option<String>,
    /// A Compose file, or - for standard input; a later one overrides an earlier one [default: compose.yaml]
    #[arg(short, long, short_alias = 'f', value_name = "FILE", value_delimiter = ',')]
    compose_file: Vec<PathBuf>,
    /// A .env file with variables for the Compose files; the environment overrides it; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Include the services of this profile; may be repeated [default: $COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Deploy this service, and leave the others as they are, also its dependencies; may be repeated
    #[arg(long, value_name = "SERVICE", value_delimiter = ',', conflicts_with = "prune")]
    only: Vec<String>,
    /// Build nothing, and keep the images that are deployed
    #[arg(long)]
    no_build: bool,
    /// The program that builds [default: docker, or else podman]
    #[arg(long, value_name = "PROGRAM", env = "SKEP_BUILD_WITH", hide_env_values = true)]
    build_with: Option<String>,
    /// Back up the stack's data first, for `skep rollback --with-data`; if that fails, nothing is deployed
    #[arg(long)]
    backup: bool,
    /// Skip the backup that a protected stack makes before a migration, as for a hotfix
    #[arg(long, conflicts_with = "backup")]
    no_backup: bool,
    /// Leave a deploy that has failed as it is
    #[arg(long)]
    no_rollback: bool,
    /// Build, and print what would change; push and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Remove the stack's services that the files no longer have
    #[arg(long, visible_alias = "remove-orphans")]
    prune: bool,
    /// Replace the tasks of all services, also if nothing has changed; no scheduled job runs
    #[arg(long)]
    force_recreate: bool,
    /// Deploy over a stack that was deployed without --compose
    #[arg(long)]
    take_over: bool,
    /// Pin new volumes although a node cannot be asked whether it has them
    #[arg(long)]
    skip_silent_nodes: bool,
    /// Do not ask before the deploy takes something away: pinned data, a route's protection, a host or a variable
    #[arg(short, long)]
    yes: bool,
    /// Send the registry credentials of `docker login` to the nodes
    #[arg(long)]
    with_registry_auth: bool,
    /// When to ask registries for newer images [default: each service's pull_policy, or else missing]
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing", "never", "policy"], conflicts_with = "resolve_image")]
    pull: Option<String>,
    /// Which tags of registries to resolve to digests [default: changed, or never if SKEP_RESOLVE_IMAGE says so]
    #[arg(long, value_name = "WHEN", value_parser = ["always", "changed", "never"])]
    resolve_image: Option<String>,
    /// Print only warnings and errors
    #[arg(short, long)]
    quiet: bool,
    /// Print the builder's output, and each state of the services
    #[arg(long, conflicts_with = "quiet")]
    verbose: bool,
    /// Accepted for users of Compose: the images are built anyway
    #[arg(long = "build", hide = true, conflicts_with = "no_build")]
    _build: bool,
    /// Accepted for users of Compose: the tasks always outlast the command
    #[arg(short = 'd', long = "detach", hide = true)]
    _detach: bool,
    /// Accepted for users of Compose: the command always waits
    #[arg(long = "wait", hide = true)]
    _wait: bool,
}

/// Runs `skep up`.
pub fn up(common: &Common, args: &UpArgs, ui: &Ui) -> Result<Exit, CommandError> {
    let options = args.options();
    let Prepared { heartbeat: _heartbeat, mut context, mut stack, commit, images, board, remarks } =
        prepare::for_up(common, ui, args.files(), &options)?;
    let mut view = UpView::new(args, &stack.name, board, remarks);
    let deploy_result = rollout::deploy(&mut context, &mut stack, &options.rollout, commit, &mut view);
    let awaited_dump = view.awaits_dump;
    // The view is finished after a failed deploy too, because it holds back output that may explain the failure.
    view.finish(&mut context, &mut stack, &images.rows, &deploy_result)?;
    deploy_result?;
    images.finish(ui);
    if awaited_dump && !args.dry_run {
        unloaded::check_loaded(&mut context, &stack.name)?;
    }
    Ok(Exit::Done)
}

impl UpArgs {
    fn files(&self) -> FileOptions {
        FileOptions {
            compose_files: self.compose_file.clone(),
            is_compose: true,
            env_files: self.env_file.clone(),
            profiles: self.profile.clone(),
            ..FileOptions::default()
        }
    }

    fn options(&self) -> UpOptions {
        // `--pull policy` asks for the default, and so counts as no `--pull`.
        let when_to_pull = match self.pull.as_deref() {
            None | Some("policy") => self.resolve_image.as_deref(),
            when => when,
        };
        UpOptions {
            stack: self.stack.clone().or_else(|| self.project.clone()),
            only: self.only.clone(),
            takes_over: self.take_over,
            pins_pushed_images: self.resolve_image.as_deref() != Some("never"),
            build: BuildOptions {
                no_build: self.no_build,
                program: self.build_with.clone(),
                is_dry_run: self.dry_run,
                is_quiet: self.quiet,
                is_verbose: self.verbose,
            },
            rollout: RolloutOptions {
                prunes: self.prune,
                recreates: self.force_recreate,
                is_dry_run: self.dry_run,
                skips_silent_nodes: self.skip_silent_nodes,
                assumes_yes: self.yes,
                is_detached: false,
                wait: WaitOptions { is_quiet: self.quiet, fails_fast: false },
                sends_registry_auth: self.with_registry_auth,
                pull_policy: when_to_pull.map(pull_policy),
                backs_up: (self.backup || self.no_backup).then_some(self.backup),
                rolls_back: !self.no_rollback,
                stays_up: true,
            },
        }
    }
}
