//! Keeps the host name of a slot that has pinned data, in a Compose project.
//!
//! Programs such as RabbitMQ name their data after their host. Under Compose a container keeps its name through a restart, but
//! here each restart makes a new container. So the orchestrator notes a name in each task, and the dispatcher puts it into the
//! spec that it sends. The stored spec stays as it is: no task is replaced for the name, and nodes of any version follow it.
//!
//! A slot that ran before it had such a note keeps the name that its container's id gave it. The slot's claims remember that
//! name, so that it lasts as long as the data, also through `stack rm` and a restore.

use super::{claims, writes_to};
use crate::base::types::object::{Runtime, Service, Task, TaskState};
use crate::base::types::workload::network::HOST_NETWORK_ID;
use crate::base::types::workload::volumes::Claim;
use crate::consensus::store::State;

/// The label of a task that has the host name of its container.
pub const LABEL: &str = "skep.hostname";

/// Returns the host name that the orchestrator has given a task.
pub fn of(task: &Task) -> Option<&str> {
    task.annotations.labels.get(LABEL).map(String::as_str)
}

/// Chooses the host name for the next task of a slot that stops first. `earlier` has the slot's tasks, the newest first.
pub fn choose(state: &State, service: &Service, next: &Task, earlier: &[&Task]) -> Option<String> {
    if state.feature_level() < LEVEL || !service.spec.is_of_compose() || !takes_default(next) {
        return None;
    }
    // A task that has ended may have failed before it wrote anything, so the claim knows better.
    let mut certain = earlier.iter().filter(|task| of(task).is_some() || task.status.state == TaskState::Running);
    let name = certain
        .find_map(|task| in_use(task))
        .or_else(|| {
            claims(state, next).iter().find_map(|claim| claim.container_hostnames.get(&slot_name(next)).cloned())
        })
        .or_else(|| earlier.iter().find_map(|task| in_use(task)));
    Some(name.unwrap_or_else(|| derived(next)))
}

/// Puts a task's host name into the spec that its node gets.
pub(super) fn apply(task: &mut Task) {
    if let Some(name) = task.annotations.labels.get(LABEL)
        && let Runtime::Container(container) = &mut task.spec.runtime
    {
        container.hostname.clone_from(name);
    }
}

/// Returns the claims that have yet to remember the host name of a running task, with that name added.
pub(super) fn remember(state: &State, task: &Task) -> Vec<Claim> {
    let service = task.service_id.and_then(|id| state.service(id));
    let is_of_project = service.is_some_and(|service| service.spec.is_of_compose());
    let Some(name) = in_use(task) else { return Vec::new() };
    if !is_of_project || task.is_one_off() || !task.is_wanted() || name == derived(task) {
        return Vec::new();
    }
    // A slot that starts first gets another name with each task, and that is not worth a write.
    let may_replace = of(task).is_some() || state.feature_level() < LEVEL;
    let slot = slot_name(task);
    let mut changed = Vec::new();
    for mut claim in claims(state, task) {
        let is_due = match claim.container_hostnames.get(&slot) {
            Some(stored) => may_replace && *stored != name,
            None => claim.container_hostnames.len() < MAX_NAMES_IN_CLAIM,
        };
        if is_due && writes_to(task, &claim.name) {
            claim.container_hostnames.insert(slot.clone(), name.clone());
            changed.push(claim);
        }
    }
    changed
}

/// Whether the task is a container that gets its host name neither from its spec nor from its node.
fn takes_default(task: &Task) -> bool {
    let is_unnamed = task.spec.container().is_some_and(|spec| !spec.is_host() && spec.hostname.is_empty());
    is_unnamed && task.spec.networks.iter().all(|network| network.target != HOST_NETWORK_ID)
}

/// Returns the default host name that a task's container has or had.
fn in_use(task: &Task) -> Option<String> {
    if !takes_default(task) {
        return None;
    }
    let short_id = || task.status.container.as_ref()?.container_id.get(..SHORT_ID_BYTES);
    of(task).or_else(short_id).map(str::to_owned)
}

fn slot_name(task: &Task) -> String {
    format!("{}.{}", task.service_annotations.name, task.slot)
}

/// Returns `STACK-SERVICE-SLOT` as one label of DNS. Programs name data after it, so the result must never change.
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

/// From this feature level on, every manager's dispatcher applies the label.
const LEVEL: u32 = 6;
/// Docker, Podman and the built-in containers take this much of a container's id as its default host name.
const SHORT_ID_BYTES: usize = 12;
/// The longest label of DNS (RFC 1035, 2.3.4).
const MAX_NAME_BYTES: usize = 63;
/// More names could take a claim past its size limit.
const MAX_NAMES_IN_CLAIM: usize = 16;
