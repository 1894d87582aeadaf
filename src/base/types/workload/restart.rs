//! What a node needs to restart a crashed task in place while it has no leader.
//!
//! The managers send a [`Grant`] for each task that may be restarted, and withdraw it when the task is to stop or one of its
//! volumes is held. `worker::tasks` decides when to use it.

use serde::{Deserialize, Serialize};

use crate::types::object::{RestartPolicy, Task};

/// Allows a node to restart one task. The node keeps the task's secrets and configs for as long as it has the grant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Grant {
    /// `None` if the record just before has brought the whole task.
    pub task: Option<Box<Task>>,
    pub terms: Terms,
}

/// Says when and how often a task may be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The service's present policy, which may be newer than the task's.
    pub policy: RestartPolicy,
    /// The attempts that the earlier tasks of the slot have used. With a window, only those that were in it at the task's creation.
    pub used_attempts: u64,
    /// The restarts in place that the node has reported. A new daemon counts on from there.
    pub restarts: u64,
}

/// The feature level of a node that understands a grant.
pub const LEVEL: u32 = 6;
