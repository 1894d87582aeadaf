//! The service label that makes a mounted Docker socket read-only: what managers and nodes both know of it.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::types::ObjectId;
use crate::types::object::{Mount, MountKind, Runtime, Task};

pub const LABEL: &str = "skep.docker-socket";
pub const READ_ONLY: &str = "read-only";
/// The sources with which a bind mount asks for the Docker socket.
pub const USUAL_PATHS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
/// The first byte of a connection to the Docker API that makes it read-only. No HTTP request begins with it, so a daemon
/// that does not know it serves nothing.
pub const READ_ONLY_MARK: u8 = 0;

/// A request with this header is about the node's own containers, and is not passed to another node.
pub const LOCAL_ONLY_HEADER: &str = "X-Skep-Local";

/// A manager of 0.8.0 adds this variable to each task with the label. It is a template that cannot be expanded.
const GUARD: &str = "skep.docker-socket={{needs_a_newer_skep_on_this_node}}";

/// The container for which the shim connects to the Docker API.
///
/// The shim binds its end of the connection to an abstract address that names the container. Unlike bytes in the connection,
/// the container cannot forge that address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Relayed {
    /// A built-in container.
    Task(ObjectId),
    /// An engine's container, by its full id.
    Container(String),
    /// The shim cannot see the process, or its cgroups name no container.
    Unknown,
}

impl Relayed {
    const PREFIX: &str = "skep-relay/";

    /// No two open connections may have the same `nonce`.
    pub fn address(&self, nonce: u64) -> String {
        let name = match self {
            Self::Task(task) => format!("task={task}"),
            Self::Container(id) => format!("container={id}"),
            Self::Unknown => String::new(),
        };
        format!("{}{nonce:x}/{name}", Self::PREFIX)
    }

    /// `None` if the address is not a shim's.
    pub fn from_address(address: &[u8]) -> Option<Self> {
        let (_nonce, name) = std::str::from_utf8(address).ok()?.strip_prefix(Self::PREFIX)?.split_once('/')?;
        Some(match name.split_once('=') {
            Some(("task", task)) => task.parse().map_or(Self::Unknown, Self::Task),
            Some(("container", id)) => Self::Container(id.to_owned()),
            _ => Self::Unknown,
        })
    }
}

/// `labels` are those of a service. Any value counts, so that one of a later version never opens the socket.
pub fn is_read_only(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(LABEL)
}

/// Removes the variable that a manager of 0.8.0 adds to a task with the label.
pub fn remove_guard(task: &mut Task) {
    if let Runtime::Container(container) = &mut task.spec.runtime {
        container.env.pop_if(|entry| entry == GUARD);
    }
}

/// The path on the node that a mount shows: the source of a bind mount, or the device of a volume.
pub fn node_path(mount: &Mount) -> Option<&str> {
    match &mount.kind {
        MountKind::Bind(_) => Some(&mount.source),
        MountKind::Volume(volume) => volume.driver.as_ref()?.options.get("device").map(String::as_str),
        MountKind::Tmpfs(_) | MountKind::Npipe | MountKind::Cluster => None,
    }
}

/// Resolves `.` and `..` without looking at any file, as an engine does with the source of a mount.
pub fn clean(path: &str) -> PathBuf {
    let mut cleaned = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::ParentDir => drop(cleaned.pop()),
            other => cleaned.push(other),
        }
    }
    cleaned
}

/// Whether a clean path is one of [`USUAL_PATHS`], or a directory above one.
pub fn leads_to_usual_path(path: &Path) -> bool {
    path.is_absolute() && USUAL_PATHS.iter().any(|socket| Path::new(socket).starts_with(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::object::ContainerSpec;

    #[test]
    fn the_variable_that_0_8_0_adds_is_removed() {
        let env = ["A=1", "skep.docker-socket={{needs_a_newer_skep_on_this_node}}"].map(str::to_owned).into();
        let mut task = Task::default();
        task.spec.runtime = Runtime::Container(ContainerSpec { env, ..ContainerSpec::default() }.into());
        remove_guard(&mut task);
        assert_eq!(task.spec.container().unwrap().env, ["A=1"]);
    }
}
