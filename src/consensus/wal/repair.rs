//! Repairs a damaged log by cutting off everything on one side of the damage.
//!
//! If an intact snapshot covers the damage, the log up to and including the damage is removed. Nothing is lost: those
//! entries were kept only for lagging followers, and every segment header repeats the hard state.
//!
//! Otherwise the log is cut from the first damage on, which may lose acknowledged entries. Use this only if no other
//! copy exists. A manager whose log lost its end must never vote in its old Raft group again. The caller must ensure
//! that before [`carry_out`].
//!
//! The removed data is kept in `lost+found/`. Repair is impossible if both sides depend on a snapshot that is damaged
//! or missing.
//!
//! An unreadable sector is damage. Any other read failure is an error and never leads to a cut.
//!
//! [`inspect`] examines the files one by one and finds where to cut. Each plan is then verified by running recovery on
//! a view of the disk with the cuts applied.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::Options;
use super::error::{IoContext, WalError};
use super::format::{Record, SECTOR};
use super::inspect::{Found, inspect};
use super::newest::{self, NEWEST, Newest};
use super::read_only::look;
use super::recover::{self, LOST};
use super::segment::{self, Segment};
use super::snapshot;
use skep_base::pki::Keyring;
use skep_base::sys::files::{Disk, File};
use skep_base::types::Index;

/// What [`carry_out`] would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The first damaged file.
    pub file: String,
    /// The byte offset of the damage.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
    /// The parts that move to `lost+found/`, in order.
    pub cuts: Vec<CutOff>,
    /// Whether the snapshot covers everything that is cut off, so that nothing is lost.
    pub covered: bool,
    /// The last entry that stays.
    pub last: Index,
    /// The index of the snapshot that the remaining log depends on; zero for none.
    pub snapshot: Index,
    /// The newest segment that stays.
    sequence: u64,
}

/// A part of a file that is cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutOff {
    /// The file's name.
    pub file: String,
    /// The byte offset at which the part begins; zero for the whole file.
    pub from: u64,
    /// The part's length in bytes.
    pub bytes: u64,
}

/// Why a log cannot be repaired.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// A file could not be used, for a reason that is not damage.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// No cut leaves a log that can be opened.
    #[error("{file} is damaged at byte {offset}: {what}; {why}, so no part of the log is usable")]
    Hopeless {
        /// The first damaged file.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: String,
        /// Why cutting does not help.
        why: String,
    },
}

/// Plans a repair of the log in `dir` without changing anything. Returns `None` if the log needs no repair.
pub fn plan(
    disk: &dyn Disk,
    dir: &Path,
    keys: impl Into<Keyring>,
    options: Options,
) -> Result<Option<Plan>, RepairError> {
    let keys = &keys.into();
    let sequences = segment::sequences(&disk.list(dir).doing("list", dir)?);
    // A wrong key or lineage is not damage: cutting would destroy a log that its owner can still read.
    for sequence in &sequences {
        match Segment::open(disk, dir, *sequence, keys, options.lineage) {
            Ok(_) | Err(WalError::Damaged { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let mut plan: Option<Plan> = None;
    let mut last = Index(0);
    let mut base_snapshot = Index(0);
    let mut is_first = true;
    let mut is_torn = false;
    // The state before the current segment. It is restored if that whole segment is cut off.
    let mut before = (String::new(), last, base_snapshot);
    let mut inspecting = inspect(disk, dir, Some(keys))?;
    for found in inspecting.by_ref() {
        match found {
            Found::Segment { file, header } => {
                is_torn = false;
                before = (file, last, base_snapshot);
                if std::mem::take(&mut is_first) {
                    last = header.last.index;
                }
                base_snapshot = base_snapshot.max(header.snapshot.index);
            }
            Found::Problem { harmless: true, .. } => is_torn = true,
            Found::Batch { header, records, .. } if !std::mem::take(&mut is_torn) => {
                if header.entries > 0 {
                    last = Index(header.first.saturating_add(u64::from(header.entries)).saturating_sub(1));
                }
                for record in records.iter().flatten() {
                    match record {
                        Record::Installed(position) => {
                            last = position.index;
                            base_snapshot = position.index;
                        }
                        Record::Created(position) => base_snapshot = base_snapshot.max(position.index),
                        Record::Truncate(from) if header.entries == 0 => last = Index(from.0.saturating_sub(1)),
                        _ => {}
                    }
                }
            }
            Found::Problem { file, offset, what, harmless: false } => {
                let sequence = segment::sequences(std::slice::from_ref(&file)).pop();
                if file != NEWEST && sequence.is_none() {
                    // A damaged snapshot matters only if the remaining log depends on it, which is checked below.
                    continue;
                }
                // A missing segment is noticed only at the header of a later one. That later segment is cut off too, so
                // return to the state before it.
                if offset < SECTOR && before.0 >= file {
                    last = before.1;
                    base_snapshot = before.2;
                }
                plan = Some(Plan {
                    file,
                    offset,
                    what,
                    cuts: Vec::new(),
                    covered: false,
                    last,
                    snapshot: base_snapshot,
                    sequence: 0,
                });
                // A missing last segment and a damaged `newest` file are reported first. In those cases, keep looking
                // for earlier damage.
                if sequence.is_some_and(|sequence| sequences.last().is_some_and(|newest| sequence <= *newest)) {
                    break;
                }
            }
            Found::Batch { .. } | Found::End { .. } | Found::Snapshot { .. } => {}
        }
    }
    if let Some(error) = inspecting.failure() {
        return Err(error.into());
    }
    let Some(mut plan) = plan else {
        return check_snapshot(disk, dir, keys, options, base_snapshot, None).map(|()| None);
    };
    if let Some(plan) = plan_prefix_cut(disk, dir, keys, options, &sequences, &plan)? {
        return Ok(Some(plan));
    }
    plan.last = last;
    plan.snapshot = base_snapshot;
    cut_from(disk, dir, &sequences, &mut plan)?;
    check_snapshot(disk, dir, keys, options, base_snapshot, Some(&plan))?;
    let cut = Planned { disk, dir, plan: &plan };
    let (_, left) = look(&cut, dir, keys, &options).map_err(|error| match error {
        error @ WalError::Io { .. } => RepairError::Wal(error),
        error => plan.hopeless(&format!("what comes before it: {error}")),
    })?;
    plan.last = left.last.index;
    plan.snapshot = left.snapshot.map_or(Index(0), |snapshot| snapshot.position.index);
    Ok(Some(plan))
}

/// A read-only view of a disk with a plan's cuts applied.
#[derive(Debug)]
struct Planned<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    plan: &'a Plan,
}

impl Planned<'_> {
    /// The offset at which the plan cuts the file, if it does.
    fn cut(&self, path: &Path) -> Option<u64> {
        let name = path.strip_prefix(self.dir).ok()?.to_str()?;
        self.plan.cuts.iter().find(|cut| cut.file == name).map(|cut| cut.from)
    }
}

impl Disk for Planned<'_> {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        if path == self.dir.join(NEWEST) {
            return Err(io::ErrorKind::NotFound.into());
        }
        match self.cut(path) {
            Some(0) => Err(io::ErrorKind::NotFound.into()),
            Some(from) => Ok(Arc::new(PlannedFile { file: self.disk.open(path)?, from })),
            None => self.disk.open(path),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = self.disk.list(dir)?;
        names.retain(|name| self.cut(&dir.join(name)) != Some(0));
        Ok(names)
    }

    fn create(&self, _: &Path) -> io::Result<Arc<dyn File>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

/// A segment that reads as zeros from offset `from` on.
#[derive(Debug)]
struct PlannedFile {
    file: Arc<dyn File>,
    from: u64,
}

impl File for PlannedFile {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let stays = usize::try_from(self.from.saturating_sub(offset)).unwrap_or(usize::MAX);
        let (kept, cut) = bytes.split_at_mut(stays.min(bytes.len()));
        cut.fill(0);
        // Do not read the part that is cut off: it may be unreadable.
        if kept.is_empty() { Ok(()) } else { self.file.read_at(offset, kept) }
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

/// Plans to cut off the damage and everything before it. Returns `None` unless an intact snapshot covers that part and
/// the rest of the log is intact.
fn plan_prefix_cut(
    disk: &dyn Disk,
    dir: &Path,
    keys: &Keyring,
    options: Options,
    sequences: &[u64],
    damage: &Plan,
) -> Result<Option<Plan>, RepairError> {
    let Some(damaged) = segment::sequences(std::slice::from_ref(&damage.file)).pop() else { return Ok(None) };
    let Some(newest) = sequences.last().copied().filter(|newest| *newest > damaged) else { return Ok(None) };
    // If the last segments are missing too, no snapshot covers their entries.
    if !newest::read(disk, dir).is_ok_and(|told| newest::missing(told, newest).is_none()) {
        return Ok(None);
    }
    // Drop segments until the log opens: there may be more damage, and some damage shows only in the next segment.
    let mut plan = Plan { covered: true, sequence: newest, ..damage.clone() };
    for sequence in sequences.iter().copied().filter(|sequence| *sequence < newest) {
        let file = segment::name(sequence);
        let path = dir.join(&file);
        let bytes = disk.open(&path).and_then(|file| file.len()).doing("read the length of", &path)?;
        plan.cuts.push(CutOff { file, from: 0, bytes });
        // A start would accept a gap that is left, but the repair keeps the segments before it in `lost+found/`.
        if recover::split_at_last_gap(sequences).0.last().is_some_and(|before_gap| sequence < *before_gap) {
            continue;
        }
        let left = match look(&Planned { disk, dir, plan: &plan }, dir, keys, &options) {
            Ok((_, left)) => left,
            Err(error @ WalError::Io { .. }) => return Err(error.into()),
            Err(_) => continue,
        };
        let snapshot = left.snapshot.map_or(Index(0), |snapshot| snapshot.position.index);
        if snapshot == Index(0) {
            continue;
        }
        match check_snapshot(disk, dir, keys, options, snapshot, None) {
            Ok(()) => {
                plan.last = left.last.index;
                plan.snapshot = snapshot;
                return Ok(Some(plan));
            }
            // The snapshot is damaged. The caller next tries cutting off the log's end, and reports the snapshot then.
            Err(RepairError::Hopeless { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Adds everything from the damage on to `plan.cuts`.
fn cut_from(disk: &dyn Disk, dir: &Path, sequences: &[u64], plan: &mut Plan) -> Result<(), RepairError> {
    let damaged = segment::sequences(std::slice::from_ref(&plan.file)).pop().unwrap_or(u64::MAX);
    for sequence in sequences.iter().copied().filter(|sequence| *sequence >= damaged) {
        let file = segment::name(sequence);
        let path = dir.join(&file);
        let len = disk.open(&path).and_then(|file| file.len()).doing("read the length of", &path)?;
        let from = if sequence == damaged && plan.offset >= SECTOR && len > plan.offset { plan.offset } else { 0 };
        plan.cuts.push(CutOff { file, from, bytes: len - from });
    }
    let whole = plan.cuts.iter().filter(|cut| cut.from == 0).count();
    let stays = sequences.iter().filter(|sequence| **sequence < damaged).count() + plan.cuts.len() - whole;
    match stays.checked_sub(1).and_then(|last| sequences.get(last)) {
        Some(sequence) => plan.sequence = *sequence,
        None => return Err(plan.hopeless("no part of the log precedes the damage")),
    }
    Ok(())
}

/// Checks that the snapshot of `index`, which the log depends on, is intact.
fn check_snapshot(
    disk: &dyn Disk,
    dir: &Path,
    keys: &Keyring,
    options: Options,
    index: Index,
    plan: Option<&Plan>,
) -> Result<(), RepairError> {
    snapshot::verify(disk, dir, keys, options.lineage, index).map_err(|error| {
        if matches!(&error, WalError::Io { source, .. } if source.kind() != io::ErrorKind::NotFound) {
            return RepairError::Wal(error);
        }
        let file = snapshot::name(index);
        match plan {
            Some(plan) => plan.hopeless(&format!("what comes before that needs {file}: {error}")),
            None => match error {
                WalError::Damaged { file, offset, what } => {
                    RepairError::Hopeless { file, offset, what, why: "the log depends on that snapshot".to_owned() }
                }
                error => RepairError::Hopeless {
                    file,
                    offset: 0,
                    what: error.to_string(),
                    why: "the log depends on that snapshot".to_owned(),
                },
            },
        }
    })
}

impl Plan {
    fn hopeless(&self, why: &str) -> RepairError {
        let Self { file, offset, what, .. } = self.clone();
        RepairError::Hopeless { file, offset, what, why: why.to_owned() }
    }
}

/// Executes `plan`. After a crash midway, the log still fails to open, and a new plan completes the repair.
pub fn carry_out(
    disk: &dyn Disk,
    dir: &Path,
    keys: impl Into<Keyring>,
    options: Options,
    plan: &Plan,
) -> Result<(), WalError> {
    let keys = &keys.into();
    let lost = dir.join(LOST);
    disk.create_dir(&lost).doing("create", &lost)?;
    disk.sync_dir(dir).doing("sync", dir)?;
    // Cut the newest file first, so that after each step the remaining log is still damaged at its end.
    for cut in plan.cuts.iter().rev() {
        let path = dir.join(&cut.file);
        if cut.from == 0 {
            let names = disk.list(&lost).doing("list", &lost)?;
            let free = (1..).map(|number| format!("{}-whole-{number}", cut.file)).find(|name| !names.contains(name));
            let kept = lost.join(free.expect("there are more numbers than files"));
            disk.rename(&path, &kept).doing("rename a file to", &kept)?;
        } else {
            let sequence = segment::sequences(std::slice::from_ref(&cut.file)).pop().unwrap_or_default();
            let segment = Segment::open(disk, dir, sequence, keys, options.lineage)?;
            recover::cut(disk, dir, &segment, cut.from, "")?;
        }
        disk.sync_dir(&lost).doing("sync", &lost)?;
        disk.sync_dir(dir).doing("sync", dir)?;
    }
    // `newest` may itself be damaged, so recreate it.
    match disk.remove(&dir.join(NEWEST)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).doing("remove", &dir.join(NEWEST));
        }
        _ => {}
    }
    Newest::create(disk, dir, plan.sequence).map(|_| ())
}
