//! Keeps the system's cleaners away from the directories of a running task.
//!
//! systemd-tmpfiles deletes old files in `/var/tmp` and `/tmp`, but skips a directory that has a `flock`. logind deletes a
//! user's files in `/dev/shm` at the last logout (`RemoveIPC`) and honours no lock, so those are written again from memory.

use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, Mode, OFlags, ResolveFlags, flock};
use rustix::io::Errno;
use zeroize::Zeroizing;

use super::budget::set_aside;
use super::directories::SHARED_MEMORY;

/// Holds one descriptor.
pub struct Guard {
    dir: PathBuf,
    lock: Option<OwnedFd>,
    /// Parents come before their contents. Empty unless logind may delete the directory.
    copy: Vec<Entry>,
}

struct Entry {
    path: PathBuf,
    metadata: Metadata,
    /// `None` for a directory.
    data: Option<Zeroizing<Vec<u8>>>,
}

impl Guard {
    pub fn new(dir: &Path) -> Self {
        // Root would read and write through paths that the task's user controls. It has its files in `/run`.
        Self::with(dir, dir.starts_with(SHARED_MEMORY) && !rustix::process::geteuid().is_root())
    }

    fn with(dir: &Path, keeps_copy: bool) -> Self {
        let mut guard = Self { dir: dir.to_owned(), lock: lock(dir), copy: Vec::new() };
        if keeps_copy {
            read_tree(dir, COPY_DEPTH, &mut guard.copy);
        }
        guard
    }

    /// Writes deleted files again, and retries a lock that a cleaner held. To be called about once a second.
    pub fn maintain(&mut self) {
        let is_deleted = || fs::symlink_metadata(&self.dir).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if !self.copy.is_empty() && is_deleted() {
            let dir = self.dir.display();
            match self.copy.iter().try_for_each(Entry::write) {
                Ok(()) => warn!("{dir} was deleted and is written again; `loginctl enable-linger` prevents that"),
                Err(error) => warn!("{dir} was deleted and cannot be written again: {error}"),
            }
            self.lock = None;
        }
        if self.lock.is_none() {
            self.lock = lock(&self.dir);
        }
    }

    pub fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.lock.as_ref().map(OwnedFd::as_fd)
    }
}

impl std::fmt::Debug for Guard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.dir.fmt(f)
    }
}

impl Entry {
    fn write(&self) -> io::Result<()> {
        let Some(data) = &self.data else { return DirBuilder::new().mode(0o700).create(&self.path) };
        let mut file = File::create_new(&self.path)?;
        file.write_all(data)?;
        fchown(&file, None, Some(self.metadata.gid()))?;
        file.set_permissions(self.metadata.permissions())
    }
}

/// The lock is shared, so that a new binary takes its own while it still holds the inherited one.
fn lock(dir: &Path) -> Option<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let parent = rustix::fs::open(dir.parent()?, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    // What the task has mounted on its directory may not answer.
    let dir = match rustix::fs::openat2(parent, dir.file_name()?, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        Err(Errno::NOSYS | Errno::PERM) => rustix::fs::open(dir, flags, Mode::empty()).ok()?,
        opened => opened.ok()?,
    };
    flock(&dir, FlockOperation::NonBlockingLockShared).ok().map(|()| set_aside(dir))
}

/// Skips what it cannot read, and what is too large to be a secret or a config.
fn read_tree(path: &Path, depth: usize, copy: &mut Vec<Entry>) {
    let Ok(metadata) = fs::symlink_metadata(path) else { return };
    if metadata.is_dir() && depth > 0 {
        copy.push(Entry { path: path.to_owned(), metadata, data: None });
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            read_tree(&entry.path(), depth - 1, copy);
        }
    } else if metadata.is_file()
        && metadata.len() <= MAX_FILE_BYTES
        && let Ok(data) = fs::read(path)
    {
        copy.push(Entry { path: path.to_owned(), metadata, data: Some(data.into()) });
    }
}

/// The directory, and `secrets` and `configs` in it.
const COPY_DEPTH: usize = 2;
const MAX_FILE_BYTES: u64 = 16 << 20;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// As systemd-tmpfiles locks a directory before it cleans it.
    fn lock_as_cleaner(dir: &Path) -> Option<File> {
        Some(File::open(dir).unwrap()).filter(|dir| flock(dir, FlockOperation::NonBlockingLockExclusive).is_ok())
    }

    #[test]
    fn a_directory_that_a_cleaner_has_locked_is_locked_after_it() {
        let dir = tempfile::tempdir().unwrap();
        let cleaner = lock_as_cleaner(dir.path()).unwrap();
        let mut guard = Guard::new(dir.path());
        flock(&cleaner, FlockOperation::Unlock).unwrap();
        guard.maintain();
        assert!(lock_as_cleaner(dir.path()).is_none());
    }

    #[test]
    fn deleted_secrets_are_written_again_with_their_mode() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("files");
        let file = top.path().join("files/secrets/key");
        fs::create_dir_all(dir.join("secrets")).unwrap();
        fs::write(&file, "hunter2").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o440)).unwrap();
        let mut guard = Guard::with(&dir, true);
        fs::remove_dir_all(&dir).unwrap();
        guard.maintain();
        assert_eq!(fs::read_to_string(&file).unwrap(), "hunter2");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o440);
        assert!(lock_as_cleaner(&dir).is_none());
    }
}
