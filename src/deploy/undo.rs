//! Undoes a deploy that has made something worse. `manager::verdict::undo` decides what the undo spares.
//!
//! The undo gives up where `skep rollback` would ask, because a rollback restores no data. Stopping a task during a data
//! migration is such a step: the old code would start on half-migrated data.

use std::collections::BTreeSet;

use super::apply::{Blame, PlanRun, RunError};
use super::lease::Lease;
use super::migrations;
use super::observer::with_warnings;
use super::queries::{read_history, services_of, swarm};
use super::rollback::{carry_out, changes_nothing, migrating_tasks};
use super::wait::{WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::error::CommandError;
use crate::command::escape::clean;
use crate::command::exit::{Exit, Failure};
use crate::command::output::warn;
use crate::command::protections::{self, Consent};
use crate::stack::{DeployPlan, Rollback, Warnings, name_list};
use skep_base::types::ObjectId;
use skep_base::types::workload::handover::Handover;
use skep_base::types::workload::https::route::protection::describe;
use skep_base::types::workload::readiness::Delay;
use skep_base::types::workload::revision::DeployOutcome;
use skep_manager::verdict::undo::stay_undone;
use skep_transport::client::ClientError;

/// Returns the stack to the specs that ran before the deploy, except for the services `spared`. `cause` is the error of
/// the deploy, and its hint is extended to say what runs now. Returns the outcome of the undo, or `Failed` if none was begun.
///
/// `waiter` holds the deadline of the deploy. Here that deadline limits only how long running migrations are waited
/// for. The undo itself gets a new deadline.
pub fn run(
    context: &mut CommandContext,
    run: &mut PlanRun<'_>,
    stack: &str,
    spared: &BTreeSet<String>,
    wait: WaitOptions,
    waiter: &Waiter,
    cause: &mut CommandError,
) -> DeployOutcome {
    let (to, rollback) = match plan_undo(context, run.lease, stack, spared, waiter) {
        Ok(planned) => planned,
        Err(why) => {
            add_to_hint(cause, format!("nothing was rolled back, and the services stay as they were deployed: {why}"));
            return DeployOutcome::Failed;
        }
    };
    run.observer.rolling_back(context, cause, to);
    run.waiter = Some(Waiter::new(context, wait));
    run.stays_up = true;
    run.handover = Some(Handover { undo_to: Some(to), spared: spared.clone(), ..Handover::default() });
    let rolled_back = carry_out(context, run, to, rollback);

    let mut done = format!("the stack was rolled back, and all its services run revision {to} again");
    if !spared.is_empty() {
        done = format!("the stack was rolled back to revision {to}, except {}", describe_spared(spared));
    }
    let note = match &rolled_back {
        Ok(()) => done,
        Err(RunError { error, blame: Blame::Unmended }) => {
            format!("{done}, but that has not mended it ({})", why(error))
        }
        Err(RunError { error, blame: Blame::Worse { service: Some(service), .. } }) => {
            warn(context.out.json, &clean(&format!("{}; the rollback is taken back", why(error))));
            run.waiter = Some(Waiter::new(context, wait));
            match take_back(context, run, stack, service, cause) {
                Ok(()) => {
                    format!("a site does not work with revision {to} any more, so {service} stays as it was deployed")
                }
                Err(error) => {
                    format!("the rollback has broken a site of {service}, and was not taken back ({})", why(&error))
                }
            }
        }
        Err(RunError { error, .. }) => format!(
            "the rollback to revision {to} has not completed ({}); `skep stack ps {stack}` shows what runs, and \
             `skep stack rollback --to {to} {stack}` goes on",
            why(error)
        ),
    };
    add_to_hint(cause, note);
    run.outcome(&rolled_back)
}

/// Returns to the failed deploy, because the undo has broken a site of `service`.
fn take_back(
    context: &mut CommandContext,
    run: &mut PlanRun<'_>,
    stack: &str,
    service: &str,
    cause: &CommandError,
) -> Result<(), CommandError> {
    let history = read_history(context, stack).map_err(Failure::from)?;
    let deployed = history.current().ok_or_else(|| Failure::internal("the revision of the deploy was not kept"))?;
    let services = services_of(context, Some(stack))?;
    let specs: Vec<_> = services.into_iter().map(|summary| summary.service.spec).collect();
    let spared = stay_undone(service, &specs);
    let planned = swarm(context).plan_rollback_sparing(&history, deployed, &spared, &mut Warnings::default());

    let rollback = planned.map_err(Failure::from)?;
    run.observer.rolling_back(context, cause, deployed);
    run.handover = Some(Handover { spared, is_taking_back: true, ..Handover::default() });
    match carry_out(context, run, deployed, rollback) {
        // What has failed the deploy fails again.
        Ok(()) | Err(RunError { blame: Blame::Unmended, .. }) => Ok(()),
        Err(failed) => Err(*failed.error),
    }
}

fn describe_spared(spared: &BTreeSet<String>) -> String {
    format!("{}, whose new version works and whose former version may not", name_list(spared))
}

/// Describes an error in one clause.
fn why(error: &CommandError) -> String {
    match error {
        CommandError::Failure(failure) if failure.attempted.is_empty() => failure.message.clone(),
        CommandError::Failure(failure) => format!("{}: {}", failure.attempted, failure.message),
        CommandError::ServiceFailed(failure) => format!("{}: {}", failure.service, failure.reason),
    }
}

/// Plans the rollback of a failed deploy, and returns it with the revision that it restores. The error is a clause for
/// the user that says why nothing is rolled back.
fn plan_undo(
    context: &mut CommandContext,
    lease: &Lease,
    stack: &str,
    spared: &BTreeSet<String>,
    waiter: &Waiter,
) -> Result<(u64, Rollback), String> {
    if !lease.is_held() {
        return Err("revisions need this version of skep on every manager".to_owned());
    }
    let how_to_inspect =
        format!("`skep stack ps {stack}` lists the tasks, and `skep stack logs {stack}` prints their output");
    let history = read_history(context, stack).map_err(|error| error.into_status().message)?;
    let to = history.undo_target().ok_or_else(|| format!("no earlier revision has run; {how_to_inspect}"))?;
    let rollback = with_warnings(context.out.json, |warnings| {
        swarm(context).plan_rollback_sparing(&history, to, spared, warnings)
    })
    .map_err(|error| error.into_status().message)?;
    if changes_nothing(&rollback) && !spared.is_empty() {
        return Err(format!("it has changed only {}", describe_spared(spared)));
    } else if changes_nothing(&rollback) {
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

/// Adds a note about the rollback (`rollback_note`) to the hint of the deploy's error.
pub fn add_to_hint(error: &mut CommandError, rollback_note: String) {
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
        context.check_not_ended()?;
        migrations = migrating_tasks(context, plan)?;
    }
    progress.clear();
    Ok(None)
}
