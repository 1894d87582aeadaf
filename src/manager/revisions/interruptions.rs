//! Notes what interferes with a lease: its command is interrupted or vanishes, or somebody else writes a service.

use super::{end, end_unfinished, plan};
use crate::records;
use skep_base::types::access::Principal;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::revision::{
    DeployOutcome, DisplacedWork, LeaseAction, Purpose, StackLease, comparable,
};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, Operation, Status};
use skep_consensus::store::State;

/// Returns the operations for a request of the command whose plan the leader runs.
pub(super) fn of_plan(state: &State, mut lease: StackLease, action: LeaseAction) -> Result<Vec<Operation>, Status> {
    match action {
        LeaseAction::Renew => lease.has_read_output = true,
        // A restart always finishes, because it would otherwise leave the stack stopped.
        LeaseAction::Finish(_) if lease.purpose == Purpose::Switch => lease.is_hurried = true,
        LeaseAction::Finish(_) => lease.is_abandoned = true,
        _ => return Err(Status::new(Code::FailedPrecondition, "the leader runs the plan of this lease")),
    }
    Ok(records::put_admitted(state, &lease))
}

/// Returns the operations for a lease without a plan, whose command was interrupted or has vanished.
pub(super) fn abandon(state: &State, lease: StackLease) -> Vec<Operation> {
    let unfinished = |why: String| end_unfinished(state, &lease, DeployOutcome::Interrupted, why);
    if let Some(user) = &lease.ended_by {
        return unfinished(format!("{user} has ended it for a rollback"));
    }
    if lease.handover.is_some() {
        return unfinished(plan::COMMAND_HAS_GONE.to_owned());
    }
    let Some(DisplacedWork { purpose, author, handover, planned_lease: Some(id), overridden, held_jobs }) =
        lease.displaced.clone()
    else {
        return end(state, &lease, DeployOutcome::Interrupted);
    };

    // This command has changed nothing, so the leader goes on with the halted plan that it has displaced.
    let halted = StackLease {
        has_plan: true,
        is_abandoned: true,
        handover,
        overridden,
        held_jobs,
        ..StackLease::new(&lease.stack, id, purpose, author, lease.began)
    };
    let mut operations = plan::remove(state, &lease.stack, lease.id);
    operations.extend(records::put_admitted(state, &halted));
    operations
}

/// Returns the operations that note a client's write of a service in the lease of its stack. They belong into the same
/// change as the write, so that a step of the plan which was prepared meanwhile is not committed.
pub fn note_write(state: &State, write: &WorkloadWrite) -> Vec<Operation> {
    let Some(spec) = written_service(state, write) else { return Vec::new() };
    let stack = spec.annotations.labels.get(STACK_LABEL);
    let Some(stored) = stack.and_then(|stack| records::get::<StackLease>(state, stack)) else { return Vec::new() };
    let name = &spec.annotations.name;
    if stored.is_abandoned {
        return end_unfinished(
            state,
            &stored,
            DeployOutcome::Interrupted,
            format!("somebody has changed {name} since"),
        );
    }

    let mut lease = stored.clone();
    let mut operations = plan::drop_displaced(state, &mut lease);
    let is_overridden = match lease.purpose {
        // The deploy's own message names `skep stop` as the way to end the job that it waits for.
        Purpose::Deploy | Purpose::Rollback(_) => !(lease.held_jobs.contains(name) && is_stop(spec, write)),
        // A restart keeps whatever else was changed, and must not leave that service stopped.
        Purpose::Switch => lease.has_plan && is_stop(spec, write),
        Purpose::Remove => false,
    };
    if is_overridden {
        lease.overridden.insert(name.clone());
    }
    if lease != stored {
        operations.extend(records::put_admitted(state, &lease));
    }
    operations
}

/// Returns whether `write` does nothing but stop the service that has the spec `old`.
fn is_stop(old: &ServiceSpec, write: &WorkloadWrite) -> bool {
    let WorkloadWrite::UpdateService { spec, .. } = write else { return false };
    STOPPED.of(&spec.annotations.labels) && comparable(spec) == comparable(old)
}

/// Returns whether `lease` is that of a failed deploy of `by`, which is being undone. Only a deploy has a handover.
pub fn is_undo_by(lease: &StackLease, by: Principal) -> bool {
    let is_of_author = lease.handover.as_ref().is_some_and(|handover| is_same_caller(handover.author, by));
    is_of_author && lease.purpose.restores().is_some()
}

/// Returns the spec of the service that `write` creates, changes or removes.
fn written_service<'a>(state: &'a State, write: &'a WorkloadWrite) -> Option<&'a ServiceSpec> {
    let reference = match write {
        WorkloadWrite::CreateService(spec) => return Some(spec),
        WorkloadWrite::UpdateService { service, .. }
        | WorkloadWrite::UpdateConfirmed { service, .. }
        | WorkloadWrite::RollbackConfirmed { service, .. }
        | WorkloadWrite::ScaleService { service, .. }
        | WorkloadWrite::RollbackService { service }
        | WorkloadWrite::RollbackVersion { service, .. }
        | WorkloadWrite::RemoveService { service, .. } => service,
        _ => return None,
    };
    let id = state.resolve(Kind::Service, reference).ok()?.object.id();
    Some(&state.service(id)?.spec)
}

/// A command may come through another manager after an election, so the node of a local caller is not compared.
fn is_same_caller(one: Principal, other: Principal) -> bool {
    match (one, other) {
        (Principal::Local { caller: one, .. }, Principal::Local { caller: other, .. }) => one == other,
        _ => one == other,
    }
}
