//! Keeps the lease and the revisions of each stack. The client's side is `skep-deploy`.
//!
//! A command takes the stack's lease, and stores a plan under it (`plan`). The leader then runs the plan, and ends the
//! lease (`manager::rollout`). A command that only stops, starts or removes services makes ordinary writes instead, and
//! gives the lease back. A lease without a plan expires if nobody renews it (`leases`).
//!
//! When the lease begins and when it ends, the leader compares the stack's services with its newest revision. If they
//! differ, it adds a revision (`history`). A difference at the beginning was made by other means, such as
//! `skep service update`.
//!
//! A rollback can end the lease of a deploy. Its request marks the lease, which its holder then ends. That request
//! succeeds without taking the lease, so the rollback asks again.
//!
//! Commands and the leader share the plan of a rollback (`rollback`, `rollback_steps`, `risks`), and the order of writes
//! (`write_order`, `route_moves`).
//!
//! Invariants: the specs and the author of a revision come from the leader's store, and never from a client. So nobody
//! can plant a spec that another user's rollback would deploy. No record here holds a registry login.
//!
//! The lease only orders the commands that take it, and the leader refuses no other write because of it.

mod history;
mod interruptions;
mod leases;
pub(crate) mod left_stopped;
pub mod migrations;
pub mod plan;
mod risks;
pub mod rollback;
pub mod rollback_steps;
mod room;
pub mod route_moves;
mod rules;
pub mod write_order;

pub(crate) use history::note_failure;
pub use interruptions::{is_undo_by, note_write};
pub use leases::StackLeaseReaper;
pub use room::RevisionReaper;

use self::history::Sequel;
use crate::backup::deploys;
use crate::volumes::stacks;
use crate::{previews, records};
use skep_base::types::access::Principal;
use skep_base::types::object::Service;
use skep_base::types::record::Record as _;
use skep_base::types::workload::handover::{StoredHandover, Unfinished};
use skep_base::types::workload::revision::{
    DeniedDeploy, DeployOutcome, DeployStep, DisplacedWork, GitCommit, LEASE_MS, LeaseAction, Purpose, StackHistory,
    StackLease,
};
use skep_base::types::workload::rollout::ROLLOUT_LEVEL;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Operation, Status, Timestamp};
use skep_consensus::store::State;

/// Returns the operations that carry out one request about a stack's lease. `step` is a [`DeployStep`] as JSON.
pub fn write(state: &State, stack: &str, step: &str, by: Principal, now_ms: u64) -> Result<Vec<Operation>, Status> {
    let DeployStep { lease: id, action, level, commit, inputs, handover, held_jobs, ends_deploy, rejects_revision } =
        parse_step(step)?;
    let begins_deploy = matches!(action, LeaseAction::Begin(Purpose::Deploy | Purpose::Rollback(_)));
    if begins_deploy && level < u64::from(ROLLOUT_LEVEL) && state.feature_level() >= ROLLOUT_LEVEL {
        return Err(older_command());
    }
    let mut lease = match (records::get::<StackLease>(state, stack), action) {
        // This command holds the lease.
        (Some(stored), _) if stored.id == id && !stored.is_abandoned => stored,
        // This command asks for the lease, which another command holds.
        (Some(stored), LeaseAction::Begin(purpose)) if !stored.is_abandoned => {
            let is_rollback = matches!(purpose, Purpose::Rollback(_));
            if ends_deploy && is_rollback && stored.purpose == Purpose::Deploy && stored.ended_by.is_none() {
                return records::put(state, &StackLease { ended_by: Some(author(state, by)), ..stored });
            }
            return Err(held_by(&stored));
        }
        // This command asks for the lease, which is free or abandoned.
        (abandoned, LeaseAction::Begin(purpose)) => {
            let displaced = abandoned.clone().map(|former| DisplacedWork {
                purpose: former.purpose,
                author: former.author,
                handover: former.handover,
                planned_lease: former.has_plan.then_some(former.id),
                overridden: former.overridden,
                held_jobs: former.held_jobs,
            });
            let lease = StackLease {
                commit: commit.filter(GitCommit::is_valid),
                inputs,
                displaced,
                ..StackLease::new(stack, id, purpose, author(state, by), Timestamp(now_ms))
            };
            return begin(state, &lease, abandoned);
        }
        // This command has lost its lease.
        _ => return Err(expired()),
    };

    if lease.has_plan {
        return interruptions::of_plan(state, lease, action);
    }
    if let Some(user) = &lease.ended_by {
        return match action {
            LeaseAction::Finish(_) | LeaseAction::FinishRefused => Ok(interruptions::abandon(state, lease)),
            _ => Err(ended(user)),
        };
    }
    if let Some(work) = handover {
        lease.handover = Some(StoredHandover { work, author: by, is_superseded: true });
    }
    match action {
        // A `Begin` for a lease that the command already holds is a retry, and renews the lease.
        LeaseAction::Begin(_) | LeaseAction::Renew => {}
        LeaseAction::Restart => lease.is_restart = true,
        LeaseAction::Visit => lease.visit_round = state.revision().0,
        LeaseAction::BackUp => return back_up(state, lease, now_ms),
        LeaseAction::HoldDumps => deploys::hold_dumps(state, &mut lease),
        LeaseAction::RollBack(to) => {
            let mut operations = begin_rollback(state, &mut lease, to, now_ms)?;
            operations.extend(records::put_admitted(state, &lease));
            return Ok(operations);
        }
        LeaseAction::FinishRefused if lease.displaced.is_some() => return Ok(interruptions::abandon(state, lease)),
        LeaseAction::Finish(DeployOutcome::Interrupted) => return Ok(interruptions::abandon(state, lease)),
        LeaseAction::Finish(outcome) => return Ok(end(state, &lease, outcome)),
        LeaseAction::FinishRefused => return Ok(end(state, &lease, DeployOutcome::Interrupted)),
    }
    lease.renewals += 1;
    if let Some(held_jobs) = held_jobs {
        lease.held_jobs = held_jobs;
    }
    let mut operations = records::put(state, &lease)?;
    if rejects_revision && let Some(restored) = lease.purpose.restores() {
        operations.extend(history::note_failure(state, stack, restored));
    }
    Ok(operations)
}

/// Returns the lease of `stack`, if the command with the number `id` holds it.
pub fn held_lease(state: &State, stack: &str, id: u64) -> Result<StackLease, Status> {
    let lease = records::get::<StackLease>(state, stack).filter(|lease| lease.id == id && !lease.is_abandoned);
    let lease = lease.filter(|lease| !lease.has_plan).ok_or_else(expired)?;
    match &lease.ended_by {
        Some(user) => Err(ended(user)),
        None => Ok(lease),
    }
}

/// Returns the operations that begin or follow the backup of the stack's data, and that renew the lease.
fn back_up(state: &State, mut lease: StackLease, now_ms: u64) -> Result<Vec<Operation>, Status> {
    let mut operations = Vec::new();
    if let Some(progress) = &mut lease.backup {
        operations = deploys::follow(state, &lease.stack, progress);
    } else if let Some((progress, requests)) = deploys::begin(state, &lease.stack, Timestamp(now_ms)) {
        lease.backup = Some(progress);
        operations = requests;
    }
    lease.renewals += 1;
    operations.extend(records::put(state, &lease)?);
    Ok(operations)
}

/// Parses a client's request about a lease, and refuses the requests that can never be carried out.
fn parse_step(json: &str) -> Result<DeployStep, Status> {
    // A client that has refused a deploy by itself reports that with a `DeniedDeploy` in place of a step.
    if serde_json::from_slice::<DeniedDeploy>(json.as_bytes()).is_ok() {
        return Err(Status::new(Code::PermissionDenied, "the client has refused this change of the stack"));
    }
    let step: DeployStep = serde_json::from_slice(json.as_bytes()).map_err(|_| {
        Status::new(Code::InvalidArgument, "the step of the deploy cannot be read")
            .with_hint("use the same version of skep as the managers")
    })?;
    // The outcome `Found` is reserved for changes that the leader finds when a lease begins.
    if step.action == LeaseAction::Finish(DeployOutcome::Found) {
        return Err(Status::new(Code::InvalidArgument, "a deploy cannot end with this outcome"));
    }
    Ok(step)
}

/// Turns `lease` into that of a rollback to revision `to`, and returns the operations that go with storing it.
pub(crate) fn begin_rollback(
    state: &State,
    lease: &mut StackLease,
    to: u64,
    now_ms: u64,
) -> Result<Vec<Operation>, Status> {
    let stack_history = records::get::<StackHistory>(state, &lease.stack);
    let has_revision = stack_history.is_some_and(|stored| stored.revision(to).is_some());
    if !has_revision {
        return Err(Status::new(Code::NotFound, format!("the stack has no revision {to}")));
    }
    let mut operations = plan::drop_displaced(state, lease);
    // A deploy that turns into a rollback has failed, and gets a revision of its own first.
    if lease.purpose == Purpose::Deploy {
        operations.extend(history::record(state, lease, DeployOutcome::Failed, Sequel::Rollback));
    } else if lease.is_taking_back()
        && let Some(undone_to) = lease.purpose.restores()
    {
        operations.extend(history::note_failure(state, &lease.stack, undone_to));
    }
    lease.renewals += 1;
    lease.purpose = Purpose::Rollback(Some(to));
    lease.began = Timestamp(now_ms);
    lease.commit = None;
    lease.inputs = None;
    Ok(operations)
}

/// Keeps a rollback of a stack from running a job again. `old` is the service before the rollback's write, and `new` is
/// the service being written. The job's tasks end, and the job next runs on its schedule or when it is changed.
pub fn hold_job(state: &State, old: Option<&Service>, new: &mut Service) {
    let Some(job) = &mut new.job_status else { return };
    let old_job = old.and_then(|service| service.job_status);
    let starts_no_new_run = old_job.is_some_and(|old_job| old_job.iteration == job.iteration);
    if starts_no_new_run {
        return;
    }
    let Some(stack) = new.spec.annotations.labels.get(STACK_LABEL) else { return };
    let Some(lease) = records::get::<StackLease>(state, stack) else { return };
    let is_rolling_back = lease.purpose.restores().is_some();
    if is_rolling_back {
        // Without a time of execution, the job waits for its next run and starts no tasks.
        job.last_execution = None;
    }
}

/// Returns the operations that store a new lease. If the lease is for a deploy or a rollback, they also record a
/// revision for any changes since the last one, such as those of `skep service update`. If the new lease replaces an
/// `abandoned` one, they record the changes of that lease instead.
fn begin(state: &State, lease: &StackLease, abandoned: Option<StackLease>) -> Result<Vec<Operation>, Status> {
    let has_valid_length = (1..=MAX_NAME_BYTES).contains(&lease.stack.len());
    if !has_valid_length || lease.stack.contains('/') {
        return Err(Status::new(Code::InvalidArgument, format!("{:.80?} is not a valid stack name", lease.stack)));
    }
    if lease.purpose == Purpose::Deploy {
        check_room_for_stack(state, &lease.stack, MAX_STACKS)?;
    }
    let mut operations = records::put(state, lease)?;
    operations.extend(stacks::remember(state, &lease.stack));
    if let Some(abandoned) = abandoned {
        let why = "another command came before the leader had finished it".to_owned();
        let sequel = Sequel::Unfinished(Unfinished { began: abandoned.began, why, needs_deploy: false });
        operations.extend(history::record(state, &abandoned, DeployOutcome::Interrupted, sequel));
    } else if matches!(lease.purpose, Purpose::Deploy | Purpose::Rollback(_)) {
        operations.extend(history::record(state, lease, DeployOutcome::Found, Sequel::None));
    }
    Ok(operations)
}

/// Refuses the first deploy of a stack if `limit` stacks have a history. That also bounds their former specs and rollouts.
fn check_room_for_stack(state: &State, stack: &str, limit: usize) -> Result<(), Status> {
    if records::exists::<StackHistory>(state, stack) || records::of_kind(state, StackHistory::KIND).count() < limit {
        return Ok(());
    }
    let status = Status::new(Code::FailedPrecondition, format!("a swarm has at most {limit} stacks"));
    Err(status.with_hint("`skep stack rm STACK` removes one, with its history"))
}

/// Returns the operations that end a lease. After a deploy or a rollback, they record a revision with `outcome`. After
/// a removal that has left no service, they delete the stack's history, and what a preview has left behind.
pub(crate) fn end(state: &State, lease: &StackLease, outcome: DeployOutcome) -> Vec<Operation> {
    end_with(state, lease, outcome, Sequel::None)
}

/// Works like [`end`] for a lease whose stack needs a person. `why` becomes part of a finding.
pub(crate) fn end_unfinished(state: &State, lease: &StackLease, outcome: DeployOutcome, why: String) -> Vec<Operation> {
    end_with(state, lease, outcome, Sequel::Unfinished(Unfinished { began: lease.began, why, needs_deploy: false }))
}

/// Works like [`end_unfinished`] for a stack that no rollback would help.
pub(crate) fn end_until_deploy(
    state: &State,
    lease: &StackLease,
    outcome: DeployOutcome,
    why: String,
) -> Vec<Operation> {
    end_with(state, lease, outcome, Sequel::Unfinished(Unfinished { began: lease.began, why, needs_deploy: true }))
}

fn end_with(state: &State, lease: &StackLease, outcome: DeployOutcome, sequel: Sequel) -> Vec<Operation> {
    let is_removed = lease.purpose == Purpose::Remove && services(state, &lease.stack).next().is_none();
    let mut operations = match lease.purpose {
        Purpose::Deploy | Purpose::Rollback(_) => history::record(state, lease, outcome, sequel),
        Purpose::Remove if is_removed => history::forget(state, &lease.stack),
        Purpose::Remove | Purpose::Switch => Vec::new(),
    };
    if is_removed && previews::is_preview(state, &lease.stack) {
        operations.extend(previews::clear_up(state, &lease.stack));
    } else {
        operations.extend(stacks::remember(state, &lease.stack));
    }
    if is_removed {
        operations.extend(crate::guard::forget_routes(state, &lease.stack));
        operations.extend(plan::forget_rollouts(state, &lease.stack));
    }
    operations.extend(plan::remove(state, &lease.stack, lease.id));
    operations.extend(plan::drop_displaced(state, &mut lease.clone()));
    operations.extend(left_stopped::note(state, lease, outcome));
    operations.extend(records::remove::<StackLease>(state, &lease.stack));
    operations
}

/// Returns the services of a stack.
pub(crate) fn services<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = &'a Service> {
    state
        .services()
        .filter(move |service| service.spec.annotations.labels.get(STACK_LABEL).is_some_and(|own| own == stack))
}

/// Returns the name under which the history lists a caller. A caller on a node's local socket gets that node's host
/// name, as in `root on m1`.
fn author(state: &State, by: Principal) -> String {
    let Principal::Local { node: Some(node), caller } = by else { return by.to_string() };
    match state.node(node) {
        Some(node) => format!("{caller} on {}", node.description.hostname),
        None => by.to_string(),
    }
}

/// Returns the refusal for a command that asks for a lease which another command holds.
fn held_by(StackLease { stack, author, purpose, began, has_plan, .. }: &StackLease) -> Status {
    // Round the time down to a whole second.
    let since = Timestamp(began.0 / 1000 * 1000);
    let hint = match (has_plan, purpose) {
        (true, Purpose::Deploy) => {
            format!("`skep rollback {stack}` aborts that deploy, and `skep stop SERVICE` ends its wait for a service")
        }
        (true, _) => "the leader finishes that; `skep stop SERVICE` ends its wait for a service".to_owned(),
        (false, _) => format!("end that command; if it was killed, the stack is free within {} s", LEASE_MS / 1000),
    };
    Status::new(Code::Aborted, format!("{author} has been {} {stack} since {since}", purpose.activity()))
        .with_hint(hint)
}

/// Returns the refusal for a command that would drive its deploy itself.
fn older_command() -> Status {
    let version = env!("CARGO_PKG_VERSION");
    Status::new(Code::FailedPrecondition, "this command is too old to deploy to this swarm, whose leader runs deploys")
        .with_hint(format!("install skep {version} on this machine, and run the command again; nothing was changed"))
}

/// Returns the refusal for a deploy that must give way to the rollback of `user`.
pub fn ended(user: &str) -> Status {
    Status::new(Code::Aborted, format!("{user} has ended this deploy with a rollback"))
        .with_hint("`skep stack history` shows what runs now")
}

/// Returns the refusal for a command whose lease has ended.
fn expired() -> Status {
    let why = format!("the leader has not heard from this command for {} s, and has ended it", LEASE_MS / 1000);
    Status::new(Code::Aborted, why).with_hint("run the command again; it does only what is left")
}

const MAX_NAME_BYTES: usize = 255;
const MAX_STACKS: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Swarm;
    use skep_base::types::{Lineage, NodeId};

    #[test]
    fn a_swarm_that_is_full_of_stacks_still_deploys_those_that_it_has() {
        let mut swarm = Swarm::with(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 1);
        for stack in ["shop", "blog"] {
            let history = StackHistory { stack: stack.to_owned(), ..StackHistory::default() };
            swarm.write(records::put_admitted(&swarm.state, &history));
        }
        let check = |stack, limit| check_room_for_stack(&swarm.state, stack, limit).map_err(|status| status.message);
        assert_eq!(check("wiki", 3), Ok(()));
        assert_eq!(check("wiki", 2), Err("a swarm has at most 2 stacks".to_owned()));
        assert_eq!(check("shop", 1), Ok(()));
    }
}
