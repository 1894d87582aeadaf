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
use super::service::spec::values;
use super::service::{ServiceCommand, TaskCommand};
use crate::types::object::{Profile, Sensitive};

/// A swarm manager in one small binary: Raft, a replicated object store, mutual TLS and join tokens.
#[derive(Clone, Debug, Parser)]
#[command(name = "skep", version, propagate_version = false, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
}

/// Flags that may stand after any command.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// Print JSON; errors are one JSON object on standard error
    #[arg(long, global = true, help_heading = "Common options")]
    pub json: bool,
    /// Read what this manager has, at once and without a leader
    #[arg(long, global = true, help_heading = "Common options")]
    pub stale: bool,
    /// Give up after this time
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = parse::duration, help_heading = "Common options")]
    pub timeout: Duration,
    /// Whether the timeout was given: what a command waits for on purpose may take longer than the default.
    #[arg(skip)]
    pub is_limited: bool,
    /// The manager's control socket [default: <data-dir>/skep.sock]
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "SKEP_SOCKET",
        hide_env_values = true,
        help_heading = "Common options"
    )]
    pub socket: Vec<PathBuf>,
    /// The manager's state; counts for more than SKEP_SOCKET [default: /var/lib/skep as root, else $XDG_STATE_HOME/skep]
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        env = "SKEP_DATA_DIR",
        hide_env_values = true,
        help_heading = "Common options"
    )]
    pub data_dir: Option<PathBuf>,
    /// Whether the directory was named by whoever typed the command, and not by the environment.
    #[arg(skip)]
    pub is_dir_given: bool,
}

impl Cli {
    /// Reads the arguments of a process, and what it has in its environment.
    pub fn read(arguments: &[OsString]) -> Result<Self, clap::Error> {
        // An empty variable is one that is not set: so exports are taken back.
        let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
        let heed = |arg: Arg| if arg.get_env().is_some_and(is_empty) { arg.env(Resettable::Reset) } else { arg };
        let command = Self::command().mut_args(heed).mut_subcommand("run", |run| run.mut_args(heed));
        let matches = command.try_get_matches_from(arguments)?;
        let mut cli = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut Self::command()))?;
        let given = |name, source| matches.value_source(name) == Some(source);
        cli.common.is_limited = given("timeout", ValueSource::CommandLine);
        if given("data_dir", ValueSource::CommandLine) && given("socket", ValueSource::EnvVariable) {
            // Whoever names a directory means the node there, and not the one whose socket the shell exports.
            cli.common.socket.clear();
        }
        cli.common.is_dir_given = given("data_dir", ValueSource::CommandLine);
        let looks_beside = matches!(cli.command, Command::Doctor | Command::Debug(_));
        if looks_beside && given("socket", ValueSource::CommandLine) && given("data_dir", ValueSource::EnvVariable) {
            // Their own directory is the one that the socket lies in.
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
    /// Run a node: it begins a swarm as its first manager, joins one with --join, as what the token is for, or starts again
    Run(RunArgs),
    /// The parent process of this node's tasks; `skep run` starts it when it is needed
    Shim(super::shim::ShimArgs),
    /// This manager's state; exits 4 unless it is ready
    Status,
    /// The managers of the swarm
    Members,
    /// Print changes as they are committed
    Watch(WatchArgs),
    /// Services: what the swarm runs
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Tasks: the instances of services
    #[command(subcommand)]
    Task(TaskCommand),
    /// Nodes of the swarm
    #[command(subcommand)]
    Node(NodeCommand),
    /// Plain data for services
    #[command(subcommand)]
    Config(DataCommand),
    /// Sensitive data for services
    #[command(subcommand)]
    Secret(DataCommand),
    /// Kinds of resource
    #[command(subcommand)]
    Extension(ExtensionCommand),
    /// Objects of a registered kind
    #[command(subcommand)]
    Resource(ResourceCommand),
    /// The swarm's settings
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Join tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// The root certificate
    #[command(subcommand)]
    Ca(CaCommand),
    /// Give a locked manager its unlock key: from --unlock-key-file, else from standard input
    Unlock(UnlockArgs),
    /// The key that opens managers after a start, once they lock
    #[command(subcommand)]
    UnlockKey(UnlockKeyCommand),
    /// The Raft group
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Take this manager out of the swarm and stop it
    Leave(LeaveArgs),
    /// The whole swarm in one file
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Make a swarm of this manager alone when the others are gone for good
    Recover(RecoverArgs),
    /// Look at a manager from all sides, running or not, and say what to do; exits 0 when nothing fails, 4 when
    /// something does, 5 when data is damaged
    Doctor,
    /// For whoever has to find out what happened
    #[command(subcommand)]
    Debug(DebugCommand),
    /// A manager's log on disk
    #[command(subcommand)]
    Wal(WalCommand),
    /// A snapshot on disk
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Measure a running swarm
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
    /// Where to listen for managers and nodes
    #[arg(long, value_name = "ADDR", default_value = "0.0.0.0:4242")]
    pub listen: String,
    /// Where others reach this manager [default: the listen address, else the one global address; of several the one that it began with]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// Join the swarm of the manager at this address
    #[arg(long, value_name = "ADDR")]
    pub join: Option<String>,
    /// The join token; shows in `ps`, so prefer --token-file or SKEP_TOKEN
    #[arg(long, value_name = "T", conflicts_with = "token_file", value_parser = parse::token)]
    pub token: Option<Sensitive>,
    /// Read the join token from this file, or from standard input with `-`
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// A manager to try besides those remembered; may be repeated
    #[arg(long, value_name = "ADDR")]
    pub peer: Vec<String>,
    /// Refuse an empty data directory: a disk that is not mounted must not make a new swarm
    #[arg(long)]
    pub existing: bool,
    /// Open the control socket to this group too
    #[arg(long, value_name = "G")]
    pub socket_group: Option<String>,
    /// Serve /healthz, /readyz and, on a manager, /metrics here
    #[arg(long, value_name = "ADDR")]
    pub http: Option<String>,
    /// Timing for the network and disk; the first manager's counts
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
