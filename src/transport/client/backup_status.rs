//! The managers' judgement of the backups.

use std::time::Duration;

use super::{Client, ClientError};
use crate::base::types::record;
use crate::base::types::workload::backup::status::BackupStatus;
use crate::base::types::workload::wire::{WorkloadAnswer, WorkloadRead};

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
}
