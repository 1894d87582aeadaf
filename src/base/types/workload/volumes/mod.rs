//! Defines claims. A claim binds a local named volume, or a host path that a stack mounts, to one node.

pub mod given;
pub mod loss;
pub mod paths;
pub mod system;
pub mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use self::loss::{LossKind, UnconfirmedLoss};
use self::transfer::Hold;
use super::wording::sentences::vanished;
use crate::types::NodeId;
use crate::types::labels::{CONCURRENT_VOLUMES, DISPOSABLE_VOLUMES, PINNED_BY_SWARM, SHARED_PATHS};
use crate::types::object::{Mount, ServiceMode, ServiceSpec, Task};
use crate::types::record::Record;

/// The service label that asks for claims. Its only value is [`PIN`].
pub const LABEL: &str = "skep.volumes";
pub const PIN: &str = "pin";
/// The first character in the name of a *place*: the record of the node on which an unclaimed volume was last used. A
/// place is stored as a [`Claim`], but is no claim: it gets no backup and no hold.
pub const PLACE_PREFIX: char = '~';
/// The task label that lists the volumes which must already exist on the node. A manager adds it when it sends the
/// task, and does not store it.
pub const EXISTING_LABEL: &str = "skep.existing-volumes";
/// The task label with the JSON of [`watched`]. A manager adds it when it sends the task, and does not store it.
pub const WATCHED_LABEL: &str = "skep.watched-volumes";
/// The label that names the stack of a service, and of each volume that the stack has created.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// The service label that names the project's directory. Compose puts the same label on its containers.
pub const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";

/// The record that binds a volume or a path to the node that has its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The name of a volume, or what [`path_name`] returns.
    pub name: String,
    pub node: NodeId,
    /// The node's host name, for messages. It is stored so that it is still known after the node has left the swarm.
    pub hostname: String,
    /// Whether a task has run with the volume on that node.
    pub exists: bool,
    /// A number that grows each time the data is replaced or moved. A node remembers the generation of the copy that it
    /// was given.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// The nodes that have an outdated copy under this name. Such a copy was replaced, or comes from a move that was
    /// not committed. No task runs with it, and the search for the volume's data ignores it.
    ///
    /// Comparing generations cannot replace this list. An outdated copy may have no generation, just like a new volume.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub outdated_on: BTreeSet<NodeId>,
    /// The hold of the move, import, restore or backup that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
    /// The host name under which each slot has written the data, if that name came from a container's id. A key is a
    /// slot, such as `shop_mq.1`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub container_hostnames: BTreeMap<String, String>,
    /// The stack that owned the volume when a task first ran with it. The value outlives the stack, so that a user who
    /// deploys another stack cannot take the data. It is empty if the task's stack used the volume without owning it,
    /// or gave it a driver or options.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The mount point of the file system that has the claimed path. No task starts while that file system is
    /// unmounted. It is `None` for a volume, unless that binds a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount_point: Option<String>,
    /// For a path that contains a symbolic link, the path to which it resolves on its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub real_path: Option<String>,
    /// A loss of data that nobody has confirmed yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<UnconfirmedLoss>,
    /// Whether a person has accepted a shrink of the volume. Later ones are then no notice.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_shrink: bool,
    /// In a place, whether the name means a separate volume on each node, as in Swarm. No default pins such a volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_per_node: bool,
    /// For a volume that no spec names, where its service mounts it. A new service of the same name mounts it there too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

/// A claim as `skep volume ls` gets it, with facts that are not stored in the claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSummary {
    #[serde(with = "ListedClaim")]
    pub claim: Claim,
    /// The names of the services that mount the volume.
    pub services: Vec<String>,
    pub is_node_removed: bool,
}

impl VolumeSummary {
    /// Returns whether a service would lose its data if `node` were removed.
    pub fn is_live_on(&self, node: NodeId) -> bool {
        self.claim.node == node && self.claim.exists && !self.services.is_empty()
    }
}

/// The fields of a listed claim, whose bincode encoding was released and must not change. Each field that is added to
/// [`Claim`] must be added here with `#[serde(skip)]`.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Claim")]
struct ListedClaim {
    name: String,
    node: NodeId,
    hostname: String,
    exists: bool,
    #[serde(skip)]
    generation: u64,
    #[serde(skip)]
    outdated_on: BTreeSet<NodeId>,
    #[serde(skip)]
    hold: Option<Hold>,
    #[serde(skip)]
    container_hostnames: BTreeMap<String, String>,
    #[serde(skip)]
    stack: Option<String>,
    #[serde(skip)]
    mount_point: Option<String>,
    #[serde(skip)]
    real_path: Option<String>,
    #[serde(skip)]
    loss: Option<UnconfirmedLoss>,
    #[serde(skip)]
    may_shrink: bool,
    #[serde(skip)]
    is_per_node: bool,
    #[serde(skip)]
    target: Option<String>,
}

impl Claim {
    /// Returns whether this record only notes where a volume was last used. See [`PLACE_PREFIX`].
    pub fn is_place(&self) -> bool {
        self.name.starts_with(PLACE_PREFIX)
    }

    /// Returns whether copying the path `outer` also copies the files of this claim's path. That is false for a
    /// symbolic link that leads out of `outer`, because only the link is copied.
    pub fn lies_in(&self, outer: &Self) -> bool {
        if !transfer::contains(&outer.name, &self.name) {
            return false;
        }
        let real_outer = outer.real_path.as_deref().unwrap_or(&outer.name);
        let stays_inside = self.real_path.as_ref().is_none_or(|real| transfer::contains(real_outer, real));
        let is_same_path = path_of(&outer.name) == path_of(&self.name);
        stays_inside || is_same_path
    }

    /// Returns the loss for which the volume's tasks and backups wait.
    pub fn blocking_loss(&self) -> Option<UnconfirmedLoss> {
        self.loss.filter(|loss| loss.kind == LossKind::NodeRolledBack)
    }

    /// Returns the loss that is an alert until a person decides.
    pub fn undecided_loss(&self) -> Option<UnconfirmedLoss> {
        self.loss.filter(|loss| loss.kind.needs_decision())
    }

    /// Returns the hold if it belongs to a backup. A backup installs no new copy, so its hold has the generation 0.
    pub fn backup_hold(&self) -> Option<Hold> {
        self.hold.filter(|hold| hold.generation == 0)
    }

    /// Returns the claim with its hold removed, if a backup has taken that hold. A move, an import or a restore ignores
    /// a backup's hold, and replaces it with its own.
    pub fn without_backup_hold(self) -> Self {
        if self.backup_hold().is_some() { Self { hold: None, ..self } } else { self }
    }
}

impl Record for Claim {
    const KIND: &'static str = " skep.volume";

    fn key(&self) -> String {
        self.name.clone()
    }
}

/// Returns whether the labels of a service ask for claims.
pub fn is_pinned(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(LABEL)
}

/// Returns whether the author of a service has asked for claims, as opposed to the swarm's default.
pub fn is_pinned_by_author(labels: &BTreeMap<String, String>) -> bool {
    is_pinned(labels) && !PINNED_BY_SWARM.of(labels)
}

/// Returns whether the labels of a service say that every node has the source of this bind mount.
pub fn is_shared(labels: &BTreeMap<String, String>, mount: &Mount) -> bool {
    let source = Path::new(&mount.source);
    let target = Path::new(&mount.target);
    SHARED_PATHS.of(labels).iter().any(|shared| source.starts_with(shared) || target == Path::new(shared))
}

/// Returns whether the labels of a service say that this volume may be empty in each new task.
pub fn is_disposable(labels: &BTreeMap<String, String>, mount: &Mount) -> bool {
    let target = Path::new(&mount.target);
    DISPOSABLE_VOLUMES.of(labels).iter().any(|item| *item == mount.source || target == Path::new(item))
}

/// Returns whether the old and the new task of a slot may have this mount at the same time.
pub fn allows_overlap(spec: &ServiceSpec, mount: &Mount) -> bool {
    let has_replicas = matches!(spec.mode, ServiceMode::Replicated { replicas: 2.. });
    let is_shared_by_replicas = has_replicas && !mount.source.contains("{{");
    mount.read_only || is_shared_by_replicas || is_concurrent(&spec.annotations.labels, mount)
}

/// Returns whether the labels of a service say that several tasks may write to this mount at the same time.
pub fn is_concurrent(labels: &BTreeMap<String, String>, mount: &Mount) -> bool {
    CONCURRENT_VOLUMES.of(labels).iter().any(|item| names_mount(item, labels, mount))
}

/// Returns whether an item of a label's list refers to this mount. An item may be the mount's target, the name of its
/// volume, or that volume's key in the stack's file.
pub fn names_mount(item: &str, labels: &BTreeMap<String, String>, mount: &Mount) -> bool {
    if item.starts_with('/') {
        return Path::new(item) == Path::new(&mount.target);
    }
    item == mount.source || labels.get(STACK_LABEL).is_some_and(|stack| mount.source == format!("{stack}_{item}"))
}

/// Returns whether `name` is valid for a Docker volume. Such a name is never a path.
pub fn is_name(name: &str) -> bool {
    name.len() <= 255
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// Returns the claim name `STACK:/PATH` of an absolute path. The name includes the stack, because two stacks may use
/// the same path on different nodes.
pub fn path_name(stack: &str, path: &str) -> String {
    let path: PathBuf = Path::new(path).components().collect();
    format!("{stack}:{}", path.display())
}

/// Returns the path in a claim name, or `name` itself if it is an absolute path. Returns `None` for the name of a
/// volume.
pub fn path_of(name: &str) -> Option<&str> {
    let path = if name.starts_with('/') { name } else { name.split_once(':')?.1 };
    path.starts_with('/').then_some(path)
}

/// Returns the volumes in the task's [`EXISTING_LABEL`].
pub fn existing_names(task: &Task) -> impl Iterator<Item = &str> {
    task.annotations.labels.get(EXISTING_LABEL).into_iter().flat_map(|names| names.split(','))
}

/// Returns the task's pinned volumes, each with whether it has the files of a database with a recipe.
pub fn watched(task: &Task) -> BTreeMap<String, bool> {
    let json = task.annotations.labels.get(WATCHED_LABEL);
    json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok()).unwrap_or_default()
}

/// Fails if a volume in the task's [`EXISTING_LABEL`] is missing on this node. Otherwise the task would get a new,
/// empty volume in place of its data. `exists` looks for one volume.
pub fn check_not_vanished<E: From<io::Error>>(
    task: &Task,
    mut exists: impl FnMut(&str) -> Result<bool, E>,
) -> Result<(), E> {
    for name in existing_names(task) {
        if !exists(name)? {
            return Err(E::from(io::Error::other(format!(
                "{}; bring its data back, or start with an empty one after `skep volume release {name}`",
                vanished(name)
            ))));
        }
    }
    Ok(())
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
