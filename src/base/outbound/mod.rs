//! The HTTP client for servers outside the swarm: image registries, certificate authorities and the receivers of alerts.
//!
//! [`agent`] is ureq with skep's own look-up of names, which a static binary needs, and with its own dialling and TLS.
//! The caller chooses the proxy of each request ([`proxy::Proxies`]), and bounds each body.
//!
//! Not here: following redirects, authentication, and the meaning of a status.

pub mod dial;
pub mod head;
pub mod proxy;
pub mod tls;

use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
use std::time::Duration;

use ureq::http::Uri;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _};
use ureq::{Agent, Error, Proxy};

use crate::sys::error::describe;
use crate::types::date::parse_http_date_ms;

/// A request fails if the server is silent for `stall_timeout`.
pub fn agent(trust: impl tls::Trust, stall_timeout: Duration) -> Agent {
    let config = Agent::config_builder()
        .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
        .http_status_as_error(false)
        // ureq would drop `Authorization` even on a redirect to the same server.
        .max_redirects(0)
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_recv_response(Some(stall_timeout))
        .timeout_per_read(Some(stall_timeout))
        .timeout_per_write(Some(stall_timeout));
    let connector = ().chain(ConnectProxyConnector::default()).chain(dial::Dial).chain(tls::Encrypt(trust));
    Agent::with_parts(config.build(), connector, dial::Names)
}

/// A failed request in words. The remedy for a failure of TLS depends on the caller's settings, so `of_tls` words that.
pub fn cannot_reach(
    host: &str,
    proxy: Option<&Proxy>,
    error: &Error,
    of_tls: impl FnOnce(&rustls::Error) -> String,
) -> String {
    let tls = match error {
        Error::Rustls(error) => Some(error),
        Error::Io(error) => error.get_ref().and_then(|inner| inner.downcast_ref()),
        _ => None,
    };
    let why = match (tls, error) {
        _ if is_cut(error) => "the connection was cut".to_owned(),
        (Some(error), _) => of_tls(error),
        (_, Error::HostNotFound) if proxy.is_some() => "the proxy's name has no address".to_owned(),
        (_, Error::HostNotFound) => "its name has no address, or no name server answers".to_owned(),
        (_, Error::Timeout(ureq::Timeout::Resolve)) => "the name was not found in time".to_owned(),
        (_, Error::Timeout(_)) => "it did not answer in time".to_owned(),
        (_, Error::Io(error)) => describe(error),
        (_, error) => printable(&error.to_string()),
    };
    let way = proxy.map(|it| format!(" through the proxy {}:{}", it.host(), it.port())).unwrap_or_default();
    format!("cannot reach {host}{way}: {why}")
}

/// Resolves a `Location` against the URL of its request. Returns `None` unless that is an HTTP URL without a login.
pub fn join(base: &Uri, location: &str) -> Option<Uri> {
    let scheme = base.scheme_str().unwrap_or("https");
    let host = base.authority().map_or("", |authority| authority.as_str());
    let url = match location {
        _ if location.split_once("://").is_some_and(|(it, _)| !it.contains(['/', '?'])) => location.to_owned(),
        _ if location.starts_with("//") => format!("{scheme}:{location}"),
        _ if location.starts_with('/') => format!("{scheme}://{host}{location}"),
        _ => format!("{scheme}://{host}{}/{location}", base.path().rsplit_once('/').unwrap_or_default().0),
    };
    let is_usable = |url: &Uri| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.authority().is_some_and(|it| !it.as_str().contains('@'))
    };
    url.parse().ok().filter(is_usable)
}

pub fn is_cut(error: &Error) -> bool {
    matches!(error, Error::Io(it) if matches!(it.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe))
}

/// Text from a registry or an image, made fit for a task's status and a terminal.
pub fn printable(text: &str) -> String {
    printable_up_to(text, MAX_QUOTED_CHARS)
}

/// As [`printable`], with the caller's limit.
pub fn printable_up_to(text: &str, max_chars: usize) -> String {
    text.trim().chars().map(|it| if is_unsafe(it) { ' ' } else { it }).take(max_chars).collect()
}

/// Whether a character could move the cursor, recolour a terminal, or reorder the text around it: a control character, one of
/// Unicode's line separators, or a control of bidirectional text.
pub fn is_unsafe(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{206f}')
}

/// Parses a `Retry-After` header, which holds seconds or a date. A date is compared with the server's own `Date`
/// header, because this machine's clock may differ.
pub fn retry_after_ms(header: &str, date: Option<&str>, now_ms: u64) -> Option<u64> {
    if let Ok(seconds) = header.trim().parse::<u64>() {
        return Some(seconds.saturating_mul(1000));
    }
    let server_now_ms = date.and_then(parse_http_date_ms).unwrap_or(now_ms);
    Some(parse_http_date_ms(header)?.saturating_sub(server_now_ms))
}

const MAX_QUOTED_CHARS: usize = 300;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
