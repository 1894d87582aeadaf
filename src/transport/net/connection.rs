//! The state of a connection, and the table of all connections.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mio::Token;
use rustc_hash::FxHashMap;

use super::handler::{ConnectionId, ManagerClaim};
use super::http::Exchange;
use super::link::Link;
use super::meters::Class;
use crate::access::audit;
use skep_base::codec::frame::INITIAL_CREDIT;
use skep_base::sys::time::Instant;
use skep_base::types::access::Principal;
use skep_base::types::limits::{MAX_FRAME_BYTES, MAX_UNAUTHENTICATED_FRAME_BYTES};
use skep_base::types::{Caller, NodeId};

/// The lifecycle stage of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// TCP is being set up.
    Connecting,
    /// TLS is being set up.
    Handshaking,
    /// Waiting for a manager's hello. Requests are not accepted yet.
    Greeting,
    /// Requests and answers flow.
    Open,
    /// The last frames are being sent, and input is discarded.
    Closing,
}

/// What a dialled connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A long-lived link to a peer. Holds the number of the dial attempt.
    Peer(u64),
    /// A single call. Holds the call's token.
    Call(u64),
}

/// A dialled connection, or one that is being made.
#[derive(Clone, Debug)]
pub(super) struct Dial {
    /// The node expected at the address.
    pub peer: NodeId,
    pub purpose: Purpose,
    /// `host:port` as it was given.
    pub addr: String,
    /// Addresses not tried yet.
    pub candidates: Vec<SocketAddr>,
}

/// An incoming request that is not fully answered yet.
#[derive(Debug)]
pub(super) struct Open {
    /// The caller's remaining credit in bytes; `None` when the answer is a single frame.
    pub credit: Option<u32>,
    /// Set once the request is authorized.
    pub entry: Option<audit::Entry>,
}

/// A connection that uses the frame protocol.
#[derive(Debug)]
pub(super) struct Connection {
    pub id: ConnectionId,
    pub link: Link,
    pub stage: Stage,
    pub class: Class,
    /// Who is at the other end; known once TLS is set up.
    pub caller: Option<Caller>,
    /// On the local socket: the process at the other end, or the principal for which the daemon has connected. On TLS:
    /// a user.
    pub principal: Option<Principal>,
    /// The other end's `host:port`; empty on the local socket.
    pub addr: String,
    /// The key for the per-source limit. Set on accepted TCP connections.
    pub source: Option<IpAddr>,
    /// Set on connections that this side made.
    pub dial: Option<Dial>,
    /// The other side has authenticated, so the higher limits for members apply.
    pub authenticated: bool,
    /// This is a link between managers: both hellos were accepted, and either side may send any frame.
    pub is_peer_link: bool,
    /// The other side's claim to be a manager, if it makes one.
    pub shown: ManagerClaim,
    /// Open incoming requests, by stream.
    pub incoming: FxHashMap<u32, Open>,
    /// Tokens of our calls, by stream.
    pub outgoing: HashMap<u32, u64>,
    /// The number of the stream that our next call opens, if it is free.
    pub next_stream: u32,
    /// When the connection's timer fires.
    pub deadline: Option<Instant>,
    /// When writes last made progress; `None` unless the socket is blocked.
    pub full_since: Option<Instant>,
    /// Pings sent since the last sign of life: incoming data, or write progress on a blocked socket.
    pub missed: u32,
    /// The heartbeat period that the socket's keepalive follows. It is zero unless a worker keeps a session here.
    pub heartbeat: Duration,
    /// When data last arrived.
    pub heard: Instant,
    /// The send time of the newest answered ping, on our monotonic clock; zero before the first pong.
    pub answered_ns: u64,
    /// The send time of the first ping. A pong with an earlier time is forged.
    pub first_ping_ns: Option<u64>,
    /// The connection is in `Net::dirty`, to be flushed.
    pub dirty: bool,
    /// The connection is in `Net::ready`, to be read.
    pub readable: bool,
    /// The other side may have closed, so keep reading after a short read to find the end of the stream.
    pub reads_to_end: bool,
    /// A write failed. The remaining input may hold the reason, so it is read before the connection is closed.
    pub write_failed: bool,
    /// See [`crate::access::is_owner`].
    pub is_owner: bool,
    /// When the other side's certificate expires, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The value of `Credentials::changes` when the handshake began.
    pub credentials: u64,
    /// All output was sent, and the socket is shut down for writing.
    pub output_ended: bool,
    /// A test has cut the other side off, so its input is ignored and is no sign of life.
    pub has_lost_input: bool,
}

impl Connection {
    pub(super) fn new(link: Link, stage: Stage, class: Class, dial: Option<Dial>) -> Self {
        Self {
            id: ConnectionId(0),
            link,
            stage,
            class,
            caller: None,
            principal: None,
            addr: String::new(),
            source: None,
            next_stream: if dial.is_some() { 1 } else { 2 },
            dial,
            authenticated: false,
            is_peer_link: false,
            shown: ManagerClaim::default(),
            incoming: FxHashMap::default(),
            outgoing: HashMap::new(),
            deadline: None,
            full_since: None,
            missed: 0,
            heard: Instant::default(),
            answered_ns: 0,
            first_ping_ns: None,
            dirty: false,
            readable: false,
            reads_to_end: false,
            write_failed: false,
            is_owner: false,
            expires_ms: u64::MAX,
            credentials: 0,
            output_ended: false,
            has_lost_input: false,
            heartbeat: Duration::ZERO,
        }
    }

    /// The node at the other end, if it presented a certificate.
    pub(super) fn node(&self) -> Option<NodeId> {
        self.caller.as_ref().and_then(Caller::node_id)
    }

    /// The principal at the other end. `caller` is that end in the role that the store allows it.
    pub(super) fn principal(&self, caller: &Caller) -> Principal {
        self.principal.unwrap_or_else(|| caller.into())
    }

    /// Whether the other side is a worker with an open answer stream. Such a worker pings, so silence means it is gone.
    pub(super) fn keeps_session(&self) -> bool {
        self.class == Class::Worker && self.incoming.values().any(|open| open.credit.is_some())
    }

    /// The longest frame body that the other side may send now.
    pub(super) const fn frame_limit(&self) -> usize {
        if self.authenticated { MAX_FRAME_BYTES } else { MAX_UNAUTHENTICATED_FRAME_BYTES }
    }

    /// Whether the other side may open this stream: the number must have that side's parity and be unused.
    pub(super) fn may_open(&self, stream: u32) -> bool {
        let parity = if self.dial.is_some() { 0 } else { 1 };
        stream != 0 && stream % 2 == parity && !self.incoming.contains_key(&stream)
    }

    /// Allocates a stream number for an outgoing call.
    pub(super) fn open_stream(&mut self, token: u64) -> u32 {
        loop {
            let stream = self.next_stream;
            self.next_stream = stream.wrapping_add(2);
            // Stream numbers wrap after 2^31 calls, and an old watch may still use this one.
            if stream != 0 && !self.outgoing.contains_key(&stream) {
                self.outgoing.insert(stream, token);
                return stream;
            }
        }
    }
}

impl Open {
    pub(super) const fn new(is_stream: bool) -> Self {
        Self { credit: if is_stream { Some(INITIAL_CREDIT) } else { None }, entry: None }
    }
}

/// An entry of the connection table.
#[derive(Debug)]
pub(super) enum Entry {
    Frames(Box<Connection>),
    Http(Box<Exchange>),
}

/// The number of low bits of a [`ConnectionId`] that index the table. The other bits are a sequence number, so ids are
/// never reused and sort by age.
const SLOT_BITS: u32 = 16;

/// Every connection, by id and by the event loop's token.
#[derive(Debug, Default)]
pub(super) struct Connections {
    slots: Vec<Option<(ConnectionId, Entry)>>,
    free: Vec<usize>,
    sequence: u64,
    /// The connections of [`Self::add_to_worker`].
    of_workers: BTreeSet<(NodeId, ConnectionId)>,
}

impl Connections {
    pub(super) fn is_full(&self) -> bool {
        self.free.is_empty() && self.slots.len() >= 1 << SLOT_BITS
    }

    /// Inserts a connection. The table must not be full.
    pub(super) fn insert(&mut self, entry: Entry) -> ConnectionId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.sequence += 1;
        let id = ConnectionId(self.sequence << SLOT_BITS | slot as u64);
        self.slots[slot] = Some((id, entry));
        id
    }

    pub(super) fn remove(&mut self, id: ConnectionId) -> Option<Entry> {
        let slot = slot(id);
        let place = self.slots.get_mut(slot)?;
        if place.as_ref().is_none_or(|(found, _)| *found != id) {
            return None;
        }
        self.free.push(slot);
        let (_, entry) = place.take()?;
        if let Entry::Frames(connection) = &entry
            && let Some(node) = connection.node()
        {
            self.of_workers.remove(&(node, id));
        }
        Some(entry)
    }

    /// Notes that a connection has authenticated as this worker. Returns all that have, oldest first.
    pub(super) fn add_to_worker(&mut self, worker: NodeId, id: ConnectionId) -> Vec<ConnectionId> {
        self.of_workers.extend(self.get(id).is_some().then_some((worker, id)));
        self.of_workers.range((worker, ConnectionId(0))..=(worker, ConnectionId(u64::MAX))).map(|(_, id)| *id).collect()
    }

    /// Looks up a frame connection.
    pub(super) fn get(&self, id: ConnectionId) -> Option<&Connection> {
        match self.slots.get(slot(id))? {
            Some((found, Entry::Frames(connection))) if *found == id => Some(connection),
            _ => None,
        }
    }

    pub(super) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        match self.slots.get_mut(slot(id))? {
            Some((found, Entry::Frames(connection))) if *found == id => Some(connection),
            _ => None,
        }
    }

    /// Looks up an HTTP connection.
    pub(super) fn http_mut(&mut self, id: ConnectionId) -> Option<&mut Exchange> {
        match self.slots.get_mut(slot(id))? {
            Some((found, Entry::Http(exchange))) if *found == id => Some(exchange),
            _ => None,
        }
    }

    /// Returns the connection that a poll token belongs to.
    pub(super) fn by_token(&self, token: Token) -> Option<ConnectionId> {
        self.slots.get(token.0)?.as_ref().map(|(id, _)| *id)
    }

    /// Iterates over the frame connections, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().flatten().filter_map(|(_, entry)| match entry {
            Entry::Frames(connection) => Some(&**connection),
            Entry::Http(_) => None,
        })
    }
}

const fn slot(id: ConnectionId) -> usize {
    (id.0 & ((1 << SLOT_BITS) - 1)) as usize
}

/// The event loop's token of a connection.
pub(super) const fn token(id: ConnectionId) -> Token {
    Token(slot(id))
}
