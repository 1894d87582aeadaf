//! Defines surveys. A survey asks a node what it has of the data that tasks are about to mount.
//!
//! The leader asks before it makes a first claim, and `stack deploy` asks before its first write. The query and the
//! answer are JSON, so a new field needs a default.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::stream::VolumeAction;

/// What a node is asked in a survey.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// The data to look for: names of volumes, absolute paths, and claim names of paths.
    pub sources: BTreeSet<String>,
    /// The `sources` that processes mount. A process has its volumes in the node's own store, even if the node uses an
    /// engine.
    pub process_volumes: BTreeSet<String>,
    /// Asks for the containers of the Compose project with this name.
    pub project: Option<String>,
    /// Asks for the anonymous volumes of this stack's running tasks.
    pub stack: Option<String>,
    /// Asks for the paths that these images declare with `VOLUME`.
    pub images: BTreeSet<String>,
    /// Asks only where the paths lead, so that the node does not need an answer from its engine.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_stores: bool,
    /// Asks the node to name the anonymous volumes of the tasks that run in these slots. Only the leader asks that.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub slots_to_name: BTreeSet<SlotToName>,
}

/// A slot whose running task may have anonymous volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotToName {
    pub service: String,
    pub slot: u64,
    /// The service's label `skep.volumes.disposable`.
    pub disposable: Option<String>,
}

impl Query {
    /// Returns the request that asks a node this query.
    pub fn action(&self) -> VolumeAction {
        VolumeAction::Survey(serde_json::to_string(self).expect("it has only strings"))
    }
}

/// One node's answer to a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// The sources that the node has, under the names in the query.
    pub found: BTreeMap<String, Found>,
    /// The running containers of the Compose project.
    pub project_containers: Vec<WritingContainer>,
    /// The anonymous volumes of the stack's tasks and of the Compose project's containers.
    pub anonymous: Vec<AnonymousVolume>,
    /// The `VOLUME` paths of each image that the node has.
    pub image_volumes: BTreeMap<String, Vec<String>>,
    /// The digests under which the node has pulled each of those images.
    pub image_digests: BTreeMap<String, Vec<String>>,
    /// The anonymous volumes in `slots_to_name` that have names now. It is `None` if the node was not asked for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named: Option<Vec<AnonymousVolume>>,
}

/// One node's copy of a volume or path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Found {
    pub kind: SourceKind,
    /// Whether the source is a directory without entries. In a path, placeholders such as `.keep` do not count.
    pub is_empty: bool,
    /// Whether the volume or the directory had files when a task last ended, and has none now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_emptied: bool,
    /// Whether the volume is in a store that the node's tasks do not use. For example, Docker has the volume, but the
    /// node runs built-in containers.
    pub is_in_other_store: bool,
    /// The generation of the copy. If it is lower than the claim's generation, the copy is outdated.
    pub generation: u64,
    /// The running containers that are not tasks, and that mount the source for writing.
    pub writers: Vec<WritingContainer>,
    /// The Compose project, or else the stack, that has created the volume.
    pub project: Option<String>,
    /// The mount point of the file system that has this path, or the directory that this volume binds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount_point: Option<String>,
    /// The resolved path, if the source contains symbolic links.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub real_path: Option<String>,
    /// Whether the path has a link or `..` below a stack's managed directory. The node does not follow such a path.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_forbidden_link: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceKind {
    #[default]
    Directory,
    File,
    /// A path on a network file system, or a volume whose contents are on another machine.
    Remote,
    /// A socket, a pipe or a device.
    #[serde(other)]
    Special,
}

/// A running container that is not a task, and that can write to a volume or a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WritingContainer {
    /// The container's name or id.
    pub container: String,
    /// The container's Compose project.
    pub project: Option<String>,
}

/// A volume without a name. It is identified by the container that mounts it, and by the target of the mount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AnonymousVolume {
    /// The container's id.
    pub container: String,
    /// Whether the container is a task. Otherwise it belongs to Compose, and may be stopped.
    pub is_task: bool,
    /// The name of a task's service, or the key of a service in Compose.
    pub service: String,
    /// A task's slot, or Compose's number of the container.
    pub slot: u64,
    pub target: String,
}

/// A request to give the data of an anonymous volume to the new volume `name` on the same node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Adoption {
    pub volume: AnonymousVolume,
    pub name: String,
    pub labels: BTreeMap<String, String>,
}
