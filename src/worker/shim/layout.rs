//! The files of a shim, and what they say about it. The documentation of `shim` lists them.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::linux::directories;
use crate::linux::freezer::Freezer;
use crate::network::files::StateFiles;
use crate::oci::bundle::Bundle;
use skep_base::sys::error::describe;
use skep_base::types::ObjectId;
use skep_base::types::workload::docker_socket::Access;

/// The files of a shim.
#[derive(Clone, Debug)]
pub struct Layout {
    pub root: PathBuf,
}

impl Layout {
    pub fn of(data_dir: &Path) -> Self {
        Self { root: data_dir.join("shim") }
    }

    /// The shim works in its directory, so that the directory may have a long path, or be moved.
    pub fn current() -> Self {
        Self { root: PathBuf::from(".") }
    }

    pub fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.tasks())
    }

    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    pub fn socket(&self) -> PathBuf {
        self.root.join("socket")
    }

    pub fn jobs_socket(&self) -> PathBuf {
        self.root.join("jobs.socket")
    }

    /// Exists while an entry node's programs run.
    pub fn https(&self) -> PathBuf {
        self.root.join("https")
    }

    pub fn https_socket(&self) -> PathBuf {
        self.root.join("https.socket")
    }

    /// Exists while the shim may run an entry node's proxy.
    pub fn entry_mark(&self) -> PathBuf {
        self.root.join("entry")
    }

    pub fn freezer(&self) -> Freezer {
        Freezer(self.root.join("paused"))
    }

    /// Has the socket of each exclusive task's guard.
    pub fn guards(&self) -> PathBuf {
        self.root.join("guards")
    }

    pub fn guard(&self, task: ObjectId) -> PathBuf {
        self.guards().join(task.to_string())
    }

    /// Returns `None` if the directory cannot be read now.
    pub fn guarded_tasks(&self) -> Option<BTreeSet<ObjectId>> {
        match std::fs::read_dir(self.guards()) {
            Ok(entries) => Some(entries.flatten().filter_map(|it| it.file_name().to_str()?.parse().ok()).collect()),
            Err(error) => (error.kind() == std::io::ErrorKind::NotFound).then(BTreeSet::new),
        }
    }

    pub fn maps_inlet(&self) -> PathBuf {
        self.root.join("maps.socket")
    }

    pub fn trash(&self) -> PathBuf {
        self.root.join("trash")
    }

    /// Has a directory for each trial of a backup. It lies as deep as [`Self::tasks`], because it holds bundles too.
    pub fn trials(&self) -> PathBuf {
        self.root.join("trials")
    }

    pub fn trial(&self, id: ObjectId) -> PathBuf {
        self.trials().join(id.to_string())
    }

    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    /// The file of the proxy. Its name dates from when ingress ports were called routes.
    pub fn ingress_ports(&self) -> PathBuf {
        self.root.join("routes")
    }

    pub fn network(&self) -> StateFiles {
        StateFiles { root: self.root.clone() }
    }

    pub fn unavailable(&self) -> PathBuf {
        self.root.join("unavailable")
    }

    pub fn announced(&self) -> PathBuf {
        self.root.join("announced")
    }

    /// Lists the paths that are pinned to the node, so that their disks can be measured without a manager.
    pub fn claimed_paths(&self) -> PathBuf {
        self.root.join("claimed-paths")
    }

    pub fn unreachable(&self) -> PathBuf {
        self.root.join("unreachable")
    }

    pub fn unavailable_reason(&self) -> Option<String> {
        let reason = std::fs::read_to_string(self.unavailable()).ok()?;
        Some(if reason.is_empty() { "the disk is full, and the node's log has the reason".to_owned() } else { reason })
    }

    pub fn tasks(&self) -> PathBuf {
        self.root.join("tasks")
    }

    pub fn task(&self, id: ObjectId) -> PathBuf {
        self.tasks().join(id.to_string())
    }

    pub fn containers(&self) -> PathBuf {
        self.root.join("containers")
    }

    pub fn container(&self, id: ObjectId) -> PathBuf {
        self.containers().join(id.to_string())
    }

    pub fn api_socket(&self, access: Access) -> PathBuf {
        self.root.join(match access {
            Access::Full => "docker.sock",
            Access::NoWrites => "api-nw.sock",
            Access::ReadOnly => "api-ro.sock",
        })
    }

    /// The containers that have a reservation.
    pub fn container_ids(&self) -> Vec<ObjectId> {
        let entries = std::fs::read_dir(self.containers()).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// The tasks that have a directory.
    pub fn task_ids(&self) -> io::Result<Vec<ObjectId>> {
        let entries = std::fs::read_dir(self.tasks())?.collect::<io::Result<Vec<_>>>()?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
    }

    /// Whether a shim has left tasks or published ports here.
    pub fn has_state(&self) -> bool {
        self.ingress_ports().exists()
            || self.network().networks().exists()
            || self.network().tunnel().exists()
            || self.network().firewall().exists()
            || self.https().exists()
            || self.task_ids().is_ok_and(|ids| !ids.is_empty())
            || !self.container_ids().is_empty()
    }

    pub fn has_processes(&self) -> bool {
        self.task_ids().is_ok_and(|ids| ids.iter().any(|id| !self.is_container(*id)))
    }

    pub fn is_container(&self, id: ObjectId) -> bool {
        Bundle(&self.task(id)).exists()
    }
}

/// Whether a shim has tasks or published ports in this data directory.
pub fn has_state(data_dir: &Path) -> bool {
    Layout::of(data_dir).has_state()
}

/// Whether a shim has tasks that are processes in this data directory.
pub fn has_processes(data_dir: &Path) -> bool {
    Layout::of(data_dir).has_processes()
}

/// Deletes the records and logs of processes. No shim may have them.
pub fn forget_processes(data_dir: &Path) {
    let layout = Layout::of(data_dir);
    // From now on a missing record proves nothing. There may be no such file.
    let _ = std::fs::remove_file(layout.announced());
    for id in layout.task_ids().into_iter().flatten() {
        directories::remove_tree(&layout.task(id));
    }
}

/// Whether a shim holds something for containers in this data directory.
pub fn has_containers(data_dir: &Path) -> bool {
    !Layout::of(data_dir).container_ids().is_empty()
}

/// Why the daemon of this data directory last found that it cannot start processes.
pub fn unavailable_reason(data_dir: &Path) -> Option<String> {
    Layout::of(data_dir).unavailable_reason()
}

/// A sentence for each node and path on which the shim of this data directory gets no answer.
pub fn unreachable_peers(data_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(Layout::of(data_dir).unreachable()).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// For a daemon that starts without the process executor.
pub fn forget_unavailable_reason(data_dir: &Path) {
    // Usually there is none.
    let _ = std::fs::remove_file(Layout::of(data_dir).unavailable());
}

/// Why a task is rejected whose file in the data directory cannot be written. `attempt` follows "cannot".
pub fn cannot_write(attempt: &str, error: &io::Error) -> io::Error {
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let hint = if is_full { "; free space on the disk of the node's data directory" } else { "" };
    io::Error::new(error.kind(), format!("cannot {attempt}: {}{hint}", describe(error)))
}

/// The socket that a container mounts as the Docker socket.
pub fn api_socket(data_dir: &Path, access: Access) -> PathBuf {
    Layout::of(data_dir).api_socket(access)
}
