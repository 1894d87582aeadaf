//! The list of commands. Each command's flags stand beside its code, and its examples and its place in the help are in `help`.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;

use super::bench_args::BenchCommand;
use super::local_args::LocalCommand;
use super::recovery_args::{BackupCommand, DebugCommand, RecoverArgs, SnapshotCommand, WalCommand};
use super::swarm::alerts::AlertCommand;
use super::swarm::ca::CaCommand;
use super::swarm::cluster::ClusterCommand;
use super::swarm::contexts::ContextCommand;
use super::swarm::maps::MapCommand;
use super::swarm::nodes::NodeCommand;
use super::swarm::raft::{LeaveArgs, RaftCommand};
use super::swarm::resources::{DataCommand, ExtensionCommand, ResourceCommand};
use super::swarm::shutdown::ShutdownArgs;
use super::swarm::tokens::TokenCommand;
use super::swarm::ui::UiArgs;
use super::swarm::unlock::UnlockKeyCommand;
use super::swarm::users::UserCommand;
use super::swarm::watch::WatchArgs;
use super::workload::cert::CertCommand;
use super::workload::https::{HttpsCommand, RouteCommand};
use super::workload::image::ImageCommand;
use super::workload::network::NetworkCommand;
use super::workload::reach::copy::CopyArgs;
use super::workload::reach::exec::ExecArgs;
use super::workload::reach::forward::ForwardArgs;
use super::workload::reach::top::TopArgs;
use super::workload::service::events::EventsArgs;
use super::workload::service::{ServiceCommand, TaskCommand};
use super::workload::stack::{EnvCommand, ProjectCommand, RollbackArgs, StackCommand, UpArgs};
use super::workload::volume::VolumeCommand;
use super::{help, label_help};
use skep_daemon::setup::install_args::{InstallArgs, UninstallArgs};
use skep_daemon::setup::run_args::RunArgs;
use skep_daemon::setup::shim_args::ShimArgs;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::OPTIONS_FILE;
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::unlock_key::UnlockArgs;

/// Docker Swarm mode in one binary: run services across a group of machines
#[derive(Clone, Debug, Parser)]
#[command(name = "skep", version, propagate_version = false, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Returns the grammar of only those commands whose names are among the arguments. The others are empty.
    ///
    /// The whole grammar takes longer to copy or change than most commands take to run.
    pub fn grammar_for(arguments: &[OsString]) -> clap::Command {
        without_other_commands(Self::command(), arguments)
    }

    /// Parses the arguments and the environment.
    #[cfg(test)]
    pub fn read(arguments: &[OsString]) -> Result<Self, clap::Error> {
        Self::read_with(Self::grammar_for(arguments), arguments)
    }

    /// Parses the arguments and the environment. `grammar` comes from [`Self::grammar_for`].
    pub fn read_with(grammar: clap::Command, arguments: &[OsString]) -> Result<Self, clap::Error> {
        // An empty variable counts as unset.
        let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
        let heed = |arg: Arg| if arg.get_env().is_some_and(is_empty) { arg.env(Resettable::Reset) } else { arg };
        let heeding = |grammar: clap::Command| grammar.mut_args(heed).mut_subcommands(|below| below.mut_args(heed));
        let command = || heeding(Self::command());
        // Errors and help name other commands, so they need the whole grammar.
        let parsed = match heeding(grammar).try_get_matches_from(arguments) {
            Err(error) if error.kind() != ErrorKind::DisplayVersion => command().try_get_matches_from(arguments),
            parsed => parsed,
        };
        let matches = parsed.or_else(|error| match error.kind() {
            ErrorKind::DisplayHelp if has_help_for_a_value(arguments) => Err(clap::Error::raw(
                ErrorKind::InvalidValue,
                "the flag for help stands in place of the value\nhint: to store any text, put `--` directly before the value",
            )),
            // Only now, so that no other command pays for the layout.
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                let mut grammar = help::with_help(command());
                // clap has one template for `-h` and `--help`.
                if arguments.len() == 1 || arguments.iter().any(|argument| argument == "-h") {
                    grammar = help::overview::with_overview(grammar);
                }
                grammar.try_get_matches_from(arguments)
            }
            ErrorKind::InvalidSubcommand => Err(label_help::requested(command(), arguments).unwrap_or(error)),
            _ => Err(error),
        })?;
        let mut cli = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut Self::command()))?;
        let given = |name, source| matches.value_source(name) == Some(source);
        cli.common.works_alone = matches!(
            cli.command,
            Command::Exec(_)
                | Command::Project(ProjectCommand::Logs(_))
                | Command::Service(ServiceCommand::Logs { .. })
                | Command::Stack(StackCommand::Logs { .. })
                | Command::Task(TaskCommand::Logs { .. })
                | Command::Volume(VolumeCommand::Export(_))
        );
        cli.common.needs_stream = matches!(cli.command, Command::Service(ServiceCommand::Why(_)));
        cli.common.is_limited = given("timeout", ValueSource::CommandLine);
        if given("data_dir", ValueSource::CommandLine) && given("socket", ValueSource::EnvVariable) {
            // An explicit directory overrides a socket from the environment.
            cli.common.socket.clear();
        }
        if let Command::Map(MapCommand::Put { is_literal, .. }) = &mut cli.command {
            *is_literal = matches!(arguments, [.., separator, _] if separator == "--");
        }
        cli.common.is_dir_given = given("data_dir", ValueSource::CommandLine);
        cli.common.is_about_this_machine = match &cli.command {
            Command::Cluster(command) => command.is_about_this_machine(&cli.common),
            // An installed node must be able to check itself, whatever context its user has chosen.
            Command::Doctor { all: false } => {
                cfg!(node) && cli.common.context.is_none() && Path::new(OPTIONS_FILE).exists()
            }
            command => command.is_about_this_machine(),
        };
        let looks_beside = matches!(cli.command, Command::Doctor { all: false } | Command::Debug(_));
        if looks_beside && given("socket", ValueSource::CommandLine) && given("data_dir", ValueSource::EnvVariable) {
            // These commands then examine the directory that holds the socket.
            cli.common.data_dir = None;
        }
        Ok(cli)
    }
}

fn without_other_commands(parent: clap::Command, arguments: &[OsString]) -> clap::Command {
    parent.mut_subcommands(|command| {
        let is_given = |name: &str| arguments.iter().any(|argument| argument == name);
        if is_given(command.get_name()) || command.get_all_aliases().any(is_given) {
            without_other_commands(command, arguments)
        } else {
            // clap cannot remove a command, and takes only static names.
            clap::Command::new(&*command.get_name().to_owned().leak())
        }
    })
}

/// Whether the line is `map put MAP KEY -h`. A script with that value must not take the help for a stored key.
fn has_help_for_a_value(arguments: &[OsString]) -> bool {
    let with_value =
        arguments.iter().map(|word| if word == "-h" || word == "--help" { "h".into() } else { word.clone() });
    let parsed = Cli::try_parse_from(with_value).map(|cli| cli.command);
    matches!(parsed, Ok(Command::Map(MapCommand::Put { value, .. })) if value == "h")
}

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Install or upgrade this machine's node as a systemd service; it takes the flags of `run`, and remembers them
    Install(InstallArgs),
    /// Stop this machine's node and its tasks, and remove the service
    Uninstall(UninstallArgs),
    /// Run a node: create a swarm, join one with --join, or restart from the data directory
    Run(RunArgs),
    /// Run a swarm on this machine, to try a project and see which faults it survives
    #[command(subcommand)]
    Local(LocalCommand),
    /// Run the parent process of this node's tasks; `skep run` starts it when needed
    Shim(ShimArgs),
    /// Show the sites, what is wrong, and this node's state; exits 4 unless the node is ready
    Status,
    /// List the managers
    Members(FormatArg),
    /// Show the history: who did what, and what happened to nodes, services and tasks
    Events(EventsArgs),
    /// Print changes as they are committed
    Watch(WatchArgs),
    /// Manage services
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Inspect tasks, the instances of services
    #[command(subcommand)]
    Task(TaskCommand),
    /// Build the images of a Compose project, push them, deploy, and roll back if that fails
    Up(UpArgs),
    #[command(flatten)]
    Project(ProjectCommand),
    /// Return a Compose project to an earlier revision; no job runs, and only --with-data restores data
    Rollback(RollbackArgs),
    /// Keep the variables of a Compose project in the swarm, so that no checkout needs its .env
    #[command(subcommand)]
    Env(EnvCommand),
    /// Manage stacks: services that are deployed together from Compose files
    #[command(subcommand)]
    Stack(StackCommand),
    /// Run a command in a task on any node; exits with the command's code, and 125 if skep fails
    Exec(ExecArgs),
    /// Copy files between this machine and a task's container
    Cp(CopyArgs),
    /// Forward local ports to TCP ports of a task
    PortForward(ForwardArgs),
    /// Show what the tasks use of processor and memory
    Top(TopArgs),
    /// Open the status page in a browser, with plots and logs
    Ui(UiArgs),
    /// Manage the images that the swarm holds without a registry, and find outdated images
    #[command(subcommand)]
    Image(ImageCommand),
    /// Manage the volumes that are pinned to nodes
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Turn HTTPS on the entry nodes on or off, and show its state
    #[command(subcommand)]
    Https(HttpsCommand),
    /// Show the routes of services, and their requests
    #[command(subcommand)]
    Route(RouteCommand),
    /// Manage the certificates of sites
    #[command(subcommand)]
    Cert(CertCommand),
    /// Manage overlay networks
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Manage nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage configs: non-sensitive files for services
    #[command(subcommand)]
    Config(DataCommand),
    /// Manage secrets: sensitive files for services
    #[command(subcommand)]
    Secret(DataCommand),
    /// Read, write and watch maps: keys and values that programs share
    #[command(subcommand)]
    Map(MapCommand),
    /// Manage extensions: custom kinds of resource
    #[command(subcommand)]
    Extension(ExtensionCommand),
    /// Manage resources: objects of a custom kind
    #[command(subcommand)]
    Resource(ResourceCommand),
    /// Create a swarm, show or change its settings, or upgrade its nodes
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List alerts, choose who is told of them, and silence them
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Manage the users who reach the swarm over the network, and their keys
    #[command(subcommand)]
    User(UserCommand),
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
    Shutdown(ShutdownArgs),
    /// Back up the swarm and its volumes, or restore the swarm
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Recover from a lost majority: make this manager a swarm of its own
    Recover(RecoverArgs),
    /// Check a running or stopped node and suggest fixes; exits 4 if a check fails,
    /// and 5 if data is damaged
    ///
    /// With a context, it checks every node of that swarm. An installed node checks itself, unless you give --context.
    Doctor {
        /// Check every node of the swarm, through a manager
        #[arg(long)]
        all: bool,
    },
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
    /// Save swarms under names, and choose the one that commands go to
    #[command(subcommand)]
    Context(ContextCommand),
    /// Print a completion script for a shell
    Completions {
        /// The shell
        #[arg(ignore_case = true)]
        shell: Shell,
    },
    /// Print the version
    Version,
    /// Join standard input and output to the control socket; `--socket ssh://` runs this on the other machine
    #[command(hide = true)]
    DialStdio,
}

impl Command {
    /// Whether it follows no context. Some of these may still go to one machine with `--socket ssh://`.
    pub const fn is_about_this_machine(&self) -> bool {
        self.is_local()
            || matches!(
                self,
                Self::Shim(_)
                    | Self::Local(_)
                    | Self::Leave(_)
                    | Self::Shutdown(_)
                    | Self::Unlock(_)
                    | Self::Wal(_)
                    | Self::Snapshot(_)
                    | Self::Raft(RaftCommand::Snapshot | RaftCommand::RotateKey)
                    | Self::Backup(BackupCommand::Restore(_))
                    | Self::Network(NetworkCommand::Connect { .. } | NetworkCommand::Disconnect { .. })
            )
    }

    /// Whether it works on this machine's files, processes or sockets, so that `--socket ssh://` would mislead.
    pub const fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Install(_)
                | Self::Uninstall(_)
                | Self::Run(_)
                | Self::Recover(_)
                | Self::Doctor { all: false }
                | Self::Debug(_)
                | Self::Bench(_)
                | Self::DialStdio
        )
    }
}
