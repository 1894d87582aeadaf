//! Decides which tasks their node may restart in place while it has no leader, and on which terms.

use xxhash_rust::xxh3::xxh3_64;

use crate::orchestrator::isolation;
use crate::orchestrator::record::Record;
use crate::traffic::is_awaited;
use crate::{settings, volumes};
use skep_base::codec::envelope;
use skep_base::types::labels::DISCONNECT_WAIT;
use skep_base::types::object::{RestartCondition, ServiceSpec, Task};
use skep_base::types::workload::restart::Terms;
use skep_consensus::store::State;

/// Returns the terms of a task's grant, or `None` if it gets none.
///
/// A job gets none, because only the leader knows whether its slot has completed. Neither does a task without a service.
pub fn terms(state: &State, task: &Task) -> Option<Terms> {
    let is_wanted = task.is_wanted() || is_awaited(task);
    if !is_wanted || task.status.state.is_terminal() || task.job_iteration.is_some() {
        return None;
    }
    let service = state.service(task.service_id?)?;
    let policy = settings::restart_policy(&service.spec);
    if policy.condition == RestartCondition::None {
        return None;
    }
    if volumes::claims(state, task).iter().any(|claim| claim.hold.is_some() || Some(claim.node) != task.node_id) {
        return None;
    }
    // A restore is still loading its dump.
    if isolation::is_isolated(task) {
        return None;
    }
    let earlier = Record::of(task).restarts;
    let used_attempts = if policy.window_ms > 0 { earlier.times_ms.len() as u64 } else { earlier.count };
    Some(Terms { policy, used_attempts, restarts: task.details().restarts })
}

/// Returns a number that changes whenever the grant must be sent again.
///
/// It covers what the claims say of the task's data. With the labels of its first start, a restart would not notice that a
/// volume has vanished or that a disk is no longer mounted.
pub fn fingerprint(state: &State, task: &Task, terms: &Terms) -> u64 {
    let mut data = Vec::new();
    for claim in volumes::claims(state, task) {
        data.push((claim.name, claim.exists, claim.mount_point));
    }
    xxh3_64(&envelope::encode_v2(&(terms, data, disconnect_wait(state, task))))
}

/// Returns whether the grants of a service's tasks change with its spec.
pub fn differ(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    settings::restart_policy(old) != settings::restart_policy(new)
        || old.annotations.labels.get(DISCONNECT_WAIT.key) != new.annotations.labels.get(DISCONNECT_WAIT.key)
}

/// Gives a task its service's present `skep.disconnect.wait`, by which a node decides whether the task resumes after a boot.
/// A change of that label replaces no task.
pub fn labelled(state: &State, mut task: Task) -> Task {
    let key = DISCONNECT_WAIT.key.to_owned();
    match disconnect_wait(state, &task).cloned() {
        Some(wait) => task.service_annotations.labels.insert(key, wait),
        None => task.service_annotations.labels.remove(&key),
    };
    task
}

fn disconnect_wait<'a>(state: &'a State, task: &Task) -> Option<&'a String> {
    state.service(task.service_id?)?.spec.annotations.labels.get(DISCONNECT_WAIT.key)
}
