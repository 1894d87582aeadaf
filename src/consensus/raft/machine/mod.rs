//! The raft thread's state machine: events in, [`Effects`] out.
//!
//! Usage: [`Machine::step`] for each event of a batch, then [`Machine::finish`] once, which runs raft-rs's ready loop.
//! raft-rs forbids touching it between `ready()` and `advance_append_async()`; both happen inside `finish` only.
//!
//! This file has the machine's state, its two entry points and small helpers. Each submodule handles one concern.

mod applying;
mod disk;
mod fence;
mod inbound;
mod lag;
mod leadership;
mod links;
mod membership;
mod pace;
mod ranking;
mod ready;
mod requests;
mod snapshots;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use raft::{
    Config, GetEntriesContext, ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole, Storage as _,
};

pub use self::pace::Pace;
use self::pace::Pacing;
use super::failover::{self, Failover};
use super::journal::{Cause, JournalEvent};
use super::orders::{Orders, Proposed, QueuedChange, QueuedChangeKind, Transfer};
use super::reads::Reads;
use super::storage::{LogView, SnapshotMark, entry_bytes};
use super::validate::{self, Invalid};
use super::{
    Applied, Effects, Event, FetchSnapshot, Leadership, Order, OrderResult, Outgoing, Replicated, Reply, Report, Stop,
    Timing, Token,
};
use crate::wal::{self, Persist};
use skep_base::codec::envelope;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::time::Instant;
use skep_base::types::api::{Answer, DiskLevel, DiskSpace, JoinAnswer, Progress, RaftState};
use skep_base::types::lag::Work;
use skep_base::types::log::{Command, Configuration, StateHash};
use skep_base::types::member::MemberChange;
use skep_base::types::object::Profile;
use skep_base::types::{Code, Index, Lineage, Member, MemberRole, NodeId, Position, RaftId, Status, Term};

/// Ticks between heartbeats. Heartbeats and their responses are half of an idle manager's work, and five per minimum
/// election timeout are enough.
const HEARTBEAT_TICKS: usize = 2;
/// A follower may defer so many ticks after a heartbeat. They are less than half of the shortest election timeout, so a
/// follower that gets them all after a stall still has time to hear its leader.
const DEFERRABLE_TICKS: usize = 4;
/// Entry bytes handed to the log and not yet synced, above which a leader refuses proposals and a follower drops
/// appends.
const MAX_UNSYNCED_BYTES: u64 = 64 << 20;
/// Maximum entry bytes handed to the apply thread and not yet applied. Further entries wait in the machine.
const MAX_APPLYING_BYTES: u64 = 16 << 20;
/// Entry bytes committed and not yet applied, above which a leader refuses proposals and a follower drops appends.
const MAX_UNAPPLIED_BYTES: u64 = 64 << 20;
/// Minimum interval between snapshots taken to free log segments when disk space is low.
const LOW_DISK_PAUSE: Duration = Duration::from_secs(30);
/// A leader sends a new commit index with its next entries, or alone after this delay.
const COMMIT_BROADCAST_DELAY: Duration = Duration::from_millis(2);
/// An unanswered ReadIndex round is retried after this long.
const READ_RETRY: Duration = Duration::from_millis(300);
/// A read fails after this long.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A snapshot is offered again if the follower has not fetched any of it for this long.
const SNAPSHOT_FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the caller of a leadership transfer waits for a new leader after this member steps down, in minimum
/// election timeouts.
const TRANSFER_ELECTION_TIMEOUTS: u32 = 2;
/// Initial backoff after a failed snapshot. It doubles up to [`SNAPSHOT_BACKOFF_MAX`].
const SNAPSHOT_BACKOFF: Duration = Duration::from_secs(2);
/// See [`SNAPSHOT_BACKOFF`].
const SNAPSHOT_BACKOFF_MAX: Duration = Duration::from_secs(600);
/// Message types accepted from a manager that is not a known member. The sender may have joined while this member was
/// partitioned. Unless this member accepts its entries and vote requests, the swarm can stay leaderless for ever.
const NON_MEMBER_MESSAGES: [MessageType; 5] = [
    MessageType::MsgAppend,
    MessageType::MsgHeartbeat,
    MessageType::MsgSnapshot,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestPreVote,
];
/// Maximum lag, in entries, of a member that counts as caught up. Hundreds of clients, or a few on a high-latency link,
/// keep this many entries in flight. A learner that lags more is not promoted. A voter that lags more is the last
/// choice for a transfer: raft-rs refuses proposals until the target catches up, and gives up after an election
/// timeout.
const MAX_LAG_ENTRIES: u64 = 4096;
/// Maximum lag, in bytes, of a learner that is promoted. With more, every write would wait for it to catch up.
const MAX_LEARNER_LAG_BYTES: u64 = 2 << 20;
/// A leader proposes a `Mark` entry after this many changes. At a mark, replicas compare state hashes and record the
/// voters' log positions.
const MARK_CHANGES: u64 = 4096;
/// A leader also proposes a `Mark` entry this long after the first change since the last one, so that the voters'
/// recorded log positions stay recent.
const MARK_AGE: Duration = Duration::from_secs(10);
/// Number of recent state hashes kept, for comparison with peers that report late.
const MARKS_KEPT: usize = 8;
/// The cumulative log size is sampled at this interval, in bytes, to map sizes to indexes.
const SIZE_GRAIN: u64 = 64 << 10;

/// What a machine starts from.
#[derive(Debug)]
pub struct Options {
    /// This member's Raft id.
    pub raft_id: RaftId,
    /// The node id in this member's certificate.
    pub node_id: NodeId,
    /// The swarm's lineage, which is sent to joining members.
    pub lineage: Lineage,
    /// The timing profile.
    pub profile: Profile,
    /// Thresholds and delays for batching.
    pub pace: Pace,
    /// Spreads election timeouts.
    pub seed: u64,
    /// Random per process: makes read contexts unique.
    pub nonce: u64,
    /// The log as recovered, entries after the last applied one in memory.
    pub log: LogView,
    /// The last entry applied.
    pub applied: Index,
    /// The replicated state that raft reads, as of `applied`.
    pub replicated: Replicated,
    /// Log bytes after the last snapshot.
    pub log_bytes: u64,
    /// Samples of the cumulative log size on disk, in order: an index, and the bytes up to and including that entry.
    pub log_ends: Vec<(Index, u64)>,
    /// The hard state on disk.
    pub hard_state: wal::HardState,
    /// The number of the last write requested from the log (`Persist::number`). The next is one more.
    pub persist_number: u64,
}

#[derive(Debug)]
struct InFlight {
    number: u64,
    ready: Option<u64>,
    since: Instant,
    sync: bool,
    bytes: u64,
    last: Option<Position>,
    hard_state: Option<wal::HardState>,
}

/// The Raft state that is synced to disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Durable {
    /// Term and vote.
    pub hard_state: wal::HardState,
    /// The last entry.
    pub last: Position,
}

#[derive(Debug, Default)]
struct Peer {
    up: bool,
    rtt_us: u64,
    sync_us: u64,
    disk: DiskLevel,
    has_work: bool,
    marks: VecDeque<(Index, u128)>,
    /// When the peer was offered its pending snapshot, or last fetched a part of it.
    snapshot: Option<Instant>,
    /// When the peer last sent a valid Raft message.
    heard: Option<Instant>,
}

/// The state machine that makes the raft thread's decisions.
pub struct Machine {
    node: RawNode<LogView>,
    raft_id: RaftId,
    node_id: NodeId,
    lineage: Lineage,
    profile: Profile,
    timing: Timing,
    seed: u64,
    timeout: failover::Timeout,
    replicated: Replicated,

    persist_number: u64,
    in_flight: VecDeque<InFlight>,
    unsynced_bytes: u64,
    durable: Durable,
    /// The commit index last handed to the log with a sync.
    commit_asked: Index,
    /// When the log was last asked for a sync.
    last_persist: Instant,
    /// On a leader, the commit index last sent to the followers. `commit_due` is when to send a newer one.
    commit_sent: Index,
    commit_due: Option<Instant>,

    committed: VecDeque<Entry>,
    committed_bytes: u64,
    handed: VecDeque<(Index, u64)>,
    applying_bytes: u64,
    applied: Index,
    /// The membership entry that the apply thread has yet to accept or refuse. Later entries are held back until
    /// raft-rs has the result.
    deciding: Option<(Index, ConfChange)>,
    /// The snapshot being installed: the number of the log write that records it, and its log index.
    installing: Option<(u64, Index)>,
    /// The apply thread's report that it has installed a snapshot, held back until the log has durably recorded the
    /// snapshot.
    installed_early: Option<Applied>,
    /// Vote responses that arrived early. The log thread sends vote requests right after its sync, so a response can
    /// overtake the [`Event::Persisted`] of that sync.
    early_votes: Vec<Message>,

    pacing: Pacing,
    windows: window::Windows,
    proposing: Vec<(Token, Bytes)>,
    pending: VecDeque<(Index, Term, Token)>,
    reads: Reads,
    /// The term and leader that ReadIndex rounds were last sent to.
    reads_sent_to: (u64, u64),
    /// A pre-vote request that arrived while this member still had a leader.
    early_request: Option<(Instant, Message)>,
    orders: Orders,
    failover: Failover,
    peers: BTreeMap<NodeId, Peer>,
    /// Senders that are not yet known as members, by Raft id.
    non_members: BTreeMap<u64, NodeId>,
    lag: lag::LagTests,

    leadership: Leadership,
    term_began: Index,
    /// The last term in which this member has proposed [`Replicated::floor_raise`].
    floor_raised_in: Option<Term>,
    last_leader: Option<RaftId>,
    leader_lost: Option<Instant>,
    elections: u64,
    ranking: ranking::Ranking,
    stopping: bool,
    /// The bytes that controllers may still write on a low disk, to carry out a stop or to replace tasks after a boot.
    low_disk_allowance: usize,
    /// A peer's disk is full.
    some_disk_full: bool,

    log_bytes: u64,
    /// The approximate size of a snapshot taken now; zero until something is applied.
    state_bytes: u64,
    sizes: VecDeque<(Index, u64)>,
    total_bytes: u64,
    creating_snapshot: bool,
    /// Backoff after a failed snapshot: the earliest retry, and the current delay.
    snapshot_backoff: Option<(Instant, Duration)>,
    offered: Option<(Message, Instant)>,
    /// The size of the last fetched snapshot, which determines when the next snapshot is due.
    fetched_bytes: u64,
    marks: VecDeque<StateHash>,
    changes_since_mark: u64,
    /// When the first change since the last `Mark` entry was committed.
    unmarked_since: Instant,
    mark_proposed: Option<Index>,
    /// The state hash mismatch that was logged last, and the log index at which the hashes were compared.
    alarm: Option<(Index, String)>,
    /// The (term, Raft id) of a leader whose log contradicts locally committed entries, and the alarm text.
    contradiction: Option<((u64, u64), String)>,
    /// A reason to take this replica out of service at the end of the current batch.
    fence_due: Option<Stop>,
    /// Set while a leader that must stop, because its state is wrong, transfers leadership.
    fencing: Option<fence::Fencing>,
    /// The role, term and leader at the end of the last batch, for the journal.
    noted: (StateRole, u64, u64),
    own_sync_us: u64,
    disk: DiskSpace,
    /// When low disk space last triggered a snapshot.
    low_disk_snapshot: Option<Instant>,
    retiring: Option<snapshots::Retiring>,
    /// The fewest log segments since low disk space last triggered a snapshot; `None` once the disk has room.
    low_disk_floor: Option<u64>,
    /// The log's last index when low disk space last triggered a snapshot, if that entry was not yet applied, as after
    /// a start. The snapshot does not cover unapplied entries, so it may not have freed their segment.
    low_disk_tail: Option<Index>,
    effects: Effects,
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.node.raft;
        write!(f, "raft {} {:?} term {} applied {}", self.raft_id, raft.state, raft.term, self.applied)
    }
}

impl Machine {
    /// Creates a member from its recovered log. A sole voter campaigns at once.
    pub fn new(now: Instant, options: Options) -> Result<Self, raft::Error> {
        let timing = Timing::of(options.profile);
        let inflight_bytes: u64 = if options.profile == Profile::Sdcard { 2 << 20 } else { 8 << 20 };
        // raft-rs sends all entries of a probe again once the follower has answered a part of it.
        let message_bytes = super::frames::frame_bytes(options.profile).min(256 << 10) as u64;
        let config = Config {
            id: options.raft_id.0,
            election_tick: timing.election_ticks,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: options.applied.0,
            max_size_per_msg: message_bytes,
            max_inflight_msgs: (inflight_bytes / message_bytes) as usize,
            check_quorum: !planted(Fault::NoCheckQuorum),
            pre_vote: !planted(Fault::NoPreVote),
            read_only_option: if planted(Fault::LeaderReadsAlone) {
                ReadOnlyOption::LeaseBased
            } else {
                ReadOnlyOption::Safe
            },
            batch_append: true,
            // See `broadcast_commit`.
            skip_bcast_commit: true,
            max_uncommitted_size: 64 << 20,
            max_committed_size_per_ready: 4 << 20,
            ..Config::default()
        };
        let last = options.log.last();
        let node = RawNode::new(&config, options.log, &super::logger::logger())?;
        let mut machine = Self {
            node,
            raft_id: options.raft_id,
            node_id: options.node_id,
            lineage: options.lineage,
            profile: options.profile,
            timing,
            seed: options.seed,
            timeout: failover::Timeout::default(),
            replicated: options.replicated,
            persist_number: options.persist_number,
            in_flight: VecDeque::new(),
            unsynced_bytes: 0,
            durable: Durable { hard_state: options.hard_state, last },
            commit_asked: options.hard_state.commit,
            last_persist: now,
            commit_sent: Index(0),
            commit_due: None,
            committed: VecDeque::new(),
            committed_bytes: 0,
            handed: VecDeque::new(),
            applying_bytes: 0,
            applied: options.applied,
            deciding: None,
            installing: None,
            installed_early: None,
            early_votes: Vec::new(),
            pacing: Pacing::new(options.pace, now, last.index),
            windows: window::Windows::new(config.max_inflight_msgs),
            proposing: Vec::new(),
            pending: VecDeque::new(),
            reads: Reads::new(options.nonce),
            reads_sent_to: (0, 0),
            early_request: None,
            orders: Orders::default(),
            failover: Failover::default(),
            peers: BTreeMap::new(),
            non_members: BTreeMap::new(),
            lag: lag::LagTests::default(),
            leadership: Leadership::default(),
            term_began: Index(0),
            floor_raised_in: None,
            last_leader: None,
            leader_lost: Some(now),
            elections: 0,
            ranking: ranking::Ranking::default(),
            stopping: false,
            some_disk_full: false,
            log_bytes: options.log_bytes,
            state_bytes: 0,
            total_bytes: options.log_ends.last().map_or(0, |(_, bytes)| *bytes),
            sizes: options.log_ends.into(),
            creating_snapshot: false,
            snapshot_backoff: None,
            offered: None,
            fetched_bytes: 0,
            marks: VecDeque::new(),
            changes_since_mark: 0,
            unmarked_since: now,
            mark_proposed: None,
            alarm: None,
            contradiction: None,
            fence_due: None,
            fencing: None,
            noted: (StateRole::Follower, 0, 0),
            own_sync_us: 0,
            disk: DiskSpace::default(),
            low_disk_snapshot: None,
            retiring: None,
            low_disk_floor: None,
            low_disk_tail: None,
            // The machine may have booted, and its tasks may have been reported lost before that.
            low_disk_allowance: disk::ALLOWANCE_BYTES,
            effects: Effects::default(),
        };
        machine.effects.peers = Some(machine.replicated.members.clone());
        machine.set_election_timeout();
        // The previous process may have exited between writing a snapshot and compacting the log.
        let snapshot = machine.node.store().snapshot_mark().position;
        machine.compact(snapshot);
        machine.conclude_removal();
        if machine.is_sole_voter() {
            machine.campaign(Cause::Alone);
        }
        Ok(machine)
    }

    /// Takes one event. Reads no clock and does no I/O. Call [`Machine::finish`] after the last of a batch.
    pub fn step(&mut self, now: Instant, event: Event) {
        match event {
            Event::Tick => self.on_tick(now),
            Event::Peer { from, message } => self.on_peer(now, from, message),
            Event::Propose { token, command } => self.on_propose(token, command),
            Event::Read { token } if planted(Fault::StaleRead) => {
                self.effects.replies.push(Reply::ReadReady(vec![token]));
            }
            Event::Read { token } if self.fencing.is_some() => {
                self.effects.replies.push(Reply::ReadFailed(vec![token]));
            }
            Event::Read { token } => self.reads.add(now, token),
            Event::Order { token, order } => self.on_order(token, order),
            Event::Persisted { number } => {
                self.note_slow_sync(now, number);
                self.on_persisted(number);
            }
            Event::Applied(applied) => self.on_applied(applied),
            Event::Fetched { fetch, entries } => {
                let context: GetEntriesContext = self.node.mut_store().fetched(fetch, entries);
                self.node.on_entries_fetched(context);
                self.node.mut_store().drop_fetched();
            }
            Event::SnapshotCreated { mark } => self.on_snapshot_created(now, mark),
            Event::SnapshotFailed => {
                // The failed snapshot freed no segment, so allow a retry.
                self.low_disk_floor = None;
                self.creating_snapshot = false;
                let previous = self.snapshot_backoff.map_or(Duration::ZERO, |(_, pause)| pause);
                let pause = Backoff::new(SNAPSHOT_BACKOFF, SNAPSHOT_BACKOFF_MAX).after(previous);
                self.snapshot_backoff = Some((now + pause, pause));
                self.effects.happened.push(JournalEvent::SnapshotFailed);
                let status = Status::new(Code::Internal, "the snapshot could not be written; the log says why");
                self.finish_snapshot_orders(OrderResult::Refused(status));
            }
            Event::SnapshotFetched { position, bytes } => self.on_snapshot_fetched(position, bytes),
            Event::SnapshotNotFetched { position } => {
                self.effects.happened.push(JournalEvent::SnapshotNotFetched { index: position.index });
                if self.offered.as_ref().is_some_and(|(message, _)| snapshot_position(message) == position) {
                    self.offered = None;
                }
            }
            Event::SnapshotServing { node } => {
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.snapshot = Some(now);
                }
                self.lag.snapshot_moved(node);
            }
            Event::Link { node, up, refused } => self.on_link(now, node, up, refused),
            Event::Unreachable { node } => {
                if let Some(id) = self.raft_id_of(node) {
                    self.node.report_unreachable(id.0);
                }
            }
            Event::Measured { node, rtt_us, sync_us, mark } => self.on_measured(node, rtt_us, sync_us, mark),
            Event::PeerDisk { node, level } => {
                self.peers.entry(node).or_default().disk = level;
                self.some_disk_full = self.peers.values().any(|peer| peer.disk == DiskLevel::Full);
            }
            Event::Work { node, has_work } => self.on_work(node, has_work),
            Event::WorkFailed { term } => self.on_failed_work(term),
            Event::Retire { upto } => self.on_retire(upto),
            Event::SnapshotUnreadable { position } => self.on_snapshot_unreadable(position),
            Event::Unreadable { upto } => self.on_unreadable(upto),
            Event::DiskSpace(space) => self.on_disk_space(space),
            Event::OwnSync { sync_us } => self.own_sync_us = sync_us,
            Event::Rotten { what } => self.fence_due = Some(Stop::Rotten(what)),
            Event::Stopping => {
                self.stopping = true;
                self.hand_over();
            }
        }
        self.set_election_timeout();
    }

    /// Ends a batch of events. Submits the collected proposals unless they wait for a larger batch ([`Pace`]), runs
    /// raft-rs's ready loop, and returns all effects since the last call.
    pub fn finish(&mut self, now: Instant) -> Effects {
        let seed = self.seed;
        let id = self.raft_id.0;
        let jitter = || failover::spread(seed, id, now.as_nanos(), 2);
        if self.failover.due(now, jitter) && self.node.raft.leader_id == 0 {
            self.campaign(self.failover.cause());
        }
        self.pacing.count(now, self.node.raft.raft_log.last_index());
        let lingers = self.batch_lingers(now);
        if !lingers {
            self.propose_collected();
        }
        self.propose_floor_raise();
        self.propose_membership();
        if !lingers {
            self.begin_reads(now);
            self.broadcast_commit(now);
        }
        self.end_sparing(now);
        self.run_ready_loop(now);
        if !lingers && self.reads.can_begin() && self.can_read() {
            // A ReadIndex round has just finished, so the waiting reads can start another.
            self.begin_reads(now);
            self.run_ready_loop(now);
        }
        self.begin_sparing(now);
        self.hand_to_apply(now);
        self.note_leadership(now);
        self.note_role();
        self.watch_fence(now);
        let applied = if planted(Fault::ReadBeforeApplied) { Index(u64::MAX) } else { self.applied };
        let ready = self.reads.ready(applied);
        if !ready.is_empty() {
            self.effects.replies.push(Reply::ReadReady(ready));
        }
        let done = self.applied.min(self.durable.last.index);
        let everywhere = self.matched_everywhere();
        self.node.mut_store().evict(done, everywhere);
        self.effects.fetch = self.node.mut_store().take_fetches();
        self.set_election_timeout();
        self.check_snapshot_due(now);
        std::mem::take(&mut self.effects)
    }

    /// When to call [`Machine::finish`] even if no event arrives.
    pub fn deadline(&self) -> Option<Instant> {
        // Ignore read retries while no ReadIndex round can begin. An overdue deadline would make the caller spin.
        let retry = if self.can_read() { self.reads.next_retry(READ_RETRY) } else { None };
        // While proposals wait for a larger batch, read retries and the commit index wait too, and are sent with that
        // batch.
        let [retry, commit] = if self.pacing.has_batch() { [None, None] } else { [retry, self.commit_due] };
        [self.failover.deadline(), retry, self.fence_deadline(), commit, self.pacing.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Time from one [`Event::Tick`] to the next. A leader ticks only once per heartbeat, because it has nothing to do
    /// in between.
    pub fn tick_interval(&self) -> Duration {
        Duration::from_millis(self.timing.tick_ms * self.ticks_at_once() as u64)
    }

    /// How many of the next ticks may wait for another event, provided that they are delivered before that event.
    ///
    /// A follower that has just heard its leader is far from an election, so it need not wake for each tick.
    pub fn deferrable_ticks(&self) -> u32 {
        let raft = &self.node.raft;
        let follows = raft.state == StateRole::Follower && raft.leader_id != 0;
        if follows { DEFERRABLE_TICKS.saturating_sub(raft.election_elapsed) as u32 } else { 0 }
    }

    fn ticks_at_once(&self) -> usize {
        if self.is_leader() { HEARTBEAT_TICKS } else { 1 }
    }

    pub const fn node_id(&self) -> NodeId {
        self.node_id
    }

    pub const fn profile(&self) -> Profile {
        self.profile
    }

    /// Who leads, as last announced.
    pub const fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// The Raft state that is synced to disk.
    pub const fn durable(&self) -> Durable {
        self.durable
    }

    /// This replica's state hash at the latest `Mark` entry.
    pub fn last_mark(&self) -> Option<StateHash> {
        self.marks.back().copied()
    }

    fn send(&mut self, message: Message) {
        if !self.pacing.spares(&message)
            && let Some(outgoing) = self.address(message)
        {
            self.effects.messages.push(outgoing);
        }
    }

    fn address(&self, mut message: Message) -> Option<Outgoing> {
        let to = self.node_of(message.to)?;
        // Look up terms in the log only if this member still leads in the message's term. Otherwise another leader may
        // have changed the log since the message was created.
        let leads = self.is_leader() && message.term == self.node.raft.term;
        let term = |index| if leads { self.node.raft.raft_log.term(index).ok() } else { None };
        // raft-rs returns term 0 for compacted entries.
        let term = |index: u64| term(index).filter(|term| *term != 0 || index == 0);
        set_predecessor(&mut message, term)?;
        self.mark_chosen(&mut message);
        Some(Outgoing { to, message })
    }

    fn node_of(&self, id: u64) -> Option<NodeId> {
        let member = self.replicated.members.iter().find(|member| member.raft_id.0 == id);
        member.map(|member| member.node_id).or_else(|| self.non_members.get(&id).copied())
    }

    fn raft_id_of(&self, node: NodeId) -> Option<RaftId> {
        let member = self.replicated.members.iter().find(|member| member.node_id == node);
        let non_member = || self.non_members.iter().find(|(_, id)| **id == node).map(|(id, _)| RaftId(*id));
        member.map(|member| member.raft_id).or_else(non_member)
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.replicated.members.iter().filter(|member| member.role == MemberRole::Voter)
    }

    fn configuration(&self) -> Configuration {
        let of = |role| {
            let members = self.replicated.members.iter().filter(move |member| member.role == role);
            members.map(|member| member.raft_id).collect()
        };
        Configuration { voters: of(MemberRole::Voter), learners: of(MemberRole::Learner) }
    }

    /// This member's rank by Raft id among the voters other than `dead`.
    fn rank_without(&self, dead: RaftId) -> u32 {
        let before = self.voters().filter(|member| member.raft_id != dead && member.raft_id < self.raft_id);
        before.count() as u32
    }

    fn is_member(&self) -> bool {
        self.replicated.members.iter().any(|member| member.raft_id == self.raft_id)
    }

    fn is_up(&self, node: NodeId) -> bool {
        node == self.node_id || self.peers.get(&node).is_some_and(|peer| peer.up)
    }

    fn heard_ms(&self, now: Instant, member: &Member) -> Option<u64> {
        if member.raft_id == self.raft_id {
            return Some(0);
        }
        let heard = self.peers.get(&member.node_id)?.heard?;
        Some(now.since(heard).as_millis() as u64)
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn is_candidate(&self) -> bool {
        matches!(self.node.raft.state, StateRole::Candidate | StateRole::PreCandidate)
    }

    fn is_sole_voter(&self) -> bool {
        let mut voters = self.voters();
        voters.next().is_some_and(|member| member.raft_id == self.raft_id) && voters.next().is_none()
    }

    fn campaign(&mut self, cause: Cause) {
        let raft = &self.node.raft;
        // Check here whether this member may campaign: raft-rs would let a learner campaign and even win, and panics if
        // there are no voters.
        let unsynced = self.is_sole_voter() && (!self.in_flight.is_empty() || self.is_unsynced());
        let must_wait = unsynced || self.is_installing();
        if raft.promotable() && !self.is_leader() && !must_wait {
            self.elections += 1;
            self.effects.happened.push(JournalEvent::Campaigned { term: Term(raft.term + 1), cause });
            if let Err(error) = self.node.campaign() {
                debug!("raft did not campaign: {error}");
            }
        }
    }

    fn set_election_timeout(&mut self) {
        let raft = &self.node.raft;
        let role = match raft.state {
            StateRole::Follower => 0,
            StateRole::Candidate => 1,
            StateRole::Leader => 2,
            StateRole::PreCandidate => 3,
        };
        let ticks = self.timeout.get(self.seed, self.raft_id.0, raft.term, role, self.timing.election_ticks);
        self.node.raft.set_randomized_election_timeout(ticks);
    }

    /// The status shown to operators and other threads.
    pub fn report(&self, now: Instant) -> Report {
        let raft = &self.node.raft;
        let learner =
            self.replicated.members.iter().any(|m| m.raft_id == self.raft_id && m.role == MemberRole::Learner);
        let state = match raft.state {
            StateRole::Leader => RaftState::Leader,
            StateRole::Candidate | StateRole::PreCandidate => RaftState::Candidate,
            StateRole::Follower if self.replicated.members.is_empty() => RaftState::Joining,
            StateRole::Follower if learner => RaftState::Learner,
            StateRole::Follower => RaftState::Follower,
        };
        let progress = if self.is_leader() {
            let members = self.replicated.members.iter();
            members
                .filter_map(|member| {
                    let progress = raft.prs().get(member.raft_id.0)?;
                    Some(Progress {
                        raft_id: member.raft_id,
                        matched: Index(progress.matched),
                        state: progress.state.to_string().to_lowercase().replace("state", ""),
                        heard_ms: self.heard_ms(now, member),
                    })
                })
                .collect()
        } else {
            Vec::new()
        };
        let unsynced = self.in_flight.iter().find(|flight| flight.sync);
        let reachable = self.peers.iter().filter(|(_, peer)| peer.up).map(|(node, _)| *node);
        Report {
            raft_id: self.raft_id,
            state,
            leader: (raft.leader_id != 0).then_some(RaftId(raft.leader_id)),
            last_leader: self.last_leader,
            leaderless_ms: self.leader_lost.map_or(0, |since| now.since(since).as_millis() as u64),
            serving: self.leadership.serving,
            term: Term(raft.term),
            commit: Index(raft.raft_log.committed),
            applied: self.applied,
            first: self.node.store().first(),
            last: Index(self.node.store().last_index().unwrap_or(0)),
            snapshot: self.node.store().snapshot_mark().position.index,
            log_bytes: self.log_bytes,
            elections: self.elections,
            members: self.replicated.members.clone(),
            progress,
            reachable: reachable.chain([self.node_id]).collect(),
            alarms: self.alarms(),
            unsynced_ms: unsynced.map_or(0, |flight| now.since(flight.since).as_millis() as u64),
            disk: self.disk.clone(),
        }
    }

    /// Brings the log indexes of an earlier [`Self::report`] up to date, which takes no allocation.
    pub fn update_indexes(&self, report: &mut Report) {
        let raft = &self.node.raft;
        let log = self.node.store();
        report.commit = Index(raft.raft_log.committed);
        report.applied = self.applied;
        report.first = log.first();
        report.last = Index(log.last_index().unwrap_or(0));
        report.snapshot = log.snapshot_mark().position.index;
        report.log_bytes = self.log_bytes;
        for shown in &mut report.progress {
            shown.matched = raft.prs().get(shown.raft_id.0).map_or(shown.matched, |progress| Index(progress.matched));
        }
    }
}

/// Makes an append's `index` and `log_term` refer to the entry before its first one.
///
/// raft-rs batches entries into an unsent append to the same member. If that append is empty, raft-rs does not check
/// that the entries follow its `index`. So when a joiner rejects a probe of the log's end, entries from the log's start
/// can be added to another such probe.
///
/// Returns `None` if the predecessor's term is no longer known. The caller drops the message, and the entries are
/// resent after the next heartbeat.
fn set_predecessor(message: &mut Message, term: impl Fn(u64) -> Option<u64>) -> Option<()> {
    // ReadIndex rounds carry their context in an entry that has no log index.
    let first = if message.msg_type == MessageType::MsgAppend { message.entries.first() } else { None };
    let Some(before) = first.map(|first| first.index.saturating_sub(1)) else { return Some(()) };
    if before != message.index {
        message.log_term = term(before)?;
        message.index = before;
    }
    Some(())
}

fn snapshot_position(message: &Message) -> Position {
    let metadata = message.get_snapshot().get_metadata();
    Position { term: Term(metadata.term), index: Index(metadata.index) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::RaftSettings;

    /// Member 1 of `voters` voters, with an empty log after a snapshot at index 1.
    pub(super) fn machine(now: Instant, voters: u64) -> Machine {
        let base = Position { term: Term(1), index: Index(1) };
        let members = (1..=voters).map(|id| Member {
            raft_id: RaftId(id),
            node_id: NodeId(id.into()),
            addr: format!("10.0.0.{id}:4242"),
            role: MemberRole::Voter,
        });
        let configuration = Configuration { voters: (1..=voters).map(RaftId).collect(), learners: Vec::new() };
        let mark = SnapshotMark { position: base, configuration: configuration.clone(), bytes: 10 };
        let mut hard_state = raft::eraftpb::HardState::default();
        hard_state.term = 1;
        hard_state.commit = 1;
        let log = LogView::new(base, Vec::new(), base, Vec::new(), mark, &configuration, hard_state);
        let settings = RaftSettings::for_profile(Profile::Lan);
        let options = Options {
            raft_id: RaftId(1),
            node_id: NodeId(1),
            lineage: Lineage(1),
            profile: Profile::Lan,
            pace: Pace::default(),
            seed: 1,
            nonce: 1,
            log,
            applied: Index(1),
            replicated: Replicated {
                members: members.collect(),
                next_raft_id: RaftId(voters + 1),
                settings,
                floor_raise: None,
            },
            log_bytes: 0,
            log_ends: Vec::new(),
            hard_state: wal::HardState { term: Term(1), vote: RaftId(0), commit: Index(1) },
            persist_number: 0,
        };
        Machine::new(now, options).unwrap()
    }

    fn append(index: u64, log_term: u64, entries: &[(u64, u64)]) -> Message {
        let mut message = Message::default();
        message.msg_type = MessageType::MsgAppend;
        message.index = index;
        message.log_term = log_term;
        let entries = entries.iter().map(|&(term, index)| {
            let mut entry = Entry::default();
            entry.term = term;
            entry.index = index;
            entry
        });
        message.entries = entries.collect::<Vec<_>>().into();
        message
    }

    #[test]
    fn a_term_from_far_ahead_is_not_taken() {
        let now = Instant::from_nanos(1_000_000_000);
        for (ahead, taken) in [(1 << 50, false), ((1 << 20) + 1, false), (1 << 20, true)] {
            let mut machine = machine(now, 3);
            let before = machine.node.raft.term;
            let mut message = Message { from: 2, to: 1, term: before + ahead, ..Message::default() };
            message.msg_type = MessageType::MsgHeartbeat;
            machine.step(now, Event::Peer { from: NodeId(2), message });
            let expected = if taken { before + ahead } else { before };
            assert_eq!(machine.node.raft.term, expected, "{ahead}");
        }
    }

    #[test]
    fn an_append_names_the_entry_before_its_first() {
        // A log of terms 1, 1, 2, 3 whose first entry is gone.
        let term = |index: u64| [None, Some(1), Some(2), Some(3)].get(index as usize - 1).copied().flatten();
        let check = |mut message: Message| {
            let sent = set_predecessor(&mut message, term).is_some();
            sent.then_some((message.index, message.log_term))
        };
        assert_eq!(check(append(4, 3, &[])), Some((4, 3)), "a probe of the end");
        assert_eq!(check(append(2, 1, &[(2, 3), (3, 4)])), Some((2, 1)), "as raft-rs made it");
        assert_eq!(check(append(4, 3, &[(2, 3), (3, 4)])), Some((2, 1)), "entries that joined a probe of the end");
        assert_eq!(check(append(4, 3, &[(1, 2)])), None, "what stood before is compacted");
        let mut read = append(0, 0, &[(0, 0)]);
        read.msg_type = MessageType::MsgReadIndex;
        assert_eq!(check(read), Some((0, 0)), "the context of a read");
    }
}
