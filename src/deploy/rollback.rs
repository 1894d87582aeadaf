//! Returns a stack to an earlier revision, for `skep stack rollback`.
//!
//! The command chooses its revision and asks its questions before it takes the lease. It therefore goes where it has said,
//! and ends a running deploy only once the user has agreed.

use super::follow::{self, Submission};
use super::lease::Lease;
use super::observer::{Observer, with_warnings};
use super::queries::{check_level, no_history, read_history, swarm};
use super::wait::{WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, cannot};
use crate::command::exit::Failure;
use crate::command::protections::{self, Consent};
use crate::stack::{Action, Change, DeployPlan, Loss, Rollback, Step, Warnings};
use skep_base::types::workload::revision::{Purpose, StackHistory, StackLease, StackRevision};
use skep_base::types::{Code, Kind};
use skep_manager::revisions::plan::Scrutiny;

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
    let refused = |failure: Failure| cannot("roll back stack", stack)(failure);
    ask_for_stack(context, stack);
    if !options.is_dry_run {
        check_level(context).map_err(refused)?;
    }
    let (to, rollback) = plan_requested(context, stack, options).map_err(refused)?;
    let mut confirmed = Confirmed::default();
    confirmed.ask(context, stack, to, &rollback, options).map_err(refused)?;
    if options.is_dry_run {
        return Ok(follow::show(context, &rollback.plan, observer)?);
    }

    let wait = WaitOptions { is_quiet: options.is_quiet, fails_fast: false };
    let lease_waiter = Waiter::new(context, wait);
    let lease = Lease::take_over(context, stack, to, &lease_waiter).map_err(refused)?;

    let shown = match plan_again(context, stack, to, options, &mut confirmed) {
        Ok(rollback) => rollback.plan,
        Err(failure) => {
            lease.give_up(context, &failure);
            return Err(refused(failure).into());
        }
    };
    let stored = shown.for_leader(if options.is_detached { Scrutiny::None } else { Scrutiny::Comparison });
    // The time limit starts now, so it leaves out the wait for the lease and for the user's answer.
    let waiter = Waiter::new(context, wait);
    follow::run(context, lease, Submission { stack, stored, shown, waiter: &waiter }, observer)?;

    if !options.is_quiet && !options.is_detached {
        context.ui.note(format!("{stack} runs revision {to} again"));
    }
    Ok(())
}

/// The risks that the user has agreed to.
#[derive(Default)]
struct Confirmed {
    risks: Vec<String>,
    exposures: Vec<Loss>,
}

impl Confirmed {
    /// Warns of the further risks of `rollback`, and has them confirmed. A dry run asks nothing.
    fn ask(
        &mut self,
        context: &mut CommandContext,
        stack: &str,
        to: u64,
        rollback: &Rollback,
        options: &RollbackOptions,
    ) -> Result<(), Failure> {
        let is_assumed = options.assumes_yes || options.is_dry_run;
        let risks: Vec<&String> = rollback.risks.iter().filter(|risk| !self.risks.contains(risk)).collect();
        for risk in &risks {
            context.ui.warn(risk);
        }
        if !risks.is_empty() {
            context.ui.confirm("A rollback restores no data. Roll back all the same?", is_assumed)?;
        }
        self.risks.clone_from(&rollback.risks);

        let exposures: Vec<Loss> =
            rollback.exposures.iter().filter(|exposure| !self.exposures.contains(exposure)).cloned().collect();
        let hint = format!(
            "to keep the site private, deploy the older version with its present routes and ports; to open it, add `--to {to} --yes`"
        );
        let consent = Consent::of(context, Some(stack), is_assumed, Consent::Missing { hint: &hint })?;
        protections::confirm_losses(&context.ui, &exposures, "Roll back all the same?", consent)?;
        self.exposures.clone_from(&rollback.exposures);
        Ok(())
    }
}

/// Plans the rollback under the lease, because the stack may have changed since the user was asked.
fn plan_again(
    context: &mut CommandContext,
    stack: &str,
    to: u64,
    options: &RollbackOptions,
    confirmed: &mut Confirmed,
) -> Result<Rollback, Failure> {
    ask_for_stack(context, stack);
    let history = read_history(context, stack)?;
    let mut rollback = swarm(context).plan_rollback(&history, to, &mut Warnings::default())?;
    judge(context, &mut rollback)?;
    confirmed.ask(context, stack, to, &rollback, options)?;
    Ok(rollback)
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
    let to = match options.to {
        Some(to) if history.revision(to).is_none() => {
            let failure = Failure::refused(Code::NotFound, format!("it has no revision {to}"));
            return Err(failure.with_hint(format!("`skep stack history {stack}` lists the revisions")));
        }
        Some(to) => to,
        None => default_revision(context, &history)?.ok_or_else(|| {
            Failure::refused(Code::FailedPrecondition, "it has no earlier revision that has worked")
                .with_hint(format!("`skep stack history {stack}` lists the revisions, and --to chooses any of them"))
        })?,
    };
    let mut rollback =
        with_warnings(&context.ui.clone(), |warnings| swarm(context).plan_rollback(&history, to, warnings))?;
    judge(context, &mut rollback)?;
    if !options.is_quiet {
        let verb = if options.is_dry_run { "would return" } else { "returning" };
        context.ui.note(format!("{verb} {stack} to revision {to}"));
    }
    Ok((to, rollback))
}

/// Chooses the revision for a rollback without `--to`.
fn default_revision(context: &mut CommandContext, history: &StackHistory) -> Result<Option<u64>, Failure> {
    let is_newest_good = history.revisions.last().is_some_and(StackRevision::is_good);
    // These are the changes that no revision has yet: those of a running deploy, or of `skep service`.
    let unrecorded = history.current().and_then(|newest| steps_to(context, history, newest)).unwrap_or_default();
    let lease = context.client.record::<StackLease>(&history.stack, false, context.timeout)?;
    match lease.map(|stored| stored.value.purpose) {
        // An undo that is being taken back returns to the newest revision, which has failed.
        Some(Purpose::Rollback(Some(to))) if is_newest_good || Some(to) != history.current() => return Ok(Some(to)),
        Some(Purpose::Deploy) if is_newest_good || !unrecorded.is_empty() => return Ok(history.undo_target()),
        _ => {}
    }
    // A stack that was emptied has nothing to return to, and a mixed revision is restored only with `--to`.
    let last_good = history.last_good().and(history.good_before(u64::MAX));
    if !unrecorded.iter().all(keeps_version) {
        return Ok(last_good);
    }

    // If the stack is fine, a rollback that changes nothing is useless. After a failure it at least waits for the services.
    let mut candidate = history.previous();
    while let Some(to) = candidate
        && is_newest_good
        && steps_to(context, history, to).is_some_and(|steps| steps.is_empty())
    {
        candidate = history.good_before(to);
    }
    let undoes_scaling = candidate.is_none() && !unrecorded.is_empty();
    Ok(if undoes_scaling { last_good } else { candidate })
}

/// Returns the steps of a rollback to revision `to` that change something, or `None` if it cannot be planned.
fn steps_to(context: &mut CommandContext, history: &StackHistory, to: u64) -> Option<Vec<Step>> {
    let mut steps = swarm(context).plan_rollback(history, to, &mut Warnings::default()).ok()?.plan.steps;
    steps.retain(|step| step.action() != Action::Keep);
    Some(steps)
}

/// Returns whether a step leaves the version of its service as it is. It may change the replicas, or restart failed tasks.
fn keeps_version(step: &Step) -> bool {
    let is_version =
        |change: &Change| matches!(change, Change::Field(name) if name != "mode" && name != "force_update");
    step.action() == Action::Update && !step.changes.iter().any(is_version)
}

/// Sends the reads from which a rollback of `stack` is planned. From now on each read is made only once.
fn ask_for_stack(context: &mut CommandContext, stack: &str) {
    context.client.remember_reads();
    context.ahead(|context| {
        let _ = check_level(context);
        let _ = read_history(context, stack);
        let _ = context.client.record::<StackLease>(stack, false, context.timeout);
        let _ = protections::protected_stacks(context);
        swarm(context).ask_for_rollback(stack);
    });
}

/// Adds what the guard says to the risks of `rollback`, and the tasks that it would stop while they may be migrating data.
fn judge(context: &mut CommandContext, rollback: &mut Rollback) -> Result<(), Failure> {
    let disturbed = disturbed_services(&rollback.plan);
    context.ahead(|context| {
        for id in &disturbed {
            let _ = context.client.readiness(id, context.timeout);
        }
    });
    swarm(context).judge_rollback(rollback)?;
    for id in &disturbed {
        rollback
            .risks
            .extend(context.client.readiness(id, context.timeout)?.migrating.into_iter().map(|task| task.text));
    }
    Ok(())
}

/// Returns the ids of the services whose tasks `plan` stops.
fn disturbed_services(plan: &DeployPlan) -> Vec<String> {
    let stops_tasks =
        |step: &&Step| step.kind == Kind::Service && (step.replaces_tasks || step.action() == Action::Remove);
    plan.steps.iter().filter(stops_tasks).filter_map(|step| step.id).map(|id| id.to_string()).collect()
}
