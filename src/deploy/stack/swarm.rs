//! Plans the deploy or the removal of a stack from the swarm's current state, and carries out the steps of a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::existing::{self, SwarmProperties};
use super::images::placement;
use super::node::Warnings;
use super::plan::{DeployPlan, Existing, StoredData};
use super::step::{Operation, Step};
use super::storage::{self, Facts, ImageFindings, KeptData, Origin, StoragePlan, Vantage};
use super::travel_advice::{self, Unsent};
use super::{NAMESPACE_LABEL, Stack, jobs, misplaced_labels, role, travel, up_defaults};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::{Filter, Write};
use skep_base::types::object::{Sensitive, Service};
use skep_base::types::user::User;
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::revision::{DeployOutcome, StackHistory};
use skep_base::types::workload::stream::VolumeAction;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::paths::StackData;
use skep_base::types::{Code, Kind, Object, ObjectId, Status};
use skep_manager::https::{claims, is_entry};
use skep_transport::client::{Client, ClientError, Written};

/// A connection to the swarm. Reads are linearizable.
pub struct Swarm<'a> {
    pub client: &'a mut Client,
    /// The timeout of each request.
    pub timeout: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct DeployOptions {
    /// Whether to remove the stack's services that the files no longer have.
    pub prunes: bool,
    /// Whether to replace the tasks of unchanged services too.
    pub recreates: bool,
    /// Whether to claim a volume or path although some node does not answer (`--skip-silent-nodes`).
    pub skips_silent_nodes: bool,
    pub vantage: Vantage,
}

/// The information that is gathered for a deploy before its steps are planned.
struct DeployInputs {
    existing: Existing,
    /// The completed jobs that `skep up` runs again only if a related service changes.
    completed_jobs: BTreeSet<ObjectId>,
    unsent: Vec<Unsent>,
    kept_data: KeptData,
    facts: Facts,
    image_findings: ImageFindings,
}

impl Swarm<'_> {
    /// Completes the specs of `stack` from the swarm's current state, and returns the steps that deploy the stack.
    /// Planning changes no object of the swarm.
    pub fn plan_deploy(
        &mut self,
        stack: &mut Stack,
        options: DeployOptions,
        warnings: &mut Warnings,
    ) -> Result<DeployPlan, ClientError> {
        let deployer = self.client.restricted_user(self.timeout)?;
        if let Some(user) = &deployer {
            role::drop_logins(user, stack, warnings);
            role::inherit_options(user, stack);
        }
        let mut inputs = self.prepare_deploy(stack, options, deployer.is_some(), warnings)?;
        let mut storage = self.plan_storage(stack, &mut inputs, options, warnings)?;
        let mut plan =
            plan_steps(stack, &mut inputs, options, deployer.as_ref(), warnings).map_err(ClientError::Refused)?;

        // Finish the plan, and check that a deployer is allowed to carry it out.
        inputs.kept_data.complete(&mut storage, stack, &plan.steps, &inputs.facts, warnings);
        travel::remove_unused(stack, &inputs.existing, &mut plan);
        if let Some(user) = &deployer {
            role::check(user, stack, &inputs.existing, &mut plan)
                .map_err(|denial| role::report(self.client, &stack.name, denial, self.timeout))?;
        }
        jobs::describe(&mut plan, &inputs.existing.services, wall_ms());

        storage.unread_images = inputs.image_findings.unread(&inputs.facts);
        Ok(DeployPlan { storage, is_of_deployer: deployer.is_some(), ..plan })
    }

    /// Makes the first read of each kind that [`Self::plan_deploy`] needs. The caller sends these ahead.
    pub fn ask_for_deploy(&mut self, stack: &Stack) {
        let all = &Filter::default();
        let Self { client, timeout } = self;
        let _ = client.restricted_user(*timeout);
        let _ = client.services(all, false, *timeout);
        let _ = client.networks(all, false, *timeout);
        let _ = client.list(Kind::Node, all, false, *timeout);
        let _ = client.service_defaults(false, *timeout);
        let _ = client.records::<Claim>("", false, *timeout);
        let _ = client.records::<StackData>("", false, *timeout);
        let _ = client.records::<BackupState>("", false, *timeout);
        let _ = client.record::<HttpsSettings>(HttpsSettings::KEY, false, *timeout);
        let _ = client.tasks(&TaskFilter::default().with_labels(stack_labels(Some(&stack.name))), false, *timeout);
        for kind in data_kinds(stack) {
            let _ = self.list_without_data(kind, all);
        }
    }

    /// Reads the swarm's current state, and uses that state to complete the specs of `stack`.
    fn prepare_deploy(
        &mut self,
        stack: &mut Stack,
        options: DeployOptions,
        is_deployer: bool,
        warnings: &mut Warnings,
    ) -> Result<DeployInputs, ClientError> {
        let mut existing = Existing::default();
        let completed_jobs = self.read_deployed_services(stack, &mut existing)?;
        if stack.is_up {
            misplaced_labels::check(stack, &existing.services).map_err(ClientError::Refused)?;
        }

        super::spelling::check(stack, warnings);

        // Turn small read-only mounts into secrets, and the other relative paths into paths on the nodes.
        let unsent = travel::pack(stack, &existing.services, warnings);
        let origin = Origin { is_deployer, vantage: options.vantage };
        let kept_data = self.keep_data(stack, &existing.services, origin, warnings)?;

        // `travel::pack` has just added secrets to the stack. The stored secrets are read after that, so that the
        // comparison in `stored_data` covers the added ones too.
        existing.networks = self.client.networks(&Filter::default(), false, self.timeout)?;
        existing.data = self.stored_data(stack)?;
        if options.recreates {
            existing.to_restart.extend(up_defaults::recreated(stack, &existing.services));
        }

        // Complete the specs with the images' volumes, and then with platforms and defaults.
        let (mut facts, image_findings) = self.read_and_name_image_volumes(stack, &existing.services, warnings)?;
        self.compare_data(stack, &mut existing.data)?;
        facts.is_of_deployer = is_deployer;
        facts.ignores_checkout = options.vantage == Vantage::HostOfMachines;
        self.add_platforms_and_defaults(stack, &existing, warnings)?;
        self.check_entry_ports(stack, &existing.services)?;
        Ok(DeployInputs { existing, completed_jobs, unsent, kept_data, facts, image_findings })
    }

    /// Reads the swarm's services into `existing`, and marks the services that must be restarted even if unchanged.
    ///
    /// For `skep up`, completed jobs are not marked. Their ids are returned, and `plan_steps` decides which run again.
    fn read_deployed_services(
        &mut self,
        stack: &Stack,
        existing: &mut Existing,
    ) -> Result<BTreeSet<ObjectId>, ClientError> {
        let mut completed_jobs = BTreeSet::new();
        let summaries = self.client.services(&Filter::default(), false, self.timeout)?;
        let undone_jobs = self.undone_jobs(&stack.name, &summaries)?;
        existing.to_restart.extend(&undone_jobs);
        existing.to_restart.extend(self.unreached_jobs(stack, &summaries)?);
        for summary in summaries {
            if existing::runs_again(&summary) && !undone_jobs.contains(&summary.service.id) {
                if stack.is_up && up_defaults::is_completed_job(&summary) {
                    completed_jobs.insert(summary.service.id);
                } else {
                    existing.to_restart.insert(summary.service.id);
                }
            }
            existing.services.push(summary.service);
        }
        Ok(completed_jobs)
    }

    /// Returns the completed jobs that an interrupted deploy has not run again, although it has changed their dependencies.
    fn unreached_jobs(&mut self, stack: &Stack, summaries: &[ServiceSummary]) -> Result<Vec<ObjectId>, ClientError> {
        let history = self.client.record::<StackHistory>(&stack.name, false, self.timeout)?;
        let newest = history.as_ref().and_then(|history| history.value.revisions.last());
        let Some(interrupted) = newest.filter(|revision| revision.outcome == DeployOutcome::Interrupted) else {
            return Ok(Vec::new());
        };
        let find = |name: &str| summaries.iter().find(|summary| summary.service.spec.annotations.name == name);
        let mut jobs = Vec::new();
        for definition in &stack.services {
            let Some(job) = find(&definition.spec.annotations.name) else { continue };
            let changed = interrupted.changes.iter().filter(|change| definition.after.contains_key(&change.service));
            let is_outdated = changed
                .filter_map(|change| find(&change.service))
                .any(|it| it.service.spec_version > job.service.spec_version);
            if is_outdated && up_defaults::is_completed_job(job) {
                jobs.push(job.service.id);
            }
        }
        Ok(jobs)
    }

    /// Limits the stack's services to the platforms of their images, and adds the defaults for new services.
    fn add_platforms_and_defaults(
        &mut self,
        stack: &mut Stack,
        existing: &Existing,
        warnings: &mut Warnings,
    ) -> Result<(), ClientError> {
        let nodes = self.nodes()?;
        placement::limit_stack(stack, &existing.services, &nodes, warnings).map_err(ClientError::Refused)?;
        let properties = SwarmProperties::read(self.client, self.timeout)?;
        existing::adapt(stack, &existing.services, &existing.networks, &properties, warnings)
            .map_err(ClientError::Refused)
    }

    /// Decides on which nodes the stack's data lies, and records the resulting claims in `inputs`.
    fn plan_storage(
        &mut self,
        stack: &mut Stack,
        inputs: &mut DeployInputs,
        options: DeployOptions,
        warnings: &mut Warnings,
    ) -> Result<StoragePlan, ClientError> {
        let DeployInputs { existing, unsent, kept_data, facts, image_findings, .. } = inputs;
        // The nodes are asked a second time, because completing the specs can have added pinned volumes.
        facts.ask(self.client, stack, &existing.services, self.timeout);
        image_findings.check(facts).map_err(ClientError::Refused)?;
        kept_data.note_own_files(facts);
        let storage = StoragePlan::new(stack, &existing.services, facts, options.skips_silent_nodes, warnings);

        travel_advice::warn(stack, unsent, |source| kept_data.goes_stale(stack, &storage, source), warnings);

        // The claims help to tell whether an update leaves a service without a running task for a while.
        let new_claims = storage.claims.iter().map(|claim| &claim.name);
        existing.gaps.claims = facts.claims.keys().chain(new_claims).cloned().collect();
        Ok(storage)
    }

    /// Refuses a service that publishes a port which an entry node uses for HTTPS. The leader would refuse the service
    /// too, but by then the deploy would be half done.
    fn check_entry_ports(&mut self, stack: &Stack, services: &[Service]) -> Result<(), ClientError> {
        if stack.services.iter().all(|service| claims::entry_ports(&service.spec).is_empty()) {
            return Ok(());
        }
        let settings = match self.client.record::<HttpsSettings>(HttpsSettings::KEY, false, self.timeout) {
            Ok(Some(stored)) => stored.value,
            // If the read is refused, the check is left to the leader.
            Ok(None) | Err(ClientError::Refused(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let as_node = |object: Object| if let Object::Node(node) = object { Some(*node) } else { None };
        let nodes = self.client.list_as(Kind::Node, &Filter::default(), false, self.timeout, as_node)?;
        let entry_nodes: Vec<_> = nodes.iter().flatten().filter(|node| is_entry(&settings, node)).collect();
        for new in &stack.services {
            let name = &new.spec.annotations.name;
            let old_service = services.iter().find(|service| service.spec.annotations.name == *name);
            let old_spec = old_service.map(|service| &service.spec);
            if let Err(status) = claims::check_ports(&entry_nodes, old_spec, &new.spec) {
                return Err(ClientError::Refused(new.location.error(status.message).with_hint(status.hint)));
            }
        }
        Ok(())
    }

    /// Asks the nodes about the stack's data and images, and gives names to the volumes that the images declare. If the
    /// project has run under Compose until now, its services are pinned to the images that Compose has run.
    fn read_and_name_image_volumes(
        &mut self,
        stack: &mut Stack,
        services: &[Service],
        warnings: &mut Warnings,
    ) -> Result<(Facts, ImageFindings), ClientError> {
        let mut facts = Facts::read(self.client, stack, self.timeout)?;
        facts.ask(self.client, stack, services, self.timeout);
        if let Some(project) = facts.of_project(stack, services)
            && !project.image_digests.is_empty()
        {
            // An image that the user has pushed to the swarm is not replaced by Compose's image.
            let pushed_images = self.select_pushed_images(project.image_digests.keys())?;
            storage::keep_images(stack, project, &pushed_images, warnings);
            // The images are read again, because Compose's digests can support other platforms than the registry's.
            self.reread_images(stack)?;
        }
        let findings = storage::name_image_volumes(stack, services, &facts);
        Ok((facts, findings))
    }

    /// Looks up each image in `names`, and returns the names of the images that a user has pushed to the swarm.
    fn select_pushed_images<'n>(
        &mut self,
        names: impl Iterator<Item = &'n String>,
    ) -> Result<BTreeSet<String>, ClientError> {
        let mut pushed_images = BTreeSet::new();
        for name in names {
            let matches = self.client.find_images(vec![name.clone()], self.timeout)?;
            let is_pushed = matches.iter().any(Option::is_some);
            if is_pushed {
                pushed_images.insert(name.clone());
            }
        }
        Ok(pushed_images)
    }

    /// Reads the images of the stack's specs into `stack.known_images`, if any image has been read before.
    fn reread_images(&mut self, stack: &mut Stack) -> Result<(), ClientError> {
        let containers: Vec<_> = stack.specs_mut().filter_map(|spec| spec.task.container().cloned()).collect();
        let has_read_images = !stack.known_images.is_empty();
        if has_read_images {
            let asks_registries = true;
            self.read_images(&containers, asks_registries, &mut stack.known_images)?;
        }
        Ok(())
    }

    /// Moves the data of anonymous volumes into named ones. It is safe to run again after a failure.
    pub fn adopt_volumes(&mut self, storage: &StoragePlan) -> Result<(), ClientError> {
        for (node, adoption) in &storage.adoptions {
            let action = VolumeAction::Adopt(serde_json::json!(adoption).to_string());
            self.client.dialer().ask_for_volumes::<()>(*node, action, self.timeout).map_err(ClientError::Refused)?;
        }
        Ok(())
    }

    /// Lists the swarm's secrets and configs, each compared with its declaration in `stack`.
    fn stored_data(&mut self, stack: &Stack) -> Result<Vec<StoredData>, ClientError> {
        let mut stored = Vec::new();
        for kind in data_kinds(stack) {
            let listed = self.list_without_data(kind, &Filter::default())?;
            stored.extend(listed.iter().filter_map(|object| compare(stack, object)));
        }
        // The data is compared while the nodes are asked about the stack's volumes.
        let timeout = self.timeout;
        self.client.ahead(|client| {
            for (object, data) in uncompared(stack, &mut stored) {
                let _ = has_data(client, object, data, timeout);
            }
        });
        Ok(stored)
    }

    fn list_without_data(&mut self, kind: Kind, filter: &Filter) -> Result<Vec<Object>, ClientError> {
        if kind == Kind::Secret {
            return self.client.list(kind, filter, false, self.timeout);
        }
        Ok(self.client.config_sizes(filter, false, self.timeout)?.into_iter().map(|(config, _)| config).collect())
    }

    fn compare_data(&mut self, stack: &Stack, stored: &mut [StoredData]) -> Result<(), ClientError> {
        for (object, data) in uncompared(stack, stored) {
            object.is_current = has_data(self.client, object, data, self.timeout)?;
        }
        Ok(())
    }

    /// Returns the steps that remove every object with the label of the stack `stack_name`.
    pub fn plan_removal(&mut self, stack_name: &str) -> Result<DeployPlan, ClientError> {
        let filter = Filter { labels: stack_labels(Some(stack_name)), ..Filter::default() };

        // The services go first, because they use the other objects.
        let mut steps = Vec::new();
        for summary in self.client.services(&filter, false, self.timeout)? {
            let service = &summary.service;
            steps.push(Step::removal(Kind::Service, &service.spec.annotations.name, service.id));
        }
        steps.order_by(|a, b| a.name.cmp(&b.name));

        for kind in [Kind::Secret, Kind::Config] {
            for object in self.list_without_data(kind, &filter)? {
                steps.push(Step::removal(kind, object.name().unwrap_or_default(), object.id()));
            }
        }
        for network in self.client.networks(&filter, false, self.timeout)? {
            steps.push(Step::removal(Kind::Network, network.name(), network.id));
        }
        Ok(DeployPlan { steps, ..DeployPlan::default() })
    }

    /// Carries out the step at `index` of a plan. All earlier steps must be done.
    pub fn apply(&mut self, plan: &mut DeployPlan, index: usize) -> Result<(), ClientError> {
        let step = &mut plan.steps[index];
        let Some(written) = self.write_step(step)? else { return Ok(()) };

        if matches!(step.operation, Operation::CreateNetwork(_)) {
            plan.networks.insert(step.name.clone(), written.id);
        }
        // If the step has created an object, store the new id in the step. A write that reports no id returns the id 0.
        if step.id.is_none() && written.id != ObjectId(0) {
            step.id = Some(written.id);
        }
        Ok(())
    }

    /// Sends the write of one step to the swarm. Returns `None` if the step had nothing to write.
    fn write_step(&mut self, step: &Step) -> Result<Option<Written>, ClientError> {
        let kind = step.kind;
        let object = step.id.unwrap_or_default().to_string();
        let client = &mut *self.client;
        let timeout = self.timeout;
        let written = match &step.operation {
            Operation::Keep | Operation::CreateData(_) | Operation::OfLeader(_) => return Ok(None),
            Operation::CreateNetwork(spec) => client.create_network((**spec).clone(), timeout)?,
            Operation::Relabel { set, remove } => {
                let set = set.clone();
                let remove = remove.clone();
                client.write(Write::UpdateLabels { kind, object, set, remove, if_version: None }, timeout)?
            }
            Operation::CreateService(service) => client.create_service(service.spec.clone(), timeout)?,
            Operation::UpdateService(service) => client.update_service(&object, service.spec.clone(), None, timeout)?,
            Operation::Remove => return self.remove(kind, object),
        };
        Ok(Some(written))
    }

    /// Removes an object. Returns `None`, and no error, if someone else has removed it meanwhile.
    fn remove(&mut self, kind: Kind, object: String) -> Result<Option<Written>, ClientError> {
        let result = match kind {
            Kind::Service => self.client.remove_service(&object, self.timeout),
            Kind::Network => self.client.remove_network(&object, self.timeout),
            _ => self.client.write(Write::Remove { kind, object, if_version: None }, self.timeout),
        };
        match result {
            Err(ClientError::Refused(status)) if status.code == Code::NotFound => Ok(None),
            other => other.map(Some),
        }
    }
}

/// Plans the steps that deploy `stack`, whose specs are complete. `deployer` is `None` for an unrestricted user.
fn plan_steps(
    stack: &Stack,
    inputs: &mut DeployInputs,
    options: DeployOptions,
    deployer: Option<&User>,
    warnings: &mut Warnings,
) -> Result<DeployPlan, Status> {
    let first_plan = DeployPlan::new(stack, &inputs.existing, options.prunes, warnings)
        .map_err(|status| role::explain_missing(deployer, status))?;

    // A completed job runs again if `depends_on` links it to a service that changes. Only a finished plan shows which
    // services change, so such a job needs a second plan.
    let linked_services = up_defaults::next_to_changes(stack, &first_plan);
    let jobs_to_rerun: Vec<_> = inputs.completed_jobs.intersection(&linked_services).copied().collect();
    if jobs_to_rerun.is_empty() {
        return Ok(first_plan);
    }
    inputs.existing.to_restart.extend(jobs_to_rerun);
    DeployPlan::new(stack, &inputs.existing, options.prunes, warnings)
}

/// Returns the label filter for the objects of the stack `name`, or of any stack if `name` is `None`.
pub fn stack_labels(name: Option<&str>) -> BTreeMap<String, Option<String>> {
    [(NAMESPACE_LABEL.to_owned(), name.map(str::to_owned))].into()
}

/// Returns the kinds of data that the plan of `stack` compares.
fn data_kinds(stack: &Stack) -> impl Iterator<Item = Kind> {
    // A Compose project can have secrets without declaring any, because `travel` turns mounts into secrets.
    let is_needed =
        |kind: &Kind| stack.data.iter().any(|data| data.kind == *kind) || (*kind == Kind::Secret && stack.is_compose());
    [Kind::Secret, Kind::Config].into_iter().filter(is_needed)
}

/// Returns the `stored` objects that match their declarations apart from their data, each with the declared data.
fn uncompared<'s>(stack: &Stack, stored: &'s mut [StoredData]) -> Vec<(&'s mut StoredData, Sensitive)> {
    let mut matching = Vec::new();
    for object in stored.iter_mut().filter(|object| object.is_current) {
        if let Some(declared) = stack.spec_of(object.kind, &object.annotations) {
            matching.push((object, declared.data.clone()));
        }
    }
    matching
}

/// Returns whether a stored object holds `data`. The manager compares a secret, which a client cannot read.
fn has_data(client: &mut Client, stored: &StoredData, data: Sensitive, timeout: Duration) -> Result<bool, ClientError> {
    if stored.kind == Kind::Secret {
        return client.secret_equals(stored.id, data, timeout);
    }
    let filter = Filter { id_prefixes: vec![stored.id.to_string()], ..Filter::default() };
    let found = client.list(Kind::Config, &filter, false, timeout)?;
    Ok(matches!(found.as_slice(), [Object::Config(config)] if config.spec.data == data.0))
}

/// Compares a stored secret or config with its declaration in `stack`, apart from its data. Returns `None` if `object` is
/// neither a secret nor a config.
fn compare(stack: &Stack, object: &Object) -> Option<StoredData> {
    let kind = object.kind();
    let id = object.id();
    let (annotations, templating) = match object {
        Object::Secret(secret) => (&secret.spec.annotations, secret.spec.templating.as_ref()),
        Object::Config(config) => (&config.spec.annotations, config.spec.templating.as_deref()),
        _ => return None,
    };
    let is_current =
        stack.spec_of(kind, annotations).is_some_and(|declared| declared.templating.as_ref() == templating);
    Some(StoredData { kind, id, annotations: annotations.clone(), is_current })
}
