//! The backup that a deploy makes of its stack's data, before it changes anything, and its hold on the stack's dumps.
//!
//! Viewers and deployers may read these types, so they hold no output of restic or of a dump command.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::types::Timestamp;
use crate::types::record::Record;

/// How long the backup of a deploy stays, whatever the retention policy says.
pub const KEPT_MS: u64 = 7 * 86_400_000;

/// The data of a stack as one revision has left it. The stack's history names it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployBackup {
    /// The revision that was running.
    pub revision: u64,
    /// When the backup was asked for. It has all writes from before this time.
    pub began: Timestamp,
    /// The id of each snapshot, by the name of its volume or path.
    pub snapshots: BTreeMap<String, String>,
    /// Whether no deploy has succeeded since, and no user's rollback before the next backup. The next backup clears it
    /// too, unless a failed deploy may have migrated the data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unresolved: bool,
    /// Whether a failed deploy before this backup may have migrated the data. Unlike `is_unresolved`, it never changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows_migration: bool,
}

/// How far the backup of a deploy has come. The stack's lease holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployBackupProgress {
    pub saved: DeployBackup,
    /// The volumes and paths whose backups have not ended.
    pub pending: BTreeSet<String>,
    pub failed: BTreeSet<String>,
    /// The data that skep cannot back up, although no label excludes it. The stack may only read some of it.
    pub unsaved: BTreeSet<String>,
    /// The data that was saved although its database could not be flushed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unflushed: BTreeSet<String>,
}

/// While the lease of a stack has this, none of the stack's dumps begins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DumpHold {
    /// Whether the leader has looked for running dumps. Until then the other fields say nothing.
    pub is_answered: bool,
    /// The volumes and paths whose dumps the deploy has to wait for.
    pub running: BTreeSet<String>,
    /// The volumes and paths whose dumps were ended for the deploy.
    pub ended: BTreeSet<String>,
}

/// Says that a dump which is due has given way to a deploy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Postponement {
    pub since: Timestamp,
    /// Whether the dump had already begun. No deploy ends its repetition.
    pub was_ended: bool,
}

impl DeployBackup {
    /// Whether the retention policy must still spare these snapshots.
    pub const fn is_spared(&self, now: Timestamp) -> bool {
        now.0 < self.began.0 + KEPT_MS
    }
}

/// Says that `skep backup now` still waits for the backup of a part. A deploy ends no dump that somebody waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AwaitedBackup {
    pub part: super::repository::Part,
    /// The time of the command's clock, which makes each renewal a change of the record.
    pub renewed: Timestamp,
}

impl AwaitedBackup {
    /// The record counts for this long after each write.
    pub const VALID_MS: u64 = 10_000;
}

impl Record for AwaitedBackup {
    const KIND: &'static str = " skep.awaited-backup";

    fn key(&self) -> String {
        self.part.to_string()
    }
}
