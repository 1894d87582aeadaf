//! The listener, and the thread of each connection.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use zeroize::Zeroizing;

use super::engine::{self, Engine};
use super::exchange::{Call, Hijacker, Reply, Sink};
use super::routes::exec::Execs;
use super::routes::{builtin, remote};
use super::version::ApiVersion;
use super::{access, routes};
use crate::docker_model::error::{ApiError, Result};
use skep_base::http::{self, Body, Framing, Request, Response};
use skep_base::sys::limits::{allow_open_files, is_kept_back};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::access::{LocalCaller, Principal};
use skep_base::types::workload::docker_socket::{Access, LOCAL_ONLY_HEADER};
use skep_transport::access::audit;
use skep_transport::access::witness::WitnessSlot;
use skep_transport::client::Client;
use skep_worker::container::ContainerHandle;
use skep_worker::docker::Discovery;

/// Each takes a thread, and up to two connections to the control socket.
const MAX_CONNECTIONS: u64 = 512;
/// With both ends of those, a connection has five descriptors. So all together take less than a third of the limit.
const OPEN_FILES_PER_CONNECTION: u64 = 16;
/// Holds the largest config in base64. Bodies that are passed to the engine have no limit.
const MAX_BODY_BYTES: usize = 2 << 20;
/// Between two requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// From the first byte of a request to its last. Also how long a client may take nothing of a reply that is no stream.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a refused client may go on sending. Closing at once would fail its write, and it would not read the refusal.
const LINGER: Duration = Duration::from_secs(1);

/// The value of the `Server` header begins with this.
pub const SERVER_PREFIX: &str = "skep/";

/// What the server needs of its node.
pub(crate) struct Options {
    pub control_socket: PathBuf,
    /// The socket's file mode admits a group. Otherwise only root and the daemon's user are admitted.
    pub admits_group: bool,
    /// Where the node's container engine is looked for, if it may have one.
    pub engine: Option<Discovery>,
    /// Set on a node that runs its containers without an engine.
    pub builtin: Option<ContainerHandle>,
    pub(super) execs: Execs,
    refuses_exec: bool,
    /// These are the options of a read-only connection.
    pub is_read_only: bool,
    pub witness: WitnessSlot,
}

/// What answers for the node's containers.
pub(crate) enum Containers {
    None,
    Engine(Discovery),
    Builtin(ContainerHandle),
}

impl Options {
    pub fn new(control_socket: PathBuf, admits_group: bool, containers: Containers) -> Self {
        let (engine, builtin) = match containers {
            Containers::None => (None, None),
            Containers::Engine(discovery) => (Some(discovery), None),
            Containers::Builtin(handle) => (None, Some(handle)),
        };
        Self {
            control_socket,
            admits_group,
            engine,
            builtin,
            execs: Execs::default(),
            refuses_exec: false,
            is_read_only: false,
            witness: WitnessSlot::default(),
        }
    }

    /// In the containers of this node.
    pub fn refusing_exec(self, refuses_exec: bool) -> Self {
        Self { refuses_exec, ..self }
    }

    /// The answer to a request for the engine on a node that has none.
    fn missing(&self, method: &str, path: &str) -> ApiError {
        match engine::missing(method, path) {
            ApiError { status: 501, .. } if self.builtin.is_some() => builtin::needs_engine(method, path),
            error => error,
        }
    }

    fn read_only(&self) -> Self {
        Self {
            is_read_only: true,
            witness: self.witness.clone(),
            ..Self::new(self.control_socket.clone(), self.admits_group, Containers::None)
        }
    }
}

/// Dropping it ends the thread that accepts connections. Those that are open go on.
#[derive(Debug)]
pub(crate) struct Accepting(Arc<UnixListener>);

impl Drop for Accepting {
    fn drop(&mut self) {
        // This makes `accept` fail with `EINVAL`. It cannot fail on a Unix socket.
        let _ = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Both);
    }
}

pub(crate) fn serve(listener: UnixListener, options: Options) -> io::Result<Accepting> {
    let listener = Arc::new(listener);
    let options = Arc::new(options);
    let accepting = Accepting(listener.clone());
    let accept = move || {
        loop {
            let accepted = listener.accept();
            if accepted.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput) {
                return;
            }
            if let Err(error) = accepted.and_then(|(socket, _)| admit(socket, &options)) {
                warn!("cannot accept a connection to the Docker API: {error}");
                // The process is out of descriptors or threads, and would fail again at once.
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    };
    thread::spawn("docker-api", accept).map(|_| accepting)
}

fn admit(socket: UnixStream, options: &Arc<Options>) -> io::Result<()> {
    // The accepting thread holds one reference, and each connection another.
    let open = Arc::strong_count(options) as u64 - 1;
    let most = MAX_CONNECTIONS.min(allow_open_files(0) / OPEN_FILES_PER_CONNECTION);
    if open >= most || is_kept_back(&socket) {
        let hint = if open < MAX_CONNECTIONS { "; raise the daemon's limit of open files for more" } else { "" };
        let error = ApiError::new(503, format!("the Docker API has its limit of {open} connections{hint}"));
        // The reply fits into the buffer of a new socket, so this does not block.
        send_error(&socket, error);
        return Ok(());
    }
    let caller = access::caller(&socket, options);
    let reader = BufReader::new(Timed { socket, deadline: Instant::default() });
    let connection = Connection { options: options.clone(), caller, reader, client: None };
    let run = move || {
        if let Err(error) = connection.run() {
            debug!("a connection to the Docker API ended: {error}");
        }
    };
    thread::spawn("docker-api-conn", run).map(drop)
}

struct Connection {
    options: Arc<Options>,
    caller: LocalCaller,
    reader: BufReader<Timed>,
    client: Option<Client>,
}

/// What happens to a connection after a request.
enum Next {
    KeepAlive,
    Close,
    /// The head of the reply has been sent.
    Hijack(Hijacker),
    /// The engine takes the connection over. The bytes are the body, if it has been read already.
    PassThrough(Engine, Request, Zeroizing<Vec<u8>>, Box<audit::Entry>),
}

impl Connection {
    fn run(mut self) -> io::Result<()> {
        if let Err(error) = access::check_peer(self.socket(), &self.options) {
            return self.refuse(error);
        }
        self.allow(IDLE_TIMEOUT);
        let _counted;
        let access = self.reader.fill_buf()?.first().map_or(Access::Full, |byte| Access::of_first_byte(*byte));
        if access != Access::Full {
            self.reader.consume(1);
        }
        if access == Access::ReadOnly {
            self.caller = access::read_only(self.caller);
            // `admit` counts the connections by their references to the shared options.
            let read_only = Arc::new(self.options.read_only());
            _counted = std::mem::replace(&mut self.options, read_only);
        }
        loop {
            self.allow(IDLE_TIMEOUT);
            if self.reader.fill_buf()?.is_empty() {
                return Ok(());
            }
            self.allow(REQUEST_TIMEOUT);
            match self.exchange(access) {
                Ok(Next::KeepAlive) => {}
                Ok(Next::Close) => return Ok(()),
                Ok(Next::Hijack(hijacker)) => {
                    let (Timed { socket, .. }, buffered) = http::upgrade(self.reader);
                    drop(self.client);
                    // Neither fails on an open socket.
                    let _ = (socket.set_read_timeout(None), socket.set_write_timeout(None));
                    return hijacker(&socket, buffered);
                }
                Ok(Next::PassThrough(engine, request, body, mut entry)) => {
                    let (Timed { socket, .. }, buffered) = http::upgrade(self.reader);
                    drop(self.client);
                    let early = [&body[..], &buffered].concat();
                    if let Err(error) = engine.pass_through(request, &early, &socket, &mut entry) {
                        entry.end_with(error.status);
                        send_error(&socket, error);
                    }
                    return Ok(());
                }
                Err(error) => return self.refuse(error),
            }
        }
    }

    /// Handles one request. After an error the request's end is unknown, so the connection cannot go on.
    fn exchange(&mut self, access: Access) -> Result<Next> {
        let Some(mut request) = Request::read(&mut self.reader).map_err(|error| unreadable(&error, 431))? else {
            return Ok(Next::Close);
        };
        let framing = request.framing().map_err(|error| unreadable(&error, 400))?;
        let (version, path) = ApiVersion::split(request.path());
        version.map_or(Ok(()), ApiVersion::check)?;
        let path = http::decode_path(path).into_owned();
        let principal = Principal::local(self.caller);
        if access == Access::NoWrites {
            access::admit_read(&self.options.witness, principal, &request.method, &path)?;
            // With this header the connection to the engine stays open, and the engine would serve further requests.
            request.headers.remove("Upgrade");
        }
        let method = request.method.as_str();
        let is_local = self.options.is_read_only || request.headers.get(LOCAL_ONLY_HEADER).is_some();
        let remote =
            if is_local { None } else { remote::find(&self.options, principal, &mut self.client, method, &path) };
        let own = remote.as_ref().map(|(route, task)| (*route, task.as_str()));
        let own = own.or_else(|| self.options.execs.route(method, &path));
        let own = own.or_else(|| self.options.builtin.as_ref().and_then(|_| builtin::find(method, &path)));
        let find = if access == Access::NoWrites { routes::find_without_keys } else { routes::find };
        let own = own.or_else(|| find(method, &path));
        let mut entry = access::admit(&self.options.witness, principal, own.map(|(route, _)| route), method, &path)?;
        let mut failed = |error: ApiError| {
            entry.end_with(error.status);
            error
        };
        let is_exec = method == "POST" && path.trim_end_matches('/').ends_with("/exec");
        if is_exec && remote.is_none() && self.options.refuses_exec {
            return Err(failed(ApiError::new(403, "this node runs with --no-exec")));
        }
        let Some(((_, handler), id)) = own else {
            let engine = Engine::find(&self.options).ok_or_else(|| failed(self.options.missing(method, &path)))?;
            return Ok(Next::PassThrough(engine, request, Zeroizing::default(), Box::new(entry)));
        };
        let body = self.read_body(&request, framing).map_err(|error| failed(unreadable(&error, 413)))?;
        let options = &*self.options;
        let client = &mut self.client;
        let query = request.query();
        let version = version.unwrap_or(ApiVersion::CURRENT);
        let mut call = Call { options, principal, client, id, version, query, headers: &request.headers, body: &body };
        let reply = match handler(&mut call).unwrap_or_else(Reply::from) {
            Reply::PassThrough => match Engine::find(options) {
                Some(engine) => {
                    request.headers.remove("Transfer-Encoding");
                    request.headers.remove("Expect");
                    let request = request.with("Content-Length", body.len());
                    return Ok(Next::PassThrough(engine, request, body, Box::new(entry)));
                }
                None => options.missing(&request.method, &path).into(),
            },
            Reply::Hijack(hijacker) => {
                let head = match request.headers.get("Upgrade") {
                    Some(_) => Response::new(101).with("Connection", "Upgrade").with("Upgrade", "tcp"),
                    None => Response::new(200),
                };
                entry.end_with(head.status);
                // If the client is gone, the hijacker notices, and ends what it has started.
                let _ = head.with("Content-Type", "application/vnd.docker.raw-stream").write(&mut self.socket());
                return Ok(Next::Hijack(hijacker));
            }
            reply => reply,
        };
        entry.end_with(if let Reply::Whole { status, .. } = reply { status } else { 200 });
        let keep_alive = request.keep_alive() && !matches!(reply, Reply::Stream { .. });
        Ok(match send(self.socket(), reply, &request, keep_alive) {
            Ok(()) if keep_alive => Next::KeepAlive,
            _ => Next::Close,
        })
    }

    fn read_body(&mut self, request: &Request, framing: Framing) -> io::Result<Zeroizing<Vec<u8>>> {
        let is_too_large = matches!(framing, Framing::Length(bytes) if bytes > MAX_BODY_BYTES as u64);
        if request.headers.has_token("Expect", "100-continue") && !is_too_large {
            Response::new(100).write(&mut self.socket())?;
        }
        Body::new(&mut self.reader, framing).read_all(MAX_BODY_BYTES).map(Zeroizing::new)
    }

    fn refuse(mut self, error: ApiError) -> io::Result<()> {
        send_error(self.socket(), error);
        self.socket().shutdown(Shutdown::Write)?;
        self.allow(LINGER);
        io::copy(&mut self.reader, &mut io::sink()).map(drop)
    }

    fn allow(&mut self, time: Duration) {
        self.reader.get_mut().deadline = monotonic() + time;
    }

    fn socket(&self) -> &UnixStream {
        &self.reader.get_ref().socket
    }
}

/// Sends the last reply of a connection, if its client is still there.
pub fn send_error(socket: &UnixStream, error: ApiError) {
    let _ = send(socket, error.into(), &Request::new("GET", "/"), false);
}

fn send(mut socket: &UnixStream, reply: Reply, request: &Request, keep_alive: bool) -> io::Result<()> {
    let head = |status| {
        let head = Response::new(status)
            .with("Api-Version", ApiVersion::CURRENT)
            .with("Docker-Experimental", false)
            .with("Ostype", "linux")
            .with("Server", format_args!("{SERVER_PREFIX}{}", env!("CARGO_PKG_VERSION")));
        if keep_alive { head } else { head.with("Connection", "close") }
    };
    match reply {
        Reply::Whole { status, headers, body } => {
            let mut head = headers.into_iter().fold(head(status), |head, (name, value)| head.with(name, value));
            if status != 204 {
                head.headers.set("Content-Length", body.len());
            }
            socket.set_write_timeout(Some(REQUEST_TIMEOUT))?;
            head.write(&mut socket)?;
            socket.write_all(if request.method == "HEAD" { &[] } else { &body })
        }
        Reply::Stream { content_type, write } => {
            let mut head = head(200).with("Content-Type", content_type);
            if !request.legacy {
                head.headers.set("Transfer-Encoding", "chunked");
            }
            // The reader may be a pager.
            socket.set_write_timeout(None)?;
            head.write(&mut socket)?;
            let sink = Sink::new(socket, !request.legacy);
            write(&sink)?;
            sink.finish()
        }
        Reply::PassThrough | Reply::Hijack(_) => unreachable!("the connection has been handed on"),
    }
}

fn unreadable(error: &io::Error, too_large_status: u16) -> ApiError {
    match error.kind() {
        io::ErrorKind::FileTooLarge => ApiError::new(too_large_status, error.to_string()),
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => {
            ApiError::new(408, format!("the request did not arrive within {} s", REQUEST_TIMEOUT.as_secs()))
        }
        _ => ApiError::invalid(error.to_string()),
    }
}

/// Reads until a deadline. A timeout for each read would let a client send one byte at a time for ever.
struct Timed {
    socket: UnixStream,
    deadline: Instant,
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.since(monotonic());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.socket.set_read_timeout(Some(left))?;
        self.socket.read(buffer)
    }
}
