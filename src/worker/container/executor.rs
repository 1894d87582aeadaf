//! The [`Executor`], and its threads: `containers` takes tasks from their image to their start, and `overlays` keeps the
//! shim's networks current.

use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::images::Progress;
use super::resolvers::Resolvers;
use super::start;
use super::table::{Entry, Shared, Stage};
use super::view::ContainerHandle;
use crate::executor::access::Helpers;
use crate::executor::pool::{Limits, Pool, await_pull};
use crate::executor::{Detach, Executor, Launch, NodeInfo, Reporter, RoutePorts};
use crate::process::ProcessExecutor;
use crate::shim::ShimHandle;
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::ObjectId;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::{DOCKER_EXECUTOR, IngressPort, LogPage, LogPosition};

/// Runs the tasks whose image is not `host` as containers, with an OCI runtime below the shim.
pub struct ContainerExecutor {
    shim: ShimHandle,
    /// On a node that runs no processes: the executor that keeps the shim and its published ports.
    own_shim: Option<ProcessExecutor>,
    api_socket: PathBuf,
    shared: Arc<OnceLock<Arc<Shared>>>,
}

impl ContainerExecutor {
    /// Shares the shim of `processes`, which must be added to the same node after this executor. A mount of the Docker
    /// socket leads to `api_socket`.
    pub fn beside(processes: &ProcessExecutor, api_socket: PathBuf) -> Self {
        Self { shim: processes.shim(), own_shim: None, api_socket, shared: Arc::default() }
    }

    pub fn handle(&self) -> ContainerHandle {
        ContainerHandle(self.shared.clone())
    }

    /// For a node that runs no processes.
    pub fn owning(self, shim: ProcessExecutor) -> Self {
        Self { own_shim: Some(shim), ..self }
    }
}

impl Executor for ContainerExecutor {
    fn name(&self) -> &str {
        DOCKER_EXECUTOR
    }

    fn attach(&self, node: &NodeInfo, reporter: Reporter) -> io::Result<()> {
        reporter.needs_init_program();
        let shared = Arc::new(Shared::new(node, self.api_socket.clone(), self.shim.clone(), reporter.clone())?);
        self.shared.set(shared.clone()).map_err(|_| io::Error::other("a container executor serves one node, once"))?;
        self.shim.observe_containers(Arc::<Shared>::downgrade(&shared));
        self.own_shim.iter().try_for_each(|shim| shim.attach(node, reporter.for_ports()))?;
        let for_networks = shared.clone();
        thread::spawn("containers", move || dispatch(&shared))?;
        thread::spawn("overlays", move || send_networks(&for_networks)).map(drop)
    }

    fn start(&self, launch: Launch) {
        if let Some(shared) = self.shared.get() {
            shared.table().add(launch);
            shared.wake_tasks.wake();
        }
    }

    fn stop(&self, task: ObjectId) {
        if let Some(shared) = self.shared.get() {
            shared.stop(task, false);
        }
    }

    fn remove(&self, task: ObjectId) {
        if let Some(shared) = self.shared.get() {
            shared.stop(task, true);
        }
    }

    fn logs(&self, task: ObjectId, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
        self.shim.logs(task, from, limit_bytes)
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
            shared.networks.set_overlays(overlays);
            shared.wake_networks.wake();
        }
    }

    fn pull(&self, task: &Task, progress: &dyn Fn(String) -> bool) -> Result<(), String> {
        let Some((shared, spec)) = self.shared.get().zip(task.spec.container()) else { return Ok(()) };
        let fetch = shared.images.fetch(task, spec);
        await_pull(progress, || {
            shared.images.pool.resume();
            match fetch.progress() {
                Progress::Pulling(text) => ControlFlow::Continue(text),
                Progress::Done(result) => ControlFlow::Break(result.map(drop)),
            }
        })
    }

    fn runs_in_shim(&self) -> bool {
        true
    }

    fn helpers(&self) -> Option<Helpers> {
        Some(self.shim.helpers())
    }

    /// The shim removes the containers and networks of a node that leaves.
    fn detach(&self, detach: Detach) {
        if let Some(shared) = self.shared.get() {
            let mut table = shared.table();
            table.is_detached = true;
            table.entries.retain(|_, entry| !matches!(entry.stage, Stage::Fetching(..)));
            shared.wake_tasks.wake();
            shared.wake_networks.wake();
            if detach == Detach::RemoveTasks {
                shared.networks.set_overlays(&[]);
                shared.networks.retain(|_| false);
            }
        }
        if let Some(shim) = &self.own_shim {
            shim.detach(detach);
        }
    }
}

fn dispatch(shared: &Arc<Shared>) {
    let starts = Pool::new("container-start", STARTS);
    let mut collect_at = monotonic() + FIRST_COLLECTION;
    while !shared.table().is_detached {
        let fetching = |(_, entry): (_, &Entry)| match &entry.stage {
            Stage::Fetching(launch, _) => Some(launch.clone()),
            _ => None,
        };
        let waiting: Vec<_> = shared.table().entries.iter().filter_map(fetching).collect();
        for launch in waiting {
            advance(shared, launch, &starts);
        }
        shared.recheck_requirements();
        if shared.images.lacks_space.swap(false, Ordering::Relaxed) || monotonic() >= collect_at {
            collect_at = monotonic() + COLLECTION_INTERVAL;
            let collector = shared.clone();
            shared.images.pool.submit("", move || collect(&collector));
        }
        let is_busy = [&starts, &shared.images.pool].map(Pool::resume).contains(&true);
        shared.wake_tasks.wait(None, if is_busy { RESUME_PAUSE } else { IDLE });
    }
}

/// Gives a task to the pool once its image is there.
fn advance(shared: &Arc<Shared>, launch: Arc<Launch>, starts: &Pool) {
    let id = launch.task.id;
    let known = match shared.table().entries.get(&id) {
        Some(Entry { stage: Stage::Fetching(_, fetch), .. }) => fetch.clone(),
        _ => return,
    };
    let fetch =
        known.map_or_else(|| start::check(&launch.task).map(|spec| shared.images.fetch(&launch.task, spec)), Ok);
    let fetch = fetch.map_err(|error| error.to_string());
    let mut table = shared.table();
    let Some(entry) = table.entries.get_mut(&id).filter(|entry| matches!(entry.stage, Stage::Fetching(..))) else {
        return;
    };
    match fetch.clone().map(|fetch| fetch.progress()) {
        Ok(Progress::Pulling(message)) => {
            entry.stage = Stage::Fetching(launch, fetch.ok());
            shared.set_state(&mut table, id, TaskState::Preparing, &message, TaskCause::Pulling);
        }
        Ok(Progress::Done(Ok(image))) => {
            entry.stage = Stage::Preparing;
            let shared = shared.clone();
            let service = launch.task.service_annotations.name.clone();
            starts.submit(&service, move || start::run(&shared, &launch, &image));
        }
        Ok(Progress::Done(Err(error))) | Err(error) => shared.end(&mut table, id, Some(error)),
    }
}

/// Deletes unused images. The tasks that have ended keep theirs, so a rollback needs no registry.
fn collect(shared: &Shared) {
    let table = shared.table();
    let in_use = table.entries.values().filter_map(|entry| Some(entry.plan.as_ref()?.image_id.clone())).collect();
    let is_complete =
        table.is_connected && !table.entries.values().any(|it| matches!(it.stage, Stage::Sent) && it.plan.is_none());
    drop(table);
    if is_complete {
        shared.images.store.collect(&in_use);
    }
}

fn send_networks(shared: &Shared) {
    let mut follow_at = monotonic();
    let mut resolvers = Resolvers::default();
    while !shared.table().is_detached {
        if monotonic() >= follow_at {
            follow_at = monotonic() + IDLE;
            resolvers.follow_host(shared);
        }
        let is_connected = shared.table().is_connected;
        if is_connected && let Err(error) = shared.networks.send() {
            debug!("the shim was not sent the networks: {error}");
        }
        shared.wake_networks.wait(None, follow_at.since(monotonic()));
    }
}

/// A runtime takes about 20 MB while it starts a container, which a small board feels.
const STARTS: Limits = Limits { recent: 6, threads: 12 };
const RESUME_PAUSE: Duration = Duration::from_millis(250);
const IDLE: Duration = Duration::from_secs(5);
const FIRST_COLLECTION: Duration = Duration::from_secs(60);
const COLLECTION_INTERVAL: Duration = Duration::from_secs(300);
