//! The status of a task as executors keep it in their records.

use serde::{Deserialize, Serialize};

use crate::base::sys::time::wall_ms;
use crate::base::types::Timestamp;
use crate::base::types::object::{ContainerStatus, PortConfig, TaskState, TaskStatus};

/// A [`TaskStatus`] that can be read from JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub time_ms: u64,
    pub state: TaskState,
    pub message: String,
    pub error: String,
    pub process: Option<ContainerStatus>,
    pub ports: Vec<PortConfig>,
}

impl Status {
    pub fn rejected(error: String) -> Self {
        Self {
            time_ms: wall_ms(),
            state: TaskState::Rejected,
            message: "rejected".to_owned(),
            error,
            ..Self::default()
        }
    }
}

impl From<Status> for TaskStatus {
    fn from(status: Status) -> Self {
        let Status { time_ms, state, message, error, process, ports } = status;
        Self { timestamp: Timestamp(time_ms), state, message, error, container: process, ports, ..Self::default() }
    }
}

/// A timestamp that differs from the recent ones. After a step back it follows the clock, and does not stay ahead of it.
pub const fn next_timestamp(last_ms: u64, now_ms: u64) -> u64 {
    if now_ms <= last_ms && last_ms - now_ms < 1000 { last_ms + 1 } else { now_ms }
}
