//! The images that were pushed to the swarm.

use std::time::Duration;

use super::{Client, ClientError};
use crate::base::types::workload::pushed::ImageSummary;
use crate::base::types::workload::stream::LEVEL;
use crate::base::types::workload::wire::{WorkloadAnswer, WorkloadRead};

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
}
