//! A running manager: its threads, and the order in which they stop.
//!
//! | module | job |
//! |---|---|
//! | `assemble` | creates the queues and starts the threads |
//! | `handler` | handles what arrives on the `net` thread |
//! | `greeting` | checks a peer's hello |
//! | `router`, `workloads` | route requests to `control`, `ca` and `dispatcher` |
//! | `users` | says whether a user's key works here |
//! | `own_view` | judges the swarm, by the node's own tasks while nothing can be stored |
//! | `queries` | answers reads of services and tasks, off the `net` thread |
//! | `monitor` | computes the metrics of services and tasks, off the `net` thread |
//! | `streams` | exec, forwarded ports, usage and blobs, on threads of their own |
//! | `event_sink` | passes events from raft, log and apply to the other threads |
//! | `elections` | tells the history who leads |
//! | `leader`, `controllers` | run the leader's loops for one term |
//! | `snapshots`, `pace` | write, send and fetch snapshots, at a limited rate |
//! | `key_manager` | rotates the data key and follows autolock |
//! | `local_swarm` | gives the manager's own agent access to the swarm |
//! | `addresses` | notices members whose address has changed |
//! | `stale_lineage` | notices that a recovery or restore has ended this manager's history |
//! | `space` | monitors free disk space and the log's files |

mod addresses;
mod admission;
pub mod assemble;
mod controllers;
mod elections;
mod event_sink;
pub mod greeting;
mod handler;
mod key_manager;
mod leader;
mod local_swarm;
mod monitor;
mod observer;
mod own_view;
mod pace;
mod prober;
mod queries;
mod router;
mod snapshots;
mod space;
mod stale_lineage;
mod streams;
mod users;
mod window;
mod workloads;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use self::event_sink::{Completion, LocalRequest};
use crate::common::stop::{StopCell, Stopped};
use skep_base::sys::metrics::{Counter, Gauge};
use skep_base::sys::queue::{Receiver, Sender, bounded};
use skep_base::sys::thread::Thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::Call;
#[cfg(debug_assertions)]
use skep_base::types::{Change, Kind, Object};
use skep_base::types::{MemberRole, RaftId, Status};
use skep_consensus::raft::run::Handle;
use skep_consensus::raft::{Event, Timing};
use skep_consensus::store::Store;
#[cfg(debug_assertions)]
use skep_consensus::store::scrub::Pass;
use skep_consensus::store::scrub::Scrub;
use skep_consensus::wal;
use skep_transport::net::NetHandle;

/// The manager role of a node. It exists while the node takes part in the Raft group.
#[derive(Debug)]
pub struct Manager {
    pub raft_id: RaftId,
    pub listen: SocketAddr,
    pub timing: Timing,
    pub stop: Arc<StopCell<Stopped>>,
    pub raft: Handle,
    pub net: NetHandle<Completion>,
    pub pulse: wal::run::Progress,
    pub applied: Counter,
    pub apply_queue: Gauge,
    pub seen: (AtomicU64, AtomicU64),
    pub running: Mutex<Option<Running>>,
    pub store: Arc<Store>,
}

/// The threads, in the order in which they are stopped.
#[derive(Debug)]
pub struct Running {
    pub threads: Vec<Thread>,
    /// Dropping this stops the scrub thread.
    pub scrub: Scrub,
    /// Dropping this stops the `space` thread.
    pub space: Sender<()>,
    /// Dropping this lets the key manager's thread stop.
    pub key_manager: Sender<key_manager::Order>,
    /// Dropping this stops the agent thread.
    pub agent: Sender<()>,
}

/// The log counts as stuck when a write stays unsynced this long.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a leader that stops waits for another to take over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(1500);

impl Manager {
    /// Hands over leadership and stops the threads. Gives up after `deadline`, which is safe because acknowledged
    /// writes are already on disk.
    pub fn stop(&self, deadline: Duration) {
        let until = monotonic() + deadline;
        if self.raft.report().serving && self.raft.report().members.len() > 1 {
            self.raft.link(Event::Stopping);
            let hand_over_until = until.min(monotonic() + HAND_OVER_TIMEOUT);
            // Keep running until a successor is elected: it may need this manager's vote.
            loop {
                let report = self.raft.report();
                let successor = report.members.iter().find(|member| Some(member.raft_id) == report.leader);
                if let Some(successor) = successor.filter(|successor| successor.raft_id != report.raft_id) {
                    info!("handed over: manager {} leads in term {}", successor.node_id, report.term);
                    break;
                }
                let voters = || report.members.iter().filter(|member| member.role == MemberRole::Voter);
                let there = voters().filter(|member| report.reachable.contains(&member.node_id)).count();
                if there <= voters().count() / 2 {
                    info!("not handing over leadership: too few managers are reachable to elect another leader");
                    break;
                }
                if monotonic() >= hand_over_until {
                    warn!("no other manager took over within {} ms: stopping anyway", HAND_OVER_TIMEOUT.as_millis());
                    break;
                }
                std::thread::sleep(Duration::from_millis(self.timing.tick_ms / 10));
            }
        }
        self.halt(until.since(monotonic()), &Stopped::Asked);
        self.stop.stop(Stopped::Asked);
    }

    /// Stops the threads, in the order in which they feed each other.
    pub fn halt(&self, deadline: Duration, reason: &Stopped) {
        // Hold the lock throughout, so that concurrent callers wait until the manager has stopped.
        let mut running = self.running.lock().expect("no code panics while it holds this lock");
        let Some(running) = running.take() else { return };
        let until = monotonic() + deadline;
        if *reason != Stopped::Asked {
            // A manager that must no longer take part sends no further Raft messages.
            self.raft.stop();
        }
        // A full queue means that the net thread is stuck. The join below then times out.
        let _ = self.net.send(Completion::Shutdown);
        drop((running.scrub, running.agent));
        let mut threads = running.threads.into_iter();
        if let Some(net) = threads.next() {
            net.join(until.since(monotonic()));
        }
        self.raft.stop();
        self.pulse.give_up();
        drop((running.space, running.key_manager));
        for thread in threads {
            let name = thread.name().to_owned();
            if !thread.join(until.since(monotonic())) {
                warn!("thread {name} did not stop in time");
            }
        }
        // Ends the `peers` thread, even if this manager never became the active role.
        self.stop.stop(reason.clone());
    }

    /// Hands a request to this manager's services, with the identity of the node. Returns `None` if their queue is full.
    pub fn ask(&self, call: Call, body: Bytes, deadline: Instant) -> Option<Receiver<Result<Bytes, Status>>> {
        let (reply, replies) = bounded(1, Gauge::default());
        self.net.send(Completion::Ask(LocalRequest { call, body, deadline, expired: false, reply })).ok()?;
        Some(replies)
    }

    /// Whether raft, log and apply have made progress since the last call, or had nothing to do.
    pub fn progress(&self) -> bool {
        let turns = self.raft.turns();
        let applied = self.applied.get();
        let raft = self.seen.0.swap(turns, Relaxed) != turns;
        let apply = self.seen.1.swap(applied, Relaxed) != applied || self.apply_queue.get() == 0;
        let log = self.pulse.oldest_unsynced().is_none_or(|since| monotonic().since(since) < SYNC_TIMEOUT);
        // A stopping manager counts as making progress: its raft thread has ended, and it may be waiting for the disk.
        self.stop.is_stopped() || raft && apply && log
    }

    /// For tests: corrupts one bit of a config in memory, and starts a scrub at once instead of within the hour.
    #[cfg(debug_assertions)]
    pub fn rot(&self, config: &str) {
        self.store.write(|state| {
            let id = state.by_name(Kind::Config, config).expect("the test has made it").object.id();
            let rotted = state.rot(Kind::Config, id, |object| match object {
                Object::Config(config) => config.spec.data[0] ^= 1,
                _ => unreachable!("it is a config"),
            });
            assert!(rotted);
            ((), None)
        });
        self.scrub();
    }

    /// Starts a scrub of the in-memory state now.
    #[cfg(debug_assertions)]
    pub fn scrub(&self) {
        if let Some(running) = &*self.running.lock().expect("no code panics while it holds this lock") {
            // A full queue means that a pass is already pending.
            let _ = running.scrub.try_send(Pass);
        }
    }

    /// For tests: applies `change` to this replica only, so that its state hash diverges.
    #[cfg(debug_assertions)]
    pub fn diverge(&self, change: Change) {
        self.store.write(|state| {
            let term = state.applied().term;
            state.apply_change(change, term)
        });
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.halt(Duration::from_secs(2), &Stopped::Asked);
    }
}
