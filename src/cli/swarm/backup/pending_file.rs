//! Writes a backup file so that it appears whole or not at all, even if the process is killed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, RenameFlags, linkat, renameat_with};

use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::files;
use skep_base::types::Code;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::sudo;

/// A file that gets its name only when it is complete.
///
/// Until then it has no name at all, if the file system supports `O_TMPFILE`, which macOS does not. The file may hold
/// secrets, and a process that is killed cannot remove it.
pub struct PendingFile {
    pub file: File,
    /// The file's name while it is incomplete, if it needs one.
    temporary: PathBuf,
    /// Whether the file exists under the name `temporary`.
    named: bool,
    /// The file's final name.
    path: PathBuf,
}

impl PendingFile {
    /// Creates an empty file that is to get the name `path`. Only its owner can read it.
    pub fn create(path: &Path) -> Result<Self, Failure> {
        let Some(name) = path.file_name() else {
            return Err(Failure::usage(format!("{} is not a file name", path.display())));
        };
        let name = name.to_string_lossy();
        remove_remains(directory(path), &name);
        let temporary = path.with_file_name(format!(".{name}.{:016x}.new", OsEntropy.next_u64()));
        let path = path.to_owned();
        #[cfg(node)]
        if let Some(file) = open_nameless(directory(&path)) {
            return Ok(Self { file, temporary, named: false, path });
        }
        let open = File::options().read(true).write(true).create_new(true).mode(0o600).open(&temporary);
        let file = open.map_err(|error| {
            Failure::internal(format!("cannot make {}: {error}", temporary.display()))
                .with_hint("choose a directory that you can write to")
        })?;
        Ok(Self { file, temporary, named: true, path })
    }

    /// Gives the nameless file the name `path`.
    fn link(&mut self, path: &Path) -> rustix::io::Result<()> {
        let open = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        linkat(CWD, open, CWD, path, AtFlags::SYMLINK_FOLLOW)
    }

    /// Syncs the file, and gives it its final name. An existing file is replaced only with `replace`.
    pub fn finish(mut self, replace: bool) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::internal(format!("cannot sync the file to disk: {error}"));
        sudo::give_to_caller(&self.file, &self.path);
        files::sync(&self.file).map_err(failed)?;
        if !self.named {
            let path = self.path.clone();
            match self.link(&path) {
                Ok(()) => return sync(&self.path).map_err(failed),
                Err(rustix::io::Errno::EXIST) if !replace => return Err(exists()),
                // A link cannot replace a file. So the file gets its temporary name, and is then renamed.
                _ => {
                    let temporary = self.temporary.clone();
                    self.link(&temporary).map_err(|error| failed(error.into()))?;
                    self.named = true;
                }
            }
        }
        let flags = if replace { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        match renameat_with(CWD, &self.temporary, CWD, &self.path, flags) {
            Ok(()) => {}
            Err(rustix::io::Errno::EXIST) => return Err(exists()),
            // The file system does not support `NOREPLACE`. The caller has checked before that no file exists.
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOTSUP) => {
                std::fs::rename(&self.temporary, &self.path).map_err(failed)?;
            }
            Err(error) => return Err(failed(error.into())),
        }
        self.named = false;
        sync(&self.path).map_err(failed)
    }
}

/// Creates a file without a name in `dir`, if the file system can.
#[cfg(node)]
fn open_nameless(dir: &Path) -> Option<File> {
    use rustix::fs::{Mode, OFlags, openat};

    // A file without a name can be linked only through `/proc`, so that must be mounted.
    if !Path::new("/proc/self/fd").exists() {
        return None;
    }
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    openat(CWD, dir, flags, Mode::RUSR | Mode::WUSR).ok().map(File::from)
}

fn directory(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

/// Makes a file's name durable by syncing its directory. It is no error if the directory cannot be read, or its file
/// system cannot sync directories.
fn sync(path: &Path) -> io::Result<()> {
    match File::open(directory(path)).and_then(|dir| files::sync(&dir)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => Ok(()),
        result => result,
    }
}

/// Removes the temporary files that killed processes have left for a file with this name.
///
/// Machines or containers may share the directory, so a pid could not show whether a writer is alive. Instead, a file
/// counts as abandoned once nobody has written to it for a long time.
fn remove_remains(dir: &Path, name: &str) {
    let prefix = format!(".{name}.");
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let found = entry.file_name().to_string_lossy().into_owned();
        let middle = found.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(".new"));
        let is_temporary = middle.is_some_and(|random| u64::from_str_radix(random, 16).is_ok());
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        let is_old = modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > ABANDONED));
        if is_temporary && is_old {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// The age from which a temporary file counts as abandoned. A running backup writes to its file far more often.
const ABANDONED: Duration = Duration::from_secs(3600);

impl Drop for PendingFile {
    fn drop(&mut self) {
        if self.named {
            let _ = std::fs::remove_file(&self.temporary);
        }
    }
}

/// Returns the refusal to replace an existing file.
pub fn exists() -> Failure {
    Failure::refused(Code::AlreadyExists, "the file already exists").with_hint("choose another name, or add --force")
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(dir).unwrap().flatten();
        let mut names: Vec<String> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_backup_has_its_name_when_it_is_whole_and_leaves_nothing_when_it_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("b");
        let write = |text: &str| {
            let target = PendingFile::create(&path).unwrap();
            (&target.file).write_all(text.as_bytes()).unwrap();
            target
        };
        drop(write("begun"));
        assert_eq!(names(dir.path()), Vec::<String>::new());
        write("one").finish(false).unwrap();
        assert_eq!(write("two").finish(false).unwrap_err().code, Code::AlreadyExists.name());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "one");
        write("three").finish(true).unwrap();
        assert_eq!(
            (names(dir.path()), std::fs::read_to_string(&path).unwrap()),
            (vec!["b".to_owned()], "three".to_owned())
        );
    }

    #[test]
    fn what_killed_processes_had_begun_is_removed_and_nothing_else_is() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, age: Duration| {
            let file = File::create(dir.path().join(name)).unwrap();
            file.set_modified(std::time::SystemTime::now() - age).unwrap();
        };
        let others = [".b.00000000000000ab", ".b.new", ".c.00000000000000ab.new"];
        for name in others.iter().chain(&[".b.00000000000000ab.new"]) {
            write(name, 2 * ABANDONED);
        }
        // Another machine may be writing this one.
        write(".b.00000000000000cd.new", ABANDONED / 2);
        drop(PendingFile::create(&dir.path().join("b")).unwrap());
        let mut expected = [&others[..], &[".b.00000000000000cd.new"]].concat();
        expected.sort_unstable();
        assert_eq!(names(dir.path()), expected);
    }
}
