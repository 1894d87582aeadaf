//! The server of `skep ui`.
//!
//! Other users of the machine and the sites in the browser can reach the loopback too. So each path begins with a token.
//! A cookie would not do, because browsers send it to every port of the host (RFC 6265, 8.5).

use std::io::{self, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use super::access::Audience;
use super::connections::Connections;
use super::documents::{Documents, Reply, document, head};
use super::log::{self, LogRequest};
use super::plots;
use super::stack::{self, Selection};
use skep_base::http::Request;
use skep_base::pki::token::same_secret;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::thread;
use skep_transport::client::Dialer;

pub struct LoopbackServer {
    listener: TcpListener,
    port: u16,
    token: String,
    connections: Arc<Connections>,
    documents: Documents,
}

impl LoopbackServer {
    /// Port 0 takes a free one. `timeout` is for each connection to a manager.
    pub fn bind(port: u16, dialer: Dialer, timeout: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let port = listener.local_addr()?.port();
        let token = format!("{:016x}{:016x}", OsEntropy.next_u64(), OsEntropy.next_u64());
        let connections = Arc::new(Connections::kept(dialer, timeout));
        Ok(Self { listener, port, token, documents: Documents::new(&connections, Audience::User), connections })
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}/{}/", self.port, self.token)
    }

    /// Answers requests until the process ends.
    pub fn serve(self) -> ! {
        let server = Arc::new(self);
        loop {
            // Each thread that answers holds a clone. The page repeats a request that has failed.
            if Arc::strong_count(&server) <= MAX_ANSWERS
                && let Ok((socket, _)) = server.listener.accept()
            {
                let server = server.clone();
                let _ = thread::spawn("web-answer", move || drop(server.answer(&socket)));
            } else {
                std::thread::sleep(BUSY_PAUSE);
            }
        }
    }

    fn answer(&self, mut socket: &TcpStream) -> io::Result<()> {
        socket.set_read_timeout(Some(SOCKET_TIMEOUT))?;
        socket.set_write_timeout(Some(SOCKET_TIMEOUT))?;
        let Some(request) = Request::read(&mut BufReader::new(socket))? else { return Ok(()) };
        let query = request.query();
        let name = query.get("service").unwrap_or_default();
        let selection = query.get("stack").map_or(Selection::Service(name), Selection::Stack);
        let reply = match admit(&request, &self.token) {
            Err((status, refusal)) => Reply::text(status, refusal),
            Ok("/ui/stack.json") => {
                Reply::json(document(self.connections.read(|client| stack::read(client, selection))))
            }
            Ok("/ui/plots.json") => {
                Reply::json(document(self.connections.read(|client| plots::read(client, name, query.get("site")))))
            }
            Ok("/ui/log") => {
                let search = query.get("search").unwrap_or_default();
                let wanted =
                    LogRequest { selection, search, since_ms: query.get("since_ms").and_then(|it| it.parse().ok()) };
                match self.connections.read(|client| log::open(client, &wanted)) {
                    Ok(lines) => {
                        head(200, "application/x-ndjson").write(&mut socket)?;
                        return log::send(lines, &wanted, socket);
                    }
                    Err(error) => Reply::json(document::<()>(Err(error))),
                }
            }
            Ok(path) => self.documents.get(path),
        };
        socket.write_all(&reply.encode(true)?)
    }
}

/// Returns the path after the token, or the status and the text of a refusal.
fn admit<'a>(request: &'a Request, token: &str) -> Result<&'a str, (u16, &'static str)> {
    let authority = request.headers.get("Host").unwrap_or_default();
    let host = authority.split_once(':').map_or(authority, |(host, _)| host);
    // Another name is that of a site which has made it resolve to the loopback.
    if !matches!(host, "127.0.0.1" | "localhost") {
        return Err((403, WRONG_ADDRESS));
    }
    let parts = request.path().strip_prefix('/').and_then(|path| path.split_at_checked(token.len()));
    match parts.filter(|(given, path)| same_secret(given, token) && path.starts_with('/')) {
        None => Err((403, WRONG_ADDRESS)),
        Some(_) if request.method != "GET" => Err((405, "this page only reads\n")),
        Some((_, path)) => Ok(path),
    }
}

const WRONG_ADDRESS: &str = "forbidden: open the whole address that `skep ui` has printed\n";
const MAX_ANSWERS: usize = 32;
const BUSY_PAUSE: Duration = Duration::from_millis(50);
const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_needs_the_token_and_the_name_of_the_loopback_and_may_only_read() {
        for (method, host, target, expected) in [
            ("GET", "127.0.0.1:81", "/abc/", Ok("/")),
            ("GET", "localhost:81", "/abc/ui/log?service=web", Ok("/ui/log")),
            ("GET", "127.0.0.1:81", "/", Err(403)),
            ("GET", "127.0.0.1:81", "/abd/", Err(403)),
            ("GET", "127.0.0.1:81", "/abcd/", Err(403)),
            ("GET", "127.0.0.1:81", "/abé/", Err(403)),
            ("GET", "localhost.example.com:81", "/abc/", Err(403)),
            ("POST", "127.0.0.1:81", "/abc/", Err(405)),
        ] {
            let request = Request::new(method, target).with("Host", host);
            assert_eq!(admit(&request, "abc").map_err(|(status, _)| status), expected, "{method} {host} {target}");
        }
    }
}
