//! Gives each slot with pinned data in a Compose project a host name that never changes.
//!
//! Programs such as RabbitMQ name their data after their host. Under Compose a container keeps its host name through a
//! restart, but in skep each restart makes a new container. So the orchestrator notes a name in a label of each task,
//! and the dispatcher puts that name into the spec that it sends. The stored spec does not change. Therefore no task is
//! replaced because of the name, and nodes of any version apply it.
//!
//! A slot that ran before its tasks had the label keeps the host name that came from its container's id. The slot's
//! claims remember that name, so that it lasts as long as the data, also through `stack rm` and a restore.

use super::{claims, writes_to};
use skep_base::types::object::{Runtime, Service, Task, TaskState};
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::volumes::Claim;
use skep_consensus::store::State;

/// The task label whose value is the host name for the task's container.
pub const LABEL: &str = "skep.hostname";

/// Returns the host name that the orchestrator has given a task.
pub fn of(task: &Task) -> Option<&str> {
    task.annotations.labels.get(LABEL).map(String::as_str)
}

/// Chooses the host name for `next`, the new task of a stop-first slot. `earlier` has the slot's previous tasks, the
/// newest first. Returns `None` if skep does not choose this task's host name.
pub fn choose(state: &State, service: &Service, next: &Task, earlier: &[&Task]) -> Option<String> {
    if !service.spec.is_of_compose() || !takes_default(next) {
        return None;
    }
    let is_named_or_running = |task: &Task| of(task).is_some() || task.status.state == TaskState::Running;
    if let Some(name) =
        earlier.iter().filter(|task| is_named_or_running(task)).find_map(|task| container_hostname(task))
    {
        return Some(name);
    }
    // Prefer the name in a claim to the name of an ended task. That task may have failed before it wrote anything.
    let slot = slot_name(next);
    if let Some(name) = claims(state, next).iter().find_map(|claim| claim.container_hostnames.get(&slot)) {
        return Some(name.clone());
    }
    let of_ended_task = earlier.iter().find_map(|task| container_hostname(task));
    Some(of_ended_task.unwrap_or_else(|| derived(next)))
}

/// Puts a task's host name into the spec that its node gets.
pub(super) fn apply(task: &mut Task) {
    if let Some(name) = task.annotations.labels.get(LABEL)
        && let Runtime::Container(container) = &mut task.spec.runtime
    {
        container.hostname.clone_from(name);
    }
}

/// Returns the claims in which a running task's host name has to be stored, with that name filled in.
pub(super) fn remember(state: &State, task: &Task) -> Vec<Claim> {
    let service = task.service_id.and_then(|id| state.service(id));
    let is_of_compose = service.is_some_and(|service| service.spec.is_of_compose());
    let Some(name) = container_hostname(task) else { return Vec::new() };
    let fills_slot = !task.is_one_off() && task.is_wanted();
    if !is_of_compose || !fills_slot || name == derived(task) {
        return Vec::new();
    }
    // In a start-first slot each task gets a new host name. Storing each of these names is not worth the writes.
    let may_replace = of(task).is_some();
    let slot = slot_name(task);
    let mut changed = Vec::new();
    for mut claim in claims(state, task) {
        let needs_update = match claim.container_hostnames.get(&slot) {
            Some(stored) => may_replace && *stored != name,
            None => claim.container_hostnames.len() < MAX_NAMES_IN_CLAIM,
        };
        if needs_update && writes_to(task, &claim.name) {
            claim.container_hostnames.insert(slot.clone(), name.clone());
            changed.push(claim);
        }
    }
    changed
}

/// Returns whether the task is a container that gets its host name neither from its spec nor from its node.
fn takes_default(task: &Task) -> bool {
    let is_unnamed = task.spec.container().is_some_and(|spec| !spec.is_host() && spec.hostname.is_empty());
    is_unnamed && task.spec.networks.iter().all(|network| network.target != HOST_NETWORK_ID)
}

/// Returns the host name of a task's container: the value of the task's label, or else the start of the container's id.
/// Returns `None` if the host name comes from the spec or from the node.
fn container_hostname(task: &Task) -> Option<String> {
    if !takes_default(task) {
        return None;
    }
    if let Some(name) = of(task) {
        return Some(name.to_owned());
    }
    let container_id = &task.status.container.as_ref()?.container_id;
    container_id.get(..SHORT_ID_BYTES).map(str::to_owned)
}

/// Returns the key of a task's slot in `Claim::container_hostnames`.
fn slot_name(task: &Task) -> String {
    format!("{}.{}", task.service_annotations.name, task.slot)
}

/// Returns `STACK-SERVICE-SLOT` as one DNS label. Programs name their data after it, so the result must never change.
fn derived(task: &Task) -> String {
    let service = &task.service_annotations.name;
    let mut name = service.to_ascii_lowercase().replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    let mut suffix = format!("-{}", task.slot);
    if name.len() + suffix.len() > MAX_NAME_BYTES {
        suffix = format!("-{:08x}{suffix}", crc32fast::hash(service.as_bytes()));
        name.truncate(MAX_NAME_BYTES - suffix.len());
    }
    name + &suffix
}

/// The length of a container's short id. Docker, Podman and skep use the short id as the default host name.
const SHORT_ID_BYTES: usize = 12;
/// The maximum length of a DNS label (RFC 1035, 2.3.4).
const MAX_NAME_BYTES: usize = 63;
/// The most host names in one claim. More could take the claim past its size limit.
const MAX_NAMES_IN_CLAIM: usize = 16;
