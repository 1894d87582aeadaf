//! The grammar of `skep service`, `skep task` and `skep node ps`.

use clap::{Args, Subcommand};

use super::session_args::OneOffArgs;
use super::spec::{CreateFlags, UpdateFlags};
use skep_base::types::object::TaskState;
use skep_deploy::command::args::{LsArgs, VersionArg, WriteArgs};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::parse::{self, FilterTerm};
use skep_deploy::syntax::values;
use skep_deploy::wait::WaitOptions;

#[derive(Clone, Debug, Subcommand)]
pub enum ServiceCommand {
    /// Create a service, print its id, and wait until its tasks run
    Create(Box<CreateArgs>),
    /// List services
    #[command(alias = "list")]
    Ls(LsArgs),
    /// List the tasks of services
    Ps {
        /// Names, ids, or unambiguous prefixes of ids
        #[arg(value_name = "SERVICE", required = true)]
        services: Vec<String>,
        #[command(flatten)]
        list: TaskListArgs,
    },
    /// Show services
    Inspect {
        /// Names, ids, or unambiguous prefixes of ids
        #[arg(value_name = "SERVICE", required = true)]
        services: Vec<String>,
    },
    /// Change a service, and wait until its tasks are replaced
    Update(Box<UpdateArgs>),
    /// Replace the tasks of services in their update order, and wait until the new ones run
    Restart {
        /// Names, ids, or unambiguous prefixes of ids
        #[arg(value_name = "SERVICE", required = true)]
        services: Vec<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Set the number of replicas, and wait until they run
    Scale {
        /// A service and its new number of replicas
        #[arg(value_name = "SERVICE=N", required = true, value_parser = scale_target)]
        targets: Vec<(String, u64)>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Return a service to its previous spec, and wait until its tasks are replaced
    Rollback {
        #[command(flatten)]
        service: ServiceArg,
        #[command(flatten)]
        change: ChangeArgs,
        /// Do not ask before pinned data is left behind or put at risk, or a route loses a protection
        #[arg(short, long)]
        yes: bool,
    },
    /// Even out a service's tasks over the nodes, in its update order
    Rebalance {
        #[command(flatten)]
        service: ServiceArg,
        /// List the tasks that would move, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove services; their tasks stop afterwards
    #[command(alias = "remove")]
    Rm {
        /// Names, ids, or unambiguous prefixes of ids
        #[arg(value_name = "SERVICE", required = true)]
        services: Vec<String>,
        /// Do not ask if the stack is protected
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Run a command in a temporary task of a service as it is deployed; changed files need `skep up`
    Run(Box<OneOffArgs>),
    /// Print the output of a service's tasks, in time order
    Logs {
        #[command(flatten)]
        service: ServiceArg,
        #[command(flatten)]
        options: LogArgs,
    },
    /// Explain why tasks do not run or keep failing, or why an update waits
    Why(ServiceArg),
    /// Wait until services have converged; exits 4 after --timeout (here 15m by default), 7 if one has failed
    Wait {
        /// Names, ids, or unambiguous prefixes of ids
        #[arg(value_name = "SERVICE", required = true)]
        services: Vec<String>,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum TaskCommand {
    /// List tasks
    #[command(alias = "list")]
    Ls(TaskListArgs),
    /// Show tasks
    Inspect {
        /// Ids, unambiguous prefixes of ids, or SERVICE.SLOT for the newest task of a slot
        #[arg(value_name = "TASK", required = true)]
        tasks: Vec<String>,
    },
    /// Print the output of a task
    Logs {
        #[command(flatten)]
        task: TaskArg,
        #[command(flatten)]
        options: LogArgs,
    },
    /// Explain why a task is in its state
    Why(TaskArg),
}

#[derive(Clone, Debug, Args)]
#[command(args_override_self = true)]
pub struct CreateArgs {
    #[command(flatten)]
    pub change: ChangeArgs,
    #[command(flatten)]
    pub flags: CreateFlags,
}

#[derive(Clone, Debug, Args)]
#[command(args_override_self = true, mut_args = exclude_rollback)]
pub struct UpdateArgs {
    #[command(flatten)]
    pub service: ServiceArg,
    #[command(flatten)]
    pub change: ChangeArgs,
    #[command(flatten)]
    pub version: VersionArg,
    /// Return to the previous spec, as `skep service rollback` does
    #[arg(long)]
    pub rollback: bool,
    /// Do not ask before pinned data is left behind or put at risk, or a route loses one of its protections
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub flags: UpdateFlags,
}

/// A rollback takes the previous spec as it is, so `--rollback` goes with no flag that changes a spec.
fn exclude_rollback(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "service" | "detach" | "quiet" | "fail_fast" | "change_id" | "rollback" | "yes" => arg,
        _ => arg.conflicts_with("rollback"),
    }
}

/// The flags of a command that changes tasks.
#[derive(Clone, Debug, Args)]
pub struct ChangeArgs {
    /// Return at once; else the command waits, for 15m unless --timeout is given
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub detach: Option<bool>,
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub write: WriteArgs,
}

/// The flags of a command that waits for tasks.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct WaitArgs {
    /// Show no progress
    #[arg(short, long)]
    pub quiet: bool,
    /// Exit 7 when the first task fails, also within --update-monitor after all tasks run
    #[arg(long)]
    pub fail_fast: bool,
}

impl WaitArgs {
    pub const fn options(self) -> WaitOptions {
        WaitOptions { is_quiet: self.quiet, fails_fast: self.fail_fast }
    }

    /// Refuses `--fail-fast` together with `--detach`, where it would have no effect.
    pub fn check(self, detach: Option<bool>) -> Result<(), Failure> {
        if self.fail_fast && detach == Some(true) {
            let hint = "leave out --detach, or follow the command with `skep service wait --fail-fast SERVICE`";
            return Err(Failure::usage("--fail-fast has no effect with --detach").with_hint(hint));
        }
        Ok(())
    }
}

impl ChangeArgs {
    pub fn waits(&self) -> bool {
        self.detach != Some(true)
    }
}

#[derive(Clone, Debug, Args)]
pub struct ServiceArg {
    /// A name, an id, or an unambiguous prefix of an id
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

#[derive(Clone, Debug, Args)]
pub struct TaskArg {
    /// An id, an unambiguous prefix of an id, or SERVICE.SLOT for the newest task of a slot
    #[arg(value_name = "TASK")]
    pub task: String,
}

#[derive(Clone, Debug, Args)]
pub struct TaskListArgs {
    /// Print ids only
    #[arg(short, long)]
    pub quiet: bool,
    /// service=S, node=N, state=S, desired-state=S, name=PREFIX, id=PREFIX or label=K[=V]; may be repeated
    #[arg(short, long, value_name = "FILTER", value_parser = task_filter)]
    pub filter: Vec<TaskFilterTerm>,
    /// Do not shorten ids and errors
    #[arg(long)]
    pub no_trunc: bool,
    #[command(flatten)]
    pub format: FormatArg,
}

impl TaskListArgs {
    /// Returns the values of `--filter service=`.
    pub fn services_mut(&mut self) -> Vec<&mut String> {
        let terms = self.filter.iter_mut();
        terms.filter_map(|term| if let TaskFilterTerm::Service(name) = term { Some(name) } else { None }).collect()
    }
}

#[derive(Clone, Debug, Args)]
pub struct LogArgs {
    /// Go on with new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Only the last N lines of each task, and no replaced task unless --since is given [default: all]
    #[arg(short = 'n', long, value_name = "N", value_parser = tail, allow_negative_numbers = true)]
    pub tail: Option<Tail>,
    /// Only lines since then: a duration such as 10m, an RFC 3339 time, or seconds since 1970
    #[arg(long, value_name = "TIME", value_parser = values::time_ns)]
    pub since: Option<u64>,
    /// Print the time of each line
    #[arg(short, long)]
    pub timestamps: bool,
    /// Print no prefix, and except on a terminal the bytes as the task wrote them
    #[arg(long)]
    pub raw: bool,
}

/// The value of `--tail`: a number of lines, or `None` for all.
#[derive(Clone, Copy, Debug)]
pub struct Tail(pub Option<u64>);

/// One `--filter` of a list of tasks.
#[derive(Clone, Debug)]
pub enum TaskFilterTerm {
    Service(String),
    Node(String),
    State(TaskState),
    DesiredState(TaskState),
    /// A filter by name, id or label, which the lists of all objects have.
    Common(FilterTerm),
}

fn task_filter(text: &str) -> Result<TaskFilterTerm, String> {
    let state = |name| values::choice(name, &TaskState::ALL.map(|state| (state.name(), state)));
    let expected = || "expected service=, node=, state=, desired-state=, name=, id= or label=, and a value".to_owned();
    let Some((field, value)) = text.split_once('=') else { return Err(expected()) };
    if value.is_empty() {
        return Err(expected());
    }
    match field.to_ascii_lowercase().as_str() {
        "service" => Ok(TaskFilterTerm::Service(value.to_owned())),
        "node" => Ok(TaskFilterTerm::Node(value.to_owned())),
        "state" => state(value).map(TaskFilterTerm::State),
        "desired-state" => state(value).map(TaskFilterTerm::DesiredState),
        "name" | "id" | "label" => parse::filter(text).map(TaskFilterTerm::Common),
        _ => Err(expected()),
    }
}

/// Parses `SERVICE=N` for `skep service scale`.
fn scale_target(text: &str) -> Result<(String, u64), String> {
    if let Ok((service, replicas)) = parse::pair(text)
        && let Ok(replicas) = replicas.parse()
    {
        return Ok((service, replicas));
    }
    Err("expected SERVICE=N, such as web=5".to_owned())
}

pub(super) fn tail(text: &str) -> Result<Tail, String> {
    match text {
        "all" | "-1" => Ok(Tail(None)),
        _ => text.parse().map(|lines| Tail(Some(lines))).map_err(|_| "expected a number of lines, or all".to_owned()),
    }
}
