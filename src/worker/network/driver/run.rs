//! The `networks` thread.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use rustix::event::PollFlags;

use super::container_mtus::ContainerMtus;
use super::cut_off::CutOffRules;
use super::gateway::GatewayRules;
use super::hosts::HostCache;
use super::journal::Journal;
use super::preference::{self, Target, Verdicts};
use super::probes::Probes;
use super::watch::Watch;
use super::{PATIENCE, Request, load, receive, send};
use crate::executor::access::Reply;
use crate::network::departures::Departures;
use crate::network::dns::{Dns, Handover, Inherited, Place, Zone};
use crate::network::files::{self, StateFiles};
use crate::network::overlay::{self, Kernel};
use crate::network::peers::Silence;
use crate::network::proxy::host_ports::HostPorts;
use crate::network::routing::Routing;
use crate::network::sandbox::Sandboxes;
use crate::network::state::{NetworkErrors, NetworkState, Resolver, TunnelStatus};
use crate::network::tunnel::Tunnel;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::sys::wake::Wake;
use skep_base::types::workload::difference::EndpointChange;
use skep_base::types::workload::network::{Overlay, OverlayEndpoint};
use skep_base::types::workload::tunnel::Encryption;

/// The handle of the thread.
#[derive(Debug)]
pub struct Networks {
    files: StateFiles,
    shared: Arc<Shared>,
    thread: Option<Thread>,
}

#[derive(Debug)]
struct Shared {
    wake: Wake,
    is_in_use: AtomicBool,
    must_clear: AtomicBool,
    must_save: AtomicBool,
    must_stop: AtomicBool,
    silences: Mutex<BTreeSet<Silence>>,
    proxy_encryption: Mutex<Option<Encryption>>,
    routing: Mutex<Option<Arc<Routing>>>,
    handover: Mutex<Handover>,
    departures: Departures,
}

impl Networks {
    /// Serves the state in the file, and listens for the daemon.
    pub fn start(files: StateFiles, inherited: Inherited, host_ports: Arc<Mutex<HostPorts>>) -> io::Result<Self> {
        // An earlier shim's socket. If it cannot be deleted, `bind` says so.
        let _ = fs::remove_file(files.networks_socket());
        let listener = UnixListener::bind(files.networks_socket())?;
        listener.set_nonblocking(true)?;
        let state = load(&files);
        let tunnel = Tunnel::load(files.clone());
        let shared = Arc::new(Shared {
            wake: Wake::new()?,
            is_in_use: AtomicBool::new(!state.is_empty() || tunnel.state().is_some_and(|it| it.is_used)),
            must_clear: AtomicBool::new(false),
            must_save: AtomicBool::new(false),
            must_stop: AtomicBool::new(false),
            silences: Mutex::default(),
            proxy_encryption: Mutex::default(),
            routing: Mutex::default(),
            handover: Mutex::default(),
            departures: Departures::default(),
        });
        let runner = Runner {
            sandboxes: Sandboxes::new(files.forwarding(), host_ports),
            files: files.clone(),
            shared: shared.clone(),
            kernel: Kernel::new(state.node),
            state,
            is_saved: true,
            journal: Journal::default(),
            tunnel,
            mtus: ContainerMtus::default(),
            hosts: HostCache::default(),
            dns: None,
            inherited,
            gateway: GatewayRules::default(),
            cut_off: CutOffRules::default(),
            probes: None,
            verdicts: Verdicts::new(),
            errors: NetworkErrors::new(),
            check_at: monotonic(),
            watch: None,
        };
        Ok(Self { files, shared, thread: Some(thread::spawn("networks", move || runner.run(&listener))?) })
    }

    pub fn is_in_use(&self) -> bool {
        self.shared.is_in_use.load(Ordering::SeqCst)
    }

    /// Has the whole state saved in place of the journal, and waits a moment for that. The next binary may be one of version
    /// 0.4.0, which reads no journal.
    pub fn checkpoint(&self) {
        let deadline = monotonic() + SAVE_PATIENCE;
        while self.files.networks_journal().exists() && monotonic() < deadline {
            self.shared.must_save.store(true, Ordering::SeqCst);
            self.shared.wake.wake();
            std::thread::sleep(SAVE_POLL);
        }
    }

    /// The sockets of the DNS server, for the next binary.
    pub fn handover(&self) -> Handover {
        lock(&self.shared.handover).clone()
    }

    pub fn departures(&self) -> Departures {
        self.shared.departures.clone()
    }

    /// The nodes that do not answer.
    pub fn silences(&self) -> BTreeSet<Silence> {
        lock(&self.shared.silences).clone()
    }

    /// For the tunnel's report. `None` if the proxy has no ports.
    pub fn set_proxy_encryption(&self, encryption: Option<Encryption>) {
        *lock(&self.shared.proxy_encryption) = encryption;
    }

    /// Has the overlays and the tunnel follow the managers' lists. `None` withdraws lists that the thread has not taken yet.
    pub fn follow(&self, routing: Option<Arc<Routing>>) {
        *lock(&self.shared.routing) = routing;
        self.shared.wake.wake();
    }

    /// Removes all overlays and the tunnel, and deletes their files.
    pub fn clear(&self) {
        self.shared.must_clear.store(true, Ordering::SeqCst);
        self.shared.wake.wake();
    }

    /// Removes all overlays and the tunnel's device, and waits for that.
    pub fn stop(&mut self) {
        self.shared.must_stop.store(true, Ordering::SeqCst);
        self.shared.wake.wake();
        if self.thread.take().is_some_and(|thread| !thread.join(STOP_PATIENCE)) {
            warn!("the overlay networks were not removed in time");
        }
    }
}

struct Runner {
    files: StateFiles,
    shared: Arc<Shared>,
    state: NetworkState,
    is_saved: bool,
    journal: Journal,
    kernel: Kernel,
    tunnel: Tunnel,
    mtus: ContainerMtus,
    sandboxes: Sandboxes,
    hosts: HostCache,
    /// Started with the first overlay.
    dns: Option<Dns>,
    /// Empty once names are served.
    inherited: Inherited,
    gateway: GatewayRules,
    cut_off: CutOffRules,
    /// Runs while there are other nodes to probe.
    probes: Option<Probes>,
    verdicts: Verdicts,
    errors: NetworkErrors,
    check_at: Instant,
    /// Runs while there is something to repair.
    watch: Option<Watch>,
}

impl Runner {
    fn run(mut self, listener: &UnixListener) {
        if self.state.is_empty() {
            self.forget();
        } else {
            // Containers are waiting for names, and the kernel's state is probably intact.
            self.serve_names(&self.state.clone());
        }
        loop {
            let must_stop = self.shared.must_stop.load(Ordering::SeqCst);
            let must_clear = self.shared.must_clear.swap(false, Ordering::SeqCst);
            if must_clear {
                self.tunnel.set(None);
            }
            if must_clear || must_stop {
                self.replace(NetworkState { node: self.state.node, ..NetworkState::default() });
            }
            if must_stop {
                return self.tunnel.remove();
            }
            if self.shared.must_save.swap(false, Ordering::SeqCst) && !self.state.is_empty() {
                self.is_saved = self.save().is_ok();
            }
            self.follow_routing();
            self.keep_tunnel();
            self.repair();
            if let Some(verdicts) = self.probes.as_ref().and_then(Probes::take) {
                self.verdicts = verdicts;
                self.apply();
            }
            let next_notice = self.shared.departures.send();
            if self.wait(listener, next_notice)
                && let Err(error) = listener.accept().and_then(|(stream, _)| self.answer(&stream))
            {
                warn!("cannot answer a request about networks: {error}");
            }
        }
    }

    /// Returns whether a request waits.
    fn wait(&mut self, listener: &UnixListener, next_notice: Option<Instant>) -> bool {
        let mut deadlines = vec![next_notice, self.tunnel.deadline()];
        if let Some(watch) = &self.watch {
            // An engine may load `br_netfilter` after its last change of a link.
            let may_get_filter = !self.state.is_builtin && !self.kernel.has_bridge_filter();
            let look_at = may_get_filter.then(|| monotonic() + RETRY_INTERVAL);
            deadlines.extend([Some(self.check_at), watch.deadline(), self.sandboxes.retry_at(), look_at]);
        }
        let timeout = deadlines.into_iter().flatten().min().map_or(IDLE, |deadline| deadline.since(monotonic()));
        let sockets = [listener.as_fd()].into_iter().chain(self.watch.iter().flat_map(Watch::sockets));
        let ready = self.shared.wake.wait_for_any(&sockets.map(|it| (it, PollFlags::IN)).collect::<Vec<_>>(), timeout);
        if let Some(watch) = &mut self.watch
            && ready[1..].contains(&true)
        {
            watch.on_readable();
        }
        ready[0]
    }

    /// Restores what others have changed: when the kernel announces a change, and from time to time.
    fn repair(&mut self) {
        let is_check_due = monotonic() >= self.check_at;
        if is_check_due {
            self.hosts.refresh();
            self.check_at = monotonic() + CHECK_INTERVAL;
        }
        if self.state.is_empty() {
            self.watch = None;
            return;
        }
        // Rules may have changed between the first `apply` and the start of the watch.
        let is_new = self.watch.is_none();
        let changes = self.watch.get_or_insert_with(Watch::start).take();
        let is_retry_due = self.sandboxes.retry_at().is_some_and(|retry_at| monotonic() >= retry_at);
        if is_check_due || is_new || changes.links || changes.rules || is_retry_due {
            // A whole state ends the journal, which would grow without bound, and which an older shim does not read.
            if !self.is_saved || is_check_due && self.files.networks_journal().exists() {
                self.is_saved = self.save().is_ok();
            }
            self.kernel.recheck();
            self.gateway.recheck(self.state.node);
            self.cut_off.recheck(self.state.node);
            self.sandboxes.recheck(is_new || changes.rules);
            self.apply();
        }
        self.kernel.follow_bridge_filter();
    }

    fn answer(&mut self, stream: &UnixStream) -> io::Result<()> {
        if skep_base::sys::credentials::of_peer(stream)?.uid != rustix::process::geteuid() {
            return Err(io::Error::other("it is from another user"));
        }
        match receive(stream, PATIENCE)? {
            Request::Probe { node, overlay } => {
                let hosts = HostCache::default().resolve(std::slice::from_ref(&overlay), None).clone();
                let checked = overlay::check_requirements("overlay networks need");
                send(stream, &Reply::from(checked.and_then(|()| overlay::mtu(&overlay, node, &hosts))))
            }
            Request::Apply(state) => {
                if state.node != self.state.node {
                    self.replace(NetworkState { node: self.state.node, ..NetworkState::default() });
                    self.kernel = Kernel::new(state.node);
                }
                self.replace(state);
                send(stream, &self.errors)
            }
            Request::Change(changes) => {
                let is_complete = self.change(&changes);
                send(stream, &is_complete.then_some(&self.errors))
            }
            Request::SetTunnel(state) => {
                self.tunnel.set(state);
                send(stream, &self.tunnel_status())
            }
            Request::TunnelStatus => send(stream, &self.tunnel_status()),
            Request::IsCutOff(task) => {
                send(stream, &(self.state.cut_off.contains(&task) && !self.errors.contains_key(&task)))
            }
            Request::IsDropped(task) => send(stream, &self.shared.departures.dropped_at(task).is_some()),
        }
    }

    fn follow_routing(&mut self) {
        let Some(routing) = lock(&self.shared.routing).take() else { return };
        if let Some(peers) = self.tunnel.state().and_then(|tunnel| routing.tunnel_peers(tunnel)) {
            self.tunnel.set_peers(peers);
        }
        let mut state = self.state.clone();
        for overlay in &mut state.overlays {
            routing.update_overlay(overlay);
        }
        self.replace(state);
    }

    fn keep_tunnel(&mut self) {
        let has_new_namespace = self.provide_tunnel_namespace();
        if self.tunnel.deadline().is_some_and(|deadline| monotonic() >= deadline) {
            self.tunnel.maintain(self.hosts.resolve(&self.state.overlays, self.tunnel.state()));
        }
        if has_new_namespace && !self.state.is_empty() {
            self.apply();
        }
        let is_in_use = !self.state.is_empty() || self.tunnel.state().is_some_and(|state| state.is_used);
        self.shared.is_in_use.store(is_in_use, Ordering::SeqCst);
    }

    /// Returns whether the namespace is new.
    fn provide_tunnel_namespace(&mut self) -> bool {
        let is_needed = self.state.overlays.iter().any(|overlay| overlay.encryption > Encryption::Off);
        let is_new = self.tunnel.provide_namespace(is_needed.then_some(self.state.node));
        if is_new {
            self.kernel.follow_tunnel();
        }
        is_new
    }

    /// An overlay or an ingress port counts only once it is saved, because the next shim starts from the files.
    fn tunnel_status(&mut self) -> TunnelStatus {
        self.keep_tunnel();
        let of_proxy = *lock(&self.shared.proxy_encryption);
        let state = &self.state;
        let kernel = &self.kernel;
        self.tunnel.status(|wanted| {
            let follows =
                |overlay: &Overlay| overlay.encryption >= wanted && kernel.container_mtu(overlay.id).is_some();
            of_proxy.is_none_or(|found| found == wanted) && self.is_saved && state.overlays.iter().all(follows)
        })
    }

    /// The file is written before anything is built and deleted after everything is removed, so a shim that is killed
    /// leaves nothing that its successor does not know of.
    fn replace(&mut self, state: NetworkState) {
        let before = std::mem::replace(&mut self.state, state);
        if self.state.is_empty() {
            if !before.is_empty() {
                self.sandboxes.inherit(&before);
                self.apply();
                self.forget();
            }
        } else if before != self.state {
            self.sandboxes.inherit(&before);
            self.shared.is_in_use.store(true, Ordering::SeqCst);
            self.is_saved = self.save().inspect_err(|error| warn!("cannot save the networks: {error}")).is_ok();
            self.apply();
        }
    }

    /// Saves and applies changes, up to the first that was made for another state. Returns whether there was none such.
    fn change(&mut self, changes: &[EndpointChange]) -> bool {
        let removed: Vec<_> = changes.iter().map_while(|change| change.apply(&mut self.state.overlays).ok()).collect();
        let applied = &changes[..removed.len()];
        if !applied.is_empty() {
            self.is_saved = self.journal.append(&self.files, applied)
                || self.save().inspect_err(|error| warn!("cannot save the networks: {error}")).is_ok();
            if self.apply_remote_endpoints(applied, &removed).is_none() {
                self.apply();
            }
        }
        applied.len() == changes.len()
    }

    /// Does the part of [`Self::apply`] that depends on the endpoints of other nodes. `removed` has those that each change has
    /// removed. Returns `None` if that is not enough: something has failed, a node is silent, or a container of this node is concerned.
    fn apply_remote_endpoints(&mut self, changes: &[EndpointChange], removed: &[Vec<OverlayEndpoint>]) -> Option<()> {
        let mut endpoints = changes.iter().flat_map(EndpointChange::added).chain(removed.iter().flatten());
        let has_own = endpoints.any(|endpoint| endpoint.node == self.state.node);
        if has_own || !self.errors.is_empty() || !self.verdicts.is_empty() {
            return None;
        }
        let hosts = self.hosts.addresses();
        for (change, removed) in changes.iter().zip(removed) {
            let overlay = self.state.overlays.iter().find(|overlay| overlay.id == change.network)?;
            self.kernel.follow_endpoints(overlay)?;
            self.dns.as_mut()?.change(overlay, hosts, change, removed);
        }
        let targets = preference::targets(self.state.node, &self.state.overlays, hosts, &self.verdicts);
        self.announce_departures(&self.errors);
        self.probe(targets);
        Some(())
    }

    /// To be called after the kernel and DNS have followed the state, with what has failed in that.
    fn announce_departures(&self, errors: &NetworkErrors) {
        let is_listed = |service| self.dns.as_ref().is_some_and(|dns| dns.is_listed(service));
        // The next shim starts from the file.
        let is_current = |overlay, service| self.is_saved && !errors.contains_key(&overlay) && !is_listed(service);
        self.shared.departures.set(&self.state, &is_current);
    }

    fn apply(&mut self) {
        self.provide_tunnel_namespace();
        let hosts = self.hosts.resolve(&self.state.overlays, self.tunnel.state());
        let mut state = self.state.clone();
        let targets = preference::targets(state.node, &state.overlays, hosts, &self.verdicts);
        for overlay in &mut state.overlays {
            preference::prefer_reachable(overlay, hosts, &self.verdicts);
        }
        // These rules come first, because the others open the way out again after a reload of the host's firewall.
        let mut kernel_errors = self.cut_off.apply(&state);
        kernel_errors.extend(self.kernel.apply(&state.overlays, hosts, !state.is_builtin));
        kernel_errors.extend(self.sandboxes.apply(&state, &self.kernel));
        let mut errors = self.serve_names(&state);
        errors.extend(kernel_errors);
        self.announce_departures(&errors);
        self.gateway.apply(&state);
        self.mtus.apply(&state, &self.kernel);
        for overlay in &state.overlays {
            self.kernel.end_connections(overlay.id, &preference::abandoned(overlay, &self.verdicts));
        }
        self.probe(targets);
        for (id, error) in errors.iter().filter(|(id, error)| self.errors.get(id) != Some(error)) {
            warn!("network or task {id}: {error}");
        }
        if !errors.is_empty() {
            self.check_at = self.check_at.min(monotonic() + RETRY_INTERVAL);
        }
        self.errors = errors;
    }

    fn probe(&mut self, targets: BTreeMap<Target, Silence>) {
        self.verdicts.retain(|target, _| targets.contains_key(target));
        if targets.is_empty() {
            self.probes = None;
        } else {
            match self.probes.take().map_or_else(|| Probes::start(self.shared.wake.clone()), Ok) {
                Ok(probes) => {
                    let was_asked = self.dns.as_ref().map(Dns::was_asked).unwrap_or_default();
                    self.probes.insert(probes).set(self.state.node, targets.keys().copied().collect(), was_asked);
                }
                Err(error) => warn!("cannot probe the other nodes of the overlays: {error}"),
            }
        }
        let silences = targets.into_iter().filter_map(|(target, it)| self.verdicts.contains_key(&target).then_some(it));
        *lock(&self.shared.silences) = silences.collect();
    }

    fn serve_names(&mut self, state: &NetworkState) -> NetworkErrors {
        let dns = match self.dns.take().map_or_else(Dns::start, Ok) {
            Ok(dns) => self.dns.insert(dns),
            Err(error) => {
                return state.overlays.iter().map(|it| (it.id, format!("cannot serve DNS: {error}"))).collect();
            }
        };
        let mut errors = NetworkErrors::new();
        let zone = Zone::new(state, self.hosts.resolve(&state.overlays, self.tunnel.state()));
        let failures = dns.serve(zone, std::mem::take(&mut self.inherited));
        *lock(&self.shared.handover) = dns.handover();
        for (place, error) in failures {
            match place {
                Place::Overlay { network, .. } => drop(errors.insert(network, error)),
                Place::Container { namespace } => {
                    let resolver = Resolver::Engine { namespace };
                    let tasks = state.resolvers.iter().filter(|(_, other)| **other == resolver);
                    errors.extend(tasks.map(|(task, _)| (*task, error.clone())));
                }
            }
        }
        errors
    }

    fn save(&mut self) -> io::Result<()> {
        self.journal.save(&self.files, &self.state).inspect_err(|_| self.encrypt_saved_overlays())
    }

    /// The next shim may start from old overlays, but must not send in the clear what this one encrypts.
    fn encrypt_saved_overlays(&self) {
        let mut saved = load(&self.files);
        let mut is_changed = false;
        for now in self.state.overlays.iter().filter(|it| it.encryption == Encryption::On) {
            for old in saved.overlays.iter_mut().filter(|old| old.id == now.id && old.encryption != Encryption::On) {
                old.encryption = Encryption::On;
                old.tunnel_mtu = now.tunnel_mtu;
                is_changed = true;
            }
        }
        if is_changed {
            files::overwrite_or_delete(&self.files.networks(), &saved);
        }
    }

    fn forget(&mut self) {
        self.dns = None;
        self.inherited = Inherited::default();
        self.is_saved = true;
        *lock(&self.shared.handover) = Handover::default();
        self.journal.delete(&self.files);
    }
}

/// How often the kernel's state is checked, and host names are resolved again.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const SAVE_PATIENCE: Duration = Duration::from_secs(1);
const SAVE_POLL: Duration = Duration::from_millis(10);
const STOP_PATIENCE: Duration = Duration::from_secs(60);
const IDLE: Duration = Duration::from_secs(3600);
