//! What an endpoint gets and returns.

use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::Mutex;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;

use super::Options;
use super::engine::Engine;
use super::filters::Filters;
use super::version::ApiVersion;
use crate::docker_model::error::{ApiError, Result};
use crate::docker_model::json::{self, FromJson};
use skep_base::http::{ChunkedWriter, Headers, Query};
use skep_base::types::access::Principal;
use skep_base::types::api::{Answer, Filter, QueryKind, ReportedState, StatusReport};
use skep_base::types::{Kind, Object, Revision};
use skep_deploy::command::args::Freshness;
use skep_transport::client::Client;
use skep_worker::container::ContainerView;
use skep_worker::docker::ExecutorView;

/// How long a call to the managers may take. Docker waits as long.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// A request to one of the swarm's endpoints.
pub struct Call<'a> {
    pub options: &'a Options,
    pub principal: Principal,
    /// The connection's client of the control socket, once it has needed one.
    pub client: &'a mut Option<Client>,
    /// The object that the path names, decoded; empty if it names none.
    pub id: &'a str,
    /// The version in the path, or else the newest.
    pub version: ApiVersion,
    pub query: Query,
    pub headers: &'a Headers,
    pub body: &'a [u8],
}

impl Call<'_> {
    pub fn client(&mut self) -> Result<&mut Client> {
        self.client_within(TIMEOUT)
    }

    fn client_within(&mut self, timeout: Duration) -> Result<&mut Client> {
        let connect = || Client::acting_for(&self.options.control_socket, self.principal, timeout);
        let client = self.client.take().map_or_else(connect, Ok)?;
        Ok(self.client.insert(client))
    }

    /// The client, if this node is a manager.
    pub fn manager(&mut self) -> Result<&mut Client> {
        let is_manager = |client: &Client| client.hello().raft_id.is_some();
        // The node may have been promoted or unlocked since the connection was made.
        self.client.take_if(|client| !is_manager(client));
        if is_manager(self.client()?) {
            return self.client();
        }
        let message = match self.status(TIMEOUT)?.known_state() {
            Some(ReportedState::Locked) => {
                "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" \
                 or \"skep unlock\" to unlock it."
            }
            Some(ReportedState::Joining) => {
                "This node is not a swarm manager yet: `skep status` shows how far it has joined."
            }
            _ => {
                "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please \
                 run this command on a manager node or promote the current node to a manager."
            }
        };
        Err(ApiError::new(503, message))
    }

    pub fn engine(&self) -> Option<Engine> {
        Engine::find(self.options).map(|engine| engine.at(self.version))
    }

    /// What runs the node's tasks on its engine.
    pub fn executor(&self) -> Option<ExecutorView> {
        self.options.engine.as_ref()?.executor()
    }

    /// What runs the node's containers, if it needs no engine.
    pub fn builtin(&self) -> Option<ContainerView> {
        self.options.builtin.as_ref()?.view()
    }

    /// What this node says of itself. It needs no leader.
    pub fn status(&mut self, timeout: Duration) -> Result<StatusReport> {
        match self.client_within(timeout)?.query(QueryKind::Status, true, timeout)? {
            Answer::Status(status) => Ok(*status),
            _ => Err(ApiError::unexpected()),
        }
    }

    pub fn inspect(&mut self, kind: Kind, reference: &str, freshness: Freshness) -> Result<Object> {
        match self.manager()?.query(QueryKind::Inspect(kind, reference.to_owned()), freshness.is_stale(), TIMEOUT)? {
            Answer::Object(object) => Ok(*object),
            _ => Err(ApiError::unexpected()),
        }
    }

    pub fn list(&mut self, kind: Kind, filter: &Filter, freshness: Freshness) -> Result<Vec<Object>> {
        Ok(self.manager()?.list(kind, filter, freshness.is_stale(), TIMEOUT)?)
    }

    pub fn json<T: FromJson>(&self) -> Result<T> {
        json::parse(self.body)
    }

    pub fn filters(&self, keys: &[&str]) -> Result<Filters> {
        Filters::parse(&self.query, keys)
    }

    pub fn flag(&self, name: &str) -> bool {
        let value = self.query.get(name).unwrap_or_default().trim();
        !["", "0", "no", "false", "none"].iter().any(|word| word.eq_ignore_ascii_case(value))
    }

    /// The parameter `version` of an update, which must be the object's `current` one.
    pub fn expect_version(&self, current: Revision) -> Result<Revision> {
        match self.version() {
            None => {
                Err(ApiError::invalid("invalid version: an update needs ?version= with the object's Version.Index"))
            }
            Some(given) if given == current => Ok(given),
            Some(given) => Err(ApiError::new(
                500,
                format!("update out of sequence: the object is at version {current}, not {given}"),
            )),
        }
    }

    pub fn version(&self) -> Option<Revision> {
        self.query.get("version")?.parse().ok().map(Revision)
    }

    /// A parameter of the form `SECONDS[.FRACTION]`, in nanoseconds since 1970. Zero means absent.
    pub fn time_ns(&self, name: &str) -> Result<Option<u64>> {
        let Some(text) = self.query.get(name).filter(|text| !text.is_empty()) else { return Ok(None) };
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        match (seconds.parse::<i64>(), format!("{fraction:0<9.9}").parse::<u64>()) {
            (Ok(seconds), Ok(nanos)) => {
                let time =
                    u64::try_from(seconds).map_or(1, |it| it.saturating_mul(1_000_000_000).saturating_add(nanos));
                Ok(json::non_default(time))
            }
            _ => Err(ApiError::invalid(format!("{name}: {text:.80?} is not a time in seconds since 1970"))),
        }
    }
}

pub enum Reply {
    Whole {
        status: u16,
        headers: Vec<(&'static str, &'static str)>,
        body: Vec<u8>,
    },
    /// The head is sent at once, and then the body as `write` produces it.
    Stream {
        content_type: &'static str,
        write: StreamWriter,
    },
    /// After the head, the function has the connection, and the bytes that the client has sent already.
    Hijack(Hijacker),
    /// The request is the engine's after all.
    PassThrough,
}

pub type Hijacker = Box<dyn FnOnce(&UnixStream, Vec<u8>) -> io::Result<()>>;
pub type StreamWriter = Box<dyn FnOnce(&Sink<'_>) -> io::Result<()>>;

impl Reply {
    pub fn json(status: u16, value: &impl Serialize) -> Self {
        let mut body = serde_json::to_vec(value).expect("the models have only strings as keys");
        body.push(b'\n');
        // With a charset, the CLI would print an error as raw JSON.
        Self::Whole { status, headers: vec![("Content-Type", "application/json")], body }
    }

    pub fn empty(status: u16) -> Self {
        Self::Whole { status, headers: Vec::new(), body: Vec::new() }
    }
}

impl From<ApiError> for Reply {
    fn from(error: ApiError) -> Self {
        Self::json(error.status, &serde_json::json!({ "message": error.message }))
    }
}

/// The body of a [`Reply::Stream`]. Several threads may send.
pub struct Sink<'a> {
    socket: &'a UnixStream,
    is_chunked: bool,
    /// Keeps the parts of two threads apart.
    writing: Mutex<()>,
}

impl<'a> Sink<'a> {
    pub fn new(socket: &'a UnixStream, is_chunked: bool) -> Self {
        Self { socket, is_chunked, writing: Mutex::default() }
    }

    pub fn send(&self, bytes: &[u8]) -> io::Result<()> {
        let _writing = self.writing.lock().expect("no code panics while it holds this lock");
        let mut socket = self.socket;
        if self.is_chunked { ChunkedWriter::new(socket).write_all(bytes) } else { socket.write_all(bytes) }
    }

    /// Waits up to `timeout` for the client to close the connection, and returns an error if it did. A silent stream would
    /// not notice otherwise.
    pub fn check_open(&self, timeout: Duration) -> io::Result<()> {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(self.socket, PollFlags::RDHUP)], Some(&timeout)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => Ok(()),
            Ok(_) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(error) => Err(error.into()),
        }
    }

    pub fn finish(self) -> io::Result<()> {
        if self.is_chunked { ChunkedWriter::new(self.socket).finish() } else { Ok(()) }
    }
}
