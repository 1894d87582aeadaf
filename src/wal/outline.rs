//! What opening needs to know of batches: everything but the contents of entries.
//!
//! To check and unseal a long log takes a third of a start, and a segment needs no other for it. So a second thread outlines every
//! other one. It judges nothing: where it finds anything but a whole batch it ends, and `recover` looks there for itself.
//! Only a disk that fails under its map ends the process at once, before damage in the segment before is told.

use std::path::Path;

use bytes::Bytes;

use super::format::{BatchHeader, Record, Records, SECTOR};
use super::segment::{self, Segment};
use crate::pki::Keyring;
use crate::sys::files::Disk;
use crate::types::{Index, Lineage, Position, Term};

/// A whole batch.
#[derive(Debug)]
pub(super) struct Outline {
    pub(super) header: BatchHeader,
    /// The header's checksum, which the next batch names.
    pub(super) crc: u32,
    pub(super) records: Vec<Run>,
}

/// Records of a batch.
#[derive(Debug)]
pub(super) enum Run {
    /// Entries of one term without a gap, from this index to this one.
    Entries(Index, Position),
    /// One that is no entry.
    Other(Box<Record>),
}

impl Outline {
    /// `None` when `records`, the unsealed payload, are none.
    pub(super) fn new(header: BatchHeader, crc: u32, records: Bytes) -> Option<Self> {
        let mut runs = Vec::new();
        for record in Records::new(records) {
            match record.ok()? {
                Record::Entry(entry) => {
                    let next = Position { term: Term(entry.term), index: Index(entry.index) };
                    match runs.last_mut() {
                        Some(Run::Entries(_, last))
                            if last.term == next.term && last.index.0.checked_add(1) == Some(entry.index) =>
                        {
                            *last = next;
                        }
                        _ => runs.push(Run::Entries(next.index, next)),
                    }
                }
                other => runs.push(Run::Other(Box::new(other))),
            }
        }
        Some(Self { header, crc, records: runs })
    }
}

/// The batches that a segment begins with; none of the newest segment.
pub(super) fn of_segment(disk: &dyn Disk, dir: &Path, sequence: u64, keys: &Keyring, lineage: Lineage) -> Vec<Outline> {
    let (Ok(segment), Some((end, _))) =
        (Segment::open(disk, dir, sequence, keys, lineage), segment::begins(disk, dir, sequence + 1))
    else {
        return Vec::new();
    };
    let mut offset = SECTOR;
    // Not one more than the next segment says there are: the disk need not deliver what was never written, and under a map that
    // would end the process.
    let outlines = (segment.header.first_number..end).map_while(|_| {
        let (header, crc, records) = segment.batch(offset).ok()?;
        offset += header.on_disk();
        Outline::new(header, crc, records)
    });
    outlines.collect()
}
