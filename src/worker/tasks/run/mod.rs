//! The thread `tasks`: the executors and the clock around the machine.

mod connection;
mod local;
mod logs;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use rustix::event::PollFlags;

use super::admission::Admission;
use super::announced::Announced;
use super::boot_file::{self, BootAlone, BootFile};
use super::devices::Devices;
use super::entry::EntryThread;
use super::machine::{Effect, Machine, PullKey};
use super::maps::MapsThread;
use super::meters::Meters;
use super::permits::PermitThread;
use super::pulls::Pulls;
use super::spares::Spares;
use super::streams::{StreamOptions, Streams};
use super::trends::Recorder;
use super::tunnel::Tunnel;
use super::volume_watch::{Findings, VolumeWatch};
use crate::executor::access::Helpers;
use crate::executor::permits::uptime;
use crate::executor::{Detach, Executor, NodeInfo, Reporter};
use crate::linux::freezer::Freezer;
use crate::linux::procfs::boot_id;
use crate::oci::runtime;
use crate::shim::ManagerAccess;
use crate::shim::layout::Layout;
use logs::{LogAnswer, LogRead, spawn_log_reader};
use skep_base::image::space::is_low_on_space;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::Metrics;
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Receiver, Sender};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::sys::wake::Wake;
use skep_base::template::NodeFields;
use skep_base::types::object::{NodeDescription, Sensitive, TaskState, TaskStatus};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::facts::NodeFacts;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::instance::Instance;
use skep_base::types::workload::pull::PullState;
use skep_base::types::workload::spare::MissingSpares;
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::wire::ShutdownState;
use skep_base::types::{Lineage, NodeId, ObjectId, Status};
use skep_transport::client::{AssignmentStream, Client};

/// The way to the manager that serves this node now.
pub trait Connector: Send + Sync {
    /// Names the manager and the certificate to use; `None` while there is no manager. A connection is made anew when it changes.
    fn target(&self) -> Option<String>;
    fn connect(&self) -> Result<Client, Status>;
    /// Connects to the manager that follows the `failed` one, or else to the usual one. Also returns which manager that is.
    fn connect_after(&self, failed: Option<NodeId>, timeout: Duration) -> (Option<NodeId>, Result<Client, Status>);
    /// What the node connects as.
    fn instance(&self) -> Instance;
    /// The swarm's heartbeat period has become known.
    fn set_heartbeat(&self, period: Duration);
    /// This manager has just sent something.
    fn note_heard(&self, manager: NodeId);
    /// Returns what the shim needs to connect as this node to the other managers of this lineage.
    fn manager_access(&self, lineage: Lineage) -> ManagerAccess;
}

/// The type of [`TaskManager::start`]. A node is given that function, so a program whose nodes have no executors does not link it.
pub type StartTasks = fn(
    &NodeInfo,
    NodeFields,
    Vec<Arc<dyn Executor>>,
    Box<dyn Connector>,
    TaskOptions,
    &Metrics,
) -> io::Result<TaskManager>;

/// The settings of a task manager.
#[derive(Debug)]
pub struct TaskOptions {
    pub streams: StreamOptions,
    pub tunnel_port: Option<u16>,
    /// `None` if the node starts no task after a boot until it has a leader.
    pub boot_alone: Option<BootAlone>,
}

/// A running task manager. Dropping it leaves the tasks running.
#[derive(Debug)]
pub struct TaskManager {
    shared: Arc<Shared>,
    thread: Mutex<Option<Thread>>,
}

#[derive(Debug)]
struct Shared {
    wake: Wake,
    state: Mutex<SharedState>,
    tunnel: Mutex<Tunnel>,
    entry: Mutex<EntryThread>,
    /// An executor has said whether it is ready.
    readiness_known: Condvar,
}

#[derive(Debug, Default)]
struct SharedState {
    /// By name. `None` until the executor has said whether it is ready.
    readiness: BTreeMap<String, Option<Result<(), String>>>,
    shim_executors: BTreeSet<String>,
    port_errors: BTreeMap<String, String>,
    /// The connections through published ports that hold up a switch of the encryption.
    draining_connections: u64,
    engine_labels: BTreeMap<String, String>,
    engine_version: Option<String>,
    needs_init_program: bool,
    /// Where it was last found.
    init_program: Option<PathBuf>,
    devices: Devices,
    volumes: Findings,
    /// What the executors have last said of the tasks that they hold.
    statuses: BTreeMap<ObjectId, DetailedStatus>,
    local_calls: local::LocalCalls,
    stop: Option<Detach>,
    shutdown: ShutdownState,
    /// The leader has stored a description that says so.
    is_shutdown_announced: bool,
    /// The node boots alone, and keeps its shutdown from the managers.
    hides_shutdown: bool,
    /// See [`TaskManager::stop_booting_alone`].
    must_drop_boot_memo: bool,
    /// See [`TaskManager::set_turned_away`].
    turned_away_at: Option<Instant>,
    /// See [`TaskManager::stop_tasks_at`].
    stops_tasks_at: Option<Instant>,
    /// See [`Machine::has_booted_alone`].
    has_booted_alone: bool,
    /// See [`Machine::resumed_tasks`].
    resumed_tasks: usize,
}

impl TaskManager {
    /// Attaches the executors, and waits a moment for them, so that the node's first report names them.
    pub fn start(
        node: &NodeInfo,
        fields: NodeFields,
        executors: Vec<Arc<dyn Executor>>,
        connector: Box<dyn Connector>,
        options: TaskOptions,
        metrics: &Metrics,
    ) -> io::Result<Self> {
        let TaskOptions { streams, tunnel_port, boot_alone } = options;
        let names: Vec<String> = executors.iter().map(|executor| executor.name().to_owned()).collect();
        let state = SharedState {
            readiness: names.iter().map(|name| (name.clone(), None)).collect(),
            shim_executors: executors.iter().filter(|it| it.runs_in_shim()).map(|it| it.name().to_owned()).collect(),
            hides_shutdown: boot_alone.is_some(),
            ..SharedState::default()
        };
        let state = Mutex::new(state);
        let tunnel = Mutex::new(Tunnel::new(&node.data_dir, tunnel_port, metrics));
        let wake = Wake::new()?;
        let entry = Mutex::new(EntryThread::new(node, wake.clone()));
        let shared = Arc::new(Shared { wake, state, tunnel, entry, readiness_known: Condvar::new() });
        let attach = |executor: Arc<dyn Executor>| {
            let reporter = Reporter::new(shared.wake.clone());
            executor.attach(node, reporter.clone()).unwrap_or_else(|error| reporter.unavailable(error.to_string()));
            (executor, reporter)
        };
        let (log_reads, log_answers) = spawn_log_reader(shared.wake.clone(), metrics)?;
        let refuses_exec = streams.refuses_exec;
        let findings = shared.lock().volumes.clone();
        let volume_watch = VolumeWatch::new(&node.data_dir, streams.docker_socket.clone(), findings);
        let streams = Streams::new(streams, node, shared.wake.clone(), metrics);
        let announced = Announced::of(&node.data_dir);
        // Only skep's own executors have helpers.
        let can_restart = executors.iter().map(|executor| executor.helpers().is_some() || executor.runs_functions());
        let mut machine = Machine::new(fields, names)
            .with_announced(announced.load())
            .with_restarts(can_restart)
            .with_shim(executors.iter().map(|executor| executor.runs_in_shim()));
        let boot_file = match boot_alone {
            Some(BootAlone { keys, wait }) => {
                let file = BootFile::open(&node.data_dir, node.id, keys);
                let mut boot = boot_id();
                if executors.iter().any(|executor| executor.runs_functions()) {
                    // Functions end with their node, so each start is a boot to them.
                    boot += &format!(" {:x}", OsEntropy.next_u64());
                }
                machine = machine.with_boot_memo(file.memo().clone(), boot, uptime() + wait);
                Some(file)
            }
            None => {
                // This daemon would not take ended tasks out of it.
                boot_file::delete(&node.data_dir);
                None
            }
        };
        let connector: Arc<dyn Connector> = connector.into();
        let runner = Runner {
            node: node.id,
            permits: PermitThread::new(Layout::of(&node.data_dir), connector.clone(), shared.wake.clone()),
            maps: None,
            streams,
            refuses_exec,
            pulls: Pulls::default(),
            spares: Spares::new(node.id),
            spare_pull: Pulls::default(),
            data_dir: node.data_dir.clone(),
            admission: Admission::new(node),
            machine,
            freezer: Layout::of(&node.data_dir).freezer(),
            announced,
            boot_file,
            executors: executors.into_iter().map(attach).collect(),
            connector,
            shared: shared.clone(),
            link: None,
            links: 0,
            manager_access: None,
            meters: Meters::new(metrics),
            recorder: Recorder::new(&node.data_dir),
            volume_watch,
            period: DEFAULT_PERIOD,
            pause: Duration::ZERO,
            connect_at: Instant::default(),
            log_reads,
            log_answers,
        };
        let thread = thread::spawn("tasks", move || runner.run())?;
        let is_unknown = |state: &mut SharedState| state.readiness.values().any(Option::is_none);
        drop(shared.readiness_known.wait_timeout_while(shared.lock(), ATTACH_PATIENCE, is_unknown));
        Ok(Self { shared, thread: Mutex::new(Some(thread)) })
    }

    /// Adds the executors, the engine's version, devices, the tunnel, and the ports that cannot be served. Returns the engine's labels.
    pub fn describe(&self, facts: &mut NodeFacts) -> BTreeMap<String, String> {
        let mut state = self.shared.lock();
        for (name, readiness) in state.readiness.clone() {
            facts.executors.insert(name, readiness.unwrap_or_else(|| Err("it is starting".to_owned())));
        }
        facts.is_shutting_down = state.shutdown != ShutdownState::NotBegun && !state.hides_shutdown;
        facts.shim_executors.clone_from(&state.shim_executors);
        facts.container_engine_version.clone_from(&state.engine_version);
        if state.needs_init_program && !state.init_program.as_ref().is_some_and(|path| path.is_file()) {
            state.init_program = runtime::init_program().ok();
            facts.lacks_init = state.init_program.is_none();
        }
        facts.devices = state.devices.found();
        facts.emptied_volumes = state.volumes.emptied();
        facts.tunnel = lock(&self.shared.tunnel).report();
        facts.tunnel.follows.take_if(|(encryption, _)| !lock(&self.shared.entry).follows(*encryption));
        let draining = state.draining_connections + lock(&self.shared.entry).draining_connections();
        facts.draining_connections = std::num::NonZeroU64::new(draining);
        facts.port_errors.clone_from(&state.port_errors);
        state.engine_labels.clone()
    }

    /// Returns what the executors have last said of their tasks, whether or not a leader has stored it.
    pub fn statuses(&self) -> BTreeMap<ObjectId, DetailedStatus> {
        self.shared.lock().statuses.clone()
    }

    /// Returns the tasks that have started and not ended, each with its state.
    pub fn live_tasks(&self) -> Vec<(ObjectId, TaskState)> {
        let shared = self.shared.lock();
        let states = shared.statuses.iter().map(|(id, reported)| (*id, reported.status.state));
        states.filter(|(_, state)| matches!(state, TaskState::Starting | TaskState::Running)).collect()
    }

    /// Returns how many tasks run only because the node has booted alone.
    pub fn resumed_tasks(&self) -> usize {
        self.shared.lock().resumed_tasks
    }

    /// Returns `None` unless the node is an entry node.
    pub fn entry_report(&self) -> Option<EntryReport> {
        lock(&self.shared.entry).report()
    }

    /// The leader has stored this description of the node.
    pub fn described(&self, description: &NodeDescription) {
        self.shared.lock().is_shutdown_announced = description.is_shutting_down();
        self.shared.wake.wake();
    }

    /// With `begins`, the node stops its tasks, and takes none until its next start. Does not block.
    pub fn shutdown(&self, begins: bool) -> ShutdownState {
        let mut state = self.shared.lock();
        if begins && state.shutdown == ShutdownState::NotBegun {
            match state.hides_shutdown {
                true => info!("shutting down: stopping all tasks, and keeping them for the next boot"),
                false => info!("shutting down: telling the managers, and then stopping all tasks"),
            }
            state.shutdown = ShutdownState::UnderWay;
            lock(&self.shared.entry).begin_shutdown();
            self.shared.wake.wake();
        }
        state.shutdown
    }

    /// Deletes the boot memo, and keeps none until the next start. It is for a node whose tasks must not come back. Returns
    /// whether the node has booted alone, so that the tasks that it runs are known to no manager.
    pub fn stop_booting_alone(&self) -> bool {
        let mut state = self.shared.lock();
        state.hides_shutdown = false;
        if !std::mem::replace(&mut state.must_drop_boot_memo, true) {
            self.shared.wake.wake();
        }
        state.has_booted_alone
    }

    /// Says that a verified manager has refused this node while it had no leader, or that it has a leader again. In between
    /// the node has no boot memo, stops what it has resumed, and holds no floating address. Does not block.
    pub fn set_turned_away(&self, is_turned_away: bool) {
        let mut state = self.shared.lock();
        if state.turned_away_at.is_some() == is_turned_away {
            return;
        }
        state.turned_away_at = is_turned_away.then(monotonic);
        state.stops_tasks_at = None;
        drop(state);
        lock(&self.shared.entry).set_turned_away(is_turned_away);
        self.shared.wake.wake();
    }

    /// Makes a node that is turned away stop all its tasks at this time, unless a leader has taken it back by then.
    pub fn stop_tasks_at(&self, at: Instant) {
        self.shared.lock().stops_tasks_at.get_or_insert(at);
        self.shared.wake.wake();
    }

    pub fn is_turned_away(&self) -> bool {
        self.shared.lock().turned_away_at.is_some()
    }

    /// Stops the tasks of a node that has left its swarm, each within its own grace period. Blocks until they have ended,
    /// or until `is_cancelled` returns true. Returns false if the wait was cancelled before they had ended.
    pub fn stop_tasks(&self, is_cancelled: &dyn Fn() -> bool) -> bool {
        // No manager listens to this node any more, so neither the announcement nor the last reports are waited for.
        self.shared.lock().is_shutdown_announced = true;
        self.stop_booting_alone();
        while !self.live_tasks().is_empty() && self.shutdown(true) != ShutdownState::Done {
            // Sleep first, so that the tasks get their stop signal even if the wait is cancelled at once.
            std::thread::sleep(SHUTDOWN_TICK);
            if is_cancelled() {
                return self.live_tasks().is_empty();
            }
        }
        true
    }

    /// Detaches the executors and ends the threads. The first call counts.
    pub fn stop(&self, detach: Detach) {
        self.shared.lock().stop.get_or_insert(detach);
        self.shared.wake.wake();
        let thread = self.thread.lock().expect("no code panics while it holds this lock").take();
        // A connection attempt that is under way takes up to 2.5 s, unless the link is slow.
        let patience = Duration::from_secs(if detach == Detach::RemoveTasks { 20 } else { 3 });
        if thread.is_some_and(|thread| !thread.join(patience)) {
            warn!("thread tasks did not stop in time");
        }
    }
}

impl Drop for TaskManager {
    fn drop(&mut self) {
        self.stop(Detach::KeepTasks);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, SharedState> {
        self.state.lock().expect("no code panics while it holds this lock")
    }
}

struct Runner {
    node: NodeId,
    machine: Machine,
    permits: PermitThread,
    /// `None` until the node has a task with maps.
    maps: Option<MapsThread>,
    freezer: Freezer,
    announced: Announced,
    boot_file: Option<BootFile>,
    streams: Streams,
    refuses_exec: bool,
    pulls: Pulls,
    spares: Spares,
    spare_pull: Pulls,
    data_dir: PathBuf,
    admission: Admission,
    executors: Vec<(Arc<dyn Executor>, Reporter)>,
    connector: Arc<dyn Connector>,
    shared: Arc<Shared>,
    link: Option<Link>,
    /// Counts connections. The answer to a read of logs is valid only on the connection that asked.
    links: u64,
    /// What the shim was last given to follow the managers.
    manager_access: Option<Arc<Sensitive>>,
    meters: Meters,
    recorder: Recorder,
    volume_watch: VolumeWatch,
    period: Duration,
    /// The longest pause before the next attempt to connect.
    pause: Duration,
    connect_at: Instant,
    log_reads: Sender<LogRead>,
    log_answers: Receiver<LogAnswer>,
}

struct Link {
    stream: AssignmentStream,
    target: String,
    /// The history that the manager belongs to.
    lineage: Lineage,
    manager: NodeId,
    heartbeat_at: Instant,
    /// When to look whether the node's manager or certificate has changed. A long heartbeat period does not delay that.
    look_at: Instant,
    /// The last one that was sent, unless the leader has refused it.
    entry_report: Option<EntryReport>,
    /// The same for the report about spare images.
    spare_report: Option<MissingSpares>,
}

impl Runner {
    fn run(mut self) {
        let mut is_readable = false;
        loop {
            let stop = self.shared.lock().stop;
            let must_drop_boot_memo = self.shared.lock().must_drop_boot_memo || stop == Some(Detach::RemoveTasks);
            if must_drop_boot_memo && self.boot_file.take().is_some() {
                boot_file::delete(&self.data_dir);
                self.machine.stop_booting_alone();
            }
            if let Some(detach) = stop {
                lock(&self.shared.tunnel).stop();
                lock(&self.shared.entry).stop();
                for (executor, _) in &self.executors {
                    executor.detach(detach);
                }
                return;
            }
            self.follow_refusal();
            self.take_reports();
            for (key, state) in self.pulls.take_states() {
                self.machine.pull_state(key, state);
            }
            self.follow_shutdown();
            let received = if is_readable { self.receive() } else { Ok(()) };
            self.machine.note_paused(|task| self.freezer.is_paused(task));
            for (task, fence) in self.permits.fences() {
                self.machine.permitted(task, fence);
            }
            let effects = self.machine.decide(uptime(), wall_ms());
            self.permits.set_wanted(self.machine.exclusive_tasks());
            self.save_boot_memo();
            // Before the HTTP routes, so that a restarted daemon withdraws no certificate from its proxy.
            if let Some(certificates) = self.machine.records.take_changed() {
                lock(&self.shared.entry).set_certificates(certificates);
            }
            for effect in effects {
                self.carry_out(effect);
            }
            self.serve_local_calls();
            self.keep_spares();
            if let Some(tasks) = self.machine.take_announced() {
                self.announced.save(&tasks);
            }
            if let Err(status) = received.and_then(|()| self.send()) {
                self.disconnect(&status);
            }
            self.connect_if_due();
            if let Some(memo) = self.machine.take_memo().map(Arc::new) {
                for (_, reporter) in &self.executors {
                    reporter.memo.set(&memo);
                }
            }
            // This loop wakes often enough for it.
            if self.recorder.is_due() {
                let is_entry_node = lock(&self.shared.entry).report().is_some();
                self.recorder.record(self.machine.running_services(), self.helpers(), is_entry_node);
            }
            if self.volume_watch.is_due(monotonic()) {
                let helpers = self.helpers();
                self.volume_watch.follow(monotonic(), self.machine.watched_volumes(), helpers);
            }
            self.meters.count_tasks(monotonic(), self.machine.states());
            let deadline = self.meters.deadline().into_iter().fold(self.next_deadline(), Instant::min);
            let timeout = self.machine_timeout().into_iter().fold(deadline.since(monotonic()), Duration::min);
            let timeout = self.machine.next_restart().map_or(timeout, |at| timeout.min(at.since(uptime())));
            is_readable =
                self.shared.wake.wait(self.link.as_ref().map(|link| (link.stream.socket(), PollFlags::IN)), timeout);
        }
    }

    /// Must precede whatever tells a manager that a task has ended, or lets it reach a volume.
    fn save_boot_memo(&mut self) {
        if let Some(file) = &mut self.boot_file {
            file.update(self.machine.take_boot_memo());
            let mut state = self.shared.lock();
            state.hides_shutdown &= !self.machine.announces_shutdown();
            state.has_booted_alone = self.machine.has_booted_alone();
            state.resumed_tasks = self.machine.resumed_tasks();
        }
    }

    /// Pulls the spare images. It needs no timer, because the loop wakes every few seconds.
    fn keep_spares(&mut self) {
        if let Some(wanted) = self.machine.records.take_changed() {
            self.spares.set_wanted(wanted);
        }
        if let Some(reports) = self.machine.records.take_changed() {
            self.spares.set_stored(reports);
        }
        for (_, state) in self.spare_pull.take_states() {
            match state {
                PullState::Pulling(_) => {}
                PullState::Pulled => self.spares.finish(monotonic(), Ok(())),
                PullState::Failed(why) => self.spares.finish(monotonic(), Err(why)),
            }
        }
        let is_ready = matches!(self.shared.lock().readiness.get(DOCKER_EXECUTOR), Some(Some(Ok(()))));
        if is_ready
            && let Some((executor, _)) = self.executors.iter().find(|(executor, _)| executor.name() == DOCKER_EXECUTOR)
            && let Some(task) = self.spares.next_pull(monotonic(), || is_low_on_space(&self.data_dir))
        {
            self.spare_pull.begin(PullKey::default(), executor.clone(), Box::new(task), self.shared.wake.clone());
        }
    }

    fn next_deadline(&self) -> Instant {
        let deadline = self.link.as_ref().map_or(self.connect_at, |link| link.heartbeat_at.min(link.look_at));
        let deadline = self.link.iter().filter_map(|link| link.stream.record_retry_at()).fold(deadline, Instant::min);
        let is_shutting_down = self.shared.lock().shutdown == ShutdownState::UnderWay;
        if is_shutting_down { deadline.min(monotonic() + SHUTDOWN_TICK) } else { deadline }
    }

    fn follow_refusal(&mut self) {
        let turned_away_at = self.shared.lock().turned_away_at;
        let is_ousted = self.shared.lock().stops_tasks_at.is_some_and(|at| at <= monotonic());
        self.machine.set_turned_away(turned_away_at.is_some());
        self.machine.set_ousted(turned_away_at.is_some() && is_ousted);
        if turned_away_at.is_some_and(|at| monotonic().since(at) >= INHERITED_PROXY_PATIENCE) {
            lock(&self.shared.entry).stop_inherited_proxy(self.helpers());
        }
    }

    fn follow_shutdown(&mut self) {
        let state = self.shared.lock();
        let shutdown = state.shutdown;
        let is_announced = state.is_shutdown_announced;
        drop(state);
        if shutdown == ShutdownState::UnderWay {
            let spared = self.executors.iter().flat_map(|(executor, _)| executor.attachments()).collect();
            self.machine.shut_down(uptime(), is_announced, spared);
            self.shared.lock().shutdown = self.machine.shutdown_state();
        }
    }

    /// How long until the machine has something to send or to remove.
    fn machine_timeout(&self) -> Option<Duration> {
        let link = self.link.as_ref()?;
        let report_at = if link.stream.can_report() { self.machine.next_report() } else { None };
        let others = self.machine.next_lease_request().into_iter().chain(self.machine.followers.next_deadline());
        others.chain(report_at).min().map(|at| at.since(uptime()))
    }

    fn serve_maps(&mut self) {
        if self.maps.is_none() {
            let started = MapsThread::start(&Layout::of(&self.data_dir), self.node, self.connector.clone());
            self.maps = started.inspect_err(|error| warn!("cannot serve the maps of tasks: {error}")).ok();
        }
    }

    fn take_reports(&mut self) {
        let mut serves_maps = false;
        for (index, (executor, reporter)) in self.executors.iter().enumerate() {
            let mut reports = reporter.take();
            serves_maps |= reports.serves_maps;
            let mut state = self.shared.lock();
            if reports.is_absent && matches!(reports.readiness, Some(Err(_))) {
                state.readiness.remove(executor.name());
                self.shared.readiness_known.notify_all();
            } else if let Some(readiness) = &reports.readiness {
                let before = state.readiness.insert(executor.name().to_owned(), Some(readiness.clone()));
                // The engine stops with the machine.
                let is_news = before.flatten().as_ref() != Some(readiness) && state.shutdown != ShutdownState::Done;
                if is_news && let Err(why) = &readiness {
                    warn!("the {} executor cannot start tasks: {why}", executor.name());
                }
                self.shared.readiness_known.notify_all();
            }
            if let Some(labels) = reports.engine_labels.take() {
                state.engine_labels = labels;
            }
            if let Some(version) = reports.engine_version.take() {
                state.engine_version = Some(version);
            }
            state.needs_init_program |= reports.needs_init_program;
            if let Some(errors) = reports.port_errors.take() {
                state.port_errors = errors;
            }
            state.statuses.extend(reports.statuses.clone());
            drop(state);
            // After a restart the period is unknown. Long pauses could outlast a short one, and cost the node its tasks.
            if self.links == 0 && !reports.statuses.is_empty() {
                self.period = ASSUMED_PERIOD;
                self.connector.set_heartbeat(ASSUMED_PERIOD);
            }
            // With its readiness an executor repeats old statuses.
            if reports.readiness.is_none() {
                for (id, reported) in &reports.statuses {
                    if reported.details.cause == Some(TaskCause::OutOfMemory) {
                        warn!("task {id} was {}", reported.status.error);
                    }
                }
            }
            if let Some(counts) = reports.proxy.take() {
                self.shared.lock().draining_connections = counts.draining;
                self.meters.set_proxy(counts);
            }
            if let Some(memo) = reports.memo.take() {
                self.machine.recall(&memo);
            }
            let names_all = reports.readiness == Some(Ok(()));
            let reported: Vec<ObjectId> = reports.statuses.keys().copied().collect();
            self.machine.reports(index, reports);
            for id in reported {
                self.show_restart(id);
            }
            if names_all {
                self.shared.lock().statuses.retain(|id, _| self.machine.holder(*id).is_some());
            }
        }
        if serves_maps {
            self.serve_maps();
        }
    }

    /// Replaces what an executor has said of a new run, whose early states no copy of the store would take.
    fn show_restart(&self, task: ObjectId) {
        if let Some(status) = self.machine.status_after_restart(task) {
            self.shared.lock().statuses.insert(task, status);
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            // Any other one-off task is refused when its client attaches.
            Effect::Start(executor, launch) if self.refuses_exec && launch.task.is_detached() => {
                let error = "the task's node runs with --no-exec".to_owned();
                let status = TaskStatus { state: TaskState::Rejected, error, ..TaskStatus::default() };
                self.executors[executor].1.status(launch.task.id, status);
            }
            Effect::Start(executor, launch) => {
                self.meters.starts.add(1);
                if launch.task.has_maps() {
                    self.serve_maps();
                }
                if launch.restart.is_some() {
                    warn!(
                        "restarting task {} in place: it does not run, and no leader answers",
                        launch.task.full_name()
                    );
                    self.show_restart(launch.task.id);
                }
                self.executors[executor].0.start(*launch);
            }
            Effect::Permit(executor, task, until) => self.executors[executor].1.permit(task, until),
            Effect::Stop(executor, task) => self.executors[executor].0.stop(task),
            Effect::Remove(executor, task) => {
                self.shared.lock().statuses.remove(&task);
                self.executors[executor].0.remove(task);
            }
            Effect::Publish(ports) => {
                for (executor, _) in &self.executors {
                    if executor.helpers().is_some() {
                        executor.publish(&ports);
                    } else {
                        let published: Vec<_> = ports.iter().filter(|port| port.published_port != 0).cloned().collect();
                        executor.publish(&published);
                    }
                }
            }
            Effect::Entry(view) => lock(&self.shared.entry).set(view.map(|view| *view), self.helpers()),
            Effect::Peers(hosts) => {
                for (executor, _) in &self.executors {
                    executor.peers(hosts.as_deref());
                }
            }
            Effect::RoutePorts(ports) => {
                for (executor, _) in &self.executors {
                    executor.route_ports(&ports);
                }
            }
            Effect::Networks(overlays) => {
                for (executor, _) in &self.executors {
                    executor.networks(&overlays);
                }
            }
            Effect::Tunnel(state) => lock(&self.shared.tunnel).set(state.map(|state| *state), self.helpers()),
            Effect::Pull(executor, key, task) => {
                self.pulls.begin(key, self.executors[executor].0.clone(), task, self.shared.wake.clone());
            }
            Effect::CancelPull(key) => self.pulls.cancel(key),
        }
    }

    /// All of skep's executors share one shim.
    fn helpers(&self) -> Option<Helpers> {
        self.executors.iter().find_map(|(executor, _)| executor.helpers())
    }
}

/// What a node with tasks assumes until a manager has told it the period.
const ASSUMED_PERIOD: Duration = Duration::from_millis(500);
/// A longer period slows only the heartbeats. The loop wakes twice in this time, and so does a node that connects again.
const DEFAULT_PERIOD: Duration = Duration::from_secs(5);
/// Longer than an election, because stopping a proxy also ends the requests that reach this node at its own address.
const INHERITED_PROXY_PATIENCE: Duration = Duration::from_secs(30);
const ATTACH_PATIENCE: Duration = Duration::from_secs(2);
const SHUTDOWN_TICK: Duration = Duration::from_millis(100);
