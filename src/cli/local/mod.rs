//! `skep local`: a swarm on this machine, for trying a project and watching it fail over.
//!
//! The work is done by the shell script in this folder, which the binary carries and `scripts/cluster` shares. This module has
//! the grammar, for help and completions, and replaces the process with bash.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use clap::Subcommand;

use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Ui;

#[derive(Clone, Debug, Subcommand)]
pub enum LocalCommand {
    /// Start the cluster, or its stopped nodes; as root, each node of a new cluster is a machine with its own network
    Up {
        /// The number of managers [default: those that exist, or 3]
        #[arg(value_name = "N")]
        managers: Option<u8>,
        /// The number of workers [default: those that exist]
        #[arg(long, value_name = "W")]
        workers: Option<u8>,
        /// Let the managers of a new swarm find each other without a token
        #[arg(long)]
        founders: bool,
        /// Do not start the example service
        #[arg(long)]
        no_example: bool,
        /// Flags of `skep run` for all nodes; the cluster remembers them
        #[arg(last = true, value_name = "FLAGS")]
        flags: Vec<String>,
    },
    /// Stop all nodes and their tasks, and undo the changes to this machine's network
    Down {
        /// Also delete the nodes' data
        #[arg(long)]
        wipe: bool,
    },
    /// Show the nodes with their processes and addresses
    Status,
    /// Print the line of shell that points skep at the cluster
    Env,
    /// Print the name of the leader
    Leader,
    /// Print the IP address at which a node serves sites and published ports
    Address(NodeArg),
    /// Print the end of a node's log
    Logs {
        #[command(flatten)]
        node: NodeArg,
        /// Flags of tail, such as -f
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<String>,
    },
    /// Start a node again
    Start {
        #[command(flatten)]
        node: NodeArg,
        /// Flags of `skep run`, in place of those that `up` was given
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<String>,
    },
    /// Ask a node's daemon to stop; it hands leadership over, and its tasks go on
    Stop(NodeArg),
    /// Kill a node's daemon; its tasks go on
    Kill(NodeArg),
    /// Kill a node's daemon and tasks, as a power cut would
    Crash(NodeArg),
    /// Remove a node from the swarm, and delete its data
    Rm(NodeArg),
    /// Separate nodes from the others, until `heal`; this machine still reaches both sides
    Cut {
        /// The nodes that stay together
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Connect all nodes again
    Heal,
    /// Cut off and crash each node, and show the outages; exits 7 if something does not come back
    Faults {
        /// A check to repeat in place of the visits to sites and ports; SKEP_ADDRESS holds the address of a node
        #[arg(last = true, value_name = "COMMAND")]
        command: Vec<String>,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub struct NodeArg {
    /// The node's name, such as m1 or w1
    node: String,
}

impl LocalCommand {
    /// Returns the arguments of the script, which checks them itself.
    fn arguments(&self) -> Vec<String> {
        let line = |first: &[&str], rest: &[String]| -> Vec<String> {
            first.iter().map(|word| (*word).to_owned()).chain(rest.iter().cloned()).collect()
        };
        match self {
            Self::Up { managers, workers, founders, no_example, flags } => {
                let mut words = vec!["up".to_owned()];
                if let Some(managers) = managers {
                    words.push(managers.to_string());
                }
                if let Some(workers) = workers {
                    words.extend(["--workers".to_owned(), workers.to_string()]);
                }
                if *founders {
                    words.push("--founders".to_owned());
                }
                if *no_example {
                    words.push("--no-example".to_owned());
                }
                if !flags.is_empty() {
                    words.extend(line(&["--"], flags));
                }
                words
            }
            Self::Down { wipe: true } => line(&["down", "--wipe"], &[]),
            Self::Down { wipe: false } => line(&["down"], &[]),
            Self::Status => line(&["status"], &[]),
            Self::Env => line(&["env"], &[]),
            Self::Leader => line(&["leader"], &[]),
            Self::Address(NodeArg { node }) => line(&["address", node], &[]),
            Self::Logs { node: NodeArg { node }, flags } => line(&["logs", node], flags),
            Self::Start { node: NodeArg { node }, flags } => line(&["start", node], flags),
            Self::Stop(NodeArg { node }) => line(&["stop", node], &[]),
            Self::Kill(NodeArg { node }) => line(&["kill", node], &[]),
            Self::Crash(NodeArg { node }) => line(&["crash", node], &[]),
            Self::Rm(NodeArg { node }) => line(&["rm", node], &[]),
            Self::Cut { nodes } => line(&["cut"], nodes),
            Self::Heal => line(&["heal"], &[]),
            Self::Faults { command } if command.is_empty() => line(&["faults"], &[]),
            Self::Faults { command } => line(&["faults", "--"], command),
        }
    }
}

/// Replaces this process with the script, and returns only if that fails.
pub fn run(command: &LocalCommand, ui: &Ui) -> Failure {
    let binary = match std::env::current_exe() {
        Ok(binary) => binary,
        Err(error) => return Failure::internal(format!("cannot find skep's own binary: {error}")),
    };
    // As an argument, the script would fill the output of `ps`.
    let mut bash = Command::new("bash");
    bash.args(["-c", "eval \"unset SKEP_SCRIPT; $SKEP_SCRIPT\"", "skep-local"]).env("SKEP_SCRIPT", SCRIPT);
    bash.args(ui.pick(Some("--json"), None));
    let error = bash.args(command.arguments()).env("SKEP_BIN", binary).exec();
    Failure::internal(format!("cannot run bash: {error}")).with_hint("`skep local` needs bash 4.4 or later")
}

const SCRIPT: &str = concat!(
    include_str!("common.sh"),
    include_str!("network.sh"),
    include_str!("nodes.sh"),
    include_str!("faults.sh"),
    include_str!("commands.sh"),
    "main \"$@\"\n",
);
