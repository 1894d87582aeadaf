//! The causes in a task's status that managers act on.
//!
//! The layout of a status is fixed, so a cause is a part of its `error` or `message`. Nodes of every release use these words.

use crate::base::types::Timestamp;
use crate::base::types::object::{Task, TaskState, TaskStatus};

/// The error of a task that ran when its machine was restarted.
pub(crate) const ENDED_BY_REBOOT: &str = "ended when the node was restarted";
/// The message of a task that its node has stopped for a clean shutdown.
pub(crate) const STOPPED_FOR_SHUTDOWN: &str = "stopped because its node was shut down";
/// Begins the message of a task that has exited with 0 before any stop signal.
pub(crate) const FINISHED: &str = "finished";
/// The message of a task that was given up before the scheduler had assigned it.
pub(crate) const NEVER_STARTED: &str = "never started";
/// Begins the error of a task that the kernel killed for memory.
pub(crate) const OUT_OF_MEMORY: &str = "killed: out of memory";

/// In the message of a task, begins the list of its limits that have no effect.
const NOT_ENFORCED: &str = "limits are not enforced (";

/// The errors of tasks that ended while nothing watched them.
pub(crate) const ENDED_WITHOUT_SHIM: &str = "ended with an unknown exit code: the shim that started it is gone";
pub(crate) const ENDED_WITHOUT_ENGINE: &str = "its container ended while the engine or the node was down";
pub(crate) const ENDED_WITHOUT_RECORD: &str = "its node has lost track of it, as after a reboot";

impl TaskStatus {
    /// Whether the program has run to its end. An embedder's executor may also report `Complete` for an exit at a stop signal.
    pub(crate) fn has_finished(&self) -> bool {
        self.state == TaskState::Complete && self.message.split(';').next() == Some(FINISHED)
    }

    pub(crate) fn was_assigned(&self) -> bool {
        self.state >= TaskState::Assigned && self.message != NEVER_STARTED
    }

    /// Whether nobody saw how the task ended. One crash ends all tasks of a node in this way.
    pub(crate) fn ended_unobserved(&self) -> bool {
        [ENDED_WITHOUT_SHIM, ENDED_WITHOUT_ENGINE, ENDED_WITHOUT_RECORD].iter().any(|it| self.error.starts_with(it))
    }

    /// Whether the task's node ended it, and not its own program.
    pub(crate) fn was_lost_with_node(&self) -> bool {
        self.state == TaskState::Failed && self.error.starts_with(ENDED_BY_REBOOT) || self.was_stopped_for_shutdown()
    }

    pub(crate) fn was_stopped_for_shutdown(&self) -> bool {
        self.state == TaskState::Shutdown && self.message == STOPPED_FOR_SHUTDOWN
    }

    /// The settings of a running task that have no effect on its node, such as `limits are not enforced`.
    pub(crate) fn warnings(&self) -> Option<&str> {
        super::pull::without_note(&self.message)
            .strip_prefix("started; ")
            .filter(|_| self.state == TaskState::Running)
            .and_then(super::image::without_note)
    }

    /// Whether the node has said that the task's memory limit has no effect. The shim names controllers, and Docker's executor flags.
    pub(crate) fn is_memory_unlimited(&self) -> bool {
        let lists = self.message.split(NOT_ENFORCED).skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        lists.flat_map(|list| list.split(", ")).any(|limit| ["memory", "limit-memory"].contains(&limit))
    }

    pub(crate) fn was_unhealthy(&self) -> bool {
        self.error.starts_with("unhealthy")
    }

    pub(crate) fn was_out_of_memory(&self) -> bool {
        self.state == TaskState::Failed && self.error.starts_with(OUT_OF_MEMORY)
    }
}

impl Task {
    /// Whether it has finished the slot of a job in this iteration.
    pub(crate) fn completes(&self, iteration: Option<u64>) -> bool {
        iteration.is_some() && self.job_iteration == iteration && self.status.state == TaskState::Complete
    }

    /// When the task entered its state: the node's time if that is possible, and else the leader's. A node's clock may be wrong.
    pub(crate) fn state_since(&self) -> Timestamp {
        let stored = self.status.applied_at.unwrap_or(self.status.timestamp);
        Some(self.status.timestamp).filter(|at| (self.meta.created_at..=stored).contains(at)).unwrap_or(stored)
    }
}

/// A status whose texts are short and printable. Tasks choose them, and they are stored on every manager and shown on terminals.
pub(crate) fn bounded(mut status: TaskStatus) -> TaskStatus {
    let container_id = status.container.iter_mut().map(|container| &mut container.container_id);
    for text in [&mut status.message, &mut status.error].into_iter().chain(container_id) {
        *text = text.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_TEXT_CHARS).collect();
    }
    status.ports.iter_mut().for_each(|port| port.name.clear());
    status
}

const MAX_TEXT_CHARS: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_a_state_does_not_depend_on_a_wrong_clock_of_the_node() {
        let check = |node_ms| {
            let mut task = Task::default();
            (task.meta.created_at, task.status.applied_at) = (Timestamp(100), Some(Timestamp(200)));
            task.status.timestamp = Timestamp(node_ms);
            task.state_since().0
        };
        assert_eq!([check(150), check(1), check(999)], [150, 200, 200]);
    }

    #[test]
    fn a_memory_limit_holds_unless_the_node_names_it() {
        let check =
            |message: &str| TaskStatus { message: message.to_owned(), ..TaskStatus::default() }.is_memory_unlimited();
        assert!(check("started; limits are not enforced (memory, pids): no cgroup file system is mounted"));
        assert!(check("started; limits are not enforced (limit-cpu, limit-memory): the engine dropped them"));
        assert!(!check("started") && !check("started; limits are not enforced (memory-swap): no memory"));
    }
}
