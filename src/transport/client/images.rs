//! Pushed images, pinned volumes, and the reads that lead to the tasks behind containers and figures.

use std::time::Duration;

use super::services::all_pages;
use super::{Client, ClientError};
use crate::base::types::workload::TaskSummary;
use crate::base::types::workload::pushed::ImageSummary;
use crate::base::types::workload::stream::LEVEL;
use crate::base::types::workload::volumes::VolumeSummary;
use crate::base::types::workload::wire::{RunningTask, WorkloadAnswer, WorkloadRead};

impl Client {
    /// All versions of all pushed images, in order of name and newest first. An older manager has none.
    pub(crate) fn images(&mut self, stale: bool, timeout: Duration) -> Result<Vec<ImageSummary>, ClientError> {
        let mut all = Vec::<ImageSummary>::new();
        while self.hello.feature_level >= LEVEL {
            let after = all.last().map(|image| image.name.clone()).unwrap_or_default();
            match self.read_workload(WorkloadRead::Images { after }, stale, timeout)? {
                WorkloadAnswer::Images(page) if page.is_empty() => break,
                WorkloadAnswer::Images(page) => all.extend(page),
                _ => return Err(self.unexpected()),
            }
        }
        Ok(all)
    }

    /// All claims, in order of name. An older manager has none.
    pub(crate) fn volumes(&mut self, stale: bool, timeout: Duration) -> Result<Vec<VolumeSummary>, ClientError> {
        let mut all = Vec::<VolumeSummary>::new();
        while self.hello.feature_level >= LEVEL {
            let after = all.last().map(|volume| volume.claim.name.clone()).unwrap_or_default();
            match self.read_workload(WorkloadRead::Volumes { after }, stale, timeout)? {
                WorkloadAnswer::Volumes(page) if page.is_empty() => break,
                WorkloadAnswer::Volumes(page) => all.extend(page),
                _ => return Err(self.unexpected()),
            }
        }
        Ok(all)
    }

    /// For each reference, the pushed image that it means. An older manager has none.
    pub(crate) fn find_images(
        &mut self,
        references: Vec<String>,
        timeout: Duration,
    ) -> Result<Vec<Option<ImageSummary>>, ClientError> {
        if references.is_empty() || self.hello.feature_level < LEVEL {
            return Ok(vec![None; references.len()]);
        }
        match self.read_workload(WorkloadRead::FindImages(references), false, timeout)? {
            WorkloadAnswer::FoundImages(found) => Ok(found),
            _ => Err(self.unexpected()),
        }
    }

    /// From the manager's own state. `container` is a name, or at least 12 digits of an id.
    pub(crate) fn task_of_container(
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
