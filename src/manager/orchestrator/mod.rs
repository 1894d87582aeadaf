//! Makes, replaces, stops and deletes the tasks of services and jobs.
//!
//! The orchestrator keeps no state of its own. A pass over a service reads its tasks, groups them into slots (`view`), and
//! takes at most one step in each slot (`plan`). The step's commit causes the next pass. What a later pass must know, such as
//! restart counts and the failures of an update, is in the labels of the slot's newest task (`record`). That task is never
//! reaped, so a new leader continues exactly where the old one was.
//!
//! | file | decides |
//! |---|---|
//! | `replicated`, `global`, `jobs` | which slots a service has |
//! | `slot` | the next step in one slot of a service that runs for ever |
//! | `restart` | whether and when a task that ended is replaced |
//! | `update` | which slots are replaced next in an update, a drain or a rebalance; pause and rollback |
//! | `enforcer` | what happens to tasks whose node has shrunk or is gone for good |
//! | `reaper` | which ended tasks are deleted |
//! | `progress` | how far a service is, for readers |
//!
//! Invariants: a slot has one wanted task, or two during start-first; a task is told to start only when every unwanted task of
//! its slot has ended or is on a lost node; only the orchestrator and the enforcer set desired states, and no controller
//! reports a task as ended while its node may still be heard from.

use std::collections::BTreeSet;

use crate::allocator::Allocator;
use crate::controller::{Batch, Changed, Controller, Dirty};
use crate::scheduler::Scheduler;
use crate::store::State;
use crate::types::object::{Node, ServiceMode, Task, TaskState};
use crate::types::workload::change::TaskEdit;
use crate::types::{ObjectId, Selector};

mod enforcer;
mod global;
mod jobs;
mod plan;
pub mod progress;
mod reaper;
pub mod record;
mod replicated;
mod restart;
mod slot;
pub mod update;
mod view;

use plan::Plan;
use view::View;

/// All controllers of a term.
pub fn controllers() -> Vec<Box<dyn Controller>> {
    vec![
        Box::new(Orchestrator::default()),
        Box::new(Scheduler::default()),
        Box::new(Allocator::default()),
        Box::new(enforcer::Enforcer::default()),
        Box::new(reaper::Reaper::default()),
    ]
}

#[derive(Debug, Default)]
struct Orchestrator {
    dirty: Dirty<ObjectId>,
    /// Services that are gone. Their tasks are stopped in batches of their own, which a leader with a low disk still takes.
    removed: Dirty<ObjectId>,
    /// The services that any change of a node concerns.
    global: BTreeSet<ObjectId>,
}

impl Controller for Orchestrator {
    fn rebuild(&mut self, state: &State) {
        *self = Self::default();
        state.services().for_each(|service| self.changed(state, Changed::Service { old: None, new: Some(service) }));
        self.removed
            .extend(state.all_tasks().filter_map(|task| task.service_id).filter(|id| state.service(*id).is_none()));
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        match change {
            Changed::Service { old, new } => {
                let Some(service) = new.or(old) else { return };
                if new.is_some() { &mut self.dirty } else { &mut self.removed }.mark(service.id);
                match new {
                    Some(_) if service.spec.mode.is_global() => self.global.insert(service.id),
                    _ => self.global.remove(&service.id),
                };
            }
            Changed::Task { old: Some(old), new: Some(new) } if is_plain_progress(old, new) => {}
            Changed::Task { old, new } => self.dirty.extend(new.or(old).and_then(|task| task.service_id)),
            Changed::Node { old: Some(old), new: Some(new) } if is_same_for_tasks(old, new) => {}
            Changed::Node { old, new } => {
                let on_node = new.or(old).into_iter().flat_map(|node| state.tasks(Selector::Node(node.id.into())));
                self.dirty.extend(on_node.filter_map(|task| task.service_id).chain(self.global.iter().copied()));
            }
            Changed::Network { .. } | Changed::Cluster => {}
        }
    }

    fn reconcile(&mut self, now_ms: u64, state: &State, batch: &mut Batch) {
        self.removed.drain(now_ms, batch, |service, batch| reconcile(now_ms, state, service, batch));
        if batch.is_empty() {
            self.dirty.drain(now_ms, batch, |service, batch| reconcile(now_ms, state, service, batch));
        }
    }

    fn retry(&mut self) {
        self.removed.retry();
        self.dirty.retry();
    }

    fn next_deadline(&self) -> Option<u64> {
        self.removed.next_deadline().or(self.dirty.next_deadline())
    }
}

/// Adds the operations that bring one service closer to its spec. Returns when to look again if nothing changes.
fn reconcile(now_ms: u64, state: &State, id: ObjectId, batch: &mut Batch) -> Option<u64> {
    let Some(service) = state.service(id) else {
        for task in state.tasks(Selector::Service(id)).filter(|task| task.desired_state < TaskState::Remove) {
            if batch.is_full() {
                break;
            }
            batch.edit(task, TaskEdit::SetDesiredState(TaskState::Remove));
        }
        return None;
    };
    let view = View::new(now_ms, state, service);
    let mut plan = Plan::new(&view, batch);
    match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicated::reconcile(&mut plan, replicas),
        ServiceMode::Global => global::reconcile(&mut plan),
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => jobs::reconcile(&mut plan),
    }
    plan.finish()
}

/// Whether the first task of a slot has only come closer to running, which no step waits for.
fn is_plain_progress(old: &Task, new: &Task) -> bool {
    let has_records = !old.annotations.labels.is_empty() || !new.annotations.labels.is_empty();
    let is_plain = !has_records && old.desired_state == new.desired_state;
    is_plain && old.status.state >= TaskState::Assigned && !new.status.state.is_terminal()
}

fn is_same_for_tasks(old: &Node, new: &Node) -> bool {
    (&old.spec, &old.status, &old.description, old.role) == (&new.spec, &new.status, &new.description, new.role)
}
