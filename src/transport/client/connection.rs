//! Frames over a socket, with deadlines.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{SockRef, TcpKeepalive};

use super::ahead::Ahead;
use super::local::connect_unix;
use super::{ClientError, SshTarget, TlsTarget};
use crate::stream::Stream;
use skep_base::codec::frame::{self, FrameKind, HEADER, Header};
use skep_base::codec::request::{self, Ping};
use skep_base::pki;
use skep_base::sys::lookup;
use skep_base::sys::socket::WithoutSigpipe;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{Call, Hello};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::session::LONGEST_KEEPALIVE_IDLE;
use skep_base::types::{Code, Status};

/// One connection: frames in, frames out. Answers pings by itself.
pub struct Connection {
    transport: Box<dyn Transport>,
    /// The name of the other side, for error messages.
    peer: String,
    /// Bytes read and not yet consumed.
    received: Vec<u8>,
    /// The next stream; the side that dialled uses odd numbers.
    next_stream: u32,
    /// Whether to query the other side's clock when a certificate is refused for its validity period.
    compares_clocks: bool,
    /// The place of the other side among the managers of a context.
    pub(super) manager: usize,
    liveness: Option<Liveness>,
    /// How long TCP took to connect. Waits for the other side are longer by some of these, so timeouts follow the link.
    round_trip: Duration,
    /// The shortest time in which a request was answered. Unlike `round_trip`, it also covers a proxy or ssh on the way.
    pub(super) fastest_exchange: Option<Duration>,
    pub(super) ahead: Ahead,
}

/// Finds out that a manager's machine is off, which TCP does not report: a ping after a pause, and a time for its answer.
struct Liveness {
    patience: Duration,
    state: PeerActivity,
    /// When the state changes, unless bytes arrive.
    due: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerActivity {
    Recently,
    Pinged,
    Silent,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// A byte stream with a deadline.
trait Transport: Read + Write + Send {
    /// Sets the deadline for subsequent reads and writes.
    fn until(&mut self, deadline: Option<Instant>);
    fn socket(&self) -> BorrowedFd<'_>;
}

/// A socket with an absolute deadline. A plain socket timeout restarts with each byte, so a slow peer could extend it
/// for ever.
struct Timed<S> {
    socket: S,
    deadline: Option<Instant>,
    /// The timeouts that the socket was last given. Most calls need the same again, which saves a system call.
    read_timeout: Option<Timeout>,
    write_timeout: Option<Timeout>,
}

/// How long a call on a socket may block. `None` means for ever.
type Timeout = Option<Duration>;

impl<S: AsFd> Timed<S> {
    const fn new(socket: S, deadline: Option<Instant>) -> Self {
        Self { socket, deadline, read_timeout: None, write_timeout: None }
    }

    /// Returns the time until the deadline, rounded up to a millisecond.
    fn left(&self) -> io::Result<Timeout> {
        match self.deadline.map(|deadline| deadline.since(monotonic())) {
            Some(left) if left.is_zero() => Err(io::ErrorKind::TimedOut.into()),
            left => Ok(left.map(|left| Duration::from_millis(left.as_nanos().div_ceil(1_000_000) as u64))),
        }
    }
}

/// Passes on the result of setting a timeout, except the error for a socket whose peer has closed it.
///
/// macOS refuses every option of such a socket with `EINVAL` (`sosetoptlock` in XNU's `uipc_socket.c`). The peer's last
/// reply may still wait to be read, and no call on the socket can block any more.
fn unless_closed(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        result => result,
    }
}

impl<S: Read + AsFd> Read for Timed<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.left()?;
        if self.read_timeout != Some(left) {
            unless_closed(SockRef::from(&self.socket).set_read_timeout(left))?;
            self.read_timeout = Some(left);
        }
        self.socket.read(buffer)
    }
}

impl<S: Write + AsFd> Write for Timed<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.left()?;
        if self.write_timeout != Some(left) {
            unless_closed(SockRef::from(&self.socket).set_write_timeout(left))?;
            self.write_timeout = Some(left);
        }
        WithoutSigpipe(&self.socket).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

impl Transport for Timed<UnixStream> {
    fn until(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
    }

    fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Transport for rustls::StreamOwned<rustls::ClientConnection, Timed<TcpStream>> {
    fn until(&mut self, deadline: Option<Instant>) {
        self.sock.deadline = deadline;
    }

    fn socket(&self) -> BorrowedFd<'_> {
        self.sock.socket.as_fd()
    }
}

impl Connection {
    /// Connects to the control socket at `path`.
    pub(super) fn local(path: &Path, deadline: Instant) -> Result<Self, ClientError> {
        let stream = connect_control_socket(path, deadline.since(monotonic()))?;
        let transport = Box::new(Timed::new(stream, None));
        Ok(Self::over(transport, format!("the manager at {}", path.display()), false))
    }

    /// Connects to the control socket of another machine. Without a deadline, `ssh` may ask a person.
    pub(super) fn ssh(target: &SshTarget, deadline: Option<Instant>) -> Result<Self, ClientError> {
        let transport = Timed::new(target.connect(deadline).map_err(ClientError::Unreachable)?, None);
        Ok(Self::over(Box::new(transport), format!("the manager on {}", target.destination), false))
    }

    /// Turns a connection without TLS into a stream. `hello` is the manager's, or with `may_be_worker` any node's.
    pub(super) fn request_stream(
        mut self,
        hello: &Hello,
        may_be_worker: bool,
        deadline: Instant,
    ) -> Result<Stream, ClientError> {
        if hello.raft_id.is_none() && !may_be_worker {
            let status = Status::new(Code::FailedPrecondition, "this node is not a running manager")
                .with_hint("run the command on a manager; `skep status` shows what this node is");
            return Err(ClientError::Unreachable(status));
        }
        self.send(FrameKind::Hello, 0, pki::tls::STREAM_PROTOCOL, deadline)?;
        let socket = self.socket().try_clone_to_owned().map_err(|error| self.lost(&error))?;
        unless_closed(SockRef::from(&socket).set_write_timeout(None)).map_err(|error| self.lost(&error))?;
        Ok(Stream::new(socket, None, self.received))
    }

    /// Opens a stream over TLS.
    pub(super) fn tls_stream(target: &TlsTarget, deadline: Instant) -> Result<Stream, ClientError> {
        let mut config = (*target.config).clone();
        config.alpn_protocols = vec![pki::tls::STREAM_PROTOCOL.to_vec()];
        let (stream, _) = secure(&TlsTarget { config: config.into(), ..target.clone() }, deadline, false)?;
        let (session, Timed { socket, .. }) = stream.into_parts();
        let is_expected = matches!(
            pki::classify(session.peer_certificates(), wall_ms()),
            pki::Class::Valid(identity) if target.expected.is_none_or(|node| node == identity.node_id)
        );
        if !is_expected || session.alpn_protocol() != Some(pki::tls::STREAM_PROTOCOL) {
            let message = format!("{}: another node answers at this address", target.addr);
            return Err(ClientError::Unreachable(Status::new(Code::Unauthenticated, message)));
        }
        unless_closed(socket.set_write_timeout(None)).map_err(|error| handshake_failed(&target.addr, &error, false))?;
        Ok(Stream::new(socket, Some(session.into()), Vec::new()))
    }

    /// Connects over TLS and completes the handshake.
    pub(super) fn tls(target: &TlsTarget, deadline: Instant) -> Result<Self, ClientError> {
        Self::handshake(target, deadline, true)
    }

    fn handshake(target: &TlsTarget, deadline: Instant, compares_clocks: bool) -> Result<Self, ClientError> {
        let (stream, round_trip) = secure(target, deadline, compares_clocks)?;
        pki::check_protocol(stream.conn.alpn_protocol())
            .map_err(|error| ClientError::Unreachable(prefixed(&target.addr, error.into())))?;
        Ok(Self { round_trip, ..Self::over(Box::new(stream), target.addr.clone(), compares_clocks) })
    }

    /// Returns how much longer than its timeout the caller should wait for an answer.
    pub(super) fn answer_allowance(&self) -> Duration {
        self.round_trip
    }

    /// The same for the handshake and the hello together.
    pub(super) fn greeting_allowance(&self) -> Duration {
        GREETING_ROUND_TRIPS * self.round_trip
    }

    fn over(transport: Box<dyn Transport>, peer: String, compares_clocks: bool) -> Self {
        Self {
            transport,
            peer,
            received: Vec::new(),
            next_stream: 1,
            compares_clocks,
            manager: 0,
            liveness: None,
            round_trip: Duration::ZERO,
            fastest_exchange: None,
            ahead: Ahead::default(),
        }
    }

    /// From now on, waiting for a frame fails if the other side does not answer a ping within `patience`.
    pub(super) fn set_patience(&mut self, patience: Option<Duration>) {
        self.liveness =
            patience.map(|patience| Liveness { patience, state: PeerActivity::Recently, due: monotonic() + QUIET });
    }

    pub(super) fn has_fallen_silent(&self) -> bool {
        self.liveness.as_ref().is_some_and(|liveness| liveness.state == PeerActivity::Silent)
    }

    /// The name of the other side, for error messages.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    /// Sends a request on a new stream, and returns the stream's number.
    pub fn open(&mut self, request: &[u8], deadline: Instant) -> Result<u32, ClientError> {
        let stream = self.next_stream;
        self.next_stream = stream.checked_add(2).unwrap_or(1);
        self.send(FrameKind::Request, stream, request, deadline)?;
        Ok(stream)
    }

    /// Sends a call that the manager may work on for `timeout`, and returns its stream.
    pub(super) fn request(&mut self, call: Call, body: &[u8], timeout: Duration) -> Result<u32, ClientError> {
        // Zero would select the manager's default timeout.
        let deadline_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1);
        let deadline = monotonic() + timeout + super::GRACE + self.answer_allowance();
        self.open(&request::encode(call, deadline_ms, None, body), deadline)
    }

    pub(super) fn note_exchange(&mut self, took: Duration) {
        self.fastest_exchange = Some(self.fastest_exchange.map_or(took, |fastest| fastest.min(took)));
    }

    /// Sends a frame.
    pub fn send(&mut self, kind: FrameKind, stream: u32, body: &[u8], deadline: Instant) -> Result<(), ClientError> {
        if body.len() > MAX_FRAME_BYTES {
            let message = format!("the request has {} bytes; the limit is {MAX_FRAME_BYTES}", body.len());
            return Err(ClientError::Refused(Status::new(Code::InvalidArgument, message)));
        }
        let mut bytes = Vec::with_capacity(HEADER + body.len());
        // `END` on a hello opens the connection for our calls only, and not as a peer link for Raft messages.
        let flags = if kind == FrameKind::Hello { frame::END } else { 0 };
        frame::write(&mut bytes, kind, flags, stream, body);
        if let Some(liveness) = &mut self.liveness {
            // A ping would wait behind these bytes.
            liveness.due = liveness.due + SLOWEST_BYTE * bytes.len() as u32;
        }
        self.transport.until(Some(deadline.max(monotonic() + SHORTEST_WAIT)));
        self.transport.write_all(&bytes).and_then(|()| self.transport.flush()).map_err(|error| self.lost(&error))
    }

    /// Returns the next frame that is neither a ping nor the answer to a request that was sent ahead.
    /// Without a deadline it waits indefinitely. A timeout loses no data:
    /// the next call continues a partly read frame.
    pub fn receive(&mut self, deadline: Option<Instant>) -> Result<(Header, Vec<u8>), ClientError> {
        loop {
            let Some((header, body)) = self.take_frame()? else {
                self.fill_while_alive(deadline)?;
                continue;
            };
            match header.kind {
                FrameKind::Ping => self.answer_ping(&body)?,
                // On stream 0 an error is the reason why the manager ends the connection.
                FrameKind::Error if header.stream == 0 => return Err(ClientError::refusal(&body)),
                _ => {
                    if let Some(frame) = self.ahead.take_frame(header, body) {
                        return Ok(frame);
                    }
                }
            }
        }
    }

    pub(super) fn socket(&self) -> BorrowedFd<'_> {
        self.transport.socket()
    }

    /// Tells the connection how often its owner sends something, so that no keepalive probe comes in between.
    pub(super) fn set_heartbeat(&self, period: Duration) {
        // A local socket has no keepalive.
        let _ = SockRef::from(&self.socket()).set_tcp_keepalive(&keepalive(period));
    }

    /// Reads once from a readable socket. An incomplete TLS record is not an error.
    pub(super) fn read_available(&mut self) -> Result<(), ClientError> {
        match self.fill(Some(monotonic() + 4 * SHORTEST_WAIT)) {
            Err(error) if error.status().code == Code::DeadlineExceeded => Ok(()),
            result => result,
        }
    }

    /// Returns the next frame that is already buffered, here or in the TLS session. Does not read the socket.
    pub(super) fn try_receive(&mut self) -> Result<Option<(Header, Vec<u8>)>, ClientError> {
        match self.receive(Some(Instant::default())) {
            Err(ClientError::Lost(status)) if status.code == Code::DeadlineExceeded => Ok(None),
            result => result.map(Some),
        }
    }

    /// A whole frame, if one has arrived.
    fn take_frame(&mut self) -> Result<Option<(Header, Vec<u8>)>, ClientError> {
        let Some(bytes) = self.received.first_chunk::<HEADER>() else { return Ok(None) };
        let header = Header::decode(bytes, MAX_FRAME_BYTES).map_err(ClientError::undecodable)?;
        let end = HEADER + header.length as usize;
        if self.received.len() < end {
            return Ok(None);
        }
        let body = self.received[HEADER..end].to_vec();
        self.received.drain(..end);
        Ok(Some((header, body)))
    }

    /// As [`Self::fill`], but it may return early to ping.
    fn fill_while_alive(&mut self, deadline: Option<Instant>) -> Result<(), ClientError> {
        let Some(Liveness { patience, state, due }) = self.liveness else { return self.fill(deadline) };
        match self.fill(Some(deadline.map_or(due, |deadline| deadline.min(due)))) {
            Err(error) if error.status().code == Code::DeadlineExceeded && monotonic() < due => {
                return if deadline.is_some_and(|deadline| deadline < due) { Err(error) } else { Ok(()) };
            }
            Err(error) if error.status().code == Code::DeadlineExceeded => {}
            result => return result.map(|()| self.set_patience(Some(patience))),
        }
        // The caller may have been busy, so that nothing has looked at the socket for a while.
        if poll(&mut [PollFd::new(&self.socket(), PollFlags::IN)], Some(&Timespec::default())) == Ok(1) {
            self.set_patience(Some(patience));
            return Ok(());
        }
        let state = if state == PeerActivity::Recently { PeerActivity::Pinged } else { PeerActivity::Silent };
        self.liveness = Some(Liveness { patience, state, due: monotonic() + patience });
        if state == PeerActivity::Silent {
            return Err(ClientError::Lost(Status::new(Code::Unavailable, format!("{} has fallen silent", self.peer))));
        }
        let ping = Ping { sent_ns: monotonic().as_nanos(), wall_ms: wall_ms(), ..Ping::default() };
        self.send(FrameKind::Ping, 0, &ping.encode(), monotonic() + patience)
    }

    /// Reads once into `received`.
    fn fill(&mut self, deadline: Option<Instant>) -> Result<(), ClientError> {
        self.transport.until(deadline);
        let mut chunk = [0; 16 << 10];
        match self.transport.read(&mut chunk) {
            Ok(0) => Err(self.lost(&io::ErrorKind::UnexpectedEof.into())),
            Ok(count) => {
                self.received.extend_from_slice(&chunk[..count]);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            Err(error) => Err(self.lost(&error)),
        }
    }

    fn answer_ping(&mut self, body: &[u8]) -> Result<(), ClientError> {
        let ping = Ping::decode(body).map_err(ClientError::undecodable)?;
        let pong = Ping { sent_ns: ping.sent_ns, wall_ms: wall_ms(), ..Ping::default() };
        self.send(FrameKind::Pong, 0, &pong.encode(), monotonic() + PONG_TIMEOUT)
    }

    /// The other side's clock minus ours, milliseconds.
    pub(super) fn clock_offset_ms(&mut self, deadline: Instant) -> Result<i64, ClientError> {
        let ping = Ping { sent_ns: monotonic().as_nanos(), wall_ms: wall_ms(), ..Ping::default() };
        self.send(FrameKind::Ping, 0, &ping.encode(), deadline)?;
        loop {
            let (header, body) = self.receive(Some(deadline))?;
            if header.kind == FrameKind::Pong {
                return Ping::decode(&body).map(|pong| offset_ms(&pong)).map_err(ClientError::undecodable);
            }
        }
    }

    fn lost(&self, error: &io::Error) -> ClientError {
        // In TLS 1.3, a client learns that its certificate was refused only on its first read.
        if let Some(status) = tls_status(&self.peer, error, self.compares_clocks) {
            return ClientError::Lost(status);
        }
        ClientError::Lost(match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => silent(&self.peer),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                Status::new(Code::Unavailable, format!("{} closed the connection before it answered", self.peer))
                    .with_hint("check that it still runs: `skep status`")
            }
            _ => Status::new(Code::Unavailable, format!("the connection to {} broke: {error}", self.peer)),
        })
    }
}

/// Dials, and completes the TLS handshake.
/// It also returns how long TCP took to connect.
fn secure(
    target: &TlsTarget,
    deadline: Instant,
    compares_clocks: bool,
) -> Result<(rustls::StreamOwned<rustls::ClientConnection, Timed<TcpStream>>, Duration), ClientError> {
    let handshake_failed = |error| handshake_failed(&target.addr, &error, compares_clocks);
    let began = monotonic();
    let socket = dial(&target.addr, deadline)?;
    let round_trip = monotonic().since(began).min(LONGEST_ROUND_TRIP);
    let socket = Timed::new(socket, Some(deadline + GREETING_ROUND_TRIPS * round_trip));
    socket.socket.set_nodelay(true).map_err(handshake_failed)?;
    let session = rustls::ClientConnection::new(target.config.clone(), target.server_name.clone())
        .map_err(|error| ClientError::Unreachable(Status::new(Code::Internal, error.to_string())))?;
    let mut stream = rustls::StreamOwned::new(session, socket);
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock).map_err(handshake_failed)?;
    }
    Ok((stream, round_trip))
}

/// Builds the status for a timeout.
fn silent(peer: &str) -> Status {
    Status::new(Code::DeadlineExceeded, format!("{peer} did not answer in time"))
        .with_hint("wait longer with --timeout, or ask another manager")
}

pub fn connect_control_socket(path: &Path, timeout: Duration) -> Result<UnixStream, ClientError> {
    connect_unix(path, timeout).map_err(|error| cannot_reach(path, &error))
}

fn cannot_reach(path: &Path, error: &io::Error) -> ClientError {
    let shown = path.display();
    let status = match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused | io::ErrorKind::NotADirectory => {
            let status = Status::new(Code::Unavailable, format!("no node answers at {shown}: is it running?"));
            if path.parent().is_some_and(|dir| dir.join("node.json").exists()) {
                status.with_hint(
                    "start it with its usual options (or `systemctl start skep`), or give the socket of a running \
                     node with --socket",
                )
            } else {
                // The directory holds no node, so `skep run` would create a new swarm.
                status.with_hint(
                    "start it (or `systemctl start skep`); if it already runs, try `sudo`, check that its disk is \
                     mounted, or give --socket or --context; note that `skep run` in an empty directory creates a new swarm",
                )
            }
        }
        io::ErrorKind::PermissionDenied => {
            Status::new(Code::PermissionDenied, format!("only root and its owner may use the control socket {shown}"))
                .with_hint(
                    "run the command as that user or with sudo, join the socket's group if the node was given one, or \
                     name the socket of your own manager with --socket",
                )
        }
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => silent(&format!("the manager at {shown}")),
        io::ErrorKind::InvalidInput => {
            Status::new(Code::InvalidArgument, format!("the socket path {shown} cannot be used: {error}"))
                .with_hint("run the manager with a short path, such as `skep run --socket /run/skep.sock`")
        }
        _ => Status::new(Code::Internal, format!("cannot open the control socket {shown}: {error}")),
    };
    ClientError::Unreachable(status)
}

/// A watch may be idle for days. Keepalive detects the loss of the manager's host within 30 seconds. On a
/// connection with a heartbeat, the probes begin only after three of its periods.
fn keepalive(heartbeat: Duration) -> TcpKeepalive {
    let idle = (3 * heartbeat).clamp(Duration::from_secs(15), LONGEST_KEEPALIVE_IDLE);
    TcpKeepalive::new().with_time(idle).with_interval(Duration::from_secs(5)).with_retries(3)
}

fn dial(addr: &str, deadline: Instant) -> Result<TcpStream, ClientError> {
    let resolved = lookup::socket_addresses(addr).map_err(|error| {
        let code = match error.kind() {
            io::ErrorKind::InvalidInput => Code::InvalidArgument,
            _ => Code::Unavailable,
        };
        ClientError::Unreachable(
            Status::new(code, format!("{addr} is not an address: {error}"))
                .with_hint("an address is HOST:PORT, such as 10.0.0.7:4242"),
        )
    })?;
    let mut last = io::Error::other("the name has no address");
    for (tried, address) in resolved.iter().enumerate() {
        let remaining = deadline.since(monotonic());
        if remaining.is_zero() {
            return Err(ClientError::Unreachable(silent(addr)));
        }
        // Split the remaining time, so that an unresponsive address leaves time for the others.
        let left = u32::try_from(resolved.len() - tried).unwrap_or(u32::MAX);
        match TcpStream::connect_timeout(address, (remaining / left).max(SHORTEST_WAIT)) {
            Ok(stream) => {
                // Keepalive is optional, so ignore errors.
                let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive(Duration::ZERO));
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    let status = match last.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => silent(addr),
        _ => Status::new(Code::Unavailable, format!("cannot reach {addr}: {last}"))
            .with_hint("check that a manager listens there and that no firewall blocks the port"),
    };
    Err(ClientError::Unreachable(status))
}

fn handshake_failed(addr: &str, error: &io::Error, compares_clocks: bool) -> ClientError {
    if let Some(status) = tls_status(addr, error, compares_clocks) {
        return ClientError::Unreachable(status);
    }
    let status = match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => silent(addr),
        _ => Status::new(Code::Unavailable, format!("the connection to {addr} broke during the handshake: {error}"))
            .with_hint("check that the port belongs to a skep manager"),
    };
    ClientError::Unreachable(status)
}

/// Converts a TLS error to a status that is not retried. Returns `None` for other errors.
fn tls_status(peer: &str, error: &io::Error, compares_clocks: bool) -> Option<Status> {
    let refusal: &rustls::Error = error.get_ref()?.downcast_ref()?;
    let (mut message, hint) = pki::explain(refusal);
    if compares_clocks
        && pki::concerns_time(refusal)
        && let Some(words) = clock_of(peer)
    {
        message.push_str("; ");
        message.push_str(&words);
    }
    Some(prefixed(peer, Status::new(Code::Unauthenticated, message).with_hint(hint)))
}

/// Describes the offset of a manager's clock, measured over an unauthenticated connection. The result is not trusted:
/// it only helps a person find the wrong clock. If this connection is refused too, there is no further attempt.
fn clock_of(addr: &str) -> Option<String> {
    let config = pki::client_config(None, pki::Trust::Anything).ok()?;
    let target =
        TlsTarget { addr: addr.to_owned(), server_name: pki::manager_name(), config, expected: None, hello: None };
    let deadline = monotonic() + CLOCK_TIMEOUT;
    let offset_ms = Connection::handshake(&target, deadline, false).ok()?.clock_offset_ms(deadline).ok()?;
    Some(pki::clock_words("its clock", offset_ms))
}

/// Returns the other side's clock minus ours, assuming that it was read half a round trip ago.
pub(super) fn offset_ms(pong: &Ping) -> i64 {
    let rtt_ms = monotonic().as_nanos().saturating_sub(pong.sent_ns) / 1_000_000;
    let then_ms = wall_ms().saturating_sub(rtt_ms / 2);
    i64::try_from(i128::from(pong.wall_ms) - i128::from(then_ms)).unwrap_or(i64::MAX)
}

fn prefixed(peer: &str, mut status: Status) -> Status {
    status.message = format!("{peer}: {}", status.message);
    status
}

/// How long a connection with [`Liveness`] may be quiet before a ping.
const QUIET: Duration = Duration::from_millis(200);
/// The time for a byte at 0.8 Mbit/s.
const SLOWEST_BYTE: Duration = Duration::from_micros(10);
/// A pong that cannot be written in this time means that the manager does not read.
const PONG_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for querying the other side's clock. It is short, because the result only improves a message.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum socket timeout. Zero would disable the timeout.
pub(super) const SHORTEST_WAIT: Duration = Duration::from_millis(1);
/// TLS takes one round trip and the hello another. The third is a margin.
const GREETING_ROUND_TRIPS: u32 = 3;
/// A connection that took longer has waited for a name server or for a lost packet.
const LONGEST_ROUND_TRIP: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_reply_of_a_peer_that_has_closed_is_read() -> io::Result<()> {
        let (socket, mut peer) = UnixStream::pair()?;
        peer.write_all(b"refused")?;
        drop(peer);
        let timed = Timed::new(socket, Some(monotonic() + Duration::from_secs(10)));
        assert_eq!(io::read_to_string(timed)?, "refused");
        assert!(unless_closed(Err(io::Error::from_raw_os_error(libc::EINVAL))).is_ok());
        assert!(unless_closed(Err(io::Error::from_raw_os_error(libc::EBADF))).is_err());
        Ok(())
    }
}
