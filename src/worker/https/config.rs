//! Renders the part of HAProxy's configuration that precedes the backends. It does no I/O.
//!
//! HAProxy gets its sockets and files at fixed descriptor numbers, so that a later shim can find them in the process.

use std::os::fd::RawFd;

use super::sites::{MAPS, Map, RouteConfigs};
use super::{front, pages};
use crate::linux::spawn::FIRST_PASSED;
use skep_base::types::workload::https::entry::EntryConfig;
use skep_base::types::workload::https::{HEALTH_PATH, HTTPS_PORT};

/// The limits of this node, and the features of its HAProxy.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// The most client connections at one time.
    pub connections: u64,
    /// The same limit while a route has a login, which doubles the size of all buffers.
    pub connections_with_login: u64,
    pub threads: usize,
    /// Whether HAProxy has `option idle-close-on-response` (see its configuration manual). With that option, a stopping
    /// process answers one more request on each idle connection. Without the option, such a request may be lost.
    pub has_idle_close: bool,
    /// Whether an HTTP/2 client learns that an answer without a length was cut.
    pub resets_cut_streams: bool,
    /// The option that accepts an answer with an invalid header name. HAProxy 3.1 has renamed it.
    pub lenient_option: &'static str,
    /// Whether servers have the keyword `ws`, which early releases of 2.4 lack.
    pub has_websocket_choice: bool,
}

/// Fills in the template `head.cfg`. `ports` has the port of each listener, in the order of their descriptors.
pub fn head(
    config: &EntryConfig,
    routes: &RouteConfigs,
    ports: &[u16],
    capacity: Capacity,
    is_tunnelled: bool,
) -> String {
    let has_proxies = !config.trusted_proxies.is_empty();
    let or_forwarded_https = if has_proxies { " || is_trusted { req.hdr(x-forwarded-proto) -i https }" } else { "" };
    let front_lines = front::exemption_lines(&addresses_behind_front(routes), &map_path(Map::Routes));
    let or_behind_front = if front_lines.is_empty() { "" } else { " || is_behind_front" };

    // The other node's shim relays the connections through the tunnel. A shim of 0.8.0 closes them during its upgrade,
    // and a request on a reused connection would be lost at that moment.
    let may_reuse = !is_tunnelled || config.relays_survive_upgrades;
    let reuse: &[&str] = if !may_reuse { &["option http-server-close", "default-server pool-max-conn 0"] } else { &[] };

    // The client timeout is the longest timeout of any route, because HAProxy applies it before the route is known.
    // A shorter value would cut a silent stream that its route allows.
    let longest_route_timeout_ms = routes.values().filter_map(|route| route.timeout_ms).max().unwrap_or(0);
    // The client timeout also ends an idle connection, so it must not be shorter than the keep-alive timeout.
    let keep_alive_ms = config.idle_timeout_ms.unwrap_or(KEEP_ALIVE_MS);
    let client_timeout_ms = TIMEOUT_MS.max(longest_route_timeout_ms).max(keep_alive_ms);

    // A body may fill the buffer before a login adds its headers or cookies, so the reserve must fit all of those.
    let has_login = routes.values().any(|route| route.shape.login_endpoint.is_some());
    let buffer_bytes = if has_login { 2 * BUFFER_BYTES } else { BUFFER_BYTES };
    let reserve_bytes = if has_login { RESERVE_WITH_LOGIN_BYTES } else { RESERVE_BYTES };
    let connections = if has_login { capacity.connections_with_login } else { capacity.connections };

    // Each pair is the name of a placeholder in the template, and the text that replaces the placeholder.
    let values = [
        ("buffer", buffer_bytes.to_string()),
        ("reserve", reserve_bytes.to_string()),
        ("connections", connections.to_string()),
        ("holding_connections", (connections * 3 / 4).to_string()),
        ("threads", capacity.threads.to_string()),
        ("admin", ADMIN.to_string()),
        ("log", LOG_WRITER.to_string()),
        ("head_timeout", HEAD_TIMEOUT_MS.to_string()),
        ("keep_alive", keep_alive_ms.to_string()),
        ("client_timeout", client_timeout_ms.to_string()),
        ("timeout", TIMEOUT_MS.to_string()),
        ("tunnel_timeout", TUNNEL_TIMEOUT_MS.to_string()),
        ("reuse", indented(reuse)),
        ("header_names", indented(&header_name_lines())),
        ("tolerance", indented(&tolerance_lines(capacity))),
        ("listeners", indented(&listener_lines(config, ports, capacity))),
        ("clients", indented(&client_lines(config))),
        ("health_path", HEALTH_PATH.to_owned()),
        ("or_forwarded_https", or_forwarded_https.to_owned()),
        ("front", indented(&front_lines)),
        ("or_behind_front", or_behind_front.to_owned()),
        ("flags", map_path(Map::Flags)),
        ("guards", map_path(Map::Guards)),
        ("folded", map_path(Map::Folded)),
        ("routes", map_path(Map::Routes)),
        ("hosts", map_path(Map::Hosts)),
        ("errors", indented(&pages::error_lines(None))),
    ];
    let mut text = include_str!("head.cfg").to_owned();
    for (name, value) in values {
        text = text.replace(&format!("@{name}@"), &value);
    }
    text
}

/// Returns the lines that restore the capitals of header names in HTTP/1. HAProxy keeps all names in lower case, and can
/// restore only those that it is given (configuration manual, `h1-case-adjust`).
fn header_name_lines() -> Vec<String> {
    let names = HEADER_NAMES.split_ascii_whitespace();
    names.map(|name| format!("h1-case-adjust {} {name}", name.to_ascii_lowercase())).collect()
}

/// Returns the defaults that let HAProxy work with more kinds of tasks.
fn tolerance_lines(capacity: Capacity) -> Vec<&'static str> {
    let mut lines = vec![capacity.lenient_option];
    // A WebSocket reaches an h2c task over HTTP/1.1, because few servers have WebSockets over HTTP/2 (RFC 8441).
    if capacity.has_websocket_choice {
        lines.push("default-server ws h1");
    }
    lines
}

/// Returns the section that loads the Lua script at this descriptor. Each thread gets a Lua state of its own, so the
/// threads share no lock. HAProxy 3.2 warns unless the conversion of booleans is chosen, although no script uses it.
pub fn script_section(descriptor: RawFd) -> String {
    let conversion = ".if version_atleast(3.2)\n    tune.lua.bool-sample-conversion normal\n.endif";
    format!("global\n{conversion}\n    lua-load-per-thread {}\n\n", path(descriptor))
}

/// Returns the `bind` line of each listener, followed by the options for closing idle connections and for accepting the
/// PROXY protocol.
fn listener_lines(config: &EntryConfig, ports: &[u16], capacity: Capacity) -> Vec<String> {
    // HAProxy picks the first of its protocols that the client offers (RFC 7301 section 3.2). If HTTP/2 would hide a
    // cut, browsers get HTTP/1.1. A gRPC client offers only HTTP/2, and notices a cut by the missing trailers.
    let protocols = if capacity.resets_cut_streams { "h2,http/1.1" } else { "http/1.1,h2" };
    let mut lines = Vec::new();
    for (descriptor, port) in (FIRST_LISTENER..).zip(ports) {
        if *port == HTTPS_PORT {
            let list = path(CERTIFICATE_LIST);
            // Without `strict-sni`, HAProxy falls back to the first certificate of the list.
            let strict = if config.default_certificate.is_some() { "" } else { " strict-sni" };
            lines.push(format!("bind fd@{descriptor} ssl crt-list {list}{strict} alpn {protocols}"));
        } else {
            lines.push(format!("bind fd@{descriptor}"));
        }
    }
    if capacity.has_idle_close {
        lines.push("option idle-close-on-response".to_owned());
    }
    if config.proxy_protocol && !config.trusted_proxies.is_empty() {
        for network in &config.trusted_proxies {
            lines.push(format!("acl is_proxy src {network}"));
        }
        lines.push("tcp-request connection expect-proxy layer4 if is_proxy".to_owned());
    }
    lines
}

/// Returns the rules that find the client's address, and set the headers that tell the task about the client.
fn client_lines(config: &EntryConfig) -> Vec<String> {
    let has_proxies = !config.trusted_proxies.is_empty();
    let mut lines = if has_proxies { trusted_proxy_lines(config) } else { Vec::new() };
    lines.extend(front::sender_lines(config));

    lines.extend(front::forwarding_header_lines(config));
    // The condition tests all names at once, which spares most requests a regular expression for each header.
    let dropped = DROPPED_HEADERS.join("|");
    lines.push(format!("http-request del-header '^({dropped})$' -m reg if {{ req.hdr_names -m reg '{dropped}' }}"));

    // Tell the task the client's address.
    for name in ["x-forwarded-for", "x-real-ip"] {
        lines.push(format!("http-request set-header {name} %[var(txn.client)]"));
    }

    // `x-forwarded-proto` is set only with TLS. Without it, only an ACME challenge reaches a task.
    let set_proto = "http-request set-header x-forwarded-proto https if { ssl_fc }";
    let set_host = "http-request set-header x-forwarded-host %[req.fhdr(host)]";
    if has_proxies {
        // The values that a trusted proxy has set are kept.
        lines.push(format!("{set_proto} !{{ req.fhdr(x-forwarded-proto) -m found }}"));
        lines.push(format!("{set_host} if !{{ req.fhdr(x-forwarded-host) -m found }}"));
    } else {
        lines.push(set_proto.to_owned());
        lines.push(set_host.to_owned());
    }
    lines
}

/// Returns the rules that find the client in `X-Forwarded-For`: the last address that is not a trusted proxy.
fn trusted_proxy_lines(config: &EntryConfig) -> Vec<String> {
    // `txn.client` is the best guess so far at the client's address. `is_relayed` means that the guess is a trusted
    // proxy. `is_unknown` means that the search has failed.
    let mut lines = vec!["acl is_unknown var(txn.is_unknown) -m found".to_owned()];
    for network in &config.trusted_proxies {
        lines.push(format!("acl is_trusted var(sess.client) -m ip {network}"));
        lines.push(format!("acl is_relayed var(txn.client) -m ip {network}"));
    }

    // Some proxies add the client's port. `req.hdr_ip` ignores it only after IPv4.
    lines.push(r"http-request replace-value x-forwarded-for '^\[([0-9A-Fa-f:.]+)\](:[0-9]+)?$' '\1'".to_owned());

    // Walk the header from its last entry backwards, for as long as the guess is a trusted proxy.
    for hop in 1..=MAX_PROXIES {
        // An entry that is no address ends the search, because the client could have forged the entries before it.
        let is_unreadable = format!(
            "{{ req.hdr(x-forwarded-for,-{hop}) -m found }} !{{ req.hdr_ip(x-forwarded-for,-{hop}) -m found }}"
        );
        lines.push(format!("http-request set-var(txn.is_unknown) bool(1) if is_relayed {is_unreadable}"));
        lines.push(format!(
            "http-request set-var(txn.client) req.hdr_ip(x-forwarded-for,-{hop}) if is_relayed !is_unknown"
        ));
    }
    lines.push("http-request set-var(txn.client) ipv4(0.0.0.0) if is_unknown".to_owned());
    lines
}

/// Returns the addresses of the routes with `tls=front`.
fn addresses_behind_front(routes: &RouteConfigs) -> Vec<&str> {
    let mut addresses = Vec::new();
    for (address, route) in routes {
        if route.is_behind_front {
            addresses.push(address.as_str());
            // A path without a route is looked up as the bare host. It must get its 404, and not a redirect.
            if !routes.contains_key(&route.host) {
                addresses.push(route.host.as_str());
            }
        }
    }
    addresses
}

fn indented(lines: &[impl AsRef<str>]) -> String {
    let lines: Vec<_> = lines.iter().map(|line| format!("    {}", line.as_ref())).collect();
    lines.join("\n")
}

/// Returns the path by which HAProxy opens one of its descriptors.
pub fn path(descriptor: RawFd) -> String {
    format!("/proc/self/fd/{descriptor}")
}

pub fn map_path(map: Map) -> String {
    path(FIRST_MAP + map as RawFd)
}

/// The first of the descriptors that HAProxy inherits. The constants below number the others.
pub const CONFIGURATION: RawFd = FIRST_PASSED;
const ADMIN: RawFd = CONFIGURATION + 1;
pub const LOG_WRITER: RawFd = ADMIN + 1;
/// The reading end of the log socket. HAProxy only keeps it open, so that a new shim can copy it after a crash.
pub const LOG_READER: RawFd = LOG_WRITER + 1;
pub const CERTIFICATE_LIST: RawFd = LOG_READER + 1;
const FIRST_MAP: RawFd = CERTIFICATE_LIST + 1;
/// The descriptor of the first listener. The descriptors of the certificates follow those of the listeners.
pub const FIRST_LISTENER: RawFd = FIRST_MAP + MAPS.len() as RawFd;

/// The size of each of HAProxy's buffers, while no route has a login.
const BUFFER_BYTES: usize = 40 << 10;
/// The part of a buffer that stays free for the headers that a route adds.
const RESERVE_BYTES: usize = 6 << 10;
/// This adds `MAX_HEAD_BYTES` of `login.lua`. A reserve is at most half of a buffer (configuration manual, `tune.maxrewrite`).
const RESERVE_WITH_LOGIN_BYTES: usize = RESERVE_BYTES + (32 << 10);
/// How long a client's connection may be idle, unless the settings have an idle timeout. After a reload, the stop of a
/// task may have to wait this long. A longer idle timeout does not lengthen that wait.
pub const KEEP_ALIVE_MS: u64 = 10_000;
/// How long a client may take to send the head of a request.
const HEAD_TIMEOUT_MS: u64 = 10_000;
/// How long a request may be silent, unless its route has `timeout=`.
const TIMEOUT_MS: u64 = 5 * 60_000;
/// How long a WebSocket may be silent, unless its route has `timeout=`.
const TUNNEL_TIMEOUT_MS: u64 = 60 * 60_000;
/// The most trusted proxies that one request can pass through.
const MAX_PROXIES: usize = 4;
/// Regular expressions for the request headers that are deleted even from a trusted proxy, which passes them on unchecked.
const DROPPED_HEADERS: [&str; 5] = [
    // CGI turns this into `HTTP_PROXY`, which redirects the application's own requests (httpoxy, CVE-2016-5385).
    "proxy",
    // This belongs to an upgrade to HTTP/2, which `head.cfg` removes.
    "http2-settings",
    // A CGI application reads an underscore as a hyphen, and PHP also a dot.
    "x[_.]forwarded.*",
    "x-forwarded[_.].*",
    "x[-_.]real[-_.]ip",
];
/// The headers that keep their usual spelling, because old devices and servers compare names by case.
const HEADER_NAMES: &str = "
    Accept Accept-Charset Accept-Encoding Accept-Language Accept-Ranges Access-Control-Allow-Credentials
    Access-Control-Allow-Headers Access-Control-Allow-Methods Access-Control-Allow-Origin
    Access-Control-Expose-Headers Age Allow Authorization Cache-Control Connection Content-Disposition
    Content-Encoding Content-Language Content-Length Content-Location Content-MD5 Content-Range Content-Type Cookie
    Date Depth Destination ETag Expect Expires Host If-Match If-Modified-Since If-None-Match If-Range
    If-Unmodified-Since Keep-Alive Last-Modified Link Location Origin Overwrite Pragma Range Referer Retry-After
    Sec-WebSocket-Accept Sec-WebSocket-Extensions Sec-WebSocket-Key Sec-WebSocket-Protocol Sec-WebSocket-Version
    Server Set-Cookie SOAPAction Transfer-Encoding Upgrade User-Agent Vary WWW-Authenticate";
