//! Describes the data to which one service writes, and how two such services relate.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::constraint::Constraint;
use crate::settings::recipes::{self, Recipe};
use crate::volumes::{self, given, mounts, per_node};
use skep_base::template::{Context, NodeFields};
use skep_base::types::object::{ContainerSpec, Mount, MountKind, ServiceMode, ServiceSpec, Task, TaskSpec};
use skep_base::types::workload::volumes::{STACK_LABEL, is_concurrent, is_disposable, is_shared, path_name, system};
use skep_base::types::workload::{image, pushed};
use skep_base::types::{NodeId, ObjectId, record};
use skep_consensus::store::State;

/// A service that writes to data.
pub(super) struct Writer<'a> {
    pub spec: &'a ServiceSpec,
    pub container: &'a ContainerSpec,
    pub uses: Vec<Use>,
}

/// One writable mount of data.
pub(super) struct Use {
    pub mount: Mount,
    /// The volume, path or export, which is the same whichever kind of mount reaches it.
    pub data: String,
    /// As `data`, but without symbolic links, as far as those are known.
    pub location: String,
    /// The name that a claim of the mount would have.
    pub claim: String,
    /// Whether every node reaches the same files, as on a file server.
    pub is_remote: bool,
    /// Whether each slot gets other data. The fields above are then those of the first slot.
    pub is_per_slot: bool,
    /// Whether the label `skep.volumes.concurrent` names the mount.
    pub is_concurrent: bool,
    /// Where in `location` the server has its files, if the service is the server of a database that skep knows.
    pub database_files: Option<PathBuf>,
}

impl<'a> Writer<'a> {
    /// Returns `None` for a service without writable data. Of a global service, only the files of a known database count.
    pub fn of(spec: &'a ServiceSpec) -> Option<Self> {
        let container = spec.task.container()?;
        let labels = &spec.annotations.labels;
        // The volumes that a node has named for the image are in no spec.
        let with_given = given::has_any(spec).then(|| given::task_spec(spec, &spec.task));
        let mounted = with_given.as_ref().and_then(TaskSpec::container).unwrap_or(container);
        let mut uses = Vec::new();
        for mount in mounted.mounts.iter().filter(|mount| holds_data(mount) && !is_disposable(labels, mount)) {
            let first = expanded(spec, mount, 1);
            let data = data_name(&first);
            let claim = match (&mount.kind, labels.get(STACK_LABEL)) {
                (MountKind::Bind(_), Some(stack)) => path_name(stack, &first.source),
                _ => first.source.clone(),
            };
            let is_remote = match mount.kind {
                MountKind::Bind(_) => is_shared(labels, mount),
                _ => !mounted.local_volumes().any(|local| local == mount),
            };
            uses.push(Use {
                mount: mount.clone(),
                database_files: database_files(spec, mounted, mount).map(|inner| Path::new(&data).join(inner)),
                is_per_slot: data != data_name(&expanded(spec, mount, 2)),
                location: data.clone(),
                data,
                claim,
                is_remote,
                is_concurrent: is_concurrent(labels, mount),
            });
        }
        if spec.mode.is_global() {
            uses.retain(|own| own.database_files.is_some());
        }
        (!uses.is_empty()).then_some(Self { spec, container, uses })
    }

    /// Follows the symbolic links in the paths. `real_path` returns where the path with a claim name leads.
    pub fn resolved(mut self, real_path: impl Fn(&str) -> Option<String>) -> Self {
        for own in self.uses.iter_mut().filter(|own| matches!(own.mount.kind, MountKind::Bind(_))) {
            let Some(real) = real_path(&own.claim) else { continue };
            let inner = own.database_files.as_ref().and_then(|files| files.strip_prefix(&own.data).ok());
            own.database_files = inner.map(|inner| Path::new(&real).join(inner));
            own.location = real;
        }
        self
    }

    pub fn name(&self) -> &'a str {
        &self.spec.annotations.name
    }

    pub fn stack(&self) -> Option<&'a String> {
        self.spec.annotations.labels.get(STACK_LABEL)
    }

    pub fn use_of(&self, data: &str) -> Option<&Use> {
        self.uses.iter().find(|own| own.data == data)
    }

    /// Returns this service's mount of the same files as `theirs`.
    pub fn use_beside(&self, theirs: &Use) -> Option<&Use> {
        self.uses.iter().find(|own| own.data == theirs.data || own.location == theirs.location)
    }

    /// Returns this service's mount of the files that a known database has in `theirs`, if it is a server on them too.
    pub fn server_on_files_of(&self, theirs: &Use) -> Option<&Use> {
        self.uses.iter().find(|own| own.database_files.is_some() && own.database_files == theirs.database_files)
    }

    /// Returns how many tasks the service runs at once.
    pub fn replicas(&self) -> u64 {
        match self.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::ReplicatedJob { max_concurrent, total_completions } => max_concurrent.min(total_completions),
            ServiceMode::Global | ServiceMode::GlobalJob => 1,
        }
    }

    /// Returns whether two replicas of the service could get the same files through this mount.
    pub fn replicas_can_meet(&self, own: &Use) -> bool {
        let has_one_per_node = self.spec.task.placement.as_ref().is_some_and(|placement| placement.max_replicas == 1);
        !own.is_per_slot && (own.is_remote || !has_one_per_node)
    }

    /// Returns whether tasks of both services could get the same files through these mounts of one name.
    pub fn can_meet(&self, state: &State, own: &Use, other: &Self, others: &Use) -> bool {
        if own.is_remote || others.is_remote {
            return true;
        }
        !per_node::exclude_each_other(&self.spec.task, &other.spec.task, state.nodes())
            && !self.nodes(state, own).is_disjoint(&other.nodes(state, others))
    }

    /// Returns whether both services have the same repository, entrypoint and command.
    pub fn runs_same_program(&self, other: &Self) -> bool {
        self.has_same_repository(other)
            && self.container.command == other.container.command
            && self.container.args == other.container.args
    }

    /// Returns whether both services are parts of one application, as a site and its worker are, and have the data at the
    /// same path. A backup tool beside a database does not show that the database bears a copy of itself.
    pub fn is_partner(&self, own: &Use, other: &Self, others: &Use) -> bool {
        let are_built = [self, other].iter().all(|writer| pushed::is_reserved(&writer.container.image));
        self.serves_at_same_path(own, other, others) && (are_built || self.has_same_repository(other))
    }

    /// Returns whether neither service is a job, and both have the data at the same path.
    pub fn serves_at_same_path(&self, own: &Use, other: &Self, others: &Use) -> bool {
        !self.spec.mode.is_job() && !other.spec.mode.is_job() && own.mount.target == others.mount.target
    }

    /// A built image is named after its service, so the same digest counts as the same repository.
    fn has_same_repository(&self, other: &Self) -> bool {
        let (own_name, own_digest) = image::split(&self.container.image);
        let (other_name, other_digest) = image::split(&other.container.image);
        own_digest.is_some() && own_digest == other_digest
            || image::repository(own_name) == image::repository(other_name)
    }

    pub fn is_of_other_stack(&self, other: &Self) -> bool {
        self.stack().zip(other.stack()).is_some_and(|(own, others)| own != others)
    }

    /// Returns the nodes on which a task of the service could run with this mount.
    fn nodes(&self, state: &State, own: &Use) -> BTreeSet<NodeId> {
        let constraints = Constraint::of(&self.spec.task);
        let allowed: BTreeSet<NodeId> =
            state.nodes().filter(|node| constraints.iter().all(|it| it.holds(node))).map(|node| node.id).collect();
        // A service whose constraints send it to other nodes gets a volume of its own there, or does not run.
        match volumes::find(state, &own.claim) {
            Some(_) if self.spec.mode.is_global() && !allowed.is_empty() => allowed,
            Some(claim) if allowed.is_empty() || allowed.contains(&claim.node) => [claim.node].into(),
            // Any node may get the label that a constraint asks for.
            _ if allowed.is_empty() => state.nodes().map(|node| node.id).collect(),
            _ => allowed,
        }
    }
}

impl Use {
    /// Names the data in a message. The options of a file server may hold a password, so its volume is named instead.
    pub fn describe(&self) -> String {
        match self.mount.kind {
            MountKind::Bind(_) => format!("{:.200}", self.data),
            _ => format!("volume {:.200}", self.claim),
        }
    }

    /// Returns the item that names this mount in a label. The target of a process's volume may be relative.
    pub fn label_item(&self) -> &str {
        if self.mount.target.starts_with('/') { &self.mount.target } else { &self.mount.source }
    }
}

/// Returns whether a task can change lasting files through the mount. Sockets and temporary files are no data.
fn holds_data(mount: &Mount) -> bool {
    let is_socket =
        [&mount.source, &mount.target].iter().any(|path| path.ends_with(".sock") || path.ends_with(".socket"));
    if mount.read_only || mount.source.is_empty() || is_socket || system::is_scratch(&mount.target) {
        return false;
    }
    match mount.kind {
        MountKind::Bind(_) => system::is_data(mount),
        MountKind::Volume(_) => driver_option(mount, "type") != Some("tmpfs"),
        MountKind::Cluster | MountKind::Tmpfs(_) | MountKind::Npipe => false,
    }
}

/// Returns the path inside the mount at which the service has its files, if it runs the server of a known database.
fn database_files(spec: &ServiceSpec, container: &ContainerSpec, mount: &Mount) -> Option<PathBuf> {
    let recipe = Recipe::of_service(spec)?;
    let words: Vec<&str> = container.command.iter().chain(&container.args).map(String::as_str).collect();
    if spec.mode.is_job() || !recipes::starts_server(&words) || recipe.innermost_mount(container) != Some(mount) {
        return None;
    }
    Some(recipe.directory(container).strip_prefix(&mount.target).ok()?.to_owned())
}

/// Returns the mount with its templates expanded for a task of this slot. The node rejects a task whose template fails.
fn expanded(spec: &ServiceSpec, mount: &Mount, slot: u64) -> Mount {
    let has_template = |text: &str| text.contains("{{");
    if !has_template(&mount.source) && !driver_option(mount, "device").is_some_and(has_template) {
        return mount.clone();
    }
    // A new service has no id yet, so every service gets one that follows from its name.
    let service_id = Some(record::id("service", &spec.annotations.name));
    let service_annotations = spec.annotations.clone();
    let task = Task { id: ObjectId(slot.into()), slot, service_id, service_annotations, ..Task::default() };
    let mut container = ContainerSpec { mounts: vec![mount.clone()], ..ContainerSpec::default() };
    match Context::new(&task, &NodeFields::default()).expand_spec(&mut container) {
        Ok(()) => container.mounts.remove(0),
        Err(_) => mount.clone(),
    }
}

/// Returns the path, the export or the volume that a mount reaches, with the subpath of a volume.
fn data_name(mount: &Mount) -> String {
    let source = if let Some(path) = mounts::host_path(mount) {
        path.clone()
    } else if let Some(export) = mounts::export(mount) {
        export
    } else {
        mount.source.clone()
    };
    let subpath = if let MountKind::Volume(volume) = &mount.kind { volume.subpath.as_str() } else { "" };
    let name: PathBuf = Path::new(&source).join(subpath).components().collect();
    name.display().to_string()
}

fn driver_option<'a>(mount: &'a Mount, key: &str) -> Option<&'a str> {
    let MountKind::Volume(volume) = &mount.kind else { return None };
    volume.driver.as_ref()?.options.get(key).map(String::as_str)
}
