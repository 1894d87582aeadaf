//! Reports what goes wrong while a command waits: tasks that fail, and the obstacles that `skep service why` would
//! name.
//!
//! Errors of reads are ignored here. The `Waiter` reads the service too, and reports such errors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::json;

use super::Target;
use crate::command::context::CommandContext;
use crate::command::error::ServiceFailure;
use crate::command::escape::clean;
use crate::command::output::{tell, warn};
use crate::command::progress::Progress;
use crate::command::tasks::{describe_reason, last_lines};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::labels::KEEPS_UNHEALTHY;
use skep_base::types::object::{Service, Task, TaskState};
use skep_base::types::workload::{Reason, ReasonKind, TaskFilter, TaskSummary};
use skep_base::types::{ObjectId, Revision};
use skep_manager::orchestrator::record::Record;

/// Watches one service for failed tasks and obstacles, and remembers which of them were reported.
pub struct FailureWatch {
    /// The service as the command first read it. Its spec decides which tasks belong to this command. It is never read
    /// again, so that a rollback cannot change that spec.
    service: Service,
    /// Only tasks that fail after this revision of the store count against the command. If the command has not written
    /// the service, this is `None` until the failed tasks are first read.
    after: Option<Revision>,
    /// The errors of tasks that were reported, each as its [`message_key`].
    reported_errors: BTreeSet<String>,
    /// The time at which each present obstacle was first seen. An obstacle is a reason why the service has not
    /// converged, and its key is the [`message_key`] of its text.
    reasons_since: BTreeMap<String, Instant>,
    /// The obstacles that were reported, each as its [`message_key`].
    reported_reasons: BTreeSet<String>,
    /// Whether the command tolerates a slow first start and early exits. An early exit is the exit of a task while
    /// another service is still starting.
    is_patient: bool,
    /// The failed tasks that do not count against the command, because they exited while another service was starting.
    /// It includes the tasks for which the leader has not yet decided that.
    excused: BTreeSet<ObjectId>,
    /// Whether a task was added to `excused` since the last call of `take_retry`.
    has_new_retry: bool,
    /// A task that exited while another service was starting. It is kept here until `take_early_exit` reports it.
    early_exit: Option<TaskSummary>,
    has_reported_early_exit: bool,
}

impl FailureWatch {
    pub const fn new(service: Service, target: &Target, is_patient: bool) -> Self {
        Self {
            service,
            after: target.written,
            reported_errors: BTreeSet::new(),
            reasons_since: BTreeMap::new(),
            reported_reasons: BTreeSet::new(),
            is_patient,
            excused: BTreeSet::new(),
            has_new_retry: false,
            early_exit: None,
            has_reported_early_exit: false,
        }
    }

    /// Returns a failed task whose error has not been reported yet, and notes that error as reported.
    pub fn next_failure(&mut self, context: &mut CommandContext) -> Option<ServiceFailure> {
        if self.reported_errors.len() >= MAX_REPORTS {
            return None;
        }
        for failed in self.own_failures(context)? {
            let is_new = self.reported_errors.insert(message_key(&failed.task.status.error));
            if is_new {
                return Some(self.failure(context, &failed));
            }
        }
        None
    }

    /// Returns the first task that has exited while another service was starting. Only one such exit is ever returned.
    pub fn take_early_exit(&mut self, context: &CommandContext) -> Option<ServiceFailure> {
        let found = self.early_exit.take()?;
        if self.has_reported_early_exit {
            return None;
        }
        self.has_reported_early_exit = true;
        let mut exit = self.failure(context, &found);
        exit.reason += "; it is tried again, because another service is still starting (`depends_on` with \
                        `condition: service_healthy` would wait for that)";
        Some(exit)
    }

    /// Returns whether a task has failed since the last call without counting against the command, and resets that
    /// flag. The swarm replaces such a task.
    pub fn take_retry(&mut self) -> bool {
        std::mem::take(&mut self.has_new_retry)
    }

    /// Returns the failure of a task that has become unhealthy since the command wrote the service. It covers only
    /// services whose unhealthy tasks are left running, and so never reach the state `Failed`.
    pub fn unhealthy_task(&self, context: &mut CommandContext, target: &Target) -> Option<ServiceFailure> {
        let written = target.written?;
        if !KEEPS_UNHEALTHY.of(&self.service.spec.annotations.labels) {
            return None;
        }
        let states = vec![TaskState::Starting, TaskState::Running];
        let filter = TaskFilter::of_service(self.service.id.to_string()).with_states(states);
        for summary in context.client.tasks(&filter, true, READ_TIMEOUT).ok()? {
            let task = &summary.task;
            let counts_against_command = task.is_wanted() && is_own_failure(&self.service, written, task);
            if !counts_against_command || !task.is_left_unhealthy() {
                continue;
            }
            // A patient command tolerates a task that is only slow to start.
            let is_starting = task.status.state == TaskState::Starting;
            if self.is_patient && is_starting && may_keep_starting(context, &target.service, task) {
                continue;
            }

            let mut failure = self.failure(context, &summary);
            if is_starting {
                failure.hint =
                    Some("if it needs longer to start, raise the `start_period` of its health check".to_owned());
            }
            return Some(failure);
        }
        None
    }

    pub fn has_reported_failure(&self) -> bool {
        !self.reported_errors.is_empty() || self.has_reported_early_exit
    }

    /// Returns the newest failure, whether or not it was reported.
    pub fn last_failure(&mut self, context: &mut CommandContext) -> Option<ServiceFailure> {
        self.own_failures(context)?.last().map(|found| self.failure(context, found))
    }

    /// Returns the failed tasks that count against the command, oldest first. Returns `None` if they cannot be read.
    fn own_failures(&mut self, context: &mut CommandContext) -> Option<Vec<TaskSummary>> {
        let states = vec![TaskState::Failed, TaskState::Rejected];
        let filter = TaskFilter::of_service(self.service.id.to_string()).with_states(states);
        let mut failed = context.client.tasks(&filter, true, READ_TIMEOUT).ok()?;
        failed.order_by_key(|summary| summary.task.meta.version);

        // If the command has not written the service, only tasks that fail after this first read count against it.
        let newest_failure = failed.last().map_or(Revision(0), |summary| summary.task.meta.version);
        let counts_after = *self.after.get_or_insert(newest_failure);

        let mut counted_failures = Vec::new();
        for summary in failed {
            if !is_own_failure(&self.service, counts_after, &summary.task) {
                continue;
            }
            if self.is_excusable(&summary.task) {
                self.excuse(&summary);
            } else {
                counted_failures.push(summary);
            }
        }
        Some(counted_failures)
    }

    /// Returns whether a failed task is tolerated, because it may have exited while another service was starting.
    fn is_excusable(&self, task: &Task) -> bool {
        // Only a patient command tolerates such an exit, and only in a service that has the label `KEEPS_UNHEALTHY`.
        let has_label = self.service.spec.annotations.labels.contains_key(KEEPS_UNHEALTHY.key);
        if !self.is_patient || !has_label {
            return false;
        }
        // The leader decides whether the exit was early when it shuts the task down. Until then, assume that it was.
        let is_undecided = task.is_wanted();
        is_undecided || Record::of(task).has_exited_early()
    }

    /// Notes that a failed task does not count against the command.
    fn excuse(&mut self, failed: &TaskSummary) {
        // Keep the first task that exited while another service was starting, so that the user is told of it.
        if self.early_exit.is_none() && Record::of(&failed.task).has_exited_early() {
            self.early_exit = Some(failed.clone());
        }
        // The swarm replaces each failed task, so a task that was not seen before means one more retry.
        let is_new = self.excused.insert(failed.task.id);
        if is_new {
            self.has_new_retry = true;
        }
    }

    /// Describes the failure of a task, with its last output.
    fn failure(&self, context: &CommandContext, found: &TaskSummary) -> ServiceFailure {
        let verb = match found.task.status.state {
            TaskState::Failed => "failed",
            TaskState::Rejected => "could not start",
            _ => "fails its health check",
        };
        ServiceFailure {
            service: self.service.spec.annotations.name.clone(),
            reason: format!("task {} {verb} on {}: {}", found.name, found.node_name, found.task.status.error),
            task: Some(found.task.id),
            log: last_lines(&context.client, found.task.id),
            hint: None,
        }
    }

    /// Reports why the service has not converged. Each reason is reported once, and only after it has lasted for the
    /// duration `report_delay`. That delay hides normal, short steps such as starting a task.
    pub fn warn_of_reasons(&mut self, context: &mut CommandContext, progress: &mut Progress, report_delay: Duration) {
        let Ok(reasons) = context.client.reasons(&self.service.id.to_string(), READ_TIMEOUT) else { return };
        let now = monotonic();
        // `reasons_since` is filled anew, so that a reason which has gone away is forgotten.
        let previous_reasons_since = std::mem::take(&mut self.reasons_since);
        for (kind, reason) in &reasons {
            let key = message_key(&reason.text);
            if self.quotes_reported_error(&key) {
                continue;
            }
            let first_seen = previous_reasons_since.get(&key).copied().unwrap_or(now);
            self.reasons_since.insert(key.clone(), first_seen);

            let is_too_recent = now.since(first_seen) < report_delay;
            let has_warned_enough = self.reported_reasons.len() >= MAX_WARNINGS;
            if is_too_recent || has_warned_enough || self.reported_reasons.contains(&key) {
                continue;
            }
            self.reported_reasons.insert(key);

            self.show_reason(context.out.json, progress, kind, reason);
        }
    }

    /// Shows a normal step or an image pull as progress, and any other reason as a warning.
    fn show_reason(&self, json: bool, progress: &mut Progress, kind: &ReasonKind, reason: &Reason) {
        progress.clear();
        let text = self.describe(reason);
        match kind {
            // JSON output has no progress, so there a step is left out and a pull becomes a warning.
            ReasonKind::Step if json => {}
            ReasonKind::Pull if json => warn(json, &text),
            ReasonKind::Step | ReasonKind::Pull => progress.note(&text),
            _ => warn(json, &text),
        }
    }

    /// Returns whether a reason only repeats the error of a task that was already reported.
    fn quotes_reported_error(&self, reason_key: &str) -> bool {
        self.reported_errors.iter().any(|error_key| !error_key.is_empty() && reason_key.ends_with(error_key))
    }

    /// Formats a reason why the service has not converged. The text names the affected tasks, or the service if the
    /// reason has no tasks.
    fn describe(&self, reason: &Reason) -> String {
        if reason.tasks.is_empty() {
            format!("{}: {}", self.service.spec.annotations.name, reason.text)
        } else {
            describe_reason(reason)
        }
    }
}

/// Prints the failure of a task as a warning, for a command that goes on waiting.
pub fn report(json: bool, failure: &ServiceFailure) {
    if json {
        tell(&json!({ "warning": failure.reason, "task": failure.task, "log": failure.log }).to_string());
    } else {
        tell(format!("skep: warning: {}\n{}", clean(&failure.reason), failure.last_output()).trim_end());
    }
}

/// Returns whether a starting task that fails its health check gets more time. The task gets more time if its health
/// check has no start period, or if it may be migrating data.
fn may_keep_starting(context: &mut CommandContext, service: &str, task: &Task) -> bool {
    let health_check = task.spec.container().and_then(|container| container.healthcheck.as_ref());
    let has_start_period = health_check.is_some_and(|check| check.start_period_ms != 0);
    if !has_start_period {
        return true;
    }
    // An older manager cannot say which tasks may be migrating, so every starting task then gets more time.
    let Ok(Some(readiness)) = context.client.readiness(service, READ_TIMEOUT) else { return true };
    // The task also gets more time while the manager reports no task that has never been healthy.
    if readiness.never_healthy.is_none() {
        return true;
    }
    readiness.migrating.iter().any(|migration| migration.task == task.id)
}

/// Returns whether the failure of `task` counts against the command. The parameter `after` is the revision at which the
/// command wrote the service. A task of an earlier spec does not count, because the command may be the fix for it.
fn is_own_failure(service: &Service, after: Revision, task: &Task) -> bool {
    let has_failed_after_write = task.meta.version > after;
    let has_present_spec = task.spec_version == service.spec_version || task.spec == service.spec.task;
    let is_being_removed = task.desired_state == TaskState::Remove;
    has_failed_after_write && has_present_spec && !is_being_removed && !task.was_lost_with_node()
}

/// Reduces a message to a key that stays the same when only a count or an age in the message changes.
fn message_key(text: &str) -> String {
    let mut key = String::new();
    for word in text.split(' ') {
        let is_number = word.starts_with(|first: char| first.is_ascii_digit());
        if !is_number {
            // Drop a plural `s` and a semicolon, so that `1 node` and `2 nodes;` give the same key.
            key.push_str(word.trim_end_matches(['s', ';']));
        }
    }
    key
}

const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The most errors of tasks that are reported for one service.
const MAX_REPORTS: usize = 3;
/// The most obstacles that are reported for one service.
const MAX_WARNINGS: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::TaskStatus;
    use skep_base::types::workload::legacy::sentences;

    #[test]
    fn only_a_new_failure_of_the_present_spec_is_the_commands_own() {
        let service = Service { spec_version: Some(Revision(5)), ..Service::default() };
        let is_own = |change: fn(&mut Task)| {
            let status = TaskStatus { state: TaskState::Failed, ..TaskStatus::default() };
            let mut task = Task { status, spec_version: Some(Revision(5)), ..Task::default() };
            task.meta.version = Revision(11);
            change(&mut task);
            is_own_failure(&service, Revision(10), &task)
        };
        assert!(is_own(|_| {}));
        assert!(is_own(|task| task.spec_version = Some(Revision(2))), "a scale keeps the tasks");
        assert!(!is_own(|task| {
            task.spec_version = Some(Revision(2));
            task.spec.force_update = 1;
        }));
        assert!(!is_own(|task| task.meta.version = Revision(10)));
        assert!(!is_own(|task| task.desired_state = TaskState::Remove));
        assert!(!is_own(|task| task.status.error = sentences::ended_by_reboot().error));
    }
}
