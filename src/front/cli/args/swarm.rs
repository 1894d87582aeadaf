//! The grammar of the commands that operate a swarm: nodes, settings, tokens, the root certificate and Raft.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::{LsArgs, ObjectArg, ObjectsArg, VersionArg, WriteArgs, boolean, parse, values};
use crate::base::types::Role;
use crate::base::types::object::Availability;
use crate::front::cli::format::FormatArg;
use crate::front::cli::nodes;
use crate::front::cli::service::TaskListArgs;

#[derive(Clone, Debug, Subcommand)]
pub enum NodeCommand {
    /// Install skep on other machines over ssh, and join them to this swarm
    Add(crate::front::cli::install::AddArgs),
    /// List nodes
    #[command(alias = "list")]
    Ls {
        /// Print ids only
        #[arg(short, long)]
        quiet: bool,
        /// name=PREFIX, id=PREFIX, label=K[=V], role=manager|worker or membership=accepted|pending; may be repeated
        #[arg(short, long, value_name = "FILTER", value_parser = nodes::filter)]
        filter: Vec<nodes::NodeFilterTerm>,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Show nodes; `self` is this node
    Inspect {
        #[command(flatten)]
        objects: ObjectsArg,
        /// Print a short page, as Docker does
        #[arg(long)]
        pretty: bool,
    },
    /// List the tasks of nodes
    Ps {
        /// Names, ids, or unambiguous prefixes of ids [default: this node]
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
        #[command(flatten)]
        list: TaskListArgs,
    },
    /// Approve a node that waits to join, or let a node with a long-expired certificate renew it once within 24 hours
    Approve {
        #[command(flatten)]
        objects: ObjectsArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Promote workers to managers
    Promote(NodesArgs),
    /// Demote managers to workers; the last manager cannot be demoted
    Demote(NodesArgs),
    /// Change a node's labels, availability or role
    #[command(group = clap::ArgGroup::new("awaited").args(["availability", "role"]).multiple(true))]
    #[command(group = clap::ArgGroup::new("changes").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        object: ObjectArg,
        /// Whether the node takes tasks
        #[arg(long, value_name = "AVAILABILITY", ignore_case = true, group = "changes")]
        availability: Option<AvailabilityArg>,
        /// Promote or demote the node
        #[arg(long, value_name = "ROLE", ignore_case = true, group = "changes")]
        role: Option<RoleArg>,
        /// Wait until the node has its --role, and with `--availability drain` until its tasks have ended (for 15m,
        /// unless --timeout is given)
        #[arg(long, requires = "awaited")]
        wait: bool,
        /// Set a label; may be repeated
        #[arg(short, long, visible_alias = "label-add", value_name = "K[=V]", value_parser = values::label, group = "changes")]
        label: Vec<(String, String)>,
        /// Remove a label; may be repeated
        #[arg(long, value_name = "K[=V]", group = "changes")]
        label_rm: Vec<String>,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Remove a node that is down
    #[command(alias = "remove")]
    Rm {
        /// Also remove a node that is up, or a manager, which is demoted first
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        nodes: NodesArgs,
    },
}

#[derive(Clone, Debug, Args)]
pub struct NodesArgs {
    /// Names, ids, unambiguous id prefixes, or `self`
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<String>,
    /// Wait until the change has finished, or until --timeout
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub write: WriteArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AvailabilityArg {
    /// Takes tasks
    Active,
    /// Keeps its tasks, takes no new ones
    Pause,
    /// Moves its tasks to other nodes
    Drain,
}

impl From<AvailabilityArg> for Availability {
    fn from(availability: AvailabilityArg) -> Self {
        match availability {
            AvailabilityArg::Active => Self::Active,
            AvailabilityArg::Pause => Self::Pause,
            AvailabilityArg::Drain => Self::Drain,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RoleArg {
    Manager,
    Worker,
}

impl From<RoleArg> for Role {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Manager => Self::Manager,
            RoleArg::Worker => Self::Worker,
        }
    }
}

#[derive(Clone, Debug, Args)]
pub struct LeaveArgs {
    /// Leave even if the other managers lose their majority, or no leader answers
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the settings
    Inspect,
    /// Change settings; they take effect on all managers at once
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
    Update {
        /// Amount of log between two snapshots, such as 64MiB; skep uses more if the state is large or grows fast
        #[arg(long, value_name = "SIZE", value_parser = parse::size, group = "settings")]
        snapshot_bytes: Option<u64>,
        /// Amount of log kept for managers that lag, such as 64MiB
        #[arg(long, value_name = "SIZE", value_parser = parse::size, group = "settings")]
        keep_bytes: Option<u64>,
        /// Validity of node certificates, such as 90d
        #[arg(long, value_name = "D", value_parser = parse::duration, group = "settings")]
        cert_expiry: Option<Duration>,
        /// How long after its expiry a node certificate can still be renewed, such as 365d
        #[arg(long, value_name = "D", value_parser = parse::duration, group = "settings")]
        expired_grace: Option<Duration>,
        /// Make joining nodes wait for `skep node approve`; `--approve-joins=false` turns this off
        #[arg(
            long,
            value_name = "BOOL",
            value_parser = boolean(),
            ignore_case = true,
            num_args = 0..=1,
            require_equals = true,
            default_missing_value = "true",
            group = "settings"
        )]
        approve_joins: Option<bool>,
        /// Encrypt the managers' keys on disk, so that each start needs the unlock key; `--autolock=false` turns this
        /// off
        #[arg(long, value_name = "BOOL", value_parser = boolean(), ignore_case = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "settings")]
        autolock: Option<bool>,
        /// Time between a node's heartbeats, such as 5s; a node that misses six is down
        #[arg(long, alias = "dispatcher-heartbeat", value_name = "DURATION", value_parser = values::duration_ms, group = "settings")]
        heartbeat: Option<u64>,
        /// Tasks kept for each slot; a negative number keeps all
        #[arg(long, value_name = "N", allow_negative_numbers = true, group = "settings")]
        task_history_limit: Option<i64>,
        /// Where new networks get their subnets, such as 10.200.0.0/16; may be repeated, and replaces the earlier pools
        #[arg(long, value_name = "CIDR", value_delimiter = ',', group = "settings")]
        default_addr_pool: Vec<String>,
        /// The prefix length of the subnets of new networks, such as 24
        #[arg(long, value_name = "N", group = "settings")]
        default_addr_pool_mask_length: Option<u32>,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Print the join tokens, or one of them
    Show {
        /// Only the token for this role
        #[arg(long, value_name = "ROLE", ignore_case = true)]
        role: Option<RoleArg>,
    },
    /// Replace the join tokens, or one of them, and print the new ones; nodes that have joined are not affected
    Rotate {
        /// Only the token for this role
        #[arg(long, value_name = "ROLE", ignore_case = true)]
        role: Option<RoleArg>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Create a join token with an expiry, a use limit or labels, and print it; it cannot be shown again
    Create {
        /// The role of the nodes that join with the token
        #[arg(long, value_name = "ROLE", ignore_case = true)]
        role: RoleArg,
        /// A label for the nodes that join with the token; may be repeated
        #[arg(short, long, value_name = "K[=V]", value_parser = values::label)]
        label: Vec<(String, String)>,
        /// The token expires after this time, such as 1h
        #[arg(long, value_name = "D", value_parser = parse::duration)]
        ttl: Option<Duration>,
        /// How many nodes may join with the token
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// List the tokens made with `skep token create`
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show one or more
    Inspect(ObjectsArg),
    /// Remove tokens, so that no more nodes can join with them
    #[command(alias = "remove")]
    Rm {
        #[command(flatten)]
        objects: ObjectsArg,
        #[command(flatten)]
        write: WriteArgs,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum CaCommand {
    /// Show the root certificate and the progress of a rotation
    Show,
    /// Replace the root certificate; every node gets a new certificate while the swarm keeps running
    Rotate(RotateArgs),
}

#[derive(Clone, Debug, Args)]
pub struct RotateArgs {
    /// The new root certificate as PEM; giving the current root cancels a rotation [default: generate one]
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// The certificate's private key as unencrypted PEM (PKCS#8, SEC1 or PKCS#1; ed25519, P-256, P-384 or RSA), or `-`
    /// for standard input
    #[arg(long, value_name = "FILE|-")]
    pub key: Option<PathBuf>,
    /// Do not wait for this node, which must join again afterwards; may be repeated. Without --cert, it applies to the
    /// rotation in progress
    #[arg(long, value_name = "NODE")]
    pub skip: Vec<String>,
    /// Show progress until the rotation has finished
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub write: WriteArgs,
}

#[derive(Clone, Debug, Subcommand)]
pub enum RaftCommand {
    /// Show Raft's state on this manager
    Status {
        /// Also list recent Raft events, oldest first
        #[arg(long)]
        events: bool,
    },
    /// Transfer leadership to another manager
    Transfer {
        /// A manager's name or id, or `self` [default: the manager with the most up-to-date log]
        #[arg(value_name = "NODE")]
        to: Option<String>,
    },
    /// Write a snapshot on this manager now and shorten its log
    Snapshot,
    /// Encrypt this manager's log and snapshots with a new key, and delete the files that the old key encrypted
    RotateKey,
}

#[derive(Clone, Debug, Subcommand)]
pub enum UnlockKeyCommand {
    /// Print the unlock key
    Show,
    /// Replace the unlock key, and the managers' keys that it encrypted
    Rotate {
        #[command(flatten)]
        write: WriteArgs,
    },
}
