//! What an entry node is told, and what it reports.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Cidr, FloatingIp};
use crate::base::types::record::Record;
use crate::base::types::{NodeId, ObjectId, Revision};

/// Only an entry node has one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryConfig {
    /// `None` until the swarm has an ACME account.
    pub acme_thumbprint: Option<String>,
    pub trusted_proxies: Vec<Cidr>,
    pub proxy_protocol: bool,
    pub floating_ip: Option<FloatingIp>,
    /// With a floating address: all entry nodes, this one included, each with its address or host name.
    pub entry_nodes: BTreeMap<NodeId, String>,
    /// With a floating address: the name of this node, for the hook.
    pub node_name: String,
    /// The node is drained or shuts down. It goes on serving, but fails the health path and gives up the floating address.
    pub is_leaving: bool,
}

/// An entry node writes it when it changes, so it holds no counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryReport {
    pub node: NodeId,
    /// The proxy follows the routes and backends of this revision of the store, or of a later one.
    pub applied: Revision,
    /// Tasks that are no backends any more, but still have a request of this node, or may get one from a former proxy.
    pub busy: BTreeSet<ObjectId>,
    /// Why the node does not serve, or serves outdated routes.
    pub fault: Option<EntryFault>,
    /// Of HAProxy.
    pub version: Option<String>,
    /// HAProxy lacks `idle-close-on-response`, so a change of the routes can fail a request.
    pub has_lossy_reloads: bool,
    /// By service and port of the routes: no task answers there properly.
    pub backend_faults: Vec<(ObjectId, u16, BackendFault)>,
    /// As `backend_faults`, where no task has answered yet, and it is too early to call that a fault.
    pub unproven_backends: Vec<(ObjectId, u16)>,
    /// The certificates that HAProxy has refused, by name, each with its reason.
    pub refused_certificates: BTreeMap<String, String>,
    /// `None` without a floating address.
    pub floating: Option<FloatingState>,
    /// What the probe has found of each backend. `None` if the node is too old to say, or has more backends than a report holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probes: Option<Probes>,
    /// The routes that fail although their tasks take connections, by service and address.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing_routes: Vec<(ObjectId, String, RouteFault)>,
    /// The addresses of the routes whose probed path fails, while the requests of this node's visitors have worked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excused_routes: Vec<String>,
    /// The addresses of the routes whose new tasks are being asked for the probed path. None stays for more than seconds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unchecked_routes: Vec<String>,
}

/// Says how a route fails whose tasks take connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteFault {
    /// The tasks send no answer.
    Silent,
    /// Nearly all requests of visitors get a status of 500 or more.
    VisitorErrors,
    /// The probed path has always had such a status. Another node's visitors may show that the site works all the same.
    NeverWorked,
    /// The probed path gets such a status, although it has worked or the user has named it.
    #[serde(other)]
    ServerErrors,
}

/// The results of one entry node, by task and by the port of the routes.
pub type Probes = BTreeMap<ObjectId, BTreeMap<u16, ProbeResult>>;

/// How a task responds to an entry node. A later variant is a worse result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeResult {
    /// It answers in the route's scheme, with any status.
    Answered,
    /// The first probe has not ended.
    Pending,
    /// It accepts the connection, and sends nothing.
    Silent,
    Unreachable,
    Refused,
    #[serde(other)]
    BadResponse,
}

impl Record for EntryReport {
    const KIND: &'static str = " skep.entry-report";

    fn key(&self) -> String {
        self.node.to_string()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryFault {
    pub cause: EntryCause,
    /// For people. It names the program that holds a port.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryCause {
    /// HAProxy or keepalived is not installed.
    ProgramMissing,
    /// It is too old, or was built without something.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackendFault {
    /// Connections are refused or closed at once: the tasks listen on another port, or only on their loopback.
    Refused,
    /// Connections get no answer: a firewall or a lost node.
    Unreachable,
    /// The tasks speak another protocol than the route's scheme.
    #[serde(other)]
    BadResponse,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FloatingState {
    Standby,
    /// With the error of the hook, if it has failed.
    Holding {
        hook_error: Option<String>,
    },
    Failed(EntryFault),
}

/// The requests of one route on one entry node, since its shim started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteTraffic {
    pub service_name: String,
    /// By the first digit of the status, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// Requests by the time until the head of their response. Each is counted once: for the first of [`LATENCY_BOUNDS_MS`] that
    /// it does not exceed, or else in the last element.
    pub latency: [u64; LATENCY_BOUNDS_MS.len() + 1],
    pub latency_sum_ms: u64,
}

pub const LATENCY_BOUNDS_MS: [u64; 11] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000];

/// By [`HttpRoute::address`](super::route::HttpRoute::address).
pub type Traffic = BTreeMap<String, RouteTraffic>;

/// One request. The texts are printable ASCII.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessLine {
    pub at_ms: u64,
    pub client: String,
    pub method: String,
    pub host: String,
    /// Without the query, which may hold a token.
    pub path: String,
    pub status: u16,
    pub bytes: u64,
    pub duration_ms: u64,
    /// The address of the route. `None` if none matched.
    pub route: Option<String>,
    pub task: Option<ObjectId>,
    /// For people: why the proxy answered in place of a task, or cut the exchange.
    pub error: Option<String>,
}

/// A part of a node's access log, which is a ring in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessPage {
    pub lines: Vec<AccessLine>,
    /// The number of the line after these.
    pub next: u64,
    /// The lines before these that the ring has dropped unread.
    pub missed: u64,
}
