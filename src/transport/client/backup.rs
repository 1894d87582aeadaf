//! Streams a backup of the swarm from a manager, and reads the status of the backups and the key that opens them.

use std::time::Duration;

use super::{Client, ClientError};
use skep_base::codec::frame::{END, FrameKind, INITIAL_CREDIT};
use skep_base::codec::{envelope, request};
use skep_base::sys::time::monotonic;
use skep_base::types::api::{BackupInfo, BackupRequest, Call};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::workload::backup::repository::RecoveryKey;
use skep_base::types::workload::backup::status::BackupStatus;
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};

/// A backup of a manager's state, received as a stream of bytes. The backup is complete only once [`Self::next_part`]
/// has returned `None`.
#[derive(Debug)]
pub struct Backup {
    client: Client,
    stream: u32,
    info: BackupInfo,
    /// The idle timeout.
    idle_timeout: Duration,
    /// Bytes consumed since the manager was last granted flow-control credit.
    ungranted: u32,
    done: bool,
}

/// The credit granted on top of [`INITIAL_CREDIT`], in bytes.
const WINDOW: u32 = 1 << 20;

impl Backup {
    pub(super) fn begin(mut client: Client, stale: bool, idle_timeout: Duration) -> Result<Self, ClientError> {
        let deadline = monotonic() + idle_timeout;
        let deadline_ms = u32::try_from(idle_timeout.as_millis()).unwrap_or(u32::MAX).max(1);
        let body = request::encode(Call::Backup, deadline_ms, None, &envelope::encode(&BackupRequest { stale }));
        let connection = client.connection(deadline)?;
        let stream = connection.open(&body, deadline)?;
        connection.send(FrameKind::Credit, stream, &WINDOW.to_le_bytes(), deadline)?;
        let info = BackupInfo::default();
        let mut backup = Self { client, stream, info, idle_timeout, ungranted: 0, done: false };
        let first = backup.next_part()?.unwrap_or_default();
        backup.info = envelope::decode(&first, MAX_FRAME_BYTES).map_err(ClientError::undecodable)?;
        Ok(backup)
    }

    /// The metadata of the backup.
    pub const fn info(&self) -> &BackupInfo {
        &self.info
    }

    /// Returns the next bytes, or `None` once the manager has marked the backup as complete.
    pub fn next_part(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        if self.done {
            return Ok(None);
        }
        let connection = self.client.connection(monotonic() + self.idle_timeout)?;
        loop {
            // Wait a little longer than the manager, to receive its explanation of a timeout.
            let (header, body) = connection.receive(Some(monotonic() + self.idle_timeout + super::GRACE))?;
            if header.stream != self.stream {
                continue;
            }
            match header.kind {
                FrameKind::Answer if header.flags & END != 0 => {
                    self.done = true;
                    return Ok(Some(body).filter(|body| !body.is_empty()));
                }
                FrameKind::Answer => {
                    self.ungranted += header.length;
                    if self.ungranted >= INITIAL_CREDIT / 2 {
                        let credit = self.ungranted.to_le_bytes();
                        connection.send(FrameKind::Credit, self.stream, &credit, monotonic() + self.idle_timeout)?;
                        self.ungranted = 0;
                    }
                    return Ok(Some(body));
                }
                FrameKind::Error => return Err(ClientError::refusal(&body)),
                FrameKind::Credit => {}
                _ => return Err(ClientError::garbled("an unexpected frame in a backup")),
            }
        }
    }
}

impl Client {
    #[doc(hidden)]
    pub fn backup_status(&mut self, stale: bool, timeout: Duration) -> Result<BackupStatus, ClientError> {
        let mut parts = Vec::new();
        loop {
            let read = WorkloadRead::BackupStatus { skip: parts.len() as u32 };
            let WorkloadAnswer::BackupStatus(json) = self.read_workload(read, stale, timeout)? else {
                return Err(self.unexpected());
            };
            let mut page: BackupStatus = serde_json::from_slice(json.as_bytes()).map_err(|_| self.unexpected())?;
            parts.append(&mut page.parts);
            if !page.is_cut {
                return Ok(BackupStatus { parts, ..page });
            }
        }
    }

    #[doc(hidden)]
    pub fn recovery_key(&mut self, stale: bool, timeout: Duration) -> Result<RecoveryKey, ClientError> {
        match self.read_workload(WorkloadRead::RecoveryKey, stale, timeout)? {
            WorkloadAnswer::RecoveryKey(key) => Ok(RecoveryKey(key)),
            _ => Err(self.unexpected()),
        }
    }
}
