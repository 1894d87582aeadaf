//! Leads the new claims of a stack to the node that has its other data.
//!
//! A site needs all of its data, so each further node that has a part is one more that can stop it. Volumes for each slot are
//! the exception, because their replicas are meant to outlive each other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{all_names, names, sample, slots};
use crate::base::types::NodeId;
use crate::base::types::object::{Service, Task};
use crate::base::types::workload::volumes::{Claim, STACK_LABEL};
use crate::consensus::store::State;
use crate::manager::records;

/// Returns the stack whose data a task with new claims should join. A task that is meant to be spread has none.
pub fn stack_to_join<'a>(state: &State, task: &'a Task) -> Option<&'a str> {
    let has_preferences = task.spec.placement.as_ref().is_some_and(|placement| !placement.preferences.is_empty());
    let has_volume_for_slot = names(task) != names(&Task { slot: task.slot + 1, ..task.clone() });
    // The volume of an image is named for its slot also in a service with one replica.
    let has_replicas = slots(state.service(task.owner_id()?)?).nth(1).is_some();
    if has_preferences || (has_volume_for_slot && has_replicas) {
        return None;
    }
    task.service_annotations.labels.get(STACK_LABEL).map(String::as_str)
}

/// Returns the node that has most of a stack's claims.
pub fn home_of(state: &State, stack: &str) -> Option<NodeId> {
    let claims: Vec<Claim> = records::list(state).collect();
    most_claimed(stack, state.services(), &claims)
}

/// Does what [`home_of`] does, for a client that has read the services and the claims.
pub fn most_claimed<'a>(
    stack: &str,
    services: impl IntoIterator<Item = &'a Service>,
    claims: impl IntoIterator<Item = &'a Claim>,
) -> Option<NodeId> {
    let mut of_first_slots = BTreeSet::new();
    let mut of_all_slots = BTreeSet::new();
    for service in services {
        if service.spec.annotations.labels.get(STACK_LABEL).is_some_and(|own| own == stack) {
            of_first_slots.extend(names(&sample(service, 1)));
            of_all_slots.extend(all_names(service));
        }
    }
    let mut counts = BTreeMap::<NodeId, usize>::new();
    for claim in claims.into_iter().filter(|claim| !claim.is_place()) {
        // A deploy claims its paths before it writes their services.
        let owner = claim.name.split_once(':').map(|(owner, _)| owner).or(claim.stack.as_deref());
        if of_first_slots.contains(&claim.name) || (owner == Some(stack) && !of_all_slots.contains(&claim.name)) {
            *counts.entry(claim.node).or_default() += 1;
        }
    }
    counts.into_iter().min_by_key(|(node, count)| (Reverse(*count), *node)).map(|(node, _)| node)
}
