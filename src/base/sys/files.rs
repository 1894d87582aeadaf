//! File access behind a trait, so that tests can substitute a simulated, faulty disk.
//!
//! Paths are real for [`RealDisk`], and only names for a simulated disk. This module does no buffering. Data from
//! [`File::write_at`] is durable only after [`File::sync_data`]. The effects of [`Disk::create`], [`Disk::rename`] and
//! [`Disk::remove`] are durable only after [`Disk::sync_dir`] of their directory. Until then a power cut may keep any subset
//! of them, whatever their order was.

use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;

use super::time::monotonic;

/// The alignment of a direct write's offset, length and buffer. Most disks accept less, but must then read the rest of
/// the physical sector before they write it.
pub const DIRECT_ALIGN: usize = 4096;

/// A directory tree whose unsynced changes may be lost in a crash.
pub trait Disk: Send + Sync + std::fmt::Debug {
    /// Creates a new file, mode 0600; an error when it exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for writes that bypass the page cache (`O_DIRECT`, see [`DIRECT_ALIGN`]). Such writes
    /// still need a sync. Returns `None` if direct I/O is unavailable.
    fn open_direct(&self, path: &Path) -> Option<Arc<dyn File>> {
        let _ = path;
        None
    }
    /// Renames a file, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Lets two files swap their names atomically. Not every file system can.
    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        let _ = (one, other);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Names of the files in a directory, in order; subdirectories are left out.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates a directory and its parents with mode 0700. Succeeds if the directory exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// The free space on the file system of `dir`, or `u64::MAX` if it has no size limit.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let _ = dir;
        Ok(u64::MAX)
    }
}

/// An open file. Shared by its writer and its readers.
pub trait File: Send + Sync + std::fmt::Debug {
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Fills `bytes` from `offset`. Fails if the file is too short.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Makes earlier writes durable. After an error the unsynced contents are unknown, so the caller must stop.
    fn sync_data(&self) -> io::Result<()>;
    /// Starts writing this range to the disk without waiting, and lets the page cache drop pages that are clean. This
    /// is only a hint, and works best on whole pages.
    fn write_back(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Reserves space for `len` bytes and makes the file that long; an error when the disk is full.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Truncates or extends the file.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// The operating system's file, for mapping; a simulated disk has none.
    fn os_file(&self) -> Option<&std::fs::File> {
        None
    }
}

/// Opens a file for reading and writing. On a read-only file system, opens it read-only so that it can be inspected.
fn open_existing(path: &Path) -> io::Result<std::fs::File> {
    match std::fs::OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => std::fs::File::open(path),
        opened => opened,
    }
}

/// The statfs(2) types of ext4 and XFS. They invalidate pages that a reader cached during a direct write. Other file
/// systems may keep returning the old data.
#[cfg(node)]
const COHERENT_FILE_SYSTEMS: [rustix::fs::FsWord; 2] = [0xef53, 0x5846_5342];

/// The operating system's files.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut options = std::fs::OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        Ok(Arc::new(RealFile(open_with_retry(|| options.open(path))?)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile(open_with_retry(|| open_existing(path))?)))
    }

    #[cfg(node)]
    fn open_direct(&self, path: &Path) -> Option<Arc<dyn File>> {
        use rustix::fs::{Mode, OFlags};
        let file = rustix::fs::open(path, OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let is_coherent = COHERENT_FILE_SYSTEMS.contains(&rustix::fs::fstatfs(&file).ok()?.f_type);
        is_coherent.then(|| Arc::new(RealFile(file.into())) as Arc<dyn File>)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    #[cfg(node)]
    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        use rustix::fs::{CWD, RenameFlags};
        Ok(rustix::fs::renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        use std::os::unix::fs::DirBuilderExt;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        open_with_retry(|| std::fs::File::open(dir))?.sync_all()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        // ramfs and some FUSE file systems report no size at all.
        if stat.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        // Exclude the blocks reserved for root, because a manager may run as another user.
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

/// How long to wait for a file descriptor.
const DESCRIPTOR_TIMEOUT: Duration = Duration::from_secs(20);

/// Calls `open`, and retries while the process or the system is out of file descriptors.
///
/// A retry is safe because nothing was written yet. It can succeed because descriptors are freed as connections close.
/// An error would be fatal to the log, so without the retry a manager could stop merely because it has many clients.
fn open_with_retry(mut open: impl FnMut() -> io::Result<std::fs::File>) -> io::Result<std::fs::File> {
    let mut until = None;
    loop {
        match open() {
            Err(error)
                if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE))
                    && until.is_none_or(|until| monotonic() < until) =>
            {
                if until.is_none() {
                    warn!("waiting for a free file descriptor: raise LimitNOFILE in the unit, or `ulimit -n`");
                    until = Some(monotonic() + DESCRIPTOR_TIMEOUT);
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            result => return result,
        }
    }
}

#[derive(Debug)]
struct RealFile(std::fs::File);

impl File for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    #[cfg(node)]
    fn write_back(&self, offset: u64, len: u64) {
        // `POSIX_FADV_DONTNEED` makes the kernel start writing the dirty pages.
        let _ = rustix::fs::fadvise(&self.0, offset, std::num::NonZeroU64::new(len), rustix::fs::Advice::DontNeed);
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.0, rustix::fs::FallocateFlags::empty(), 0, len) {
            // This file system cannot preallocate, so reserve the space by writing zeros.
            Err(Errno::OPNOTSUPP) => {
                let zeros = vec![0; 1 << 20];
                let mut end = self.len()?;
                while end < len {
                    let part = zeros.len().min(usize::try_from(len - end).unwrap_or(usize::MAX));
                    self.write_at(end, &zeros[..part])?;
                    end += part as u64;
                }
                Ok(())
            }
            result => Ok(result?),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn os_file(&self) -> Option<&std::fs::File> {
        Some(&self.0)
    }
}

/// Atomically replaces the contents of `path`: a crash leaves either the old or the new contents.
pub fn replace(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let dir = path.parent().map_or_else(PathBuf::new, Path::to_path_buf);
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let temporary = dir.join(format!(".{name}.new"));
    match disk.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.create(&temporary)?;
    file.write_at(0, bytes)?;
    file.sync_data()?;
    disk.rename(&temporary, path)?;
    disk.sync_dir(&dir)
}

/// Reads a small file into memory.
pub fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Makes a file or directory durable, as far as its file system can.
///
/// On macOS `sync_all` uses `F_FULLFSYNC`, which a network share may not support. Like Go (golang/go#64215), this then
/// falls back to fsync(2).
pub fn sync(file: &std::fs::File) -> io::Result<()> {
    match file.sync_all() {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOTSUP | Errno::NOTTY)) => {
            Ok(rustix::fs::fsync(file)?)
        }
        result => result,
    }
}

/// The entries of a directory; none if it cannot be read.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_is_retried_only_when_descriptors_run_out() {
        let mut answers = [Err(Errno::MFILE), Err(Errno::NFILE), Ok(())].into_iter();
        let open = || answers.next().expect("no more attempts").map(|()| std::fs::File::open("/dev/null"))?;
        assert!(open_with_retry(open).is_ok() && answers.next().is_none());
        assert!(open_with_retry(|| Err(Errno::NOENT.into())).is_err());
    }

    #[test]
    #[cfg(node)]
    fn a_file_system_without_a_size_is_not_full() {
        assert_eq!(RealDisk.free_bytes(Path::new("/proc")).ok(), Some(u64::MAX));
    }
}
