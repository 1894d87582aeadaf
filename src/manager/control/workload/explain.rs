//! The explanations of `service why` and `task why`. Counts and ages are computed at read time.

use std::collections::{BTreeMap, BTreeSet};

use super::lost;
use super::read::{node_name, short_name};
use crate::allocator::TaskPorts;
use crate::backup::standby;
use crate::constraint::has_platform;
use crate::diagnosis::{Condition, Diagnosis, Flaw, Outline, Symptom};
use crate::https::judge;
use crate::scheduler::Obstacle;
use crate::settings::Settings;
use skep_base::sys::order::Order as _;
use skep_base::types::Selector;
use skep_base::types::duration::short_duration;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{NodeState, Service, Task, TaskState};
use skep_base::types::workload::https::status::Problem;
use skep_base::types::workload::{Convergence, Explanation, Reason, ReasonKind, ServiceSummary};
use skep_consensus::store::State;

/// An [`Explanation`] whose reasons have kinds.
pub(crate) struct Explained {
    summary: String,
    pub reasons: Vec<(ReasonKind, Reason)>,
}

impl Explained {
    /// Adds what keeps the service's routes from working. A command that waits for tasks does not ask for that.
    pub fn with_routes(self, state: &State, now_ms: u64, service: &Service) -> Explanation {
        let mut explanation = Explanation::from(self);
        let routes = judge::routes(state, now_ms)(service);
        let mut seen = BTreeSet::new();
        let texts = routes.iter().flat_map(|route| &route.problems).map(Problem::sentence);
        let texts = texts.filter(|text| seen.insert(text.clone())).take(REASONS);
        explanation.reasons.extend(texts.map(|text| Reason::default().with_text(text)));
        explanation
    }
}

impl From<Explained> for Explanation {
    fn from(Explained { summary, reasons }: Explained) -> Self {
        let mut explanation = Self::default();
        explanation.summary = summary;
        explanation.reasons = reasons.into_iter().map(|(_, reason)| reason).collect();
        explanation
    }
}

pub(crate) fn service(state: &State, now_ms: u64, diagnosis: &Diagnosis<'_>) -> Explained {
    let mut reasons = Reasons::default();
    for (kind, task, text) in diagnosis.reasons() {
        reasons.add(kind, task, text);
    }
    let service = &diagnosis.summary.service;
    let tasks = state.tasks(Selector::Service(service.id));
    for text in advice(state, now_ms, diagnosis, tasks.filter(|task| task.is_wanted())) {
        reasons.add(ReasonKind::Obstacle, None, text);
    }
    reasons.finish(headline(state, now_ms, &diagnosis.summary))
}

/// Returns the reasons of a service in words that quote no task.
pub(crate) fn for_viewer(state: &State, now_ms: u64, service: &Service) -> Vec<Reason> {
    let reason = |(count, outline): (u64, Outline)| Reason::default().with_count(count).with_text(outline.to_string());
    Diagnosis::of(now_ms, state, service).outlines().into_iter().map(reason).collect()
}

/// Says how the task has ended, or else gives the reasons of its service, in words that quote no task.
pub(crate) fn task_for_viewer(state: &State, now_ms: u64, task: &Task) -> Vec<Reason> {
    match task.service_id.and_then(|id| state.service(id)) {
        Some(service) if !task.status.state.is_terminal() => for_viewer(state, now_ms, service),
        _ => vec![Reason::default().with_text(Outline::of_error(task).to_string())],
    }
}

fn headline(state: &State, now_ms: u64, counts: &ServiceSummary) -> String {
    let service = &counts.service;
    let name = &service.spec.annotations.name;
    if STOPPED.of(&service.spec.annotations.labels) {
        return format!("{name}: is stopped; `skep stack start` or a deploy starts it");
    }
    if standby::holds(state, service) {
        return format!("{name}: {} of {} tasks running", counts.running, counts.desired);
    }
    let next_run = Settings::of(&service.spec).describe_next_run(now_ms);
    let condition = if counts.running > 0 { ", if this one has ended by then" } else { "" };
    let next_run = next_run.map(|time| format!("; its next run is at {time}{condition}")).unwrap_or_default();
    if service.awaits_first_run() {
        return format!("{name}: {}{next_run}", service.first_run_outlook());
    }
    let mut summary = match service.spec.mode.is_job() {
        true => format!(
            "{name}: {} of {} completed, {} running{next_run}",
            counts.completed, counts.desired, counts.running
        ),
        false if counts.is_done() => format!("{name}: is done"),
        false => format!("{name}: {} of {} tasks running", counts.running, counts.desired),
    };
    match counts.exited_replicas() {
        0 => {}
        1 => summary.push_str("; a task has exited with code 0, and its restart policy starts no other"),
        count => summary
            .push_str(&format!("; {count} tasks have exited with code 0, and its restart policy starts no others")),
    }
    if matches!(counts.update, Convergence::Converging { .. }) {
        summary.push_str(&format!(", {} updated", counts.up_to_date));
    }
    if service.spec.mode.is_global() && counts.desired > 0 {
        let unfit = state.nodes().filter(|node| !has_platform(&service.spec.task, node)).count();
        if unfit > 0 {
            summary.push_str(&format!("; of the nodes, {}", Obstacle::Platform(&service.spec.task).describe(unfit, 0)));
        }
    }
    summary
}

pub(super) fn task(state: &State, now_ms: u64, task: &Task) -> Explained {
    let status = &task.status;
    let node = node_name(state, task.node_id);
    let age = short_duration(now_ms.saturating_sub(status.applied_at.unwrap_or(status.timestamp).0));
    let place = if node.is_empty() { String::new() } else { format!(" on {node}") };
    let summary = format!("{}: {}{place} for {age}", short_name(task), status.state.name());
    let mut reasons = Reasons::default();
    if let Some(service) = task.service_id.and_then(|id| state.service(id)) {
        if task.is_wanted() && standby::holds(state, service) {
            reasons.add(ReasonKind::Obstacle, None, standby::NOTICE.to_owned());
            return reasons.finish(summary);
        }
        // Include the other tasks of the slot, because a task that is being replaced waits for its successor.
        let is_related =
            |other: &Task| other.id == task.id || task.is_wanted() && other.slot_name() == task.slot_name();
        let mut diagnosis = Diagnosis::of(now_ms, state, service);
        diagnosis.conditions.retain(|condition| match condition {
            Condition::Task(_, Symptom::Flaw(_)) | Condition::Service(_) => false,
            Condition::Task(other, _) => is_related(other),
        });
        for (kind, other, text) in diagnosis.reasons() {
            reasons.add(kind, other, text);
        }
        for text in advice(state, now_ms, &diagnosis, [task].into_iter()) {
            reasons.add(ReasonKind::Obstacle, None, text);
        }
    }
    for flaw in Flaw::all(state, task, &TaskPorts::of(state)) {
        reasons.add(ReasonKind::Obstacle, Some(task), flaw.describe(&node));
    }
    let is_down = task.node_id.and_then(|id| state.node(id)).is_some_and(|node| node.status.state == NodeState::Down);
    let is_silent = !task.is_wanted() && task.node_id.and_then(|id| state.node(id)).is_some_and(|it| it.is_silent());
    let text = match status.state {
        _ if !reasons.by_text.is_empty() => String::new(),
        _ if !status.error.is_empty() => status.error.clone(),
        state if state.is_terminal() => status.message.clone(),
        _ if is_down => "its node is down; it is stopped when the node is back".to_owned(),
        _ if is_silent => "its node does not answer; it is stopped when the node is back".to_owned(),
        _ if task.desired_state == TaskState::Remove => "is stopping, because its service was removed".to_owned(),
        _ => String::new(),
    };
    if !text.is_empty() {
        reasons.add(ReasonKind::Obstacle, Some(task), text);
    }
    reasons.finish(summary)
}

/// Says how to get back the data that the ailing tasks lack, and which dumps the tasks `running` still await.
fn advice<'a>(
    state: &State,
    now_ms: u64,
    diagnosis: &Diagnosis<'_>,
    running: impl Iterator<Item = &'a Task>,
) -> Vec<String> {
    let restores = diagnosis.conditions.iter().filter_map(|condition| match condition {
        Condition::Task(task, symptom) if symptom.is_lack() => lost::advice(state, now_ms, task),
        _ => None,
    });
    // The restore itself waits for a new task, and must not be warned of its own work.
    let settled = running.filter(|task| now_ms.saturating_sub(task.status.timestamp.0) > 10_000);
    // Finding a node for a restore is slow, so only the first few tasks get one.
    restores.take(NAMED_TASKS).chain(settled.filter_map(|task| lost::awaited_dump(state, task))).collect()
}

/// Lists the tasks that have the same text under one reason.
#[derive(Default)]
struct Reasons {
    by_text: BTreeMap<String, (ReasonKind, Reason)>,
}

impl Reasons {
    fn add(&mut self, kind: ReasonKind, task: Option<&Task>, text: String) {
        let (_, reason) = self.by_text.entry(text.clone()).or_insert_with(|| (kind, Reason::default().with_text(text)));
        reason.count += u64::from(task.is_some());
        if reason.tasks.len() < NAMED_TASKS {
            reason.tasks.extend(task.map(short_name));
        }
    }

    /// Sorts the reasons: those about the whole service first, then those that affect the most tasks.
    fn finish(self, summary: String) -> Explained {
        let mut reasons: Vec<_> = self.by_text.into_values().collect();
        reasons.order_by_key(|(_, reason)| (reason.count > 0, std::cmp::Reverse(reason.count)));
        reasons.truncate(REASONS);
        Explained { summary, reasons }
    }
}

const NAMED_TASKS: usize = 5;
const REASONS: usize = 20;
