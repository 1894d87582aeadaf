//! Serves the published ports: a TCP and UDP proxy that balances over the tasks of each service.
//!
//! [`Proxy`] belongs to the shim's main thread. It keeps the routes, binds the ports and resolves host names, and gives
//! the `proxy` thread a table of sockets and addresses. That thread moves the data and never blocks.
//!
//! A port has a socket for each address of the node's [`Exposure`], and none where the daemon listens.
//!
//! Each service has a share of the connections and of the flows, so a service that hangs holds up no other. The tasks
//! of a node that does not answer are left out (`probes`), unless that leaves none.
//!
//! Not here: which tasks a route has (the managers), and the wait before a task is stopped (`task`).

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

use crate::base::sys::error::describe;
use crate::base::sys::time::monotonic;
use crate::base::types::ObjectId;
use crate::base::types::object::Protocol;
use crate::base::types::workload::addresses::is_relative;
use crate::base::types::workload::{Backend, ProxyCounts, Route};
use crate::worker::executor::Exposure;
use crate::worker::executor::container::protocol_name;
use crate::worker::linux::budget::{self, Budget, Claim};

mod balancer;
mod header;
pub mod host_ports;
mod listener;
mod overload;
mod pktinfo;
mod probes;
mod relay;
mod resolver;
mod run;
mod tcp;
#[cfg(test)]
mod tests;
mod udp;

use overload::Overloads;
use resolver::Resolver;
use run::{Handle, Meters, Target};

/// A published port.
type Port = (Protocol, u16);

#[derive(Debug)]
pub struct Proxy {
    path: PathBuf,
    state: State,
    is_saved: bool,
    /// The last save has failed, and the log says so.
    has_save_failed: bool,
    budget: Budget,
    /// For the sockets.
    claims: Vec<Claim>,
    /// How long a client waits for a service that has its share of connections.
    patience: Duration,
    overloads: Overloads,
    sockets: BTreeMap<(Port, IpAddr), Arc<Socket>>,
    errors: BTreeMap<String, String>,
    excluded: BTreeSet<ObjectId>,
    resolver: Resolver,
    meters: Meters,
    /// Started with the first port.
    thread: Option<Handle>,
}

/// What is kept in the file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct State {
    version: u32,
    listen_ip: IpAddr,
    routes: Vec<Route>,
    #[serde(default)]
    exposure: Exposure,
}

impl State {
    fn load(path: &Path) -> Option<Self> {
        serde_json::from_slice::<Self>(&fs::read(path).ok()?).ok().filter(|state| state.version == VERSION)
    }
}

impl Proxy {
    /// A proxy without ports that keeps its routes at `path`. It calls `wake` from another thread when it wants
    /// [`Self::maintain`] to be called.
    pub fn new(path: PathBuf, budget: Budget, wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            path,
            state: State {
                version: VERSION,
                listen_ip: Ipv4Addr::UNSPECIFIED.into(),
                routes: Vec::new(),
                exposure: Exposure::default(),
            },
            is_saved: true,
            has_save_failed: false,
            budget,
            claims: Vec::new(),
            patience: SHARE_PATIENCE,
            overloads: Overloads::default(),
            sockets: BTreeMap::new(),
            errors: BTreeMap::new(),
            excluded: BTreeSet::new(),
            resolver: Resolver::new(Arc::new(wake)),
            meters: Meters::default(),
            thread: None,
        }
    }

    /// Serves the routes in the file. A port whose socket is among `inherited` is not bound again.
    pub fn recover(&mut self, inherited: Vec<OwnedFd>) {
        let Some(state) = State::load(&self.path) else { return self.save() };
        let ips = state.exposure.ingress_ips(state.listen_ip);
        for socket in inherited.into_iter().map(Socket::from) {
            if let Some((protocol, address)) = listener::adopt(&socket, &ips) {
                self.sockets.insert(((protocol, address.port()), address.ip()), Arc::new(socket));
            }
        }
        self.state = state;
        self.apply();
    }

    /// Moves the ports that are served to the addresses of a daemon that has just started.
    pub fn configure(&mut self, listen_ip: IpAddr, exposure: &Exposure) {
        if (listen_ip, exposure) != (self.state.listen_ip, &self.state.exposure) {
            (self.state.listen_ip, self.state.exposure) = (listen_ip, exposure.clone());
            self.apply();
            self.save();
        }
    }

    /// Closes the ports that a daemon is about to listen on.
    pub fn leave_free(&mut self, daemon_listeners: Vec<(String, SocketAddr)>) {
        self.configure(self.state.listen_ip, &Exposure { daemon_listeners, ..self.state.exposure.clone() });
    }

    pub fn publish(&mut self, listen_ip: IpAddr, routes: Vec<Route>) {
        if (listen_ip, &routes) == (self.state.listen_ip, &self.state.routes) {
            return;
        }
        let has_same_ports = routes.iter().map(port).eq(self.state.routes.iter().map(port));
        (self.state.listen_ip, self.state.routes, self.is_saved) = (listen_ip, routes, false);
        self.apply();
        // Backends change in bursts, and are saved by `maintain`.
        if !has_same_ports {
            self.save();
        }
    }

    /// Closes all ports, and deletes the file.
    pub fn clear(&mut self) {
        self.publish(self.state.listen_ip, Vec::new());
        self.save();
    }

    /// Sets the local tasks that get no new connections, whatever the routes say.
    pub fn exclude(&mut self, tasks: &BTreeSet<ObjectId>) {
        if *tasks != self.excluded {
            self.excluded.clone_from(tasks);
            self.send_table();
        }
    }

    /// Retries ports, refreshes host names and saves the routes. To be called about once a second.
    pub fn maintain(&mut self) {
        let refusals = self.overloads.update(self.meters.take_refused(), monotonic());
        for (port, count) in &refusals {
            warn!("port {} has turned away {count} clients: {OVERLOADED}", name(*port));
        }
        let has_errors = !self.errors.is_empty() || !refusals.is_empty();
        if self.resolver.refresh(&self.state.routes) || has_errors || self.thread.is_none() {
            self.apply();
        }
        if !self.is_saved {
            self.save();
        }
    }

    /// Stops accepting, and gives open connections a moment to end. The ports stay bound, so new clients wait in the
    /// backlog for the next binary, or for [`Self::maintain`].
    pub fn pause(&mut self) {
        if !self.is_saved {
            self.save();
        }
        if let Some(thread) = self.thread.take() {
            thread.finish(FINISH_PATIENCE);
        }
    }

    pub fn has_routes(&self) -> bool {
        !self.state.routes.is_empty()
    }

    /// The ports that are not served, such as `80/tcp`, each with the reason.
    pub const fn errors(&self) -> &BTreeMap<String, String> {
        &self.errors
    }

    pub fn counts(&self) -> ProxyCounts {
        let Meters { connections, flows, accepted, failed, .. } = &self.meters;
        ProxyCounts {
            connections: connections.get(),
            flows: flows.get(),
            accepted: accepted.get(),
            failed: failed.get(),
            ..ProxyCounts::default()
        }
    }

    /// The hosts of tasks that do not answer.
    pub fn unreachable(&self) -> BTreeSet<IpAddr> {
        self.meters.unreachable().clone()
    }

    pub fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.sockets.values().map(|socket| socket.as_fd())
    }

    /// Makes the sockets and the thread match the routes.
    fn apply(&mut self) {
        self.errors.clear();
        let ips = self.state.exposure.ingress_ips(self.state.listen_ip);
        let mut wanted = BTreeSet::new();
        for (port, ip) in self.state.routes.iter().flat_map(|route| ips.iter().map(|ip| (port(route), *ip))) {
            match self.state.exposure.daemon_flag((ip, port.1).into()).filter(|_| port.0 == Protocol::Tcp) {
                Some(flag) => drop(self.errors.insert(name(port), format!("it is the port of the node's {flag}"))),
                None => drop(wanted.insert((port, ip))),
            }
        }
        self.close_others(&wanted);
        self.claims = vec![self.budget.descriptors.force(self.sockets.len())];
        for (port, ip) in wanted {
            if let Err(error) = self.start_thread().and_then(|()| self.bind(port, ip)) {
                let address = SocketAddr::new(ip, port.1);
                self.errors.insert(name(port), format!("cannot listen on {address}: {}", describe(&error)));
            }
        }
        let overloaded: Vec<Port> = self.overloads.ports().filter(|port| !self.sockets_of(*port).is_empty()).collect();
        self.errors
            .extend(overloaded.iter().map(|port| (name(*port), format!("clients are turned away: {OVERLOADED}"))));
        self.resolver.refresh(&self.state.routes);
        self.send_table();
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
            let claim = self.budget.descriptors.claim(1).ok_or_else(|| io::Error::other(budget::exhausted()))?;
            entry.insert(Arc::new(listener::bind(port.0, (ip, port.1).into())?));
            self.claims.push(claim);
        }
        Ok(())
    }

    fn sockets_of(&self, port: Port) -> Vec<Arc<Socket>> {
        let later = self.sockets.range((port, IpAddr::from(Ipv4Addr::UNSPECIFIED))..);
        later.take_while(|((other, _), _)| *other == port).map(|(_, socket)| socket.clone()).collect()
    }

    /// The managers refuse a loopback or link-local address of a node elsewhere, but cannot know what its name means here.
    fn address_of(&self, backend: &Backend) -> Option<SocketAddr> {
        let ip = self.resolver.get(&backend.host)?;
        let is_elsewhere = self.state.exposure.only_local_node.is_some_and(|own| own != backend.node);
        let is_refused = is_elsewhere && is_relative(ip) && backend.host.parse::<IpAddr>().is_err();
        (!is_refused).then_some(SocketAddr::new(ip, backend.port))
    }

    fn start_thread(&mut self) -> io::Result<()> {
        if self.thread.is_none() {
            self.thread = Some(Handle::start(self.meters.clone(), &self.budget, self.patience)?);
        }
        Ok(())
    }

    fn send_table(&self) {
        let Some(thread) = &self.thread else { return };
        let target = |route: &Route| {
            let backends = route.backends.iter().filter(|backend| !self.excluded.contains(&backend.task));
            let backends = backends.filter_map(|backend| self.address_of(backend));
            let sockets = Some(self.sockets_of(port(route))).filter(|sockets| !sockets.is_empty())?;
            Some((
                port(route),
                Target {
                    sockets,
                    service: route.service,
                    proxy_protocol: route.proxy_protocol,
                    backends: backends.collect(),
                },
            ))
        };
        thread.send(self.state.routes.iter().filter_map(target).collect());
    }

    fn save(&mut self) {
        let write = || {
            let temporary = self.path.with_extension("new");
            fs::write(&temporary, serde_json::to_vec(&self.state)?)?;
            fs::rename(&temporary, &self.path)
        };
        match if self.has_routes() { write() } else { fs::remove_file(&self.path) } {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                if !std::mem::replace(&mut self.has_save_failed, true) {
                    warn!("cannot save the routes, and will retry: {error}");
                }
            }
            _ => (self.is_saved, self.has_save_failed) = (true, false),
        }
    }
}

/// The TCP ports that the proxy with this file publishes.
pub fn saved_tcp_ports(path: &Path) -> BTreeSet<u16> {
    let routes = State::load(path).into_iter().flat_map(|state| state.routes);
    routes.filter(|route| route.protocol == Protocol::Tcp).map(|route| route.published_port).collect()
}

const fn port(route: &Route) -> Port {
    (route.protocol, route.published_port)
}

fn name((protocol, number): Port) -> String {
    format!("{number}/{}", protocol_name(protocol))
}

const VERSION: u32 = 1;
const OVERLOADED: &str =
    "the service has its share of the node's connections; check that its tasks answer and close them";
const SHARE_PATIENCE: Duration = Duration::from_secs(5);
const CLOSE_PATIENCE: Duration = Duration::from_millis(250);
const CLOSE_POLL: Duration = Duration::from_millis(1);
const FINISH_PATIENCE: Duration = Duration::from_secs(1);
