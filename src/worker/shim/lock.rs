//! The lock that allows one shim for each data directory. The file holds the pid of the shim that has the lock.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

use super::procfs;

#[derive(Debug)]
pub struct Lock(File);

impl Lock {
    /// `None` if another process has the lock. A shim that has executed a new binary finds its lock among `inherited`.
    pub fn acquire(path: &Path, inherited: &mut Vec<OwnedFd>) -> io::Result<Option<Self>> {
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        let identity = |file: BorrowedFd<'_>| rustix::fs::fstat(file).ok().map(|stat| (stat.st_dev, stat.st_ino));
        let kept = inherited.iter().position(|other| identity(other.as_fd()) == identity(file.as_fd()));
        let file = kept.map_or(file, |index| inherited.swap_remove(index).into());
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(rustix::io::Errno::WOULDBLOCK) => return Ok(None),
            locked => locked?,
        }
        let pid = format!("{}\n", procfs::own_pid());
        file.write_all_at(pid.as_bytes(), 0)?;
        file.set_len(pid.len() as u64)?;
        Ok(Some(Self(file)))
    }

    /// The process that the file names, if it has the file open. A pid that a killed shim left may have been reused.
    pub fn holder(path: &Path) -> Option<procfs::ProcessId> {
        let process = procfs::stat(std::fs::read_to_string(path).ok()?.trim().parse().ok()?)?.id;
        let identity = |path: &Path| std::fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
        let lock = identity(path)?;
        let mut descriptors = std::fs::read_dir(format!("/proc/{}/fd", process.pid)).ok()?.flatten();
        descriptors.any(|entry| identity(&entry.path()) == Some(lock)).then_some(process)
    }

    /// Whether the file was deleted, as it is with the data directory.
    pub fn is_deleted(&self) -> bool {
        self.0.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Scripts must not find the pid of a shim that has exited.
        let _ = self.0.set_len(0);
    }
}

impl AsFd for Lock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
