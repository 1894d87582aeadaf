//! Recovery: replays the segments, and distinguishes a torn write from damage.
//!
//! A batch is written only after the previous one is synced. So a crash can tear only the last batch of the last
//! segment, and only by leaving some of its sectors zero. Any other defect is damage. Cutting it off could lose entries
//! or votes that this manager has acknowledged.
//!
//! An unreadable sector is damage too, unless it is in the unused tail of a segment. The tail is known to be unused if
//! the next segment continues from the last readable batch.
//!
//! Old segments are removed without a sync, so a power cut can bring back any subset of them. The log is therefore the
//! unbroken run of segments up to the newest. The recorded snapshot must cover all that comes before this run.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Options;
use super::catalog::{Catalog, Effect};
use super::error::{IoContext, WalError};
use super::format::{BATCH_HEADER, BatchHeader, FILLER, HardState, Record, Records, SECTOR, SECTOR_BYTES};
use super::newest;
use super::reserve::with_reserve;
use super::segment::{self, Next, Segment};
use super::snapshot;
use skep_base::pki::Keyring;
use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::files::{self, Disk};
use skep_base::sys::flaws::{self, Flaw};
use skep_base::types::{Index, Position, Term};

/// An unfinished write at the end of the log that was cut off. Nothing of it had been acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The segment's name.
    pub segment: String,
    /// Where the log ends now.
    pub offset: u64,
    /// How many bytes were cut.
    pub bytes: u64,
    /// The file that holds the cut bytes, still sealed; `None` if this process lacked permission to write it.
    pub kept: Option<PathBuf>,
}

/// The state that results from replaying the segments.
pub(super) struct State {
    pub(super) next_number: u64,
    pub(super) previous: u32,
    pub(super) hard_state: HardState,
    pub(super) catalog: Catalog,
    /// The position before the first entry, followed by the first position of each later term.
    pub(super) terms: Vec<Position>,
    /// The newest segment's sequence number; zero for none.
    pub(super) sequence: u64,
    /// The newest segment holds no batch and is to be replaced.
    pub(super) is_empty: bool,
    pub(super) cut: Option<Cut>,
    /// The segments before a gap, which the log no longer needs.
    pub(super) leftovers: Vec<u64>,
}

/// The directory for data that was cut off.
pub(super) const LOST: &str = "lost+found";

/// A callback that receives every record, in write order.
pub(super) type RecordVisitor<'a> = &'a mut dyn FnMut(Record);

pub(super) fn recover(
    disk: &dyn Disk,
    dir: &Path,
    keys: &Keyring,
    options: &Options,
    each: RecordVisitor<'_>,
) -> Result<State, WalError> {
    let names = disk.list(dir).doing("list", dir)?;
    let sequences = segment::sequences(&names);
    if let Some(error) = newest::missing(newest::read(disk, dir)?, sequences.last().copied().unwrap_or(0)) {
        return Err(error);
    }
    let (leftovers, sequences) = split_at_last_gap(&sequences);
    if !leftovers.is_empty() && flaws::has(Flaw::CoveredGapRefused) {
        return Err(WalError::damaged(&segment::name(sequences[0] - 1), 0, "the segment is missing"));
    }
    let mut state = State {
        next_number: 1,
        previous: 0,
        hard_state: HardState::default(),
        catalog: Catalog::new(Position::default(), Position::default()),
        terms: vec![Position::default()],
        sequence: 0,
        is_empty: false,
        cut: None,
        leftovers: leftovers.to_vec(),
    };
    for (at, sequence) in sequences.iter().enumerate() {
        let segment = Arc::new(Segment::open(disk, dir, *sequence, keys, options.lineage)?);
        if at == 0 {
            state.begin(&segment);
        }
        state.replay(disk, dir, segment, at + 1 == sequences.len(), each)?;
    }
    state.finish(sequences.first().copied().unwrap_or_default())?;
    disk.sync_dir(dir).doing("sync", dir)?;
    Ok(state)
}

/// Returns the sequence numbers before the last gap, and those after it.
pub(super) fn split_at_last_gap(sequences: &[u64]) -> (&[u64], &[u64]) {
    let gap = sequences.windows(2).rposition(|pair| pair[0] + 1 != pair[1]);
    sequences.split_at(gap.map_or(0, |before| before + 1))
}

/// Removes the segments before a gap, once the whole snapshot that covers them has been read. If that is damaged, a
/// repair may need them.
pub(super) fn remove_leftovers(
    disk: &dyn Disk,
    dir: &Path,
    keys: &Keyring,
    options: &Options,
    found: &State,
) -> Result<(), WalError> {
    if found.leftovers.is_empty() {
        return Ok(());
    }
    snapshot::verify(disk, dir, keys, options.lineage, found.catalog.snapshot().index)?;
    for sequence in &found.leftovers {
        let name = segment::name(*sequence);
        match disk.remove(&dir.join(&name)) {
            Ok(()) => info!("removed {name}, which the snapshot covers: its earlier removal was incomplete"),
            Err(error) => warn!("cannot remove the unused {name} from {}: {error}", dir.display()),
        }
    }
    Ok(())
}

impl State {
    /// Initialises the state from the header of the oldest remaining segment.
    fn begin(&mut self, segment: &Segment) {
        let header = &segment.header;
        self.next_number = header.first_number;
        self.previous = header.previous;
        self.hard_state = header.hard_state;
        self.catalog = Catalog::new(header.snapshot, header.last);
        self.terms = vec![header.last];
    }

    fn replay(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        segment: Arc<Segment>,
        is_last: bool,
        each: RecordVisitor<'_>,
    ) -> Result<(), WalError> {
        let header = &segment.header;
        let continues = header.first_number == self.next_number
            && header.previous == self.previous
            && header.hard_state == self.hard_state
            && header.snapshot == self.catalog.snapshot()
            && header.last == self.catalog.last();
        if !continues {
            let what = "it does not continue the segment before it, the end of which is missing or was changed";
            return Err(segment.damaged(0, what));
        }
        self.sequence = header.sequence;
        self.catalog.push(segment.clone());
        let next = if is_last { None } else { segment::begins(disk, dir, header.sequence + 1) };
        let mut offset = SECTOR;
        let mut newest = None;
        while offset < header.bytes {
            if next == Some((self.next_number, self.previous))
                && let Some(at) = segment.unreadable(offset)?
            {
                warn!(
                    "the disk cannot read byte {at} of {}: nothing was written there, but more may fail (`dmesg`)",
                    segment.name
                );
                break;
            }
            match self.batch(&segment, offset, is_last, each)? {
                Step::Batch(bytes) => {
                    newest = Some((offset, bytes));
                    offset += bytes;
                }
                Step::End => break,
                Step::Torn if planted(Fault::TornTailLeft) => break,
                Step::Torn => {
                    let cut = cut(disk, dir, &segment, offset, TORN)?;
                    prune_torn_writes(disk, &dir.join(LOST));
                    warn!(
                        "the last write to {} was not finished when this manager stopped; {} bytes from byte {offset} on \
                         were cut off{}; nothing of it had been acknowledged",
                        segment.name,
                        cut.bytes,
                        cut.kept.as_ref().map_or(String::new(), |kept| format!(" and kept as {}", kept.display()))
                    );
                    self.cut = Some(cut);
                    break;
                }
            }
        }
        if is_last {
            self.is_empty = newest.is_none();
            resync_last_batch(disk, dir, &segment, newest)?;
        }
        segment.release();
        if !is_last {
            // Evict the segment from the page cache, because it is rarely read again. Reusing its pages for the next
            // segment is cheaper than allocating new ones.
            segment.file.write_back(0, segment.header.bytes);
        }
        Ok(())
    }

    /// Classifies the data at `offset`, and applies it if it is a valid batch.
    fn batch(
        &mut self,
        segment: &Segment,
        offset: u64,
        is_last: bool,
        each: RecordVisitor<'_>,
    ) -> Result<Step, WalError> {
        let sector = segment.sector(offset)?;
        if segment::is_zero(&sector) {
            let what = match segment.next(offset + SECTOR)? {
                Some(Next::Batch(follows)) => {
                    format!("a batch is missing: this part is empty, and a batch follows at byte {follows}")
                }
                Some(Next::Unreadable(at)) => format!("this part is empty, and the disk cannot read byte {at}"),
                None => {
                    let is_torn = is_last && segment.last_used(offset)? > offset;
                    return Ok(if is_torn { Step::Torn } else { Step::End });
                }
            };
            return Err(segment.damaged(offset, what));
        }
        let Some((header, crc)) = BatchHeader::decode(&sector) else {
            if planted(Fault::DamageCutOff) {
                return Ok(Step::Torn);
            }
            return Err(segment.damaged(offset, "the header of a batch does not match its checksum"));
        };
        if (header.epoch, header.number, header.previous) != (segment.header.epoch, self.next_number, self.previous) {
            return Err(segment.damaged(offset, "the batch does not continue the one before it"));
        }
        let payload = segment.payload(offset, &header)?;
        if crc32fast::hash(&payload) != header.payload_crc {
            let (_, sectors) = payload.split_at(SECTOR_BYTES - BATCH_HEADER);
            let is_torn = sectors.chunks(SECTOR_BYTES).any(segment::is_zero);
            if planted(Fault::DamageCutOff) || is_last && is_torn && segment.next(offset + SECTOR)?.is_none() {
                return Ok(Step::Torn);
            }
            return Err(segment.damaged(offset, "the contents of a batch do not match their checksum"));
        }
        let effect = self
            .take(Records::new(segment.unseal(offset, &header, payload)?), each)
            .ok_or_else(|| segment.damaged(offset, "the records of a batch are invalid"))?;
        self.catalog.append(offset, header.on_disk(), effect);
        self.next_number = header.number + 1;
        self.previous = crc;
        Ok(Step::Batch(header.on_disk()))
    }

    /// Applies a batch's records; `None` if they contradict each other or the log so far.
    fn take(&mut self, records: Records, each: RecordVisitor<'_>) -> Option<Effect> {
        let mut effect = Effect::default();
        let mut last = self.catalog.last();
        let mut snapshot = self.catalog.snapshot();
        for (at, record) in records.enumerate() {
            let record = record.ok()?;
            match record {
                Record::Installed(position) if at == 0 => {
                    effect.installed = Some(position);
                    self.terms = vec![position];
                    last = position;
                    snapshot = position;
                }
                Record::Truncate(_) if planted(Fault::TruncationForgotten) => {}
                // Entries that a snapshot covers are committed and cannot be truncated.
                Record::Truncate(from) if at == 0 && from > snapshot.index && from <= last.index => {
                    effect.truncated = Some(from);
                    self.terms.retain(|run| run.index < from);
                    let term = self.terms.last().map_or(Term(0), |run| run.term);
                    last = Position { term, index: Index(from.0 - 1) };
                }
                Record::Created(position) if position.index > snapshot.index && position.index <= last.index => {
                    effect.created = Some(position);
                    snapshot = position;
                }
                Record::Entry(ref entry) if entry.index == last.index.0 + 1 && entry.term >= last.term.0 => {
                    last = Position { term: Term(entry.term), index: Index(entry.index) };
                    let first = effect.entries.map_or(last.index, |(first, _)| first);
                    effect.entries = Some((first, last));
                    if self.terms.last().is_none_or(|run| run.term != last.term) {
                        self.terms.push(last);
                    }
                }
                Record::HardState(hard_state) if hard_state.commit <= last.index => self.hard_state = hard_state,
                _ => return None,
            }
            each(record);
        }
        Some(effect)
    }

    /// Sets the log's first entry, and checks that the snapshot covers all earlier ones. The term of the first entry's
    /// predecessor must be known. It is unknown if the oldest remaining segment starts by replacing entries of removed
    /// segments. The log then starts at that segment's second entry; the snapshot covers the first.
    fn finish(&mut self, oldest: u64) -> Result<(), WalError> {
        let snapshot = self.catalog.snapshot();
        if let Some(held) = self.catalog.first_held()
            && self.terms.first().is_none_or(|before| before.index >= held)
            && snapshot.index.next() == held
        {
            self.terms.insert(0, snapshot);
        }
        let before = self.terms.first().copied().unwrap_or(snapshot);
        if before.index > snapshot.index {
            let what = format!(
                "the segment is missing: the log begins after entry {}, and the newest snapshot is of entry {}",
                before.index, snapshot.index
            );
            return Err(WalError::damaged(&segment::name(oldest.saturating_sub(1)), 0, what));
        }
        self.catalog.set_first(before.index.next());
        Ok(())
    }
}

/// What recovery found at an offset.
enum Step {
    /// A batch of this many bytes.
    Batch(u64),
    /// The end of the segment's batches.
    End,
    /// A last batch that a crash left incomplete.
    Torn,
}

/// Makes the last batch durable before it is trusted. The previous process may have died during the batch's sync, or
/// because the sync failed. After a failed sync, the page cache holds data that the disk lacks, and another sync writes
/// nothing. So the batch is rewritten first. Earlier batches were already synced.
fn resync_last_batch(
    disk: &dyn Disk,
    dir: &Path,
    segment: &Segment,
    newest: Option<(u64, u64)>,
) -> Result<(), WalError> {
    if let Some((offset, bytes)) = newest {
        let mut batch = vec![0; usize::try_from(bytes).map_err(io::Error::other).doing("read", &segment.path)?];
        segment.copy(offset, &mut batch)?;
        with_reserve(disk, dir, || segment.file.write_at(offset, &batch)).doing("write", &segment.path)?;
    }
    segment.file.sync_data().doing("sync", &segment.path)
}

/// The file name prefix of saved torn writes. Data that `repair` cuts off may have been acknowledged, so it has no
/// prefix and only the operator removes it.
const TORN: &str = "torn-";
/// How many of the newest torn writes are kept. A manager that is killed every day must not fill its disk with them.
const TORN_KEPT: usize = 8;

fn prune_torn_writes(disk: &dyn Disk, lost: &Path) {
    // The names sort by segment, and so by age.
    let mut names = disk.list(lost).unwrap_or_default();
    names.retain(|name| name.starts_with(TORN));
    for old in names.iter().rev().skip(TORN_KEPT) {
        if let Err(error) = disk.remove(&lost.join(old)) {
            warn!("cannot remove the unused {old} from {}: {error}", lost.display());
        }
    }
}

/// Saves `bytes` as `lost+found/<name>`.
fn keep(disk: &dyn Disk, dir: &Path, name: &str, bytes: &[u8]) -> Result<PathBuf, WalError> {
    let lost = dir.join(LOST);
    with_reserve(disk, dir, || disk.create_dir(&lost)).doing("create", &lost)?;
    disk.sync_dir(dir).doing("sync", dir)?;
    let kept = lost.join(name);
    // A segment is never appended to after a cut, so an existing file comes from an interrupted cut of the same bytes.
    // Keep that file: it is complete, while `bytes` may already be partly zeroed.
    if disk.open(&kept).is_err() {
        with_reserve(disk, dir, || files::replace(disk, &kept, bytes)).doing("write", &kept)?;
    }
    Ok(kept)
}

/// Copies the segment from `offset` on to `lost+found/`, under a name that begins with `prefix`, and then zeroes that
/// range. Unreadable sectors are missing from the copy. Zeroing repairs them, because a disk remaps a bad sector when
/// it is written.
pub(super) fn cut(disk: &dyn Disk, dir: &Path, segment: &Segment, offset: u64, prefix: &str) -> Result<Cut, WalError> {
    let end = segment.last_used(offset)?;
    let mut bytes = vec![0; usize::try_from(end - offset).map_err(io::Error::other).doing("read", &segment.path)?];
    if let Some(at) = segment.salvage(offset, &mut bytes)? {
        warn!(
            "the disk cannot read all of {} from byte {at} on: the copy in {LOST} has bytes of {FILLER:#x} instead",
            segment.name
        );
    }
    let name = format!("{prefix}{}-{:016x}-{offset}", segment.name, segment.header.epoch);
    let kept = match keep(disk, dir, &name, &bytes) {
        // If the log has its own file system, `lost+found` may be that file system's directory, which root owns.
        Err(WalError::Io { path, source, .. })
            if prefix == TORN && source.kind() == io::ErrorKind::PermissionDenied =>
        {
            warn!("the end of {} that is cut off is not kept: cannot write {}: {source}", segment.name, path.display());
            None
        }
        kept => Some(kept?),
    };
    // Zero up to the segment's end: the disk may hold data where the page cache shows zeros.
    let zeros = vec![0; 256 << 10];
    let mut at = offset;
    while at < segment.header.bytes {
        // End each write on a page boundary. Otherwise the kernel reads the rest of the page, which may be unreadable.
        let end = (at + 1).next_multiple_of(zeros.len() as u64).min(segment.header.bytes);
        segment.file.write_at(at, &zeros[..(end - at) as usize]).doing("write", &segment.path)?;
        at = end;
    }
    segment.file.sync_data().doing("sync", &segment.path)?;
    Ok(Cut { segment: segment.name.clone(), offset, bytes: end - offset, kept })
}
