//! Updates the claims of a task once the task runs.
//!
//! The controller notes in each claim that its volume exists. From then on, the node never creates an empty volume to
//! replace a missing one. If a service was pinned while its task was being assigned, the controller makes the missing
//! claims. For a volume without a claim, it records on which node the volume is used (`places`).
//!
//! It also records the losses that nodes find after a boot (`emptied`).

use std::collections::BTreeSet;

use super::{emptied, find, hostnames, mounts, names, new_claim, per_node, places};
use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::records::{self, Writer};
use skep_base::types::object::{Node, NodeState, Service, Task, TaskState};
use skep_base::types::workload::volumes::{self, Claim};
use skep_base::types::{NodeId, ObjectId, Operation, Timestamp};
use skep_consensus::store::State;

/// The controller that records on which node a task's volumes exist, once the task has begun to run.
#[derive(Debug, Default)]
pub struct ClaimKeeper {
    tasks: Dirty<ObjectId>,
    /// The nodes that may have found a volume empty.
    nodes: Dirty<NodeId>,
}

impl Controller for ClaimKeeper {
    fn rebuild(&mut self, state: &State) {
        *self = Self::default();
        let has_finding = |node: &&Node| !node.description.facts().emptied_volumes.is_empty();
        self.nodes.extend(state.nodes().filter(has_finding).map(|node| node.id));
    }

    fn found(&mut self, _: &State, tasks: &[&Task]) {
        let running = tasks.iter().filter(|task| task.status.state == TaskState::Running);
        self.tasks.extend(running.filter(|task| has_volumes(task)).map(|task| task.id));
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        if let Changed::Task { old: Some(old), new: Some(new) } = change
            && old.status.state < TaskState::Running
            && matches!(new.status.state, TaskState::Running | TaskState::Complete)
            && has_volumes(new)
        {
            self.tasks.mark(new.id);
        }
        if let Changed::Node { old: Some(old), new: Some(new) } = change
            && old.description != new.description
            && old.description.facts().emptied_volumes != new.description.facts().emptied_volumes
        {
            self.nodes.mark(new.id);
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let mut updates = ClaimUpdates { state, writer: Writer::new(state), written: BTreeSet::new() };
        self.tasks.drain(clock.now_ms(), batch, |id, batch| {
            let task = state.task(id)?;
            let node = state.node(task.node_id?)?;
            if node.status.state == NodeState::Down {
                return None;
            }
            let service = if task.is_wanted() { task.owner_id().and_then(|id| state.service(id)) } else { None };
            if task.is_wanted() {
                updates.note_places(task, service, node.id, batch);
            }
            updates.note_existence(task, service, node.id, batch);
            let is_complete = updates.put_all(hostnames::remember(state, task), batch);
            if is_complete { None } else { Some(clock.now_ms() + 1) }
        });
        self.nodes.drain(clock.now_ms(), batch, |id, batch| {
            let claims = emptied::with_new_losses(state, state.node(id)?, Timestamp(clock.wall_ms()));
            if updates.put_all(claims, batch) { None } else { Some(clock.now_ms() + 1) }
        });
    }

    fn retry(&mut self) {
        self.tasks.retry();
        self.nodes.retry();
    }

    fn next_deadline(&self) -> Option<u64> {
        self.tasks.next_deadline().into_iter().chain(self.nodes.next_deadline()).min()
    }
}

/// Collects the writes to claims for one batch of the controller.
struct ClaimUpdates<'a> {
    state: &'a State,
    writer: Writer<'a, Claim>,
    /// The volumes whose record this batch already writes. One change may write each record only once.
    written: BTreeSet<String>,
}

impl ClaimUpdates<'_> {
    fn is_pinned(&self, service: Option<&Service>, name: &str) -> bool {
        service.is_some_and(|service| per_node::is_pinned_by(self.state, service, name))
    }

    /// Records that the task's volumes which get no claim were last used on `node`.
    fn note_places(&mut self, task: &Task, service: Option<&Service>, node: NodeId, batch: &mut Batch) {
        for name in places::own_names(task) {
            if find(self.state, &name).is_some() || self.is_pinned(service, &name) {
                continue;
            }
            // A one-off task must not change the recorded node. The service's next task would go there, without data.
            if task.is_one_off() && places::place(self.state, &name).is_some_and(|place| place.exists) {
                continue;
            }
            if self.written.insert(name.clone()) {
                push_all(batch, places::note(self.state, &mut self.writer, &name, node, Some(task)));
            }
        }
    }

    /// Sets `exists` in each of the task's claims that is bound to `node`. A volume that `service` pins gets a
    /// claim if it has none.
    fn note_existence(&mut self, task: &Task, service: Option<&Service>, node: NodeId, batch: &mut Batch) {
        for name in names(task) {
            let claim = match find(self.state, &name) {
                Some(claim) => claim,
                None if volumes::is_name(&name) && self.is_pinned(service, &name) => new_claim(self.state, &name, node),
                None => continue,
            };
            if claim.node != node || claim.exists {
                continue;
            }
            if self.written.insert(name) {
                let stack = claim.stack.clone().or_else(|| mounts::claimant(task, &claim.name));
                push_all(batch, records::put_admitted(self.state, &Claim { exists: true, stack, ..claim }));
            }
        }
    }

    /// Stores changed claims. Returns false if the batch already writes one of them. The caller must then try again in
    /// the next batch.
    fn put_all(&mut self, claims: impl IntoIterator<Item = Claim>, batch: &mut Batch) -> bool {
        let mut is_complete = true;
        for claim in claims {
            if self.written.insert(claim.name.clone()) {
                push_all(batch, records::put_admitted(self.state, &claim));
            } else {
                is_complete = false;
            }
        }
        is_complete
    }
}

fn push_all(batch: &mut Batch, operations: Vec<Operation>) {
    for operation in operations {
        batch.push(operation);
    }
}

/// Returns whether the task mounts a volume or a path that can have a claim.
fn has_volumes(task: &Task) -> bool {
    task.spec.container().is_some_and(|container| !container.mounts.is_empty()) && !names(task).is_empty()
}
