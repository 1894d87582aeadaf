//! A route: which requests an entry node sends to a service, and how.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Cidr;
use crate::base::types::ObjectId;
use crate::base::types::object::Sensitive;
use crate::base::types::workload::Backend;

/// A request takes the exact host if that has any route, and else the wildcard. Within a host the longest path wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpRoute {
    /// The `NAME` of `skep.route.NAME`, or empty. A label with several hosts has a route for each.
    pub name: String,
    /// ASCII in lower case, without a final dot. `*.example.com` matches one label in place of the star.
    pub host: String,
    /// Empty, or whole segments without a final slash: `/api` matches `/api` and `/api/v1`, but not `/apis`.
    pub path: String,
    pub target: Target,
    /// The name of a secret with the lines of an htpasswd file.
    pub auth_secret: Option<String>,
    /// Set on each response. An empty value removes the header.
    pub headers: Vec<(String, String)>,
    /// The clients that are served. Empty admits all.
    pub allowed: Vec<Cidr>,
    /// How long a request or a WebSocket may be silent. `None` is the default.
    pub timeout_ms: Option<u64>,
    /// Other stacks may have routes for this host, or below this wildcard.
    pub is_shared: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The tasks of the service, at this port of theirs.
    Port { port: u16, scheme: Scheme, strips_path: bool },
    /// An absolute URL. The rest of the request's path and its query are appended.
    Redirect { url: String, status: u16 },
}

impl Default for Target {
    fn default() -> Self {
        Self::Port { port: 80, scheme: Scheme::Http, strips_path: false }
    }
}

/// What the tasks speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scheme {
    #[default]
    Http,
    /// TLS, with any certificate.
    Https,
    /// HTTP/2 without TLS, as gRPC servers do.
    H2c,
}

impl HttpRoute {
    /// Identifies the route in the swarm, and in metrics: `shop.example.com/api`.
    pub fn address(&self) -> String {
        format!("{}{}", self.host, self.path)
    }

    pub fn url(&self) -> String {
        format!("https://{}", self.address())
    }

    /// `None` for a redirect.
    pub const fn port(&self) -> Option<u16> {
        match self.target {
            Target::Port { port, .. } => Some(port),
            Target::Redirect { .. } => None,
        }
    }
}

/// What a node is told of one service. A node that is no entry node gets only the `backends` that it runs itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRoutes {
    pub service: ObjectId,
    pub service_name: String,
    pub routes: Vec<HttpRoute>,
    /// By the name of their secret. A route whose secret is not listed admits nobody.
    pub users: BTreeMap<String, Vec<BasicUser>>,
    /// The tasks that run, are healthy and are meant to go on, by the port of the routes.
    pub backends: BTreeMap<u16, Vec<Backend>>,
}

/// A line of an htpasswd file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasicUser {
    pub name: String,
    /// As crypt(3) writes it.
    pub hash: Sensitive,
}
