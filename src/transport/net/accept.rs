//! Accepts connections, and limits unauthenticated ones so that they cannot starve the others.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, RawFd};
use std::time::Duration;

use mio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use mio::{Interest, Registry, Token};
use rustls::ServerConnection;

use super::connection::{Connection, Entry, Stage, token};
use super::handler::{ConnectionId, Handler};
use super::http::{Exchange, Pages, Parsed, Step, is_page, reason};
use super::link::{Link, Socket};
use super::meters::{Class, Malformed};
use super::run::{HTTP, LISTEN, Net, Timer, UNIX};
use super::site::UNKNOWN_HOST;
use crate::access::{self, audit};
use skep_base::pki::user::with_successions;
use skep_base::sys::limits::{allow_open_files, is_kept_back};
use skep_base::sys::time::Instant;
use skep_base::types::access::Principal;
use skep_base::types::error::{Code, Status};
use skep_base::types::session::LONGEST_KEEPALIVE_IDLE;
use skep_base::types::{Caller, NodeId};

/// The most unsent bytes that the kernel may buffer for one connection (`TCP_NOTSENT_LOWAT`).
const MAX_UNSENT_BYTES: u32 = 128 << 10;
/// How long accepting pauses after the process has run out of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The minimum interval between log lines about failed accepts.
const ACCEPT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The listening sockets.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    tcp: Option<TcpListener>,
    unix: Option<UnixListener>,
    http: Option<TcpListener>,
    /// Which listeners may have pending connections, in the order TCP, Unix, HTTP.
    pending: [bool; 3],
    /// Out of descriptors: nothing is accepted until the timer fires.
    paused: bool,
    /// When a failed accept was last logged.
    error_logged_at: Option<Instant>,
}

impl Listeners {
    pub(super) fn new(
        registry: &Registry,
        tcp: Option<std::net::TcpListener>,
        unix: Option<std::os::unix::net::UnixListener>,
        http: Option<std::net::TcpListener>,
    ) -> io::Result<Self> {
        let open = |listener: Option<std::net::TcpListener>, token| -> io::Result<Option<TcpListener>> {
            let Some(listener) = listener else { return Ok(None) };
            listener.set_nonblocking(true)?;
            let mut listener = TcpListener::from_std(listener);
            registry.register(&mut listener, token, Interest::READABLE)?;
            Ok(Some(listener))
        };
        let tcp = open(tcp, LISTEN)?;
        let http = open(http, HTTP)?;
        let unix = match unix {
            Some(listener) => {
                listener.set_nonblocking(true)?;
                let mut listener = UnixListener::from_std(listener);
                registry.register(&mut listener, UNIX, Interest::READABLE)?;
                Some(listener)
            }
            None => None,
        };
        Ok(Self { tcp, unix, http, ..Self::default() })
    }

    /// Records that a listener has pending connections.
    pub(super) fn readable(&mut self, token: Token) {
        let place = if token == LISTEN { 0 } else { 1 + usize::from(token == HTTP) };
        self.pending[place] = true;
    }

    /// Whether there is something to accept now.
    pub(super) fn has_pending(&self) -> bool {
        !self.paused && self.pending.contains(&true)
    }

    /// Accepts again after a pause.
    pub(super) fn resume(&mut self) {
        self.paused = false;
        self.pending = [true; 3];
    }

    /// Closes all listeners.
    pub(super) fn close(&mut self) {
        *self = Self::default();
    }
}

impl<H: Handler> Net<H> {
    /// Accepts a bounded number of connections from each listener. The local socket and HTTP come first: once nodes
    /// have used up their share of file descriptors, one more connection from a node pauses all listeners.
    pub(super) fn accept(&mut self) {
        for place in [1, 2, 0] {
            for _ in 0..self.settings.limits.accept_burst {
                if self.listeners.paused || !self.listeners.pending[place] {
                    break;
                }
                match self.accept_one(place) {
                    Ok(true) => {}
                    Ok(false) => self.listeners.pending[place] = false,
                    Err(error) => self.accept_failed(&error),
                }
            }
        }
        self.settle();
    }

    /// Returns false if no connection is pending.
    fn accept_one(&mut self, place: usize) -> io::Result<bool> {
        let accepted = match place {
            0 => self
                .listeners
                .tcp
                .as_ref()
                .map(|listener| listener.accept().map(|(socket, addr)| Accepted::Tcp(socket, addr))),
            1 => {
                self.listeners.unix.as_ref().map(|listener| listener.accept().map(|(socket, _)| Accepted::Unix(socket)))
            }
            _ => {
                self.listeners.http.as_ref().map(|listener| listener.accept().map(|(socket, _)| Accepted::Http(socket)))
            }
        };
        if let Some(Ok(accepted)) = &accepted
            && accepted.descriptor() as u64 >= descriptor_limit(matches!(accepted, Accepted::Tcp(..)))
        {
            // Make room for the new connection, because it may be from a peer.
            match self.oldest_unauthenticated(None, ConnectionId(u64::MAX)) {
                Some(oldest) => self.evict(oldest),
                None => return Err(rustix::io::Errno::MFILE.into()),
            }
        }
        match accepted {
            None => Ok(false),
            Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Some(Err(error)) => Err(error),
            Some(Ok(_)) if self.connections.is_full() => Ok(true),
            Some(Ok(Accepted::Tcp(socket, addr))) => {
                self.accept_tcp(socket, addr);
                Ok(true)
            }
            Some(Ok(Accepted::Unix(socket))) => {
                self.accept_unix(socket);
                Ok(true)
            }
            Some(Ok(Accepted::Http(socket))) => {
                self.accept_http(socket);
                Ok(true)
            }
        }
    }

    fn accept_failed(&mut self, error: &io::Error) {
        if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::ConnectionAborted) {
            return;
        }
        // At the open-file limit accept keeps failing, so rate-limit this log line.
        if self.listeners.error_logged_at.is_none_or(|at| self.now.since(at) >= ACCEPT_LOG_INTERVAL) {
            self.listeners.error_logged_at = Some(self.now);
            error!("cannot accept connections for now: {error} (raise the limit of open files)");
        }
        // Evict an unauthenticated connection to free a descriptor for a peer.
        if let Some(oldest) = self.oldest_unauthenticated(None, ConnectionId(u64::MAX)) {
            self.evict(oldest);
        }
        self.listeners.paused = true;
        self.timers.insert((self.now + ACCEPT_PAUSE, Timer::Accept));
    }

    fn accept_tcp(&mut self, socket: TcpStream, addr: SocketAddr) {
        tune(&socket);
        let Some(credentials) = &self.settings.credentials else { return };
        let began_at = credentials.changes();
        let server = credentials.settings().server;
        let server = match self.handler.successions() {
            Some(successions) => with_successions(&server, successions),
            None => server,
        };
        let tls = match ServerConnection::new(server) {
            Ok(tls) => tls,
            Err(error) => {
                error!("cannot accept a connection from {addr}: {error}");
                return;
            }
        };
        let link = Link::new(Socket::Tcp(socket), Some(tls.into()));
        let mut connection = Connection::new(link, Stage::Handshaking, Class::Handshaking, None);
        connection.addr = addr.to_string();
        connection.source = Some(source(addr.ip()));
        connection.credentials = began_at;
        let Some(id) = self.admit(connection) else { return };
        self.unauthenticated.insert(id);
        self.set_deadline(id, Some(self.now + self.settings.limits.handshake));
        self.make_room(id, source(addr.ip()));
    }

    /// Closes the oldest unauthenticated connection if a limit is exceeded. The new connection always stays, so a peer
    /// can connect even during a connection flood.
    fn make_room(&mut self, newcomer: ConnectionId, source: IpAddr) {
        let limits = self.settings.limits;
        let of_source = |net: &Self| {
            let same = |id: &&ConnectionId| net.connections.get(**id).is_some_and(|other| other.source == Some(source));
            net.unauthenticated.iter().filter(same).count()
        };
        if self.unauthenticated.len() > limits.unauthenticated_per_source
            && of_source(self) > limits.unauthenticated_per_source
            && let Some(oldest) = self.oldest_unauthenticated(Some(source), newcomer)
        {
            self.evict(oldest);
        }
        if self.unauthenticated.len() > limits.unauthenticated
            && let Some(oldest) = self.oldest_unauthenticated(None, newcomer)
        {
            self.evict(oldest);
        }
    }

    /// Returns the oldest unauthenticated connection other than `but`. Connections with an open request are included:
    /// otherwise a request that cannot be answered now would lock out later callers.
    fn oldest_unauthenticated(&self, source: Option<IpAddr>, but: ConnectionId) -> Option<ConnectionId> {
        self.unauthenticated
            .iter()
            .copied()
            .filter(|id| *id != but)
            .find(|id| self.connections.get(*id).is_some_and(|other| source.is_none() || other.source == source))
    }

    fn evict(&mut self, id: ConnectionId) {
        self.meters.evicted.add(1);
        debug!("closing a connection that has not authenticated, to make room");
        self.close(id);
    }

    /// Closes the connection of a worker or a user if it uses one of the last file descriptors, which are reserved, and returns
    /// whether it did. A worker can try another manager, whereas a manager that cannot connect may cost the quorum.
    pub(super) fn shed_worker(&mut self, id: ConnectionId) -> bool {
        let socket = self.connections.get(id).map(|connection| connection.link.socket());
        if !matches!(socket, Some(Socket::Tcp(socket)) if is_kept_back(socket)) {
            return false;
        }
        if self.listeners.error_logged_at.is_none_or(|at| self.now.since(at) >= ACCEPT_LOG_INTERVAL) {
            self.listeners.error_logged_at = Some(self.now);
            error!("cannot accept more workers or users for now (raise the limit of open files)");
        }
        self.meters.evicted.add(1);
        self.close(id);
        true
    }

    fn accept_unix(&mut self, socket: UnixStream) {
        let refusal = self.refusal_of(&socket);
        let principal = Principal::local(access::peer_of(&socket));
        if let Some(denial) = refusal.as_ref().filter(|status| status.code == Code::PermissionDenied) {
            audit::denied(principal, "", denial);
            self.inbox.witness.denied(principal, None, "", denial);
        }
        let is_owner = access::is_owner(&socket);
        let link = Link::new(Socket::Unix(socket), None);
        let mut connection = Connection::new(link, Stage::Open, Class::Local, None);
        connection.is_owner = is_owner;
        connection.caller = Some(Caller::Local);
        connection.principal = Some(principal);
        connection.authenticated = true;
        let Some(id) = self.admit(connection) else { return };
        match refusal {
            Some(status) => self.fail(id, &status),
            None => self.send_hello(id),
        }
    }

    fn refusal_of(&self, socket: &UnixStream) -> Option<Status> {
        let open = self.meters.open(Class::Local).get();
        let most = (self.settings.limits.local as u64).min(allow_open_files(0) / 3);
        if open >= most || open >= RESERVED_CONNECTIONS && is_kept_back(socket) {
            let message = format!("too many connections on the local socket ({open})");
            let hint = "close idle clients, or raise the daemon's limit of open files (LimitNOFILE, or `ulimit -Hn`)";
            return Some(Status::new(Code::ResourceExhausted, message).with_hint(hint));
        }
        if self.settings.socket_group {
            return None;
        }
        let owner = rustix::process::geteuid();
        match skep_base::sys::credentials::of_peer(socket) {
            Ok(peer) if peer.uid.is_root() || peer.uid == owner => None,
            Ok(peer) => {
                let message = format!(
                    "user {} may not use the local socket: it is for root and user {}",
                    peer.uid.as_raw(),
                    owner.as_raw()
                );
                Some(Status::new(Code::PermissionDenied, message).with_hint(
                    "run the command as root or as the owner of the daemon, or start the daemon with --socket-group",
                ))
            }
            Err(error) => Some(Status::new(
                Code::PermissionDenied,
                format!("cannot tell who connected to the local socket: {error}"),
            )),
        }
    }

    fn accept_http(&mut self, socket: TcpStream) {
        if self.exchanges.len() as u64 >= RESERVED_CONNECTIONS && is_kept_back(&socket) {
            return self.meters.evicted.add(1);
        }
        let deadline = self.now + self.settings.limits.handshake;
        let id = self.connections.insert(Entry::Http(Box::new(Exchange::new(socket, deadline))));
        self.meters.open(Class::Http).add(1);
        self.timers.insert((deadline, Timer::Connection(id)));
        self.exchanges.insert(id);
        let registry = self.inbox.poll.registry();
        let registered = match self.connections.http_mut(id) {
            Some(exchange) => {
                registry.register(&mut exchange.socket, token(id), Interest::READABLE | Interest::WRITABLE)
            }
            None => Ok(()),
        };
        if registered.is_err() {
            self.close_http(id);
        } else if self.exchanges.len() > self.settings.limits.http
            && let Some(oldest) = self.exchanges.first().copied()
        {
            self.meters.evicted.add(1);
            self.close_http(oldest);
        }
    }

    /// Reads and answers on an HTTP connection.
    pub(super) fn step_http(&mut self, id: ConnectionId) {
        let Some(exchange) = self.connections.http_mut(id) else { return };
        let parsed = match exchange.step(&mut self.raw) {
            Step::Wait => return,
            Step::Done => return self.close_http(id),
            Step::Answer(parsed) => parsed,
        };
        let host = exchange.host();
        let (status, content_type, body) = match parsed {
            Parsed::Get(path) if !self.inbox.site.admits(&path, host.as_deref()) => {
                (403, "text/plain", UNKNOWN_HOST.to_owned())
            }
            Parsed::Get(path) if self.inbox.site.pages.is_some() && is_page(&path) => {
                return self.hand_over(id, self.inbox.site.pages.clone(), path, String::new());
            }
            Parsed::Get(path) => match (self.handler.http(&path), &self.inbox.scrapes) {
                // With that queue full, the handler's part is the whole answer.
                ((200, _, text), Some(scrapes)) if path == "/metrics" && scrapes.len() < scrapes.capacity() => {
                    return self.hand_over(id, Some(scrapes.clone()), path, text);
                }
                (answer, _) => answer,
            },
            Parsed::Refused(status) => {
                self.meters.malformed(Malformed::Http).add(1);
                (status, "text/plain", format!("{}\n", reason(status)))
            }
            Parsed::Incomplete => return,
        };
        let Some(exchange) = self.connections.http_mut(id) else { return };
        exchange.answer(status, content_type, &body);
        if exchange.step(&mut self.raw) == Step::Done {
            self.close_http(id);
        }
    }

    /// Ends an HTTP exchange, finished or not.
    pub(super) fn close_http(&mut self, id: ConnectionId) {
        self.take_http(id);
    }

    /// Gives a request to another thread. If its queue is full, the connection is closed.
    fn hand_over(&mut self, id: ConnectionId, to: Option<Pages>, path: String, text: String) {
        if let Some(mut exchange) = self.take_http(id)
            && self.inbox.poll.registry().deregister(&mut exchange.socket).is_ok()
            && let Some(pages) = to
        {
            let _ = pages.try_send(exchange.into_page_request(path, text));
        }
    }

    fn take_http(&mut self, id: ConnectionId) -> Option<Box<Exchange>> {
        let Some(Entry::Http(exchange)) = self.connections.remove(id) else { return None };
        self.timers.remove(&(exchange.deadline, Timer::Connection(id)));
        self.exchanges.remove(&id);
        self.meters.open(Class::Http).sub(1);
        Some(exchange)
    }

    /// Inserts a connection into the table and registers its socket with the poller.
    pub(super) fn admit(&mut self, connection: Connection) -> Option<ConnectionId> {
        let class = connection.class;
        let connecting = connection.stage == Stage::Connecting;
        let id = self.connections.insert(Entry::Frames(Box::new(connection)));
        self.meters.open(class).add(1);
        let registry = self.inbox.poll.registry();
        let connection = self.connections.get_mut(id)?;
        connection.id = id;
        if let Err(error) = connection.link.register(registry, token(id), connecting) {
            error!("cannot watch a connection: {error}");
            self.close(id);
            return None;
        }
        Some(id)
    }

    /// Changes a connection's class and updates the gauges.
    pub(super) fn reclassify(&mut self, id: ConnectionId, class: Class) {
        if let Some(connection) = self.connections.get_mut(id) {
            self.meters.open(connection.class).sub(1);
            self.meters.open(class).add(1);
            connection.class = class;
        }
    }

    /// Logs a warning about a peer. Repeats within [`WARNING_INTERVAL`] are logged at debug level.
    pub(super) fn warn_of_peer(&mut self, peer: NodeId, message: &str, hint: &str) {
        let hint = if hint.is_empty() { String::new() } else { format!(" (hint: {hint})") };
        // Recognize a repeated warning by its hint, because its message may contain a time. Remember several warnings
        // per peer, because problems may alternate.
        let kind = if hint.is_empty() { message } else { &hint };
        let warned = self.warned.entry(peer).or_default();
        warned.retain(|(when, _)| self.now.since(*when) < WARNING_INTERVAL);
        if warned.iter().any(|(_, of)| of == kind) {
            debug!("manager {peer}: {message}{hint}");
        } else {
            warn!("manager {peer}: {message}{hint}");
            warned.push((self.now, kind.to_owned()));
        }
    }
}

/// The minimum interval between two warnings of the same kind about one peer.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Sets the socket options for low latency and dead-peer detection. They are optional, so errors are ignored.
pub(super) fn tune(socket: &TcpStream) {
    let _ = socket.set_nodelay(true);
    keep_alive(socket, Duration::ZERO);
    // On a slow link the kernel would buffer megabytes of appends, and a heartbeat cannot overtake buffered data.
    #[cfg(node)]
    let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
}

/// Has the kernel probe a connection that is idle for two heartbeat periods, and at least for 10 seconds.
///
/// Only managers are pinged. The probes find other dead nodes, so that a worker that lost power does not count as connected.
pub(super) fn keep_alive(socket: &TcpStream, heartbeat: Duration) {
    let idle = (2 * heartbeat).clamp(Duration::from_secs(10), LONGEST_KEEPALIVE_IDLE);
    let keepalive = socket2::TcpKeepalive::new().with_time(idle).with_interval(Duration::from_secs(3)).with_retries(3);
    let _ = socket2::SockRef::from(socket).set_tcp_keepalive(&keepalive);
}

/// This many local clients, and as many HTTP probes, may connect even when only reserved file descriptors are left.
const RESERVED_CONNECTIONS: u64 = 16;

/// Descriptors that connections from nodes may not use. A manager stops if it cannot open its next log segment.
const SPARE_FILES: u64 = 64;

/// Returns the lowest descriptor number that a connection may not use. The limit is higher for the local socket and
/// probes, so that an operator can still inspect a manager that accepts no more nodes.
fn descriptor_limit(from_node: bool) -> u64 {
    let allowed = allow_open_files(0);
    let spare = SPARE_FILES.min(allowed / 4);
    allowed - if from_node { spare } else { spare / 2 }
}

enum Accepted {
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
    Http(TcpStream),
}

impl Accepted {
    /// The kernel assigns the lowest free descriptor, so this is a lower bound on the number of open files.
    fn descriptor(&self) -> RawFd {
        match self {
            Self::Tcp(socket, _) | Self::Http(socket) => socket.as_raw_fd(),
            Self::Unix(socket) => socket.as_raw_fd(),
        }
    }
}

/// Returns the key for per-source limits: the IPv4 address, or the IPv6 /64, since one host gets a whole /64.
fn source(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        ip => ip,
    }
}
