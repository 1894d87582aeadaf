//! Collects what is known of the backups: the managers' judgement, and whether this node has restic.

use std::path::Path;
use std::time::Duration;

use crate::base::types::workload::backup::Fault;
use crate::base::types::workload::backup::status::BackupStatus;
use crate::transport::client::Client;
use crate::worker::{backup, restic};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupFacts {
    /// `None` unless a manager answers.
    pub status: Option<BackupStatus>,
    /// Why this node cannot run restic, if it is known to need it.
    pub restic_fault: Option<Fault>,
}

impl BackupFacts {
    /// `manager` is the control socket, if a manager answers there. The read is stale, so no leader is needed.
    pub fn collect(dir: &Path, manager: Option<&Path>, timeout: Duration) -> Self {
        let status = manager.and_then(|socket| Client::local(socket, timeout).ok()?.backup_status(true, timeout).ok());
        // A worker knows of backups only by the jobs that it was given.
        let needs_restic =
            status.as_ref().map_or_else(|| dir.join(backup::WORK_DIR).exists(), |it| it.settings.is_some());
        Self { status, restic_fault: needs_restic.then(restic::installed).and_then(Result::err) }
    }
}
