//! Serves the requests of one connection to a task's socket.

use std::io::{self, BufReader, BufWriter, Read as _, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::request::{Action, Call, Condition, Refusal};
use super::{Server, TIMEOUT};
use skep_base::http::{Body, ChunkedWriter, Framing, Request, Response};
use skep_base::sys::socket::WithoutSigpipe;
use skep_base::sys::time::monotonic;
use skep_base::types::map::{self, ListRequest, MAX_VALUE_BYTES, MapWrite};
use skep_base::types::object::Sensitive;
use skep_base::types::{Code, ObjectId, Revision};
use skep_transport::client::{Client, ClientError};

/// Returns when the client has closed the connection, or has sent something after which no request can be found.
pub(super) fn serve(server: &Server, task: ObjectId, client: &UnixStream) -> io::Result<()> {
    client.set_write_timeout(Some(TIMEOUT))?;
    let mut reader = BufReader::new(client);
    loop {
        let (request, value) = match read_request(&mut reader, client) {
            Ok(Some(whole)) => whole,
            Ok(None) => return Ok(()),
            Err(refusal) => return close_with(client, refusal),
        };
        if server.is_stopped.load(SeqCst) {
            return close_with(client, Refusal::new(503, "the node's daemon is stopping"));
        }
        let reply = match Call::of(&request) {
            Ok(Call { map, action: Action::Watch { prefix }, is_local }) => {
                return watch(server, task, client, (&map, &prefix), is_local);
            }
            Ok(call) => answer(server, task, call, value),
            Err(refusal) => Err(refusal),
        };
        let (head, body) = reply.unwrap_or_else(Refusal::into_reply);
        if !request.keep_alive() || request.method == "HEAD" {
            return send(client, head.with("Connection", "close"), &body);
        }
        send(client, head, &body)?;
    }
}

/// Tells a client that its task has too many connections.
pub(super) fn turn_away(client: &UnixStream) -> io::Result<()> {
    close_with(client, Refusal::new(429, "too many connections: a task has at most 256, and a node 384"))
}

type Reply = (Response, Vec<u8>);

fn read_request(
    reader: &mut BufReader<&UnixStream>,
    client: &UnixStream,
) -> Result<Option<(Request, Sensitive)>, Refusal> {
    let refusal = |error: io::Error, too_large: u16| {
        Refusal::new(if error.kind() == io::ErrorKind::FileTooLarge { too_large } else { 400 }, error.to_string())
    };
    let Some(request) = Request::read(reader).map_err(|error| refusal(error, 431))? else { return Ok(None) };
    let mut read_body = || {
        let framing = request.framing()?;
        let may_fit = !matches!(framing, Framing::Length(bytes) if bytes > MAX_VALUE_BYTES as u64);
        if may_fit && request.headers.has_token("Expect", "100-continue") {
            Response::new(100).write(&mut WithoutSigpipe(client))?;
        }
        Body::new(&mut *reader, framing).read_all(MAX_VALUE_BYTES)
    };
    let value = Sensitive(read_body().map_err(|error| refusal(error, 413))?);
    Ok(Some((request, value)))
}

fn answer(
    server: &Server,
    task: ObjectId,
    Call { map, action, is_local }: Call,
    value: Sensitive,
) -> Result<Reply, Refusal> {
    let write = |key: String, condition: Condition, value: Option<Sensitive>| {
        let conditions = match condition {
            Condition::None => Vec::new(),
            Condition::Absent => vec![(key.clone(), None)],
            Condition::Version(version) => vec![(key.clone(), Some(version))],
        };
        let write = MapWrite { map: map.clone(), conditions, edits: [(key, value)].into(), ..MapWrite::default() };
        server.managers.call(task, false, |client| client.write_map(write, TIMEOUT)).map_err(|error| match error {
            ClientError::Refused(status) if status.code == map::CONDITION_FAILED && condition != Condition::None => {
                Refusal::new(412, status.message)
            }
            other => other.into(),
        })
    };
    match action {
        Action::Get { key } => {
            let found =
                server.managers.call(task, is_local, |client| client.map_entry(&map, &key, is_local, TIMEOUT))?;
            let found = found.ok_or_else(|| Refusal::new(404, format!("the map {map:?} has no key {key:?}")))?;
            let head = with_version(200, found.version).with("Content-Type", "application/octet-stream");
            Ok((head, found.value.0.clone()))
        }
        Action::Put { key, condition } => Ok((with_version(204, write(key, condition, Some(value))?), Vec::new())),
        Action::Delete { key, condition } => {
            write(key, condition, None)?;
            Ok((Response::new(204), Vec::new()))
        }
        Action::List { prefix } | Action::Watch { prefix } => {
            let request = ListRequest::Keys { map: map.clone(), prefix, longest_value: u32::MAX };
            let listing =
                server.managers.call(task, is_local, |client| client.map_listing(&request, is_local, TIMEOUT))?;
            let mut body = b"[".to_vec();
            for (index, entry) in listing.entries(&map).enumerate() {
                let separator = if index == 0 { "" } else { "," };
                body.extend(format!("{separator}{}", entry.document()).bytes());
            }
            body.extend(b"]\n");
            Ok((Response::new(200).with("Content-Type", "application/json"), body))
        }
    }
}

/// Sends a line for each change until the client closes the connection. A body that is cut off means that the watch has failed.
fn watch(
    server: &Server,
    task: ObjectId,
    client: &UnixStream,
    (map, prefix): (&str, &str),
    is_local: bool,
) -> io::Result<()> {
    let Some(_place) = server.watches.take(task) else {
        return close_with(client, Refusal::new(429, "too many watches: a task has at most 64, and a node 96"));
    };
    let begin = |client: &mut Client| Ok((client.watch_map(map, prefix, is_local, TIMEOUT)?, client.hello().node_id));
    let (mut watch, manager) = match server.managers.call(task, is_local, begin) {
        Ok(begun) => begun,
        Err(error) => return close_with(client, error.into()),
    };
    let head = Response::new(200).with("Content-Type", "application/x-ndjson").with("Transfer-Encoding", "chunked");
    head.with("Connection", "close").write(&mut WithoutSigpipe(client))?;
    let mut body = BufWriter::new(ChunkedWriter::new(WithoutSigpipe(client)));
    while !has_hung_up(client) && !server.is_stopped.load(SeqCst) {
        let mut has_moved = false;
        let is_current = || {
            let probe = |client: &mut Client| client.check_is_current(map).map(|()| client.hello().node_id);
            let current = server.managers.call(task, false, probe).ok();
            has_moved = current.is_some_and(|current| current != manager);
            current == Some(manager)
        };
        for line in watch.next_lines(monotonic() + HANG_UP_POLL, is_current).map_err(io::Error::other)? {
            writeln!(body, "{}", line.document())?;
        }
        body.flush()?;
        // The node's calls have left the watch's manager, which may be cut off. A new watch follows them.
        if has_moved {
            break;
        }
    }
    Ok(())
}

impl From<ClientError> for Refusal {
    fn from(error: ClientError) -> Self {
        let status = match (&error, error.status().code) {
            (ClientError::OutcomeUnknown { .. }, _) => 504,
            (ClientError::Refused(_), map::FULL) => 507,
            (ClientError::Refused(_), map::REVOKED) => 409,
            (ClientError::Refused(_), Code::PermissionDenied) => 403,
            (ClientError::Refused(_), Code::InvalidArgument) => 400,
            _ => 503,
        };
        Self::new(status, error.into_status().message)
    }
}

impl Refusal {
    fn into_reply(self) -> Reply {
        (Response::new(self.status).with("Content-Type", "text/plain; charset=utf-8"), (self.why + "\n").into_bytes())
    }
}

fn with_version(status: u16, version: Revision) -> Response {
    Response::new(status).with("ETag", format!("\"{version}\""))
}

fn send(client: &UnixStream, mut head: Response, body: &[u8]) -> io::Result<()> {
    // RFC 9110 section 8.6 forbids a length in a 204.
    if head.status != 204 {
        head.headers.set("Content-Length", body.len());
    }
    let mut message = Vec::new();
    head.write(&mut message)?;
    message.extend_from_slice(body);
    WithoutSigpipe(client).write_all(&message)
}

/// Reads on for a moment, because many clients read no answer before they have sent their whole request.
fn close_with(client: &UnixStream, refusal: Refusal) -> io::Result<()> {
    let (head, body) = refusal.into_reply();
    send(client, head.with("Connection", "close"), &body)?;
    client.shutdown(Shutdown::Write)?;
    client.set_read_timeout(Some(LINGER))?;
    io::copy(&mut client.take(MAX_DISCARDED_BYTES), &mut io::sink()).map(drop)
}

fn has_hung_up(client: &UnixStream) -> bool {
    poll(&mut [PollFd::new(client, PollFlags::empty())], Some(&Timespec::default())) == Ok(1)
}

const HANG_UP_POLL: Duration = Duration::from_millis(250);
const LINGER: Duration = Duration::from_secs(1);
const MAX_DISCARDED_BYTES: u64 = 64 << 20;
