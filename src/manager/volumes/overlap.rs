//! Decides whether the new task of a slot may start beside the old one, although both mount claimed data.

use super::{claims, is_bound, per_node, sample, slots, volume_names, writes_to};
use skep_base::types::object::{Runtime, Service, Task, UpdateOrder};
use skep_base::types::workload::volumes;
use skep_consensus::store::State;

/// Returns whether the service's data allows only one writer, so that an update must stop a task before it starts the
/// next.
pub fn has_one_writer(state: &State, service: &Service) -> bool {
    is_bound(state, service) && !starts_first(state, service, &sample(service, *slots(service).start()))
}

/// Returns whether `task` may start while `earlier`, a task of the same slot, still runs.
pub(super) fn may_join(state: &State, task: &Task, earlier: &Task) -> bool {
    let service = task.service_id.and_then(|id| state.service(id));
    earlier.service_id == task.service_id && service.is_some_and(|service| starts_first(state, service, task))
}

/// Returns whether the service asks for the order start-first, and every pinned mount of the task allows two tasks at
/// once.
fn starts_first(state: &State, service: &Service, task: &Task) -> bool {
    let spec = &service.spec;
    let is_asked = spec.update.iter().chain(&spec.rollback).any(|config| config.order == UpdateOrder::StartFirst);
    if !is_asked {
        return false;
    }
    // Keep only the mounts that two tasks must not have at once.
    let mut exclusive = task.clone();
    if let Runtime::Container(container) = &mut exclusive.spec.runtime {
        container.mounts.retain(|mount| !volumes::allows_overlap(spec, mount));
    }
    let has_pinned_volume = volume_names(&exclusive).iter().any(|name| per_node::is_pinned_by(state, service, name));
    !has_pinned_volume && !claims(state, task).iter().any(|claim| writes_to(&exclusive, &claim.name))
}
