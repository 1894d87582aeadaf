//! Decides which tasks get traffic, for routes, ingress ports and overlays alike.
//!
//! A *ready* task is wanted and healthy, on a node that is up. A *stand-in* is a task that the swarm has given up only because its
//! node has no daemon. It still runs, so it keeps its traffic while the service has nothing better.
//!
//! Not here: which nodes have only lost their daemon (`dispatcher::presence`), and when a successor has taken over from a
//! stand-in (`orchestrator::returns`).

use std::collections::BTreeSet;

use crate::controller::Changed;
use crate::volumes::Ties;
use skep_base::types::object::{Availability, Node, Task, TaskState};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{ObjectId, Selector};
use skep_consensus::store::{State, Store};

/// The label of an awaited task.
pub const AWAITED_LABEL: &str = "skep.awaited";

/// Returns the tasks of a service that get traffic, each with its node.
pub fn receivers(state: &State, service: ObjectId) -> Vec<(&Task, &Node)> {
    let mut receivers = Vec::new();
    let mut stand_in_slots = BTreeSet::new();
    for task in state.tasks(Selector::Service(service)) {
        let Some(node) = task.node_id.and_then(|id| state.node(id)) else { continue };
        if is_ready(task, node) {
            receivers.push((task, node));
        } else if is_stand_in(state, task, node) {
            receivers.push((task, node));
            stand_in_slots.insert(task.slot_name());
        }
    }
    // A ready task in the slot of a stand-in is a successor that has not taken over yet.
    if !stand_in_slots.is_empty() && receivers.iter().any(|(task, _)| !stand_in_slots.contains(&task.slot_name())) {
        receivers.retain(|(task, node)| is_ready(task, node));
    }
    receivers
}

pub fn is_ready(task: &Task, node: &Node) -> bool {
    task.is_wanted() && task.is_serving() && node.takes_traffic()
}

pub fn is_stand_in(state: &State, task: &Task, node: &Node) -> bool {
    if !task.is_serving() || node.spec.availability == Availability::Drain {
        return false;
    }
    let is_kept = match node.unattended() {
        Some(report) => (task.is_wanted() || is_awaited(task)) && !report.failed_tasks.contains(&task.id),
        // The daemon has returned, and the orchestrator is about to decide whether it takes the task back.
        None => is_awaited(task) && node.takes_traffic(),
    };
    if !is_kept {
        return false;
    }
    // After a release, or once a restore has begun, a write to this task would be lost.
    let ties = Ties::of(state, task);
    ties.unclaimed.is_empty() && ties.claims.iter().all(|claim| claim.node == node.id && claim.hold.is_none())
}

/// Whether the task was retired only because its node was lost, and may still be taken back.
pub fn is_awaited(task: &Task) -> bool {
    task.desired_state == TaskState::Shutdown
        && !task.status.state.is_terminal()
        && task.annotations.labels.contains_key(AWAITED_LABEL)
}

/// Returns the desired state that an awaited task keeps. One that has not started may still have a restart delay to wait for.
pub fn desired_state_on_return(task: &Task) -> TaskState {
    if task.status.state < TaskState::Starting { TaskState::Ready } else { TaskState::Running }
}

/// Whether a change of a node or of a claim may alter which tasks are stand-ins.
pub fn changes_stand_ins(store: &Store, change: Changed<'_>) -> bool {
    match change {
        Changed::Node { old, new } => old.into_iter().chain(new).any(Node::is_unattended),
        Changed::Record { old, new } => {
            let records = old.into_iter().chain(new).filter(|record| record.is::<Claim>());
            let mut claims = records.filter_map(|record| record.decode::<Claim>());
            claims.any(|claim| store.view(|state| state.node(claim.node).is_some_and(Node::is_unattended)))
        }
        _ => false,
    }
}
