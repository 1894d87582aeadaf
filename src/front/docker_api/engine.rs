//! The node's container engine, to which everything that is not the swarm's is passed.

use std::io::{self, BufReader, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use serde_json::Value;

use super::Options;
use super::error::{ApiError, Result};
use super::server::{SERVER_PREFIX, send_error};
use super::version::ApiVersion;
use crate::client::connect_unix;
use crate::http::{Body, Request, Response};

/// For the requests whose answers are merged with the swarm's. An engine that hangs delays those by this much.
const MERGE_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_MERGED_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub struct Engine {
    socket: PathBuf,
}

pub struct EngineStream {
    /// Shutting it down ends the body.
    pub socket: UnixStream,
    pub body: Body<BufReader<UnixStream>>,
}

impl Engine {
    pub fn find(options: &Options) -> Option<Self> {
        options.engine.as_ref()?.listening_socket().map(|socket| Self { socket })
    }

    /// Reads a JSON document. `target` has no version.
    pub fn get(&self, target: &str) -> Result<Value> {
        let (response, mut body) = self.open(target)?;
        let bytes = body.read_all(MAX_MERGED_BYTES).map_err(|error| self.failure(&error))?;
        let value: Value = serde_json::from_slice(&bytes).map_err(|error| self.failure(&error))?;
        match response.status {
            200 => Ok(value),
            status => Err(ApiError::new(status, value["message"].as_str().unwrap_or("the engine refused"))),
        }
    }

    /// Begins a stream that may be silent for any time.
    pub fn stream(&self, target: &str) -> Result<EngineStream> {
        let connection = self.connect()?;
        let begin = || {
            let socket = connection.try_clone()?;
            match request(connection, target)? {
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
    pub fn pass_through(&self, mut request: Request, early: &[u8], client: &UnixStream) -> Result<()> {
        let limit = self.version()?;
        if let (Some(version), rest) = ApiVersion::split(&request.target) {
            request.target = format!("/v{}{rest}", version.min(limit));
        }
        if request.headers.get("Upgrade").is_none() {
            request.headers.set("Connection", "close");
        }
        let engine = self.connect()?;
        let relay = || {
            for socket in [client, &engine] {
                socket.set_read_timeout(None)?;
                socket.set_write_timeout(None)?;
            }
            request.write(&mut &engine)?;
            std::thread::scope(|scope| {
                let thread = std::thread::Builder::new().name("docker-api-send".to_owned());
                thread.spawn_scoped(scope, || upload(early, client, &engine))?;
                if let Err(error) = download(&engine, client) {
                    send_error(client, self.failure(&error));
                }
                // Both end `upload`, wherever it waits.
                let _ = (client.shutdown(Shutdown::Both), engine.shutdown(Shutdown::Both));
                Ok(())
            })
        };
        relay().map_err(|error: io::Error| self.failure(&error))
    }

    /// The newest API version that the engine speaks.
    fn version(&self) -> Result<ApiVersion> {
        let (response, _) = self.open("/_ping")?;
        Ok(response.headers.get("Api-Version").and_then(ApiVersion::parse).unwrap_or(ApiVersion::CURRENT))
    }

    fn open(&self, target: &str) -> Result<(Response, Body<BufReader<UnixStream>>)> {
        request(self.connect()?, target).map_err(|error| self.failure(&error))
    }

    fn connect(&self) -> Result<UnixStream> {
        connect_unix(&self.socket, MERGE_TIMEOUT).map_err(|error| self.failure(&error))
    }

    fn failure(&self, why: &dyn std::fmt::Display) -> ApiError {
        ApiError::new(502, format!("the container engine at {} does not answer: {why}", self.socket.display()))
    }
}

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

fn request(socket: UnixStream, target: &str) -> io::Result<(Response, Body<BufReader<UnixStream>>)> {
    socket.set_read_timeout(Some(MERGE_TIMEOUT))?;
    Request::new("GET", target).with("Host", "docker").with("Connection", "close").write(&mut &socket)?;
    let mut reader = BufReader::new(socket);
    let response = Response::read(&mut reader).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other(format!("it was silent for {} s", MERGE_TIMEOUT.as_secs())),
        _ => error,
    })?;
    if response.headers.get("Server").is_some_and(|server| server.starts_with(SERVER_PREFIX)) {
        return Err(io::Error::other("it is skep's own Docker API"));
    }
    let framing = response.framing("GET")?;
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
fn download(engine: &UnixStream, mut client: &UnixStream) -> io::Result<()> {
    let mut reader = BufReader::new(engine);
    let mut response = Response::read(&mut reader)?;
    while response.status == 100 {
        response.write(&mut client)?;
        response = Response::read(&mut reader)?;
    }
    if response.status != 101 {
        response.headers.set("Connection", "close");
    }
    if let Err(error) = response.write(&mut client).and_then(|()| io::copy(&mut reader, &mut client)) {
        log::debug!("a response of the container engine was cut off: {error}");
    }
    Ok(())
}
