//! Makes sure that restic sees every change of a file.
//!
//! restic does not read a file whose size, mtime, ctime and inode are the same as in the parent snapshot (restic's
//! `doc/040_backup.rst`, "File change detection"). Three kinds of write change none of these:
//!
//! - a write to a mapped page that is already dirty;
//! - the rest of a `write` call that has already begun;
//! - a write in the same clock tick as the previous write.
//!
//! So a [`ChangeTracker`] is started before each `restic backup`. It writes all dirty pages back, and waits for the
//! writes that have begun. From then on, every file that changes has a recent ctime. After restic has run, each such
//! file gets a new ctime, so that restic's next run reads the file again.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{AtFlags, FileType, SeekFrom, StatxAttributes, StatxFlags, StatxTimestamp, Timespec, Timestamps};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

use crate::linux::procfs::uptime_ms;
use skep_base::sys::walk::{Entry, visit_bottom_up};

/// Finds the files of a volume that may have changed since the tracker was started, by looking at their ctimes. It also
/// has the volume's size, which is measured at the start.
pub struct ChangeTracker<'a> {
    top: &'a Path,
    /// When the tracker was started, on the wall clock. The clock is read before the dirty pages are written back.
    wall_ms: i64,
    /// When the tracker was started, on the monotonic clock.
    uptime_ms: u64,
    /// Whether the volume is on a tmpfs. A tmpfs never writes pages back, so a mapped file can change without a new
    /// ctime.
    is_in_memory: bool,
    pub size: Size,
    /// The first symbolic link whose target is not UTF-8.
    pub odd_link: Option<String>,
}

/// The size of a volume.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    pub entries: u64,
    pub bytes: u64,
    /// The total size of the files that have changed in the last ten minutes. These files will probably change again,
    /// so restic would have to read them during the pause.
    pub busy_bytes: u64,
}

/// A callback that is called for each file during a directory walk. It returns an error to abort the walk.
pub type GoOn<'a> = &'a (dyn Fn() -> io::Result<()> + Sync);

impl<'a> ChangeTracker<'a> {
    /// Starts tracking the volume at `top`. Writes back the file system's dirty pages, waits for the writes that have
    /// begun in the volume, and measures the volume.
    pub fn start(top: &'a Path, go_on: GoOn<'_>) -> io::Result<Self> {
        let wall_ms = clock_ms();
        let uptime_ms = uptime_ms();
        let top_file = File::open(top)?;
        rustix::fs::syncfs(&top_file)?;

        let mut size = Size::default();
        let mut odd_link = None;
        visit_bottom_up(top, &mut |entry| {
            let bytes = if entry.kind() == FileType::RegularFile { entry.stat.stx_size } else { 0 };
            size.entries += 1;
            size.bytes = size.bytes.saturating_add(bytes);
            let is_busy_file = bytes > 0 && to_ms(entry.stat.stx_ctime) >= wall_ms - BUSY_MS;
            if is_busy_file {
                size.busy_bytes = size.busy_bytes.saturating_add(bytes);
                // Wait for a `write` call that is under way. Such a call holds a lock on the file, and this seek needs
                // the same lock. The result of the seek does not matter.
                let _ = entry.open().and_then(|file| rustix::fs::seek(file, SeekFrom::Data(0)));
            }
            if odd_link.is_none() && is_link_to_non_utf8(entry) {
                odd_link = Some(format!("{:.200}", entry.path.to_string_lossy()));
            }
            go_on()
        })?;
        let is_in_memory = rustix::fs::fstatfs(&top_file)?.f_type == TMPFS_MAGIC;
        Ok(Self { top, wall_ms, uptime_ms, is_in_memory, size, odd_link })
    }

    /// Whether the volume is certainly unchanged since the tracker was started. The tasks that write to the volume must
    /// be paused during this call.
    pub fn is_unchanged(&self, go_on: GoOn<'_>) -> bool {
        let since_ms = self.recent_from_ms();
        // Abort the walk with an error at the first file that may have changed. Any other error of the walk also means
        // that the volume is not certainly unchanged.
        let walk_result = visit_bottom_up(self.top, &mut |entry| {
            let may_have_changed = to_ms(entry.stat.stx_ctime) >= since_ms;
            if may_have_changed {
                return Err(io::ErrorKind::Other.into());
            }
            go_on()
        });
        walk_result.is_ok()
    }

    /// Gives a new ctime to each file that may have changed since the tracker was started, so that restic's next run
    /// reads the file.
    pub fn touch_recent(&self, go_on: GoOn<'_>) -> io::Result<()> {
        let since_ms = self.recent_from_ms();
        visit_bottom_up(self.top, &mut |entry| {
            if entry.kind() == FileType::RegularFile && to_ms(entry.stat.stx_ctime) >= since_ms {
                touch(entry)?;
            }
            go_on()
        })
    }

    /// Returns the earliest ctime that a file can have if it has changed since the tracker was started.
    fn recent_from_ms(&self) -> i64 {
        if self.is_in_memory {
            // On a tmpfs a file can change without a new ctime, so every file counts as changed.
            return i64::MIN;
        }
        // The wall clock may have been set back since the start, so also compute the start from the current time.
        let elapsed_ms = (uptime_ms() - self.uptime_ms).cast_signed();
        let recomputed_start_ms = clock_ms() - elapsed_ms;
        self.wall_ms.min(recomputed_start_ms) - TICK_MS
    }
}

/// Whether the entry is a symbolic link whose target is not UTF-8.
fn is_link_to_non_utf8(entry: &Entry<'_>) -> bool {
    if entry.kind() != FileType::Symlink {
        return false;
    }
    let Ok(target) = rustix::fs::readlinkat(entry.dir, entry.name, Vec::new()) else { return false };
    target.to_str().is_err()
}

/// Gives a file a new ctime, by setting its access time to the value that it already has. The call is repeated until
/// the ctime differs, because file times are coarse.
///
/// Other ways to change the ctime are unsafe: `chown` drops the set-uid bit, and `chmod` could undo a concurrent
/// `chmod` by the task.
fn touch(Entry { dir, name, stat, .. }: &Entry<'_>) -> io::Result<()> {
    // The kernel refuses to set the times of an immutable or append-only file.
    if stat.stx_attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND) {
        return Ok(());
    }
    let times = Timestamps {
        last_access: to_timespec(stat.stx_atime),
        last_modification: Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_OMIT },
    };
    let deadline_ms = uptime_ms() + TICK_MS.cast_unsigned();
    loop {
        let touched = rustix::fs::utimensat(dir, *name, &times, AtFlags::SYMLINK_NOFOLLOW)
            .and_then(|()| rustix::fs::statx(dir, *name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::CTIME));
        let new_stat = match touched {
            Ok(new_stat) => new_stat,
            // A file that was deleted, or is on a read-only file system, needs no new ctime.
            Err(Errno::NOENT | Errno::ROFS) => return Ok(()),
            Err(errno) => return Err(errno.into()),
        };
        let has_new_ctime = to_timespec(new_stat.stx_ctime) != to_timespec(stat.stx_ctime);
        if has_new_ctime || uptime_ms() >= deadline_ms {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

pub fn to_timespec(time: StatxTimestamp) -> Timespec {
    Timespec { tv_sec: time.tv_sec, tv_nsec: time.tv_nsec.into() }
}

fn to_ms(time: StatxTimestamp) -> i64 {
    time.tv_sec.saturating_mul(1000).saturating_add(i64::from(time.tv_nsec / 1_000_000))
}

/// Reads the system's real-time clock, from which the kernel takes file times. `sys::time::wall_ms` is not used here,
/// because skep can apply a correction to it.
fn clock_ms() -> i64 {
    let now = clock_gettime(ClockId::Realtime);
    now.tv_sec * 1000 + now.tv_nsec / 1_000_000
}

/// The margin for the resolution of a file's times. Some file systems store only whole seconds.
const TICK_MS: i64 = 2000;
/// A file counts as busy if it has changed within this time.
const BUSY_MS: i64 = 600_000;
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use super::*;

    #[test]
    fn a_recent_file_gets_a_new_ctime_and_nothing_else_changes() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().join("top");
        let outside = dir.path().join("outside");
        let go_on = || Ok(());
        let file = top.join("a/file");
        fs::create_dir_all(top.join("a")).and_then(|()| fs::write(&file, "123")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o4750)).unwrap();
        fs::write(&outside, "").and_then(|()| std::os::unix::fs::symlink(&outside, top.join("link"))).unwrap();
        let look = |path: &Path| {
            let it = fs::metadata(path).unwrap();
            ((it.ctime(), it.ctime_nsec()), (it.modified().unwrap(), it.accessed().unwrap(), it.mode()))
        };
        let before = look(&file);
        let outside_before = look(&outside);
        let mut tracker = ChangeTracker::start(&top, &go_on).unwrap();
        assert_eq!((tracker.size.entries, tracker.size.bytes, tracker.size.busy_bytes), (4, 3, 3));

        // Pretend that the tracker was started right after the files were written, even if the write-back was slow.
        tracker.wall_ms = before.0.0 * 1000;
        assert!(!tracker.is_unchanged(&go_on));
        tracker.touch_recent(&go_on).unwrap();
        assert!(look(&file).0 > before.0);
        assert_eq!((look(&file).1, look(&outside)), (before.1, outside_before));
    }
}
