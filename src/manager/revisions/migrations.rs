//! Finds the one-shot jobs that a change of a stack must wait for, because they may be migrations.
//!
//! The holder of the lease first names these jobs in `StackLease::held_jobs`, so that no retry starts. It then waits
//! until none of their tasks [is running](is_running).

use std::collections::BTreeSet;

use crate::settings::dependencies;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::{ServiceSpec, Task, TaskState};

/// Returns the one-shot jobs of a Compose project that are among the `disturbed` services, or depend on one of them.
pub fn endangered_jobs(stack: &[ServiceSpec], disturbed: &BTreeSet<String>) -> BTreeSet<String> {
    let mut jobs = BTreeSet::new();
    for spec in stack {
        let name = &spec.annotations.name;
        let is_one_shot =
            spec.is_of_compose() && spec.mode.is_job() && !spec.annotations.labels.contains_key(SCHEDULE.key);
        if is_one_shot && (disturbed.contains(name) || !dependencies::of(name, stack).is_disjoint(disturbed)) {
            jobs.insert(name.clone());
        }
    }
    jobs
}

/// Returns whether the program of a job's task runs, or its node may start it at any moment.
pub fn is_running(task: &Task) -> bool {
    let is_released = task.is_wanted() && task.desired_state > TaskState::Ready;
    is_released && (TaskState::Assigned..=TaskState::Running).contains(&task.status.state)
}
