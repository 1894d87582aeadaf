//! Before a stop-first update stops a task, the task's node pulls the new image.
//!
//! The orchestrator asks for that with a label on the old task. The node answers in the details of that task's status.

use serde::{Deserialize, Serialize};

use crate::types::Revision;
use crate::types::object::{Service, Task, TaskState};

/// Its value is the version of the spec whose image the task's node should pull.
pub const LABEL: &str = "skep.pull-for";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PullState {
    /// With its progress, such as `pulling app:2: 20 of 75 MiB`.
    Pulling(String),
    Pulled,
    Failed(String),
}

/// Whether the task's node should pull the image that `service` has now.
pub fn is_asked(task: &Task, service: &Service) -> bool {
    let version = task.annotations.labels.get(LABEL).and_then(|text| text.parse().ok()).map(Revision);
    version.is_some() && version == service.spec_version && task.is_wanted() && task.status.state == TaskState::Running
}

/// What the task's node has said of its pull for this version.
pub fn state(task: &Task, version: Revision) -> Option<PullState> {
    task.details().pull.filter(|(pulled_for, _)| *pulled_for == version).map(|(_, state)| state)
}
