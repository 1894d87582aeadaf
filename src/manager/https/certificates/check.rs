//! The leader's own check of a host. It fetches a challenge from each address of the name, as the authority will
//! (RFC 8555 section 8.3), and so finds faults without using up a failed validation. It follows the redirects that
//! Let's Encrypt follows (va/http.go in Boulder), and like Boulder it accepts any certificate after one.
//!
//! A failed check is no proof: the leader may resolve the name differently, or be unable to reach its own public
//! address. Only the status of an answer and the server of a redirect are ever quoted, because the name may lead to any
//! server.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use ureq::http::Uri;

use super::jobs::JobFailure;
use skep_base::outbound::{self, head, printable, tls};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::describe;
use skep_base::sys::lookup;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::https::certificate::OrderCause;
use skep_base::types::workload::https::status::is_public;
use skep_base::types::workload::https::{HTTP_PORT, HTTPS_PORT};

/// The only ports to which an authority connects.
#[derive(Clone, Copy)]
pub struct Ports {
    pub http: u16,
    pub https: u16,
}

impl Ports {
    pub const STANDARD: Self = Self { http: HTTP_PORT, https: HTTPS_PORT };

    fn of(self, url: &Uri) -> u16 {
        url.port_u16().unwrap_or(if is_tls(url) { self.https } else { self.http })
    }
}

/// Succeeds if the host's addresses answer a made-up challenge with the account's `thumbprint`.
pub fn check(host: &str, ports: Ports, thumbprint: &str) -> Result<(), JobFailure> {
    let addresses = addresses_of(host);
    let mut has_correct_answer = false;
    let mut skipped_address_failure = None;
    for &ip in addresses.iter().take(MAX_ADDRESSES) {
        let token = format!("skep-{:032x}", OsEntropy.next_u128());
        let Ok(url) = format!("http://{host}/.well-known/acme-challenge/{token}").parse::<Uri>() else { break };
        let expected = format!("{token}.{thumbprint}");
        let deadline = monotonic() + TOTAL_TIMEOUT;
        let visit = Visit { host, ip, own_addresses: &addresses, ports, expected, deadline };
        match visit.fetch(ip, &url) {
            Ok(reply) => {
                visit.follow(url, reply)?;
                has_correct_answer = true;
            }
            Err(error) => {
                let detail = format!("the leader cannot reach port {} of {host} ({ip}): {}", ports.http, why(&error));
                let failure = JobFailure::new(OrderCause::PortClosed, detail);
                // A leader without IPv6 skips an IPv6 address, because the authority may still reach that address.
                let is_skipped = ip.is_ipv6() && lacks_family(&error);
                if !is_skipped {
                    return Err(failure);
                }
                skipped_address_failure = Some(failure);
            }
        }
    }

    if has_correct_answer {
        return Ok(());
    }
    // Either all addresses were skipped, or the host has none.
    match skipped_address_failure {
        Some(failure) => Err(failure),
        None => Err(JobFailure::new(OrderCause::NoAddress, format!("the leader finds no address for {host}"))),
    }
}

/// The requests for one challenge, which begin at one address of the host.
struct Visit<'a> {
    host: &'a str,
    ip: IpAddr,
    /// All addresses of the host.
    own_addresses: &'a [IpAddr],
    ports: Ports,
    /// The text of the right answer.
    expected: String,
    deadline: Instant,
}

/// How a server has answered the request for a challenge.
enum Reply {
    Expected,
    /// The answer is a redirect with this `Location`.
    Redirect(String),
    /// The answer is wrong. The text describes the answer for an error message.
    Wrong(String),
}

impl Visit<'_> {
    /// Judges the reply to `url`, after following its redirects.
    fn follow(&self, mut url: Uri, mut reply: Reply) -> Result<(), JobFailure> {
        let mut visited = Vec::new();
        loop {
            let location = match reply {
                Reply::Expected => return Ok(()),
                Reply::Redirect(location) => location,
                Reply::Wrong(answer) => {
                    let way = if visited.is_empty() { String::new() } else { format!(" and on to {}", server(&url)) };
                    let detail =
                        format!("{} leads to {}{way}, which answers a challenge with {answer}", self.host, self.ip);
                    return Err(JobFailure::new(OrderCause::PointsElsewhere, detail));
                }
            };
            let next = outbound::join(&url, &location).ok_or_else(|| self.bad_redirect("to a malformed URL"))?;
            visited.push(url);
            if visited.contains(&next) {
                return Err(self.bad_redirect("in a loop"));
            }
            if visited.len() > MAX_REDIRECTS {
                return Err(self.bad_redirect(&format!("more than {MAX_REDIRECTS} times")));
            }
            let ip = self.destination(&next)?;
            reply = self.fetch(ip, &next).map_err(|error| {
                self.bad_redirect(&format!("to {}, which the leader cannot reach: {}", server(&next), why(&error)))
            })?;
            url = next;
        }
    }

    /// Returns the address for the target of a redirect, or says why an authority would not go there.
    fn destination(&self, url: &Uri) -> Result<IpAddr, JobFailure> {
        let refused = |reason: &str| self.bad_redirect(&format!("to {}, {reason}", server(url)));
        if ![self.ports.http, self.ports.https].contains(&self.ports.of(url)) {
            return Err(refused("but an authority connects only to the ports 80 and 443"));
        }
        if url.path().len() > MAX_PATH_BYTES {
            return Err(refused("with a path that is too long"));
        }
        let name = bare_host(url);
        if name.eq_ignore_ascii_case(self.host) {
            return Ok(self.ip);
        }
        // The server that redirects may be anybody's, so it must not send the leader into a private network.
        let is_allowed = |ip: &IpAddr| is_public(ip.to_canonical()) || self.own_addresses.contains(ip);
        addresses_of(name).into_iter().find(is_allowed).ok_or_else(|| refused("which has no public address"))
    }

    fn bad_redirect(&self, how: &str) -> JobFailure {
        let detail = format!("{} leads to {}, which redirects a challenge {how}", self.host, self.ip);
        JobFailure::new(OrderCause::BadRedirect, detail)
    }

    /// Sends one request to `ip`.
    fn fetch(&self, ip: IpAddr, url: &Uri) -> io::Result<Reply> {
        let stream = TcpStream::connect_timeout(&SocketAddr::new(ip, self.ports.of(url)), TIMEOUT)?;
        let socket = Socket { stream, deadline: self.deadline.min(monotonic() + TIMEOUT) };
        if !is_tls(url) {
            return self.exchange(socket, url);
        }
        let name = ServerName::try_from(bare_host(url).to_owned()).map_err(io::Error::other)?;
        let config = Arc::new(tls::trusting(None).with_no_client_auth());
        let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
        self.exchange(StreamOwned::new(connection, socket), url)
    }

    fn exchange(&self, mut stream: impl Read + Write, url: &Uri) -> io::Result<Reply> {
        let agent = concat!("skep/", env!("CARGO_PKG_VERSION"));
        let host = url.authority().map_or("", |authority| authority.as_str());
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let line = format!("GET {}{query} HTTP/1.1", url.path());
        stream.write_all(&head::request(&line, [("Host", host), ("User-Agent", agent), ("Accept", "*/*")]))?;
        stream.flush()?;

        // Read until the answer can be judged, the buffer is full, or the connection ends.
        let mut answer = vec![0; MAX_ANSWER_BYTES];
        let mut length = 0;
        while length < answer.len() {
            match stream.read(&mut answer[length..]) {
                Ok(0) if length == 0 => return Err(io::Error::other("the connection is closed without an answer")),
                Err(error) if length == 0 => return Err(error),
                // Part of an answer has arrived, so the server is reachable and has answered wrongly.
                Ok(0) | Err(_) => break,
                Ok(bytes_read) => length += bytes_read,
            }
            let received = &answer[..length];
            let Some(head_length) = head::length(received) else { continue };
            let body = String::from_utf8_lossy(&received[head_length..]);
            match (head::status(received), head::values(received, "location").next()) {
                (Some(200), _) if body.contains(&self.expected) => return Ok(Reply::Expected),
                (Some(301 | 302 | 307 | 308), Some(location)) => return Ok(Reply::Redirect(location.to_owned())),
                _ => {}
            }
        }

        let description = match head::status(&answer[..length]) {
            Some(200) => "another page".to_owned(),
            Some(status) => format!("status {status}"),
            None => "something other than HTTP".to_owned(),
        };
        Ok(Reply::Wrong(description))
    }
}

/// A connection whose reads and writes all end by one deadline, however slowly the server sends its bytes.
struct Socket {
    stream: TcpStream,
    deadline: Instant,
}

impl Socket {
    fn time_left(&self) -> io::Result<Option<Duration>> {
        let time_left = self.deadline.since(monotonic());
        if time_left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(Some(time_left)) }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.time_left()?)?;
        self.stream.read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.time_left()?)?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// Returns the addresses in a fixed order, so that a name with several faults always gets the same verdict.
fn addresses_of(name: &str) -> Vec<IpAddr> {
    let mut addresses = lookup::host(name).unwrap_or_default();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

fn is_tls(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

fn bare_host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Returns the URL without its path, for a message.
fn server(url: &Uri) -> String {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    printable(&format!("{}://{authority}", url.scheme_str().unwrap_or_default()))
}

fn why(error: &io::Error) -> String {
    let is_timeout = matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock);
    if is_timeout { "no answer".to_owned() } else { describe(error) }
}

/// Whether a connect has failed because this node has no address or route for the IP version that was tried.
fn lacks_family(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable)
        || error.raw_os_error() == Some(libc::EAFNOSUPPORT)
}

/// The timeout for a connect, and again for the answer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for one address, with all its redirects.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_ADDRESSES: usize = 16;
/// The head of a CDN's answer can have several kilobytes.
const MAX_ANSWER_BYTES: usize = 16 << 10;
/// Boulder's `maxRedirect`.
const MAX_REDIRECTS: usize = 10;
/// Boulder's `maxPathSize`.
const MAX_PATH_BYTES: usize = 2000;
