//! The records of a container's log, as the engine sends them. A record is a line, or a part of a long one.

use std::collections::VecDeque;
use std::io::{BufRead as _, Read as _};

use super::Log;
use crate::docker::engine::{EngineError, PING_TIMEOUT, Stream};
use skep_base::http::{self, Frame, Query, Request};
use skep_base::types::date::parse_rfc3339_ns;
use skep_base::types::workload::{LogLine, LogStream};

/// One answer of the engine. It ends with the record that was the last when it was asked for.
pub struct Records {
    stream: Stream,
    is_framed: bool,
    /// Without frames: what was read beyond the last record.
    pending: Vec<u8>,
    /// The last few times, each with the number of records that had it.
    times: VecDeque<(u64, u64)>,
    /// The time of the first record, if there may be records before it.
    cut_at_ns: Option<u64>,
    tail: Option<u64>,
    count: u64,
}

pub struct Record {
    pub line: LogLine,
    /// The position after this record: its time, plus the number of records so far with that time. The parts of a line share
    /// their time, and so do all lines of a second on Podman 4. `None` if earlier records with that time may have been cut off.
    pub position: Option<u64>,
}

impl Records {
    /// Asks for the last `tail` records, or for all, without those before `since_ns`.
    pub fn open(log: &Log<'_>, since_ns: u64, tail: Option<u64>) -> Result<Self, EngineError> {
        let mut query = Query::default().with("stdout", 1).with("stderr", 1).with("timestamps", 1);
        // Podman's records are numbered from the start of their second.
        let seconds = since_ns / SECOND_NS;
        let nanos = if log.engine.is_podman { 0 } else { since_ns % SECOND_NS };
        if seconds > 0 {
            query = query.with("since", format!("{seconds}.{nanos:09}"));
        }
        // Podman 4 can take minutes for the tail of a log that has long lines.
        let tail = tail.filter(|tail| *tail <= MAX_TAIL && !log.engine.is_podman);
        if let Some(tail) = tail {
            query = query.with("tail", tail);
        }
        // Podman's own route has frames for a terminal too. Its parts have no fixed length, so only frames tell them apart.
        let route = if log.has_tty && log.engine.is_podman { "/libpod" } else { "" };
        let request = Request::new("GET", format!("{route}/containers/{}/logs?{query}", log.container));
        let (stream, _) = log.engine.open(request, None, PING_TIMEOUT)?;
        let is_framed = !log.has_tty || log.engine.is_podman;
        Ok(Self { stream, is_framed, pending: Vec::new(), times: VecDeque::new(), cut_at_ns: None, tail, count: 0 })
    }

    /// After the last record: whether the log may have records before the first.
    pub fn may_be_cut(&self) -> bool {
        self.tail.is_some_and(|tail| self.count >= tail)
    }

    pub fn next(&mut self) -> Result<Option<Record>, EngineError> {
        let read = if self.is_framed { self.next_frame()? } else { self.next_unframed()? };
        let Some((stream, bytes)) = read else { return Ok(None) };
        let last_ns = self.times.back().map_or(0, |(time_ns, _)| *time_ns);
        let (time_ns, text) = split_time(&bytes).unwrap_or((last_ns, &bytes));
        let whole = text.strip_suffix(b"\n");
        let line = LogLine::new(time_ns, stream, whole.unwrap_or(text).into()).with_is_partial(whole.is_none());
        if self.count == 0 {
            self.cut_at_ns = self.tail.map(|_| time_ns);
        }
        self.count += 1;
        // A long line has the time of its first part, so one that began before the cut is no later than the first record.
        let may_be_miscounted =
            self.cut_at_ns.is_some_and(|cut_ns| time_ns == cut_ns || time_ns < cut_ns && line.is_partial);
        let position = time_ns + self.count_time(time_ns);
        Ok(Some(Record { line, position: (!may_be_miscounted).then_some(position) }))
    }

    fn count_time(&mut self, time_ns: u64) -> u64 {
        let earlier = self.times.iter().position(|(known_ns, _)| *known_ns == time_ns);
        let count = earlier.and_then(|index| self.times.remove(index)).map_or(0, |(_, count)| count) + 1;
        self.times.push_back((time_ns, count));
        if self.times.len() > REMEMBERED_TIMES {
            self.times.pop_front();
        }
        count
    }

    fn next_frame(&mut self) -> Result<Option<(LogStream, Vec<u8>)>, EngineError> {
        let Some(Frame { stream, payload }) = Frame::read(&mut self.stream)? else { return Ok(None) };
        match stream {
            http::Stream::Stdout => Ok(Some((LogStream::Stdout, payload))),
            http::Stream::Stderr => Ok(Some((LogStream::Stderr, payload))),
            http::Stream::Error => {
                Err(EngineError::Refused { status: 500, message: String::from_utf8_lossy(&payload).into_owned() })
            }
        }
    }

    /// For a terminal, Docker sends its records back to back. The next part of a line begins with the same time as this one.
    fn next_unframed(&mut self) -> Result<Option<(LogStream, Vec<u8>)>, EngineError> {
        if !self.pending.ends_with(b"\n") {
            let room = MAX_RECORD_BYTES - self.pending.len();
            self.stream.by_ref().take(room as u64).read_until(b'\n', &mut self.pending)?;
        }
        let Some(head) = self.pending.split_inclusive(|byte| *byte == b' ').next() else { return Ok(None) };
        let shortest = head.len() + DOCKER_PART_BYTES;
        let excess = self.pending.windows(head.len()).skip(shortest).position(|bytes| bytes == head);
        let rest = self.pending.split_off(excess.map_or(self.pending.len(), |excess| shortest + excess));
        Ok(Some((LogStream::Stdout, std::mem::replace(&mut self.pending, rest))))
    }
}

fn split_time(record: &[u8]) -> Option<(u64, &[u8])> {
    let mut parts = record.splitn(2, |byte| *byte == b' ');
    let time_ns = parse_rfc3339_ns(str::from_utf8(parts.next()?).ok()?)?;
    Some((time_ns.try_into().ok()?, parts.next().unwrap_or_default()))
}

const SECOND_NS: u64 = 1_000_000_000;
/// The engine parses it as a signed number.
const MAX_TAIL: u64 = i32::MAX as u64;
/// Lines of one stream can come between the parts of a line of the other.
const REMEMBERED_TIMES: usize = 16;
/// Docker cuts a line after so many bytes. Its `json-file` driver then makes three bytes of each that is not UTF-8.
const DOCKER_PART_BYTES: usize = 16 << 10;
const MAX_RECORD_BYTES: usize = 4 * DOCKER_PART_BYTES;
