//! The messages between the daemon and the shim's thread `https`. A separate socket carries these messages.
//!
//! A connection carries two lines of JSON: a [`Request`] and its [`Response`].

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::https::entry::{AccessPage, EntryConfig, EntryReport, Traffic};
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::https::route::{BasicUser, HttpRoute, Outlook, ProbePath};
use skep_base::types::{NodeId, ObjectId, Revision};

/// A request from the daemon to the shim.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Replaces the plan, the certificates, or both. Each comes with an id that the daemon has chosen. The shim tries
    /// to apply them, and then answers with `Status`.
    Apply { plan: Option<(u64, Box<Plan>)>, certificates: Option<(u64, Vec<Certificate>)> },
    /// Stops the proxy, because the node is no longer an entry node. The shim answers with `Status`.
    Stop,
    /// Asks for the proxy's status.
    Status,
    /// Asks for the request counters of all routes.
    Traffic,
    /// Asks for up to `limit` lines of the access log, from line number `from` on. Without `from`, it asks for the last
    /// lines. If `routes` is not empty, only their lines are returned.
    AccessLog { from: Option<u64>, limit: usize, routes: Vec<String> },
}

/// The shim's answer to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Status(Box<Status>),
    Traffic(Traffic),
    AccessLog(AccessPage),
}

/// Everything that an entry node must serve, except for the certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    pub node: NodeId,
    /// The revision of the store that the plan reflects. The shim reports it as [`EntryReport::applied`] once HAProxy
    /// runs with this plan.
    pub revision: Revision,
    pub config: EntryConfig,
    /// The addresses on which ports 80 and 443 are served. `::` stands for every IPv4 and IPv6 address.
    pub listen_ips: Vec<IpAddr>,
    /// The network namespace from which HAProxy dials the servers, while traffic is encrypted. The listeners stay on
    /// the host.
    pub namespace: Option<PathBuf>,
    pub sites: Vec<Site>,
}

/// One route, with the users and servers that are needed to serve it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Site {
    /// The route as the dispatcher has sent it. It may be sealed (see [`HttpRoute::unsealed`]).
    pub route: HttpRoute,
    pub service: ObjectId,
    pub service_name: String,
    /// The users in the route's `auth_secret`. A route with a secret and no users admits nobody.
    pub users: Vec<BasicUser>,
    pub servers: Vec<Server>,
    /// The tasks that get visits, and no visitors. HAProxy does not know them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unready_servers: Vec<Server>,
    pub outlook: Outlook,
    pub probe: ProbePath,
    /// The round of visits that the lease of the service's stack asks for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub visit_round: Option<u64>,
    /// The text of the route's `error_page`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause: Option<Pause>,
}

/// A task that takes a route's requests, and the address at which HAProxy dials it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Server {
    pub task: ObjectId,
    pub address: SocketAddr,
}

/// What the shim has received, and how the proxy is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The id of the plan that the shim holds. `None` tells the daemon to send the plan again.
    pub plan_id: Option<u64>,
    /// The id of the certificates that the shim holds. `None` tells the daemon to send them again.
    pub certificates_id: Option<u64>,
    pub report: EntryReport,
    /// The number of connections to other nodes that were opened before encryption was last turned on or off.
    pub draining_connections: u64,
}
