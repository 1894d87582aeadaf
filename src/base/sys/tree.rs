//! Recursive removal that stays inside one mount and follows no symlink. All recursive removal in skep uses this
//! module, which `tests/removal.rs` enforces.
//!
//! A task may change the tree during the removal. Every system call is therefore relative to a descriptor, and each
//! directory is checked after it is opened. Only the current directory stays open, so a deep tree needs no extra
//! descriptors.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, Stat, StatxFlags, fstat, openat, unlinkat};
use rustix::io::Errno;

/// Deletes `path` and all below it, read-only directories included. A path that does not exist is no error.
///
/// Mount points are kept, with their contents and parent directories, even if `path` itself is one. Everything else is
/// deleted, and the error names the first entry that was kept.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    remove_with(path, mount_id)
}

/// Returns the mount id of a descriptor. A device number is not enough, because a bind mount shares it with its source.
type MountId = fn(&OwnedFd) -> io::Result<u64>;

fn remove_with(path: &Path, mount_id: MountId) -> io::Result<()> {
    let name = CString::new(path.file_name().ok_or(io::ErrorKind::InvalidInput)?.as_bytes())?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let dir = match rustix::fs::open(parent, HANDLE.difference(OFlags::NOFOLLOW), Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened?,
    };
    let top = Level { name: CString::default(), stat: fstat(&dir)?, pending: Vec::new() };
    let mut walk = Walk { mount: mount_id(&dir)?, mount_id, dir, levels: vec![top], first_error: None };
    walk.unlink(&name);
    walk.run()?;
    walk.first_error.map_or(Ok(()), Err)
}

struct Walk {
    mount: u64,
    mount_id: MountId,
    /// The current directory, which is the last of `levels`.
    dir: OwnedFd,
    /// From the parent of the tree down to the current directory.
    levels: Vec<Level>,
    first_error: Option<io::Error>,
}

struct Level {
    name: CString,
    stat: Stat,
    /// Subdirectories that are not empty.
    pending: Vec<CString>,
}

impl Walk {
    fn run(&mut self) -> io::Result<()> {
        while let Some(mut level) = self.levels.pop() {
            if let Some(name) = level.pending.pop() {
                self.levels.push(level);
                self.descend(&name).unwrap_or_else(|error| self.note(&name, &error));
            } else if let Some(parent) = self.levels.last() {
                let (dir, stat) = self.open(c"..")?;
                if (stat.st_dev, stat.st_ino) != (parent.stat.st_dev, parent.stat.st_ino) {
                    return Err(io::Error::other("a directory was moved during the removal"));
                }
                self.dir = dir;
                if let Err(errno) = unlinkat(&self.dir, &level.name, AtFlags::REMOVEDIR) {
                    self.note(&level.name, &errno.into());
                }
            }
        }
        Ok(())
    }

    /// Enters a subdirectory and deletes its entries. Non-empty directories are queued for later.
    fn descend(&mut self, name: &CStr) -> io::Result<()> {
        let (dir, stat) = self.open(name)?;
        if stat.st_mode & 0o700 != 0o700 {
            // Go through /proc: `fchmod` rejects an `O_PATH` descriptor, and the name may have become a symlink. If
            // this fails, the calls below report the error.
            let _ = rustix::fs::chmod(format!("/proc/self/fd/{}", dir.as_raw_fd()), Mode::RWXU);
        }
        let entries = Dir::new(openat(&dir, c".", HANDLE.difference(OFlags::PATH), Mode::empty())?)?;
        self.dir = dir;
        self.levels.push(Level { name: name.to_owned(), stat, pending: Vec::new() });
        // A read error leaves entries behind, so the later `rmdir` fails and reports it.
        for entry in entries.map_while(Result::ok).filter(|entry| ![c".", c".."].contains(&entry.file_name())) {
            self.unlink(entry.file_name());
        }
        Ok(())
    }

    fn open(&self, name: &CStr) -> io::Result<(OwnedFd, Stat)> {
        let dir = openat(&self.dir, name, HANDLE, Mode::empty())?;
        if (self.mount_id)(&dir)? != self.mount {
            return Err(Errno::BUSY.into());
        }
        let stat = fstat(&dir)?;
        Ok((dir, stat))
    }

    /// Deletes an entry, or queues it if it is a non-empty directory. A mount point fails with `EBUSY` without being
    /// opened, so an unreachable network share is never accessed.
    fn unlink(&mut self, name: &CStr) {
        let removed = match unlinkat(&self.dir, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => unlinkat(&self.dir, name, AtFlags::REMOVEDIR),
            removed => removed,
        };
        match (removed, self.levels.last_mut()) {
            (Ok(()), _) => {}
            (Err(Errno::NOTEMPTY | Errno::EXIST), Some(level)) => level.pending.push(name.to_owned()),
            (Err(errno), _) => self.note(name, &errno.into()),
        }
    }

    /// Records that an entry of the current directory could not be deleted.
    fn note(&mut self, name: &CStr, error: &io::Error) {
        if self.first_error.is_some() || error.kind() == io::ErrorKind::NotFound {
            return;
        }
        let names = self.levels.iter().skip(1).map(|level| level.name.as_c_str()).chain([name]);
        let path = names.map(CStr::to_string_lossy).collect::<Vec<_>>().join("/");
        let message = match error.kind() {
            io::ErrorKind::ResourceBusy => format!("{path:?} is a mount point, and keeps its contents"),
            _ => format!("{path:?}: {error}"),
        };
        self.first_error = Some(io::Error::new(error.kind(), message));
    }
}

fn mount_id(dir: &OwnedFd) -> io::Result<u64> {
    match rustix::fs::statx(dir, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID) {
        Ok(found) if found.stx_mask & StatxFlags::MNT_ID.bits() != 0 => Ok(found.stx_mnt_id),
        _ => mount_id_from_proc(dir),
    }
}

/// The fallback for kernels before 5.8, whose `statx` has no mount id. Works since 3.15.
fn mount_id_from_proc(dir: &OwnedFd) -> io::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd())).unwrap_or_default();
    let id = text.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("cannot tell mount points from directories: /proc/self/fdinfo is unreadable"))
}

/// Flags that open a directory without needing any permission on it.
const HANDLE: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_deleted_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["kept", "tree/a/b", "tree/c"] {
            fs::create_dir_all(path(name)).unwrap();
            fs::write(path(name).join("file"), "").unwrap();
        }
        for name in ["tree/a/link", "link"] {
            symlink(path("kept"), path(name)).unwrap();
        }
        for name in ["tree", "link", "missing", "missing/below"] {
            remove(&path(name)).unwrap();
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(path("kept/file").exists());
    }

    #[test]
    fn a_tree_deeper_than_any_path_is_deleted_with_either_source_of_mount_ids() {
        for source in [mount_id as MountId, mount_id_from_proc] {
            let top = tempfile::tempdir().unwrap();
            let mut dir = rustix::fs::open(top.path(), HANDLE, Mode::empty()).unwrap();
            for _ in 0..3000 {
                rustix::fs::mkdirat(&dir, c"deep", Mode::RWXU).unwrap();
                dir = openat(&dir, c"deep", HANDLE, Mode::empty()).unwrap();
            }
            // An open descriptor keeps the whole chain cached, and the kernel would walk it at each `rmdir`.
            drop(dir);
            remove_with(&top.path().join("deep"), source).unwrap();
            assert_eq!(fs::read_dir(top.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn both_sources_tell_mounts_apart() {
        let open = |path: &str| rustix::fs::open(path, HANDLE, Mode::empty()).unwrap();
        let ids = |source: MountId| ["/", "/proc"].map(|path| source(&open(path)).unwrap());
        assert_eq!(ids(mount_id), ids(mount_id_from_proc));
        assert_ne!(ids(mount_id)[0], ids(mount_id)[1]);
    }

    #[test]
    fn a_directory_that_is_on_another_mount_once_it_is_open_is_not_entered() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir_all(path("tree/share")).unwrap();
        for name in ["tree/share/marker", "tree/file"] {
            fs::write(path(name), "").unwrap();
        }
        let by_marker: MountId = |dir| Ok(rustix::fs::statat(dir, c"marker", AtFlags::empty()).is_ok().into());
        let error = remove_with(&path("tree"), by_marker).unwrap_err();
        assert_eq!(error.to_string(), "\"tree/share\" is a mount point, and keeps its contents");
        assert_eq!(remove_with(&path("tree/share"), by_marker).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        assert!(path("tree/share/marker").exists() && !path("tree/file").exists());
    }
}
