//! The lock that allows one shim for each data directory. The file holds the pid of the shim that has the lock.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

use crate::linux::procfs;

#[derive(Debug)]
pub struct Lock {
    file: File,
    has_pid: bool,
}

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
        let mut lock = Self { file, has_pid: false };
        lock.write_pid();
        Ok(Some(lock))
    }

    /// Does nothing once it has succeeded. On a full disk the file stays empty, and the shim runs all the same.
    pub fn write_pid(&mut self) {
        if !self.has_pid {
            let pid = format!("{}\n", procfs::own_pid());
            let length = self.file.write_all_at(pid.as_bytes(), 0).map_or(0, |()| pid.len());
            self.has_pid = self.file.set_len(length as u64).is_ok() && length > 0;
        }
    }

    /// The pid in the file, or else the one that the kernel lists for the lock. It may be out of date.
    pub fn pid(path: &Path) -> Option<i32> {
        std::fs::read_to_string(path).ok()?.trim().parse().ok().or_else(|| {
            let inode = format!(":{}", std::fs::metadata(path).ok()?.ino());
            let locks = std::fs::read_to_string("/proc/locks").ok()?;
            let mut pids =
                locks.lines().filter_map(|line| match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
                    [_, "FLOCK", _, _, pid, file, ..] if file.ends_with(&inode) => pid.parse().ok(),
                    _ => None,
                });
            // Another file system may have the same inode, and btrfs lists another device than it reports.
            pids.find(|pid| has_open(*pid, path))
        })
    }

    /// The process that has the lock. A pid that a killed shim left may have been reused.
    pub fn holder(path: &Path) -> Option<procfs::ProcessId> {
        Some(procfs::stat(Self::pid(path)?)?.id).filter(|process| has_open(process.pid, path))
    }

    /// Whether the file was deleted, as it is with the data directory.
    pub fn is_deleted(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Scripts must not find the pid of a shim that has exited.
        let _ = self.file.set_len(0);
    }
}

impl AsFd for Lock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

fn has_open(pid: i32, path: &Path) -> bool {
    let identity = |path: &Path| std::fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let mut descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    identity(path).is_some_and(|file| descriptors.any(|entry| identity(&entry.path()) == Some(file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_that_could_not_write_its_pid_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let lock = Lock::acquire(&path, &mut Vec::new()).unwrap().unwrap();
        lock.file.set_len(0).unwrap();
        // The kernel's list skips lines when other locks end during the read.
        let holder = (0..100).find_map(|_| Lock::holder(&path));
        assert_eq!(holder.unwrap().pid, procfs::own_pid());
    }
}
