//! Where volumes without a claim were last used. A slot's own record ends with the slot, as at `scale 0` or `stack rm`.
//!
//! A place is stored as a [`Claim`] under a name that no volume can have. It binds nothing.

use super::{find, mounts, new_claim, volume_names};
use crate::base::types::object::Task;
use crate::base::types::workload::volumes::{self, Claim, PLACE_PREFIX};
use crate::base::types::{NodeId, Operation};
use crate::consensus::store::State;
use crate::manager::records::Writer;

/// `exists` is false if the operator has released the volume there, or deleted it.
pub fn place(state: &State, name: &str) -> Option<Claim> {
    find(state, &format!("{PLACE_PREFIX}{name}")).filter(|place| state.node(place.node).is_some())
}

/// The claim, or else the place. Each inherits from the other what moves and imports have left behind.
pub fn history(state: &State, name: &str) -> Option<Claim> {
    find(state, name).or_else(|| find(state, &format!("{PLACE_PREFIX}{name}")))
}

/// For the first task of a slot.
pub fn place_for(state: &State, task: &Task) -> Option<Claim> {
    own_names(task).iter().filter(|name| find(state, name).is_none()).find_map(|name| place(state, name))
}

/// Replicas that mount one name each have a volume on their own node. The first slot's counts.
pub(super) fn own_names(task: &Task) -> Vec<String> {
    let mut own = volume_names(task);
    if task.slot > 1 {
        let of_first = volume_names(&Task { slot: 1, ..task.clone() });
        own.retain(|name| !of_first.contains(name));
    }
    own
}

/// A place is only a preference, so one that cannot be stored, as below the feature level of claims, is left out.
/// `user` is the task that runs with the volume, or `None` at a release.
pub(super) fn note(
    state: &State,
    writer: &mut Writer<'_, Claim>,
    name: &str,
    node: NodeId,
    user: Option<&Task>,
) -> Vec<Operation> {
    let new = Claim { name: format!("{PLACE_PREFIX}{name}"), exists: user.is_some(), ..new_claim(state, name, node) };
    let has_history = new.generation > 0 || !new.outdated_on.is_empty();
    if !volumes::is_name(name) && !has_history || find(state, &new.name).as_ref() == Some(&new) {
        return Vec::new();
    }
    let stack = new.stack.clone().or_else(|| mounts::claimant(user?, name));
    writer.put(&Claim { stack, ..new }).unwrap_or_default()
}
