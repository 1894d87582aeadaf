//! Finds containers that no engine of the node lists, such as those of a rootless Docker, by their mount tables.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::anonymous::is_generated;
use super::stores::Stores;
use crate::linux::procfs;
use crate::oci::host_paths::unescape;
use skep_base::types::workload::survey::WritingContainer;

/// A process of a container that no engine lists and that is not a task. It has its own mount namespace and root.
pub struct Unlisted {
    pid: i32,
    mountinfo: String,
}

/// Returns one process of each unlisted container.
pub fn scan(stores: &Stores) -> Vec<Unlisted> {
    container_processes().filter_map(|pid| Unlisted::of(stores, pid)).collect()
}

impl Unlisted {
    /// Returns `None` if the process is a task, belongs to a listed container, or has ended.
    fn of(stores: &Stores, pid: i32) -> Option<Self> {
        let cgroups = read_of_process(pid, "cgroup")?;
        let mountinfo = read_of_process(pid, "mountinfo")?;
        let is_task = cgroups.contains("skep-task-") || mountinfo.contains("/shim/tasks/");
        // A rootless engine may use no cgroups. So also look for the container's id in the mount table, where it is
        // part of the source of `/etc/hostname`.
        let belongs_to = |id: &str| cgroups.contains(id) || mountinfo.contains(&format!("containers/{id}/"));
        if is_task || stores.containers().any(|(_, container)| belongs_to(&container.id)) {
            return None;
        }
        Some(Self { pid, mountinfo })
    }

    /// Returns whether the process has this very file or directory as a writable mount. `path` must not contain links.
    pub fn writes_to(&self, path: &Path) -> bool {
        has_writable_mount(self.pid, &self.mountinfo, path)
    }

    /// Names the writer by its container's id if its mounts show one, and otherwise by its process id.
    pub fn as_writer(&self) -> WritingContainer {
        let mut ids = self.mountinfo.split("containers/").skip(1).filter_map(|rest| rest.split('/').next());
        let container = match ids.find(|id| is_generated(id)) {
            Some(id) => format!("{id:.12}"),
            None => format!("process {}", self.pid),
        };
        WritingContainer { container, project: None }
    }
}

/// Returns whether any container, listed or not, has this very file or directory as a writable mount.
pub fn is_mounted_writable(path: &Path) -> bool {
    let own_root = identity(Path::new("/"));
    let mut namespaces = BTreeSet::new();
    for process in procfs::processes() {
        let pid = process.id.pid;
        if has_other_root(pid, own_root)
            && let Some(namespace) = mount_namespace(pid)
            && namespaces.insert(namespace)
            && let Some(mountinfo) = read_of_process(pid, "mountinfo")
            && has_writable_mount(pid, &mountinfo, path)
        {
            return true;
        }
    }
    false
}

/// Returns one process for each container. It takes the first process of each mount namespace, and skips that process
/// if it has the same root directory as the caller.
fn container_processes() -> impl Iterator<Item = i32> {
    let own_root = identity(Path::new("/"));
    let mut namespaces = BTreeSet::new();
    procfs::processes().map(|process| process.id.pid).filter(move |pid| {
        let Some(namespace) = mount_namespace(*pid) else { return false };
        namespaces.insert(namespace) && has_other_root(*pid, own_root)
    })
}

/// Returns whether a process has `path` as a writable mount. `mountinfo` is its table, see proc_pid_mountinfo(5).
fn has_writable_mount(pid: i32, mountinfo: &str, path: &Path) -> bool {
    for line in mountinfo.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, _, _, root, point, options, ..] = fields[..] else { continue };
        // Call `stat` only on a mount with the same file name. Another mount may belong to a file server that hangs.
        let has_same_name = Path::new(&unescape(root)).file_name() == path.file_name();
        if options.starts_with("rw") && has_same_name {
            let mounted = identity(Path::new(&format!("/proc/{pid}/root{}", unescape(point))));
            if mounted.is_some() && mounted == identity(path) {
                return true;
            }
        }
    }
    false
}

fn has_other_root(pid: i32, own_root: Option<(u64, u64)>) -> bool {
    let root = identity(Path::new(&format!("/proc/{pid}/root")));
    root.is_some() && root != own_root
}

fn mount_namespace(pid: i32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/mnt")).ok()
}

/// Reads one of the files in `/proc/PID`.
fn read_of_process(pid: i32, name: &str) -> Option<String> {
    let bytes = fs::read(format!("/proc/{pid}/{name}")).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the device and the inode of the file at `path`.
fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}
