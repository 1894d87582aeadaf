//! Starts an *early successor* for a stateless task whose node is silent, without waiting until the node is down.
//!
//! A silent node may only have lost its network, so its task may still run. The service must therefore tolerate two tasks in a
//! slot, which it says with the order start-first. The old task stays wanted until its successor serves, as in an update. If the
//! node returns first, the old task goes on serving and no request fails:
//!
//! | when the node returns, the successor | then |
//! |---|---|
//! | has no node, or has failed | the old task stays |
//! | is starting | it takes over when it serves, or is given up at the update deadline |
//! | has taken over | the node stops the old task |
//!
//! Once the node is down, the old task is retired as any other, and the successor is the slot's only task.
//!
//! Not here: which nodes are silent (`dispatcher::silence`). Only that module reads the swarm's setting.

use super::plan::Plan;
use super::record::{Origin, Record};
use super::view::{Entry, Slot, View};
use super::{probes, restart, slot};
use crate::{settings, volumes};
use skep_base::types::labels::DISCONNECT_WAIT;
use skep_base::types::object::{PublishMode, ServiceMode, ServiceSpec, Task, UpdateOrder};

/// Returns whether the tasks of a service with this spec get early successors.
pub fn qualifies(spec: &ServiceSpec) -> bool {
    matches!(spec.mode, ServiceMode::Replicated { .. })
        && settings::update_config(spec.update).order == UpdateOrder::StartFirst
        && !spec.annotations.labels.contains_key(DISCONNECT_WAIT.key)
        && settings::ports(spec).iter().all(|port| port.publish_mode != PublishMode::Host)
        && volumes::keeps_no_data(&spec.task)
}

/// Returns whether the task is on a silent node, and its slot does not wait for that node.
pub(super) fn is_due(view: &View<'_>, task: &Task) -> bool {
    // The task may be from an earlier spec, which had data.
    view.is_silent(task)
        && qualifies(&view.service.spec)
        && volumes::keeps_no_data(&task.spec)
        && volumes::claims(view.state, task).is_empty()
}

/// Creates a successor beside `old`, which is the slot's only wanted task. Returns whether the restart policy allowed one.
pub(super) fn start(plan: &mut Plan<'_, '_>, slot: &Slot<'_>, old: &Entry<'_>) -> bool {
    let view = plan.view;
    let newest = slot.newest().unwrap_or(old);
    // A successor that has failed has used up an attempt, and the next one waits for the restart delay.
    let last = if newest.record.origin == Origin::EarlySuccessor { newest } else { old };
    let Ok(record) = restart::successor(view, last) else { return false };
    let record = Record {
        origin: Origin::EarlySuccessor,
        // The slot's failure in an update must not be forgotten.
        failed_update: newest.record.failed_update,
        reached_by: view.probes().reaching(old.task),
        ..record
    };
    plan.create(slot, slot::model(view, old.task), record, false);
    true
}

/// Returns whether [`hand_over`] decides between the two wanted tasks of a slot.
pub(super) fn decides(view: &View<'_>, older: &Entry<'_>, newer: &Entry<'_>) -> bool {
    // An update may have put both tasks on the node that is now silent.
    newer.record.origin == Origin::EarlySuccessor || is_due(view, older.task) && view.is_silent(newer.task)
}

/// Retires one of the two tasks when it is time. Returns whether it did.
pub(super) fn hand_over(plan: &mut Plan<'_, '_>, older: &Entry<'_>, newer: &Entry<'_>) -> bool {
    let view = plan.view;
    let is_node_back = !view.is_silent(older.task);
    let loser = if view.is_silent(newer.task) {
        newer
    } else if view.has_settled(newer.task) && probes::awaited(view, newer).is_none() {
        older
    } else if is_node_back && (!newer.task.was_assigned() || view.is_overdue(newer.task, view.began_ms(newer))) {
        newer
    } else {
        return false;
    };
    plan.retire(loser.task);
    true
}
