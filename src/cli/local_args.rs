//! The grammar of `skep local`. A client's build has it too, for its help and completions.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Clone, Debug, Subcommand)]
pub enum LocalCommand {
    /// Start the cluster, or its stopped nodes; as root, each node of a new cluster is a machine with its own network
    Up(UpArgs),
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
    /// Pause a machine with its processes and its network, until `heal`
    Freeze(NodeArg),
    /// Connect all nodes again, and wake those that are frozen
    Heal,
    /// Cut off and crash each node, and show the outages; exits 7 if something does not come back
    Faults {
        /// A check to repeat in place of the visits to sites and ports; SKEP_ADDRESS holds the address of a node
        #[arg(last = true, value_name = "COMMAND")]
        command: Vec<String>,
    },
    /// Be the first process of a machine; `up` starts this
    #[command(hide = true)]
    Machine { directory: PathBuf },
}

#[derive(Clone, Debug, Args)]
pub struct UpArgs {
    /// The number of managers [default: those that exist, or 3]
    #[arg(value_name = "N")]
    pub managers: Option<u8>,
    /// The number of workers [default: those that exist]
    #[arg(long, value_name = "W")]
    pub workers: Option<u8>,
    /// Let the managers of a new swarm find each other without a token
    #[arg(long)]
    pub founders: bool,
    /// Make machines also for scripts/cluster, whose nodes otherwise have loopback addresses
    #[arg(long, hide = true)]
    pub machines: bool,
    /// Do not start the example service
    #[arg(long)]
    pub no_example: bool,
    /// Flags of `skep run` for all nodes; the cluster remembers them
    #[arg(last = true, value_name = "FLAGS")]
    pub flags: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub struct NodeArg {
    /// The node's name, such as m1 or w1
    pub node: String,
}
