//! The UDP flows of the proxy. A client address keeps its backend while it is active and the port still has that backend.
//! Answers leave from the address that the client has asked.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry};
use rustc_hash::FxHashMap;
use socket2::{SockRef, Socket, Type};

use super::balancer::Balancer;
use super::dialer::Dialer;
use super::handover::{SavedBackend, SavedFlow, Store};
use super::pktinfo::{self, Local, Received};
use super::run::{Meters, Source};
use super::tcp::AVOID_REFUSED;
use super::{Port, header};
use crate::linux::budget::{Permit, Shares};
use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;
use skep_base::types::object::Protocol;

#[derive(Debug)]
pub struct Flows {
    registry: Registry,
    dialer: Dialer,
    flows: FxHashMap<usize, Flow>,
    by_client: BTreeMap<Key, usize>,
    next_id: usize,
    shares: Shares<ObjectId>,
    meters: Meters,
    next_expiry: Instant,
    datagram: Vec<u8>,
}

/// Both ends of a client's datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    port: Port,
    client: SocketAddr,
    local: Option<Local>,
}

#[derive(Debug)]
struct Flow {
    key: Key,
    /// Where the client's last datagram arrived. A flow must not keep a port bound.
    listener: Weak<Socket>,
    backend: SocketAddr,
    /// Connected to the backend.
    socket: UdpSocket,
    /// The socket is in the tunnel's namespace.
    is_in_tunnel: bool,
    /// Goes before each datagram to the backend.
    header: Vec<u8>,
    last_used: Instant,
    /// Names the service.
    permit: Permit<ObjectId>,
}

impl Flows {
    pub fn new(registry: Registry, meters: Meters, capacity: usize, dialer: Dialer) -> Self {
        Self {
            dialer,
            registry,
            flows: FxHashMap::default(),
            by_client: BTreeMap::new(),
            next_id: 0,
            shares: Shares::new(capacity),
            meters,
            next_expiry: Instant::default(),
            datagram: vec![0; MAX_DATAGRAM_BYTES],
        }
    }

    pub fn suspend(self, store: &mut Store) -> Vec<SavedFlow> {
        let mut saved = Vec::new();
        for (id, flow) in self.flows {
            let Key { port, client, local } = flow.key;
            saved.push(SavedFlow {
                service: *flow.permit.client(),
                port,
                client,
                local,
                listener: flow.listener.upgrade().and_then(|listener| address_of(&listener)),
                backend: SavedBackend {
                    socket: store.put(flow.socket),
                    address: flow.backend,
                    is_in_tunnel: flow.is_in_tunnel,
                },
                header: flow.header,
                is_current: self.by_client.get(&flow.key) == Some(&id),
            });
        }
        saved
    }

    /// `listeners` are the sockets of the flow's port.
    pub fn resume<'a>(
        &mut self,
        saved: SavedFlow,
        store: &mut Store,
        mut listeners: impl Iterator<Item = &'a Arc<Socket>>,
        now: Instant,
    ) -> io::Result<()> {
        let socket = UdpSocket::from(store.take(saved.backend.socket).ok_or(io::ErrorKind::NotFound)?);
        let id = Source::next_id(&mut self.next_id, |id| self.flows.contains_key(&id));
        self.registry.register(&mut SourceFd(&socket.as_raw_fd()), Source::Flow(id).token(), Interest::READABLE)?;
        let key = Key { port: saved.port, client: saved.client, local: saved.local };
        if saved.is_current {
            self.by_client.insert(key, id);
        }
        let listener = listeners.find(|listener| address_of(listener) == saved.listener);
        let flow = Flow {
            key,
            listener: listener.map(Arc::downgrade).unwrap_or_default(),
            backend: saved.backend.address,
            socket,
            is_in_tunnel: saved.backend.is_in_tunnel,
            header: saved.header,
            last_used: now,
            permit: self.shares.force(saved.service),
        };
        self.flows.insert(id, flow);
        Ok(())
    }

    /// Forwards one datagram of a client. One that cannot be sent is dropped.
    pub fn forward(
        &mut self,
        listener: &Arc<Socket>,
        port: Port,
        balancer: &mut Balancer,
        now: Instant,
    ) -> io::Result<()> {
        let Received { length, client, local } = pktinfo::receive(listener, &mut self.datagram)?;
        let Some(key) = client.map(|client| Key { port, client, local }) else { return Ok(()) };
        let known = self.by_client.get(&key).copied();
        let id = known.filter(|id| self.flows.get(id).is_some_and(|flow| balancer.contains(flow.backend)));
        let Some(id) = id.or_else(|| self.open(listener, key, balancer, now)) else { return Ok(()) };
        let Some(flow) = self.flows.get_mut(&id) else { return Ok(()) };
        flow.last_used = now;
        flow.listener = Arc::downgrade(listener);
        let parts = [IoSlice::new(&flow.header), IoSlice::new(&self.datagram[..length])];
        // `sendmsg`, because `writev` does not send an empty datagram.
        let sent = SockRef::from(&flow.socket).send_vectored_with_flags(&parts, 0);
        if sent.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            self.fail(id, balancer, now);
        }
        Ok(())
    }

    pub fn port(&self, id: usize) -> Option<Port> {
        self.flows.get(&id).map(|flow| flow.key.port)
    }

    /// Forwards one datagram of a backend. An error means that the flow has no more.
    pub fn reply(&mut self, id: usize, balancer: &mut Balancer, now: Instant) -> io::Result<()> {
        let flow = self.flows.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
        match flow.socket.recv(&mut self.datagram) {
            Ok(length) => {
                flow.last_used = now;
                if let Some(listener) = flow.listener.upgrade() {
                    // Dropped if the socket's buffer is full.
                    let _ = pktinfo::send(&listener, &self.datagram[..length], flow.key.client, flow.key.local);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            Err(_) => self.fail(id, balancer, now),
        }
        Ok(())
    }

    pub fn count(&self) -> usize {
        self.flows.len()
    }

    pub fn deadline(&self) -> Option<Instant> {
        (!self.flows.is_empty()).then_some(self.next_expiry)
    }

    pub fn on_time(&mut self, now: Instant) {
        if now >= self.next_expiry {
            self.next_expiry = now + IDLE_TIMEOUT / 4;
            self.retain(|flow| now.since(flow.last_used) < IDLE_TIMEOUT);
        }
    }

    fn open(&mut self, listener: &Arc<Socket>, key: Key, balancer: &mut Balancer, now: Instant) -> Option<usize> {
        let Key { port, client, local } = key;
        let backend = balancer.pick_any(now)?;
        let permit = loop {
            match self.shares.take(balancer.service) {
                Some(permit) => break permit,
                None if self.evict(balancer.service) => {}
                None => {
                    self.meters.refuse(port);
                    return None;
                }
            }
        };
        let socket = UdpSocket::from(self.dialer.socket(backend, Type::DGRAM).ok()?);
        socket.connect(backend).ok()?;
        let id = Source::next_id(&mut self.next_id, |id| self.flows.contains_key(&id));
        self.registry
            .register(&mut SourceFd(&socket.as_raw_fd()), Source::Flow(id).token(), Interest::READABLE)
            .ok()?;
        let asked = local.map(|local| local.ip).or_else(|| Some(address_of(listener)?.ip()))?;
        let header = header::encode(balancer.proxy_protocol, Protocol::Udp, client, (asked, port.1).into());
        let listener = Arc::downgrade(listener);
        // An earlier flow of the client stays until it expires, for the answers that its backend still owes.
        self.by_client.insert(key, id);
        let is_in_tunnel = self.dialer.tunnel_to(backend.ip()).is_some();
        self.flows.insert(id, Flow { key, listener, backend, socket, is_in_tunnel, header, last_used: now, permit });
        Some(id)
    }

    /// Nothing listens at the backend. The client's next datagram goes to another.
    fn fail(&mut self, id: usize, balancer: &mut Balancer, now: Instant) {
        let Some(flow) = self.flows.remove(&id) else { return };
        balancer.avoid(flow.backend, now + AVOID_REFUSED);
        if self.by_client.get(&flow.key) == Some(&id) {
            self.by_client.remove(&flow.key);
        }
    }

    /// Drops the quarter of a service's flows that has been idle longest; false if it has none. Clients such as DNS resolvers
    /// use each port once.
    fn evict(&mut self, service: ObjectId) -> bool {
        let own = self.flows.iter().filter(|(_, flow)| *flow.permit.client() == service);
        let mut own: Vec<(Instant, usize)> = own.map(|(id, flow)| (flow.last_used, *id)).collect();
        own.sort_unstable();
        for (_, id) in own.iter().take(own.len().div_ceil(4)) {
            self.flows.remove(id);
        }
        self.by_client.retain(|_, id| self.flows.contains_key(id));
        !own.is_empty()
    }

    fn retain(&mut self, is_kept: impl Fn(&Flow) -> bool) {
        self.flows.retain(|_, flow| is_kept(flow));
        self.by_client.retain(|_, id| self.flows.contains_key(id));
    }
}

fn address_of(listener: &Socket) -> Option<SocketAddr> {
    listener.local_addr().ok()?.as_socket()
}

const MAX_DATAGRAM_BYTES: usize = 65_535;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
