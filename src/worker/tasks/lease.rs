//! Confirms that the assignments are current before a task starts.
//!
//! Assignments may have waited in a socket while the node was frozen, or come from a store that is behind. The swarm may have
//! declared the node down meanwhile, and run its tasks elsewhere. Each batch of starts therefore takes two round trips:
//!
//! 1. The leader grants a lease: the node is not down, and no leader declares it down for the length of a lease.
//! 2. The node's manager does a linearizable read, and marks the place in the stream up to which the node has all of it.
//!
//! The tasks that are still wanted at that mark start, if the lease has not ended. The node counts the lease from before its
//! request, on a clock that includes suspends, so the lease never ends later here than on the leader.

use std::time::Duration;

use skep_base::sys::time::Instant;
use skep_base::types::session::LEASE;

/// What to send. The number comes back with the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    /// Asks the leader for a lease.
    Grant(u64),
    /// Asks the manager for the mark. A stream that is opened after this request does as well.
    Confirm(u64),
}

#[derive(Debug)]
pub(super) struct Lease {
    phase: Phase,
    /// Counts attempts, so that the late answer to one is not taken for the answer to the next.
    attempt: u64,
    /// When this attempt began.
    began: Instant,
    /// The length of this attempt's lease. The leader may have granted it before a longer one was stated.
    length: Duration,
    /// The length that the present stream has stated.
    pub stated_length: Duration,
}

impl Default for Lease {
    fn default() -> Self {
        Self { phase: Phase::default(), attempt: 0, began: Instant::default(), length: LEASE, stated_length: LEASE }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Requested,
    Refused,
    Granted,
    Confirming,
    /// A new stream was opened after the grant, and its first set is not complete yet.
    Reopened,
    Confirmed,
}

impl Lease {
    /// The next request of a node that has tasks to start.
    pub fn take_request(&mut self, now: Instant) -> Option<LeaseRequest> {
        if now < self.next_request() {
            return None;
        }
        if self.phase == Phase::Granted && now < self.began + self.length {
            self.phase = Phase::Confirming;
            return Some(LeaseRequest::Confirm(self.attempt));
        }
        self.phase = Phase::Requested;
        self.attempt += 1;
        self.began = now;
        self.length = self.stated_length;
        Some(LeaseRequest::Grant(self.attempt))
    }

    /// When [`Self::take_request`] has something.
    pub fn next_request(&self) -> Instant {
        match self.phase {
            Phase::Idle | Phase::Granted => Instant::default(),
            Phase::Refused => self.began + RETRY,
            Phase::Requested | Phase::Confirming | Phase::Reopened | Phase::Confirmed => self.began + self.length,
        }
    }

    pub fn answered(&mut self, attempt: u64, is_granted: bool) {
        if (self.phase, self.attempt) == (Phase::Requested, attempt) {
            self.phase = if is_granted { Phase::Granted } else { Phase::Refused };
        }
    }

    pub fn confirmed(&mut self, attempt: u64) {
        if (self.phase, self.attempt) == (Phase::Confirming, attempt) {
            self.phase = Phase::Confirmed;
        }
    }

    /// A new stream begins. A manager opens it after a linearizable read.
    pub fn connected(&mut self) {
        self.stated_length = LEASE;
        self.phase = match self.phase {
            Phase::Idle | Phase::Requested | Phase::Refused => Phase::Idle,
            Phase::Granted | Phase::Confirming | Phase::Reopened | Phase::Confirmed => Phase::Reopened,
        };
    }

    /// The first set of a stream is complete.
    pub fn synced(&mut self) {
        if self.phase == Phase::Reopened {
            self.phase = Phase::Confirmed;
        }
    }

    /// When the lease of this attempt ends.
    pub fn end(&self) -> Instant {
        self.began + self.length
    }

    /// Whether tasks may start now. A confirmation is used once: it says nothing of the tasks that arrive later.
    pub fn take_confirmation(&mut self, now: Instant) -> bool {
        if self.phase != Phase::Confirmed {
            return false;
        }
        self.phase = Phase::Idle;
        now < self.began + self.length
    }
}

/// The pause after a refusal. A node that is down is refused until the leader has stored that it is back.
const RETRY: Duration = Duration::from_millis(250);
