//! The events and effects of the `Requests` state machine, and the trait through which it serves requests.

use bytes::Bytes;

use crate::net::handler::{Incoming, Reply, StreamId};
use skep_base::sys::metrics::Metrics;
use skep_base::sys::time::Instant;
use skep_base::types::access::Principal;
use skep_base::types::api::{Call, Forwarded};
use skep_base::types::error::Status;
use skep_base::types::{Change, NodeId, ObjectId, Outcome};
use skep_consensus::raft::Order;

/// Matches an effect with its result, and is never reused. Tokens stay below 2^62; higher values are reserved for the
/// leader's controllers and the node itself.
pub type Token = u64;

/// Interprets requests against the current state of the store.
pub trait Responder: Send {
    /// The state of a stream between two parts.
    type Stream: Send;
    /// A batch of store changes, shared by all streams.
    type News;

    /// Decides what to do with `request`. `attempt` counts the rebuilds of one write after conflicts; `confirmed`: a
    /// ReadIndex round that began after the request arrived has been applied here.
    fn decide(&mut self, request: &Incoming, attempt: u32, confirmed: bool) -> Step<Self::Stream>;

    /// As [`Self::decide`], with the request's principal. The state machine calls only this.
    #[allow(private_interfaces, reason = "only this crate calls or overrides it")]
    fn decide_for(&mut self, request: &Incoming, _by: Principal, attempt: u32, confirmed: bool) -> Step<Self::Stream> {
        self.decide(request, attempt, confirmed)
    }

    /// Whether [`Self::decide`] would take milliseconds. Only a few such requests are served in each iteration of the
    /// socket loop.
    fn takes_long(&self, request: &Incoming, confirmed: bool) -> bool {
        let _ = (request, confirmed);
        false
    }

    /// Handles the committed outcome of the change that this attempt proposed. `object` is the object that the change
    /// writes, or `None` if it writes several.
    fn ended(
        &mut self,
        request: &Incoming,
        attempt: u32,
        object: Option<ObjectId>,
        outcome: &Outcome,
    ) -> Step<Self::Stream>;

    /// The next part of a stream, of at most `room` bytes.
    fn pull(&mut self, now: Instant, stream: &mut Self::Stream, room: usize) -> Pull;

    /// Returns the store's changes since the last batch. With `may_wait`, returns `None` while the changes are few and
    /// the store has room to keep them.
    fn news(&mut self, may_wait: bool) -> Option<Self::News>;

    /// Whether these changes may give the stream something to send. Called with every batch for every stream except
    /// sessions.
    fn has_news(&self, news: &Self::News, stream: &mut Self::Stream) -> bool;

    /// Whether the stream has buffered the changes that it needs, so that a later pull loses nothing.
    fn can_wait(&self, stream: &Self::Stream) -> bool;

    /// Whether the stream follows the store's changes. It is then no session, whichever call has opened it.
    fn is_watch(&self, stream: &Self::Stream) -> bool {
        let _ = stream;
        false
    }

    /// Whether the stream pins memory, such as an old state of the store, until it advances.
    fn holds(&self, stream: &Self::Stream) -> bool;

    /// Whether any leader would currently return this `Unavailable`, because the cause lies outside the managers. Such
    /// a status is returned to the caller instead of being retried.
    fn is_word_of_every_leader(&self, status: &Status) -> bool {
        let _ = status;
        false
    }
}

/// What a [`Responder`] decided to do with a request.
#[derive(Debug)]
pub enum Step<W> {
    /// Send this answer.
    Answer(Bytes),
    /// Refuse at once: the request is invalid in any state, or the log has decided its outcome.
    Refuse(Status),
    /// Refuse because of the store's state, but only after a ReadIndex round that began after the request arrived.
    RefuseIfConfirmed(Status),
    /// A linearizable read: decide again after a ReadIndex round.
    Barrier,
    /// Propose this change.
    Propose(Change),
    /// Build the change again, as the next attempt.
    Rebuild,
    /// Pass this administrative request to Raft.
    Raft(Order),
    /// Open a stream of answers, which is pulled as the receiver's credit allows.
    Stream(W),
    /// The node's handler answers this call, and the `Requests` state machine stops tracking it.
    Elsewhere,
}

/// The next part of a stream.
#[derive(Debug)]
pub enum Pull {
    /// The encoded part.
    Part(Bytes),
    /// The next part is larger than the available credit.
    Full,
    /// The search for matching objects used up its time slice without a result. Pull again in the socket loop's next
    /// iteration.
    Searching,
    /// There is nothing to send until the store changes, or until the given time.
    Idle(Option<Instant>),
    /// Everything has been sent.
    Done,
    /// The stream ends with this error.
    End(Status),
}

/// An input of the `Requests` state machine.
#[derive(Debug)]
pub enum Event {
    /// A request arrived, and its caller is authorized to make it.
    Request(Incoming),
    /// The caller cancelled the request, or disconnected.
    Cancelled(StreamId),
    /// The receiver of a stream granted credit. Holds the new total in bytes.
    Credit(StreamId, u32),
    /// A call made with [`Effect::Forward`] or [`Effect::BackDial`] ended.
    Replied {
        /// The token of the call.
        token: Token,
        /// The result of the call.
        reply: Reply,
    },
    /// A proposal ended.
    Outcome {
        /// The token of the proposal.
        token: Token,
        /// The result of the proposal.
        result: ProposalResult,
    },
    /// A ReadIndex round completed: the store holds everything that was committed when the round began.
    ReadReady {
        /// The token of the round.
        token: Token,
    },
    /// A ReadIndex round failed, because the leader changed or the round timed out.
    ReadFailed {
        /// The token of the round.
        token: Token,
    },
    /// Raft executed or refused an administrative request. After `Unavailable` the request had no effect; after
    /// `Unknown` it may have had one.
    RaftResult {
        /// The token from [`Effect::Raft`].
        token: Token,
        /// The answer's envelope, or the reason for the refusal.
        result: Result<Bytes, Status>,
    },
    /// This manager's view of the leadership changed.
    Leadership(Leadership),
    /// The store has changed.
    StoreMoved,
    /// This many changes were applied here while the leader is another manager on the same host.
    WrittenNearby(usize),
    /// All input of this iteration of the socket loop has been delivered, or [`super::Requests::next_deadline`] has
    /// passed.
    TurnEnded,
}

/// This manager's view of the leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// This manager leads and has applied its own term's first entry.
    pub serving: bool,
    /// The status with which to refuse callers at once. Set while no leader is known and no majority is reachable.
    pub no_majority: Option<Status>,
}

/// How a proposal ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalResult {
    /// The entry was committed and applied, with this outcome.
    Applied(Outcome),
    /// The proposal never entered the log.
    NotProposed(NotProposed),
    /// Raft rejected the proposal; nothing entered the log.
    Refused(Status),
    /// Another entry was committed at the same index, so the proposal was not applied.
    Lost,
    /// Leadership was lost while the entry was in the log. It may still be committed.
    Uncertain,
}

/// Why a proposal never entered the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotProposed {
    /// This manager does not lead.
    NotLeader,
    /// Too many proposals are in flight.
    Overloaded,
}

/// An output of the `Requests` state machine. Its `Debug` form shows only the lengths of bodies and commands, which may
/// be secret.
#[derive(Clone)]
pub enum Effect {
    /// Send a single answer, or the last part of a stream.
    Answer {
        /// The stream of the request.
        stream: StreamId,
        /// The encoded answer.
        body: Bytes,
    },
    /// Send parts of a stream, each in a frame of its own.
    Parts {
        /// The stream of the request.
        stream: StreamId,
        /// The parts, in order. Never empty.
        bodies: Vec<Bytes>,
    },
    /// Refuse a request, or end a stream.
    Refuse {
        /// The stream of the request.
        stream: StreamId,
        /// The reason for the refusal.
        status: Status,
    },
    /// Propose an entry; ends in [`Event::Outcome`].
    Propose {
        /// Comes back with the outcome.
        token: Token,
        /// The envelope of [`skep_base::types::log::Command::Change`].
        command: Bytes,
    },
    /// Begin a ReadIndex round now; ends in [`Event::ReadReady`] or [`Event::ReadFailed`].
    Read {
        /// Comes back with the result.
        token: Token,
    },
    /// Pass an administrative request to Raft; ends in [`Event::RaftResult`].
    Raft {
        /// Comes back with the result.
        token: Token,
        /// The request, such as a join or a leadership transfer.
        order: Order,
    },
    /// Forward a call to the leader; ends in [`Event::Replied`].
    Forward {
        /// Comes back with the reply.
        token: Token,
        /// The leader.
        to: NodeId,
        /// The kind of call.
        call: Call,
        /// The time left until the request's deadline, in milliseconds.
        deadline_ms: u32,
        /// The original caller.
        forwarded: Forwarded,
        /// The call's envelope.
        body: Bytes,
    },
    /// Cancel an earlier call whose reply is no longer needed.
    Abandon {
        /// The token of the call.
        token: Token,
    },
    /// Call [`Call::Health`] at a joiner's address; ends in [`Event::Replied`]. This check precedes the join, because
    /// an unreachable manager would cost the swarm a vote.
    BackDial {
        /// Comes back with the reply.
        token: Token,
        /// The joiner, whose certificate the other side must present.
        node: NodeId,
        /// The joiner's advertised `host:port`.
        addr: String,
    },
    /// Pass the request to the node's handler, which answers it.
    Elsewhere(Incoming),
}

impl std::fmt::Debug for Effect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Answer { stream, body } => {
                f.debug_struct("Answer").field("stream", stream).field("body_bytes", &body.len()).finish()
            }
            Self::Parts { stream, bodies } => {
                f.debug_struct("Parts").field("stream", stream).field("count", &bodies.len()).finish()
            }
            Self::Refuse { stream, status } => {
                f.debug_struct("Refuse").field("stream", stream).field("status", status).finish()
            }
            Self::Propose { token, command } => {
                f.debug_struct("Propose").field("token", token).field("command_bytes", &command.len()).finish()
            }
            Self::Read { token } => f.debug_struct("Read").field("token", token).finish(),
            Self::Raft { token, order } => f.debug_struct("Raft").field("token", token).field("order", order).finish(),
            Self::Forward { token, to, call, deadline_ms, forwarded, body } => f
                .debug_struct("Forward")
                .field("token", token)
                .field("to", to)
                .field("call", call)
                .field("deadline_ms", deadline_ms)
                .field("forwarded", forwarded)
                .field("body_bytes", &body.len())
                .finish(),
            Self::Abandon { token } => f.debug_struct("Abandon").field("token", token).finish(),
            Self::BackDial { token, node, addr } => {
                f.debug_struct("BackDial").field("token", token).field("node", node).field("addr", addr).finish()
            }
            Self::Elsewhere(incoming) => f.debug_tuple("Elsewhere").field(incoming).finish(),
        }
    }
}

/// Upper limits on open requests and streams.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Requests that wait for a leader.
    pub held: usize,
    /// Total body bytes of the requests that wait for a leader.
    pub held_bytes: usize,
    /// Total body bytes of the requests that wait for another update of the same object.
    pub queued_bytes: usize,
    /// All open requests.
    pub requests: usize,
    /// Open requests from callers without a valid certificate. The limit keeps them from crowding out members, here or
    /// at the leader.
    pub strangers: usize,
    /// Open streams, not counting node sessions.
    pub streams: usize,
    /// Open session streams of nodes. A node that runs tasks has two: its session and its assignments.
    pub sessions: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            held: 4096,
            held_bytes: 64 << 20,
            queued_bytes: 64 << 20,
            requests: 32_768,
            strangers: 1024,
            streams: 1024,
            sessions: 32_768,
        }
    }
}

/// Counts of the open requests and streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Load {
    /// Requests that wait for a leader.
    pub held: usize,
    /// Unanswered requests, including the held ones.
    pub requests: usize,
    /// Open streams.
    pub streams: usize,
}

impl Load {
    /// Sets the gauges `skep_requests_held`, `skep_requests` and `skep_streams`.
    pub fn show(self, metrics: &Metrics) {
        for (name, value) in
            [("skep_requests_held", self.held), ("skep_requests", self.requests), ("skep_streams", self.streams)]
        {
            metrics.gauge(name).set(value as u64);
        }
    }
}
