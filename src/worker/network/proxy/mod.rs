//! Serves the published ports: a TCP and UDP proxy that balances over the tasks of each service.
//!
//! [`Proxy`] belongs to the shim's main thread. It keeps the ingress ports, binds them and resolves host names, and gives
//! the `proxy` thread a table of sockets and addresses. That thread moves the data and never blocks.
//!
//! A port has a socket for each address of the node's [`Exposure`], and none where the daemon listens.
//!
//! Each service has a share of the connections and of the flows, so a service that hangs holds up no other. The tasks
//! of a node that does not answer are left out (`probes`), unless that leaves none.
//!
//! While the swarm encrypts its traffic, the hop to another node leads through the tunnel, to that node's `inlet`. So does the
//! hop from an entry node's HAProxy, for which the daemon sends each task as an [`IngressPort`] whose published port is 0.
//!
//! Open connections outlive their thread (`handover`). A new thread takes them over after an upgrade of the shim, and when
//! encryption is turned on or off (`drain`).
//!
//! Not here: which tasks a port has (the managers), and the wait before a task is stopped (`task`).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use socket2::Socket;

use crate::executor::Exposure;
use crate::linux::budget::{self, Budget, Claim};
use crate::network::files;
use crate::network::overlay::TUNNEL_VXLAN_PORT;
use crate::network::overlay::names::tunnel_path;
use crate::network::peers::{self, Silence};
use crate::network::resolver::Resolver;
use crate::network::routing::Routing;
use skep_base::sys::time::monotonic;
use skep_base::types::object::Protocol;
use skep_base::types::workload::difference::{BackendChange, OtherBase};
use skep_base::types::workload::host_ports::protocol_name;
use skep_base::types::workload::tunnel::{self, Encryption};
use skep_base::types::workload::{Backend, IngressPort, ProxyCounts};
use skep_base::types::{NodeId, ObjectId};

mod balancer;
mod demand;
mod dialer;
mod drain;
mod handover;
mod header;
pub mod host_ports;
mod inlet;
pub mod listener;
mod overload;
mod pktinfo;
mod probes;
mod relay;
mod run;
mod tcp;
#[cfg(test)]
mod tests;
mod udp;

use dialer::Dialer;
use handover::Suspended;
use inlet::{Backends, Inlet};
use overload::Overloads;
pub use pktinfo::turn_on;
pub use probes::{is_local, own_ip, withhold_handshake};
use run::{Handle, Meters, Settings, Target};

/// A published port.
type Port = (Protocol, u16);

#[derive(Debug)]
pub struct Proxy {
    path: PathBuf,
    state: State,
    is_saved: bool,
    /// The last save has failed, and the log says so.
    has_save_failed: bool,
    /// Those of the thread. The dialer stays as it is while there is no port, for the sake of the open connections.
    settings: Settings,
    /// For the sockets.
    claims: Vec<Claim>,
    overloads: Overloads,
    sockets: BTreeMap<(Port, IpAddr), Arc<Socket>>,
    errors: BTreeMap<String, String>,
    excluded: BTreeSet<ObjectId>,
    resolver: Resolver,
    /// The address at which the table reaches this node's own tasks.
    own_ip: IpAddr,
    meters: Meters,
    /// Started with the first port.
    thread: Option<Handle>,
    /// What is open while there is no thread.
    suspended: Suspended,
    inlet: Inlet,
}

/// What is kept in the file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct State {
    version: u32,
    listen_ip: IpAddr,
    #[serde(rename = "routes")]
    ingress_ports: Vec<IngressPort>,
    #[serde(default)]
    exposure: Exposure,
    #[serde(default)]
    node: NodeId,
}

impl State {
    fn published(&self) -> impl Iterator<Item = &IngressPort> {
        self.ingress_ports.iter().filter(|ingress| is_published(ingress))
    }

    fn backends(&self) -> impl Iterator<Item = &Backend> {
        self.ingress_ports.iter().flat_map(|ingress| &ingress.backends)
    }

    /// `None` without ingress ports.
    fn encryption(&self) -> Option<Encryption> {
        self.ingress_ports.iter().map(|ingress| ingress.encryption).max()
    }

    /// It leads into the tunnel if the ingress ports have at least that encryption.
    fn dialer(&self, least: Encryption) -> Dialer {
        Dialer { tunnel: (self.encryption() >= Some(least)).then(|| tunnel_path(self.node)) }
    }

    fn load(path: &Path) -> Option<Self> {
        serde_json::from_slice::<Self>(&fs::read(path).ok()?).ok().filter(|state| state.version == VERSION)
    }
}

impl Proxy {
    /// A proxy without ports that keeps its state at `path`. It calls `wake` from another thread when it wants
    /// [`Self::maintain`] to be called.
    pub fn new(path: PathBuf, budget: Budget, wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            path,
            state: State {
                version: VERSION,
                listen_ip: Ipv4Addr::UNSPECIFIED.into(),
                ingress_ports: Vec::new(),
                exposure: Exposure::default(),
                node: NodeId::default(),
            },
            is_saved: true,
            has_save_failed: false,
            settings: Settings::new(budget),
            claims: Vec::new(),
            overloads: Overloads::default(),
            own_ip: Ipv4Addr::LOCALHOST.into(),
            sockets: BTreeMap::new(),
            errors: BTreeMap::new(),
            excluded: BTreeSet::new(),
            resolver: Resolver::new(Arc::new(wake)),
            meters: Meters::default(),
            thread: None,
            suspended: Suspended::default(),
            inlet: Inlet::default(),
        }
    }

    /// Serves the ports in the file, and the connections of [`Self::hand_over`]. A port whose socket is among `inherited` is not
    /// bound again.
    pub fn recover(&mut self, mut inherited: Vec<OwnedFd>) {
        self.suspended = Suspended::import(PORTS_HANDOVER, &mut inherited);
        self.inlet.suspended = Suspended::import(INLET_HANDOVER, &mut inherited);
        // Without ports, `maintain` resumes the connections.
        let Some(state) = State::load(&self.path) else { return self.save() };
        let ips = state.exposure.ingress_ips(state.listen_ip);
        for socket in inherited.into_iter().filter_map(|it| self.inlet.adopt(it.into(), &self.settings.budget)) {
            if let Some((protocol, address)) = listener::adopt(&socket, &ips) {
                self.sockets.insert(((protocol, address.port()), address.ip()), Arc::new(socket));
            }
        }
        self.state = state;
        self.apply();
    }

    /// To be called before [`Self::publish`].
    pub const fn set_node(&mut self, node: NodeId) {
        self.state.node = node;
    }

    /// Moves the ports that are served to the addresses of a daemon that has just started.
    pub fn configure(&mut self, listen_ip: IpAddr, exposure: &Exposure) {
        if (listen_ip, exposure) != (self.state.listen_ip, &self.state.exposure) {
            self.state.listen_ip = listen_ip;
            self.state.exposure = exposure.clone();
            self.apply();
            self.save();
        }
    }

    /// Closes the ports that a daemon is about to listen on.
    pub fn leave_free(&mut self, daemon_listeners: Vec<(String, SocketAddr)>) {
        self.configure(self.state.listen_ip, &Exposure { daemon_listeners, ..self.state.exposure.clone() });
    }

    pub fn publish(&mut self, listen_ip: IpAddr, ingress_ports: Vec<IngressPort>) {
        if (listen_ip, &ingress_ports) == (self.state.listen_ip, &self.state.ingress_ports) {
            return;
        }
        let has_same_ports = ingress_ports.iter().map(port).eq(self.state.ingress_ports.iter().map(port));
        let before = self.state.encryption();
        self.state.listen_ip = listen_ip;
        self.state.ingress_ports = ingress_ports;
        self.is_saved = false;
        let now = self.state.encryption();
        if now <= Some(Encryption::Off) {
            self.inlet.close();
        }
        self.apply();
        // Backends change in bursts, and are saved by `maintain`.
        if !has_same_ports || before != now {
            self.save();
        }
    }

    /// Changes the backends of ports, up to the first change that was made for others.
    pub fn change(&mut self, changes: &[BackendChange]) -> Result<(), OtherBase> {
        let result = changes.iter().try_for_each(|change| change.apply(&mut self.state.ingress_ports));
        if !changes.is_empty() {
            self.is_saved = false;
            self.apply();
        }
        result
    }

    /// Leads the published ports to the tasks that the managers list, while the daemon is down.
    pub fn follow(&mut self, routing: &Routing) {
        let mut ingress_ports = self.state.ingress_ports.clone();
        for ingress in ingress_ports.iter_mut().filter(|ingress| is_published(ingress)) {
            routing.update_port(ingress);
        }
        self.publish(self.state.listen_ip, ingress_ports);
    }

    /// Closes all ports, and deletes the file.
    pub fn clear(&mut self) {
        self.publish(self.state.listen_ip, Vec::new());
        self.save();
    }

    /// Sets the local tasks that get no new connections, whatever the managers say.
    pub fn exclude(&mut self, tasks: &BTreeSet<ObjectId>) {
        if *tasks != self.excluded {
            self.excluded.clone_from(tasks);
            self.send_table();
        }
    }

    /// Retries ports, refreshes host names and saves the state. To be called about once a second.
    pub fn maintain(&mut self) {
        let refusals = self.overloads.update(self.meters.take_refused(), monotonic());
        for (port, count) in &refusals {
            warn!("port {} has turned away {count} clients: {OVERLOADED}", name(*port));
        }
        let has_errors = !self.errors.is_empty() || !refusals.is_empty();
        let is_inlet_outdated = self.inlet.is_outdated(&self.state.dialer(Encryption::Preparing));
        let has_work = self.state.published().next().is_some() || !self.suspended.is_empty();
        let is_paused = self.thread.is_none() && has_work;
        if self.resolver.refresh(self.state.backends()) || has_errors || is_paused || is_inlet_outdated {
            self.apply();
        } else if self.present_own_ip().is_some_and(|ip| ip != self.own_ip) {
            self.send_table();
        }
        if !self.is_saved {
            self.save();
        }
    }

    /// Stops accepting, and gives open connections a moment to end, before the shim exits.
    pub fn finish(&mut self) {
        self.pause(FINISH_PATIENCE);
    }

    /// Suspends the open connections, and returns the descriptors that carry them to the next binary. That must also inherit
    /// [`Self::sockets`], where new clients wait in the backlog. If it cannot be executed, [`Self::maintain`] resumes all.
    pub fn hand_over(&mut self) -> Vec<OwnedFd> {
        self.pause(HANDOVER_PATIENCE);
        let mut descriptors = Vec::new();
        for (name, suspended) in [(PORTS_HANDOVER, &self.suspended), (INLET_HANDOVER, &self.inlet.suspended)] {
            match suspended.export(name) {
                Ok(exported) => descriptors.extend(exported),
                // The old binary would fail each time, so the upgrade must not depend on it.
                Err(error) => warn!("cannot hand over the open connections of the published ports: {error}"),
            }
        }
        descriptors
    }

    /// The number of connections to other nodes that were opened before encryption was last turned on or off.
    fn draining_count(&self) -> u64 {
        self.meters.draining.get()
    }

    /// How this shim and the next one send traffic to other nodes. `None` without ingress ports.
    pub fn encryption(&self) -> Option<Encryption> {
        let wanted = self.state.encryption()?;
        Some(match wanted {
            _ if self.has_save_failed => Encryption::Off,
            _ if self.draining_count() == 0 => wanted,
            // The draining connections still take the way of the setting before.
            Encryption::On => Encryption::Preparing,
            Encryption::Preparing | Encryption::Off => Encryption::On,
        })
    }

    pub fn has_ports(&self) -> bool {
        !self.state.ingress_ports.is_empty()
    }

    /// The ports that are not served, such as `80/tcp`, each with the reason.
    pub const fn errors(&self) -> &BTreeMap<String, String> {
        &self.errors
    }

    pub fn counts(&self) -> ProxyCounts {
        let Meters { connections, flows, accepted, failed, .. } = &self.meters;
        ProxyCounts {
            connections: connections.get(),
            draining: self.draining_count(),
            flows: flows.get(),
            accepted: accepted.get(),
            failed: failed.get(),
            ..ProxyCounts::default()
        }
    }

    /// The hosts of tasks that do not answer.
    pub fn silences(&self) -> BTreeSet<Silence> {
        let silence = |ip: &IpAddr| match self.state.backends().find(|backend| *ip == tunnel::address(backend.node)) {
            Some(backend) => Silence { host: backend.host.clone(), path: peers::Path::Tunnel },
            None => Silence { host: ip.to_string(), path: peers::Path::TaskPorts },
        };
        self.meters.unreachable().iter().map(silence).collect()
    }

    pub fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.sockets.values().chain(self.inlet.sockets()).map(|socket| socket.as_fd())
    }

    /// Makes the sockets and the thread match the ingress ports.
    fn apply(&mut self) {
        self.errors.clear();
        self.follow_encryption();
        let ips = self.state.exposure.ingress_ips(self.state.listen_ip);
        let mut wanted = BTreeSet::new();
        for (port, ip) in self.state.published().flat_map(|ingress| ips.iter().map(|ip| (port(ingress), *ip))) {
            let flag =
                if port.0 == Protocol::Tcp { self.state.exposure.daemon_flag((ip, port.1).into()) } else { None };
            match flag {
                Some(flag) => drop(self.errors.insert(name(port), format!("it is the port of the node's {flag}"))),
                None if port == RESERVED_PORT && self.state.encryption() > Some(Encryption::Off) => {
                    self.errors.insert(name(port), "it is reserved while traffic is encrypted".to_owned());
                }
                None => drop(wanted.insert((port, ip))),
            }
        }
        self.close_others(&wanted);
        self.claims = vec![self.settings.budget.descriptors.force(self.sockets.len())];
        for (port, ip) in wanted {
            if let Err(error) = self.start_thread().and_then(|()| self.bind(port, ip)) {
                let address = SocketAddr::new(ip, port.1);
                let why = listener::explain(&error, port.0, address);
                self.errors.insert(name(port), format!("cannot listen on {address}: {why}"));
            }
        }
        if !self.suspended.is_empty()
            && let Err(error) = self.start_thread()
        {
            warn!("cannot resume the open connections of the published ports, and will retry: {error}");
        }
        let overloaded: Vec<Port> = self.overloads.ports().filter(|port| !self.sockets_of(*port).is_empty()).collect();
        self.errors
            .extend(overloaded.iter().map(|port| (name(*port), format!("clients are turned away: {OVERLOADED}"))));
        self.resolver.refresh(self.state.backends());
        self.send_table();
    }

    /// A thread has one dialer, so a switch of the encryption passes the open connections to a new thread.
    fn follow_encryption(&mut self) {
        let dialer = self.state.dialer(Encryption::On);
        if self.has_ports() && dialer.tunnel != self.settings.dialer.tunnel {
            self.settings.dialer = dialer;
            self.pause_thread(Duration::ZERO);
        }
    }

    /// A port that moves between an address and a wildcard cannot be bound until the thread has let go of its old socket.
    fn close_others(&mut self, wanted: &BTreeSet<(Port, IpAddr)>) {
        let mut moved = Vec::new();
        self.sockets.retain(|key, socket| {
            let is_kept = wanted.contains(key);
            if !is_kept && wanted.iter().any(|(port, _)| *port == key.0) {
                moved.push(Arc::downgrade(socket));
            }
            is_kept
        });
        if !moved.is_empty() {
            self.send_table();
            let deadline = monotonic() + CLOSE_PATIENCE;
            while moved.iter().any(|socket| socket.strong_count() > 0) && monotonic() < deadline {
                std::thread::sleep(CLOSE_POLL);
            }
        }
    }

    fn bind(&mut self, port: Port, ip: IpAddr) -> io::Result<()> {
        if let Entry::Vacant(entry) = self.sockets.entry((port, ip)) {
            let claim = self.settings.budget.descriptors.claim(1).ok_or_else(budget::exhausted)?;
            entry.insert(Arc::new(listener::bind(port.0, (ip, port.1).into())?));
            self.claims.push(claim);
        }
        Ok(())
    }

    fn sockets_of(&self, port: Port) -> Vec<Arc<Socket>> {
        let later = self.sockets.range((port, IpAddr::from(Ipv4Addr::UNSPECIFIED))..);
        later.take_while(|((other, _), _)| *other == port).map(|(_, socket)| socket.clone()).collect()
    }

    /// Returns the address at which the node reaches its own tasks now, or `None` if it has none behind a port.
    fn present_own_ip(&self) -> Option<IpAddr> {
        let own = self.state.backends().find(|backend| backend.node == self.state.node)?;
        Some(own_ip(self.resolver.get(&own.host), self.state.listen_ip))
    }

    /// Returns the backends as encrypted traffic reaches them.
    fn split_backends(&self, ingress: &IngressPort) -> Backends {
        let backends = ingress.backends.iter().filter(|backend| !self.excluded.contains(&backend.task));
        let (local, remote): (Vec<_>, Vec<_>) = backends.partition(|backend| backend.node == self.state.node);
        Backends {
            service: ingress.service,
            local: local.iter().map(|backend| SocketAddr::new(self.own_ip, backend.port)).collect(),
            // An inlet is listed once for each of its tasks, so that all tasks get equal shares.
            remote: remote
                .iter()
                .map(|backend| (tunnel::address(backend.node), ingress.published_port).into())
                .collect(),
        }
    }

    fn backends(&self, ingress: &IngressPort) -> Vec<SocketAddr> {
        if ingress.encryption == Encryption::On {
            let Backends { local, remote, .. } = self.split_backends(ingress);
            return [local, remote].concat();
        }
        let backends = ingress.backends.iter().filter(|backend| !self.excluded.contains(&backend.task));
        let address = |backend: &Backend| match backend.node == self.state.node {
            true => Some(SocketAddr::new(self.own_ip, backend.port)),
            false => self.resolver.address_of(backend, &self.state.exposure),
        };
        backends.filter_map(address).collect()
    }

    fn start_thread(&mut self) -> io::Result<()> {
        if self.thread.is_none() {
            self.thread = Some(Handle::start(self.meters.clone(), &self.settings, &mut self.suspended)?);
        }
        Ok(())
    }

    fn pause(&mut self, patience: Duration) {
        if !self.is_saved {
            self.save();
        }
        self.inlet.pause(patience);
        self.pause_thread(patience);
    }

    fn pause_thread(&mut self, patience: Duration) {
        if let Some(thread) = self.thread.take() {
            self.suspended = thread.finish(patience);
        }
    }

    fn serve_inlet(&mut self) {
        let ingress_ports =
            self.state.ingress_ports.iter().filter(|it| it.encryption > Encryption::Off && port(it) != RESERVED_PORT);
        // A task's port is taken on its node, so no published port there has that number.
        let ports = ingress_ports.map(|ingress| (inlet_port(ingress), self.split_backends(ingress))).collect();
        let settings = Settings { dialer: self.state.dialer(Encryption::Preparing), ..self.settings.clone() };
        if let Err(error) = self.inlet.serve(&settings, ports) {
            warn!("cannot take published ports' connections from the tunnel, and will retry: {error}");
        }
    }

    fn send_table(&mut self) {
        self.own_ip = self.present_own_ip().unwrap_or(self.own_ip);
        self.serve_inlet();
        let Some(thread) = &self.thread else { return };
        let target = |ingress: &IngressPort| {
            let sockets = Some(self.sockets_of(port(ingress))).filter(|sockets| !sockets.is_empty())?;
            Some((
                port(ingress),
                Target {
                    sockets,
                    service: ingress.service,
                    proxy_protocol: ingress.proxy_protocol,
                    backends: self.backends(ingress),
                },
            ))
        };
        thread.send(self.state.published().filter_map(target).collect());
    }

    fn save(&mut self) {
        match if self.has_ports() { files::save(&self.path, &self.state) } else { fs::remove_file(&self.path) } {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                if !std::mem::replace(&mut self.has_save_failed, true) {
                    warn!("cannot save the routes, and will retry: {error}");
                }
                self.encrypt_saved_ports();
            }
            _ => {
                self.is_saved = true;
                self.has_save_failed = false;
            }
        }
    }

    /// The next shim may start from an old file, but must not send in the clear what this one encrypts.
    fn encrypt_saved_ports(&self) {
        let is_encrypted = |state: &State| state.encryption() == Some(Encryption::On);
        if is_encrypted(&self.state)
            && let Some(mut saved) = State::load(&self.path).filter(|saved| !is_encrypted(saved))
        {
            for ingress in &mut saved.ingress_ports {
                ingress.encryption = Encryption::On;
            }
            files::overwrite_or_delete(&self.path, &saved);
        }
    }
}

/// The TCP ports that the proxy with this file publishes.
pub fn saved_tcp_ports(path: &Path) -> BTreeSet<u16> {
    let ingress_ports = State::load(path).into_iter().flat_map(|state| state.ingress_ports);
    ingress_ports
        .filter(|ingress| ingress.protocol == Protocol::Tcp && is_published(ingress))
        .map(|ingress| ingress.published_port)
        .collect()
}

/// The tasks on other nodes that the proxy with this file reaches over TCP in the clear.
pub fn saved_tcp_backends(path: &Path) -> Vec<Backend> {
    let Some(State { ingress_ports, node, .. }) = State::load(path) else { return Vec::new() };
    let plain = ingress_ports.into_iter().filter(|it| it.protocol == Protocol::Tcp && it.encryption != Encryption::On);
    plain.flat_map(|ingress| ingress.backends).filter(|backend| backend.node != node).collect()
}

const fn port(ingress: &IngressPort) -> Port {
    (ingress.protocol, ingress.published_port)
}

/// The others are the inlets of routed tasks, which exist only while traffic is encrypted.
fn is_published(ingress: &IngressPort) -> bool {
    ingress.published_port != 0 || ingress.encryption == Encryption::Off
}

/// A routed task is reached in the tunnel at the port that it has on its node.
fn inlet_port(ingress: &IngressPort) -> Port {
    match ingress.backends.first() {
        Some(task) if !is_published(ingress) => (ingress.protocol, task.port),
        _ => port(ingress),
    }
}

fn name((protocol, number): Port) -> String {
    format!("{number}/{}", protocol_name(protocol))
}

const VERSION: u32 = 1;
/// In the tunnel it takes the packets of encrypted overlays.
const RESERVED_PORT: Port = (Protocol::Udp, TUNNEL_VXLAN_PORT);
const OVERLOADED: &str =
    "the service has its share of the node's connections; check that its tasks answer and close them";
const CLOSE_PATIENCE: Duration = Duration::from_millis(250);
const CLOSE_POLL: Duration = Duration::from_millis(1);
const FINISH_PATIENCE: Duration = Duration::from_secs(1);
/// Short requests end before the handover, which saves them if the next binary is of a release that takes over no connections.
const HANDOVER_PATIENCE: Duration = Duration::from_millis(100);
const PORTS_HANDOVER: &str = "proxy-ports";
const INLET_HANDOVER: &str = "proxy-inlet";
