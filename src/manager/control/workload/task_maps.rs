//! What a node asks for a task with the label `skep.maps`. Each request is checked against the task's node and label.

use super::super::write::Reject;
use crate::{exclusive, maps};
use skep_base::types::labels::MAPS;
use skep_base::types::map::{self, Access, MapWrite};
use skep_base::types::object::Task;
use skep_base::types::{Code, NodeId, ObjectId, Operation, Status};
use skep_consensus::store::State;

/// Refuses a read of `map` that the task may not make.
pub fn check_read(state: &State, node: NodeId, task: ObjectId, map: &str) -> Result<(), Status> {
    let task = own_task(state, node, task)?;
    access(task, map)?;
    check_is_live(task)
}

/// Returns the operations of a task's write.
pub(super) fn write(state: &State, node: NodeId, task: ObjectId, write: &MapWrite) -> Result<Vec<Operation>, Reject> {
    let operations = || {
        let task = own_task(state, node, task)?;
        if access(task, &write.map)? == Access::ReadOnly {
            return Err(denied(format!("this task may only read the map {:?}", write.map)));
        }
        if !task.is_exclusive() {
            check_is_live(task)?;
            return maps::write(state, write);
        }
        if task.status.state.is_terminal() || !exclusive::is_permitted(state, task) {
            return Err(Status::new(map::REVOKED, "this exclusive task is revoked or has ended"));
        }
        let mut operations = maps::write(state, write)?;
        operations.push(exclusive::require_same_holder(state, task));
        Ok(operations)
    };
    operations().map_err(Reject::Precondition)
}

fn own_task(state: &State, node: NodeId, id: ObjectId) -> Result<&Task, Status> {
    let task = state.task(id).filter(|task| task.node_id == Some(node));
    task.ok_or_else(|| denied(format!("the swarm has no task {id} on this node")))
}

fn access(task: &Task, map: &str) -> Result<Access, Status> {
    let granted = MAPS.of(&task.service_annotations.labels);
    granted.get(map).copied().ok_or_else(|| denied(format!("the label {} does not name the map {map:?}", MAPS.key)))
}

fn check_is_live(task: &Task) -> Result<(), Status> {
    if task.status.state.is_terminal() { Err(denied("this task has ended".to_owned())) } else { Ok(()) }
}

fn denied(message: String) -> Status {
    Status::new(Code::PermissionDenied, message)
}
