//! Copies a task's standard output and standard error to its log, line by line, at a limited rate.
//!
//! The streams are FIFOs that the task holds open for reading too. If the shim is killed, the task gets no `SIGPIPE`: it
//! blocks when a FIFO is full, and the next shim reads on.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{CWD, FileType, Mode, OFlags};

use super::logs::{self, LogWriter};
use super::user::Credentials;
use crate::sys::time::Instant;
use crate::types::workload::LogStream;
use crate::types::workload::process::Rotation;

#[derive(Debug)]
pub struct Output {
    sources: [Source; 2],
    writer: LogWriter,
    last_time_ns: u64,
    /// A FIFO may have data.
    is_readable: bool,
    /// When the bytes logged so far are paid for at the allowed rate.
    paid_until: Instant,
    has_failed: bool,
}

#[derive(Debug)]
struct Source {
    fifo: File,
    stream: LogStream,
    /// The start of a line whose end has not been read.
    partial: Vec<u8>,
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

    pub fn open(dir: &Path, rotation: Rotation) -> io::Result<Self> {
        let source = |name: &str, stream| -> io::Result<Source> {
            let fifo =
                rustix::fs::open(dir.join(name), OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
            Ok(Source { fifo: fifo.into(), stream, partial: Vec::new() })
        };
        let sources = [source(STDOUT, LogStream::Stdout)?, source(STDERR, LogStream::Stderr)?];
        let (writer, last_time_ns) = LogWriter::open(dir, rotation)?;
        Ok(Self {
            sources,
            writer,
            last_time_ns,
            is_readable: false,
            paid_until: Instant::default(),
            has_failed: false,
        })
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
            let logged_bytes = self.copy(false) as u64;
            let cost = Duration::from_nanos(logged_bytes * 1_000_000_000 / BYTES_PER_SECOND);
            self.paid_until = self.paid_until.max(now) + cost;
        }
    }

    /// Copies all that the FIFOs hold, and ends unfinished lines.
    pub fn drain(&mut self) {
        self.is_readable = true;
        for _ in 0..MAX_FIFO_BYTES / BLOCK_BYTES {
            if self.is_readable {
                self.copy(false);
            }
        }
        self.copy(true);
    }

    /// Returns the bytes that were logged.
    fn copy(&mut self, is_last: bool) -> usize {
        let now_ns = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos() as u64);
        self.last_time_ns = self.last_time_ns.max(now_ns);
        let time = self.last_time_ns.to_string();
        let (mut block, mut batch) = ([0; BLOCK_BYTES], Vec::new());
        self.is_readable = false;
        for Source { fifo, stream, partial } in &mut self.sources {
            // The only error of a FIFO that is open for writing too is that it is empty.
            let count = fifo.read(&mut block).unwrap_or(0);
            self.is_readable |= count == BLOCK_BYTES;
            let mut emit = |text: &[u8]| logs::encode(&mut batch, &time, *stream, text);
            split_lines(partial, &block[..count], &mut emit);
            if is_last && !partial.is_empty() {
                emit(&std::mem::take(partial));
            }
        }
        if let Err(error) = self.writer.append(&batch)
            && !std::mem::replace(&mut self.has_failed, true)
        {
            log::warn!("output of a task is dropped: cannot write its log: {error}");
        }
        batch.len()
    }
}

/// Emits the lines that `bytes` completes, and keeps the rest in `partial`.
fn split_lines(partial: &mut Vec<u8>, bytes: &[u8], emit: &mut impl FnMut(&[u8])) {
    let mut pending = std::mem::take(partial);
    pending.extend_from_slice(bytes);
    let mut rest = pending.as_slice();
    loop {
        let (length, consumed) = match rest.iter().take(MAX_LINE_BYTES + 1).position(|byte| *byte == b'\n') {
            Some(length) => (length, length + 1),
            None if rest.len() > MAX_LINE_BYTES => (MAX_LINE_BYTES, MAX_LINE_BYTES),
            None => break,
        };
        emit(&rest[..length]);
        rest = &rest[consumed..];
    }
    *partial = rest.to_vec();
}

const STDOUT: &str = "stdout";
const STDERR: &str = "stderr";
const MAX_LINE_BYTES: usize = 16 << 10;
const BLOCK_BYTES: usize = 16 << 10;
/// The most that a task without privileges can make a FIFO hold.
const MAX_FIFO_BYTES: usize = 1 << 20;
/// Bytes of the log, so that short lines cost their timestamps too.
const BYTES_PER_SECOND: u64 = 8 << 20;
/// How far a task may be ahead of its rate.
const BURST: Duration = Duration::from_millis(100);

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn lines_are_joined_across_reads_and_split_at_the_limit() {
        let (mut partial, mut lengths) = (Vec::new(), Vec::new());
        let full = [b'x'; MAX_LINE_BYTES];
        for bytes in [&b"ab"[..], b"c\n\n", &full, b"\n", &full, b"yz\nrest"] {
            split_lines(&mut partial, bytes, &mut |line| lengths.push(line.len()));
        }
        assert_eq!(lengths, [3, 0, MAX_LINE_BYTES, MAX_LINE_BYTES, 2]);
        assert_eq!(partial, b"rest");
    }

    #[test]
    fn a_task_over_its_rate_is_not_read_until_later() {
        let dir = tempfile::tempdir().unwrap();
        let owner = Credentials { uid: rustix::process::geteuid().as_raw(), ..Credentials::default() };
        let [stdout, _stderr] = Output::create_fifos(dir.path(), &owner).unwrap();
        let mut output = Output::open(dir.path(), Rotation::of(None).unwrap().unwrap()).unwrap();
        let (mut stdout, now) = (File::from(stdout), Instant::from_nanos(1 << 40));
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
