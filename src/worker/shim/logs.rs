//! The log files of a task. The shim writes them, and the daemon reads them.
//!
//! A log is a series of files `log.OFFSET`, where `OFFSET` counts the bytes of all earlier files, deleted ones included.
//! So an offset stays valid across rotation. Each line is `TIME_NS o|e TEXT`.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::types::workload::process::Rotation;
use crate::types::workload::{LogLine, LogPage, LogPosition, LogStream};

/// Appends one line in the format of the files.
pub fn encode(batch: &mut Vec<u8>, time: &str, stream: LogStream, text: &[u8]) {
    batch.extend_from_slice(time.as_bytes());
    batch.extend_from_slice(if stream == LogStream::Stdout { b" o " } else { b" e " });
    batch.extend_from_slice(text);
    batch.push(b'\n');
}

fn decode(line: &[u8]) -> Option<LogLine> {
    let mut fields = line.strip_suffix(b"\n")?.splitn(3, |byte| *byte == b' ');
    let time_ns = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let stream = if fields.next()? == b"o" { LogStream::Stdout } else { LogStream::Stderr };
    Some(LogLine::new(time_ns, stream, fields.next()?.to_vec()))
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
    /// Continues the log in `dir` after its last whole line. Also returns the time of that line.
    pub fn open(dir: &Path, rotation: Rotation) -> io::Result<(Self, u64)> {
        let mut writer = Self { dir: dir.to_owned(), rotation, starts: starts(dir)?.into(), file: None, size_bytes: 0 };
        let Some(&start) = writer.starts.back() else { return Ok((writer, 0)) };
        let file = File::options().read(true).write(true).open(path(dir, start))?;
        writer.size_bytes = start_of_last_lines(&file, &mut 0)?;
        file.set_len(writer.size_bytes)?;
        writer.file = Some(file);
        let last = read(dir, LogPosition::Start { tail: Some(1), since_ns: 0 }, 1)?;
        Ok((writer, last.lines.first().map_or(0, |line| line.time_ns)))
    }

    /// Appends whole lines. After an error the rest of them is dropped.
    pub fn append(&mut self, mut lines: &[u8]) -> io::Result<()> {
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
            lines = rest;
        }
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let start = self.starts.back().map_or(0, |start| start + self.size_bytes);
        self.file = Some(File::create(path(&self.dir, start))?);
        self.size_bytes = 0;
        self.starts.push_back(start);
        let excess = self.starts.len().saturating_sub(self.rotation.files);
        self.starts.drain(..excess).try_for_each(|start| fs::remove_file(path(&self.dir, start)))
    }
}

/// Reads a page of the log in `dir`. Lines that were rotated away are skipped.
pub fn read(dir: &Path, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
    let starts = starts(dir)?;
    let (next, since_ns) = match from {
        LogPosition::Start { tail: Some(count), since_ns } => (tail_offset(dir, &starts, count)?, since_ns),
        LogPosition::Start { tail: None, since_ns } => (0, since_ns),
        LogPosition::Resume(offset) => (offset, 0),
    };
    let mut page = LogPage::new(Vec::new(), next, false);
    let (mut bytes, mut line) = (0, Vec::new());
    let first = starts.partition_point(|start| *start <= next).saturating_sub(1);
    for &start in &starts[first..] {
        let Some(mut file) = open(dir, start)? else { continue };
        page.next = page.next.max(start);
        file.seek(SeekFrom::Start(page.next - start))?;
        let mut reader = BufReader::with_capacity(BLOCK_BYTES, file);
        while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            if bytes >= limit_bytes.max(1) {
                page.more = true;
                return Ok(page);
            }
            page.next += line.len() as u64;
            if let Some(decoded) = decode(&line).filter(|decoded| decoded.time_ns >= since_ns) {
                // With the prefix, so that a page of empty lines is bounded too.
                bytes += line.len();
                page.lines.push(decoded);
            }
            line.clear();
        }
        line.clear();
    }
    Ok(page)
}

/// The offset of the last `count` lines.
fn tail_offset(dir: &Path, starts: &[u64], mut count: u64) -> io::Result<u64> {
    for &start in starts.iter().rev() {
        let Some(file) = open(dir, start)? else { break };
        let offset = start_of_last_lines(&file, &mut count)?;
        if count == 0 {
            return Ok(start + offset);
        }
    }
    Ok(0)
}

/// Where the last `count` whole lines of a file start. Subtracts the lines that it found from `count`.
fn start_of_last_lines(file: &File, count: &mut u64) -> io::Result<u64> {
    let mut block = vec![0; BLOCK_BYTES];
    let mut end = file.metadata()?.len();
    let mut breaks = 0;
    while end > 0 {
        let start = end.saturating_sub(BLOCK_BYTES as u64);
        let length = file.read_at(&mut block[..(end - start) as usize], start)?;
        for (index, _) in block[..length].iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            if breaks == *count {
                *count = 0;
                return Ok(start + index as u64 + 1);
            }
            breaks += 1;
        }
        end = start;
    }
    *count -= breaks;
    Ok(0)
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Write as _;
    use std::ops::Range;

    use super::*;

    /// Writes lines of 10 bytes whose time is their number, ten to a file, with a new writer.
    fn write(dir: &Path, numbers: Range<u64>) {
        let mut batch = Vec::new();
        numbers.for_each(|number| encode(&mut batch, &format!("{number:03}"), LogStream::Stderr, b"a b"));
        LogWriter::open(dir, Rotation { file_bytes: 100, files: 3 }).unwrap().0.append(&batch).unwrap();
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
        check(dir.path(), LogPosition::Resume(page.next), 0, 60..61);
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
