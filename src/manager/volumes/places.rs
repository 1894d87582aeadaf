//! Where volumes without a claim were last used. A slot's own record ends with the slot, as at `scale 0` or `stack rm`.
//!
//! A place is stored as a [`Claim`] under a name that no volume can have. It binds nothing.

use super::{find, names, new_claim, stored, write};
use crate::base::types::object::Task;
use crate::base::types::workload::volumes::{self, Claim};
use crate::base::types::{Kind, NodeId, Operation};
use crate::consensus::store::State;

/// `exists` is false if the operator has released the volume there, or deleted it.
pub fn place(state: &State, name: &str) -> Option<Claim> {
    find(state, &format!("{PREFIX}{name}")).filter(|place| state.node(place.node).is_some())
}

/// For the first task of a slot.
pub fn place_for(state: &State, task: &Task) -> Option<Claim> {
    own_names(task).iter().filter(|name| find(state, name).is_none()).find_map(|name| place(state, name))
}

/// Replicas that mount one name each have a volume on their own node. The first slot's counts.
pub(super) fn own_names(task: &Task) -> Vec<String> {
    let mut own = names(task);
    if task.slot > 1 {
        let of_first = names(&Task { slot: 1, ..task.clone() });
        own.retain(|name| !of_first.contains(name));
    }
    own
}

pub(super) fn is_place(claim: &Claim) -> bool {
    claim.name.starts_with(PREFIX)
}

/// When there are too many, the one that has not changed for the longest makes room.
pub(super) fn note(state: &State, name: &str, node: NodeId, exists: bool) -> Vec<Operation> {
    let new = Claim { exists, ..new_claim(state, &format!("{PREFIX}{name}"), node) };
    let known = find(state, &new.name);
    if state.feature_level() < volumes::LEVEL || !volumes::is_name(name) || known.as_ref() == Some(&new) {
        return Vec::new();
    }
    let mut operations = write(state, &new);
    if known.is_none() && state.count(Kind::Resource) >= MAX_PLACES {
        let all = Vec::from_iter(stored(state).filter(|(_, claim)| is_place(claim)));
        let oldest = all.iter().filter(|_| all.len() >= MAX_PLACES).min_by_key(|(version, _)| *version);
        let remove = |(_, old): &(_, Claim)| Operation::Remove {
            kind: Kind::Resource,
            id: volumes::id(&old.name),
            version: None,
        };
        operations.extend(oldest.map(remove));
    }
    operations
}

const PREFIX: char = '~';
const MAX_PLACES: usize = 2000;
