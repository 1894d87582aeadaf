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
#[doc(hidden)]
pub mod fuzz;
mod join;
mod lifecycle;
mod manager;
mod own_address;
mod recovery;
#[cfg(test)]
mod tests;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use self::common::startup_server::Progress;
use self::lifecycle::{ActiveRole, Shared};

use skep_base::sys::metrics::Metrics;
use skep_base::sys::thread::Thread;
use skep_base::sys::time::monotonic;
use skep_base::types::{NodeId, RaftId};
use skep_transport::client::{Client, ClientError};
use skep_worker::tasks::TaskManager;

pub use common::exposure::PortNotes;
pub use common::founders::Founders;
pub use common::links::{LinkAddress, addresses, link_addresses};
pub use common::sockets::{SocketName, bind_private_socket};
pub use common::stop::Stopped;
pub use common::{Config, Options, StartError, StartFailure};
pub use datadir::open::{forget_failed_start, has_raft_log};
pub use datadir::purge::purge;
pub use datadir::{
    NodeFile, Phase, defaults_to_builtin, first_advertised, is_just_restored, is_member, is_worker, joined_through,
    lock_data_dir, phase, retired_logs,
};
pub use lifecycle::{is_locked, refuse_in_helper};
pub use manager::greeting;
pub use recovery::standby::prepare as prepare_standby;
pub use recovery::{rebuild, recover, repair, restore};

#[cfg(debug_assertions)]
use skep_base::types::Change;

/// A running node. The crate documentation shows how to embed one.
///
/// A node aborts the whole process when continuing could lose or corrupt acknowledged writes: when a disk write fails,
/// a thread panics, or the log holds entries from a newer version. Without a logger, the reason goes to standard error.
#[derive(Debug)]
pub struct Node {
    shared: Arc<Shared>,
    role_loop: std::sync::Mutex<Option<Thread>>,
}

impl Node {
    /// Starts a node. On return, a manager is listening and has replayed its log, but may not have a leader yet. A
    /// worker has its certificate, but may not be connected to a manager yet.
    ///
    /// A directory whose keys are locked is refused, unless [`Config::unlock_key`] opens it. A join that needs approval
    /// fails after 30 seconds without it; the next start resumes the same request.
    pub fn start(config: Config) -> Result<Self, StartError> {
        lifecycle::start(config, Options::default(), None, &Progress::default(), None).map(Self::running)
    }

    /// As [`Self::start`], for a node that runs tasks.
    pub fn start_with(config: Config, options: Options) -> Result<Self, StartError> {
        lifecycle::start(config, options, Some(TaskManager::start), &Progress::default(), None).map(Self::running)
    }

    /// As [`Self::start`], but waits for the unlock key on the control socket, and waits indefinitely for approval.
    /// `while_waiting` is called with a status message when either wait begins, and then every few seconds.
    pub fn start_unlocked_by_others(config: Config, while_waiting: &mut dyn FnMut(&str)) -> Result<Self, StartError> {
        lifecycle::start(config, Options::default(), None, &Progress::default(), Some(while_waiting)).map(Self::running)
    }

    /// [`Self::start_unlocked_by_others`] for a node that runs tasks.
    #[doc(hidden)]
    pub fn start_waiting(
        config: Config,
        options: Options,
        while_waiting: &mut dyn FnMut(&str),
    ) -> Result<Self, StartError> {
        lifecycle::start(config, options, Some(TaskManager::start), &Progress::default(), Some(while_waiting))
            .map(Self::running)
    }

    fn running((shared, role_loop): (Arc<Shared>, Thread)) -> Self {
        Self { shared, role_loop: std::sync::Mutex::new(Some(role_loop)) }
    }

    /// This node's identity.
    pub fn node_id(&self) -> NodeId {
        self.shared.node_id
    }

    /// The node's id in the Raft group; zero while it is a worker.
    pub fn raft_id(&self) -> RaftId {
        match self.shared.active_role() {
            ActiveRole::Manager(manager) => manager.raft_id,
            ActiveRole::Worker(_) | ActiveRole::Changing => RaftId(0),
        }
    }

    /// The address of the peer listener. A worker has none, and returns port 0.
    pub fn listen_addr(&self) -> SocketAddr {
        match self.shared.active_role() {
            ActiveRole::Manager(manager) => manager.listen,
            ActiveRole::Worker(_) | ActiveRole::Changing => (Ipv4Addr::UNSPECIFIED, 0).into(),
        }
    }

    /// Whether the node is currently a worker.
    pub fn is_worker(&self) -> bool {
        matches!(self.shared.active_role(), ActiveRole::Worker(_))
    }

    /// The address of the HTTP listener, if any.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.shared.http
    }

    /// The path of the control socket.
    pub fn socket(&self) -> &Path {
        &self.shared.socket
    }

    /// Counters, gauges and histograms.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.shared.data_dir
    }

    /// Connects a client to this node's control socket.
    pub fn client(&self) -> Result<Client, ClientError> {
        Client::local(&self.shared.socket, Duration::from_secs(5))
    }

    /// Blocks until the node stops: on request, after its removal from the swarm, or because its data cannot be
    /// trusted. The threads have ended when this returns.
    pub fn wait(&self) -> Stopped {
        let reason = self.shared.stop.wait();
        if reason != Stopped::Asked {
            self.end(Duration::from_secs(2));
        }
        reason
    }

    /// Hands over leadership and stops the threads. Gives up after `deadline`, which is safe because acknowledged
    /// writes are already on disk. Threads that miss the deadline keep the directory locked for a few more seconds, and
    /// a new start is refused meanwhile.
    pub fn stop(&self, deadline: Duration) {
        let until = monotonic() + deadline;
        self.shared.ask_to_stop();
        match self.shared.active_role() {
            ActiveRole::Manager(manager) => manager.stop(deadline),
            ActiveRole::Worker(worker) => worker.stop(deadline),
            ActiveRole::Changing => {}
        }
        self.end(until.since(monotonic()));
        self.shared.stop.stop(Stopped::Asked);
    }

    /// Joins the `node` thread.
    fn end(&self, deadline: Duration) {
        let role_loop = self.role_loop.lock().expect("no code panics while it holds this lock").take();
        if let Some(role_loop) = role_loop
            && !role_loop.join(deadline)
        {
            warn!("the node did not stop in time");
        }
    }

    /// Whether raft, log and apply have made progress since the last call, or had nothing to do.
    pub fn progress(&self) -> bool {
        match self.shared.active_role() {
            ActiveRole::Manager(manager) => manager.progress(),
            ActiveRole::Worker(_) | ActiveRole::Changing => true,
        }
    }

    /// For tests: corrupts one bit of a config in memory, and starts a scrub at once instead of within the hour.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn rot(&self, config: &str) {
        if let ActiveRole::Manager(manager) = self.shared.active_role() {
            manager.rot(config);
        }
    }

    /// Starts a scrub of the in-memory state now.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn scrub(&self) {
        if let ActiveRole::Manager(manager) = self.shared.active_role() {
            manager.scrub();
        }
    }

    /// For tests: applies `change` to this replica only, so that its state hash diverges.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn diverge(&self, change: Change) {
        if let ActiveRole::Manager(manager) = self.shared.active_role() {
            manager.diverge(change);
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.shared.ask_to_stop();
        match self.shared.active_role() {
            ActiveRole::Manager(manager) => {
                manager.halt(Duration::from_secs(2), &Stopped::Asked);
                // Set a stop reason: until then, the `node` thread keeps running and holds the data directory's lock.
                manager.stop.stop(Stopped::Asked);
            }
            ActiveRole::Worker(worker) => worker.stop(Duration::from_secs(2)),
            ActiveRole::Changing => {}
        }
        self.end(Duration::from_secs(2));
    }
}
