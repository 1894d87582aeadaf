//! What runs tasks on a node.
//!
//! The node's task manager tells an [`Executor`] to start, stop and remove tasks. The executor tells a [`Reporter`] what
//! became of them. skep brings an executor for processes; an embedding program can add its own with
//! `skep::Options`.
//!
//! Not here: when a task starts or stops (`tasks`), and the process that is the parent of tasks (`shim`).
//!
//! Invariants: no method but [`Executor::logs`] and [`Executor::detach`] blocks; an executor starts a task at most once,
//! however often it is asked, and skep's own once more for each `Restart`; it keeps the status and the log of a task that ended until it is told to remove the task.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

use skep_base::sys::time::Instant;
use skep_base::sys::wake::Wake;
use skep_base::types::object::{FileTarget, PortConfig, Sensitive, Task, TaskState, TaskStatus};
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::{IngressPort, LogPage, LogPosition, ProxyCounts};
use skep_base::types::{NodeId, ObjectId, Timestamp};
use skep_transport::manager_slot::ManagerSlot;

pub(crate) mod access;
pub mod choice;
pub mod container;
mod exposure;
pub(crate) mod given_volumes;
mod guarded;
pub mod health;
pub(crate) mod ignored;
pub(crate) mod memos;
pub(crate) mod permits;
pub(crate) mod pool;
pub(crate) mod read_only_socket;
pub mod spec;
pub mod status;
pub(crate) mod stop;
pub mod stores;
pub(crate) mod volumes;

pub use exposure::{Exposure, RoutePorts, without_covered};
#[doc(hidden)]
pub use guarded::guard;

/// Runs the tasks whose [`TaskSpec::executor`](skep_base::types::object::TaskSpec::executor) is its name.
///
/// A service selects it with `Runtime::Generic { kind, payload }`, where `kind` is that name. The scheduler places such tasks
/// only on nodes where the executor is ready. A kind has at least three characters, and is not `process`, `docker`, `container`
/// or `attachment`. An executor must keep these rules:
///
/// - No method blocks, except [`Self::logs`], and [`Self::detach`] for up to a second.
/// - It starts a task at most once, however often it is asked.
/// - It keeps the status and the log of an ended task until [`Self::remove`].
/// - It writes secrets to no disk and no log.
///
/// A task that had started and is missing from [`Reporter::recovered`] is reported as failed, and is never started again. A panic
/// in a method fails the task that the call was about, and the node goes on.
pub trait Executor: Send + Sync {
    /// `process` for the image `host`, `docker` for other images, or the kind of a generic runtime.
    fn name(&self) -> &str;

    /// Called once, before anything else. The executor gets no tasks until it calls [`Reporter::recovered`].
    fn attach(&self, node: &NodeInfo, reporter: Reporter) -> io::Result<()>;

    /// Starts a task. Reports `Running` when it runs and is healthy, `Rejected` if it cannot be started, and later `Complete`
    /// or `Failed`.
    ///
    /// An executor that begins to stop a running task by itself, as when the task turns unhealthy, should at once report
    /// `Running` again, with the reason as its `error` and a new timestamp. Such a task still holds its slot, but it gets no
    /// traffic and does not count as serving in an update.
    fn start(&self, launch: Launch);

    /// Stops a task within its grace period. Reports `Shutdown` once nothing of the task runs.
    fn stop(&self, task: ObjectId);

    /// Stops a task if it still runs, and then deletes all that is kept of it.
    fn remove(&self, task: ObjectId);

    /// Reads lines of a task until they have `limit_bytes` bytes, and at least one line if there is one. An unknown task has
    /// an empty log. Called on a thread that may block.
    fn logs(&self, task: ObjectId, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
        let _ = (task, from, limit_bytes);
        Ok(LogPage::default())
    }

    /// All ports that the swarm publishes, whenever they change and after each [`Reporter::recovered`]. An executor that
    /// serves no ports ignores them.
    fn publish(&self, ports: &[IngressPort]) {
        let _ = ports;
    }

    /// All overlay networks of the node's containers, whenever they change and after each [`Reporter::recovered`]. It
    /// precedes the start of a task that needs one of them.
    fn networks(&self, overlays: &[Overlay]) {
        let _ = overlays;
    }

    /// The addresses and host names of all nodes of the swarm, whenever they change. `None` if the managers do not name them,
    /// as on a node without containers.
    fn peers(&self, hosts: Option<&[String]>) {
        let _ = hosts;
    }

    /// Takes the task ports that the node's containers must not reach, whenever they may have changed.
    #[doc(hidden)]
    fn route_ports(&self, ports: &RoutePorts) {
        let _ = ports;
    }

    /// The tasks that only attach somebody else's container to a network. A shutdown of the node does not stop them, because
    /// the container may come back with the machine.
    fn attachments(&self) -> Vec<ObjectId> {
        Vec::new()
    }

    /// Gets the image of a task that is about to start, which has only its image. `progress` takes a text for people, and
    /// returns whether to go on. Called on a thread that may block.
    #[doc(hidden)]
    fn pull(&self, task: &Task, progress: &dyn Fn(String) -> bool) -> Result<(), String> {
        let _ = (task, progress);
        Ok(())
    }

    /// How exec, forwarded ports and usage reach its tasks. Only skep's own executors have a way.
    #[doc(hidden)]
    fn helpers(&self) -> Option<access::Helpers> {
        None
    }

    /// Whether the shim is the parent of its tasks, so that they can be exclusive and have a socket for maps.
    #[doc(hidden)]
    fn runs_in_shim(&self) -> bool {
        false
    }

    /// Whether its tasks are threads of this process. Such an executor must honour [`Launch::restart`].
    #[doc(hidden)]
    fn runs_functions(&self) -> bool {
        false
    }

    /// The node stops. Called once, last; may block for a second.
    fn detach(&self, detach: Detach);
}

/// What becomes of the tasks when a node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Detach {
    /// The node may start again, and its tasks should run on meanwhile.
    KeepTasks,
    /// The node has left the swarm: its tasks must stop and its ports must close.
    RemoveTasks,
}

/// The node that an executor works for.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeInfo {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub hostname: String,
    /// Its data directory, as an absolute path.
    pub data_dir: PathBuf,
    /// The address that its tasks listen on for the proxies of the swarm. Unspecified means all addresses.
    pub listen_ip: IpAddr,
    pub(crate) exposure: Exposure,
    pub(crate) manager: ManagerSlot,
}

impl NodeInfo {
    /// Describes a node that has no way to a manager yet.
    #[doc(hidden)]
    pub fn new(id: NodeId, hostname: String, data_dir: PathBuf, listen_ip: IpAddr, exposure: Exposure) -> Self {
        Self { id, hostname, data_dir, listen_ip, exposure, manager: ManagerSlot::default() }
    }
}

/// A task with all that it needs to start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Launch {
    /// The task. The templates in its spec are expanded.
    pub task: Task,
    /// Its secrets, in the order of the spec, with their templates expanded. They must not reach a disk or a log.
    pub secrets: Vec<TaskFile>,
    /// Its configs, in the order of the spec. They may contain secrets.
    pub configs: Vec<TaskFile>,
    /// Set if the task has crashed, and is to run again in place. Only skep's own executors get such a request.
    #[doc(hidden)]
    pub restart: Option<Restart>,
}

/// The request to run an ended task again. It names the end that it follows, so repeating it starts nothing twice.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Restart {
    /// The timestamp of the task's terminal status.
    pub ended_at: Timestamp,
    /// The ports that the task had. It gets them again, because no manager can tell the proxies of others.
    pub ports: Vec<PortConfig>,
}

impl Restart {
    /// Whether the request is for a task with this status.
    pub fn follows(&self, state: TaskState, timestamp: Timestamp) -> bool {
        state.is_terminal() && timestamp == self.ended_at
    }
}

impl Launch {
    /// Returns the ports of the task's former run, and none for its first.
    pub(crate) fn former_ports(&self) -> Vec<PortConfig> {
        self.restart.as_ref().map(|restart| restart.ports.clone()).unwrap_or_default()
    }
}

/// A secret or config of a task.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TaskFile {
    /// Its name, owner and mode.
    pub target: FileTarget,
    /// Its contents.
    pub data: Arc<Sensitive>,
    /// The data is an [`Archive`](skep_base::types::workload::archive::Archive) of what belongs at the target.
    pub(crate) is_archive: bool,
}

/// Takes what an executor observes. No public method blocks: a later status of a task replaces an earlier one.
#[derive(Clone, Debug)]
pub struct Reporter {
    reports: Arc<Mutex<Reports>>,
    permits: Arc<permits::Permits>,
    pub(crate) memo: Arc<memos::MemoSlot>,
    /// What the shim needs to follow the managers while the daemon is down.
    pub(crate) manager_access: Arc<memos::MemoSlot>,
    wake: Wake,
    /// Passes on nothing but [`Self::port_errors`].
    is_for_ports: bool,
}

/// What an executor has reported since the task manager last looked.
#[derive(Debug, Default)]
pub struct Reports {
    /// `Ok`: the executor is ready, and `statuses` names all its tasks. `Err`: why it is not ready.
    pub readiness: Option<Result<(), String>>,
    /// With an `Err` in `readiness`: the node does not list the executor at all.
    pub is_absent: bool,
    pub statuses: BTreeMap<ObjectId, DetailedStatus>,
    /// From an executor that is not ready: it has started no other task, and has dropped the requests to start one.
    pub inventory: Option<BTreeSet<ObjectId>>,
    /// The tasks that wait for a [`Reporter::permit`].
    pub prepared: BTreeSet<ObjectId>,
    pub port_errors: Option<BTreeMap<String, String>>,
    pub proxy: Option<ProxyCounts>,
    pub engine_labels: Option<BTreeMap<String, String>>,
    pub engine_version: Option<String>,
    pub needs_init_program: bool,
    /// What the shim has kept for the task manager.
    pub memo: Option<Sensitive>,
    /// The shim has a task with a socket for maps.
    pub serves_maps: bool,
}

impl Reporter {
    pub(crate) fn new(wake: Wake) -> Self {
        Self {
            reports: Arc::default(),
            permits: Arc::default(),
            memo: Arc::default(),
            manager_access: Arc::default(),
            wake,
            is_for_ports: false,
        }
    }

    /// For an executor that serves the published ports on behalf of this one.
    pub(crate) fn for_ports(&self) -> Self {
        Self { is_for_ports: true, ..self.clone() }
    }

    /// The executor is ready, and these are all the tasks that it has, running or ended. Call it again after each time that
    /// requests may have been lost: the task manager then repeats those that are still due.
    pub fn recovered(&self, tasks: impl IntoIterator<Item = (ObjectId, TaskStatus)>) {
        self.recovered_with_details(tasks.into_iter().map(|(id, status)| (id, status.into())));
    }

    pub(crate) fn recovered_with_details(&self, tasks: impl IntoIterator<Item = (ObjectId, DetailedStatus)>) {
        let statuses = tasks.into_iter().collect();
        self.update(|reports| {
            reports.readiness = Some(Ok(()));
            reports.statuses = statuses;
            reports.inventory = None;
        });
    }

    /// The executor cannot start tasks, for this reason, until the next [`Self::recovered`]. The scheduler avoids the node,
    /// and the tasks that run there are left alone. If the executor was ready before, a task that it has not been asked to
    /// start is rejected, so that another node can take its slot.
    pub fn unavailable(&self, reason: impl Into<String>) {
        let reason = reason.into();
        self.update(|reports| reports.readiness = Some(Err(reason)));
    }

    /// As [`Self::unavailable`], from an executor that knows that it has started none but these tasks. It must ignore every
    /// request to start a task that it gets before its next [`Self::recovered`].
    pub(crate) fn unavailable_with_inventory(&self, reason: String, tasks: BTreeSet<ObjectId>) {
        self.update(|reports| {
            reports.readiness = Some(Err(reason));
            reports.inventory = Some(tasks);
        });
    }

    /// An optional executor without tasks has nothing to run them with. The node does not list it, and does not warn.
    pub(crate) fn absent(&self, reason: String) {
        self.update(|reports| {
            reports.readiness = Some(Err(reason));
            reports.inventory = Some(BTreeSet::new());
            reports.is_absent = true;
        });
    }

    /// A task has a new status. Its `timestamp` must change whenever anything else in it does, and only then.
    pub fn status(&self, task: ObjectId, status: TaskStatus) {
        self.status_with_details(task, status.into());
    }

    pub(crate) fn status_with_details(&self, task: ObjectId, status: DetailedStatus) {
        self.update(|reports| drop(reports.statuses.insert(task, status)));
    }

    /// All published ports that cannot be served now, such as `80/tcp`, each with the reason.
    pub fn port_errors(&self, errors: BTreeMap<String, String>) {
        self.lock().port_errors = Some(errors);
        self.wake.wake();
    }

    /// Whether a prepared task may start now. Blocks for a moment. The caller repeats it while the task is not told to stop.
    pub(crate) fn await_permit(&self, task: ObjectId) -> bool {
        self.update(|reports| _ = reports.prepared.insert(task));
        self.permits.take(task)
    }

    /// As [`Self::await_permit`], without blocking. `wake` tells when to call [`Self::take_permit`].
    pub(crate) fn ask_permit(&self, task: ObjectId, wake: &Wake) {
        self.permits.subscribe(wake);
        self.update(|reports| _ = reports.prepared.insert(task));
    }

    /// Until when the task may start, once that is known.
    pub(crate) fn take_permit(&self, task: ObjectId) -> Option<Instant> {
        self.permits.try_take(task)
    }

    /// Answers [`Self::await_permit`] and [`Self::ask_permit`].
    pub(crate) fn permit(&self, task: ObjectId, until: Instant) {
        self.permits.grant(task, until);
    }

    pub(crate) fn proxy_counts(&self, counts: ProxyCounts) {
        self.lock().proxy = Some(counts);
        self.wake.wake();
    }

    pub(crate) fn serves_maps(&self) {
        self.lock().serves_maps = true;
        self.wake.wake();
    }

    pub(crate) fn recalled(&self, memo: Sensitive) {
        self.lock().memo = Some(memo);
        self.wake.wake();
    }

    /// The labels of the node's container engine. They are announced with the next readiness.
    pub(crate) fn engine_labels(&self, labels: BTreeMap<String, String>) {
        self.lock().engine_labels = Some(labels);
    }

    /// The version of the node's container engine. It is announced with the next readiness.
    pub(crate) fn engine_version(&self, version: &str) {
        self.lock().engine_version = Some(version.to_owned());
    }

    /// The executor can honour `--init` only with a program of the node. It is announced with the next readiness.
    pub(crate) fn needs_init_program(&self) {
        self.lock().needs_init_program = true;
    }

    pub(crate) fn take(&self) -> Reports {
        std::mem::take(&mut self.lock())
    }

    fn update(&self, change: impl FnOnce(&mut Reports)) {
        if !self.is_for_ports {
            change(&mut self.lock());
            self.wake.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock().expect("no code panics while it holds this lock")
    }
}
