//! The status of a task as executors keep it in their records, and the events of its container.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::object::{ContainerStatus, PortConfig, TaskState, TaskStatus};
use skep_base::types::workload::details::{TaskCause, TaskDetails, TaskError};
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::wording::sentences;

/// A [`DetailedStatus`] that can be read from JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub time_ms: u64,
    pub state: TaskState,
    pub message: String,
    pub error: String,
    pub process: Option<ContainerStatus>,
    pub ports: Vec<PortConfig>,
    /// `None` from a shim or a record of 0.3.0 or earlier. Such a release also drops the field when it rewrites a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<TaskDetails>,
}

impl Status {
    /// Of a task that has no process yet, and enters `state` now.
    pub fn new(state: TaskState, message: &str, why: impl Into<TaskError>) -> Self {
        let TaskError { cause, error } = why.into();
        let details = Some(TaskDetails { cause, ..TaskDetails::default() });
        Self { time_ms: wall_ms(), state, message: message.to_owned(), error, details, ..Self::default() }
    }

    pub fn rejected(error: String) -> Self {
        Self::new(TaskState::Rejected, "rejected", error)
    }

    pub fn memory_kills(&self) -> u64 {
        self.details.as_ref().map_or(0, |details| details.memory_kills)
    }

    /// Takes the kernel's count of kills for memory. Returns whether it has risen, which makes this a new status.
    pub fn note_memory_kills(&mut self, memory_kills: u64) -> bool {
        let has_risen = memory_kills > self.memory_kills();
        if has_risen {
            self.details = Some(TaskDetails { memory_kills, ..DetailedStatus::from(self.clone()).details });
            self.time_ms = next_timestamp(self.time_ms, wall_ms());
        }
        has_risen
    }

    pub fn cause(&self) -> Option<TaskCause> {
        self.details.as_ref().map_or_else(|| DetailedStatus::from(self.clone()).details.cause, |details| details.cause)
    }
}

impl From<Status> for DetailedStatus {
    fn from(Status { time_ms, state, message, error, process: container, ports, details }: Status) -> Self {
        let timestamp = Timestamp(time_ms);
        let status = TaskStatus { timestamp, state, message, error, container, ports, ..TaskStatus::default() };
        Self { details: details.unwrap_or_else(|| sentences::read(&status)), status }
    }
}

/// A timestamp that differs from the recent ones. After a step back it follows the clock, and does not stay ahead of it.
pub const fn next_timestamp(last_ms: u64, now_ms: u64) -> u64 {
    if now_ms <= last_ms && last_ms - now_ms < 1000 { last_ms + 1 } else { now_ms }
}

/// An event of a container that no engine reports.
#[derive(Clone, Debug)]
pub struct ContainerEvent {
    /// Counts the events of this daemon, from 1.
    pub number: u64,
    pub time_ms: u64,
    pub container: String,
    /// As Docker names it, such as `start` or `health_status: healthy`.
    pub action: String,
    /// The container's labels, with its `name` and `image`. The events of one container may share them.
    pub attributes: Arc<BTreeMap<String, String>>,
    /// An attribute of this event alone, such as `exitCode`.
    pub detail: Option<(&'static str, String)>,
}

impl ContainerEvent {
    /// Returns the attributes as Docker shows them, which include the detail.
    pub fn all_attributes(&self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::clone(&self.attributes);
        if let Some((key, value)) = &self.detail {
            all.insert((*key).to_owned(), value.clone());
        }
        all
    }
}
