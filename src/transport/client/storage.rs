//! Reads of the volumes that are pinned to nodes, and of the images that were pushed to the swarm.

use std::time::Duration;

use super::{Client, ClientError};
use skep_base::types::workload::pushed::ImageSummary;
use skep_base::types::workload::volumes::VolumeSummary;
use skep_base::types::workload::volumes::transfer::{Intent, Plan};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};

impl Client {
    #[doc(hidden)]
    pub fn plan_transfer(&mut self, intent: &Intent, timeout: Duration) -> Result<Plan, ClientError> {
        match self.read_workload(WorkloadRead::PlanTransfer(intent.clone()), false, timeout)? {
            WorkloadAnswer::TransferPlan(json) => {
                serde_json::from_slice(json.as_bytes()).map_err(|_| self.unexpected())
            }
            _ => Err(self.unexpected()),
        }
    }

    /// All claims, in order of name.
    #[doc(hidden)]
    pub fn volumes(&mut self, stale: bool, timeout: Duration) -> Result<Vec<VolumeSummary>, ClientError> {
        let mut all = Vec::<VolumeSummary>::new();
        loop {
            let after = all.last().map(|volume| volume.claim.name.clone()).unwrap_or_default();
            match self.read_workload(WorkloadRead::Volumes { after }, stale, timeout)? {
                WorkloadAnswer::Volumes(page) if page.is_empty() => return Ok(all),
                WorkloadAnswer::Volumes(page) => all.extend(page),
                _ => return Err(self.unexpected()),
            }
        }
    }

    /// All versions of all pushed images, in order of name and newest first.
    #[doc(hidden)]
    pub fn images(&mut self, stale: bool, timeout: Duration) -> Result<Vec<ImageSummary>, ClientError> {
        let mut all = Vec::<ImageSummary>::new();
        loop {
            let after = all.last().map(|image| image.name.clone()).unwrap_or_default();
            match self.read_workload(WorkloadRead::Images { after }, stale, timeout)? {
                WorkloadAnswer::Images(page) if page.is_empty() => return Ok(all),
                WorkloadAnswer::Images(page) => all.extend(page),
                _ => return Err(self.unexpected()),
            }
        }
    }

    /// For each reference, the pushed image that it means.
    #[doc(hidden)]
    pub fn find_images(
        &mut self,
        references: Vec<String>,
        timeout: Duration,
    ) -> Result<Vec<Option<ImageSummary>>, ClientError> {
        if references.is_empty() {
            return Ok(Vec::new());
        }
        match self.read_workload(WorkloadRead::FindImages(references), false, timeout)? {
            WorkloadAnswer::FoundImages(found) => Ok(found),
            _ => Err(self.unexpected()),
        }
    }
}
