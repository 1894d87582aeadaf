//! The TCP connections of the proxy: finding a backend that accepts, and then relaying.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mio::Registry;
use mio::event::Event;
use mio::net::TcpStream;
use rustc_hash::FxHashMap;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{SockRef, Socket, TcpKeepalive, Type};

use super::balancer::Balancer;
use super::demand::Demand;
use super::dialer::Dialer;
use super::relay::{Buffers, INTEREST, Relay};
use super::run::{Meters, Settings, Source};
use super::{Port, header};
use crate::linux::budget::{Permit, Shares};
use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;
use skep_base::types::object::Protocol;

mod saving;

pub type Balancers = BTreeMap<Port, Balancer>;

#[derive(Debug)]
pub struct Connections {
    registry: Registry,
    dialer: Dialer,
    connections: FxHashMap<usize, Connection>,
    next_id: usize,
    /// When each [`Search`] goes on.
    timers: BTreeSet<(Instant, usize)>,
    /// Connections that have used up their turn.
    unfinished: BTreeSet<usize>,
    shares: Shares<ObjectId>,
    /// The connections that one side has closed, by service and by the time of their last event.
    half_closed: BTreeSet<(ObjectId, Instant, usize)>,
    /// Since when clients wait at a port whose service has its share.
    waiting: BTreeMap<Port, Instant>,
    patience: Duration,
    /// When each [draining](super::drain) connection is reset.
    draining: BTreeMap<usize, Instant>,
    next_drain_check: Instant,
    /// A draining connection is closed after a silence of this length.
    idle_limit: Duration,
    buffers: Buffers,
    meters: Meters,
    pub demand: Demand,
}

#[derive(Debug)]
struct Connection {
    client: TcpStream,
    backend: Option<TcpStream>,
    /// Until a backend has accepted. Nothing is read from the client meanwhile, so another backend can always be tried.
    search: Option<Search>,
    /// The backend that has accepted.
    accepted_by: Option<SocketAddr>,
    /// The socket of `backend` is in the tunnel's namespace.
    is_in_tunnel: bool,
    upstream: Relay,
    downstream: Relay,
    /// Names the service.
    permit: Permit<ObjectId>,
    /// Its time in `half_closed`.
    half_closed_at: Option<Instant>,
    /// See [`Connections::doubt`].
    is_doubted: bool,
    silence: Silence,
    /// The client was the last to send data.
    awaits_answer: bool,
}

/// How long no data has moved. An [`Instant`] cannot lie before the start of this binary, so it has two parts.
#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Instant,
    earlier: Duration,
}

#[derive(Debug)]
struct Search {
    port: Port,
    client: SocketAddr,
    /// The backend that is being connected to; `None` during a pause.
    backend: Option<SocketAddr>,
    /// What that backend expects. The port may change to other tasks before it has accepted.
    proxy_protocol: Option<u8>,
    timer: Instant,
    connect_timeout: Duration,
    give_up: Instant,
}

impl Connection {
    /// Whether it is between two requests, as far as a proxy that knows no protocol can tell.
    fn is_idle(&self, limit: Duration, now: Instant) -> bool {
        let is_busy = self.search.is_some() || self.awaits_answer || self.downstream.is_blocked();
        !is_busy && self.silence.length(now) >= limit
    }
}

impl Silence {
    const fn begin(now: Instant) -> Self {
        Self { since: now, earlier: Duration::ZERO }
    }

    fn length(self, now: Instant) -> Duration {
        self.earlier + now.since(self.since)
    }
}

impl Search {
    fn begin(port: Port, client: SocketAddr, now: Instant) -> Self {
        Self {
            port,
            client,
            backend: None,
            proxy_protocol: None,
            timer: now,
            connect_timeout: FIRST_CONNECT_TIMEOUT,
            give_up: now + SEARCH_TIMEOUT,
        }
    }
}

impl Connections {
    pub fn new(registry: Registry, meters: Meters, settings: &Settings) -> Self {
        let budget = &settings.budget;
        Self {
            registry,
            dialer: settings.dialer.clone(),
            connections: FxHashMap::default(),
            next_id: 0,
            timers: BTreeSet::new(),
            unfinished: BTreeSet::new(),
            shares: Shares::new(budget.connections),
            half_closed: BTreeSet::new(),
            waiting: BTreeMap::new(),
            patience: settings.patience,
            draining: BTreeMap::new(),
            next_drain_check: Instant::default(),
            idle_limit: settings.drain.idle,
            buffers: Buffers::new(budget.pipes),
            meters,
            demand: Demand::default(),
        }
    }

    pub fn count(&self) -> usize {
        self.connections.len()
    }

    pub fn draining_count(&self) -> usize {
        self.draining.len()
    }

    pub fn deadline(&self) -> Option<Instant> {
        if !self.unfinished.is_empty() {
            return Some(Instant::default());
        }
        let search = self.timers.first().map(|(time, _)| *time);
        let drain = (!self.draining.is_empty()).then_some(self.next_drain_check);
        search.into_iter().chain(drain).min()
    }

    /// Accepts one client, or makes room for one. With `QuotaExceeded` the client waits in the backlog.
    pub fn accept(&mut self, listener: &Socket, port: Port, balancers: &mut Balancers, now: Instant) -> io::Result<()> {
        let service = balancers.get(&port).ok_or(io::ErrorKind::NotFound)?.service;
        let Some(permit) = self.shares.take(service) else { return self.make_room(listener, port, service, now) };
        self.waiting.remove(&port);
        let (socket, address) = listener.accept4(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK)?;
        let address = address.as_socket().ok_or(io::ErrorKind::InvalidData)?;
        let mut client = TcpStream::from_std(socket.into());
        let id = Source::next_id(&mut self.next_id, |id| self.connections.contains_key(&id));
        self.registry.register(&mut client, Source::Client(id).token(), INTEREST)?;
        self.meters.accepted.add(1);
        let (upstream, downstream) = Default::default();
        self.connections.insert(
            id,
            Connection {
                client,
                backend: None,
                search: Some(Search::begin(port, address, now)),
                accepted_by: None,
                is_in_tunnel: false,
                upstream,
                downstream,
                permit,
                half_closed_at: None,
                is_doubted: false,
                silence: Silence::begin(now),
                awaits_answer: false,
            },
        );
        self.try_next(id, balancers, now);
        Ok(())
    }

    /// For a service that has its share. A half-closed connection may still get its answer, so it is given up only here, and
    /// only after it has been idle. Clients that have waited for nothing are reset.
    fn make_room(&mut self, listener: &Socket, port: Port, service: ObjectId, now: Instant) -> io::Result<()> {
        if poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&Timespec::default()))? == 0 {
            self.waiting.remove(&port);
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let oldest = self.half_closed.range((service, Instant::default(), 0)..).next();
        if let Some(&(_, _, id)) =
            oldest.filter(|(owner, time, _)| *owner == service && now.since(*time) >= self.patience)
        {
            self.close(id, true);
        } else if now.since(*self.waiting.entry(port).or_insert(now)) >= self.patience {
            listener.accept()?.0.set_linger(Some(Duration::ZERO))?;
            self.meters.accepted.add(1);
        } else {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        self.meters.failed.add(1);
        self.meters.refuse(port);
        Ok(())
    }

    /// Keeps `half_closed` up to date.
    fn note_event(&mut self, id: usize, has_closed: bool, now: Instant) {
        let Some(Connection { permit, half_closed_at, .. }) = self.connections.get_mut(&id) else { return };
        if has_closed || half_closed_at.is_some() {
            if let Some(time) = half_closed_at.replace(now) {
                self.half_closed.remove(&(*permit.client(), time, id));
            }
            self.half_closed.insert((*permit.client(), now, id));
        }
    }

    pub fn on_client(&mut self, id: usize, event: &Event, now: Instant) {
        self.note_event(id, event.is_read_closed(), now);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.upstream.on_event(event);
        self.pump(id, event.is_error(), now);
    }

    pub fn on_backend(&mut self, id: usize, event: &Event, balancers: &mut Balancers, now: Instant) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Some(stream) = &connection.backend else { return };
        let is_searching = connection.search.is_some();
        if is_searching && event.is_error() && !matches!(stream.take_error(), Ok(None)) {
            return self.on_failure(id, AVOID_REFUSED, balancers, now);
        }
        connection.downstream.on_event(event);
        if !is_searching {
            self.pump(id, false, now);
        } else if !self.begin(id, balancers, now) {
            // The event was for an earlier attempt.
            return;
        }
        self.note_event(id, event.is_read_closed(), now);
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
            self.pump(id, false, now);
        }
        if !self.draining.is_empty() && now >= self.next_drain_check {
            self.next_drain_check = now + DRAIN_CHECK_INTERVAL;
            self.end_drained(now);
        }
    }

    /// Ends the draining connections that are idle or overdue.
    fn end_drained(&mut self, now: Instant) {
        for (id, limit) in self.draining.clone() {
            let Some(connection) = self.connections.get(&id) else { continue };
            if now >= limit {
                self.close(id, true);
            } else if connection.is_idle(self.idle_limit, now) {
                // The client may still be reading the last answer. The backend must not send another byte.
                if let Some(backend) = &connection.backend {
                    reset_on_close(backend);
                }
                self.close(id, false);
            }
        }
    }

    /// Lets the kernel end the connections to unreachable backends that get no more clients, if they stay silent. Their
    /// clients then reconnect to another task, and do not wait for minutes. A backend that is only overloaded keeps them.
    pub fn doubt(&mut self, unreachable: &BTreeSet<IpAddr>, balancers: &Balancers) {
        for Connection { backend: stream, is_doubted, .. } in self.connections.values_mut() {
            let Some((stream, backend)) = stream.as_ref().and_then(|it| Some((it, it.peer_addr().ok()?))) else {
                continue;
            };
            let is_given_up = |balancer: &Balancer| !balancer.contains(backend);
            let is_left_out = unreachable.contains(&backend.ip()) && balancers.values().all(is_given_up);
            // A backend that the managers have dropped is not probed, so nothing can clear it.
            let is_known = || balancers.values().any(|balancer| balancer.all().binary_search(&backend).is_ok());
            if is_left_out != *is_doubted && (is_left_out || is_known()) {
                *is_doubted = is_left_out;
                // The options fail only for a connection that has ended.
                let _ = set_doubted(&SockRef::from(stream), is_left_out);
            }
        }
    }

    fn on_failure(&mut self, id: usize, avoid_for: Duration, balancers: &mut Balancers, now: Instant) {
        let search = self.connections.get(&id).and_then(|connection| connection.search.as_ref());
        if let Some((balancer, backend)) = search.and_then(|search| balancers.get_mut(&search.port).zip(search.backend))
        {
            balancer.avoid(backend, now + avoid_for);
            self.demand.on_failure(backend.ip(), now);
        }
        self.try_next(id, balancers, now);
    }

    /// Connects to the next backend. If all have failed recently, pauses first.
    fn try_next(&mut self, id: usize, balancers: &mut Balancers, now: Instant) {
        let Some(Connection { search: Some(search), backend: stream, is_in_tunnel, .. }) =
            self.connections.get_mut(&id)
        else {
            return;
        };
        // Only an attempt from before a switch of the encryption drains.
        self.draining.remove(&id);
        let balancer = if now < search.give_up { balancers.get_mut(&search.port) } else { None };
        let Some(balancer) = balancer else {
            self.meters.failed.add(1);
            return self.close(id, true);
        };
        let mut next = match search.backend {
            Some(failed) => balancer.pick_elsewhere(now, failed.ip()),
            None => balancer.pick_any(now),
        };
        *stream = None;
        while let Some(backend) = next {
            *stream = connect(&self.dialer, backend, id, &self.registry).ok();
            if stream.is_some() {
                break;
            }
            balancer.avoid(backend, now + AVOID_REFUSED);
            self.demand.on_failure(backend.ip(), now);
            next = balancer.pick(now);
        }
        self.timers.remove(&(search.timer, id));
        search.backend = next;
        *is_in_tunnel = next.is_some_and(|backend| self.dialer.tunnel_to(backend.ip()).is_some());
        search.proxy_protocol = balancer.proxy_protocol;
        let timer = now + if next.is_some() { search.connect_timeout } else { RETRY_PAUSE };
        search.timer = timer;
        // A backend on this node has answered already. Its handshake ends before the next one begins, or a burst of clients
        // would all pass its check for a full backlog.
        if !self.begin(id, balancers, now) {
            self.timers.insert((timer, id));
        }
    }

    /// If the backend has accepted, ends the search and relays what the client has sent. Returns whether it has.
    fn begin(&mut self, id: usize, balancers: &mut Balancers, now: Instant) -> bool {
        let Some(Connection { client, backend: Some(stream), search, accepted_by, upstream, .. }) =
            self.connections.get_mut(&id)
        else {
            return false;
        };
        let Some((backend, search)) = stream.peer_addr().ok().and_then(|it| Some((it, search.take()?))) else {
            return false;
        };
        self.timers.remove(&(search.timer, id));
        *accepted_by = Some(backend);
        self.demand.on_open(backend.ip());
        if let Some(balancer) = balancers.get_mut(&search.port) {
            balancer.on_success(backend);
            if let Some(local) = search.proxy_protocol.and_then(|_| client.local_addr().ok()) {
                upstream.prepend(header::encode(search.proxy_protocol, Protocol::Tcp, search.client, local));
            }
        }
        // The client's first event may be yet to come.
        upstream.is_readable = true;
        self.pump(id, false, now);
        if let Some(Connection { backend: Some(stream), upstream, .. }) = self.connections.get(&id)
            && !upstream.has_begun
        {
            // The backend may be the one to speak first. After a failure the kernel ends the handshake in 200 ms.
            let _ = SockRef::from(stream).set_tcp_quickack(true);
        }
        true
    }

    fn pump(&mut self, id: usize, has_client_failed: bool, now: Instant) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Connection { client, backend: Some(backend), search: None, upstream, downstream, .. } = connection else {
            if has_client_failed {
                self.close(id, true);
            }
            return;
        };
        let sent = upstream.pump(client, backend, &mut self.buffers);
        let answered = downstream.pump(backend, client, &mut self.buffers);
        let has_client_sent = upstream.take_progress();
        let has_backend_sent = downstream.take_progress();
        if has_client_sent || has_backend_sent {
            connection.silence = Silence::begin(now);
            connection.awaits_answer = has_client_sent;
        }
        match (sent, answered) {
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
        if let Some(backend) = connection.accepted_by {
            self.demand.on_close(backend.ip());
        }
        self.draining.remove(&id);
        if let Some(time) = connection.half_closed_at {
            self.half_closed.remove(&(*connection.permit.client(), time, id));
        }
        if is_reset {
            for stream in connection.backend.iter().chain([&connection.client]) {
                reset_on_close(stream);
            }
        }
    }
}

fn reset_on_close(stream: &TcpStream) {
    // The socket is closed either way.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

fn connect(dialer: &Dialer, backend: SocketAddr, id: usize, registry: &Registry) -> io::Result<TcpStream> {
    let socket = dialer.socket(backend, Type::STREAM)?;
    configure(&socket)?;
    // Holds back the last packet of the handshake, so that the client's first data can take its place.
    socket.set_tcp_quickack(false)?;
    match socket.connect(&backend.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
        _ => {}
    }
    let mut stream = TcpStream::from_std(socket.into());
    registry.register(&mut stream, Source::Backend(id).token(), INTEREST)?;
    Ok(stream)
}

/// Adds no delay of the proxy's own, and finds peers that have vanished.
pub fn configure(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL))
}

fn set_doubted(socket: &Socket, is_doubted: bool) -> io::Result<()> {
    socket.set_tcp_user_timeout(is_doubted.then_some(DOUBT_TIMEOUT))?;
    let at_once = TcpKeepalive::new().with_time(Duration::from_secs(1)).with_interval(DOUBT_TIMEOUT);
    if is_doubted { socket.set_tcp_keepalive(&at_once) } else { configure(socket) }
}

const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const DOUBT_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a client waits for a backend that accepts: enough for a lone task to be replaced.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// Short, because a refusal costs little and the task may be about to listen.
pub const AVOID_REFUSED: Duration = Duration::from_millis(250);
const AVOID_SILENT: Duration = Duration::from_secs(5);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
