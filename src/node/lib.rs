//! A running node. A manager wires together the log, the state machine, Raft, the network and the request handlers. A
//! worker holds a session with a manager. This folder also turns one into the other.
//!
//! [`Node::start`] opens the data directory, creates or joins a swarm if the directory is new, replays the log and
//! starts the threads. It returns once the node listens, which may be before there is a leader. [`Node::stop`] hands
//! over leadership, and stops the threads in the order in which they feed each other: net, raft, log, apply.
//!
//! A node's certificate states its role, and the swarm can change that role. The `node` thread follows, in the same
//! process and on the same control socket. A worker that holds a manager certificate joins the Raft group, and a
//! manager that is taken out of the group becomes a worker. That needs the swarm's confirmation, because the node may
//! have been removed entirely: it keeps `member` in `node.json`, and asks the managers for its role.
//!
//! # Parts
//!
//! A part may import only from parts above it in this table; `tests/layers.rs` reads the table and enforces that.
//!
//! | part | charter |
//! |---|---|
//! | `common` | configuration, errors, sockets, the reason to stop, the task manager |
//! | `datadir` | the data directory: its lock, its files and keys, the first log of a new swarm |
//! | `recovery` | offline operations: recover a lost majority, restore a backup, repair a log |
//! | `own_address` | notices that the node's address has gone, and follows it |
//! | `context` | the state that outlives a change of role |
//! | `founders` | how empty boxes find each other, and decide who creates the swarm |
//! | `join` | getting a certificate and a place in the Raft group |
//! | `manager` | a running manager: its threads and their wiring |
//! | `lifecycle` | start, the worker, change of role |
//! | `library` | the node's handle, and what an embedding program uses: the builder, maps, leading, functions |
//! | `fuzz` | exports for the fuzz targets |
//!
//! # Invariants
//!
//! - A worker has no `raft/`, so no old log can vote when it becomes a manager again.
//! - A new swarm exists only once `node.json` says `member`. Until then, its files can be discarded.
//! - The boot counter is raised and synced before the node sends anything.
//! - No global logger, signal handler or panic hook is installed, so several nodes can share a process.

#![cfg(node)]

#[macro_use]
extern crate skep_base;

mod common;
mod context;
mod datadir;
mod founders;
pub mod fuzz;
mod join;
mod library;
mod lifecycle;
mod manager;
mod own_address;
mod recovery;
#[cfg(test)]
mod tests;

pub use common::exposure::PortNotes;
pub use common::founders::Founders;
pub use common::links::{LinkAddress, addresses, link_addresses};
#[doc(hidden)]
pub use common::operations;
pub use common::sockets::{SocketName, bind_private_socket};
pub use common::stop::Stopped;
pub use common::{Config, Options, StartError, StartFailure};
pub use datadir::managers::known_managers;
pub use datadir::open::{forget_failed_start, has_raft_log};
pub use datadir::purge::purge;
pub use datadir::{
    NodeFile, Phase, defaults_to_builtin, first_advertised, is_just_restored, is_member, is_worker, joined_through,
    lock_data_dir, phase, retired_logs,
};
pub use library::{
    Builder, Canceller, End, Entry, Error, Event, Lead, Map, MapUsage, Node, Peer, TaskContext, Transaction, Watch,
    testing,
};
pub use lifecycle::{is_locked, refuse_in_helper};
pub use manager::greeting;
pub use recovery::standby::prepare as prepare_standby;
pub use recovery::{rebuild, recover, repair, restore};
