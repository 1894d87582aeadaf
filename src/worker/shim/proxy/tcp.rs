//! The TCP connections of the proxy: finding a backend that accepts, and then relaying.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry};
use rustc_hash::FxHashMap;
use socket2::{SockRef, Socket, TcpKeepalive};

use super::balancer::Balancer;
use super::relay::{Buffers, Relay};
use super::run::{Meters, Source};
use super::{Port, header};
use crate::sys::time::Instant;
use crate::types::object::Protocol;

pub type Balancers = BTreeMap<Port, Balancer>;

#[derive(Debug)]
pub struct Connections {
    registry: Registry,
    connections: FxHashMap<usize, Connection>,
    next_id: usize,
    /// When each [`Search`] goes on.
    timers: BTreeSet<(Instant, usize)>,
    /// Connections that have used up their turn.
    unfinished: BTreeSet<usize>,
    buffers: Buffers,
    meters: Meters,
}

#[derive(Debug)]
struct Connection {
    client: TcpStream,
    backend: Option<TcpStream>,
    /// Until a backend has accepted. Nothing is read from the client meanwhile, so another backend can always be tried.
    search: Option<Search>,
    upstream: Relay,
    downstream: Relay,
}

#[derive(Debug)]
struct Search {
    port: Port,
    client: SocketAddr,
    /// The backend that is being connected to; `None` during a pause.
    backend: Option<SocketAddr>,
    timer: Instant,
    connect_timeout: Duration,
    give_up: Instant,
}

impl Connections {
    pub fn new(registry: Registry, meters: Meters) -> Self {
        Self {
            registry,
            connections: FxHashMap::default(),
            next_id: 0,
            timers: BTreeSet::new(),
            unfinished: BTreeSet::new(),
            buffers: Buffers::new(),
            meters,
        }
    }

    pub fn count(&self) -> usize {
        self.connections.len()
    }

    pub fn deadline(&self) -> Option<Instant> {
        if self.unfinished.is_empty() { self.timers.first().map(|(time, _)| *time) } else { Some(Instant::default()) }
    }

    /// Accepts one client.
    pub fn accept(&mut self, listener: &Socket, port: Port, balancers: &mut Balancers, now: Instant) -> io::Result<()> {
        let (socket, address) = listener.accept4(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK)?;
        let address = address.as_socket().ok_or(io::ErrorKind::InvalidData)?;
        let mut client = TcpStream::from_std(socket.into());
        let id = Source::next_id(&mut self.next_id, |id| self.connections.contains_key(&id));
        self.registry.register(&mut client, Source::Client(id).token(), Interest::READABLE | Interest::WRITABLE)?;
        self.meters.accepted.add(1);
        let search = Search {
            port,
            client: address,
            backend: None,
            timer: now,
            connect_timeout: FIRST_CONNECT_TIMEOUT,
            give_up: now + SEARCH_TIMEOUT,
        };
        let (upstream, downstream) = Default::default();
        self.connections.insert(id, Connection { client, backend: None, search: Some(search), upstream, downstream });
        self.try_next(id, balancers, now);
        Ok(())
    }

    pub fn on_client(&mut self, id: usize, event: &Event) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.upstream.is_readable |= event.is_readable() || event.is_error();
        self.pump(id, event.is_error());
    }

    pub fn on_backend(&mut self, id: usize, event: &Event, balancers: &mut Balancers, now: Instant) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Some(stream) = &connection.backend else { return };
        connection.downstream.is_readable |= event.is_readable() || event.is_error();
        if let Some(search) = &connection.search {
            if !matches!(stream.take_error(), Ok(None)) {
                return self.on_failure(id, AVOID_REFUSED, balancers, now);
            }
            // Not connected yet: the event was for an earlier attempt.
            let Ok(backend) = stream.peer_addr() else { return };
            if let Some(balancer) = balancers.get_mut(&search.port) {
                balancer.on_success(backend);
                if let Some(local) = balancer.proxy_protocol.and_then(|_| connection.client.local_addr().ok()) {
                    connection.upstream.prepend(header::encode(
                        balancer.proxy_protocol,
                        Protocol::Tcp,
                        search.client,
                        local,
                    ));
                }
            }
            self.timers.remove(&(search.timer, id));
            connection.search = None;
        }
        self.pump(id, false);
    }

    pub fn on_time(&mut self, balancers: &mut Balancers, now: Instant) {
        while let Some(&(_, id)) = self.timers.first().filter(|(time, _)| *time <= now) {
            self.timers.pop_first();
            match self.connections.get_mut(&id).and_then(|connection| connection.search.as_mut()) {
                Some(search) if search.backend.is_some() => {
                    // The backends may be far away, not dead.
                    search.connect_timeout *= 2;
                    self.on_failure(id, AVOID_SILENT, balancers, now);
                }
                _ => self.try_next(id, balancers, now),
            }
        }
        for id in std::mem::take(&mut self.unfinished) {
            self.pump(id, false);
        }
    }

    fn on_failure(&mut self, id: usize, avoid_for: Duration, balancers: &mut Balancers, now: Instant) {
        let search = self.connections.get(&id).and_then(|connection| connection.search.as_ref());
        if let Some((balancer, backend)) = search.and_then(|search| balancers.get_mut(&search.port).zip(search.backend))
        {
            balancer.avoid(backend, now + avoid_for);
        }
        self.try_next(id, balancers, now);
    }

    /// Connects to the next backend. If all have failed recently, pauses first.
    fn try_next(&mut self, id: usize, balancers: &mut Balancers, now: Instant) {
        let Some(Connection { search: Some(search), backend: stream, .. }) = self.connections.get_mut(&id) else {
            return;
        };
        let Some(balancer) = balancers.get_mut(&search.port).filter(|_| now < search.give_up) else {
            self.meters.failed.add(1);
            return self.close(id, true);
        };
        let mut next = if search.backend.is_some() { balancer.pick(now) } else { balancer.pick_any(now) };
        *stream = None;
        while let Some(backend) = next {
            *stream = connect(backend, id, &self.registry).ok();
            if stream.is_some() {
                break;
            }
            balancer.avoid(backend, now + AVOID_REFUSED);
            next = balancer.pick(now);
        }
        self.timers.remove(&(search.timer, id));
        search.backend = next;
        search.timer = now + if next.is_some() { search.connect_timeout } else { RETRY_PAUSE };
        self.timers.insert((search.timer, id));
    }

    fn pump(&mut self, id: usize, has_client_failed: bool) {
        let Some(Connection { client, backend: Some(backend), search: None, upstream, downstream }) =
            self.connections.get_mut(&id)
        else {
            if has_client_failed {
                self.close(id, true);
            }
            return;
        };
        match (upstream.pump(client, backend, &mut self.buffers), downstream.pump(backend, client, &mut self.buffers)) {
            (Err(_), _) | (_, Err(_)) => self.close(id, true),
            _ if upstream.is_done && downstream.is_done => self.close(id, false),
            _ if upstream.is_done && has_client_failed => self.close(id, true),
            (Ok(false), Ok(false)) => {}
            _ => drop(self.unfinished.insert(id)),
        }
    }

    /// A reset is passed on as a reset, so that neither side takes a broken stream for a complete one.
    fn close(&mut self, id: usize, is_reset: bool) {
        let Some(connection) = self.connections.remove(&id) else { return };
        if let Some(search) = &connection.search {
            self.timers.remove(&(search.timer, id));
        }
        for stream in connection.backend.iter().chain([&connection.client]).filter(|_| is_reset) {
            // The socket is closed either way.
            let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
        }
    }
}

fn connect(backend: SocketAddr, id: usize, registry: &Registry) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(backend)?;
    configure(&SockRef::from(&stream))?;
    registry.register(&mut stream, Source::Backend(id).token(), Interest::READABLE | Interest::WRITABLE)?;
    Ok(stream)
}

/// Adds no delay of the proxy's own, and finds peers that have vanished.
pub fn configure(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL))
}

const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a client waits for a backend that accepts: enough for a lone task to be replaced.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// Short, because a refusal costs little and the task may be about to listen.
pub const AVOID_REFUSED: Duration = Duration::from_millis(250);
const AVOID_SILENT: Duration = Duration::from_secs(5);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
