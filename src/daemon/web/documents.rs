//! The files of the page, and the JSON documents that it polls.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::access::{Access, Audience, Part};
use super::cache::{Cache, Document};
use super::connections::Connections;
use super::glance::{read_events, read_machines, read_stacks};
use super::judgement;
use super::ring::Sampler;
use super::routes::RouteSampler;
use skep_base::http::Response;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::Code;
use skep_transport::client::{Client, ClientError, UsageSampler};

pub(super) struct Documents {
    access: Cache,
    judgement: Cache,
    events: Cache,
    machines: Cache,
    raft: Cache,
    swarm: Cache,
    usage: Cache,
    routes: Cache,
    stacks: Cache,
}

impl Documents {
    pub fn new(connections: &Arc<Connections>, audience: Audience) -> Self {
        let access = source(connections.clone(), move |client| Access::read(client, audience));
        let mut sampler = Sampler::default();
        let raft = source(connections.clone(), move |client| sampler.sample(client));
        let swarm = source(connections.clone(), move |client| {
            Access::read(client, audience)?.require(Part::Figures)?;
            client.overview(OVERVIEW_TIMEOUT)
        });
        let mut readings = UsageSampler::default();
        let usage = source(connections.clone(), move |client| {
            let report = readings.sample(client, &[], true, (OVERVIEW_TIMEOUT, USAGE_LIFETIME))?;
            let services = report.sums(|task| &task.service);
            let nodes = report.sums(|task| &task.node);
            Ok(serde_json::json!({ "services": services, "nodes": nodes }))
        });
        let mut traffic = RouteSampler::default();
        let routes = source(connections.clone(), move |client| {
            Access::read(client, audience)?.require(Part::Figures)?;
            traffic.sample(client, OVERVIEW_TIMEOUT, USAGE_LIFETIME)
        });
        let stacks = source(connections.clone(), move |client| read_stacks(client, audience, OVERVIEW_TIMEOUT));
        let events = source(connections.clone(), move |client| read_events(client, audience, USAGE_LIFETIME));
        let machines = source(connections.clone(), move |client| {
            Access::read(client, audience)?.require(Part::Machines)?;
            read_machines(client, OVERVIEW_TIMEOUT, USAGE_LIFETIME)
        });
        let judged = source(connections.clone(), move |client| {
            let began = monotonic();
            let current = judgement::read(client, OVERVIEW_TIMEOUT)?;
            let lifetime = (monotonic().since(began) * REST_FACTOR).min(OVERVIEW_TIMEOUT);
            Ok(judgement::document(&current, audience, wall_ms(), lifetime + JUDGEMENT_GRACE))
        });
        Self {
            access: Cache::new(|_| SWARM_LIFETIME, access),
            judgement: Cache::new(|cost| (cost * REST_FACTOR).clamp(SWARM_LIFETIME, OVERVIEW_TIMEOUT), judged),
            events: Cache::new(|cost| (cost * REST_FACTOR).clamp(USAGE_LIFETIME, OVERVIEW_TIMEOUT), events),
            machines: Cache::new(|cost| (cost * REST_FACTOR).clamp(MACHINES_LIFETIME, OVERVIEW_TIMEOUT), machines),
            stacks: Cache::new(|cost| (cost * REST_FACTOR).clamp(USAGE_LIFETIME, OVERVIEW_TIMEOUT), stacks),
            routes: Cache::new(|cost| (cost * REST_FACTOR).clamp(USAGE_LIFETIME, OVERVIEW_TIMEOUT), routes),
            usage: Cache::new(|cost| (cost * REST_FACTOR).clamp(USAGE_LIFETIME, OVERVIEW_TIMEOUT), usage),
            raft: Cache::new(|_| RAFT_LIFETIME, raft),
            swarm: Cache::new(|cost| (cost * REST_FACTOR).clamp(SWARM_LIFETIME, OVERVIEW_TIMEOUT), swarm),
        }
    }

    pub fn get(&self, path: &str) -> Reply {
        if let Some(&(_, content_type, text)) = FILES.iter().find(|(name, ..)| *name == path) {
            return Reply { content_type, ..Reply::text(200, text) };
        }
        let cache = match path {
            "/ui/access.json" => &self.access,
            "/ui/judgement.json" => &self.judgement,
            "/ui/events.json" => &self.events,
            "/ui/machines.json" => &self.machines,
            "/ui/raft.json" => &self.raft,
            "/ui/swarm.json" => &self.swarm,
            "/ui/usage.json" => &self.usage,
            "/ui/routes.json" => &self.routes,
            "/ui/stacks.json" => &self.stacks,
            _ => return Reply::text(404, "not found\n"),
        };
        Reply::json(cache.get())
    }
}

pub(super) struct Reply {
    content_type: &'static str,
    document: Document,
}

impl Reply {
    pub fn text(status: u16, text: &'static str) -> Self {
        Self { content_type: TEXT, document: Document { status, body: text.into() } }
    }

    pub const fn json(document: Document) -> Self {
        Self { content_type: JSON, document }
    }

    pub fn encode(&self, wants_body: bool) -> io::Result<Vec<u8>> {
        let Document { status, body } = &self.document;
        let mut bytes = Vec::new();
        head(*status, self.content_type).with("Content-Length", body.len()).write(&mut bytes)?;
        if wants_body {
            bytes.extend_from_slice(body);
        }
        Ok(bytes)
    }
}

pub(super) fn head(status: u16, content_type: &str) -> Response {
    Response::new(status)
        .with("Content-Type", content_type)
        .with("Content-Security-Policy", POLICY)
        .with("X-Content-Type-Options", "nosniff")
        .with("Cross-Origin-Resource-Policy", "same-origin")
        .with("Referrer-Policy", "no-referrer")
        .with("Cache-Control", "no-store")
        .with("Connection", "close")
}

/// A refusal becomes a 503 with its message, which the page shows.
pub(super) fn document<T: Serialize>(read: Result<T, ClientError>) -> Document {
    let (status, body) = match read {
        Ok(value) => (200, serde_json::to_vec(&value)),
        Err(ClientError::Refused(status)) => {
            let is_key_refused = status.code == Code::Unauthenticated;
            let is_missing = matches!(status.code, Code::NotFound | Code::PermissionDenied);
            (503, serde_json::to_vec(&Problem { error: &status.message, is_key_refused, is_missing, is_silent: false }))
        }
        // These messages name the socket's path.
        Err(_) => (
            503,
            serde_json::to_vec(&Problem {
                error: "the node does not answer",
                is_key_refused: false,
                is_missing: false,
                is_silent: true,
            }),
        ),
    };
    Document { status, body: body.expect("documents have only strings as keys").into() }
}

fn source<T: Serialize>(
    connections: Arc<Connections>,
    mut read: impl FnMut(&mut Client) -> Result<T, ClientError> + Send + 'static,
) -> impl FnMut() -> Document + Send + 'static {
    move || document(connections.read(&mut read))
}

#[derive(Serialize)]
struct Problem<'a> {
    error: &'a str,
    /// The key has expired or was revoked. The page then clears itself, and stops asking.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_key_refused: bool,
    /// Whether the subject does not exist for this reader, so that the page must forget what it has shown of it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_missing: bool,
    /// Whether the node has given no answer at all.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_silent: bool,
}

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and contents.
pub(super) const FILES: [(&str, &str, &str); 16] = [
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
    ("/ui/service.js", SCRIPT, include_str!("page/service.js")),
    ("/ui/stack.js", SCRIPT, include_str!("page/stack.js")),
    ("/ui/log.js", SCRIPT, include_str!("page/log.js")),
    ("/ui/pages.js", SCRIPT, include_str!("page/pages.js")),
    ("/ui/plot.js", SCRIPT, include_str!("page/plot.js")),
];

/// Trusted Types make the browser refuse `innerHTML` and its like.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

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
