//! The daemon's side: a handle for the executors, and the thread that keeps the connection to the shim.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::ops::RangeInclusive;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use rustix::event::PollFlags;
use serde::de::DeserializeOwned;

use super::calls::{Answer, Call, Calls};
use super::layout::Layout;
use super::liveness::{Liveness, Verdict};
use super::lock::Lock;
use super::logs;
use super::protocol::{Connection, Event, Request, ShimSettings, VERSION};
use super::spec::{ContainerSpec, ProcessSpec};
use crate::executor::access::{Helpers, Reply};
use crate::executor::status::Status;
use crate::executor::stores::StoreSlot;
use crate::executor::{Detach, Launch, NodeInfo, Reporter, RoutePorts};
use crate::linux::invocation::{self, Invocation};
use crate::linux::user;
use crate::network::state::Peers;
use crate::oci::job::{self, Job};
use skep_base::sys::backoff::Backoff;
use skep_base::sys::error::{Context as _, describe};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, bounded};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::monotonic;
use skep_base::sys::wake::Wake;
use skep_base::types::ObjectId;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::difference::BackendChange;
use skep_base::types::workload::wording::reports::HUNG;
use skep_base::types::workload::{IngressPort, LogPage, LogPosition};
use skep_transport::client::connect_unix;

/// The way to a node's shim, once its executor is attached. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ShimHandle {
    attached: Arc<OnceLock<Attached>>,
    /// The public executors hold this handle, and were released as `UnwindSafe`. The observer's state is behind locks.
    containers: Arc<AssertUnwindSafe<OnceLock<Weak<dyn ContainerObserver>>>>,
    stores: Arc<AssertUnwindSafe<StoreSlot>>,
}

/// Gets the shim's news of built-in containers, on the link's thread.
pub(crate) trait ContainerObserver: Send + Sync {
    fn has(&self, task: ObjectId) -> bool;
    /// These are all containers of the shim. Earlier orders may have been lost.
    fn on_recovered(&self, tasks: BTreeMap<ObjectId, Status>);
    fn on_status(&self, task: ObjectId, status: Status);
    /// No shim answers. `inventory` has all tasks that one may have started, if that is known.
    fn on_unavailable(&self, reason: String, inventory: Option<BTreeSet<ObjectId>>);
}

#[derive(Debug)]
struct Attached {
    layout: Layout,
    mailbox: Arc<Mailbox>,
    thread: Mutex<Option<Thread>>,
}

/// What the link has yet to send. It holds at most one order for each task of the node.
#[derive(Debug)]
struct Mailbox {
    pending: Mutex<Pending>,
    wake: Wake,
}

#[derive(Debug, Default)]
struct Pending {
    calls: Calls,
    orders: BTreeMap<ObjectId, Order>,
    /// `None` until the managers have sent the ingress ports. Until then the shim keeps those that it has.
    ingress_ports: Option<Arc<Vec<IngressPort>>>,
    are_ingress_ports_sent: bool,
    peers: Peers,
    /// They are sent with the peers.
    route_ports: Option<RoutePorts>,
    are_peers_sent: bool,
    detach: Option<Detach>,
}

#[derive(Debug)]
enum Order {
    Start(Box<Launch>),
    StartContainer(Box<ContainerSpec>),
    Stop,
    Remove,
}

impl Order {
    fn needs_guards(&self) -> bool {
        match self {
            Self::Start(launch) => launch.task.is_exclusive() || launch.task.has_maps(),
            Self::StartContainer(spec) => spec.is_exclusive || spec.has_maps,
            Self::Stop | Self::Remove => false,
        }
    }
}

impl ShimHandle {
    /// Starts the link. It runs `program shim` when a shim is needed and none answers.
    pub fn attach(
        &self,
        node: &NodeInfo,
        reporter: Reporter,
        program: Option<PathBuf>,
        task_ports: RangeInclusive<u16>,
    ) -> io::Result<()> {
        if self.attached.get().is_some() {
            return Err(io::Error::other("a process executor serves one node, once"));
        }
        if let Some(program) = &program {
            invocation::try_as_shim(program)?;
        }
        let layout = Layout::of(&node.data_dir);
        let mailbox = Arc::new(Mailbox { pending: Mutex::default(), wake: Wake::new()? });
        reporter.memo.subscribe(&mailbox.wake);
        reporter.manager_access.subscribe(&mailbox.wake);
        let link = Link {
            containers: self.containers.get().and_then(Weak::upgrade),
            node: node.clone(),
            layout: layout.clone(),
            program,
            settings: ShimSettings {
                listen_ip: node.listen_ip,
                task_ports,
                node: node.id,
                exposure: node.exposure.clone(),
                peers: Peers::Unchanged,
                route_ports: None,
                grants_permits: true,
                memo: None,
                manager_access: None,
            },
            mailbox: mailbox.clone(),
            reporter,
            readiness: Readiness::Unknown,
            is_shim_absent: false,
            children: Vec::new(),
            prepared: BTreeSet::new(),
            sent_memo: None,
            sent_access: None,
            sent_ports: None,
            takes_differences: false,
            follows_managers: false,
            has_guards: false,
        };
        let thread = Mutex::new(Some(thread::spawn("shim", move || link.run())?));
        self.attached.get_or_init(|| Attached { layout, mailbox, thread });
        Ok(())
    }

    pub fn start(&self, launch: Launch) {
        self.post(|pending| {
            pending.orders.entry(launch.task.id).or_insert_with(|| Order::Start(Box::new(launch)));
        });
    }

    /// To be called before [`Self::attach`].
    pub(crate) fn observe_containers(&self, observer: Weak<dyn ContainerObserver>) {
        self.containers.get_or_init(|| observer);
    }

    pub fn start_container(&self, spec: ContainerSpec) {
        self.post(|pending| drop(pending.orders.insert(spec.plan.task, Order::StartContainer(Box::new(spec)))));
    }

    pub fn stop(&self, task: ObjectId) {
        self.post(|pending| {
            if !matches!(pending.orders.get(&task), Some(Order::Remove)) {
                pending.orders.insert(task, Order::Stop);
            }
        });
    }

    pub fn remove(&self, task: ObjectId) {
        self.post(|pending| drop(pending.orders.insert(task, Order::Remove)));
    }

    pub fn logs(&self, task: ObjectId, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
        let Some(attached) = self.attached.get() else { return Ok(LogPage::default()) };
        logs::read(&attached.layout.task(task), from, limit_bytes)
    }

    pub fn publish(&self, ports: &[IngressPort]) {
        self.post(|pending| {
            pending.ingress_ports = Some(Arc::new(ports.to_vec()));
            pending.are_ingress_ports_sent = false;
        });
    }

    pub fn peers(&self, hosts: Option<&[String]>) {
        let peers = hosts.map_or(Peers::Unknown, |hosts| Peers::Known(hosts.to_vec()));
        self.post(|pending| {
            pending.peers = peers;
            pending.are_peers_sent = false;
        });
    }

    pub fn route_ports(&self, ports: &RoutePorts) {
        self.post(|pending| {
            pending.route_ports = Some(ports.clone());
            pending.are_peers_sent = false;
        });
    }

    pub fn detach(&self, detach: Detach) {
        self.post(|pending| pending.detach = Some(detach));
        if let Some(thread) = self.attached.get().and_then(|attached| attached.thread.lock().ok()?.take()) {
            thread.join(DETACH_TIMEOUT);
        }
        // Another executor may still be cleaning up.
        self.post(|pending| pending.calls.close());
    }

    /// Ends the link without waiting for it.
    pub fn close(&self) {
        self.post(|pending| pending.detach = pending.detach.or(Some(Detach::KeepTasks)));
    }

    /// Makes a call and waits for its answer. Starts a shim if none runs.
    pub fn call(&self, call: Call, timeout: Duration) -> io::Result<Answer> {
        let (caller, answer) = bounded(1, Gauge::default());
        let number = self.post(|pending| pending.calls.push(call, Some(caller))).context("the node has no shim")?;
        match answer.recv_until(monotonic() + timeout) {
            Received::Item(answer) => answer.map_err(io::Error::other),
            Received::TimedOut | Received::Closed => {
                self.post(|pending| pending.calls.cancel(number));
                bail!("{}", self.unavailable_reason().as_deref().unwrap_or("the shim does not answer"))
            }
        }
    }

    /// Makes a request on another socket of the shim. If it fails, starts a shim and repeats it once.
    pub fn with_shim<T>(&self, request: impl Fn() -> io::Result<T>) -> io::Result<T> {
        request().or_else(|_| {
            self.call(Call::Ping, START_TIMEOUT)?;
            request().context("the shim does not answer")
        })
    }

    /// Has a helper of the shim do a job that may be repeated, and waits for its answer.
    pub fn run_job<T: DeserializeOwned>(&self, job: &Job) -> io::Result<T> {
        self.with_shim(|| job::receive::<Reply<T>>(&mut self.open_job(job)?))?.into_result()
    }

    /// Sends a job, and returns the connection to its helper.
    fn open_job(&self, job: &Job) -> io::Result<BufReader<UnixStream>> {
        let connection = self.connect_to_helper()?;
        job::send(&connection, job).map(|()| BufReader::new(connection))
    }

    pub fn helpers(&self) -> Helpers {
        let shim = self.clone();
        Helpers::new(move || shim.with_shim(|| shim.connect_to_helper()), self.stores().clone())
    }

    pub fn stores(&self) -> &StoreSlot {
        &self.stores.0
    }

    fn connect_to_helper(&self) -> io::Result<UnixStream> {
        let layout = &self.attached.get().ok_or(io::ErrorKind::NotConnected)?.layout;
        let connection = connect_unix(&layout.jobs_socket(), START_TIMEOUT)?;
        connection.set_write_timeout(None).map(|()| connection)
    }

    /// Makes a call without waiting. Calls reach the shim in order.
    pub fn notify(&self, call: Call) {
        self.post(|pending| pending.calls.push(call, None));
    }

    /// `None` before the executor is attached.
    fn post<T>(&self, change: impl FnOnce(&mut Pending) -> T) -> Option<T> {
        let mailbox = &self.attached.get()?.mailbox;
        let result = change(&mut mailbox.lock());
        mailbox.wake.wake();
        Some(result)
    }

    fn unavailable_reason(&self) -> Option<String> {
        self.attached.get()?.layout.unavailable_reason()
    }
}

impl Pending {
    /// Turns the starts of tasks that no shim has seen into stops. These hold no secrets, and still need a shim, so the
    /// executor stays unavailable until one works.
    fn cancel_starts(&mut self, known: &BTreeSet<ObjectId>) {
        for (id, order) in &mut self.orders {
            if matches!(order, Order::Start(_)) && !known.contains(id) {
                *order = Order::Stop;
            }
        }
    }

    fn needs_shim(&self) -> bool {
        !self.orders.is_empty()
            || !self.calls.is_empty()
            || self.ingress_ports.as_ref().is_some_and(|ports| !ports.is_empty())
            // A container without ports or networks needs no shim otherwise.
            || self.route_ports.as_ref().is_some_and(|ports| !ports.is_empty())
    }
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().expect("no code panics while it holds this lock")
    }
}

struct Link {
    node: NodeInfo,
    layout: Layout,
    program: Option<PathBuf>,
    settings: ShimSettings,
    mailbox: Arc<Mailbox>,
    reporter: Reporter,
    containers: Option<Arc<dyn ContainerObserver>>,
    readiness: Readiness,
    /// Nothing listened on the socket at the last attempt, and no shim has named its tasks since. So no shim has a request
    /// that it has yet to carry out.
    is_shim_absent: bool,
    /// Shims that this daemon started and has not reaped.
    children: Vec<Child>,
    /// The processes for which the shim has asked for a permit.
    prepared: BTreeSet<ObjectId>,
    /// The task manager's memo that this connection has carried last.
    sent_memo: Option<Arc<Sensitive>>,
    /// The access to the managers that this connection has carried last.
    sent_access: Option<Arc<Sensitive>>,
    /// The ingress ports that this connection has carried last.
    sent_ports: Option<Arc<Vec<IngressPort>>>,
    /// The shim of this connection understands changes of backends.
    takes_differences: bool,
    /// The shim of this connection can follow the managers, and so has a use for the node's key.
    follows_managers: bool,
    /// The shim of this connection gives tasks their guards and their sockets for maps. An older one would start them without.
    has_guards: bool,
}

/// What the task manager was last told.
#[derive(Debug, PartialEq, Eq)]
enum Readiness {
    Unknown,
    /// Ready, without tasks and without a shim. No request has been lost.
    Dormant,
    Connected,
    Unavailable {
        reason: String,
        inventory: Option<BTreeSet<ObjectId>>,
    },
}

impl Link {
    fn run(mut self) {
        let mut failures = 0_u32;
        loop {
            self.reap();
            let detach = self.mailbox.lock().detach;
            if detach.is_some_and(|detach| detach == Detach::KeepTasks || !self.layout.has_state()) {
                return;
            }
            let started = monotonic();
            let reason = match self.connect() {
                Ok(None) => {
                    self.set_dormant();
                    let pause = if self.children.is_empty() { IDLE } else { LONGEST_PAUSE };
                    self.mailbox.wake.wait(None, pause);
                    continue;
                }
                Ok(Some(connection)) => match self.converse(connection) {
                    Ok(()) => return,
                    Err(reason) => reason,
                },
                Err(reason) => reason,
            };
            failures = if monotonic().since(started) > LONGEST_PAUSE { 1 } else { failures.saturating_add(1) };
            if failures > QUIET_FAILURES {
                self.set_unavailable(reason.to_string());
                if detach.is_some() {
                    return;
                }
            }
            self.pause(Backoff::new(SHORTEST_PAUSE, LONGEST_PAUSE).doubled(failures));
        }
    }

    /// Reaps the shims that have exited. A shim closes its connection before it exits, so it may still run when the next one starts.
    fn reap(&mut self) {
        self.children.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
    }

    fn pause(&self, duration: Duration) {
        let until = monotonic() + duration;
        while monotonic() < until && self.mailbox.lock().detach != Some(Detach::KeepTasks) {
            self.mailbox.wake.wait(None, until.since(monotonic()));
        }
    }

    /// Connects to the shim, or starts one. `None` if no shim runs and none is needed.
    fn connect(&mut self) -> io::Result<Option<Connection>> {
        let connected = connect_unix(&self.layout.socket(), CONNECT_TIMEOUT);
        self.is_shim_absent = connected
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused));
        let stream = match (connected, self.program.clone()) {
            (Ok(stream), _) => stream,
            (Err(error), None) => {
                return Err(error).context(format!("no shim answers at {}", self.layout.socket().display()));
            }
            (Err(_), Some(program)) => {
                user::check_privileges()?;
                if !self.mailbox.lock().needs_shim() && !self.layout.has_state() {
                    return Ok(None);
                }
                self.start_shim(&program).context(format!("cannot start `{} shim`", program.display()))?
            }
        };
        Connection::new(stream)
            .map(Some)
            .map_err(|error| io::Error::other(format!("cannot use the shim's socket: {error}")))
    }

    /// The shim gets its first connection as standard input, so it never waits for a daemon that has died meanwhile.
    fn start_shim(&mut self, program: &Path) -> io::Result<UnixStream> {
        // The data directory itself is not made anew if somebody has deleted it.
        fs::metadata(&self.node.data_dir)?;
        self.layout.create()?;
        let log = File::options().create(true).append(true).open(self.layout.log());
        // On a full disk the shim must still stop tasks.
        let log = log.map_or_else(|_| Stdio::null(), Stdio::from);
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = Command::new(program);
        command.args(Invocation::ConnectedShim { data_dir: &self.node.data_dir, stays: false }.arguments()).env_clear();
        command.arg0(std::path::absolute(program)?).stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(log);
        self.children.push(command.spawn()?);
        Ok(ours)
    }

    /// Serves one connection until the node detaches. The error says why the connection ended before.
    fn converse(&mut self, mut connection: Connection) -> io::Result<()> {
        let log = self.layout.log();
        let lost =
            |error: io::Error| io::Error::other(format!("lost the shim: {}; see {}", describe(&error), log.display()));
        let mut liveness = Liveness::new(monotonic());
        self.prepared.clear();
        self.sent_memo = None;
        self.sent_access = None;
        self.sent_ports = None;
        let mut is_ready = false;
        let mut is_stopping = false;
        loop {
            self.reap();
            while let Some(event) = connection.receive().map_err(lost)? {
                if liveness.on_message(monotonic()) && is_ready && !is_stopping {
                    // A new connection begins with the shim's tasks, and voids the requests that it has not read.
                    info!("the shim answers again");
                    bail!("the shim has hung");
                }
                is_stopping |= matches!(event, Event::Stopping);
                if matches!(event, Event::Tasks(_)) {
                    is_ready = true;
                    self.is_shim_absent = false;
                    self.mailbox.lock().are_ingress_ports_sent = false;
                    self.mailbox.lock().are_peers_sent = false;
                    self.mailbox.lock().calls.on_connected();
                    connection.queue(&Request::Configure(self.settings.clone()));
                }
                self.on_event(event)?;
            }
            flush(&mut connection).map_err(lost)?;
            while is_ready && connection.is_flushed() {
                let Some(request) = self.next_request() else { break };
                connection.queue(&request);
                flush(&mut connection).map_err(lost)?;
                if matches!(request, Request::Clear) && connection.is_flushed() {
                    return Ok(());
                }
            }
            if self.mailbox.lock().detach == Some(Detach::KeepTasks) {
                return Ok(());
            }
            // A shim that is stopping answers no call. Calls are numbered from 1, so nobody waits for this answer.
            match liveness.on_time(monotonic()) {
                _ if is_stopping => {}
                Some(Verdict::Ping) if is_ready => connection.queue(&Request::Call(0, Call::Ping)),
                Some(Verdict::Hung) => self.set_unavailable(hung(Lock::pid(&self.layout.lock()))),
                _ => {}
            }
            let interest = if connection.is_flushed() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT };
            self.mailbox.wake.wait(Some((connection.as_fd(), interest)), liveness.check_at.since(monotonic()));
        }
    }

    fn on_event(&mut self, event: Event) -> io::Result<()> {
        match event {
            Event::Hello {
                version: VERSION,
                unavailable,
                memo,
                takes_differences,
                follows_managers,
                has_guards,
                serves_maps,
            } => {
                self.has_guards = has_guards;
                if serves_maps {
                    self.reporter.serves_maps();
                }
                self.follows_managers = follows_managers;
                self.takes_differences = takes_differences;
                if let Some(memo) = memo {
                    self.reporter.recalled(memo);
                }
                return unavailable.map_or(Ok(()), |why| Err(io::Error::other(why)));
            }
            Event::Hello { version, .. } => {
                bail!("the shim speaks protocol version {version}, and this daemon version {VERSION}");
            }
            Event::Tasks(tasks) if tasks.is_empty() && self.readiness == Readiness::Dormant => {
                self.readiness = Readiness::Connected;
            }
            Event::Tasks(tasks) => self.set_ready(Readiness::Connected, tasks),
            Event::ProxyCounts(counts) => self.reporter.proxy_counts(counts),
            Event::Stopping => self.set_unavailable("the shim is stopping".to_owned()),
            Event::Status(id, status) => self.on_status(id, status),
            Event::Prepared(id) => {
                self.prepared.insert(id);
                self.reporter.ask_permit(id, &self.mailbox.wake);
            }
            Event::Answer(number, answer) => self.mailbox.lock().calls.on_answer(number, answer),
            Event::PortErrors(errors) => self.reporter.port_errors(errors),
        }
        Ok(())
    }

    fn on_status(&self, id: ObjectId, status: Status) {
        match &self.containers {
            Some(containers) if containers.has(id) => containers.on_status(id, status),
            _ => self.reporter.status_with_details(id, status.into()),
        }
    }

    fn next_request(&mut self) -> Option<Request> {
        loop {
            let mut pending = self.mailbox.lock();
            if pending.detach == Some(Detach::RemoveTasks) {
                return Some(Request::Clear);
            }
            if !std::mem::replace(&mut pending.are_peers_sent, true) && pending.peers != Peers::Unchanged {
                return Some(Request::Configure(ShimSettings {
                    peers: pending.peers.clone(),
                    route_ports: pending.route_ports.clone(),
                    ..self.settings.clone()
                }));
            }
            if !std::mem::replace(&mut pending.are_ingress_ports_sent, true)
                && let Some(ports) = &pending.ingress_ports
            {
                if let Some(before) = self.sent_ports.replace(ports.clone())
                    && self.takes_differences
                    && let Some(changes) = BackendChange::between(&before, ports)
                {
                    return Some(Request::ChangeBackends(changes));
                }
                return Some(Request::Publish(ports.to_vec()));
            }
            if let Some(latest) = self.reporter.memo.after(self.sent_memo.as_ref()) {
                let memo = Some(Sensitive::clone(&latest));
                self.sent_memo = Some(latest);
                return Some(Request::Configure(ShimSettings { memo, ..self.settings.clone() }));
            }
            if self.follows_managers
                && let Some(latest) = self.reporter.manager_access.after(self.sent_access.as_ref())
            {
                let manager_access = Some(Sensitive::clone(&latest));
                self.sent_access = Some(latest);
                return Some(Request::Configure(ShimSettings { manager_access, ..self.settings.clone() }));
            }
            if let Some((number, call)) = pending.calls.next_unsent() {
                return Some(Request::Call(number, call));
            }
            let order = pending.orders.pop_first();
            drop(pending);
            let Some((id, order)) = order else { return self.next_permit() };
            self.prepared.remove(&id);
            match order {
                _ if order.needs_guards() && !self.has_guards => {
                    self.on_status(id, Status::rejected(OLD_SHIM.to_owned()))
                }
                Order::Start(launch) => match ProcessSpec::new(&launch, &self.node) {
                    Ok(spec) => return Some(Request::Start(Box::new(spec))),
                    Err(error) => self.reporter.status_with_details(id, Status::rejected(error.to_string()).into()),
                },
                Order::StartContainer(spec) => return Some(Request::StartContainer(spec)),
                Order::Stop => return Some(Request::Stop(id)),
                Order::Remove => return Some(Request::Remove(id)),
            }
        }
    }

    fn next_permit(&mut self) -> Option<Request> {
        let (id, end) = self.prepared.iter().find_map(|id| Some((*id, self.reporter.take_permit(*id)?)))?;
        self.prepared.remove(&id);
        Some(Request::Permit(id, end.as_nanos()))
    }

    fn set_dormant(&mut self) {
        if self.readiness != Readiness::Dormant {
            self.set_ready(Readiness::Dormant, BTreeMap::new());
        }
    }

    fn set_ready(&mut self, readiness: Readiness, mut tasks: BTreeMap<ObjectId, Status>) {
        self.readiness = readiness;
        let is_container =
            |id: &ObjectId| self.containers.as_ref().is_some_and(|it| it.has(*id)) || self.layout.is_container(*id);
        let containers: Vec<_> = tasks.keys().copied().filter(is_container).collect();
        match &self.containers {
            Some(observer) => {
                observer.on_recovered(containers.iter().filter_map(|id| tasks.remove_entry(id)).collect())
            }
            // The node no longer runs built-in containers. They are reported with the processes until they are removed.
            None => self.mailbox.lock().orders.extend(containers.into_iter().map(|id| (id, Order::Stop))),
        }
        // The task manager repeats the starts that are still due. The lock is held so that no start comes in between.
        let mut pending = self.mailbox.lock();
        pending.orders.retain(|_, order| !matches!(order, Order::Start(_)));
        self.reporter.recovered_with_details(tasks.into_iter().map(|(id, status)| (id, status.into())));
        drop(pending);
        super::layout::forget_unavailable_reason(&self.node.data_dir);
    }

    fn set_unavailable(&mut self, reason: String) {
        // The disk may be the reason. The log has it then.
        let has_directory = self.node.data_dir.exists() && self.layout.create().is_ok();
        // A task has its directory before it has a process.
        let inventory = if has_directory && self.is_shim_absent { self.layout.task_ids().ok() } else { None };
        let inventory = inventory.map(BTreeSet::from_iter);
        let readiness = Readiness::Unavailable { reason: reason.clone(), inventory: inventory.clone() };
        if self.readiness == readiness {
            return;
        }
        self.readiness = readiness;
        warn!("this node cannot start processes: {reason}");
        if has_directory {
            let _ = fs::write(self.layout.unavailable(), &reason);
        }
        if let Some(container) = &self.containers {
            container.on_unavailable(reason.clone(), inventory.clone());
        }
        match inventory {
            Some(tasks) => {
                self.mailbox.lock().cancel_starts(&tasks);
                self.reporter.unavailable_with_inventory(reason, tasks);
            }
            None => self.reporter.unavailable(reason),
        }
    }
}

fn hung(pid: Option<i32>) -> String {
    let pid = pid.map_or_else(|| "PID".to_owned(), |pid| pid.to_string());
    format!(
        "{HUNG}; check the node's disk, resume the shim with `kill -CONT {pid}`, or replace it with `kill -KILL {pid}`"
    )
}

/// A shim that has exited is no error here, so that its last statuses are still read.
fn flush(connection: &mut Connection) -> io::Result<()> {
    connection.flush().or_else(|error| if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) })
}

const OLD_SHIM: &str = "the node's shim runs an older skep, which knows neither skep.exclusive nor skep.maps";
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const START_TIMEOUT: Duration = Duration::from_secs(15);
const DETACH_TIMEOUT: Duration = Duration::from_secs(1);
/// A shim that is being replaced fails a few attempts, and that is not worth a report.
const QUIET_FAILURES: u32 = 4;
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const IDLE: Duration = Duration::from_secs(3600);
