//! Managers that are behind: they are connected to the leader, and do not keep up with its log.
//!
//! `consensus::raft::lag` decides who is behind.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::NodeId;
use super::record::Record;

/// The leader's record of a manager that is behind. It exists only while that lasts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LagReport {
    pub node: NodeId,
    pub cause: LagCause,
}

/// What one member knows about who is behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lags {
    /// Why this member is behind, if it is.
    pub own: Option<LagCause>,
    /// The verdict on each member. Only a leader has any.
    pub members: BTreeMap<NodeId, Verdict>,
    /// Whether another member takes no entries, because its disk is full.
    pub has_full_peer: bool,
    /// The members to which this leader has had no connection for a minute.
    pub unlinked: BTreeSet<NodeId>,
    pub work: Work,
}

/// What one member knows of the programs that wait for the lead, or act on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Whether this member has such a program.
    pub is_here: bool,
    /// Whether this member leads, and another could take its work over.
    pub has_relief: bool,
    /// Whether this member has led without such a program for a while, although another member has one.
    pub is_left_undone: bool,
}

/// The leader's record that it has no work, although another manager has. It exists only while that lasts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IdleLead {
    pub node: NodeId,
}

/// Whether a member keeps up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// The member has not been seen for long enough.
    #[default]
    Unknown,
    /// The member keeps up.
    Current,
    /// The member does not keep up.
    Behind(LagCause),
}

/// Why a manager is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LagCause {
    FullDisk,
    /// Only the manager itself can tell that its disk hangs. The leader sees [`Self::Stalled`].
    HungDisk,
    /// The manager needs a snapshot, and no part of it arrives.
    MissingSnapshot,
    /// The manager takes changes more slowly than the swarm makes them.
    TooSlow,
    /// The manager has no connection to the leader, although other managers reach it.
    NoLink,
    /// The manager takes no changes for another reason, or for one that only a later version knows.
    #[default]
    #[serde(other)]
    Stalled,
}

impl LagCause {
    /// Returns the sentence that says why `manager` is behind.
    pub fn summary(self, manager: &str) -> String {
        let why = match self {
            Self::FullDisk => "its disk is full",
            Self::HungDisk => "its disk does not finish a write",
            Self::MissingSnapshot => "the snapshot that it needs does not arrive",
            Self::TooSlow => "its disk or its link is too slow for the swarm's writes",
            Self::NoLink => "it does not reach the leader, although it reaches other managers",
            Self::Stalled => "its disk or its link has stalled",
        };
        format!("{manager} is behind, because {why}")
    }

    pub const fn hint(self) -> &'static str {
        match self {
            Self::FullDisk => "free space on that manager, and it catches up by itself",
            Self::HungDisk => "look for errors of the disk in `dmesg` on that manager, and replace a failing disk",
            Self::MissingSnapshot | Self::Stalled => "`skep doctor` on that manager checks its disk and its links",
            Self::NoLink => {
                "mend the link, or give the lead to a manager that it reaches with `skep raft transfer NODE`"
            }
            Self::TooSlow => "write less, or give that manager a faster disk or link",
        }
    }
}

impl IdleLead {
    pub const KEY: &'static str = "default";
}

impl Record for IdleLead {
    const KIND: &'static str = " skep.idle-lead";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl Record for LagReport {
    const KIND: &'static str = " skep.lag-report";

    fn key(&self) -> String {
        self.node.to_string()
    }
}
