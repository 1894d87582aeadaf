//! A Raft node inside your program: identical boxes form a swarm, share settings, and choose one to act.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use skep_embed::Node;
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let node = Node::builder("/data/skep")
//!         .founders(["10.0.0.1:4242", "10.0.0.2:4242", "10.0.0.3:4242"], std::fs::read("/factory/secret")?)
//!         .boot_alone()
//!         .start()?;
//!     if let Err(why) = node.wait_until_ready(Duration::from_secs(60)) {
//!         eprintln!("going on alone: {why}");
//!     }
//!     let settings = node.map("settings");
//!     println!("the mode is {:?}", settings.get_local("mode"));
//!
//!     let end = node.while_leading(|lead| {
//!         while lead.sleep(Duration::from_secs(1)) {
//!             // An error hands the lead to another box.
//!             settings.put("last", std::fs::read("/dev/meter")?)?;
//!         }
//!         Ok(())
//!     });
//!     Err(end.to_string().into())
//! }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | form a swarm, and learn why a node has ended | [`Node::builder`], [`Node::wait_for_end`] |
//! | share keys and values | [`Map`], [`Transaction`], [`Watch`] |
//! | let one box act | [`Node::while_leading`], [`Lead`] |
//! | work on every box, and see who is up | [`Node::sleep`], [`Node::members`] |
//! | run functions with restarts, updates and placement | [`Builder::function`], [`Node::ensure_service`] |
//! | test with several nodes, crashes and partitions | [`testing::Swarm`] |
//! | manage nodes, secrets and services | [`client::Client`], with [`types`] |
//! | run tasks in another way | [`executor::Executor`] |
//!
//! Calls block, and no async runtime is needed. A node installs no logger, signal handler or panic hook, and logs through the
//! `log` crate. It needs Linux. The crate `skep` exports the same types, and adds processes, containers and the command line.

#![cfg(node)]
#![warn(missing_docs)]

pub use skep_base::types::object::Profile;
pub use skep_node::{
    Builder, Canceller, Config, End, Entry, Error, Event, Lead, Map, MapUsage, Node, Options, Peer, StartError,
    StartFailure, Stopped, TaskContext, Transaction, Watch, testing,
};

/// A blocking client of the node's whole store, from [`Node::client`].
pub mod client {
    pub use skep_transport::client::{
        Backup, Client, ClientError, LogEvent, LogOptions, Logs, Watch, WriteId, Written,
    };
}

/// The trait for running tasks in another way than as functions.
pub mod executor {
    pub use skep_worker::executor::{Detach, Executor, Launch, NodeInfo, Reporter, TaskFile};
}

/// The objects and requests that a [`Client`](client::Client) and an [`Executor`](executor::Executor) work with.
pub mod types {
    pub use skep_base::types::{
        ChangeId, ClusterId, Code, Kind, Lineage, MemberRole, NodeId, Object, ObjectId, RaftId, Revision, Role, Status,
        Timestamp, object,
    };

    /// Requests and answers.
    pub mod api {
        pub use skep_base::types::api::{
            Action, Answer, Filter, MemberReport, QueryKind, RaftState, StatusReport, WatchEvent, WatchItem,
            WatchRequest, Write,
        };
    }

    /// Services and tasks as callers see them.
    pub mod workload {
        pub use skep_base::types::workload::{
            Convergence, Explanation, IngressPort, LogLine, LogPage, LogPosition, LogStream, Reason, ServiceSummary,
            TaskFilter, TaskMove, TaskSummary,
        };
    }
}
