//! Requests a page of a server as HAProxy would for a visitor. Only the status of the answer is parsed.

use std::io::{self, ErrorKind, Read, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use serde::{Deserialize, Serialize};

use super::probe;
use super::protocol::Site;
use super::sites::{is_host, is_path};
use skep_base::outbound::tls;
use skep_base::sys::time::monotonic;
use skep_base::types::workload::https::route::{HttpRoute, Login, ProbePath, Scheme, Target};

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
}

/// The result of a visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VisitOutcome {
    /// The server has answered, and the status is not a server error. A visit without a path has this outcome if its
    /// connect succeeds.
    Works,
    ServerError,
    /// The request for the page has timed out, although the server has answered a second, trivial request.
    Stalled,
    /// The server accepts connections, and answers nothing.
    Silent,
    /// The connection has failed, or has ended without an HTTP response. A probe must find out why.
    Closed,
}

impl Visit {
    /// Returns the visit for a site. A redirect has none, and neither has a site whose host or path is invalid.
    pub fn of(site: &Site) -> Option<Self> {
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
        Some(Self { scheme, is_named, host, path, prefix, ..Self::default() })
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
        let mut response = self.send(address, self.path.as_deref()?).ok()?;
        response.wait(LOGIN_TIMEOUT)?;
        response.status()
    }

    /// Visits the server at `address`. It blocks for up to [`LONGEST_PAGE`].
    pub fn run(&self, address: SocketAddr) -> VisitOutcome {
        // A visit without a path only connects.
        let Some(path) = &self.path else {
            return match TcpStream::connect_timeout(&address, probe::TIMEOUT) {
                Ok(_) => VisitOutcome::Works,
                Err(_) => VisitOutcome::Closed,
            };
        };

        // Request the page. Most pages arrive during this first wait.
        let Ok(mut page_response) = self.send(address, path) else { return VisitOutcome::Closed };
        if let Some(outcome) = page_response.wait(SLOW_PAGE) {
            return outcome;
        }

        // Either the page is slow, or the whole server hangs. Send a trivial request to find out, and go on waiting.
        let trivial_response = self.send(address, probe::PATH);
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
    fn send(&self, address: SocketAddr, path: &str) -> io::Result<PendingResponse> {
        let mut socket = TcpStream::connect_timeout(&address, probe::TIMEOUT)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        socket.set_write_timeout(Some(probe::TIMEOUT))?;
        let request = self.request(path, socket.local_addr()?);
        let stream: Box<dyn Read> = match self.scheme {
            Scheme::Http => {
                socket.write_all(request.as_bytes())?;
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
                connection.writer().write_all(request.as_bytes())?;
                Box::new(StreamOwned::new(connection, socket))
            }
        };
        Ok(PendingResponse { stream, scheme: self.scheme, received_bytes: Vec::new() })
    }

    /// Renders the request, with the `X-Forwarded-*` headers that HAProxy would add. Without those headers, many
    /// applications would only redirect to HTTPS, and the request would not test their database.
    fn request(&self, path: &str, local_address: SocketAddr) -> String {
        let Self { host, prefix, asked_path, .. } = self;
        let mut ip = local_address.ip();
        let mut more = if prefix.is_empty() { String::new() } else { format!("x-forwarded-prefix: {prefix}\r\n") };
        if !asked_path.is_empty() {
            // A login service may admit the node's own network without a login, so the visitor gets an address that
            // is reserved for documentation (RFC 5737).
            ip = [192, 0, 2, 1].into();
            more += &format!(
                "x-forwarded-method: GET\r\nx-forwarded-uri: {asked_path}\r\n\
                 x-original-method: GET\r\nx-original-url: https://{host}{asked_path}\r\n"
            );
        }
        // A login service is asked in the version that `login.lua` uses, because some servers refuse that.
        let version = if asked_path.is_empty() { "1.1" } else { "1.0" };
        format!(
            "GET {path} HTTP/{version}\r\nhost: {host}\r\nuser-agent: skep\r\naccept: */*\r\nconnection: close\r\n\
             x-forwarded-proto: https\r\nx-forwarded-host: {host}\r\nx-forwarded-for: {ip}\r\nx-real-ip: {ip}\r\n{more}\r\n"
        )
    }
}

/// Whether the status shows a failure of the server. 501 and 505 are no failures, because a working server also uses
/// them to refuse a method or a version (RFC 9110, section 15.6).
pub const fn is_server_error(status: u16) -> bool {
    matches!(status, 500 | 502..=504 | 506..=599)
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
                return Some(VisitOutcome::Works);
            }
            self.received_bytes.extend_from_slice(&buffer[..length]);
        }

        self.drain();
        Some(match self.status() {
            Some(status) if is_server_error(status) => VisitOutcome::ServerError,
            Some(_) => VisitOutcome::Works,
            // The answer is not HTTP.
            None => VisitOutcome::Closed,
        })
    }

    /// Removes each complete interim response from the start of the received bytes.
    fn drop_interim_responses(&mut self) {
        const END_OF_HEAD: &[u8] = b"\r\n\r\n";
        while self.starts_with_interim_response() {
            let end_position = self.received_bytes.windows(END_OF_HEAD.len()).position(|bytes| bytes == END_OF_HEAD);
            // The rest of this interim response has not arrived yet.
            let Some(end_position) = end_position else { return };
            self.received_bytes.drain(..end_position + END_OF_HEAD.len());
        }
    }

    /// Whether the received bytes start with an interim response, such as 103 Early Hints (RFC 9110, section 15.2).
    /// 101 Switching Protocols counts as final, because no other response follows it.
    fn starts_with_interim_response(&self) -> bool {
        matches!(self.status(), Some(100 | 102..200))
    }

    /// Whether the caller can stop reading, because the status of the final response has arrived or will never arrive.
    fn has_received_enough(&self) -> bool {
        if self.starts_with_interim_response() {
            // Give up on an interim response that does not end.
            return self.received_bytes.len() > MAX_HEAD_BYTES;
        }
        self.received_bytes.len() >= "HTTP/1.1 200".len()
    }

    /// Returns the status code if the received bytes start like `HTTP/1.1 200`.
    fn status(&self) -> Option<u16> {
        let after_major_version = self.received_bytes.strip_prefix(b"HTTP/1.")?;
        // The three digits follow the minor version and a space.
        let digits = after_major_version.get(2..5)?;
        str::from_utf8(digits).ok()?.parse().ok()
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
        assert_eq!(response.wait(LONGEST_PAGE), Some(VisitOutcome::ServerError));
    }
}
