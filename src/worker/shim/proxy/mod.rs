//! Serves the published ports: a TCP and UDP proxy that balances over the tasks of each service.
//!
//! [`Proxy`] belongs to the shim's main thread. It keeps the routes, binds the ports and resolves host names, and gives
//! the `proxy` thread a table of sockets and addresses. That thread moves the data and never blocks.
//!
//! Each service has a share of the connections and of the flows, so a service that hangs holds up no other. The tasks
//! of a node that does not answer are left out (`probes`), unless that leaves none.
//!
//! Not here: which tasks a route has (the managers), and the wait before a task is stopped (`task`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

use super::budget::{self, Budget, Claim};
use super::describe;
use crate::sys::time::monotonic;
use crate::types::ObjectId;
use crate::types::object::Protocol;
use crate::types::workload::{ProxyCounts, Route};

mod balancer;
mod header;
mod overload;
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
    sockets: BTreeMap<Port, Arc<Socket>>,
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
}

impl Proxy {
    /// A proxy without ports that keeps its routes at `path`. It calls `wake` from another thread when it wants
    /// [`Self::maintain`] to be called.
    pub fn new(path: PathBuf, budget: Budget, wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            path,
            state: State { version: VERSION, listen_ip: Ipv4Addr::UNSPECIFIED.into(), routes: Vec::new() },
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
        let saved = fs::read(&self.path).ok().and_then(|bytes| serde_json::from_slice::<State>(&bytes).ok());
        let Some(state) = saved.filter(|state| state.version == VERSION) else { return self.save() };
        for socket in inherited.into_iter().map(Socket::from) {
            let address = socket.local_addr().ok().and_then(|address| address.as_socket());
            let Some(address) = address.filter(|address| address.ip() == state.listen_ip) else { continue };
            let protocol =
                if socket.r#type().is_ok_and(|kind| kind == Type::DGRAM) { Protocol::Udp } else { Protocol::Tcp };
            self.sockets.insert((protocol, address.port()), Arc::new(socket));
        }
        self.state = state;
        self.apply();
    }

    pub fn publish(&mut self, listen_ip: IpAddr, routes: Vec<Route>) {
        let state = State { version: VERSION, listen_ip, routes };
        if state == self.state {
            return;
        }
        if listen_ip != self.state.listen_ip {
            self.sockets.clear();
        }
        let has_same_ports = state.routes.iter().map(port).eq(self.state.routes.iter().map(port));
        (self.state, self.is_saved) = (state, false);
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
            log::warn!("port {} has turned away {count} clients: {OVERLOADED}", name(*port));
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
        let mut before = std::mem::take(&mut self.sockets);
        self.errors.clear();
        let ports: BTreeSet<Port> = self.state.routes.iter().map(port).collect();
        before.retain(|port, _| ports.contains(port));
        self.claims = vec![self.budget.descriptors.force(before.len())];
        for port in ports {
            let address = SocketAddr::new(self.state.listen_ip, port.1);
            match self.start_thread().and_then(|()| before.remove(&port).map_or_else(|| self.bind(port.0, address), Ok))
            {
                Ok(socket) => drop(self.sockets.insert(port, socket)),
                Err(error) => {
                    drop(self.errors.insert(name(port), format!("cannot listen on {address}: {}", describe(&error))))
                }
            }
        }
        let overloaded = self.overloads.ports().filter(|port| self.sockets.contains_key(port));
        self.errors.extend(overloaded.map(|port| (name(port), format!("clients are turned away: {OVERLOADED}"))));
        self.resolver.refresh(&self.state.routes);
        self.send_table();
    }

    fn bind(&mut self, protocol: Protocol, address: SocketAddr) -> io::Result<Arc<Socket>> {
        let claim = self.budget.descriptors.claim(1).ok_or_else(|| io::Error::other(budget::exhausted()))?;
        bind(protocol, address).inspect(|_| self.claims.push(claim))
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
            let backends =
                backends.filter_map(|backend| Some(SocketAddr::new(self.resolver.get(&backend.host)?, backend.port)));
            let socket = self.sockets.get(&port(route))?.clone();
            Some((
                port(route),
                Target {
                    socket,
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
                    log::warn!("cannot save the routes, and will retry: {error}");
                }
            }
            _ => (self.is_saved, self.has_save_failed) = (true, false),
        }
    }
}

const fn port(route: &Route) -> Port {
    (route.protocol, route.published_port)
}

fn name((protocol, number): Port) -> String {
    let protocol = match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    format!("{number}/{protocol}")
}

fn bind(protocol: Protocol, address: SocketAddr) -> io::Result<Arc<Socket>> {
    let kind = match protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
        Protocol::Sctp => return Err(io::Error::other("SCTP is not supported")),
    };
    let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // With UDP this option would let two programs share the port.
    socket.set_reuse_address(protocol == Protocol::Tcp)?;
    socket.bind(&address.into())?;
    if protocol == Protocol::Tcp {
        // Accepted sockets inherit the options. The kernel lowers the backlog to its own maximum.
        tcp::configure(&socket)?;
        socket.listen(i32::MAX)?;
    }
    Ok(Arc::new(socket))
}

const VERSION: u32 = 1;
const OVERLOADED: &str =
    "the service has its share of the node's connections; check that its tasks answer and close them";
const SHARE_PATIENCE: Duration = Duration::from_secs(5);
const FINISH_PATIENCE: Duration = Duration::from_secs(1);
