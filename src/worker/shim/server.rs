//! The shim process: its start, its event loop, its connection to the daemon, and its exit or upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rustix::io::{FdFlags, fcntl_setfd};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};

use super::calls::{Answer, Call, Reservation};
use super::containers::Containers;
use super::jobs::{Jobs, ReadUsage};
use super::journal;
use super::layout::Layout;
use super::lock::Lock;
use super::protocol::{Connection, Event, Request, ShimSettings, VERSION};
use super::record::StopCause;
use super::routing::RoutingThread;
use super::supervisor::Supervisor;
use crate::https::Https;
use crate::linux::budget::{Budget, Claim, Pool};
use crate::linux::guard::Guard;
use crate::linux::invocation::Invocation;
use crate::linux::{cgroup, procfs, spawn, user};
use crate::network::dns::{Handover, Inherited};
use crate::network::driver::Networks;
use crate::network::firewall::Firewall;
use crate::network::peers::Report;
use crate::network::proxy::Proxy;
use crate::network::proxy::host_ports::HostPorts;
use skep_base::sys::limits::{allow_open_files, forbid_core_dumps};
use skep_base::sys::mutex;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::object::Sensitive;
use skep_base::types::workload::ProxyCounts;

#[derive(Clone, Copy, Debug)]
pub struct ServeOptions {
    /// Standard input is a connection to the daemon.
    pub is_connected: bool,
    /// The shim does not exit when it has nothing to do.
    pub stays: bool,
}

/// Makes this process the shim of a data directory, and returns when the shim is done.
pub fn serve(data_dir: &Path, options: ServeOptions, read_usage: ReadUsage) -> io::Result<()> {
    let mut inherited = spawn::inherited_descriptors();
    let daemon = options.is_connected.then(spawn::take_stdin).transpose()?;
    if options.is_connected {
        // Fails if the shim leads a session already, as it does after an upgrade.
        let _ = rustix::process::setsid();
    }
    let layout = Layout::of(data_dir);
    layout.create()?;
    enter(&layout)?;
    let lock = Lock::acquire(&Layout::current().lock(), &mut inherited)?;
    let lock =
        lock.ok_or_else(|| io::Error::new(io::ErrorKind::AddrInUse, "another shim runs on this data directory"))?;
    let dns_sockets = Inherited::take(&std::env::var(Handover::VARIABLE).unwrap_or_default(), &mut inherited);
    let mut server = Server::new(lock, options.stays, dns_sockets, &mut inherited)?;
    server.containers.recover_api(&mut inherited);
    server.proxy.recover(inherited);
    server.listen(read_usage)?;
    if let Some(daemon) = daemon {
        server.attach(daemon.into());
    }
    server.run()
}

/// Stops the shim and the tasks of a data directory, and waits for that. This process cleans up after a killed shim.
pub fn stop(data_dir: &Path) -> io::Result<()> {
    let layout = Layout::of(data_dir);
    if !layout.tasks().try_exists()? {
        return Ok(());
    }
    enter(&layout)?;
    user::become_owner_of(Path::new("."))?;
    let path = Layout::current().lock();
    let deadline = monotonic() + LOCK_PATIENCE;
    let mut has_signalled = false;
    loop {
        if let Some(lock) = Lock::acquire(&path, &mut Vec::new())? {
            let mut server = Server::new(lock, false, Inherited::default(), &mut Vec::new())?;
            server.shut_down();
            return server.run();
        }
        if has_signalled {
            // A daemon has started the next shim.
            return Ok(());
        }
        if let Some(shim) = Lock::holder(&path) {
            spawn::kill(shim.pid, SIGTERM);
            has_signalled = true;
            while shim.is_alive() {
                std::thread::sleep(STOP_POLL);
            }
        } else if monotonic() < deadline {
            std::thread::sleep(STOP_POLL);
        } else {
            return Err(io::Error::other("its lock is held by a process that cannot be found"));
        }
    }
}

/// Sets up this process as a shim in its directory.
fn enter(layout: &Layout) -> io::Result<()> {
    std::env::set_current_dir(&layout.root)?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    spawn::unblock_signals();
    forbid_core_dumps();
    allow_open_files(OPEN_FILES);
    Ok(())
}

struct Server {
    layout: Layout,
    poll: Poll,
    /// Gets a byte for each signal.
    signals: UnixStream,
    is_terminated: Arc<AtomicBool>,
    listener: Option<UnixListener>,
    jobs: Option<Jobs>,
    daemon: Option<Daemon>,
    supervisor: Supervisor,
    containers: Containers,
    /// For the directories of containers.
    guards: BTreeMap<PathBuf, (Guard, Claim)>,
    descriptors: Pool,
    proxy: Proxy,
    /// The thread of `networks` opens and closes them.
    host_ports: Arc<Mutex<HostPorts>>,
    firewall: Firewall,
    networks: Networks,
    https: Https,
    peers: Report,
    /// What a daemon has left for the next one. It may hold secrets.
    memo: Option<Sensitive>,
    /// What the last daemon has left for [`RoutingThread`]. It holds the node's key.
    manager_access: Option<Sensitive>,
    /// Runs only while no daemon is connected.
    routing: Option<RoutingThread>,
    /// The settings of the last daemon whose connection has ended.
    last_settings: Option<ShimSettings>,
    /// Wakes the loop from another thread.
    wake: Arc<dyn Fn() + Send + Sync>,
    /// The path that this shim was started from.
    program: PathBuf,
    stays: bool,
    is_stopping: bool,
    next_tick: Instant,
    /// When the loop last looked for a request.
    last_exchange: Instant,
    /// Last, so that it is released after the sockets are closed.
    lock: Lock,
}

struct Daemon {
    connection: Connection,
    settings: Option<ShimSettings>,
    is_readable: bool,
    /// The shim has hung, and has not yet read all requests that came meanwhile.
    is_backlog_stale: bool,
    /// One of those was a start.
    has_skipped_start: bool,
    /// What it was last sent.
    port_errors: Option<BTreeMap<String, String>>,
    proxy_counts: Option<ProxyCounts>,
    held_answers: Vec<HeldAnswer>,
}

/// A reservation whose container must not start before the firewall has its ports.
struct HeldAnswer {
    since: Instant,
    /// The number of the call.
    number: u64,
    reservation: Reservation,
    /// A protected route leads to the container.
    is_protected: bool,
}

impl HeldAnswer {
    /// Returns whether the container may start, or `None` while it must wait.
    fn decide(&self, firewall: &Firewall, now: Instant) -> Option<Result<(), String>> {
        let waited = now.since(self.since);
        let has_firewalled_ports = !self.reservation.firewalled.is_empty();
        let patience = if has_firewalled_ports { HOST_PORTS_PATIENCE } else { FIREWALL_PATIENCE };
        if !firewall.is_current() && waited <= patience {
            return None;
        }
        // The container would be open to everybody, while the deploy says that its port is closed.
        if has_firewalled_ports && let Some(error) = firewall.host_ports_error() {
            return Some(Err(format!(
                "cannot put its ports behind the node's firewall: {error}; that needs nftables, and the service label \
                 skep.firewall=none leaves them open"
            )));
        }
        if self.is_protected { firewall.clear_protected(waited) } else { Some(Ok(())) }
    }
}

impl Server {
    fn new(lock: Lock, stays: bool, dns_sockets: Inherited, inherited: &mut Vec<OwnedFd>) -> io::Result<Self> {
        let layout = Layout::current();
        let poll = Poll::new()?;
        layout.freezer().interrupt();
        let (signals, writer) = UnixStream::pair()?;
        signals.set_nonblocking(true)?;
        let is_terminated = Arc::new(AtomicBool::new(false));
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register(signal, is_terminated.clone())?;
        }
        for signal in [SIGTERM, SIGINT, SIGCHLD, SIGHUP] {
            signal_hook::low_level::pipe::register(signal, writer.try_clone()?)?;
        }
        register(&poll, &signals, SIGNALS, Interest::READABLE)?;
        let host_ports = Arc::new(Mutex::new(HostPorts::recover(inherited)));
        let networks = Networks::start(layout.network(), dns_sockets, host_ports.clone())?;
        let waker = Arc::new(Waker::new(poll.registry(), PROXY)?);
        // If waking fails, the next tick does the work.
        let wake = move || drop(waker.wake());
        let https = Https::recover(layout.https(), &layout.https_socket(), inherited, wake.clone())?;
        register(&poll, &https, HTTPS, Interest::READABLE)?;
        let budget = Budget::current();
        let descriptors = budget.descriptors.clone();
        let registry = poll.registry().try_clone()?;
        let mut supervisor =
            Supervisor::recover(layout.clone(), registry, descriptors.clone(), networks.departures(), inherited)?;
        let containers = Containers::recover(layout.clone(), supervisor.ports())?;
        let mut server = Self {
            proxy: Proxy::new(layout.ingress_ports(), budget, wake.clone()),
            firewall: Firewall::recover(layout.network(), containers.ports(), wake.clone()),
            containers,
            guards: BTreeMap::new(),
            peers: Report::new(layout.unreachable()),
            memo: None,
            manager_access: None,
            routing: None,
            last_settings: None,
            wake: Arc::new(wake),
            descriptors,
            supervisor,
            layout,
            poll,
            host_ports,
            networks,
            https,
            signals,
            is_terminated,
            listener: None,
            jobs: None,
            daemon: None,
            program: procfs::own_program()?,
            stays,
            is_stopping: false,
            next_tick: monotonic(),
            last_exchange: monotonic(),
            lock,
        };
        server.guard_containers();
        Ok(server)
    }

    fn listen(&mut self, read_usage: ReadUsage) -> io::Result<()> {
        // An earlier shim's socket. If it cannot be deleted, `bind` says so.
        let _ = fs::remove_file(self.layout.socket());
        let listener = UnixListener::bind(self.layout.socket())?;
        listener.set_nonblocking(true)?;
        register(&self.poll, &listener, LISTENER, Interest::READABLE)?;
        self.listener = Some(listener);
        let jobs = Jobs::listen(&self.layout.jobs_socket(), read_usage)?;
        register(&self.poll, self.jobs.insert(jobs), JOBS, Interest::READABLE)
    }

    fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(256);
        loop {
            self.supervisor.on_time();
            self.tick();
            if let Err(error) = self.exchange() {
                info!("the connection to the daemon has ended: {error}");
                // A daemon that is starting may connect without settings, only to have its ports closed.
                if let Some(settings) = self.daemon.take().and_then(|daemon| daemon.settings) {
                    self.last_settings = Some(settings);
                }
                self.supervisor.forget_pending();
                self.supervisor.set_has_daemon(false);
                self.start_routing();
            }
            self.guard_processes();
            self.proxy.exclude(&(self.supervisor.excluded() | self.containers.excluded()));
            if self.is_done() {
                self.proxy.finish();
                self.supervisor.checkpoint();
                self.networks.stop();
                self.firewall.stop();
                self.layout.freezer().interrupt();
                cgroup::remove_shared();
                journal::flush();
                return Ok(());
            }
            match self.poll.poll(&mut events, Some(self.timeout())) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {
                    for event in &events {
                        self.on_ready(event.token());
                    }
                }
            }
        }
    }

    fn is_done(&self) -> bool {
        if self.https.is_in_use() || self.networks.is_in_use() && !self.is_stopping {
            return false;
        }
        self.supervisor.is_idle()
            && (self.is_stopping
                || !(self.stays
                    || self.daemon.is_some()
                    || self.proxy.has_ports()
                    || !self.containers.is_idle()
                    || self.supervisor.has_unsaved_exits()))
    }

    fn timeout(&self) -> Duration {
        if self.daemon.as_ref().is_some_and(|daemon| daemon.is_readable) {
            return Duration::ZERO;
        }
        self.supervisor.deadline().map_or(self.next_tick, |deadline| deadline.min(self.next_tick)).since(monotonic())
    }

    fn on_ready(&mut self, token: Token) {
        match token {
            SIGNALS => {
                while self.signals.read(&mut [0; 256]).is_ok_and(|count| count > 0) {}
                // First, because a machine that shuts down may signal the tasks too. Their exit completes no job.
                if self.is_terminated.load(Ordering::Relaxed) {
                    self.shut_down();
                }
                self.supervisor.reap();
            }
            PROXY => {
                self.follow_routing();
                self.proxy.maintain();
                self.https.maintain();
            }
            HTTPS => self.https.maintain(),
            LISTENER => self.accept(),
            JOBS => {
                if let Some(job) = &self.jobs {
                    job.accept();
                }
            }
            DAEMON => {
                if let Some(daemon) = &mut self.daemon {
                    daemon.is_readable = true;
                }
            }
            token => self.supervisor.on_ready(token),
        }
    }

    fn tick(&mut self) {
        let now = monotonic();
        if now < self.next_tick {
            return;
        }
        self.next_tick = now + TICK;
        if let Some(routing) = &self.routing {
            routing.set_failed_tasks(self.supervisor.failed());
        }
        self.peers.update(&self.proxy.silences() | &self.networks.silences());
        self.networks.set_proxy_encryption(self.proxy.encryption());
        if let Some(daemon) = self.daemon.as_mut().filter(|daemon| daemon.connection.is_flushed()) {
            let counts = ProxyCounts { unreachable_peers: self.peers.count() as u64, ..self.proxy.counts() };
            if daemon.proxy_counts.replace(counts) != Some(counts) {
                daemon.connection.queue(&Event::ProxyCounts(counts));
            }
        }
        self.proxy.maintain();
        self.https.maintain();
        self.supervisor.maintain();
        self.layout.freezer().maintain();
        self.guard_containers();
        for (guard, _) in self.guards.values_mut() {
            guard.maintain();
        }
        self.lock.write_pid();
        if self.lock.is_deleted() {
            self.shut_down();
        }
        rotate_log(&self.layout.log());
    }

    /// A container that runs keeps the files that it has mounted, so one that finds no descriptor goes without a guard.
    fn guard_containers(&mut self) {
        let mut before = std::mem::take(&mut self.guards);
        for dir in self.containers.directories() {
            let new = || self.descriptors.claim(1).map(|claim| (dir.to_owned(), (Guard::new(dir), claim)));
            let entry = before.remove_entry(dir).or_else(new);
            self.guards.extend(entry);
        }
    }

    /// Gives the firewall the ports of processes, and ends the waits of those whose ports it has dealt with.
    fn guard_processes(&mut self) {
        if let Some(ports) = self.supervisor.take_process_ports() {
            self.firewall.set_process_ports(ports);
        }
        self.supervisor.pending().clear_with(monotonic(), |waited| self.firewall.clear_protected(waited));
    }

    /// Begins to follow the managers in place of the daemon, if the node has tasks, or anything that leads to other nodes.
    fn start_routing(&mut self) {
        let has_traffic =
            self.proxy.has_ports() || self.networks.is_in_use() || self.https.is_in_use() || !self.containers.is_idle();
        if (has_traffic || !self.supervisor.is_idle())
            && !self.is_stopping
            && let Some(access) = &self.manager_access
            && let Some(settings) = &self.last_settings
        {
            match RoutingThread::start(access, settings.clone(), self.wake.clone()) {
                Ok(thread) => self.routing = Some(thread),
                Err(error) => warn!("cannot follow the managers in place of the daemon: {error}"),
            }
        }
    }

    fn follow_routing(&mut self) {
        let Some(routing) = self.routing.as_ref().and_then(RoutingThread::take) else { return };
        if let Some((peers, mut route_ports)) = routing.firewall()
            && let Some(settings) = &self.last_settings
        {
            // The node's own tasks still run, even after the managers have given them up.
            if let Some(last) = &settings.route_ports {
                route_ports.own.extend(&last.own);
                route_ports.protected.clone_from(&last.protected);
            }
            self.firewall.configure(settings.node, &settings.exposure, &peers);
            self.firewall.close_to_containers(settings.listen_ip, Some(&route_ports));
        }
        self.proxy.follow(&routing);
        let routing = Arc::new(routing);
        self.networks.follow(Some(routing.clone()));
        self.https.follow(Some(routing));
    }

    /// Each thread handles one thing at a time, so lists that it has already taken are applied before a daemon's next request.
    fn stop_routing(&mut self) {
        if self.routing.take().is_some() {
            self.networks.follow(None);
            self.https.follow(None);
        }
    }

    fn shut_down(&mut self) {
        if !std::mem::replace(&mut self.is_stopping, true) {
            info!("stopping all tasks");
            self.stop_routing();
            self.layout.freezer().interrupt();
            self.https.shut_down();
            self.proxy.clear();
            self.containers.retain(&BTreeSet::new(), self.supervisor.ports());
            self.supervisor.stop_all();
            if let Some(daemon) = &mut self.daemon {
                daemon.connection.queue(&Event::Stopping);
            }
        }
    }

    fn accept(&mut self) {
        while let Some((stream, _)) = self.listener.as_ref().and_then(|listener| listener.accept().ok()) {
            if !skep_base::sys::credentials::of_peer(&stream).is_ok_and(|peer| peer.uid == rustix::process::geteuid()) {
                warn!("refused a connection from another user");
                continue;
            }
            self.stop_routing();
            if !self.is_stopping && procfs::is_own_program(&self.program) == Some(false) {
                let Err(error) = self.upgrade(&stream);
                warn!("cannot execute the new {}: {error}", self.program.display());
                self.proxy.maintain();
                mutex::lock(&self.host_ports).resume();
            }
            self.attach(stream);
        }
    }

    /// Executes the new binary. It gets the daemon's connection, the lock, the published ports with their open connections,
    /// the DNS sockets, the state of HTTPS, the locks of the tasks' directories, and the FIFOs, which lose their contents when
    /// nobody has them open.
    fn upgrade(&mut self, daemon: &UnixStream) -> io::Result<std::convert::Infallible> {
        info!("executing the new {}", self.program.display());
        journal::flush();
        self.networks.checkpoint();
        let https = self.https.handover()?;
        let mut connections = self.proxy.hand_over();
        let mut host_ports = mutex::lock(&self.host_ports);
        match host_ports.hand_over() {
            Ok(descriptors) => connections.extend(descriptors),
            Err(error) => warn!("cannot hand over the ports in host mode: {error}"),
        }
        self.supervisor.checkpoint();
        let mut command = Command::new(&self.program);
        command.args(Invocation::ConnectedShim { data_dir: &fs::canonicalize("..")?, stays: self.stays }.arguments());
        command.stdin(OwnedFd::from(daemon.try_clone()?));
        let dns = self.networks.handover();
        command.env(Handover::VARIABLE, dns.list());
        let guards = self.guards.values().filter_map(|(guard, _)| guard.descriptor());
        let kept =
            self.supervisor.kept_descriptors().chain(guards).chain(self.proxy.sockets()).chain(dns.descriptors());
        let kept = kept.chain(https.descriptors.iter().chain(&connections).map(OwnedFd::as_fd));
        let kept: Vec<_> = kept.chain(self.containers.sockets()).chain([self.lock.as_fd()]).collect();
        // Copies would need as many descriptors again.
        let set = |flags| kept.iter().try_for_each(|descriptor| fcntl_setfd(descriptor, flags));
        let error = set(FdFlags::empty()).map_or_else(io::Error::from, |()| command.exec());
        let recovered = spawn::recover_from_failed_exec();
        set(FdFlags::CLOEXEC)?;
        recovered?;
        Err(error)
    }

    /// Only one daemon runs on a data directory, so a new connection replaces the old one.
    fn attach(&mut self, stream: UnixStream) {
        let registered = register(&self.poll, &stream, DAEMON, Interest::READABLE | Interest::WRITABLE);
        let mut connection = match registered.and_then(|()| Connection::new(stream)) {
            Ok(connection) => connection,
            Err(error) => return warn!("cannot take the daemon's connection: {error}"),
        };
        let unavailable = user::check_privileges().err().map(|error| error.to_string());
        let memo = self.memo.clone();
        connection.queue(&Event::Hello {
            version: VERSION,
            unavailable,
            memo,
            takes_differences: true,
            follows_managers: true,
            has_guards: true,
            serves_maps: self.supervisor.serves_maps(),
        });
        self.supervisor.forget_pending();
        connection.queue(&Event::Tasks(self.supervisor.take_all()));
        if self.is_stopping {
            connection.queue(&Event::Stopping);
        }
        self.daemon = Some(Daemon {
            connection,
            settings: None,
            is_readable: true,
            is_backlog_stale: false,
            has_skipped_start: false,
            port_errors: None,
            proxy_counts: None,
            held_answers: Vec::new(),
        });
    }

    /// Starts processes, handles requests, and sends what has changed. It does little of each, so that statuses and output
    /// flow while many tasks start.
    fn exchange(&mut self) -> io::Result<()> {
        let now = monotonic();
        if now.since(std::mem::replace(&mut self.last_exchange, now)) > HANG
            && let Some(daemon) = &mut self.daemon
        {
            daemon.is_backlog_stale = true;
            daemon.is_readable = true;
            daemon.has_skipped_start |= self.supervisor.forget_pending();
        }
        if let Some(settings) = self.daemon.as_ref().and_then(|daemon| daemon.settings.as_ref()) {
            self.supervisor.start_ready(settings, now + BURST_TIME);
        }
        self.receive()?;
        let Some(Daemon { connection, port_errors, held_answers, .. }) = &mut self.daemon else { return Ok(()) };
        for held in std::mem::take(held_answers) {
            match held.decide(&self.firewall, now) {
                Some(result) => {
                    connection.queue(&Event::Answer(held.number, result.map(|()| Answer::Reserved(held.reservation))));
                }
                None => held_answers.push(held),
            }
        }
        let sent = connection.flush().and_then(|()| {
            if connection.is_flushed() {
                for (id, status) in self.supervisor.take_changed() {
                    connection.queue(&Event::Status(id, status));
                }
                for id in self.supervisor.pending().take_prepared(now) {
                    connection.queue(&Event::Prepared(id));
                }
                if port_errors.as_ref() != Some(self.proxy.errors()) {
                    connection.queue(&Event::PortErrors(port_errors.insert(self.proxy.errors().clone()).clone()));
                }
            }
            connection.flush()
        });
        // The last requests of a daemon that has closed the connection are still read.
        sent.or_else(|error| if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) })
    }

    /// Handles one request, or several if they start processes.
    ///
    /// After a fork, each page that the shim writes costs a fault. Work that several starts do between the same two forks
    /// shares those faults.
    fn receive(&mut self) -> io::Result<()> {
        let until = monotonic() + BURST_TIME;
        while let Some(daemon) = self.daemon.as_mut().filter(|daemon| daemon.is_readable) {
            let Some(request) = daemon.connection.receive::<Request>()? else {
                if daemon.has_skipped_start {
                    // On its next connection the daemon repeats the starts that are still due.
                    return Err(io::Error::other("its requests are out of date"));
                }
                daemon.is_readable = false;
                daemon.is_backlog_stale = false;
                break;
            };
            let is_start = matches!(request, Request::Start(_));
            self.on_request(request)?;
            if !is_start || self.supervisor.pending().len() >= BURST_STARTS || monotonic() >= until {
                break;
            }
        }
        Ok(())
    }

    fn on_request(&mut self, request: Request) -> io::Result<()> {
        let Some(daemon) = &mut self.daemon else { return Ok(()) };
        match (request, &daemon.settings) {
            (Request::Configure(mut settings), _) => {
                if let Some(memo) = settings.memo.take() {
                    self.memo = Some(memo).filter(|memo| !memo.0.is_empty());
                }
                if let Some(access) = settings.manager_access.take() {
                    self.manager_access = Some(access).filter(|access| !access.0.is_empty());
                }
                self.proxy.set_node(settings.node);
                self.proxy.configure(settings.listen_ip, &settings.exposure);
                self.firewall.configure(settings.node, &settings.exposure, &settings.peers);
                self.firewall.close_to_containers(settings.listen_ip, settings.route_ports.as_ref());
                daemon.settings = Some(settings);
                self.supervisor.set_has_daemon(true);
            }
            (Request::LeaveFree(listeners), _) => self.proxy.leave_free(listeners),
            (_, None) => return Err(io::Error::other("it sent a request before its settings")),
            // The daemon repeats the request to the next shim.
            (Request::Publish(_) | Request::ChangeBackends(_) | Request::Call(..), _) if self.is_stopping => {}
            // The task ends without having started.
            (Request::Start(spec), _) if self.is_stopping => self.supervisor.stop(spec.id, StopCause::ShimStopped),
            (Request::StartContainer(spec), _) if self.is_stopping => {
                self.supervisor.stop(spec.plan.task, StopCause::ShimStopped)
            }
            // The task may have run on another node meanwhile.
            (Request::Start(_) | Request::StartContainer(_), _) if daemon.is_backlog_stale => {
                daemon.has_skipped_start = true
            }
            (Request::Start(spec), Some(settings)) => self.supervisor.start(*spec, settings),
            (Request::Permit(id, end_ns), _) => self.supervisor.pending().permit(id, Instant::from_nanos(end_ns)),
            (Request::StartContainer(spec), _) => self.supervisor.start_container(&spec),
            (Request::Stop(id), _) => self.supervisor.stop(id, StopCause::Requested),
            (Request::Remove(id), _) => self.supervisor.remove(id),
            (Request::Publish(ports), Some(settings)) => self.proxy.publish(settings.listen_ip, ports),
            (Request::ChangeBackends(changes), _) => {
                self.proxy
                    .change(&changes)
                    .map_err(|_| io::Error::other("it has changed ports that the shim lacks"))?;
            }
            (Request::Call(number, call), Some(settings)) => {
                let reserving =
                    if let Call::Reserve(task, needs) = &call { Some((*task, needs.is_protected)) } else { None };
                match &call {
                    Call::Release(task) => self.firewall.retain(|other| other != task),
                    Call::Retain(kept) => self.firewall.retain(|task| kept.contains(task)),
                    _ => {}
                }
                match (reserving, self.containers.answer(call, settings, self.supervisor.ports())) {
                    (Some((task, is_protected)), Ok(Answer::Reserved(reservation))) => {
                        self.firewall.add(task, &reservation.ports, &reservation.firewalled);
                        daemon.held_answers.push(HeldAnswer { since: monotonic(), number, reservation, is_protected });
                    }
                    (_, answer) => {
                        daemon.connection.queue(&Event::Answer(number, answer.map_err(|error| error.to_string())))
                    }
                }
                if reserving.is_some() {
                    self.guard_containers();
                }
            }
            (Request::Clear, _) => {
                self.memo = None;
                self.manager_access = None;
                self.containers.retain(&BTreeSet::new(), self.supervisor.ports());
                self.proxy.clear();
                self.supervisor.remove_all();
                self.networks.clear();
                self.https.clear();
                self.firewall.clear();
            }
        }
        Ok(())
    }
}

/// The log is this process's standard error, so it is copied and truncated. A failure has no other place to be logged.
fn rotate_log(log: &Path) {
    if fs::metadata(log).is_ok_and(|log| log.len() > MAX_LOG_BYTES) {
        let _ = (fs::copy(log, log.with_extension("1")), File::create(log));
    }
}

fn register(poll: &Poll, source: &impl AsFd, token: Token, interest: Interest) -> io::Result<()> {
    poll.registry().register(&mut SourceFd(&source.as_fd().as_raw_fd()), token, interest)
}

const SIGNALS: Token = Token(0);
const LISTENER: Token = Token(1);
const DAEMON: Token = Token(2);
const PROXY: Token = Token(3);
const JOBS: Token = Token(4);
const HTTPS: Token = Token(5);
/// How often the shim checks that its directory exists, and retries ports.
const TICK: Duration = Duration::from_secs(1);
/// The loop turns at least once in a tick. After a pause this long, the shim takes itself to have hung.
const HANG: Duration = Duration::from_millis(2500);
/// One turn of the loop reads requests to start for this long at most, and starts processes for as long. The limit also ends
/// a turn in which the shim has hung, so that the next turn notices the hang.
const BURST_TIME: Duration = Duration::from_millis(25);
/// With this many pending processes, a turn reads only one request. A process that is pending for long needs a new permit.
const BURST_STARTS: usize = 16;
/// An `nft` that hangs holds up no container for longer.
const FIREWALL_PATIENCE: Duration = Duration::from_secs(2);
/// It is less than the daemon waits for an answer.
const HOST_PORTS_PATIENCE: Duration = Duration::from_secs(10);
const MAX_LOG_BYTES: u64 = 1 << 20;
/// Enough for the largest [`Budget`].
const OPEN_FILES: u64 = 1 << 18;
/// A shim writes its pid just after it has taken the lock.
const LOCK_PATIENCE: Duration = Duration::from_secs(5);
const STOP_POLL: Duration = Duration::from_millis(5);
