//! The DNS server of containers on overlay networks.
//!
//! A task's server is its node's address on its first overlay. The source address of a query names the task, and the task
//! sees the names of its own networks. Other names are forwarded. None of this needs an engine.
//!
//! Programs such as nginx are told to ask 127.0.0.11, and a standalone container's `resolv.conf` names that address. A
//! running container therefore also gets sockets in its own network namespace, and rules there that send such queries to
//! them. For a standalone container, other names go on to the engine's resolver, which knows its local networks.
//!
//! [`Dns`] binds the sockets. The `dns` thread answers from a [`Zone`] and forwards queries, and waits for nobody. Each TCP
//! connection has a thread.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::{fs, io};

use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_recv_buffer_size_force};

use crate::linux::budget::Budget;
use crate::linux::net::{in_namespace, is_namespace, nft};
use crate::network::overlay::Hosts;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::workload::difference::EndpointChange;
use skep_base::types::workload::network::{Overlay, OverlayEndpoint};

mod forward;
pub mod fuzz;
mod handover;
mod lookup;
mod message;
mod network;
mod run;
#[cfg(test)]
mod tests;
mod upstream;
mod zone;

pub use handover::{Handover, Inherited};
use run::Server;
pub use zone::Zone;

/// The sockets of the server. Its thread ends when it is dropped.
#[derive(Debug)]
pub struct Dns {
    server: Server,
    listeners: BTreeMap<Place, Bound>,
    /// The most containers with sockets of their own.
    max_containers: usize,
    /// The places that could not be served, which was logged.
    failed: BTreeSet<Place>,
    zone: Arc<Zone>,
    /// Until when a container may have a list of each service's tasks from an earlier zone.
    listed_until: BTreeMap<ObjectId, Instant>,
}

/// Where queries are taken.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// At the node's address in the namespace of an overlay.
    Overlay { network: ObjectId, namespace: PathBuf, address: Ipv4Addr },
    /// At 127.0.0.11 in the namespace of a container.
    Container { namespace: PathBuf },
}

#[derive(Debug)]
struct Bound {
    listener: Arc<Listener>,
    /// A namespace that was built again has another inode under the same path.
    inode: Option<u64>,
}

#[derive(Debug)]
struct Listener {
    place: Place,
    udp: UdpSocket,
    tcp: TcpListener,
}

impl Dns {
    pub fn start() -> io::Result<Self> {
        let Budget { lookups, resolvers, .. } = Budget::current();
        let server = Server::start(lookups)?;
        let (listeners, failed, zone, listed_until) = Default::default();
        Ok(Self { server, listeners, max_containers: resolvers, failed, zone, listed_until })
    }

    /// Answers from this zone, at the places that it names and no others. Returns the places that cannot be served.
    pub fn serve(&mut self, zone: Zone, inherited: Inherited) -> Vec<(Place, String)> {
        let zone = Arc::new(zone);
        let mut errors = Vec::new();
        for place in self.listeners.keys().filter(|place| !zone.places().contains(place)) {
            if let Place::Container { namespace } = place {
                // The container may have ended, and its namespace with it.
                let _ = in_namespace(namespace, || nft(&format!("delete table {TABLE}\n")));
            }
        }
        // The sockets of a container that has ended stay until the zone drops it, so that its end is no error.
        let is_current = |place: &Place, bound: &Bound| {
            place.inode().map_or(matches!(place, Place::Container { .. }), |inode| bound.inode == Some(inode))
        };
        self.listeners.retain(|place, bound| zone.places().contains(place) && is_current(place, bound));
        self.publish(&zone);
        let before = std::mem::replace(&mut self.zone, zone.clone());
        self.note_listed(before.listed_services());
        if !inherited.is_empty() {
            self.adopt(&zone, inherited);
        }
        // Overlays come first. Each place is served as soon as it is bound, because a new shim has hundreds to bind.
        for place in zone.places() {
            let inode = place.inode();
            let is_container = matches!(place, Place::Container { .. });
            if self.listeners.contains_key(place) || (is_container && inode.is_none() && !zone.is_standalone(place)) {
                continue;
            }
            // A standalone container has no other way to its names.
            let bound = if is_container && !zone.is_standalone(place) && self.is_full() {
                Err(io::Error::other(
                    "too many containers for the shim's open files; raise its hard limit (LimitNOFILE)",
                ))
            } else {
                bind(place)
            };
            match bound {
                Ok(listener) => {
                    self.listeners.insert(place.clone(), Bound { listener, inode });
                    self.publish(&zone);
                }
                Err(error) => errors.push((place.clone(), error.to_string())),
            }
        }
        // Such a task runs on, so no status has the error.
        let of_tasks = errors.iter().filter(|(it, _)| matches!(it, Place::Container { .. }) && !zone.is_standalone(it));
        for (place, error) in of_tasks.filter(|(place, _)| !self.failed.contains(place)) {
            warn!("the engine answers at {RESOLVER} in {}: {error}", place.namespace().display());
        }
        self.failed = errors.iter().map(|(place, _)| place.clone()).collect();
        errors
    }

    /// Follows a change of the endpoints of other nodes that has led to `overlay`, and has removed these.
    pub fn change(&mut self, overlay: &Overlay, hosts: &Hosts, change: &EndpointChange, removed: &[OverlayEndpoint]) {
        self.note_listed(self.zone.change(overlay, hosts, change, removed));
    }

    /// Whether a container may still use an earlier answer for `tasks.SERVICE`.
    pub fn is_listed(&self, service: ObjectId) -> bool {
        self.listed_until.contains_key(&service)
    }

    /// Set by each query and each connection.
    pub fn was_asked(&self) -> Arc<AtomicBool> {
        self.server.was_asked()
    }

    pub fn handover(&self) -> Handover {
        Handover(self.listeners.values().filter_map(|bound| Some((bound.inode?, bound.listener.clone()))).collect())
    }

    /// Serves all inherited sockets before it renews their rules, which takes a process for each.
    fn adopt(&mut self, zone: &Arc<Zone>, mut inherited: Inherited) {
        for place in zone.places() {
            let inode = place.inode();
            if let Some(listener) = inode.and_then(|inode| inherited.listener(place, inode)) {
                self.listeners.insert(place.clone(), Bound { listener: Arc::new(listener), inode });
            }
        }
        self.publish(zone);
        self.listeners.retain(|place, bound| in_namespace(place.namespace(), || bound.listener.set_rules()).is_ok());
    }

    /// Takes the services whose earlier lists of tasks a container has asked for.
    fn note_listed(&mut self, services: Vec<ObjectId>) {
        let now = monotonic();
        self.listed_until.retain(|_, until| *until > now);
        self.listed_until.extend(services.into_iter().map(|service| (service, now + LIST_LIFETIME)));
    }

    fn is_full(&self) -> bool {
        self.listeners.keys().filter(|place| matches!(place, Place::Container { .. })).count() >= self.max_containers
    }

    fn publish(&self, zone: &Arc<Zone>) {
        self.server.set(zone.clone(), self.listeners.values().map(|bound| bound.listener.clone()).collect());
    }
}

impl Place {
    fn address(&self) -> SocketAddr {
        match self {
            Self::Overlay { address, .. } => (*address, PORT).into(),
            // The container may use port 53 itself.
            Self::Container { .. } => (RESOLVER, 0).into(),
        }
    }

    const fn namespace(&self) -> &PathBuf {
        match self {
            Self::Overlay { namespace, .. } | Self::Container { namespace } => namespace,
        }
    }

    /// `None` if the namespace is gone. The engine deletes its empty file later.
    fn inode(&self) -> Option<u64> {
        let file = fs::metadata(self.namespace()).ok()?;
        is_namespace(self.namespace()).then(|| file.ino())
    }
}

impl Listener {
    fn bind(place: Place, address: SocketAddr) -> io::Result<Self> {
        let udp = UdpSocket::bind(address)?;
        let tcp = TcpListener::bind(address)?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        // The defaults hold about 200 queries and 128 connections. Only root may exceed `net.core.rmem_max`.
        set_socket_recv_buffer_size_force(&udp, BUFFER_BYTES)
            .or_else(|_| set_socket_recv_buffer_size(&udp, BUFFER_BYTES))?;
        rustix::net::listen(&tcp, BACKLOG)?;
        Ok(Self { place, udp, tcp })
    }

    /// The calling thread must be in the listener's namespace.
    fn set_rules(&self) -> io::Result<()> {
        match self.place {
            Place::Container { .. } => nft(&redirect(self.udp.local_addr()?.port(), self.tcp.local_addr()?.port()))?,
            Place::Overlay { address, .. } => {
                nft(&rate_limit(address)).unwrap_or_else(|error| warn!("DNS queries have no rate limit: {error}"));
            }
        }
        Ok(())
    }
}

fn bind(place: &Place) -> io::Result<Arc<Listener>> {
    let address = place.address();
    let failed = |error: io::Error| io::Error::other(format!("cannot serve DNS on {address}: {error}"));
    in_namespace(place.namespace(), || {
        let listener = Listener::bind(place.clone(), address).map_err(failed)?;
        listener.set_rules().map(|()| Arc::new(listener))
    })
}

/// The rules precede those of the engine, which have priority -100. Datagrams are rewritten one by one: nginx keeps one socket
/// for its life, and conntrack would keep that with the engine's resolver, or with the port of an earlier shim.
fn redirect(udp_port: u16, tcp_port: u16) -> String {
    let queries = format!("ip daddr {RESOLVER} ip saddr != {OWN_LOOPBACK}");
    format!(
        "add table {TABLE}\n\
         add chain {TABLE} datagrams {{ type filter hook output priority -310; }}\n\
         add chain {TABLE} output {{ type nat hook output priority -110; }}\n\
         flush table {TABLE}\n\
         add rule {TABLE} datagrams {queries} udp dport {PORT} notrack udp dport set {udp_port} accept\n\
         add rule {TABLE} datagrams ip saddr {RESOLVER} udp sport {udp_port} notrack udp sport set {PORT}\n\
         add rule {TABLE} output {queries} tcp dport {PORT} dnat to {RESOLVER}:{tcp_port}\n"
    )
}

/// The containers of an overlay share a socket. One that floods it must not fill its buffer.
fn rate_limit(address: Ipv4Addr) -> String {
    let limit =
        format!("ip saddr timeout 10s limit rate over {MAX_QUERIES_PER_SECOND}/second burst {MAX_BURST} packets");
    format!(
        "add table {TABLE}\n\
         delete table {TABLE}\n\
         add table {TABLE}\n\
         add set {TABLE} clients {{ type ipv4_addr; flags dynamic, timeout; size 65535; }}\n\
         add chain {TABLE} input {{ type filter hook input priority 10; }}\n\
         add rule {TABLE} input ip daddr {address} udp dport {PORT} update @clients {{ {limit} }} drop\n"
    )
}

const PORT: u16 = 53;
/// For how long a container that has asked for a service's tasks counts as a client of their own addresses.
const LIST_LIFETIME: Duration = Duration::from_secs(5);
/// The address of Docker's resolver in every container on a user-defined network.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The source of this server's own queries to the engine's resolver.
const OWN_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);
const TABLE: &str = "ip skep-dns";
/// The kernel doubles it, and counts about 1 KiB for a query: room for twice [`MAX_BURST`].
const BUFFER_BYTES: usize = 4 << 20;
const BACKLOG: i32 = 1024;
/// For each container.
const MAX_QUERIES_PER_SECOND: u32 = 10_000;
const MAX_BURST: u32 = 4000;
