//! Agreement: tikv/raft-rs wrapped in a machine that adds what it leaves out.
//!
//! [`machine::Machine`] takes events (a tick, a peer's message, proposals, "this is synced", "this is applied") and says
//! in [`Effects`] what must be sent, made durable, applied and answered. It has no clock, no I/O and no randomness: a
//! seed and the event sequence determine everything, so that a whole group runs in one thread under simulation.
//! `run` gives it a thread, queues and the clock.
//!
//! What the rest of the program may rely on:
//!
//! - A proposal gets exactly one answer: the outcome from apply, or [`Reply::NotLeader`], [`Reply::Overloaded`], [`Reply::Refused`], [`Reply::Lost`] (certainly not
//!   applied) or [`Reply::Uncertain`] (leadership ended while it was in the log).
//! - No vote and no acknowledgement leaves before what it rests on is synced: such messages travel with the [`Persist`]
//!   that they wait for. A leader's appends wait for no sync once its term is durable, which a sole voter's is not at first.
//!   Heartbeat and read-index answers leave at once when the term they carry is durable; else a slow disk would silence a
//!   follower and depose a healthy leader.
//! - A membership change is handed to apply only after its commit is synced, apply decides it, and raft-rs learns of it
//!   before anything after it is applied.
//! - Above 5,000 changes a second a proposal or read may wait 2 ms for company, and a follower that the majority does not need
//!   is up to 8 ms behind ([`machine::Pace`]). A snapshot that would not halve the log waits until the rate has been less for a second.
//! - Leadership is announced only after the term's own first entry is applied.
//!
//! What raft-rs leaves out and is added here: validation of peers' messages (`validate`), rounds that share many reads
//! and are begun again when lost (`reads`), membership changes one at a time with automatic promotion and a quorum guard
//! (`orders`), failover within milliseconds when the leader's process is gone (`failover`), hand-over when the
//! disk stalls or fills up, snapshots by size with a descriptor in the message and the bytes fetched apart, compaction that
//! spares followers that lag unless the log's key is to go ([`Event::Retire`]) or it cannot be read
//! ([`Event::Unreadable`]), and a comparison of state hashes in which a majority fences a replica that diverged (`fence` in
//! the machine; a leader hands over first). What happened lately is kept in a small ring ([`journal`]).
//!
//! # What a write costs
//!
//! Processor of three managers for one write of 256 bytes, two cores, the client on the same machine; builds of one profile
//! in turn, because the machine's own speed changes by a third from one hour to the next.
//!
//! | what | what it gave |
//! |---|---|
//! | a turn is taken by whoever has queued a little, not by the raft thread (`run`, `sys::stage`); small requests are applied there too | kept: 1 client 690 to 579 µs (p50), 890 to 661 µs of processor; 128 clients 70 to 60 µs |
//! | commits told with the next entries or after 2 ms, not in messages of their own; the log thread woken after the appends are sent | kept: 1 client to 551 µs and 586 µs of processor |
//! | 128, 64 or 32 sockets in a turn of the socket thread instead of all, so that the other stages begin sooner | 512 clients: both processors are at work in 58 % of the time instead of 44, and the rate is the same, because they are two threads of one core: thrown out. On two separate cores it costs: 59,000/s with all, 52,000 with 64, 45,000 with 8 |
//! | sockets asked 4 or 30 times, with a yield between, before the socket thread sleeps | two separate cores, 128 clients: 4 nothing beyond noise, 30 a tenth less: thrown out |
//! | the answer made of what was proposed, not of the request decoded again | kept: a fifth of the socket thread's instructions |
//! | on two separate cores: followers' answers read before clients' requests, and Raft woken between; outcomes handed over in parts of 64 or 24 while the rest is applied | 42,400/s with 128 clients and 54,700 with 512; 41,700 and 51,300 with the first, nothing beyond noise with the second: thrown out |
//! | what goes to other managers written last in a turn of the socket thread, after the answers to clients, because a manager of the same machine takes the processor from this thread when it wakes | kept: 128 clients 33,900/s before and 35,500 after, means of ten pairs; 16 clients 3 % more in four; first, it gave nothing |
//! | threads that do not take a processor from another when they wake (`SCHED_BATCH`, by `chrt -b 0`) | 128 clients a tenth more, 16 some percent; but beside two busy processes of others a lone write takes 8 ms where it took 0.6: thrown out |
//! | the same for the thread that applies and the one that does Raft alone, which a lone write does not wait for | 128 clients 3 to 7 % more in fifteen rounds, less than the rounds differ: thrown out |
//! | every turn of Raft and every batch of apply taken where it was handed in, whatever its size | nothing beyond noise, in twelve rounds: thrown out |
//! | time slices of 0.1, 3 and 20 ms for all threads, or short ones for Raft and the log (`sched_setattr`); processors kept from halting by loops of idle priority | nothing beyond noise: thrown out |
//! | one round of reads under way at a time, where up to four are | half the heartbeats, and with 16, 128 and 512 clients nothing beyond noise: thrown out |
//! | proposals queued without a box each, their commands encoded many to an allocation, and an update made without a copy of the old payload; with that the two next to last rows of `apply` | kept: 128 clients 82.2 µs of processor an update, on three managers, before and 80.1 after, means of sixteen pairs in turn on two swarms (2.5 % less, good to 1.3) |
//! | threads tied to cores: the socket threads to one and the others to the other, or each manager to one | nothing beyond noise, by `taskset` in three ways. A fifth of the two cores is idle at 128 and at 512 clients, most of it while a thread that could run waits for the other core: above 70 % of load Linux does not look for an idle core that a woken thread could have |
//! | a few proposals held until earlier ones are committed, while busy (`pace`) | kept: 128 clients 2 % by itself, 12 % with the log's direct writes (`wal`), in thirty runs in turn |
//! | followers beyond a majority get their entries every 8 ms, while busy (`pace`) | kept: 16 clients 10,950/s without and 13,470 with it, p99 7.7 and 3.9 ms, in forty runs in turn; 128 clients 0 to 4 % more, and 4 µs less of processor. 4 ms give the same rate there |
//! | on top of these: followers that apply every 8 ms, or at a lower priority; the log thread at a higher one; `SCHED_BATCH`; threads tied to cores; all turns in place; mimalloc | each within 3 %, in 36 to 70 runs in turn: thrown out |
//! | batches of 16, 64 or 128 instead of 32; a lag of 16 ms instead of 8 | nothing in 50 to 150 runs in turn. A lag of 32 ms with all turns in place 6 %, as much as equal swarms differ, and a worse p99: thrown out. Half of the leader's socket thread is system calls, and nothing else in it more than 3 % |
//! | proposals held only behind 16 others | kept: 4 clients of a leader that counts as busy 3,240/s when held and 4,380 when not; 16 to 128 clients the same |
//! | followers spared from 400 changes a second on; commits told after 8 ms | a lone writer a tenth faster in one series of runs in turn, not at all in the next: thrown out |
//! | followers spared from 800 changes a second on, fifty runs in turn on six swarms | one and three writers 4 % faster, their p99 no better: not worth followers that lag so early, thrown out |
//! | while the log grows fast, no snapshot before it is twice the objects: a state that grows gets one at the end, not one at every tripling | kept: snapshots were 7 % of the machine while 150,000 resources were made, and with 600,000 a start takes 1.7 s from the log and from a snapshot alike |
//! | the same at any rate | a follower that missed those catches up in 4.6 s instead of 2.5, and a damaged log has no snapshot to fall back on: thrown out |
//! | the sockets of 64 local callers read before the first of their requests is looked at, so that no system call comes between those | 128 writers and 128 readers within 2 and 3 %, in thirty pairs: thrown out |
//! | an object that hides nothing encoded for a reader without a copy; an answer in one allocation; room kept for the answers of a whole round | kept: 128 readers 7.7 % (± 2.7) more, in forty pairs |
//! | the tail of a lone write, by a trace of the scheduler | p99 0.7 to 1.0 ms on a quiet host, 1.0 to 1.8 about when the next segment is filled (`wal`). Slower writes come in bursts that hold up any thread, also while both processors idle: nothing changed |
//!
//! Not here: disk (`wal`), sockets (`net`), what an entry means (`apply`).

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

use crate::types::api::{Answer, DiskLevel, DiskSpace, RaftReport};
use crate::types::log::StateHash;
use crate::types::object::{Profile, RaftSettings};
use crate::types::{Index, Member, NodeId, Position, RaftId, Status, Term};
use crate::wal::Persist;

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
