//! Reads a container's log from its engine, in pages.
//!
//! The engine has no offsets, so a position is a time: that of the page's last line, plus one nanosecond. A page never ends
//! between two lines of the same time.

use std::collections::VecDeque;
use std::io::{BufRead as _, Read as _};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::engine::{Engine, EngineError, PING_TIMEOUT, Stream};
use crate::http::{self, Frame, Query, Request};
use crate::types::workload::{LogLine, LogPage, LogPosition, LogStream};

pub struct Log<'a> {
    pub engine: &'a Engine,
    pub container: &'a str,
    pub has_tty: bool,
}

impl Log<'_> {
    pub fn read(&self, from: LogPosition, limit_bytes: usize) -> Result<LogPage, EngineError> {
        let read = match from {
            LogPosition::Start { tail: None, since_ns } => self.page(since_ns, None, limit_bytes),
            LogPosition::Start { tail: Some(count), since_ns } => self.start_of_tail(count).and_then(|start_ns| {
                self.page(since_ns.max(start_ns), Some(count.saturating_add(RECENT)), limit_bytes)
            }),
            LogPosition::Resume(since_ns) => self.page(since_ns, Some(RECENT), limit_bytes),
        };
        match read {
            // It has no container, or its log driver keeps nothing that can be read.
            Err(EngineError::Refused { status: 404 | 409 | 501, .. }) => {
                let (LogPosition::Start { since_ns, .. } | LogPosition::Resume(since_ns)) = from;
                Ok(LogPage::new(Vec::new(), since_ns, false))
            }
            read => read,
        }
    }

    /// The time of the first of the last `count` lines.
    fn start_of_tail(&self, count: u64) -> Result<u64, EngineError> {
        let mut lines = self.open(0, Some(count.saturating_add(1)))?;
        let mut times = VecDeque::new();
        let mut start_ns = 0;
        while let Some(line) = lines.next()? {
            times.push_back(line.time_ns);
            if times.len() as u64 > count {
                start_ns = times.pop_front().map_or(0, |time_ns| time_ns + 1);
            }
        }
        Ok(times.front().map_or(start_ns, |first_ns| start_ns.min(*first_ns)))
    }

    /// Docker finds a time by reading the whole log, but a tail from the end. So this tries the last `tail` lines first.
    fn page(&self, since_ns: u64, tail: Option<u64>, limit_bytes: usize) -> Result<LogPage, EngineError> {
        let tail = tail.filter(|_| !self.engine.is_podman);
        let mut lines = self.open(since_ns, tail)?;
        let (mut page, mut bytes, mut count) = (LogPage::new(Vec::new(), since_ns, false), 0, 0);
        while let Some(mut line) = lines.next()? {
            count += 1;
            if line.time_ns < since_ns || page.more {
                continue;
            }
            if bytes >= limit_bytes.max(1) && (line.time_ns >= page.next || bytes >= limit_bytes + MAX_EXCESS_BYTES) {
                page.more = true;
                if tail.is_none() {
                    break;
                }
                continue;
            }
            // The two streams may be a little out of order.
            line.time_ns = line.time_ns.max(page.next.saturating_sub(1));
            page.next = line.time_ns + 1;
            bytes += line.text.len() + LINE_OVERHEAD_BYTES;
            page.lines.push(line);
        }
        // A full tail may have left out earlier lines.
        if tail.is_some_and(|tail| count >= tail) { self.page(since_ns, None, limit_bytes) } else { Ok(page) }
    }

    fn open(&self, since_ns: u64, tail: Option<u64>) -> Result<Lines, EngineError> {
        let mut query = Query::default().with("stdout", 1).with("stderr", 1).with("timestamps", 1);
        // Podman's lines are numbered from the start of their second.
        let (seconds, nanos) = (since_ns / SECOND_NS, if self.engine.is_podman { 0 } else { since_ns % SECOND_NS });
        if seconds > 0 {
            query = query.with("since", format!("{seconds}.{nanos:09}"));
        }
        if let Some(tail) = tail.filter(|tail| !self.engine.is_podman && *tail <= MAX_TAIL) {
            query = query.with("tail", tail);
        }
        let request = Request::new("GET", format!("/containers/{}/logs?{query}", self.container));
        let (stream, _) = self.engine.open(request, None, PING_TIMEOUT)?;
        Ok(Lines { stream, has_tty: self.has_tty, last_ns: 0 })
    }
}

struct Lines {
    stream: Stream,
    has_tty: bool,
    last_ns: u64,
}

impl Lines {
    fn next(&mut self) -> Result<Option<LogLine>, EngineError> {
        let Some((stream, bytes)) = self.next_raw()? else { return Ok(None) };
        let bytes = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
        let bytes = bytes.strip_suffix(b"\r").filter(|_| self.has_tty).unwrap_or(bytes);
        let (time_ns, text) = split_time(bytes).unwrap_or((self.last_ns, bytes));
        // Podman 4 gives whole seconds.
        let is_same_second = time_ns % SECOND_NS == 0 && time_ns / SECOND_NS == self.last_ns / SECOND_NS;
        self.last_ns = if is_same_second { self.last_ns + 1 } else { time_ns };
        Ok(Some(LogLine::new(self.last_ns, stream, text.to_vec())))
    }

    fn next_raw(&mut self) -> Result<Option<(LogStream, Vec<u8>)>, EngineError> {
        if self.has_tty {
            let mut line = Vec::new();
            self.stream.by_ref().take(MAX_TTY_LINE_BYTES).read_until(b'\n', &mut line)?;
            return Ok((!line.is_empty()).then_some((LogStream::Stdout, line)));
        }
        let Some(Frame { stream, payload }) = Frame::read(&mut self.stream)? else { return Ok(None) };
        match stream {
            http::Stream::Stdout => Ok(Some((LogStream::Stdout, payload))),
            http::Stream::Stderr => Ok(Some((LogStream::Stderr, payload))),
            http::Stream::Error => {
                Err(EngineError::Refused { status: 500, message: String::from_utf8_lossy(&payload).into_owned() })
            }
        }
    }
}

fn split_time(line: &[u8]) -> Option<(u64, &[u8])> {
    let mut parts = line.splitn(2, |byte| *byte == b' ');
    let time = OffsetDateTime::parse(str::from_utf8(parts.next()?).ok()?, &Rfc3339).ok()?;
    Some((time.unix_timestamp_nanos().try_into().ok()?, parts.next().unwrap_or_default()))
}

const SECOND_NS: u64 = 1_000_000_000;
/// How many lines a reader that follows a log is expected to be behind at most.
const RECENT: u64 = 256;
/// The engine parses it as a signed number.
const MAX_TAIL: u64 = i32::MAX as u64;
/// So that a page of empty lines is bounded too.
const LINE_OVERHEAD_BYTES: usize = 24;
/// Lines of one time beyond this are skipped.
const MAX_EXCESS_BYTES: usize = 256 << 10;
const MAX_TTY_LINE_BYTES: u64 = 64 << 10;
