//! The leader's background loops, which watch the store and correct what differs from the desired state.
//!
//! A [`LeaderLoop`] here is one such loop, not the Swarm object. It is a machine: it reads the state, returns [`Effect`]s,
//! and learns their results from [`Event::Outcome`]. Services live for one term. Each leader starts new ones, which
//! find all unfinished work in the store. [`Machine`] runs the services of one term. It gives each the events that
//! concern it, keeps their requests separate, and limits the number of requests.
//!
//! # Guarantees to a service
//!
//! - The first event is an [`Event::Look`] at a state that holds everything committed in earlier terms.
//! - Another look follows shortly after a change to the members or to an object of a kind that the service
//!   [`concerns`](LeaderLoop::concerns). Many changes can share one look. A look also comes at [`LeaderLoop::next_deadline`].
//! - Every effect has exactly one outcome, unless the term ends first. No event follows the end of the term.
//! - Changes carry the term. One that is applied under a later leader is refused with [`Refusal::TermChanged`], so a
//!   deposed leader's service writes nothing.
//!
//! # Duties of a service
//!
//! - The same state must lead to the same changes with the same ids. The ids are mixed with a secret of the term before
//!   they are proposed, so that no client can use them up.
//! - It must not repeat a request that is in flight.
//! - It must pause before it retries a declined request.
//!
//! Not here: the thread, its queues and the clock (`node::manager::leader`), and the services themselves.

mod machine;

pub use machine::{Changes, MAX_UNDER_WAY, Machine, Request, View, Work};

use skep_base::types::{Change, Kind, NodeId, Refusal, Revision, Status};
use skep_consensus::store::State;

/// One thing that a leader sees to. A function of its events: no clock, no I/O, no randomness.
pub trait LeaderLoop: Send {
    /// For logs.
    fn name(&self) -> &'static str;

    /// Whether a change to an object of this kind is a reason to look.
    fn concerns(&self, kind: Kind) -> bool {
        matches!(kind, Kind::Node | Kind::Cluster)
    }

    /// Takes one event and says what must be done, in order. `now_ms`: the wall clock, which may be set back or forward;
    /// when it is, the service hears [`LeaderLoop::clock_stepped`] and looks again.
    fn step(&mut self, now_ms: u64, event: Event<'_>) -> Vec<Effect>;

    /// The wall clock was stepped by so much, forward if positive. The service moves the times that it keeps by as much, so that
    /// its waits keep their length.
    fn clock_stepped(&mut self, _by_ms: i64) {}

    /// What cannot be done now and why, in words for whoever asks this leader how it is.
    fn notices(&self, _state: &State) -> Vec<String> {
        Vec::new()
    }

    /// When to look again though nothing changes, by the clock of [`LeaderLoop::step`]; `None`: not before something does.
    fn next_deadline(&self) -> Option<u64>;
}

/// What happened.
#[derive(Debug)]
pub enum Event<'a> {
    /// The term has begun, something changed, or the time has come.
    Look {
        /// Everything, as it is now.
        state: &'a State,
        /// The leader.
        here: NodeId,
        /// Nodes that the leader has a live connection to, itself included.
        reachable: &'a [NodeId],
    },
    /// An effect ended.
    Outcome {
        /// The effect's.
        token: u64,
        /// How.
        result: Ended,
    },
}

/// Something to do. `token` is the service's own, for the outcome.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Write this. Its `term` is filled in.
    Propose {
        /// Names it in the outcome.
        token: u64,
        /// What.
        change: Change,
    },
    /// Take a node out of the Raft group, unless those left would have no reachable majority.
    RemoveMember {
        /// Names it in the outcome.
        token: u64,
        /// Whom. Never the leader itself.
        node_id: NodeId,
    },
    /// Hand leadership over; when that succeeds the term ends.
    Transfer {
        /// Names it in the outcome.
        token: u64,
        /// To whom.
        to: NodeId,
    },
}

impl Effect {
    /// The service's name for it.
    pub const fn token(&self) -> u64 {
        match self {
            Self::Propose { token, .. } | Self::RemoveMember { token, .. } | Self::Transfer { token, .. } => *token,
        }
    }
}

/// How an effect ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The change is committed.
    Committed(Revision),
    /// The change was judged and refused.
    Refused(Refusal),
    /// The order was carried out.
    Done,
    /// Nothing was done, because of this.
    Declined(Status),
    /// It may have been done, or still be: look.
    Uncertain,
}
