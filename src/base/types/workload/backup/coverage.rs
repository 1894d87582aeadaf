//! Describes how each volume or path is backed up, or why it is not. `manager::backup::coverage` derives this from the
//! claims and the labels.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::database::Database;
use super::repository::Part;
use super::{Method, Retention};
use crate::types::{NodeId, Timestamp};

/// The default schedule of backups, as five cron fields.
pub const HOURLY_SCHEDULE: &str = "0 * * * *";
/// The default schedule of a backup that is too slow or disruptive to be made every hour (see [`Cost`]). In a swarm
/// that enabled backups before 0.5.0, it is the default schedule of all backups.
pub const DAILY_SCHEDULE: &str = "0 3 * * *";
/// The default schedule of checks, which read the data back: Sundays at 05:00.
pub const DEFAULT_CHECK_SCHEDULE: &str = "0 5 * * 0";

/// A volume or a writable path, with the plan for its backups or the reason why it has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Covered {
    /// The name of the volume or path, in the form that claims use. An anonymous volume is named `SERVICE at TARGET`.
    pub name: String,
    pub part: Part,
    /// The node that holds the data according to its claim, or `None` if the data has no claim.
    pub node: Option<NodeId>,
    pub hostname: String,
    /// The names of all services that mount the data.
    pub services: BTreeSet<String>,
    pub plan: Result<Plan, Gap>,
}

/// How and when one volume or path is backed up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    /// How the copy is made consistent. Volumes that are copied together (see `group`) have the same method.
    pub method: Method,
    /// The dump and load commands, if the method is [`Method::Dump`].
    pub dump: Option<Commands>,
    /// The known database that keeps its files in the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<KnownDatabase>,
    /// The schedules, each as five cron fields. A backup is due whenever any of these schedules says so.
    pub schedules: BTreeSet<String>,
    /// Why the data is saved daily although the default is hourly.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daily_because: Option<Cost>,
    pub keep: Retention,
    /// The longest time for which the tasks that write to the data may be frozen or stopped.
    pub longest_pause_ms: u64,
    /// The name of the group of volumes and paths that are copied at the same moment. A group is named after the member
    /// whose name sorts first.
    pub group: String,
    /// The names of the services that can write to the data.
    pub writers: BTreeSet<String>,
}

/// A service that runs a database for which skep has a recipe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDatabase {
    pub service: String,
    pub kind: Database,
    /// Whether the service has the recipe. One from before 0.7.0 is only offered it.
    pub has_recipe: bool,
}

/// The reason why a backup is too costly to be made every hour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cost {
    Stop,
    Dump,
    LongPause,
    LongRun,
}

impl Cost {
    /// Returns the reason as a clause that can follow "because".
    pub const fn text(self) -> &'static str {
        match self {
            Self::Stop => "its backup stops its services",
            Self::Dump => "it is dumped",
            Self::LongPause => "its backups pause its tasks for over 2 s",
            Self::LongRun => "its backups take over 10 minutes",
        }
    }

    /// Whether the cost was measured, and so may go away. The other costs follow from the method that the user chose.
    pub const fn is_measured(self) -> bool {
        matches!(self, Self::LongPause | Self::LongRun)
    }
}

/// An unbroken series of good backups, each of which has paused its tasks or has run for too long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowBackups {
    pub count: u32,
    /// When the last of these backups ended.
    pub ended: Timestamp,
    /// Whether the last of these backups had the changes of several hours to save. Such a backup does not show what an
    /// hourly backup costs.
    pub follows_gap: bool,
}

impl SlowBackups {
    /// Returns the series after one more good backup, or `None` if that backup was quick.
    pub fn after(previous: Option<Self>, began: Timestamp, ended: Timestamp, pause_ms: u64) -> Option<Self> {
        if pause_ms <= LONG_PAUSE_MS && ended.0.saturating_sub(began.0) <= LONG_RUN_MS {
            return None;
        }
        let Some(previous) = previous else { return Some(Self { count: 1, ended, follows_gap: false }) };
        let follows_gap = began.0.saturating_sub(previous.ended.0) > GAP_MS;
        Some(Self { count: previous.count.saturating_add(1), ended, follows_gap })
    }
}

/// The number of slow backups in a row after which a part is saved daily. A single slow backup proves little: the first
/// one uploads everything, and a repository can have a bad hour.
pub const DECIDING_SLOW_BACKUPS: u32 = 3;
pub const LONG_PAUSE_MS: u64 = 2000;
const LONG_RUN_MS: u64 = 10 * 60_000;
const GAP_MS: u64 = 2 * 3_600_000;

/// The commands that make and load a dump, from the labels `skep.backup.dump` and `skep.backup.load`, or from a recipe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Commands {
    /// The name of the service in whose task the commands run.
    pub service: String,
    pub dump: String,
    pub load: String,
    /// Whether the commands are a recipe's. Only those tell a server that is starting from a dump that does not load.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_of_recipe: bool,
}

/// Explains why a volume or path has no backup of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gap {
    pub reason: Reason,
    /// The reason in words, for people. Programs use `reason`.
    pub message: String,
    pub hint: Option<String>,
}

/// The kinds of reason why a volume or path has no backup of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The service has the label `skep.backup=none`.
    LabelNone,
    /// The label `skep.backup.exclude` names the mount. Data that no service mounts any more also gets this reason, if
    /// its last service had asked for no backup. So does the data of a preview.
    Excluded,
    /// The label `skep.volumes.disposable` names the mount.
    Disposable,
    /// The path lies below another claimed path, whose backup includes it.
    Nested,
    /// No task has run with the volume yet, so it does not exist.
    NotCreated,
    /// The volume has no claim. Anonymous volumes never have one.
    Unpinned,
    /// A global service mounts the data.
    Global,
    /// The volume is on a file server, or belongs to a volume plugin.
    Remote,
    /// The path is outside the Compose project's directory, was left out of earlier backups, and no label names it.
    OutsideProject,
    /// The path is a writable bind mount without a claim.
    UnclaimedPath,
    NodeTooOld,
    NodeRemoved,
    /// One service asks for a dump of the data, and another service for a different kind of backup.
    Contradiction,
    /// No task keeps data in the path: it is a socket, has the system's files, or was left out and is only read.
    NoData,
    #[default]
    #[serde(other)]
    Other,
}

impl Reason {
    /// Whether the lack of a backup is no cause for concern: the user has asked for none, or there is nothing to save.
    pub const fn is_harmless(self) -> bool {
        matches!(
            self,
            Self::LabelNone | Self::Excluded | Self::Disposable | Self::Nested | Self::NotCreated | Self::NoData
        )
    }
}
