//! Keeps a lease's handover up to date, and passes the lease to the leader when its command has gone.

use super::{end, end_unfinished, end_until_deploy};
use crate::records;
use skep_base::types::access::Principal;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::handover::Handover;
use skep_base::types::workload::revision::{DeployOutcome, DisplacedWork, StackLease};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Kind, Operation};
use skep_consensus::store::State;

/// Returns the operations for a lease whose command was interrupted or has vanished.
pub(super) fn abandon(state: &State, mut lease: StackLease) -> Vec<Operation> {
    if let Some(user) = &lease.ended_by {
        return end_unfinished(
            state,
            &lease,
            DeployOutcome::Interrupted,
            format!("{user} has ended it for a rollback"),
        );
    }
    if let Some(DisplacedWork { purpose, author, handover }) = lease.displaced.take() {
        lease = StackLease { purpose, author, handover, commit: None, inputs: None, ..lease };
        lease.held_jobs.clear();
    }
    let has_work = lease.handover.as_ref().is_some_and(|handover| {
        let is_undoing = lease.purpose.restores().is_some();
        !handover.is_superseded && (is_undoing || !handover.work.written.is_empty())
    });
    if !has_work {
        return end(state, &lease, DeployOutcome::Interrupted);
    }
    lease.is_abandoned = true;
    records::put_admitted(state, &lease)
}

/// Returns the operations for a command that has failed. A deploy that was meant to be undone may be half done.
pub(crate) fn end_failed(state: &State, lease: &StackLease) -> Vec<Operation> {
    if lease.is_taking_back() {
        let why = "it has failed, and its rollback was taken back, because a site did not work with it".to_owned();
        return end_until_deploy(state, lease, DeployOutcome::Failed, why);
    }
    if let Some(handover) = &lease.handover
        && handover.work.undo_to.is_some()
        && let Some(service) = handover.work.unwritten.first()
    {
        return end_unfinished(
            state,
            lease,
            DeployOutcome::Failed,
            format!("it has failed before it reached {service}"),
        );
    }
    end(state, lease, DeployOutcome::Failed)
}

/// Returns the operations that note a client's write of a service in the lease of its stack. They belong into the same
/// change as the write, so that the leader knows exactly what a dead command has done.
pub fn note_write(state: &State, write: &WorkloadWrite, by: Principal) -> Vec<Operation> {
    let Some(spec) = written_service(state, write) else { return Vec::new() };
    let stack = spec.annotations.labels.get(STACK_LABEL);
    let Some(mut lease) = stack.and_then(|stack| records::get::<StackLease>(state, stack)) else { return Vec::new() };
    let name = &spec.annotations.name;
    if lease.is_abandoned {
        return end_unfinished(state, &lease, DeployOutcome::Interrupted, format!("somebody has changed {name} since"));
    }
    let displaced = lease.displaced.take();
    match &mut lease.handover {
        Some(handover) if is_same_caller(handover.author, by) && handover.work.unwritten.contains(name) => {
            mark_written(state, &mut handover.work, name);
        }
        Some(handover) => handover.is_superseded = true,
        None if displaced.is_none() => return Vec::new(),
        None => {}
    }
    records::put_admitted(state, &lease)
}

/// Notes that the change which is made from `state` writes `service`.
pub fn mark_written(state: &State, work: &mut Handover, service: &str) {
    work.unwritten.remove(service);
    work.written.insert(service.to_owned(), state.revision());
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
