//! Finds the one-shot jobs whose work a restore has undone, so that a deploy runs them again.

use std::collections::BTreeSet;

use super::NAMESPACE_LABEL;
use super::swarm::Swarm;
use super::up_defaults::is_completed_job;
use skep_base::types::ObjectId;
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::backup::BackupState;
use skep_transport::client::ClientError;

impl Swarm<'_> {
    /// Returns the jobs of `stack` that have not run since a restore has noted them. `services` are the swarm's.
    pub(super) fn undone_jobs(
        &mut self,
        stack: &str,
        services: &[ServiceSummary],
    ) -> Result<BTreeSet<ObjectId>, ClientError> {
        let is_own = |summary: &&ServiceSummary| {
            summary.service.spec.annotations.labels.get(NAMESPACE_LABEL).is_some_and(|name| name == stack)
        };
        let jobs: Vec<_> = services.iter().filter(is_own).filter(|summary| is_completed_job(summary)).collect();
        if jobs.is_empty() {
            return Ok(BTreeSet::new());
        }

        let states = self.client.records::<BackupState>("", false, self.timeout)?;
        let mut undone = BTreeSet::new();
        for ServiceSummary { service, .. } in jobs {
            let mut noted = states.iter().filter_map(|state| state.value.undone_jobs.get(&service.id));
            if noted.any(|iteration| service.job_status.is_some_and(|job| job.iteration == *iteration)) {
                undone.insert(service.id);
            }
        }
        Ok(undone)
    }
}
