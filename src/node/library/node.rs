//! The handle that keeps a node running.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::core::{self, Core};
use super::{Builder, End, Error, Lead, Map, Peer, leading, members};
use crate::common::stop::Stopped;
use crate::common::{Config, Options, StartError};
use crate::lifecycle::{self, ActiveRole};
use skep_base::sys::metrics::Metrics;
use skep_base::sys::time::{Instant, monotonic};
#[cfg(debug_assertions)]
use skep_base::types::Change;
use skep_base::types::api::{Answer, QueryKind, ReportedState};
use skep_base::types::object::ServiceSpec;
use skep_base::types::{Code, NodeId, RaftId};
use skep_manager::roles::founding;
use skep_transport::client::{Client, ClientError};
use skep_worker::tasks::{StartTasks, TaskManager};

/// A node inside this process. Clones share it, and it stops when the last one is dropped.
///
/// A node cannot go on when a disk write fails, a thread panics, or the log holds entries from a newer version. One from
/// [`Node::builder`] then ends, and [`Node::wait_for_end`] says why. One from [`Node::start`] and its variants aborts the whole
/// process; without a logger, the reason goes to standard error.
///
/// ```
/// # use skep_node as skep_embed;
/// # let temporary = tempfile::tempdir()?;
/// # let dir = temporary.path();
/// let node = skep_embed::Node::builder(dir).start()?;
/// node.map("settings").put("mode", "eco")?;
/// node.stop(std::time::Duration::from_secs(5));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Node(Arc<Owner>);

#[derive(Debug)]
struct Owner(Arc<Core>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.halt();
    }
}

impl Node {
    /// Describes a node that keeps its state in `data_dir`, and never ends the process.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// let node = skep_embed::Node::builder(dir).name("kitchen").start()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder(data_dir: impl Into<PathBuf>) -> Builder {
        Builder::new(data_dir.into())
    }

    /// Waits until the node is a member of a swarm that has a leader and takes writes.
    ///
    /// # Errors
    /// [`Error::Unavailable`] says what the node still waits for. It goes on waiting, so a program may go on too.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// if let Err(why) = node.wait_until_ready(std::time::Duration::from_secs(60)) {
    ///     eprintln!("going on alone: {why}");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn wait_until_ready(&self, timeout: Duration) -> Result<(), Error> {
        let deadline = deadline_after(timeout);
        loop {
            match self.check_ready(deadline) {
                Err(Error::Unavailable(_)) if monotonic() + READY_POLL_INTERVAL < deadline => {
                    std::thread::sleep(READY_POLL_INTERVAL);
                }
                settled => return settled,
            }
        }
    }

    fn check_ready(&self, deadline: Instant) -> Result<(), Error> {
        match self.core().await_manager(deadline) {
            Ok(manager) => {
                self.core().barrier(deadline)?;
                core::read(&manager.store, |store| store.view(founding::check))?
                    .map_err(|it| Error::Unavailable(it.message))
            }
            Err(Error::NotManager) => {
                match self.client().and_then(|mut client| client.query(QueryKind::Status, true, CONNECT_TIMEOUT)) {
                    Ok(Answer::Status(status)) if status.is_in(ReportedState::Ready) => Ok(()),
                    _ => Err(Error::Unavailable("this worker is not connected to a manager".to_owned())),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// The map with this name, of 1 to 64 bytes. It needs no creation.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// assert_eq!(node.map("settings").get("mode")?, None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn map(&self, name: &str) -> Map {
        Map::new(self.core().clone(), name)
    }

    /// The swarm's managers, ordered by name, as this node sees them. It needs no majority, and never waits.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// for peer in node.members()? {
    ///     println!("{} is {}", peer.name, if peer.is_reachable { "up" } else { "down" });
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn members(&self) -> Result<Vec<Peer>, Error> {
        members::members(self.core())
    }

    /// Sleeps, and returns true. Returns false as soon as the node is stopping or has ended. It needs no majority, so it paces the
    /// work that every box does by itself.
    ///
    /// On the thread that is in the closure of [`Self::while_leading`], it is [`Lead::sleep`], and so also ends with the lead.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// while node.sleep(std::time::Duration::from_millis(10)) {
    ///     println!("driving the fan");
    /// #   node.stop(std::time::Duration::from_secs(5));
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn sleep(&self, duration: Duration) -> bool {
        let core = self.core();
        if let Some(lead) = Lead::of_this_thread(core) {
            return lead.sleep(duration);
        }
        core.monitors.changes.wait_for(Some(deadline_after(duration)), || core.is_stopping().then_some(())).is_none()
    }

    /// Calls `work` on this thread each time this node gains the lead. Returns once the node has ended, as [`Self::wait_for_end`].
    ///
    /// `work` should return soon after [`Lead::sleep`] has returned false. [`Self::stop`] keeps the lead until then.
    ///
    /// While `work` runs, this thread's writes to this node's maps are [fenced](Map::fenced).
    ///
    /// After `Ok`, the call waits for the next lead. An error or a panic is logged, and hands the lead to the next voter on which
    /// a program waits for it. An error after the lead is over is no failure.
    ///
    /// After a handover, this node makes no other for a minute, and that time doubles up to five while its work keeps failing.
    /// If it leads meanwhile, or has nobody to hand over to, it calls `work` again after a pause of 1 to 10 s.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// # let upload = |_: &[u8]| { node.stop(std::time::Duration::from_secs(5)); std::io::Result::Ok(()) };
    /// # node.map("orders").put("1", "tea")?;
    /// let end = node.while_leading(|lead| {
    ///     let orders = node.map("orders");
    ///     while lead.sleep(std::time::Duration::from_millis(100)) {
    ///         for (key, order) in orders.list_after("", None, 100)? {
    ///             upload(&order.value)?;
    ///             orders.remove(&key)?;
    ///         }
    ///     }
    ///     Ok(())
    /// });
    /// # assert_eq!(end, skep_embed::End::Stopped);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn while_leading(&self, mut work: impl FnMut(&Lead) -> Result<(), Box<dyn std::error::Error>>) -> End {
        leading::work_while_leading(self.core(), &mut work);
        self.wait_for_end()
    }

    /// Blocks until this node leads the swarm. Returns `None` once the node is stopping or has ended.
    ///
    /// Prefer [`Self::while_leading`], which also fences the writes and hands the lead over after a failure, and for which a stop
    /// waits.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// while let Some(lead) = node.lead() {
    ///     while lead.sleep(std::time::Duration::from_millis(10)) {
    ///         println!("reading the meter, with the fence {}", lead.fence());
    /// #       return Ok(());
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn lead(&self) -> Option<Lead> {
        Lead::wait(self.core())
    }

    /// Creates the service or updates the one of its name, and waits up to a minute for its tasks. An unchanged spec replaces no
    /// task, so every box may call this at every start.
    ///
    /// # Errors
    /// [`Error::NotRunning`] with the reason, if the service was stored and does not run. The swarm keeps trying. After other
    /// errors too the service may have been stored; calling again is safe. [`Error::Ended`] as soon as the node is stopping.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// # use skep_base::types::object::ServiceSpec;
    /// let node = skep_embed::Node::builder(dir)
    ///     .function("poller", |task| {
    ///         while task.sleep(std::time::Duration::from_secs(1)) {}
    ///         Ok(())
    ///     })
    ///     .start()?;
    /// node.ensure_service(ServiceSpec::function("meter", "poller", "/dev/ttyS0"))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn ensure_service(&self, spec: ServiceSpec) -> Result<(), Error> {
        let deadline = monotonic() + SERVICE_TIMEOUT;
        self.core().await_manager(deadline)?;
        let client = self.client().map(|client| client.stopping_with(self.core().stopping.flag()));
        match client.and_then(|mut client| client.ensure_service(spec, deadline.since(monotonic()))) {
            Ok(_) => Ok(()),
            Err(_) if self.core().is_stopping() => Err(Error::Ended(self.core().end().unwrap_or(End::Stopped))),
            Err(ClientError::Refused(status)) if status.code == Code::FailedPrecondition => {
                Err(Error::NotRunning(status.message))
            }
            Err(error) => Err(self.core().error_of(error)),
        }
    }

    /// Blocks until the node has ended, and says why. Its directory can then be started again, unless a thread is stuck in the
    /// kernel: the start fails as long as that lasts.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// # node.stop(std::time::Duration::from_secs(5));
    /// if let skep_embed::End::Failed(why) = node.wait_for_end() {
    ///     eprintln!("lighting the red lamp: {why}");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn wait_for_end(&self) -> End {
        let core = self.core();
        let end = core.monitors.changes.wait_for(None, || core.end()).unwrap_or(End::Stopped);
        // A stop that was asked for may still be handing over leadership.
        if let (End::Stopped, Some(shared)) = (&end, core.shared()) {
            shared.stop.wait();
        }
        core.halt();
        core.await_release_of_dir();
        end
    }

    /// Starts a node. On return, a manager is listening and has replayed its log, but may not have a leader yet. A
    /// worker has its certificate, but may not be connected to a manager yet.
    ///
    /// A directory whose keys are locked is refused, unless [`Config::unlock_key`] opens it. A join that needs approval
    /// fails after 30 seconds without it; the next start resumes the same request.
    pub fn start(config: Config) -> Result<Self, StartError> {
        Self::start_on(Core::new(&config)?, config, Options::default(), None, None)
    }

    /// As [`Self::start`], for a node that runs tasks.
    pub fn start_with(config: Config, options: Options) -> Result<Self, StartError> {
        Self::start_on(Core::new(&config)?, config, options, Some(TaskManager::start), None)
    }

    /// As [`Self::start`], but waits for the unlock key on the control socket, and waits indefinitely for approval.
    /// `while_waiting` is called with a status message when either wait begins, and then every few seconds.
    pub fn start_unlocked_by_others(config: Config, while_waiting: &mut dyn FnMut(&str)) -> Result<Self, StartError> {
        Self::start_on(Core::new(&config)?, config, Options::default(), None, Some(while_waiting))
    }

    /// [`Self::start_unlocked_by_others`] for a node that runs tasks.
    #[doc(hidden)]
    pub fn start_waiting(
        config: Config,
        options: Options,
        while_waiting: &mut dyn FnMut(&str),
    ) -> Result<Self, StartError> {
        Self::start_on(Core::new(&config)?, config, options, Some(TaskManager::start), Some(while_waiting))
    }

    pub(crate) fn start_on(
        core: Arc<Core>,
        config: Config,
        options: Options,
        start_tasks: Option<StartTasks>,
        while_waiting: Option<&mut dyn FnMut(&str)>,
    ) -> Result<Self, StartError> {
        core.set_running(lifecycle::start(config, options, start_tasks, &core.monitors, while_waiting)?);
        Ok(Self::of(core))
    }

    pub(super) fn of(core: Arc<Core>) -> Self {
        Self(Arc::new(Owner(core)))
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.0.0
    }

    /// This node's identity; zero while a founder waits.
    pub fn node_id(&self) -> NodeId {
        self.core().shared().map_or(NodeId(0), |shared| shared.node_id)
    }

    /// The node's id in the Raft group; zero while it is a worker.
    pub fn raft_id(&self) -> RaftId {
        match self.core().role() {
            ActiveRole::Manager(manager) => manager.raft_id,
            ActiveRole::Worker(_) | ActiveRole::Changing => RaftId(0),
        }
    }

    /// The address of the peer listener. A worker has none, and returns port 0. So does a founder that waits.
    pub fn listen_addr(&self) -> SocketAddr {
        match self.core().role() {
            ActiveRole::Manager(manager) => manager.listen,
            ActiveRole::Worker(_) | ActiveRole::Changing => (Ipv4Addr::UNSPECIFIED, 0).into(),
        }
    }

    /// Whether the node is currently a worker.
    pub fn is_worker(&self) -> bool {
        matches!(self.core().role(), ActiveRole::Worker(_))
    }

    /// The address of the HTTP listener, if any.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.core().shared()?.http
    }

    /// The path of the control socket.
    pub fn socket(&self) -> &Path {
        &self.core().socket
    }

    /// Counters, gauges and histograms.
    pub fn metrics(&self) -> &Metrics {
        &self.core().monitors.metrics
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.core().data_dir
    }

    /// Connects a client to this node's control socket.
    pub fn client(&self) -> Result<Client, ClientError> {
        let client = Client::local(self.socket(), CONNECT_TIMEOUT)?;
        Ok(client.ending_with(self.core().monitors.progress.cancelled_flag()))
    }

    /// Blocks until the node stops: on request, after its removal from the swarm, or because its data cannot be
    /// trusted. The threads have ended when this returns. [`Self::wait_for_end`] also tells a failure of the disk.
    pub fn wait(&self) -> Stopped {
        let end = self.wait_for_end();
        match (self.core().shared().and_then(|shared| shared.stop.reason()), end) {
            (Some(reason), _) => reason,
            (None, End::Failed(why)) => Stopped::Rotten(why),
            (None, _) => Stopped::Asked,
        }
    }

    /// Whether the node has stopped because most of its founders have another swarm. [`Self::wait`] then returns
    /// [`Stopped::Twice`].
    #[doc(hidden)]
    pub fn has_given_way(&self) -> bool {
        self.core().shared().is_some_and(|shared| shared.stop.has_given_way())
    }

    /// Hands over leadership and stops the threads. Gives up after `deadline`, which is safe because acknowledged
    /// writes are already on disk. Threads that miss the deadline keep the directory locked for a few more seconds, and
    /// a new start is refused meanwhile. [`Self::wait_for_end`] waits for them.
    ///
    /// Every `sleep` returns false first. Functions and the work of [`Self::while_leading`] then get three quarters of `deadline` to
    /// return, while the node keeps its lead and its maps. The calling thread is not waited for. Dropping the node gives functions
    /// a second.
    pub fn stop(&self, deadline: Duration) {
        self.core().stop(deadline);
    }

    /// Whether raft, log and apply have made progress since the last call, or had nothing to do.
    pub fn progress(&self) -> bool {
        match self.core().role() {
            ActiveRole::Manager(manager) => manager.progress(),
            ActiveRole::Worker(_) | ActiveRole::Changing => true,
        }
    }

    /// For tests: corrupts one bit of a config in memory, and starts a scrub at once instead of within the hour.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn rot(&self, config: &str) {
        if let ActiveRole::Manager(manager) = self.core().role() {
            manager.rot(config);
        }
    }

    /// Starts a scrub of the in-memory state now.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn scrub(&self) {
        if let ActiveRole::Manager(manager) = self.core().role() {
            manager.scrub();
        }
    }

    /// For tests: applies `change` to this replica only, so that its state hash diverges.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn diverge(&self, change: Change) {
        if let ActiveRole::Manager(manager) = self.core().role() {
            manager.diverge(change);
        }
    }
}

/// A program may say "for ever" with `Duration::MAX`, which no clock can add.
pub(super) fn deadline_after(timeout: Duration) -> Instant {
    monotonic() + timeout.min(LONGEST_TIMEOUT)
}

const LONGEST_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 86_400);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
const SERVICE_TIMEOUT: Duration = Duration::from_secs(60);
