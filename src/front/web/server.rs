//! Answers the requests that the `net` thread hands over.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::cache::{Cache, Document};
use super::glance::{read_alerts, read_events, read_machines, read_stacks};
use super::judgement;
use super::ring::Sampler;
use super::routes::RouteSampler;
use super::visitors::{REFUSAL, Visitors};
use skep_base::http::Response;
use skep_base::sys::limits::is_kept_back;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::bounded;
use skep_base::sys::thread;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::workload::addresses::TaskPortClients;
use skep_transport::client::{Client, ClientError, UsageSampler};
use skep_transport::net::{PageRequest, Pages};

/// Starts the `web` thread for the node with this control socket. It ends when the result and its clones are dropped.
/// `allowed` is the value of `--task-ports-allow`.
pub(crate) fn start(socket: &Path, allowed: Option<TaskPortClients>) -> io::Result<Pages> {
    let (pages, requests) = bounded::<PageRequest>(MAX_ANSWERS, Gauge::default());
    let mut sampler = Sampler::default();
    let raft = source(socket.to_owned(), move |client| sampler.sample(client));
    let swarm = source(socket.to_owned(), |client| client.overview(OVERVIEW_TIMEOUT));
    let mut readings = UsageSampler::default();
    let usage = source(socket.to_owned(), move |client| {
        let report = readings.sample(client, &[], true, (OVERVIEW_TIMEOUT, USAGE_LIFETIME))?;
        let services = report.sums(|task| &task.service);
        let nodes = report.sums(|task| &task.node);
        Ok(serde_json::json!({ "services": services, "nodes": nodes }))
    });
    let mut traffic = RouteSampler::default();
    let routes = source(socket.to_owned(), move |client| traffic.sample(client, OVERVIEW_TIMEOUT, USAGE_LIFETIME));
    let alerts = source(socket.to_owned(), |client| read_alerts(client, OVERVIEW_TIMEOUT));
    let stacks = source(socket.to_owned(), |client| read_stacks(client, OVERVIEW_TIMEOUT));
    let events = source(socket.to_owned(), |client| read_events(client, USAGE_LIFETIME));
    let machines = source(socket.to_owned(), |client| read_machines(client, OVERVIEW_TIMEOUT, USAGE_LIFETIME));
    let judged = source(socket.to_owned(), |client| {
        let began = monotonic();
        let current = judgement::read(client, OVERVIEW_TIMEOUT)?;
        let lifetime = (monotonic().since(began) * REST_FACTOR).min(OVERVIEW_TIMEOUT);
        Ok(judgement::document(&current, wall_ms(), lifetime + JUDGEMENT_GRACE))
    });
    let site = Arc::new(Site {
        visitors: Visitors::new(socket.to_owned(), allowed),
        judgement: Cache::new(|cost| (cost * REST_FACTOR).clamp(SWARM_LIFETIME, OVERVIEW_TIMEOUT), judged),
        events: Cache::new(|cost| (cost * REST_FACTOR).clamp(USAGE_LIFETIME, OVERVIEW_TIMEOUT), events),
        machines: Cache::new(|cost| (cost * REST_FACTOR).clamp(MACHINES_LIFETIME, OVERVIEW_TIMEOUT), machines),
        alerts: Cache::new(|cost| (cost * REST_FACTOR).clamp(SWARM_LIFETIME, OVERVIEW_TIMEOUT), alerts),
        stacks: Cache::new(|cost| (cost * REST_FACTOR).clamp(USAGE_LIFETIME, OVERVIEW_TIMEOUT), stacks),
        routes: Cache::new(|cost| (cost * REST_FACTOR).clamp(USAGE_LIFETIME, OVERVIEW_TIMEOUT), routes),
        usage: Cache::new(|cost| (cost * REST_FACTOR).clamp(USAGE_LIFETIME, OVERVIEW_TIMEOUT), usage),
        raft: Cache::new(|_| RAFT_LIFETIME, raft),
        swarm: Cache::new(|cost| (cost * REST_FACTOR).clamp(SWARM_LIFETIME, OVERVIEW_TIMEOUT), swarm),
    });
    thread::spawn("web", move || {
        while let Some(request) = requests.recv() {
            // Each thread that answers holds a clone.
            if Arc::strong_count(&site) > MAX_ANSWERS || is_kept_back(&request.socket) {
                refuse(request);
                continue;
            }
            let site = site.clone();
            if let Err(error) = thread::spawn("web-answer", move || site.answer(request)) {
                debug!("cannot start a thread for the status page: {error}");
            }
        }
    })?;
    Ok(pages)
}

struct Site {
    visitors: Visitors,
    judgement: Cache,
    events: Cache,
    machines: Cache,
    raft: Cache,
    swarm: Cache,
    usage: Cache,
    routes: Cache,
    alerts: Cache,
    stacks: Cache,
}

impl Site {
    fn answer(&self, mut request: PageRequest) {
        let path = request.path.clone();
        let wants_body = request.wants_body;
        let fixed = |status, text: &'static str| Document { status, body: Bytes::from_static(text.as_bytes()) };
        let is_admitted = request.socket.peer_addr().is_ok_and(|client| self.visitors.admits(client.ip()));
        let (content_type, document) = match (path.as_str(), FILES.iter().find(|(name, ..)| *name == path)) {
            _ if !is_admitted => (TEXT, fixed(403, REFUSAL)),
            (_, Some((_, content_type, text))) => (*content_type, fixed(200, text)),
            ("/ui/judgement.json", _) => (JSON, self.judgement.get()),
            ("/ui/events.json", _) => (JSON, self.events.get()),
            ("/ui/machines.json", _) => (JSON, self.machines.get()),
            ("/ui/raft.json", _) => (JSON, self.raft.get()),
            ("/ui/swarm.json", _) => (JSON, self.swarm.get()),
            ("/ui/usage.json", _) => (JSON, self.usage.get()),
            ("/ui/routes.json", _) => (JSON, self.routes.get()),
            ("/ui/alerts.json", _) => (JSON, self.alerts.get()),
            ("/ui/stacks.json", _) => (JSON, self.stacks.get()),
            _ => (TEXT, fixed(404, "not found\n")),
        };
        let deadline = monotonic() + SEND_TIMEOUT;
        let mut send = || {
            let mut bytes = head(document.status, content_type, document.body.len())?;
            bytes.extend_from_slice(if wants_body { &document.body[..] } else { &[] });
            request.write_by(deadline, &bytes)
        };
        if let Err(error) = send() {
            debug!("a browser did not take {path:.80}: {error}");
        }
    }
}

/// Does not block: the socket is still non-blocking, and its buffer is empty.
fn refuse(mut request: PageRequest) {
    // The page retries either way.
    let _ = head(503, TEXT, 0).and_then(|head| request.socket.write_all(&head));
}

fn head(status: u16, content_type: &str, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Response::new(status)
        .with("Content-Type", content_type)
        .with("Content-Length", length)
        .with("Content-Security-Policy", POLICY)
        .with("X-Content-Type-Options", "nosniff")
        .with("Cross-Origin-Resource-Policy", "same-origin")
        .with("Referrer-Policy", "no-referrer")
        .with("Cache-Control", "no-store")
        .with("Connection", "close")
        .write(&mut bytes)?;
    Ok(bytes)
}

/// Makes documents by asking the node. A refusal becomes a 503 with its message, which the page shows.
fn source<T: Serialize>(
    socket: PathBuf,
    mut read: impl FnMut(&mut Client) -> Result<T, ClientError> + Send + 'static,
) -> impl FnMut() -> Document + Send + 'static {
    move || {
        let (status, body) = match Client::local(&socket, CONNECT_TIMEOUT).and_then(|mut client| read(&mut client)) {
            Ok(value) => (200, serde_json::to_vec(&value)),
            Err(ClientError::Refused(status)) => (503, serde_json::to_vec(&Problem { error: &status.message })),
            // These messages name the socket's path.
            Err(_) => (503, serde_json::to_vec(&Problem { error: "the node does not answer" })),
        };
        Document { status, body: body.expect("documents have only strings as keys").into() }
    }
}

#[derive(Serialize)]
struct Problem<'a> {
    error: &'a str,
}

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and contents.
pub(super) const FILES: [(&str, &str, &str); 11] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/ui/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/ui/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/ui/main.js", SCRIPT, include_str!("page/main.js")),
    ("/ui/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/ui/judgement.js", SCRIPT, include_str!("page/judgement.js")),
    ("/ui/ring.js", SCRIPT, include_str!("page/ring.js")),
    ("/ui/timeline.js", SCRIPT, include_str!("page/timeline.js")),
    ("/ui/swarm.js", SCRIPT, include_str!("page/swarm.js")),
    ("/ui/glance.js", SCRIPT, include_str!("page/glance.js")),
    ("/ui/routes.js", SCRIPT, include_str!("page/routes.js")),
];

/// Trusted Types make the browser refuse `innerHTML` and its like.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// Answers under way at a time; more requests get a 503.
const MAX_ANSWERS: usize = 32;
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(30);
const RAFT_LIFETIME: Duration = Duration::from_millis(200);
const SWARM_LIFETIME: Duration = Duration::from_millis(400);
/// Also how long a node may take.
const USAGE_LIFETIME: Duration = Duration::from_secs(2);
/// Each reading costs a connection from each node.
const MACHINES_LIFETIME: Duration = Duration::from_secs(10);
/// The page says that it is out of date once the next judgement is this late.
const JUDGEMENT_GRACE: Duration = Duration::from_secs(10);
/// A summary is kept this many times as long as it took, so a large swarm spends at most a tenth of a core on it.
const REST_FACTOR: u32 = 10;
