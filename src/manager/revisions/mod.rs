//! Keeps the lease and the revisions of each stack. The client's side is `skep-deploy`.
//!
//! A command takes the stack's lease, changes services with ordinary writes, and gives the lease back. When the lease
//! begins and when it ends, the leader compares the stack's services with its newest revision. If they differ, it adds
//! a revision (`history`). A difference at the beginning was made by other means, such as `skep service update`. A
//! lease that nobody renews expires, and its deploy is recorded as interrupted (`leases`). If the command has left a
//! handover, the lease passes to the leader instead (`handover`, and `manager::finisher`).
//!
//! A rollback can end the lease of a deploy. Its request marks the lease, which the deploy then gives back, or which expires.
//! That request succeeds without taking the lease, so the rollback asks again.
//!
//! Commands and the leader share the plan of a rollback (`rollback`, `risks`), and the rule for `migrations`.
//!
//! Invariants: the specs and the author of a revision come from the leader's store, and never from a client. So nobody
//! can plant a spec that another user's rollback would deploy. No record here holds a registry login.
//!
//! The lease only orders the commands that take it, and the leader refuses no other write because of it.

mod handover;
mod history;
mod leases;
pub(crate) mod left_stopped;
pub mod migrations;
mod risks;
pub mod rollback;
mod room;
mod rules;

pub(crate) use handover::end_failed;
pub use handover::{is_undo_by, mark_written, note_write};
pub use leases::StackLeaseReaper;
pub use room::RevisionReaper;

use std::collections::BTreeSet;

use self::history::Sequel;
use crate::backup::deploys;
use crate::volumes::stacks;
use crate::{previews, records};
use skep_base::types::access::Principal;
use skep_base::types::object::Service;
use skep_base::types::workload::handover::{StoredHandover, Unfinished};
use skep_base::types::workload::revision::{
    DeniedDeploy, DeployOutcome, DeployStep, DisplacedWork, GitCommit, LEASE_MS, LeaseAction, Purpose, StackHistory,
    StackLease,
};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Operation, Status, Timestamp};
use skep_consensus::store::State;

/// Returns the operations that carry out one request about a stack's lease. `step` is a [`DeployStep`] as JSON.
pub fn write(state: &State, stack: &str, step: &str, by: Principal, now_ms: u64) -> Result<Vec<Operation>, Status> {
    let DeployStep { lease: id, action, commit, inputs, handover, held_jobs, ends_deploy, rejects_revision } =
        parse_step(step)?;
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
            let lease = StackLease {
                stack: stack.to_owned(),
                id,
                renewals: 0,
                purpose,
                is_restart: false,
                author: author(state, by),
                began: Timestamp(now_ms),
                commit: commit.filter(GitCommit::is_valid),
                inputs,
                visit_round: 0,
                held_jobs: BTreeSet::new(),
                handover: None,
                is_abandoned: false,
                ended_by: None,
                backup: None,
                dump_hold: None,
                confirmed_writes: BTreeSet::new(),
                displaced: abandoned.clone().map(|StackLease { purpose, author, handover, .. }| DisplacedWork {
                    purpose,
                    author,
                    handover,
                }),
            };
            return begin(state, &lease, abandoned);
        }
        // This command has lost its lease.
        _ => return Err(expired()),
    };

    if let Some(user) = &lease.ended_by {
        return match action {
            LeaseAction::Finish(_) | LeaseAction::FinishRefused => Ok(handover::abandon(state, lease)),
            _ => Err(ended(user)),
        };
    }
    if let Some(work) = handover {
        lease.handover = Some(StoredHandover { work, author: by, is_superseded: false });
    }
    match action {
        // A `Begin` for a lease that the command already holds is a retry, and renews the lease.
        LeaseAction::Begin(_) | LeaseAction::Renew => {}
        LeaseAction::Restart => lease.is_restart = true,
        LeaseAction::Visit => lease.visit_round = state.revision().0,
        LeaseAction::BackUp => return back_up(state, lease, now_ms),
        LeaseAction::HoldDumps => deploys::hold_dumps(state, &mut lease),
        LeaseAction::RollBack(to) => return begin_rollback(state, &lease, to, now_ms),
        LeaseAction::FinishRefused if lease.displaced.is_some() => return Ok(handover::abandon(state, lease)),
        LeaseAction::Finish(DeployOutcome::Interrupted) => return Ok(handover::abandon(state, lease)),
        LeaseAction::Finish(DeployOutcome::Failed) => return Ok(end_failed(state, &lease)),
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
    lease.ok_or_else(expired)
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

/// Returns the operations that turn `old_lease` into the lease of a rollback to revision `to`.
pub(crate) fn begin_rollback(
    state: &State,
    old_lease: &StackLease,
    to: u64,
    now_ms: u64,
) -> Result<Vec<Operation>, Status> {
    let stack_history = records::get::<StackHistory>(state, &old_lease.stack);
    let has_revision = stack_history.is_some_and(|stored| stored.revision(to).is_some());
    if !has_revision {
        return Err(Status::new(Code::NotFound, format!("the stack has no revision {to}")));
    }
    let mut lease = StackLease {
        renewals: old_lease.renewals + 1,
        purpose: Purpose::Rollback(Some(to)),
        began: Timestamp(now_ms),
        commit: None,
        inputs: None,
        displaced: None,
        ..old_lease.clone()
    };
    if let Some(handover) = &mut lease.handover {
        handover.work.written.clear();
        handover.work.unwritten.clear();
        handover.work.time_limit_ms = UNDO_LIMIT_MS;
    }
    let mut operations = records::put_admitted(state, &lease);
    // A deploy that turns into a rollback has failed, and gets a revision of its own first.
    if old_lease.purpose == Purpose::Deploy {
        operations.extend(history::record(state, old_lease, DeployOutcome::Failed, Sequel::Rollback));
    } else if old_lease.is_taking_back()
        && let Some(undone_to) = old_lease.purpose.restores()
    {
        operations.extend(history::note_failure(state, &old_lease.stack, undone_to));
    }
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
    }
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
fn held_by(StackLease { stack, author, purpose, began, .. }: &StackLease) -> Status {
    // Round the time down to a whole second.
    let since = Timestamp(began.0 / 1000 * 1000);
    Status::new(Code::Aborted, format!("{author} has been {} {stack} since {since}", purpose.activity()))
        .with_hint(format!("end that command; if it was killed, the stack is free within {} s", LEASE_MS / 1000))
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
/// How long the leader waits for the services of its own rollback. It is the default of a command.
const UNDO_LIMIT_MS: u64 = 15 * 60_000;
