//! The interface between the socket loop and the node's request logic.
//!
//! The loop owns sockets, TLS, frames and flow control; a [`Handler`] owns requests. The loop passes each input to the
//! handler on the net thread, then executes the [`Command`]s that the handler put in the [`Outbox`]. Neither blocks.

use std::time::Duration;

use bytes::Bytes;

use skep_base::pki::user::{Claim, Successions};
use skep_base::sys::time::Instant;
use skep_base::types::access::Principal;
use skep_base::types::api::{Call, Forwarded, Hello};
use skep_base::types::user::{Rights, UserRef};
use skep_base::types::{Caller, Code, NodeId, RaftId, Standing, Status};

/// The evidence with which a node claims to be a manager.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ManagerClaim {
    /// When the node's certificate expires, in milliseconds since 1970. TLS has verified this value.
    pub certificate_ends_ms: u64,
    /// The Raft id from the node's hello. This value is not verified.
    pub raft_id: Option<RaftId>,
}

/// Whether a manager was demoted. A lagging store may not know yet that the node was promoted, and that node may be the
/// very leader from which the store must catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demotion {
    /// The node was not demoted: its certificate expires later than any manager certificate that the store records for
    /// it.
    None,
    /// The node may have been promoted again: its certificate predates the demotion, but the store does not know its
    /// Raft id. The node is refused as a peer, but is not told that it was demoted.
    Perhaps,
    /// The node was demoted. It gives up its Raft membership when it is told.
    Certain,
}

/// Identifies a connection. Ids are never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Where an answer goes: a stream of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// The connection that carries the stream.
    pub connection: ConnectionId,
    /// The stream's number within the connection.
    pub stream: u32,
}

/// A complete request that has been authorized. Its `Debug` form shows only the length of the body, which
/// may be secret.
#[derive(Clone)]
pub struct Incoming {
    /// Where the answer goes.
    pub stream: StreamId,
    /// The caller; for a forwarded call, the original caller.
    pub caller: Caller,
    /// Where the caller connected from, `host:port`; empty for the local socket.
    pub addr: String,
    /// Another manager forwarded this request, so it must not be forwarded again.
    pub forwarded: bool,
    /// The kind of call.
    pub call: Call,
    /// When the caller stops waiting.
    pub deadline: Instant,
    /// The call's envelope.
    pub body: Bytes,
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming")
            .field("stream", &self.stream)
            .field("caller", &self.caller)
            .field("addr", &self.addr)
            .field("forwarded", &self.forwarded)
            .field("call", &self.call)
            .field("deadline", &self.deadline)
            .field("body_bytes", &self.body.len())
            .finish()
    }
}

/// The result of a call made with [`Command::Call`]. Its `Debug` form shows only the length of the answer.
#[derive(Clone)]
pub enum Reply {
    /// An answer, or a part of a stream of answers; `end` on the last.
    Answer {
        /// The envelope (or raw bytes, for a snapshot).
        body: Bytes,
        /// Whether this is the last part.
        end: bool,
    },
    /// Refused by the other side.
    Refused(Status),
    /// The connection broke, none was up, or the call timed out. If it was `sent`, the call may have been executed.
    Lost {
        /// Whether the request was written to a connection.
        sent: bool,
    },
}

impl std::fmt::Debug for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Answer { body, end } => {
                f.debug_struct("Answer").field("body_bytes", &body.len()).field("end", end).finish()
            }
            Self::Refused(status) => f.debug_tuple("Refused").field(status).finish(),
            Self::Lost { sent } => f.debug_struct("Lost").field("sent", sent).finish(),
        }
    }
}

/// Handles the input of the socket loop. Called on the net thread only; must not block.
pub trait Handler: Send {
    /// A message from another thread to the handler.
    type Completion: Send + 'static;

    /// Returns the hello that this node sends on a new connection.
    fn hello(&mut self) -> Hello;
    /// Accepts or refuses a manager's hello. The loop has already checked its protocol number, swarm and node id.
    ///
    /// An error is sent to the manager and closes the connection. No other frame of the connection is processed before
    /// this returns, and the dialled side sends its own hello only after accepting this one. `is_heard` is true if the
    /// manager has answered a recent ping on another link.
    fn greeted(&mut self, caller: &Caller, hello: &Hello, is_heard: bool) -> Result<(), Status>;
    /// Checks that the hello's sender has this node's lineage. This check comes first, because a removal or demotion in
    /// one lineage does not apply to a member of another.
    fn same_history(&self, hello: &Hello) -> Result<(), Status> {
        let _ = hello;
        Ok(())
    }
    /// Accepts or refuses a node that has dialled, before its role, its standing and its hello count.
    fn dialled_by(&mut self, _node: NodeId, _out: &mut Outbox) -> Result<(), Status> {
        Ok(())
    }
    /// Finds the user whose key a client has proved to hold, if the key works.
    #[allow(private_interfaces, reason = "only this crate calls or overrides it")]
    fn identify_user(&self, _claim: &Claim) -> Result<UserRef, Status> {
        Err(serves_no_user())
    }
    /// Whether a user's key still works. Called for every request, and twice a second for every connection.
    #[allow(private_interfaces, reason = "only this crate calls or overrides it")]
    fn check_user(&self, _user: &UserRef) -> Result<(), Status> {
        Err(serves_no_user())
    }
    /// What a user may do now. Its connections are closed when that changes.
    #[allow(private_interfaces, reason = "only this crate calls or overrides it")]
    fn rights_of(&self, _user: &UserRef) -> Option<Rights> {
        None
    }
    /// The certificates with which a user's client follows the rotations of the root.
    fn successions(&self) -> Option<Successions> {
        None
    }
    /// A worker has completed its handshake.
    fn worker_connected(&mut self, _worker: NodeId) {}
    /// The swarm's heartbeat period. A worker with a session may be silent for three of these, or for `Limits::session_silence`.
    fn heartbeat_period(&self) -> Duration {
        Duration::ZERO
    }
    /// What to add to this machine's clock to get the time of most managers, in milliseconds.
    fn clock_skew_ms(&self) -> i64 {
        0
    }
    /// A manager of this swarm has proved that it answers at `addr`, where another one was expected.
    fn found_elsewhere(&mut self, _manager: NodeId, _addr: &str, _out: &mut Outbox) {}
    /// A peer refused this node's hello, or ended the connection with a reason.
    fn turned_away(&mut self, peer: Option<NodeId>, status: &Status, out: &mut Outbox);
    /// Handles an incoming request.
    fn request(&mut self, now: Instant, request: Incoming, out: &mut Outbox);
    /// As [`Handler::request`], with the principal. The loop calls only this. A user's [`Incoming::caller`] is anonymous.
    #[allow(private_interfaces, reason = "only this crate calls or overrides it")]
    fn request_by(&mut self, now: Instant, request: Incoming, _by: Principal, out: &mut Outbox) {
        self.request(now, request, out);
    }
    /// As [`Handler::request_by`], for a local caller that is root or the daemon's user. The principal does not show that,
    /// because it names the person behind `sudo`.
    #[allow(private_interfaces, reason = "only this crate calls or overrides it")]
    fn request_by_owner(&mut self, now: Instant, request: Incoming, by: Principal, out: &mut Outbox) {
        self.request_by(now, request, by, out);
    }
    /// The caller cancelled a request, or its connection closed.
    fn cancelled(&mut self, stream: StreamId, out: &mut Outbox);
    /// The receiver of a stream granted credit. `available` is the new total in bytes. A stream starts with
    /// `codec::frame::INITIAL_CREDIT`.
    fn credit(&mut self, stream: StreamId, available: u32, out: &mut Outbox);
    /// The reply to a call made with this token.
    fn replied(&mut self, now: Instant, token: u64, reply: Reply, out: &mut Outbox);
    /// The incoming request for which the call with this token is made. The loop tells the callee who made that request.
    fn origin(&self, _token: u64) -> Option<StreamId> {
        None
    }
    /// Handles a frame of Raft messages from a manager whose hello was accepted.
    fn raft(&mut self, from: NodeId, body: Bytes, out: &mut Outbox);
    /// Appends for a manager were dropped, because no connection was up or the send queue was full. Called once for
    /// each frame, possibly thousands of times in one iteration of the loop.
    fn raft_dropped(&mut self, peer: NodeId);
    /// The first usable connection to a manager came up, whoever dialled.
    fn connected(&mut self, peer: NodeId, out: &mut Outbox);
    /// The last connection to a manager closed, and was replaced within milliseconds. Messages in flight were lost.
    fn reconnected(&mut self, peer: NodeId) {
        let _ = peer;
    }
    /// The last usable connection to a manager closed.
    ///
    /// `refused` means that the redial was refused, so the process is gone; this is reported within milliseconds. Any
    /// other loss is reported after 300 ms. If a redial succeeds before that, only [`Handler::reconnected`] is called.
    fn disconnected(&mut self, peer: NodeId, refused: bool, out: &mut Outbox);
    /// A pong arrived. Gives the round-trip time, the peer's clock minus ours, and the peer's own status.
    fn measured(&mut self, peer: NodeId, rtt_us: u64, clock_offset_ms: i64, ping: skep_base::codec::request::Ping);
    /// Returns this node's status for its pings and pongs. The loop fills in `sent_ns` and `wall_ms`.
    fn ping(&mut self) -> skep_base::codec::request::Ping;
    /// Handles messages from other threads, in the order sent.
    fn completed(&mut self, now: Instant, completions: Vec<Self::Completion>, out: &mut Outbox);
    /// Called in every iteration of the socket loop after all input has been delivered. Batched work belongs here.
    fn turn_ended(&mut self, now: Instant, out: &mut Outbox);
    /// Called after an iteration's output is written, just before the loop waits. The handler must now notify other
    /// threads of any work queued for them since [`Handler::turn_ended`].
    fn turn_written(&mut self) {}
    /// The latest time at which to call [`Handler::turn_ended`], even without input; `None` when nothing is pending.
    fn next_deadline(&self) -> Option<Instant>;
    /// Answers a GET on the `--http` listener with a status code, a content type and a body.
    fn http(&mut self, path: &str) -> (u16, &'static str, String);
    /// Returns whether the store lists a node as a manager, as a worker, as removed, or not at all. Called for every
    /// new connection and every request. After a removal or demotion, [`Command::Judge`] makes the loop recheck open
    /// connections.
    fn standing(&self, node: NodeId) -> Standing;
    /// Decides whether a node was demoted, if it connects as a manager although the store lists it as a worker.
    fn demotion(&self, node: NodeId, shown: ManagerClaim) -> Demotion {
        let _ = (node, shown);
        Demotion::Certain
    }
    /// Whether a node is still a member after its certificate has expired. It then keeps its connections and its rights,
    /// unless it shows a certificate that it has replaced. Any other node may request nothing but a certificate.
    ///
    /// Only a leader renews certificates. Managers that were all off until their certificates expired must therefore
    /// accept each other to elect one.
    fn admits_expired(&self, node: NodeId) -> bool;
    /// Whether the node of this expired certificate (DER) is known to use a newer one.
    fn is_superseded(&self, _certificate: &[u8]) -> bool {
        false
    }
}

/// The refusal of a node that cannot tell who a user is.
pub fn serves_no_user() -> Status {
    Status::new(Code::Unavailable, "this manager does not know the swarm's users yet").with_hint("ask another manager")
}

/// An action that the handler asks of the loop. Its `Debug` form shows only the lengths of bodies.
#[derive(Clone)]
pub enum Command {
    /// Send an answer, or a part of one; `end` closes the stream. The parts of a streaming call must stay within its
    /// credit. Any other answer is a single part with `end` set.
    Answer {
        /// The stream of the request.
        stream: StreamId,
        /// The encoded answer.
        body: Bytes,
        /// Whether this is the last part.
        end: bool,
    },
    /// Send each body as a [`Command::Answer`] without `end`. Batched, because a thousand watchers may each get several
    /// changes in one iteration of the loop.
    Parts {
        /// The stream of the request.
        stream: StreamId,
        /// The parts, in order.
        bodies: Vec<Bytes>,
    },
    /// Refuse a request.
    Refuse {
        /// The stream of the request.
        stream: StreamId,
        /// The reason for the refusal.
        status: Status,
    },
    /// Call another manager. Replies carry `token`, and are never delivered while this command runs.
    /// [`Target::Address`] opens a connection for this call alone. If connecting fails, the reply is [`Reply::Refused`]
    /// with `Unavailable` or with the other side's status.
    Call {
        /// Identifies the call. Chosen by the handler.
        token: u64,
        /// The manager to call.
        to: Target,
        /// The kind of call.
        call: Call,
        /// The timeout in milliseconds, for the answer or between two parts of a stream. When it expires, the reply is
        /// [`Reply::Lost`].
        deadline_ms: u32,
        /// The original caller, if the call is forwarded.
        forwarded: Option<Forwarded>,
        /// The call's envelope.
        body: Bytes,
    },
    /// Grant more credit to a streaming call.
    Grant {
        /// The call's token.
        token: u64,
        /// The additional credit in bytes.
        bytes: u32,
    },
    /// Cancel an earlier call.
    Abandon {
        /// The call's token.
        token: u64,
    },
    /// Send Raft messages over any live connection. They are dropped if the send queue is full, or if no connection is
    /// up (see [`Handler::disconnected`]). Other threads use `NetHandle::send_raft`.
    Raft {
        /// The receiving manager.
        to: NodeId,
        /// Messages as `codec::raft_message` encodes them.
        body: Vec<u8>,
        /// Set for votes, heartbeats and their responses, which overtake appends.
        urgent: bool,
    },
    /// Set the managers, with their addresses, to which the loop keeps an outgoing connection.
    Peers(Vec<(NodeId, String)>),
    /// Dial all peers in backoff at once, because their reason for refusing this node no longer applies.
    Redial,
    /// Close every connection of a node without sending a reason.
    Disconnect(NodeId),
    /// Close the peer links that a node has under this Raft id. Its other connections stay open.
    TurnOut {
        /// The node whose links are closed.
        node: NodeId,
        /// The Raft id that is no longer a member.
        raft_id: RaftId,
        /// The reason sent to the node.
        status: Status,
    },
    /// These nodes were removed or demoted. Close the incoming and outgoing connections that they may no longer have,
    /// and send the reason. `None` rechecks every node.
    Judge(Option<Vec<NodeId>>),
    /// Stop accepting and dialling, and refuse new requests. The loop ends once queued output is written, or after a
    /// second.
    Shutdown,
}

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Answer { stream, body, end } => f
                .debug_struct("Answer")
                .field("stream", stream)
                .field("body_bytes", &body.len())
                .field("end", end)
                .finish(),
            Self::Parts { stream, bodies } => {
                f.debug_struct("Parts").field("stream", stream).field("count", &bodies.len()).finish()
            }
            Self::Refuse { stream, status } => {
                f.debug_struct("Refuse").field("stream", stream).field("status", status).finish()
            }
            Self::Call { token, to, call, deadline_ms, forwarded, body } => f
                .debug_struct("Call")
                .field("token", token)
                .field("to", to)
                .field("call", call)
                .field("deadline_ms", deadline_ms)
                .field("forwarded", forwarded)
                .field("body_bytes", &body.len())
                .finish(),
            Self::Grant { token, bytes } => {
                f.debug_struct("Grant").field("token", token).field("bytes", bytes).finish()
            }
            Self::Abandon { token } => f.debug_struct("Abandon").field("token", token).finish(),
            Self::Raft { to, body, urgent } => {
                f.debug_struct("Raft").field("to", to).field("body_bytes", &body.len()).field("urgent", urgent).finish()
            }
            Self::Peers(peers) => f.debug_tuple("Peers").field(peers).finish(),
            Self::Redial => f.write_str("Redial"),
            Self::Disconnect(node) => f.debug_tuple("Disconnect").field(node).finish(),
            Self::TurnOut { node, raft_id, status } => {
                let mut f = f.debug_struct("TurnOut");
                f.field("node", node).field("raft_id", raft_id).field("status", status).finish()
            }
            Self::Judge(nodes) => f.debug_tuple("Judge").field(nodes).finish(),
            Self::Shutdown => f.write_str("Shutdown"),
        }
    }
}

/// The destination of a [`Command::Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A known manager, over any live connection.
    Node(NodeId),
    /// A manager at this address, which must prove to be this node.
    Address(NodeId, String),
}

/// Commands collected while the handler runs.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The commands, in order of execution.
    pub commands: Vec<Command>,
}

impl Outbox {
    /// Sends the only answer of a stream.
    pub fn answer(&mut self, stream: StreamId, body: impl Into<Bytes>) {
        self.commands.push(Command::Answer { stream, body: body.into(), end: true });
    }

    /// Refuses a request.
    pub fn refuse(&mut self, stream: StreamId, status: Status) {
        self.commands.push(Command::Refuse { stream, status });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_shows_only_the_length_of_a_body() {
        const MARKER: &str = "PLANTED-SECRET";
        let stream = StreamId { connection: ConnectionId(1), stream: 1 };
        let body = Bytes::from_static(MARKER.as_bytes());
        let incoming = Incoming {
            stream,
            caller: Caller::Local,
            addr: String::new(),
            forwarded: false,
            call: Call::Write,
            deadline: Instant::from_nanos(0),
            body: body.clone(),
        };
        let call = Command::Call {
            token: 1,
            to: Target::Node(NodeId(1)),
            call: Call::Write,
            deadline_ms: 1,
            forwarded: None,
            body: body.clone(),
        };
        let commands = vec![
            Command::Answer { stream, body: body.clone(), end: true },
            call,
            Command::Raft { to: NodeId(1), body: body.to_vec(), urgent: false },
        ];
        let reply = Reply::Answer { body, end: true };
        // `Debug` prints a byte vector as numbers, so look for the secret in that form too.
        let numbers = format!("{:?}", MARKER.as_bytes());
        for shown in [format!("{incoming:?}"), format!("{:?}", Outbox { commands }), format!("{reply:?}")] {
            assert!(!shown.contains(MARKER) && !shown.contains(&numbers[1..20]), "{shown}");
            assert!(shown.contains("body_bytes: 14"), "{shown}");
        }
    }
}
