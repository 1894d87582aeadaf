//! Makes and releases claims in answer to a client's write.

use std::collections::BTreeMap;

use super::{all_names, data_node, find, holders, holds, made_up_names, names, new_claim, per_node, places, sample};
use crate::constraint::Constraint;
use crate::records::{self, Writer};
use skep_base::types::object::{NodeState, Service, Task, TaskState};
use skep_base::types::workload::restart::may_be_running;
use skep_base::types::workload::volumes::{self, Claim, LABEL};
use skep_base::types::{Code, Expect, Kind, NodeId, Operation, Status};
use skep_consensus::store::State;

/// Returns the conditions under which `task` may be assigned without a claim on these volumes.
///
/// A write that pins the service makes no claim for a volume that no node has yet. If that write is applied first, the
/// assignment must be decided again.
pub fn require_unclaimed<'a>(state: &State, task: &Task, names: impl Iterator<Item = &'a String>) -> Vec<Operation> {
    let mut operations: Vec<_> = names.map(|name| records::require_absent::<Claim>(name)).collect();
    if !operations.is_empty()
        && let Some(service) = task.owner_id().and_then(|id| state.service(id))
        && !volumes::is_pinned(&service.spec.annotations.labels)
    {
        let expect = Expect::Version(service.meta.version);
        operations.push(Operation::Require { kind: Kind::Service, id: service.id, expect });
    }
    operations
}

/// Checks a service that is about to be written. Returns the writes that record which of its names are per node, and
/// that claim each volume which it pins on the node that has the data.
pub fn pin(state: &State, service: &Service) -> Result<Vec<Operation>, Status> {
    let mut meanings = per_node::changes(state, service);
    let mut operations = first_claims(state, service, &mut meanings)?;
    operations.extend(per_node::record(state, &meanings)?);
    Ok(operations)
}

/// Returns the writes that claim the service's volumes where they are known to be.
///
/// `meanings` has the names whose meaning this write changes. They get no claim, so the scheduler searches for their data.
/// A name that only the default pins is added to them if tasks on two nodes mount it.
fn first_claims(
    state: &State,
    service: &Service,
    meanings: &mut BTreeMap<String, bool>,
) -> Result<Vec<Operation>, Status> {
    if !service.spec.has_pinned_volume() {
        return Ok(Vec::new());
    }
    check_names(service)?;
    let mut unclaimed = all_names(service);
    unclaimed.retain(|name| volumes::path_of(name).is_none() && find(state, name).is_none());
    unclaimed.retain(|name| !meanings.contains_key(name) && per_node::is_pinned_by(state, service, name));
    if unclaimed.is_empty() {
        return Ok(Vec::new());
    }
    records::check_room::<Claim>(state, unclaimed.len())?;

    let was_pinned = state.service(service.id).is_some_and(|old| volumes::is_pinned(&old.spec.annotations.labels));
    let mut claims = BTreeMap::<String, Claim>::new();
    let mut operations = Vec::new();

    // Claim each volume on the node of the tasks that mount it.
    for task in newest_tasks(state) {
        let mut mounted = names(task);
        mounted.retain(|name| unclaimed.contains(name));
        if mounted.is_empty() {
            continue;
        }
        if task.node_id.is_none() {
            // The scheduler must not assign the task to another node before this write is applied.
            let expect = Expect::Version(task.meta.version);
            operations.push(Operation::Require { kind: Kind::Task, id: task.id, expect });
        }
        let Some(node) = node_with_data(task) else { continue };
        // If the service was already pinned, an operator has released the claim. Do not bind it to a lost node again.
        let is_up = state.node(node).is_some_and(|node| node.status.state != NodeState::Down);
        if was_pinned && !is_up {
            continue;
        }
        for name in mounted {
            let new = new_claim(state, &name, node);
            let claim = claims.entry(name).or_insert(new.clone());
            if claim.node != node {
                if volumes::is_pinned_by_author(&service.spec.annotations.labels) {
                    return Err(on_two_nodes(claim, &new));
                }
                meanings.insert(new.name, true);
            }
            claim.exists |= task.status.state == TaskState::Running && task.node_id == Some(node);
        }
    }

    // A service that was stopped or removed before it got the label has no tasks. Its data is where it was last used.
    if !was_pinned {
        let constraints = Constraint::of(&service.spec.task);
        let is_allowed = |node| state.node(node).is_some_and(|node| constraints.iter().all(|it| it.holds(node)));
        for name in unclaimed {
            if let Some(place) = places::place(state, &name)
                && place.exists
                && is_allowed(place.node)
            {
                claims.entry(name).or_insert_with_key(|name| new_claim(state, name, place.node));
            }
        }
    }
    claims.retain(|name, _| !meanings.contains_key(name));
    operations.extend(claims.values().flat_map(|claim| records::put_admitted(state, claim)));
    Ok(operations)
}

/// Returns the error for a volume that would need two claims, because tasks on two nodes mount it.
fn on_two_nodes(Claim { name, hostname, .. }: &Claim, other: &Claim) -> Status {
    let message = format!("label {LABEL}: {hostname} and {} each have a volume {name}", other.hostname);
    Status::new(Code::FailedPrecondition, message).with_hint(
        "a claim names one node: give each replica a volume of its own, such as data-{{.Task.Slot}}, or first \
         bring the tasks that mount it to one node",
    )
}

/// Returns the write that makes the first claim of a volume or a path. `found` is the generation of the data on `node`,
/// or `None` if the node has no such data.
pub fn claim(state: &State, name: &str, node: NodeId, found: Option<u64>) -> Result<Vec<Operation>, Status> {
    let is_path = |(stack, path): (&str, &str)| {
        volumes::is_name(stack) && path.starts_with('/') && volumes::path_name(stack, path) == name
    };
    let is_valid_name = volumes::is_name(name) || name.split_once(':').is_some_and(is_path);
    if !is_valid_name {
        return Err(Status::new(Code::InvalidArgument, format!("{name:.80?} is no name for a volume"))
            .with_hint("name a volume, or a path that a stack mounts as STACK:/PATH"));
    }
    if let Some(claim) = find(state, name) {
        if claim.node == node {
            return Ok(records::put_admitted(state, &claim));
        }
        return Err(Status::new(Code::AlreadyExists, format!("it is pinned to {}", claim.hostname))
            .with_hint(format!("`skep volume move {name} NODE` moves it")));
    }
    holds::check_free(state, name, Some(node))?;
    let runs_elsewhere = |task: &&Task| {
        let is_live = (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
        is_live && task.is_wanted() && task.node_id != Some(node) && names(task).iter().any(|it| it == name)
    };
    if let Some(task) = state.all_tasks().find(runs_elsewhere) {
        let why = format!("task {} uses it on another node", task.full_name());
        let hint = format!("stop it first: `skep service scale {}=0`", task.service_annotations.name);
        return Err(Status::new(Code::FailedPrecondition, why).with_hint(hint));
    }
    let new = new_claim(state, name, node);
    records::put(state, &Claim { exists: found.is_some(), generation: found.unwrap_or(0).max(new.generation), ..new })
}

/// Returns the writes that remove a claim. If `node` is given, the writes bind the claim to that node instead. A task
/// may then create an empty volume there. A volume without a claim is released from the node on which it was last used.
pub fn release(state: &State, name: &str, node: Option<NodeId>) -> Result<Vec<Operation>, Status> {
    let last_use = || {
        let place = places::place(state, name).filter(|place| place.exists && !place.is_per_node)?;
        Some(Claim { name: name.to_owned(), ..place })
    };
    let claim = find(state, name).filter(|it| !it.is_place()).or_else(last_use).ok_or_else(|| {
        Status::new(Code::NotFound, "no volume with this name is pinned").with_hint("`skep volume ls` lists them")
    })?;
    holds::check_free(state, name, node)?;
    let is_up = state.node(claim.node).is_some_and(|node| node.status.state != NodeState::Down);
    let changes_node = node.is_some_and(|node| node != claim.node);
    // A task that has not started blocks the release only if the claim goes to another node. If a volume has vanished,
    // its tasks are rejected and replaced again and again. Such tasks must not block the release for ever.
    let blocks_release = |task: &&Task| may_be_running(task) || changes_node;
    if is_up && let Some(task) = holders(state, &claim).find(blocks_release) {
        let why = format!("task {} uses it on {}", task.full_name(), claim.hostname);
        let hint = if task.is_wanted() {
            format!("stop it first: `skep service scale {}=0`", task.service_annotations.name)
        } else {
            "it is stopping; try again when it has ended".to_owned()
        };
        return Err(Status::new(Code::FailedPrecondition, why).with_hint(hint));
    }

    if let Some(node) = node {
        return records::put(state, &new_claim(state, name, node));
    }
    let mut operations = places::note(state, &mut Writer::new(state), name, claim.node, None);
    operations.extend(records::remove::<Claim>(state, name));
    Ok(operations)
}

/// Checks that each volume of a service has a valid name, which is the same for every task of a slot and on every node.
pub fn check_names(service: &Service) -> Result<(), Status> {
    let task = sample(service, 1);
    let invalid = |why: &str| Status::new(Code::InvalidArgument, format!("label {LABEL}: {why}"));

    let names = made_up_names(&task, 1);
    if names != made_up_names(&task, 2) {
        return Err(invalid("a volume's name changes with the task or its node").with_hint("use {{.Task.Slot}} in it"));
    }
    if let Some(name) = names.iter().find(|name| !volumes::is_name(name)) {
        return Err(invalid(&format!("{name:.80?} is no name for a volume")).with_hint("use letters, digits and `_.-`"));
    }
    Ok(())
}

/// Returns the tasks that are meant to run, in all slots with local volumes. If a slot has no such task, the result has
/// that slot's most recently changed task instead.
fn newest_tasks(state: &State) -> Vec<&Task> {
    let mut by_slot = BTreeMap::<_, Vec<&Task>>::new();
    for task in state.all_tasks() {
        let has_volumes = task.spec.container().is_some_and(|container| container.has_local_volume());
        if has_volumes && task.desired_state != TaskState::Remove && !task.is_one_off() {
            by_slot.entry((task.service_id, task.slot)).or_default().push(task);
        }
    }
    let mut newest = Vec::new();
    for tasks in by_slot.into_values() {
        if tasks.iter().any(|task| task.is_wanted()) {
            newest.extend(tasks.into_iter().filter(|task| task.is_wanted()));
        } else {
            newest.extend(tasks.into_iter().max_by_key(|task| task.meta.version));
        }
    }
    newest
}

/// Returns the node that has the data of a task's slot. A rejected task has never run, so its own node does not count.
fn node_with_data(task: &Task) -> Option<NodeId> {
    match task.node_id {
        Some(node) if task.status.state != TaskState::Rejected => Some(node),
        _ => data_node(task),
    }
}
