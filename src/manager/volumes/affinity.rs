//! Steers the new claims of a stack to the node that has the stack's other data.
//!
//! An application needs all of its data. If that is spread over several nodes, the failure of any one of them stops the
//! application. Volumes that belong to one slot are the exception, because replicas are meant to survive each other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{all_names, names, sample, slots};
use crate::records;
use skep_base::types::NodeId;
use skep_base::types::object::{Service, Task};
use skep_base::types::workload::volumes::{Claim, STACK_LABEL};
use skep_consensus::store::State;

/// Returns the task's stack, so that the task's new claims can go to the node with that stack's data. Returns `None`
/// if the task has no stack, or if its service's tasks are meant to be spread over the nodes.
pub fn stack_to_join<'a>(state: &State, task: &'a Task) -> Option<&'a str> {
    let has_preferences = task.spec.placement.as_ref().is_some_and(|placement| !placement.preferences.is_empty());
    let has_volume_for_slot = names(task) != names(&Task { slot: task.slot + 1, ..task.clone() });
    // An image's `VOLUME` is named after its slot even in a service with one replica. So count the replicas too.
    let has_replicas = slots(state.service(task.owner_id()?)?).nth(1).is_some();
    if has_preferences || (has_volume_for_slot && has_replicas) {
        return None;
    }
    task.service_annotations.labels.get(STACK_LABEL).map(String::as_str)
}

/// Returns the node that has the most claims of a stack.
pub fn home_of(state: &State, stack: &str) -> Option<NodeId> {
    let claims: Vec<Claim> = records::list(state).collect();
    most_claimed(stack, state.services(), &claims)
}

/// Returns the node that has the most claims of a stack. A volume does not count if only slots after the first mount
/// it. If several nodes have equally many claims, the lowest node id wins.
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
        // A claim that no service mounts counts too, because a deploy claims its paths before it writes their services.
        let owner = match claim.name.split_once(':') {
            Some((stack_of_path, _)) => Some(stack_of_path),
            None => claim.stack.as_deref(),
        };
        let is_own_but_unmounted = owner == Some(stack) && !of_all_slots.contains(&claim.name);
        if of_first_slots.contains(&claim.name) || is_own_but_unmounted {
            *counts.entry(claim.node).or_default() += 1;
        }
    }
    counts.into_iter().min_by_key(|(node, count)| (Reverse(*count), *node)).map(|(node, _)| node)
}
