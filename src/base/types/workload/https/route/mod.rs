//! HTTP routes. A route says which requests the entry nodes send to a service, and how.

pub mod exposure;
mod level;
pub mod protection;
pub mod syntax;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::level::Seal;
use super::Cidr;
use super::maintenance::Pause;
use crate::types::object::{PortConfig, Protocol, Sensitive, Service};
use crate::types::workload::Backend;
use crate::types::{Kind, ObjectId};

/// The key of the label that holds a service's route. Further routes have the key `skep.route.NAME`.
pub const LABEL: &str = "skep.route";
/// The path below which an authority fetches its challenges (RFC 8555 section 8.3).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge";
pub const MAX_PER_SERVICE: usize = 100;
pub const MAX_PER_SWARM: usize = 2000;

/// Parses the routes in a service's labels, and returns them in the order of their names and hosts.
///
/// If any route label is unreadable, the result is empty. Skipping only that label would be unsafe: a route for `/`
/// could then serve `/admin`, which the unreadable route was meant to protect.
pub fn of(labels: &BTreeMap<String, String>) -> Vec<HttpRoute> {
    let mut all = Vec::new();
    for (name, text) in texts(labels) {
        let Ok(routes) = syntax::parse(text.trim()) else { return Vec::new() };
        all.extend(routes.into_iter().map(|route| HttpRoute { name: name.to_owned(), ..route }));
    }
    reserve_login_headers(&mut all);
    all
}

/// Gives each route that leads to tasks the names of the headers that any of the routes takes from a login service. A
/// task cannot tell which route a request has taken, so a client must not set such a header through an open route.
fn reserve_login_headers(routes: &mut [HttpRoute]) {
    let logins = routes.iter().filter_map(|route| route.login.as_ref());
    let names: BTreeSet<String> = logins.flat_map(|login| login.headers.clone()).collect();
    for route in routes {
        if route.port().is_some() {
            route.reserved_headers.clone_from(&names);
        }
    }
}

/// Whether the labels include a route. This is cheap, because it parses nothing.
pub fn is_routed(labels: &BTreeMap<String, String>) -> bool {
    texts(labels).next().is_some()
}

/// Returns the node ports that a task uses only for routes, and not also as published ports.
///
/// `wanted` has the task's ports from its spec, where a route's port is marked by its name. `mapped` has the same ports
/// from the task's status, which adds the node port but drops the name.
pub fn exclusive_ports(wanted: &[PortConfig], mapped: &[PortConfig]) -> BTreeSet<u16> {
    let identity = |port: &PortConfig| (port.protocol, port.target_port, port.publish_mode);
    let route_port_identities: Vec<_> = wanted.iter().filter(|port| port.name == LABEL).map(identity).collect();

    // Sort the node ports by their use.
    let mut used_by_routes = BTreeSet::new();
    let mut published = BTreeSet::new();
    for mapping in mapped {
        let Ok(node_port) = u16::try_from(mapping.published_port) else { continue };
        if route_port_identities.contains(&identity(mapping)) {
            used_by_routes.insert(node_port);
        } else if mapping.protocol == Protocol::Tcp {
            published.insert(node_port);
        }
    }

    // A route and a published port in host mode can share one node port. That node port is not exclusive.
    used_by_routes.difference(&published).copied().collect()
}

/// Returns the tasks' ports that the routes in these labels lead to.
pub fn ports(labels: &BTreeMap<String, String>) -> BTreeSet<u16> {
    of(labels).iter().filter_map(HttpRoute::port).collect()
}

/// Returns the hosts that have a route with `tls=front`. Their DNS records lead to the proxy, whatever other routes they have.
pub fn front_hosts<'a>(services: impl IntoIterator<Item = &'a Service>) -> BTreeSet<String> {
    let routes = services.into_iter().flat_map(|service| of(&service.spec.annotations.labels));
    routes.filter(|route| route.is_behind_front).map(|route| route.host).collect()
}

/// Returns the secrets and configs that the routes in these labels name.
pub fn data(labels: &BTreeMap<String, String>) -> Vec<(Kind, String)> {
    texts(labels).flat_map(|(_, text)| syntax::data(text)).collect()
}

/// Returns the name and the unparsed text of each label that holds a route.
pub fn texts(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    // The map is sorted, so all keys that begin with `LABEL` follow each other, starting at `LABEL` itself.
    let from_label_on = (std::ops::Bound::Included(LABEL), std::ops::Bound::Unbounded);
    let candidates = labels.range::<str, _>(from_label_on).take_while(|(key, _)| key.starts_with(LABEL));
    candidates.filter_map(|(key, text)| {
        let route_name = name_in(key)?;
        Some((route_name, text.as_str()))
    })
}

/// Returns the name of the route that a label with this key holds, or `None` for any other label. The name is empty for
/// [`LABEL`] itself.
pub fn name_in(key: &str) -> Option<&str> {
    let rest = key.strip_prefix(LABEL)?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('.') }
}

/// Returns the key of the label that holds the route with this name.
pub fn key(name: &str) -> String {
    if name.is_empty() { LABEL.to_owned() } else { format!("{LABEL}.{name}") }
}

/// A route for one host and path.
///
/// A request is matched against the routes of its exact host. If that host has no routes, the wildcard's routes are
/// used. The route with the longest matching path wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpRoute {
    /// The `NAME` of `skep.route.NAME`, or empty. A label with several hosts has a route for each.
    pub name: String,
    /// The host in lower-case ASCII, without a final dot. In `*.example.com`, the star matches one label.
    pub host: String,
    /// The prefix of the paths that match. It is empty, or has whole segments and no final slash. `/api` matches `/api`
    /// and `/api/v1`, but not `/apis`.
    pub path: String,
    pub target: Target,
    /// The name of a secret that holds an htpasswd file. Only its users are admitted.
    pub auth_secret: Option<String>,
    /// The names and values of headers that are set on each response. An empty value removes the header.
    pub headers: Vec<(String, String)>,
    /// The networks whose clients are served. An empty list admits all clients.
    pub allowed: Vec<Cidr>,
    /// How long a request or a WebSocket may be silent. `None` means the proxy's default.
    pub timeout_ms: Option<u64>,
    /// Whether other stacks may have routes for this host, or below this wildcard.
    pub is_shared: bool,
    /// Whether the route has `tls=front`: a CDN, tunnel or load balancer ends TLS. Such a route serves only the trusted
    /// proxies, and needs no certificate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_behind_front: bool,
    /// The names and values of headers that are set on each request. An empty value removes the header.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub request_headers: Vec<(String, String)>,
    /// Whether entry nodes compress the responses.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compresses: bool,
    /// The name of the cookie that keeps a client with one task. With an empty name, entry nodes derive one from the
    /// service's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sticky_cookie: Option<String>,
    /// The login service that decides about each request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<Login>,
    /// The name of a config that holds the page for the entry nodes' own 502, 503 and 504.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_page: Option<String>,
    /// Whether the route has `public=true`: it is open on purpose. Only the manager's guard reads this.
    #[serde(skip)]
    pub is_public: bool,
    /// Whether the route has `bypass=true`: its tasks may also be reached without it. Only the manager's guard reads this.
    #[serde(skip)]
    pub allows_bypass: bool,
    /// The [`Login::headers`] of all routes of the service. They are removed from each request. Only [`of`] sets this.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub reserved_headers: BTreeSet<String>,
    /// Is set only on the way to an entry node, which must read the route through [`Self::unsealed`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seal: Option<Seal>,
}

/// Says how entry nodes ask a login service whether a request may pass. The option `forward-auth=` sets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Login {
    /// The name of the login service, in lower case. It must have a route with this port and this scheme, because
    /// entry nodes can reach only such ports.
    pub service: String,
    pub port: u16,
    pub scheme: Scheme,
    /// The path that entry nodes request, which may have a query.
    pub path: String,
    /// The headers that are copied from the answer to the request, in lower case. A name that ends in a star stands for
    /// all names that begin like it.
    pub headers: BTreeSet<String>,
    /// The path or URL to which a browser is redirected if the login service answers 401.
    pub sign_in: Option<String>,
}

impl Login {
    /// Whether `route`, which belongs to the login service, leads to the port that this login asks.
    pub fn is_reached_by(&self, route: &HttpRoute) -> bool {
        matches!(route.target, Target::Port { port, scheme, .. } if port == self.port && scheme == self.scheme)
    }
}

/// Where a route's requests go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// Requests go to this port of the service's tasks. With `strips_path`, the route's path is removed from them.
    Port { port: u16, scheme: Scheme, strips_path: bool },
    /// Requests are redirected to this absolute URL. The rest of the request's path and its query are appended.
    Redirect { url: String, status: u16 },
}

impl Default for Target {
    fn default() -> Self {
        Self::Port { port: 80, scheme: Scheme::Http, strips_path: false }
    }
}

/// The protocol that the tasks speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scheme {
    #[default]
    Http,
    /// HTTP over TLS. The task's certificate is not verified.
    Https,
    /// HTTP/2 without TLS, as gRPC servers do.
    H2c,
}

impl HttpRoute {
    /// Returns the host and the path, such as `shop.example.com/api`. This identifies the route in the swarm and in
    /// metrics.
    pub fn address(&self) -> String {
        format!("{}{}", self.host, self.path)
    }

    pub fn url(&self) -> String {
        let scheme = if self.is_for_challenges() { "http" } else { "https" };
        format!("{scheme}://{}", self.address())
    }

    /// Whether the route leads to a task's own ACME client. Such a route works on port 80, and needs no certificate.
    pub fn is_for_challenges(&self) -> bool {
        self.path == CHALLENGE_PATH
    }

    /// Whether the route admits only some users or addresses.
    pub const fn is_protected(&self) -> bool {
        self.auth_secret.is_some() || self.login.is_some() || !self.allowed.is_empty()
    }

    /// Returns the tasks' port, or `None` for a redirect.
    pub const fn port(&self) -> Option<u16> {
        match self.target {
            Target::Port { port, .. } => Some(port),
            Target::Redirect { .. } => None,
        }
    }
}

/// The routes and backends of one service, as the dispatcher sends them. A node that is not an entry node gets no
/// routes, and only the `backends` that it runs itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRoutes {
    pub service: ObjectId,
    pub service_name: String,
    pub routes: Vec<HttpRoute>,
    /// The users in each secret that the routes name. A route whose secret is missing here admits nobody.
    pub users: BTreeMap<String, Vec<BasicUser>>,
    /// The healthy tasks that are not being stopped. The key is the port that the routes lead to.
    pub backends: BTreeMap<u16, Vec<Backend>>,
    /// The tasks that have never been healthy, although their start period is over. They get visits, and no visitors.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unready: BTreeMap<u16, Vec<Backend>>,
    #[serde(skip_serializing_if = "Outlook::is_unchanged")]
    pub outlook: Outlook,
    #[serde(skip_serializing_if = "ProbePath::is_default")]
    pub probe: ProbePath,
    /// The round of visits that the lease of the service's stack asks for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub visit_round: Option<u64>,
    /// The text of each config that `error-page=` names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pages: BTreeMap<String, String>,
    /// The pauses of the routes' hosts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pauses: Vec<Pause>,
}

impl ServiceRoutes {
    /// Returns all tasks that entry nodes connect to.
    pub fn dialled(&self) -> impl Iterator<Item = &Backend> {
        self.backends.values().chain(self.unready.values()).flatten()
    }
}

/// The path that entry nodes request regularly, to test whether a route works. The label `skep.probe` sets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbePath {
    /// Entry nodes request the route's own path.
    #[default]
    Root,
    /// Entry nodes request exactly this path, which may have a query.
    Named(String),
    /// Entry nodes only connect.
    Off,
}

impl ProbePath {
    pub fn parse(text: &str) -> Result<Self, String> {
        if text == "off" {
            Ok(Self::Off)
        } else if !text.starts_with('/') {
            Err(format!("{text:.60?} is neither off nor a path that begins with a slash"))
        } else if text.len() > 256 || !text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
            Err("the path must have at most 256 printable ASCII characters, and no space or #".to_owned())
        } else {
            Ok(Self::Named(text.to_owned()))
        }
    }

    fn is_default(&self) -> bool {
        *self == Self::Root
    }
}

/// Says what is about to happen to the backends of a service. Entry nodes use this during a gap, which is a time in
/// which the service has no backend. If the gap is planned, requests wait instead of failing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outlook {
    /// The swarm stops tasks on purpose, and will start others. A gap that begins now is planned.
    Replacing,
    /// No task is ready, and a task is starting. A planned gap stays planned, but a gap that begins now is not planned.
    Starting,
    /// The service runs, is stopped, or has crashed.
    #[default]
    #[serde(other)]
    Unchanged,
}

impl Outlook {
    fn is_unchanged(&self) -> bool {
        *self == Self::Unchanged
    }
}

/// A line of an htpasswd file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasicUser {
    pub name: String,
    /// The hash of the password, in the format of crypt(3).
    pub hash: Sensitive,
}
