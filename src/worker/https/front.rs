//! Renders the rules that concern a CDN, tunnel or load balancer in front of the entry nodes. It does no I/O.
//!
//! A route with `tls=front` serves only the trusted proxies. Any other client gets 403 on both ports, because it would bypass
//! whatever the proxy enforces, and a redirect would send the clients of an untrusted proxy into a loop.
//!
//! The admin has said that TLS ends in front, so a request of a trusted proxy counts as HTTPS unless its
//! `X-Forwarded-Proto` says otherwise. A balancer that ends TLS without reading HTTP cannot send that header.

use skep_base::types::workload::https::entry::EntryConfig;
use skep_base::types::workload::https::forwarding_header;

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

/// Returns the frontend's rules that delete the forwarding headers, except those that a trusted proxy vouches for. A
/// proxy passes on whichever of them it does not set, so their values are the visitor's.
pub fn forwarding_header_lines(config: &EntryConfig) -> Vec<String> {
    let deletions = ["forwarded", "x-forwarded- -m beg"].map(|names| format!("http-request del-header {names}"));
    if config.trusted_proxies.is_empty() {
        return deletions.into();
    }
    let Some(listed) = &config.trusted_headers else {
        return deletions.map(|deletion| format!("{deletion} unless is_trusted")).into();
    };

    // `del-header` makes no exceptions, so a variable holds each kept header meanwhile.
    let mut kept = vec!["x-forwarded-proto".to_owned()];
    kept.extend(listed.iter().filter_map(|name| forwarding_header(name).ok()));
    let mut lines = Vec::new();
    for (number, name) in kept.iter().enumerate() {
        lines.push(format!("http-request set-var(req.kept{number}) req.fhdr({name}) if is_trusted"));
    }
    lines.extend(deletions);
    for (number, name) in kept.iter().enumerate() {
        let value = format!("var(req.kept{number})");
        lines.push(format!("http-request set-header {name} %[{value}] if {{ {value} -m found }}"));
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

/// Returns the rules that keep the answers of a protected route out of shared caches. The task does not know that it is
/// protected, and a cache in front would give its answer to the next visitor without asking the entry node.
pub fn private_answer_lines() -> Vec<String> {
    // `private="NAME"` lets a cache keep all but that header (RFC 9111, section 5.2.2.7).
    let sharing = in_any_case("public|s-maxage.*|private.+");
    let is_private = "{ res.hdr(cache-control) -i private }";
    let mut lines = vec![
        format!("http-after-response replace-value cache-control '^({sharing})$' private"),
        format!(r"http-after-response replace-header cache-control '(.+)' 'private, \1' unless {is_private}"),
        format!("http-after-response set-header cache-control private unless {is_private}"),
    ];
    // These headers overrule `Cache-Control`: in CDNs (RFC 9213), in Fastly and Varnish, in Akamai, and in nginx.
    for names in ["cdn-cache-control -m end", "surrogate-control", "edge-control", "x-accel-expires"] {
        lines.push(format!("http-after-response del-header {names}"));
    }
    lines
}

/// Whether the route's own `header=` options have a `Cache-Control` that leaves its answers to shared caches.
pub fn allows_sharing(headers: &[(String, String)]) -> bool {
    let own = headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("cache-control"));
    let Some((_, value)) = own else { return false };
    !value.to_ascii_lowercase().split(',').any(|word| matches!(word.trim(), "private" | "no-store" | "no-cache"))
}

/// Makes a regular expression ignore case. `(?i)` would need a build of HAProxy with PCRE.
fn in_any_case(expression: &str) -> String {
    let mut result = String::new();
    for character in expression.chars() {
        if character.is_ascii_lowercase() {
            result.extend(['[', character, character.to_ascii_uppercase(), ']']);
        } else {
            result.push(character);
        }
    }
    result
}

const FORBIDDEN: &str = r#""403 Forbidden: this site is served only through a trusted proxy\n""#;
/// A line of HAProxy's configuration has at most 64 words (`MAX_LINE_ARGS` in its source).
const ADDRESSES_PER_LINE: usize = 50;
