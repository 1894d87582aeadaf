//! What an entry node is told, and what it reports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::route::Scheme;
use super::visit::{RoundVisit, Withheld};
use super::{Cidr, FloatingIp};
use crate::types::record::Record;
use crate::types::{NodeId, ObjectId, Revision};

/// The configuration that the dispatcher sends to an entry node, besides the routes. Other nodes get none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryConfig {
    /// The thumbprint with which the node answers ACME challenges. `None` until the swarm has an ACME account.
    pub acme_thumbprint: Option<String>,
    /// The hosts for which the leader has an open order. The node answers their challenges, and passes the others to
    /// the routes. With `None`, as in a configuration that an earlier release has stored, the node answers all challenges.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ordered_hosts: Option<BTreeSet<String>>,
    pub trusted_proxies: Vec<Cidr>,
    pub proxy_protocol: bool,
    pub floating_ip: Option<FloatingIp>,
    /// The address or host name of every entry node, including this one. It is empty without a floating address.
    pub entry_nodes: BTreeMap<NodeId, String>,
    /// The name of this node. It is passed to the hook of the floating address, and is empty without such an address.
    pub node_name: String,
    /// Whether the node is drained or is shutting down. Such a node goes on serving, but answers `HEALTH_PATH` with 503
    /// and gives up the floating address.
    pub is_leaving: bool,
    /// See [`HttpsSettings::default_certificate`](super::HttpsSettings::default_certificate).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_certificate: Option<String>,
    /// See [`HttpsSettings::idle_timeout_ms`](super::HttpsSettings::idle_timeout_ms).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_timeout_ms: Option<u64>,
    /// See [`HttpsSettings::trusted_headers`](super::HttpsSettings::trusted_headers).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trusted_headers: Option<BTreeSet<String>>,
    /// Every node has [`LASTING_RELAYS_LEVEL`], so the connections through the tunnel may be reused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub relays_survive_upgrades: bool,
}

/// From this feature level on, a shim keeps the connections that it relays from the tunnel while it executes a new binary.
pub const LASTING_RELAYS_LEVEL: u32 = 10;

/// What an entry node reports about its proxy. Each change is a write to the store, so the report holds no counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryReport {
    pub node: NodeId,
    /// A revision of the store. The proxy's routes and backends are at least as new as this revision.
    pub applied: Revision,
    /// The tasks that are no longer backends, but that this node still uses. Either a request to the task is open, or
    /// an old HAProxy process could still send it a request.
    pub busy: BTreeSet<ObjectId>,
    /// Why the node does not serve, or serves outdated routes.
    pub fault: Option<EntryFault>,
    /// The version of HAProxy.
    pub version: Option<String>,
    /// Whether HAProxy lacks `option idle-close-on-response`, so that a change of the routes can fail a request.
    pub has_lossy_reloads: bool,
    /// Whether the node serves HTTP/1.1 where it can, because its HAProxy hides a cut answer from an HTTP/2 client.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub prefers_http1: bool,
    /// The services and ports at which no task answers properly, each with the reason.
    pub backend_faults: Vec<(ObjectId, u16, BackendFault)>,
    /// The services and ports whose tasks have not answered a health probe yet. It is too early to report a fault.
    pub unproven_backends: Vec<(ObjectId, u16)>,
    /// The schemes in which tasks answer, at the ports that routes use with several schemes. The two lists above, and
    /// `probes`, have only the worst result of a port, which does not apply to the routes with these schemes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub working_schemes: Vec<(ObjectId, u16, Scheme)>,
    /// The certificates that HAProxy has refused, by name, each with its reason.
    pub refused_certificates: BTreeMap<String, String>,
    /// Whether the node holds the floating address. `None` if the swarm has no floating address.
    pub floating: Option<FloatingState>,
    /// The result of probing each backend. `None` if the shim is too old to report that, or has more backends than a
    /// report holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probes: Option<Probes>,
    /// The routes that fail although their tasks accept connections, as (service, route address, fault).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing_routes: Vec<(ObjectId, String, RouteFault)>,
    /// The addresses of routes that work for this node's visitors, although the node's own test request fails.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excused_routes: Vec<String>,
    /// The addresses of routes that have new tasks or a new login, while the node waits for the result of its first
    /// test requests. A route stays in this list for seconds at most.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unchecked_routes: Vec<String>,
    /// The feature level of the node's shim. `None` if the shim has level 5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level: Option<u32>,
    /// Whether HAProxy cannot compress responses, or could do so only by delaying streams.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_compression: bool,
    /// Whether HAProxy was built without Lua, so that it refuses all requests of routes with `forward-auth=`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_lua: bool,
    /// What is wrong with the login of each route, by the route's address.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub login_faults: BTreeMap<String, LoginFault>,
    /// The senders that seem to be proxies, and whose requests this node keeps redirecting or refusing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stuck_proxies: Vec<StuckProxy>,
    /// The newest visits of the routes that are in a round, by the route's address. Other routes are left out, so that a
    /// site that fails now and then causes no writes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub visits: BTreeMap<String, RoundVisit>,
    /// Whether more routes are in a round than `visits` holds.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub omits_visits: bool,
    /// The tasks that have answered a probe, and get no visitors until a visit to them is good.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub withheld_tasks: BTreeMap<ObjectId, Withheld>,
}

/// Says how the login of a route fails although the login service takes connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoginFault {
    /// The login service admits the node's test request, which has no credentials.
    AdmitsAll,
    /// The login service answers the test request with 400, 404 or 405, so it knows neither the path nor the site.
    /// Or it refuses that request as for an unknown path, and answers a visitor with 404.
    NotConfigured,
    /// The login service seems to be oauth2-proxy, and refuses the test request as it does at an unknown path.
    SuspectPath,
    /// The test request or the requests of visitors get no usable answer, or a server error.
    #[serde(other)]
    Failing,
}

/// A sender that seems to be a proxy in front of a site, and whose requests do not get through. Anybody can send such
/// requests, so this is no proof that the site is down, or that the sender deserves trust.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StuckProxy {
    /// The host as the routes name it, which may be a wildcard.
    pub host: String,
    /// The address of an untrusted sender. `None` for a trusted proxy.
    pub address: Option<IpAddr>,
    /// Whether the requests were for a route with `tls=front`.
    pub is_behind_front: bool,
    /// Whether an untrusted sender has sent `X-Forwarded-Proto: https`.
    pub claims_https: bool,
}

/// Says how a route fails although its tasks take connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteFault {
    /// The tasks send no answer.
    Silent,
    /// Nearly all requests of visitors get a status of 500 or more.
    VisitorErrors,
    /// The node's test request has never got a status below 500. The site may still work for visitors of another node.
    NeverWorked,
    /// The node's visit used to get a status of 2xx, and has changed to 404 without a deploy.
    NotFound,
    /// The node's visit used to reach a page, and is now redirected in a loop.
    Loop,
    /// The node's test request gets a status of 500 or more. Its path has worked before, or is named in `skep.probe`.
    #[serde(other)]
    ServerErrors,
}

/// The results of one entry node's probes, by task and by the port of the routes.
pub type Probes = BTreeMap<ObjectId, BTreeMap<u16, ProbeResult>>;

/// How a task responds to an entry node. A later variant is a worse result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeResult {
    /// The task answers in the route's scheme, with any status.
    Answered,
    /// The first probe has not ended.
    Pending,
    /// The task accepts the connection, and sends nothing.
    Silent,
    /// The connect gets no answer.
    Unreachable,
    /// The connection is refused, or closed at once.
    Refused,
    /// The task does not speak the route's scheme.
    #[serde(other)]
    BadResponse,
}

impl Record for EntryReport {
    const KIND: &'static str = " skep.entry-report";

    fn key(&self) -> String {
        self.node.to_string()
    }
}

/// Why HAProxy or keepalived does not work on an entry node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryFault {
    pub cause: EntryCause,
    /// The explanation for people. If a port is in use, it names the program that has the port.
    pub detail: String,
}

/// The kind of an [`EntryFault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryCause {
    /// HAProxy or keepalived is not installed.
    ProgramMissing,
    /// The program is too old, or was built without a feature that skep needs.
    ProgramUnfit,
    PortInUse,
    /// The shim may not bind the ports, or cannot drop privileges.
    NotPermitted,
    /// The node runs no executors, or its shim does not answer.
    NoShim,
    /// The program has refused its configuration, or keeps ending.
    #[serde(other)]
    Failed,
}

/// Why no task of a route answers an entry node's probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackendFault {
    /// Connections are refused or closed at once: the tasks listen on another port, or only on their loopback.
    Refused,
    /// Connections get no answer, because of a firewall or a lost node.
    Unreachable,
    /// The tasks speak another protocol than the route's scheme.
    #[serde(other)]
    BadResponse,
}

/// Says whether an entry node holds the floating address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FloatingState {
    /// The node does not hold the address.
    Standby,
    /// The node holds the address. `hook_error` is set if the last run of the hook has failed.
    Holding { hook_error: Option<String> },
    /// The node cannot hold the address.
    Failed(EntryFault),
}

/// The counters of one route's requests on one entry node, since the node's shim started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteTraffic {
    pub service_name: String,
    /// The number of responses in each class of status, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// A histogram of the time until the response headers arrive. Each request counts only in the first bucket whose
    /// bound in [`LATENCY_BOUNDS_MS`] it does not exceed. The last bucket counts the requests above all bounds.
    pub latency: [u64; LATENCY_BOUNDS_MS.len() + 1],
    pub latency_sum_ms: u64,
}

pub const LATENCY_BOUNDS_MS: [u64; 11] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000];

/// The counters of each route, by its [`address`](super::route::HttpRoute::address).
pub type Traffic = BTreeMap<String, RouteTraffic>;

/// One request in the access log. All its texts are printable ASCII.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessLine {
    pub at_ms: u64,
    pub client: String,
    pub method: String,
    pub host: String,
    /// The path without its query, because the query may hold a token.
    pub path: String,
    pub status: u16,
    pub bytes: u64,
    pub duration_ms: u64,
    /// The address of the route. `None` if no route matched.
    pub route: Option<String>,
    pub task: Option<ObjectId>,
    /// Why the proxy answered in place of a task, or cut the exchange. It is meant for people.
    pub error: Option<String>,
}

/// A part of a node's access log, which is a ring in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessPage {
    pub lines: Vec<AccessLine>,
    /// The number of the line at which the next read should begin.
    pub next: u64,
    /// The number of unread lines that the ring has dropped since the previous read.
    pub missed: u64,
}
