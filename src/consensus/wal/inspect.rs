//! Describes the files of a log, damaged or not, without changing them.
//!
//! Any damage that would fail an open is reported as a [`Found::Problem`] at the same offset. Without the key, the
//! records of a batch are unknown. The log's latest snapshot is then unknown too, if only a record in the newest
//! segment names it.
//!
//! Segments are read, not mapped, so an unreadable sector is reported as a problem instead of raising SIGBUS.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::{IoContext, WalError};
use super::format::{BATCH_HEADER, BatchHeader, Record, Records, SECTOR, SECTOR_BYTES, SegmentHeader};
use super::newest::{self, NEWEST};
use super::segment::{self, Next, Segment};
use super::snapshot::{self, SnapshotReader};
use skep_base::pki::Keyring;
use skep_base::pki::seal::DataKey;
use skep_base::sys::files::Disk;
use skep_base::types::{Index, Lineage};

/// One thing found in a log's directory.
#[derive(Clone, Debug, PartialEq)]
pub enum Found {
    /// A segment begins.
    Segment {
        /// The segment's file name.
        file: String,
        /// The segment's header.
        header: SegmentHeader,
    },
    /// A batch with a valid header.
    Batch {
        /// The segment's name.
        file: String,
        /// The batch's byte offset in the segment.
        offset: u64,
        /// The batch's header.
        header: BatchHeader,
        /// The batch's records; `None` without the key, or if the batch is damaged.
        records: Option<Vec<Record>>,
    },
    /// The segment's last batch ends here, and nothing but zeros follows.
    End {
        /// The segment's name.
        file: String,
        /// Where its last batch ends.
        offset: u64,
    },
    /// A finished snapshot, read to its end if the key is known.
    Snapshot {
        /// The snapshot's file name.
        file: String,
        /// The snapshot's position, members and size.
        meta: snapshot::SnapshotMeta,
        /// The snapshot's lineage.
        lineage: Lineage,
        /// The id of the data key that seals the snapshot.
        key_id: u64,
    },
    /// Damage, a torn write, or a file that could not be read.
    Problem {
        /// The file's name.
        file: String,
        /// The byte offset of the problem.
        offset: u64,
        /// What is wrong.
        what: String,
        /// True for a possible torn write, or an unreadable area that was never written. Neither holds acknowledged
        /// data, and opening the log cuts it off or skips it.
        harmless: bool,
    },
}

/// Iterates over the segments and snapshots in `dir`, in order. Headers are always reported; contents only if `keys`
/// has the file's key. After damage, iteration continues at the next valid batch. Files that are removed meanwhile are
/// skipped.
pub fn inspect<'a>(disk: &'a dyn Disk, dir: &Path, keys: Option<&'a Keyring>) -> Result<Inspect<'a>, WalError> {
    // Read the `newest` file, which names the last segment, before listing the segments: a running log may start
    // another segment in between.
    let newest = newest::read(disk, dir);
    let sequences: VecDeque<u64> = segment::sequences(&disk.list(dir).doing("list", dir)?).into();
    let snapshots: VecDeque<Index> = snapshot::list_snapshots(disk, dir)?.into();
    let newest_snapshot = snapshots.back().copied().unwrap_or_default();
    let dir = dir.to_owned();
    let mut inspect = Inspect {
        disk,
        dir,
        keys,
        first: sequences.front().copied().unwrap_or(0),
        last: sequences.back().copied().unwrap_or(0),
        sequences,
        snapshots,
        newest_snapshot,
        begins_after: None,
        base_snapshot: Index(0),
        current: None,
        expected: None,
        at_end: false,
        ready: VecDeque::new(),
        failure: None,
    };
    match newest {
        Ok(newest) => {
            if let Some(error) = newest::missing(newest, inspect.last) {
                let file = segment::name(inspect.last.saturating_add(1));
                inspect.problem(file, 0, error);
            }
        }
        Err(error) => inspect.problem(NEWEST.to_owned(), 0, error),
    }
    Ok(inspect)
}

/// The iterator that [`inspect`] returns.
#[derive(Debug)]
pub struct Inspect<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    keys: Option<&'a Keyring>,
    sequences: VecDeque<u64>,
    snapshots: VecDeque<Index>,
    /// The first and the last segment's sequence number.
    first: u64,
    last: u64,
    newest_snapshot: Index,
    /// The oldest segment's sequence number and the last index before that segment. Cleared at the first batch with
    /// entries.
    begins_after: Option<(u64, Index)>,
    /// The newest snapshot that the log is known to have recorded.
    base_snapshot: Index,
    /// The current segment and the offset in it.
    current: Option<(Segment, u64)>,
    /// The sequence number of the last segment visited, and the `number` and `previous` expected of the next batch.
    expected: Option<(u64, u64, u32)>,
    /// Whether all segments have been visited and missing files have been reported.
    at_end: bool,
    ready: VecDeque<Found>,
    /// See [`Self::failure`].
    failure: Option<WalError>,
}

impl Iterator for Inspect<'_> {
    type Item = Found;

    fn next(&mut self) -> Option<Found> {
        while self.ready.is_empty() {
            if let Some((segment, offset)) = self.current.take() {
                let place = (segment.name.clone(), offset);
                if let Err(error) = self.batch(segment, offset) {
                    self.problem(place.0, place.1, error);
                }
            } else if let Some(sequence) = self.sequences.pop_front() {
                if let Err(error) = self.segment(sequence) {
                    self.expected = None;
                    self.problem(segment::name(sequence), 0, error);
                }
            } else if !self.at_end {
                self.at_end = true;
                self.check_begin(None);
                if self.base_snapshot > self.newest_snapshot {
                    let error = WalError::damaged("", 0, "the snapshot that the log depends on is missing");
                    self.problem(snapshot::name(self.base_snapshot), 0, error);
                }
            } else {
                let index = self.snapshots.pop_front()?;
                if let Err(error) = self.snapshot(index) {
                    self.problem(snapshot::name(index), 0, error);
                }
            }
        }
        self.ready.pop_front()
    }
}

impl Inspect<'_> {
    /// Takes the first I/O error that was not damage, such as a missing permission. The error was reported as a
    /// problem, but says nothing about the log. Check this before acting on the findings.
    pub fn failure(&mut self) -> Option<WalError> {
        self.failure.take()
    }

    fn segment(&mut self, sequence: u64) -> Result<(), WalError> {
        let name = segment::name(sequence);
        let path = self.dir.join(&name);
        let file = self.disk.open(&path).doing("open", &path)?;
        let header = segment::read_header(&name, &path, file.as_ref())?;
        self.ready.push_back(Found::Segment { file: name.clone(), header: header.clone() });
        if header.sequence != sequence {
            let what = format!("its header says that it is {}", segment::name(header.sequence));
            return Err(WalError::damaged(&name, 0, what));
        }
        let begins = (sequence, header.first_number, header.previous);
        match self.expected {
            Some((last, _, _)) if sequence != last.wrapping_add(1) => {
                let error = WalError::damaged("", 0, "the segment is missing");
                self.problem(segment::name(last.wrapping_add(1)), 0, error);
            }
            Some((last, number, previous)) if begins != (last.wrapping_add(1), number, previous) => {
                let what = "it does not continue the segment before it, the end of which is missing or was changed";
                self.problem(name, 0, WalError::damaged("", 0, what));
            }
            Some(_) => {}
            None if sequence == self.first => self.begins_after = Some((sequence, header.last.index)),
            None => {}
        }
        self.base_snapshot = self.base_snapshot.max(header.snapshot.index);
        self.expected = Some(begins);
        // Without the right key nothing is unsealed, so a dummy key is enough.
        let key = self.keys.and_then(|keys| keys.of(header.key_id));
        let key = key.unwrap_or_else(|| Arc::new(DataKey::from_bytes([0; 32])));
        self.current = Some((Segment::new(&self.dir, header, file, &key), SECTOR));
        Ok(())
    }

    fn batch(&mut self, segment: Segment, offset: u64) -> Result<(), WalError> {
        let file = segment.name.clone();
        if offset >= segment.header.bytes {
            self.ready.push_back(Found::End { file, offset });
            return Ok(());
        }
        let sector = match segment.sector(offset) {
            Err(WalError::Damaged { what, .. }) => return self.no_batch(segment, offset, false, Some(&what)),
            sector => sector?,
        };
        let header = BatchHeader::decode(&sector).filter(|(header, _)| header.epoch == segment.header.epoch);
        let Some((header, crc)) = header else {
            return self.no_batch(segment, offset, segment::is_zero(&sector), None);
        };
        let mut is_new = false;
        if let Some((sequence, number, previous)) = self.expected {
            if (header.number, header.previous) != (number, previous) {
                let what = "the batch does not continue the one before it";
                self.problem(file.clone(), offset, WalError::damaged("", offset, what));
            }
            is_new = true;
            self.expected = Some((sequence, header.number.wrapping_add(1), crc));
        }
        if is_new && header.entries > 0 {
            self.check_begin(Some(Index(header.first)));
        }
        let records = match self.records(&segment, offset) {
            Ok(records) => records,
            Err(error) if !error.is_damage() => return Err(error),
            Err(error) => {
                let harmless = self.is_torn(&segment, offset, &header)?;
                self.ready.push_back(problem(file.clone(), offset, &error, harmless));
                None
            }
        };
        for record in records.iter().flatten() {
            if let Record::Created(position) | Record::Installed(position) = record {
                self.base_snapshot = self.base_snapshot.max(position.index);
            }
        }
        self.ready.push_back(Found::Batch { file, offset, header, records });
        self.current = Some((segment, offset + header.on_disk()));
        Ok(())
    }

    /// Reports why no batch begins at `offset`, and moves to the next batch. `unread` is the read error, if any.
    fn no_batch(&mut self, segment: Segment, offset: u64, is_zero: bool, unread: Option<&str>) -> Result<(), WalError> {
        let file = segment.name.clone();
        let used = segment.last_used(offset)?;
        if used == offset {
            self.ready.push_back(Found::End { file, offset });
            return Ok(());
        }
        if self.is_followed()
            && let Some(at) = segment.unreadable(offset)?
        {
            let what = format!("the disk cannot read byte {at}, but nothing was written there");
            self.ready.push_back(problem(file, offset, &WalError::damaged("", offset, what), true));
            return Ok(());
        }
        let next = segment.next(offset + SECTOR)?;
        let why = unread.unwrap_or("no batch begins here");
        let what = match next {
            Some(Next::Batch(next)) => format!("{why}; the next batch begins at byte {next}"),
            _ if unread.is_some() => why.to_owned(),
            Some(Next::Unreadable(at)) => format!("{why}, and the disk cannot read byte {at}"),
            None if is_zero => format!("the log ends here, and the data up to byte {used} is not a batch"),
            None => format!("{why}, and no batch follows"),
        };
        let error = WalError::damaged("", offset, what);
        self.ready.push_back(problem(file, offset, &error, is_zero && next.is_none()));
        if next.is_some() {
            self.expected = None;
        }
        if let Some(Next::Batch(next)) = next {
            self.current = Some((segment, next));
        }
        Ok(())
    }

    /// Whether the next segment starts with the expected batch. If so, the current segment is complete.
    fn is_followed(&self) -> bool {
        self.expected.is_some_and(|(sequence, number, previous)| {
            segment::begins(self.disk, &self.dir, sequence.wrapping_add(1)) == Some((number, previous))
        })
    }

    /// Whether an invalid batch may be a torn last write. Recovery uses the same rule.
    fn is_torn(&self, segment: &Segment, offset: u64, header: &BatchHeader) -> Result<bool, WalError> {
        if segment.header.sequence != self.last || segment.next(offset + SECTOR)?.is_some() {
            return Ok(false);
        }
        let payload = match segment.payload(offset, header) {
            Err(error) if error.is_damage() => return Ok(false),
            payload => payload?,
        };
        let (_, sectors) = payload.split_at(SECTOR_BYTES - BATCH_HEADER);
        Ok(crc32fast::hash(&payload) != header.payload_crc && sectors.chunks(SECTOR_BYTES).any(segment::is_zero))
    }

    /// Checks, once, that a snapshot covers all entries before the oldest segment. `first` is the first entry found.
    fn check_begin(&mut self, first: Option<Index>) {
        let Some((oldest, last)) = self.begins_after.take() else { return };
        // The segment's first batch may replace entries of removed segments.
        let before = first.map_or(last, |first| last.min(Index(first.0.saturating_sub(1))));
        if before > self.newest_snapshot {
            let what = format!(
                "the segment is missing: the log begins after entry {before}, and the newest snapshot is of entry {}",
                self.newest_snapshot
            );
            let file = segment::name(oldest.saturating_sub(1));
            self.problem(file, 0, WalError::damaged("", 0, what));
        }
    }

    fn records(&self, segment: &Segment, offset: u64) -> Result<Option<Vec<Record>>, WalError> {
        if self.keys.is_none_or(|keys| keys.of(segment.header.key_id).is_none()) {
            segment.checked(offset)?;
            return Ok(None);
        }
        let records: Result<Vec<_>, _> = Records::new(segment.batch(offset)?.2).collect();
        records.map(Some).map_err(|_| WalError::damaged("", offset, "the records of the batch are invalid"))
    }

    fn snapshot(&mut self, index: Index) -> Result<(), WalError> {
        let file = snapshot::name(index);
        let (meta, lineage, key_id) = snapshot::describe(self.disk, &self.dir, index)?;
        if let Some(keys) = self.keys.filter(|keys| keys.of(key_id).is_some()) {
            let mut reader = SnapshotReader::open(self.disk, &self.dir, keys, lineage, index)?;
            while reader.next_chunk()?.is_some() {}
        }
        self.ready.push_back(Found::Snapshot { file, meta, lineage, key_id });
        Ok(())
    }

    fn problem(&mut self, file: String, offset: u64, error: WalError) {
        if matches!(&error, WalError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound) {
            return;
        }
        self.ready.push_back(problem(file, offset, &error, false));
        if self.failure.is_none() && matches!(error, WalError::Io { .. }) {
            self.failure = Some(error);
        }
    }
}

fn problem(file: String, offset: u64, error: &WalError, harmless: bool) -> Found {
    let (offset, what) = match error {
        WalError::Damaged { offset, what, .. } => (*offset, what.clone()),
        other => (offset, other.to_string()),
    };
    Found::Problem { file, offset, what, harmless }
}
