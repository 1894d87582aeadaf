//! Says what the user of a waiting command is told: how far each service is, and what goes wrong meanwhile.
//!
//! It decides nothing, and prints nothing. The leader puts the result into the journal of a rollout, and a command that
//! waits for a service shows it at once.

use std::collections::{BTreeMap, BTreeSet};

use super::{Criterion, Goal, Rules, ServiceFacts, Services, Standing, Target, Verdict, left_unplaced, task_fault};
use crate::settings;
use skep_base::sys::order::Order as _;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::TaskState;
use skep_base::types::workload::rollout::{AwaitedService, Notice, Waiting};
use skep_base::types::workload::{Convergence, Reason, ReasonKind, ServiceSummary, TaskSummary};

/// Remembers what the user has been told during one wait.
pub struct Narrator {
    rules: Rules,
    told: Vec<Told>,
    /// What the user has yet to be told. The caller takes these out.
    pub notices: Vec<Notice>,
}

/// What the user has been told about one service.
#[derive(Default)]
struct Told {
    /// The errors of tasks that were reported, each as its [`message_key`].
    errors: BTreeSet<String>,
    /// The time at which each present reason was first seen, by the [`message_key`] of its text.
    reasons_since_ms: BTreeMap<String, u64>,
    /// The reasons that were reported, each as its [`message_key`].
    reasons: BTreeSet<String>,
    has_early_exit: bool,
    has_routine_exit: bool,
    /// Whether the service had reached its goal at the last look. It is `None` before the first.
    was_done: Option<bool>,
}

impl Narrator {
    pub fn new(rules: Rules, service_count: usize) -> Self {
        Self { rules, told: (0..service_count).map(|_| Told::default()).collect(), notices: Vec::new() }
    }

    /// Takes the `verdict` that `services` has just given on these facts, and returns what is still awaited.
    pub fn tell(
        &mut self,
        targets: &[Target],
        facts: &[ServiceFacts],
        services: &Services,
        verdict: &Verdict,
    ) -> Waiting {
        let is_watching = *verdict == Verdict::Watching && self.rules.fails_fast && self.rules.monitors;
        let mut waiting = Waiting { is_watching, ..Waiting::default() };
        for (index, standing) in services.standings().enumerate() {
            if standing.is_silent {
                continue;
            }
            let told = &mut self.told[index];
            let goal = &targets[index].goal;
            let summary = &facts[index].summary;
            let name = summary.service.spec.annotations.name.clone();
            told.note_failures(standing, &mut self.notices);

            let was_done = told.was_done.replace(standing.obstacle.is_none());
            if let Some(obstacle) = &standing.obstacle {
                let is_monitored = obstacle.is_empty() && is_in_monitor_period(summary);
                waiting.is_watching |= is_monitored;
                let obstacle = if is_monitored { "watching that they keep running" } else { obstacle };
                let state = describe_state(summary, goal, obstacle);
                waiting.services.push(AwaitedService { name, id: summary.service.id, desired: summary.desired, state });
            } else if was_done != Some(true) {
                let state = describe_state(summary, goal, "");
                self.notices.push(Notice::Reached { service: name, state, was_awaited: was_done.is_some() });
                self.notices.extend(describe_unplaced(left_unplaced(goal, &facts[index])).map(Notice::Warning));
            }
        }
        waiting
    }

    /// Takes the `reasons` why the service with this index has not converged.
    ///
    /// Each reason is reported once. Unless the wait `has_ended`, it must first have lasted for a while, which hides
    /// short steps such as starting a task.
    pub fn note_reasons(
        &mut self,
        now_ms: u64,
        index: usize,
        facts: &ServiceFacts,
        reasons: Vec<(ReasonKind, Reason)>,
        has_ended: bool,
    ) {
        let told = &mut self.told[index];
        // The map is filled anew, so that a reason which has gone away is forgotten.
        let former_reasons = std::mem::take(&mut told.reasons_since_ms);
        for (kind, reason) in reasons {
            let key = message_key(&reason.text);
            if told.errors.iter().any(|error| !error.is_empty() && key.ends_with(error)) {
                continue;
            }
            let since_ms = former_reasons.get(&key).copied().unwrap_or(now_ms);
            told.reasons_since_ms.insert(key.clone(), since_ms);

            // Under `skep up`, the line of the service already says what its starting task waits for.
            let delay_ms = if self.rules.criterion == Criterion::Up && is_about_start(&reason, facts) {
                USUAL_START_MS
            } else if has_ended {
                0
            } else {
                REASON_DELAY_MS
            };
            if now_ms >= since_ms + delay_ms && told.reasons.len() < MAX_REASONS && told.reasons.insert(key) {
                let service = facts.summary.service.spec.annotations.name.clone();
                self.notices.push(Notice::Reason { service, kind, reason });
            }
        }
    }
}

impl Told {
    /// Reports the failed tasks whose errors are new, and the first exits that fail nothing.
    fn note_failures(&mut self, standing: &Standing, notices: &mut Vec<Notice>) {
        for failed in &standing.failures {
            if self.errors.len() < MAX_ERRORS && self.errors.insert(message_key(&failed.task.status.error)) {
                notices.push(Notice::TaskFailed(task_fault(failed)));
            }
        }
        if let Some(exited) = &standing.early_exit
            && !self.has_early_exit
        {
            self.has_early_exit = true;
            let mut fault = task_fault(exited);
            fault.reason += "; it is tried again, because another service is still starting (if it needs that one, \
                             `depends_on` with `condition: service_healthy` waits for it)";
            notices.push(Notice::TaskFailed(fault));
        }
        if let Some(exit) = &standing.routine_exit
            && !self.has_routine_exit
        {
            self.has_routine_exit = true;
            notices.push(Notice::Warning(exit.clone()));
        }
    }
}

/// Returns whether an update has replaced all tasks, and goes on only to see whether they keep running.
fn is_in_monitor_period(summary: &ServiceSummary) -> bool {
    let monitor_ms = settings::update_config(summary.service.spec.update).monitor_ms.unwrap_or(0);
    let has_replaced_all = summary.desired > 0 && summary.up_to_date >= summary.desired;
    matches!(summary.update, Convergence::Converging { .. }) && has_replaced_all && monitor_ms >= NOTABLE_MONITOR_MS
}

/// Returns whether `reason` names a task that is starting, and has not become unhealthy.
fn is_about_start(reason: &Reason, facts: &ServiceFacts) -> bool {
    let mut named = facts.tasks.iter().filter(|listed| reason.tasks.contains(&listed.name));
    named.any(|listed| listed.task.status.state == TaskState::Starting && !listed.task.is_left_unhealthy())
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

/// Returns the warning that names the `unplaced` tasks, with the error of the first. Returns `None` if there are none.
fn describe_unplaced(mut unplaced: Vec<&TaskSummary>) -> Option<String> {
    unplaced.order_by_key(|pending| pending.task.slot);
    let first = unplaced.first()?;
    let named: Vec<&str> = unplaced.iter().take(MAX_NAMED_SLOTS).map(|pending| pending.name.as_str()).collect();
    let mut names = named.join(", ");
    if unplaced.len() > MAX_NAMED_SLOTS {
        names += &format!(" and {} more", unplaced.len() - MAX_NAMED_SLOTS);
    }
    Some(format!("still pending after the update: {names}: {}", first.task.status.error))
}

/// Describes the state of a service in a few words, such as `2 of 3 tasks running`.
fn counts(summary: &ServiceSummary, goal: &Goal) -> String {
    let ServiceSummary { service, running, desired, completed, up_to_date, .. } = summary;
    if STOPPED.of(&service.spec.annotations.labels) {
        let state = if summary.tasks == Convergence::Converged { "stopped" } else { "stopping" };
        return state.to_owned();
    }
    if summary.is_done() {
        return "done".to_owned();
    }
    if service.awaits_first_run() {
        return service.first_run_outlook().to_owned();
    }
    if service.spec.mode.is_job() {
        return format!("{completed} of {desired} tasks completed, {running} running");
    }
    match goal {
        Goal::Settled | Goal::Update | Goal::OwnUpdate(_) => {
            format!("{up_to_date} of {desired} tasks up to date, {running} running")
        }
        Goal::Started if *running == 0 || *up_to_date == 0 => "starting".to_owned(),
        Goal::Tasks | Goal::Started | Goal::Replaced(_) => format!("{running} of {desired} tasks running"),
    }
}

fn describe_state(summary: &ServiceSummary, goal: &Goal, obstacle: &str) -> String {
    let counts = counts(summary, goal);
    if obstacle.is_empty() { counts } else { format!("{counts}; {obstacle}") }
}

const MAX_NAMED_SLOTS: usize = 10;
/// How long a reason why a service has not converged must last before it is reported.
const REASON_DELAY_MS: u64 = 5000;
/// How long a task may take to pass its health check before `skep up` warns.
const USUAL_START_MS: u64 = 30_000;
/// A shorter monitor period needs no explanation.
const NOTABLE_MONITOR_MS: u64 = 1000;
/// The most errors of tasks that are reported for one service.
const MAX_ERRORS: usize = 3;
/// The most reasons that are reported for one service.
const MAX_REASONS: usize = 10;
