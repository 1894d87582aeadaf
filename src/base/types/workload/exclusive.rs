//! What managers and nodes both know of exclusive tasks, which never run beside their successors (guarantee 33).
//!
//! `manager::exclusive` has the rules, and `worker::tasks::permits` is a node's part.

use serde::{Deserialize, Serialize};

use crate::types::labels::{EXCLUSIVE, MAPS};
use crate::types::object::{Profile, Task};
use crate::types::record::Record;
use crate::types::{Lineage, ObjectId, Revision};

/// Names the one task of a slot that may get permits. While it exists, no other task of that name and slot starts.
///
/// It is written in the change that lets the task start, so it outlives the task, its service and its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holder {
    /// The name of the service.
    pub service: String,
    pub slot: u64,
    pub task: ObjectId,
    /// How long each of the task's permits lasts.
    pub duration_ms: u64,
    /// Managers of another lineage grant no permit, because they cannot know which task has followed this one.
    pub lineage: Lineage,
    /// The task gets no further permit, and its last one may still be valid.
    pub is_revoked: bool,
}

impl Record for Holder {
    const KIND: &'static str = " skep.exclusive-holder";

    fn key(&self) -> String {
        Self::key_of(&self.service, self.slot)
    }
}

impl Holder {
    /// Names of services ignore ASCII case.
    pub fn key_of(service: &str, slot: u64) -> String {
        format!("{}.{slot}", service.to_ascii_lowercase())
    }
}

/// Says how long a recovered or restored swarm has waited for the permits that its former managers have granted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerPermits {
    pub lineage: Lineage,
    pub waited_ms: u64,
}

impl Record for FormerPermits {
    const KIND: &'static str = " skep.former-permits";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl FormerPermits {
    pub const KEY: &'static str = "default";
}

/// Lets a task run for `duration_ms` from when its node has sent the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    pub task: ObjectId,
    pub duration_ms: u64,
    /// The revision at which the task became its slot's [`Holder`].
    pub fence: Revision,
}

impl Task {
    /// Returns how long each permit of the task lasts, if the task is exclusive.
    #[doc(hidden)]
    pub fn permit_ms(&self) -> Option<u64> {
        EXCLUSIVE.of(&self.service_annotations.labels)
    }

    #[doc(hidden)]
    pub fn is_exclusive(&self) -> bool {
        self.service_annotations.labels.contains_key(EXCLUSIVE.key)
    }

    #[doc(hidden)]
    pub fn has_maps(&self) -> bool {
        self.service_annotations.labels.contains_key(MAPS.key)
    }
}

/// Returns how long after a task's last renewal its successor waits, unless the end is reported.
///
/// The margin is for clocks that run at different rates, and for the time that a guard needs to kill.
pub const fn wait_ms(duration_ms: u64) -> u64 {
    duration_ms + duration_ms / 5
}

/// Returns the shortest duration that outlasts an election, together with one request to a manager that is lost.
pub const fn least_duration_ms(profile: Profile) -> u64 {
    match profile {
        Profile::Lan => 10_000,
        Profile::Wan => 45_000,
        Profile::Sdcard => 90_000,
    }
}

pub const LONGEST_DURATION_MS: u64 = 3_600_000;
/// The feature level from which managers and nodes know `skep.exclusive` and `skep.maps`.
pub const LEVEL: u32 = 10;
pub const FENCE_VARIABLE: &str = "SKEP_FENCE";
