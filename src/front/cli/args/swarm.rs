//! The grammar of the commands that operate a swarm: nodes, settings, tokens, the root certificate and Raft.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::{LsArgs, ObjectArg, ObjectsArg, VersionArg, WriteArgs, boolean, parse, values};
use crate::cli::nodes;
use crate::cli::service::TaskListArgs;
use crate::types::Role;
use crate::types::object::Availability;

#[derive(Clone, Debug, Subcommand)]
pub enum NodeCommand {
    /// List nodes
    #[command(alias = "list")]
    Ls {
        /// Print ids only
        #[arg(short, long)]
        quiet: bool,
        /// name=PREFIX, id=PREFIX, label=K[=V], role=manager|worker or membership=accepted|pending; may be repeated
        #[arg(short, long, value_name = "FILTER", value_parser = nodes::filter)]
        filter: Vec<nodes::NodeFilterTerm>,
    },
    /// Show nodes; `self` is this one
    Inspect(ObjectsArg),
    /// List the tasks of nodes
    Ps {
        /// Names, ids, or unambiguous prefixes of ids [default: this node]
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
        #[command(flatten)]
        list: TaskListArgs,
    },
    /// Let a node in that waits for it, or back in, once and within 24 hours, when its certificate expired long ago
    Approve {
        #[command(flatten)]
        objects: ObjectsArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Make managers of nodes
    Promote(NodesArgs),
    /// Make workers of managers; the last manager stays one
    Demote(NodesArgs),
    /// Change labels or availability
    #[command(group = clap::ArgGroup::new("changes").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        object: ObjectArg,
        /// Whether it takes tasks
        #[arg(long, value_name = "AVAILABILITY", ignore_case = true, group = "changes")]
        availability: Option<AvailabilityArg>,
        /// With `--availability drain`: return when its tasks have ended, or after --timeout (here 15m by default)
        #[arg(long, requires = "availability")]
        wait: bool,
        /// Set a label; may be repeated
        #[arg(short, long, visible_alias = "label-add", value_name = "K[=V]", value_parser = values::label, group = "changes")]
        label: Vec<(String, String)>,
        /// Remove a label; may be repeated
        #[arg(long, value_name = "K", group = "changes")]
        label_rm: Vec<String>,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Remove a node that is down
    #[command(alias = "remove")]
    Rm {
        /// Also one that is up, or a manager, which is demoted first
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        nodes: NodesArgs,
    },
}

#[derive(Clone, Debug, Args)]
pub struct NodesArgs {
    /// Names, ids, or unambiguous beginnings of ids
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<String>,
    /// Come back when it is done, or after --timeout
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
    /// Gives its tasks away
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
    /// Even if the others lose their majority, or no leader answers
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the settings
    Inspect,
    /// Change settings; every manager follows at once
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
    Update {
        /// Log between two snapshots, such as 64MiB; more if the state is large or grows fast
        #[arg(long, value_name = "SIZE", value_parser = parse::size, group = "settings")]
        snapshot_bytes: Option<u64>,
        /// Log kept for managers that lag, such as 64MiB
        #[arg(long, value_name = "SIZE", value_parser = parse::size, group = "settings")]
        keep_bytes: Option<u64>,
        /// Validity of node certificates, such as 90d
        #[arg(long, value_name = "D", value_parser = parse::duration, group = "settings")]
        cert_expiry: Option<Duration>,
        /// How long after its end a certificate still gets its node a new one, such as 365d
        #[arg(long, value_name = "D", value_parser = parse::duration, group = "settings")]
        expired_grace: Option<Duration>,
        /// Nodes that join wait for `skep node approve`; `--approve-joins=false` lets them in again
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
        /// Whether managers seal their keys on disk, and need the unlock key after a start
        #[arg(long, value_name = "BOOL", value_parser = boolean(), ignore_case = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "settings")]
        autolock: Option<bool>,
        /// Time between a node's heartbeats, such as 5s; a node that misses six is down
        #[arg(long, alias = "dispatcher-heartbeat", value_name = "DURATION", value_parser = values::duration_ms, group = "settings")]
        heartbeat: Option<u64>,
        /// Tasks kept for each slot; a negative number keeps all
        #[arg(long, value_name = "N", allow_negative_numbers = true, group = "settings")]
        task_history_limit: Option<i64>,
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
    /// Replace the join tokens, or one of them, and print what is new; nodes that have joined stay
    Rotate {
        /// Only the token for this role
        #[arg(long, value_name = "ROLE", ignore_case = true)]
        role: Option<RoleArg>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Make a join token with conditions and print it; it is shown only now
    Create {
        /// The role that it admits to
        #[arg(long, value_name = "ROLE", ignore_case = true)]
        role: RoleArg,
        /// A label for the nodes that it admits; may be repeated
        #[arg(short, long, value_name = "K[=V]", value_parser = values::label)]
        label: Vec<(String, String)>,
        /// It ends after this time, such as 1h
        #[arg(long, value_name = "D", value_parser = parse::duration)]
        ttl: Option<Duration>,
        /// It admits so many nodes
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// List the join tokens with conditions
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show one or more
    Inspect(ObjectsArg),
    /// Remove one: it admits nobody from then on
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
    /// Show the root certificate, and how far its replacement is
    Show,
    /// Replace the root certificate: every node gets a new certificate, and the swarm works on meanwhile
    Rotate(RotateArgs),
}

#[derive(Clone, Debug, Args)]
pub struct RotateArgs {
    /// The new root certificate, PEM; the present one ends a rotation [default: a new one is made]
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Its private key, PKCS#8 PEM, or `-` for standard input
    #[arg(long, value_name = "FILE|-")]
    pub key: Option<PathBuf>,
    /// Do not wait for this node, which has to join again afterwards; may be repeated. Alone it is for the rotation under way
    #[arg(long, value_name = "NODE")]
    pub skip: Vec<String>,
    /// Show how far it is until it has ended
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub write: WriteArgs,
}

#[derive(Clone, Debug, Subcommand)]
pub enum RaftCommand {
    /// Raft's progress on this manager
    Status {
        /// Also what happened to Raft lately, oldest first
        #[arg(long)]
        events: bool,
    },
    /// Hand leadership to another manager
    Transfer {
        /// A manager's name or id [default: the one that is furthest]
        #[arg(value_name = "NODE")]
        to: Option<String>,
    },
    /// Write a snapshot on this manager now and shorten its log
    Snapshot,
    /// Seal what this manager writes to its disk with a new key, and let go of what the key before has sealed
    RotateKey,
}

#[derive(Clone, Debug, Subcommand)]
pub enum UnlockKeyCommand {
    /// Print it
    Show,
    /// Replace it, and with it the keys of all managers that it has sealed
    Rotate {
        #[command(flatten)]
        write: WriteArgs,
    },
}
