//! Reads what the plan of a rollback needs from the swarm, and passes it to `rollback_plan`.

use super::images::volumes;
use super::node::Warnings;
use super::plan::Existing;
use super::rollback_plan::{Rollback, SwarmSnapshot, data_of, name, unusable};
use super::versions::StoredData;
use super::{Swarm, role, stack_labels};
use skep_base::types::api::Filter;
use skep_base::types::object::{ServiceSpec, TaskState};
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory};
use skep_base::types::{Kind, Object};
use skep_transport::client::ClientError;

impl Swarm<'_> {
    /// Plans the rollback of a stack to its revision `to`. It changes no object of the swarm.
    pub fn plan_rollback(
        &mut self,
        history: &StackHistory,
        to: u64,
        warnings: &mut Warnings,
    ) -> Result<Rollback, ClientError> {
        let timeout = self.timeout;
        let specs = self.read_revision_specs(history, to)?;
        let mut present = self.read_present(history, to, &specs)?;
        if history.last_good() == Some(to) {
            // A failed deploy might have added a volume to a service since the revision. The service's image in the
            // revision tells whether the restored service needs that volume.
            let mut containers = Vec::new();
            for stored in &specs {
                let Some(container) = stored.spec.task.container() else { continue };
                if present.has_added_volume(&stored.spec) {
                    containers.push(container.clone());
                }
            }
            present.images = self.read_former_images(&history.stack, &containers)?;
        }

        let mut rollback = Rollback::new(history, to, specs, &present, warnings).map_err(ClientError::Refused)?;
        // A deployer's plan is checked in advance. The leader would refuse a forbidden step too, but by then the
        // rollback would be half done.
        if let Some(user) = self.client.restricted_user(timeout)? {
            role::check_steps(&user, &history.stack, None, &present.into_existing(), &mut rollback.plan)
                .map_err(|denial| role::report(self.client, &history.stack, denial, timeout))?;
        }
        Ok(rollback)
    }

    /// Reads the stored spec of each service in the revision `to`.
    fn read_revision_specs(&mut self, history: &StackHistory, to: u64) -> Result<Vec<RevisionSpec>, ClientError> {
        let mut specs = Vec::new();
        for entry in history.specs_of(to) {
            let key = RevisionSpec::key_of(&history.stack, &entry.service, entry.first);
            let Some(record) = self.client.record::<RevisionSpec>(&key, false, self.timeout)? else {
                let why = format!("the specs of revision {to} were too large to keep");
                return Err(ClientError::Refused(unusable(why)));
            };
            specs.push(record.value);
        }
        Ok(specs)
    }

    /// Reads the swarm's present state, as far as the `specs` of the revision `to` need it. It reads no images.
    fn read_present(
        &mut self,
        history: &StackHistory,
        to: u64,
        specs: &[RevisionSpec],
    ) -> Result<SwarmSnapshot, ClientError> {
        let all = &Filter::default();
        let mut present = SwarmSnapshot {
            services: self.client.services(all, false, self.timeout)?,
            networks: self.client.networks(all, false, self.timeout)?,
            ..SwarmSnapshot::default()
        };

        let uses_secrets_or_configs = history.specs_of(to).any(|entry| !entry.data.is_empty());
        if uses_secrets_or_configs {
            self.read_secrets_and_configs(&mut present)?;
        }

        // The tasks that have started show which images have opened the stack's data.
        let writes_data = specs.iter().any(|stored| !data_of(&stored.spec).is_empty());
        if writes_data {
            self.read_started_tasks(&history.stack, &mut present)?;
        }
        Ok(present)
    }

    /// Adds all secrets and configs of the swarm to `present`.
    fn read_secrets_and_configs(&mut self, present: &mut SwarmSnapshot) -> Result<(), ClientError> {
        let all = &Filter::default();
        let as_secret = |object: Object| if let Object::Secret(secret) = object { Some(*secret) } else { None };
        let secrets = self.client.list_as(Kind::Secret, all, false, self.timeout, as_secret)?;
        present.secrets.extend(secrets.into_iter().flatten());

        let as_config = |object: Object| match object {
            Object::Config(config) => Some((config.id, config.spec.annotations.clone())),
            _ => None,
        };
        let configs = self.client.list_as(Kind::Config, all, false, self.timeout, as_config)?;
        present.configs.extend(configs.into_iter().flatten());
        Ok(())
    }

    /// Adds the tasks of `stack` that have ever started to `present`.
    fn read_started_tasks(&mut self, stack: &str, present: &mut SwarmSnapshot) -> Result<(), ClientError> {
        let is_started = |state: &TaskState| *state >= TaskState::Starting && *state != TaskState::Rejected;
        let states = TaskState::ALL.into_iter().filter(is_started).collect();
        let filter = TaskFilter::default().with_labels(stack_labels(Some(stack))).with_states(states);
        let started_tasks = self.client.tasks_as(&filter, false, self.timeout, |summary| {
            let task = &summary.task;
            let image = task.spec.container().map(|container| container.image.clone()).unwrap_or_default();
            let is_running = task.status.state == TaskState::Running;
            (task.service_annotations.name.clone(), image, is_running)
        })?;
        present.started.extend(started_tasks);
        Ok(())
    }
}

impl SwarmSnapshot {
    /// Returns whether skep has added a volume to a service since the service had the spec `former`. Only volumes whose
    /// names skep has generated count.
    fn has_added_volume(&self, former: &ServiceSpec) -> bool {
        for summary in &self.services {
            let deployed = &summary.service.spec;
            if name(deployed) != name(former) {
                continue;
            }
            for mount in volumes::mounts(deployed) {
                let has_generated_name = volumes::has_given_name(former, mount);
                if has_generated_name && !volumes::mounts(former).contains(mount) {
                    return true;
                }
            }
        }
        false
    }

    fn into_existing(self) -> Existing {
        let mut data = Vec::new();
        for secret in &self.secrets {
            let annotations = secret.spec.annotations.clone();
            data.push(StoredData { kind: Kind::Secret, id: secret.id, annotations, is_current: false });
        }
        for (id, annotations) in self.configs {
            data.push(StoredData { kind: Kind::Config, id, annotations, is_current: false });
        }
        Existing {
            data,
            services: self.services.into_iter().map(|summary| summary.service).collect(),
            networks: self.networks,
            ..Existing::default()
        }
    }
}
