//! Stores a plan for the leader, and shows what the leader does with it. Nothing here changes the plan's outcome.
//!
//! The command reads the plan's record again and again on its one connection. Unlike a stream, such a read needs no code
//! to resume after a lost connection or an election, and no read delays the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lease::Lease;
use super::observer::Observer;
use super::saving;
use super::wait::{Waiter, is_transient, report, with_log};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, ServiceFailure, repeatable};
use crate::command::exit::Failure;
use crate::command::progress::Progress;
use crate::stack::{DeployPlan, Step};
use skep_base::sys::time::monotonic;
use skep_base::types::workload::rollout::{End, Entry, Fault, PlanStep, Rollout, StepWrite, Trouble};
use skep_base::types::{Code, ObjectId};
use skep_manager::revisions::plan::Plan;

/// One plan, as the leader gets it and as the user sees it.
pub struct Submission<'a> {
    pub stack: &'a str,
    pub stored: Plan,
    /// It has a step for each of `stored`, except in a restart.
    pub shown: DeployPlan,
    /// Holds the command's time limit.
    pub waiter: &'a Waiter,
}

/// Shows the journal of one rollout.
struct Follower<'a> {
    submission: Submission<'a>,
    lease: &'a Lease,
    observer: &'a mut dyn Observer,
    progress: Progress,
    /// The steps of the undo, once it has begun.
    rollback_steps: Option<Vec<Step>>,
    /// The last output of each failed task. It is read at once, because an undo may remove the task.
    outputs: BTreeMap<ObjectId, Vec<String>>,
}

/// Has the leader run the plan under `lease`, and waits for its end. Returns the stack's newest revision.
pub fn run(
    context: &mut CommandContext,
    lease: Lease,
    mut submission: Submission<'_>,
    observer: &mut dyn Observer,
) -> Result<Option<u64>, CommandError> {
    context.client.forget_reads();
    submission.stored.limit = submission.waiter.time_limit();
    let parts = submission.stored.to_parts().map_err(Failure::from);
    let key = match parts.and_then(|parts| lease.store_plan(context, parts, farewell(&submission)).map_err(repeatable))
    {
        Ok(key) => key,
        Err(failure) => {
            lease.give_up(context, &failure);
            return Err(failure.into());
        }
    };

    let progress = observer.board().map_or_else(|| submission.waiter.progress(), Progress::on);
    let mut follower =
        Follower { submission, lease: &lease, observer, progress, rollback_steps: None, outputs: BTreeMap::new() };
    let ended = follower.follow(context, &key);
    follower.progress.clear();
    let result = ended.map_err(CommandError::from).and_then(|end| follower.result_of(context, end));
    lease.release();
    result
}

/// Shows a plan to the observer without storing it, for a dry run.
pub fn show(context: &mut CommandContext, plan: &DeployPlan, observer: &mut dyn Observer) -> Result<(), Failure> {
    observer.planned(context, plan);
    for step in &plan.steps {
        observer.step(context, step)?;
    }
    observer.applied(context)
}

impl Follower<'_> {
    /// Shows the rollout with this key until it has ended, or until no manager has answered for the whole time limit.
    fn follow(&mut self, context: &mut CommandContext, key: &str) -> Result<End, Failure> {
        let stack = self.submission.stack;
        let see_history = format!("the leader goes on by itself, and `skep stack history {stack}` shows the outcome");
        let began = monotonic();
        let mut answered_at = began;
        let mut shown_count = 0;
        loop {
            let asked_at = monotonic();
            match context.client.record::<Rollout>(key, false, READ_TIMEOUT) {
                Ok(Some(stored)) => {
                    answered_at = monotonic();
                    let Rollout { journal, waiting, end, .. } = stored.value;
                    for entry in journal.into_iter().skip(shown_count) {
                        self.show(context, entry)?;
                        shown_count += 1;
                    }
                    if let Some(end) = end {
                        return Ok(end);
                    }
                    report::show_waiting(context, &mut self.progress, &waiting);
                }
                Ok(None) => {
                    let failure = Failure::refused(Code::Unknown, "the swarm no longer has the record of this command");
                    return Err(failure.with_hint(format!("`skep stack history {stack}` shows the outcome")));
                }
                Err(error) if is_transient(&error) => {
                    let state = format!("waiting for a manager: {}", error.status().message);
                    if monotonic().since(answered_at) >= self.submission.waiter.limit() {
                        return Err(self
                            .submission
                            .waiter
                            .timed_out("no manager answers", &state)
                            .with_hint(see_history));
                    }
                    self.progress.show(&state, Vec::new);
                }
                Err(error) => return Err(Failure::from(error).with_hint(see_history)),
            }
            // A quick plan is seen at once, and a long one costs the manager little.
            let pause = (monotonic().since(began) / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            std::thread::sleep((asked_at + pause).since(monotonic()));
        }
    }

    fn show(&mut self, context: &mut CommandContext, entry: Entry) -> Result<(), Failure> {
        if !matches!(entry, Entry::Notice(_)) {
            self.progress.clear();
        }
        match entry {
            Entry::Began => self.observer.planned(context, &self.submission.shown),
            Entry::RollsBack { to, steps } => {
                self.observer.rolling_back(to);
                if !self.outputs.is_empty() && steps.iter().any(|step| step.write == StepWrite::Remove) {
                    self.lease.confirm_output_read(context);
                }
                self.rollback_steps = Some(steps.iter().map(Step::of_leader).collect());
            }
            Entry::Step { index, id, has_written } => self.show_step(context, index, id, has_written)?,
            Entry::Applied => self.observer.applied(context)?,
            Entry::LeftAlone(service) => self.observer.left_alone(&service),
            Entry::Failed(fault) => {
                self.observer.failed(&fault.service);
                if let ServiceFailure { task: Some(task), log, .. } = with_log(context, fault) {
                    self.outputs.insert(task, log);
                }
            }
            Entry::Notice(notice) => report::show_notice(context, &mut self.progress, notice),
        }
        Ok(())
    }

    fn show_step(
        &mut self,
        context: &mut CommandContext,
        index: usize,
        created: Option<ObjectId>,
        has_written: bool,
    ) -> Result<(), Failure> {
        let steps = self.rollback_steps.as_mut().unwrap_or(&mut self.submission.shown.steps);
        if let Some(step) = steps.get_mut(index) {
            step.id = step.id.or(created);
            return self.observer.step(context, step);
        }
        let Some(PlanStep { name, id, write, .. }) = self.submission.stored.steps.get(index) else { return Ok(()) };
        let verb = if *write == StepWrite::Stop { "stop" } else { "start" };
        self.observer.switched(context, if has_written { verb } else { "keep" }, name, id.unwrap_or_default())
    }

    fn result_of(mut self, context: &mut CommandContext, end: End) -> Result<Option<u64>, CommandError> {
        let Some(trouble) = end.trouble else { return Ok(end.revision) };
        let Submission { stack, stored, shown, .. } = &self.submission;
        let mut error = match trouble {
            Trouble::Service(Fault { service, reason, task, hint }) => {
                let log = task.and_then(|task| self.outputs.remove(&task));
                CommandError::ServiceFailed(match log {
                    Some(log) => ServiceFailure { service, reason, task, log, hint },
                    None => with_log(context, Fault { service, reason, task, hint }),
                })
            }
            Trouble::Error { attempted, status } => Failure { attempted, ..status.into() }.into(),
            Trouble::Backup(shortfall) => saving::refusal(context, stack, shown, stored.backup, &shortfall).into(),
        };
        if let Some(note) = end.note {
            error.add_to_hint(note);
        }
        if end.has_harmed && !shown.is_rollback() && !stored.is_restart {
            saving::offer_rollback(context, stack);
        }
        Err(error)
    }
}

/// Returns the warning for a user who interrupts the command.
fn farewell(Submission { stack, stored, .. }: &Submission<'_>) -> String {
    if stored.is_restart {
        return format!("interrupted: the leader finishes the restart; see `skep stack ps {stack}`");
    }
    let sequel = if stored.rolls_back { "goes on, and is rolled back if it fails" } else { "goes on" };
    format!("interrupted: no further service is changed; what has begun {sequel}; see `skep stack history {stack}`")
}

const READ_TIMEOUT: Duration = Duration::from_secs(5);
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
