//! Recursive removal that stays inside one mount and follows no symlink. All recursive removal in skep uses this
//! module, which `tests/removal.rs` enforces.
//!
//! A task may change the tree during the removal, which `sys::walk` makes safe. Only the current directory stays open,
//! so a deep tree needs no extra descriptors.

use std::ffi::CStr;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use rustix::fs::{AtFlags, Mode, fstat, unlinkat};
use rustix::io::Errno;

use super::walk::{DirectoryMoved, MountIdSource, Step, Walker, mount_id, path_in_proc};

/// Deletes `path` and all below it, read-only directories included. A path that does not exist is no error.
///
/// Mount points are kept, with their contents and parent directories, even if `path` itself is one. Everything else is
/// deleted, and the error names the first entry that was kept.
pub fn remove(path: &Path) -> io::Result<()> {
    remove_with(path, mount_id)
}

fn remove_with(path: &Path, mount_id: MountIdSource) -> io::Result<()> {
    let (walker, name) = match Walker::above(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        begun => begun?,
    };
    let walker = walker.with_max_open_parents(0).within_mount(mount_id)?;
    let mut removal = Removal { walker, first_error: None };
    removal.unlink(&name);
    removal.run().map_err(|error| match error.downcast::<DirectoryMoved>() {
        Ok(DirectoryMoved) => io::Error::other("a directory was moved during the removal"),
        Err(error) => error,
    })?;
    removal.first_error.map_or(Ok(()), Err)
}

struct Removal {
    walker: Walker,
    /// The error of the first entry that could not be deleted.
    first_error: Option<io::Error>,
}

impl Removal {
    fn run(&mut self) -> io::Result<()> {
        while let Some(step) = self.walker.step()? {
            match step {
                Step::Entry(name) => self.unlink(&name),
                // A read error leaves entries behind, so the later `rmdir` fails and reports it.
                Step::Unreadable(_) => {}
                Step::Postponed(name) => {
                    if let Err(error) = self.enter(&name) {
                        self.note(&name, &error);
                    }
                }
                Step::Left(name) => {
                    if let Err(errno) = unlinkat(self.walker.dir(), &name, AtFlags::REMOVEDIR) {
                        self.note(&name, &errno.into());
                    }
                }
            }
        }
        Ok(())
    }

    /// Gives a subdirectory the permissions that deleting its entries needs, and enters it.
    fn enter(&mut self, name: &CStr) -> io::Result<()> {
        let handle = self.walker.open_directory(name)?;
        if fstat(&handle)?.st_mode & 0o700 != 0o700 {
            // Go through /proc: `fchmod` rejects an `O_PATH` descriptor, and the name may have become a symlink. If
            // this fails, the later calls report the error.
            let _ = rustix::fs::chmod(path_in_proc(handle.as_fd()), Mode::RWXU);
        }
        self.walker.enter(name, handle)
    }

    /// Deletes an entry, or postpones it if it is a non-empty directory. A mount point fails with `EBUSY` without being
    /// opened, so an unreachable network share is never accessed.
    fn unlink(&mut self, name: &CStr) {
        let removed = match unlinkat(self.walker.dir(), name, AtFlags::empty()) {
            Err(Errno::ISDIR) => unlinkat(self.walker.dir(), name, AtFlags::REMOVEDIR),
            removed => removed,
        };
        match removed {
            Ok(()) => {}
            Err(Errno::NOTEMPTY | Errno::EXIST) => self.walker.postpone(name),
            Err(errno) => self.note(name, &errno.into()),
        }
    }

    /// Records that an entry of the current directory could not be deleted.
    fn note(&mut self, name: &CStr, error: &io::Error) {
        if self.first_error.is_some() || error.kind() == io::ErrorKind::NotFound {
            return;
        }
        let path = self.walker.path_of(name).to_string_lossy().into_owned();
        let message = match error.kind() {
            io::ErrorKind::ResourceBusy => format!("{path:?} is a mount point, and keeps its contents"),
            _ => format!("{path:?}: {error}"),
        };
        self.first_error = Some(io::Error::new(error.kind(), message));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use rustix::fs::{OFlags, openat};

    use super::*;
    use crate::sys::walk::mount_id_from_proc;

    const HANDLE: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);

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
        for source in [mount_id as MountIdSource, mount_id_from_proc] {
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
    fn a_directory_that_is_on_another_mount_once_it_is_open_is_not_entered() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir_all(path("tree/share")).unwrap();
        for name in ["tree/share/marker", "tree/file"] {
            fs::write(path(name), "").unwrap();
        }
        let by_marker: MountIdSource = |dir| Ok(rustix::fs::statat(dir, c"marker", AtFlags::empty()).is_ok().into());
        let error = remove_with(&path("tree"), by_marker).unwrap_err();
        assert_eq!(error.to_string(), "\"tree/share\" is a mount point, and keeps its contents");
        assert_eq!(remove_with(&path("tree/share"), by_marker).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        assert!(path("tree/share/marker").exists() && !path("tree/file").exists());
    }
}
