//! The life of a request, from its arrival to its one answer.
//!
//! The [`Requests`] state machine sits between the socket loop, which delivers complete requests, and a [`Responder`],
//! which answers them from the store. The machine serves a request locally or forwards it to the leader, and holds it
//! while there is no leader. It proposes changes, retries idempotent requests after a leader change, and ends every
//! request by its deadline. It reads no clock and does no I/O: [`Event`]s in, [`Effect`]s out.
//!
//! What a caller may rely on:
//!
//! * Every request is answered exactly once, unless its caller cancelled it first.
//! * Once a change may have been proposed anywhere, its caller gets a definite outcome or `Unknown`. Before that, the
//!   caller never gets `Unknown`.
//! * A linearizable read, or a refusal based on the store, is sent only after a ReadIndex round that began after the
//!   request arrived. Requests of one iteration of the socket loop share a round; later requests use a later round.
//! * A forwarded call is never forwarded again.
//! * Callers' updates of one object are proposed one at a time, in order of arrival. An update that names no version is
//!   therefore not refused because of concurrent callers.
//! * Lists take milliseconds, so at most two are served in each iteration of the socket loop.
//! * Under heavy write load, connections that only read are delayed by up to 50 ms before their ReadIndex round.
//! * A stream never exceeds its receiver's credit. It keeps only its position in the store's buffer of events and a
//!   bounded buffer. When 100 or more streams have changes to send, they may wait 30 to 60 ms to batch further changes.
//!
//! Not here: what a request means ([`Responder`]), who may make it (`transport::access`), bytes on sockets.
//!
//! | file | job |
//! |---|---|
//! | `interface` | events, effects and the [`Responder`] trait |
//! | `pass` | routes a request and starts its next step |
//! | `held` | requests that wait for a leader |
//! | `replies` | results from the leader, a joiner and Raft |
//! | `object_queue` | serializes the updates of each object |
//! | `read_throttle` | delays reads under write load |
//! | `end` | answers, refusals and timeouts |
//! | `streams` | streamed answers |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::handler::{Incoming, Reply, StreamId};
use super::routes::{self, Served};
use skep_base::codec::envelope;
use skep_base::sys::time::Instant;
use skep_base::types::access::Principal;
use skep_base::types::api::{Call, Forwarded, LeaveRequest, WriteRequest};
use skep_base::types::error::{Code, Status};
use skep_base::types::limits::MAX_CHANGE_BYTES;
use skep_base::types::log::Command;
use skep_base::types::{Change, NodeId, ObjectId, Operation};

mod commands;
mod end;
mod held;
mod interface;
mod object_queue;
mod pass;
mod read_throttle;
mod replies;
mod streams;
#[cfg(test)]
mod tests;

use commands::Commands;
pub use end::{is_unreachable_joiner, may_overtake_refusal};
use end::{overloaded, unreachable_joiner};
pub use interface::{
    Effect, Event, Leadership, Limits, Load, NotProposed, ProposalResult, Pull, Responder, Step, Token,
};
use read_throttle::ReadThrottle;
use streams::Streams;

pub use skep_consensus::raft::Order;

/// How many times a write is rebuilt after conflicts before it fails with `Aborted`.
pub const MAX_REBUILDS: u32 = 8;
/// The delay before a request is retried, so that the cause of the failure can clear.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The leader times out a forwarded request up to this long before its deadline, so that the reply arrives in time.
pub(super) const REPLY_MARGIN: Duration = Duration::from_millis(100);
/// How long a joiner may take to answer on the address it gave.
const BACK_DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The most slow requests served in one iteration of the socket loop.
const LONG_PER_TURN: usize = 2;

/// A request's sequence number, in order of arrival.
type Key = u64;

#[derive(Debug)]
struct Pending {
    incoming: Incoming,
    by: Principal,
    phase: Phase,
    /// How many times the write's change was rebuilt after a conflict.
    attempt: u32,
    /// A ReadIndex round that began after the request arrived has been applied.
    confirmed: bool,
    /// An earlier attempt to serve or forward the request may have taken effect.
    in_doubt: bool,
}

#[derive(Debug)]
enum Phase {
    /// Being processed in the current step.
    Deciding,
    /// Waits in the queue of slow requests.
    Long,
    /// Waits for a leader, and at least until the given time.
    Held(Instant),
    /// Waits for the ReadIndex round that starts at the end of this iteration of the socket loop, or of a later one if
    /// reads are throttled.
    Gathered,
    /// Waits for its ReadIndex round to complete.
    Reading(#[cfg_attr(not(debug_assertions), allow(dead_code, reason = "for the invariants of debug builds"))] Token),
    /// Waits for the outcome of its proposal.
    Proposed {
        token: Token,
        /// The object whose update lock this request holds.
        lock: Option<ObjectId>,
        /// The object that the change writes, if there is exactly one.
        object: Option<ObjectId>,
    },
    /// Waits for the update lock of this object.
    Queued(ObjectId),
    /// Waits until the given time for the joiner to answer the health check.
    Dialling(Token, Order, Instant),
    /// Waits for Raft to execute an [`Order`].
    Ordered(Token),
    /// Waits for the leader's answer.
    Forwarded(Token, NodeId),
}

/// The state machine that tracks each request from its arrival to its answer.
#[derive(Debug)]
pub struct Requests<S: Responder> {
    service: S,
    node_id: NodeId,
    limits: Limits,
    leadership: Leadership,
    requests: FxHashMap<Key, Pending>,
    by_stream: FxHashMap<StreamId, Key>,
    /// The request behind each outstanding token. ReadIndex tokens are in `rounds` instead.
    tokens: FxHashMap<Token, Key>,
    /// Request deadlines, retry times and dial timeouts.
    timers: BTreeSet<(Instant, Key)>,
    /// The requests that wait for a leader, in order of arrival.
    held: BTreeSet<Key>,
    held_bytes: usize,
    /// The number of open requests from callers without a valid certificate.
    strangers: usize,
    gathered: Vec<Key>,
    read_throttle: ReadThrottle,
    /// The queue of slow requests. May contain keys of finished requests.
    long: VecDeque<Key>,
    rounds: BTreeMap<Token, Vec<Key>>,
    /// The update locks: each object with an update in flight, and the requests that wait for it.
    locks: BTreeMap<ObjectId, BTreeSet<Key>>,
    queued_bytes: usize,
    streams: Streams<S::Stream>,
    next_key: Key,
    next_token: Token,
    commands: Commands,
}

impl<S: Responder> Requests<S> {
    /// A machine for the manager `node_id`.
    pub fn new(node_id: NodeId, service: S, limits: Limits) -> Self {
        Self {
            service,
            node_id,
            limits,
            leadership: Leadership::default(),
            requests: FxHashMap::default(),
            by_stream: FxHashMap::default(),
            tokens: FxHashMap::default(),
            timers: BTreeSet::new(),
            held: BTreeSet::new(),
            held_bytes: 0,
            strangers: 0,
            gathered: Vec::new(),
            read_throttle: ReadThrottle::default(),
            long: VecDeque::new(),
            rounds: BTreeMap::new(),
            locks: BTreeMap::new(),
            queued_bytes: 0,
            streams: Streams::default(),
            next_key: 0,
            next_token: 1,
            commands: Commands::default(),
        }
    }

    /// Returns the [`Responder`] for modification.
    pub const fn service_mut(&mut self) -> &mut S {
        &mut self.service
    }

    /// Returns the [`Responder`].
    pub const fn service(&self) -> &S {
        &self.service
    }

    /// Counts the open requests and streams, for the metrics.
    pub fn load(&self) -> Load {
        Load { held: self.held.len(), requests: self.requests.len(), streams: self.streams.len() }
    }

    /// The number of open requests and streams.
    pub fn len(&self) -> usize {
        self.requests.len() + self.streams.len()
    }

    /// Whether any request or stream needs [`Event::StoreMoved`]. Node sessions do not: they poll the store on a timer.
    pub fn wants_news(&self) -> bool {
        self.len() > self.streams.sessions()
    }

    /// The request that waits for this token.
    pub fn origin(&self, token: Token) -> Option<StreamId> {
        Some(self.requests.get(self.tokens.get(&token)?)?.incoming.stream)
    }

    /// Marks a session as having output, so that the output is sent at the end of this iteration of the socket loop.
    pub fn wake(&mut self, stream: StreamId) {
        self.streams.wake(stream);
    }

    /// Whether no request or stream is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The latest time at which to send [`Event::TurnEnded`], even without other events.
    pub fn next_deadline(&self) -> Option<Instant> {
        if !self.gathered.is_empty() || !self.long.is_empty() {
            // Ask to run again at once. Work was queued after `TurnEnded` (by a Raft result, say), or exceeded the
            // quota of one iteration.
            return Some(Instant::default());
        }
        let timer = self.timers.first().map(|(at, _)| *at);
        [timer, self.read_throttle.deadline(), self.streams.next_deadline()].into_iter().flatten().min()
    }

    /// Handles one event and appends its effects, in order.
    pub fn step(&mut self, now: Instant, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Request(incoming) => self.on_request(now, Principal::from(&incoming.caller), incoming, effects),
            Event::Cancelled(stream) => self.on_cancelled(now, stream, effects),
            Event::Credit(stream, available) => self.streams.credit(stream, available),
            Event::Replied { token, reply } => self.on_replied(now, token, reply, effects),
            Event::Outcome { token, result } => self.on_outcome(now, token, result, effects),
            Event::ReadReady { token } => self.on_round(now, token, true, effects),
            Event::ReadFailed { token } => self.on_round(now, token, false, effects),
            Event::RaftResult { token, result } => self.on_raft_result(now, token, result, effects),
            Event::Leadership(leadership) => self.on_leadership(now, leadership, effects),
            Event::StoreMoved => self.streams.store_moved(),
            Event::WrittenNearby(changes) => self.read_throttle.written_nearby(now, changes),
            Event::TurnEnded => self.on_turn_ended(now, effects),
        }
        #[cfg(debug_assertions)]
        self.check_invariants();
    }

    /// Handles [`Event::Request`] for a principal that [`Incoming::caller`] cannot express.
    pub fn request_by(&mut self, now: Instant, incoming: Incoming, by: Principal, effects: &mut Vec<Effect>) {
        self.on_request(now, by, incoming, effects);
        #[cfg(debug_assertions)]
        self.check_invariants();
    }

    fn on_turn_ended(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        while let Some(&(at, key)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, key));
            self.on_timer(now, key, effects);
        }
        if !self.held.is_empty() {
            self.release(now, false, effects);
        }
        self.decide_long_ones(now, effects);
        let mut gathered = std::mem::take(&mut self.gathered);
        self.read_throttle.release(now, &mut gathered);
        gathered.retain(|key| self.requests.contains_key(key));
        if !gathered.is_empty() {
            let token = self.next_token;
            self.next_token += 1;
            for key in &gathered {
                if let Some(pending) = self.requests.get_mut(key) {
                    pending.phase = Phase::Reading(token);
                }
            }
            self.rounds.insert(token, gathered);
            effects.push(Effect::Read { token });
        }
        self.streams.pull(now, &mut self.service, effects);
    }

    /// Serves at most [`LONG_PER_TURN`] slow requests, because they block all others.
    fn decide_long_ones(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for _ in 0..LONG_PER_TURN {
            while let Some(key) = self.long.pop_front() {
                if matches!(self.requests.get(&key), Some(Pending { phase: Phase::Long, .. })) {
                    self.decide_now(now, key, effects);
                    break;
                }
            }
        }
    }

    fn token(&mut self, key: Key) -> Token {
        let token = self.next_token;
        self.next_token += 1;
        self.tokens.insert(token, key);
        token
    }

    #[cfg(debug_assertions)]
    fn check_invariants(&self) {
        assert_eq!(self.by_stream.len(), self.requests.len());
        for (stream, key) in &self.by_stream {
            assert_eq!(self.requests[key].incoming.stream, *stream);
            assert!(!self.streams.contains(*stream));
        }
        let mut held_bytes = 0;
        let mut strangers = 0;
        let mut tokens = 0;
        let mut locks = BTreeSet::new();
        let mut queued_bytes = 0;
        for (key, pending) in &self.requests {
            assert!(self.timers.contains(&(pending.incoming.deadline, *key)), "a request without a deadline");
            strangers += usize::from(pending.by.is_stranger());
            match &pending.phase {
                Phase::Deciding => panic!("a request that nobody will look at again"),
                Phase::Held(_) => held_bytes += pending.incoming.body.len(),
                Phase::Gathered => assert!(self.gathered.contains(key) || self.read_throttle.contains(*key)),
                Phase::Long => assert!(self.long.contains(key)),
                Phase::Reading(token) => assert!(self.rounds[token].contains(key)),
                Phase::Queued(object) => {
                    queued_bytes += pending.incoming.body.len();
                    assert!(self.locks[object].contains(key));
                }
                Phase::Proposed { token, .. }
                | Phase::Dialling(token, ..)
                | Phase::Ordered(token)
                | Phase::Forwarded(token, _) => {
                    tokens += 1;
                    assert_eq!(self.tokens[token], *key);
                }
            }
            assert_eq!(matches!(pending.phase, Phase::Held(_)), self.held.contains(key));
            if let Phase::Proposed { lock: Some(object), .. } = &pending.phase {
                assert!(locks.insert(*object), "two have the turn of one object");
            }
        }
        assert!(locks.iter().eq(self.locks.keys()), "a turn that nobody has");
        assert_eq!((held_bytes, tokens), (self.held_bytes, self.tokens.len()));
        assert_eq!(queued_bytes, self.queued_bytes);
        assert_eq!(strangers, self.strangers);
    }
}
