//! Opens and reads below the root of an image or a volume, whose symbolic links are not trusted.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{FsWord, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags};
use rustix::io::Errno;

use skep_base::sys::error::Context as _;

/// Resolves `path` as if `root` were `/`. The descriptor only names the file, so no device or FIFO is opened.
pub fn open_below(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    let root = File::open(root)?;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let open = || rustix::fs::openat2(&root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve);
    // The kernel asks for a retry if any mount or rename on the machine coincides with a `..`.
    let mut attempts = std::iter::repeat_with(open).take(100);
    Ok(attempts.find(|opened| !matches!(opened, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))?)
}

/// Creates a directory and its parents, as [`open_below`] resolves them.
pub fn create_below(root: &Path, path: &Path) -> io::Result<()> {
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
    if open_below(root, path).is_ok() {
        return Ok(());
    }
    create_below(root, parent)?;
    Ok(rustix::fs::mkdirat(open_below(root, parent)?, name, Mode::from_raw_mode(0o755))?)
}

/// Opens `path` below `root`, and fails at any link or `..`. With `creates` it makes the directories that are missing.
pub fn open_without_links(root: &Path, path: &Path, creates: bool) -> io::Result<OwnedFd> {
    if creates && !root.exists() {
        fs::create_dir_all(root)?;
    }
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut opened = rustix::fs::open(root, flags, Mode::empty())?;
    for name in path {
        if creates {
            match rustix::fs::mkdirat(&opened, name, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        opened = rustix::fs::openat2(
            &opened,
            name,
            flags,
            Mode::empty(),
            ResolveFlags::NO_SYMLINKS | ResolveFlags::BENEATH,
        )?;
    }
    Ok(opened)
}

/// A path that leads to an open file.
pub fn path_of(descriptor: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", descriptor.as_raw_fd()).into()
}

/// The beginning of a regular file; empty if there is none. Refuses what could block, or show the state of the kernel.
pub fn read_below(root: &Path, path: &str) -> io::Result<String> {
    let Ok(found) = open_below(root, Path::new(path)) else { return Ok(String::new()) };
    let read = || {
        let file = fs::metadata(path_of(&found))?;
        let mut bytes = Vec::new();
        if !file.is_file() || [PROC_SUPER_MAGIC, SYSFS_MAGIC].contains(&rustix::fs::fstatfs(&found)?.f_type) {
            return Err(io::Error::other("it is not a regular file"));
        }
        // The container may hold a lease on it. The files of the kernel's other file systems have no length.
        let opened = rustix::fs::open(path_of(&found), OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        File::from(opened).take(file.len().min(MAX_TEXT_BYTES)).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    read().context(format!("cannot read the container's {path}"))
}

const SYSFS_MAGIC: FsWord = 0x6265_6572;
const MAX_TEXT_BYTES: u64 = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_does_not_lead_out_of_the_root_and_a_fifo_is_not_opened() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir(&root).unwrap();
        fs::write(dir.path().join("file"), "outside").unwrap();
        fs::write(root.join("file"), "inside").unwrap();
        std::os::unix::fs::symlink("../file", root.join("up")).unwrap();
        std::os::unix::fs::symlink(dir.path().join("file"), root.join("absolute")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, root.join("fifo"), Mode::RWXU).unwrap();
        assert_eq!(["/up", "/absolute"].map(|path| read_below(&root, path).unwrap()), ["inside", ""]);
        for (root, path) in [(root.as_path(), "/fifo"), (Path::new("/"), "/proc/version")] {
            assert!(read_below(root, path).unwrap_err().to_string().contains("not a regular file"), "{path}");
        }
        std::os::unix::fs::symlink("..", root.join("parent")).unwrap();
        create_below(&root, Path::new("/parent/a/b")).unwrap();
        for path in ["up", "parent/a", "../a"] {
            assert!(open_without_links(&root, Path::new(path), true).is_err(), "{path}");
        }
        open_without_links(&root, Path::new("a/new"), true).unwrap();
        assert!(root.join("a/b").is_dir() && !dir.path().join("a").exists());
    }
}
