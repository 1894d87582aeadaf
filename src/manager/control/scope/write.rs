//! What a deployer may write.

use std::collections::BTreeMap;

use super::Scope;
use crate::base::types::api::Write;
use crate::base::types::object::{Annotations, Service, ServiceSpec};
use crate::base::types::workload::revision::{DeployStep, LeaseAction, Purpose};
use crate::base::types::workload::volumes::STACK_LABEL;
use crate::base::types::workload::wire::WorkloadWrite;
use crate::base::types::{Kind, Object, Status};
use crate::consensus::store::State;
use crate::manager::control::workload::find_network;
use crate::manager::settings::limits;
use crate::manager::users::fields;

impl Scope {
    pub fn check_write(&self, state: &State, write: &Write) -> Result<(), Status> {
        let own = |kind, reference: &str| self.resolve(state, (kind, reference), |it| self.owns(it.labels()));
        let check_data = |kind, old: Option<&Annotations>, new: &Annotations| {
            fields::check_data(state, &self.user, kind, old, new).map_err(Status::from)
        };
        match write {
            Write::CreateConfig { name, labels, .. } => check_data(Kind::Config, None, &annotations(name, labels)),
            Write::CreateSecret { name, labels, .. } => check_data(Kind::Secret, None, &annotations(name, labels)),
            Write::UpdateLabels { kind: kind @ (Kind::Secret | Kind::Config), object, set, remove, .. } => {
                let Some(stored) = own(*kind, object)? else { return Ok(()) };
                let old = annotations(stored.object.name().unwrap_or_default(), stored.object.labels());
                let mut new = old.clone();
                new.labels.retain(|key, _| !remove.contains(key));
                new.labels.extend(set.clone());
                check_data(*kind, Some(&old), &new)
            }
            Write::Remove { kind: kind @ (Kind::Secret | Kind::Config), object, .. } => own(*kind, object).map(drop),
            Write::UpdateLabels { .. }
            | Write::Remove { .. }
            | Write::CreateExtension { .. }
            | Write::CreateResource { .. }
            | Write::UpdateResource { .. }
            | Write::UpdateCluster { .. }
            | Write::RotateToken { .. }
            | Write::CreateToken { .. }
            | Write::RemoveToken { .. }
            | Write::ApproveNode { .. }
            | Write::UpdateNode { .. }
            | Write::RemoveNode { .. }
            | Write::RotateRoot { .. }
            | Write::RotateUnlockKey { .. } => Err(self.for_admins("this change")),
        }
    }

    pub fn check_workload_write(&self, state: &State, write: &WorkloadWrite) -> Result<(), Status> {
        let user = &self.user;
        match write {
            WorkloadWrite::CreateService(spec) => self.check_spec(state, None, spec),
            WorkloadWrite::UpdateService { service, spec, .. } => {
                self.with_service(state, service, |old| self.check_spec(state, Some(&old.spec), spec))
            }
            // The previous spec may have what an admin has taken away since.
            WorkloadWrite::RollbackService { service } | WorkloadWrite::RollbackVersion { service, .. } => self
                .with_service(state, service, |old| {
                    let mut previous = old.previous_spec.iter();
                    previous.try_for_each(|spec| {
                        fields::check_service(state, user, Some(&old.spec), spec).map_err(Status::from)
                    })
                }),
            WorkloadWrite::ScaleService { service, .. } | WorkloadWrite::RebalanceService { service, .. } => {
                self.with_service(state, service, |_| Ok(()))
            }
            WorkloadWrite::RemoveService { service, .. } => self.with_service(state, service, |old| {
                fields::check_removal(state, user, &old.spec).map_err(Status::from)
            }),
            WorkloadWrite::OneOff { service, .. } => self.with_service(state, service, |it| self.check_exec(&it.spec)),
            WorkloadWrite::Deploy { stack, step } => self.check_lease(state, stack, step),
            WorkloadWrite::CreateSecret(spec) => {
                fields::check_data(state, user, Kind::Secret, None, &spec.annotations).map_err(Status::from)
            }
            WorkloadWrite::CreateConfig(spec) => {
                fields::check_data(state, user, Kind::Config, None, &spec.annotations).map_err(Status::from)
            }
            WorkloadWrite::CreateNetwork(spec) => fields::check_network(state, user, spec).map_err(Status::from),
            WorkloadWrite::RemoveNetwork { network } => match find_network(state, network) {
                Ok(found) if !self.owns(&found.spec.annotations.labels) => Err(self.outside(Kind::Network, network)),
                Ok(_) | Err(_) => Ok(()),
            },
            WorkloadWrite::PutImage { name, version } => {
                self.check_image(name).and_then(|()| self.check_version(state, version))
            }
            WorkloadWrite::RemoveImages { images } => images.iter().try_for_each(|image| self.check_image(image)),
            WorkloadWrite::ClaimVolume { name, .. } if self.sources(state)(name) => Ok(()),
            WorkloadWrite::ClaimVolume { name, .. } => Err(self.outside("the volume or bind mount", name)),
            WorkloadWrite::Record(_)
            | WorkloadWrite::ReleaseVolume { .. }
            | WorkloadWrite::Transfer { .. }
            | WorkloadWrite::UpdateCluster { .. }
            | WorkloadWrite::SetAddressPool { .. }
            | WorkloadWrite::ChangeEncryption { .. } => Err(self.for_admins("this change")),
        }
    }

    /// A removal that would have to leave a service is refused at its start, before it takes the others away.
    fn check_lease(&self, state: &State, stack: &str, step: &str) -> Result<(), Status> {
        if !self.has_stack(stack) {
            return Err(self.outside("stack", stack));
        }
        let action = serde_json::from_str::<DeployStep>(step).ok().map(|step| step.action);
        if action != Some(LeaseAction::Begin(Purpose::Remove)) {
            return Ok(());
        }
        let is_of_stack = |it: &&Service| it.spec.annotations.labels.get(STACK_LABEL).is_some_and(|own| own == stack);
        state
            .services()
            .filter(is_of_stack)
            .try_for_each(|it| fields::check_removal(state, &self.user, &it.spec).map_err(Status::from))
    }

    /// Bounds the spec first: this runs on the `net` thread, and each mount may be compared with all claims.
    fn check_spec(&self, state: &State, old: Option<&ServiceSpec>, new: &ServiceSpec) -> Result<(), Status> {
        limits::check(new)?;
        let mounts = |spec: &ServiceSpec| spec.task.container().map_or(0, |container| container.mounts.len());
        if mounts(new) > MAX_MOUNTS.max(old.map_or(0, mounts)) {
            return Err(self.for_admins(format_args!("volumes: a service with more than {MAX_MOUNTS} mounts")));
        }
        fields::check_service(state, &self.user, old, new).map_err(Status::from)
    }

    /// Refuses a service that is not the user's, and runs `check` on one that is.
    fn with_service(
        &self,
        state: &State,
        reference: &str,
        check: impl FnOnce(&Service) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let stored = self.resolve(state, (Kind::Service, reference), |it| self.owns(it.labels()))?;
        if let Some(Object::Service(service)) = stored.as_ref().map(|it| &it.object) { check(service) } else { Ok(()) }
    }
}

fn annotations(name: &str, labels: &BTreeMap<String, String>) -> Annotations {
    Annotations { name: name.to_owned(), labels: labels.clone(), ..Annotations::default() }
}

const MAX_MOUNTS: usize = 32;
