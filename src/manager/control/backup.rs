//! The state of a backup stream: a snapshot of the store, and how much of it has been sent.

use std::sync::Arc;

use bytes::Bytes;

use super::Context;
use skep_base::codec::envelope;
use skep_base::sys::heavy::Heavy;
use skep_base::types::api::{BackupInfo, FEATURE_LEVEL};
use skep_base::types::error::{Code, Status};
use skep_base::types::{ClusterId, NodeId, Timestamp};
use skep_consensus::store::{SnapshotEncoder, State};
use skep_transport::net::requests::Pull;

/// The maximum size of a part. It is well below the flow-control window, so that a slow reader still sees progress.
const PART_BYTES: usize = 64 << 10;

/// A backup in progress. It sends a [`BackupInfo`], then the state in the snapshot format.
///
/// The backup holds one encoded chunk and a copy-on-write snapshot, whose memory cost grows as the store changes.
///
/// Nothing is redacted: a backup without its secrets could not be restored.
pub struct Backup {
    info: Option<Bytes>,
    /// The control service counts running backups by the clones of this `Arc`. The clone is dropped together with the
    /// encoder, so this backup counts as running until its snapshot is freed.
    encoder: Heavy<(SnapshotEncoder, Arc<()>)>,
    pending: Bytes,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The bytes hold secrets.
        f.debug_struct("Backup").finish_non_exhaustive()
    }
}

impl Backup {
    /// Starts a backup of `state` on the manager that `context` describes. The backup holds `under_way` while it runs.
    pub fn new(state: State, context: &Context, now_ms: u64, under_way: Arc<()>) -> Self {
        let info = Self::describe(&state, &context.version, context.node_id, context.cluster_id, now_ms);
        let info = Some(envelope::encode(&info).into());
        let takes_long = state.is_large();
        let encoder = Heavy::new((SnapshotEncoder::new(state), under_way), takes_long);
        Self { info, encoder, pending: Bytes::new() }
    }

    /// The head of a backup that the manager `node_id` makes of `state`.
    pub fn describe(state: &State, version: &str, node_id: NodeId, cluster_id: ClusterId, now_ms: u64) -> BackupInfo {
        BackupInfo {
            created_at: Timestamp(now_ms),
            version: version.to_owned(),
            node_id,
            cluster_id,
            lineage: state.lineage(),
            position: state.applied(),
            revision: state.revision(),
            members: state.members().values().cloned().collect(),
            feature_level: state.cluster().map_or(FEATURE_LEVEL, |cluster| cluster.feature_level),
            hash: state.hash(),
        }
    }

    /// The next part, of at most `room` bytes.
    pub(super) fn pull(&mut self, room: usize) -> Pull {
        if let Some(info) = self.info.take_if(|info| info.len() <= room) {
            return Pull::Part(info);
        }
        if self.info.is_some() {
            return Pull::Full;
        }
        if self.pending.is_empty() {
            match self.encoder.0.next() {
                Some(Ok(chunk)) => self.pending = chunk.into(),
                Some(Err(error)) => {
                    error!("a backup was aborted: {error}");
                    let status = Status::new(Code::Internal, format!("the backup was aborted: {error}"));
                    return Pull::End(
                        status.with_hint("take the backup from another manager, and check this manager's log"),
                    );
                }
                None => return Pull::Done,
            }
        }
        let part = self.pending.split_to(self.pending.len().min(room).min(PART_BYTES));
        Pull::Part(part)
    }
}
