//! One HTTP exchange: a GET in, an answer out, and the connection ends.
//!
//! For probes and scrapers only: no bodies, no keep-alive, no TLS.
//! A request for the status page is only read here: another thread gets its socket and answers.

use std::io::{self, Read, Write};
use std::time::Duration;

use mio::net::TcpStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use skep_base::sys::queue::Sender;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::date::http_date;

/// The maximum size of a request head, in bytes.
const HEAD: usize = 8 << 10;
/// The maximum number of header lines.
const LINES: usize = 64;

/// The queue of status page requests (`/` and `/ui/...`).
pub type Pages = Sender<PageRequest>;

/// A request for the status page or the metrics, whose head has been read.
#[derive(Debug)]
pub struct PageRequest {
    /// The client's socket, in non-blocking mode.
    pub socket: std::net::TcpStream,
    pub path: String,
    /// False for `HEAD`.
    pub wants_body: bool,
    /// For `/metrics`: the part of the answer that the handler has made.
    pub text: String,
}

impl PageRequest {
    /// Answers with its text and `more`. A client that has not taken it all after `timeout` gets a part.
    pub fn respond(mut self, content_type: &str, more: &str, timeout: Duration) {
        let bytes = response(200, content_type, &(std::mem::take(&mut self.text) + more), self.wants_body);
        if let Err(error) = self.write_by(monotonic() + timeout, &bytes) {
            debug!("a client did not take {:.80}: {error}", self.path);
        }
    }

    /// A timeout for each write would let a reader that takes a byte at a time keep the thread.
    pub fn write_by(&mut self, deadline: Instant, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.socket.write(bytes) {
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && monotonic() < deadline => {
                    let left = Timespec::try_from(deadline.since(monotonic())).ok();
                    // The next write tells what became of the wait.
                    let _ = poll(&mut [PollFd::new(&self.socket, PollFlags::OUT)], left.as_ref());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

pub(super) fn is_page(path: &str) -> bool {
    path == "/" || path.starts_with("/ui/")
}

/// The result of parsing a request head.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Parsed {
    /// More bytes are needed.
    Incomplete,
    /// A GET of this path, without its query.
    Get(String),
    /// An invalid or unsupported request, with the status code to send.
    Refused(u16),
}

/// One HTTP request and its response.
#[derive(Debug)]
pub(super) struct Exchange {
    pub socket: TcpStream,
    pub deadline: Instant,
    head: Vec<u8>,
    answer: Vec<u8>,
    sent: usize,
}

/// The result of [`Exchange::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Wait for the next socket event or the deadline.
    Wait,
    /// The request is complete; call [`Exchange::answer`].
    Answer(Parsed),
    /// The exchange has ended; close the connection.
    Done,
}

impl Exchange {
    pub(super) const fn new(socket: TcpStream, deadline: Instant) -> Self {
        Self { socket, deadline, head: Vec::new(), answer: Vec::new(), sent: 0 }
    }

    /// Reads the request or writes the response, as far as possible without blocking.
    pub(super) fn step(&mut self, buffer: &mut [u8]) -> Step {
        self.try_step(buffer).unwrap_or(Step::Done)
    }

    fn try_step(&mut self, buffer: &mut [u8]) -> io::Result<Step> {
        if !self.answer.is_empty() {
            return self.send(buffer);
        }
        loop {
            match self.socket.read(buffer) {
                Ok(0) => return Ok(Step::Done),
                Ok(length) => self.head.extend_from_slice(&buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Step::Wait),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            }
            match parse(&self.head) {
                Parsed::Incomplete => {}
                parsed => return Ok(Step::Answer(parsed)),
            }
        }
    }

    /// Sets the answer; [`Exchange::step`] sends it.
    pub(super) fn answer(&mut self, status: u16, content_type: &str, body: &str) {
        self.answer = response(status, content_type, body, self.wants_body());
        self.head = Vec::new();
    }

    pub(super) fn into_page_request(self, path: String, text: String) -> PageRequest {
        PageRequest { wants_body: self.wants_body(), socket: self.socket.into(), path, text }
    }

    /// The `Host` of a complete request.
    pub(super) fn host(&self) -> Option<String> {
        let mut lines = [httparse::EMPTY_HEADER; LINES];
        let mut request = httparse::Request::new(&mut lines);
        request.parse(&self.head).ok()?;
        let line = request.headers.iter().find(|line| line.name.eq_ignore_ascii_case("host"))?;
        Some(String::from_utf8_lossy(line.value).into_owned())
    }

    fn wants_body(&self) -> bool {
        !self.head.trim_ascii_start().starts_with(b"HEAD ")
    }

    fn send(&mut self, buffer: &mut [u8]) -> io::Result<Step> {
        while self.sent < self.answer.len() {
            match self.socket.write(&self.answer[self.sent..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(length) => self.sent += length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Step::Wait),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if self.sent == self.answer.len() {
                self.socket.shutdown(std::net::Shutdown::Write)?;
            }
        }
        // Closing with unread input makes the kernel send a reset, which can overtake the answer. So the rest is read.
        for _ in 0..16 {
            match self.socket.read(buffer) {
                Ok(0) => return Ok(Step::Done),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Step::Wait)
    }
}

fn response(status: u16, content_type: &str, body: &str, wants_body: bool) -> Vec<u8> {
    let allow = if status == 405 { "Allow: GET, HEAD\r\n" } else { "" };
    format!(
            "HTTP/1.1 {status} {}\r\n{}Content-Type: {content_type}\r\nContent-Length: {}\r\n{allow}Connection: close\r\n\r\n{}",
            reason(status),
            date_header(wall_ms()).unwrap_or_default(),
            body.len(),
            if wants_body { body } else { "" },
        )
        .into_bytes()
}

/// Reads a request head.
pub(super) fn parse(head: &[u8]) -> Parsed {
    let mut lines = [httparse::EMPTY_HEADER; LINES];
    let mut request = httparse::Request::new(&mut lines);
    match request.parse(head) {
        Ok(httparse::Status::Complete(length)) if length > HEAD => Parsed::Refused(431),
        Ok(httparse::Status::Complete(_)) => match (request.method, request.path) {
            (Some("GET" | "HEAD"), Some(target)) => Parsed::Get(path_of(target).to_owned()),
            _ => Parsed::Refused(405),
        },
        Ok(httparse::Status::Partial) if head.len() >= HEAD => Parsed::Refused(431),
        Ok(httparse::Status::Partial) => Parsed::Incomplete,
        Err(httparse::Error::TooManyHeaders) => Parsed::Refused(431),
        Err(_) => Parsed::Refused(400),
    }
}

/// The path of a request target, which may be a whole URL (RFC 9112 section 3.2.2).
fn path_of(target: &str) -> &str {
    let target = target.split('?').next().unwrap_or(target);
    match target.split_once("://") {
        Some((scheme, rest)) if !scheme.contains('/') => rest.find('/').map_or("/", |start| &rest[start..]),
        _ => target,
    }
}

/// The `Date` line (RFC 9110 section 6.6.1).
fn date_header(now_ms: u64) -> Option<String> {
    Some(format!("Date: {}\r\n", http_date(now_ms)?))
}

/// The reason phrase of a status.
pub(super) const fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        400 => "Bad Request",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        431 => "Request Header Fields Too Large",
        503 => "Service Unavailable",
        _ => "Internal Server Error",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_short_get_is_taken() {
        let long = format!("GET /x HTTP/1.1\r\nA: {}\r\n\r\n", "a".repeat(HEAD));
        let many = format!("GET /x HTTP/1.1\r\n{}\r\n", "A: b\r\n".repeat(LINES + 1));
        for (head, expected) in [
            ("GET /metrics?name=a HTTP/1.1\r\nHost: h\r\n\r\n", Parsed::Get("/metrics".to_owned())),
            ("GET http://h:80/readyz?a=/b HTTP/1.1\r\nHost: h\r\n\r\n", Parsed::Get("/readyz".to_owned())),
            ("GET /a://b/c HTTP/1.0\r\n\r\n", Parsed::Get("/a://b/c".to_owned())),
            ("GET /healthz HTTP/1.0\r\n\r\n", Parsed::Get("/healthz".to_owned())),
            ("HEAD /readyz HTTP/1.1\r\n\r\n", Parsed::Get("/readyz".to_owned())),
            ("GET /healthz HTTP/1.1\r\nHost:", Parsed::Incomplete),
            ("POST /healthz HTTP/1.1\r\n\r\n", Parsed::Refused(405)),
            ("\u{16}\u{3}\u{1}", Parsed::Refused(400)),
            ("nonsense\r\n\r\n", Parsed::Refused(400)),
            (&long, Parsed::Refused(431)),
            (&long[..HEAD], Parsed::Refused(431)),
            (&many, Parsed::Refused(431)),
        ] {
            assert_eq!(parse(head.as_bytes()), expected, "{head:.60}");
        }
    }

    #[test]
    fn the_date_is_in_the_format_of_the_rfc() {
        assert_eq!(date_header(784_111_777_000).as_deref(), Some("Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n"));
    }
}
