//! Carries the [`TaskDetails`] of a status from the node to the store, and reads them there.
//!
//! The layouts of a status and of a task are frozen, so the details are JSON: an extra entry in the node's report, and
//! a label of the task. Every edit that replaces the status replaces or removes that label. Details therefore
//! never outlive their status. Without the JSON, `wording::sentences` reads the status.

use std::collections::BTreeMap;

use super::change::TaskEdit;
use super::details::{TaskCause, TaskDetails};
use super::pull::PullState;
use super::wire::StatusBatch;
use super::wording::sentences;
use super::{extensible, image, printable};
use crate::types::labels::KEEPS_UNHEALTHY;
use crate::types::limits::MAX_LABEL_BYTES;
use crate::types::object::{Task, TaskState, TaskStatus};
use crate::types::{ObjectId, Timestamp};

/// A status on its way to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetailedStatus {
    pub status: TaskStatus,
    pub details: TaskDetails,
}

impl DetailedStatus {
    pub fn new(status: TaskStatus, cause: Option<TaskCause>) -> Self {
        Self { status, details: TaskDetails { cause, ..TaskDetails::default() } }
    }

    /// With short and printable texts. Tasks choose them, and they are stored on every manager and shown on terminals.
    pub fn bounded(mut self) -> Self {
        let Self { status, details: TaskDetails { notes, pull, .. } } = &mut self;
        if status.state != TaskState::Running || !status.error.is_empty() {
            notes.warnings = String::new();
        }
        let container_id = status.container.iter_mut().map(|container| &mut container.container_id);
        for text in [&mut status.message, &mut status.error, &mut notes.warnings].into_iter().chain(container_id) {
            *text = printable(text.trim(), MAX_TEXT_CHARS);
        }
        if let Some((_, PullState::Pulling(text) | PullState::Failed(text))) = pull {
            *text = printable(text.trim(), MAX_PULL_CHARS);
        }
        notes.digests.truncate(image::MAX_NOTED);
        for digest in &mut notes.digests {
            *digest = printable(digest, image::NOTED_CHARS);
        }
        notes.given_volumes.truncate(super::volumes::given::MAX_VOLUMES);
        for target in &mut notes.given_volumes {
            *target = printable(target, MAX_TEXT_CHARS);
        }
        for port in &mut status.ports {
            port.name.clear();
        }
        self
    }

    /// The edit that makes it the status of `task`.
    pub fn into_edit(self, task: &Task) -> TaskEdit {
        let finishes_job = task.job_iteration.is_some()
            && (self.status.state, self.details.cause) == (TaskState::Complete, Some(TaskCause::Finished));
        let details = self.json().filter(|json| task.has_room_for(json));
        let status = Box::new(self.status);
        match finishes_job || details.is_some() {
            true => TaskEdit::SetDetailedStatus { status, details, finishes_job },
            false => TaskEdit::SetStatus(status),
        }
    }

    /// `None` for a status of an uneventful life whose words give exactly these details. A swarm may have a million of those,
    /// and a task's first label takes more than 500 bytes.
    fn json(&self) -> Option<String> {
        let is_uneventful = self.details.pull.is_none()
            && matches!(self.details.cause, None | Some(TaskCause::Pulling | TaskCause::Waiting | TaskCause::Finished));
        let is_implied = is_uneventful && sentences::read(&self.status) == self.details;
        (!is_implied).then(|| extensible::encode(&self.details))
    }
}

/// For a status that comes without details.
impl From<TaskStatus> for DetailedStatus {
    fn from(status: TaskStatus) -> Self {
        Self { details: sentences::read(&status), status }
    }
}

/// The details of a status are the `message` of the next entry, whose id no task has. Leaders of every release skip a task that
/// they do not know, so a node need not know which release leads behind its manager.
impl StatusBatch {
    pub fn of(task: ObjectId, report: DetailedStatus) -> Self {
        let details = report.json().map(|message| (NO_TASK, TaskStatus { message, ..TaskStatus::default() }));
        Self([(task, report.status)].into_iter().chain(details).collect())
    }

    pub fn into_statuses(self) -> impl Iterator<Item = (ObjectId, DetailedStatus)> {
        let mut entries = self.0.into_iter().peekable();
        std::iter::from_fn(move || {
            let (task, status) = entries.next()?;
            Some(match entries.next_if(|(id, _)| *id == NO_TASK) {
                Some((_, json)) => (task, DetailedStatus { status, details: extensible::decode(&json.message) }),
                None => (task, status.into()),
            })
        })
    }
}

impl Task {
    #[doc(hidden)]
    pub fn details(&self) -> TaskDetails {
        self.stored_details().unwrap_or_else(|| sentences::read(&self.status))
    }

    #[doc(hidden)]
    pub fn cause(&self) -> Option<TaskCause> {
        self.stored_details().map_or_else(|| sentences::read_cause(&self.status), |details| details.cause)
    }

    #[doc(hidden)]
    pub fn was_assigned(&self) -> bool {
        self.status.state >= TaskState::Assigned && !self.is(TaskState::Shutdown, TaskCause::NeverAssigned)
    }

    #[doc(hidden)]
    pub fn needs_stop_first(&self) -> bool {
        self.is(TaskState::Pending, TaskCause::NeedsStopFirst)
    }

    /// Whether the task's node ended it, and not its own program.
    #[doc(hidden)]
    pub fn was_lost_with_node(&self) -> bool {
        self.is(TaskState::Failed, TaskCause::Reboot)
            || self.is(TaskState::Failed, TaskCause::PermitEnded)
            || self.was_stopped_for_shutdown()
    }

    #[doc(hidden)]
    pub fn was_stopped_for_shutdown(&self) -> bool {
        self.is(TaskState::Shutdown, TaskCause::NodeShutdown)
    }

    /// Whether it fails its health check, and its node lets it run.
    #[doc(hidden)]
    pub fn is_left_unhealthy(&self) -> bool {
        !self.status.error.is_empty()
            && !self.status.state.is_terminal()
            && KEEPS_UNHEALTHY.of(&self.service_annotations.labels)
            && self.cause() == Some(TaskCause::Unhealthy)
    }

    #[doc(hidden)]
    pub fn was_out_of_memory(&self) -> bool {
        self.is(TaskState::Failed, TaskCause::OutOfMemory)
    }

    /// The task with other records of the orchestrator. Its details stay.
    #[doc(hidden)]
    pub fn with_labels(&self, mut labels: BTreeMap<String, String>) -> Self {
        let mut task = self.clone();
        labels.extend(task.annotations.labels.remove_entry(LABEL));
        task.annotations.labels = labels;
        task
    }

    /// The task with another status, and with the JSON of that status's details.
    pub(super) fn with_status(&self, status: TaskStatus, details: Option<String>) -> Self {
        let mut task = Self { status, ..self.clone() };
        let labels = &mut task.annotations.labels;
        if labels.remove(LABEL).is_some() && labels.is_empty() {
            // An emptied map keeps its memory.
            *labels = BTreeMap::new();
        }
        labels.extend(details.map(|json| (LABEL.to_owned(), json)));
        task
    }

    /// Keeps only the state, the exit code and the cause of its status.
    #[doc(hidden)]
    pub fn without_status_texts(&self) -> Self {
        let status = TaskStatus { message: String::new(), error: String::new(), ..self.status.clone() };
        let details = self.cause().map(|cause| TaskDetails { cause: Some(cause), ..TaskDetails::default() });
        self.with_status(status, details.map(|details| extensible::encode(&details)))
    }

    /// Labels that are too large make the store refuse the whole change, with the statuses of other tasks.
    fn has_room_for(&self, details: &str) -> bool {
        let others = self.annotations.labels.iter().filter(|(key, _)| key.as_str() != LABEL);
        let bytes: usize = others.map(|(key, value)| key.len() + value.len()).sum();
        bytes + LABEL.len() + details.len() + SPARE_LABEL_BYTES <= MAX_LABEL_BYTES
    }

    /// Compares the state first, so that most tasks are not decoded.
    fn is(&self, state: TaskState, cause: TaskCause) -> bool {
        self.status.state == state && self.cause() == Some(cause)
    }

    fn stored_details(&self) -> Option<TaskDetails> {
        self.annotations.labels.get(LABEL).map(|json| extensible::decode(json))
    }

    /// Whether it has finished the slot of a job in this iteration.
    #[doc(hidden)]
    pub fn completes(&self, iteration: Option<u64>) -> bool {
        iteration.is_some() && self.job_iteration == iteration && self.status.state == TaskState::Complete
    }

    /// When the task entered its state: the node's time if that is possible, and else the leader's. A node's clock may be wrong.
    #[doc(hidden)]
    pub fn state_since(&self) -> Timestamp {
        let stored = self.status.applied_at.unwrap_or(self.status.timestamp);
        Some(self.status.timestamp).filter(|at| (self.meta.created_at..=stored).contains(at)).unwrap_or(stored)
    }
}

const LABEL: &str = "skep.details";
/// Kept free for the records that the orchestrator adds later.
const SPARE_LABEL_BYTES: usize = 512;
const NO_TASK: ObjectId = ObjectId(0);
const MAX_PULL_CHARS: usize = 450;
const MAX_TEXT_CHARS: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Revision;
    use crate::types::workload::details::Notes;

    fn status(state: TaskState, message: &str, error: &str) -> TaskStatus {
        TaskStatus { state, message: message.to_owned(), error: error.to_owned(), ..TaskStatus::default() }
    }

    /// The task after its node has sent this report.
    fn stored(task: &Task, report: DetailedStatus) -> Task {
        let (_, report) = StatusBatch::of(ObjectId(1), report).into_statuses().next().expect("it has one");
        report.bounded().into_edit(task).applied_to(task, Timestamp(1)).expect("it is news")
    }

    fn notes() -> Notes {
        let digests = vec!["sha256:0a".to_owned()];
        Notes { digests, warnings: "no limit".to_owned(), is_memory_unlimited: true, ..Notes::default() }
    }

    #[test]
    fn the_age_of_a_state_does_not_depend_on_a_wrong_clock_of_the_node() {
        let check = |node_ms| {
            let mut task = Task::default();
            task.meta.created_at = Timestamp(100);
            task.status.applied_at = Some(Timestamp(200));
            task.status.timestamp = Timestamp(node_ms);
            task.state_since().0
        };
        assert_eq!([check(150), check(1), check(999)], [150, 200, 200]);
    }

    #[test]
    fn details_reach_the_store_whatever_the_words_say() {
        let pull = Some((Revision(3), PullState::Failed("no".to_owned())));
        for (status, details) in [
            (status(TaskState::Running, "up", ""), TaskDetails { notes: notes(), ..TaskDetails::default() }),
            (status(TaskState::Running, "up", ""), TaskDetails { pull, ..TaskDetails::default() }),
            (
                status(TaskState::Complete, "done", ""),
                TaskDetails { cause: Some(TaskCause::Finished), ..TaskDetails::default() },
            ),
            (status(TaskState::Failed, "failed", &sentences::ended_by_reboot().error), TaskDetails::default()),
        ] {
            let task = stored(&Task::default(), DetailedStatus { status: status.clone(), details: details.clone() });
            assert_eq!((task.details(), task.cause()), (details.clone(), details.cause));
            assert_eq!(TaskStatus { applied_at: None, ..task.status }, status);
        }
    }

    #[test]
    fn details_outlive_new_records_but_not_the_next_status_of_a_downgraded_node() {
        let unhealthy = DetailedStatus::new(status(TaskState::Running, "stopping", "ill"), Some(TaskCause::Unhealthy));
        let apply = |task: &Task, edit: TaskEdit| edit.applied_to(task, Timestamp(2)).expect("it is news");
        let records = BTreeMap::from([("skep.sequence".to_owned(), "1".to_owned())]);
        let task = apply(&stored(&Task::default(), unhealthy), TaskEdit::SetLabels(records.clone()));
        assert_eq!(task.cause(), Some(TaskCause::Unhealthy));
        let task = stored(&task, status(TaskState::Failed, "failed", "non-zero exit (1)").into());
        assert_eq!((task.cause(), task.annotations.labels), (None, records));
    }

    #[test]
    fn details_are_left_out_if_the_labels_have_no_room() {
        let records = BTreeMap::from([("skep.restart-times".to_owned(), "1".repeat(14_000))]);
        let task = Task::default().with_labels(records);
        for (warnings, is_stored) in [("x".repeat(1000), true), ("€".repeat(1000), false)] {
            let details = TaskDetails { notes: Notes { warnings, ..notes() }, ..TaskDetails::default() };
            let task = stored(&task, DetailedStatus { status: status(TaskState::Running, "up", ""), details });
            assert_eq!(task.annotations.labels.contains_key(LABEL), is_stored);
        }
    }

    #[test]
    fn an_uneventful_task_gets_no_label() {
        for (state, message) in [
            (TaskState::Preparing, "pulling a"),
            (TaskState::Running, "started; image sha256:0a; no limit"),
            (TaskState::Complete, "finished; no limit"),
        ] {
            let task = stored(&Task::default(), status(state, message, "").into());
            assert!(task.details() != TaskDetails::default() && task.annotations.labels.is_empty(), "{message}");
        }
    }

    #[test]
    fn details_of_a_newer_release_hide_no_others() {
        let json = r#"{"cause":"evicted","future":1,"pull":[3,"paused"],"notes":{"is_memory_unlimited":true}}"#;
        let details = Task::default().with_status(TaskStatus::default(), Some(json.to_owned())).details();
        assert_eq!(
            (details.cause, details.pull, details.notes.is_memory_unlimited),
            (Some(TaskCause::Unknown), None, true)
        );
    }

    #[test]
    fn the_texts_of_details_are_short_and_printable() {
        let text = "\x1b[2Jx".repeat(1000);
        let notes = Notes { digests: vec![text.clone(); 200], warnings: text.clone(), ..notes() };
        let details = TaskDetails {
            cause: None,
            notes,
            pull: Some((Revision(3), PullState::Failed(text))),
            ..TaskDetails::default()
        };
        let task = stored(&Task::default(), DetailedStatus { status: status(TaskState::Running, "up", ""), details });
        let json = &task.annotations.labels[LABEL];
        assert!(json.len() < 2000 && !json.contains("u001b"), "{json}");
    }
}
