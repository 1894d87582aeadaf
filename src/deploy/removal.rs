//! Removes stacks, each under its lease.

use super::lease::Lease;
use super::observer::Observer;
use super::queries::{swarm, tasks_of};
use super::wait::{Poll, WaitOptions, Waiter, is_transient};
use crate::command::context::CommandContext;
use crate::command::error::{cannot, repeatable};
use crate::command::exit::Failure;
use crate::stack::{Action, DeployPlan, Swarm};
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::revision::{DeployOutcome, Purpose};
use skep_transport::client::ClientError;

/// Removes the stacks in order. The leader may refuse to remove an object, such as a network that another stack uses.
/// The other objects are then still removed, and the error is returned at the end. If `waits` is true, the function
/// also waits until the tasks have ended.
pub fn remove(
    context: &mut CommandContext,
    stacks: &[String],
    waits: bool,
    observer: &mut dyn Observer,
) -> Result<(), Failure> {
    let waiter = Waiter::new(context, WaitOptions::default());
    let mut failures = Vec::new();
    for stack in stacks {
        // A refused object is only added to `failures`. Any other error also ends the removal.
        if let Err(failure) = remove_stack(context, stack, &waiter, observer, &mut failures) {
            failures.push(failure);
            break;
        }
    }
    observer.applied(context)?;

    // The last failure becomes the error, and the earlier ones are printed as warnings.
    if let Some(last_failure) = failures.pop() {
        for failure in &failures {
            context.ui.warn(&format!("{}: {}", failure.attempted, failure.message));
        }
        return Err(last_failure);
    }
    if waits {
        for stack in stacks {
            wait_for_tasks_to_end(context, &waiter, stack, &tasks_of(stack))?;
        }
    }
    Ok(())
}

/// Removes one stack under its lease. If the leader refuses to remove an object, the error is added to `refusals`.
fn remove_stack(
    context: &mut CommandContext,
    stack: &str,
    waiter: &Waiter,
    observer: &mut dyn Observer,
    refusals: &mut Vec<Failure>,
) -> Result<(), Failure> {
    let lease = Lease::take(context, stack, Purpose::Remove, waiter).map_err(cannot("remove stack", stack))?;
    let removed = remove_objects(context, &lease, stack, observer, refusals);
    let outcome = if removed.is_ok() { DeployOutcome::Succeeded } else { DeployOutcome::Interrupted };
    lease.finish(context, outcome);
    removed
}

/// Removes the services, secrets, configs and networks of `stack`. If the leader refuses to remove an object, the error
/// is added to `refusals`, and the other objects are still removed.
fn remove_objects(
    context: &mut CommandContext,
    lease: &Lease,
    stack: &str,
    observer: &mut dyn Observer,
    refusals: &mut Vec<Failure>,
) -> Result<(), Failure> {
    let mut plan = swarm(context).plan_removal(stack).map_err(cannot("remove stack", stack))?;
    if plan.steps.is_empty() {
        context.ui.warn(&format!("nothing belongs to the stack {stack}"));
    }
    for index in 0..plan.steps.len() {
        match write_step(context, lease, &mut plan, index) {
            Ok(()) => observer.step(context, &plan.steps[index])?,
            Err(failure) if failure.is_refusal() => refusals.push(failure),
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// Writes step `index` of a plan that the command carries out itself.
pub fn write_step(
    context: &mut CommandContext,
    lease: &Lease,
    plan: &mut DeployPlan,
    index: usize,
) -> Result<(), Failure> {
    if plan.steps[index].action() == Action::Keep {
        return Ok(());
    }
    let written = lease.write(context, |client, timeout| Swarm { client, timeout }.apply(plan, index));
    written.map_err(|error| repeatable(error).while_attempting(|| plan.steps[index].failure()))
}

/// Waits until every task that `tasks` selects has ended. `stack` is the name in the messages.
pub fn wait_for_tasks_to_end(
    context: &mut CommandContext,
    waiter: &Waiter,
    stack: &str,
    tasks: &TaskFilter,
) -> Result<(), Failure> {
    let mut poll = waiter.poll();
    let mut progress = waiter.progress();
    loop {
        let state = match count_unended_tasks(context, tasks, &poll) {
            Ok(0) => return Ok(()),
            Ok(count) => format!("waiting for {count} of its tasks to stop"),
            Err(error) if is_transient(&error) => format!("waiting for a manager: {}", error.status().message),
            Err(error) => return Err(error.into()),
        };
        progress.show(&format!("{stack}: {state}"), Vec::new);
        if !poll.pause() {
            let failure = waiter.timed_out(&format!("stack {stack} has not stopped"), &state);
            return Err(failure.with_hint(format!("`skep stack ps {stack}` lists them")));
        }
    }
}

/// Counts the tasks that `filter` selects and that have not ended.
fn count_unended_tasks(context: &mut CommandContext, filter: &TaskFilter, poll: &Poll) -> Result<usize, ClientError> {
    let states = context.client.tasks_as(filter, false, poll.read_timeout(), |summary| summary.task.status.state)?;
    Ok(states.iter().filter(|state| !state.is_terminal()).count())
}
