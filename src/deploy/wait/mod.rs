//! Waits until services have converged, by polling the manager.
//!
//! A [`Waiter`] reads the facts about all services of a command, and `manager::verdict` judges them. `report` shows
//! what happens meanwhile, and `forecast` times the last reads. A deploy is judged by the leader instead (`follow`).

mod forecast;
pub(crate) mod report;

use std::time::Duration;

pub use skep_manager::verdict::{Goal, Target};

use self::forecast::Forecast;
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, ServiceFailure, cannot};
use crate::command::exit::{Exit, Failure};
use crate::command::progress::Progress;
use crate::command::tasks::last_lines;
use crate::command::ui::Ui;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::{ServiceSummary, TaskFilter};
use skep_base::types::{Code, ObjectId};
use skep_manager::revisions::plan::TimeLimit;
use skep_manager::verdict::narration::Narrator;
use skep_manager::verdict::{Comparison, Criterion, Fault, Rules, ServiceFacts, Services, Verdict};
use skep_transport::client::{Client, ClientError};

/// How a command waits.
#[derive(Clone, Copy, Default)]
pub struct WaitOptions {
    /// Whether the progress is hidden.
    pub is_quiet: bool,
    /// Whether the first failed task is an error. If false, it is only a warning.
    pub fails_fast: bool,
}

/// Waits for services. It holds the deadline of one command, which all waits of that command share.
#[derive(Clone)]
pub struct Waiter {
    /// The whole time that the command may wait, for the message about a timeout.
    limit: Duration,
    deadline: Instant,
    ui: Ui,
    is_quiet: bool,
    rules: Rules,
    /// Whether the user has given the limit.
    is_limited: bool,
}

impl Waiter {
    /// Returns a waiter whose time begins now. Its limit is `--timeout` if that was given, and otherwise 15 minutes.
    pub fn new(context: &CommandContext, options: WaitOptions) -> Self {
        let limit = if context.is_limited { context.timeout } else { DEFAULT_LIMIT };

        Self {
            limit,
            deadline: monotonic() + limit,
            ui: context.ui.clone(),
            is_quiet: options.is_quiet,
            rules: Rules { criterion: Criterion::Tasks, fails_fast: options.fails_fast, monitors: true },
            is_limited: context.is_limited,
        }
    }

    /// Returns a waiter with the same deadline, which also requires that the new tasks answer their routes.
    pub fn judging_sites(&self) -> Self {
        Self { rules: Rules { criterion: Criterion::Site, ..self.rules }, ..self.clone() }
    }

    /// Returns a new display for the progress of one wait.
    pub fn progress(&self) -> Progress {
        Progress::new(&self.ui, self.is_quiet)
    }

    /// Returns the whole time that the command may wait.
    pub const fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns the limit for a plan that the leader runs from now on.
    pub fn time_limit(&self) -> TimeLimit {
        let in_ms = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        TimeLimit { whole_ms: in_ms(self.limit), left_ms: in_ms(self.time_left()), is_given: self.is_limited }
    }

    /// Returns the time until the deadline.
    pub fn time_left(&self) -> Duration {
        self.deadline.since(monotonic())
    }

    /// Polls until each service has reached its goal, one has failed, or the time is up.
    pub fn wait(&self, context: &mut CommandContext, targets: &[Target]) -> Result<Vec<ServiceSummary>, CommandError> {
        context.client.forget_reads();
        let mut wait = Wait {
            targets,
            rules: self.rules,
            services: Services::new(self.rules),
            comparison: Comparison::default(),
            facts: Vec::new(),
            narrator: Narrator::new(self.rules, targets.len()),
            progress: self.progress(),
            next_reasons_at: monotonic(),
        };
        let mut poll = self.poll();
        let mut forecast = Forecast::default();
        loop {
            let began = monotonic();
            let verdict = wait.judge(context, poll.read_timeout());
            context.client.forget_reads();
            let verdict = verdict?;
            let awaited = match verdict {
                Verdict::Failed(fault) => return Err(CommandError::ServiceFailed(with_log(context, fault))),
                Verdict::Good => break,
                Verdict::Watching => None,
                Verdict::Waiting { service, obstacle } => Some((service, obstacle)),
            };
            let summaries = || wait.facts.iter().map(|facts| &facts.summary);
            let slots: u64 = summaries().map(|summary| summary.desired).sum();
            let filled: u64 = summaries().map(|summary| summary.up_to_date + summary.completed).sum();
            poll.allow_for(slots, forecast.time_left(monotonic(), slots.saturating_sub(filled)));
            // The reads of many services must leave the manager time for its work.
            poll.pause = poll.pause.max((2 * monotonic().since(began)).min(LONGEST_REST));
            if monotonic() >= wait.next_reasons_at {
                wait.warn_of_reasons(context, false);
            }
            if poll.pause() {
                continue;
            }
            let Some((service, obstacle)) = awaited else { break };
            wait.warn_of_reasons(context, true);
            return Err(self.not_converged(&service, &obstacle).into());
        }
        wait.warn_of_reasons(context, true);
        wait.progress.clear();
        Ok(wait.facts.into_iter().map(|facts| facts.summary).collect())
    }

    /// Returns the error for the service `name`, which is still in `state` when the time is up.
    fn not_converged(&self, name: &str, state: &str) -> Failure {
        let hint = format!("the swarm keeps trying: see `skep service why {name}`, or `skep service wait {name}`");
        self.timed_out(&format!("service {name} has not converged"), state).with_hint(hint)
    }

    /// Returns a poll that ends at the waiter's deadline.
    pub const fn poll(&self) -> Poll {
        Poll { deadline: self.deadline, pause: FIRST_PAUSE }
    }

    /// Returns the error for a timeout, with exit code 4. Its message is `{what} after {limit}: {state}`, where `state`
    /// is the last state that was seen.
    pub fn timed_out(&self, what: &str, state: &str) -> Failure {
        Failure::refused(Code::DeadlineExceeded, format!("{what} after {:?}: {state}", self.limit))
    }
}

/// One call of [`Waiter::wait`].
struct Wait<'a> {
    targets: &'a [Target],
    rules: Rules,
    services: Services,
    comparison: Comparison,
    /// The facts of the last complete read. This is empty before the first.
    facts: Vec<ServiceFacts>,
    narrator: Narrator,
    progress: Progress,
    next_reasons_at: Instant,
}

impl Wait<'_> {
    /// Reads all services, judges them, and shows how far they are. An obstacle in the result begins with the counts of tasks.
    fn judge(&mut self, context: &mut CommandContext, timeout: Duration) -> Result<Verdict, Failure> {
        ask_for_all(&mut context.client, self.targets, self.rules.criterion, timeout);
        let mut all_facts = Vec::new();
        for (index, target) in self.targets.iter().enumerate() {
            // The messages use the id or name from `target`, until the first answer gives the service's name.
            let known = self.facts.get(index).map(|facts| &facts.summary.service.spec.annotations.name);
            let name = known.unwrap_or(&target.service);
            match read(&mut context.client, target, self.rules.criterion, timeout) {
                Ok(facts) => all_facts.push(facts),
                Err(error) if is_transient(&error) => {
                    let obstacle = show_outage(&mut self.progress, name, &error);
                    return Ok(Verdict::Waiting { service: name.clone(), obstacle });
                }
                Err(error) => return Err(cannot("wait for service", name)(error)),
            }
        }
        self.facts = all_facts;

        let verdict = self.services.judge(steady_ms(), self.targets, &self.facts, &mut self.comparison);
        if matches!(verdict, Verdict::Failed(_)) {
            return Ok(verdict);
        }
        let waiting = self.narrator.tell(self.targets, &self.facts, &self.services, &verdict);
        self.show_notices(context);
        report::show_waiting(context, &mut self.progress, &waiting);
        let awaited = waiting.services.into_iter().next();
        Ok(awaited.map_or(verdict, |awaited| Verdict::Waiting { service: awaited.name, obstacle: awaited.state }))
    }

    fn show_notices(&mut self, context: &mut CommandContext) {
        for notice in std::mem::take(&mut self.narrator.notices) {
            report::show_notice(context, &mut self.progress, notice);
        }
    }

    /// Reports the reasons why the services have not converged. Unless the wait `has_ended`, they must have lasted a while.
    fn warn_of_reasons(&mut self, context: &mut CommandContext, has_ended: bool) {
        let began = monotonic();
        let ids: Vec<String> = self.facts.iter().map(|facts| facts.summary.service.id.to_string()).collect();
        context.client.ahead(|client| {
            for id in &ids {
                let _ = client.reasons(id, REASONS_TIMEOUT);
            }
        });
        for (index, (id, facts)) in ids.iter().zip(&self.facts).enumerate() {
            if let Ok(reasons) = context.client.reasons(id, REASONS_TIMEOUT) {
                self.narrator.note_reasons(steady_ms(), index, facts, reasons, has_ended);
            }
        }
        self.show_notices(context);
        // Frequent explanations of large services would slow the manager down.
        let took = monotonic().since(began);
        let pause = (CHECK_PAUSE_FACTOR * took).clamp(SHORTEST_CHECK_PAUSE, LONGEST_CHECK_PAUSE);
        self.next_reasons_at = monotonic() + pause.max(took);
    }
}

/// Sends the reads of all `targets` together, in two rounds. The counts of each service are still read before its tasks.
fn ask_for_all(client: &mut Client, targets: &[Target], criterion: Criterion, timeout: Duration) {
    client.forget_reads();
    if targets.iter().any(|target| matches!(target.goal, Goal::Replaced(_))) {
        return;
    }
    client.remember_reads();
    client.ahead(|client| {
        for target in targets {
            let _ = client.service(&target.service, false, timeout);
        }
    });
    for target in targets {
        let Ok(summary) = client.service(&target.service, false, timeout) else { break };
        let id = summary.service.id.to_string();
        client.ahead(|client| {
            let _ = client.tasks(&tasks_of_interest(target, &summary), true, timeout);
            if criterion.needs_readiness(&summary.service) {
                let _ = client.readiness(&id, timeout);
            }
        });
    }
}

fn tasks_of_interest(target: &Target, summary: &ServiceSummary) -> TaskFilter {
    TaskFilter::of_service(summary.service.id.to_string()).with_states(target.goal.states_of_interest(summary))
}

/// Reads what the verdict needs to know about one service.
fn read(
    client: &mut Client,
    target: &Target,
    criterion: Criterion,
    timeout: Duration,
) -> Result<ServiceFacts, ClientError> {
    let mut summary = client.service(&target.service, false, timeout)?;
    let id = summary.service.id.to_string();
    let tasks = client.tasks(&tasks_of_interest(target, &summary), true, timeout)?;
    if matches!(target.goal, Goal::Replaced(_)) {
        // The earlier summary could count an old task as running although the list shows that it has been replaced.
        summary = client.service(&id, false, timeout)?;
    }
    let readiness =
        if criterion.needs_readiness(&summary.service) { client.readiness(&id, timeout)? } else { Default::default() };
    Ok(ServiceFacts { summary, readiness, tasks })
}

/// Returns the time for a verdict.
pub fn steady_ms() -> u64 {
    monotonic().as_nanos() / 1_000_000
}

/// Adds the last output of the task that is to blame.
pub fn with_log(context: &mut CommandContext, Fault { service, reason, task, hint }: Fault) -> ServiceFailure {
    let log = task.map(|task| last_lines(&mut context.client, task)).unwrap_or_default();
    ServiceFailure { service, reason, task, log, hint }
}

/// The timer of a polling loop. Its pauses start short and grow, so that a quick change is seen at once and a long wait
/// costs the manager little.
pub struct Poll {
    deadline: Instant,
    pause: Duration,
}

impl Poll {
    /// Returns the timeout for one read. It is at least a second, so that the last read of a wait can still be
    /// answered.
    pub fn read_timeout(&self) -> Duration {
        self.deadline.since(monotonic()).clamp(Duration::from_secs(1), Duration::from_secs(5))
    }

    /// Lengthens the next pause for a service with many slots, because the manager reads all of them each time.
    /// If the service is expected to converge in `time_left`, the pause shrinks to that, but at most to a quarter.
    fn allow_for(&mut self, slots: u64, time_left: Option<Duration>) {
        let pause_for_slots = PAUSE_PER_SLOT * u32::try_from(slots).unwrap_or(u32::MAX);
        let shortest_pause = pause_for_slots.min(LONGEST_CHECK_PAUSE);
        self.pause = self.pause.max(shortest_pause);
        if let Some(time_left) = time_left {
            self.pause = time_left.max(self.pause / 4).max(FIRST_PAUSE).min(self.pause);
        }
    }

    /// Sleeps until the next read. Returns false if the time is up.
    pub fn pause(&mut self) -> bool {
        let time_left = self.deadline.since(monotonic());
        std::thread::sleep(self.pause.min(time_left));
        // Each pause is a quarter longer than the one before.
        self.pause = (self.pause + self.pause / 4).min(LONGEST_PAUSE);
        // This is the time that was left before the sleep, so the caller gets one last read at the deadline.
        !time_left.is_zero()
    }
}

/// Returns whether a read is worth a retry, because it failed while there was no leader or the local manager was
/// restarting.
pub const fn is_transient(error: &ClientError) -> bool {
    matches!(Exit::of(error.status().code), Exit::Unavailable | Exit::Unknown)
}

/// Shows that no manager answers, and returns the text.
fn show_outage(progress: &mut Progress, service: &str, error: &ClientError) -> String {
    let outage = format!("waiting for a manager: {}", error.status().message);
    // Before the first answer the command may know only the id of the service, which is not worth showing.
    if service.parse::<ObjectId>().is_ok() {
        progress.show(&outage, Vec::new);
    } else {
        progress.service(service, &outage, false, Vec::new);
    }
    outage
}

const DEFAULT_LIMIT: Duration = Duration::from_secs(15 * 60);
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause that slow reads cause.
const LONGEST_REST: Duration = Duration::from_millis(500);
const PAUSE_PER_SLOT: Duration = Duration::from_micros(100);
/// The pause after a check for reasons is this many times as long as the check took.
const CHECK_PAUSE_FACTOR: u32 = 50;
const SHORTEST_CHECK_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_CHECK_PAUSE: Duration = Duration::from_secs(2);
const REASONS_TIMEOUT: Duration = Duration::from_secs(1);
