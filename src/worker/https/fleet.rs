//! Manages the HAProxy processes, called generations, and their listeners. The newest process accepts connections,
//! while the older processes finish their requests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;

use socket2::Socket;

use super::generation::{Binding, CANNOT_PREPARE, DialFrom, FixedConfig, Generation, Start};
use super::idle::IdleWatch;
use super::keys::{Keys, Listing};
use super::program::Program;
use super::protocol::Plan;
use super::sites::RouteConfigs;
use super::table::Table;
use super::{config, handshakes, log, ports};
use crate::linux::net::in_namespace;
use crate::linux::procfs::uptime_ms;
use crate::network::proxy::is_local;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::error::{Context as _, describe};
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault};
use skep_base::types::workload::tunnel::DRAIN_LIMIT;

/// All running processes of HAProxy, and the sockets that they share.
#[derive(Default)]
pub struct Fleet {
    /// The directory with the record and the admin socket of each generation.
    pub dir: PathBuf,
    /// The generation that accepts new connections.
    pub serving: Option<Generation>,
    /// The older HAProxy processes, oldest first. Most have been told to stop. A process in which requests wait for a
    /// task is told to stop only after it has passed those requests on.
    pub formers: Vec<Generation>,
    pub listeners: BTreeMap<SocketAddr, Socket>,
    /// The writing and the reading end of the socket to which all generations log.
    pub log: Option<[OwnedFd; 2]>,
    /// The number of consecutive failures. A failure is a start that fails, or a process that ends soon after its
    /// start.
    failures: u32,
    /// The earliest time of the next start.
    retry_ms: u64,
    /// Why the last start has failed.
    failure: Option<EntryFault>,
    /// HAProxy's first alert from its last crash. It is set only while HAProxy keeps crashing.
    crashes: Option<String>,
}

/// The inputs from which the serving HAProxy process is configured.
pub struct Desired<'a> {
    pub plan: &'a Plan,
    pub routes: &'a RouteConfigs,
    pub program: Result<&'a Program, &'a EntryFault>,
    pub namespace: &'a Namespace,
}

impl Desired<'_> {
    /// Returns the binary and the configuration for a new process, or `None` if no usable HAProxy is installed.
    fn fixed_config(&self, binding: &Binding) -> Option<FixedConfig> {
        let program = self.program.ok()?;
        let ports: Vec<_> = binding.listeners.iter().map(SocketAddr::port).collect();
        let is_tunnelled = self.plan.namespace.is_some();
        let head = config::head(&self.plan.config, self.routes, &ports, program.capacity, is_tunnelled);
        Some(FixedConfig { program: program.file.clone(), head })
    }
}

/// The present state of the network namespace that the plan names.
pub struct Namespace {
    pub dial_from: DialFrom,
    file: Option<File>,
    /// Why the namespace cannot be entered.
    pub error: Option<String>,
}

impl Namespace {
    /// Opens the plan's namespace, and tests that it can be entered.
    pub fn open(plan: &Plan) -> Self {
        let Some(path) = &plan.namespace else { return Self { dial_from: DialFrom::Host, file: None, error: None } };
        let open = || {
            let file = File::open(path)?;
            let metadata = file.metadata()?;
            Ok((metadata.ino(), file))
        };
        match in_namespace(path, open) {
            Ok((inode, file)) => Self { dial_from: DialFrom::Namespace(inode), file: Some(file), error: None },
            Err(error) => Self { dial_from: DialFrom::Nowhere, file: None, error: Some(describe(&error)) },
        }
    }
}

impl Fleet {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, ..Self::default() }
    }

    /// Returns all generations, oldest first.
    pub fn all(&self) -> impl Iterator<Item = &Generation> {
        self.formers.iter().chain(&self.serving)
    }

    /// Applies the desired configuration, by changing the running HAProxy or by starting a new process. Returns `true`
    /// if everything is applied. After `false`, only a part may be applied, and the call must be repeated.
    pub fn follow(&mut self, wanted: &Desired<'_>, keys: &mut Keys) -> bool {
        let Desired { plan, routes, namespace, .. } = *wanted;
        let listeners = ports::addresses(plan).into_iter().collect();
        let binding = Binding { dial_from: namespace.dial_from, listeners };
        // This is `None` if no usable HAProxy is installed, so that no new process can start.
        let fixed_config = wanted.fixed_config(&binding);
        let now = Timestamp(wall_ms());
        let choose_certificates = |keys: &Keys| handshakes::listings(keys, routes, &plan.config, now);
        keys.choose_default(plan.config.default_certificate.as_deref(), now);

        // Start a new process if runtime commands cannot apply the change.
        let can_keep_process =
            self.serving.as_ref().is_some_and(|serving| serving.can_serve(fixed_config.as_ref(), &binding, routes));
        if can_keep_process {
            // No start is needed, so an earlier failed start no longer matters.
            self.failure = None;
        } else if let Some(fixed_config) = &fixed_config
            && self.may_start(binding.dial_from)
        {
            let abilities = wanted.program.map(|program| program.abilities).unwrap_or_default();
            let table = Table::new(routes, &plan.config).for_build(abilities);
            let mut start_result = match self.bind(&binding) {
                Ok(()) => self.start(fixed_config, &binding, &table, choose_certificates(keys), keys, namespace),
                Err(fault) => Err(fault),
            };
            if let Ok(generation) = &mut start_result {
                generation.state.idle_watch = IdleWatch::new(plan.config.idle_timeout_ms);
            }
            self.on_start(start_result);
        }

        // Stop or update the older processes.
        self.follow_encryption(plan.namespace.is_some());
        self.follow_holding_formers(routes, binding.dial_from);

        // The serving process cannot be updated if its backends are unknown.
        let Some(serving) = &mut self.serving else { return false };
        if serving.state.table.is_none() {
            return false;
        }
        let fits_plan = serving.can_serve(fixed_config.as_ref(), &binding, routes);

        // Update its certificates, flags and servers. A process in the wrong network namespace gets no routes, because
        // the addresses of the servers mean something else there.
        serving.follow_keys(keys, choose_certificates);
        serving.follow_default(keys);
        let no_routes = RouteConfigs::new();
        let usable_routes = if serving.binding.dial_from == binding.dial_from { routes } else { &no_routes };
        serving.change(|table| [table.set_flags(&plan.config), table.follow(usable_routes)].concat());

        // A failed command clears `fixed`. A route whose requests have just begun to wait needs a second update.
        let have_commands_succeeded = serving.state.fixed.is_some();
        let needs_second_update = serving.state.table.as_ref().is_some_and(Table::is_beginning_hold);
        fits_plan && have_commands_succeeded && !needs_second_update
    }

    /// Updates the servers of the old HAProxy processes in which requests wait for a task. Such a process is told to
    /// stop when its last request has stopped waiting, or at once if the process is in the wrong network namespace.
    fn follow_holding_formers(&mut self, routes: &RouteConfigs, dial_from: DialFrom) {
        for former in self.formers.iter_mut().filter(|former| former.state.retired_ms.is_none()) {
            let is_in_right_namespace = former.binding.dial_from == dial_from;
            if is_in_right_namespace {
                former.change(|table| table.follow(routes));
            }
            if !is_in_right_namespace || !former.is_holding() {
                former.retire(uptime_ms());
            }
        }
    }

    /// Whether a new HAProxy process may start now.
    fn may_start(&self, dial_from: DialFrom) -> bool {
        // Wait for the end of the pause after a failure.
        let now_ms = uptime_ms();
        if now_ms < self.retry_ms {
            return false;
        }

        // A missing process, or one in the wrong network namespace, is replaced at once.
        let Some(serving) = &self.serving else { return true };
        if serving.binding.dial_from != dial_from {
            return true;
        }

        // While many old processes still take requests, starts are spaced out, so that one start covers many changes.
        let busy_former_count = self.formers.iter().filter(|former| former.takes_requests(now_ms)).count();
        busy_former_count < MAX_RECENT || now_ms >= serving.state.started_ms + BATCH_MS
    }

    /// Ends the pause after a failed start, because a new plan may fix the failure.
    pub fn retry_now(&mut self) {
        if self.failure.as_ref().is_some_and(|fault| fault.cause == EntryCause::Failed) {
            self.retry_ms = 0;
        }
    }

    /// Binds the missing listeners. It binds all or none, so that no client waits at a port that nobody serves.
    fn bind(&mut self, binding: &Binding) -> Result<(), EntryFault> {
        let mut new_listeners = Vec::new();
        for &address in &binding.listeners {
            if self.listeners.contains_key(&address) {
                continue;
            }
            match ports::bind(address) {
                Ok(socket) => new_listeners.push((address, socket)),
                Err(error) if error.kind() == std::io::ErrorKind::AddrInUse && self.occupies(address) => {
                    // The proxy itself has the port. Release the port, and begin again.
                    drop(new_listeners);
                    self.release_port(address, binding);
                    return self.bind(binding);
                }
                Err(error) => return Err(ports::explain(&error, address)),
            }
        }
        self.listeners.extend(new_listeners);
        Ok(())
    }

    /// Makes all HAProxy processes close their listeners, so that `address` can be bound. The shim keeps only the
    /// listeners that `binding` needs and that do not conflict with `address`.
    fn release_port(&mut self, address: SocketAddr, binding: &Binding) {
        self.retire_all();
        self.listeners.retain(|bound, _| binding.listeners.contains(bound) && !overlap(*bound, address));
        std::thread::sleep(RELEASE_PAUSE);
    }

    /// Whether a listener of the shim or of the serving HAProxy process conflicts with `address`. HAProxy can have a
    /// listener that the shim lacks, if an earlier shim was killed.
    fn occupies(&self, address: SocketAddr) -> bool {
        let haproxy_addresses = self.serving.iter().flat_map(|serving| &serving.binding.listeners);
        self.listeners.keys().chain(haproxy_addresses).any(|bound| overlap(*bound, address))
    }

    /// Starts a new HAProxy process. One bad certificate makes the start fail, so a failed start is repeated with only
    /// the certificates that HAProxy has accepted before. The caller adds the remaining certificates at run time.
    fn start(
        &mut self,
        fixed: &FixedConfig,
        binding: &Binding,
        table: &Table,
        mut listings: BTreeSet<Listing>,
        keys: &Keys,
        namespace: &Namespace,
    ) -> Result<Generation, EntryFault> {
        let start_fault = |error: io::Error| EntryFault { cause: EntryCause::Failed, detail: error.to_string() };
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)
            .context(CANNOT_PREPARE)
            .map_err(start_fault)?;
        let highest_number = self.all().map(|generation| generation.number).max().unwrap_or(0);
        let number = highest_number + 1;

        // All generations share the log's sockets, which the first start creates.
        let log_sockets = match self.log.take() {
            Some(existing_sockets) => existing_sockets,
            None => log::sockets().context(CANNOT_PREPARE).map_err(start_fault)?,
        };
        let [log_writer, log_reader] = &*self.log.insert(log_sockets);
        let log = [log_writer.as_fd(), log_reader.as_fd()];

        // Collect the other descriptors that the process needs.
        let mut listeners = Vec::new();
        for address in &binding.listeners {
            if let Some(socket) = self.listeners.get(address) {
                listeners.push(socket.as_fd());
            }
        }
        let namespace = namespace.file.as_ref().map(File::as_fd);

        // This loop runs at most twice.
        loop {
            let start =
                Start { fixed, binding, table, listings: &listings, keys, log, listeners: &listeners, namespace };
            let start_error = match Generation::start(&self.dir, number, &start, uptime_ms()) {
                Ok(generation) => return Ok(generation),
                Err(error) => error,
            };
            let has_untested_certificate = listings.iter().any(|listing| !keys.is_accepted(&listing.digest));
            if !has_untested_certificate {
                return Err(start_fault(start_error));
            }
            listings.retain(|listing| keys.is_accepted(&listing.digest));
        }
    }

    /// Lets a new generation take over from the serving one, or schedules the retry of a failed start.
    fn on_start(&mut self, start_result: Result<Generation, EntryFault>) {
        match start_result {
            Ok(generation) => self.switch_to(generation),
            Err(fault) => self.on_failed_start(fault),
        }
    }

    /// Makes a new HAProxy process the serving one, and moves the old process to `formers`.
    fn switch_to(&mut self, new_generation: Generation) {
        info!("haproxy serves as pid {}", new_generation.child.pid());
        if let Some(mut old_generation) = self.serving.take() {
            if old_generation.is_holding() && old_generation.binding == new_generation.binding {
                // Requests wait in the old process for a task. A stopping process could not be given that task.
                old_generation.stop_accepting();
            } else {
                old_generation.retire(uptime_ms());
            }
            self.formers.push(old_generation);
        }
        self.listeners.retain(|address, _| new_generation.binding.listeners.contains(address));
        self.serving = Some(new_generation);
        self.failure = None;
    }

    /// Records why a start has failed, and schedules the retry.
    fn on_failed_start(&mut self, fault: EntryFault) {
        let is_new_fault = self.failure.as_ref() != Some(&fault);
        if is_new_fault {
            warn!("{}", fault.detail);
        }

        self.back_off();
        if fault.cause == EntryCause::Failed {
            // `back_off` sets no pause after the first failure, but a failed start always needs a pause.
            self.retry_ms = self.retry_ms.max(uptime_ms() + FIRST_RETRY_MS);
        } else {
            // A port is taken or forbidden. The bind is retried at a fixed interval, so the back-off is undone.
            self.failures = 0;
            self.retry_ms = uptime_ms() + PORT_RETRY_MS;
        }
        self.failure = Some(fault);
    }

    /// Counts a failure, and delays the next start. The first failure causes no delay.
    fn back_off(&mut self) {
        let pause_ms =
            if self.failures == 0 { 0 } else { Backoff::new(FIRST_RETRY_MS, MAX_RETRY_MS).doubled(self.failures - 1) };
        self.retry_ms = uptime_ms() + pause_ms;
        self.failures += 1;
        // Close the ports while HAProxy keeps failing. A load balancer notices a closed port sooner than a silent one.
        if self.serving.is_none() && self.failures > MAX_QUIET_FAILURES {
            self.listeners.clear();
        }
    }

    /// Drains the HAProxy processes that were started before encryption was turned on or off. They finish their
    /// requests within [`DRAIN_LIMIT`], and do not stay for idle clients.
    fn follow_encryption(&mut self, is_encrypted: bool) {
        // Without a successor, the node would go on sending new requests in the clear.
        if is_encrypted && self.serving.as_ref().is_some_and(|serving| serving.binding.dial_from == DialFrom::Host) {
            self.retire();
        }
        for former in &mut self.formers {
            let is_outdated = match former.binding.dial_from {
                DialFrom::Host => is_encrypted,
                DialFrom::Namespace(_) => !is_encrypted,
                DialFrom::Nowhere => false,
            };
            former.state.has_other_addresses = is_outdated;
            if is_outdated && !former.state.is_draining && !dials_only_own_node(former) {
                former.state.is_draining = true;
                former.state.idle_watch = Some(IdleWatch::urgent());
                former.kill_by(uptime_ms() + DRAIN_LIMIT.as_millis() as u64);
            }
        }
    }

    /// Returns the number of connections that hold up a switch of the encryption. A process counts until it has ended.
    pub fn draining_count(&self) -> u64 {
        let draining = self.formers.iter().filter(|former| former.state.is_draining);
        draining.map(|former| former.state.connections.max(1)).sum()
    }

    /// Tells the serving HAProxy process to stop gracefully, and moves it to `formers`.
    fn retire(&mut self) {
        if let Some(mut generation) = self.serving.take() {
            generation.retire(uptime_ms());
            self.formers.push(generation);
        }
    }

    /// Tells every HAProxy process to close its listeners and stop gracefully, even if requests wait in it for a task.
    fn retire_all(&mut self) {
        self.retire();
        for former in &mut self.formers {
            former.retire(uptime_ms());
        }
    }

    /// Closes the ports. Open requests get `limit_ms` to finish.
    pub fn stop(&mut self, limit_ms: u64) {
        self.retire_all();
        self.listeners.clear();
        for former in &mut self.formers {
            former.kill_by(uptime_ms() + limit_ms);
        }
        self.failures = 0;
        self.retry_ms = 0;
        self.failure = None;
        self.crashes = None;
    }

    /// Notices processes that have ended and requests that have finished. Returns whether a new generation is needed.
    pub fn observe(&mut self, routes: &RouteConfigs) -> bool {
        let now_ms = uptime_ms();

        // Notice a crash of the serving process. It is reported only after several failures in a row.
        let crashed = self.serving.take_if(|serving| serving.child.reap_if_ended());
        if let Some(crashed) = &crashed {
            warn!("haproxy (pid {}) has ended{}", crashed.child.pid(), crashed.first_alert());
            self.back_off();
            self.crashes = if self.failures >= MAX_QUIET_FAILURES { Some(crashed.first_alert()) } else { None };
        }

        // Forget earlier failures once the serving process has run for a while.
        let is_stable = self.serving.as_ref().is_some_and(|serving| now_ms > serving.state.started_ms + STABLE_MS);
        if is_stable && self.failure.is_none() {
            self.failures = 0;
            self.crashes = None;
        }

        for generation in self.formers.iter_mut().chain(&mut self.serving) {
            generation.observe(routes, now_ms);
        }

        // Drop the old processes that have ended or are overdue. Dropping a process kills it.
        self.formers.retain(|former| {
            let is_overdue = former.state.kill_ms.is_some_and(|kill_ms| now_ms >= kill_ms);
            let has_ended = former.child.reap_if_ended();
            !has_ended && !is_overdue
        });
        self.limit_lasting_formers(now_ms);

        let is_marked_for_replacement = self.serving.as_ref().is_some_and(|serving| serving.state.fixed.is_none());
        crashed.is_some() || is_marked_for_replacement
    }

    /// Limits the old HAProxy processes that only finish long requests, such as WebSockets. If there are more than
    /// [`MAX_LASTING`], kills the process with the fewest connections.
    fn limit_lasting_formers(&mut self, now_ms: u64) {
        let lasting_formers: Vec<(usize, &Generation)> =
            self.formers.iter().enumerate().filter(|(_, former)| !former.takes_requests(now_ms)).collect();
        if lasting_formers.len() <= MAX_LASTING {
            return;
        }
        let least_used = lasting_formers.into_iter().min_by_key(|(_, former)| former.state.connections);
        if let Some((index, _)) = least_used {
            // The process is killed when `former` is dropped.
            let former = self.formers.remove(index);
            warn!(
                "ended a former haproxy and its {} connections, because {MAX_LASTING} others remain",
                former.state.connections
            );
        }
    }

    /// Whether the node's report covers everything that the old HAProxy processes do. It does not if a process may still
    /// send requests, and its servers are unknown because the shim that started it was killed.
    pub fn is_accounted_for(&self) -> bool {
        self.formers.iter().all(|former| former.state.table.is_some() || !former.takes_requests(uptime_ms()))
    }

    /// Returns why HAProxy does not start, or that it keeps crashing.
    pub fn fault(&self) -> Option<EntryFault> {
        if let Some(failure) = &self.failure {
            return Some(failure.clone());
        }
        let alert = self.crashes.as_ref()?;
        Some(EntryFault { cause: EntryCause::Failed, detail: format!("haproxy keeps ending{alert}") })
    }
}

/// Whether a process is known to send no request over the network, so that encryption does not concern it.
fn dials_only_own_node(generation: &Generation) -> bool {
    let hosts: BTreeSet<_> = generation.servers().map(|(_, server)| server.address.ip()).collect();
    let is_on_host = generation.binding.dial_from == DialFrom::Host;
    // A script may ask a login service, whose tasks are not among the servers.
    let are_all_known = generation.state.table.as_ref().is_some_and(|table| table.script.is_empty());
    is_on_host && are_all_known && hosts.into_iter().all(is_local)
}

/// Whether two listeners would compete for the same connections.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let has_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    one == other || (one.port() == other.port() && has_wildcard)
}

/// While this many old HAProxy processes still take requests, a new process starts at most every [`BATCH_MS`].
const MAX_RECENT: usize = 4;
const BATCH_MS: u64 = 1000;
/// The most former generations that are kept only for long requests, such as WebSockets.
const MAX_LASTING: usize = 8;
/// After this many consecutive failures, HAProxy's crashes are reported. One further failure closes the ports.
const MAX_QUIET_FAILURES: u32 = 4;
const FIRST_RETRY_MS: u64 = 250;
const MAX_RETRY_MS: u64 = 10_000;
const PORT_RETRY_MS: u64 = 2000;
/// A generation that has run this long resets the count of failures.
const STABLE_MS: u64 = 10_000;
/// How long a stopping HAProxy process gets to close its listeners, before the shim binds their ports again.
const RELEASE_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
