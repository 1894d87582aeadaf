//! Copies of all that is replicated: backups, and snapshots for a follower that lags.

use serde::{Deserialize, Serialize};

use crate::types::{ClusterId, Lineage, Member, NodeId, Position, Revision, Timestamp};

/// Asks for everything: all that is replicated, secrets and keys with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRequest {
    /// From the local store as it is, leader or not; else it has everything that was committed when it was asked for.
    pub stale: bool,
}

/// What a backup is of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// When it was made, by the clock of the manager that made it.
    pub created_at: Timestamp,
    /// The version of skep that made it.
    pub version: String,
    /// The manager that made it.
    pub node_id: NodeId,
    /// The swarm.
    pub cluster_id: ClusterId,
    /// Its history.
    pub lineage: Lineage,
    /// The last log entry in it.
    pub position: Position,
    /// The revision of the state.
    pub revision: Revision,
    /// The members of the Raft group.
    pub members: Vec<Member>,
    /// The format of the replicated bytes.
    pub feature_level: u32,
    /// The hash of the state.
    pub hash: u128,
}

/// Asks for a snapshot file of the sender's store, for a follower that lags too far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRequest {
    /// The snapshot that the raft message described.
    pub position: Position,
    /// Continue after so many bytes.
    pub offset: u64,
}
