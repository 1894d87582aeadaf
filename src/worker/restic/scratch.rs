//! Manages the directory on the node in which restic keeps its cache and temporary files. restic encrypts both. If the
//! disk is full, a job runs without a cache, and keeps its temporary files in memory.
//!
//! | entry | what |
//! |---|---|
//! | `cache` | the cache that backups, checks and removals share; only one of them runs at a time |
//! | `job-…` | one job's temporary files, and its private cache if it needs one; locked while the job runs |
//! | `run-PART-PID` | an empty file which says that the restic with this pid may have left a lock in the repository |

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};

use skep_base::image::space::{check_space, is_low_on_space};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::monotonic;
use skep_base::sys::tree;
use skep_base::types::workload::backup::repository::Part;

/// The directories that one job gives to restic. Dropping it deletes the job's own directory.
#[derive(Debug, Default)]
pub struct Scratch {
    /// The directory that all jobs of the node share, if there is one.
    pub root: Option<PathBuf>,
    /// The job's own directory, and the open file that locks it.
    own: Option<(PathBuf, File)>,
    shares_cache: bool,
}

impl Scratch {
    /// Creates and locks a directory for one job inside `root`. Also deletes the files that killed jobs have left in
    /// `root`.
    pub fn open(root: &Path) -> Self {
        for entry in entries(root) {
            if is_leftover(&entry) {
                discard(&entry);
            }
        }
        // If the job's directory cannot be created, the job runs without a cache.
        Self { root: Some(root.to_owned()), own: create_job_dir(root).ok(), shares_cache: false }
    }

    /// Makes this job use the cache that all jobs share, and trims that cache to its size limit. The caller must hold
    /// the lock on `root`.
    pub fn share_cache(&mut self) {
        self.shares_cache = true;
        let Some(root) = &self.root else { return };
        // Keep the caches of the most recently used repositories. restic updates the modification time of a
        // repository's cache directory whenever it opens the repository (restic's `internal/backend/cache/cache.go`).
        let dirs = entries(&root.join(CACHE)).filter(|path| path.is_dir());
        let mut newest_first: Vec<_> = dirs.map(|dir| (age(&dir), dir)).collect();
        newest_first.sort();
        let mut available_bytes = if is_low_on_space(root) { 0 } else { CACHE_BYTES };
        for (unused_for, dir) in newest_first {
            let dir_bytes = size_bytes(&dir);
            if unused_for < UNUSED && dir_bytes <= available_bytes {
                available_bytes -= dir_bytes;
            } else {
                discard(&dir);
            }
        }
    }

    /// Returns the directory for restic's cache, or `None` if restic must run without a cache. If `is_private` is true,
    /// the result is never the shared cache, but a private cache that is deleted with the job.
    pub fn cache(&self, is_private: bool) -> Option<PathBuf> {
        let root = self.root.as_ref()?;
        let (job_dir, _lock) = self.own.as_ref()?;
        if is_low_on_space(root) {
            return None;
        }
        let parent = if self.shares_cache && !is_private { root } else { job_dir };
        let dir = parent.join(CACHE);
        // Create the directory, because `restic check` in version 0.14 does not (restic's `cmd/restic/cmd_check.go`).
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).ok()?;
        Some(dir)
    }

    /// Returns the directory in which restic stores pack files until it has uploaded them (restic's
    /// `doc/047_tuning_parameters.rst`). `/tmp` is avoided, because it is often a small tmpfs. If the disk is full, the
    /// result is `/dev/shm`.
    pub fn temporary(&self) -> PathBuf {
        let dir = match &self.own {
            Some((job_dir, _lock)) => job_dir.as_path(),
            None => Path::new("/var/tmp"),
        };
        if check_space(dir, 0).is_ok() { dir.to_owned() } else { PathBuf::from("/dev/shm") }
    }

    /// Returns the path of the file `run-PART-PID`. While that file exists, the restic process with this pid may have
    /// left a lock in the part's repository.
    pub fn run_note(&self, part: &Part, pid: u32) -> Option<PathBuf> {
        Some(self.root.as_ref()?.join(format!("run-{part}-{pid}")))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if self.shares_cache {
            // This call trims the shared cache, which may have grown during the job.
            self.share_cache();
        }
        if let Some((dir, _)) = &self.own {
            discard(dir);
        }
    }
}

/// Creates a directory with a random name for one job. Returns its path, and the open file that locks it.
fn create_job_dir(root: &Path) -> io::Result<(PathBuf, File)> {
    let dir = root.join(format!("job-{:016x}", OsEntropy.next_u64()));
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    let lock = lock_within(&dir, Duration::ZERO)?;
    Ok((dir, lock))
}

/// Whether `path` is the directory of a job that has ended, or a `run-PART-PID` file that is too old to be needed.
fn is_leftover(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with("job-") {
        // A running job holds the lock on its directory. In the first minute, it may not have taken that lock yet.
        return age(path) > Duration::from_secs(60) && lock_within(path, Duration::ZERO).is_ok();
    }
    name.starts_with("run-") && age(path) > UNUSED
}

/// Locks a directory until the returned file is dropped. Fails with [`io::ErrorKind::WouldBlock`] if somebody else
/// holds the lock for longer than `timeout`.
pub fn lock_within(dir: &Path, timeout: Duration) -> io::Result<File> {
    let file = File::open(dir)?;
    let deadline = monotonic() + timeout;
    loop {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) if monotonic() < deadline => std::thread::sleep(LOCK_PAUSE),
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// Returns the paths in a directory, or none if it cannot be read.
fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the time since a file was modified, or zero if that is unknown.
fn age(path: &Path) -> Duration {
    let modified = path.metadata().and_then(|metadata| metadata.modified());
    modified.ok().and_then(|time| time.elapsed().ok()).unwrap_or_default()
}

fn size_bytes(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => entries(path).map(|entry| size_bytes(&entry)).sum(),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    }
}

/// Deletes a file or a directory. Errors are ignored, because the next job tries again.
fn discard(path: &Path) {
    let _ = fs::remove_file(path).or_else(|_| tree::remove(path));
}

const CACHE: &str = "cache";
/// The size limit of the shared cache between jobs. During a job, the cache may grow beyond it.
const CACHE_BYTES: u64 = 1 << 30;
/// The age at which an unused cache or a `run-PART-PID` file is deleted.
const UNUSED: Duration = Duration::from_secs(35 * 86_400);
const LOCK_PAUSE: Duration = Duration::from_millis(50);
