//! The log files of a task. The shim writes them, and the daemon reads them.
//!
//! A log is a series of files `log.OFFSET`, where `OFFSET` counts the bytes of all earlier files, deleted ones included.
//! So an offset stays valid across rotation. Each record is a line `TIME_NS o|e TEXT`. A record with `o+` or `e+` is a part of a
//! line: the task wrote no line break after it.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;

use crate::linux::budget::set_aside;
use skep_base::types::workload::process::Rotation;
use skep_base::types::workload::{LogLine, LogPage, LogPosition, LogStream};

/// Appends one record in the format of the files.
pub fn encode(batch: &mut Vec<u8>, time: &str, stream: LogStream, text: &[u8], is_partial: bool) {
    batch.extend_from_slice(time.as_bytes());
    batch.extend_from_slice(if stream == LogStream::Stdout { b" o" } else { b" e" });
    batch.extend_from_slice(if is_partial { b"+ " } else { b" " });
    batch.extend_from_slice(text);
    batch.push(b'\n');
}

fn decode(line: &[u8]) -> Option<LogLine> {
    let mut fields = line.strip_suffix(b"\n")?.splitn(3, |byte| *byte == b' ');
    let time_ns = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let kind = fields.next()?;
    let stream = if kind.starts_with(b"o") { LogStream::Stdout } else { LogStream::Stderr };
    Some(LogLine::new(time_ns, stream, fields.next()?.to_vec()).with_is_partial(kind.ends_with(b"+")))
}

/// Returns the lines in a series of records.
pub fn decode_all(records: &[u8]) -> impl Iterator<Item = LogLine> {
    records.split_inclusive(|byte| *byte == b'\n').filter_map(decode)
}

#[derive(Debug)]
pub struct LogWriter {
    dir: PathBuf,
    rotation: Rotation,
    /// The offsets of the files, oldest first.
    starts: VecDeque<u64>,
    /// The newest file. A task without output has none.
    file: Option<File>,
    size_bytes: u64,
}

impl LogWriter {
    /// Continues the log in `dir` after its last whole record.
    pub fn open(dir: &Path, rotation: Rotation) -> io::Result<Self> {
        let mut writer = Self { dir: dir.to_owned(), rotation, starts: starts(dir)?.into(), file: None, size_bytes: 0 };
        let Some(&start) = writer.starts.back() else { return Ok(writer) };
        let file = File::options().read(true).write(true).open(path(dir, start))?;
        writer.size_bytes = RecordEnds::new(&file)?.previous()?.unwrap_or(0);
        file.set_len(writer.size_bytes)?;
        writer.file = Some(set_aside(file.into()).into());
        Ok(writer)
    }

    /// Fails if the disk is too full for more of this log. The rest of the disk is for the daemon and for the tasks' records.
    pub fn check_space(&self) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        let written_bytes = self.starts.back().map_or(0, |start| start + self.size_bytes);
        let floor_bytes = floor_bytes(disk.f_blocks.saturating_mul(disk.f_frsize), written_bytes);
        if disk.f_bavail.saturating_mul(disk.f_frsize) < floor_bytes {
            let message = format!("the node's disk has less than {} free", ByteSize(floor_bytes));
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(())
    }

    /// Appends whole records. After an error, `lines` are those that were not written.
    pub fn append(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        while !lines.is_empty() {
            if self.file.is_none() || self.size_bytes >= self.rotation.file_bytes {
                self.rotate()?;
            }
            // A file ends with the line that fills it.
            let room = usize::try_from(self.rotation.file_bytes - self.size_bytes).unwrap_or(usize::MAX);
            let overhang = lines.iter().skip(room - 1).position(|byte| *byte == b'\n');
            let (part, rest) = lines.split_at(overhang.map_or(lines.len(), |overhang| room + overhang));
            let file = self.file.as_ref().expect("rotation opens a file");
            if let Err(error) = file.write_all_at(part, self.size_bytes) {
                file.set_len(self.size_bytes)?;
                return Err(error);
            }
            self.size_bytes += part.len() as u64;
            *lines = rest;
        }
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let start = self.starts.back().map_or(0, |start| start + self.size_bytes);
        self.file = Some(set_aside(File::create(path(&self.dir, start))?.into()).into());
        self.size_bytes = 0;
        self.starts.push_back(start);
        let excess = self.starts.len().saturating_sub(self.rotation.files);
        self.starts.drain(..excess).try_for_each(|start| fs::remove_file(path(&self.dir, start)))
    }
}

/// The free space below which a log stops growing. A task that has written little may go lower, so that one verbose task does
/// not cost the others their last words.
fn floor_bytes(disk_bytes: u64, written_bytes: u64) -> u64 {
    let floor_bytes = FLOOR_BYTES.min(disk_bytes / 4);
    if written_bytes < SMALL_LOG_BYTES { floor_bytes / 2 } else { floor_bytes }
}

/// The bytes of the task's output in these records.
pub fn output_bytes(records: &[u8]) -> u64 {
    decode_all(records).map(|line| line.text.len() as u64 + line.line_break().len() as u64).sum()
}

/// Reads a page of the log in `dir`. A reader that rotation has overtaken gets a notice in place of what it missed.
pub fn read(dir: &Path, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
    let starts = starts(dir)?;
    let (next, since_ns) = match from {
        LogPosition::Start { tail: Some(count), since_ns } => (tail_offset(dir, &starts, count)?, since_ns),
        LogPosition::Start { tail: None, since_ns } => (0, since_ns),
        LogPosition::Resume(offset) => (offset, 0),
        _ => unreachable!("all crates of skep have one version, which has no other position"),
    };
    let mut page = LogPage::new(Vec::new(), next, false);
    let mut bytes = 0;
    let mut line = Vec::new();
    let mut missed_bytes = 0;
    let first = starts.partition_point(|start| *start <= next).saturating_sub(1);
    for &start in &starts[first..] {
        let Some(mut file) = open(dir, start)? else { continue };
        if matches!(from, LogPosition::Resume(_)) || !page.lines.is_empty() {
            missed_bytes += start.saturating_sub(page.next);
        }
        page.next = page.next.max(start);
        file.seek(SeekFrom::Start(page.next - start))?;
        let mut reader = BufReader::with_capacity(BLOCK_BYTES, file);
        while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            if bytes >= limit_bytes.max(1) {
                page.end = end_offset(dir, &starts)?;
                page.more = true;
                return Ok(page);
            }
            page.next += line.len() as u64;
            if let Some(decoded) = decode(&line).filter(|decoded| decoded.time_ns >= since_ns) {
                // With the prefix, so that a page of empty lines is bounded too.
                bytes += line.len();
                if missed_bytes > 0 {
                    let missed = ByteSize(std::mem::take(&mut missed_bytes));
                    let text = format!("{missed} of this log were rotated away before they were read");
                    page.lines.push(LogLine::notice(decoded.time_ns, &text));
                }
                page.lines.push(decoded);
            }
            line.clear();
        }
        line.clear();
    }
    Ok(page)
}

fn end_offset(dir: &Path, starts: &[u64]) -> io::Result<Option<u64>> {
    let Some(&start) = starts.last() else { return Ok(None) };
    Ok(if_found(fs::metadata(path(dir, start)))?.map(|metadata| start + metadata.len()))
}

/// The offset of the last `count` lines. An unfinished last line counts as one.
fn tail_offset(dir: &Path, starts: &[u64], mut count: u64) -> io::Result<u64> {
    let mut is_last = true;
    for &start in starts.iter().rev() {
        let Some(file) = open(dir, start)? else { break };
        let mut ends = RecordEnds::new(&file)?;
        let mut next_end = ends.previous()?;
        while let Some(end) = next_end {
            next_end = ends.previous()?;
            if std::mem::take(&mut is_last) || !ends.is_partial_at(next_end.unwrap_or(0))? {
                let Some(left) = count.checked_sub(1) else { return Ok(start + end) };
                count = left;
            }
        }
    }
    Ok(0)
}

/// The offsets at which the records of a file end, from the last to the first.
struct RecordEnds<'a> {
    file: &'a File,
    /// The bytes from `block_start` on, of which the first `unsearched` have not been looked at.
    block: Vec<u8>,
    block_start: u64,
    unsearched: usize,
}

impl<'a> RecordEnds<'a> {
    fn new(file: &'a File) -> io::Result<Self> {
        Ok(Self { file, block: Vec::new(), block_start: file.metadata()?.len(), unsearched: 0 })
    }

    fn previous(&mut self) -> io::Result<Option<u64>> {
        loop {
            if let Some(index) = self.block[..self.unsearched].iter().rposition(|byte| *byte == b'\n') {
                self.unsearched = index;
                return Ok(Some(self.block_start + index as u64 + 1));
            }
            if self.block_start == 0 {
                return Ok(None);
            }
            let wanted = self.block_start.min(BLOCK_BYTES as u64) as usize;
            self.block_start -= wanted as u64;
            self.block.resize(wanted, 0);
            self.unsearched = self.file.read_at(&mut self.block, self.block_start)?;
        }
    }

    /// Whether the record that starts at `offset` is a part of a line.
    fn is_partial_at(&self, offset: u64) -> io::Result<bool> {
        let mut head = [0; HEAD_BYTES];
        let index = (offset - self.block_start) as usize;
        match self.block.get(index..index + HEAD_BYTES) {
            Some(bytes) => head.copy_from_slice(bytes),
            None => drop(self.file.read_at(&mut head, offset)?),
        }
        Ok(head.split(|byte| *byte == b' ').nth(1).is_some_and(|kind| kind.ends_with(b"+")))
    }
}

/// Whether a file of a task's directory is a part of its log.
pub fn is_log_file(name: &str) -> bool {
    name.starts_with("log.")
}

fn starts(dir: &Path) -> io::Result<Vec<u64>> {
    let entries = if_found(fs::read_dir(dir))?.into_iter().flatten().flatten();
    let mut starts: Vec<u64> =
        entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("log.")?.parse().ok()).collect();
    starts.sort_unstable();
    Ok(starts)
}

fn open(dir: &Path, start: u64) -> io::Result<Option<File>> {
    if_found(File::open(path(dir, start)))
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn path(dir: &Path, start: u64) -> PathBuf {
    dir.join(format!("log.{start}"))
}

const BLOCK_BYTES: usize = 32 << 10;
/// A time of 20 digits, a space and a kind.
const HEAD_BYTES: usize = 23;
/// Twice what a manager needs to take writes again after its disk was full.
const FLOOR_BYTES: u64 = 128 << 20;
const SMALL_LOG_BYTES: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::ops::Range;

    use super::*;

    /// Writes lines of 10 bytes whose time is their number, ten to a file, with a new writer.
    fn write(dir: &Path, numbers: Range<u64>) {
        let mut batch = Vec::new();
        for number in numbers {
            encode(&mut batch, &format!("{number:03}"), LogStream::Stderr, b"a b", false);
        }
        LogWriter::open(dir, Rotation { file_bytes: 100, files: 3 }).unwrap().append(&mut &batch[..]).unwrap();
    }

    #[track_caller]
    fn check(dir: &Path, from: LogPosition, limit_bytes: usize, expected: Range<u64>) -> LogPage {
        let page = read(dir, from, limit_bytes).unwrap();
        let expected: Vec<_> = expected.map(|time| LogLine::new(time, LogStream::Stderr, b"a b".to_vec())).collect();
        assert_eq!(page.lines, expected);
        page
    }

    #[test]
    fn tail_and_since_select_lines_across_files() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 0..45);
        assert_eq!(starts(dir.path()).unwrap(), [200, 300, 400]);
        for (tail, since_ns, first) in [
            (None, 0, 20),
            (Some(0), 0, 45),
            (Some(5), 0, 40),
            (Some(17), 0, 28),
            (Some(99), 0, 20),
            (Some(17), 33, 33),
        ] {
            assert_eq!(check(dir.path(), LogPosition::Start { tail, since_ns }, 1000, first..45).next, 450);
        }
    }

    #[test]
    fn a_position_survives_rotation() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 0..15);
        let page = check(dir.path(), LogPosition::Resume(0), 120, 0..12);
        assert!(page.more);
        write(dir.path(), 15..35);
        let page = check(dir.path(), LogPosition::Resume(page.next), 1000, 12..35);
        assert!(!page.more);
        write(dir.path(), 35..90);
        let page = read(dir.path(), LogPosition::Resume(page.next), 0).unwrap();
        let notice = LogLine::notice(60, "250 B of this log were rotated away before they were read");
        assert_eq!(page.lines, [notice, LogLine::new(60, LogStream::Stderr, b"a b".to_vec())]);
        assert_eq!(page.end, Some(900));
    }

    #[test]
    fn a_tail_counts_lines_and_not_their_parts() {
        let dir = tempfile::tempdir().unwrap();
        let mut batch = Vec::new();
        for (text, is_partial) in [("a", false), ("b", true), ("c", true), ("d", false), ("e", true), ("f", true)] {
            encode(&mut batch, "1", LogStream::Stdout, text.as_bytes(), is_partial);
        }
        let mut writer = LogWriter::open(dir.path(), Rotation { file_bytes: 10, files: 9 }).unwrap();
        writer.append(&mut &batch[..]).unwrap();
        assert_eq!(output_bytes(&batch), 8);
        for (tail, expected) in [(0, ""), (1, "ef"), (2, "bcd\nef"), (3, "a\nbcd\nef"), (4, "a\nbcd\nef")] {
            let page = read(dir.path(), LogPosition::Start { tail: Some(tail), since_ns: 0 }, 1000).unwrap();
            let bytes = |line: LogLine| line.text.into_iter().chain((!line.is_partial).then_some(b'\n'));
            assert_eq!(page.lines.into_iter().flat_map(bytes).collect::<Vec<_>>(), expected.as_bytes());
        }
    }

    #[test]
    fn the_floor_is_lower_on_a_small_disk_and_for_a_small_log() {
        assert_eq!(floor_bytes(1 << 40, 1 << 20), 128 << 20);
        assert_eq!(floor_bytes(1 << 40, 0), 64 << 20);
        assert_eq!(floor_bytes(64 << 20, 1 << 20), 16 << 20);
    }

    #[test]
    fn a_line_that_was_cut_short_is_neither_read_nor_continued() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 0..2);
        File::options().append(true).open(path(dir.path(), 0)).unwrap().write_all(b"002 e cut short here").unwrap();
        let page = check(dir.path(), LogPosition::Start { tail: Some(1), since_ns: 0 }, 1000, 1..2);
        write(dir.path(), 2..3);
        check(dir.path(), LogPosition::Resume(page.next), 1000, 2..3);
        check(&dir.path().join("unknown"), LogPosition::Resume(0), 1000, 0..0);
    }
}
