//! The [`Executor`]: passes the task manager's orders to the table.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::discovery::Discovery;
use super::logs::Log;
use super::monitor::Monitor;
use super::pull;
use super::record::Records;
use super::table::Shared;
use super::task::{Order, Task};
use crate::executor::access::Helpers;
use crate::executor::choice;
use crate::executor::stores::{Containers, StoreSetup};
use crate::executor::{Detach, Executor, Launch, NodeInfo, Reporter, RoutePorts};
use crate::process::ProcessExecutor;
use crate::shim::ShimHandle;
use skep_base::sys::thread;
use skep_base::sys::wake::Wake;
use skep_base::types::ObjectId;
use skep_base::types::object::{self, TaskState};
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::{DOCKER_EXECUTOR, IngressPort, LogPage, LogPosition};

/// Runs the tasks whose image is not `host` as containers, on the node's Docker or Podman engine.
///
/// It looks for the engine at the usual sockets, and keeps looking while none answers.
pub struct DockerExecutor {
    shim: ShimHandle,
    /// On a node that runs no processes: the executor that keeps the shim and its published ports.
    own_shim: Option<ProcessExecutor>,
    discovery: Discovery,
    api_socket: Option<PathBuf>,
    is_required: bool,
    shared: OnceLock<Arc<Shared>>,
}

impl DockerExecutor {
    /// An executor that shares the shim of `processes`, which must be added to the same node.
    pub fn beside(processes: &ProcessExecutor) -> Self {
        Self::with_shim(processes.shim())
    }

    /// An executor for a node that runs no processes. It uses `shim` only for ports, secrets and the Docker socket.
    pub fn alone(shim: ProcessExecutor) -> Self {
        let mut executor = Self::beside(&shim);
        executor.own_shim = Some(shim);
        executor
    }

    /// Uses the engine at this Unix socket, and no other.
    #[must_use]
    pub fn with_engine_socket(self, socket: impl Into<PathBuf>) -> Self {
        self.with_discovery(Discovery::at(vec![socket.into()]))
    }

    #[doc(hidden)]
    pub fn with_discovery(mut self, discovery: Discovery) -> Self {
        self.discovery = discovery;
        self
    }

    /// A mount of `/var/run/docker.sock` leads to this socket, and not to the engine's.
    #[doc(hidden)]
    pub fn with_api_socket(mut self, socket: PathBuf) -> Self {
        self.api_socket = Some(socket);
        self
    }

    /// The node does not list the executor until an engine has answered.
    #[doc(hidden)]
    pub const fn optional(mut self) -> Self {
        self.is_required = false;
        self
    }

    fn with_shim(shim: ShimHandle) -> Self {
        let discovery = Discovery::usual();
        Self { shim, own_shim: None, discovery, api_socket: None, is_required: true, shared: OnceLock::new() }
    }

    #[cfg(test)]
    pub(super) fn view(&self) -> super::ExecutorView {
        self.discovery.executor().expect("the executor is attached")
    }

    fn order(&self, task: ObjectId, order: Order) {
        let Some(shared) = self.shared.get() else { return };
        // The task's step may never get as far as the thaw. If a backup has frozen the container while runc was starting a
        // health check in it, the engine answers no request about the container until the thaw.
        shared.thaw(task);
        shared.update(|table| table.entries.get_mut(&task).map(|entry| entry.command(order)));
    }

    /// Stops and removes all tasks. Returns whether they were gone in time.
    fn remove_all(shared: &Shared, is_hurried: bool, patience: Duration) -> bool {
        let tasks: Vec<ObjectId> = shared.table().entries.keys().copied().collect();
        for task in tasks {
            shared.thaw(task);
        }
        shared.update(|table| {
            table.is_hurried = is_hurried;
            for entry in table.entries.values_mut() {
                entry.command(Order::Remove);
            }
        });
        shared.wait_until(patience, |table| table.entries.is_empty() || table.outage.is_some());
        shared.table().entries.is_empty()
    }
}

impl Executor for DockerExecutor {
    fn name(&self) -> &str {
        DOCKER_EXECUTOR
    }

    fn attach(&self, node: &NodeInfo, reporter: Reporter) -> io::Result<()> {
        if self.shared.get().is_some() {
            return Err(io::Error::other("a Docker executor serves one node, once"));
        }
        self.own_shim.iter().try_for_each(|shim| shim.attach(node, reporter.for_ports()))?;
        choice::forget_state(&node.data_dir);
        let shared = Arc::new(Shared::new(node, self.api_socket.clone(), self.shim.clone(), reporter));
        let shared = self.shared.get_or_init(|| shared).clone();
        let monitor = Monitor::new(shared.clone(), self.discovery.clone(), self.is_required);
        self.discovery.set_executor(&shared);
        let containers = if self.is_required { Containers::Engine } else { Containers::OptionalEngine };
        let discovery = self.discovery.clone();
        self.shim.stores().set(move || StoreSetup { containers, sockets: discovery.sockets() });
        thread::spawn("containers", move || shared.dispatch())?;
        thread::spawn("engine", move || monitor.run()).map(drop)
    }

    fn start(&self, launch: Launch) {
        if let Some(shared) = self.shared.get() {
            shared.update(|table| match table.entries.get_mut(&launch.task.id) {
                Some(entry) if launch.restart.is_some() => entry.restart(launch),
                _ => table.insert(Task::new(launch)),
            });
        }
    }

    fn stop(&self, task: ObjectId) {
        self.order(task, Order::Stop);
    }

    fn remove(&self, task: ObjectId) {
        self.order(task, Order::Remove);
    }

    fn logs(&self, task: ObjectId, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
        let Some(table) = self.shared.get().map(|shared| shared.table()) else { return Ok(LogPage::default()) };
        let record = table.entries.get(&task).map(|entry| &entry.record);
        let record = record.filter(|it| it.status.state >= TaskState::Starting && !it.container.is_empty());
        let Some(record) = record.filter(|record| !record.is_attachment) else { return Ok(LogPage::default()) };
        let container = record.container.clone();
        let has_tty = record.has_tty;
        let engine = if table.outage.is_none() { table.engine.clone() } else { None };
        drop(table);
        let engine = engine.ok_or_else(|| io::Error::other("the engine does not answer"))?;
        Log { engine: &engine, container: &container, has_tty }.read(from, limit_bytes).map_err(io::Error::other)
    }

    fn publish(&self, ports: &[IngressPort]) {
        if let Some(shim) = &self.own_shim {
            shim.publish(ports);
        }
    }

    fn route_ports(&self, ports: &RoutePorts) {
        if let Some(shim) = &self.own_shim {
            shim.route_ports(ports);
        }
    }

    fn peers(&self, hosts: Option<&[String]>) {
        if let Some(shim) = &self.own_shim {
            shim.peers(hosts);
        }
    }

    fn networks(&self, overlays: &[Overlay]) {
        if let Some(shared) = self.shared.get() {
            shared.networks.set(overlays);
        }
    }

    fn attachments(&self) -> Vec<ObjectId> {
        let Some(table) = self.shared.get().map(|shared| shared.table()) else { return Vec::new() };
        table.entries.iter().filter(|(_, entry)| entry.record.is_attachment).map(|(id, _)| *id).collect()
    }

    fn pull(&self, task: &object::Task, progress: &dyn Fn(String) -> bool) -> Result<(), String> {
        let Some((shared, spec)) = self.shared.get().zip(task.spec.container()) else { return Ok(()) };
        let engine = shared.table().engine.clone().ok_or("the engine does not answer")?;
        pull::ahead(shared, &engine, task, spec, progress)
    }

    fn helpers(&self) -> Option<Helpers> {
        Some(self.shim.helpers())
    }

    fn detach(&self, detach: Detach) {
        if let Some(shared) = self.shared.get() {
            if detach == Detach::RemoveTasks && !Self::remove_all(shared, true, LEAVE_PATIENCE) {
                warn!("some containers of this node were not removed; `docker ps` shows them");
            }
            shared.update(|table| table.is_detached = true);
            shared.networks.detach(detach);
            choice::forget_state(&shared.node.data_dir);
        }
        if let Some(shim) = &self.own_shim {
            shim.detach(detach);
        }
    }
}

impl Drop for DockerExecutor {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.get() {
            shared.update(|table| table.is_detached = true);
        }
    }
}

impl std::fmt::Debug for DockerExecutor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DockerExecutor").field("discovery", &self.discovery).finish_non_exhaustive()
    }
}

/// Stops and removes the containers of an earlier start, for a node that starts without this executor. The caller holds the
/// lock of the data directory.
pub fn remove_containers(data_dir: &Path) -> io::Result<()> {
    let Some((_, record)) = Records::of(data_dir).load().pop_first() else { return Ok(()) };
    let executor = DockerExecutor::with_shim(ShimHandle::default()).with_engine_socket(record.engine);
    let id = record.node;
    let listen_ip = Ipv4Addr::LOCALHOST.into();
    let node = NodeInfo {
        id,
        hostname: String::new(),
        data_dir: data_dir.to_owned(),
        listen_ip,
        exposure: Default::default(),
        manager: Default::default(),
    };
    executor.attach(&node, Reporter::new(Wake::new()?))?;
    let is_done = executor.shared.get().is_some_and(|shared| {
        shared.wait_until(REMOVE_PATIENCE, |table| table.engine.is_some() || table.outage.is_some());
        DockerExecutor::remove_all(shared, false, REMOVE_PATIENCE)
    });
    executor.detach(if is_done { Detach::RemoveTasks } else { Detach::KeepTasks });
    is_done.then_some(()).ok_or_else(|| io::Error::other("some containers were not removed; check their engine"))
}

/// Within the time that the task manager gives its executors.
const LEAVE_PATIENCE: Duration = Duration::from_secs(8);
const REMOVE_PATIENCE: Duration = Duration::from_secs(120);
