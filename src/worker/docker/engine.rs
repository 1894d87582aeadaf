//! A blocking client of the Engine API, with one connection for each request.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use skep_base::http::{Body, ChunkedWriter, Query, Request, Response, encode_path};
use skep_base::sys::error::describe;
use skep_transport::client::connect_unix;

/// An engine that has answered.
#[derive(Clone, Debug)]
pub struct Engine {
    pub socket: PathBuf,
    /// Such as `Docker 20.10.24`.
    pub name: String,
    pub is_podman: bool,
    /// The `N` of the newest API version `1.N` that the engine has.
    pub api_minor: u32,
    /// Empty until [`Self::with_info`].
    pub info: Info,
}

/// The configuration of an engine.
#[derive(Clone, Debug, Default)]
pub struct Info {
    /// The labels of `dockerd --label`, as far as a node's description has room for them.
    pub labels: BTreeMap<String, String>,
    pub has_selinux: bool,
    pub is_rootless: bool,
    /// With `userns-remap`: the node's uid and gid that are 0 in a container.
    pub remapped_root: Option<(u32, u32)>,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The request may or may not have had its effect. Look before repeating it.
    #[error("the engine does not answer: {0}")]
    Unreachable(String),
    #[error("{message}")]
    Refused { status: u16, message: String },
}

/// The body of a response that is read as it arrives.
pub type Stream = Body<BufReader<UnixStream>>;

/// The state of a container.
#[derive(Clone, Debug, Default)]
pub struct Container {
    pub id: String,
    /// `created`, `running`, `paused`, `exited` and so on.
    pub status: String,
    pub pid: i32,
    pub exit_code: i32,
    pub was_out_of_memory: bool,
    /// Why it could not be started.
    pub error: String,
    /// Of the spec, else of the image.
    pub stop_signal: String,
}

const MAX_LABELS: usize = 32;
const MAX_LABEL_BYTES: usize = 2 << 10;

impl Engine {
    /// Asks the engine at `socket` for its version.
    pub fn connect(socket: &Path) -> Result<Self, EngineError> {
        let mut engine = Self::unversioned(socket);
        let version = json(engine.send(Request::new("GET", "/version"), None, PING_TIMEOUT)?.0)?;
        let minor = version["ApiVersion"].as_str().and_then(|text| text.strip_prefix("1.")?.parse().ok());
        engine.api_minor = minor.filter(|minor| *minor >= OLDEST_API_MINOR).ok_or_else(|| EngineError::Refused {
            status: 400,
            message: format!("its API version is {}, and skep needs 1.{OLDEST_API_MINOR}", version["ApiVersion"]),
        })?;
        engine.is_podman = version["Components"][0]["Name"].as_str().is_some_and(|name| name.contains("Podman"));
        let product = if engine.is_podman { "Podman" } else { "Docker" };
        engine.name = format!("{product} {:.40}", text(&version["Version"]));
        Ok(engine)
    }

    /// An engine that is asked in its newest version. It saves the request for the version, for which Docker runs programs.
    pub fn unversioned(socket: &Path) -> Self {
        Self { socket: socket.to_owned(), name: String::new(), is_podman: false, api_minor: 0, info: Info::default() }
    }

    pub fn ping(&self) -> Result<(), EngineError> {
        self.send(Request::new("GET", "/_ping"), None, PING_TIMEOUT).map(drop)
    }

    /// Makes a request and reads the whole answer; an empty one is `null`. `target` has no version prefix.
    pub fn call(&self, method: &str, target: &str, body: Option<&Value>) -> Result<Value, EngineError> {
        let (stream, socket) = self.open(Request::new(method, target), body, CALL_TIMEOUT)?;
        drop(socket);
        json(stream)
    }

    /// Makes a request whose answer is a stream, and also returns its socket. `timeout` applies to each read.
    pub fn open(
        &self,
        mut request: Request,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<(Stream, UnixStream), EngineError> {
        request.target.insert_str(0, &self.prefix());
        self.send(request, body, timeout)
    }

    /// `None` if there is no container with this name or id.
    pub fn inspect(&self, container: &str) -> Result<Option<Container>, EngineError> {
        Ok(self.inspect_json(container)?.map(|found| {
            let state = &found["State"];
            let signal = &found["Config"]["StopSignal"];
            let number = |value: &Value| value.as_i64().and_then(|number| number.try_into().ok()).unwrap_or(0);
            Container {
                id: text(&found["Id"]),
                status: text(&state["Status"]),
                pid: number(&state["Pid"]),
                exit_code: number(&state["ExitCode"]),
                was_out_of_memory: state["OOMKilled"] == true,
                error: text(&state["Error"]),
                stop_signal: signal.as_u64().map_or_else(|| text(signal), |number| number.to_string()),
            }
        }))
    }

    /// All that the engine says of a container.
    pub fn inspect_json(&self, container: &str) -> Result<Option<Value>, EngineError> {
        if_found(self.call("GET", &format!("/containers/{}/json", encode_path(container)), None))
    }

    /// Asks the engine for its configuration.
    pub fn with_info(&self) -> Result<Self, EngineError> {
        let info = if_found(self.call("GET", "/info", None))?.unwrap_or_default();
        Ok(Self { info: Info::parse(&info), ..self.clone() })
    }

    /// A container that has ended is no error.
    pub fn kill(&self, container: &str, signal: &str) -> Result<(), EngineError> {
        let query = Query::default().with("signal", signal);
        match self.call("POST", &format!("/containers/{}/kill?{query}", encode_path(container)), None) {
            Err(EngineError::Refused { message, .. }) => debug!("cannot signal container {container}: {message}"),
            result => drop(result?),
        }
        Ok(())
    }

    /// Kills and deletes a container with its anonymous volumes. A container that is gone is no error.
    pub fn remove(&self, container: &str) -> Result<(), EngineError> {
        if_found(self.call("DELETE", &format!("/containers/{}?force=1&v=1", encode_path(container)), None)).map(drop)
    }

    /// Makes a request after whose head the connection carries raw bytes both ways, for any time.
    pub fn hijack(&self, target: &str, body: Option<&Value>) -> Result<BufReader<UnixStream>, EngineError> {
        let request = Request::new("POST", target).with("Upgrade", "tcp");
        let (stream, socket) = self.open(request, body, CALL_TIMEOUT)?;
        socket.set_read_timeout(None).and_then(|()| socket.set_write_timeout(None))?;
        Ok(stream.into_inner())
    }

    /// Posts a body that `write` produces, and returns the answer. If `write` fails, the engine sees a cut-off body.
    pub fn upload(
        &self,
        target: &str,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<Stream, EngineError> {
        let socket = connect_unix(&self.socket, PING_TIMEOUT)?;
        socket.set_read_timeout(Some(UPLOAD_TIMEOUT)).and_then(|()| socket.set_write_timeout(Some(UPLOAD_TIMEOUT)))?;
        let request = Request::new("POST", self.prefix() + target);
        let request = request.with("Host", "docker").with("Connection", "close").with("Transfer-Encoding", "chunked");
        request.with("Content-Type", "application/x-tar").write(&mut &socket)?;
        let mut body = ChunkedWriter::new(&socket);
        match write(&mut body).and_then(|()| body.finish()) {
            // An engine that takes no more says why.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => read_response(socket, "POST").map(|(stream, _)| stream),
        }
    }

    fn prefix(&self) -> String {
        if self.api_minor == 0 { String::new() } else { format!("/v1.{}", self.api_minor.min(NEWEST_API_MINOR)) }
    }

    fn send(
        &self,
        request: Request,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<(Stream, UnixStream), EngineError> {
        let mut socket = connect_unix(&self.socket, timeout.min(PING_TIMEOUT))?;
        socket.set_read_timeout(Some(timeout))?;
        let body = body.map(Value::to_string).unwrap_or_default();
        let connection = if request.headers.get("Upgrade").is_some() { "Upgrade" } else { "close" };
        let mut request =
            request.with("Host", "docker").with("Connection", connection).with("Content-Length", body.len());
        if !body.is_empty() {
            request = request.with("Content-Type", "application/json");
        }
        let mut bytes = Vec::new();
        request.write(&mut bytes)?;
        socket.write_all(&[&bytes, body.as_bytes()].concat())?;
        read_response(socket, &request.method)
    }
}

impl Info {
    pub fn parse(info: &Value) -> Self {
        let words = |name: &str| info[name].as_array().into_iter().flatten().filter_map(Value::as_str);
        let has = |option: &str| words("SecurityOptions").any(|it| it.split(',').next() == Some(option));
        let mut bytes = 0;
        let fitting =
            words("Labels").filter(|it| !it.contains(char::is_control)).take(MAX_LABELS).take_while(|label| {
                bytes += label.len();
                bytes <= MAX_LABEL_BYTES
            });
        let pairs = fitting.map(|label| label.split_once('=').unwrap_or((label, "")));
        let labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        // Docker shows them only in the name of its directory, such as `/var/lib/docker/100000.100000`.
        let ids = info["DockerRootDir"].as_str().and_then(|dir| dir.rsplit('/').next()?.split_once('.'));
        let remapped_root = match ids {
            Some((uid, gid)) if has("name=userns") => uid.parse().ok().zip(gid.parse().ok()),
            _ => None,
        };
        Self { labels, has_selinux: has("name=selinux"), is_rootless: has("name=rootless"), remapped_root }
    }
}

impl Container {
    /// Podman has two more words for it.
    pub fn was_never_started(&self) -> bool {
        matches!(self.status.as_str(), "created" | "configured" | "initialized")
    }

    pub fn is_alive(&self) -> bool {
        matches!(self.status.as_str(), "running" | "paused" | "restarting" | "stopping")
    }
}

impl From<EngineError> for io::Error {
    fn from(error: EngineError) -> Self {
        Self::other(error)
    }
}

impl From<io::Error> for EngineError {
    fn from(error: io::Error) -> Self {
        Self::Unreachable(match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "a request timed out".to_owned(),
            _ => describe(&error),
        })
    }
}

/// Turns the answer 404 into `None`.
pub fn if_found<T>(result: Result<T, EngineError>) -> Result<Option<T>, EngineError> {
    match result {
        Err(EngineError::Refused { status: 404, .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// A string of an answer; empty if it is missing.
pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn read_response(socket: UnixStream, method: &str) -> Result<(Stream, UnixStream), EngineError> {
    let mut reader = BufReader::new(socket);
    let response = Response::read(&mut reader)?;
    if response.headers.get("Server").is_some_and(|server| server.starts_with("skep/")) {
        return Err(EngineError::Unreachable("it is the socket of a skep node".to_owned()));
    }
    // Only now, so that a request that hangs has one descriptor.
    let socket = reader.get_ref().try_clone()?;
    let mut stream = Body::new(reader, response.framing(method)?);
    if response.status < 400 {
        return Ok((stream, socket));
    }
    let bytes = stream.read_all(MAX_BODY_BYTES)?;
    let message = serde_json::from_slice::<Value>(&bytes).ok().map(|answer| text(&answer["message"]));
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(&bytes).trim().to_owned());
    let message = if message.is_empty() { format!("the engine answers {}", response.status) } else { message };
    Err(EngineError::Refused { status: response.status, message })
}

fn json(mut stream: Stream) -> Result<Value, EngineError> {
    let bytes = stream.read_all(MAX_BODY_BYTES)?;
    if bytes.trim_ascii().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(&bytes).map_err(|_| EngineError::Unreachable("an answer is not JSON".to_owned()))
}

/// Docker 19.03.
const OLDEST_API_MINOR: u32 = 40;
/// The newest version whose requests this client knows.
const NEWEST_API_MINOR: u32 = 47;
pub const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// A create may copy a large directory into a volume.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// An engine unpacks a whole image before it answers.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_BODY_BYTES: usize = 64 << 20;
