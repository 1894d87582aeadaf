//! What is saved how, and why the rest is not. `manager::backup::coverage` derives it from the claims and the labels.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::repository::Part;
use super::{Method, Retention};
use crate::base::types::NodeId;

/// When a backup is made if nothing else is set.
pub const HOURLY_SCHEDULE: &str = "0 * * * *";
/// The default of costly backups, and of set-ups from before 0.5.0.
pub const DAILY_SCHEDULE: &str = "0 3 * * *";
/// When the data is read back if nothing else is set.
pub const DEFAULT_CHECK_SCHEDULE: &str = "0 5 * * 0";

/// A volume, or a path that a service can write to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Covered {
    /// The name that its claim has, or would have. An anonymous volume is `SERVICE at TARGET`.
    pub name: String,
    pub part: Part,
    /// That of its claim.
    pub node: Option<NodeId>,
    pub hostname: String,
    /// All that mount it.
    pub services: BTreeSet<String>,
    pub plan: Result<Plan, Gap>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    /// [`Method::Live`] also if no service writes to it.
    pub method: Method,
    /// With [`Method::Dump`].
    pub dump: Option<Commands>,
    /// Five cron fields each. It is saved at the times of all.
    pub schedules: BTreeSet<String>,
    /// Why it is saved daily although the default is hourly.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daily_because: Option<Cost>,
    pub keep: Retention,
    pub longest_pause_ms: u64,
    /// The first name among the claims that are copied at one moment.
    pub group: String,
    /// The services that can write to it.
    pub writers: BTreeSet<String>,
}

/// What makes a backup too costly for every hour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cost {
    Stop,
    Dump,
    LongPause,
    LongRun,
}

impl Cost {
    pub const fn text(self) -> &'static str {
        match self {
            Self::Stop => "its backup stops its services",
            Self::Dump => "it is dumped",
            Self::LongPause => "its last pause was over 2 s",
            Self::LongRun => "its last backup took over 10 minutes",
        }
    }
}

/// The labels of the service whose task makes and loads a dump.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Commands {
    pub service: String,
    pub dump: String,
    pub load: String,
}

/// Why data has no backup of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gap {
    pub reason: Reason,
    /// For people.
    pub message: String,
    pub hint: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    LabelNone,
    Excluded,
    Disposable,
    /// It lies below another claimed path, and is saved with it.
    Nested,
    /// No task has run with it yet.
    NotCreated,
    /// A volume without a claim, also an anonymous one.
    Unpinned,
    Global,
    /// It is on a file server, or a plugin has it.
    Remote,
    OutsideProject,
    /// A writable bind mount without a claim.
    UnclaimedPath,
    NodeTooOld,
    NodeRemoved,
    Contradiction,
    #[default]
    #[serde(other)]
    Other,
}

impl Reason {
    /// Whether nothing is missing: the user has asked for no backup, or there is no data of its own to save.
    pub const fn is_harmless(self) -> bool {
        matches!(self, Self::LabelNone | Self::Excluded | Self::Disposable | Self::Nested | Self::NotCreated)
    }
}
