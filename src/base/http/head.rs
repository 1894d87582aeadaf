//! The heads of requests and responses.

use std::io::{self, BufRead, Read, Write};

use super::{Framing, MAX_HEAD_BYTES, MAX_HEADERS, Query, ended_early, malformed, too_large};

/// The head of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub method: String,
    /// The path and the query, still percent-encoded.
    pub target: String,
    pub headers: Headers,
    /// The sender speaks HTTP/1.0: it reads no chunks, and expects the connection to close.
    pub legacy: bool,
}

impl Request {
    /// A request without headers. HTTP/1.1 servers require `Host`.
    pub fn new(method: &str, target: impl Into<String>) -> Request {
        Request { method: method.to_owned(), target: target.into(), headers: Headers::default(), legacy: false }
    }

    /// Sets a header.
    pub fn with(mut self, name: &str, value: impl ToString) -> Request {
        self.headers.set(name, value);
        self
    }

    /// Reads a head. Returns `None` if the connection closed between two requests.
    pub fn read(reader: &mut impl BufRead) -> io::Result<Option<Request>> {
        let Some(bytes) = read_head(reader)? else { return Ok(None) };
        let mut slots = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut parsed = httparse::Request::new(&mut slots);
        complete(parsed.parse(&bytes))?;
        Ok(Some(Request {
            method: parsed.method.unwrap_or_default().to_owned(),
            target: origin_form(parsed.path.unwrap_or_default()),
            legacy: parsed.version == Some(0),
            headers: Headers::from_parsed(parsed.headers),
        }))
    }

    /// Writes the head in one call. Refuses text that would end a line or the target.
    pub fn write(&self, writer: &mut impl Write) -> io::Result<()> {
        let word = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte > b' ' && byte != 0x7f);
        if !word(&self.method) || !word(&self.target) {
            return Err(malformed("a space or control character in the request line"));
        }
        let version = if self.legacy { "1.0" } else { "1.1" };
        self.headers.write(format!("{} {} HTTP/{version}\r\n", self.method, self.target), writer)
    }

    /// The target without its query, still percent-encoded.
    pub fn path(&self) -> &str {
        self.target.split_once('?').map_or(&self.target, |(path, _)| path)
    }

    pub fn query(&self) -> Query {
        Query::parse(self.target.split_once('?').map_or("", |(_, query)| query))
    }

    /// How the body ends.
    pub fn framing(&self) -> io::Result<Framing> {
        Ok(self.headers.framing()?.unwrap_or(Framing::Length(0)))
    }

    /// Whether the sender may send another request on the connection.
    pub fn keep_alive(&self) -> bool {
        !self.legacy && !self.headers.has_token("Connection", "close")
    }
}

/// The head of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub headers: Headers,
}

impl Response {
    pub fn new(status: u16) -> Response {
        Response { status, headers: Headers::default() }
    }

    /// Sets a header.
    pub fn with(mut self, name: &str, value: impl ToString) -> Response {
        self.headers.set(name, value);
        self
    }

    /// Reads a head, which may be an interim one such as `100 Continue`.
    pub fn read(reader: &mut impl BufRead) -> io::Result<Response> {
        let bytes = read_head(reader)?.ok_or_else(ended_early)?;
        let mut slots = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut parsed = httparse::Response::new(&mut slots);
        complete(parsed.parse(&bytes))?;
        Ok(Response { status: parsed.code.unwrap_or_default(), headers: Headers::from_parsed(parsed.headers) })
    }

    /// Writes the head in one call. Refuses text that would end a line.
    pub fn write(&self, writer: &mut impl Write) -> io::Result<()> {
        self.headers.write(format!("HTTP/1.1 {:03} {}\r\n", self.status, reason(self.status)), writer)
    }

    /// How the body of this answer to a request with `method` ends.
    pub fn framing(&self, method: &str) -> io::Result<Framing> {
        if method == "HEAD" || matches!(self.status, 100..=199 | 204 | 304) {
            return Ok(Framing::Length(0));
        }
        Ok(self.headers.framing()?.unwrap_or(Framing::UntilClose))
    }
}

/// Header lines in order. Names match without case.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers(Vec<(String, String)>);

impl Headers {
    /// The first value of a header.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    /// Replaces all values of a header.
    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.remove(name);
        self.0.push((name.to_owned(), value.to_string()));
    }

    pub fn remove(&mut self, name: &str) {
        self.0.retain(|(key, _)| !key.eq_ignore_ascii_case(name));
    }

    /// Whether a comma-separated header holds `token`.
    pub fn has_token(&self, name: &str, token: &str) -> bool {
        self.all(name).flat_map(|value| value.split(',')).any(|item| item.trim().eq_ignore_ascii_case(token))
    }

    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    fn from_parsed(parsed: &[httparse::Header<'_>]) -> Headers {
        let text = |header: &httparse::Header<'_>| String::from_utf8_lossy(header.value).into_owned();
        Headers(parsed.iter().map(|header| (header.name.to_owned(), text(header))).collect())
    }

    /// Refuses a head with two framings: a proxy and its server could disagree on where the body ends.
    fn framing(&self) -> io::Result<Option<Framing>> {
        let encodings: Vec<&str> = self.all("Transfer-Encoding").collect();
        let lengths: Vec<&str> = self.all("Content-Length").collect();
        match (encodings.as_slice(), lengths.as_slice()) {
            ([], []) => Ok(None),
            ([encoding], []) if encoding.eq_ignore_ascii_case("chunked") => Ok(Some(Framing::Chunked)),
            ([], [length]) => match length.parse() {
                Ok(bytes) if !length.starts_with('+') => Ok(Some(Framing::Length(bytes))),
                _ => Err(malformed("Content-Length is not a number")),
            },
            _ => Err(malformed("a body needs one Content-Length, or Transfer-Encoding: chunked")),
        }
    }

    fn write(&self, mut head: String, writer: &mut impl Write) -> io::Result<()> {
        for (name, value) in &self.0 {
            if name.contains(['\r', '\n', ':']) || value.contains(['\r', '\n', '\0']) {
                return Err(malformed(format_args!("a line break in the header {name:?}")));
            }
            head.extend([name, ": ", value, "\r\n"]);
        }
        head.push_str("\r\n");
        writer.write_all(head.as_bytes())
    }
}

/// Shows names only, since values can be credentials.
impl std::fmt::Debug for Headers {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

/// The path and the query of a target, which may be a whole URL (RFC 9112 section 3.2.2).
fn origin_form(target: &str) -> String {
    let is_http = |scheme: &str| scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    let Some((_, rest)) = target.split_once("://").filter(|(scheme, _)| is_http(scheme)) else {
        return target.to_owned();
    };
    let path = &rest[rest.find(['/', '?']).unwrap_or(rest.len())..];
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

/// Reads up to the empty line that ends a head. Empty lines before the head are allowed.
fn read_head(reader: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut head = Vec::new();
    let mut started = false;
    loop {
        let start = head.len();
        reader.by_ref().take((MAX_HEAD_BYTES + 1 - start) as u64).read_until(b'\n', &mut head)?;
        match &head[start..] {
            _ if head.len() > MAX_HEAD_BYTES => return Err(too_large("the HTTP head", MAX_HEAD_BYTES)),
            b"" if !started => return Ok(None),
            b"\r\n" | b"\n" if started => return Ok(Some(head)),
            b"\r\n" | b"\n" => {}
            [.., b'\n'] => started = true,
            _ => return Err(ended_early()),
        }
    }
}

fn complete(result: httparse::Result<usize>) -> io::Result<()> {
    match result {
        Ok(httparse::Status::Complete(_)) => Ok(()),
        Ok(httparse::Status::Partial) => Err(malformed("an incomplete head")),
        Err(httparse::Error::TooManyHeaders) => {
            Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("more than {MAX_HEADERS} HTTP headers")))
        }
        Err(error) => Err(malformed(error)),
    }
}

fn reason(status: u16) -> &'static str {
    match status {
        100 => "Continue",
        101 => "Switching Protocols",
        200 => "OK",
        201 => "Created",
        204 => "No Content",
        304 => "Not Modified",
        400 => "Bad Request",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        409 => "Conflict",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        507 => "Insufficient Storage",
        _ => "Status",
    }
}
