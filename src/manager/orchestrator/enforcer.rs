//! What a change of a node means for its tasks, across services.
//!
//! Tasks that no longer fit are stopped, newest first. Tasks that nobody will ever report on are marked as orphaned, so that
//! they can be reaped. Constraints are the orchestrator's: it sees them beside the service.

use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::scheduler::{NodeLoad, holds_resources};
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Node, NodeState, Task, TaskState, TaskStatus};
use skep_base::types::workload::change::TaskEdit;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::{NodeId, Selector, Timestamp};
use skep_consensus::store::State;

#[derive(Debug, Default)]
pub(super) struct Enforcer {
    dirty: Dirty<NodeId>,
}

impl Controller for Enforcer {
    fn rebuild(&mut self, _: &State) {
        *self = Self::default();
    }

    fn found(&mut self, _: &State, tasks: &[&Task]) {
        let nodes = tasks.iter().filter(|task| holds_resources(task)).filter_map(|task| task.node_id);
        for node in nodes {
            self.dirty.mark_later(node);
        }
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        match change {
            Changed::Node { old, new } => self.dirty.extend(new.or(old).map(|node| node.id)),
            Changed::Task { old, new: Some(new) } if holds_resources(new) => {
                // The scheduler decided from a state that may be older than the node's last change.
                let is_assignment = !old.is_some_and(holds_resources);
                let reserves = new.spec.resources.as_ref().is_some_and(|resources| resources.reservations.is_some());
                let may_not_fit = |node: &Node| reserves || lacks_executor(node, new);
                let needs_look =
                    |node: &Node| node.status.state == NodeState::Down || is_assignment && may_not_fit(node);
                self.dirty.extend(new.node_id.filter(|id| state.node(*id).is_none_or(needs_look)));
            }
            _ => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.dirty.drain(clock.now_ms(), batch, |node, batch| reconcile(clock, state, node, batch));
    }

    fn retry(&mut self) {
        self.dirty.retry();
    }

    fn backlog(&self) -> Option<(&'static str, usize)> {
        Some(("enforcer", self.dirty.backlog()))
    }

    fn next_deadline(&self) -> Option<u64> {
        self.dirty.next_deadline()
    }
}

fn reconcile(clock: &Clock, state: &State, id: NodeId, batch: &mut Batch) -> Option<u64> {
    let now_ms = clock.now_ms();
    let mut tasks: Vec<&Task> = state.tasks(Selector::Node(id.into())).filter(|task| holds_resources(task)).collect();
    tasks.order_by_key(|task| (clock.created_ms(task), task.meta.created_at));
    let node = state.node(id);
    // The tasks of an unattended node still run, and may have traffic.
    let down = node.filter(|node| node.status.state == NodeState::Down && !node.is_unattended());
    let orphaned_at_ms =
        down.map(|node| clock.restarted_ms(clock.node_updated_ms(node)).saturating_add(ORPHAN_AFTER_MS));
    let mut load = NodeLoad::default();
    for task in tasks {
        if batch.is_full() {
            break;
        }
        match node {
            None => orphan(clock, task, "its node was removed", batch),
            Some(node) if lacks_executor(node, task) => {
                orphan(clock, task, "its node no longer has the executor", batch);
            }
            // A task that is still wanted belongs to a service that waits for the node.
            Some(_)
                if !task.is_wanted()
                    && orphaned_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
                    && !crate::exclusive::is_awaited(state, task) =>
            {
                orphan(clock, task, "its node has been down for a day", batch);
            }
            Some(node) if task.is_wanted() && !fits(node, &mut load, task) => {
                batch.edit(task, TaskEdit::SetDesiredState(TaskState::Shutdown));
            }
            Some(_) => {}
        }
    }
    orphaned_at_ms.filter(|at_ms| *at_ms > now_ms)
}

fn lacks_executor(node: &Node, task: &Task) -> bool {
    node.description.executor(task.spec.executor()) == ExecutorState::Missing
}

/// Adds the task to `load` if the node has room for it.
fn fits(node: &Node, load: &mut NodeLoad, task: &Task) -> bool {
    load.claim(task, &task.assigned_generic_resources, 1);
    let exceeds = load.exceeds(node);
    if exceeds {
        load.claim(task, &task.assigned_generic_resources, -1);
    }
    !exceeds
}

fn orphan(clock: &Clock, task: &Task, why: &str, batch: &mut Batch) {
    let timestamp = Timestamp(clock.wall_ms());
    let state = TaskState::Orphaned;
    let message = why.to_owned();
    batch.edit(task, TaskEdit::SetStatus(TaskStatus { timestamp, state, message, ..TaskStatus::default() }.into()));
}

/// As in SwarmKit.
const ORPHAN_AFTER_MS: u64 = 24 * 3_600_000;
