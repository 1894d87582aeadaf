//! Restarts a task in place, in a new container.
//!
//! The ended container cannot simply be started: it mounts secrets that are deleted, and may name networks that are gone.

use super::engine::EngineError;
use super::task::{Order, Step, Task};
use crate::executor::Launch;
use skep_base::http::{Query, encode_path};
use skep_base::types::Timestamp;
use skep_base::types::object::TaskState;

impl Task {
    /// Takes a request to restart, unless the task has restarted since it was made. Returns whether it did.
    pub(super) fn plan_restart(&mut self, launch: Box<Launch>) -> bool {
        let status = &self.record.status;
        let is_due = launch.restart.as_ref().is_some_and(|it| it.follows(status.state, Timestamp(status.time_ms)));
        if is_due {
            self.next_run = Some(launch);
        }
        is_due
    }

    /// Puts the ended container away, and makes this a task that has yet to start. May be repeated after an error.
    pub(super) fn restart_if_planned(&mut self, step: &Step<'_>) -> Result<(), EngineError> {
        let Some(launch) = self.next_run.clone() else { return Ok(()) };
        if step.order > Order::Run {
            self.next_run = None;
            self.report(step, TaskState::Shutdown, TaskState::Shutdown.name(), "");
            return Ok(());
        }
        self.release(step.shared, &step.engine)?;
        let container = self.record.container.clone();
        let mut first_container = self.record.first_container.clone();
        if container.is_empty() || container == first_container {
            // The former attempt has created no container.
        } else if first_container.is_empty() {
            rename(step, &container, &format!("crashed.{}", launch.task.full_name()))?;
            first_container = container;
        } else {
            step.engine.remove(&container)?;
        }
        step.shared.networks.resume();
        *self = Self::new(*launch);
        self.record.first_container = first_container;
        step.shared.publish(self.id, &self.record);
        Ok(())
    }
}

/// The engine refuses if the container is gone, or has the name from an earlier attempt.
fn rename(step: &Step<'_>, container: &str, name: &str) -> Result<(), EngineError> {
    let target = format!("/containers/{}/rename?{}", encode_path(container), Query::default().with("name", name));
    match step.engine.call("POST", &target, None) {
        Ok(_) | Err(EngineError::Refused { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
