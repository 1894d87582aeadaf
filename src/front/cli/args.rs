//! The grammar: the list of commands, the common flags, and `skep run`. The submodules have the other commands.

mod bench;
mod objects;
mod recovery;
mod swarm;

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, Resettable, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

pub use self::bench::*;
pub use self::objects::*;
pub use self::recovery::*;
pub use self::swarm::*;
use super::parse;
use super::service::{ServiceCommand, TaskCommand};
use crate::base::types::object::{Profile, Sensitive};
use crate::front::syntax::values;

/// Docker Swarm mode in one binary: run services across a group of machines
#[derive(Clone, Debug, Parser)]
#[command(name = "skep", version, propagate_version = false, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
}

/// Flags that every command accepts.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// Print JSON; errors are one JSON object on standard error
    #[arg(long, global = true, help_heading = "Common options")]
    pub json: bool,
    /// Read this manager's local state, which needs no leader and may be out of date
    #[arg(long, global = true, help_heading = "Common options")]
    pub stale: bool,
    /// Give up after this time
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = parse::duration, help_heading = "Common options")]
    pub timeout: Duration,
    /// Whether `--timeout` was given. Without it, a command that waits on purpose may take longer than the default.
    #[arg(skip)]
    pub is_limited: bool,
    /// The node's control socket [default: <data-dir>/skep.sock, or that of the installed node]
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "SKEP_SOCKET",
        hide_env_values = true,
        help_heading = "Common options"
    )]
    pub socket: Vec<PathBuf>,
    /// The node's data directory; overrides SKEP_SOCKET [default: /var/lib/skep as root, else $XDG_STATE_HOME/skep]
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        env = "SKEP_DATA_DIR",
        hide_env_values = true,
        help_heading = "Common options"
    )]
    pub data_dir: Option<PathBuf>,
    /// Whether the directory was given on the command line, and not in the environment.
    #[arg(skip)]
    pub is_dir_given: bool,
}

impl Cli {
    /// Parses the arguments and the environment.
    pub fn read(arguments: &[OsString]) -> Result<Self, clap::Error> {
        // An empty variable counts as unset.
        let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
        let heed = |arg: Arg| if arg.get_env().is_some_and(is_empty) { arg.env(Resettable::Reset) } else { arg };
        let command = Self::command().mut_args(heed).mut_subcommands(|below| below.mut_args(heed));
        let matches = command.try_get_matches_from(arguments)?;
        let mut cli = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut Self::command()))?;
        let given = |name, source| matches.value_source(name) == Some(source);
        cli.common.is_limited = given("timeout", ValueSource::CommandLine);
        if given("data_dir", ValueSource::CommandLine) && given("socket", ValueSource::EnvVariable) {
            // An explicit directory overrides a socket from the environment.
            cli.common.socket.clear();
        }
        cli.common.is_dir_given = given("data_dir", ValueSource::CommandLine);
        let looks_beside = matches!(cli.command, Command::Doctor | Command::Debug(_));
        if looks_beside && given("socket", ValueSource::CommandLine) && given("data_dir", ValueSource::EnvVariable) {
            // These commands then examine the directory that holds the socket.
            cli.common.data_dir = None;
        }
        Ok(cli)
    }
}

/// One of `words`, in lower case however it was typed.
fn keyword<const N: usize>(words: [&'static str; N]) -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(words).map(|word| word.to_ascii_lowercase())
}

fn boolean() -> impl TypedValueParser<Value = bool> {
    keyword(["true", "false"]).map(|word| word == "true")
}

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Install or upgrade this machine's node as a systemd service; it takes the flags of `run`, and remembers them
    Install(super::install::InstallArgs),
    /// Stop this machine's node and its tasks, and remove the service
    Uninstall(super::install::UninstallArgs),
    /// Run a node: create a swarm, join one with --join, or restart from the data directory
    Run(RunArgs),
    /// Run the parent process of this node's tasks; `skep run` starts it when needed
    Shim(super::shim::ShimArgs),
    /// Show this node's state; exits 4 unless the node is ready
    Status,
    /// List the managers
    Members(super::format::FormatArg),
    /// Print changes as they are committed
    Watch(WatchArgs),
    /// Manage services
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Inspect tasks, the instances of services
    #[command(subcommand)]
    Task(TaskCommand),
    /// Manage stacks: services that are deployed together from Compose files
    #[command(subcommand)]
    Stack(super::stack::StackCommand),
    /// Manage overlay networks
    #[command(subcommand)]
    Network(super::network::NetworkCommand),
    /// Manage nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage configs: non-sensitive files for services
    #[command(subcommand)]
    Config(DataCommand),
    /// Manage secrets: sensitive files for services
    #[command(subcommand)]
    Secret(DataCommand),
    /// Manage extensions: custom kinds of resource
    #[command(subcommand)]
    Extension(ExtensionCommand),
    /// Manage resources: objects of a custom kind
    #[command(subcommand)]
    Resource(ResourceCommand),
    /// Show or change the swarm's settings
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Manage join tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show or rotate the root certificate
    #[command(subcommand)]
    Ca(CaCommand),
    /// Unlock a locked manager, with the key from --unlock-key-file or standard input
    Unlock(UnlockArgs),
    /// Show or rotate the key that unlocks managers when autolock is on
    #[command(subcommand)]
    UnlockKey(UnlockKeyCommand),
    /// Inspect and operate the Raft group
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Remove this node from the swarm and stop it
    Leave(LeaveArgs),
    /// Stop this node's tasks before its machine goes down; an installed node does that by itself
    Shutdown(super::shutdown::ShutdownArgs),
    /// Save, check or restore a backup of the swarm
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Recover from a lost majority: make this manager a swarm of its own
    Recover(RecoverArgs),
    /// Check a running or stopped node and suggest fixes; exits 4 if a check fails,
    /// and 5 if data is damaged
    Doctor,
    /// Collect diagnostics
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Inspect or repair a manager's log on disk
    #[command(subcommand)]
    Wal(WalCommand),
    /// Inspect a snapshot file
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Benchmark a running swarm
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Print a completion script for a shell
    Completions {
        /// The shell
        #[arg(ignore_case = true)]
        shell: Shell,
    },
    /// Print the version
    Version,
}

#[derive(Clone, Debug, Args)]
pub struct RunArgs {
    /// The address to listen on for other nodes
    #[arg(long, value_name = "ADDR", default_value = "0.0.0.0:4242")]
    pub listen: String,
    /// The address at which other nodes reach this node [default: the listen address; for 0.0.0.0, the one used
    /// at the first start, which is that of the route to --join or else of the default route]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// Join the swarm of the manager at this address
    #[arg(long, value_name = "ADDR")]
    pub join: Option<String>,
    /// The join token; it is visible in `ps`, so prefer --token-file or SKEP_TOKEN
    #[arg(long, value_name = "T", conflicts_with = "token_file", value_parser = parse::token)]
    pub token: Option<Sensitive>,
    /// Read the join token from this file, or from standard input with `-`
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// The address of a manager to try besides the known ones; may be repeated
    #[arg(long, value_name = "ADDR")]
    pub peer: Vec<String>,
    /// Refuse an empty data directory, so that an unmounted disk does not lead to a new swarm
    #[arg(long)]
    pub existing: bool,
    /// Serve the Docker Engine API on this socket [default: <data-dir>/docker.sock]
    #[arg(long, value_name = "PATH")]
    pub docker_socket: Option<PathBuf>,
    /// Let this group use the control socket
    #[arg(long, value_name = "G")]
    pub socket_group: Option<String>,
    /// Serve /healthz, /readyz and /metrics at this address
    #[arg(long, value_name = "ADDR")]
    pub http: Option<String>,
    /// Also serve a read-only status page at --http, without authentication
    #[arg(long, requires = "http")]
    pub ui: bool,
    /// Timeouts for the network and disk; only the swarm's first manager sets them
    #[arg(long, value_name = "PROFILE", ignore_case = true, default_value = "lan")]
    pub profile: ProfileArg,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NODE")]
    pub name: Option<String>,
    #[command(flatten)]
    pub executors: super::shim::ExecutorArgs,
    #[command(flatten)]
    pub unlock: UnlockArgs,
    /// How much to log
    #[arg(
        long,
        value_name = "LEVEL",
        ignore_case = true,
        env = "SKEP_LOG",
        hide_env_values = true,
        default_value = "info"
    )]
    pub log: LevelArg,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProfileArg {
    /// One site
    Lan,
    /// Several sites
    Wan,
    /// Slow flash
    Sdcard,
}

impl From<ProfileArg> for Profile {
    fn from(profile: ProfileArg) -> Self {
        match profile {
            ProfileArg::Lan => Self::Lan,
            ProfileArg::Wan => Self::Wan,
            ProfileArg::Sdcard => Self::Sdcard,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LevelArg {
    Off,
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl From<LevelArg> for log::LevelFilter {
    fn from(level: LevelArg) -> Self {
        match level {
            LevelArg::Off => Self::Off,
            LevelArg::Error => Self::Error,
            LevelArg::Warn => Self::Warn,
            LevelArg::Info => Self::Info,
            LevelArg::Debug => Self::Debug,
            LevelArg::Trace => Self::Trace,
        }
    }
}
