//! The grammar of `skep down`, `ps`, `logs`, `restart`, `stop` and `start`.

use clap::{Args, Subcommand};

use crate::workload::project_args::ProjectArgs;
use crate::workload::service::{LogArgs, TaskListArgs, WaitArgs};

#[derive(Clone, Debug, Subcommand)]
pub enum ProjectCommand {
    /// Stop a Compose project until the next `skep up`, or remove it with its volumes
    Down(DownArgs),
    /// List the services of a Compose project, and their tasks
    Ps(PsArgs),
    /// Print the output of a Compose project, or of some of its services
    Logs(LogsArgs),
    /// Restart a Compose project, or some of its services; changed files need `skep up`
    Restart(RestartArgs),
    /// Stop services of a Compose project, or end a running job, even during a deploy
    Stop {
        #[command(flatten)]
        args: ServicesArgs,
        /// Do not ask if the stack is protected; ending a job never asks
        #[arg(short, long)]
        yes: bool,
    },
    /// Start stopped services of a Compose project; changed files need `skep up`
    Start(ServicesArgs),
}

#[derive(Clone, Debug, Args)]
pub struct DownArgs {
    /// Remove the stack with its history, and delete its own volumes; mounted paths stay
    #[arg(short, long)]
    pub volumes: bool,
    /// Do not ask before volumes are deleted, or if the stack is protected
    #[arg(short, long)]
    pub yes: bool,
    /// Show no progress
    #[arg(short, long)]
    pub quiet: bool,
    /// Accepted for users of Compose: the services that the files no longer have are always included
    #[arg(long = "remove-orphans", hide = true)]
    _remove_orphans: bool,
    #[command(flatten)]
    pub project: ProjectArgs,
}

#[derive(Clone, Debug, Args)]
pub struct PsArgs {
    /// Services of the project, by their keys [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Also list the tasks that were replaced
    #[arg(short, long)]
    pub all: bool,
    #[command(flatten)]
    pub list: TaskListArgs,
    #[command(flatten)]
    pub project: ProjectArgs,
}

#[derive(Clone, Debug, Args)]
pub struct LogsArgs {
    /// Services of the project, by their keys [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub options: LogArgs,
    #[command(flatten)]
    pub project: ProjectArgs,
}

#[derive(Clone, Debug, Args)]
pub struct RestartArgs {
    /// Services of the project, by their keys [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Do not wait until the new tasks run
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub detach: Option<bool>,
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub project: ProjectArgs,
}

#[derive(Clone, Debug, Args)]
pub struct ServicesArgs {
    /// Services of the project, by their keys; `skep down` stops all, and `skep stack start` starts all
    #[arg(value_name = "SERVICE", required = true)]
    pub services: Vec<String>,
    /// Do not wait for the tasks
    #[arg(short, long)]
    pub detach: bool,
    /// Show no progress
    #[arg(short, long)]
    pub quiet: bool,
    #[command(flatten)]
    pub project: ProjectArgs,
}
