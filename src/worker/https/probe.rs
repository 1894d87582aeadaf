//! Probes a server as HAProxy would reach it. The result tells a wrong port, a lost node and a wrong scheme apart.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use skep_base::outbound::head;
use skep_base::types::workload::https::route::Scheme;

/// Describes one test of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub address: SocketAddr,
    pub scheme: Scheme,
    /// The host name for the probe's request. With `None`, the probe only connects, which leaves no line in the
    /// server's log.
    pub host: Option<String>,
    /// The path prefix of the requests that the server gets from its route, without a final slash.
    pub path: String,
    /// Whether the server gets longer to answer, because it was silent last time.
    pub has_long_timeout: bool,
}

/// How a probe has failed. If a route's servers fail in different ways, the variant that comes last here is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeFailure {
    /// The server accepts the connection, and does not answer in time.
    Silent,
    Unreachable,
    Refused,
    /// The server accepts the connection and closes it, as a relay does when its own connect is refused.
    Closed,
    WrongScheme,
}

/// How a server has reacted to the first bytes that a probe has sent.
enum Reply {
    /// The first bytes of the server's answer. There is at least one.
    Bytes(Vec<u8>),
    /// The server has closed the connection without an answer.
    Closed,
    /// The server has sent nothing in time.
    Silent,
}

impl Probe {
    /// Runs the probe. It blocks for up to several seconds.
    pub fn run(&self) -> Result<(), ProbeFailure> {
        // A probe without a host only connects.
        let Some(host) = &self.host else { return self.connect().map(drop) };

        let mut reply = self.greet(self.scheme, host)?;
        // Some servers close the connection for an unknown path, as nginx does with `return 444`. They get a second
        // request, for the route's own path.
        if self.scheme == Scheme::Http && matches!(reply, Reply::Closed) {
            reply = self.exchange(&request("GET", &format!("{}/", self.path), host))?;
        }

        match reply {
            Reply::Bytes(answer) => self.check_answer(&answer, host),
            Reply::Closed if self.answers_in_other_scheme(host) => Err(ProbeFailure::WrongScheme),
            Reply::Closed => Err(ProbeFailure::Closed),
            Reply::Silent => Err(ProbeFailure::Silent),
        }
    }

    /// Whether the server speaks any scheme other than the one that its route names.
    fn answers_in_other_scheme(&self, host: &str) -> bool {
        let mut schemes = [Scheme::Http, Scheme::Https, Scheme::H2c].into_iter();
        schemes.any(|scheme| scheme != self.scheme && self.answers_in(scheme, host))
    }

    /// Checks that the first bytes of the server's answer are in the scheme that its route names.
    fn check_answer(&self, answer: &[u8], host: &str) -> Result<(), ProbeFailure> {
        // `HTTP/1.1 400` may come from a server that expects TLS, or from one that merely dislikes the request. A TLS
        // handshake tells the two apart.
        let is_bad_request = self.scheme == Scheme::Http && head::status(answer) == Some(400);
        if is_bad_request && self.answers_in(Scheme::Https, host) {
            return Err(ProbeFailure::WrongScheme);
        }
        if speaks(self.scheme, answer) { Ok(()) } else { Err(ProbeFailure::WrongScheme) }
    }

    /// Whether the server speaks `scheme`. The test opens a new connection, and sends that scheme's first bytes.
    fn answers_in(&self, scheme: Scheme, host: &str) -> bool {
        matches!(self.greet(scheme, host), Ok(Reply::Bytes(answer)) if speaks(scheme, &answer))
    }

    fn connect(&self) -> Result<TcpStream, ProbeFailure> {
        TcpStream::connect_timeout(&self.address, TIMEOUT).map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset => ProbeFailure::Refused,
            _ => ProbeFailure::Unreachable,
        })
    }

    /// Sends the first bytes that a client of this scheme would send, and returns the server's reaction.
    fn greet(&self, scheme: Scheme, host: &str) -> Result<Reply, ProbeFailure> {
        let greeting = match scheme {
            Scheme::Http => request("HEAD", PATH, host),
            Scheme::Https => client_hello(host).unwrap_or_default(),
            Scheme::H2c => H2_PREFACE.to_vec(),
        };
        self.exchange(&greeting)
    }

    /// Sends `greeting` on a new connection, and returns the server's reaction. Only a failed connect is an error.
    fn exchange(&self, greeting: &[u8]) -> Result<Reply, ProbeFailure> {
        let mut stream = self.connect()?;
        let mut answer = [0; 1024];
        let timeout = if self.has_long_timeout { LONG_TIMEOUT } else { TIMEOUT };
        let sent = stream.set_read_timeout(Some(timeout)).and_then(|()| stream.write_all(greeting));
        let received = sent.and_then(|()| stream.read(&mut answer));
        Ok(match received {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                Reply::Silent
            }
            Ok(0) | Err(_) => Reply::Closed,
            Ok(length) => Reply::Bytes(answer[..length].to_vec()),
        })
    }
}

fn request(method: &str, path: &str, host: &str) -> Vec<u8> {
    head::request(&format!("{method} {path} HTTP/1.1"), [("host", host), ("user-agent", "skep")])
}

/// Whether these bytes are the start of an answer in this scheme.
fn speaks(scheme: Scheme, answer: &[u8]) -> bool {
    match scheme {
        // The answer begins with `HTTP/1.`, or with as much of that text as has arrived.
        Scheme::Http => !answer.is_empty() && answer.iter().zip(b"HTTP/1.").all(|(one, other)| one == other),
        // The answer is a TLS record that holds an alert (0x15) or a handshake message (0x16).
        Scheme::Https => matches!(answer, [0x15 | 0x16, 3, ..]),
        // The answer is a SETTINGS frame, whose type is 4.
        Scheme::H2c => matches!(answer, [0, _, _, 4, ..]),
    }
}

/// Returns the first message of a TLS handshake with this host.
#[allow(deprecated, reason = "ring lacks post-quantum key exchange, but is the provider that skep has")]
fn client_hello(host: &str) -> Option<Vec<u8>> {
    let builder = rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().ok()?;
    let config = builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();

    // A host that is not a valid TLS server name is replaced, because any name serves to test the scheme.
    let name = rustls::pki_types::ServerName::try_from(host.to_owned()).or_else(|_| "localhost".try_into()).ok()?;

    // A new connection has its first message ready to be written.
    let mut connection = rustls::ClientConnection::new(config.into(), name).ok()?;
    let mut hello = Vec::new();
    connection.write_tls(&mut hello).ok()?;
    Some(hello)
}

/// A client of HTTP/2 begins with these bytes, which end in empty settings (RFC 9113, section 3.4).
pub const H2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The path that probes request. Any status counts as an answer, so it need not exist.
pub const PATH: &str = "/.well-known/skep/probe";
/// The timeout of a connect and of an answer. It is long enough for one lost packet to be sent again.
pub const TIMEOUT: Duration = Duration::from_millis(1500);
const LONG_TIMEOUT: Duration = Duration::from_secs(5);
