//! Waits until services have converged, by polling the manager.
//!
//! A [`Waiter`] waits for one service after another, and meanwhile looks for failures in all of them. `assess` reads
//! how far one service is from its goal. `verdict` adds what the counts of tasks cannot tell, and `failures` reports
//! the tasks that fail. `forecast` times the last reads.

mod assess;
mod failures;
mod forecast;
mod verdict;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use self::assess::{Assessment, assess, counts, slots, with_obstacle};
use self::failures::FailureWatch;
use self::forecast::Forecast;
use self::verdict::Criterion;
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, ServiceFailure, cannot};
use crate::command::exit::{Exit, Failure};
use crate::command::output::warn;
use crate::command::progress::{Board, Progress};
use crate::command::tasks::last_lines;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_base::types::{Code, ObjectId, Revision};
use skep_manager::settings;
use skep_transport::client::ClientError;

/// A service that a command waits for.
#[derive(Clone)]
pub struct Target {
    /// The id or the name of the service.
    pub service: String,
    pub goal: Goal,
    /// The revision of the command's write to the service, if it made one.
    pub written: Option<Revision>,
}

/// What a command waits for.
#[derive(Clone)]
pub enum Goal {
    /// The tasks run, or the job has ended. An earlier update that has failed does not matter.
    Tasks,
    /// A task with the present spec has started, healthy or not.
    Started,
    /// The update has ended, and then all tasks run.
    Settled,
    /// The update has ended, and then the tasks run, except those that fit on no node.
    Update,
    /// Like `Update`, for the update that the command wrote at this revision. It is an error if anyone rolls that
    /// update back.
    OwnUpdate(Revision),
    /// These tasks have ended, and their replacements run.
    Replaced(BTreeSet<ObjectId>),
}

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
    is_quiet: bool,
    fails_fast: bool,
    monitored: Monitored,
    criterion: Criterion,
    /// The board that shows the progress. With `None`, each wait shows its own progress.
    board: Option<Rc<RefCell<Board>>>,
}

/// Selects the services whose tasks must keep running for the monitor period after they have converged. It has an
/// effect only if `Waiter::fails_fast` is set.
#[derive(Clone, Copy)]
pub enum Monitored {
    None,
    /// The services that the command has written.
    Written,
    All,
}

/// Watches all services of a command for failures. The command waits for one service at a time, and would otherwise
/// miss a failure of the other services.
struct Watches<'a> {
    /// Each service with its watch. The watch is `None` until the service has been read once.
    services: Vec<(&'a Target, Option<FailureWatch>)>,
    fails_fast: bool,
    criterion: Criterion,
    /// The time at which the services are next checked for failures.
    next_at: Instant,
}

impl Waiter {
    /// Returns a waiter whose time begins now. Its limit is `--timeout` if that was given, and otherwise 15 minutes.
    pub fn new(context: &CommandContext, options: WaitOptions) -> Self {
        let limit = if context.is_limited { context.timeout } else { DEFAULT_LIMIT };
        // No progress is shown with --json, because standard error then holds only JSON objects.
        Self {
            limit,
            deadline: monotonic() + limit,
            is_quiet: options.is_quiet || context.out.json,
            fails_fast: options.fails_fast,
            monitored: Monitored::All,
            criterion: Criterion::Tasks,
            board: None,
        }
    }

    /// Returns a waiter with the same deadline, which also requires that the new tasks answer their routes.
    pub fn judging_sites(&self) -> Self {
        Self { criterion: Criterion::Site, ..self.clone() }
    }

    /// Returns a waiter with the same deadline, for `skep up` and for rollbacks. The new tasks must answer their
    /// routes, and the first failed task is an error. Two things are tolerated: a slow first start, and a task that
    /// exits while another service is still starting.
    pub fn failing_fast(&self, monitored: Monitored) -> Self {
        Self { fails_fast: true, monitored, criterion: Criterion::Up, ..self.clone() }
    }

    /// Returns a waiter whose deadline is at most `limit` from now.
    pub fn for_at_most(&self, limit: Duration) -> Self {
        Self { limit: self.limit.min(limit), deadline: self.deadline.min(monotonic() + limit), ..self.clone() }
    }

    /// Returns a waiter with the same deadline, which shows its services on `board`.
    pub fn on(&self, board: &Rc<RefCell<Board>>) -> Self {
        Self { board: Some(board.clone()), ..self.clone() }
    }

    /// Returns a new display for the progress of one wait.
    pub fn progress(&self) -> Progress {
        self.board.clone().map_or_else(|| Progress::new(self.is_quiet), Progress::on)
    }

    /// Polls until each service has reached its goal, one has failed, or the time is up.
    pub fn wait(&self, context: &mut CommandContext, targets: &[Target]) -> Result<Vec<ServiceSummary>, CommandError> {
        let services = targets.iter().map(|target| (target, None)).collect();
        let mut watches =
            Watches { services, criterion: self.criterion, fails_fast: self.fails_fast, next_at: monotonic() };
        loop {
            let converged = self.wait_once(context, targets, &mut watches)?;
            // Wait again if a task exited while another service was starting. The task that replaces it must still show
            // that it keeps running.
            if !watches.take_retries() {
                return Ok(converged);
            }
        }
    }

    /// Waits for each target in turn, and then watches the services for their monitor period.
    fn wait_once(
        &self,
        context: &mut CommandContext,
        targets: &[Target],
        watches: &mut Watches<'_>,
    ) -> Result<Vec<ServiceSummary>, CommandError> {
        let mut converged = Vec::new();
        let mut monitor_end = monotonic();
        for target in targets {
            let summary = self.wait_for(context, target, watches)?;
            monitor_end = monitor_end.max(monotonic() + self.monitor_time(target, &summary));
            converged.push(summary);
        }

        let mut progress = self.progress();
        self.monitor_until(context, monitor_end, watches, &mut progress)?;

        // A service may only seem converged, because a task in a crash loop runs for a moment after each restart. So
        // wait again for each service that has had a failed task, or that is down now.
        for (index, target) in targets.iter().enumerate() {
            if watches.may_crash_again(index, &converged[index]) || failure_if_down(context, target).is_some() {
                converged[index] = self.wait_again(context, target, watches)?;
                watches.check(context, &mut progress, REASON_DELAY)?;
            }
        }
        Ok(converged)
    }

    /// Keeps checking all services for failures until the time `end`, and then checks once more.
    fn monitor_until(
        &self,
        context: &mut CommandContext,
        end: Instant,
        watches: &mut Watches<'_>,
        progress: &mut Progress,
    ) -> Result<(), CommandError> {
        let must_tasks_keep_running = self.fails_fast && !matches!(self.monitored, Monitored::None);
        let mut poll = self.poll_until(end);
        while poll.pause() {
            if must_tasks_keep_running {
                progress.show("watching that the tasks keep running", Vec::new);
            }
            watches.check_if_due(context, progress)?;
        }
        watches.check(context, progress, Duration::ZERO)?;
        progress.clear();
        Ok(())
    }

    /// Waits once more for a service whose tasks have failed. They may have needed another service that runs by now, so
    /// they get one more chance. They must then keep running for the monitor period.
    fn wait_again(
        &self,
        context: &mut CommandContext,
        target: &Target,
        watches: &mut Watches<'_>,
    ) -> Result<ServiceSummary, CommandError> {
        let summary = self.wait_for(context, target, watches)?;
        let mut poll = self.poll_until(monotonic() + monitor_period(&summary.service.spec));
        while poll.pause() {
            if let Some(failure) = failure_if_down(context, target) {
                return Err(CommandError::ServiceFailed(failure));
            }
        }
        Ok(summary)
    }

    /// Returns how long a service that has just converged is watched further.
    fn monitor_time(&self, target: &Target, summary: &ServiceSummary) -> Duration {
        let spec = &summary.service.spec;
        let is_written = target.written.is_some();
        let is_selected = match self.monitored {
            Monitored::None => false,
            Monitored::Written => is_written,
            Monitored::All => true,
        };
        if self.fails_fast && is_selected && needs_monitoring(target, summary) {
            return monitor_period(spec);
        }
        // Give the nodes a moment to report a published port that they cannot open.
        if is_written && !settings::ports(spec).is_empty() {
            return PORT_REPORTS;
        }
        Duration::ZERO
    }

    /// Polls one service until it has reached its goal, it has failed, or the time is up. Meanwhile `watches` looks for
    /// failures in all services of the command.
    fn wait_for(
        &self,
        context: &mut CommandContext,
        target: &Target,
        watches: &mut Watches<'_>,
    ) -> Result<ServiceSummary, CommandError> {
        let mut poll = self.poll();
        let mut forecast = Forecast::default();
        let mut progress = self.progress();
        // The messages use the id or name from `target`, until the first answer gives the service's name.
        let mut name = target.service.clone();
        loop {
            let state = match assess(&mut context.client, target, self.criterion, poll.read_timeout()) {
                Ok(Assessment { summary, convergence, warning }) => {
                    name.clone_from(&summary.service.spec.annotations.name);
                    let task_counts = counts(&summary, &target.goal);
                    let state = match convergence {
                        Convergence::Converged => {
                            show_converged(context, &mut progress, &summary, &task_counts, warning);
                            return Ok(summary);
                        }
                        Convergence::Failed { reason, task } => return Err(failed(context, name, reason, task)),
                        Convergence::Converging { obstacle } => with_obstacle(task_counts, &obstacle),
                        _ => task_counts,
                    };
                    let missing = summary.desired.saturating_sub(summary.up_to_date + summary.completed);
                    poll.allow_for(summary.desired, forecast.time_left(monotonic(), missing));
                    watches.check_and_show(context, &mut progress, target, &summary, &state)?;
                    state
                }
                Err(error) if is_transient(&error) => show_outage(&mut progress, &name, &error),
                Err(error) => return Err(cannot("wait for service", &name)(error).into()),
            };
            if !poll.pause() {
                watches.check(context, &mut progress, Duration::ZERO)?;
                return Err(self.not_converged(&name, &state).into());
            }
        }
    }

    /// Returns the error for the service `name`, which is still in `state` when the time is up.
    fn not_converged(&self, name: &str, state: &str) -> Failure {
        let hint = format!("the swarm keeps trying: see `skep service why {name}`, or `skep service wait {name}`");
        self.timed_out(&format!("service {name} has not converged"), state).with_hint(hint)
    }

    /// Returns a poll that ends at `end`, or at the waiter's deadline if that comes first.
    fn poll_until(&self, end: Instant) -> Poll {
        Poll { deadline: end.min(self.deadline), pause: FIRST_PAUSE }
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

impl Watches<'_> {
    /// Returns whether a task has been retried since the last call. A task is retried if it exits while another service
    /// is still starting.
    fn take_retries(&mut self) -> bool {
        // Visit every watch, because `take_retry` also resets the flag of the watch.
        let mut has_retried = false;
        for (_, watch) in &mut self.services {
            if let Some(watch) = watch
                && watch.take_retry()
            {
                has_retried = true;
            }
        }
        has_retried
    }

    /// Returns whether the service at `index` has had a failed task since the command wrote the service, and must still
    /// show that its tasks keep running.
    fn may_crash_again(&self, index: usize, summary: &ServiceSummary) -> bool {
        let (target, watch) = &self.services[index];
        let has_failed_task = watch.as_ref().is_some_and(FailureWatch::has_reported_failure);
        let is_written = target.written.is_some();
        has_failed_task && is_written && needs_monitoring(target, summary)
    }

    /// Checks all services for failures if a check is due, and shows the `state` of the service `target`.
    fn check_and_show(
        &mut self,
        context: &mut CommandContext,
        progress: &mut Progress,
        target: &Target,
        summary: &ServiceSummary,
        state: &str,
    ) -> Result<(), CommandError> {
        // A check puts a newer state of each written service on the board. `state` must not overwrite that newer state.
        let is_check_due = monotonic() >= self.next_at;
        let is_written = target.written.is_some();
        let check_shows_newer_state = is_check_due && is_written && progress.is_board();

        self.check_if_due(context, progress)?;
        if !check_shows_newer_state {
            progress
                .service(&summary.service.spec.annotations.name, state, false, || slots(&mut context.client, summary));
        }
        Ok(())
    }

    fn check_if_due(&mut self, context: &mut CommandContext, progress: &mut Progress) -> Result<(), CommandError> {
        if monotonic() >= self.next_at { self.check(context, progress, REASON_DELAY) } else { Ok(()) }
    }

    /// Checks each service once for failures. A failed task is an error if `fails_fast` is set, and otherwise a
    /// warning. A reason why a service has not converged is reported once it has lasted for `report_delay`.
    fn check(
        &mut self,
        context: &mut CommandContext,
        progress: &mut Progress,
        report_delay: Duration,
    ) -> Result<(), CommandError> {
        let began = monotonic();
        for (target, watch) in &mut self.services {
            // Create the watch of a service at its first check.
            if watch.is_none() {
                // Stop at the first read that fails. If the manager does not answer, each further service would cost
                // another timeout.
                let Ok(summary) = context.client.service(&target.service, false, Duration::from_secs(1)) else { break };
                let is_patient = !self.fails_fast || self.criterion == Criterion::Up;
                *watch = Some(FailureWatch::new(summary.service, target, is_patient));
            }
            let Some(watch) = watch else { continue };

            report_task_failures(context, progress, target, watch, self.fails_fast)?;
            watch.warn_of_reasons(context, progress, report_delay);

            // `skep up` also checks whether a service that it has written has failed as a whole.
            if self.criterion == Criterion::Up && target.written.is_some() {
                check_service(context, target, progress)?;
            }
        }
        self.schedule_next_check(monotonic().since(began));
        Ok(())
    }

    /// Sets the time of the next check. The longer the last check took, the longer the pause, because frequent checks
    /// of large services would slow the manager down.
    fn schedule_next_check(&mut self, last_check_took: Duration) {
        let pause = (CHECK_PAUSE_FACTOR * last_check_took).clamp(SHORTEST_CHECK_PAUSE, LONGEST_CHECK_PAUSE);
        self.next_at = monotonic() + pause.max(last_check_took);
    }
}

/// Reports the failed tasks of one service. With `fails_fast`, a failed or unhealthy task is an error. Otherwise a
/// failed task is printed as a warning.
fn report_task_failures(
    context: &mut CommandContext,
    progress: &mut Progress,
    target: &Target,
    watch: &mut FailureWatch,
    fails_fast: bool,
) -> Result<(), CommandError> {
    while let Some(failure) = watch.next_failure(context) {
        if fails_fast {
            return Err(CommandError::ServiceFailed(failure));
        }
        progress.clear();
        failures::report(context.out.json, &failure);
    }
    // A task that exited while another service was starting is never more than a warning.
    if let Some(exit) = watch.take_early_exit(context) {
        progress.clear();
        failures::report(context.out.json, &exit);
    }
    if fails_fast && let Some(failure) = watch.unhealthy_task(context, target) {
        return Err(CommandError::ServiceFailed(failure));
    }
    Ok(())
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

/// Returns the error for a service that has failed, with the last output of the task that is to blame.
fn failed(context: &CommandContext, service: String, reason: String, task: Option<ObjectId>) -> CommandError {
    let log = task.map(|task| last_lines(&context.client, task)).unwrap_or_default();
    CommandError::ServiceFailed(ServiceFailure { service, reason, task, log, hint: None })
}

/// Shows the final state of a service, and below it the warning if there is one.
fn show_converged(
    context: &mut CommandContext,
    progress: &mut Progress,
    summary: &ServiceSummary,
    counts: &str,
    warning: Option<String>,
) {
    progress.service(&summary.service.spec.annotations.name, counts, true, || slots(&mut context.client, summary));
    if let Some(warning) = warning {
        progress.leave();
        progress.clear();
        warn(context.out.json, &warning);
    }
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

/// Returns how long new tasks must keep running, according to the service's update settings.
fn monitor_period(spec: &ServiceSpec) -> Duration {
    Duration::from_millis(settings::update_config(spec.update).monitor_ms.unwrap_or(0))
}

/// Returns an error if the service has failed, and otherwise updates its line on the board. The command may be waiting
/// for another service meanwhile.
fn check_service(context: &mut CommandContext, target: &Target, progress: &mut Progress) -> Result<(), CommandError> {
    let assessed = assess(&mut context.client, target, Criterion::Up, Duration::from_secs(1));
    // A read that fails is ignored here. The wait for this service reads it too, and reports such errors.
    let Ok(Assessment { summary, convergence, .. }) = assessed else { return Ok(()) };
    let name = &summary.service.spec.annotations.name;
    let is_done = convergence == Convergence::Converged;
    let obstacle = match convergence {
        Convergence::Failed { reason, task } => return Err(failed(context, name.clone(), reason, task)),
        Convergence::Converging { obstacle } => obstacle,
        _ => String::new(),
    };
    if progress.is_board() {
        progress.service(name, &with_obstacle(counts(&summary, &target.goal), &obstacle), is_done, Vec::new);
    }
    Ok(())
}

/// Returns whether a converged service must still be watched for its monitor period.
fn needs_monitoring(target: &Target, summary: &ServiceSummary) -> bool {
    // A job, or a service that runs no tasks, has nothing that must keep running.
    if summary.service.spec.mode.is_job() || summary.running == 0 {
        return false;
    }
    // An update includes the monitor period.
    let was_monitored_by_update = target.written.is_some_and(|version| was_updated(&summary.service, version));
    !was_monitored_by_update
}

/// Returns the newest task failure of a service that is completely down. Returns `None` if any task runs, or if the
/// command has not written the service.
fn failure_if_down(context: &mut CommandContext, target: &Target) -> Option<ServiceFailure> {
    let is_written_by_command = target.written.is_some();
    if !is_written_by_command {
        return None;
    }
    let summary = context.client.service(&target.service, false, Duration::from_secs(1)).ok()?;
    let is_down = summary.running == 0 && summary.desired > 0 && !summary.service.spec.mode.is_job();
    if !is_down {
        return None;
    }
    let is_patient = true;
    FailureWatch::new(summary.service, target, is_patient).last_failure(context)
}

/// Returns whether an update has replaced the service's tasks since the write at `version`.
fn was_updated(service: &Service, version: Revision) -> bool {
    service.update_status.is_some() && service.meta.version > version
}

const DEFAULT_LIMIT: Duration = Duration::from_secs(15 * 60);
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_PER_SLOT: Duration = Duration::from_micros(100);
/// The pause after a check for failures is this many times as long as the check took.
const CHECK_PAUSE_FACTOR: u32 = 50;
const SHORTEST_CHECK_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_CHECK_PAUSE: Duration = Duration::from_secs(2);
/// How long a reason why a service has not converged must last before it is reported.
const REASON_DELAY: Duration = Duration::from_secs(5);
/// How long the command goes on watching a service with published ports, so that nodes can report a port that they
/// cannot open.
const PORT_REPORTS: Duration = Duration::from_millis(300);
