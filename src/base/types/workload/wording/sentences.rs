//! The words in a task's `message` and `error` that released versions act on.
//!
//! A message has the form `STEP[; image DIGEST...][; WARNING]...[; for the update to version N: PULL]`.

use crate::types::Revision;
use crate::types::object::{TaskState, TaskStatus};
use crate::types::workload::details::{Notes, TaskCause, TaskDetails, TaskError};
use crate::types::workload::pull::PullState;

/// The step of a task that serves.
pub const STARTED: &str = "started";
/// The step with [`TaskCause::Finished`].
pub const FINISHED: &str = "finished";
/// The message with [`TaskCause::NodeShutdown`].
pub const STOPPED_FOR_SHUTDOWN: &str = "stopped because its node was shut down";
/// The message with [`TaskCause::NeedsStopFirst`].
pub const NEEDS_STOP_FIRST: &str = "waiting for the resources of the task that it replaces";
/// All that is stored of [`TaskCause::NeverAssigned`]: applying a released log entry writes it, with one result in every release.
pub const NEVER_STARTED: &str = "never started";

pub fn ended_by_reboot() -> TaskError {
    TaskCause::Reboot.with_error(REBOOT)
}

pub fn ended_with_shim() -> TaskError {
    TaskCause::Reboot.with_error(format!("{REBOOT}, or its shim was stopped"))
}

pub fn ended_without_shim() -> TaskError {
    TaskCause::Unobserved.with_error(WITHOUT_SHIM)
}

pub fn ended_without_engine() -> TaskError {
    TaskCause::Unobserved.with_error(WITHOUT_ENGINE)
}

pub fn ended_without_record() -> TaskError {
    TaskCause::Unobserved.with_error(WITHOUT_RECORD)
}

pub fn out_of_memory(exit_code: i32) -> TaskError {
    TaskCause::OutOfMemory.with_error(format!("{OUT_OF_MEMORY} (exit code {exit_code})"))
}

pub fn unhealthy(output: &str) -> TaskError {
    TaskCause::Unhealthy.with_error(format!("{UNHEALTHY}: {output}"))
}

pub fn container_stopped() -> TaskError {
    TaskCause::ContainerStopped.with_error(CONTAINER_STOPPED)
}

/// Returns the start of the error of a task whose volume is missing. Managers recognise this text, because released
/// nodes report no typed cause for it. It must therefore never change.
pub fn vanished(name: &str) -> String {
    format!("the pinned volume {name} has vanished from this node")
}

/// Whether a node has rejected the task for lack of the pinned volume `name`.
pub fn lacks_volume(status: &TaskStatus, name: &str) -> bool {
    status.state == TaskState::Rejected && status.error.contains(&vanished(name))
}

/// A warning. The shim names controllers, and the executor for an engine names flags.
pub fn not_enforced(limits: &[&str], why: &str) -> String {
    format!("{NOT_ENFORCED}{}): {why}", limits.join(", "))
}

/// The parts of a message for the digests and for the warnings.
pub fn write_notes(Notes { digests, warnings, .. }: &Notes) -> [Option<String>; 2] {
    [
        (!digests.is_empty()).then(|| format!("{IMAGE}{}", digests.join(" "))),
        (!warnings.is_empty()).then(|| warnings.clone()),
    ]
}

/// A message with the state of a pull. Both are cut so that the state survives the limit of a message.
pub fn with_pull(message: &str, version: Revision, state: &PullState) -> String {
    let text = match state {
        PullState::Pulling(text) => text.clone(),
        PullState::Pulled => PULLED.to_owned(),
        PullState::Failed(why) => format!("{PULL_FAILED}{why}"),
    };
    format!("{message:.450}{PULL}{version}: {text:.450}")
}

/// The details of a status that came without any.
pub fn read(status: &TaskStatus) -> TaskDetails {
    let cause = read_cause(status);
    if !status.message.contains(';') {
        return TaskDetails { cause, ..TaskDetails::default() };
    }
    let (message, pull) = status.message.split_once(PULL).unwrap_or((&status.message, ""));
    let (step, parts) = message.split_once("; ").unwrap_or((message, ""));
    let mut notes = read_notes(parts);
    if (status.state, step) != (TaskState::Running, STARTED) {
        notes.warnings.clear();
    }
    TaskDetails { cause, notes, pull: read_pull(pull), ..TaskDetails::default() }
}

/// Allocates nothing.
pub fn read_cause(TaskStatus { state, message, error, .. }: &TaskStatus) -> Option<TaskCause> {
    let step = || message.split(';').next().unwrap_or_default();
    let is_starting = (TaskState::Accepted..=TaskState::Starting).contains(state) && error.is_empty();
    Some(match state {
        TaskState::Pending if message == NEEDS_STOP_FIRST => TaskCause::NeedsStopFirst,
        TaskState::Shutdown if message == NEVER_STARTED => TaskCause::NeverAssigned,
        TaskState::Shutdown if message == STOPPED_FOR_SHUTDOWN => TaskCause::NodeShutdown,
        TaskState::Complete if step() == FINISHED => TaskCause::Finished,
        _ if is_starting && message.starts_with(PULLING) => TaskCause::Pulling,
        _ if is_starting && !message.is_empty() && !PLAIN_STEPS.contains(&step()) => TaskCause::Waiting,
        _ => return read_error(error),
    })
}

pub fn read_error(error: &str) -> Option<TaskCause> {
    let causes = [
        (REBOOT, TaskCause::Reboot),
        (WITHOUT_SHIM, TaskCause::Unobserved),
        (WITHOUT_ENGINE, TaskCause::Unobserved),
        (WITHOUT_RECORD, TaskCause::Unobserved),
        (OUT_OF_MEMORY, TaskCause::OutOfMemory),
        (UNHEALTHY, TaskCause::Unhealthy),
        (CONTAINER_STOPPED, TaskCause::ContainerStopped),
    ];
    causes.into_iter().find_map(|(words, cause)| error.starts_with(words).then_some(cause))
}

/// `parts` follow the step of a message.
pub fn read_notes(parts: &str) -> Notes {
    let mut notes = Notes::default();
    for part in parts.split("; ").filter(|part| !part.is_empty()) {
        match part.strip_prefix(IMAGE).filter(|digests| digests.starts_with("sha256:")) {
            Some(digests) => notes.digests.extend(digests.split(' ').map(str::to_owned)),
            None => notes.warn(part),
        }
        if let Some((limits, _)) = part.strip_prefix(NOT_ENFORCED).and_then(|rest| rest.split_once(')')) {
            notes.is_memory_unlimited |= limits.split(", ").any(|limit| ["memory", "limit-memory"].contains(&limit));
        }
    }
    notes
}

fn read_pull(note: &str) -> Option<(Revision, PullState)> {
    let (version, text) = note.split_once(": ")?;
    let state = match text.strip_prefix(PULL_FAILED) {
        Some(why) => PullState::Failed(why.to_owned()),
        None if text == PULLED => PullState::Pulled,
        None => PullState::Pulling(text.to_owned()),
    };
    Some((Revision(version.parse().ok()?), state))
}

const REBOOT: &str = "ended when the node was restarted";
const WITHOUT_SHIM: &str = "ended with an unknown exit code: the shim that started it is gone";
const WITHOUT_ENGINE: &str = "its container ended while the engine or the node was down";
const WITHOUT_RECORD: &str = "its node has lost track of it, as after a reboot";
const OUT_OF_MEMORY: &str = "killed: out of memory";
const UNHEALTHY: &str = "unhealthy";
const CONTAINER_STOPPED: &str = "its container is stopped";

/// The steps of a start that waits for nothing in particular.
const PLAIN_STEPS: [&str; 5] = ["assigned to a node", "accepted", "preparing", "ready", "starting"];
const PULLING: &str = "pulling ";
const IMAGE: &str = "image ";
const NOT_ENFORCED: &str = "limits are not enforced (";
const PULL: &str = "; for the update to version ";
const PULLED: &str = "pulled";
const PULL_FAILED: &str = "failed: ";

#[cfg(test)]
mod tests {
    use super::*;

    fn check(state: TaskState, message: &str) -> TaskDetails {
        read(&TaskStatus { state, message: message.to_owned(), ..TaskStatus::default() })
    }

    #[test]
    fn a_memory_limit_holds_unless_the_node_names_it() {
        let is_unlimited = |message| check(TaskState::Running, message).notes.is_memory_unlimited;
        assert!(is_unlimited("started; limits are not enforced (memory, pids): no cgroup file system is mounted"));
        assert!(is_unlimited("started; limits are not enforced (limit-cpu, limit-memory): the engine dropped them"));
        assert!(!is_unlimited("started") && !is_unlimited("started; limits are not enforced (memory-swap): no memory"));
    }

    #[test]
    fn a_message_gives_back_all_that_was_written_into_it() {
        let digests = vec!["sha256:0a".to_owned(), "sha256:0b".to_owned()];
        let notes = Notes { digests, warnings: "one; image two".to_owned(), ..Notes::default() };
        let message = format!("{STARTED}; {}", write_notes(&notes).map(Option::unwrap_or_default).join("; "));
        for state in [PullState::Pulling("a: 1 MiB".to_owned()), PullState::Pulled, PullState::Failed("no".to_owned())]
        {
            let found = check(TaskState::Running, &with_pull(&message, Revision(7), &state));
            assert_eq!(
                found,
                TaskDetails {
                    cause: None,
                    notes: notes.clone(),
                    pull: Some((Revision(7), state)),
                    ..TaskDetails::default()
                }
            );
        }
    }

    #[test]
    fn a_start_has_a_cause_only_if_its_message_names_one() {
        let messages = ["starting; image sha256:0a", "pulling app", "waiting for the health check"];
        let causes = messages.map(|message| check(TaskState::Starting, message).cause);
        assert_eq!(causes, [None, Some(TaskCause::Pulling), Some(TaskCause::Waiting)]);
    }
}
