//! Probes the nodes that the proxy sends clients to, with TCP connection attempts to the ports of their tasks.
//!
//! An attempt is reset before its handshake is complete, so the task sees no connection. A refusal is an answer too: it
//! shows that the node is there, and is all that a port of UDP can give.
//!
//! Not here: which nodes the connections of TCP need probed (`demand`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry};
use socket2::{Domain, Socket, Type};

use super::Port;
use super::demand::Demand;
use super::dialer::Dialer;
use super::run::Source;
use super::tcp::Balancers;
use crate::linux::budget::{Claim, Pool};
use crate::network::peers::{Reachability, TICK};
use skep_base::sys::time::Instant;
use skep_base::types::object::Protocol;

#[derive(Debug)]
pub struct Probes {
    registry: Registry,
    dialer: Dialer,
    descriptors: Pool,
    peers: Reachability<IpAddr>,
    hosts: BTreeMap<IpAddr, Host>,
    /// When each published port last had a client. Every node has every ingress port, so probing idle ones would make a swarm's
    /// probes grow with the square of its size.
    last_clients: BTreeMap<Port, Instant>,
    attempts: BTreeMap<usize, Attempt>,
    next_id: usize,
    /// It is `None` while there is nothing to probe.
    next_tick: Option<Instant>,
    unreachable: BTreeSet<IpAddr>,
}

#[derive(Debug, Default)]
struct Host {
    is_local: bool,
    /// The published ports that lead to it.
    published: BTreeSet<Port>,
    /// The ports of its tasks. They take turns, because one task with a full backlog is silent too.
    ports: Vec<u16>,
    probes: usize,
}

#[derive(Debug)]
struct Attempt {
    socket: Socket,
    host: IpAddr,
    give_up: Instant,
    _claim: Claim,
}

impl Probes {
    pub fn new(registry: Registry, descriptors: Pool, dialer: Dialer) -> Self {
        Self {
            dialer,
            registry,
            descriptors,
            peers: Reachability::default(),
            hosts: BTreeMap::new(),
            last_clients: BTreeMap::new(),
            attempts: BTreeMap::new(),
            next_id: 0,
            next_tick: None,
            unreachable: BTreeSet::new(),
        }
    }

    /// [`Self::unreachable`] keeps the hosts that have no backend left until the next tick.
    pub fn set_backends(&mut self, balancers: &Balancers) {
        let before = std::mem::take(&mut self.hosts);
        for (port, balancer) in balancers {
            for backend in balancer.all() {
                let host = self.hosts.entry(backend.ip()).or_insert_with_key(|ip| match before.get(ip) {
                    Some(known) => Host { is_local: known.is_local, probes: known.probes, ..Host::default() },
                    None => Host { is_local: self.dialer.tunnel_to(*ip).is_none() && is_local(*ip), ..Host::default() },
                });
                host.published.insert(*port);
                host.ports.push(backend.port());
            }
        }
        self.last_clients.retain(|port, _| balancers.contains_key(port));
        // A firewall that was opened for UDP alone drops the probes.
        let has_only_udp = |host: &Host| host.published.iter().all(|(protocol, _)| *protocol == Protocol::Udp);
        let remote = self.hosts.iter().filter(|(_, host)| !host.is_local);
        self.peers.set_peers(remote.map(|(ip, host)| (*ip, has_only_udp(host))));
        if !self.last_clients.is_empty() {
            // A port that is in use may have got a new host.
            self.next_tick.get_or_insert_default();
        }
    }

    pub fn on_client(&mut self, port: Port, now: Instant) {
        self.last_clients.insert(port, now);
        self.next_tick.get_or_insert(now + TICK);
    }

    pub const fn unreachable(&self) -> &BTreeSet<IpAddr> {
        &self.unreachable
    }

    pub const fn deadline(&self) -> Option<Instant> {
        self.next_tick
    }

    pub fn on_ready(&mut self, id: usize) {
        let Some(attempt) = self.attempts.remove(&id) else { return };
        if attempt.socket.take_error().is_ok_and(|error| error.as_ref().is_none_or(is_refusal)) {
            self.peers.on_answer(&attempt.host);
        }
    }

    /// Returns whether [`Self::unreachable`] has changed.
    pub fn on_time(&mut self, now: Instant, demand: &mut Demand) -> bool {
        if self.next_tick.is_none() && demand.hosts().any(|ip| self.is_remote(ip)) {
            // A connection that has ended by then costs no probe.
            self.next_tick = Some(now + TICK);
        }
        if self.next_tick.is_none_or(|next_tick| now < next_tick) {
            return false;
        }
        demand.forget_old_failures(now);
        self.attempts.retain(|_, attempt| now < attempt.give_up);
        self.last_clients.retain(|_, time| now.since(*time) < IDLE);
        let wanted = self.wanted_hosts(demand);
        for host in self.peers.tick(|ip| wanted.contains(ip)) {
            self.probe(host, now);
        }
        let unreachable: BTreeSet<IpAddr> = self.peers.verdicts().into_keys().collect();
        let is_idle = wanted.is_empty() && unreachable.is_empty() && self.attempts.is_empty();
        self.next_tick = (!is_idle).then_some(now + TICK);
        std::mem::replace(&mut self.unreachable, unreachable) != self.unreachable
    }

    fn is_remote(&self, ip: &IpAddr) -> bool {
        self.hosts.get(ip).is_some_and(|host| !host.is_local)
    }

    /// Returns the hosts to probe, besides those that are already left out.
    fn wanted_hosts(&self, demand: &Demand) -> BTreeSet<IpAddr> {
        let mut wanted: BTreeSet<IpAddr> = demand.hosts().copied().collect();
        for (ip, host) in &self.hosts {
            let mut used = host.published.iter().filter(|port| self.last_clients.contains_key(port));
            // A first answer shows that no firewall is in the way, before a client has to find that out.
            let is_untested = !self.peers.has_ever_answered(ip);
            if used.any(|(protocol, _)| is_untested || *protocol == Protocol::Udp) {
                wanted.insert(*ip);
            }
        }
        wanted.retain(|ip| self.is_remote(ip));
        wanted
    }

    fn probe(&mut self, ip: IpAddr, now: Instant) {
        let Some(host) = self.hosts.get_mut(&ip) else { return };
        host.probes += 1;
        let address = SocketAddr::new(ip, host.ports[host.probes % host.ports.len()]);
        // This node's lack of descriptors says nothing against the peer.
        let Some((claim, socket)) = self.descriptors.claim(1).zip(open(&self.dialer, address).ok()) else {
            return self.peers.on_answer(&ip);
        };
        if socket.connect(&address.into()).is_err_and(|error| error.raw_os_error() != Some(libc::EINPROGRESS)) {
            return;
        }
        let id = Source::next_id(&mut self.next_id, |id| self.attempts.contains_key(&id));
        match self.registry.register(&mut SourceFd(&socket.as_raw_fd()), Source::Probe(id).token(), Interest::WRITABLE)
        {
            Ok(()) => {
                drop(self.attempts.insert(id, Attempt { socket, host: ip, give_up: now + PATIENCE, _claim: claim }))
            }
            Err(_) => self.peers.on_answer(&ip),
        }
    }
}

fn open(dialer: &Dialer, address: SocketAddr) -> io::Result<Socket> {
    dialer.socket(address, Type::STREAM).and_then(withhold_handshake)
}

/// Without quick acknowledgements Linux holds back the last packet of the handshake for 200 ms. Closing the socket before
/// that sends a reset in its place. HAProxy's checks work this way.
pub fn withhold_handshake(socket: Socket) -> io::Result<Socket> {
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(socket)
}

fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
}

/// The kernel reaches one of its own addresses from that address. Nothing is sent.
pub fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || source_towards(ip) == Some(ip)
}

/// Returns the address at which a node reaches its own tasks. `stated` is its address in the swarm, which may be that of a NAT,
/// or of a link that is down. The loopback comes last, because a program may trust the clients that come from there.
pub fn own_ip(stated: Option<IpAddr>, listen_ip: IpAddr) -> IpAddr {
    let known = stated.into_iter().chain([listen_ip]).find(|ip| is_local(*ip));
    known.or_else(|| source_towards(stated?)).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns the address that this machine would send from, or `None` without a route. Nothing is sent.
fn source_towards(ip: IpAddr) -> Option<IpAddr> {
    let address = SocketAddr::new(ip, 9);
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None).ok()?;
    socket.connect(&address.into()).ok()?;
    Some(UdpSocket::from(socket).local_addr().ok()?.ip())
}

/// A published port counts as used for so long after its last client.
const IDLE: Duration = Duration::from_secs(60);
/// The longest round trip that counts as an answer.
const PATIENCE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_task_sees_no_connection_of_a_probe() {
        let is_unseen = || {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            open(&Dialer::default(), address)
                .unwrap()
                .connect_timeout(&address.into(), Duration::from_secs(30))
                .unwrap();
            let client = TcpStream::connect(address).unwrap();
            listener.accept().unwrap().1 == client.local_addr().unwrap()
        };
        // A thread that is not scheduled for 200 ms completes the handshake.
        assert!((0..10).any(|_| is_unseen()));
    }
}
