//! The directory of a trial, `shim/trials/ID`. It holds the restored files, and is the bundle of a built-in twin.
//!
//! A trial holds the lock on `shim/trials`. So whatever is there while the lock is free was left by a trial that was
//! killed, or that lost its power. The shim then starts a helper that calls [`sweep`].

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::backup::cannot;
use crate::data::disks;
use crate::docker::Engine;
use crate::linux::cgroup::Cgroup;
use crate::linux::spawn;
use crate::oci::bundle::RUNTIME_STATE;
use crate::restic::lock_within;
use crate::shim::layout::Layout;
use crate::target::TwinRecord;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::monotonic;
use skep_base::sys::tree;
use skep_base::types::ObjectId;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::{Cause, Fault};
use skep_base::types::workload::disk::{Content, Space};

/// Dropping this value removes the twin and the directory.
pub struct Scratch {
    /// The id by which an exec finds the twin.
    pub id: ObjectId,
    /// The directory, as an absolute path.
    pub dir: PathBuf,
    _lock: File,
}

impl Scratch {
    pub fn create() -> Result<Self, Fault> {
        let create = || {
            let root = Layout::current().trials();
            DirBuilder::new().recursive(true).mode(0o700).create(&root)?;
            let lock = lock_within(&root, LOCK_TIMEOUT)?;
            let id = ObjectId(OsEntropy.next_u64().into());
            let dir = root.canonicalize()?.join(id.to_string());
            fs::create_dir(&dir)?;
            // An engine's container outlives a loss of power, so the way to its record must too.
            File::open(&Layout::current().root)?.sync_all()?;
            lock.sync_all()?;
            Ok(Self { id, dir, _lock: lock })
        };
        create().map_err(cannot("create the directory of the trial"))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // After a failure, the shim tries again.
        let _ = remove(&self.dir);
    }
}

/// Removes all that trials have left, unless one is running. The working directory is the shim's.
pub fn sweep() -> io::Result<()> {
    let root = Layout::current().trials();
    let Ok(_lock) = lock_within(&root, Duration::ZERO) else { return Ok(()) };
    let mut result = Ok(());
    for entry in fs::read_dir(root)? {
        result = result.and(remove(&entry?.path()));
    }
    result
}

/// Fails if the disk of `dir` would come close to being reported as nearly full after `more_bytes` were written.
pub fn check_room(dir: &Path, more_bytes: u64) -> Result<(), Fault> {
    for disk in disks::measure(&[(Content::Data, dir.to_owned())]) {
        let after = Space { free_bytes: disk.space.free_bytes.saturating_sub(more_bytes), ..disk.space };
        let beyond_margin = Space { free_bytes: after.free_bytes.saturating_sub(MARGIN_BYTES), ..after };
        if !after.has_recovered() && beyond_margin.is_nearly_full() {
            let need = if more_bytes > 0 { format!(" with {} more", binary_size(more_bytes)) } else { String::new() };
            let why = format!("the node's disk would be nearly full{need}: {}", disk.space.describe());
            return Err(Fault::new(Cause::DiskFull, why).with_hint("a trial needs room for a second copy of the data"));
        }
    }
    Ok(())
}

/// Removes a trial's twin and directory. If the twin cannot be removed, only its record stays.
fn remove(dir: &Path) -> io::Result<()> {
    let name = dir.file_name().unwrap_or_default();
    let removal = match TwinRecord::load(dir) {
        None => Ok(()),
        Some(TwinRecord::Builtin(cgroup)) => {
            kill(cgroup).and_then(|()| tree::remove(&dir.join(RUNTIME_STATE).join(name)))
        }
        Some(TwinRecord::Engine { socket, name }) => {
            Engine::unversioned(&socket).remove(&name).map_err(io::Error::other)
        }
    };
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if !path.ends_with(TwinRecord::FILE) {
            tree::remove(&path)?;
        }
    }
    removal?;
    tree::remove(dir)
}

/// Kills the processes of a built-in twin, and deletes its cgroups.
fn kill(cgroup: Cgroup) -> io::Result<()> {
    let deadline = monotonic() + KILL_TIMEOUT;
    loop {
        let processes = cgroup.processes();
        if processes.is_empty() {
            cgroup.remove();
            return Ok(());
        }
        if monotonic() >= deadline {
            return Err(io::Error::other("the processes of a trial do not end"));
        }
        // A process of another pid namespace is listed as 0.
        for pid in processes.into_iter().filter(|pid| *pid > 0) {
            spawn::kill(pid, libc::SIGKILL);
        }
        std::thread::sleep(KILL_PAUSE);
    }
}

/// The largest distance that a trial keeps from a nearly full disk.
const MARGIN_BYTES: u64 = 512 << 20;
/// How long a trial waits for a sweep.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const KILL_PAUSE: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_a_twin_outlives_an_engine_that_does_not_answer_and_the_data_does_not() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("restored-0")).unwrap();
        TwinRecord::Engine { socket: dir.path().join("no.sock"), name: "twin".to_owned() }.save(dir.path()).unwrap();
        assert!(remove(dir.path()).is_err());
        assert!(TwinRecord::load(dir.path()).is_some() && !dir.path().join("restored-0").exists());
    }

    #[test]
    fn a_copy_that_would_fill_the_disk_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(check_room(dir.path(), u64::MAX).unwrap_err().cause, Cause::DiskFull);
    }
}
