//! What programs need to know of a task's status. Its `message` and `error` say the same to people.
//!
//! A new cause is a variant of [`TaskCause`], and any other detail is a field. `status` carries them to the store.

use serde::{Deserialize, Serialize};

use super::pull::PullState;
use crate::types::Revision;

/// They belong to one status, and the next status replaces them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskDetails {
    /// `None` if the state and the exit code say all that a program needs.
    pub cause: Option<TaskCause>,
    pub notes: Notes,
    /// How far the node is with pulling the image of the spec with this version.
    pub pull: Option<(Revision, PullState)>,
    /// Counts the processes that the kernel has killed for memory while the task lived on.
    #[serde(skip_serializing_if = "is_zero")]
    pub memory_kills: u64,
    /// Counts how often the node has restarted the task in place, while it had no leader.
    #[serde(skip_serializing_if = "is_zero")]
    pub restarts: u64,
}

/// Why a task is in its state. The names of the variants are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskCause {
    /// A start-first task fits only once the task that it replaces has ended.
    NeedsStopFirst,
    /// The scheduler cannot tell where its data is, or another container writes to it. The error says what to do.
    DataInDoubt,
    /// A claimed path is missing on its node, or its disk is not mounted. The error says what to do.
    PathVanished,
    /// It was given up before the scheduler had assigned it.
    NeverAssigned,
    /// Its start waits for its image.
    Pulling,
    /// Its start waits for something else, which its message names.
    Waiting,
    /// Its program has exited with 0 before any stop signal. An embedder's executor may also report `Complete` after one.
    Finished,
    Unhealthy,
    /// The kernel has killed it.
    OutOfMemory,
    /// It ran when its machine was restarted or its shim was stopped.
    Reboot,
    /// Its node has stopped it for a clean shutdown.
    NodeShutdown,
    /// Nobody saw how it ended. One crash ends all tasks of a node in this way.
    Unobserved,
    /// It attaches a standalone container, which is stopped.
    ContainerStopped,
    /// It has crashed, and its node is restarting it in place. It counts as running, and does not serve yet.
    Restarting,
    /// It is exclusive, and was killed because its permit or its guard has ended.
    PermitEnded,
    /// A cause that only a newer release knows.
    #[serde(other)]
    Unknown,
}

/// What an executor has found while it prepared a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    /// The beginnings of the digests of an image that is not pinned.
    pub digests: Vec<String>,
    /// For people: the settings that have no effect. The managers get them only while the task serves.
    pub warnings: String,
    /// The task has a memory limit that has no effect.
    pub is_memory_unlimited: bool,
    /// The targets of the volumes to which the node has given names. See `volumes::given`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub given_volumes: Vec<String>,
}

impl Notes {
    pub fn warn(&mut self, warning: &str) {
        self.warnings.extend([if self.warnings.is_empty() { "" } else { "; " }, warning]);
    }
}

/// The cause of a status together with its error. Either may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskError {
    pub cause: Option<TaskCause>,
    pub error: String,
}

impl TaskCause {
    pub fn with_error(self, error: impl Into<String>) -> TaskError {
        TaskError { cause: Some(self), error: error.into() }
    }
}

impl From<TaskCause> for TaskError {
    fn from(cause: TaskCause) -> Self {
        cause.with_error("")
    }
}

impl From<String> for TaskError {
    fn from(error: String) -> Self {
        Self { cause: None, error }
    }
}

impl From<&str> for TaskError {
    fn from(error: &str) -> Self {
        error.to_owned().into()
    }
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}
