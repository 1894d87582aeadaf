//! Changes of files that can be undone.
//!
//! A file is replaced by a rename after a sync, so a power cut leaves the old one or the new one. The old one keeps a second
//! name until the changes are dropped. Undoing therefore needs no free space, and a running program gets its own file back.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use skep_deploy::command::exit::Failure;

#[derive(Debug, Default)]
pub struct Changes(Vec<(PathBuf, Before)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    File,
    NoFile,
    NoDirectory,
}

impl Changes {
    /// Gives a file these contents, unless it has them. Each path may be changed once.
    pub fn write(&mut self, path: &Path, contents: &[u8], mode: u32) -> Result<(), Failure> {
        if fs::read(path).is_ok_and(|present| present == contents) {
            return Ok(());
        }
        let new = beside(path, "new");
        self.replace(path, &new, contents, mode).map_err(|error| {
            let _ = fs::remove_file(new);
            failed(path, &error)
        })
    }

    pub fn remove(&mut self, path: &Path) -> Result<(), Failure> {
        if path.exists() {
            self.save(path).and_then(|()| fs::remove_file(path)).map_err(|error| failed(path, &error))?;
        }
        Ok(())
    }

    /// Creates a symbolic link, unless the path exists.
    pub fn link(&mut self, path: &Path, target: &Path) -> Result<(), Failure> {
        if path.symlink_metadata().is_err() {
            std::os::unix::fs::symlink(target, path).map_err(|error| failed(path, &error))?;
            self.0.push((path.to_owned(), Before::NoFile));
        }
        Ok(())
    }

    /// The directories that were created.
    pub fn directories(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().filter(|(_, before)| *before == Before::NoDirectory).map(|(path, _)| path.as_path())
    }

    /// The files that were written or removed.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().filter(|(_, before)| *before != Before::NoDirectory).map(|(path, _)| path.as_path())
    }

    /// Puts back all that it can, and returns the first error.
    pub fn undo(&mut self) -> Result<(), Failure> {
        let mut result = Ok(());
        for (path, before) in self.0.drain(..).rev() {
            let undone = match before {
                Before::File => fs::rename(beside(&path, "old"), &path),
                Before::NoFile => fs::remove_file(&path),
                Before::NoDirectory => fs::remove_dir(&path),
            };
            result = result.and(undone.map_err(|error| failed(&path, &error)));
        }
        result
    }

    fn replace(&mut self, path: &Path, new: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
        let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        for dir in dir.ancestors().take_while(|dir| !dir.exists()).collect::<Vec<_>>().into_iter().rev() {
            fs::create_dir(dir)?;
            self.0.push((dir.to_owned(), Before::NoDirectory));
            fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        }
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(new)?;
        // Whatever the umask is.
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(contents)?;
        file.sync_all()?;
        // A file that is open for writing cannot be executed.
        drop(file);
        self.save(path)?;
        fs::rename(new, path)?;
        File::open(dir)?.sync_all()
    }

    fn save(&mut self, path: &Path) -> io::Result<()> {
        let old = beside(path, "old");
        // An interrupted run may have left it.
        let _ = fs::remove_file(&old);
        let before = match fs::hard_link(path, old) {
            Ok(()) => Before::File,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Before::NoFile,
            Err(error) => return Err(error),
        };
        self.0.push((path.to_owned(), before));
        Ok(())
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        for path in self.files() {
            let _ = fs::remove_file(beside(path, "old"));
        }
    }
}

/// A hidden name, which systemd and the shell's completion skip.
fn beside(path: &Path, suffix: &str) -> PathBuf {
    path.with_file_name(format!(".{}.{suffix}", path.file_name().unwrap_or_default().to_string_lossy()))
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::internal(format!("cannot write {}: {error}", path.display()))
        .with_hint("check that its file system is writable and has free space")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The directory after the changes, as `name=contents`.
    fn check(finish: impl FnOnce(&mut Changes)) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let mut changes = Changes::default();
        for name in ["same", "other", "gone"] {
            fs::write(path(name), "1").unwrap();
        }
        for (name, contents) in [("same", b"1"), ("other", b"2"), ("sub/sub/new", b"2")] {
            changes.write(&path(name), contents, 0o600).unwrap();
        }
        changes.remove(&path("gone")).unwrap();
        assert_eq!(changes.files().collect::<Vec<_>>(), ["other", "sub/sub/new", "gone"].map(path));
        finish(&mut changes);
        drop(changes);
        let show = |it: fs::DirEntry| {
            format!("{}={}", it.file_name().display(), fs::read_to_string(it.path()).unwrap_or_default())
        };
        let mut found: Vec<String> = fs::read_dir(dir.path()).unwrap().flatten().map(show).collect();
        found.sort();
        found
    }

    #[test]
    fn changes_are_kept_or_undone_and_leave_no_other_file() {
        assert_eq!(check(|_| {}), ["other=2", "same=1", "sub="]);
        assert_eq!(check(|changes| changes.undo().unwrap()), ["gone=1", "other=1", "same=1"]);
    }
}
