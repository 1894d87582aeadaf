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
    /// The open segment's sequence number and end at the last successful check.
    verified: (u64, u64),
}

impl FileMonitor {
    pub const fn new(log: LogReader) -> Self {
        Self { log, verified: (0, 0) }
    }

    /// Returns the most serious loss. An I/O error is not a loss: the log's writer and readers report those.
    pub fn check(&mut self) -> Option<Loss> {
        let (mut segments, snapshot) = {
            let catalog = self.log.lock();
            (catalog.segments(), catalog.snapshot().index)
        };
        let (open, end) = segments.pop()?;
        let sequence = open.header.sequence;
        // Also check where the segment ended at the last check. If the file was overwritten with an older copy and the
        // log then wrote on, the current end is intact but that earlier end reads as zeros.
        let earlier_end = if self.verified.0 == sequence { self.verified.1 } else { SECTOR };
        if is_unlinked(&open) || is_erased(&open, earlier_end) || is_erased(&open, end) {
            return Some(Loss::OpenSegment(open.path.clone()));
        }
        self.verified = (sequence, end);
        // A missing file is a loss only if the catalog still lists it. Compaction removes files at any time, but
        // updates the catalog first.
        let is_needed = |segment: &Arc<Segment>| segment.header.sequence >= self.log.lock().oldest();
        if let Some((lost, _)) = segments.iter().find(|(segment, _)| is_unlinked(segment) && is_needed(segment)) {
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

/// Whether the file was truncated or overwritten in place before `end`. No written sector consists of zeros.
fn is_erased(segment: &Segment, end: u64) -> bool {
    let mut sector = [0; SECTOR_BYTES];
    match segment.file.read_at(end - SECTOR, &mut sector) {
        Ok(()) => segment::is_zero(&sector),
        Err(error) => error.kind() == ErrorKind::UnexpectedEof,
    }
}
