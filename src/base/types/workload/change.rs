//! The log entry that controllers write. It travels in envelope version 2.
//!
//! Task operations name no version, so reports of nodes and decisions of controllers never conflict. Each does nothing if
//! its task is gone or has passed that point.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::wording::sentences::NEVER_STARTED;
use crate::types::object::{GenericResource, NetworkAttachment, Task, TaskState, TaskStatus};
use crate::types::{Change, NodeId, ObjectId, Operation, Timestamp};

/// An atomic write with task operations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskChange {
    /// Id, time and term. Its operations are applied first.
    pub change: Change,
    pub tasks: Vec<TaskOperation>,
}

/// One edit of one task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskOperation {
    pub task: ObjectId,
    pub edit: TaskEdit,
}

/// What happens to a task. Variants are append-only: the log stores their position.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TaskEdit {
    /// The observed state never goes back, and a terminal state is final.
    SetStatus(Box<TaskStatus>),
    /// The desired state never goes back. A task that no node has seen ends at once when it is no longer wanted.
    SetDesiredState(TaskState),
    /// Gives a pending task to a node, once.
    Assign {
        node: NodeId,
        generic_resources: Vec<GenericResource>,
    },
    /// Replaces the labels in which the orchestrator keeps its records.
    SetLabels(BTreeMap<String, String>),
    Remove,
    /// Gives an assigned task its addresses, before its node has seen it.
    SetAddresses(Vec<NetworkAttachment>),
    /// As [`Self::SetStatus`], with the details of the status.
    SetDetailedStatus {
        status: Box<TaskStatus>,
        /// JSON that is stored unread, so that managers which know different details store the same.
        details: Option<String>,
        /// A job's task has run to its end. It is complete even if it is no longer wanted.
        finishes_job: bool,
    },
}

impl TaskChange {
    /// Whether it only removes tasks or says how they are, so that a leader with a low disk takes it. Without new tasks such
    /// changes come to an end, and the task that fills the disk can be stopped.
    pub fn only_winds_down(&self) -> bool {
        let requires = |operation: &Operation| matches!(operation, Operation::Require { .. });
        let winds_down = |it: &TaskOperation| {
            matches!(
                it.edit,
                TaskEdit::Remove
                    | TaskEdit::SetDesiredState(TaskState::Remove)
                    | TaskEdit::SetStatus(_)
                    | TaskEdit::SetDetailedStatus { .. }
            )
        };
        self.change.operations.iter().all(requires) && self.tasks.iter().all(winds_down)
    }
}

impl TaskEdit {
    /// The task after this edit at `time`; `None` if the edit changes nothing. A removal is not an edit of contents.
    pub fn applied_to(self, task: &Task, time: Timestamp) -> Option<Task> {
        let state = task.status.state;
        let entering = |state, message: &str| TaskStatus {
            timestamp: time,
            state,
            message: message.to_owned(),
            applied_at: Some(time),
            ..TaskStatus::default()
        };
        match self {
            Self::SetStatus(status) => {
                Self::SetDetailedStatus { status, details: None, finishes_job: false }.applied_to(task, time)
            }
            Self::SetDetailedStatus { mut status, details, finishes_job } => {
                // A job's task that was told to stop has not finished, whatever its exit code. Its slot runs again.
                let was_stopped = task.job_iteration.is_some() && !task.is_wanted() && !finishes_job;
                if status.state == TaskState::Complete && was_stopped {
                    status.state = TaskState::Shutdown;
                }
                // `applied_at` is when the task entered its state.
                status.applied_at = if status.state == state { task.status.applied_at } else { Some(time) };
                let is_news = status.state > state || status.state == state && *status != task.status;
                (is_news && !state.is_terminal()).then(|| task.with_status(*status, details))
            }
            Self::SetDesiredState(desired_state) if desired_state > task.desired_state => {
                let mut task = Task { desired_state, ..task.clone() };
                if !task.is_wanted() && state < TaskState::Assigned {
                    let error = task.status.error.clone();
                    task = task.with_status(TaskStatus { error, ..entering(TaskState::Shutdown, NEVER_STARTED) }, None);
                }
                Some(task)
            }
            Self::Assign { node, generic_resources }
                if state == TaskState::Pending && task.node_id.is_none_or(|preassigned| preassigned == node) =>
            {
                Some(Task {
                    node_id: Some(node),
                    assigned_generic_resources: generic_resources,
                    ..task.with_status(entering(TaskState::Assigned, "assigned to a node"), None)
                })
            }
            Self::SetLabels(labels) => Some(task.with_labels(labels)).filter(|new| new.annotations != task.annotations),
            Self::SetAddresses(networks) if state == TaskState::Assigned => {
                Some(Task { networks, ..task.with_status(entering(state, "assigned to a node"), None) })
            }
            Self::SetDesiredState(_) | Self::Assign { .. } | Self::Remove | Self::SetAddresses(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TaskState::*;

    fn task(state: TaskState, desired_state: TaskState) -> Task {
        Task { status: TaskStatus { state, ..TaskStatus::default() }, desired_state, ..Task::default() }
    }

    fn status(state: TaskState) -> TaskEdit {
        TaskEdit::SetStatus(Box::new(TaskStatus { state, ..TaskStatus::default() }))
    }

    fn check(before: &Task, edit: TaskEdit) -> Option<(TaskState, TaskState)> {
        edit.applied_to(before, Timestamp(7)).map(|after| (after.status.state, after.desired_state))
    }

    #[test]
    fn states_only_advance_and_a_terminal_state_is_final() {
        assert_eq!(check(&task(Assigned, Running), status(Running)), Some((Running, Running)));
        assert_eq!(check(&task(Running, Running), status(Running)), None);
        assert_eq!(check(&task(Running, Running), status(Starting)), None);
        assert_eq!(check(&task(Complete, Running), status(Failed)), None);
        assert_eq!(check(&task(Running, Shutdown), TaskEdit::SetDesiredState(Running)), None);
    }

    #[test]
    fn a_task_is_assigned_once_and_not_after_it_was_given_up() {
        let assign = |node| TaskEdit::Assign { node: NodeId(node), generic_resources: Vec::new() };
        assert_eq!(check(&task(Pending, Running), assign(1)), Some((Assigned, Running)));
        assert_eq!(check(&task(Assigned, Running), assign(1)), None);
        assert_eq!(check(&Task { node_id: Some(NodeId(2)), ..task(Pending, Running) }, assign(1)), None);
        assert_eq!(check(&task(Pending, Running), TaskEdit::SetDesiredState(Shutdown)), Some((Shutdown, Shutdown)));
        assert_eq!(check(&task(Shutdown, Shutdown), assign(1)), None);
    }

    #[test]
    fn a_low_disk_takes_what_removing_a_service_needs_and_starts_nothing() {
        let is_taken = |edit| {
            let tasks = vec![TaskOperation { task: ObjectId(1), edit }];
            let id = crate::types::ChangeId(1);
            let after = crate::types::Revision(0);
            let time = Timestamp(0);
            TaskChange { change: Change { id, after, time, term: None, operations: Vec::new() }, tasks }
                .only_winds_down()
        };
        assert!([TaskEdit::SetDesiredState(Remove), status(Shutdown), TaskEdit::Remove].into_iter().all(is_taken));
        assert!(!is_taken(TaskEdit::SetDesiredState(Running)));
    }

    #[test]
    fn a_finish_keeps_its_position_in_the_log_and_revives_no_ended_task() {
        let status = task(Complete, Complete).status.into();
        let edit = TaskEdit::SetDetailedStatus { status, details: None, finishes_job: true };
        assert_eq!(bincode::serialize(&edit).expect("it is plain data")[0], 6);
        assert_eq!(
            check(&Task { job_iteration: Some(0), ..task(Running, Shutdown) }, edit.clone()),
            Some((Complete, Shutdown))
        );
        assert_eq!(check(&task(Orphaned, Shutdown), edit), None);
    }

    #[test]
    fn a_job_task_that_was_told_to_stop_has_not_completed() {
        let of_job = |desired| Task { job_iteration: Some(0), ..task(Running, desired) };
        assert_eq!(check(&of_job(Complete), status(Complete)), Some((Complete, Complete)));
        assert_eq!(check(&of_job(Shutdown), status(Complete)), Some((Shutdown, Shutdown)));
    }
}
