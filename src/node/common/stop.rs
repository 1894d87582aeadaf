//! Why and when a node stops by itself.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use skep_consensus::raft::Stop;

/// Why a node has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// A stop was requested.
    Asked,
    /// The node left the swarm or was removed from it. Its log was moved aside.
    Removed,
    /// The manager was demoted, and its log was moved aside. Only the manager role ends: the node continues as a
    /// worker.
    Demoted,
    /// A recovery or restore has superseded this manager's lineage, and the manager has had no leader for minutes.
    Outlived(String),
    /// The manager has lost acknowledged writes and must not take part in Raft again. It could not go on as a worker.
    Fenced(String),
    /// Another process runs as this node, from a copy of the same data directory. Or its founders have another swarm.
    Twice(String),
    /// This manager's state differs from that of a majority of the managers.
    Outvoted(String),
    /// The manager's in-memory state is corrupt. A node from the builder also reports any other failure in this way, which
    /// `Node::wait_for_end` calls `End::Failed`.
    Rotten(String),
}

impl From<Stop> for Stopped {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Removed => Self::Removed,
            Stop::Fenced(why) => Self::Fenced(why),
            Stop::Outvoted(why) => Self::Outvoted(why),
            Stop::Rotten(why) => Self::Rotten(why),
        }
    }
}

/// Holds the first reason to stop, and lets threads wait for it.
#[derive(Debug)]
pub struct StopCell<R> {
    reason: Mutex<Option<R>>,
    changed: Condvar,
    /// An operator asked this node to leave the Raft group.
    leaving: AtomicBool,
    /// The node stops for its founders' swarm. [`Stopped`] is released, and cannot gain a variant for that.
    gives_way: AtomicBool,
}

impl<R> Default for StopCell<R> {
    fn default() -> Self {
        Self {
            reason: Mutex::new(None),
            changed: Condvar::new(),
            leaving: AtomicBool::new(false),
            gives_way: AtomicBool::new(false),
        }
    }
}

impl<R: Clone + fmt::Debug> StopCell<R> {
    /// Sets the reason, unless one is already set.
    pub fn stop(&self, reason: R) {
        let mut slot = self.lock();
        if slot.is_none() {
            debug!("stopping: {reason:?}");
            *slot = Some(reason);
            self.changed.notify_all();
        }
    }

    pub fn is_stopped(&self) -> bool {
        self.lock().is_some()
    }

    pub fn reason(&self) -> Option<R> {
        self.lock().clone()
    }

    /// Blocks until a reason is set.
    pub fn wait(&self) -> R {
        let mut slot = self.lock();
        loop {
            if let Some(reason) = &*slot {
                return reason.clone();
            }
            slot = self.changed.wait(slot).expect("no code panics while it holds this lock");
        }
    }

    /// Blocks until a reason is set, or for `timeout`. Returns whether there is one.
    pub fn is_stopped_within(&self, timeout: Duration) -> bool {
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, |reason| reason.is_none());
        waited.expect("no code panics while it holds this lock").0.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, Option<R>> {
        self.reason.lock().expect("no code panics while it holds this lock")
    }
}

impl StopCell<Stopped> {
    /// Whether the manager stopped because it was removed or demoted.
    pub fn has_departed(&self) -> bool {
        matches!(*self.lock(), Some(Stopped::Removed | Stopped::Demoted))
    }

    /// Stops a box whose founders have another swarm, unless it has a reason already.
    pub fn give_way(&self, why: String) {
        let mut slot = self.lock();
        if slot.is_none() {
            self.gives_way.store(true, SeqCst);
            *slot = Some(Stopped::Twice(why));
            self.changed.notify_all();
        }
    }

    pub fn has_given_way(&self) -> bool {
        self.gives_way.load(SeqCst)
    }

    /// Set when an operator asks this node to leave the Raft group, and cleared if the request is refused.
    pub fn ask_to_leave(&self, asked: bool) {
        self.leaving.store(asked, SeqCst);
    }

    pub fn was_asked_to_leave(&self) -> bool {
        self.leaving.load(SeqCst)
    }
}
