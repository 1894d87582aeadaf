//! Lists the node's tasks for a person who works on the node without a manager.

use super::Machine;
use skep_base::types::object::{Task, TaskState, TaskStatus};

impl Machine {
    /// Returns the tasks that an executor holds. Each has only its id, its names and its states.
    ///
    /// The service's name is empty if this daemon has never had the whole task.
    pub fn held_tasks(&self) -> Vec<Task> {
        let mut tasks = Vec::new();
        for (id, entry) in &self.tasks {
            let (Some(_), Some(status)) = (entry.holder, &entry.status) else { continue };
            let mut task = Task { id: *id, slot: entry.slot, node_id: Some(self.node.id), ..Task::default() };
            task.service_annotations.name = entry.service_name.clone().unwrap_or_default();
            task.desired_state = entry.assigned.as_ref().map_or(TaskState::Running, |assigned| assigned.desired_state);
            // Readers take a stopped task without `applied_by` for one that never ran.
            task.status = TaskStatus { applied_by: Some(self.node.id), ..status.clone() };
            tasks.push(task);
        }
        tasks
    }
}
