//! Detects files of an open log that were removed or replaced.
//!
//! Writes and syncs through an open descriptor succeed after the file has lost its name, so the writer cannot notice.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{SECTOR, SECTOR_BYTES};
use super::segment::{self, Segment};
use super::{LogReader, snapshot};

/// A file that the next start needs and would not find.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The segment that is being written. New entries are not durable.
    OpenSegment(PathBuf),
    /// An older segment, or the recorded snapshot. A new snapshot replaces it.
    Replaceable(PathBuf),
}

/// Compares the files that a log has open with the files in its directory.
#[derive(Debug)]
pub struct FileMonitor {
    log: LogReader,
    /// The sequence number of a segment, and the end of the sector with which the next check begins. That is the last one
    /// that was written, or one that was erased, so a loss lasts although the log has written on.
    reached: (u64, u64),
}

impl FileMonitor {
    pub fn new(log: LogReader) -> Self {
        let open = log.lock().segments().last().map_or(0, |(segment, _)| segment.header.sequence);
        Self { log, reached: (open, SECTOR) }
    }

    /// Returns the first loss that it finds. An I/O error is not a loss: the log's writer and readers report those.
    pub fn check(&mut self) -> Option<Loss> {
        let (segments, snapshot) = {
            let catalog = self.log.lock();
            (catalog.segments(), catalog.snapshot().index)
        };
        let (open, _) = segments.last()?;
        if is_unlinked(open) {
            return Some(Loss::OpenSegment(open.path.clone()));
        }
        // A file is lost only if the catalog still lists it. Compaction removes files at any time, but updates the
        // catalog first.
        let is_needed = |segment: &Arc<Segment>| segment.header.sequence >= self.log.lock().oldest();
        let (first, earlier_end) = self.reached;
        for (segment, end) in segments.iter().filter(|(segment, _)| segment.header.sequence >= first) {
            let sequence = segment.header.sequence;
            let from = if sequence == first { earlier_end } else { SECTOR };
            let erased = find_erased(segment, from, *end);
            self.reached = (sequence, erased.unwrap_or(*end));
            if erased.is_some() && is_needed(segment) {
                let loss = if Arc::ptr_eq(segment, open) { Loss::OpenSegment } else { Loss::Replaceable };
                return Some(loss(segment.path.clone()));
            }
        }
        let older = &segments[..segments.len() - 1];
        if let Some((lost, _)) = older.iter().find(|(segment, _)| is_unlinked(segment) && is_needed(segment)) {
            return Some(Loss::Replaceable(lost.path.clone()));
        }
        let path = open.path.with_file_name(snapshot::name(snapshot));
        let is_lost = snapshot.0 > 0 && is_missing(&path) && self.log.snapshot().index == snapshot;
        is_lost.then_some(Loss::Replaceable(path))
    }
}

fn is_missing(path: &Path) -> bool {
    std::fs::metadata(path).is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

/// Whether the segment's path leads to no file, or to another file than the open one.
fn is_unlinked(segment: &Segment) -> bool {
    let Some(Ok(open)) = segment.file.os_file().map(std::fs::File::metadata) else { return false };
    match std::fs::metadata(&segment.path) {
        Ok(named) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
        Err(_) => is_missing(&segment.path),
    }
}

/// Returns the end of a sector that was truncated or overwritten in place. No written sector consists of zeros.
///
/// An older copy erases all from its own end to the log's end, and the log may have written on since. So the hole covers the
/// sector before `earlier_end`, or begins among the sectors that follow it.
fn find_erased(segment: &Segment, earlier_end: u64, end: u64) -> Option<u64> {
    let find = |from: u64, to: u64| {
        let mut bytes = vec![0; (to - from) as usize];
        match segment.file.read_at(from, &mut bytes) {
            Ok(()) => bytes.chunks(SECTOR_BYTES).position(segment::is_zero).map(|at| from + (at as u64 + 1) * SECTOR),
            Err(error) => (error.kind() == ErrorKind::UnexpectedEof).then_some(to),
        }
    };
    find(earlier_end - SECTOR, end.min(earlier_end + MAX_READ_BYTES)).or_else(|| find(end - SECTOR, end))
}

/// A check reads this much of a segment's new bytes, and its last sector. A busy log is not read back whole.
const MAX_READ_BYTES: u64 = 128 << 10;
