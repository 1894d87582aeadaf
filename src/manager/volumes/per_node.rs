//! Decides which names keep Swarm's meaning: a separate volume on each node, which no default pins.
//!
//! A name has that meaning if its service was created with several replicas, if the constraints of its services exclude
//! each other, or if several nodes hold data under it. The first two are judged when a service begins to mount the name,
//! and the third by the search before the first claim. The volume's place records the result, so that neither scaling
//! nor an edit of the constraints changes what a name means.
//!
//! A pin by a service's author, as in a Compose project, overrides all this.

use std::collections::{BTreeMap, BTreeSet};

use super::written::data_of;
use super::{all_names, find, history, new_claim, sample, slots, volume_names};
use crate::constraint::Constraint;
use crate::records::{self, Writer};
use skep_base::types::labels::PINNED_BY_SWARM;
use skep_base::types::object::{Mount, MountKind, Node, Service, TaskSpec};
use skep_base::types::workload::volumes::{self, Claim, PLACE_PREFIX};
use skep_base::types::{NodeId, Operation, Status};
use skep_consensus::store::State;

/// Returns whether the volume's place records that the name means a volume on each node.
pub fn is_recorded(state: &State, name: &str) -> bool {
    find(state, &format!("{PLACE_PREFIX}{name}")).is_some_and(|place| place.is_per_node)
}

/// Returns whether the labels of `service` ask for a claim on its volume `name`.
pub fn is_pinned_by(state: &State, service: &Service, name: &str) -> bool {
    let labels = &service.spec.annotations.labels;
    volumes::is_pinned_by_author(labels) || volumes::is_pinned(labels) && !is_recorded(state, name)
}

/// Returns whether the spec alone gives the name this meaning: several replicas mount it, or the volume is in memory.
pub fn follows_from(service: &Service, name: &str) -> bool {
    let is_in_slot = |slot| volume_names(&sample(service, slot)).iter().any(|it| it == name);
    let mut slots = slots(service);
    let is_of_replicas = slots.next().is_some_and(is_in_slot) && slots.next().is_some_and(is_in_slot);
    let mut mounts = service.spec.task.container().into_iter().flat_map(|container| &container.mounts);
    is_of_replicas || mounts.any(|mount| mount.source == name && is_in_memory(mount))
}

/// Returns whether the constraints of two services keep them on different nodes.
pub fn exclude_each_other<'a>(one: &TaskSpec, other: &TaskSpec, nodes: impl IntoIterator<Item = &'a Node>) -> bool {
    let one = Constraint::of(one);
    let other = Constraint::of(other);
    if one.iter().any(|own| other.iter().any(|it| own.contradicts(it))) {
        return true;
    }
    let mut for_one = BTreeSet::new();
    let mut for_other = BTreeSet::new();
    for node in nodes {
        if one.iter().all(|constraint| constraint.holds(node)) {
            for_one.insert(node.id);
        }
        if other.iter().all(|constraint| constraint.holds(node)) {
            for_other.insert(node.id);
        }
    }
    !for_one.is_empty() && !for_other.is_empty() && for_one.is_disjoint(&for_other)
}

/// Returns the names whose meaning changes when `service` is written, each with whether it is per node from then on.
pub(super) fn changes(state: &State, service: &Service) -> BTreeMap<String, bool> {
    let mut changes = BTreeMap::new();
    if volumes::is_pinned_by_author(&service.spec.annotations.labels) {
        return changes;
    }
    let former = state.service(service.id).map(all_names).unwrap_or_default();
    let mut added = all_names(service);
    added.retain(|name| volumes::is_name(name) && !former.contains(name));
    if added.is_empty() {
        return changes;
    }

    let others: Vec<_> = state.services().filter(|it| it.id != service.id).map(|it| (it, all_names(it))).collect();
    for name in added {
        let sharing: Vec<&Service> = others.iter().filter(|(_, names)| names.contains(&name)).map(|it| it.0).collect();
        if sharing.iter().any(|other| volumes::is_pinned_by_author(&other.spec.annotations.labels)) {
            continue;
        }
        let are_apart = sharing.iter().any(|it| exclude_each_other(&it.spec.task, &service.spec.task, state.nodes()));
        let is_spread = sharing.iter().chain([&service]).any(|it| follows_from(it, &name));
        if let Some(claim) = find(state, &name) {
            // Only a claim that the default has made gives way. Once it has data, replicas join it, and it stays unless its
            // services cannot leave its node anyway, and the new service would write data of its own.
            let is_by_default = sharing.iter().any(|other| PINNED_BY_SWARM.of(&other.spec.annotations.labels));
            let is_idle = claim.hold.is_none() && claim.loss.is_none();
            let writes = data_of(&service.spec).contains(&name.as_str());
            let stay = sharing.iter().all(|other| is_confined(state, other, claim.node));
            let gives_way = if claim.exists { are_apart && writes && stay } else { are_apart || is_spread };
            if is_by_default && is_idle && gives_way {
                changes.insert(name, true);
            }
            continue;
        }
        // The meaning ends with the last service that mounts the name.
        let was_per_node = is_recorded(state, &name);
        let is_per_node = are_apart || is_spread || was_per_node && !sharing.is_empty();
        if is_per_node != was_per_node {
            changes.insert(name, is_per_node);
        }
    }
    changes
}

/// Returns the writes that record the result of [`changes`].
pub(super) fn record(state: &State, changes: &BTreeMap<String, bool>) -> Result<Vec<Operation>, Status> {
    let mut writer = Writer::new(state);
    let mut operations = Vec::new();
    for (name, is_per_node) in changes {
        operations.extend(writer.put(&place(state, name, *is_per_node))?);
        // The scheduler must not make a first claim before this write is applied.
        operations
            .push(records::remove::<Claim>(state, name).unwrap_or_else(|| records::require_absent::<Claim>(name)));
    }
    Ok(operations)
}

/// Returns the volume's place with this meaning. Its node is the null id if no task has used the volume yet.
pub(super) fn place(state: &State, name: &str, is_per_node: bool) -> Claim {
    let Claim { node, exists, .. } = history(state, name).unwrap_or_default();
    Claim { name: format!("{PLACE_PREFIX}{name}"), exists, is_per_node, ..new_claim(state, name, node) }
}

/// Returns whether the constraints of a service rule out every node but this one.
fn is_confined(state: &State, service: &Service, only: NodeId) -> bool {
    let constraints = Constraint::of(&service.spec.task);
    let is_allowed = |node: &&Node| constraints.iter().all(|constraint| constraint.holds(node));
    !constraints.is_empty() && state.nodes().filter(is_allowed).all(|node| node.id == only)
}

fn is_in_memory(mount: &Mount) -> bool {
    let MountKind::Volume(volume) = &mount.kind else { return false };
    volume.driver.as_ref().and_then(|driver| driver.options.get("type")).is_some_and(|kind| kind == "tmpfs")
}
