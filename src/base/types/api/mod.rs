//! Requests and answers: what travels between command line, managers and nodes.
//!
//! Every call is one request body and one answer body, or a stream of answer bodies ([`Call::is_stream`]). Bodies are
//! versioned envelopes of the types here (`codec::envelope`).

use serde::{Deserialize, Serialize};

use super::{Caller, ClusterId, Lineage, NodeId, Position, RaftId, Revision};

mod copy;
mod node;
mod read;
mod report;
mod watch;
mod write;

pub use copy::*;
pub use node::*;
pub use read::*;
pub use report::*;
pub use watch::*;
pub use write::*;

/// A call, by its number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u16)]
pub enum Call {
    /// [`Query`] to [`Answer`]: reads.
    Query = 1,
    /// [`WriteRequest`] to [`Answer::Written`].
    Write = 2,
    /// [`WatchRequest`] to a stream of [`WatchItem`].
    Watch = 3,
    /// [`Admin`] to [`Answer`]: acts on this manager (transfer, snapshot, leave).
    Admin = 4,
    /// [`BackupRequest`] to a stream: one [`BackupInfo`], then the raw bytes of the state.
    Backup = 5,
    /// Nothing to [`Answer::Diagnosis`]: what this manager knows of its own health, leader or not, member or not.
    Diagnose = 6,
    /// [`UnlockRequest`] to [`Answer::Done`]: gives a locked manager its unlock key.
    Unlock = 7,
    /// [`SnapshotRequest`] to a stream of raw snapshot bytes.
    Snapshot = 16,
    /// [`ResolveAddress`] to [`Answer::Address`].
    ResolveAddress = 17,
    /// Nothing to [`Answer::Done`]: answered by every manager that can be reached, a joiner too.
    Health = 18,
    /// [`JoinRequest`] to [`JoinAnswer`].
    Join = 32,
    /// [`LeaveRequest`] to [`Answer::Done`].
    Leave = 33,
    /// [`SetAddressRequest`] to [`Answer::Done`].
    SetAddress = 34,
    /// Nothing to the root certificate.
    GetRoot = 48,
    /// A signing request to a certificate.
    Issue = 49,
    /// A node id to its certificate.
    CertificateStatus = 50,
    /// [`ReportRequest`] to [`Answer::Done`]: what a node says of itself.
    Report = 51,
    /// [`SessionRequest`] to a stream of [`SessionItem`]: what the swarm tells a node of itself.
    Session = 64,
    /// A list of node ids to [`Answer::Done`]: a manager tells the leader who keeps a session with it.
    Vouch = 65,
    /// Nothing to [`Answer::UnlockKey`]: what a manager seals its keys under.
    GetUnlockKey = 52,
}

impl Call {
    /// Every call, for tables and tests.
    pub const ALL: [Self; 20] = [
        Self::Query,
        Self::Write,
        Self::Watch,
        Self::Admin,
        Self::Backup,
        Self::Diagnose,
        Self::Unlock,
        Self::Snapshot,
        Self::ResolveAddress,
        Self::Health,
        Self::Join,
        Self::Leave,
        Self::SetAddress,
        Self::GetRoot,
        Self::Issue,
        Self::CertificateStatus,
        Self::Report,
        Self::Session,
        Self::Vouch,
        Self::GetUnlockKey,
    ];

    /// The call of this number.
    pub fn from_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|call| *call as u16 == number)
    }

    /// Whether the answer is a stream.
    pub const fn is_stream(self) -> bool {
        matches!(self, Self::Watch | Self::Backup | Self::Snapshot | Self::Session)
    }
}

/// The first frame on a connection, both ways between managers, from the manager only on others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The wire protocol spoken.
    pub protocol: u16,
    /// The swarm.
    pub cluster_id: ClusterId,
    /// The sender.
    pub node_id: NodeId,
    /// Its Raft id; `None` before it has joined.
    pub raft_id: Option<RaftId>,
    /// Its history.
    pub lineage: Lineage,
    /// How often it has started; raised and synced at each start.
    pub boot: u64,
    /// Random per process: the same boot with another nonce is a copied directory.
    pub nonce: u64,
    /// The last durable log entry, so that a member that was rolled back is noticed.
    pub last: Position,
    /// Where it listens.
    pub advertise: String,
    /// The newest format of replicated bytes it understands.
    pub feature_level: u32,
    /// The revision its store is at; callers make change ids after it.
    pub revision: Revision,
}

/// The protocol number in [`Hello`].
pub const PROTOCOL: u16 = 1;
/// The feature level this build writes and understands.
pub const FEATURE_LEVEL: u32 = 10;
/// The lowest feature level of a running peer that this build works with. Stored data may have any level.
pub const OLDEST_LEVEL: u32 = 9;

/// A call passed on by a follower, with who made it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarded {
    /// The verified caller.
    pub caller: Caller,
    /// Where the caller connected from, for the observed IP of a join.
    pub addr: String,
}
