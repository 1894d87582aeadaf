//! Copies a task's standard output and standard error to its log, line by line, at a limited rate.
//!
//! The streams are FIFOs that the task holds open for reading too. If the shim is killed, the task gets no `SIGPIPE`: it
//! blocks when a FIFO is full, and the next shim reads on.
//!
//! Output that the disk has no room for is dropped, so that the task runs on. The log says where, and how much.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytesize::ByteSize;
use rustix::fs::{CWD, FileType, Mode, OFlags};

use super::journal::{Feed, JournalFields};
use super::logs::{self, LogWriter};
use crate::linux::budget::set_aside;
use crate::linux::user::Credentials;
use skep_base::sys::error::describe;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::process::Rotation;
use skep_base::types::workload::{LogLine, LogStream};

#[derive(Debug)]
pub struct Output {
    sources: [Source; 2],
    writer: LogWriter,
    /// Gets a copy of the output, if the task has the log driver `journald`.
    journal: Option<Feed>,
    /// A FIFO may have data.
    is_readable: bool,
    /// When the bytes logged so far are paid for at the allowed rate.
    paid_until: Instant,
    gap: Option<Gap>,
}

/// Output is being dropped.
#[derive(Debug)]
struct Gap {
    dropped_bytes: u64,
    /// The log is not tried again before, so that a disk at its floor does not fill the log with notices.
    retry_at: Instant,
}

#[derive(Debug)]
struct Source {
    fifo: File,
    stream: LogStream,
    /// The start of a line whose end has not been read.
    partial: Vec<u8>,
    /// The last record of this stream is a part of a line.
    is_in_line: bool,
}

impl Output {
    /// Creates the FIFOs in a task's directory, and returns the ends for the task.
    pub fn create_fifos(dir: &Path, owner: &Credentials) -> io::Result<[OwnedFd; 2]> {
        let create = |name: &str| -> io::Result<OwnedFd> {
            rustix::fs::mknodat(CWD, dir.join(name), FileType::Fifo, Mode::from_raw_mode(0o600), 0)?;
            let fifo = File::options().read(true).write(true).open(dir.join(name))?;
            // Else the task cannot open /dev/stdout.
            std::os::unix::fs::fchown(&fifo, Some(owner.uid), None)?;
            Ok(fifo.into())
        };
        Ok([create(STDOUT)?, create(STDERR)?])
    }

    pub fn open(dir: &Path, rotation: Rotation, journal: Option<JournalFields>) -> io::Result<Self> {
        let source = |name: &str, stream| -> io::Result<Source> {
            let fifo =
                rustix::fs::open(dir.join(name), OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
            Ok(Source { fifo: set_aside(fifo).into(), stream, partial: Vec::new(), is_in_line: false })
        };
        let sources = [source(STDOUT, LogStream::Stdout)?, source(STDERR, LogStream::Stderr)?];
        let writer = LogWriter::open(dir, rotation)?;
        let journal = journal.map(Feed::new).transpose()?;
        Ok(Self { sources, writer, journal, is_readable: false, paid_until: Instant::default(), gap: None })
    }

    pub fn fifos(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.sources.iter().map(|source| source.fifo.as_fd())
    }

    pub const fn set_readable(&mut self) {
        self.is_readable = true;
    }

    /// When [`Self::pump`] has work.
    pub fn deadline(&self) -> Option<Instant> {
        let burst_ns = BURST.as_nanos() as u64;
        self.is_readable.then(|| Instant::from_nanos(self.paid_until.as_nanos().saturating_sub(burst_ns)))
    }

    /// Copies one block of each stream, unless the task is over its rate.
    pub fn pump(&mut self, now: Instant) {
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            let logged_bytes = self.copy(now, false) as u64;
            let cost = Duration::from_nanos(logged_bytes * 1_000_000_000 / BYTES_PER_SECOND);
            self.paid_until = self.paid_until.max(now) + cost;
        }
    }

    /// Copies all that the FIFOs hold, unfinished lines too.
    pub fn drain(&mut self) {
        let now = monotonic();
        if let Some(gap) = &mut self.gap {
            gap.retry_at = now;
        }
        self.is_readable = true;
        for _ in 0..MAX_FIFO_BYTES / BLOCK_BYTES {
            if self.is_readable {
                self.copy(now, false);
            }
        }
        self.copy(now, true);
        self.end_gap();
        if let Some(journal) = &mut self.journal {
            journal.end_gap();
        }
    }

    /// Returns the bytes of the records that it made.
    fn copy(&mut self, now: Instant, is_last: bool) -> usize {
        let time = now_ns().to_string();
        let mut block = [0; BLOCK_BYTES];
        let mut batch = Vec::new();
        let mut are_in_line = self.sources.each_ref().map(|source| source.is_in_line);
        self.is_readable = false;
        for (Source { fifo, stream, partial, .. }, is_in_line) in self.sources.iter_mut().zip(&mut are_in_line) {
            // The only error of a FIFO that is open for writing too is that it is empty.
            let count = fifo.read(&mut block).unwrap_or(0);
            self.is_readable |= count == BLOCK_BYTES;
            let mut emit = |text: &[u8], is_partial| {
                logs::encode(&mut batch, &time, *stream, text, is_partial);
                *is_in_line = is_partial;
            };
            split_lines(partial, &block[..count], &mut emit);
            if is_last && !partial.is_empty() {
                emit(&std::mem::take(partial), true);
            }
        }
        if batch.is_empty() {
            return 0;
        }
        if let Some(journal) = &mut self.journal {
            journal.send(now, &batch);
        }
        if self.write(now, &batch) {
            for (source, is_in_line) in self.sources.iter_mut().zip(are_in_line) {
                source.is_in_line = is_in_line;
            }
        }
        batch.len()
    }

    /// False if records were dropped.
    fn write(&mut self, now: Instant, mut records: &[u8]) -> bool {
        if let Some(gap) = self.gap.as_mut().filter(|gap| now < gap.retry_at) {
            gap.dropped_bytes += logs::output_bytes(records);
            return false;
        }
        let written = self.writer.check_space().and_then(|()| {
            self.end_gap();
            self.writer.append(&mut records)
        });
        let Err(error) = written else { return true };
        if self.gap.is_none() {
            warn!("output of a task is dropped: {}", describe(&error));
            self.write_notice(&format!("output is dropped from here on: {}", describe(&error)));
        }
        let dropped_bytes = self.gap.as_ref().map_or(0, |gap| gap.dropped_bytes) + logs::output_bytes(records);
        self.gap = Some(Gap { dropped_bytes, retry_at: now + GAP_RETRY });
        false
    }

    fn end_gap(&mut self) {
        if let Some(Gap { dropped_bytes, .. }) = self.gap
            && self.write_notice(&format!("{} of output were dropped", ByteSize(dropped_bytes)))
        {
            self.gap = None;
        }
    }

    /// Ends unfinished lines first, so that no line spans a gap. A notice may go below the floor of free space.
    fn write_notice(&mut self, text: &str) -> bool {
        let notice = LogLine::notice(now_ns(), text);
        let mut batch = Vec::new();
        let time = notice.time_ns.to_string();
        for source in self.sources.iter().filter(|source| source.is_in_line) {
            logs::encode(&mut batch, &time, source.stream, b"", false);
        }
        logs::encode(&mut batch, &time, notice.stream, &notice.text, false);
        let is_written = self.writer.append(&mut &batch[..]).is_ok();
        for source in &mut self.sources {
            source.is_in_line &= !is_written;
        }
        is_written
    }
}

/// Emits the lines that `bytes` completes and the parts of long lines, and keeps the rest in `partial`.
fn split_lines(partial: &mut Vec<u8>, bytes: &[u8], emit: &mut impl FnMut(&[u8], bool)) {
    let mut pending = std::mem::take(partial);
    pending.extend_from_slice(bytes);
    let mut rest = pending.as_slice();
    loop {
        let (length, is_partial) = match rest.iter().take(MAX_LINE_BYTES + 1).position(|byte| *byte == b'\n') {
            Some(length) => (length, false),
            None if rest.len() > MAX_LINE_BYTES => (MAX_LINE_BYTES, true),
            None => break,
        };
        emit(&rest[..length], is_partial);
        rest = &rest[length + usize::from(!is_partial)..];
    }
    *partial = rest.to_vec();
}

fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos() as u64)
}

const STDOUT: &str = "stdout";
const STDERR: &str = "stderr";
/// A longer line is logged in parts.
const MAX_LINE_BYTES: usize = 16 << 10;
const GAP_RETRY: Duration = Duration::from_secs(1);
const BLOCK_BYTES: usize = 16 << 10;
/// The most that a task without privileges can make a FIFO hold.
const MAX_FIFO_BYTES: usize = 1 << 20;
/// Bytes of the log, so that short lines cost their timestamps too.
const BYTES_PER_SECOND: u64 = 8 << 20;
/// How far a task may be ahead of its rate.
const BURST: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn lines_are_joined_across_reads_and_split_at_the_limit() {
        let mut partial = Vec::new();
        let mut lengths = Vec::new();
        let full = [b'x'; MAX_LINE_BYTES];
        for bytes in [&b"ab"[..], b"c\n\n", &full, b"\n", &full, b"yz\nrest"] {
            split_lines(&mut partial, bytes, &mut |line, is_partial| lengths.push((line.len(), is_partial)));
        }
        assert_eq!(lengths, [(3, false), (0, false), (MAX_LINE_BYTES, false), (MAX_LINE_BYTES, true), (2, false)]);
        assert_eq!(partial, b"rest");
    }

    #[test]
    fn the_log_says_how_much_was_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let task = dir.path().join("task");
        let moved = dir.path().join("moved");
        std::fs::create_dir(&task).unwrap();
        let owner = Credentials { uid: rustix::process::geteuid().as_raw(), ..Credentials::default() };
        let mut stdout = Output::create_fifos(&task, &owner).unwrap().into_iter().map(File::from).next().unwrap();
        let mut output = Output::open(&task, Rotation::of(None).unwrap().unwrap(), None).unwrap();
        let mut print = |text: &str, seconds| {
            stdout.write_all(text.as_bytes()).unwrap();
            output.copy(Instant::default() + Duration::from_secs(seconds), true);
        };
        print("kept", 0);
        // The free space of a directory that is gone cannot be read.
        std::fs::rename(&task, &moved).unwrap();
        print("12345\n", 0);
        std::fs::rename(&moved, &task).unwrap();
        print("789\n", 0);
        print("kept too\n", 2);
        let page = logs::read(&task, skep_base::types::workload::LogPosition::Resume(0), 1000).unwrap();
        let lines: Vec<_> = page.lines.iter().map(|it| (str::from_utf8(&it.text).unwrap(), it.is_partial)).collect();
        let begun = "skep: output is dropped from here on: No such file or directory";
        let ended = "skep: 10 B of output were dropped";
        assert_eq!(lines, [("kept", true), ("", false), (begun, false), (ended, false), ("kept too", false)]);
    }

    #[test]
    fn a_task_over_its_rate_is_not_read_until_later() {
        let dir = tempfile::tempdir().unwrap();
        let owner = Credentials { uid: rustix::process::geteuid().as_raw(), ..Credentials::default() };
        let [stdout, _stderr] = Output::create_fifos(dir.path(), &owner).unwrap();
        let mut output = Output::open(dir.path(), Rotation::of(None).unwrap().unwrap(), None).unwrap();
        let mut stdout = File::from(stdout);
        let now = Instant::from_nanos(1 << 40);
        output.set_readable();
        while output.deadline().unwrap() <= now {
            stdout.write_all(&[b'\n'; BLOCK_BYTES]).unwrap();
            output.pump(now);
        }
        stdout.write_all(b"late").unwrap();
        output.pump(now);
        assert!(output.sources[0].partial.is_empty());
        output.pump(output.deadline().unwrap());
        assert_eq!(output.sources[0].partial, b"late");
    }
}
