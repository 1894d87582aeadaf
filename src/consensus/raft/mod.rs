//! Consensus: tikv/raft-rs, wrapped in a machine that adds what the library leaves out.
//!
//! [`machine::Machine`] takes events: a tick, a peer's message, proposals, a completed sync, a report of applied
//! entries. It returns [`Effects`]: what to send, persist, apply and answer. It has no clock, I/O or randomness. A seed
//! and the sequence of events determine everything, so the simulator can run a whole group in one thread. `run` gives
//! the machine a thread, queues and the clock.
//!
//! # Guarantees
//!
//! - A proposal gets exactly one answer: the outcome from the apply thread, [`Reply::NotLeader`],
//!   [`Reply::Overloaded`], [`Reply::Refused`], [`Reply::Lost`] (certainly not applied) or [`Reply::Uncertain`]
//!   (leadership ended while it was in the log).
//! - No vote or acknowledgement is sent before the state that it depends on is synced: such messages travel with the
//!   [`Persist`] that they wait for. A leader's appends wait for no sync once its term is durable; a sole voter's term
//!   is not durable at first. Answers to heartbeats and read-index requests are sent at once if their term is durable.
//!   Otherwise a slow disk would silence a follower and depose a healthy leader.
//! - A membership change goes to the apply thread only after its commit is synced. That thread accepts or refuses it,
//!   and raft-rs learns the result before any later entry is applied.
//! - Above 5,000 changes a second, a proposal or read may wait 2 ms to share a batch, and a follower that the majority
//!   does not need lags by up to 8 ms ([`machine::Pace`]). A snapshot that would not halve the log waits until the rate
//!   has been lower for a second.
//! - Leadership is announced only after the first entry of the term is applied.
//!
//! # Additions to raft-rs
//!
//! - Validation of peers' messages (`validate`).
//! - ReadIndex rounds that serve many reads and are restarted when lost (`reads`).
//! - Membership changes one at a time, with automatic promotion and a quorum guard (`orders`).
//! - Failover within milliseconds when the leader's process is gone (`failover`).
//! - Leadership transfer when the disk stalls or fills up.
//! - Snapshots triggered by log size. The Raft message carries a descriptor, and the bytes are fetched separately.
//! - Compaction that keeps entries for lagging followers, unless the log's key is being retired ([`Event::Retire`]) or
//!   the log is unreadable ([`Event::Unreadable`]).
//! - A comparison of state hashes, in which a majority fences a replica that has diverged (`fence` in the machine). A
//!   diverged leader hands over first.
//! - A test of whether a member is behind (`lag`), which only reports.
//! - A small ring of recent events ([`journal`]).
//!
//! Not here: the disk (`wal`), sockets (`net`), and what an entry means (`apply`).

pub mod failover;
mod frames;
pub mod journal;
mod lag;
pub mod logger;
pub mod machine;
pub mod orders;
pub mod reads;
pub mod recover;
pub mod run;
pub mod storage;
pub mod validate;

use ::raft::eraftpb::{Entry, Message};
use bytes::Bytes;

pub use reads::Token;
pub use storage::{Fetch, SnapshotMark};

use crate::wal::Persist;
use skep_base::types::api::{Answer, DiskLevel, DiskSpace, RaftReport};
use skep_base::types::log::StateHash;
use skep_base::types::object::{Profile, RaftSettings};
use skep_base::types::{Index, Member, NodeId, Position, RaftId, Status, Term};

/// Timing of a profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Milliseconds between ticks.
    pub tick_ms: u64,
    /// A follower waits between this many ticks and twice as many for its leader.
    pub election_ticks: usize,
}

impl Timing {
    /// The timing of a profile.
    pub const fn of(profile: Profile) -> Self {
        match profile {
            Profile::Lan => Self { tick_ms: 100, election_ticks: 10 },
            Profile::Wan => Self { tick_ms: 500, election_ticks: 10 },
            Profile::Sdcard => Self { tick_ms: 500, election_ticks: 20 },
        }
    }
}

/// The part of the replicated state that Raft reads. The machine gets a copy whenever it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicated {
    /// Members, in order of raft id.
    pub members: Vec<Member>,
    /// The raft id that the next member gets.
    pub next_raft_id: RaftId,
    /// When to write snapshots and how much log to keep.
    pub settings: RaftSettings,
    /// The command that raises the stored feature level to the floor, while the level is below it. A leader commits this
    /// command before it serves.
    pub floor_raise: Option<Bytes>,
}

/// The apply thread's progress since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last entry applied.
    pub position: Position,
    /// The membership entries applied, and whether each was accepted.
    pub members: Vec<(Index, bool)>,
    /// The state hash at the last `Mark` entry applied.
    pub mark: Option<StateHash>,
    /// The replicated state that raft reads, if it changed.
    pub replicated: Option<Replicated>,
    /// The encoded size of all objects now.
    pub state_bytes: u64,
}

/// An administrative request to Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Hands leadership over for a person. For five minutes, the next leader then stays although it has no work.
    Transfer {
        /// The target voter; `None` selects the best one.
        to: Option<NodeId>,
    },
    /// Hands leadership over, because this member is to leave.
    HandOver {
        /// The target voter.
        to: NodeId,
    },
    /// Writes a snapshot now.
    Snapshot,
    /// Adds a learner, which is promoted automatically once it has caught up.
    Join {
        /// The joining node.
        node_id: NodeId,
        /// The node's advertised address.
        addr: String,
    },
    /// Removes a member. With `force` and no reachable leader, a manager leaves without being removed, and the others
    /// still count it as a member.
    Leave {
        /// The node to remove.
        node_id: NodeId,
        /// Remove it even if quorum would be at risk.
        force: bool,
        /// The node also leaves the swarm: the same entry marks its object for removal. If false, the object stays or
        /// is removed separately.
        for_good: bool,
    },
    /// Changes a member's address.
    SetAddress {
        /// The member's node.
        node_id: NodeId,
        /// The new address.
        addr: String,
    },
}

/// How an [`Order`] ended.
#[derive(Clone, Debug, PartialEq)]
pub enum OrderResult {
    /// The request was executed.
    Done(Answer),
    /// The request was refused.
    Refused(Status),
    /// Leadership ended while the request's entry was in the log: it may still take effect.
    Uncertain,
    /// Not executed, because another member leads or is taking over. Retry at the leader.
    Again,
}

/// An input to the machine.
#[derive(Debug)]
pub enum Event {
    /// One tick of the profile's length has passed. After a stall one is delivered, not many.
    Tick,
    /// A manager sent a message. The caller has checked its certificate and its hello.
    Peer {
        /// The node id in the sender's certificate.
        from: NodeId,
        /// The message, not yet validated.
        message: Message,
    },
    /// Propose an encoded command.
    Propose {
        /// Returned with the answer.
        token: Token,
        /// `types::log::Command`, encoded.
        command: Bytes,
    },
    /// A linearizable read. The reply comes when the local store may serve it.
    Read {
        /// Returned with the answer.
        token: Token,
    },
    /// An administrative request.
    Order {
        /// Returned with the answer.
        token: Token,
        /// The request to execute.
        order: Order,
    },
    /// All log writes up to this number are durable.
    Persisted {
        /// `wal::Persist::number`.
        number: u64,
    },
    /// The apply thread has applied more entries.
    Applied(Applied),
    /// A read of old log entries finished.
    Fetched {
        /// The request.
        fetch: Fetch,
        /// The entries read; empty if they are gone.
        entries: Vec<Entry>,
    },
    /// A snapshot of our own state is on disk.
    SnapshotCreated {
        /// The new snapshot.
        mark: SnapshotMark,
    },
    /// A local snapshot could not be written.
    SnapshotFailed,
    /// A leader's snapshot was fetched, checked, and is on disk.
    SnapshotFetched {
        /// The snapshot's log position.
        position: Position,
        /// Size of the file.
        bytes: u64,
    },
    /// A leader's snapshot could not be fetched.
    SnapshotNotFetched {
        /// The snapshot's log position.
        position: Position,
    },
    /// The transfer of a snapshot between this member and a peer has made progress.
    SnapshotServing {
        /// The follower that fetches the snapshot, or the leader from which this member fetches it.
        node: NodeId,
    },
    /// Connections to a peer came up or are all gone.
    Link {
        /// The peer.
        node: NodeId,
        /// Whether at least one connection is up.
        up: bool,
        /// Its address refused a redial: the process is gone.
        refused: bool,
    },
    /// A message to a peer was dropped.
    Unreachable {
        /// The peer.
        node: NodeId,
    },
    /// A peer's ping came back.
    Measured {
        /// The peer.
        node: NodeId,
        /// Round trip, microseconds.
        rtt_us: u64,
        /// The peer's median disk sync time, in microseconds.
        sync_us: u64,
        /// The peer's latest state hash, with the log index at which it was computed.
        mark: (Index, u128),
    },
    /// A peer's free disk space has changed to another level, such as low or full.
    PeerDisk {
        /// The peer.
        node: NodeId,
        /// The new level.
        level: DiskLevel,
    },
    /// Says whether a program on a member, which may be this one, waits for the lead or acts on it.
    Work {
        /// The member.
        node: NodeId,
        /// Whether it has such a program.
        has_work: bool,
    },
    /// The program on this member has failed, so another member with work should lead.
    WorkFailed {
        /// The term in which the program has led.
        term: Term,
    },
    /// The data on disk is sealed with a key that is being retired. Replace it with a new snapshot and drop the log,
    /// even if followers lag.
    Retire {
        /// The last entry sealed with the old key.
        upto: Index,
    },
    /// A snapshot that a peer needs is unreadable and must be replaced.
    SnapshotUnreadable {
        /// The snapshot's log position.
        position: Position,
    },
    /// Entries that a follower needs are unreadable and must be replaced by a snapshot.
    Unreadable {
        /// The last entry requested.
        upto: Index,
    },
    /// How much room there is on our own disk.
    DiskSpace(DiskSpace),
    /// A measurement of the local disk's latency.
    OwnSync {
        /// The median sync time, in microseconds.
        sync_us: u64,
    },
    /// Memory corruption was detected in this process.
    Rotten {
        /// A description of the corruption.
        what: String,
    },
    /// The process stops: hand leadership over.
    Stopping,
}

/// A message and the node it goes to.
#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    /// The recipient.
    pub to: NodeId,
    /// The message for the recipient's raft thread.
    pub message: Message,
}

/// The answer to a request, identified by its token.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// This node does not lead; nothing entered the log.
    NotLeader(Token),
    /// The backlog of entries is over its limit; nothing entered the log.
    Overloaded(Token),
    /// Changes are currently refused, and the status says why; nothing entered the log.
    Refused(Token, Status),
    /// Another entry was committed at the proposal's index. The proposal was not applied and never will be.
    Lost(Token),
    /// Leadership ended while the proposal was in the log: it may still be committed.
    Uncertain(Token),
    /// These reads may be answered from the local store now.
    ReadReady(Vec<Token>),
    /// These reads found no leader in time.
    ReadFailed(Vec<Token>),
    /// The result of an administrative request ([`Order`]).
    Order(Token, OrderResult),
}

/// This node's view of the leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// This node leads and has applied its term's first entry.
    pub serving: bool,
    /// The term.
    pub term: Term,
}

/// A snapshot to fetch from a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchSnapshot {
    /// The node that offered the snapshot.
    pub from: NodeId,
    /// The snapshot's position and configuration.
    pub mark: SnapshotMark,
}

/// Why the node must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// The node is no longer a member.
    #[error("this node is no longer a member")]
    Removed,
    /// The node has lost data that it had acknowledged.
    #[error("{0}")]
    Fenced(String),
    /// A majority has a different state hash. The log may be intact, and a restart rebuilds the state from it.
    #[error("{0}")]
    Outvoted(String),
    /// The node's memory is corrupt. The data on disk was written earlier and is verified when read.
    #[error("{0}")]
    Rotten(String),
}

/// The work that the caller must do. First send `messages`, then write `persist`. The rest is not urgent.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages to send at once.
    pub messages: Vec<Outgoing>,
    /// Batches to persist in order, each with the messages to send once it is durable.
    pub persist: Vec<(Persist, Vec<Outgoing>)>,
    /// Replace the state with the fetched snapshot at this position, before anything in `apply`.
    pub install: Option<Position>,
    /// Entries to apply in order, each with the token that waits for its outcome, if any.
    pub apply: Vec<(Entry, Option<Token>)>,
    /// Answers to requests.
    pub replies: Vec<Reply>,
    /// Read old entries for a follower.
    pub fetch: Vec<Fetch>,
    /// Write a snapshot of the state.
    pub create_snapshot: bool,
    /// Fetch a snapshot.
    pub fetch_snapshot: Option<FetchSnapshot>,
    /// Drop the log before this index.
    pub compact: Option<Index>,
    /// The new leadership, if it changed.
    pub leadership: Option<Leadership>,
    /// The members to keep connections to, if they changed.
    pub peers: Option<Vec<Member>>,
    /// Stop the node.
    pub stop: Option<Stop>,
    /// Events for the journal.
    pub happened: Vec<journal::JournalEvent>,
}

/// The machine's status, for operators.
pub type Report = RaftReport;
