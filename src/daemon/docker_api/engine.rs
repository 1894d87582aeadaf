//! The node's container engine, to which everything that is not the swarm's is passed.

use std::cell::OnceCell;
use std::io::{self, BufReader, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use serde_json::Value;

use super::Options;
use super::exchange::Reply;
use super::server::{SERVER_PREFIX, send_error};
use super::version::ApiVersion;
use crate::docker_model::error::{ApiError, Result};
use skep_base::http::{Body, Request, Response};
use skep_transport::access::audit;
use skep_transport::client::connect_unix;

/// For the requests whose answers are merged with the swarm's. An engine that hangs delays those by this much.
const MERGE_TIMEOUT: Duration = Duration::from_secs(3);
/// A create may copy a large directory into a volume, and a list with sizes reads the files of every container.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Holds a list of several thousand containers.
const MAX_ANSWER_BYTES: usize = 32 << 20;

#[derive(Debug)]
pub struct Engine {
    socket: PathBuf,
    wanted: ApiVersion,
    agreed: OnceCell<ApiVersion>,
}

pub struct EngineStream {
    /// Shutting it down ends the body.
    pub socket: UnixStream,
    pub body: Body<BufReader<UnixStream>>,
}

/// A whole response of the engine.
pub struct EngineReply {
    pub status: u16,
    body: Vec<u8>,
}

impl Engine {
    pub fn find(options: &Options) -> Option<Self> {
        let socket = options.engine.as_ref()?.listening_socket()?;
        Some(Self { socket, wanted: ApiVersion::CURRENT, agreed: OnceCell::new() })
    }

    /// The same engine, for a client of this version.
    pub fn at(&self, wanted: ApiVersion) -> Self {
        Self { socket: self.socket.clone(), wanted, agreed: OnceCell::new() }
    }

    /// The version of all requests: the client's, or the nearest one that the engine speaks.
    pub fn version(&self) -> Result<ApiVersion> {
        if let Some(version) = self.agreed.get() {
            return Ok(*version);
        }
        let (response, _) = self.open("/_ping")?;
        let newest = response.headers.get("Api-Version").and_then(ApiVersion::parse).unwrap_or(ApiVersion::CURRENT);
        let mut version = self.wanted.min(newest);
        // Only `/version` names the oldest version, and the engine runs several programs to answer it.
        if version < newest && self.open(&format!("/v{version}/_ping"))?.0.status == 400 {
            let about = self.read(self.open("/version")?)?.into_json()?;
            version = version.max(about["MinAPIVersion"].as_str().and_then(ApiVersion::parse).unwrap_or(version));
        }
        Ok(*self.agreed.get_or_init(|| version))
    }

    /// Reads a JSON document that is merged with the swarm's. `target` has no version.
    pub fn get(&self, target: &str) -> Result<Value> {
        self.read(self.open(&format!("/v{}{target}", self.version()?))?)?.into_json()
    }

    /// Makes a request in the client's place, and waits as a client would. `target` has no version.
    pub fn send(&self, method: &str, target: &str, body: Option<&Value>) -> Result<EngineReply> {
        let head = Request::new(method, format!("/v{}{target}", self.version()?));
        self.read(request(self.connect()?, head, body, CALL_TIMEOUT).map_err(|error| self.failure(&error))?)
    }

    /// Begins a stream that may be silent for any time.
    pub fn stream(&self, target: &str) -> Result<EngineStream> {
        let head = Request::new("GET", format!("/v{}{target}", self.version()?));
        let connection = self.connect()?;
        let begin = || {
            let socket = connection.try_clone()?;
            match request(connection, head, None, MERGE_TIMEOUT)? {
                (Response { status: 200, .. }, body) => {
                    socket.set_read_timeout(None).map(|()| EngineStream { socket, body })
                }
                (Response { status, .. }, _) => Err(io::Error::other(format!("status {status}"))),
            }
        };
        begin().map_err(|error| self.failure(&error))
    }

    /// Gives the rest of a client's connection to the engine. `early` are the bytes after the head that were read already.
    ///
    /// Bytes are copied unparsed in both directions, so uploads, streams and upgraded connections are all alike. Both sides
    /// are told to close after this exchange, since the next request may be the swarm's. An error means that nothing has
    /// been sent to the client.
    pub fn pass_through(
        &self,
        mut request: Request,
        early: &[u8],
        client: &UnixStream,
        entry: &mut audit::Entry,
    ) -> Result<()> {
        let (wanted, rest) = ApiVersion::split(&request.target);
        let version = self.at(wanted.unwrap_or(ApiVersion::CURRENT)).version()?;
        // Without a version an engine uses its newest, which may be newer than skep's. Podman's own API has other numbers.
        if wanted.is_some() || version == ApiVersion::CURRENT && !rest.starts_with("/libpod") {
            request.target = format!("/v{version}{rest}");
        }
        if request.headers.get("Upgrade").is_none() {
            request.headers.set("Connection", "close");
        }
        let engine = self.connect()?;
        let mut relay = || {
            for socket in [client, &engine] {
                socket.set_read_timeout(None)?;
                socket.set_write_timeout(None)?;
            }
            request.write(&mut &engine)?;
            std::thread::scope(|scope| {
                let thread = std::thread::Builder::new().name("docker-api-send".to_owned());
                thread.spawn_scoped(scope, || upload(early, client, &engine))?;
                if let Err(error) = download(&engine, client, entry) {
                    send_error(client, self.failure(&error));
                }
                // Both end `upload`, wherever it waits.
                let _ = (client.shutdown(Shutdown::Both), engine.shutdown(Shutdown::Both));
                Ok(())
            })
        };
        relay().map_err(|error: io::Error| self.failure(&error))
    }

    fn open(&self, target: &str) -> Result<Opened> {
        request(self.connect()?, Request::new("GET", target), None, MERGE_TIMEOUT).map_err(|error| self.failure(&error))
    }

    fn read(&self, (response, mut body): Opened) -> Result<EngineReply> {
        match body.read_all(MAX_ANSWER_BYTES) {
            Ok(body) => Ok(EngineReply { status: response.status, body }),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                let limit = MAX_ANSWER_BYTES >> 20;
                Err(ApiError::new(502, format!("the engine's answer has more than {limit} MiB\nhint: use a filter")))
            }
            Err(error) => Err(self.failure(&error)),
        }
    }

    fn connect(&self) -> Result<UnixStream> {
        connect_unix(&self.socket, MERGE_TIMEOUT).map_err(|error| self.failure(&error))
    }

    fn failure(&self, why: &dyn std::fmt::Display) -> ApiError {
        ApiError::new(502, format!("the container engine at {} does not answer: {why}", self.socket.display()))
    }
}

impl EngineReply {
    /// `None` unless it is a success with a JSON document.
    pub fn json(&self) -> Option<Value> {
        if self.status < 300 { serde_json::from_slice(&self.body).ok() } else { None }
    }

    /// An empty body is `null`.
    pub fn into_json(self) -> Result<Value> {
        match (self.status, serde_json::from_slice::<Value>(&self.body)) {
            (..300, Ok(value)) => Ok(value),
            (..300, Err(_)) if self.body.is_empty() => Ok(Value::Null),
            (..300, Err(error)) => Err(ApiError::new(502, format!("the engine's answer is not JSON: {error}"))),
            (status, value) => Err(ApiError::new(
                status,
                value.unwrap_or_default()["message"].as_str().unwrap_or("the engine refused"),
            )),
        }
    }
}

impl From<EngineReply> for Reply {
    fn from(EngineReply { status, body }: EngineReply) -> Self {
        let is_json = matches!(body.first(), Some(b'{' | b'['));
        Self::Whole {
            status,
            headers: is_json.then_some(("Content-Type", "application/json")).into_iter().collect(),
            body,
        }
    }
}

type Opened = (Response, Body<BufReader<UnixStream>>);

/// The answer to a request for the engine on a node that has none. `docker inspect` goes on to the swarm's objects after 404.
pub fn missing(method: &str, path: &str) -> ApiError {
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    let why = "this node has no container engine";
    match (method, parts.as_slice()) {
        ("GET", [kind @ ("containers" | "images" | "plugins" | "exec"), name @ .., "json"]) if !name.is_empty() => {
            ApiError::new(404, format!("No such {}: {:.200} ({why})", kind.trim_end_matches('s'), name.join("/")))
        }
        ("GET", ["volumes", name]) => ApiError::new(404, format!("No such volume: {name:.200} ({why})")),
        (_, [first, ..]) if ENGINE_RESOURCES.contains(first) => {
            let hint = "start Docker or Podman on it, or name their socket with `skep run --engine-socket`";
            ApiError::new(501, format!("{method} {path:.200} is not about the swarm, and {why}\nhint: {hint}"))
        }
        _ => ApiError::new(404, "page not found"),
    }
}

const ENGINE_RESOURCES: [&str; 14] = [
    "auth",
    "build",
    "commit",
    "containers",
    "distribution",
    "exec",
    "grpc",
    "images",
    "libpod",
    "networks",
    "plugins",
    "session",
    "system",
    "volumes",
];

fn request(socket: UnixStream, head: Request, body: Option<&Value>, timeout: Duration) -> io::Result<Opened> {
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    let mut head = head.with("Host", "docker").with("Connection", "close");
    let body = body.map(Value::to_string);
    if let Some(body) = &body {
        head = head.with("Content-Type", "application/json").with("Content-Length", body.len());
    }
    head.write(&mut &socket)?;
    (&socket).write_all(body.unwrap_or_default().as_bytes())?;
    let mut reader = BufReader::new(socket);
    let response = Response::read(&mut reader).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other(format!("it was silent for {} s", timeout.as_secs())),
        _ => error,
    })?;
    if response.headers.get("Server").is_some_and(|server| server.starts_with(SERVER_PREFIX)) {
        return Err(io::Error::other("it is skep's own Docker API"));
    }
    let framing = response.framing(&head.method)?;
    Ok((response, Body::new(reader, framing)))
}

/// Copies from the client to the engine, and ends the exchange when the client is gone.
fn upload(early: &[u8], mut client: &UnixStream, mut engine: &UnixStream) {
    let _ = engine.write_all(early).and_then(|()| io::copy(&mut client, &mut engine));
    // `docker exec -i` closes its input this way, and still reads.
    let _ = engine.shutdown(Shutdown::Write);
    // Without flags, only a connection that is closed in both directions ends the wait.
    while poll(&mut [PollFd::new(client, PollFlags::empty())], None) == Err(rustix::io::Errno::INTR) {}
    let _ = engine.shutdown(Shutdown::Both);
}

/// Copies the response to the client. Fails only if the engine sent no final head.
fn download(engine: &UnixStream, mut client: &UnixStream, entry: &mut audit::Entry) -> io::Result<()> {
    let mut reader = BufReader::new(engine);
    let mut response = Response::read(&mut reader)?;
    while response.status == 100 {
        response.write(&mut client)?;
        response = Response::read(&mut reader)?;
    }
    entry.end_with(response.status);
    if response.status != 101 {
        response.headers.set("Connection", "close");
    }
    if let Err(error) = response.write(&mut client).and_then(|()| io::copy(&mut reader, &mut client)) {
        debug!("a response of the container engine was cut off: {error}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use serde_json::json;

    use super::*;

    /// The target with which an engine that speaks `oldest` to `newest` is asked for `/info` by a client of `wanted`.
    fn asked(oldest: &str, newest: &str, wanted: &str) -> Value {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let serve = || {
            for mut stream in listener.incoming().flatten() {
                let target = Request::read(&mut BufReader::new(&stream)).unwrap().unwrap().target;
                let is_refused = ApiVersion::split(&target).0.is_some_and(|it| Some(it) < ApiVersion::parse(oldest));
                let head = Response::new(if is_refused { 400 } else { 200 }).with("Api-Version", newest);
                let body = json!({ "MinAPIVersion": oldest, "Target": target });
                // The body of a ping is not read.
                let _ = head.write(&mut stream).and_then(|()| write!(stream, "{body}"));
                if target.ends_with("/info") {
                    return;
                }
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(serve);
            let engine = Engine { socket, wanted: ApiVersion::parse(wanted).unwrap(), agreed: OnceCell::new() };
            engine.get("/info").unwrap()["Target"].take()
        })
    }

    #[test]
    fn the_engine_is_asked_in_the_clients_version_or_the_nearest_that_it_speaks() {
        assert_eq!(asked("1.12", "1.41", "1.51"), "/v1.41/info");
        assert_eq!(asked("1.12", "1.41", "1.30"), "/v1.30/info");
        assert_eq!(asked("1.44", "1.52", "1.51"), "/v1.51/info");
        assert_eq!(asked("1.44", "1.52", "1.24"), "/v1.44/info");
    }
}
