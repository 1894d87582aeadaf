//! Asks the manager's guard about the writes of a plan. The client has no such checks of its own.

use super::step::Action;
use super::{DeployPlan, Loss, LossKind, Rollback, Swarm};
use skep_base::types::Kind;
use skep_base::types::workload::harm::{self, Harm, Remedy, ServiceWrite, outline};
use skep_manager::guard;
use skep_transport::client::ClientError;

impl Swarm<'_> {
    /// Returns what `plan` would put at risk.
    pub fn harms_of(&mut self, plan: &DeployPlan) -> Result<Vec<Harm>, ClientError> {
        let writes = plan.guarded_writes();
        if writes.is_empty() {
            return Ok(Vec::new());
        }
        self.client.harms(writes, self.timeout)
    }

    /// Adds the second writers and the exposures of a rollback to what its user confirms. Its plan has the other risks
    /// to data.
    pub fn judge_rollback(&mut self, rollback: &mut Rollback) -> Result<(), ClientError> {
        let harms = self.harms_of(&rollback.plan)?;
        if let Some(refusal) = harm::refusal(harms.iter().filter(|harm| harm.remedy() == Remedy::Never)) {
            return Err(ClientError::Refused(refusal));
        }
        for harm in &harms {
            if harm.is_exposure() {
                rollback.exposures.push(harm.into());
            } else if harm.remedy() == Remedy::Label {
                rollback.risks.push(harm.to_string());
            }
        }
        Ok(())
    }
}

impl DeployPlan {
    /// Returns the writes that the guard must judge together, in their order. The list is empty if no service that is
    /// written has a mount, a route or a setting for another proxy, before or afterwards.
    pub fn guarded_writes(&self) -> Vec<ServiceWrite> {
        let put = if self.is_rollback { ServiceWrite::Restore } else { ServiceWrite::Put };
        let mut writes = Vec::new();
        for step in self.steps.iter().filter(|step| step.kind == Kind::Service) {
            let former = self.former_specs.get(&step.name);
            if !former.into_iter().chain(step.written_spec()).any(guard::concerns) {
                continue;
            }
            if let Some(spec) = step.written_spec() {
                writes.push(put(outline(spec)));
            } else if step.action() == Action::Remove {
                writes.push(ServiceWrite::Remove(step.name.clone()));
            }
        }
        if writes.is_empty() {
            return writes;
        }
        self.circumstances().chain(writes).collect()
    }

    /// Returns what the guard must know besides the writes: where the mounted paths lead, and which services the files lack.
    pub(super) fn circumstances(&self) -> impl Iterator<Item = ServiceWrite> {
        let links = self.storage.real_paths.clone().into_iter();
        let links = links.map(|(claim, real_path)| ServiceWrite::Link { claim, real_path });
        links.chain(self.orphans.iter().cloned().map(ServiceWrite::Orphan))
    }

    /// Adds the guard's answer to the plan of a deploy: a refusal for a lasting harm, and otherwise what must be confirmed.
    pub fn add_harms(&mut self, mut harms: Vec<Harm>) {
        let storage = &mut self.storage;
        // Only the client knows that a relative path has moved with the checkout, and it has described that already.
        harms.retain(|harm| {
            let Harm::LeavesData { data, .. } = harm else { return true };
            !data.path.as_ref().is_some_and(|path| storage.moved_paths.iter().any(|moved| path.starts_with(moved)))
        });
        storage.is_notable |= harms.iter().any(|harm| !harm.is_exposure());
        if harms.iter().all(|harm| harm.remedy() == Remedy::Confirmation) {
            storage.losses.extend(harms.iter().map(Loss::from));
        } else {
            storage.refusals.extend(harm::refusal(&harms));
        }
    }
}

impl From<&Harm> for Loss {
    fn from(harm: &Harm) -> Self {
        let kind = if harm.is_exposure() { LossKind::Protection } else { LossKind::Data };
        Self { kind, text: harm.to_string() }
    }
}
