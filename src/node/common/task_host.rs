//! Hosts the node's task manager, connects it to a manager in either role, and builds the node's description.

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::fs::MetadataExt as _;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::checkup::Checker;
use super::description::{describe_machine, non_member_hello};
use super::disks::{self, DiskWatch};
use super::exposure::Addresses;
use super::links::AddressWatch;
use super::route_watch::RouteWatch;
use super::{Config, Options};
use skep_base::codec::digest128;
use skep_base::sys::metrics::Metrics;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::wall_ms;
use skep_base::template::NodeFields;
use skep_base::types::api::Hello;
use skep_base::types::object::{NodeDescription, Sensitive};
use skep_base::types::workload::facts::NodeFacts;
use skep_base::types::workload::instance::Instance;
use skep_base::types::workload::wire::ShutdownState;
use skep_base::types::{Code, Lineage, NodeId, Role, Status};
use skep_manager::notify::own::OwnFacts;
use skep_transport::client::{Client, ClientError};
use skep_worker::agent::{Link, SharedIdentity};
use skep_worker::executor::{Detach, NodeInfo};
use skep_worker::linux::procfs::boot_id;
use skep_worker::shim::ManagerAccess;
use skep_worker::tasks::{BootAlone, Connector, Doctor, StartTasks, TaskManager, TaskOptions};

/// It covers the first round trip, which may take 2 s. The client adds time for the others.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

/// The part of a node that runs tasks. Clones share it.
#[derive(Clone, Debug)]
pub struct TaskHost {
    description: Arc<Mutex<Description>>,
    /// `None` on a node without executors.
    manager: Option<Arc<TaskManager>>,
    uplink: Uplink,
    /// It only reads its executors, and `Node` is released as `UnwindSafe`.
    doctor: Arc<AssertUnwindSafe<Doctor>>,
    /// Keeps the thread `disks` running.
    disks: Arc<Mutex<Option<DiskWatch>>>,
}

/// The agent asks for the description twice a second, so it is encoded only when a fact has changed.
#[derive(Debug)]
struct Description {
    /// The part that does not change, and its facts.
    fixed: (NodeDescription, NodeFacts),
    addresses: AddressWatch,
    routes: RouteWatch,
    latest: (NodeDescription, NodeFacts),
}

/// Where the node's assignments come from.
#[derive(Clone, Debug)]
pub enum Source {
    /// The node is a manager, and asks itself on its control socket.
    Local(PathBuf),
    /// The node is a worker, and asks the manager that it has its session with.
    Session { link: Link, hello: Box<Hello> },
}

#[derive(Clone, Debug)]
struct Uplink {
    own: SharedIdentity,
    instance: Instance,
    source: Arc<Mutex<Option<Source>>>,
    /// The managers to ask in place of [`Source::Local`], the next one first.
    fallback: Arc<Mutex<VecDeque<(NodeId, String)>>>,
    /// The swarm's managers, which the shim asks while the daemon is down.
    managers: Arc<Mutex<Vec<(NodeId, String)>>>,
    /// That of the node's own manager, or of its session's, which the session has checked.
    lineage: Arc<Mutex<Option<Lineage>>>,
}

impl TaskHost {
    pub fn start(
        config: &Config,
        mut options: Options,
        start_tasks: Option<StartTasks>,
        mut boot_alone: Option<BootAlone>,
        is_worker: bool,
        own: &SharedIdentity,
        metrics: &Metrics,
    ) -> std::io::Result<Self> {
        options.executors = options.executors.into_iter().map(skep_worker::executor::guard).collect();
        let doctor = Doctor {
            program: options.streams.doctor.program.take(),
            data_dir: std::path::absolute(&config.data_dir)?,
            socket: std::path::absolute(config.control_socket())?,
            executors: options.executors.iter().map(Arc::downgrade).collect(),
        };
        options.streams.doctor = doctor.clone();
        let addresses = Addresses::of(config, &options, own.identity().node_id, is_worker);
        let mut description = NodeDescription {
            generic_resources: options.generic_resources,
            ..describe_machine(config.name.as_deref())
        };
        // A node without executors publishes no ports, so it has no facts about ports to save for `skep doctor`.
        let notes = if options.executors.is_empty() { Default::default() } else { addresses.notes.clone() };
        for ip in notes.absent_ips() {
            warn!("this machine does not have the address {ip} of --publish-addr; ports answer there once it does");
        }
        notes.write(&config.data_dir);
        let dir = std::fs::metadata(&config.data_dir)?;
        let instance =
            Instance::new(digest128(&[boot_id().as_bytes(), &dir.dev().to_le_bytes(), &dir.ino().to_le_bytes()]));
        description.update_facts(|facts| {
            facts.task_ports.clone_from(&options.task_ports);
            facts.is_founder = options.founders.is_some();
            if !options.executors.is_empty() {
                facts
                    .daemon_ports
                    .extend(addresses.daemon_ports().into_iter().map(|(port, flag)| (port, flag.to_owned())));
                // The leader asks a node's task manager whether the node still runs.
                facts.instance = Some(instance);
                facts.wants_node_list = options.is_installed;
                facts.boots_alone = boot_alone.is_some();
            }
        });
        let uplink = Uplink {
            own: own.clone(),
            instance,
            source: Arc::default(),
            fallback: Arc::default(),
            managers: Arc::default(),
            lineage: Arc::default(),
        };
        let id = own.identity().node_id;
        let hostname = description.hostname.clone();
        let architecture = description.architecture.clone();
        let os = description.os.clone();
        let fields = NodeFields { id, hostname: hostname.clone(), architecture, os };
        let node = NodeInfo::new(id, hostname, config.data_dir.clone(), addresses.task_ip, addresses.exposure);
        let executors = options.executors.clone();
        let connector = Box::new(uplink.clone());
        if let Some(boot_alone) = &mut boot_alone {
            boot_alone.shorten_wait(options.waited_for_network);
        }
        let task_options = TaskOptions { streams: options.streams, tunnel_port: options.tunnel_port, boot_alone };
        let manager = match start_tasks {
            Some(start) if !executors.is_empty() => {
                Some(Arc::new(start(&node, fields, executors, connector, task_options, metrics)?))
            }
            _ => None,
        };
        let reporter = uplink.clone();
        let parts = disks::Parts {
            node: id,
            data_dir: config.data_dir.clone(),
            tasks: manager.as_ref().map(Arc::downgrade).unwrap_or_default(),
            executors: doctor.executors.clone(),
            connect: Box::new(move || reporter.connect()),
        };
        let checker = Checker::new(id, description.instance(), doctor.clone(), options.is_installed);
        let disks = DiskWatch::start(parts, checker)?;
        let doctor = Arc::new(AssertUnwindSafe(doctor));
        let disks = Arc::new(Mutex::new(Some(disks)));
        let fixed = (description.clone(), description.facts());
        let description =
            Description { latest: fixed.clone(), fixed, addresses: AddressWatch::start(), routes: RouteWatch::start() };
        Ok(Self { description: Arc::new(Mutex::new(description)), manager, uplink, doctor, disks })
    }

    pub fn doctor(&self) -> Doctor {
        self.doctor.0.clone()
    }

    /// Returns what the node sees of itself, whether or not a leader has stored it.
    pub fn own_facts(&self) -> OwnFacts {
        OwnFacts {
            node: self.uplink.own.identity().node_id,
            statuses: self.manager.as_ref().map(|manager| manager.statuses()).unwrap_or_default(),
            entry: self.manager.as_ref().and_then(|manager| manager.entry_report()),
            disks: lock(&self.disks).as_ref().and_then(DiskWatch::latest),
        }
    }

    /// The node's description as it is now.
    pub fn describe(&self) -> NodeDescription {
        let Description { fixed, addresses, routes, latest } = &mut *lock(&self.description);
        let mut facts = fixed.1.clone();
        match addresses.addresses() {
            Ok(addresses) => facts.link_addresses = addresses,
            Err(error) => debug!("cannot list the addresses of this machine: {error}"),
        }
        facts.routes = routes.routes();
        let engine_labels = self.manager.as_ref().map(|manager| manager.describe(&mut facts)).unwrap_or_default();
        if lock(&self.disks).as_ref().is_some_and(DiskWatch::is_read_only) {
            for readiness in facts.executors.values_mut() {
                *readiness = Err("its disk is read-only".to_owned());
            }
        }
        if facts != latest.1 {
            latest.0.clone_from(&fixed.0);
            latest.0.update_facts(|known| known.clone_from(&facts));
            latest.1 = facts;
        }
        NodeDescription { engine_labels, ..latest.0.clone() }
    }

    /// Tells the task manager that the leader has stored this description of the node.
    pub fn described(&self, description: &NodeDescription) {
        if let Some(manager) = &self.manager {
            manager.described(description);
        }
    }

    /// See [`TaskManager::shutdown`].
    pub fn shutdown(&self, begins: bool) -> ShutdownState {
        let without_tasks = if begins { ShutdownState::Done } else { ShutdownState::NotBegun };
        self.manager.as_ref().map_or(without_tasks, |manager| manager.shutdown(begins))
    }

    /// Returns a notice for `skep status` while the node runs tasks that it has resumed, or may resume none.
    pub fn resumption_notice(&self) -> Option<String> {
        if self.is_turned_away() {
            let notice =
                "this node was turned away, so until it has a leader it resumes no task and holds no floating address";
            return Some(notice.to_owned());
        }
        let tasks = match self.manager.as_ref()?.resumed_tasks() {
            0 => return None,
            1 => "1 task".to_owned(),
            count => format!("{count} tasks"),
        };
        Some(format!("this node has booted without a leader, and has resumed {tasks}"))
    }

    /// See [`TaskManager::set_turned_away`].
    pub fn set_turned_away(&self, is_turned_away: bool) {
        if let Some(manager) = &self.manager {
            manager.set_turned_away(is_turned_away);
        }
    }

    /// See [`TaskManager::stop_tasks_at`].
    pub fn stop_tasks_at(&self, at: skep_base::sys::time::Instant) {
        if let Some(manager) = &self.manager {
            manager.stop_tasks_at(at);
        }
    }

    pub fn is_turned_away(&self) -> bool {
        self.manager.as_ref().is_some_and(|manager| manager.is_turned_away())
    }

    /// See [`TaskManager::stop_booting_alone`].
    pub fn stop_booting_alone(&self) -> bool {
        self.manager.as_ref().is_some_and(|manager| manager.stop_booting_alone())
    }

    /// See [`TaskManager::stop_tasks`].
    pub fn stop_tasks(&self, is_cancelled: &dyn Fn() -> bool) -> bool {
        self.manager.as_ref().is_none_or(|manager| manager.stop_tasks(is_cancelled))
    }

    /// Connects, as this node, to the manager that serves it.
    pub fn connect(&self) -> Result<Client, Status> {
        self.uplink.connect()
    }

    /// The task manager, for a request on the control socket that needs no leader.
    pub fn own_tasks(&self) -> Result<&TaskManager, Status> {
        self.manager.as_deref().ok_or_else(|| Status::new(Code::FailedPrecondition, "this node runs no tasks"))
    }

    pub const fn runs_tasks(&self) -> bool {
        self.manager.is_some()
    }

    pub fn follow(&self, source: Source) {
        *self.uplink.lock() = Some(source);
    }

    /// Stops fetching task assignments. Call this when the manager or worker role ends. The control socket stays open
    /// but unserved, so a new connection to it would hang.
    pub fn unfollow(&self) {
        *self.uplink.lock() = None;
    }

    /// Sets the peers to get assignments from while this manager has no leader, since they may still reach the leader.
    /// `peers` is empty while there is a leader.
    pub fn set_fallback(&self, peers: Vec<(NodeId, String)>) {
        let mut fallback = self.uplink.fallback();
        if fallback.len() != peers.len() || !peers.iter().all(|peer| fallback.contains(peer)) {
            *fallback = peers.into();
        }
    }

    /// Sets the managers that the shim may ask while the daemon is down.
    pub fn set_managers(&self, managers: Vec<(NodeId, String)>) {
        *lock(&self.uplink.managers) = managers;
    }

    pub fn stop(&self, detach: Detach) {
        lock(&self.disks).take();
        if let Some(manager) = &self.manager {
            manager.stop(detach);
        }
    }
}

impl Uplink {
    fn lock(&self) -> MutexGuard<'_, Option<Source>> {
        self.source.lock().expect("no code panics while it holds this lock")
    }

    fn fallback(&self) -> MutexGuard<'_, VecDeque<(NodeId, String)>> {
        self.fallback.lock().expect("no code panics while it holds this lock")
    }

    /// Returns the next peer to ask for assignments, round-robin. A peer that is also leaderless closes the stream, and
    /// the next peer is tried.
    fn next_fallback(&self) -> Option<(NodeId, String)> {
        let mut fallback = self.fallback();
        let peer = fallback.pop_front()?;
        fallback.push_back(peer.clone());
        Some(peer)
    }

    fn connect_to(&self, manager: NodeId, addr: &str, hello: Hello, timeout: Duration) -> Result<Client, Status> {
        let mut target = self.own.target(addr, wall_ms(), || hello)?;
        target.expected = Some(manager);
        Client::tls(target, timeout).map_err(ClientError::into_status)
    }
}

fn no_manager() -> Status {
    Status::new(Code::Unavailable, "the node has no manager")
}

impl Connector for Uplink {
    fn target(&self) -> Option<String> {
        match self.lock().as_ref()? {
            Source::Local(_) if self.fallback().is_empty() => Some(String::new()),
            Source::Local(_) => Some(format!("a peer {}", self.own.identity().not_after_ms)),
            // No connection has this target, so the present one is closed.
            Source::Session { link, .. } if link.duplicate().is_some() => Some("none".to_owned()),
            Source::Session { link, .. } => {
                Some(format!("{} {}", link.state().manager?.1, self.own.identity().not_after_ms))
            }
        }
    }

    fn connect(&self) -> Result<Client, Status> {
        let source = self.lock().clone().ok_or_else(no_manager)?;
        let client = match source {
            Source::Local(socket) => match self.next_fallback() {
                Some((peer, addr)) => {
                    let hello = non_member_hello(&self.own.identity(), 0, 0, "");
                    return self.connect_to(peer, &addr, hello, CONNECT_TIMEOUT);
                }
                None => Client::local(&socket, CONNECT_TIMEOUT).map_err(ClientError::into_status)?,
            },
            Source::Session { link, hello } => {
                let (manager, addr) = link.state().manager.ok_or_else(no_manager)?;
                self.connect_to(manager, &addr, *hello, CONNECT_TIMEOUT)?
            }
        };
        *lock(&self.lineage) = Some(client.hello().lineage);
        Ok(client)
    }

    fn connect_after(&self, failed: Option<NodeId>, timeout: Duration) -> (Option<NodeId>, Result<Client, Status>) {
        let own = self.own.identity();
        let source = self.lock().clone();
        let mut managers: BTreeMap<NodeId, String> = lock(&self.managers).iter().cloned().collect();
        let (usual, hello) = match &source {
            Some(Source::Local(_)) => {
                managers.insert(own.node_id, String::new());
                (Some(own.node_id), non_member_hello(&own, 0, 0, ""))
            }
            Some(Source::Session { link, hello }) if link.duplicate().is_none() => {
                // The node may reach its session's manager at another address than the one that the swarm lists.
                let manager = link.state().manager;
                managers.extend(manager.clone());
                (manager.map(|(id, _)| id), (**hello).clone())
            }
            _ => return (None, Err(no_manager())),
        };
        let first = managers.keys().next().copied();
        let chosen = match failed {
            Some(failed) => managers.keys().copied().find(|id| *id > failed).or(first),
            None => usual.or(first),
        };
        let Some(manager) = chosen else { return (None, Err(no_manager())) };
        let client = match source {
            Some(Source::Local(socket)) if manager == own.node_id => {
                Client::local(&socket, timeout).map_err(ClientError::into_status)
            }
            _ => self.connect_to(manager, &managers[&manager], hello, timeout),
        };
        // Another manager may have been recovered by mistake, and would then take writes that the swarm never sees.
        let is_ours = |client: &Client| {
            Some(manager) == usual || lock(&self.lineage).is_none_or(|own| own == client.hello().lineage)
        };
        (Some(manager), client.and_then(|client| if is_ours(&client) { Ok(client) } else { Err(no_manager()) }))
    }

    fn instance(&self) -> Instance {
        self.instance
    }

    fn set_heartbeat(&self, period: Duration) {
        if let Some(Source::Session { link, .. }) = &*self.lock() {
            link.set_heartbeat(period);
        }
    }

    fn note_heard(&self, manager: NodeId) {
        if let Some(Source::Session { link, .. }) = &*self.lock() {
            link.note_heard(manager);
        }
    }

    fn manager_access(&self, lineage: Lineage) -> ManagerAccess {
        let node = self.own.node();
        let identity = node.identity();
        let mut managers: VecDeque<_> = lock(&self.managers).iter().cloned().collect();
        managers.retain(|(manager, _)| *manager != identity.node_id);
        // The session's manager comes first. The node may reach it at another address than the one that the swarm lists.
        if let Some(Source::Session { link, .. }) = &*self.lock()
            && let Some(manager) = link.state().manager
        {
            managers.retain(|other| *other != manager);
            managers.push_front(manager);
        }
        ManagerAccess {
            instance: self.instance,
            lineage,
            managers,
            chain: node.chain_pem().to_owned(),
            key: Sensitive(node.key().to_pem().as_bytes().to_vec()),
            roots: self.own.roots(),
            hello: (identity.role == Role::Manager).then(|| non_member_hello(identity, 0, 0, "")),
        }
    }
}
