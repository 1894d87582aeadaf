//! Renews, commits and ends holds. A move, an import or a backup holds a claim to keep tasks off its volume.
//!
//! The orchestrator stops the tasks of a held claim, and the scheduler places no new ones. A hold is a lease, and ends
//! when nobody renews it (`controller::leases`).

use std::collections::{BTreeMap, BTreeSet};

use super::{claims, find, holders, mounts, places};
use crate::controller::leases::{LeaseTable, StoredLease};
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::records::{self, Writer};
use skep_base::types::object::{NodeState, Task};
use skep_base::types::record::{Record as _, StoredRecord};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::transfer::{Hold, LEASE_MS};
use skep_base::types::{Code, NodeId, Operation, Status};
use skep_consensus::store::State;

/// The controller that ends the holds that nobody renews.
#[derive(Debug, Default)]
pub struct HoldReaper {
    /// The leases by the id of their hold. A renewal raises `Hold::renewals`.
    leases: LeaseTable<u64, u64>,
}

impl Controller for HoldReaper {
    fn rebuild(&mut self, state: &State) {
        *self = Self::default();
        for hold in records::list::<Claim>(state).filter_map(|claim| claim.hold) {
            self.leases.mark(hold.id);
        }
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        let Changed::Record { old, new } = change else { return };
        for record in [old, new].into_iter().flatten() {
            if let Some(hold) = held(record).and_then(|claim| claim.hold) {
                self.leases.mark(hold.id);
            }
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let find = |id: u64| {
            let is_own = |claim: &Claim| claim.hold.is_some_and(|hold| hold.id == id);
            let claims: Vec<Claim> = records::list(state).filter(is_own).collect();
            let renewal = claims.first()?.hold?.renewals;
            Some(StoredLease { renewal, is_revoked: false, objects: claims })
        };
        self.leases.expire(clock.now_ms(), LEASE_MS, batch, find, |claims, batch| {
            for operation in end(state, claims) {
                batch.push(operation);
            }
        });
    }

    fn retry(&mut self) {
        self.leases.retry();
    }

    fn next_deadline(&self) -> Option<u64> {
        self.leases.next_deadline()
    }
}

/// Returns the claim in a record, if the record is a claim that is held.
pub fn held(record: StoredRecord<'_>) -> Option<Claim> {
    if record.kind() != Claim::KIND {
        return None;
    }
    record.decode::<Claim>().filter(|claim| claim.hold.is_some())
}

/// Returns the claim in a record, if the record is a claim whose tasks wait for the decision on a loss.
pub fn blocked(record: StoredRecord<'_>) -> Option<Claim> {
    if record.kind() != Claim::KIND {
        return None;
    }
    record.decode::<Claim>().filter(|claim| claim.blocking_loss().is_some())
}

/// Returns whether a task has to stop because one of its claims is held, or waits for the decision on a loss. A backup
/// stops only the tasks that can write.
pub fn must_stop(state: &State, task: &Task) -> bool {
    if task.node_id.is_none() || task.status.state.is_terminal() {
        return false;
    }
    let is_held =
        |claim: &Claim| claim.hold.is_some() && (claim.backup_hold().is_none() || mounts::can_write(task, &claim.name));
    claims(state, task).iter().any(|claim| is_held(claim) || claim.blocking_loss().is_some())
}

/// Returns the tasks that may still use a claim's volume. The list is empty if the claim's node is down, because such a
/// node never reports that its tasks have ended.
pub fn awaited<'a>(state: &'a State, claim: &Claim) -> Vec<&'a Task> {
    let is_up = state.node(claim.node).is_some_and(|node| node.status.state != NodeState::Down);
    if is_up { holders(state, claim).collect() } else { Vec::new() }
}

/// Returns the claims with these names. Fails unless the hold `id` still holds all of them.
pub fn claims_of(state: &State, id: u64, names: &BTreeSet<String>) -> Result<Vec<Claim>, Status> {
    let mut claims = Vec::new();
    for name in names {
        match find(state, name) {
            Some(claim) if claim.hold.is_some_and(|hold| hold.id == id) => claims.push(claim),
            _ => {
                let seconds = LEASE_MS / 1000;
                let why = format!("the leader has not heard from this command for {seconds} s, and has ended its hold");
                return Err(Status::new(Code::Aborted, why).with_hint("run the command again"));
            }
        }
    }
    Ok(claims)
}

/// Returns the writes that renew the hold of these claims.
///
/// `installs_on` is a node that is about to install new copies. No task may use those copies before the commit. So the
/// node is added to `outdated_on` in each claim that is bound to a different node.
pub fn renew(state: &State, claims: Vec<Claim>, installs_on: Option<NodeId>) -> Vec<Operation> {
    let mut operations = Vec::new();
    for mut claim in claims {
        claim.hold = claim.hold.map(|hold| Hold { renewals: hold.renewals + 1, ..hold });
        if let Some(node) = installs_on
            && node != claim.node
        {
            claim.outdated_on.insert(node);
        }
        operations.extend(records::put_admitted(state, &claim));
    }
    operations
}

/// Returns the writes that end a hold and leave each claim on its node.
///
/// A claim that was made only for the hold is removed. It stays if it lists a node with an outdated copy, because the
/// claim keeps tasks off that copy.
pub fn end(state: &State, claims: Vec<Claim>) -> Vec<Operation> {
    let mut operations = Vec::new();
    for claim in claims {
        let is_provisional = claim.hold.is_some_and(|hold| hold.is_provisional);
        if is_provisional && claim.outdated_on.is_empty() {
            operations.extend(records::remove::<Claim>(state, &claim.name));
        } else {
            operations.extend(records::put_admitted(state, &Claim { hold: None, ..claim }));
        }
    }
    operations
}

/// Returns the writes that end a hold, and that bind the claims named in `rebound` to the node `to`. The value in
/// `rebound` says whether the volume exists on that node. Fails while a task still uses one of the volumes.
pub fn commit(
    state: &State,
    claims: Vec<Claim>,
    to: NodeId,
    rebound: &BTreeMap<String, bool>,
) -> Result<Vec<Operation>, Status> {
    let gone = || Status::new(Code::FailedPrecondition, "the node was removed from the swarm meanwhile");
    let hostname = &state.node(to).ok_or_else(gone)?.description.hostname;
    let mut operations = Vec::new();
    for mut claim in claims {
        if let Some(task) = awaited(state, &claim).first() {
            return Err(Status::new(Code::FailedPrecondition, format!("task {} still uses it", task.full_name())));
        }
        let hold = claim.hold.take();
        if let Some(hold) = hold
            && let Some(exists) = rebound.get(&claim.name)
        {
            claim.outdated_on.insert(claim.node);
            claim.outdated_on.retain(|node| *node != to && state.node(*node).is_some());
            claim.node = to;
            claim.hostname.clone_from(hostname);
            claim.exists = *exists;
            claim.generation = hold.generation;
            claim.mount_point = None;
            claim.loss = None;
        }
        operations.extend(records::put_admitted(state, &claim));
    }
    Ok(operations)
}

/// Returns the writes which record that `node` no longer has an outdated copy of the volume `name`. Fails if the
/// volume's generation is no longer `generation`, or if the volume is held again.
pub fn retired(state: &State, name: &str, node: NodeId, generation: u64) -> Result<Vec<Operation>, Status> {
    let record = places::history(state, name).filter(|record| record.generation == generation && record.hold.is_none());
    let mut record = record.ok_or_else(|| Status::new(Code::Aborted, "the volume was moved again meanwhile"))?;
    record.outdated_on.remove(&node);
    Writer::new(state).put(&record)
}

/// Fails if the claim `name` is held. Also fails if `node`, the claim's future node, has an outdated copy.
pub(super) fn check_free(state: &State, name: &str, node: Option<NodeId>) -> Result<(), Status> {
    let Some(record) = places::history(state, name) else { return Ok(()) };
    if record.backup_hold().is_some() {
        return Err(Status::new(Code::Aborted, format!("a backup has stopped the tasks of {name}"))
            .with_hint("run the command again when it has ended"));
    }
    if record.hold.is_some() {
        return Err(under_way(name));
    }
    if node.is_some_and(|node| record.outdated_on.contains(&node)) {
        let hint = format!(
            "`skep volume export --node NODE {name}` reads that copy, and `skep volume import --node NODE {name}` replaces it"
        );
        let why = "that node has a copy which a move, an import or a restore has replaced";
        return Err(Status::new(Code::FailedPrecondition, why).with_hint(hint));
    }
    Ok(())
}

/// Returns the error for a request that must wait until the hold of `name` has ended.
pub fn under_way(name: &str) -> Status {
    Status::new(Code::Aborted, format!("a move, an import, a restore or a backup of {name} is under way"))
        .with_hint(format!("if its command was killed, it ends within {} s", LEASE_MS / 1000))
}
