//! The managers' judgement of the backups, and the key that opens them.

use std::time::Duration;

use super::{Client, ClientError};
use crate::base::types::workload::backup::repository::RecoveryKey;
use crate::base::types::workload::backup::status::BackupStatus;
use crate::base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use crate::base::types::{Code, Status, record};

impl Client {
    pub(crate) fn backup_status(&mut self, stale: bool, timeout: Duration) -> Result<BackupStatus, ClientError> {
        record::check_protocol(self.hello.feature_level).map_err(ClientError::Refused)?;
        let mut parts = Vec::new();
        loop {
            let read = WorkloadRead::BackupStatus { skip: parts.len() as u32 };
            let WorkloadAnswer::BackupStatus(json) = self.read_workload(read, stale, timeout)? else {
                return Err(self.unexpected());
            };
            let mut page: BackupStatus = serde_json::from_str(&json).map_err(|_| self.unexpected())?;
            parts.append(&mut page.parts);
            if !page.is_cut {
                return Ok(BackupStatus { parts, ..page });
            }
        }
    }

    pub(crate) fn recovery_key(&mut self, stale: bool, timeout: Duration) -> Result<RecoveryKey, ClientError> {
        if self.hello.feature_level < RECOVERY_KEY_LEVEL {
            let status = Status::new(Code::Unimplemented, "this node's version of skep is too old");
            return Err(ClientError::Refused(status.with_hint("upgrade the managers with `skep cluster upgrade`")));
        }
        match self.read_workload(WorkloadRead::RecoveryKey, stale, timeout)? {
            WorkloadAnswer::RecoveryKey(key) => Ok(RecoveryKey(key)),
            _ => Err(self.unexpected()),
        }
    }
}

const RECOVERY_KEY_LEVEL: u32 = 6;
