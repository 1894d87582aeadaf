//! The write-ahead log and the snapshot files: makes Raft's state durable before anything acts on it.
//!
//! # Guarantees
//!
//! [`Wal::write`] puts everything that Raft asked to persist into one batch, writes it and syncs it. Once it returns,
//! the batch survives a power cut. A crash before that keeps a prefix of the batch's entries, possibly an empty one. A
//! [`Persist`] that only raises the commit index gets no sync of its own: it is written with the next batch or by
//! [`Wal::close`]. [`run::spawn`] writes on a dedicated thread, where all requests that queue during one sync share the
//! next.
//!
//! [`Wal::open`] recovers the log. It drops a torn last write. It refuses a log that is damaged anywhere else, because
//! dropping acknowledged entries would break Raft's guarantees. [`LogReader`] reads old entries from any thread.
//! [`SnapshotWriter`] and [`SnapshotReader`] stream snapshot files. Once the log records a snapshot, [`Wal::compact`]
//! removes the segments that it covers. [`inspect`] describes the files, [`look`] reads a log without changing it, and
//! [`repair`] cuts off damage when no other copy exists.
//!
//! All data is sealed, and each segment and snapshot names its key. A new file uses the newest key of the [`Keyring`],
//! and an existing file opens as long as the keyring has its key. After a key is added, the next write or compaction
//! starts a segment with it. [`named_keys`] lists the keys that the files of a directory still need.
//!
//! A full disk is not fatal. The log waits for space, and reserves enough in advance for a snapshot, after which old
//! segments can be removed. [`Reserve`] warns early enough that changes can be refused before the disk is full.
//!
//! Not here: what an entry means, which entries are committed, and when a snapshot is due (`raft`, `apply`). This
//! folder caches nothing; `raft` keeps the newest entries in memory.
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `wal-<sequence>` | a segment; its header repeats all that a reader needs when older segments are gone |
//! | `spare` | the next segment |
//! | `newest` | the name of the last segment that was started |
//! | `snap-<index>` | a snapshot |
//! | `reserve` | space held for a full disk |
//! | `lost+found/` | what was cut off |
//!
//! The modules `format`, `newest` and `snapshot` describe the bytes. A helper thread (`preallocate`) allocates, zeroes
//! and syncs each segment before it is renamed into place. A write is then one positioned write and one `fdatasync`. On
//! ext4 and XFS, writes bypass the page cache (`append`), so every start reads the log from the disk.
//!
//! A start reads the log once ([`Wal::open_reading`]), through read-only maps. A running manager, [`inspect`], [`look`]
//! and [`repair`] use ordinary reads, because an unreadable sector under a map ends the process.
//!
//! # Invariants
//!
//! - One thread writes. A batch starts only after the previous sync has returned, so only the last batch can be torn.
//! - No sector of a batch is all zeros, and only zeros follow the last batch. So a zero sector inside a batch is a
//!   write that a crash interrupted, and any other mismatch is damage.
//! - Batches are numbered and chained by checksum across all segments, so a gap is detected. `newest` is written before
//!   a segment's first batch, so a missing last segment is detected as long as that file exists.
//! - Entries precede the hard state that depends on them, and every batch holds the hard state. Its commit index is
//!   never past the entries on the disk.
//! - Nothing is sealed twice under one salt and number: every open starts a new segment with a new salt.
//! - After a failed write or sync, the log accepts nothing more and the process ends. The next open rewrites the last
//!   batch before it trusts it.
//! - Segments are removed oldest first, and only when a snapshot recorded in the log covers them. A power cut may undo
//!   any of these removals, so a start accepts a gap that the snapshot covers.
//! - A start that writes anything adds a segment, which counts in full towards the next snapshot, so restarts cannot
//!   pile up segments. On a full disk that segment is short.

mod append;
mod catalog;
mod error;
mod format;
pub mod fuzz;
mod inspect;
mod keys;
mod map;
mod monitor;
mod newest;
mod preallocate;
mod read_only;
mod recover;
pub mod repair;
mod reserve;
pub mod run;
mod segment;
mod snapshot;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ::raft::eraftpb::Entry;

use self::append::Appender;
use self::catalog::Effect;
pub use self::catalog::LogReader;
use self::error::IoContext;
pub use self::error::{ReadError, WalError};
use self::format::{BATCH_HEADER, OTHER_RECORDS, SECTOR};
pub use self::format::{BatchHeader, HardState, Record, SegmentHeader};
pub use self::inspect::{Found, Inspect, inspect};
pub use self::keys::{NamedKeys, named_keys};
pub use self::map::report_media_errors;
pub use self::monitor::{FileMonitor, Loss};
use self::newest::{NEWEST, Newest};
use self::preallocate::{Preallocator, SPARE};
pub use self::read_only::{committed_at_least, lineage_of, look};
pub use self::recover::Cut;
pub use self::reserve::{Reserve, abandon_reserve, is_full, with_reserve};
use self::segment::Segment;
pub use self::snapshot::{
    SnapshotFile, SnapshotMeta, SnapshotReader, SnapshotWriter, list_snapshots, remove_snapshots_before,
    remove_unfinished_snapshots,
};
use skep_base::pki::Keyring;
use skep_base::pki::seal::DataKey;
use skep_base::sys::entropy::{Entropy, OsEntropy};
use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::files::{Disk, File};
use skep_base::types::{Index, Lineage, Position};

/// How a log is laid out.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Length of a new segment: a multiple of 512, from 4 KiB. [`SEGMENT_BYTES`] or [`SEGMENT_BYTES_SDCARD`].
    pub segment_bytes: u64,
    /// The lineage of the log. Files of another lineage are refused.
    pub lineage: Lineage,
}

/// A segment's length: 16 MiB.
pub const SEGMENT_BYTES: u64 = 16 << 20;
/// A segment's length in the `sdcard` profile: 4 MiB.
pub const SEGMENT_BYTES_SDCARD: u64 = 4 << 20;

/// The most record bytes in one batch, unless a single entry is longer. Reading an entry unseals its whole batch.
const BATCH_BYTES: usize = 1 << 20;

/// The data that one Raft `Ready` needs to be durable.
#[derive(Clone, Debug, Default)]
pub struct Persist {
    /// The number of the `Ready`. Numbers increase.
    pub number: u64,
    /// Contiguous entries. If they overlap the log, the log is first truncated at the first entry's index.
    pub entries: Vec<Entry>,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// A snapshot to record in the log. Its file must already be durable.
    pub snapshot: Option<SnapshotMark>,
    /// False if only the commit index rose, which may be lost in a crash. Entries, snapshots and changes of term or
    /// vote are synced regardless.
    pub must_sync: bool,
}

/// The origin and position of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotMark {
    /// Created locally. The log up to this position may now be compacted.
    Created(Position),
    /// Received from a peer. The snapshot replaces the log, which continues after this position.
    Installed(Position),
}

/// What [`Wal::write`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The highest `Ready` number among the requests.
    pub number: u64,
    /// Bytes written to the segments.
    pub bytes: u64,
    /// Batches written, each with a sync of its own.
    pub batches: u64,
}

/// What an opened log holds.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The last hard state; all zero in a new log. Its commit index is not past `last`.
    pub hard_state: HardState,
    /// The newest recorded snapshot. Its file exists and has an intact header and end record.
    pub snapshot: Option<SnapshotMeta>,
    /// The index of the first entry, at most one past the snapshot. One past `last` if the log is empty.
    pub first: Index,
    /// The position of the last entry, or of the snapshot if the log is empty.
    pub last: Position,
    /// The position before `first`, followed by the first position of each later term.
    pub terms: Vec<Position>,
    /// The disk space used by the log after the snapshot, in bytes.
    pub bytes_since_snapshot: u64,
    /// The torn write that recovery cut off, if any.
    pub cut: Option<Cut>,
}

/// The log state that each segment header repeats.
#[derive(Clone, Copy, Debug)]
struct State {
    hard_state: HardState,
    snapshot: Position,
    last: Position,
}

/// The log's writer. The data directory's lock ensures that there is only one.
#[derive(Debug)]
pub struct Wal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    keys: Keyring,
    /// The key of the current segment. Holding it prevents its removal from the keyring while the segment is written.
    key: Arc<DataKey>,
    options: Options,
    entropy: EntropySource,
    preallocator: Preallocator,
    newest: Newest,
    reader: LogReader,
    /// The segment that is being written.
    segment: Arc<Segment>,
    appender: Appender,
    next_number: u64,
    /// Checksum of the last batch.
    previous: u32,
    /// The state as of the last synced batch.
    durable: State,
    /// The state including the batch being built.
    state: State,
    /// The batch being built: room for its header, then its records, not yet encrypted.
    buffer: Vec<u8>,
    effect: Effect,
    entries: u32,
    pulse: run::Progress,
    failed: bool,
}

impl Wal {
    /// Opens the log in `dir` and starts a new segment. Creates `dir` if it is missing. The caller must have exclusive
    /// use of `dir`.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        keys: impl Into<Keyring>,
        options: Options,
    ) -> Result<(Self, Recovered), WalError> {
        Self::open_with(disk, dir, keys, options, Box::new(OsEntropy), true)
    }

    /// As [`Self::open`], but also passes every record to `each`, which saves the caller a second read of the log.
    /// Records arrive in write order, including superseded ones. Discard them if the open fails.
    pub fn open_reading(
        disk: Arc<dyn Disk>,
        dir: &Path,
        keys: impl Into<Keyring>,
        options: Options,
        mut each: impl FnMut(Record),
    ) -> Result<(Self, Recovered), WalError> {
        Self::begin(disk, dir, keys.into(), options, Box::new(OsEntropy), true, &mut each)
    }

    /// As [`Self::open`], with random bytes from `entropy`. If `threaded` is false, no helper thread runs. Disk
    /// operations are then deterministic, as a simulation requires.
    pub fn open_with(
        disk: Arc<dyn Disk>,
        dir: &Path,
        keys: impl Into<Keyring>,
        options: Options,
        entropy: Box<dyn Entropy>,
        threaded: bool,
    ) -> Result<(Self, Recovered), WalError> {
        Self::begin(disk, dir, keys.into(), options, entropy, threaded, &mut drop)
    }

    fn begin(
        disk: Arc<dyn Disk>,
        dir: &Path,
        keys: Keyring,
        options: Options,
        entropy: Box<dyn Entropy>,
        threaded: bool,
        each: recover::RecordVisitor<'_>,
    ) -> Result<(Self, Recovered), WalError> {
        assert!(
            options.segment_bytes >= 8 * SECTOR && options.segment_bytes.is_multiple_of(SECTOR),
            "a segment is a number of sectors, eight at least"
        );
        disk.create_dir(dir).doing("create", dir)?;
        let mut preallocator = Preallocator::new(disk.clone(), dir, options.segment_bytes, threaded)?;
        let mut found = recover::recover(disk.as_ref(), dir, &keys, &options, each)?;
        let state =
            State { hard_state: found.hard_state, snapshot: found.catalog.snapshot(), last: found.catalog.last() };
        let snapshot = if state.snapshot.index.0 > 0 {
            Some(snapshot::meta(disk.as_ref(), dir, &keys, options.lineage, state.snapshot)?)
        } else {
            None
        };
        recover::remove_leftovers(disk.as_ref(), dir, &keys, &options, &found)?;
        let mut recovered = Recovered {
            hard_state: state.hard_state,
            snapshot,
            first: found.catalog.first(),
            last: state.last,
            terms: std::mem::take(&mut found.terms),
            bytes_since_snapshot: 0,
            cut: found.cut.take(),
        };
        // A segment without batches is replaced, or a manager that restarts in a loop would fill the disk with them.
        let sequence = if found.is_empty { found.sequence } else { found.sequence + 1 };
        if found.is_empty {
            found.catalog.pop();
        }
        let file = preallocator.take_at_start()?;
        let begin = NewSegment { file, sequence, first_number: found.next_number, previous: found.previous, state };
        let mut entropy = EntropySource(entropy);
        let key = keys.newest();
        let (segment, appender) = begin.segment(disk.as_ref(), dir, &key, &options, &mut entropy, &mut preallocator)?;
        let newest = Newest::create(disk.as_ref(), dir, sequence)?;
        found.catalog.push(segment.clone());
        // Compute this after adding the new segment to the catalog: the previous segment is then closed, and counts
        // with its full size.
        recovered.bytes_since_snapshot = found.catalog.bytes_since_snapshot();
        preallocator.order();
        let wal = Self {
            disk,
            dir: dir.to_owned(),
            keys,
            key,
            options,
            entropy,
            preallocator,
            newest,
            reader: LogReader::new(found.catalog),
            segment,
            appender,
            next_number: found.next_number,
            previous: found.previous,
            durable: state,
            state,
            buffer: vec![0; BATCH_HEADER],
            effect: Effect::default(),
            entries: 0,
            pulse: run::Progress::default(),
            failed: false,
        };
        Ok((wal, recovered))
    }

    /// Makes all of `batch` durable, in order. This takes one positioned write and one sync, plus one of each per
    /// further MiB of entries and per segment boundary. Nothing is written if only the commit index rose. After an
    /// error, the durability of `batch` is unknown and the process must stop.
    ///
    /// # Panics
    ///
    /// If the entries are not contiguous, or a locally created snapshot is past the end of the log. Raft's state is
    /// then corrupt, and writing it would corrupt the log.
    pub fn write(&mut self, batch: &[Persist]) -> Result<Written, WalError> {
        let mut written = Written::default();
        self.guarded(|wal| {
            let mut must_sync = false;
            for persist in batch {
                written.number = written.number.max(persist.number);
                must_sync |= wal.gather(persist, &mut written)?;
            }
            if must_sync || wal.is_open() { wal.flush(&mut written) } else { Ok(()) }
        })?;
        Ok(written)
    }

    /// Removes the segments that hold only entries before `keep_from`. `keep_from` is capped at the first entry after
    /// the newest recorded snapshot. [`LogReader::read`] refuses earlier entries from now on, but a later open may find
    /// some of them again.
    ///
    /// If the current segment is sealed with an old key, a new segment is started first, so that the current one can be
    /// removed too.
    pub fn compact(&mut self, keep_from: Index) -> Result<(), WalError> {
        if self.failed {
            return Err(WalError::Failed);
        }
        if self.key_is_old() {
            self.guarded(|wal| wal.roll(0))?;
        }
        let covered = self.durable.snapshot.index.next();
        let keep_from = if planted(Fault::SnapshotUnrecorded) { keep_from } else { keep_from.min(covered) };
        let (before, kept) = {
            let mut catalog = self.reader.lock();
            let before = catalog.oldest();
            (before, catalog.compact(keep_from))
        };
        if before < kept {
            self.preallocator.remove_below(kept);
        }
        Ok(())
    }

    /// Returns a function that immediately removes unneeded segments (see [`LogReader::needs_from`]). Call it from the
    /// [`Self::when_full`] callback: [`Self::compact`] cannot run while a write waits for space.
    pub fn relief(&self) -> impl FnMut() + Send + 'static {
        let reader = self.reader.clone();
        let remove = self.preallocator.remover();
        move || {
            let kept = reader.lock().drop_unneeded();
            // This also retries earlier removals, which can fail on a full disk.
            remove(kept.unwrap_or(0));
        }
    }

    /// Reads old entries. Clones of the reader may go to other threads.
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// Sets the callback for when the disk is full and the reserved space is used up. The write is retried for as long
    /// as `ask` returns true, and nothing is lost. Without a callback, [`Self::write`] fails on a full disk.
    pub fn when_full(&mut self, ask: impl FnMut() -> bool + Send + 'static) {
        self.preallocator.when_full(Box::new(ask));
    }

    /// Returns a handle that shows the progress of the thread started by [`run::spawn`].
    pub fn pulse(&self) -> run::Progress {
        self.pulse.clone()
    }

    /// Closes the log, first writing the commit index if it is not yet durable.
    pub fn close(mut self) -> Result<(), WalError> {
        self.guarded(|wal| {
            if wal.state.hard_state == wal.durable.hard_state { Ok(()) } else { wal.flush(&mut Written::default()) }
        })
    }

    fn guarded(&mut self, act: impl FnOnce(&mut Self) -> Result<(), WalError>) -> Result<(), WalError> {
        if self.failed {
            return Err(WalError::Failed);
        }
        // Set in advance, so that a panic also leaves the log failed.
        self.failed = true;
        act(self)?;
        self.failed = false;
        Ok(())
    }

    /// Adds `persist` to the open batch. Returns true if its hard state requires a sync.
    fn gather(&mut self, persist: &Persist, written: &mut Written) -> Result<bool, WalError> {
        let before = self.state.hard_state;
        match persist.snapshot {
            Some(SnapshotMark::Installed(position)) => {
                self.flush_if_open(written)?;
                format::put_record(&mut self.buffer, &Record::Installed(position));
                self.effect.installed = Some(position);
                if planted(Fault::SnapshotWithoutHardState) {
                    self.state.hard_state = HardState::default();
                }
                self.state.snapshot = position;
                self.state.last = position;
            }
            Some(SnapshotMark::Created(position)) if position.index > self.state.snapshot.index => {
                assert!(position.index <= self.state.last.index, "a snapshot is made of entries in the log");
                format::put_record(&mut self.buffer, &Record::Created(position));
                self.effect.created = Some(position);
                self.state.snapshot = position;
            }
            _ => {}
        }
        if let Some(first) = persist.entries.first().filter(|first| first.index <= self.state.last.index.0) {
            self.flush_if_open(written)?;
            let from = Index(first.index);
            assert!(from > self.state.snapshot.index, "entries that a snapshot covers are committed and stay");
            format::put_record(&mut self.buffer, &Record::Truncate(from));
            self.effect.truncated = Some(from);
            self.state.last.index = Index(from.0 - 1);
        }
        if let Some(hard_state) = persist.hard_state {
            self.state.hard_state = hard_state;
        }
        // A snapshot covers only committed entries, and Raft cannot start with a commit index before its log.
        let commit = &mut self.state.hard_state.commit;
        *commit = (*commit).max(self.state.snapshot.index);
        for entry in &persist.entries {
            self.put(entry, written)?;
        }
        if planted(Fault::VoteNotWritten) && persist.entries.is_empty() && persist.snapshot.is_none() {
            return Ok(false);
        }
        let after = self.state.hard_state;
        let is_vote = (before.term, before.vote) != (after.term, after.vote);
        Ok(is_vote || persist.must_sync && after != self.durable.hard_state)
    }

    fn put(&mut self, entry: &Entry, written: &mut Written) -> Result<(), WalError> {
        assert_eq!(entry.index, self.state.last.index.0 + 1, "entries are contiguous");
        let records = self.buffer.len() - BATCH_HEADER + OTHER_RECORDS;
        let longer = records + format::entry_bytes(entry);
        let rest = self.segment.header.bytes - self.appender.end();
        // A batch that already exceeds the rest of this segment will go to the next one, so it may grow to a whole
        // segment.
        let room = if format::batch_bytes(records) > rest { self.options.segment_bytes - SECTOR } else { rest };
        if self.entries > 0 && (longer > BATCH_BYTES || format::batch_bytes(longer) > room) {
            self.flush(written)?;
        }
        format::put_entry(&mut self.buffer, entry);
        self.entries += 1;
        self.state.last = Position { term: skep_base::types::Term(entry.term), index: Index(entry.index) };
        let first = self.effect.entries.map_or(self.state.last.index, |(first, _)| first);
        self.effect.entries = Some((first, self.state.last));
        Ok(())
    }

    /// Flushes the open batch, if any. An install or truncate record must come first in its batch, so that the entries
    /// of a batch are contiguous.
    fn flush_if_open(&mut self, written: &mut Written) -> Result<(), WalError> {
        if self.is_open() { self.flush(written) } else { Ok(()) }
    }

    fn is_open(&self) -> bool {
        self.buffer.len() > BATCH_HEADER
    }

    /// Writes the open batch and syncs it.
    fn flush(&mut self, written: &mut Written) -> Result<(), WalError> {
        let mut now = self.state;
        // A large Ready is split into several batches, so its commit index may be past the entries written so far. Cap
        // it.
        if !planted(Fault::CommitBeyondEntries) {
            now.hard_state.commit = now.hard_state.commit.min(now.last.index);
        }
        format::put_record(&mut self.buffer, &Record::HardState(now.hard_state));
        let bytes = format::batch_bytes(self.buffer.len() - BATCH_HEADER);
        if bytes > self.segment.header.bytes - self.appender.end() || self.key_is_old() {
            self.roll(bytes)?;
        }
        let records = self.buffer.len() - BATCH_HEADER + skep_base::pki::seal::TAG_BYTES;
        let mut header = BatchHeader {
            length: u32::try_from(records).expect("a batch fits into a segment, which has less than 4 GiB"),
            epoch: self.segment.header.epoch,
            number: self.next_number,
            first: self.effect.entries.map_or(0, |(first, _)| first.0),
            entries: self.entries,
            previous: self.previous,
            payload_crc: 0,
        };
        self.previous = self.segment.seal(&mut header, &mut self.buffer);
        // The segment is preallocated, but a copy-on-write file system can still run out of space here.
        let Self { preallocator, segment, appender, buffer, .. } = self;
        let offset = appender.end();
        preallocator.with_room(|| appender.append(buffer)).doing("write", &segment.path)?;
        if !planted(Fault::WriteNotSynced) {
            self.segment.file.sync_data().doing("sync", &self.segment.path)?;
        }
        self.reader.lock().append(offset, bytes, self.effect);
        self.preallocator.used(self.appender.end());
        self.durable = now;
        self.next_number += 1;
        written.bytes += bytes;
        written.batches += 1;
        self.effect = Effect::default();
        self.entries = 0;
        self.buffer.clear();
        self.buffer.shrink_to(2 * BATCH_BYTES);
        self.buffer.resize(BATCH_HEADER, 0);
        Ok(())
    }

    /// Whether the keyring has a newer key than the current segment's.
    fn key_is_old(&self) -> bool {
        !Arc::ptr_eq(&self.key, &self.keys.newest())
    }

    /// Begins the next segment, in which the open batch of `bytes` bytes has to fit.
    fn roll(&mut self, bytes: u64) -> Result<(), WalError> {
        let limit = self.options.segment_bytes - SECTOR;
        if bytes > limit {
            return Err(WalError::EntryTooLarge { bytes, limit });
        }
        let begin = NewSegment {
            file: self.preallocator.take()?,
            sequence: self.segment.header.sequence + 1,
            first_number: self.next_number,
            previous: self.previous,
            state: self.durable,
        };
        let disk = self.disk.as_ref();
        let dir = self.dir.as_path();
        let key = self.keys.newest();
        (self.segment, self.appender) =
            begin.segment(disk, dir, &key, &self.options, &mut self.entropy, &mut self.preallocator)?;
        self.key = key;
        let newest = &self.newest;
        let sequence = self.segment.header.sequence;
        self.preallocator.with_room(|| newest.write(sequence)).doing("write", &dir.join(NEWEST))?;
        newest.sync(dir)?;
        self.reader.lock().push(self.segment.clone());
        self.preallocator.order();
        Ok(())
    }
}

/// A segment that is about to be started: its zeroed file, and the fields of its header.
struct NewSegment {
    file: Arc<dyn File>,
    sequence: u64,
    first_number: u64,
    previous: u32,
    state: State,
}

impl NewSegment {
    /// Writes the header to the preallocated file and renames the file into place, so the segment appears atomically.
    fn segment(
        self,
        disk: &dyn Disk,
        dir: &Path,
        key: &DataKey,
        options: &Options,
        entropy: &mut EntropySource,
        preallocator: &mut Preallocator,
    ) -> Result<(Arc<Segment>, Appender), WalError> {
        let file = self.file;
        let spare = dir.join(SPARE);
        let mut salt = [0; skep_base::pki::seal::SALT_BYTES];
        entropy.0.fill(&mut salt);
        let header = SegmentHeader {
            lineage: options.lineage,
            key_id: key.id(),
            salt,
            sequence: self.sequence,
            epoch: entropy.0.next_u64(),
            bytes: file.len().doing("read the length of", &spare)?,
            first_number: self.first_number,
            previous: self.previous,
            hard_state: self.state.hard_state,
            snapshot: self.state.snapshot,
            last: self.state.last,
        };
        let path = dir.join(segment::name(self.sequence));
        let mut appender = Appender::new(disk, &spare, file.clone(), header.bytes);
        preallocator.with_room(|| appender.append(&header.encode())).doing("write", &spare)?;
        file.sync_data().doing("sync", &spare)?;
        preallocator.with_room(|| disk.rename(&spare, &path)).doing("rename a file to", &path)?;
        if !planted(Fault::SegmentNameNotSynced) {
            disk.sync_dir(dir).doing("sync", dir)?;
        }
        Ok((Arc::new(Segment::new(dir, header, file, key)), appender))
    }
}

/// An entropy source whose `Debug` output hides its state.
struct EntropySource(Box<dyn Entropy>);

impl std::fmt::Debug for EntropySource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entropy")
    }
}
