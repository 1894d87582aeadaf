//! Tells a planned gap of a service from a failure. Entry nodes hold the requests of its routes only in a planned one.

use super::record::{Cause, Succession};
use super::renewal;
use super::view::{Entry, Slot, View};
use crate::{records, volumes};
use skep_base::types::Selector;
use skep_base::types::object::{Service, ServiceMode, TaskState};
use skep_base::types::workload::https::route::Outlook;
use skep_base::types::workload::revision::{Purpose, StackLease};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_consensus::store::State;

/// Depends on the service, its tasks, the holds of its claims, and the lease of its stack.
pub fn of(state: &State, service: &Service) -> Outlook {
    // No answer depends on the time.
    let view = View::new(0, state, service);
    let stack = service.spec.annotations.labels.get(STACK_LABEL);
    let lease = stack.and_then(|stack| records::get::<StackLease>(state, stack));
    if service.spec.mode == (ServiceMode::Replicated { replicas: 0 }) {
        return Outlook::Unchanged;
    }
    if view.settings.is_stopped {
        return if lease.is_some_and(|lease| lease.is_restart) { Outlook::Replacing } else { Outlook::Unchanged };
    }
    if view.is_updating() {
        return Outlook::Replacing;
    }
    if state.tasks(Selector::Service(service.id)).any(|task| task.is_wanted() && task.is_serving()) {
        return Outlook::Unchanged;
    }
    let slots = view.slots();
    // `skep up` rolls back an update that has paused.
    let is_deploying = lease.is_some_and(|lease| matches!(lease.purpose, Purpose::Deploy | Purpose::Rollback(_)));
    if slots.values().any(|slot| is_vacated(&view, slot)) {
        Outlook::Replacing
    } else if view.is_paused() && is_deploying || slots.values().filter_map(Slot::newest).any(is_first_attempt) {
        Outlook::Starting
    } else {
        Outlook::Unchanged
    }
}

/// Whether the hold of a volume, a drain, a rebalance or a renewal has taken the slot's task away.
fn is_vacated(view: &View<'_>, slot: &Slot<'_>) -> bool {
    let Some(newest) = slot.newest() else { return false };
    if renewal::is_renewing(newest) && newest.task.status.state < TaskState::Running && is_first_attempt(newest) {
        return true;
    }
    let claims = volumes::claims(view.state, newest.task);
    if !claims.is_empty() {
        // After a drain, such a task waits until its node is active again.
        return claims.iter().any(|claim| claim.hold.is_some());
    }
    let is_move = matches!(newest.record.replacement, Some((Cause::Move, _)));
    is_move && newest.task.status.state < TaskState::Running && is_first_attempt(newest)
}

/// Whether the newest task of a slot, or its successor after a stop, is on its way without having crashed.
fn is_first_attempt(newest: &Entry<'_>) -> bool {
    let is_live = newest.task.is_wanted() && !newest.task.status.state.is_terminal();
    newest.record.succession == Succession::Stopped || is_live && newest.record.restarts.count == 0
}
