//! A disk with unreadable pages.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustix::io::Errno;

use super::TestDisk;
use crate::sys::files::{Disk, File};

/// The kernel's smallest read.
pub const PAGE: u64 = 4096;

/// A disk with unreadable pages. Clones share its state. Maps bypass this wrapper and can read every page, so code that
/// misses an error must have used a map.
#[derive(Clone, Debug)]
pub struct UnreadableDisk<D = TestDisk> {
    pub disk: D,
    pub pages: Arc<Mutex<BTreeSet<(PathBuf, u64)>>>,
    pub error: Errno,
}

#[derive(Debug)]
struct UnreadableFile<D> {
    disk: UnreadableDisk<D>,
    path: PathBuf,
    file: Arc<dyn File>,
}

impl<D: Disk + Clone + 'static> UnreadableDisk<D> {
    pub fn new(disk: D) -> Self {
        Self { disk, pages: Arc::default(), error: Errno::IO }
    }

    /// Makes a page of a file unreadable until the whole page is rewritten.
    pub fn lose(&self, path: &Path, page: u64) {
        self.pages.lock().unwrap().insert((path.to_owned(), page));
    }

    /// Clears the unreadable pages under `path`, because other files may reuse the names.
    fn forget(&self, path: &Path) {
        self.pages.lock().unwrap().retain(|(lost, _)| !lost.starts_with(path));
    }

    fn file(&self, path: &Path, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(UnreadableFile { disk: self.clone(), path: path.to_owned(), file })
    }
}

impl<D: Disk + Clone + 'static> Disk for UnreadableDisk<D> {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.disk.create(path).map(|file| self.file(path, file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.disk.open(path).map(|file| self.file(path, file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)?;
        self.forget(from);
        self.forget(to);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)?;
        self.forget(path);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_bytes(dir)
    }
}

impl<D: Disk + Clone + 'static> File for UnreadableFile<D> {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let len = self.file.len()?;
        for page in offset / PAGE..end.div_ceil(PAGE) {
            let mut pages = self.disk.pages.lock().unwrap();
            let is_lost = pages.remove(&(self.path.clone(), page));
            let is_whole = offset <= page * PAGE && end >= ((page + 1) * PAGE).min(len);
            if is_lost && !is_whole {
                // The kernel would have to read the rest of the page.
                pages.insert((self.path.clone(), page));
                return Err(self.disk.error.into());
            }
        }
        self.file.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let pages = self.disk.pages.lock().unwrap();
        if (offset / PAGE..end.div_ceil(PAGE)).any(|page| pages.contains(&(self.path.clone(), page))) {
            return Err(self.disk.error.into());
        }
        self.file.read_at(offset, bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn os_file(&self) -> Option<&std::fs::File> {
        self.file.os_file()
    }
}
