//! Compares a stack with the swarm, and returns the steps that make the swarm match it. This module does no I/O.
//!
//! If the data of a secret or config has changed, the plan creates a new version of it. See [`versions`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::node::Warnings;
use super::step::{Change, Operation, Step};
use super::storage::{DIRECTORY_LABEL, StoragePlan};
pub(super) use super::versions::StoredData;
use super::versions::{self, FOLLOWED_LABEL, VERSION_OF_LABEL, original};
use super::{
    DataDefinition, DataSpec, IMAGE_LABEL, NAMESPACE_LABEL, NetworkDefinition, ServiceDefinition, Stack, pruning,
    up_drain,
};
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Annotations, Network, NetworkSpec, Runtime, Service, ServiceMode, ServiceSpec};
use skep_base::types::workload::image;
use skep_base::types::{Code, Kind, ObjectId, Status};
use skep_manager::allocator::networks::check_isolation;
use skep_manager::control::workload::login;
use skep_manager::revisions::route_moves::check_moves;
use skep_manager::revisions::write_order::{PlannedService, write_order};
use skep_manager::settings::TaskTemplate;
use skep_manager::settings::changed_fields;
use skep_manager::settings::gaps::Gaps;

/// The objects that the swarm has, whether or not they belong to a stack.
#[derive(Default)]
pub(super) struct Existing {
    pub services: Vec<Service>,
    pub networks: Vec<Network>,
    pub data: Vec<StoredData>,
    /// The services that get new tasks even if their specs are unchanged. One example is a service whose tasks have
    /// failed for good.
    pub to_restart: BTreeSet<ObjectId>,
    /// The facts needed to tell whether an update leaves a service without a running task for a while.
    pub gaps: Gaps,
}

/// The steps of a deploy, a rollback or a removal, in the order in which they must be taken.
#[derive(Default)]
pub struct DeployPlan {
    pub steps: Vec<Step>,
    /// What must be done about the stack's data before the first step.
    pub storage: StoragePlan,
    /// Whether the steps restore the specs of an earlier revision.
    pub(super) is_rollback: bool,
    /// The services that a rollback does not wait for. These are the jobs and the unchanged services.
    pub(super) settled: BTreeSet<String>,
    /// The secrets whose data running services lose by these steps.
    pub(super) lost_secrets: Vec<super::Loss>,
    /// The specs that the stack's services have before the steps, by name.
    pub(crate) former_specs: BTreeMap<String, ServiceSpec>,
    /// The services of the stack that the files no longer have, and that keep running.
    pub(super) orphans: Vec<String>,
    /// Whether the plan is that of a deployer, who may not read the state of backups.
    pub(crate) is_of_deployer: bool,
    /// Whether the deploy can succeed only if an unfinished restore loads its dump meanwhile.
    pub awaits_dump: bool,
    /// The ids of the stack's networks that exist, by name.
    pub(super) networks: BTreeMap<String, ObjectId>,
}

impl DeployPlan {
    pub const fn is_rollback(&self) -> bool {
        self.is_rollback
    }

    /// Plans the deploy of `stack`. If `prune` is true, the stack's services that the files no longer have are removed.
    pub(super) fn new(
        stack: &Stack,
        existing: &Existing,
        prune: bool,
        warnings: &mut Warnings,
    ) -> Result<Self, Status> {
        check_moves(&planned_services(stack), &existing.services)?;
        let mut planner = Planner { stack, existing, plan: Self::default(), versions: BTreeMap::new() };
        for network in &stack.networks {
            planner.network(network, warnings)?;
        }
        for data in &stack.data {
            planner.data(data, warnings)?;
        }
        // Services are removed before any are written, so that a renamed database never runs twice.
        planner.orphans(prune, warnings);
        planner.services(warnings)?;
        pruning::postpone_removals(&mut planner.plan.steps, stack, &existing.services);
        planner.old_versions();
        planner.plan.lost_secrets = super::secret_losses::find(stack, existing);
        for Service { spec, .. } in &existing.services {
            if planner.is_own(&spec.annotations) {
                planner.plan.former_specs.insert(spec.annotations.name.clone(), spec.clone());
            }
        }
        Ok(planner.plan)
    }
}

/// Builds a [`DeployPlan`], one kind of object after the other.
struct Planner<'a> {
    stack: &'a Stack,
    existing: &'a Existing,
    plan: DeployPlan,
    /// The version that services will use for each declared secret and config. For example, the secret `db` can map to
    /// the name and id of `db.v2`. The id is 0 if the version does not exist yet.
    versions: BTreeMap<(Kind, String), (String, ObjectId)>,
}

impl<'a> Planner<'a> {
    fn is_own(&self, annotations: &Annotations) -> bool {
        annotations.labels.get(NAMESPACE_LABEL) == Some(&self.stack.name)
    }

    /// Adds the step for a network, which is created or kept. An existing network is never changed.
    fn network(&mut self, definition: &NetworkDefinition, warnings: &mut Warnings) -> Result<(), Status> {
        let NetworkDefinition { location, name, spec } = definition;
        let found = self.existing.networks.iter().find(|network| network.name().eq_ignore_ascii_case(name));
        if let Some(network) = found {
            self.plan.networks.insert(name.clone(), network.id);
        }
        let Some(spec) = spec else {
            // A network without a spec is external. It must exist, and gets no step.
            if found.is_some() {
                return Ok(());
            }
            let error = location.error(format!("the external network {name} does not exist"));
            return Err(Status { code: Code::NotFound, ..error }
                .with_hint(format!("create it with `skep network create {name}`")));
        };

        let step = match found {
            None => Step::new(Kind::Network, name, None, Operation::CreateNetwork(spec.clone().into())),
            Some(network) => {
                self.check_stored_network(definition, spec, &network.spec, warnings)?;
                Step::new(Kind::Network, name, Some(network.id), Operation::Keep)
            }
        };
        self.plan.steps.push(step);
        Ok(())
    }

    /// Checks that the `stored` network can serve as the `declared` one. The stored network must belong to the stack.
    /// It must also be internal or encrypted if the declared one is. Any other difference only causes a warning.
    fn check_stored_network(
        &self,
        definition: &NetworkDefinition,
        declared: &NetworkSpec,
        stored: &NetworkSpec,
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        let NetworkDefinition { location, name, .. } = definition;
        if !self.is_own(&stored.annotations) {
            let error = location.error(format!("the network {name} exists and does not belong to this stack"));
            return Err(Status { code: Code::AlreadyExists, ..error }.with_hint("declare it with `external: true`"));
        }
        if declared.internal && !stored.internal {
            let error = location.error(format!("the network {name} exists and is not internal"));
            return Err(error.with_hint("a network cannot be changed: give it a new name"));
        }
        if declared.is_encrypted() && !stored.is_encrypted() {
            let error = location.error(format!("the network {name} exists and is not encrypted"));
            return Err(error.with_hint("a network cannot be changed: give it a new name"));
        }

        // The indices are left out of the comparison, because the allocator sets them.
        let mut stored_without_indices = stored.clone();
        stored_without_indices.annotations.indices.clear();
        if *declared != stored_without_indices {
            warnings.add(location, format!("the network {name} exists with other settings, and keeps them"));
        }
        Ok(())
    }

    /// Adds the step for a secret or config. The step keeps the stored version that has the declared data. If there is
    /// no such version, the step creates one.
    fn data(&mut self, definition: &DataDefinition, warnings: &mut Warnings) -> Result<(), Status> {
        let DataDefinition { kind, name, spec, .. } = definition;
        let Some(spec) = spec else { return self.external_data(definition, warnings) };
        let with_declared_data =
            self.existing.data.iter().filter(|stored| stored.is_version_of(*kind, name) && stored.is_current);
        let step = match with_declared_data.max_by_key(|stored| stored.version()) {
            Some(reused) => {
                self.warn_of_reuse(definition, reused, warnings);
                relabel(reused, &spec.annotations.labels)
            }
            None => self.create_data(definition, spec.clone())?,
        };

        // Record the version that the services will use. A version that is yet to be created has the id 0.
        let version_id = step.id.unwrap_or_default();
        self.versions.insert((*kind, name.clone()), (step.name.clone(), version_id));
        self.plan.steps.push(step);
        Ok(())
    }

    /// Warns of two side effects that reusing a stored version can have. The version can become part of this stack.
    /// The stack can also return to older data, although the user has updated the secret or config by hand.
    fn warn_of_reuse(&self, definition: &DataDefinition, reused: &StoredData, warnings: &mut Warnings) {
        let DataDefinition { location, kind, name, .. } = definition;
        if !self.is_own(&reused.annotations) {
            let what = format!("the {kind} {} exists and becomes part of this stack", reused.annotations.name);
            warnings.add(location, format!("{what}, so `skep stack rm` removes it"));
        }
        let was_updated_by_hand =
            self.newest(*kind, name).is_some_and(|newest| newest.is_followed() && newest.id != reused.id);
        if was_updated_by_hand {
            let what = format!("the {kind} {name} was updated by hand, and this stack returns to the file's data");
            warnings.add(location, format!("{what}; `external: true` follows the updates"));
        }
    }

    /// Returns the step that creates a secret or config. If the swarm has that secret or config with other data, the
    /// step creates the next version.
    fn create_data(&self, definition: &DataDefinition, mut spec: DataSpec) -> Result<Step, Status> {
        let DataDefinition { location, kind, name, .. } = definition;
        let newest_version = self.newest(*kind, name);
        // The declared name can be taken by a version of another object. For example, the files declare `db.v2`, but
        // the stored `db.v2` is the second version of `db`.
        if newest_version.is_none() && self.stored(*kind, name).is_some() {
            return Err(location.error(format!("{name} is the name of a version of another {kind}")));
        }

        if let Some(newest) = newest_version {
            if !self.is_own(&newest.annotations) {
                let what = format!("the {kind} {} exists with other data", newest.annotations.name);
                let error = location.error(format!("{what} and does not belong to this stack"));
                return Err(Status { code: Code::AlreadyExists, ..error }
                    .with_hint("declare it with `external: true`, or give it another name"));
            }
            // Turn the spec into the next version, which gets the first free name such as `db.v3`.
            let mut candidates = versions::next_names(name, newest);
            spec.annotations.name = candidates.find(|candidate| self.is_free(*kind, candidate)).unwrap_or_default();
            spec.annotations.labels.insert(VERSION_OF_LABEL.to_owned(), name.clone());
            if newest.is_followed() {
                spec.annotations.labels.insert(FOLLOWED_LABEL.to_owned(), "true".to_owned());
            }
        }
        let new_name = spec.annotations.name.clone();
        Ok(Step::new(*kind, &new_name, None, Operation::CreateData(spec.into())))
    }

    /// Records which version of an external secret or config the services will use. It adds no step.
    fn external_data(&mut self, definition: &DataDefinition, warnings: &mut Warnings) -> Result<(), Status> {
        let DataDefinition { location, kind, name, .. } = definition;
        let Some(named) = self.stored(*kind, name) else {
            let error = location.error(format!("the external {kind} {name} does not exist"));
            let hint = format!("create it with `skep {kind} create {name} FILE`");
            return Err(Status { code: Code::NotFound, ..error }.with_hint(hint));
        };
        let chosen = named.followed(&self.existing.data);

        // Tell the user about a newer version, unless this stack has made it.
        let first_version_name = original(&chosen.annotations);
        if let Some(newest) = self.newest(*kind, first_version_name)
            && newest.version() > chosen.version()
            && !self.is_own(&newest.annotations)
        {
            let newer = &newest.annotations.name;
            warnings.add(location, format!("the external {kind} {name} has a newer version; `name: {newer}` uses it"));
        }
        self.versions.entry((*kind, name.clone())).or_insert((chosen.annotations.name.clone(), chosen.id));
        Ok(())
    }

    /// Returns the newest stored version of the secret or config `name`.
    fn newest(&self, kind: Kind, name: &str) -> Option<&'a StoredData> {
        self.existing.data.iter().filter(|it| it.is_version_of(kind, name)).max_by_key(|it| it.version())
    }

    fn stored(&self, kind: Kind, name: &str) -> Option<&'a StoredData> {
        versions::find(&self.existing.data, kind, name)
    }

    /// Returns whether no stored, declared or planned object of this kind has the name.
    fn is_free(&self, kind: Kind, name: &str) -> bool {
        let is_stored = self.stored(kind, name).is_some();
        let is_declared = self.stack.data.iter().any(|data| data.kind == kind && data.name.eq_ignore_ascii_case(name));
        let is_planned = self.plan.steps.iter().any(|step| step.kind == kind && step.name.eq_ignore_ascii_case(name));
        !is_stored && !is_declared && !is_planned
    }

    /// Handles the stack's services that the files no longer have. Each is removed if `prune` is true, and otherwise
    /// gets a warning.
    fn orphans(&mut self, prune: bool, warnings: &mut Warnings) {
        // A service of an inactive profile is still declared, so it is no orphan.
        let active = self.stack.services.iter().map(|service| &service.spec.annotations.name);
        let declared: BTreeSet<&String> = active.chain(&self.stack.inactive).collect();
        for service in &self.existing.services {
            let name = &service.spec.annotations.name;
            if !self.is_own(&service.spec.annotations) || declared.contains(name) {
                continue;
            }
            if prune {
                self.plan.steps.push(Step::removal(Kind::Service, name, service.id));
            } else {
                self.plan.orphans.push(name.clone());
                warnings.push(format!("the service {name} is not in the file; --prune removes it"));
            }
        }
    }

    /// Adds a step for each declared service, in an order in which their ports and routes do not clash.
    fn services(&mut self, warnings: &mut Warnings) -> Result<(), Status> {
        // So far, the only steps for services are the removals that `orphans` has added.
        let mut staying: Vec<&Service> = self.existing.services.iter().collect();
        for step in &self.plan.steps {
            if step.kind == Kind::Service {
                staying.retain(|service| step.id != Some(service.id));
            }
        }
        for index in write_order(&planned_services(self.stack), &staying)? {
            let definition = &self.stack.services[index];
            let step = self.service(definition, warnings)?;
            self.plan.steps.push(Step { after: definition.after.clone(), ..step });
        }
        Ok(())
    }

    /// Returns the spec that a network will have after the deploy. For an existing network that is the stored spec,
    /// because a deploy never changes a network.
    fn network_spec(&self, name: &str) -> Option<&'a NetworkSpec> {
        for stored in &self.existing.networks {
            if stored.name().eq_ignore_ascii_case(name) {
                return Some(&stored.spec);
            }
        }
        for declared in &self.stack.networks {
            if declared.name == name && declared.spec.is_some() {
                return declared.spec.as_ref();
            }
        }
        None
    }

    /// Returns the name and id of the version that services will use for the declared secret or config `name`.
    fn chosen_version(&self, kind: Kind, name: &str) -> Option<(String, ObjectId)> {
        self.versions.get(&(kind, name.to_owned())).cloned()
    }

    /// Returns the deployed service with this name, without regard to case.
    fn deployed_service(&self, name: &str) -> Option<&'a Service> {
        self.existing.services.iter().find(|service| service.spec.annotations.name.eq_ignore_ascii_case(name))
    }

    /// Returns the step that creates, updates or keeps one service.
    fn service(&self, definition: &ServiceDefinition, warnings: &mut Warnings) -> Result<Step, Status> {
        // Point the spec at the ids of its networks, and at the chosen versions of its secrets and configs.
        let mut new = definition.clone();
        new.resolve_networks(&self.plan.networks);
        versions::replace(&mut new.spec, |kind, data_name| self.chosen_version(kind, data_name));

        let network_specs: Vec<_> =
            definition.networks.iter().filter_map(|network| self.network_spec(network)).collect();
        check_isolation(&new.spec.task, &network_specs)
            .map_err(|status| definition.location.error(status.message).with_hint(status.hint))?;

        // The directory label is taken out of the spec, so that an update does not count it as a change. A directory
        // from that label takes precedence over the stack's directory.
        let labelled_directory = new.spec.annotations.labels.remove(DIRECTORY_LABEL);
        let directory = labelled_directory.or_else(|| self.stack.directory.clone());

        let name = &definition.spec.annotations.name;
        if let Some(old) = self.deployed_service(name) {
            return self.update(old, new, directory, warnings);
        }
        up_drain::add_default(&mut new.spec, None, self.stack, self.existing);
        for warning in self.existing.gaps.warnings(None, &new.spec) {
            warnings.push(warning);
        }
        set_directory(&mut new.spec, directory);
        Ok(Step::new(Kind::Service, name, None, Operation::CreateService(new.into())))
    }

    /// Returns the step that updates or keeps the deployed service `old`. `directory` is the project's directory, which
    /// this function stores in a label of `new`.
    fn update(
        &self,
        old: &Service,
        mut new: ServiceDefinition,
        directory: Option<String>,
        warnings: &mut Warnings,
    ) -> Result<Step, Status> {
        self.check_updatable(old, &new)?;
        let name = new.spec.annotations.name.clone();

        carry_over(&old.spec, &mut new.spec);
        if let Some(warning) = login::warning(&old.spec, &new.spec) {
            warnings.push(warning);
        }
        // A failed service is restarted, as `docker compose up` does. Without that, the services that depend on it
        // would never be deployed.
        if new.is_compose && self.existing.to_restart.contains(&old.id) {
            new.spec.task.force_update += 1;
        }
        up_drain::add_default(&mut new.spec, Some(&old.spec), self.stack, self.existing);
        let changes = reasons_for_update(old, &new.spec, directory.as_deref());
        // The directory label is set after the comparison, so that deploying from another checkout causes no update.
        set_directory(&mut new.spec, directory);

        let replaces_tasks = update_replaces_tasks(&old.spec, &new.spec);
        let gap = self.existing.gaps.of_update(&old.spec, &new.spec);
        for warning in self.existing.gaps.warnings(Some(&old.spec), &new.spec) {
            warnings.push(warning);
        }
        let mut callers = self.stack.services.iter().filter(|service| service.after.contains_key(&name));
        let gaps = &self.existing.gaps;
        if let Some(warning) = callers.find_map(|caller| gaps.warning_for_caller(&old.spec, &new.spec, &caller.spec)) {
            warnings.push(warning);
        }
        let operation = if changes.is_empty() { Operation::Keep } else { Operation::UpdateService(new.into()) };
        let step = Step::new(Kind::Service, &name, Some(old.id), operation);
        Ok(Step { changes, replaces_tasks, gap, ..step })
    }

    /// Checks that the deployed service `old` may be updated to `new`. `old` must belong to this stack, and must have
    /// exactly the same name and the same mode as `new`.
    fn check_updatable(&self, old: &Service, new: &ServiceDefinition) -> Result<(), Status> {
        let old_name = &old.spec.annotations.name;
        let new_name = &new.spec.annotations.name;
        let hint = format!("give it another name, or remove it first: `skep service rm {old_name}`");

        // The names can differ in case, because `old` was looked up without regard to case.
        let is_same_service = self.is_own(&old.spec.annotations) && old_name == new_name;
        if !is_same_service {
            let error = new.location.error(format!("another service has the name {old_name}"));
            return Err(Status { code: Code::AlreadyExists, ..error }.with_hint(hint));
        }
        if old.spec.mode.name() != new.spec.mode.name() {
            let why = format!("the mode of {new_name} is {} and cannot be changed", old.spec.mode.name());
            return Err(new.location.error(why).with_hint(hint));
        }
        Ok(())
    }

    /// Adds steps that remove the unused versions of the stack's secrets and configs. A first version always stays.
    fn old_versions(&mut self) {
        let needed_ids = self.needed_versions();
        for stored in &self.existing.data {
            let is_first_version = stored.version() <= 1;
            if is_first_version || needed_ids.contains(&stored.id) {
                continue;
            }
            let is_declared = self.stack.spec_of(stored.kind, &stored.annotations).is_some();
            if is_declared && self.is_own(&stored.annotations) {
                self.plan.steps.push(Step::removal(stored.kind, &stored.annotations.name, stored.id));
            }
        }
    }

    /// Returns the ids of the versions of secrets and configs that must stay.
    fn needed_versions(&self) -> BTreeSet<ObjectId> {
        // The deployed services need some versions, and this plan has chosen others.
        let mut needed_ids = versions::needed(&self.existing.data, &self.existing.services);
        needed_ids.extend(self.versions.values().map(|(_, id)| *id));

        // Another stack might later be deployed with one of this stack's secrets or configs, such as `db`. That stack
        // gets the newest version, such as `db.v3`, if the newest version has `FOLLOWED_LABEL`. Otherwise that stack
        // gets `db` itself. Keep the version that it would get.
        for declared in &self.stack.data {
            if let Some(stored) = self.stored(declared.kind, &declared.name) {
                needed_ids.insert(stored.followed(&self.existing.data).id);
            }
        }
        needed_ids
    }
}

impl Stack {
    /// Returns the spec that the files declare for a secret or config. `stored` can describe any of its versions.
    pub(super) fn spec_of(&self, kind: Kind, stored: &Annotations) -> Option<&DataSpec> {
        // The files use the name of the first version: `db`, even if the stored object is `db.v2`.
        let first_version_name = original(stored);
        for declared in &self.data {
            let is_match = declared.kind == kind && declared.name.eq_ignore_ascii_case(first_version_name);
            if is_match && declared.spec.is_some() {
                return declared.spec.as_ref();
            }
        }
        None
    }
}

impl ServiceDefinition {
    /// Gives each of the service's networks its id from `ids`, or 0 if the network does not exist yet.
    pub(super) fn resolve_networks(&mut self, ids: &BTreeMap<String, ObjectId>) {
        for (attachment, name) in self.spec.task.networks.iter_mut().zip(&self.networks) {
            attachment.target = ids.get(name).copied().unwrap_or_default();
        }
    }
}

fn planned_services(stack: &Stack) -> Vec<PlannedService<'_>> {
    let mut planned = Vec::new();
    for ServiceDefinition { spec, after, location, .. } in &stack.services {
        planned.push(PlannedService {
            spec,
            dependencies: after.keys().map(String::as_str).collect(),
            origin: location.to_string(),
        });
    }
    planned
}

/// Returns the reasons to update the deployed service `old` to `new`. `directory` is the project's directory.
fn reasons_for_update(old: &Service, new: &ServiceSpec, directory: Option<&str>) -> Vec<Change> {
    let mut changes = Vec::new();
    for field in changed_fields(&old.spec, new) {
        changes.push(match (old.spec.mode, new.mode) {
            (ServiceMode::Replicated { replicas: from }, ServiceMode::Replicated { replicas: to })
                if field == "mode" =>
            {
                Change::Replicas(format!("replicas from {from} to {to}"))
            }
            _ => Change::Field(field),
        });
    }
    if STOPPED.of(&old.spec.annotations.labels) && !STOPPED.of(&new.annotations.labels) {
        changes.insert(0, Change::Start);
    }
    if let Some(change) = Change::of_update_status(old) {
        changes.push(change);
    }
    if changes.is_empty() && must_add_directory_label(&old.spec, new, directory) {
        changes.push(Change::Field("labels".to_owned()));
    }
    changes
}

/// Returns whether updating a service from the spec `old` to `new` replaces the service's tasks.
fn update_replaces_tasks(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    if new.runs_only_on_schedule() {
        return false;
    }
    let new_template = TaskTemplate::of(new);
    let old_template = TaskTemplate::of(old);
    !new_template.is_met_by(&old_template)
}

/// Returns whether a service must be updated just to add the label with the project's `directory`.
///
/// A service that skep 0.3.0 has deployed lacks the label. If the service mounts a path below the directory, backups
/// need the label to save that path.
fn must_add_directory_label(old: &ServiceSpec, new: &ServiceSpec, directory: Option<&str>) -> bool {
    if old.annotations.labels.contains_key(DIRECTORY_LABEL) {
        return false;
    }
    let Some(directory) = directory else { return false };
    let Some(container) = new.task.container() else { return false };
    container.mounts.iter().any(|mount| Path::new(&mount.source).starts_with(directory))
}

fn set_directory(spec: &mut ServiceSpec, directory: Option<String>) {
    if let Some(directory) = directory {
        spec.annotations.labels.insert(DIRECTORY_LABEL.to_owned(), directory);
    }
}

/// Returns the step that gives a stored secret or config the declared `labels`. The two labels that skep uses to track
/// versions are never removed.
fn relabel(stored: &StoredData, labels: &BTreeMap<String, String>) -> Step {
    let Annotations { name, labels: stored_labels, .. } = &stored.annotations;
    let mut remove = Vec::new();
    for key in stored_labels.keys() {
        let tracks_versions = key == VERSION_OF_LABEL || key == FOLLOWED_LABEL;
        if !tracks_versions && !labels.contains_key(key) {
            remove.push(key.clone());
        }
    }
    let has_all_labels = labels.iter().all(|(key, value)| stored_labels.get(key) == Some(value));
    if remove.is_empty() && has_all_labels {
        return Step::new(stored.kind, name, Some(stored.id), Operation::Keep);
    }

    let operation = Operation::Relabel { set: labels.clone(), remove };
    Step {
        changes: vec![Change::Field("labels".to_owned())],
        ..Step::new(stored.kind, name, Some(stored.id), operation)
    }
}

/// Copies some fields from the deployed spec `old` to `new`, because a file cannot express these fields. Otherwise an
/// unchanged file would update the service, or even replace its tasks.
fn carry_over(old: &ServiceSpec, new: &mut ServiceSpec) {
    new.annotations.indices.clone_from(&old.annotations.indices);
    if let Some(directory) = old.annotations.labels.get(DIRECTORY_LABEL) {
        new.annotations.labels.entry(DIRECTORY_LABEL.to_owned()).or_insert_with(|| directory.clone());
    }
    new.task.force_update = old.task.force_update;
    keep_digest(old, new);
}

/// Copies the image's digest and platforms from the deployed spec `old` to `new`, so that the service keeps its image.
///
/// It copies nothing if the file names another image, or if the tag has now been resolved to another digest. It copies
/// only a digest that an earlier deploy has added, and not one that was written in the file.
pub fn keep_digest(old: &ServiceSpec, new: &mut ServiceSpec) {
    if !stays_on_deployed_image(old, new) {
        return;
    }
    let Some(old_container) = old.task.container() else { return };
    let Runtime::Container(new_container) = &mut new.task.runtime else { return };
    new_container.image.clone_from(&old_container.image);

    // The platforms are copied only if `old` has some and `new` has none.
    if let Some(old_placement) = &old.task.placement
        && !old_placement.platforms.is_empty()
    {
        let new_placement = new.task.placement.get_or_insert_default();
        if new_placement.platforms.is_empty() {
            new_placement.platforms.clone_from(&old_placement.platforms);
        }
    }
}

/// Returns whether `new` asks for the image that is deployed. That requires that an earlier deploy has pinned the image
/// of `old` by digest.
fn stays_on_deployed_image(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let Some(old_container) = old.task.container() else { return false };
    let Some(new_container) = new.task.container() else { return false };
    let Some(image_in_file) = new.annotations.labels.get(IMAGE_LABEL) else { return false };

    // The file must name the same image as before.
    if old.annotations.labels.get(IMAGE_LABEL) != Some(image_in_file) {
        return false;
    }
    // An earlier deploy must have added a digest to that name.
    let Some(old_digest) = image::added_digest(image_in_file, &old_container.image) else { return false };

    // If this deploy has not resolved the tag, the new image is the deployed image without its digest.
    let is_unresolved = image::added_digest(&new_container.image, &old_container.image).is_some();
    if is_unresolved {
        return true;
    }

    // This deploy has resolved the tag. It must have found the same digest as the earlier deploy.
    let new_digest = image::added_digest(image_in_file, &new_container.image);
    new_digest == Some(old_digest)
}
