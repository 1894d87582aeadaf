//! Requests a page of a server as HAProxy would for a visitor. Only the status of an answer is parsed, and the
//! location and the cookies of a redirect. All requests of a visit go to the same server.

use std::io::{self, ErrorKind, Read, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use serde::{Deserialize, Serialize};

use super::protocol::Site;
use super::redirects::{Cookies, RoutePaths, path_of};
use super::sites::{is_host, is_path};
use super::{options, probe};
use skep_base::outbound::{head, tls};
use skep_base::sys::socket::WithoutSigpipe;
use skep_base::sys::time::monotonic;
use skep_base::types::workload::https::route::{HttpRoute, Login, ProbePath, Scheme, Target};
use skep_base::types::workload::https::visit::VisitOutcome;

/// A test request for a page of a route. The entry node sends it regularly, to learn whether the route works.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Visit {
    pub scheme: Scheme,
    /// Whether the user has chosen the path, with the label `skep.probe`.
    pub is_named: bool,
    host: String,
    /// The path to request. With `None`, the visit only connects.
    path: Option<String>,
    /// The value of `X-Forwarded-Prefix`: the route's path if the route has `strip=true`, and otherwise empty.
    prefix: String,
    /// For a request to a login service, the path that the visitor is said to want. Otherwise it is empty.
    asked_path: String,
    #[serde(skip)]
    route_paths: RoutePaths,
    /// The headers that the route sets on each request. An empty value removes the header.
    #[serde(skip)]
    headers: Vec<(String, String)>,
}

impl Visit {
    /// Returns the visit for a site. A redirect has none, and neither has a site whose host or path is invalid.
    /// `paths_of_host` has the paths of all routes of the site's host.
    pub fn of(site: &Site, paths_of_host: &[&str]) -> Option<Self> {
        let route = &site.route;
        let Target::Port { scheme, strips_path, .. } = route.target else { return None };
        if !is_host(&route.host) || !is_path(&route.path) {
            return None;
        }
        let path = match &site.probe {
            ProbePath::Root if strips_path => Some("/".to_owned()),
            ProbePath::Root => Some(format!("{}/", route.path)),
            ProbePath::Named(path) if ProbePath::parse(path).is_ok() => Some(path.clone()),
            // An invalid path is never sent. The visit then only connects.
            ProbePath::Named(_) => None,
            ProbePath::Off => None,
        };
        let prefix = if strips_path { route.path.clone() } else { String::new() };
        let is_named = matches!(site.probe, ProbePath::Named(_));
        // A request cannot name a wildcard, so `*.example.com` is visited as `www.example.com`.
        let host = route.host.replace('*', "www");
        let route_paths = RoutePaths::new(&route.path, paths_of_host);
        let are_headers_valid = options::request_header_rules(&route.request_headers).is_some();
        let headers = if are_headers_valid { route.request_headers.clone() } else { Vec::new() };
        Some(Self { scheme, is_named, host, path, prefix, route_paths, headers, ..Self::default() })
    }

    /// Whether two visits of one route request the same page, so that their outcomes can be compared.
    pub fn is_of_same_page(&self, other: &Self) -> bool {
        self.scheme == other.scheme && self.path == other.path && self.prefix == other.prefix
    }

    /// Whether the visit only connects.
    pub const fn is_off(&self) -> bool {
        self.path.is_none()
    }

    /// Returns the request that asks the route's login service about a visitor without credentials.
    pub fn of_login(route: &HttpRoute, login: &Login) -> Option<Self> {
        if !is_host(&route.host) || !is_path(&route.path) {
            return None;
        }
        let host = route.host.replace('*', "www");
        let asked_path = format!("{}/", route.path);
        Some(Self { scheme: login.scheme, host, path: Some(login.path.clone()), asked_path, ..Self::default() })
    }

    /// Sends the request to the server at `address`, and returns the status of its answer, if it comes in time.
    pub fn status(&self, address: SocketAddr) -> Option<u16> {
        let mut response = self.send(address, self.path.as_deref()?, "").ok()?;
        response.wait(LOGIN_TIMEOUT)?.status()
    }

    /// Visits the server at `address`. It blocks for up to [`LONGEST_PAGE`] for each request.
    pub fn run(&self, address: SocketAddr) -> VisitOutcome {
        // A visit without a path only connects.
        let Some(path) = &self.path else {
            return match TcpStream::connect_timeout(&address, probe::TIMEOUT) {
                Ok(_) => VisitOutcome::Connected,
                Err(_) => VisitOutcome::Closed,
            };
        };

        let mut cookies = Cookies::default();
        let mut target = format!("{}{path}", self.prefix);
        let mut requested_paths = Vec::new();
        loop {
            let Ok(mut response) = self.send(address, &self.strip(&target), &cookies.header()) else {
                return VisitOutcome::Closed;
            };
            let outcome = self.await_page(address, &mut response);
            let VisitOutcome::Redirect(status) = outcome else { return outcome };
            let Some(location) = head::values(&response.received_bytes, "location").next() else { return outcome };
            let Some(next) = self.route_paths.follow(&self.host, &target, location) else { return outcome };

            // A path may come twice on the way to a page, as with a test for cookies. So a loop is judged only at the end.
            requested_paths.push(path_of(&target).to_owned());
            if requested_paths.len() > MAX_REDIRECTS {
                let is_loop = requested_paths.iter().any(|path| path == path_of(&next));
                return if is_loop { VisitOutcome::Loop(status) } else { outcome };
            }
            cookies.store(&response.received_bytes);
            target = next;
        }
    }

    /// Returns the path and query that the server gets for a visitor's request.
    fn strip(&self, target: &str) -> String {
        let rest = target.strip_prefix(self.prefix.as_str()).unwrap_or(target);
        if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") }
    }

    /// Waits for the answer to one request.
    fn await_page(&self, address: SocketAddr, page_response: &mut PendingResponse) -> VisitOutcome {
        // Most pages arrive during this first wait.
        if let Some(outcome) = page_response.wait(SLOW_PAGE) {
            return outcome;
        }

        // Either the page is slow, or the whole server hangs. Send a trivial request to find out, and go on waiting.
        let trivial_response = self.send(address, probe::PATH, "");
        if let Some(outcome) = page_response.wait(SILENCE - SLOW_PAGE) {
            return outcome;
        }
        let is_server_alive = trivial_response.is_ok_and(|mut response| response.wait(READ_TIMEOUT).is_some());
        if !is_server_alive {
            return VisitOutcome::Silent;
        }

        // Only the page is slow, so it gets the rest of the time.
        page_response.wait(LONGEST_PAGE - SILENCE).unwrap_or(VisitOutcome::Stalled)
    }

    /// Connects, and sends the request for `path`. With `h2c` it sends only the preface of HTTP/2.
    fn send(&self, address: SocketAddr, path: &str, cookies: &str) -> io::Result<PendingResponse> {
        let mut socket = TcpStream::connect_timeout(&address, probe::TIMEOUT)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        socket.set_write_timeout(Some(probe::TIMEOUT))?;
        let request = self.request(path, cookies, socket.local_addr()?);
        let stream: Box<dyn Read> = match self.scheme {
            Scheme::Http => {
                socket.write_all(&request)?;
                Box::new(socket)
            }
            Scheme::H2c => {
                socket.write_all(probe::H2_PREFACE)?;
                Box::new(socket)
            }
            Scheme::Https => {
                // Any certificate is accepted, because HAProxy does not verify those of tasks either.
                let config = tls::trusting(None).with_no_client_auth();
                let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
                let mut connection = ClientConnection::new(config.into(), name).map_err(io::Error::other)?;
                // rustls keeps the request until the reads have completed the handshake.
                connection.writer().write_all(&request)?;
                Box::new(StreamOwned::new(connection, WithoutSigpipe(socket)))
            }
        };
        Ok(PendingResponse { stream, scheme: self.scheme, received_bytes: Vec::new() })
    }

    /// Renders the request, with the `X-Forwarded-*` headers that HAProxy would add. Without those headers, many
    /// applications would only redirect to HTTPS, and the request would not test their database.
    fn request(&self, path: &str, cookies: &str, local_address: SocketAddr) -> Vec<u8> {
        let host = self.host.as_str();
        let is_for_login = !self.asked_path.is_empty();
        // A login service may admit the node's own network without a login, so the visitor gets an address that is
        // reserved for documentation (RFC 5737).
        let ip = if is_for_login { "192.0.2.1".to_owned() } else { local_address.ip().to_string() };
        let asked_url = format!("https://{host}{}", self.asked_path);
        let mut headers = vec![
            ("host", host),
            ("user-agent", "skep"),
            ("accept", "*/*"),
            ("cookie", cookies),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", host),
            ("x-forwarded-for", ip.as_str()),
            ("x-real-ip", ip.as_str()),
            ("x-forwarded-prefix", self.prefix.as_str()),
        ];
        if is_for_login {
            headers.extend([("x-forwarded-method", "GET"), ("x-forwarded-uri", self.asked_path.as_str())]);
            headers.extend([("x-original-method", "GET"), ("x-original-url", asked_url.as_str())]);
        }
        for (name, value) in &self.headers {
            headers.retain(|(other, _)| !other.eq_ignore_ascii_case(name));
            headers.push((name.as_str(), value.as_str()));
        }
        headers.retain(|(_, value)| !value.is_empty());

        // A login service is asked in the version that `login.lua` uses, because some servers refuse that.
        let version = if is_for_login { "1.0" } else { "1.1" };
        head::request(&format!("GET {path} HTTP/{version}"), headers)
    }
}

/// A response that is being read.
struct PendingResponse {
    stream: Box<dyn Read>,
    scheme: Scheme,
    /// The first bytes of the response, as far as they have arrived.
    received_bytes: Vec<u8>,
}

impl PendingResponse {
    /// Waits for the status of the response. Returns `None` if it has not come in time. The call can then be repeated.
    fn wait(&mut self, timeout: Duration) -> Option<VisitOutcome> {
        let began = monotonic();
        let mut buffer = [0; 1024];
        loop {
            self.drop_interim_responses();
            if self.has_received_enough() {
                break;
            }
            if monotonic().since(began) >= timeout {
                return None;
            }
            let length = match self.stream.read(&mut buffer) {
                Ok(0) => return Some(VisitOutcome::Closed),
                Ok(length) => length,
                // Nothing has arrived yet.
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => continue,
                Err(_) => return Some(VisitOutcome::Closed),
            };
            // An h2c server was sent only the preface of HTTP/2, so any answer shows that it works.
            if self.scheme == Scheme::H2c {
                return Some(VisitOutcome::Connected);
            }
            self.received_bytes.extend_from_slice(&buffer[..length]);
        }

        self.drain();
        // An answer without a status is not HTTP.
        Some(self.status().map_or(VisitOutcome::Closed, VisitOutcome::of_status))
    }

    /// Removes each complete interim response from the start of the received bytes.
    fn drop_interim_responses(&mut self) {
        while self.starts_with_interim_response()
            && let Some(length) = head::length(&self.received_bytes)
        {
            self.received_bytes.drain(..length);
        }
    }

    /// Whether the received bytes start with an interim response, such as 103 Early Hints (RFC 9110, section 15.2).
    /// 101 Switching Protocols counts as final, because no other response follows it.
    fn starts_with_interim_response(&self) -> bool {
        matches!(self.status(), Some(100 | 102..200))
    }

    /// Whether the caller can stop reading. It needs the status of the final response, and the whole head of a redirect.
    fn has_received_enough(&self) -> bool {
        if self.starts_with_interim_response() || matches!(self.status(), Some(300..400)) {
            // Give up on a head that does not end.
            return head::length(&self.received_bytes).is_some() || self.received_bytes.len() > MAX_HEAD_BYTES;
        }
        self.received_bytes.len() >= "HTTP/1.1 200".len()
    }

    fn status(&self) -> Option<u16> {
        head::status(&self.received_bytes)
    }

    /// Reads and discards the rest of the page, because servers log an error for a client that leaves early. Gives up
    /// on a page that is very large or slow.
    fn drain(&mut self) {
        let began = monotonic();
        let mut buffer = [0; 16 << 10];
        let mut body = (&mut self.stream).take(MAX_PAGE_BYTES);
        while monotonic().since(began) < READ_TIMEOUT {
            if matches!(body.read(&mut buffer), Ok(0) | Err(_)) {
                break;
            }
        }
    }
}

const READ_TIMEOUT: Duration = Duration::from_millis(500);
/// If the page takes longer than this, a second request tests whether the whole server hangs.
const SLOW_PAGE: Duration = Duration::from_secs(5);
/// A server that answers nothing for this long is silent.
pub const SILENCE_MS: u64 = 15_000;
const SILENCE: Duration = Duration::from_millis(SILENCE_MS);
/// The longest wait for a page. It exceeds the 60 s after which nginx answers 504 for a stuck worker (the default of
/// its `proxy_read_timeout`).
const LONGEST_PAGE: Duration = Duration::from_secs(65);
/// The longest wait for a login service. `login.lua` waits as long.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REDIRECTS: usize = 5;
const MAX_PAGE_BYTES: u64 = 1 << 20;
const MAX_HEAD_BYTES: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_hints_do_not_stand_for_the_page() {
        let bytes = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\nHTTP/1.1 500 Oops\r\n\r\n".as_bytes();
        let mut response =
            PendingResponse { stream: Box::new(bytes), scheme: Scheme::Http, received_bytes: Vec::new() };
        assert_eq!(response.wait(LONGEST_PAGE), Some(VisitOutcome::ServerError(500)));
    }
}
