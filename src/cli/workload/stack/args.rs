//! The grammar of `skep stack`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::workload::project_args::ProjectArgs;
use crate::workload::service::{LogArgs, TaskListArgs, WaitArgs};
use skep_deploy::command::args::LsArgs;
use skep_deploy::command::format::FormatArg;
use skep_deploy::options::RolloutOptions;
use skep_deploy::project::files::FileOptions;
use skep_deploy::rollback::RollbackOptions;
use skep_deploy::stack::images::PullPolicy;

#[derive(Clone, Debug, Subcommand)]
pub enum StackCommand {
    /// Create or update a stack from Compose files, and wait until its services have converged
    #[command(alias = "up")]
    Deploy(DeployArgs),
    /// Check Compose files, and print them merged and with their variables substituted
    Config {
        #[command(flatten)]
        files: FileArgs,
        /// Also substitute the variables that the swarm keeps for this stack; without it, no swarm is asked
        #[arg(long, value_name = "NAME")]
        stack: Option<String>,
        /// Only check; print nothing but warnings and errors
        #[arg(short, long)]
        quiet: bool,
    },
    /// List stacks
    #[command(alias = "list")]
    Ls(FormatArg),
    /// List the services of a stack
    Services {
        #[command(flatten)]
        stack: NameArg,
        #[command(flatten)]
        list: LsArgs,
    },
    /// List the tasks of a stack
    Ps {
        #[command(flatten)]
        stack: NameArg,
        #[command(flatten)]
        list: TaskListArgs,
    },
    /// Print the output of a stack's tasks, in time order
    Logs {
        #[command(flatten)]
        stack: NameArg,
        #[command(flatten)]
        options: LogArgs,
    },
    /// List the revisions of a stack: when, who, what changed, and the outcome
    History {
        #[command(flatten)]
        stack: NameArg,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Return all services of a stack to an earlier revision; no job runs, and only --with-data restores data
    Rollback(RollbackArgs),
    /// Mark a stack as production: skep then asks before it stops or removes the stack, or takes something away from it
    Protect {
        #[command(flatten)]
        stack: NameArg,
        /// End the protection
        #[arg(long)]
        off: bool,
    },
    /// Stop the tasks and schedules of a stack, and wait until the tasks have ended; the stack stays defined
    Stop {
        #[command(flatten)]
        args: SwitchArgs,
        /// Do not ask if the stack is protected
        #[arg(short, long)]
        yes: bool,
    },
    /// Start a stopped stack, and wait until its services have converged
    Start(SwitchArgs),
    /// Stop a stack, and start it again
    Restart(SwitchArgs),
    /// Remove the services, secrets, configs and networks of stacks; their tasks stop afterwards
    #[command(aliases = ["remove", "down"])]
    Rm {
        /// The names of the stacks
        #[arg(value_name = "STACK", required = true)]
        stacks: Vec<String>,
        /// With --detach=false, wait until the tasks have ended
        #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        detach: Option<bool>,
        /// Also delete the volumes of one stack, as `skep down --volumes` does, but without its files
        #[arg(long, conflicts_with = "detach")]
        volumes: bool,
        /// Do not ask before volumes are deleted, or if the stack is protected
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub struct NameArg {
    /// The name of the stack [default: that of the Compose project in this directory]
    #[arg(conflicts_with = "project")]
    pub stack: Option<String>,
    #[command(flatten)]
    pub project: ProjectArgs,
}

impl NameArg {
    /// Returns the flags, with the argument in place of `--stack`.
    pub fn as_flags(&self) -> ProjectArgs {
        ProjectArgs { stack: self.stack.clone().or_else(|| self.project.stack.clone()), ..self.project.clone() }
    }
}

#[derive(Clone, Debug, Args)]
pub struct SwitchArgs {
    #[command(flatten)]
    pub name: NameArg,
    /// Return at once; else the command waits, for 15m unless --timeout is given
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub detach: Option<bool>,
    #[command(flatten)]
    pub wait: WaitArgs,
}

#[derive(Clone, Debug, Args)]
pub struct RollbackArgs {
    #[command(flatten)]
    pub name: NameArg,
    /// The revision, as `stack history` lists it [default: the last one before the present that has not failed]
    #[arg(long, value_name = "N")]
    pub to: Option<u64>,
    /// Also restore the data that `skep up --backup` has saved before the last deploy; later writes are lost
    #[arg(long, conflicts_with = "detach")]
    pub with_data: bool,
    /// Print what would change, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask before a replaced secret is used again, an older image opens newer data, or a route loses a protection
    #[arg(short, long)]
    pub yes: bool,
    /// Return at once; else the command waits, for 15m unless --timeout is given
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub detach: Option<bool>,
    /// Show no progress
    #[arg(short, long)]
    pub quiet: bool,
}

#[derive(Clone, Debug, Args)]
pub struct DeployArgs {
    /// The name of the stack [default: the top-level `name` of the files]
    pub stack: Option<String>,
    #[command(flatten)]
    pub files: FileArgs,
    /// Remove the stack's services that the files no longer have
    #[arg(long)]
    pub prune: bool,
    /// Print what would change and what each mount would find, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Pin new volumes although a node cannot be asked whether it has them
    #[arg(long)]
    pub skip_silent_nodes: bool,
    /// Do not ask before the deploy takes something away: pinned data, a route's protection, a host or a variable
    #[arg(short, long)]
    pub yes: bool,
    /// Skip the backup that a protected stack makes before a migration, as for a hotfix
    #[arg(long)]
    pub no_backup: bool,
    /// Return at once; else the command waits, for 15m unless --timeout is given
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub detach: Option<bool>,
    #[command(flatten)]
    pub wait: WaitArgs,
    /// Send the registry credentials of `docker login` to the nodes
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Which tags to resolve to digests [default: always, or never if SKEP_RESOLVE_IMAGE says so]
    #[arg(long, value_name = "WHEN", value_parser = ["always", "changed", "never"])]
    pub resolve_image: Option<String>,
}

#[derive(Clone, Debug, Default, Args)]
pub struct FileArgs {
    /// A Compose file, or - for standard input; a later one overrides an earlier one
    #[arg(short, long, value_name = "FILE", required_unless_present = "compose", value_delimiter = ',')]
    pub compose_file: Vec<PathBuf>,
    /// Read the files as `docker compose` does: pin volumes, follow depends_on, give devices and privileges; the default
    /// file is then compose.yaml
    #[arg(long)]
    pub compose: bool,
    /// A .env file with variables for the Compose files; the environment overrides it; may be repeated
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Include the services of this profile; may be repeated [default: $COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
}

impl RollbackArgs {
    pub fn options(&self) -> RollbackOptions {
        RollbackOptions {
            to: self.to,
            is_dry_run: self.dry_run,
            assumes_yes: self.yes,
            is_detached: self.detach == Some(true),
            is_quiet: self.quiet,
        }
    }
}

impl DeployArgs {
    pub fn options(&self) -> RolloutOptions {
        RolloutOptions {
            prunes: self.prune,
            recreates: false,
            is_dry_run: self.dry_run,
            skips_silent_nodes: self.skip_silent_nodes,
            assumes_yes: self.yes,
            is_detached: self.detach == Some(true),
            wait: self.wait.options(),
            sends_registry_auth: self.with_registry_auth,
            pull_policy: self.resolve_image.as_deref().map(pull_policy),
            backs_up: self.no_backup.then_some(false),
            rolls_back: false,
            stays_up: false,
        }
    }
}

impl FileArgs {
    pub fn options(&self) -> FileOptions {
        FileOptions {
            compose_files: self.compose_file.clone(),
            is_compose: self.compose,
            env_files: self.env_file.clone(),
            profiles: self.profile.clone(),
            ..FileOptions::default()
        }
    }
}

/// Converts a value of `--resolve-image` or `--pull`. Their values `changed` and `missing` mean the same.
pub fn pull_policy(when: &str) -> PullPolicy {
    match when {
        "always" => PullPolicy::Always,
        "never" => PullPolicy::Never,
        _ => PullPolicy::Missing,
    }
}
