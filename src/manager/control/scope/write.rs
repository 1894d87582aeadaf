//! Checks the writes of a deployer.

use std::collections::BTreeMap;

use super::Scope;
use crate::control::workload::find_network;
use crate::https::maintenance;
use crate::settings::limits;
use crate::users::fields;
use crate::users::fields::entering::Rights;
use crate::{previews, records};
use skep_base::types::api::Write;
use skep_base::types::object::{Annotations, Service, ServiceSpec};
use skep_base::types::record::Record as _;
use skep_base::types::workload::harm::ServiceWrite;
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::one_off::Step;
use skep_base::types::workload::revision::Purpose;
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Kind, Object, Status};
use skep_consensus::store::State;

impl Scope {
    /// Checks a write of secrets, configs or the swarm's own objects.
    pub fn check_write(&self, state: &State, write: &Write) -> Result<(), Status> {
        let check_data = |kind, old: Option<&Annotations>, new: &Annotations| {
            fields::check_data(state, &self.user, kind, old, new).map_err(Status::from)
        };
        match write {
            Write::CreateConfig { name, labels, .. } => check_data(Kind::Config, None, &annotations(name, labels)),
            Write::CreateSecret { name, labels, .. } => check_data(Kind::Secret, None, &annotations(name, labels)),
            Write::UpdateLabels { kind: kind @ (Kind::Secret | Kind::Config), object, set, remove, .. } => {
                let Some(stored) = self.resolve_own(state, *kind, object)? else { return Ok(()) };
                let old = annotations(stored.object.name().unwrap_or_default(), stored.object.labels());
                let mut new = old.clone();
                new.labels.retain(|key, _| !remove.contains(key));
                new.labels.extend(set.clone());
                check_data(*kind, Some(&old), &new)
            }
            Write::Remove { kind: kind @ (Kind::Secret | Kind::Config), object, .. } => {
                self.resolve_own(state, *kind, object).map(drop)
            }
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

    /// Checks a write of services, networks, images or volumes.
    pub(super) fn check_workload_write(&self, state: &State, write: &WorkloadWrite) -> Result<(), Status> {
        let user = &self.user;
        match write {
            WorkloadWrite::CreateService(spec) => self.check_spec(state, None, spec),
            WorkloadWrite::UpdateService { service, spec, .. }
            | WorkloadWrite::UpdateConfirmed { service, spec, .. } => {
                self.with_service(state, service, |old| self.check_spec(state, Some(&old.spec), spec))
            }
            WorkloadWrite::RollbackService { service }
            | WorkloadWrite::RollbackVersion { service, .. }
            | WorkloadWrite::RollbackConfirmed { service, .. } => {
                self.with_service(state, service, |old| self.check_rollback(state, old))
            }
            WorkloadWrite::ScaleService { service, .. } | WorkloadWrite::RebalanceService { service, .. } => {
                self.with_service(state, service, |_| Ok(()))
            }
            WorkloadWrite::RemoveService { service, .. } => self.with_service(state, service, |old| {
                fields::check_removal(state, user, &old.spec).map_err(Status::from)
            }),
            WorkloadWrite::OneOff { service, step } => {
                let rights = match step {
                    Step::Create(overrides) | Step::CreateDetached(overrides) => Rights::of_command(&overrides.command),
                    Step::Renew(_) | Step::Remove(_) => Rights::OfTask,
                };
                self.with_service(state, service, |service| self.check_exec(&service.spec, rights))
            }
            WorkloadWrite::Deploy { stack, step } => self.check_lease(state, stack, step),
            WorkloadWrite::AcceptPlan { stack, .. } | WorkloadWrite::StorePlan { stack, .. }
                if !self.has_stack(stack) =>
            {
                Err(self.outside("stack", stack))
            }
            // Each write of the plan is checked when the leader makes it.
            WorkloadWrite::StorePlan { .. } => Ok(()),
            WorkloadWrite::AcceptPlan { writes, .. } => self.check_plan(state, writes),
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
                self.check_image(name)?;
                fields::certificates::check_push(state, user, name)?;
                self.check_version(state, version)
            }
            WorkloadWrite::RemoveImages { images } => images.iter().try_for_each(|image| self.check_image(image)),
            WorkloadWrite::ClaimVolume { name, .. } if self.sources(state)(name) => Ok(()),
            WorkloadWrite::ClaimVolume { name, .. } => Err(self.outside("the volume or bind mount", name)),
            WorkloadWrite::ReleaseVolume { name, node: None } => self.check_volume_removal(state, name),
            WorkloadWrite::Record(record) if record.kind == StackVariables::KIND => {
                if self.previews.contains(&record.key) {
                    return Ok(());
                }
                Err(self.for_admins("changing variables outside the user's previews"))
            }
            WorkloadWrite::Record(record) if record.kind == Pause::KIND => self.check_pause(state, &record.key),
            WorkloadWrite::Record(_)
            | WorkloadWrite::Map(_)
            | WorkloadWrite::ReleaseVolume { .. }
            | WorkloadWrite::Transfer { .. }
            | WorkloadWrite::UpdateCluster { .. }
            | WorkloadWrite::SetAddressPool { .. }
            | WorkloadWrite::ChangeEncryption { .. } => Err(self.for_admins("this change")),
        }
    }

    /// Checks that a plan names no service of another stack. Each of its specs is checked when it is written.
    pub(crate) fn check_plan(&self, state: &State, writes: &[ServiceWrite]) -> Result<(), Status> {
        for write in writes {
            let stored = state.by_name(Kind::Service, write.service());
            if stored.is_some_and(|stored| !self.owns(stored.object.labels())) {
                return Err(self.outside(Kind::Service, write.service()));
            }
        }
        Ok(())
    }

    /// Checks that the user may pause or resume a host. A pause covers all routes of the host, so all must be the user's.
    fn check_pause(&self, state: &State, host: &str) -> Result<(), Status> {
        if !maintenance::services_at(state, host).all(|service| self.owns(&service.spec.annotations.labels)) {
            return Err(self.outside("a route of the host", host));
        }
        // An admin may have paused the site for a restore, which a script's `route resume` must not open.
        if records::get::<Pause>(state, host).is_some_and(|pause| !pause.is_of_deployer) {
            return Err(self.for_admins("changing or ending an admin's pause"));
        }
        Ok(())
    }

    /// Checks a rollback like an update, because the previous spec may have a part that an admin has since taken away.
    fn check_rollback(&self, state: &State, service: &Service) -> Result<(), Status> {
        let Some(previous) = &service.previous_spec else { return Ok(()) };
        self.check_fields(state, Some(&service.spec), previous)
    }

    /// Checks a step of a deploy, which `step` gives as JSON.
    ///
    /// The removal of a stack is refused at its start if one service must stay.
    /// Otherwise it would remove the others first.
    fn check_lease(&self, state: &State, stack: &str, step: &str) -> Result<(), Status> {
        if !self.has_stack(stack) {
            return Err(self.outside("stack", stack));
        }
        if previews::purpose_of(step) != Some(Purpose::Remove) {
            return Ok(());
        }
        for service in state.services() {
            if service.spec.annotations.labels.get(STACK_LABEL).is_some_and(|label| label == stack) {
                fields::check_removal(state, &self.user, &service.spec)?;
            }
        }
        Ok(())
    }

    /// Checks the size of a spec, and then its fields.
    ///
    /// The size comes first, because this runs on the `net` thread, and each mount may be compared with all claims.
    fn check_spec(&self, state: &State, old: Option<&ServiceSpec>, new: &ServiceSpec) -> Result<(), Status> {
        limits::check(new)?;
        let mount_count = |spec: &ServiceSpec| spec.task.container().map_or(0, |container| container.mounts.len());
        let allowed_mounts = old.map_or(0, mount_count).max(MAX_MOUNTS);
        if mount_count(new) > allowed_mounts {
            return Err(self.for_admins(format_args!("volumes: a service with more than {MAX_MOUNTS} mounts")));
        }
        self.check_fields(state, old, new)
    }

    fn check_fields(&self, state: &State, old: Option<&ServiceSpec>, new: &ServiceSpec) -> Result<(), Status> {
        fields::check_service(state, &self.user, old, new)?;
        if let Some(old) = old {
            fields::certificates::check_program(state, &self.user, old, new)?;
        }
        Ok(())
    }

    /// Refuses a service of another stack, and runs `check` on one of the user's own. A missing service passes.
    fn with_service(
        &self,
        state: &State,
        reference: &str,
        check: impl FnOnce(&Service) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let Some(stored) = self.resolve_own(state, Kind::Service, reference)? else { return Ok(()) };
        let Object::Service(service) = &stored.object else { return Ok(()) };
        check(service)
    }
}

fn annotations(name: &str, labels: &BTreeMap<String, String>) -> Annotations {
    Annotations { name: name.to_owned(), labels: labels.clone(), ..Annotations::default() }
}

/// The most mounts that a deployer may give a service, unless the service already has more.
const MAX_MOUNTS: usize = 32;
