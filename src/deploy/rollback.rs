//! Returns a stack to an earlier revision, for `skep stack rollback` or after a failed deploy.
//!
//! A rollback restores specs but no data, so some steps can do harm. `skep stack rollback` asks before such a step, and
//! an automatic rollback gives up instead. Stopping a task during a data migration is such a step, because the old code
//! would then start on half-migrated data.

use std::collections::BTreeSet;

use super::apply::{self, PlanRun, RunError};
use super::lease::Lease;
use super::migrations;
use super::observer::{Observer, with_warnings};
use super::queries::{no_history, read_history, swarm};
use super::untouched::Untouched;
use super::wait::{WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, cannot, repeatable};
use crate::command::escape::clean;
use crate::command::exit::{Exit, Failure};
use crate::command::output::{tell, warn};
use crate::command::protections::{self, Consent};
use crate::command::question::ask;
use crate::stack::{Action, DeployPlan, Rollback, Warnings};
use skep_base::types::workload::https::route::protection::describe;
use skep_base::types::workload::readiness::Delay;
use skep_base::types::workload::revision::{DeployOutcome, Purpose, StackHistory, StackRevision};
use skep_base::types::{Code, Kind, ObjectId};
use skep_transport::client::ClientError;

/// How `skep stack rollback` rolls a stack back.
pub struct RollbackOptions {
    /// The revision to restore. `None` means the newest earlier revision that has not failed.
    pub to: Option<u64>,
    /// The plan is shown, and nothing is written.
    pub is_dry_run: bool,
    /// The user is not asked about the risks.
    pub assumes_yes: bool,
    /// The rollback returns after its writes, and waits for no task.
    pub is_detached: bool,
    pub is_quiet: bool,
}

/// Rolls `stack` back for `skep stack rollback`.
pub fn run(
    context: &mut CommandContext,
    stack: &str,
    options: &RollbackOptions,
    observer: &mut dyn Observer,
) -> Result<(), CommandError> {
    if options.is_dry_run {
        let (_, rollback) = plan_requested(context, stack, options).map_err(cannot("roll back stack", stack))?;
        for risk in &rollback.risks {
            warn(context.out.json, &clean(risk));
        }
        confirm_protections(context.out.json, &rollback, Consent::Given).map_err(cannot("roll back stack", stack))?;
        return Ok(apply::show(context, &rollback.plan, observer)?);
    }

    let wait = WaitOptions { is_quiet: options.is_quiet, fails_fast: false };
    let lease_waiter = Waiter::new(context, wait);
    let lease = Lease::take(context, stack, Purpose::Rollback(options.to), &lease_waiter)
        .map_err(cannot("roll back stack", stack))?;

    // Errors are not returned at once from here on, because the lease must be given back first.
    let mut run = PlanRun { lease: &lease, observer, waiter: None, stays_up: true, settled: None, handover: None };
    let rolled_back = plan_and_carry_out(context, &mut run, stack, options, wait);
    let outcome_for_history = run.outcome(&rolled_back);
    apply::finish_run(context, lease, outcome_for_history, &rolled_back);
    rolled_back.map_err(|failed| *failed.error)
}

/// Plans the rollback that the user has asked for, has its risks confirmed, and carries it out through `run`.
fn plan_and_carry_out(
    context: &mut CommandContext,
    run: &mut PlanRun<'_>,
    stack: &str,
    options: &RollbackOptions,
    wait: WaitOptions,
) -> Result<(), RunError> {
    let json = context.out.json;
    let (to, rollback) = plan_requested(context, stack, options).map_err(cannot("roll back stack", stack))?;
    confirm(&rollback.risks, options.assumes_yes, json).map_err(cannot("roll back stack", stack))?;
    let hint = format!(
        "to keep the site private, deploy the older version with that option; to open it, add `--to {to} --yes`"
    );
    let consent = Consent::of(context, Some(stack), options.assumes_yes, Consent::Missing { hint: &hint })
        .map_err(cannot("roll back stack", stack))?;
    confirm_protections(json, &rollback, consent).map_err(cannot("roll back stack", stack))?;

    if !options.is_detached {
        // The time limit starts now, so it leaves out the wait for the lease and for the user's answer.
        run.waiter = Some(Waiter::new(context, wait));
    }
    carry_out(context, run, to, rollback)?;

    let is_silent = json || options.is_quiet || options.is_detached;
    if !is_silent {
        tell(&clean(&format!("{stack} runs revision {to} again")));
    }
    Ok(())
}

/// Rolls a failed deploy back to the last good revision. `cause` is the error of the deploy, and its hint is extended
/// to say what runs now. Returns the outcome of the rollback, or `Failed` if no rollback was begun.
///
/// `waiter` holds the deadline of the deploy. Here that deadline limits only how long running migrations are waited
/// for. The rollback itself gets a new deadline.
pub fn undo(
    context: &mut CommandContext,
    run: &mut PlanRun<'_>,
    stack: &str,
    wait: WaitOptions,
    waiter: &Waiter,
    cause: &mut CommandError,
) -> DeployOutcome {
    let (to, rollback) = match plan_undo(context, run.lease, stack, waiter) {
        Ok(planned) => planned,
        Err(why) => {
            add_to_hint(cause, format!("nothing was rolled back, and the services stay as they were deployed: {why}"));
            return DeployOutcome::Failed;
        }
    };
    run.observer.rolling_back(context, cause, to);
    run.waiter = Some(Waiter::new(context, wait));
    run.stays_up = true;
    let rolled_back = carry_out(context, run, to, rollback);
    let rollback_note = match &rolled_back {
        Ok(()) => format!("the stack was rolled back, and all its services run revision {to} again"),
        Err(failed) => describe_failed_rollback(stack, to, &failed.error),
    };
    add_to_hint(cause, rollback_note);
    run.outcome(&rolled_back)
}

/// Returns the note which tells the user that the rollback to revision `to` has stopped with `error`.
fn describe_failed_rollback(stack: &str, to: u64, error: &CommandError) -> String {
    let why = match error {
        CommandError::Failure(failure) if failure.attempted.is_empty() => failure.message.clone(),
        CommandError::Failure(failure) => format!("{}: {}", failure.attempted, failure.message),
        CommandError::ServiceFailed(failure) => format!("{}: {}", failure.service, failure.reason),
    };
    format!(
        "the rollback to revision {to} has not completed ({why}); `skep stack ps {stack}` shows what runs, and \
         `skep stack rollback --to {to} {stack}` goes on"
    )
}

/// Plans the rollback of a failed deploy, and returns it with the revision that it restores. The error is a clause for
/// the user that says why nothing is rolled back.
fn plan_undo(
    context: &mut CommandContext,
    lease: &Lease,
    stack: &str,
    waiter: &Waiter,
) -> Result<(u64, Rollback), String> {
    if !lease.is_held() {
        return Err("revisions need this version of skep on every manager".to_owned());
    }
    let how_to_inspect =
        format!("`skep stack ps {stack}` lists the tasks, and `skep stack logs {stack}` prints their output");
    let history = read_history(context, stack).map_err(|error| error.into_status().message)?;
    let to = history.last_good().ok_or_else(|| format!("no earlier revision has run; {how_to_inspect}"))?;
    let rollback = with_warnings(context.out.json, |warnings| swarm(context).plan_rollback(&history, to, warnings))
        .map_err(|error| error.into_status().message)?;
    if changes_nothing(&rollback) {
        return Err(format!("this deploy has not changed revision {to}; {how_to_inspect}"));
    }

    // An automatic rollback gives up if it could do harm: if it has risks, or would stop a task that is migrating data.
    if !rollback.risks.is_empty() {
        let risks = rollback.risks.join(", and ");
        return Err(format!("in revision {to}, {risks}; `skep stack rollback --to {to} {stack}` asks and rolls back"));
    }
    migrations::await_jobs(context, lease, &rollback.plan, waiter)
        .map_err(|failure| format!("{}; {}; `skep up` waits again", failure.message, failure.hint))?;
    let migrating =
        wait_for_migrations(context, &rollback.plan, waiter).map_err(|error| error.into_status().message)?;
    if let Some(task) = migrating {
        return Err(format!(
            "{}; `skep stack logs {stack}` prints its output, `skep up` waits again (see the label skep.update.deadline), \
             and `skep stack rollback --to {to} {stack}` asks and rolls back",
            task.text
        ));
    }

    // The deploy's `--yes` does not count here, because its user has meant to add the protection.
    let question = format!("The deploy has failed. Roll back to revision {to} all the same?");
    let losses = &rollback.plan.lost_protections;
    // If the mark cannot be read, the stack counts as protected.
    let consent = Consent::of(context, Some(stack), false, Consent::Missing { hint: "" }).unwrap_or(Consent::Required);
    if protections::confirm(context.out.json, losses, &question, consent).is_err() {
        let losses = describe(losses);
        return Err(format!("in revision {to}, {losses}; `skep stack rollback --to {to} {stack}` asks and rolls back"));
    }
    Ok((to, rollback))
}

/// Plans the rollback that the user has asked for, and returns it with the revision that it restores.
fn plan_requested(
    context: &mut CommandContext,
    stack: &str,
    options: &RollbackOptions,
) -> Result<(u64, Rollback), Failure> {
    let history = read_history(context, stack)?;
    if history.revisions.is_empty() {
        return Err(no_history(stack));
    }
    let (to, mut rollback) = match options.to {
        Some(to) if history.revision(to).is_none() => {
            let failure = Failure::refused(Code::NotFound, format!("it has no revision {to}"));
            return Err(failure.with_hint(format!("`skep stack history {stack}` lists the revisions")));
        }
        Some(to) => {
            let json = context.out.json;
            (to, with_warnings(json, |warnings| swarm(context).plan_rollback(&history, to, warnings))?)
        }
        None => plan_to_default_revision(context, stack, &history, options.is_dry_run)?,
    };

    for task in migrating_tasks(context, &rollback.plan)? {
        rollback.risks.push(task.text);
    }
    if !context.out.json && !options.is_quiet {
        let verb = if options.is_dry_run { "would return" } else { "returning" };
        tell(&clean(&format!("{verb} {stack} to revision {to}")));
    }
    Ok((to, rollback))
}

/// Plans a rollback for which the user has named no revision, and returns it with the revision that it restores. That
/// is normally the newest earlier revision that has worked.
fn plan_to_default_revision(
    context: &mut CommandContext,
    stack: &str,
    history: &StackHistory,
    is_dry_run: bool,
) -> Result<(u64, Rollback), Failure> {
    let is_newest_good = history.revisions.last().is_some_and(StackRevision::is_good);
    let mut candidate = first_candidate(context, history, is_dry_run);
    while let Some(to) = candidate {
        let rollback = with_warnings(context.out.json, |warnings| swarm(context).plan_rollback(history, to, warnings))?;
        // If the stack is fine and this rollback would change nothing, try an older revision. After a failure, even a
        // rollback without changes is useful, because it waits for the services.
        if is_newest_good && changes_nothing(&rollback) {
            candidate = history.good_before(to);
            continue;
        }
        return Ok((to, rollback));
    }
    Err(Failure::refused(Code::FailedPrecondition, "it has no earlier revision that has worked")
        .with_hint(format!("`skep stack history {stack}` lists the revisions, and --to chooses any of them")))
}

/// Returns the first revision that a rollback without `--to` considers restoring.
fn first_candidate(context: &mut CommandContext, history: &StackHistory, is_dry_run: bool) -> Option<u64> {
    if is_dry_run && has_unrecorded_changes(context, history) {
        // A real rollback would first record these changes as a new revision. So the revision that is now the newest
        // can be restored too.
        return history.last_good();
    }
    history.previous()
}

/// Returns whether the services have changed since the newest revision. Only a dry run needs to ask: a real rollback
/// takes the lease first, and the leader then records such changes as a new revision.
fn has_unrecorded_changes(context: &mut CommandContext, history: &StackHistory) -> bool {
    let newest = history.revisions.last().map_or(0, |revision| revision.number);
    // The services have changed if a rollback to the newest revision would have something to do.
    match swarm(context).plan_rollback(history, newest, &mut Warnings::default()) {
        Ok(rollback) => !changes_nothing(&rollback),
        Err(_) => false,
    }
}

/// Returns whether the rollback would change nothing.
fn changes_nothing(rollback: &Rollback) -> bool {
    rollback.plan.steps.iter().all(|step| step.action() == Action::Keep)
}

/// Prints the risks, and asks whether to roll back all the same. `is_assumed` answers yes without asking.
fn confirm(risks: &[String], is_assumed: bool, json: bool) -> Result<(), Failure> {
    if risks.is_empty() {
        return Ok(());
    }
    for risk in risks {
        warn(json, &clean(risk));
    }
    ask("A rollback restores no data. Roll back all the same?", is_assumed, json, std::io::stdin().lock())
}

/// Warns of the protections that routes lose by the rollback, and has that confirmed.
fn confirm_protections(json: bool, rollback: &Rollback, consent: Consent<'_>) -> Result<(), Failure> {
    Ok(protections::confirm(json, &rollback.plan.lost_protections, "Roll back all the same?", consent)?)
}

/// Tells the leader which revision is restored, and then writes the plan and waits for it.
pub(super) fn carry_out(
    context: &mut CommandContext,
    run: &mut PlanRun<'_>,
    to: u64,
    rollback: Rollback,
) -> Result<(), RunError> {
    let Rollback { mut plan, settled, .. } = rollback;
    run.lease.roll_back(context, to).map_err(repeatable)?;
    run.settled = Some(settled);
    run.carry_out(context, &mut plan, &Untouched::default())
}

/// Adds a note about the rollback (`rollback_note`) to the hint of the deploy's error.
fn add_to_hint(error: &mut CommandError, rollback_note: String) {
    match error {
        CommandError::ServiceFailed(failure) => {
            let remedy = failure.hint.take().map(|hint| format!("; {hint}")).unwrap_or_default();
            failure.hint = Some(format!("{rollback_note}{remedy}"));
        }
        // The hint of a refusal stays first, because it says how to fix the files.
        CommandError::Failure(failure) if failure.exit == Exit::Refused && !failure.hint.is_empty() => {
            failure.hint = format!("{}; {rollback_note}", failure.hint);
        }
        CommandError::Failure(failure) => failure.hint = rollback_note,
    }
}

/// Returns the tasks that the plan would stop and that may be migrating their data.
fn migrating_tasks(context: &mut CommandContext, plan: &DeployPlan) -> Result<Vec<Delay>, ClientError> {
    let mut tasks = Vec::new();
    for step in &plan.steps {
        let stops_tasks = step.kind == Kind::Service && (step.replaces_tasks || step.action() == Action::Remove);
        if stops_tasks && let Some(id) = step.id {
            let readiness = context.client.readiness(&id.to_string(), context.timeout)?;
            tasks.extend(readiness.unwrap_or_default().migrating);
        }
    }
    Ok(tasks)
}

/// Waits until the tasks that may be migrating data are ready or have ended, and then returns `None`. If a task is
/// still starting after its own deadline or the command's deadline, that task is returned.
fn wait_for_migrations(
    context: &mut CommandContext,
    plan: &DeployPlan,
    waiter: &Waiter,
) -> Result<Option<Delay>, ClientError> {
    let mut migrations = migrating_tasks(context, plan)?;
    // Wait only for the tasks that are migrating now. A service in a crash loop always has a new task that is starting,
    // so waiting for later tasks too would never end.
    let original_tasks: BTreeSet<ObjectId> = migrations.iter().map(|migration| migration.task).collect();
    let mut poll = waiter.poll();
    let mut progress = waiter.progress();
    loop {
        let unfinished = migrations.into_iter().find(|migration| original_tasks.contains(&migration.task));
        let Some(migration) = unfinished else { break };
        // `pause` sleeps, and returns false once the command's deadline has passed.
        if migration.is_overdue || !poll.pause() {
            return Ok(Some(migration));
        }
        progress.show(&format!("the deploy has failed, and its rollback waits: {}", migration.text), Vec::new);
        migrations = migrating_tasks(context, plan)?;
    }
    progress.clear();
    Ok(None)
}
