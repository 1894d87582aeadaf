//! Keeps the request counters of each route and the access log. HAProxy sends a line for each request to a socket.
//!
//! The shim runs as root, so it avoids parsing text from clients: the `log-format` in `head.cfg` writes all such text
//! in hexadecimal. HAProxy drops lines while the socket's buffer is full.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::net::{RecvFlags, sockopt};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::login;
use super::loops::{Exchange, Loops, Sender};
use super::protocol::Site;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::wall_ms;
use skep_base::sys::wake::Wake;
use skep_base::types::ObjectId;
use skep_base::types::workload::https::entry::{AccessLine, AccessPage, LATENCY_BOUNDS_MS, Traffic};

/// The request counters and the access log of an entry node.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Log {
    pub traffic: Traffic,
    /// The latest requests, oldest first.
    lines: VecDeque<AccessLine>,
    /// The number that the next line will get.
    next: u64,
    /// For each server address: the task at that address, and when that task was last one of HAProxy's servers.
    #[serde(skip)]
    tasks: BTreeMap<SocketAddr, (ObjectId, u64)>,
    #[serde(skip)]
    observations: Observations,
    #[serde(skip)]
    pub loops: Loops,
}

/// What the logged requests have shown about the servers, since [`Log::take_observations`] was last called.
#[derive(Debug, Default)]
pub struct Observations {
    /// The servers that have answered a request.
    pub answered: BTreeSet<SocketAddr>,
    /// The servers that have closed a connection without an answer, or whose answer was not HTTP.
    pub misbehaved: BTreeSet<SocketAddr>,
    /// The routes that have had a request. The value is `true` if a connect to one of the route's servers has failed.
    pub routes: BTreeMap<String, bool>,
    /// The first few responses of each route.
    pub samples: BTreeMap<String, Vec<Sample>>,
    /// The routes whose login service has refused a request, and so answers.
    pub login_refusals: BTreeSet<String>,
    /// The routes whose login service has refused a request with 404.
    pub logins_not_found: BTreeSet<String>,
    /// For each route, the number of requests whose login could not be checked.
    pub login_failures: BTreeMap<String, u32>,
}

/// Describes the response to a request that has reached a task.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub task: ObjectId,
    /// A hash of the method and the path without its ids, so that `/order/1` and `/order/2` are one request.
    pub request: u64,
    /// Whether the path names a file that a web server can send without its application.
    pub is_static: bool,
    pub status: u16,
}

impl Sample {
    pub fn new(task: ObjectId, method: &str, path: &str, status: u16) -> Self {
        let mut request = xxh3_64(method.as_bytes());
        for segment in path.split('/') {
            let is_id = segment.bytes().any(|byte| byte.is_ascii_digit());
            let word = if is_id { "0" } else { segment };
            request = xxh3_64_with_seed(word.as_bytes(), request);
        }
        let extension = path.rsplit_once('.').map_or("", |(_, extension)| extension);
        let is_static = STATIC_EXTENSIONS.split(' ').any(|known| known.eq_ignore_ascii_case(extension));
        Self { task, request, is_static, status }
    }
}

impl Log {
    /// Adds counters for the new routes of `sites`, and drops the counters of routes that are gone.
    pub fn set_sites(&mut self, sites: &[Site]) {
        self.loops.set_sites(sites);
        let mut previous_traffic = std::mem::take(&mut self.traffic);
        for site in sites {
            let address = site.route.address();
            let mut traffic = previous_traffic.remove(&address).unwrap_or_default();
            traffic.service_name.clone_from(&site.service_name);
            self.traffic.insert(address, traffic);
        }
    }

    /// Records which task has each address. An entry is kept for ten seconds after its server was removed, because log
    /// lines about that server may still be unread.
    pub fn note_servers(&mut self, servers: impl Iterator<Item = (SocketAddr, ObjectId)>, now_ms: u64) {
        self.tasks.extend(servers.map(|(address, task)| (address, (task, now_ms))));
        self.tasks.retain(|_, (_, seen_ms)| now_ms < *seen_ms + 10_000);
    }

    pub fn take_observations(&mut self) -> Observations {
        std::mem::take(&mut self.observations)
    }

    /// Returns up to `limit` lines, from line number `from` on. Without `from`, returns the last `limit` lines. If
    /// `routes` is not empty, only lines of those routes are returned.
    pub fn page(&self, from: Option<u64>, limit: usize, routes: &[String]) -> AccessPage {
        let oldest_number = self.next - self.lines.len() as u64;
        let start_number = match from {
            Some(number) if number <= self.next => number,
            // A number beyond the end of this log comes from an earlier shim's log. Reading then starts over.
            Some(_) | None => oldest_number,
        };

        // Find the matching lines, each with its number.
        let mut matching_lines = Vec::new();
        for (number, line) in (oldest_number..).zip(&self.lines) {
            let is_of_named_route = line.route.as_ref().is_some_and(|route| routes.contains(route));
            if number >= start_number && (routes.is_empty() || is_of_named_route) {
                matching_lines.push((number, line));
            }
        }

        // Cut out the page.
        let skipped_count = if from.is_some() { 0 } else { matching_lines.len().saturating_sub(limit) };
        let remaining_lines = &matching_lines[skipped_count..];
        let lines = remaining_lines.iter().take(limit).map(|(_, line)| (*line).clone()).collect();

        // The next page begins at the first matching line that has not fitted, or else at the end of the log.
        let next = remaining_lines.get(limit).map_or(self.next, |(number, _)| *number);
        AccessPage { lines, next, missed: oldest_number.saturating_sub(start_number) }
    }

    /// Adds one log line from HAProxy to the counters and to the access log. Returns `None` if the line does not
    /// describe a request, as with the line for a failed TLS handshake.
    pub fn record(&mut self, line: &[u8], at_ms: u64) -> Option<()> {
        let mut line = LogLine::parse(line)?;
        // A route that is no longer in the plan is treated as no route.
        line.route = line.route.filter(|route| self.traffic.contains_key(*route));
        let task = line.server.and_then(|server| self.tasks.get(&server)).map(|(task, _)| *task);

        if let Some(route) = line.route {
            self.count(route, &line);
            self.observations.note_route(route, task, &line);
        }
        if let Some(server) = line.server
            && task.is_some()
        {
            self.observations.note_server(server, &line);
        }
        if let Some(exchange) = line.exchange() {
            self.loops.on_exchange(&exchange, at_ms);
        }

        let error = match line.backend {
            login::REFUSED => Some("the login service has not admitted the request"),
            login::FAILED => Some("the login service has given no usable answer"),
            _ => error(line.termination, line.status, line.has_server),
        };
        if self.lines.len() >= MAX_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(AccessLine {
            at_ms,
            client: line.client,
            method: line.method,
            host: line.host,
            path: line.path,
            status: line.status,
            bytes: line.bytes,
            duration_ms: line.duration_ms,
            route: line.route.map(str::to_owned),
            task,
            error: error.map(str::to_owned),
        });
        self.next += 1;
        Some(())
    }

    /// Adds a response to the counters of its route.
    fn count(&mut self, route: &str, line: &LogLine<'_>) {
        // Status 0 means that there was no valid response.
        if line.status == 0 {
            return;
        }
        let Some(traffic) = self.traffic.get_mut(route) else { return };

        // `responses` has one counter for each class of status, from 1xx to 5xx.
        let status_class = usize::from(line.status) / 100;
        traffic.responses[status_class - 1] += 1;

        // The latency belongs to the first bucket whose upper bound it does not exceed.
        let bucket = LATENCY_BOUNDS_MS.partition_point(|bound_ms| *bound_ms < line.latency_ms);
        traffic.latency[bucket] += 1;
        traffic.latency_sum_ms = traffic.latency_sum_ms.saturating_add(line.latency_ms);
    }
}

impl Observations {
    /// Notes that a route has had a request, and keeps a sample of the task's response.
    fn note_route(&mut self, route: &str, task: Option<ObjectId>, line: &LogLine<'_>) {
        // The termination states `SC` and `sC` mean that the connect was refused or has timed out.
        let has_failed_connect = line.was_retried || matches!(line.termination, "SC" | "sC");
        // A later success does not erase a failure.
        if has_failed_connect || !self.routes.contains_key(route) {
            self.routes.insert(route.to_owned(), has_failed_connect);
        }

        match line.backend {
            login::REFUSED => {
                self.login_refusals.insert(route.to_owned());
                if line.status == 404 {
                    self.logins_not_found.insert(route.to_owned());
                }
            }
            login::FAILED => *self.login_failures.entry(route.to_owned()).or_default() += 1,
            _ => {}
        }

        let Some(task) = task else { return };
        // `SH`, `PH` and `sH` mean that the task got the request, but closed, sent invalid HTTP or timed out.
        let has_reached_task = line.has_response_head || matches!(line.termination, "SH" | "PH" | "sH");
        // A long stream gives no sample. It is logged when it ends, and by then its status is out of date.
        let body_duration_ms = line.duration_ms.saturating_sub(line.latency_ms);
        let is_stream = body_duration_ms >= STREAM_MS;
        let sample_count = self.samples.get(route).map_or(0, Vec::len);
        if has_reached_task && !is_stream && sample_count < MAX_SAMPLES {
            let sample = Sample::new(task, &line.method, &line.path, line.status);
            self.samples.entry(route.to_owned()).or_default().push(sample);
        }
    }

    /// Notes whether a server has answered properly. Status 400 does not count as an answer, because a server that
    /// expects TLS also sends 400 in reply to plain HTTP.
    fn note_server(&mut self, server: SocketAddr, line: &LogLine<'_>) {
        // `SH` means that the server has closed the connection without an answer. `PH` means an answer that is not
        // HTTP.
        if matches!(line.termination, "SH" | "PH") {
            self.misbehaved.insert(server);
        } else if line.has_response_head && line.status != 400 {
            self.answered.insert(server);
        }
    }
}

/// One line in the `log-format` of `head.cfg` (configuration manual, section 8.2.6, "Custom log format").
struct LogLine<'a> {
    /// The status of the response, or 0 if there was no valid one.
    status: u16,
    bytes: u64,
    duration_ms: u64,
    /// The time from the connect to the head of the response. Without a head, it is the whole duration.
    latency_ms: u64,
    has_response_head: bool,
    /// Two letters that say who ended the exchange, and in which phase. The function `error` explains them.
    termination: &'a str,
    was_retried: bool,
    server: Option<SocketAddr>,
    /// Whether HAProxy has tried to connect to a task. A request that waits for a task is sent to port 0 instead.
    has_server: bool,
    client: String,
    /// The name of the route's backend, or the outcome of a login that has ended the request.
    backend: &'a str,
    route: Option<&'a str>,
    method: String,
    host: String,
    path: String,
    sender: Sender,
}

impl<'a> LogLine<'a> {
    /// Returns the request as [`Loops`] needs it, or `None` if the line has no client.
    fn exchange(&self) -> Option<Exchange<'_>> {
        Some(Exchange {
            sender: self.sender,
            client: self.client.parse().ok()?,
            method: &self.method,
            host: &self.host,
            path: &self.path,
            route: self.route,
            status: self.status,
            has_reached_task: self.has_server,
        })
    }

    /// Parses a line. Returns `None` if it is not in the `log-format` of `head.cfg`.
    fn parse(line: &'a [u8]) -> Option<Self> {
        // A line in that format begins with `= `, and has fields that are separated by spaces.
        let text = str::from_utf8(line).ok()?.trim_end();
        let mut fields = text.strip_prefix("= ")?.split(' ');

        // HAProxy writes -1 or a dash for a value that it does not have, which becomes `None`.
        let status = fields.next()?.parse::<u16>().ok();
        let bytes = fields.next()?.parse::<u64>().ok();
        let duration_ms = fields.next()?.parse::<u64>().unwrap_or(0);
        let connect_ms = fields.next()?.parse::<u64>().unwrap_or(0);
        let head_ms = fields.next()?.parse::<u64>().ok();
        let termination = fields.next()?;
        let retries = fields.next()?;
        let server_ip = fields.next()?.parse::<IpAddr>().ok();
        let server_port = fields.next()?.parse::<u16>().ok();
        let client_ip = fields.next()?.parse::<IpAddr>().ok();
        let (backend, route) = fields.next()?.split_once('|').unzip();
        // The next three fields come from the client. They are in hexadecimal, and may be missing.
        let method = fields.next().map(printable).unwrap_or_default();
        let host = fields.next().map(printable).unwrap_or_default();
        let path = fields.next().map(printable).unwrap_or_default();
        // A process that an older shim has started does not log the sender.
        let sender = Sender::parse(fields.next().unwrap_or_default());

        // The latency is the time until the head of the response. Without a head, it is the whole duration.
        let latency_ms = match head_ms {
            Some(head_ms) => head_ms.saturating_add(connect_ms),
            None => duration_ms,
        };
        Some(Self {
            status: status.filter(|status| (100..600).contains(status)).unwrap_or(0),
            bytes: bytes.unwrap_or(0),
            duration_ms,
            latency_ms,
            has_response_head: head_ms.is_some(),
            termination,
            was_retried: retries != "0",
            server: server_ip.zip(server_port).map(SocketAddr::from),
            has_server: server_port.is_some_and(|port| port != 0),
            client: client_ip.map_or_else(|| "-".to_owned(), |ip| ip.to_string()),
            backend: backend.unwrap_or_default(),
            route,
            method,
            host,
            path,
            sender,
        })
    }
}

/// Explains HAProxy's termination state to people (configuration manual, section 8.5, "Session state at
/// disconnection"). Returns `None` for an exchange that has ended normally.
fn error(termination: &str, status: u16, has_server: bool) -> Option<&'static str> {
    // The first letter says who has ended the exchange: `C` the client, `S` the server, `P` or `L` HAProxy. Lower case
    // means a timeout. The second letter is the phase: `R` the request, `C` the connect, `H` the response's head.
    Some(match (termination.as_bytes(), status) {
        (b"SC", _) if !has_server => "no task is ready",
        (b"SC", _) => "the task has refused the connection",
        (b"sC", _) => "the task's node does not answer",
        (b"SH", _) => "the task has closed the connection without an answer",
        (b"PH", _) => "the task's answer is not valid HTTP, or its head exceeds 32 KiB or 500 headers",
        (b"sH", _) => "the task has not answered in time",
        ([b'S', _], _) => "the task has cut the exchange",
        ([b's' | b'c', _], _) => "the exchange was silent for too long",
        ([b'C', _], _) => "the client has cut the exchange",
        ([b'K', _], _) => "the task's node was lost",
        ([b'L' | b'P', _], 401) => "no valid user and password",
        ([b'L' | b'P', _], 403) => "the route does not admit the address",
        ([b'L' | b'P', _], 404) => "no route",
        (b"LR", 503) => "the host is paused",
        (b"LR", 400) => "the path is ambiguous, or the host malformed",
        ([b'P', _], _) => "the proxy has refused the request",
        ([b'R' | b'I', _], _) => "the proxy lacks memory or descriptors",
        _ => return None,
    })
}

/// Decodes hexadecimal text from the log. A byte that is not printable ASCII becomes `%XX`.
fn printable(hex: &str) -> String {
    let digit_value = |digit: u8| char::from(digit).to_digit(16).unwrap_or(0) as u8;
    let mut text = String::with_capacity(hex.len() / 2);
    for &[high, low] in hex.as_bytes().as_chunks().0 {
        let byte = digit_value(high) * 16 + digit_value(low);
        if byte.is_ascii_graphic() {
            text.push(char::from(byte));
        } else {
            text += &format!("%{byte:02X}");
        }
    }
    text
}

/// Creates the log's pair of sockets, and returns the writing and the reading end.
pub fn sockets() -> io::Result<[OwnedFd; 2]> {
    let (writer, reader) = UnixDatagram::pair()?;
    writer.set_nonblocking(true)?;
    // Only root may force a buffer beyond the kernel's limit `wmem_max`. Any other user gets at most that limit.
    sockopt::set_socket_send_buffer_size_force(&writer, QUEUE_BYTES)
        .or_else(|_| sockopt::set_socket_send_buffer_size(&writer, QUEUE_BYTES))?;
    Ok([writer.into(), reader.into()])
}

/// The handle of the thread `https-log`, which reads HAProxy's lines into the log. Dropping it ends the thread.
pub struct LogReader {
    must_stop: Arc<AtomicBool>,
    wake: Wake,
}

impl LogReader {
    /// Starts the thread that reads lines from `socket` into `log`.
    pub fn start(socket: OwnedFd, log: Arc<Mutex<Log>>) -> io::Result<Self> {
        let reader = Self { must_stop: Arc::default(), wake: Wake::new()? };
        let must_stop = reader.must_stop.clone();
        let wake = reader.wake.clone();
        let run = move || {
            while !must_stop.load(Ordering::SeqCst) {
                // While lines keep coming, the thread sleeps instead of waiting on the socket. Waking the thread for
                // each line would cost HAProxy more than writing the line.
                let line_count = read_batch(&socket, &log);
                if line_count == 0 {
                    let _ = wake.wait(Some((socket.as_fd(), PollFlags::IN)), Duration::from_secs(3600));
                } else if line_count == BATCH_LINES {
                    // More lines are probably queued, so pause only to let other threads take the log's lock.
                    std::thread::sleep(Duration::from_micros(100));
                } else {
                    std::thread::sleep(PAUSE);
                }
            }
        };
        thread::spawn("https-log", run).map(|_| reader)
    }
}

/// Reads up to [`BATCH_LINES`] queued lines from `socket` into `log`, without blocking. Returns the number of lines.
fn read_batch(socket: &OwnedFd, log: &Mutex<Log>) -> usize {
    let mut log = lock(log);
    let now_ms = wall_ms();
    let mut buffer = [0; 2048];
    let mut line_count = 0;
    while line_count < BATCH_LINES {
        let Ok((length, _)) = rustix::net::recv(socket, &mut buffer[..], RecvFlags::DONTWAIT) else { break };
        log.record(&buffer[..length], now_ms);
        line_count += 1;
    }
    line_count
}

impl Drop for LogReader {
    fn drop(&mut self) {
        self.must_stop.store(true, Ordering::SeqCst);
        self.wake.wake();
    }
}

const STATIC_EXTENSIONS: &str = "avif css eot gif htm html ico jpeg jpg js map mjs mp3 mp4 otf pdf png svg ttf txt webm webmanifest webp woff woff2 xml zip";
/// A response whose body has taken this long counts as a stream.
const STREAM_MS: u64 = 5000;
/// The most samples that are kept for a route. They are collected several times a second.
const MAX_SAMPLES: usize = 32;
const MAX_LINES: usize = 2000;
/// The most lines that the reader handles before it releases the log's lock.
const BATCH_LINES: usize = 512;
/// The size of the socket's buffer, which holds about 10,000 lines. Only unread lines take memory.
const QUEUE_BYTES: usize = 4 << 20;
const PAUSE: Duration = Duration::from_millis(10);
