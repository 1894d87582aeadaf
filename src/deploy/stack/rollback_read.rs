//! Reads what the plan of a rollback needs from the swarm, and passes it to `rollback_plan`.

use std::collections::BTreeSet;

use super::images::volumes;
use super::node::Warnings;
use super::plan::{DeployPlan, Existing};
use super::rollback_plan::Rollback;
use super::step::Step;
use super::versions::StoredData;
use super::{Swarm, role, stack_labels};
use skep_base::types::api::Filter;
use skep_base::types::object::{Mount, ServiceSpec};
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory};
use skep_base::types::{Kind, Object};
use skep_manager::revisions::rollback::{SwarmSnapshot, unusable};
use skep_transport::client::ClientError;

impl Swarm<'_> {
    /// Plans the rollback of a stack to its revision `to`. It changes no object of the swarm.
    pub fn plan_rollback(
        &mut self,
        history: &StackHistory,
        to: u64,
        warnings: &mut Warnings,
    ) -> Result<Rollback, ClientError> {
        self.plan_rollback_with(history, to, Vec::new(), warnings)
    }

    /// Plans a rollback that also returns the volumes and paths `restored` to the data that the revision has left.
    pub fn plan_rollback_with(
        &mut self,
        history: &StackHistory,
        to: u64,
        restored: Vec<String>,
        warnings: &mut Warnings,
    ) -> Result<Rollback, ClientError> {
        let present = SwarmSnapshot { restored_data: restored, ..self.read_present(history, to)? };
        self.plan_from(history, to, present, warnings)
    }

    /// Makes the first read of each kind that the plan of a rollback needs. The caller sends these ahead.
    pub fn ask_for_rollback(&mut self, stack: &str) {
        let all = &Filter::default();
        let _ = self.client.restricted_user(self.timeout);
        let _ = self.client.services(all, false, self.timeout);
        let _ = self.client.networks(all, false, self.timeout);
        let _ = self.client.tasks(&TaskFilter::default().with_labels(stack_labels(Some(stack))), false, self.timeout);
    }

    /// Returns the volumes that `plan` adds for new images, and that the former images do not need. An undo may take them
    /// from the services, also if an earlier attempt has filled them.
    pub fn volumes_only_of_new_images(
        &mut self,
        stack: &str,
        plan: &DeployPlan,
    ) -> Result<BTreeSet<String>, ClientError> {
        let mut unneeded = BTreeSet::new();
        for new in plan.steps.iter().filter_map(Step::written_spec) {
            if let Some(former) = plan.former_specs.get(&new.annotations.name) {
                unneeded.extend(self.unneeded_volumes(stack, former, new)?);
            }
        }
        Ok(unneeded)
    }

    fn plan_from(
        &mut self,
        history: &StackHistory,
        to: u64,
        mut present: SwarmSnapshot,
        warnings: &mut Warnings,
    ) -> Result<Rollback, ClientError> {
        let timeout = self.timeout;
        let specs = self.read_revision_specs(history, to)?;
        if [history.last_good(), history.current()].contains(&Some(to)) {
            for RevisionSpec { spec: former, .. } in &specs {
                let mut deployed = present.services.iter().map(|summary| &summary.service.spec);
                if let Some(new) = deployed.find(|spec| spec.annotations.name == former.annotations.name) {
                    present.unneeded_volumes.extend(self.unneeded_volumes(&history.stack, former, new)?);
                }
            }
        }

        let mut rollback = Rollback::new(history, to, specs, &present, warnings).map_err(ClientError::Refused)?;
        // A deployer's plan is checked in advance. The leader would refuse a forbidden step too, but by then the
        // rollback would be half done.
        if let Some(user) = self.client.restricted_user(timeout)? {
            role::check_steps(&user, &history.stack, None, &into_existing(present), &mut rollback.plan)
                .map_err(|denial| role::report(self.client, &history.stack, denial, timeout))?;
        }
        Ok(rollback)
    }

    /// Reads the stored spec of each service in the revision `to`.
    fn read_revision_specs(&mut self, history: &StackHistory, to: u64) -> Result<Vec<RevisionSpec>, ClientError> {
        let mut specs = Vec::new();
        for key in spec_keys(history, to) {
            let Some(record) = self.client.record::<RevisionSpec>(&key, false, self.timeout)? else {
                let why = format!("the specs of revision {to} were too large to keep");
                return Err(ClientError::Refused(unusable(why)));
            };
            specs.push(record.value);
        }
        Ok(specs)
    }

    /// Reads the swarm's present state, as far as the revision `to` needs it. It reads no images.
    fn read_present(&mut self, history: &StackHistory, to: u64) -> Result<SwarmSnapshot, ClientError> {
        let all = &Filter::default();
        let uses_secrets_or_configs = history.specs_of(to).any(|entry| !entry.data.is_empty());
        let timeout = self.timeout;
        self.client.ahead(|client| {
            for key in spec_keys(history, to) {
                let _ = client.record::<RevisionSpec>(&key, false, timeout);
            }
            if uses_secrets_or_configs {
                let _ = client.list(Kind::Secret, all, false, timeout);
                let _ = client.config_sizes(all, false, timeout);
            }
        });
        let mut present = SwarmSnapshot {
            services: self.client.services(all, false, self.timeout)?,
            networks: self.client.networks(all, false, self.timeout)?,
            ..SwarmSnapshot::default()
        };

        if uses_secrets_or_configs {
            self.read_secrets_and_configs(&mut present)?;
        }

        let filter = TaskFilter::default().with_labels(stack_labels(Some(&history.stack)));
        present.tasks =
            self.client.tasks(&filter, false, self.timeout)?.into_iter().map(|listed| listed.task).collect();
        Ok(present)
    }

    /// Adds all secrets and configs of the swarm to `present`.
    fn read_secrets_and_configs(&mut self, present: &mut SwarmSnapshot) -> Result<(), ClientError> {
        let all = &Filter::default();
        let as_secret = |object: Object| if let Object::Secret(secret) = object { Some(*secret) } else { None };
        let secrets = self.client.list_as(Kind::Secret, all, false, self.timeout, as_secret)?;
        present.secrets.extend(secrets.into_iter().flatten());

        for (object, _) in self.client.config_sizes(all, false, self.timeout)? {
            if let Object::Config(config) = object {
                present.configs.insert(config.id, config.spec.annotations);
            }
        }
        Ok(())
    }

    /// Returns the volumes that skep has named and added to the spec `new`, and that the image of `former` does not need.
    fn unneeded_volumes(
        &mut self,
        stack: &str,
        former: &ServiceSpec,
        new: &ServiceSpec,
    ) -> Result<Vec<String>, ClientError> {
        let is_added = |mount: &&Mount| {
            volumes::has_given_name(former, mount)
                && !volumes::mounts(former).iter().any(|old| old.target == mount.target)
        };
        let added: Vec<&Mount> = volumes::mounts(new).iter().filter(is_added).collect();
        let Some(container) = former.task.container() else { return Ok(Vec::new()) };
        if added.is_empty() {
            return Ok(Vec::new());
        }
        let images = self.read_former_images(stack, std::slice::from_ref(container))?;
        let Some(used_paths) = volumes::declared(&images, former) else { return Ok(Vec::new()) };
        let unneeded = added.into_iter().filter(|mount| !volumes::has_path(used_paths, &mount.target));
        Ok(unneeded.map(|mount| mount.source.clone()).collect())
    }
}

/// Returns the keys of the records that hold the specs of the revision `to`.
fn spec_keys(history: &StackHistory, to: u64) -> impl Iterator<Item = String> {
    history.specs_of(to).map(|entry| RevisionSpec::key_of(&history.stack, &entry.service, entry.first))
}

fn into_existing(present: SwarmSnapshot) -> Existing {
    let mut data = Vec::new();
    for secret in &present.secrets {
        let annotations = secret.spec.annotations.clone();
        data.push(StoredData { kind: Kind::Secret, id: secret.id, annotations, is_current: false });
    }
    for (id, annotations) in present.configs {
        data.push(StoredData { kind: Kind::Config, id, annotations, is_current: false });
    }
    Existing {
        data,
        services: present.services.into_iter().map(|summary| summary.service).collect(),
        networks: present.networks,
        ..Existing::default()
    }
}
