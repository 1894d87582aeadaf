//! Detects a deploy that is about to use the data of another stack, or to leave its own data behind.

use std::collections::BTreeSet;
use std::path::Path;

use super::StoragePlanner;
use super::sources::DataSource;
use crate::stack::ServiceDefinition;
use crate::stack::node::Warnings;
use skep_base::types::object::{Mount, MountKind, ServiceSpec};
use skep_base::types::workload::survey::AnonymousVolume;
pub use skep_base::types::workload::volumes::DIRECTORY_LABEL;
use skep_base::types::workload::volumes::{STACK_LABEL, path_name};
use skep_base::types::{Code, NodeId, Status};

impl StoragePlanner<'_> {
    /// Returns a refusal for each volume that has the same name as a volume of another stack or Compose project. If
    /// this stack already mounts the volume, the clash causes only a warning.
    ///
    /// Such a clash is easy to make. The volume `db_data` of the stack `shop` is named `shop_db_data`, and so is the
    /// volume `data` of the stack `shop_db`.
    pub(super) fn foreign_volumes(&self, warnings: &mut Warnings) -> Vec<Status> {
        let mut refusals = Vec::new();
        for (name, volume) in &self.stack.volumes {
            // With `external` or `name`, the user has chosen the volume's full name. A clash is then intended.
            if volume.is_external || volume.is_named {
                continue;
            }
            let mounting_stacks = self.stacks_that_mount(name);
            let is_mounted_already = mounting_stacks.contains(&self.stack.name);
            let mut other_owner = mounting_stacks.into_iter().find(|stack| **stack != self.stack.name);
            // A volume keeps the label of the project that created it, even if another stack has used it since. So the
            // label is ignored once this stack mounts the volume.
            if other_owner.is_none() && !is_mounted_already {
                other_owner = self.other_creator(name);
            }
            let Some(other) = other_owner else { continue };

            let text = format!("{name} is also the name of a volume of the stack or project {other:.80}");
            if is_mounted_already {
                warnings.add(&volume.location, text);
            } else {
                let hint = format!("give it another key; or, to share the data, write `name: {name}` under it");
                refusals.push(Status { code: Code::AlreadyExists, ..volume.location.error(text) }.with_hint(hint));
            }
        }
        refusals
    }

    /// Returns the stacks whose deployed services mount the volume `name` as a volume of their own.
    fn stacks_that_mount(&self, name: &str) -> BTreeSet<&String> {
        let deployed_mounts = self.services.iter().flat_map(|service| mounts(&service.spec));
        deployed_mounts.filter(|mount| mount.source == name).filter_map(stack_of).collect()
    }

    /// Returns the name of another project that has created the volume `name`. The volume must hold data, and `name`
    /// must begin with the project's name, as `shop_data` does for the project `shop`.
    fn other_creator<'s>(&'s self, name: &'s str) -> Option<&'s String> {
        for (_, copy) in self.facts.copies(name) {
            let Some(project) = &copy.project else { continue };
            let is_other_project = *project != self.stack.name;
            let has_project_prefix = name.starts_with(&format!("{project}_"));
            if !copy.is_empty && is_other_project && has_project_prefix {
                return Some(project);
            }
        }
        None
    }

    /// Warns of copies that the stack does not use, but that the user could mistake for the data of `source`. One
    /// example is the local copy of a path that has moved to another node. Another is a volume that Compose has filled
    /// while the stack was removed.
    pub(super) fn warn_of_unused_copies(&self, source: &DataSource, chosen_node: NodeId, warnings: &mut Warnings) {
        match &source.path {
            Some(path) => self.warn_of_outdated_local_path(&source.name, path, chosen_node, warnings),
            None => self.warn_of_unused_volumes(source, chosen_node, warnings),
        }
    }

    /// Warns if the client's host still has files at `path`, although the claim `name` has moved to `chosen_node`.
    fn warn_of_outdated_local_path(&self, name: &str, path: &str, chosen_node: NodeId, warnings: &mut Warnings) {
        let facts = self.facts;
        let has_moved_away = facts.claim(name).is_some_and(|claim| claim.outdated_on.contains(&facts.here));
        if has_moved_away && facts.own_paths.contains(path) {
            let hostname = facts.hostname(chosen_node);
            warnings.push(format!("{path} has moved to {hostname}, so a change of this machine's copy has no effect"));
        }
    }

    /// Warns of other volumes whose data the stack will not use. The stack uses the volume `source` on `chosen_node`.
    fn warn_of_unused_volumes(&self, source: &DataSource, chosen_node: NodeId, warnings: &mut Warnings) {
        let facts = self.facts;
        let name = &source.name;
        let hostname = facts.hostname(chosen_node);

        // Do not repeat the warnings at later deploys. They stop once a service that mounts the volume is deployed.
        let is_deployed = |index: usize| self.deployed_spec(&self.stack.services[index]).is_some();
        if source.mounts.iter().any(|mount| is_deployed(mount.service)) {
            return;
        }
        for (node, copy) in facts.copies(name) {
            if node == chosen_node || copy.is_empty {
                continue;
            }
            let other = facts.hostname(node);
            warnings.push(format!("{other} has other data in a volume {name}, and the stack uses that of {hostname}"));
        }
        if let Some((node, AnonymousVolume { service, target, .. })) = self.predecessor(source) {
            warnings.push(format!(
                "Compose's container of {service:.80} on {} has an anonymous volume at {target:.200}, and the stack uses what \
                 {name} has on {hostname} instead",
                facts.hostname(node)
            ));
        }
    }

    /// Warns of mounts whose source has changed, and of a Compose project that still runs.
    ///
    /// Returns whether the user should see the table of mounts. That is so if a mount is new or has changed, or if the
    /// stack was last deployed from another directory.
    pub(super) fn warn_of_changes(&self, warnings: &mut Warnings) -> bool {
        let mut is_notable = self.is_from_other_directory();
        for service in &self.stack.services {
            is_notable |= self.warn_of_changed_mounts(service, warnings);
        }
        self.warn_of_running_project(warnings);
        is_notable
    }

    /// Warns of each mount of `service` whose source has changed. Returns whether any mount is new or has changed.
    fn warn_of_changed_mounts(&self, service: &ServiceDefinition, warnings: &mut Warnings) -> bool {
        let Some(old_spec) = self.deployed_spec(service) else {
            // The service is new, so all its mounts are new.
            let has_mounts = mounts(&service.spec).next().is_some();
            let sends_files = !service.travelled.is_empty();
            return has_mounts || sends_files;
        };

        let mut has_changes = false;
        for new_mount in mounts(&service.spec) {
            let target = &new_mount.target;
            let Some(old_mount) = mounts(old_spec).find(|mount| Path::new(&mount.target) == Path::new(target)) else {
                has_changes = true;
                continue;
            };
            if old_mount.source == new_mount.source {
                continue;
            }
            has_changes = true;

            // Pinned data gets no warning here, because `losses` asks the user to confirm the change.
            let was_anonymous = old_mount.source.is_empty();
            if was_anonymous || self.is_pinned_data(old_spec, old_mount) {
                continue;
            }
            let name = &service.spec.annotations.name;
            let was = &old_mount.source;
            let now = &new_mount.source;
            warnings.push(format!("{name}: {target} was {was}, and is now {now}; the data stays in {was}"));
        }
        has_changes
    }

    /// Warns of each node on which a Compose project with the stack's name still has containers.
    fn warn_of_running_project(&self, warnings: &mut Warnings) {
        for (node, survey) in &self.facts.surveys {
            if let Some(container) = survey.project_containers.first() {
                let stack = &self.stack.name;
                let hostname = self.facts.hostname(*node);
                warnings.push(format!(
                    "the Compose project {stack} still runs on {hostname}, with {:.80}; `docker compose -p {stack} stop` \
                     there stops it",
                    container.container
                ));
            }
        }
    }

    /// Returns whether a mount of the deployed spec `old` is writable and has a claim. The project's own directory does
    /// not count, because it holds code.
    fn is_pinned_data(&self, old: &ServiceSpec, mount: &Mount) -> bool {
        let is_project = old.annotations.labels.get(DIRECTORY_LABEL) == Some(&mount.source);
        let has_claim = self.facts.claim(&mount.source).is_some()
            || self.facts.claim(&path_name(&self.stack.name, &mount.source)).is_some();
        has_claim && !mount.read_only && !is_project
    }

    /// Returns whether the stack was last deployed from another directory.
    fn is_from_other_directory(&self) -> bool {
        // Each run of a deployer's CI job can have another directory.
        if self.facts.is_of_deployer {
            return false;
        }
        let Some(directory) = &self.stack.directory else { return false };
        let name = &self.stack.name;
        let mut former_directories = BTreeSet::new();
        for service in self.services {
            let labels = &service.spec.annotations.labels;
            let is_in_stack = labels.get(STACK_LABEL) == Some(name);
            if is_in_stack && let Some(former_directory) = labels.get(DIRECTORY_LABEL) {
                former_directories.insert(former_directory);
            }
        }
        !former_directories.is_empty() && !former_directories.contains(directory)
    }
}

/// Returns the volume mounts and the bind mounts of a spec.
pub(super) fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> + Clone {
    let all = spec.task.container().into_iter().flat_map(|container| &container.mounts);
    all.filter(|mount| matches!(mount.kind, MountKind::Volume(_) | MountKind::Bind(_)))
}

/// Returns the stack that owns the mounted volume, according to the volume's labels.
fn stack_of(mount: &Mount) -> Option<&String> {
    if let MountKind::Volume(volume) = &mount.kind { volume.labels.get(STACK_LABEL) } else { None }
}
