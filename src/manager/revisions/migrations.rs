//! Finds the one-shot jobs that a change of a stack must wait for, because they may be migrations.
//!
//! The holder of the lease first names these jobs in `StackLease::held_jobs`, so that no retry starts. It then waits
//! until none of their tasks [is running](is_running).

use std::collections::{BTreeMap, BTreeSet};

use crate::settings::dependencies;
use skep_base::types::Revision;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::{Service, ServiceSpec, Task, TaskState};

/// Returns the one-shot jobs of a Compose project that are among the `disturbed` services, or depend on one of them.
pub fn endangered_jobs(stack: &[ServiceSpec], disturbed: &BTreeSet<String>) -> BTreeSet<String> {
    let mut jobs = BTreeSet::new();
    for spec in stack {
        let name = &spec.annotations.name;
        if is_one_shot(spec) && (disturbed.contains(name) || !dependencies::of(name, stack).is_disjoint(disturbed)) {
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

/// Returns a one-shot job that a deploy has run, and that has completed a task. `written` has the jobs with which that
/// deploy may have migrated the data, each with the store's revision at its write.
pub fn completed_job(stack: &[Service], tasks: &[Task], written: &BTreeMap<String, Revision>) -> Option<String> {
    for job in stack.iter().filter(|service| is_one_shot(&service.spec)) {
        let name = &job.spec.annotations.name;
        let Some(written_at) = written.get(name) else { continue };
        let iteration = job.job_status.map(|status| status.iteration);
        let mut run = tasks.iter().filter(|task| task.service_id == Some(job.id) && task.job_iteration == iteration);
        // A write that changes only a label starts no run, and leaves the tasks of the last one as they are.
        if run.any(|task| task.status.state == TaskState::Complete && task.meta.version > *written_at) {
            return Some(name.clone());
        }
    }
    None
}

fn is_one_shot(spec: &ServiceSpec) -> bool {
    spec.is_of_compose() && spec.mode.is_job() && !spec.annotations.labels.contains_key(SCHEDULE.key)
}
