//! Plans the steps that return a stack to one of its revisions, and lists the risks that the user should confirm first.
//!
//! Not here: reading the swarm (`rollback_read`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::images::{KnownImages, image_of, volumes};
use super::node::{Location, Warnings};
use super::plan::DeployPlan;
use super::step::{Change, Operation, Step};
use super::travel::SOURCE_LABEL;
use super::versions::original;
use super::{Condition, NAMESPACE_LABEL, ServiceDefinition, guards, ports};
use skep_base::types::labels::{ASKS_FOR_ROLLBACK, DEPENDS_ON, SCHEDULE, STOPPED};
use skep_base::types::object::{Annotations, MountKind, Network, Secret, Service, ServiceSpec};
use skep_base::types::workload::https::route;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory, comparable, route_secrets};
use skep_base::types::workload::volumes::system;
use skep_base::types::workload::{Convergence, ServiceSummary, image, pushed};
use skep_base::types::{Code, Kind, ObjectId, Status};
use skep_manager::settings::changed_fields;
use skep_manager::settings::gaps::Gaps;
use skep_manager::settings::{self, TaskTemplate};
use skep_manager::volumes::stacks::written_mounts;

/// The plan of a rollback.
pub struct Rollback {
    pub plan: DeployPlan,
    /// The services that the rollback does not wait for, by name. These are the jobs and the unchanged services.
    pub settled: BTreeSet<String>,
    /// The ways in which the rollback could do harm, each described in a phrase for the user.
    pub risks: Vec<String>,
}

/// The present state of the swarm, with the objects of all stacks.
#[derive(Default)]
pub(super) struct SwarmSnapshot {
    pub services: Vec<ServiceSummary>,
    pub networks: Vec<Network>,
    pub secrets: Vec<Secret>,
    pub configs: BTreeMap<ObjectId, Annotations>,
    /// The stack's tasks that have ever started, each as `(service name, image, is still running)`.
    pub started: BTreeSet<(String, String, bool)>,
    /// The platforms and volumes of some images in the last good revision. A service's image is listed only if a
    /// failed deploy has since added a volume to that service.
    pub images: KnownImages,
}

impl SwarmSnapshot {
    /// Returns the deployed service with the name of `spec`, ignoring case.
    fn service_named_like(&self, spec: &ServiceSpec) -> Option<&ServiceSummary> {
        self.services.iter().find(|summary| name(&summary.service.spec).eq_ignore_ascii_case(name(spec)))
    }
}

impl Rollback {
    /// Plans the rollback to the revision `to`, whose services have the given `specs`.
    pub(super) fn new(
        history: &StackHistory,
        to: u64,
        specs: Vec<RevisionSpec>,
        present: &SwarmSnapshot,
        warnings: &mut Warnings,
    ) -> Result<Self, Status> {
        let planner = RollbackPlanner { history, to, present };
        let mut definitions = Vec::new();
        for stored in specs {
            definitions.push(planner.definition(stored, warnings)?);
        }
        let deployed: Vec<_> = present.services.iter().map(|summary| summary.service.clone()).collect();
        guards::check_moves(&definitions, &deployed)?;

        // The services that the revision does not have are removed, some before the restores and some after them.
        let leaving = planner.leaving_services(&definitions);
        let (removed_first, removed_last) = split_removals(&leaving, &definitions);

        let mut rollback = Self { plan: DeployPlan::default(), settled: BTreeSet::new(), risks: Vec::new() };
        rollback.add_removals(&removed_first, &BTreeMap::new());
        for index in ports::write_order(&definitions, &without(&deployed, &removed_first))? {
            rollback.add_restore(&planner, &definitions[index], &leaving)?;
        }
        // The last removals wait until every restored service is healthy.
        let all_healthy = rollback.written_services().map(|service| (service.clone(), Condition::Healthy)).collect();
        rollback.add_removals(&removed_last, &all_healthy);

        rollback.plan.lost_protections = guards::losses(&rollback.plan.steps, &deployed);
        rollback.plan.networks =
            present.networks.iter().map(|network| (network.name().to_owned(), network.id)).collect();
        Ok(rollback)
    }

    /// Adds a step that removes each of the `services`. Each step first waits for the services in `waits_for`.
    fn add_removals(&mut self, services: &[&Service], waits_for: &BTreeMap<String, Condition>) {
        for service in services {
            let removal = Step::removal(Kind::Service, name(&service.spec), service.id);
            self.plan.steps.push(Step { after: waits_for.clone(), ..removal });
        }
    }

    /// Adds the step that restores one service, and the risks of that step. `leaving` has the services that the
    /// rollback removes.
    fn add_restore(
        &mut self,
        planner: &RollbackPlanner<'_>,
        definition: &ServiceDefinition,
        leaving: &[&Service],
    ) -> Result<(), Status> {
        let spec = &definition.spec;
        let deployed = planner.present.service_named_like(spec);
        let mut step = planner.step(definition, deployed)?;

        // The step waits only for those dependencies that this rollback writes.
        for (dependency, condition) in definition.after.clone() {
            if self.written_services().any(|service| *service == dependency) {
                step.after.insert(dependency, condition);
            }
        }

        // The rollback does not wait for a job, or for a service that is unchanged and has converged.
        let is_unchanged = matches!(step.operation, Operation::Keep);
        let has_converged = deployed.is_some_and(|summary| summary.update == Convergence::Converged);
        if spec.mode.is_job() || (is_unchanged && has_converged) {
            self.settled.insert(step.name.clone());
        }

        if !is_unchanged {
            let deployed_spec = deployed.map(|summary| &summary.service.spec);
            self.risks.extend(planner.risks(spec, deployed_spec, leaving));
        }
        self.plan.steps.push(step);
        Ok(())
    }

    /// Returns the names of the services that the steps so far create or update.
    fn written_services(&self) -> impl Iterator<Item = &String> {
        let writes = |step: &&Step| matches!(step.operation, Operation::CreateService(_) | Operation::UpdateService(_));
        self.plan.steps.iter().filter(writes).map(|step| &step.name)
    }
}

/// Splits the `leaving` services into those to remove before the restores, and those to remove after the restores.
///
/// A service is removed first if it holds a port, a route or data that a restored service needs. The other removals
/// come last, because services that are not yet rolled back might still use the removed ones.
fn split_removals<'s>(leaving: &[&'s Service], restored: &[ServiceDefinition]) -> (Vec<&'s Service>, Vec<&'s Service>) {
    let blocks_a_restore = |old: &&Service| restored.iter().any(|new| is_in_the_way(&old.spec, &new.spec));
    leaving.iter().copied().partition(blocks_a_restore)
}

/// Returns the `services` that are not among the `removed` ones.
fn without<'s>(services: &'s [Service], removed: &[&Service]) -> Vec<&'s Service> {
    let removed_ids: BTreeSet<ObjectId> = removed.iter().map(|service| service.id).collect();
    services.iter().filter(|service| !removed_ids.contains(&service.id)).collect()
}

/// Compares the specs of one revision with the present state of the swarm.
struct RollbackPlanner<'a> {
    history: &'a StackHistory,
    /// The number of the revision to return to.
    to: u64,
    present: &'a SwarmSnapshot,
}

impl RollbackPlanner<'_> {
    fn is_own(&self, service: &Service) -> bool {
        service.spec.annotations.labels.get(NAMESPACE_LABEL) == Some(&self.history.stack)
    }

    /// Returns the stack's deployed services that the revision does not have. `restored` has the revision's services.
    fn leaving_services(&self, restored: &[ServiceDefinition]) -> Vec<&Service> {
        let mut leaving = Vec::new();
        for ServiceSummary { service, .. } in &self.present.services {
            let is_in_revision = restored.iter().any(|new| name(&new.spec) == name(&service.spec));
            if self.is_own(service) && !is_in_revision {
                leaving.push(service);
            }
        }
        leaving
    }

    /// Turns a stored spec into a service to write. It fails if a network, secret or config of the spec was removed.
    fn definition(&self, stored: RevisionSpec, warnings: &mut Warnings) -> Result<ServiceDefinition, Status> {
        let RevisionSpec { mut spec, networks, had_login, .. } = stored;
        let service_name = name(&spec).to_owned();

        // A network may have been created anew since the revision, so its present id is looked up by its name.
        for (attachment, network_name) in spec.task.networks.iter_mut().zip(&networks) {
            let Some(network) = self.present.networks.iter().find(|network| network.name() == network_name) else {
                return Err(self.removed_error(&service_name, Kind::Network, network_name));
            };
            attachment.target = network.id;
        }
        self.check_secrets_and_configs(&spec)?;

        // A revision stores no registry login. Only a service that still exists can keep its login.
        let is_deployed = self.present.services.iter().any(|summary| name(&summary.service.spec) == service_name);
        if had_login && !is_deployed {
            warnings.push(format!(
                "{service_name} comes back without its registry login; `skep service update --with-registry-auth \
                 {service_name}` adds it"
            ));
        }

        let mut after = BTreeMap::new();
        for (dependency, must_be_ready) in DEPENDS_ON.of(&spec.annotations.labels) {
            let condition = if must_be_ready { Condition::Healthy } else { Condition::Started };
            after.insert(dependency, condition);
        }
        Ok(ServiceDefinition {
            location: Location::in_file(&format!("revision {}", self.to), 0),
            after,
            spec,
            networks,
            compose_options: None,
            key: service_name,
            is_compose: false,
            travelled: Vec::new(),
        })
    }

    /// Checks that all secrets and configs of `spec` still exist, including the secrets of its routes.
    fn check_secrets_and_configs(&self, spec: &ServiceSpec) -> Result<(), Status> {
        if let Some(container) = spec.task.container() {
            for reference in &container.secrets {
                if self.secret(reference.secret_id).is_none() {
                    return Err(self.removed_error(name(spec), Kind::Secret, &reference.secret_name));
                }
            }
            for reference in &container.configs {
                if !self.present.configs.contains_key(&reference.config_id) {
                    return Err(self.removed_error(name(spec), Kind::Config, &reference.config_name));
                }
            }
        }
        for secret_name in route_secrets(spec) {
            if self.secret_named(&secret_name).is_none() {
                return Err(self.removed_error(name(spec), Kind::Secret, &secret_name));
            }
        }
        Ok(())
    }

    /// Returns the error for a service of the revision that needs an `object` which no longer exists.
    fn removed_error(&self, service: &str, kind: Kind, object: &str) -> Status {
        unusable(format!("{service} has the {kind} {object} in revision {}, and that was removed", self.to))
    }

    /// Returns the step that creates, updates or keeps one service. `deployed` is the deployed service of that name.
    fn step(&self, definition: &ServiceDefinition, deployed: Option<&ServiceSummary>) -> Result<Step, Status> {
        let new = definition.clone();
        let service_name = name(&definition.spec);
        let Some(summary) = deployed else {
            return Ok(Step::new(Kind::Service, service_name, None, Operation::CreateService(new.into())));
        };

        let has_other_mode = summary.service.spec.mode.name() != new.spec.mode.name();
        if !self.is_own(&summary.service) || has_other_mode {
            let why = format!("the service {service_name} exists with another mode, or in another stack");
            let hint = format!("remove it first: `skep service rm {service_name}`");
            return Err(Status::new(Code::AlreadyExists, why).with_hint(hint));
        }
        Ok(update_step(summary, new))
    }

    /// Returns the risks of writing the spec `new`. `old` is the deployed spec, and `leaving` has the services that the
    /// rollback removes.
    fn risks(&self, new: &ServiceSpec, old: Option<&ServiceSpec>, leaving: &[&Service]) -> Vec<String> {
        let mut risks = self.revived_secrets(new, old);
        if let Some(old) = old {
            risks.extend(abandoned_data(new, old, &self.present.images));
        } else {
            // The service might have been renamed since. If so, one of the leaving services has its data.
            for other in leaving.iter().filter(|other| shares_target(&other.spec, new)) {
                risks.extend(abandoned_data(new, &other.spec, &self.present.images));
            }
        }
        if let Some(risk) = self.older_image(new, old, leaving) {
            risks.push(risk);
        }
        risks
    }

    /// Describes each outdated secret that `new` would use again. A secret is outdated if it has a later version, or if
    /// the service now has a newer secret at the same path.
    ///
    /// Secrets that were made from bind mounts are ignored, because they hold configuration.
    fn revived_secrets(&self, new: &ServiceSpec, old: Option<&ServiceSpec>) -> Vec<String> {
        let deployed_secrets = old.map(|old| self.secrets_of(old)).unwrap_or_default();
        let mut risks = Vec::new();
        for (secret, path) in self.secrets_of(new) {
            let is_from_bind_mount = secret.spec.annotations.labels.contains_key(SOURCE_LABEL);
            let is_still_used = deployed_secrets.iter().any(|(deployed, _)| deployed.id == secret.id);
            if is_from_bind_mount || is_still_used {
                continue;
            }

            if let Some(successor) = self.newest_successor(secret, path.as_deref(), &deployed_secrets) {
                let successor_name = &successor.spec.annotations.name;
                let revived_name = &secret.spec.annotations.name;
                risks.push(format!(
                    "{} gets the secret {revived_name} again, which {successor_name} has replaced",
                    name(new)
                ));
            }
        }
        risks
    }

    /// Returns the newest successor of `secret`. A successor is a newer secret of one of two kinds:
    ///
    /// - another version of `secret`, as `db.v2` is a version of `db`
    /// - a secret that the deployed service has at `path`
    ///
    /// `deployed_secrets` has the secrets of the deployed service, each with its path in the task.
    fn newest_successor(
        &self,
        secret: &Secret,
        path: Option<&str>,
        deployed_secrets: &[(&Secret, Option<String>)],
    ) -> Option<&Secret> {
        let mut ids_at_path = BTreeSet::new();
        for (deployed, deployed_path) in deployed_secrets {
            // The secret of a route has no path, so it shares a path with no other secret.
            if path.is_some() && deployed_path.as_deref() == path {
                ids_at_path.insert(deployed.id);
            }
        }

        let is_successor = |other: &&Secret| {
            let is_newer = other.meta.created_at > secret.meta.created_at;
            let is_other_version = original(&other.spec.annotations) == original(&secret.spec.annotations);
            is_newer && (is_other_version || ids_at_path.contains(&other.id))
        };
        self.present.secrets.iter().filter(is_successor).max_by_key(|other| other.meta.created_at)
    }

    /// Describes the risk if `new` would run an older image on data that a newer image has opened. A newer database
    /// might have converted its files.
    fn older_image(&self, new: &ServiceSpec, old: Option<&ServiceSpec>, leaving: &[&Service]) -> Option<String> {
        let restored_image = image_of(new);
        // A service without data has no such risk. The message names only the first volume or path.
        let first_data_source = data_of(new).first().copied()?;

        // The label `ASKS_FOR_ROLLBACK` decides whether the user must confirm the risk. By default the user must
        // confirm, unless the image's name is reserved for pushed images.
        let asks_by_default = !pushed::is_reserved(restored_image);
        let needs_confirmation = asks_for_rollback(old, new).unwrap_or(asks_by_default);
        if never_runs(new) || !needs_confirmation {
            return None;
        }

        let later_images = self.images_that_opened_data(new, old, leaving);
        let newer_image = later_images.into_iter().find(|image| !is_same_image(image, restored_image))?;
        let (restored_text, newer_text) = shorten_images(restored_image, newer_image);
        Some(format!(
            "{} would run {restored_text} on the data in {first_data_source}, which {newer_text} has opened",
            name(new)
        ))
    }

    /// Returns the images that might have opened the data of the restored spec `new` since the revision. `old` is the
    /// deployed spec, and `leaving` has the services that the rollback removes.
    fn images_that_opened_data<'s>(
        &'s self,
        new: &ServiceSpec,
        old: Option<&'s ServiceSpec>,
        leaving: &[&'s Service],
    ) -> Vec<&'s str> {
        let mut images = Vec::new();
        // If the service has run only the restored image, the deployed image has opened nothing. For example, the pull
        // of the deployed image might have failed.
        if let Some(old) = old
            && !self.has_run_only_image_of(new)
            && shares_data(old, new)
        {
            images.push(image_of(old));
        }
        for &service in leaving {
            if shares_data(&service.spec, new) {
                images.push(image_of(&service.spec));
            }
        }
        // If the service was removed, the later revisions tell which images it has had.
        if old.is_none() {
            for kept in &self.history.specs {
                let is_later = kept.first > self.to;
                if is_later && kept.service == name(new) {
                    images.push(&*kept.image);
                }
            }
        }
        images
    }

    /// Returns whether the service of `spec` is running, and all its tasks that ever started have the image of `spec`.
    fn has_run_only_image_of(&self, spec: &ServiceSpec) -> bool {
        let mut has_running_task = false;
        for (service, image, is_running) in &self.present.started {
            if service != name(spec) {
                continue;
            }
            if !is_same_image(image, image_of(spec)) {
                return false;
            }
            if *is_running {
                has_running_task = true;
            }
        }
        has_running_task
    }

    /// Returns the secrets that a spec uses, each with its path in the task. The secret of a route has no path.
    fn secrets_of(&self, spec: &ServiceSpec) -> Vec<(&Secret, Option<String>)> {
        let mut secrets = Vec::new();
        if let Some(container) = spec.task.container() {
            for reference in &container.secrets {
                if let Some(secret) = self.secret(reference.secret_id) {
                    let path = reference.target.as_ref().map(|target| target.name.clone());
                    secrets.push((secret, path));
                }
            }
        }
        for secret_name in route_secrets(spec) {
            if let Some(secret) = self.secret_named(&secret_name) {
                secrets.push((secret, None));
            }
        }
        secrets
    }

    fn secret(&self, id: ObjectId) -> Option<&Secret> {
        self.present.secrets.iter().find(|secret| secret.id == id)
    }

    fn secret_named(&self, name: &str) -> Option<&Secret> {
        self.present.secrets.iter().find(|secret| secret.spec.annotations.name.eq_ignore_ascii_case(name))
    }
}

/// Returns the step that updates a deployed service to the restored definition `new`, or keeps it if nothing changes.
fn update_step(deployed: &ServiceSummary, mut new: ServiceDefinition) -> Step {
    let old = &deployed.service;
    let field_names = changed_fields(&comparable(&old.spec), &new.spec);
    let mut changes: Vec<_> = field_names.into_iter().map(Change::Field).collect();
    if let Some(change) = Change::of_update_status(old) {
        changes.push(change);
    }

    // The counter of forced updates is not rolled back, because changing the counter would replace the tasks.
    new.spec.task.force_update = old.spec.task.force_update;
    // A failed service is restarted even if its spec is unchanged. The bad revision might have caused the failure,
    // and nothing else would start the service again.
    if changes.is_empty() && is_failed_service(deployed) {
        new.spec.task.force_update += 1;
        changes.push(Change::Field("force_update".to_owned()));
    }
    // A stopped service stays stopped.
    if let Some(text) = old.spec.annotations.labels.get(STOPPED.key) {
        new.spec.annotations.labels.insert(STOPPED.key.to_owned(), text.clone());
    }

    let service_name = name(&new.spec).to_owned();
    let gap = Gaps::default().of_update(&old.spec, &new.spec);
    let can_keep_tasks = TaskTemplate::of(&new.spec).is_met_by(&TaskTemplate::of(&old.spec));
    let replaces_tasks = !old.spec.mode.is_job() && !can_keep_tasks;
    let operation = if changes.is_empty() { Operation::Keep } else { Operation::UpdateService(new.into()) };
    Step { changes, replaces_tasks, gap, ..Step::new(Kind::Service, &service_name, Some(old.id), operation) }
}

/// Returns whether a service has failed and has no running task. For a job it returns false.
fn is_failed_service(summary: &ServiceSummary) -> bool {
    let is_down = summary.running == 0 && matches!(summary.tasks, Convergence::Failed { .. });
    is_down && !summary.service.spec.mode.is_job()
}

/// Returns two images without their digests, for a message. The digests stay if nothing else tells the images apart.
fn shorten_images<'i>(one: &'i str, other: &'i str) -> (&'i str, &'i str) {
    let one_tag = image::without_digest(one);
    let other_tag = image::without_digest(other);
    if one_tag == other_tag { (one, other) } else { (one_tag, other_tag) }
}

/// Describes each volume or path with data that the deployed spec `old` mounts and the restored spec `new` does not.
///
/// For example, a deploy might have moved the data of an anonymous volume into a named one. The older spec would then
/// start on an empty volume.
fn abandoned_data(new: &ServiceSpec, old: &ServiceSpec, images: &KnownImages) -> Vec<String> {
    let has_opted_out = asks_for_rollback(Some(old), new) == Some(false);
    if has_opted_out || never_runs(new) {
        return Vec::new();
    }
    let mut risks = Vec::new();
    for source in data_of(old) {
        let is_still_mounted = volumes::mounts(new).iter().any(|mount| mount.source == source);
        if !is_still_mounted && !is_only_for_failed_image(source, new, old, images) {
            risks.push(format!("{} would run without the data in {source}", name(new)));
        }
    }
    risks
}

/// Returns whether only the image of a failed deploy needs the volume `source`. That is the case if skep added the
/// volume to the deployed spec `old`, and neither the restored spec `new` nor its image uses the volume's target.
fn is_only_for_failed_image(source: &str, new: &ServiceSpec, old: &ServiceSpec, images: &KnownImages) -> bool {
    let Some(restored_image_paths) = volumes::declared(images, new) else { return false };
    for old_mount in volumes::mounts(old) {
        let is_added_by_skep = old_mount.source == source && volumes::has_given_name(old, old_mount);
        let image_uses_target = volumes::has_path(restored_image_paths, &old_mount.target);
        let spec_uses_target = volumes::mounts(new).iter().any(|mount| mount.target == old_mount.target);
        if is_added_by_skep && !image_uses_target && !spec_uses_target {
            return true;
        }
    }
    false
}

/// Returns whether the user wants to confirm a rollback's risks to the data, according to the label
/// `ASKS_FOR_ROLLBACK`. The deployed spec `old` takes precedence. Returns `None` if neither spec has the label.
fn asks_for_rollback(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<bool> {
    let deployed_value = old.and_then(|old| ASKS_FOR_ROLLBACK.of(&old.annotations.labels));
    deployed_value.or_else(|| ASKS_FOR_ROLLBACK.of(&new.annotations.labels))
}

/// Returns whether both specs have a writable mount of data at the same target.
fn shares_target(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let other_mounts = written_mounts(other);
    for mount in written_mounts(one) {
        if other_mounts.iter().any(|other_mount| other_mount.target == mount.target) {
            return true;
        }
    }
    false
}

/// Returns whether the spec is a job without a schedule, which a rollback writes but does not run.
fn never_runs(spec: &ServiceSpec) -> bool {
    spec.mode.is_job() && SCHEDULE.of(&spec.annotations.labels).is_none()
}

/// Returns whether `old` has a port, a route or data that `new` needs.
fn is_in_the_way(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    holds_port(old, new) || holds_route(old, new) || shares_data(old, new)
}

/// Returns whether `old` publishes, or might publish, a port number that `new` needs.
fn holds_port(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let old_ports: BTreeSet<_> = settings::ports(old).iter().map(|port| port.published_port).collect();
    let new_ports: BTreeSet<_> = settings::ports(new).iter().map(|port| port.published_port).collect();
    // The published port 0 means that the manager has chosen the number, which could be any number that `new` needs.
    let might_hold_port = old_ports.contains(&0) && !new_ports.is_empty();
    might_hold_port || !old_ports.is_disjoint(&new_ports)
}

/// Returns whether `old` has a route with the same host and path as a route of `new`.
fn holds_route(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let new_routes = route::of(&new.annotations.labels);
    for old_route in route::of(&old.annotations.labels) {
        if new_routes.iter().any(|new_route| new_route.host == old_route.host && new_route.path == old_route.path) {
            return true;
        }
    }
    false
}

/// Returns the volumes and paths to which a service can write.
pub(super) fn data_of(spec: &ServiceSpec) -> Vec<&str> {
    let mut sources = Vec::new();
    for mount in volumes::mounts(spec) {
        if mount.read_only {
            continue;
        }
        let holds_data = match mount.kind {
            MountKind::Volume(_) | MountKind::Cluster => !mount.source.is_empty(),
            MountKind::Bind(_) => system::is_data(mount),
            MountKind::Tmpfs(_) | MountKind::Npipe => false,
        };
        if holds_data {
            sources.push(mount.source.as_str());
        }
    }
    sources
}

/// Returns whether both specs can write to the same volume, or to overlapping paths such as `/srv` and `/srv/db`.
fn shares_data(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let other_sources = data_of(other);
    for source in data_of(one) {
        for other_source in &other_sources {
            if Path::new(source).starts_with(other_source) || Path::new(other_source).starts_with(source) {
                return true;
            }
        }
    }
    false
}

/// Compares two images by their digests if both have one, and otherwise by their names.
fn is_same_image(one: &str, other: &str) -> bool {
    let (one_name, one_digest) = image::split(one);
    let (other_name, other_digest) = image::split(other);
    if one_digest.is_some() && other_digest.is_some() {
        return one_digest == other_digest;
    }
    image::normalized(one_name) == image::normalized(other_name)
}

pub(super) fn name(spec: &ServiceSpec) -> &str {
    &spec.annotations.name
}

/// Returns the error for a revision to which the stack cannot return.
pub(super) fn unusable(why: String) -> Status {
    Status::new(Code::FailedPrecondition, why).with_hint("choose another revision with --to, or deploy the older files")
}
