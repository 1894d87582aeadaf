//! Converts the merged tree to the specs that `docker stack deploy` would send, and checks every key on the way.

mod compose;
mod compose_options;
mod deploy;
mod mounts;
mod objects;
mod order;
mod routes;
mod service;
mod unused;

use std::collections::{BTreeMap, BTreeSet};

pub use compose_options::{ComposeOptions, FixedAddress};
pub(super) use objects::EMPTY_TEMPLATE;

use super::fields::{self, Fields};
use super::node::{Location, Node, Warnings};
use super::storage::DeclaredVolume;
use super::{
    Condition, DataDefinition, Dialect, Files, NAMESPACE_LABEL, NetworkDefinition, Project, ServiceDefinition, Stack,
    build,
};
use skep_base::types::object::VolumeOptions;
use skep_base::types::{Code, Kind, Status};
use skep_manager::control::workload::check_network;
use skep_manager::settings;

/// Converts a project to the stack `name`. If `files` is `None`, the data of secrets and configs is not read.
pub fn stack(
    project: &Project,
    name: &str,
    files: Option<&dyn Files>,
    warnings: &mut Warnings,
) -> Result<Stack, Status> {
    check_name(name)?;
    let mut converter = Converter {
        project,
        stack: name,
        files,
        warnings,
        networks: BTreeMap::new(),
        volumes: BTreeMap::new(),
        data: BTreeMap::new(),
        used: BTreeSet::new(),
        data_bytes: 0,
        is_compose: project.dialect == Dialect::Compose,
        awaited_to_complete: BTreeSet::new(),
        link_aliases: BTreeMap::new(),
        service_keys: Vec::new(),
    };
    // The top-level keys are checked first. A misspelt section is then reported as such, and not as a missing
    // declaration.
    let service_nodes = fields::read(&project.root, |fields| converter.sections(fields))?;
    if service_nodes.is_empty() && project.inactive.is_empty() {
        return Err(project.root.error("the file has no services"));
    }
    super::check_service_count(service_nodes.iter().map(|(_, node)| *node))?;
    converter.service_keys = service_nodes.iter().map(|&(key, _)| key.as_str()).collect();

    // The dependencies of all services are read before any service is converted.
    let mut dependencies_of_each = Vec::new();
    for (_, node) in &service_nodes {
        dependencies_of_each.push(converter.dependencies(node)?);
    }
    let mut unsorted_services = Vec::new();
    for ((key, node), dependencies) in service_nodes.into_iter().zip(dependencies_of_each) {
        unsorted_services.push(converter.service(key, node, dependencies)?);
    }
    let mut services = order::sort(unsorted_services)?;
    order::join_placements(&mut services);
    converter.warn_of_unused_declarations();

    let mut compose_specs = Vec::new();
    for service in &services {
        if service.is_compose {
            compose_specs.push((service.key.as_str(), &service.spec));
        }
    }
    let images = build::images(project, name, &compose_specs, converter.warnings)?;
    let image_keys = super::images::read_keys(project, &compose_specs, converter.warnings)?;
    Ok(Stack { images, image_keys, ..converter.finish(services)? })
}

/// The state of the conversion of one project.
struct Converter<'a> {
    project: &'a Project,
    stack: &'a str,
    files: Option<&'a dyn Files>,
    warnings: &'a mut Warnings,
    /// The top-level networks, by their keys in the file.
    networks: BTreeMap<String, NetworkDefinition>,
    /// The top-level volumes, by their keys in the file.
    volumes: BTreeMap<String, VolumeDefinition>,
    /// The top-level secrets and configs, by their kinds and their keys in the file.
    data: BTreeMap<(Kind, String), DataDefinition>,
    /// The kinds and keys of the declarations that services refer to.
    used: BTreeSet<(Kind, String)>,
    /// The total size of the secrets and configs that were read so far.
    data_bytes: usize,
    is_compose: bool,
    /// The keys of the services that another service waits for with `service_completed_successfully`.
    awaited_to_complete: BTreeSet<&'a str>,
    /// The additional names that `links` give a service, by the service's key.
    link_aliases: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// The keys of the file's services.
    service_keys: Vec<&'a str>,
}

/// A top-level volume.
struct VolumeDefinition {
    name: String,
    options: VolumeOptions,
    is_used: bool,
    declared: DeclaredVolume,
}

impl<'a> Converter<'a> {
    /// Reads the top-level networks, volumes, secrets and configs. Returns the key and the YAML node of each service.
    fn sections(&mut self, fields: &mut Fields<'a>) -> Result<Vec<(&'a String, &'a Node)>, Status> {
        fields.refuse(&[("include", "name each file with its own -c; it also works with --compose")])?;
        fields.refuse(&[("models", compose::MODELS_HINT)])?;
        // These two keys are only checked to be strings. Their values are not needed here.
        fields.text("version")?;
        fields.text("name")?;
        for (key, node) in fields.named("networks")? {
            let network = self.network(key, node)?;
            for warning in network.spec.iter().flat_map(settings::warnings::of_network) {
                self.warnings.add(&node.location, warning);
            }
            self.networks.insert(key.clone(), network);
        }
        for (key, node) in fields.named("volumes")? {
            let volume = self.volume(key, node)?;
            self.volumes.insert(key.clone(), volume);
        }
        let mut declarations = Vec::new();
        for (kind, section) in [(Kind::Secret, "secrets"), (Kind::Config, "configs")] {
            for (key, node) in fields.named(section)? {
                if kind == Kind::Secret && self.project.is_up && build::is_only_for_builds(self.project, key) {
                    continue;
                }
                declarations.push((kind, key, node));
            }
        }
        self.check_size_of_files(declarations.iter().map(|(_, _, node)| *node))?;
        for (kind, key, node) in declarations {
            let definition = self.secret_or_config(kind, key, node)?;
            self.data.insert((kind, key.clone()), definition);
        }
        Ok(fields.named("services")?.collect())
    }

    /// Returns the services that `service` depends on, by name, each with the condition that it must reach.
    ///
    /// It also fills `link_aliases` and `awaited_to_complete`. So call it for all services before converting any.
    fn dependencies(&mut self, service: &'a Node) -> Result<BTreeMap<String, Condition>, Status> {
        if !self.is_compose {
            return Ok(BTreeMap::new());
        }
        for link in order::links(service)? {
            self.link_aliases.entry(link.key).or_default().insert(link.alias);
        }
        let conditions_by_key = order::dependencies(self.project, service, self.warnings)?;
        let mut conditions_by_name = BTreeMap::new();
        for (key, condition) in conditions_by_key {
            if condition == Condition::Completed {
                self.awaited_to_complete.insert(key);
            }
            conditions_by_name.insert(self.service_name(key), condition);
        }
        Ok(conditions_by_name)
    }

    /// Returns the name that the service `key` has in the swarm. Dots become dashes, because Compose allows dots in a
    /// key, while Swarm does not allow them in a name.
    fn service_name(&self, key: &str) -> String {
        let valid_key = if self.is_compose { key.replace('.', "-") } else { key.to_owned() };
        self.fitted(self.scoped(&valid_key), compose_options::MAX_NAME_LENGTH)
    }

    /// Drops the unused declarations, checks the networks and the uniqueness of names, and assembles the stack.
    fn finish(self, services: Vec<ServiceDefinition>) -> Result<Stack, Status> {
        let inactive = self.project.inactive.iter().map(|key| self.service_name(key)).collect();
        let unset = self.project.unset_variables(|key| self.service_name(key));
        let misread = super::misread::find(self.project, &services);

        // Keep what the services use. The stack's own secrets and configs are kept even if no service uses them.
        let mut volumes = BTreeMap::new();
        for volume in self.volumes.into_values() {
            if volume.is_used {
                volumes.insert(volume.name, volume.declared);
            }
        }
        let mut networks = Vec::new();
        for (key, network) in self.networks {
            if self.used.contains(&(Kind::Network, key)) {
                networks.push(network);
            }
        }
        let mut data = Vec::new();
        for (declaration, definition) in self.data {
            let is_external = definition.spec.is_none();
            if !is_external || self.used.contains(&declaration) {
                data.push(definition);
            }
        }

        check_own_objects(&networks, &data, &services)?;

        let name = self.stack.to_owned();
        let dialect = self.project.dialect;
        let directory = (dialect == Dialect::Compose).then(|| self.project.directory.display().to_string());
        let written_sources = self.project.written_sources.clone();
        Ok(Stack {
            name,
            networks,
            data,
            services,
            inactive,
            volumes,
            dialect,
            directory,
            written_sources,
            relative_sources: self.project.relative_sources.clone(),
            known_images: BTreeMap::new(),
            image_keys: BTreeMap::new(),
            images: Vec::new(),
            is_up: self.project.is_up,
            inputs: self.project.inputs(),
            unset,
            misread,
            accepted_misreadings: None,
        })
    }

    /// Prefixes a key with the stack's name.
    fn scoped(&self, key: &str) -> String {
        format!("{}_{key}", self.stack)
    }

    /// Returns the `labels` of a mapping, together with the label that names the stack.
    fn labels(&self, fields: &mut Fields) -> Result<BTreeMap<String, String>, Status> {
        let mut labels = fields.pairs("labels")?;
        labels.insert(NAMESPACE_LABEL.to_owned(), self.stack.to_owned());
        Ok(labels)
    }
}

/// Checks the objects that the stack creates. Each network must be valid, and names must be unique within each kind.
///
/// External objects, which have no spec, are skipped.
fn check_own_objects(
    networks: &[NetworkDefinition],
    data: &[DataDefinition],
    services: &[ServiceDefinition],
) -> Result<(), Status> {
    for network in networks {
        if let Some(spec) = &network.spec {
            check_network(spec).map_err(refused_at(&network.location))?;
        }
    }
    let own_networks = networks.iter().filter(|network| network.spec.is_some());
    distinct(own_networks.map(|network| (Kind::Network, &network.name, &network.location)))?;
    let own_data = data.iter().filter(|object| object.spec.is_some());
    distinct(own_data.map(|object| (object.kind, &object.name, &object.location)))?;
    distinct(services.iter().map(|service| (Kind::Service, &service.spec.annotations.name, &service.location)))
}

fn check_name(name: &str) -> Result<(), Status> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "-_".contains(character);
    if name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(Status::new(Code::InvalidArgument, format!("{name:.80?} is not a valid stack name"))
        .with_hint("use letters, digits, - and _, and begin with a letter or digit"))
}

/// Refuses two objects of one kind that have the same name. Case is ignored, as it is in the swarm.
fn distinct<'a>(objects: impl Iterator<Item = (Kind, &'a String, &'a Location)>) -> Result<(), Status> {
    let mut seen = BTreeMap::new();
    for (kind, name, location) in objects {
        if let Some(first) = seen.insert((kind, name.to_lowercase()), location) {
            let file = if first.file == location.file { String::new() } else { format!(" of {}", first.file) };
            return Err(location.error(format!("the {kind} on line {}{file} has the name {name} too", first.line)));
        }
    }
    Ok(())
}

/// Returns a function that adds `location` to an error from the manager's checks. The function drops a hint that
/// mentions a command-line flag, because flags do not apply to a file.
fn refused_at(location: &Location) -> impl FnOnce(Status) -> Status {
    move |status| {
        let hint = if status.hint.contains("--") { String::new() } else { status.hint };
        location.error(status.message).with_hint(hint)
    }
}

fn undeclared(at: &Node, kind: &str, key: &str) -> Status {
    at.error(format!("the {kind} {key:.80} is not declared")).with_hint(format!("add it to the top-level {kind}s"))
}
