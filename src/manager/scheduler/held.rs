//! The room that an update frees, which stays with its service until the next task is placed.
//!
//! A pending task of another service would otherwise take it between the old task's end and the new task's start, and leave
//! room neither for the update nor for its rollback. Services that hold room may take each other's, so that two can swap nodes.
//! A new leader finds it again from the ended tasks; see [`room_holder`].

use std::collections::BTreeMap;

use super::load::{Loads, holds_resources, host_ports, reservations};
use super::slot_tasks;
use skep_base::types::object::{Service, Task, TaskState, UpdateState};
use skep_base::types::{NodeId, ObjectId, Selector};
use skep_consensus::store::State;

#[derive(Debug, Default)]
pub(super) struct HeldRoom {
    /// Each service's ended tasks as they were before their end, by node and id. No inner map is empty.
    of_service: BTreeMap<ObjectId, BTreeMap<(NodeId, ObjectId), Task>>,
    is_counted: bool,
}

impl HeldRoom {
    /// Holds the room of each [`room_holder`], unless a task has taken it. `loads` has all tasks, and is left as it was.
    pub fn of_state(state: &State, loads: &mut Loads) -> Self {
        let mut held = Self { is_counted: true, ..Self::default() };
        for service in state.services().filter(|service| is_updating(service)) {
            let ended = state.tasks(Selector::Service(service.id)).filter(|task| task.status.state.is_terminal());
            for task in ended.filter(|task| room_holder(state, task).is_some_and(|holder| holder.id == task.id)) {
                let Some(node) = task.node_id.and_then(|id| state.node(id)) else { continue };
                let is_port_taken = host_ports(task).any(|port| loads.of(node.id).uses_port(task, port));
                let task = placeholder(task);
                loads.count(&task, 1);
                if is_port_taken || loads.of(node.id).exceeds(node) {
                    loads.count(&task, -1);
                } else {
                    held.of_service.entry(service.id).or_default().insert((node.id, task.id), task);
                }
            }
        }
        held.uncount(loads);
        held
    }

    /// Returns whether room was released.
    pub fn task_changed(&mut self, state: &State, old: &Task, new: &Task) -> bool {
        let Some((service, node)) = new.service_id.zip(new.node_id) else { return false };
        match (holds_resources(old), holds_resources(new)) {
            (false, true) => return self.release_one(service, node),
            (true, false) if state.service(service).is_some_and(is_updating) && leaves_room(state, new) => {
                self.of_service.entry(service).or_default().insert((node, old.id), placeholder(old));
            }
            _ => {}
        }
        false
    }

    /// Returns whether room was released.
    pub fn service_changed(&mut self, old: &Service, new: Option<&Service>) -> bool {
        !new.is_some_and(is_updating) && self.of_service.remove(&old.id).is_some()
    }

    /// Makes `loads` what the tasks of `service` may see. [`Self::uncount`] must follow before the next change.
    pub fn count_for(&mut self, service: Option<ObjectId>, loads: &mut Loads) {
        self.set_counted(!service.is_some_and(|id| self.of_service.contains_key(&id)), loads);
    }

    pub fn uncount(&mut self, loads: &mut Loads) {
        self.set_counted(false, loads);
    }

    fn set_counted(&mut self, is_counted: bool, loads: &mut Loads) {
        if std::mem::replace(&mut self.is_counted, is_counted) != is_counted {
            let sign = if is_counted { 1 } else { -1 };
            for task in self.of_service.values().flat_map(BTreeMap::values) {
                loads.count(task, sign);
            }
        }
    }

    /// A task of the service was assigned to `node`. It need not be of the slot that freed the room.
    fn release_one(&mut self, service: ObjectId, node: NodeId) -> bool {
        let Some(held) = self.of_service.get_mut(&service) else { return false };
        match held.range((node, ObjectId(0))..=(node, ObjectId(u128::MAX))).next() {
            Some((&key, _)) => drop(held.remove(&key)),
            None => drop(held.pop_first()),
        }
        if held.is_empty() {
            self.of_service.remove(&service);
        }
        true
    }
}

/// Whether an update or a rollback is under way.
pub fn is_updating(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted))
}

/// The last task that had a node in the slot of `task`, while an update has yet to give the slot its next one.
pub fn room_holder<'a>(state: &'a State, task: &Task) -> Option<&'a Task> {
    state.service(task.service_id?).filter(|service| is_updating(service))?;
    let last = slot_tasks(state, task).filter(|it| it.was_assigned()).max_by_key(|it| it.meta.version);
    last.filter(|last| leaves_room(state, last))
}

/// A copy that holds the task's resources, and does not count as a replica.
fn placeholder(task: &Task) -> Task {
    let mut task = task.clone();
    task.status.state = TaskState::Running;
    task.desired_state = TaskState::Shutdown;
    task
}

/// Whether a task that has ended frees something that its slot needs again.
fn leaves_room(state: &State, ended: &Task) -> bool {
    (reservations(ended).is_some() || host_ports(ended).next().is_some())
        && ended.desired_state < TaskState::Remove
        && !slot_tasks(state, ended).any(holds_resources)
}
