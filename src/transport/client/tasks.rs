//! Finds the tasks behind containers and figures of usage, and writes one-off tasks.

use std::time::Duration;

use super::services::all_pages;
use super::{Client, ClientError};
use skep_base::types::ObjectId;
use skep_base::types::workload::TaskSummary;
use skep_base::types::workload::one_off::Step;
use skep_base::types::workload::wire::{RunningTask, WorkloadAnswer, WorkloadRead, WorkloadWrite};

impl Client {
    /// Returns the id of a task that the step creates.
    #[doc(hidden)]
    pub fn write_one_off(&mut self, service: &str, step: Step, timeout: Duration) -> Result<ObjectId, ClientError> {
        Ok(self.write_workload(WorkloadWrite::OneOff { service: service.to_owned(), step }, None, timeout)?.id)
    }

    /// From the manager's own state. `container` is a name, or at least 12 digits of an id.
    #[doc(hidden)]
    pub fn task_of_container(
        &mut self,
        container: &str,
        timeout: Duration,
    ) -> Result<Option<TaskSummary>, ClientError> {
        match self.read_workload(WorkloadRead::TaskOfContainer(container.to_owned()), true, timeout)? {
            WorkloadAnswer::Tasks(page) => Ok(page.items.into_iter().next()),
            _ => Err(self.unexpected()),
        }
    }

    /// Of these services, or of all.
    pub(crate) fn running_tasks(
        &mut self,
        services: &[String],
        stale: bool,
        timeout: Duration,
    ) -> Result<Vec<RunningTask>, ClientError> {
        all_pages(|after| {
            match self.read_workload(
                WorkloadRead::RunningTasks { services: services.to_vec(), after },
                stale,
                timeout,
            )? {
                WorkloadAnswer::RunningTasks(page) => Ok(page),
                _ => Err(self.unexpected()),
            }
        })
    }
}
