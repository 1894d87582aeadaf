//! Consensus: tikv/raft-rs, wrapped in a machine that adds what the library leaves out.
//!
//! [`machine::Machine`] takes events: a tick, a peer's message, proposals, a completed sync, a completed apply. It
//! returns [`Effects`]: what to send, persist, apply and answer. It has no clock, I/O or randomness. A seed and the
//! sequence of events determine everything, so the simulator can run a whole group in one thread. `run` gives the
//! machine a thread, queues and the clock.
//!
//! # Guarantees
//!
//! - A proposal gets exactly one answer: the outcome from apply, [`Reply::NotLeader`], [`Reply::Overloaded`],
//!   [`Reply::Refused`], [`Reply::Lost`] (certainly not applied) or [`Reply::Uncertain`] (leadership ended while it was
//!   in the log).
//! - No vote or acknowledgement is sent before the state that it depends on is synced: such messages travel with the
//!   [`Persist`] that they wait for. A leader's appends wait for no sync once its term is durable; a sole voter's term
//!   is not durable at first. Answers to heartbeats and read-index requests are sent at once if their term is durable.
//!   Otherwise a slow disk would silence a follower and depose a healthy leader.
//! - A membership change goes to apply only after its commit is synced. Apply accepts or refuses it, and raft-rs learns
//!   the result before any later entry is applied.
//! - Above 5,000 changes a second, a proposal or read may wait 2 ms to share a batch, and a follower that the majority
//!   does not need lags by up to 8 ms ([`machine::Pace`]). A snapshot that would not halve the log waits until the rate
//!   has been lower for a second.
//! - Leadership is announced only after the first entry of the term is applied.
//!
//! # Additions to raft-rs
//!
//! - Validation of peers' messages (`validate`).
//! - Read rounds that serve many reads and are restarted when lost (`reads`).
//! - Membership changes one at a time, with automatic promotion and a quorum guard (`orders`).
//! - Failover within milliseconds when the leader's process is gone (`failover`).
//! - Leadership transfer when the disk stalls or fills up.
//! - Snapshots triggered by log size. The Raft message carries a descriptor, and the bytes are fetched separately.
//! - Compaction that keeps entries for lagging followers, unless the log's key is being retired ([`Event::Retire`]) or
//!   the log is unreadable ([`Event::Unreadable`]).
//! - A comparison of state hashes, in which a majority fences a replica that has diverged (`fence` in the machine). A
//!   diverged leader hands over first.
//! - A small ring of recent events ([`journal`]).
//!
//! Not here: the disk (`wal`), sockets (`net`), and what an entry means (`apply`).

pub mod failover;
mod frames;
pub mod journal;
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

use crate::base::types::api::{Answer, DiskLevel, DiskSpace, RaftReport};
use crate::base::types::log::StateHash;
use crate::base::types::object::{Profile, RaftSettings};
use crate::base::types::{Index, Member, NodeId, Position, RaftId, Status, Term};
use crate::consensus::wal::Persist;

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

/// What raft reads of the replicated state; handed in whenever it changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicated {
    /// Members, in order of raft id.
    pub members: Vec<Member>,
    /// The raft id that the next member gets.
    pub next_raft_id: RaftId,
    /// When to write snapshots and how much log to keep.
    pub settings: RaftSettings,
}

/// What apply has done since it last said so.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last entry applied.
    pub position: Position,
    /// Membership entries among them, and whether apply accepted each.
    pub members: Vec<(Index, bool)>,
    /// The state hash at the last mark among them.
    pub mark: Option<StateHash>,
    /// The replicated state that raft reads, if it changed.
    pub replicated: Option<Replicated>,
    /// The encoded size of all objects now.
    pub state_bytes: u64,
}

/// Something that only raft can do for a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Hands leadership over.
    Transfer {
        /// To this voter, or to the one that is furthest.
        to: Option<NodeId>,
    },
    /// Writes a snapshot now.
    Snapshot,
    /// Adds a learner, which is promoted by itself once it has caught up.
    Join {
        /// Its identity.
        node_id: NodeId,
        /// Where it listens.
        addr: String,
        /// The newest format it understands.
        feature_level: u32,
    },
    /// Removes a member. With `force` and without a leader to ask, a manager goes without being let go, and the others go
    /// on counting it.
    Leave {
        /// Its identity.
        node_id: NodeId,
        /// Even if quorum would be at risk.
        force: bool,
        /// It leaves the swarm: its node is marked with the same entry, and so removed next. Else its node stays, or somebody
        /// has seen to it.
        for_good: bool,
    },
    /// A member moved.
    SetAddress {
        /// Its identity.
        node_id: NodeId,
        /// Where it listens now.
        addr: String,
    },
}

/// How an [`Order`] ended.
#[derive(Clone, Debug, PartialEq)]
pub enum OrderResult {
    /// Carried out.
    Done(Answer),
    /// Not carried out.
    Refused(Status),
    /// Leadership ended while it was in the log: it may still be carried out.
    Uncertain,
    /// Not carried out because leadership is elsewhere or on its way: ask the leader.
    Again,
}

/// What happens to the machine.
#[derive(Debug)]
pub enum Event {
    /// One tick of the profile's length has passed. After a stall one is delivered, not many.
    Tick,
    /// A manager sent a message. The caller has checked its certificate and its hello.
    Peer {
        /// The sender's certificate.
        from: NodeId,
        /// Not yet validated.
        message: Message,
    },
    /// Propose an encoded command.
    Propose {
        /// Returned with the answer.
        token: Token,
        /// `types::log::Command`, encoded.
        command: Bytes,
    },
    /// Tell when a read that arrives now may be answered from the local store.
    Read {
        /// Returned with the answer.
        token: Token,
    },
    /// Do something only raft can do.
    Order {
        /// Returned with the answer.
        token: Token,
        /// What.
        order: Order,
    },
    /// Everything up to this persist number is durable.
    Persisted {
        /// `wal::Persist::number`.
        number: u64,
    },
    /// Apply got further.
    Applied(Applied),
    /// A log read came back; no entries if they are gone.
    Fetched {
        /// What was asked.
        fetch: Fetch,
        /// What was found.
        entries: Vec<Entry>,
    },
    /// A snapshot of our own state is on disk.
    SnapshotCreated {
        /// It.
        mark: SnapshotMark,
    },
    /// It could not be written.
    SnapshotFailed,
    /// A leader's snapshot was fetched, checked, and is on disk.
    SnapshotFetched {
        /// Its place.
        position: Position,
        /// Size of the file.
        bytes: u64,
    },
    /// It could not be fetched.
    SnapshotNotFetched {
        /// Its place.
        position: Position,
    },
    /// A follower is fetching the snapshot we offered.
    SnapshotServing {
        /// Who.
        node: NodeId,
    },
    /// Connections to a peer came up or are all gone.
    Link {
        /// The peer.
        node: NodeId,
        /// One is up now.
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
        /// Its median sync, microseconds.
        sync_us: u64,
        /// Its last state hash: log index and sum.
        mark: (Index, u128),
    },
    /// How full a peer's disk is, when that has changed.
    PeerDisk {
        /// The peer.
        node: NodeId,
        /// So full.
        level: DiskLevel,
    },
    /// What is on disk up to this entry is sealed with a key that is to go: write a snapshot that replaces all of it, and let
    /// go of the log, whoever lags.
    Retire {
        /// The last entry.
        upto: Index,
    },
    /// A peer needs the snapshot of this place, and its file cannot be read: another is to take its place.
    SnapshotUnreadable {
        /// Where it was made.
        position: Position,
    },
    /// A follower needs entries up to this one, and the log cannot deliver them: a snapshot is to take their place.
    Unreadable {
        /// The last of those that were asked for.
        upto: Index,
    },
    /// How much room there is on our own disk.
    DiskSpace(DiskSpace),
    /// Our own median sync, microseconds.
    OwnSync {
        /// Microseconds.
        sync_us: u64,
    },
    /// Memory of this process no longer holds what was written to it.
    Rotten {
        /// Where, for people.
        what: String,
    },
    /// The process stops: hand leadership over.
    Stopping,
}

/// A message and the node it goes to.
#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    /// The addressee's certificate.
    pub to: NodeId,
    /// For its raft thread.
    pub message: Message,
}

/// An answer to a token.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// This node does not lead; nothing entered the log.
    NotLeader(Token),
    /// A budget is used up; nothing entered the log.
    Overloaded(Token),
    /// Changes are not taken now, for a reason that the caller should read; nothing entered the log.
    Refused(Token, Status),
    /// Another entry was committed in its place: it was not applied and never will be.
    Lost(Token),
    /// Leadership ended while it was in the log: it may still be committed.
    Uncertain(Token),
    /// These reads may be answered from the local store now.
    ReadReady(Vec<Token>),
    /// These reads found no leader in time.
    ReadFailed(Vec<Token>),
    /// An order ended.
    Order(Token, OrderResult),
}

/// Who leads.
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
    /// Who has it.
    pub from: NodeId,
    /// Its place, and voters and learners there.
    pub mark: SnapshotMark,
}

/// Why the node must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// It is no longer a member.
    #[error("this node is no longer a member")]
    Removed,
    /// It has forgotten what it had acknowledged.
    #[error("{0}")]
    Fenced(String),
    /// A majority has another state. Its log may be whole: a start makes the state anew.
    #[error("{0}")]
    Outvoted(String),
    /// Its memory cannot be trusted; what is on disk was written before and is checked when it is read.
    #[error("{0}")]
    Rotten(String),
}

/// What must happen, in this order: `messages` leave, `persist` is written (each releases its messages when synced),
/// the rest at leisure.
#[derive(Debug, Default)]
pub struct Effects {
    /// Leave at once.
    pub messages: Vec<Outgoing>,
    /// Make durable, in order; then send what rests on it.
    pub persist: Vec<(Persist, Vec<Outgoing>)>,
    /// The state is replaced by the fetched snapshot of this place, before anything in `apply`.
    pub install: Option<Position>,
    /// Apply, in order; a token gets the outcome.
    pub apply: Vec<(Entry, Option<Token>)>,
    /// Answers.
    pub replies: Vec<Reply>,
    /// Read old entries for a follower.
    pub fetch: Vec<Fetch>,
    /// Write a snapshot of the state.
    pub create_snapshot: bool,
    /// Fetch a snapshot.
    pub fetch_snapshot: Option<FetchSnapshot>,
    /// Drop the log before this.
    pub compact: Option<Index>,
    /// Who leads changed.
    pub leadership: Option<Leadership>,
    /// Members changed: keep connections to these.
    pub peers: Option<Vec<Member>>,
    /// Stop the node.
    pub stop: Option<Stop>,
    /// For the journal.
    pub happened: Vec<journal::Happened>,
}

/// A view of the machine for people.
pub type Report = RaftReport;
