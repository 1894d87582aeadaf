//! Before a stop-first update stops a task, the task's node pulls the new image.
//!
//! The orchestrator asks for that with a label on the old task. The node answers in a note at the end of that task's status
//! message, which names the version of the spec.

use crate::base::types::Revision;
use crate::base::types::object::{Service, Task, TaskState};

/// The feature level from which a node pulls on request.
pub const LEVEL: u32 = 4;
/// Its value is the version of the spec whose image the task's node should pull.
pub const LABEL: &str = "skep.pull-for";

#[derive(Clone, Debug, PartialEq, Eq)]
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

/// A status message with the note. Both are cut so that the note survives the limit of a message.
pub fn with_note(message: &str, version: Revision, state: &PullState) -> String {
    let text = match state {
        PullState::Pulling(text) => text.clone(),
        PullState::Pulled => PULLED.to_owned(),
        PullState::Failed(why) => format!("{FAILED}{why}"),
    };
    format!("{message:.450}{NOTE}{version}: {text:.450}")
}

pub fn without_note(message: &str) -> &str {
    message.split_once(NOTE).map_or(message, |(before, _)| before)
}

/// What the task's node has said of its pull for this version.
pub fn state(task: &Task, version: Revision) -> Option<PullState> {
    let text = task.status.message.split_once(NOTE)?.1.strip_prefix(&format!("{version}: "))?;
    Some(match text.strip_prefix(FAILED) {
        Some(why) => PullState::Failed(why.to_owned()),
        None if text == PULLED => PullState::Pulled,
        None => PullState::Pulling(text.to_owned()),
    })
}

const NOTE: &str = "; for the update to version ";
const PULLED: &str = "pulled";
const FAILED: &str = "failed: ";
