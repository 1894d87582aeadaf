//! Decides which tasks their node may start or restart while it has no leader, and on which terms.

use xxhash_rust::xxh3::xxh3_64;

use crate::constraint::host;
use crate::orchestrator::record::Record;
use crate::orchestrator::{boot_order, isolation};
use crate::traffic::is_awaited;
use crate::{settings, volumes};
use skep_base::codec::envelope;
use skep_base::sys::flaws::{self, Flaw};
use skep_base::types::labels::{DEPENDS_ON, DISCONNECT_WAIT};
use skep_base::types::object::{PublishMode, RestartCondition, Service, ServiceSpec, Task, TaskState};
use skep_base::types::workload::restart::{Directions, FirstStart, Terms, is_on_restart_node};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_consensus::store::State;

/// Returns the terms of a task's grant, or `None` if it gets none.
///
/// A job gets none, because only the leader knows whether its slot has completed. Neither does a task without a service,
/// nor an exclusive one, which must not run without a leader.
pub fn terms(state: &State, task: &Task) -> Option<Terms> {
    let is_wanted = task.is_wanted() || is_awaited(task);
    if !is_wanted || task.status.state.is_terminal() || task.job_iteration.is_some() || task.is_exclusive() {
        return None;
    }
    let service = state.service(task.service_id?)?;
    let policy = settings::restart_policy(&service.spec);
    if policy.condition == RestartCondition::None {
        return None;
    }
    let claims = volumes::claims(state, task);
    let lacks_data = claims.iter().any(|claim| claim.hold.is_some() || Some(claim.node) != task.node_id);
    if lacks_data && !(flaws::has(Flaw::WaitingGrantIgnoresHold) && task.status.state < TaskState::Starting) {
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
    xxh3_64(&envelope::encode_v2(&(terms, data, disconnect_wait(state, task), directions(state, task))))
}

/// Returns whether the grants of a service's tasks change with its spec.
pub fn differ(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    settings::restart_policy(old) != settings::restart_policy(new)
        || old.annotations.labels.get(DISCONNECT_WAIT.key) != new.annotations.labels.get(DISCONNECT_WAIT.key)
}

/// Returns the services whose dependencies may differ after this change of a service.
pub fn reordered<'a>(state: &'a State, old: Option<&Service>, new: Option<&Service>) -> Vec<&'a Service> {
    let label = |service: &Service, key: &str| service.spec.annotations.labels.get(key).cloned();
    let Some(changed) = new.or(old) else { return Vec::new() };
    if old.map(|it| label(it, DEPENDS_ON.key)) == new.map(|it| label(it, DEPENDS_ON.key)) {
        return Vec::new();
    }
    let is_dependent = |other: &Service| {
        other.spec.annotations.labels.contains_key(DEPENDS_ON.key)
            && label(other, STACK_LABEL) == label(changed, STACK_LABEL)
    };
    state.services().filter(|other| other.id == changed.id && old.is_some() || is_dependent(other)).collect()
}

/// Gives a task its [`Directions`], and its service's present `skep.disconnect.wait`, by which a node decides whether the task
/// resumes after a boot. A change of either replaces no task.
pub fn labelled(state: &State, mut task: Task) -> Task {
    directions(state, &task).add_to(&mut task);
    let key = DISCONNECT_WAIT.key.to_owned();
    match disconnect_wait(state, &task).cloned() {
        Some(wait) => task.service_annotations.labels.insert(key, wait),
        None => task.service_annotations.labels.remove(&key),
    };
    task
}

fn directions(state: &State, task: &Task) -> Directions {
    let Some(service) = task.service_id.and_then(|id| state.service(id)) else { return Directions::default() };
    if task.job_iteration.is_some() {
        return Directions::default();
    }
    let mut directions = Directions { dependencies: boot_order::all_needed(state, service), ..Directions::default() };
    if is_on_restart_node(task) {
        let Record { delay_ms, boot_wait, .. } = Record::of(task);
        directions.first_start = Some(FirstStart { delay_ms, follows_boot: boot_wait.is_some() });
    }
    let has_ports = task.endpoint.as_ref().is_some_and(|endpoint| !endpoint.spec.ports.is_empty());
    if has_ports && let Some(node) = task.node_id.and_then(|id| state.node(id)) {
        directions.host = host(node).to_owned();
        let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        directions.ingress_ports = ports.filter(|port| port.publish_mode == PublishMode::Ingress).cloned().collect();
    }
    directions
}

fn disconnect_wait<'a>(state: &'a State, task: &Task) -> Option<&'a String> {
    state.service(task.service_id?)?.spec.annotations.labels.get(DISCONNECT_WAIT.key)
}
