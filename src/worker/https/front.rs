//! Renders the rules for routes with `tls=front`, whose TLS ends at a CDN, tunnel or load balancer. It does no I/O.
//!
//! Such a route serves only the trusted proxies. Any other client gets 403 on both ports, because it would bypass
//! whatever the proxy enforces, and a redirect would send the clients of an untrusted proxy into a loop.
//!
//! The admin has said that TLS ends in front, so a request of a trusted proxy counts as HTTPS unless its
//! `X-Forwarded-Proto` says otherwise. A balancer that ends TLS without reading HTTP cannot send that header.

use skep_base::types::workload::https::entry::EntryConfig;

/// Returns the frontend's rules that set `txn.sender`, which says who has sent the request. The log has its value.
/// The rules must run before the headers of untrusted senders are deleted.
pub fn sender_lines(config: &EntryConfig) -> Vec<String> {
    let mut lines = vec![
        "http-request set-var(txn.sender) str(relays) if !{ ssl_fc } { req.hdr(x-forwarded-for) -m found }".to_owned(),
        "http-request set-var(txn.sender) str(https) if { req.hdr(x-forwarded-proto) -i https }".to_owned(),
    ];
    if !config.trusted_proxies.is_empty() {
        // The PROXY protocol replaces the proxy's address with the client's. Only trusted proxies may speak it.
        lines.push("http-request set-var(txn.sender) str(trusted) if is_trusted || { fc_rcvd_proxy }".to_owned());
    }
    lines
}

/// Returns the frontend's rules that define `is_behind_front`, which exempts the requests for these route addresses
/// from the redirect to HTTPS. `routes_map` is the path of the map of routes.
pub fn exemption_lines(addresses: &[&str], routes_map: &str) -> Vec<String> {
    if addresses.is_empty() {
        return Vec::new();
    }
    let lookup = format!("var(txn.site),concat(,txn.path,/),map_beg({routes_map}),field(-1,|)");
    let mut lines = vec![
        "http-request set-var(req.address) var(txn.site)".to_owned(),
        format!("http-request set-var(req.address) {lookup}"),
    ];
    for addresses_of_line in addresses.chunks(ADDRESSES_PER_LINE) {
        lines.push(format!("acl is_behind_front var(req.address) -m str {}", addresses_of_line.join(" ")));
    }
    lines
}

/// Returns the first rules in the backend of a route with `tls=front`.
pub fn backend_lines() -> [String; 3] {
    // Traefik names the scheme of a WebSocket as `ws` or `wss`.
    let is_plain = "{ req.hdr(x-forwarded-proto) -i http ws } !{ req.hdr(x-forwarded-proto) -i https wss }";
    let is_trusted = "{ var(txn.sender) -m str trusted }";
    [
        format!("http-request return status 403 content-type text/plain string {FORBIDDEN} unless {is_trusted}"),
        format!("http-request redirect location https://%[var(txn.host)]%[pathq] code 308 if {is_plain}"),
        "http-request set-header x-forwarded-proto https".to_owned(),
    ]
}

const FORBIDDEN: &str = r#""403 Forbidden: this site is served only through a trusted proxy\n""#;
/// A line of HAProxy's configuration has at most 64 words (`MAX_LINE_ARGS` in its source).
const ADDRESSES_PER_LINE: usize = 50;
