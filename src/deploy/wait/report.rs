//! Shows what `manager::verdict::narration` says about a wait, whether the command or the leader is waiting.

use std::time::Duration;

use serde_json::json;

use super::with_log;
use crate::command::context::CommandContext;
use crate::command::error::ServiceFailure;
use crate::command::progress::Progress;
use crate::command::tasks::{describe_reason, task_order};
use crate::command::ui::Ui;
use skep_base::sys::order::Order as _;
use skep_base::types::object::TaskState;
use skep_base::types::workload::rollout::{AwaitedService, Notice, Waiting};
use skep_base::types::workload::{ReasonKind, TaskFilter};
use skep_transport::client::Client;

/// Shows what is still awaited. Only a board has room for more than one unfinished service.
pub fn show_waiting(context: &mut CommandContext, progress: &mut Progress, waiting: &Waiting) {
    let shown_count = if progress.is_board() { usize::MAX } else { 1 };
    for service in waiting.services.iter().take(shown_count) {
        progress.service(&service.name, &service.state, false, || slots(&mut context.client, service));
    }
    if waiting.is_watching && (progress.is_board() || waiting.services.is_empty()) {
        progress.show("watching that the tasks keep running", Vec::new);
    }
    if !waiting.activity.is_empty() {
        context.ui.set_activity(&waiting.activity);
    }
}

pub fn show_notice(context: &mut CommandContext, progress: &mut Progress, notice: Notice) {
    if !matches!(notice, Notice::Reached { .. }) {
        progress.clear();
    }
    match notice {
        Notice::Reached { service, state, was_awaited } => progress.reached(&service, &state, was_awaited),
        Notice::TaskFailed(fault) => {
            let failure = with_log(context, fault);
            warn_with_log(&context.ui, &failure);
        }
        Notice::Warning(text) => context.ui.warn(&text),
        Notice::Note(text) => progress.note(&text),
        Notice::Reason { service, kind, reason } => {
            let text =
                if reason.tasks.is_empty() { format!("{service}: {}", reason.text) } else { describe_reason(&reason) };
            match kind {
                // JSON output has no progress, so there a step is left out and a pull becomes a warning.
                ReasonKind::Step => progress.note(&text),
                ReasonKind::Pull => progress.notify(&json!({ "warning": text }), &text),
                _ => context.ui.warn(&text),
            }
        }
    }
}

/// Prints the failure of a task as a warning, for a command that goes on waiting.
fn warn_with_log(ui: &Ui, failure: &ServiceFailure) {
    ui.warn_with(&failure.reason, json!({ "task": failure.task, "log": failure.log }), &failure.last_output());
}

/// Returns a line for the newest task of each slot, with the slots that are not running first. Returns no lines for a
/// service with more than `MAX_LISTED_SLOTS` slots, because listing them at every poll would be slow.
fn slots(client: &mut Client, service: &AwaitedService) -> Vec<String> {
    if service.desired > MAX_LISTED_SLOTS {
        return Vec::new();
    }
    let filter = TaskFilter::of_service(service.id.to_string()).with_desired_states(wanted_states());
    let mut tasks = client.tasks(&filter, true, Duration::from_secs(1)).unwrap_or_default();

    // Keep only the newest task of each slot. `task_order` sorts by slot, and within a slot puts the newest first.
    tasks.order_by_key(task_order);
    tasks.dedup_by(|older, newer| older.name == newer.name);

    // Move the slots that are running or complete to the end.
    tasks.order_by_key(|slot| matches!(slot.task.status.state, TaskState::Running | TaskState::Complete));

    let name_width = tasks.iter().map(|slot| slot.name.len()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for slot in &tasks {
        let state = slot.task.status.state.name();
        let error = &slot.task.status.error;
        lines.push(format!("  {:name_width$}  {state:9}  {}  {error}", slot.name, slot.node_name));
    }
    lines
}

/// Returns the desired states of the tasks that have not been told to stop.
fn wanted_states() -> Vec<TaskState> {
    TaskState::ALL.into_iter().filter(|state| *state < TaskState::Shutdown).collect()
}

const MAX_LISTED_SLOTS: u64 = 500;
