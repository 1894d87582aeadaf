//! What a container may do through a mounted Docker socket: what managers and nodes both know of it.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::types::ObjectId;
use crate::types::labels::SOCKET_RO;
use crate::types::object::{Mount, MountKind, Runtime, Task};

pub const LABEL: &str = "skep.docker-socket";
pub const READ_ONLY: &str = "read-only";
/// The only value of the label `skep.docker-socket.ro`.
pub const ENFORCE: &str = "enforce";
/// The sources with which a bind mount asks for the Docker socket.
pub const USUAL_PATHS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
/// The file names of engines' sockets.
pub const SOCKET_NAMES: [&str; 2] = ["docker.sock", "podman.sock"];

/// A request with this header is about the node's own containers, and is not passed to another node.
pub const LOCAL_ONLY_HEADER: &str = "X-Skep-Local";

/// A manager of 0.8.0 adds this variable to each task with the label. It is a template that cannot be expanded.
const GUARD: &str = "skep.docker-socket={{needs_a_newer_skep_on_this_node}}";

/// What a container may ask of the Docker API. The shim has one socket for each value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Full,
    /// The socket is mounted with `:ro`. It allows every read, the engine's too, and no write.
    NoWrites,
    /// The service has the label [`LABEL`]. The socket only lists the swarm's objects, without their values.
    ReadOnly,
}

impl Access {
    pub const ALL: [Self; 3] = [Self::Full, Self::NoWrites, Self::ReadOnly];

    pub fn of_task(task: &Task) -> Self {
        let mounts = task.spec.container().map_or(&[][..], |container| &container.mounts);
        Self::of(&task.service_annotations.labels, mounts)
    }

    /// Returns the access of a container with these mounts. `labels` are those of its service.
    pub fn of(labels: &BTreeMap<String, String>, mounts: &[Mount]) -> Self {
        if is_read_only(labels) {
            Self::ReadOnly
        } else if SOCKET_RO.of(labels) && is_mounted_ro(mounts) {
            Self::NoWrites
        } else {
            Self::Full
        }
    }

    /// Returns the byte with which the shim begins a connection to the daemon. No HTTP request begins with it, so a
    /// daemon that does not know it serves nothing.
    pub const fn mark(self) -> Option<u8> {
        match self {
            Self::Full => None,
            Self::NoWrites => Some(1),
            Self::ReadOnly => Some(0),
        }
    }

    /// Returns the access that a connection with this first byte has.
    pub fn of_first_byte(byte: u8) -> Self {
        Self::ALL.into_iter().find(|access| access.mark() == Some(byte)).unwrap_or(Self::Full)
    }
}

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

/// Returns whether a mount asks for the Docker socket.
pub fn is_socket(mount: &Mount) -> bool {
    let is_source = |path: &&str| Path::new(&mount.source) == Path::new(path);
    matches!(mount.kind, MountKind::Bind(_)) && USUAL_PATHS.iter().any(is_source)
}

/// Returns whether a mount names the socket of an engine, at a usual path or at another, as that of Podman.
pub fn is_named_as_socket(mount: &Mount) -> bool {
    let is_name = |name: &&str| Path::new(&mount.source).ends_with(name);
    matches!(mount.kind, MountKind::Bind(_)) && SOCKET_NAMES.iter().any(is_name)
}

/// Returns whether a container mounts an engine's socket, and does so only with `:ro`.
pub fn is_mounted_ro(mounts: &[Mount]) -> bool {
    let mut sockets = mounts.iter().filter(|mount| is_named_as_socket(mount)).peekable();
    sockets.peek().is_some() && sockets.all(|mount| mount.read_only)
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
