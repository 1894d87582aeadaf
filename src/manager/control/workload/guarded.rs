//! Passes the writes of services through the guard, and decides what their author has agreed to.

use super::super::scope::Scope;
use crate::guard::{self, Consent};
use crate::{records, revisions};
use skep_base::types::access::Principal;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::harm::{self, GUARD_LEVEL, Harm, ServiceWrite};
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Operation, Status};
use skep_consensus::store::State;

/// Refuses a write with a harm that `consent` does not cover. Otherwise returns the operations that go with the write.
pub(super) fn admit(state: &State, write: ServiceWrite, consent: Consent) -> Result<Vec<Operation>, Status> {
    if state.feature_level() < GUARD_LEVEL {
        return Ok(Vec::new());
    }
    // The rollback of a stack and the undo of a deploy send ordinary updates.
    let write = match (write, consent) {
        (ServiceWrite::Put(spec), Consent::Rollback | Consent::Undo) => ServiceWrite::Restore(spec),
        (write, _) => write,
    };
    let writes = std::slice::from_ref(&write);
    check(state, writes, consent)?;
    let mut operations = guard::remember_sharing(state, writes, &|_| true);
    operations.extend(guard::remember_routes(state, &write));
    Ok(operations)
}

/// Refuses a one-off task that would be a second writer.
pub(super) fn check_run(state: &State, run: ServiceWrite) -> Result<(), Status> {
    if state.feature_level() < GUARD_LEVEL {
        return Ok(());
    }
    check(state, &[run], Consent::None)
}

/// Answers a client that asks what some writes would put at risk.
pub(crate) fn harms(state: &State, writes: &[ServiceWrite]) -> Result<Vec<Harm>, Status> {
    if state.feature_level() < GUARD_LEVEL {
        return Err(harm::lacks_guard());
    }
    Ok(guard::harms(state, writes))
}

/// Serves a command that writes the services of its plan itself, as `rollback --with-data` does.
pub(super) fn accept_plan(
    state: &State,
    stack: &str,
    lease_id: u64,
    writes: &[ServiceWrite],
    by: Principal,
) -> Result<Vec<Operation>, Status> {
    if state.feature_level() < GUARD_LEVEL {
        return Err(harm::lacks_guard());
    }
    let mut lease = revisions::held_lease(state, stack, lease_id)?;
    let mut operations = confirm_plan(state, &mut lease, writes, by)?;
    operations.extend(records::put(state, &lease)?);
    Ok(operations)
}

/// Judges all writes of a deploy or a rollback together, and notes in `lease` that they are confirmed.
///
/// The operations record what the plan's services share from their creation. Judged one by one, the second of them would
/// be a newcomer.
pub(crate) fn confirm_plan(
    state: &State,
    lease: &mut StackLease,
    writes: &[ServiceWrite],
    by: Principal,
) -> Result<Vec<Operation>, Status> {
    let scope = Scope::of(state, by)?;
    if let Some(scope) = &scope {
        scope.check_plan(state, writes)?;
    }
    check(state, writes, consent_of(lease))?;
    lease.confirmed_writes = writes.iter().filter_map(ServiceWrite::spec).map(guard::fingerprint).collect();
    Ok(match scope {
        Some(scope) => guard::remember_sharing(state, writes, &scope.own_data(state, &lease.stack)),
        None => guard::remember_sharing(state, writes, &|_| true),
    })
}

/// Returns what a deploy, a rollback or an undo has accepted for this spec. `spec` is as the client has sent it.
pub(super) fn consent_by_lease(state: &State, spec: &ServiceSpec, by: Principal) -> Consent {
    let stack = spec.annotations.labels.get(STACK_LABEL);
    let Some(lease) = stack.and_then(|stack| records::get::<StackLease>(state, stack)) else { return Consent::None };
    if revisions::is_undo_by(&lease, by) {
        Consent::Undo
    } else if lease.confirmed_writes.contains(&guard::fingerprint(spec)) {
        consent_of(&lease)
    } else {
        Consent::None
    }
}

fn consent_of(lease: &StackLease) -> Consent {
    if lease.purpose.restores().is_some() { Consent::Rollback } else { Consent::Change }
}

fn check(state: &State, writes: &[ServiceWrite], consent: Consent) -> Result<(), Status> {
    let harms = guard::harms(state, writes);
    harm::refusal(harms.iter().filter(|harm| !consent.covers(harm))).map_or(Ok(()), Err)
}
