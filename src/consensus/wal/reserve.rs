//! Reserves space for a full disk, and monitors the remaining free space.
//!
//! The log needs space for the next segment, for snapshots and for small files. Even if other programs fill the disk, a
//! manager must be able to write the snapshot that lets it compact its log. So a reserve file holds enough space for
//! one segment and one snapshot of the current size. On a full disk, [`with_reserve`] releases only as much as a write
//! needs, because other programs would take the rest. [`Reserve::check`] refills the reserve when there is room.
//!
//! The reserve is not for client changes: a leader refuses those below the thresholds of [`Reserve::check`]. At that
//! point the current segment, the preallocated next one and the reserve still have room for the writes that a manager
//! cannot refuse: votes, entries that Raft has already accepted, and a snapshot.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::preallocate::{SPARE, UNFINISHED};
use super::segment;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::files::{Disk, File};
use skep_base::types::api::{DiskLevel, DiskSpace};

/// The reserve's file.
const RESERVE: &str = "reserve";

/// Keeps the reserve and watches how much space is left.
#[derive(Debug)]
pub struct Reserve {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    /// The backoff after failed attempts to fill the reserve.
    backoff: Mutex<SkippedChecks>,
}

/// Backoff for a file system that reports free space but cannot allocate it, due to a quota or thin provisioning.
#[derive(Debug, Default)]
struct SkippedChecks {
    /// The number of checks to skip before the next attempt. Starts at `pause`, which doubles after each failure.
    skip: u64,
    pause: u64,
}

/// Enough for a small file and its metadata.
const SMALLEST_RELEASE: u64 = 64 << 10;
const MOST_PARTS: u64 = 256;
const RECLAIM_PARTS: u64 = 32;
/// The most checks that are skipped between two attempts.
const LONGEST_PAUSE: u64 = 128;

impl Reserve {
    /// Creates the reserve for the log in `dir`. No space is allocated before the first check.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, segment_bytes: u64) -> Self {
        Self { disk, dir: dir.to_owned(), segment_bytes, backoff: Mutex::default() }
    }

    /// Fills the reserve if there is room, and rates the remaining free space. `before` is the previous level, used for
    /// hysteresis. `state_bytes` is the size of the state that a snapshot would hold.
    pub fn check(&self, before: DiskLevel, state_bytes: u64) -> io::Result<DiskSpace> {
        let Self { disk, dir, segment_bytes, backoff } = self;
        let mut backoff = backoff.lock().expect("nothing panics while it holds this lock");
        let low = segment_bytes / 2;
        // The extra quarter covers the snapshot's record heads and tags. Its other overhead is less than a segment.
        let wanted = segment_bytes + state_bytes.saturating_add(state_bytes / 4);
        // Add slack, so that not every change of the state resizes the reserve.
        let target = wanted.saturating_add(wanted / 8);
        let has_spare = [SPARE, UNFINISHED].into_iter().any(|name| length(disk.as_ref(), &dir.join(name)) > 0);
        let mut held = length(disk.as_ref(), &dir.join(RESERVE));
        // On ZFS, fallocate creates a sparse file. Subtract the reserve's unallocated part from the free space instead.
        let unbacked = || sparse_bytes(disk.as_ref(), &dir.join(RESERVE));
        let free_bytes = || disk.free_bytes(dir).map(|free| free.saturating_sub(unbacked()));
        let mut free = free_bytes()?;
        let missing = |held: u64| if held < wanted { target - held } else { 0 };
        let room = missing(held) + low + if has_spare { 0 } else { *segment_bytes };
        // Grow the reserve unless backing off. Shrink it if the state has become much smaller, or if the disk needs the excess.
        let has_excess = held > target.saturating_mul(2) || held > target && free < held;
        if held < wanted && free >= room && backoff.skip > 0 {
            backoff.skip -= 1;
        } else if held < wanted && free >= room || has_excess {
            held = self.fill(target)?;
            free = free_bytes()?;
            if held >= wanted {
                *backoff = SkippedChecks::default();
            } else {
                if backoff.pause == 0 {
                    warn!(
                        "cannot reserve {target} bytes at {}, although {free} bytes are reported free: check for a \
                         quota",
                        dir.display()
                    );
                }
                backoff.pause = Backoff::new(1, LONGEST_PAUSE).after(backoff.pause);
                backoff.skip = backoff.pause;
            }
        }
        // After a failed allocation, the reported free space is not usable.
        let usable = if backoff.pause > 0 { 0 } else { free };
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
        let segments = self.count_segments(state_bytes)?;
        let reserve_bytes = held.saturating_sub(unbacked());
        let dir = dir.display().to_string();
        Ok(DiskSpace { level, free_bytes: free, reserve_bytes, segments, needed_bytes, dir })
    }

    /// Counts the segments for the decision whether a snapshot would make room. Each start on a full disk begins a short one.
    /// Those count only by their share of a snapshot's size, because a snapshot for each start would use the reserve up.
    fn count_segments(&self, state_bytes: u64) -> io::Result<u64> {
        let unit_bytes = state_bytes.clamp(1, self.segment_bytes);
        let mut counted_bytes = 0;
        for sequence in segment::sequences(&self.disk.list(&self.dir)?) {
            counted_bytes += length(self.disk.as_ref(), &self.dir.join(segment::name(sequence))).min(unit_bytes);
        }
        Ok(counted_bytes.div_ceil(unit_bytes))
    }

    /// Resizes the reserve to `bytes` and returns its new length. Does not sync: losing the reserve in a crash is
    /// harmless.
    fn fill(&self, bytes: u64) -> io::Result<u64> {
        let Self { disk, dir, .. } = self;
        let path = dir.join(RESERVE);
        let file = match disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => match disk.create(&path) {
                // Creating a file can fail even when bytes are free.
                Err(error) if is_full(&error) => return Ok(0),
                result => result?,
            },
            result => result?,
        };
        if file.len()? > bytes {
            file.set_len(bytes)?;
            return Ok(bytes);
        }
        match allocate_in_parts(file.as_ref(), bytes) {
            Ok(()) => Ok(bytes),
            // Another writer took the space. A partial reserve is useless, so free it.
            Err(error) if is_full(&error) => {
                disk.remove(&path)?;
                Ok(0)
            }
            Err(error) => Err(error),
        }
    }
}

/// Makes `file` as long as `bytes`. Btrfs frees an extent only as a whole, and each call makes an extent of its own. So a
/// release can free a part of the reserve.
fn allocate_in_parts(file: &dyn File, bytes: u64) -> io::Result<()> {
    let part_bytes = (bytes / MOST_PARTS).max(SMALLEST_RELEASE);
    let mut end = file.len()?;
    while end < bytes {
        end = bytes.min(end + part_bytes);
        file.allocate(end)?;
    }
    Ok(())
}

/// Frees up to `bytes` of the reserve of the log in `dir`, and returns how many; `None` when there is no reserve.
fn release(disk: &dyn Disk, dir: &Path, bytes: u64) -> Option<u64> {
    let path = dir.join(RESERVE);
    let held = length(disk, &path);
    // Some file systems free the space only at the sync.
    let shorten = || disk.open(&path).and_then(|file| file.set_len(held - bytes).and_then(|()| file.sync_data()));
    if held > bytes && shorten().is_ok() {
        return Some(bytes);
    }
    disk.remove(&path).ok()?;
    let _ = disk.sync_dir(dir);
    Some(held)
}

/// Called after a segment was removed. A depleted reserve reclaims the freed space before other programs can.
pub(super) fn reclaim_segment(disk: &dyn Disk, dir: &Path, segment_bytes: u64) {
    // A whole reserve has an eighth more than a segment. Short segments use that up first, and give little back.
    reclaim(disk, dir, segment_bytes, segment_bytes + segment_bytes / 8);
}

/// Removes a snapshot's file. On a disk without room for another one, the reserve has paid for it or for its successor. So
/// the reserve reclaims the space before other programs can, and [`Reserve::check`] frees what is too much.
pub(super) fn remove_snapshot_file(disk: &dyn Disk, dir: &Path, path: &Path) -> io::Result<()> {
    let bytes = length(disk, path);
    let is_tight = disk.free_bytes(dir).is_ok_and(|free| free < bytes);
    disk.remove(path)?;
    if is_tight {
        reclaim(disk, dir, bytes, u64::MAX);
    }
    Ok(())
}

/// Adds `freed_bytes` to a reserve that holds less than `whole_bytes`.
fn reclaim(disk: &dyn Disk, dir: &Path, freed_bytes: u64, whole_bytes: u64) {
    let Ok(file) = disk.open(&dir.join(RESERVE)) else { return };
    if let Some(held) = file.len().ok().filter(|held| *held < whole_bytes) {
        // Allocate in parts: a single call would fail entirely if another writer took even one block. `Reserve::check`
        // adds the rest when there is room.
        let _ = (1..=RECLAIM_PARTS).try_for_each(|part| file.allocate(held + freed_bytes * part / RECLAIM_PARTS));
    }
}

/// Removes the reserve file and the preallocated segment of the log in `dir`. For a log that will not be written again.
pub fn abandon_reserve(disk: &dyn Disk, dir: &Path) {
    let removed = [RESERVE, SPARE, UNFINISHED].map(|name| disk.remove(&dir.join(name)).is_ok());
    if removed.contains(&true) {
        let _ = disk.sync_dir(dir);
    }
}

/// Whether `error` means a full disk or an exceeded quota.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Runs `act`. While it fails for lack of space, releases more of the reserve in `dir` and retries.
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
    let mut result = act();
    let mut used = 0_u64;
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
