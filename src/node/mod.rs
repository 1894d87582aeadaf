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
//! ```text
//! start.rs        from a directory to a running node       handler.rs      what the net thread does
//! open.rs         the keys and log of an existing node     handler/        its requests, members, snapshots, diagnosis
//! dir.rs          the directory's files and lock           assemble.rs     wiring a manager's threads
//! found.rs        the first manager of a new swarm         service.rs      control and ca behind the request machine
//! join.rs         getting a certificate and joining        outlet.rs       events from raft, log and apply to net
//! lobby.rs        what a joining node answers              greeting.rs     checking a peer's hello
//! sockets.rs      listening                                snapshots.rs    writing, sending and fetching snapshots
//! stop.rs         why a node stops                         pace.rs         the rate limit of snapshots
//! manager.rs      a running manager                        space.rs        monitoring free disk space
//! worker.rs       a worker's threads                       addresses.rs    members whose address has changed
//! supervisor.rs   changing role                            leader.rs       the leader's loops for one term
//! inside.rs       a manager's agent's access to the swarm  controllers.rs  the leader's loops over services and tasks
//! keeper.rs       the files that the agent writes          workloads.rs    the calls for services and tasks
//! keys.rs         the key file                             queries.rs      service and task reads, off the net thread
//! locksmith.rs    data key rotation and autolock           task_host.rs    the task manager, in either role
//! locked.rs       waiting for the unlock key               repair.rs       cutting damage off a log
//! outlived.rs     learning that its history has ended      recover.rs      one manager from a lost majority
//! rebuild.rs      a state as the log of a new history      restore.rs      one manager from a backup
//! ```
//!
//! Not here: logic that needs tests of its own. The exceptions are the check of hellos, the start of a new history
//! (`rebuild`), the timing of data key rotation (`locksmith`), and the small machines `pace`, `addresses` and
//! `outlived`.
//!
//! # Invariants
//!
//! - A worker has no `raft/`, so no old log can vote when it becomes a manager again.
//! - Nothing of a new swarm counts until `node.json` says `member`.
//! - The boot counter is raised and synced before the node sends anything.
//! - No global logger, signal handler or panic hook is installed, so several nodes can share a process.

mod addresses;
mod assemble;
mod controllers;
mod dir;
mod found;
#[doc(hidden)]
pub mod fuzz;
pub mod greeting;
mod handler;
mod inside;
mod join;
mod keeper;
mod keys;
mod leader;
mod lobby;
mod locked;
mod locksmith;
mod manager;
mod open;
mod options;
mod outlet;
mod outlived;
mod pace;
mod queries;
pub mod rebuild;
pub mod recover;
pub mod repair;
pub mod restore;
mod service;
mod snapshots;
mod sockets;
mod space;
mod start;
mod stop;
mod supervisor;
mod task_host;
mod worker;
mod workloads;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use dir::lock_data_dir;
pub use dir::{NodeFile, Phase, first_advertised, is_member, is_worker, retired_logs};
pub use locked::is_locked;
pub use options::Options;
pub use stop::Stopped;

use self::supervisor::{Engine, Shared};
use crate::client::{Client, ClientError};
use crate::pki::UnlockKey;
use crate::sys::metrics::Metrics;
use crate::sys::thread::Thread;
use crate::sys::time::monotonic;
#[cfg(debug_assertions)]
use crate::types::Change;
use crate::types::object::{Profile, Sensitive};
use crate::types::{NodeId, RaftId};

/// How to start a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The state directory; made if it is missing.
    pub data_dir: PathBuf,
    /// Where to listen, `host:port`; port 0 takes a free one.
    pub listen: String,
    /// Where others reach it; `None`: where it listens. Port 0 means the port it listens on.
    pub advertise: Option<String>,
    /// With an empty directory: join the swarm of this manager, `host:port`, instead of making a new one.
    pub join: Option<String>,
    /// The join token.
    pub token: Option<Sensitive>,
    /// Managers to try besides those remembered, `host:port`.
    pub peers: Vec<String>,
    /// Refuse an empty directory: an unmounted disk must not make a new swarm.
    pub existing: bool,
    /// The control socket; `None`: `skep.sock` in the directory.
    pub socket: Option<PathBuf>,
    /// A group that may use the control socket, by name or number.
    pub socket_group: Option<String>,
    /// Where to serve `/healthz`, `/readyz` and `/metrics`; `None`: nowhere.
    pub http: Option<String>,
    /// Timing of a new swarm; joiners take the swarm's.
    pub profile: Profile,
    /// The node's name; `None`: the machine's.
    pub name: Option<String>,
    /// Opens a directory that is locked.
    pub unlock_key: Option<UnlockKey>,
}

impl Config {
    /// A node of its own on the loopback, in `data_dir`, on a free port.
    pub fn local(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen: "127.0.0.1:0".to_owned(),
            advertise: None,
            join: None,
            token: None,
            peers: Vec::new(),
            existing: false,
            socket: None,
            socket_group: None,
            http: None,
            profile: Profile::Lan,
            name: None,
            unlock_key: None,
        }
    }
}

/// What a caller does about a failed start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartFailure {
    /// Input or output failed, a port is in use.
    Internal,
    /// It will be refused again until something is changed.
    Refused,
    /// The swarm cannot be reached or has no leader: later may do.
    Unavailable,
    /// Data is damaged or missing.
    Damaged,
}

/// Why a node did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartError {
    /// The class of failure.
    pub failure: StartFailure,
    /// What was attempted.
    pub what: String,
    /// Why it failed.
    pub why: String,
    /// What to type next, or empty.
    pub hint: String,
}

impl StartError {
    fn new(failure: StartFailure, what: impl fmt::Display, why: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self { failure, what: what.to_string(), why: why.to_string(), hint: hint.to_string() }
    }

    fn refused(what: impl fmt::Display, why: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self::new(StartFailure::Refused, what, why, hint)
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.why)
    }
}

impl std::error::Error for StartError {}

/// A running node. The crate's own page shows how to embed one.
///
/// It ends the program around it, with the reason on standard error if there is no logger, where going on could lose or forge
/// what was acknowledged: when the disk fails a write, when a thread panics, and when the log holds what a newer version wrote.
#[derive(Debug)]
pub struct Node {
    shared: Arc<Shared>,
    supervisor: std::sync::Mutex<Option<Thread>>,
}

impl Node {
    /// Starts a node. When this returns a manager listens and has replayed its log; it may not have found a leader yet. A
    /// worker has its certificate; it may not be in touch with a manager yet.
    ///
    /// A directory whose keys are locked is refused, unless [`Config::unlock_key`] opens it. Where a person has to let the node
    /// in, this fails after half a minute; the next start goes on with the same request.
    pub fn start(config: Config) -> Result<Self, StartError> {
        Self::start_with(config, Options::default())
    }

    /// As [`Self::start`], for a node that runs tasks.
    pub fn start_with(config: Config, options: Options) -> Result<Self, StartError> {
        start::start(config, options, None)
    }

    /// As [`Self::start`], but a locked directory is waited for: its control socket answers that it is locked, and takes
    /// the unlock key. `while_waiting` is called with what is waited for as soon as that begins, or a wait for whoever lets the
    /// node in, and then every few seconds.
    pub fn start_unlocked_by_others(config: Config, while_waiting: &mut dyn FnMut(&str)) -> Result<Self, StartError> {
        Self::start_waiting(config, Options::default(), while_waiting)
    }

    /// [`Self::start_unlocked_by_others`] for a node that runs tasks.
    pub(crate) fn start_waiting(
        config: Config,
        options: Options,
        while_waiting: &mut dyn FnMut(&str),
    ) -> Result<Self, StartError> {
        start::start(config, options, Some(while_waiting))
    }

    /// This node's identity.
    pub fn node_id(&self) -> NodeId {
        self.shared.node_id
    }

    /// Its place in the Raft group; zero while it is a worker.
    pub fn raft_id(&self) -> RaftId {
        match self.shared.engine() {
            Engine::Manager(manager) => manager.raft_id,
            Engine::Worker(_) | Engine::Changing => RaftId(0),
        }
    }

    /// Where it listens for peers; port 0 while it is a worker, which listens nowhere.
    pub fn listen_addr(&self) -> SocketAddr {
        match self.shared.engine() {
            Engine::Manager(manager) => manager.listen,
            Engine::Worker(_) | Engine::Changing => (Ipv4Addr::UNSPECIFIED, 0).into(),
        }
    }

    /// Whether it is a worker now.
    pub fn is_worker(&self) -> bool {
        matches!(self.shared.engine(), Engine::Worker(_))
    }

    /// Where it serves HTTP, if it does.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.shared.http
    }

    /// Its control socket.
    pub fn socket(&self) -> &Path {
        &self.shared.socket
    }

    /// Counters, gauges and histograms.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// The state directory.
    pub fn data_dir(&self) -> &Path {
        &self.shared.data_dir
    }

    /// A caller of this node.
    pub fn client(&self) -> Result<Client, ClientError> {
        Client::local(&self.shared.socket, Duration::from_secs(5))
    }

    /// Blocks until the node has a reason to stop: it was asked to, it was removed from the swarm, or the others say that its data
    /// cannot be trusted. The threads have ended when this returns.
    pub fn wait(&self) -> Stopped {
        let reason = self.shared.stop.wait();
        if reason != Stopped::Asked {
            self.end(Duration::from_secs(2));
        }
        reason
    }

    /// Hands leadership over, stops the threads, and gives up after `deadline`: what was acknowledged is on disk whatever
    /// happens. Threads that were given up hold the directory for some seconds more, in which another start is refused.
    pub fn stop(&self, deadline: Duration) {
        let until = monotonic() + deadline;
        self.shared.ask_to_stop();
        match self.shared.engine() {
            Engine::Manager(manager) => manager.stop(deadline),
            Engine::Worker(worker) => worker.stop(deadline),
            Engine::Changing => {}
        }
        self.end(until.since(monotonic()));
        self.shared.stop.stop(Stopped::Asked);
    }

    /// Waits for the thread that follows the node's role.
    fn end(&self, deadline: Duration) {
        let supervisor = self.supervisor.lock().expect("no code panics while it holds this lock").take();
        if let Some(supervisor) = supervisor
            && !supervisor.join(deadline)
        {
            log::warn!("the node did not stop in time");
        }
    }

    /// Whether raft, log and apply have made progress since the last call, or had nothing to do.
    pub fn progress(&self) -> bool {
        match self.shared.engine() {
            Engine::Manager(manager) => manager.progress(),
            Engine::Worker(_) | Engine::Changing => true,
        }
    }

    /// Flips a bit of a config in memory behind the store's back, and looks through the memory now instead of within the
    /// hour. For tests of what happens then.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn rot(&self, config: &str) {
        if let Engine::Manager(manager) = self.shared.engine() {
            manager.rot(config);
        }
    }

    /// Looks through the memory now.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn scrub(&self) {
        if let Engine::Manager(manager) = self.shared.engine() {
            manager.scrub();
        }
    }

    /// Makes a config in this replica only, so that its state hash differs from the others'. For tests.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn diverge(&self, change: Change) {
        if let Engine::Manager(manager) = self.shared.engine() {
            manager.diverge(change);
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.shared.ask_to_stop();
        match self.shared.engine() {
            Engine::Manager(manager) => {
                manager.halt(Duration::from_secs(2), &Stopped::Asked);
                // The thread that follows the node's role holds the directory, and waits for a reason to let go of it.
                manager.stop.stop(Stopped::Asked);
            }
            Engine::Worker(worker) => worker.stop(Duration::from_secs(2)),
            Engine::Changing => {}
        }
        self.end(Duration::from_secs(2));
    }
}
