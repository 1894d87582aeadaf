//! Stacks: from Compose files to services, networks, secrets and configs.
//!
//! A file means what it means to `docker stack deploy`, and objects get the same names and labels, so the two tools can take
//! turns on one stack. The swarm itself knows no stacks. In [`Dialect::Compose`] a file means what it means to
//! `docker compose` instead.
//!
//! ```text
//! each file:  yaml -> variables -> expand     all files:  merge -> convert     with the swarm:  plan -> deploy
//!             `------------------ Project::load -----------'       Stack                        DeployPlan
//! ```
//!
//! Everything up to [`Stack`] needs no manager, and every error there names a file and a line. A [`DeployPlan`] is made from reads
//! alone, and refuses what the swarm's state would refuse. Only [`Swarm::apply`] writes. The steps are not one
//! transaction: after a failure, the same command finishes the rest.
//!
//! The checks of a single spec are the manager's own pure functions, so the two cannot disagree.
//!
//! Not here: decoding files, printing, and waiting for tasks (`cli`).

mod convert;
mod deploy;
mod expand;
mod fields;
mod load;
mod merge;
mod node;
mod plan;
mod ports;
mod variables;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub use deploy::{Swarm, stack_labels};
pub use node::Warnings;
use node::{Location, Node, Value};
pub use plan::{Action, DeployPlan, Step, keep_digest};
use variables::Variables;

use crate::base::types::object::{Annotations, Driver, NetworkSpec, Sensitive, ServiceSpec};
use crate::base::types::{Code, Kind, Status};

/// The label that names an object's stack.
pub const NAMESPACE_LABEL: &str = "com.docker.stack.namespace";
/// The label that holds a service's image as the file names it.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";
const EXTENSION: &str = "x-skep";
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";
const MAX_SERVICES: usize = 1000;
/// A stack file or `.env` file is smaller than this.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// A decoded text file.
pub struct Source {
    /// How messages name it.
    pub name: String,
    pub text: String,
}

/// What the user gave to a command.
pub struct Input {
    /// Later files override earlier ones.
    pub files: Vec<Source>,
    /// `.env` files.
    pub env_files: Vec<Source>,
    pub environment: BTreeMap<String, String>,
    /// The active profiles; if there are none, those in `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// The absolute directory at which relative paths begin.
    pub directory: PathBuf,
    /// The stack's name, if the command has one.
    pub name: Option<String>,
    /// A file may ask for Compose's itself.
    pub dialect: Dialect,
}

/// Whose reading of a file applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Stack,
    Compose,
}

/// What a service waits for in another before a deploy writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

/// Reads the files that a stack file names.
pub trait Files {
    fn exists(&self, path: &Path) -> bool;
    fn source(&self, path: &Path) -> Result<Source, Status>;
    /// The `NAME=VALUE` lines of a service's `env_file`.
    fn env_file(&self, path: &Path, warnings: &mut Vec<String>) -> Result<Vec<String>, Status>;
    /// The bytes of a file, if they are fewer than `limit`.
    fn data(&self, path: &Path, limit: usize) -> Result<Vec<u8>, Status>;
}

/// The files of a stack as one tree in long form, without the services of inactive profiles.
pub struct Project {
    root: Node,
    variables: Variables,
    /// The keys of the services that were left out.
    inactive: BTreeSet<String>,
    dialect: Dialect,
    /// Compose's name for a project that has none.
    default_name: Option<String>,
}

/// What a stack should consist of. Objects refer to each other by name.
pub struct Stack {
    pub name: String,
    /// Those that a service uses.
    networks: Vec<NetworkDefinition>,
    /// Secrets and configs. External ones only if a service uses them.
    data: Vec<DataDefinition>,
    services: Vec<ServiceDefinition>,
    /// The names of services in inactive profiles. Pruning keeps them.
    inactive: BTreeSet<String>,
}

struct NetworkDefinition {
    location: Location,
    name: String,
    /// `None` if it is external.
    spec: Option<NetworkSpec>,
}

struct DataDefinition {
    location: Location,
    kind: Kind,
    name: String,
    /// `None` if it is external.
    spec: Option<DataSpec>,
}

/// A secret or a config.
#[derive(Clone)]
struct DataSpec {
    annotations: Annotations,
    templating: Option<Driver>,
    data: Sensitive,
}

#[derive(Clone)]
struct ServiceDefinition {
    location: Location,
    /// The ids of its networks, secrets and configs are placeholders until it is planned.
    spec: ServiceSpec,
    /// The name of each network in `spec.task.networks`.
    networks: Vec<String>,
    /// By the names of other services.
    after: BTreeMap<String, Condition>,
    /// A deploy starts it again if it has failed for good.
    reruns_after_failure: bool,
    /// Unless it has constraints, it stays on the node of its first deploy.
    needs_one_machine: bool,
}

impl Project {
    pub fn load(input: Input, files: &dyn Files, warnings: &mut Warnings) -> Result<Self, Status> {
        let parsed = input.files.iter().map(|source| yaml::parse(&source.name, &source.text, warnings));
        let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
        let asks_for_compose = parsed.iter().map(asks_for_compose).collect::<Result<Vec<_>, _>>()?.contains(&true);
        let dialect = if asks_for_compose { Dialect::Compose } else { input.dialect };
        let mut variables = Variables::new(input.environment, dialect);
        input.env_files.iter().try_for_each(|source| variables.read_dotenv(source, warnings))?;
        let mut loader = load::Loader::new(files, dialect, warnings);
        let mut default_name = None;
        if dialect == Dialect::Compose {
            if input.env_files.is_empty() {
                loader.read_dotenv(&input.directory, &mut variables)?;
            }
            let written =
                parsed.iter().rev().find_map(|file| file.get("name")?.text().ok().filter(|it| !it.contains('$')));
            let name = variables.get(PROJECT_NAME).or(written).map(str::to_owned);
            default_name = name.or_else(|| project_name(&input.directory));
            input.name.iter().chain(&default_name).take(1).for_each(|name| variables.set_default(PROJECT_NAME, name));
        }
        let merged = loader.merged(&parsed, &input.directory, &mut variables, 0)?;
        let mut root = merged.ok_or_else(|| Status::new(Code::InvalidArgument, "no stack file is given"))?;
        let mut profiles: Vec<&str> = input.profiles.iter().map(String::as_str).collect();
        for profile in profiles.iter().filter(|profile| !["*", ""].contains(profile) && !has_profile(&root, profile)) {
            warnings.push(format!("--profile {profile:.80} has no effect: no service has that profile"));
        }
        if profiles.is_empty() {
            profiles.extend(variables.get("COMPOSE_PROFILES").unwrap_or_default().split(',').map(str::trim));
        }
        let inactive = remove_inactive(&mut root, &profiles)?;
        if let (Dialect::Compose, marker, Value::Map(sections)) = (dialect, root.with_plain(true), &mut root.value) {
            // So that the printed file means the same.
            sections.insert(EXTENSION.to_owned(), marker.with_map([("compose", marker.clone())]));
        }
        Ok(Self { root, variables, inactive, dialect, default_name })
    }

    /// The top-level `name`, or Compose's default.
    pub fn name(&self) -> Result<Option<&str>, Status> {
        Ok(self.root.get("name").map(Node::text).transpose()?.or(self.default_name.as_deref()))
    }

    /// Checks the tree as [`Self::stack`] does, except that the data of secrets and configs is not read.
    pub fn check(&self, name: &str, warnings: &mut Warnings) -> Result<(), Status> {
        convert::stack(self, name, None, warnings).map(drop)
    }

    pub fn stack(&self, name: &str, files: &dyn Files, warnings: &mut Warnings) -> Result<Stack, Status> {
        convert::stack(self, name, Some(files), warnings)
    }

    /// A stack file with the same meaning that needs no variables.
    pub fn to_yaml(&self) -> String {
        yaml::print(&self.root)
    }

    pub fn to_json(&self) -> serde_json::Value {
        yaml::to_json(&self.root)
    }
}

impl Stack {
    pub fn specs_mut(&mut self) -> impl Iterator<Item = &mut ServiceSpec> {
        self.services.iter_mut().map(|service| &mut service.spec)
    }
}

/// `x-skep: {compose: true}`.
fn asks_for_compose(file: &Node) -> Result<bool, Status> {
    // Any other value may be a user's own, from before this key had a meaning.
    file.get(EXTENSION).and_then(|extension| extension.get("compose")).map_or(Ok(false), Node::boolean)
}

/// As Compose derives it from the project's directory.
fn project_name(directory: &Path) -> Option<String> {
    let mut name = directory.file_name()?.to_string_lossy().to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    Some(name.trim_start_matches(['-', '_']).to_owned()).filter(|name| !name.is_empty())
}

fn check_service_count<'a>(mut services: impl Iterator<Item = &'a Node>) -> Result<(), Status> {
    services
        .nth(MAX_SERVICES)
        .map_or(Ok(()), |node| Err(node.error(format!("a stack has at most {MAX_SERVICES} services"))))
}

fn has_profile(root: &Node, profile: &str) -> bool {
    let services = root.get("services").and_then(|node| node.map().ok()).into_iter().flat_map(BTreeMap::values);
    let mut names = services.filter_map(|service| service.get("profiles")?.list().ok()).flatten();
    names.any(|name| name.text().is_ok_and(|name| name == profile))
}

/// Removes the services that have profiles of which none is active, and returns their keys.
fn remove_inactive(root: &mut Node, active: &[&str]) -> Result<BTreeSet<String>, Status> {
    let mut inactive = BTreeSet::new();
    let Value::Map(sections) = &mut root.value else { return Ok(inactive) };
    let Some(Node { value: Value::Map(services), .. }) = sections.get_mut("services") else { return Ok(inactive) };
    for (key, service) in services.iter_mut() {
        let Value::Map(keys) = &mut service.value else { continue };
        let Some(profiles) = keys.remove("profiles").filter(|node| !node.is_null()) else { continue };
        let names = profiles.list()?.iter().map(Node::text).collect::<Result<Vec<_>, _>>()?;
        if !names.is_empty() && !active.contains(&"*") && !names.iter().any(|name| active.contains(name)) {
            inactive.insert(key.clone());
        }
    }
    services.retain(|key, _| !inactive.contains(key));
    Ok(inactive)
}

#[cfg(test)]
mod tests;
