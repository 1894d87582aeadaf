//! Reads a container's log from its engine, in pages.
//!
//! The engine has no offsets, and its times go back when the node's clock does. So a position names the last record that was
//! read ([`records::Record::position`]), and the next page begins after that record, whatever times follow. Position 0 is
//! the start of the log.

mod cursors;
mod records;

use std::collections::VecDeque;
use std::time::Duration;

use self::records::Records;
use super::engine::{Engine, EngineError};
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::workload::{LogLine, LogPage, LogPosition};

pub struct Log<'a> {
    pub engine: &'a Engine,
    pub container: &'a str,
    pub has_tty: bool,
}

/// A reader's place in an answer of the engine.
struct Cursor {
    records: Records,
    position: u64,
    /// `records` is the whole log, and the record that `position` names has not come yet.
    is_seeking: bool,
}

impl Log<'_> {
    pub fn read(&self, from: LogPosition, limit_bytes: usize) -> Result<LogPage, EngineError> {
        let cursor = match from {
            LogPosition::Start { tail: Some(count), .. } => {
                self.start_of_tail(count).and_then(|position| self.seek(position, count.saturating_add(RECENT)))
            }
            LogPosition::Start { tail: None, since_ns: 0 } => self.seek(0, 0),
            LogPosition::Start { tail: None, since_ns } => self.since(since_ns),
            LogPosition::Resume(position) => {
                cursors::take(self, position).map_or_else(|| self.seek(position, RECENT), Ok)
            }
            _ => unreachable!("all crates of skep have one version, which has no other position"),
        };
        let (since_ns, position) = match from {
            LogPosition::Start { since_ns, .. } => (since_ns, 0),
            LogPosition::Resume(position) => (0, position),
            _ => unreachable!("all crates of skep have one version, which has no other position"),
        };
        match cursor.and_then(|cursor| self.page(cursor, since_ns, limit_bytes)) {
            // It has no container, or its log driver keeps nothing that can be read.
            Err(EngineError::Refused { status: 404 | 409 | 501, .. }) => Ok(LogPage::new(Vec::new(), position, false)),
            read => read,
        }
    }

    fn since(&self, since_ns: u64) -> Result<Cursor, EngineError> {
        // If no record is so late, the reader goes on from the end.
        let position = self.start_of_tail(0)?;
        Ok(Cursor { records: Records::open(self, since_ns, None)?, position, is_seeking: false })
    }

    /// The position before the last `count` lines. An unfinished last line counts as one.
    fn start_of_tail(&self, count: u64) -> Result<u64, EngineError> {
        let mut window = count.saturating_add(RECENT);
        loop {
            let mut records = Records::open(self, 0, Some(window))?;
            let mut ends = VecDeque::new();
            let mut is_in_line = false;
            while let Some(record) = records.next()? {
                if std::mem::replace(&mut is_in_line, record.line.is_partial) {
                    ends.pop_back();
                }
                ends.push_back(record.position);
                if ends.len() as u64 > count.saturating_add(1) {
                    ends.pop_front();
                }
            }
            let oldest = if ends.len() as u64 > count { ends.front() } else { None };
            window = match oldest {
                Some(Some(position)) => return Ok(*position),
                _ if records.may_be_cut() => window.saturating_mul(WIDENING),
                Some(None) => u64::MAX,
                None => return Ok(0),
            };
        }
    }

    /// Tries not to read the whole log. Docker is asked for the last `window` records first. Podman is asked for those since
    /// the position's time, unless the clock was set back and new records have earlier times.
    fn seek(&self, position: u64, window: u64) -> Result<Cursor, EngineError> {
        let attempts: &[_] = match self.engine.is_podman {
            _ if position == 0 => &[],
            true if position / 1_000_000 > wall_ms() => &[],
            true => &[(position - 1, None)],
            false => &[(0, Some(window)), (0, Some(window.saturating_mul(WIDENING)))],
        };
        for &(since_ns, tail) in attempts {
            let mut records = Records::open(self, since_ns, tail)?;
            while let Some(record) = records.next()? {
                if record.position == Some(position) {
                    return Ok(Cursor { records, position, is_seeking: false });
                }
            }
            if !records.may_be_cut() {
                break;
            }
        }
        Ok(Cursor { records: Records::open(self, 0, None)?, position, is_seeking: position > 0 })
    }

    fn page(&self, mut cursor: Cursor, since_ns: u64, limit_bytes: usize) -> Result<LogPage, EngineError> {
        let mut lines = Vec::new();
        let mut bytes = 0;
        let mut has_missed = false;
        let deadline = monotonic() + LONGEST_SEEK;
        let more = loop {
            match cursor.records.next()? {
                None if cursor.is_seeking => {
                    cursor = self.seek(0, 0)?;
                    has_missed = true;
                }
                None => break false,
                Some(record) if cursor.is_seeking => {
                    cursor.is_seeking = record.position != Some(cursor.position);
                    if monotonic() >= deadline {
                        break true;
                    }
                }
                Some(record) => {
                    if std::mem::take(&mut has_missed) {
                        let text = "a part of this log was rotated away before it was read";
                        lines.push(LogLine::notice(record.line.time_ns, text));
                    }
                    bytes += record.line.text.len() + LINE_OVERHEAD_BYTES;
                    lines.extend(Some(record.line).filter(|line| line.time_ns >= since_ns));
                    // A page cannot end where no later read could begin.
                    let Some(position) = record.position else { continue };
                    cursor.position = position;
                    if bytes >= limit_bytes {
                        break true;
                    }
                }
            }
        };
        // The engine's answer ends by itself, so a reader needs no other end.
        let page = LogPage::new(lines, cursor.position, more).with_end(Some(u64::MAX));
        if more {
            cursors::park(self, cursor);
        }
        Ok(page)
    }
}

/// How many records a reader that follows a log is expected to be behind at most.
const RECENT: u64 = 256;
const WIDENING: u64 = 32;
/// Then the reader gets an empty page and asks again, well before it would give the node up.
const LONGEST_SEEK: Duration = Duration::from_millis(500);
/// So that a page of empty lines is bounded too.
const LINE_OVERHEAD_BYTES: usize = 24;

/// Closes the answer that is kept open at a position, as happens after a while.
#[cfg(test)]
pub fn forget(log: &Log<'_>, position: u64) {
    cursors::take(log, position);
}
