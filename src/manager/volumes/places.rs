//! Remembers on which node each volume without a claim was last used. That record is the volume's place.
//!
//! The old tasks of a slot would tell that node too. They are not enough, because `scale 0` and `stack rm` delete them.
//!
//! A place reuses the record type [`Claim`], under a name that no volume can have. Tasks prefer its node, and
//! `unpinned` says which of them wait for that node.

use super::{find, mounts, new_claim, per_node, volume_names};
use crate::records::Writer;
use skep_base::types::object::Task;
use skep_base::types::workload::volumes::{self, Claim, PLACE_PREFIX};
use skep_base::types::{NodeId, Operation};
use skep_consensus::store::State;

/// Returns the record of the node on which a volume was last used, unless that node was removed. In this record,
/// `exists` is false if an operator has released or deleted the volume on that node.
pub fn place(state: &State, name: &str) -> Option<Claim> {
    find(state, &format!("{PLACE_PREFIX}{name}")).filter(|place| state.node(place.node).is_some())
}

/// Returns a volume's claim, or else the record of where the volume was last used. The volume's next record inherits
/// the generation and the list of outdated copies from the result.
pub fn history(state: &State, name: &str) -> Option<Claim> {
    find(state, name).or_else(|| find(state, &format!("{PLACE_PREFIX}{name}")))
}

/// Returns the record of the node on which one of the task's unclaimed volumes was last used. The first task of a slot
/// prefers that node.
pub fn place_for(state: &State, task: &Task) -> Option<Claim> {
    own_names(task).iter().filter(|name| find(state, name).is_none()).find_map(|name| place(state, name))
}

/// Returns the volumes for which this task's node is recorded as the last node that used them.
///
/// Replicas that mount the same name each have a separate volume on their own node. For such a name, only the
/// node of the first slot is recorded.
pub(super) fn own_names(task: &Task) -> Vec<String> {
    let mut own = volume_names(task);
    if task.slot > 1 {
        let of_first = volume_names(&Task { slot: 1, ..task.clone() });
        own.retain(|name| !of_first.contains(name));
    }
    own
}

/// Returns the write which records that the volume `name` was last used on `node`. `user` is the task that runs with
/// the volume, or `None` when a claim is released.
///
/// If the record cannot be stored, the function returns no write and does not fail.
pub(super) fn note(
    state: &State,
    writer: &mut Writer<'_, Claim>,
    name: &str,
    node: NodeId,
    user: Option<&Task>,
) -> Vec<Operation> {
    let new = Claim {
        name: format!("{PLACE_PREFIX}{name}"),
        exists: user.is_some(),
        is_per_node: user.is_some() && per_node::is_recorded(state, name),
        ..new_claim(state, name, node)
    };
    // A path needs this record only to keep its generation and its list of outdated copies.
    let has_history = new.generation > 0 || !new.outdated_on.is_empty();
    if !volumes::is_name(name) && !has_history {
        return Vec::new();
    }
    let is_unchanged = find(state, &new.name).as_ref() == Some(&new);
    if is_unchanged {
        return Vec::new();
    }
    let stack = new.stack.clone().or_else(|| mounts::claimant(user?, name));
    writer.put(&Claim { stack, ..new }).unwrap_or_default()
}
