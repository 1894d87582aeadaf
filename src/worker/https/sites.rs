//! Turns the sites of a plan into the rules of HAProxy's backends, and the maps that lead to them. It does no I/O.
//!
//! Managers validate every value, but this module trusts none of them. Hosts and paths are checked, because they are
//! keys of maps. All other text is encoded, so that HAProxy's parser and its log-format strings cannot interpret it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::front;
use super::login;
use super::options::{self, Abilities, COMPRESS_SCRIPT, Compression};
use super::pages;
use super::protocol::{Server, Site};
pub use super::text::consists_of;
use super::text::{constant, hex, section_lines, word};
use skep_base::types::workload::https::route::{Outlook, Scheme, Target};

/// The configuration of each route, by the route's address, such as `shop.example.com/api`.
pub type RouteConfigs = BTreeMap<String, RouteConfig>;

/// A route in the form that HAProxy needs.
#[derive(Clone)]
pub struct RouteConfig {
    pub host: String,
    /// Whether the route treats paths differently. A login service may have rules for paths.
    pub has_path: bool,
    /// The key under which a login finds the route's servers. `None` for a redirect.
    pub endpoint: Option<String>,
    pub is_protected: bool,
    /// Whether the tasks speak only HTTP/2, so that their clients may depend on it.
    pub needs_http2: bool,
    pub is_behind_front: bool,
    pub timeout_ms: Option<u64>,
    pub shape: Shape,
    /// The route's servers. `None` if HAProxy answers by itself, with a redirect or an error.
    pub servers: Option<BTreeSet<Server>>,
    pub outlook: Outlook,
    /// Whether the route's requests wait for a task. [`Gaps`](super::gaps::Gaps) sets it.
    pub is_held: bool,
}

/// The part of a route's configuration that only a new HAProxy process can change. It is empty if there are no options.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shape {
    /// The lines of the route's backend that precede its servers.
    pub rules: String,
    /// The route's `userlist` section, or nothing.
    pub users: String,
    /// Whether the route has `compress=`. The rules for that depend on the build of HAProxy.
    pub compresses: bool,
    pub is_sticky: bool,
    /// The key under which the route finds the servers of its login service.
    pub login_endpoint: Option<String>,
    /// The part of `rules` that comes from `forward-auth=` or a pause. A process that lacks it must not serve the host.
    pub login_rules: String,
}

impl Shape {
    /// Returns the lines of the route's backend that precede its servers.
    pub fn render(&self, abilities: Abilities) -> String {
        if self.login_endpoint.is_some() && !abilities.has_lua {
            return CLOSED.to_owned();
        }
        let compression_rules = if self.compresses { options::compression_rules(abilities) } else { Vec::new() };
        section_lines(&compression_rules) + &self.rules
    }

    /// Returns the Lua scripts that the rules of [`Self::render`] call.
    pub fn scripts(&self, abilities: Abilities) -> Vec<&'static str> {
        let mut scripts = Vec::new();
        if self.compresses && abilities.compression == Compression::OfKnownLength {
            scripts.push(COMPRESS_SCRIPT);
        }
        if self.login_endpoint.is_some() && abilities.has_lua {
            scripts.push(login::SCRIPT);
        }
        scripts
    }
}

/// The map files that `head.cfg` uses. New entries are added in the order of these variants. `Hosts` comes last, so
/// that HAProxy accepts requests for a host only when all other entries for it exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Map {
    /// Holds the flag `leaving`, and the thumbprint as `HOST/thumbprint`, or as `thumbprint` for all hosts. It marks
    /// the backends whose requests wait for a task, and in an old HAProxy process also the outdated backends.
    /// The options of routes look up their servers here too.
    Flags,
    /// Lists the hosts that have a route with a path. The value is `guarded` if a route of the host has `auth=` or
    /// `allow=`, and otherwise `paths`.
    Guards,
    /// Maps `ADDRESS/` to `ADDRESS`, both in lower case. It has the routes of the hosts that `Guards` marks `guarded`.
    Folded,
    /// Maps `ADDRESS/` to `BACKEND|ADDRESS`. The longest prefix wins.
    Routes,
    /// Maps each host that has a route to itself.
    Hosts,
}

pub const MAPS: [Map; 5] = [Map::Flags, Map::Guards, Map::Folded, Map::Routes, Map::Hosts];
/// The keys and values of one map.
pub type MapEntries = BTreeMap<String, String>;

/// Returns the configuration of each site. A site whose host or path cannot be the key of a map is left out.
pub fn routes(sites: &[Site]) -> RouteConfigs {
    let valid = sites.iter().filter(|site| is_host(&site.route.host) && is_path(&site.route.path));
    valid.map(|site| (site.route.address(), route_config(site))).collect()
}

/// Returns the configuration of one site. A site with an invalid option gets a backend that answers 503. Leaving that
/// site out would be unsafe, because its requests would then reach the route with the next shorter path.
fn route_config(site: &Site) -> RouteConfig {
    let site = &Site { route: site.route.unsealed(), ..site.clone() };
    let route = &site.route;
    let mut config = RouteConfig {
        host: route.host.clone(),
        has_path: !route.path.is_empty() || route.login.is_some(),
        endpoint: None,
        is_protected: route.is_protected(),
        needs_http2: matches!(route.target, Target::Port { scheme: Scheme::H2c, .. }),
        is_behind_front: route.is_behind_front,
        timeout_ms: None,
        shape: Shape::default(),
        servers: None,
        outlook: site.outlook,
        is_held: false,
    };
    let Some(shape) = shape(site) else {
        CLOSED.clone_into(&mut config.shape.rules);
        return config;
    };
    config.shape = shape;
    config.timeout_ms = route.timeout_ms;
    if let Target::Port { port, scheme, .. } = route.target {
        config.endpoint = Some(login::endpoint(&site.service_name, port, scheme));
        config.servers = Some(site.servers.iter().copied().collect());
    }
    config
}

/// Returns the entries of all maps except [`Map::Flags`]. `backends` has the number of each route's backend.
pub fn maps(routes: &RouteConfigs, backends: &BTreeMap<&str, usize>) -> BTreeMap<Map, MapEntries> {
    // `tls=front` counts as a protection if another route of the host also serves clients that come directly.
    let direct_hosts: BTreeSet<_> =
        routes.values().filter(|route| !route.is_behind_front).map(|route| &route.host).collect();
    let is_protected =
        |route: &&RouteConfig| route.is_protected || (route.is_behind_front && direct_hosts.contains(&route.host));
    let protected_hosts: BTreeSet<_> = routes.values().filter(is_protected).map(|route| &route.host).collect();
    let hosts_with_paths: BTreeSet<_> =
        routes.values().filter(|route| route.has_path).map(|route| &route.host).collect();

    let mut guards_map = MapEntries::new();
    let mut folded_map = MapEntries::new();
    let mut routes_map = MapEntries::new();
    let mut hosts_map = MapEntries::new();
    for (address, RouteConfig { host, .. }) in routes {
        hosts_map.insert(host.clone(), host.clone());
        if let Some(number) = backends.get(address.as_str()) {
            routes_map.insert(format!("{address}/"), format!("b{number}|{address}"));
        }

        // The other two maps let HAProxy refuse ambiguous paths. That matters only on a host that routes by path.
        if !hosts_with_paths.contains(host) {
            continue;
        }
        if protected_hosts.contains(host) {
            guards_map.insert(host.clone(), "guarded".to_owned());
            let lowercase_address = address.to_ascii_lowercase();
            folded_map.insert(format!("{lowercase_address}/"), lowercase_address);
        } else {
            guards_map.insert(host.clone(), "paths".to_owned());
        }
    }
    [(Map::Guards, guards_map), (Map::Folded, folded_map), (Map::Routes, routes_map), (Map::Hosts, hosts_map)].into()
}

/// Renders the options of a route. Returns `None` if one of them is invalid.
fn shape(site: &Site) -> Option<Shape> {
    let route = &site.route;
    let mut lines = Vec::new();

    if route.is_behind_front {
        lines.extend(front::backend_lines());
    }

    // Refuse the clients whose address is not allowed.
    if !route.allowed.is_empty() {
        lines.extend(route.allowed.iter().map(|network| format!("acl is_allowed var(txn.client) -m ip {network}")));
        lines.push(format!(
            "http-request return status 403 content-type text/plain string {FORBIDDEN} unless is_allowed"
        ));
    }

    let pause_lines = pages::pause_lines(site);
    lines.extend_from_slice(&pause_lines);
    if let Some(page) = pages::of(site) {
        lines.extend(pages::error_lines(Some(page)));
    }

    // Only a challenge gets here without TLS. The authority has no credentials, and nobody else may be asked for them.
    if route.auth_secret.is_some() || route.login.is_some() {
        lines.push(REDIRECT_PLAIN_CHALLENGE.to_owned());
    }

    // Ask for a password.
    let mut users = String::new();
    if route.auth_secret.is_some() {
        let ask_password = format!("http-request auth realm {}", word(route.host.as_bytes()));
        let user_lines = user_lines(site);
        if user_lines.is_empty() {
            // Without any valid user, nobody is admitted.
            lines.push(ask_password);
        } else {
            let list_name = format!("u{}", hex(route.address().as_bytes()));
            lines.push(format!("{ask_password} unless {{ http_auth({list_name}) }}"));
            users = format!("userlist {list_name}\n{user_lines}");
        }
    }

    // Ask the login service.
    let login_lines = login::rules(route)?;
    lines.extend_from_slice(&login_lines);

    // A pause is a guard too, because its allowed clients may see what the others must not see yet.
    if (route.is_protected() || site.pause.is_some()) && !front::allows_sharing(&route.headers) {
        lines.extend(front::private_answer_lines());
    }

    // Add the response headers, the timeout and the target.
    lines.extend(header_lines(&route.headers)?);
    if let Some(ms) = route.timeout_ms {
        // HAProxy takes 0 for no limit, and refuses more than 24 days. This bound is about 12 days.
        if ms == 0 || ms > 1 << 30 {
            return None;
        }
        lines.push(format!("timeout server {ms}"));
        lines.push(format!("timeout tunnel {ms}"));
    }
    lines.extend(target_lines(&route.target, &route.path)?);

    // Set the request headers last, so that they replace those of the proxy too.
    lines.extend(options::request_header_rules(&route.request_headers)?);
    if !route.request_headers.is_empty() || route.login.is_some() {
        lines.extend(CONNECTION_RULES.map(str::to_owned));
    }
    if let Some(cookie) = &route.sticky_cookie {
        lines.extend(options::sticky_rules(cookie, &site.service_name)?);
    }
    Some(Shape {
        rules: section_lines(&lines),
        users,
        compresses: route.compresses,
        is_sticky: route.sticky_cookie.is_some(),
        login_endpoint: route.login.as_ref().map(login::endpoint_of),
        login_rules: section_lines(&[pause_lines, login_lines].concat()),
    })
}

/// Renders the body of a route's `userlist` section. Invalid and repeated users are left out.
fn user_lines(site: &Site) -> String {
    let is_word = |text: &[u8]| (1..=255).contains(&text.len()) && !text.iter().any(u8::is_ascii_control);
    let mut names = BTreeSet::new();
    let mut lines = String::new();
    for user in &site.users {
        let is_valid = is_word(user.name.as_bytes()) && is_word(&user.hash.0);
        if is_valid && !names.contains(&user.name) {
            names.insert(&user.name);
            let _ = writeln!(lines, "    user {} password {}", word(user.name.as_bytes()), word(&user.hash.0));
        }
    }
    lines
}

/// Renders the rules that set response headers. A header with an empty value is removed instead. Returns `None` if a
/// header is invalid, or if the headers together are too long.
fn header_lines(headers: &[(String, String)]) -> Option<Vec<String>> {
    let total_bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if total_bytes > MAX_HEADER_BYTES {
        return None;
    }
    let mut lines = Vec::new();
    for (name, value) in headers {
        let is_name = consists_of(name, "!#$%&'*+-.^_`|~") && name.len() <= 255;
        if !is_name || value.bytes().any(|byte| byte.is_ascii_control()) {
            return None;
        }
        let name = word(name.as_bytes());
        if value.is_empty() {
            lines.push(format!("http-after-response del-header {name}"));
        } else {
            lines.push(format!("http-after-response set-header {name} {}", constant(value)));
        }
    }
    Some(lines)
}

/// Renders the rules that redirect a request, or pass it to a task. Returns `None` for an invalid redirect.
fn target_lines(target: &Target, path: &str) -> Option<Vec<String>> {
    let mut lines = Vec::new();
    match target {
        Target::Redirect { url, status } => {
            let is_url = (1..=2048).contains(&url.len()) && url.bytes().all(|byte| byte.is_ascii_graphic());
            if !is_url || ![301, 302, 303, 307, 308].contains(status) {
                return None;
            }
            // The part of the request's path and query that follows the route's path is appended to the URL.
            let rest_of_request = format!("%[pathq,bytes({})]", path.len());
            lines.push(format!("http-request redirect location {}{rest_of_request} code {status}", constant(url)));
        }
        Target::Port { scheme, strips_path, .. } => {
            if *strips_path && !path.is_empty() {
                // Relative links on a page at `/tool` would lead out of the route, so a browser is sent to `/tool/`.
                let length = path.len();
                let is_browser = "{ method GET HEAD } { req.fhdr(accept) -m sub text/html }";
                let location = format!("{}/%[pathq,bytes({length})]", constant(path));
                lines.push(format!(
                    "http-request redirect location {location} code 307 if {{ path_len {length} }} {is_browser}"
                ));
                // The regular expression cuts as many characters off the request's path as the route's path has.
                lines.push(format!("http-request replace-path ^.{{{}}}/?(.*) /\\1", path.len()));
                lines.push(format!("http-request set-header x-forwarded-prefix {}", constant(path)));
            }
            match scheme {
                Scheme::Http => {}
                Scheme::Https => {
                    lines.push("default-server ssl verify none alpn h2,http/1.1 sni var(txn.host)".to_owned());
                }
                Scheme::H2c => lines.push("default-server proto h2".to_owned()),
            }
        }
    }
    Some(lines)
}

/// Whether the text is a host name or a wildcard in lower case, and so is safe in a map and in a request.
pub fn is_host(host: &str) -> bool {
    let name = host.strip_prefix("*.").unwrap_or(host);
    host.len() <= 255 && consists_of(name, "-._") && !name.bytes().any(|byte| byte.is_ascii_uppercase())
}

/// Whether the text is empty or a plain absolute path, and so is safe in a map and in a request.
pub fn is_path(path: &str) -> bool {
    let is_segment = |segment: &str| consists_of(segment, "-._~@:+") && segment != "." && segment != "..";
    if path.is_empty() {
        return true;
    }
    let Some(segments) = path.strip_prefix('/') else { return false };
    path.len() <= 1024 && segments.split('/').all(is_segment)
}

/// These rules leave only `upgrade` in the header `Connection`. A proxy within the task would remove each header that a
/// client names there (RFC 9110, section 7.6.1), also one that the route has set.
const CONNECTION_RULES: [&str; 2] = [
    "http-request set-header connection upgrade if { req.hdr(connection) -i upgrade }",
    "http-request del-header connection unless { req.hdr(connection) -i upgrade }",
];
/// The frontend has removed `X-Forwarded-Proto`, unless a trusted proxy has sent it.
const REDIRECT_PLAIN_CHALLENGE: &str = "http-request redirect location https://%[var(txn.host)]%[pathq] code 308 \
    if { var(txn.token) -m found } !{ ssl_fc } !{ req.hdr(x-forwarded-proto) -i https }";
/// The rules of a route that must serve nobody.
const CLOSED: &str = "    http-request deny deny_status 503\n";
const FORBIDDEN: &str = r#""403 Forbidden: the route does not admit your address\n""#;
/// The most bytes in the headers that a route adds. This must stay well below `tune.maxrewrite` in `head.cfg`, which is
/// the room that HAProxy reserves for added headers (see its configuration manual).
const MAX_HEADER_BYTES: usize = 4096;
