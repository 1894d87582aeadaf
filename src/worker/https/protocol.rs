//! What the daemon says to the shim's thread `https`, on a socket of their own.
//!
//! A connection carries one line of JSON with a [`Request`], and one with its [`Response`].

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::base::types::workload::https::certificate::Certificate;
use crate::base::types::workload::https::entry::{AccessPage, EntryConfig, EntryReport, Traffic};
use crate::base::types::workload::https::route::{BasicUser, HttpRoute, Outlook, ProbePath};
use crate::base::types::{NodeId, ObjectId, Revision};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Replaces what is given. Answered with `Status`, once the shim has tried to follow. The ids are the daemon's own.
    Apply {
        plan: Option<(u64, Box<Plan>)>,
        certificates: Option<(u64, Vec<Certificate>)>,
    },
    /// The node is no entry node any more. Answered with `Status`.
    Stop,
    Status,
    Traffic,
    /// The lines from this number on, or without one the last `limit`. Only those of these routes, if any are named.
    AccessLog {
        from: Option<u64>,
        limit: usize,
        routes: Vec<String>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Status(Box<Status>),
    Traffic(Traffic),
    AccessLog(AccessPage),
}

/// Everything but the certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    pub node: NodeId,
    /// Becomes [`EntryReport::applied`].
    pub revision: Revision,
    pub config: EntryConfig,
    /// Where ports 80 and 443 are served. `::` is every IPv4 and IPv6 address.
    pub listen_ips: Vec<IpAddr>,
    /// The network namespace in which the servers are dialled, while traffic is encrypted. The listeners stay on the host.
    pub namespace: Option<PathBuf>,
    pub sites: Vec<Site>,
}

/// A route with all that serving it takes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Site {
    pub route: HttpRoute,
    pub service: ObjectId,
    pub service_name: String,
    /// Of the route's `auth_secret`. With a secret and no users, nobody is admitted.
    pub users: Vec<BasicUser>,
    pub servers: Vec<Server>,
    pub outlook: Outlook,
    pub probe: ProbePath,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Server {
    pub task: ObjectId,
    pub address: SocketAddr,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Of the last [`Request::Apply`] that had each. `None` tells the daemon to send it again.
    pub plan_id: Option<u64>,
    pub certificates_id: Option<u64>,
    pub report: EntryReport,
}
