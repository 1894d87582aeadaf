//! Space that is kept for a full disk, and how much is left beside it.
//!
//! What needs space: the next segment, which is made ahead; a snapshot, after which old segments go; and small files. A
//! disk that others fill up must not end in a manager that cannot even write the snapshot that would free its log. So a
//! file holds space that nobody else gets: enough for one segment and one snapshot of today's size. Whoever finds the
//! disk full takes what it needs with [`with_reserve`], and no more, because others take whatever is free.
//! [`Reserve::check`] fills the reserve again when there is room.
//!
//! The reserve is not for changes. Below the marks of [`Reserve::check`] a leader refuses those, while segment, spare and
//! reserve still have room for what a manager cannot refuse: votes, what is already in the log, and a snapshot.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::preallocate::{SPARE, UNFINISHED};
use crate::base::sys::files::Disk;
use crate::base::types::api::{DiskLevel, DiskSpace};

/// The reserve's file.
const RESERVE: &str = "reserve";

/// Keeps the reserve and watches how much space is left.
#[derive(Debug)]
pub struct Reserve {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    /// What the file system said to the last attempts to fill the reserve.
    refused: Mutex<Refused>,
}

/// How often the file system had no room though it had said so: a quota, or a thin disk.
#[derive(Debug, Default)]
struct Refused {
    /// Checks in which it is not tried again, and how many there will be the next time.
    skip: u32,
    pause: u32,
}

/// Enough for a small file and its metadata.
const SMALLEST_RELEASE: u64 = 64 << 10;
const REPAY_PARTS: u64 = 32;
/// At most so many checks pass between two attempts.
const LONGEST_PAUSE: u32 = 128;

impl Reserve {
    /// For the log in `dir`. Nothing is reserved before the first check.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, segment_bytes: u64) -> Self {
        Self { disk, dir: dir.to_owned(), segment_bytes, refused: Mutex::default() }
    }

    /// Fills the reserve if there is room, and judges what is left beside it. `before` is the verdict of the last time, so
    /// that a disk at a mark does not flicker; `state_bytes` is the size of what a snapshot would hold.
    pub fn check(&self, before: DiskLevel, state_bytes: u64) -> io::Result<DiskSpace> {
        let Self { disk, dir, segment_bytes, refused } = self;
        let mut refused = refused.lock().expect("nothing panics while it holds this lock");
        let low = segment_bytes / 2;
        // Heads and seals of the records are a small part of a snapshot; what else is in it fits into a segment's length.
        let wanted = segment_bytes + state_bytes.saturating_add(state_bytes / 4);
        // With some to spare, or every change would move it.
        let target = wanted.saturating_add(wanted / 8);
        let has_spare = [SPARE, UNFINISHED].into_iter().any(|name| length(disk.as_ref(), &dir.join(name)) > 0);
        let mut held = length(disk.as_ref(), &dir.join(RESERVE));
        // ZFS answers fallocate with a sparse file. What the reserve does not hold is kept out of the free space instead.
        let unbacked = || sparse_bytes(disk.as_ref(), &dir.join(RESERVE));
        let free_bytes = || disk.free_bytes(dir).map(|free| free.saturating_sub(unbacked()));
        let mut free = free_bytes()?;
        let missing = |held: u64| if held < wanted { target - held } else { 0 };
        let room = missing(held) + low + if has_spare { 0 } else { *segment_bytes };
        // A state that became much smaller gives some back.
        if held < wanted && free >= room && refused.skip > 0 {
            refused.skip -= 1;
        } else if held < wanted && free >= room || held > target.saturating_mul(2) {
            held = self.fill(target)?;
            free = free_bytes()?;
            if held >= wanted {
                *refused = Refused::default();
            } else {
                if refused.pause == 0 {
                    warn!(
                        "cannot reserve {target} bytes at {}, although {free} bytes are reported free: check for a \
                         quota",
                        dir.display()
                    );
                }
                refused.pause = (refused.pause * 2).clamp(1, LONGEST_PAUSE);
                refused.skip = refused.pause;
            }
        }
        // What is said to be free and is not helps nobody.
        let usable = if refused.pause > 0 { 0 } else { free };
        let for_segment = if has_spare { free } else { usable };
        // More entries would need a segment or a snapshot for which neither the disk nor the reserve has room.
        let is_tight = for_segment < *segment_bytes;
        let level = if is_tight && held < wanted {
            DiskLevel::Full
        } else if held < wanted || free < low || is_tight && (!has_spare || before != DiskLevel::Ok) {
            DiskLevel::Low
        } else {
            DiskLevel::Ok
        };
        let spare = if has_spare { 0 } else { *segment_bytes };
        let needed = (missing(held) + spare + segment_bytes).saturating_sub(usable);
        let needed_bytes = if level == DiskLevel::Ok { 0 } else { needed };
        let segments = super::segment::sequences(&disk.list(dir)?).len() as u64;
        let reserve_bytes = held.saturating_sub(unbacked());
        let dir = dir.display().to_string();
        Ok(DiskSpace { level, free_bytes: free, reserve_bytes, segments, needed_bytes, dir })
    }

    /// Makes the reserve so long; how long it is then. That it may be gone after a crash does no harm.
    fn fill(&self, bytes: u64) -> io::Result<u64> {
        let Self { disk, dir, .. } = self;
        let path = dir.join(RESERVE);
        let file = match disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => match disk.create(&path) {
                // There is no room for another file, whatever there is in bytes.
                Err(error) if is_full(&error) => return Ok(0),
                result => result?,
            },
            result => result?,
        };
        if file.len()? > bytes {
            file.set_len(bytes)?;
            return Ok(bytes);
        }
        match file.allocate(bytes) {
            Ok(()) => Ok(bytes),
            // Somebody else was faster. Half a reserve is none, and its space may help them.
            Err(error) if is_full(&error) => {
                disk.remove(&path)?;
                Ok(0)
            }
            Err(error) => Err(error),
        }
    }
}

/// Frees up to `bytes` of the reserve of the log in `dir`, and returns how many; `None` when there is no reserve.
fn release(disk: &dyn Disk, dir: &Path, bytes: u64) -> Option<u64> {
    let path = dir.join(RESERVE);
    let held = length(disk, &path);
    // Some file systems give space away only when the change is on the disk.
    let shorten = || disk.open(&path).and_then(|file| file.set_len(held - bytes).and_then(|()| file.sync_data()));
    if held > bytes && shorten().is_ok() {
        return Some(bytes);
    }
    disk.remove(&path).ok()?;
    let _ = disk.sync_dir(dir);
    Some(held)
}

/// A segment was removed. If the reserve has paid for one, it takes the space back before others do.
pub(super) fn repay(disk: &dyn Disk, dir: &Path, segment_bytes: u64) {
    let Ok(file) = disk.open(&dir.join(RESERVE)) else { return };
    if let Some(held) = file.len().ok().filter(|held| *held < segment_bytes) {
        // In parts, because a single call gets nothing once another writer has taken one block. `Reserve::check` adds the rest
        // when there is room.
        let _ = (1..=REPAY_PARTS).try_for_each(|part| file.allocate(held + segment_bytes * part / REPAY_PARTS));
    }
}

/// Gives back what was kept for the log in `dir`, which nobody will write again.
pub fn abandon_reserve(disk: &dyn Disk, dir: &Path) {
    let removed = [RESERVE, SPARE, UNFINISHED].map(|name| disk.remove(&dir.join(name)).is_ok());
    if removed.contains(&true) {
        let _ = disk.sync_dir(dir);
    }
}

/// Whether a call failed for want of space.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Does it, and while the disk is full again with ever more of the reserve of the log in `dir`.
pub fn with_reserve<T>(disk: &dyn Disk, dir: &Path, act: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    with_reserve_for(disk, dir, 0, act)
}

/// As [`with_reserve`], for an action that needs at least `bytes` at once.
pub(super) fn with_reserve_for<T>(
    disk: &dyn Disk,
    dir: &Path,
    bytes: u64,
    mut act: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let (mut result, mut used) = (act(), 0_u64);
    while result.as_ref().is_err_and(is_full)
        && let Some(freed) = release(disk, dir, used.abs_diff(bytes).max(SMALLEST_RELEASE))
    {
        used += freed;
        result = act();
    }
    if used > 0 {
        warn!("the disk of {} is full: using {used} reserved bytes", dir.display());
    }
    result
}

fn length(disk: &dyn Disk, path: &Path) -> u64 {
    disk.open(path).and_then(|file| file.len()).unwrap_or(0)
}

/// How much of a file's length has no blocks on the disk.
fn sparse_bytes(disk: &dyn Disk, path: &Path) -> u64 {
    let metadata = disk.open(path).ok().and_then(|file| file.os_file()?.metadata().ok());
    metadata.map_or(0, |metadata| metadata.len().saturating_sub(metadata.blocks().saturating_mul(512)))
}
