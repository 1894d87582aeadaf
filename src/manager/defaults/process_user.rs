//! Gives the processes of each stack, and of each service outside a stack, a uid of their own.
//!
//! The records of the uids are a hash table with linear probing. The search for a holder's uid begins at the hash of its
//! name, and ends at its record or at a free uid. So a stack almost always has the same uid in each swarm, and can read a
//! volume that was exported from another one. A record is never removed, because that would end later searches too early.
//!
//! Not here: a volume that belongs to another user. Only its node can see that (`worker::shim::volume_owner`).

use std::collections::BTreeSet;

use super::safer::stack_of;
use crate::records::{self, Rules as _};
use skep_base::types::labels::PROCESS_USER;
use skep_base::types::object::ServiceSpec;
use skep_base::types::record::{self, Record as _};
use skep_base::types::workload::defaults::{GivenUid, PROCESS_UIDS, ProcessUser, UidHolder};
use skep_base::types::{Code, Operation, Status};
use skep_consensus::store::State;

/// Stores a uid in a spec that has the label `skep.process-user`. Returns the operations that keep the uid for its holder.
///
/// A number in a spec is never taken on trust, because it may be another stack's.
pub fn give_user(state: &State, old: Option<&ServiceSpec>, new: &mut ServiceSpec) -> Result<Vec<Operation>, Status> {
    let mut given = if let Some(uid) = old.and_then(uid_of) {
        let Some(given) = records::get::<GivenUid>(state, &uid.to_string()) else { return Ok(Vec::new()) };
        given
    } else if PROCESS_USER.of(&new.annotations.labels).is_some() {
        find_or_choose(state, holder_of(new))?
    } else {
        return Ok(Vec::new());
    };
    new.annotations.labels.insert(PROCESS_USER.key.to_owned(), given.uid.to_string());
    given.has_had_volumes |= new.task.container().is_some_and(|container| !container.mounts.is_empty());
    if records::get(state, &given.key()).as_ref() == Some(&given) {
        return Ok(Vec::new());
    }
    // The range of the uids bounds the number of records.
    Ok(records::put_admitted(state, &given))
}

fn find_or_choose(state: &State, holder: UidHolder) -> Result<GivenUid, Status> {
    let mut without_files = Vec::new();
    for uid in search_order(&holder) {
        match records::get::<GivenUid>(state, &uid.to_string()) {
            None => return Ok(GivenUid { uid, holder, has_had_volumes: false }),
            Some(given) if given.holder == holder => return Ok(given),
            Some(given) if !given.has_had_volumes => without_files.push(uid),
            Some(_) => {}
        }
    }
    // Each uid has been given out, as happens in time if a script names each job anew. Take one that nothing is left of.
    let in_use: BTreeSet<u32> = state.services().filter_map(|service| uid_of(&service.spec)).collect();
    let uid = without_files.into_iter().find(|uid| !in_use.contains(uid)).ok_or_else(|| {
        let message = format!("all {} users that the swarm gives to processes are taken", GivenUid::LIMIT.count);
        Status::new(Code::FailedPrecondition, message).with_hint(GivenUid::LIMIT.hint)
    })?;
    Ok(GivenUid { uid, holder, has_had_volumes: false })
}

/// Returns every uid, beginning at the hash of the holder. Stored records depend on this order.
pub(super) fn search_order(holder: &UidHolder) -> impl Iterator<Item = u32> + use<> {
    let hash = match holder {
        UidHolder::Stack(name) => record::id("stack", name),
        UidHolder::Service(name) => record::id("service", name),
    };
    let count = GivenUid::LIMIT.count;
    PROCESS_UIDS.cycle().skip((hash.0 % count as u128) as usize).take(count)
}

fn holder_of(spec: &ServiceSpec) -> UidHolder {
    match stack_of(spec) {
        Some(stack) => UidHolder::Stack(stack.to_owned()),
        None => UidHolder::Service(spec.annotations.name.clone()),
    }
}

fn uid_of(spec: &ServiceSpec) -> Option<u32> {
    PROCESS_USER.of(&spec.annotations.labels).and_then(ProcessUser::uid)
}
