//! Stacks: from Compose files to services, networks, secrets and configs.
//!
//! skep reads a file as `docker stack deploy` does, and gives the objects the same names and labels. So the two tools
//! can take turns on one stack. In [`Dialect::Compose`], skep reads a file as `docker compose` does instead. The swarm
//! itself knows no stacks.
//!
//! ```text
//! each file: yaml -> variables -> expand   all files: merge -> convert   with the swarm: storage -> plan -> swarm
//!            `--------------- Project::load --------------'    Stack                     StoragePlan, DeployPlan
//! ```
//!
//! Many keys can be written in a short form, such as the port `8080:80`, or in a long form with a key for each part.
//! `expand` rewrites every file in long form, so the later steps need no code for the short forms.
//!
//! The steps up to [`Stack`] need no manager, and each of their errors names a file and a line. Making a [`DeployPlan`]
//! only reads from the swarm. Planning fails if the swarm, in its current state, would refuse the stack.
//!
//! The leader writes the services of a plan. Here only [`Swarm::adopt_volumes`], [`Swarm::create_objects`] and
//! [`Swarm::apply`] write to the swarm. After a failure, running the same command again makes the remaining writes.
//!
//! One [`Budget`] bounds the time and memory that all files take together.
//!
//! The client checks each spec with the manager's own pure functions, so client and manager cannot disagree.
//!
//! Not here: decoding files, printing, and waiting for tasks (`cli`).

mod budget;
mod build;
mod convert;
mod dropped;
mod environment;
mod existing;
mod expand;
mod exposure;
mod fields;
mod for_leader;
mod harms;
pub mod images;
mod inputs;
mod jobs;
mod load;
mod losses;
mod merge;
mod misplaced_labels;
mod misread;
mod new_volumes;
mod node;
mod plan;
mod project;
mod pruning;
mod ranges;
mod role;
mod rollback_plan;
mod rollback_read;
mod secret_losses;
mod selection;
mod service_losses;
mod short_forms;
mod sources;
mod spelling;
mod step;
mod storage;
mod swarm;
mod tags;
mod travel;
mod travel_advice;
mod travel_read;
mod undone_jobs;
mod unset;
mod up_defaults;
mod up_drain;
mod variables;
pub mod versions;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub use budget::Budget;
pub use build::{Build, BuildOption, BuildSecret, BuiltImage, Dockerfile};
pub use inputs::ProjectInputs;
pub use losses::{Loss, LossKind};
use node::Location;
pub use node::Warnings;
pub use plan::{DeployPlan, keep_digest};
use project::check_service_count;
pub use project::{Destination, Project};
pub use rollback_plan::Rollback;
pub use step::{Action, Change, Step};
pub use storage::{MountRow, MountState, NODE_CONSTRAINT, StoragePlan, Vantage};
pub use swarm::{DeployOptions, Swarm, stack_labels};
pub use variables::{read_credentials, read_dotenv};

pub use skep_base::types::names::name_list;
use skep_base::types::object::{Annotations, Driver, Mount, NetworkSpec, Sensitive, ServiceSpec};
pub use skep_base::types::workload::image::IMAGE_LABEL;
pub use skep_base::types::workload::rollout::Condition;
use skep_base::types::{Kind, Status};

/// The label that names an object's stack.
pub const NAMESPACE_LABEL: &str = "com.docker.stack.namespace";
/// The size limit of a stack file or a `.env` file. A file must be smaller than this.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// A decoded text file.
#[derive(Clone)]
pub struct Source {
    /// The name by which messages refer to the file.
    pub name: String,
    pub text: String,
}

/// The files, variables and options that the user has given to a command.
pub struct Input {
    /// The stack files. Later files override earlier ones.
    pub files: Vec<Source>,
    /// The `.env` files that `--env-file` names.
    pub env_files: Vec<Source>,
    pub environment: BTreeMap<String, String>,
    /// The variables that `skep env` keeps for the stack.
    pub swarm_variables: BTreeMap<String, String>,
    /// The working directory, if the files were searched from there. Its `.env` then overrides the project's.
    pub searched_from: Option<PathBuf>,
    /// The active profiles. If the list is empty, `COMPOSE_PROFILES` decides.
    pub profiles: Vec<String>,
    /// The absolute directory against which relative paths are resolved.
    pub directory: PathBuf,
    /// The stack's name, if the command has one.
    pub name: Option<String>,
    /// The dialect that the command asks for. A file can still choose Compose's dialect with `x-skep`.
    pub dialect: Dialect,
}

/// The tool whose interpretation of a file applies: `docker stack deploy` or `docker compose`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Stack,
    Compose,
}

/// Reads the files that a stack file names.
pub trait Files {
    fn exists(&self, path: &Path) -> bool;
    fn source(&self, path: &Path) -> Result<Source, Status>;
    /// Returns the `NAME=VALUE` lines of a service's `env_file`.
    fn env_file(&self, path: &Path, warnings: &mut Vec<String>) -> Result<Vec<String>, Status>;
    /// Returns the bytes of a file. It fails if the file has `limit` bytes or more.
    fn data(&self, path: &Path, limit: usize) -> Result<Vec<u8>, Status>;
    /// Returns the size of a file, if it is known without reading the file.
    fn size_bytes(&self, _path: &Path) -> Option<u64> {
        None
    }
}

/// The objects that a stack should consist of. They refer to each other by name.
pub struct Stack {
    pub name: String,
    /// The networks that some service uses.
    networks: Vec<NetworkDefinition>,
    /// The secrets and configs. An external secret or config is listed only if a service uses it.
    data: Vec<DataDefinition>,
    services: Vec<ServiceDefinition>,
    /// The names of the services that a profile or `--only` leaves out. `--prune` does not remove these services.
    inactive: BTreeSet<String>,
    /// The volumes that some service mounts, by their names in the swarm.
    volumes: BTreeMap<String, storage::DeclaredVolume>,
    dialect: Dialect,
    /// The project's directory. It is `None` outside Compose's dialect.
    directory: Option<String>,
    /// The sources of the writable bind mounts, including those of services in inactive profiles.
    written_sources: Vec<PathBuf>,
    /// The absolute form of each mount source that the files give as a relative path.
    relative_sources: BTreeSet<String>,
    /// The platforms and volumes of the images, as far as a builder, a manager or a registry has reported them.
    pub known_images: images::KnownImages,
    /// The `platform` and `pull_policy` of each service, by its name. The map is empty outside Compose's dialect.
    pub image_keys: BTreeMap<String, images::ImageKeys>,
    /// The images that the project builds, in the order of `depends_on`. The list is empty outside Compose's dialect.
    pub images: Vec<BuiltImage>,
    /// Whether the command is `skep up`. See [`Project::is_up`].
    is_up: bool,
    /// The files and variables that the stack was read from. This is `None` outside Compose's dialect.
    pub inputs: Option<ProjectInputs>,
    /// The variables without a value that the files refer to.
    unset: Vec<inputs::UnsetVariables>,
    /// The values that the files give in another form than the specs have them.
    misread: Vec<misread::MisreadValue>,
    /// The names of the misread values that may stay, because they are deployed. It is `None` until they are checked.
    accepted_misreadings: Option<BTreeSet<String>>,
}

/// A network that the files declare.
struct NetworkDefinition {
    location: Location,
    name: String,
    /// The spec with which to create the network, or `None` if it is external.
    spec: Option<NetworkSpec>,
}

/// A secret or config that the files declare.
struct DataDefinition {
    location: Location,
    kind: Kind,
    name: String,
    /// The spec with which to create the object, or `None` if it is external.
    spec: Option<DataSpec>,
}

/// The spec of a secret or a config.
#[derive(Clone)]
struct DataSpec {
    annotations: Annotations,
    templating: Option<Driver>,
    data: Sensitive,
}

/// A service that the files declare.
#[derive(Clone)]
struct ServiceDefinition {
    location: Location,
    /// The service's spec. The ids of its networks, secrets and configs are placeholders, which the planner replaces.
    spec: ServiceSpec,
    /// The name of each network in `spec.task.networks`.
    networks: Vec<String>,
    /// The services that this service depends on, by name. Each dependency has a condition to meet first.
    after: BTreeMap<String, Condition>,
    /// The settings that make the service behave as under Compose. This is `None` outside Compose's dialect. It also
    /// becomes `None` when `existing::adapt` applies the settings to the spec.
    compose_options: Option<convert::ComposeOptions>,
    /// The service's key under `services`.
    key: String,
    /// Whether the service was read in Compose's dialect. Unlike `compose_options`, this outlasts `existing::adapt`.
    is_compose: bool,
    /// The bind mounts that `travel` has replaced by secrets, which hold the mounts' files.
    travelled: Vec<Mount>,
}

impl Stack {
    pub fn is_compose(&self) -> bool {
        self.dialect == Dialect::Compose
    }

    pub const fn is_up(&self) -> bool {
        self.is_up
    }

    /// Returns how often the planner will probably ask each node about the stack's data.
    pub fn survey_rounds(&self) -> usize {
        if self.relative_sources.is_empty() { 1 } else { 2 }
    }

    pub fn specs_mut(&mut self) -> impl Iterator<Item = &mut ServiceSpec> {
        self.services.iter_mut().map(|service| &mut service.spec)
    }
}

#[cfg(test)]
pub(crate) mod tests;
