//! What managers tell of themselves: health, Raft, disk, links, and how far a root rotation is.

use serde::{Deserialize, Serialize};

use crate::types::object::Standing;
use crate::types::{ClusterId, Index, Member, MemberRole, NodeId, RaftId, Revision, Role, Term, Timestamp};

/// The swarm's root certificate. No secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootCaReport {
    /// The digest of what nodes are given to trust, as join tokens show it.
    pub digest: String,
    /// The certificates in it.
    pub roots: Vec<RootCertificate>,
    /// The swarm holds the key.
    pub has_key: bool,
    /// A rotation under way.
    pub rotation: Option<RotationReport>,
}

/// What a root certificate says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootCertificate {
    /// The digest of this certificate, as join tokens show it.
    pub digest: String,
    /// The digest of its public key: the `issuer` of certificates that it signs.
    pub issuer: String,
    /// Its subject.
    pub subject: String,
    /// Valid from.
    pub not_before: Timestamp,
    /// Valid through this second.
    pub not_after: Timestamp,
    /// The certificate, PEM.
    pub certificate: String,
}

/// A root rotation under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationReport {
    /// The new root.
    pub root: RootCertificate,
    /// When it became the target.
    pub started_at: Timestamp,
    /// Nodes that have a certificate.
    pub total: u64,
    /// Those of them that use one of the new root.
    pub converged: u64,
    /// How many of the others the rotation waits for.
    pub waiting: u64,
    /// Some of those: managers first, those without a connection before the others; at most [`MAX_ROTATION_NODES`].
    pub waiting_for: Vec<RotationNode>,
    /// Some that it does not wait for, and that have to join again if they are no further when it ends; as many at most.
    pub skipped: Vec<RotationNode>,
}

/// Nodes named in a [`RotationReport`], of either sort.
pub const MAX_ROTATION_NODES: usize = 100;

/// A node that has no certificate of the new root yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationNode {
    /// The node.
    pub node_id: NodeId,
    /// Its host name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// How far it is.
    pub standing: Standing,
    /// Since when it is no further.
    pub since: Timestamp,
    /// Whether the manager that answers is connected to it; `None` when that is not known.
    pub connected: Option<bool>,
    /// Why its request was refused, or empty.
    pub error: String,
    /// It was to be skipped. It is waited for all the same while too few managers would be left for a majority without it.
    pub in_skip_list: bool,
}

/// A member's state in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftState {
    /// Leads.
    Leader,
    /// Follows.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Catches up before it votes.
    Learner,
    /// Has no log yet.
    Joining,
    /// Takes no part: a worker has no log.
    Worker,
}

/// What raft knows of itself; refreshed by the raft thread, read by anyone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftReport {
    /// This member.
    pub raft_id: RaftId,
    /// What it does.
    pub state: RaftState,
    /// Who leads, if known.
    pub leader: Option<RaftId>,
    /// Who led last, if it is not known who leads now.
    pub last_leader: Option<RaftId>,
    /// Milliseconds since a leader was known; zero while one is.
    pub leaderless_ms: u64,
    /// This node leads and has applied its own term's first entry.
    pub serving: bool,
    /// The term.
    pub term: Term,
    /// The last entry known to be committed.
    pub commit: Index,
    /// The last entry applied.
    pub applied: Index,
    /// The first entry still in the log.
    pub first: Index,
    /// The last entry.
    pub last: Index,
    /// The last snapshot.
    pub snapshot: Index,
    /// Log bytes since the last snapshot.
    pub log_bytes: u64,
    /// Elections this node started since its process began.
    pub elections: u64,
    /// Voters and learners as of `applied`.
    pub members: Vec<Member>,
    /// What the leader knows of each member; empty elsewhere.
    pub progress: Vec<Progress>,
    /// Nodes this manager has a live connection to, itself included.
    pub reachable: Vec<NodeId>,
    /// What is wrong with the replicas' agreement, for people; empty when all is well.
    pub alarms: Vec<String>,
    /// How long the disk has not finished the oldest write that was ordered, milliseconds.
    pub unsynced_ms: u64,
    /// How much room there is for the log.
    pub disk: DiskSpace,
}

/// One thing that happened to raft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftEvent {
    /// How long ago, milliseconds.
    pub age_ms: u64,
    /// What, in one word, such as `election`, `slow-sync` or `snapshot-failed`.
    pub kind: String,
    /// For people.
    pub text: String,
}

/// What a manager knows of its own health. No secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// Its process.
    pub pid: u32,
    /// Its version.
    pub version: String,
    /// The node.
    pub node_id: NodeId,
    /// How often it has started.
    pub boot: u64,
    /// How long its process runs.
    pub uptime_ms: u64,
    /// It has its place in the swarm.
    pub joined: bool,
    /// What raft says of itself.
    pub raft: RaftReport,
    /// Syncs of the log since the process began.
    pub sync_count: u64,
    /// The median of them, microseconds.
    pub sync_p50_us: u64,
    /// 99 in a hundred are faster, microseconds.
    pub sync_p99_us: u64,
    /// The queues between its threads.
    pub queues: Vec<QueueReport>,
    /// What happened to raft lately, oldest first.
    pub events: Vec<RaftEvent>,
    /// Everything it counts, in Prometheus text format.
    pub metrics: String,
}

/// A queue between two threads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueReport {
    /// Its name.
    pub name: String,
    /// What waits in it now.
    pub depth: u64,
    /// What fits; zero when it is bounded otherwise.
    pub capacity: u64,
}

/// How a manager's disk is filled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskLevel {
    /// There is room.
    #[default]
    Ok,
    /// A leader refuses changes; what is in the log already still fits.
    Low,
    /// The next segment of the log cannot be made without the reserve, or the reserve is too small for a snapshot: a
    /// follower takes no entries either.
    Full,
}

/// How much room there is for the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// What that means.
    pub level: DiskLevel,
    /// Free bytes where the log is.
    pub free_bytes: u64,
    /// Bytes kept for snapshots on a full disk.
    pub reserve_bytes: u64,
    /// Segments of the log, the one that is written among them. Several short ones may count as one.
    pub segments: u64,
    /// Bytes to be freed until changes are taken again; zero while they are.
    pub needed_bytes: u64,
    /// The log's directory.
    pub dir: String,
}

impl DiskSpace {
    /// The report for a log whose open segment was removed or replaced: a full disk with no segments, where freeing space does not
    /// help. Like any full disk it makes a manager refuse entries and hand over, and peers of every version understand that.
    #[doc(hidden)]
    pub fn log_lost(dir: String) -> Self {
        Self { level: DiskLevel::Full, dir, ..Self::default() }
    }

    #[doc(hidden)]
    pub fn is_log_lost(&self) -> bool {
        self.level == DiskLevel::Full && self.segments == 0 && self.needed_bytes == 0
    }

    /// If the log is lost: what happened, and what to do about it.
    #[doc(hidden)]
    pub fn log_loss(&self) -> Option<(String, &'static str)> {
        let hint = "do not stop it yet, because its state is only in memory: run `skep backup save FILE --stale \
             --unencrypted` on it; then stop it and its tasks (`skep shim --stop --data-dir DIR`); if the other \
             managers are a majority, run `skep node rm --force NODE` on one of them and join again with an empty \
             data directory; otherwise move its data directory aside (keep it: it holds the node's volumes) and \
             run `skep backup restore FILE`";
        let message = || format!("the log in {} was removed or replaced, so its manager accepts no writes", self.dir);
        self.is_log_lost().then(|| (message(), hint))
    }
}

/// How far a member is, as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The member.
    pub raft_id: RaftId,
    /// The last entry known to be on its disk.
    pub matched: Index,
    /// `probe`, `replicate` or `snapshot`.
    pub state: String,
    /// Milliseconds since it last sent a message of raft's; `None` when it has sent none yet.
    pub heard_ms: Option<u64>,
}

/// A link to a peer; refreshed by the net thread.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// The peer.
    pub node_id: NodeId,
    /// Where it was reached or reached from.
    pub addr: String,
    /// A connection is up.
    pub alive: bool,
    /// Round trip of the last ping, microseconds; zero if none returned yet.
    pub rtt_us: u64,
    /// Its wall clock minus ours, milliseconds.
    pub clock_offset_ms: i64,
    /// Its median sync time, microseconds, as it reports it.
    pub sync_us: u64,
    /// Its disk is low or full, as it reports it.
    pub disk_low: bool,
}

/// `skep status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReport {
    /// This node.
    pub node_id: NodeId,
    /// Its name.
    pub name: String,
    /// The swarm.
    pub cluster_id: ClusterId,
    /// `ready`, `behind`, `no leader`, `log lost`, `joining` or `locked`; of a worker `ready`, `no manager` or `duplicate`.
    pub state: String,
    /// What this member does.
    pub role: RaftState,
    /// The leader's node id, if known.
    pub leader: Option<NodeId>,
    /// The leader's name, if known.
    pub leader_name: String,
    /// The term.
    pub term: Term,
    /// The last entry known to be committed.
    pub commit: Index,
    /// The last entry applied.
    pub applied: Index,
    /// The store's revision.
    pub revision: Revision,
    /// How many members vote.
    pub voters: u32,
    /// How many voters this manager has a live connection to, itself included.
    pub reachable: u32,
    /// How many voters may fail.
    pub tolerates: u32,
    /// Milliseconds since a leader was known; zero while one is.
    pub leaderless_ms: u64,
    /// The version of this manager.
    pub version: String,
    /// Warnings for the operator, such as an even number of voters.
    pub warnings: Vec<String>,
    /// Links to peers.
    pub links: Vec<LinkReport>,
    /// The manager that a worker is in touch with: who, and where.
    pub manager: Option<(NodeId, String)>,
    /// This node's certificate; `None` until it has one.
    pub certificate: Option<CertificateReport>,
}

impl StatusReport {
    /// Returns the node's state, or `None` if a newer skep reports one that this version does not know.
    #[doc(hidden)]
    pub fn known_state(&self) -> Option<ReportedState> {
        ReportedState::from_name(&self.state)
    }

    /// Whether the node reports `state`.
    #[doc(hidden)]
    pub fn is_in(&self, state: ReportedState) -> bool {
        self.known_state() == Some(state)
    }
}

/// The states of a node that [`StatusReport::state`] can name. Released versions send and compare the names, so the
/// names never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedState {
    /// A manager knows a leader, or a worker has a session with a manager.
    Ready,
    /// A manager knows a leader, and does not keep up with it.
    Behind,
    /// A manager knows no leader, or leads and does not serve yet.
    NoLeader,
    /// The log of a running manager was removed or replaced.
    LogLost,
    /// The node is not a member yet.
    Joining,
    /// A manager waits for the unlock key.
    Locked,
    /// A worker has no session with a manager.
    NoManager,
    /// Another machine holds the session of this worker's node.
    Duplicate,
}

impl ReportedState {
    const ALL: [Self; 8] = [
        Self::Ready,
        Self::Behind,
        Self::NoLeader,
        Self::LogLost,
        Self::Joining,
        Self::Locked,
        Self::NoManager,
        Self::Duplicate,
    ];

    /// The name on the wire, in JSON and in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Behind => "behind",
            Self::NoLeader => "no leader",
            Self::LogLost => "log lost",
            Self::Joining => "joining",
            Self::Locked => "locked",
            Self::NoManager => "no manager",
            Self::Duplicate => "duplicate",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }
}

/// A node's own certificate, and how its renewal goes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// The role it names.
    pub role: Role,
    /// Its end.
    pub expires_at: Timestamp,
    /// When the node asks for the next one, unless it is told to before.
    pub renews_at: Timestamp,
    /// Why the last attempt to get a new one came to nothing; empty when it did not.
    pub trouble: String,
}

/// One line of `skep members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The member's identity.
    pub node_id: NodeId,
    /// Its Raft id.
    pub raft_id: RaftId,
    /// Its host name.
    pub name: String,
    /// Where it listens.
    pub addr: String,
    /// Whether it votes.
    pub role: MemberRole,
    /// Whether it leads.
    pub leader: bool,
    /// Whether this manager has a live connection to it.
    pub reachable: bool,
    /// How far its log is known to be; only the leader knows.
    pub matched: Option<Index>,
    /// Round trip in microseconds.
    pub rtt_us: Option<u64>,
}
