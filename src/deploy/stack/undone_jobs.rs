//! Finds the one-shot jobs whose work a restore has undone, so that a deploy runs them again.

use std::collections::BTreeSet;

use super::NAMESPACE_LABEL;
use super::swarm::Swarm;
use super::up_defaults::is_completed_job;
use skep_base::types::api::Filter;
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::backup::{BackupState, database};
use skep_base::types::{Kind, Object, ObjectId};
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
        // An older swarm has no such notes, and may log a deployer's read as a denial.
        if jobs.is_empty() || self.feature_level()? < database::LEVEL {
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

    fn feature_level(&mut self) -> Result<u32, ClientError> {
        let level_of = |object: Object| if let Object::Cluster(cluster) = object { cluster.feature_level } else { 0 };
        let levels = self.client.list_as(Kind::Cluster, &Filter::default(), false, self.timeout, level_of)?;
        Ok(levels.into_iter().max().unwrap_or(0))
    }
}
