//! The parent process of a node's tasks, and the executor that talks to it.
//!
//! The daemon holds a [`ProcessExecutor`]. The shim (`skep shim`) is another process, one for each data directory. It
//! starts tasks, runs their health checks, writes their logs, keeps their exit codes and serves the published ports. For
//! containers it builds the overlay networks and serves their DNS. It outlives the daemon, so a restart or an upgrade of the
//! daemon stops no task. The executor starts a shim when there is work for one; a shim without tasks, ports, networks and a
//! daemon exits.
//!
//! ```text
//! <data-dir>/shim/  lock          locked by the shim, and holds its pid
//!                   socket        length-prefixed JSON (`protocol`)
//!                   log           the shim's own messages, if a daemon started it; log.1 has older ones
//!                   networks      the overlay networks; the daemon sends them to networks.socket
//!                   firewall      who may reach the ports of containers; firewall.error says why anybody can
//!                   routes        the published ports
//!                   unavailable   why the executor cannot start tasks, for `skep doctor`
//!                   unreachable   the nodes that do not answer (`peers`), for `skep doctor`
//!                   tasks/ID/     record, pids, the FIFOs stdout and stderr, log.OFFSET
//!                   containers/ID the ports and files of a container (`calls`)
//!                   docker.sock   what containers mount as the Docker socket
//!                   api-ro.sock   the same, read-only
//! ```
//!
//! A shim always starts by reading the records. That one path serves a first start, the successor of a killed shim, and a
//! shim that has executed a new binary.
//!
//! Not here: when a task starts or stops (`tasks`), and which tasks a port leads to (the managers).
//!
//! Invariants: a task's record is written before its process starts, so no task starts twice. A process writes its own
//! pid before it executes its program, so the next shim finds it. Each task and each probe is a child subreaper,
//! so a child that the shim does not know is left over from one that has ended, and is killed. A task's
//! status is terminal only after those children are gone and its last output is in the log. Secret data is written only to
//! a tmpfs. Each kind of work has its own part of the descriptors (`budget`).

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::base::types::ObjectId;

mod api_socket;
mod budget;
mod calls;
mod cgroup;
mod connections;
mod containers;
mod daemon_ports;
mod directories;
mod dns;
mod executor;
mod firewall;
mod guard;
mod health;
mod liveness;
mod lock;
mod logs;
pub(crate) mod networks;
mod output;
mod peers;
mod pid_file;
mod ports;
mod prepare;
mod probe;
mod procfs;
mod protocol;
mod proxy;
mod record;
mod server;
mod spawn;
mod spec;
mod supervisor;
mod task;
mod user;

pub(crate) use calls::{Answer, ApiTarget, Call, ContainerProcess, Needs, Reservation};
pub(crate) use daemon_ports::reclaim as reclaim_ports;
pub use executor::ProcessExecutor;
pub(crate) use executor::{HUNG, ShimHandle};
pub(crate) use firewall::{error as firewall_error, remove as remove_firewall};
pub(crate) use health::{Health, HealthCheck, WAITING_FOR_HEALTH};
pub(crate) use ports::DEFAULT_TASK_PORTS;
pub(crate) use procfs::{boot_id, own_program};
pub(crate) use record::Status;
pub(crate) use server::{ServeOptions, serve, stop};
pub(crate) use spawn::duplicate_descriptor;
pub(crate) use spec::{DEFAULT_STOP_GRACE_MS, FileSpec, resource_variables};

/// The files of a shim.
#[derive(Clone, Debug)]
struct Layout {
    root: PathBuf,
}

impl Layout {
    fn of(data_dir: &Path) -> Self {
        Self { root: data_dir.join("shim") }
    }

    /// The shim works in its directory, so that the directory may have a long path, or be moved.
    fn current() -> Self {
        Self { root: PathBuf::from(".") }
    }

    fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.tasks())
    }

    fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    fn socket(&self) -> PathBuf {
        self.root.join("socket")
    }

    fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    fn routes(&self) -> PathBuf {
        self.root.join("routes")
    }

    fn firewall(&self) -> PathBuf {
        self.root.join("firewall")
    }

    fn firewall_error(&self) -> PathBuf {
        self.root.join("firewall.error")
    }

    fn networks(&self) -> PathBuf {
        self.root.join("networks")
    }

    fn networks_socket(&self) -> PathBuf {
        self.root.join("networks.socket")
    }

    fn unavailable(&self) -> PathBuf {
        self.root.join("unavailable")
    }

    fn unreachable(&self) -> PathBuf {
        self.root.join("unreachable")
    }

    fn unavailable_reason(&self) -> Option<String> {
        let reason = std::fs::read_to_string(self.unavailable()).ok()?;
        Some(if reason.is_empty() { "the disk is full, and the node's log has the reason".to_owned() } else { reason })
    }

    fn tasks(&self) -> PathBuf {
        self.root.join("tasks")
    }

    fn task(&self, id: ObjectId) -> PathBuf {
        self.tasks().join(id.to_string())
    }

    fn containers(&self) -> PathBuf {
        self.root.join("containers")
    }

    fn container(&self, id: ObjectId) -> PathBuf {
        self.containers().join(id.to_string())
    }

    fn api_socket(&self, is_read_only: bool) -> PathBuf {
        self.root.join(if is_read_only { "api-ro.sock" } else { "docker.sock" })
    }

    /// The containers that have a reservation.
    fn container_ids(&self) -> Vec<ObjectId> {
        let entries = std::fs::read_dir(self.containers()).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// The tasks that have a directory.
    fn task_ids(&self) -> io::Result<Vec<ObjectId>> {
        let entries = std::fs::read_dir(self.tasks())?.collect::<io::Result<Vec<_>>>()?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
    }

    /// Whether a shim has left tasks or published ports here.
    fn has_state(&self) -> bool {
        self.routes().exists() || self.networks().exists() || self.has_processes() || !self.container_ids().is_empty()
    }

    fn has_processes(&self) -> bool {
        self.task_ids().is_ok_and(|ids| !ids.is_empty())
    }
}

/// Whether a shim has tasks or published ports in this data directory.
pub(crate) fn has_state(data_dir: &Path) -> bool {
    Layout::of(data_dir).has_state()
}

/// Whether a shim has tasks that are processes in this data directory.
pub(crate) fn has_processes(data_dir: &Path) -> bool {
    Layout::of(data_dir).has_processes()
}

/// Deletes the records and logs of processes. No shim may have them.
pub(crate) fn forget_processes(data_dir: &Path) {
    let layout = Layout::of(data_dir);
    layout.task_ids().into_iter().flatten().for_each(|id| directories::remove_tree(&layout.task(id)));
}

/// Whether a shim holds something for containers in this data directory.
pub(crate) fn has_containers(data_dir: &Path) -> bool {
    !Layout::of(data_dir).container_ids().is_empty()
}

/// The socket that a container with a [`Needs::api`] mounts.
pub(crate) fn api_socket(data_dir: &Path, is_read_only: bool) -> PathBuf {
    Layout::of(data_dir).api_socket(is_read_only)
}

/// Why the daemon of this data directory last found that it cannot start processes.
pub(crate) fn unavailable_reason(data_dir: &Path) -> Option<String> {
    Layout::of(data_dir).unavailable_reason()
}

/// A sentence for each node and path on which the shim of this data directory gets no answer.
pub(crate) fn unreachable_peers(data_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(Layout::of(data_dir).unreachable()).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// For a daemon that starts without the process executor.
pub(crate) fn forget_unavailable_reason(data_dir: &Path) {
    // Usually there is none.
    let _ = std::fs::remove_file(Layout::of(data_dir).unavailable());
}

/// Why a task is rejected whose file in the data directory cannot be written. `attempt` follows "cannot".
fn cannot_write(attempt: &str, error: &io::Error) -> String {
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let hint = if is_full { "; free space on the disk of the node's data directory" } else { "" };
    format!("cannot {attempt}: {}{hint}", describe(error))
}

/// The text of a system error without its number, such as `No such file or directory`.
pub(crate) fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}
