//! A disk in memory that loses what was not synced, sector by sector.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::names::{NameChange, Names};
use crate::sys::entropy::SeededEntropy;
use crate::sys::files::{Disk, File};

const SECTOR: usize = 512;

/// An in-memory disk. Clones share its state.
#[derive(Clone, Debug)]
pub struct TestDisk(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    names: Names<Inode>,
    /// Operations until the power fails; every one after that is an error.
    budget: u64,
    /// The next sync fails as on Linux: the error is reported once, and the unwritten data stays in the page cache.
    fail_sync: bool,
    /// Whether `allocate` fails for lack of space.
    is_full: bool,
    /// The limit on the total size of all files, in bytes.
    capacity: u64,
    syncs: u64,
    operations: u64,
}

type Inode = Arc<Mutex<Contents>>;

#[derive(Debug, Default)]
struct Contents {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors written since the last sync.
    dirty: BTreeSet<usize>,
}

#[derive(Debug)]
struct TestFile {
    disk: TestDisk,
    contents: Arc<Mutex<Contents>>,
}

impl TestDisk {
    pub fn new() -> Self {
        Self::from_names(BTreeMap::new())
    }

    fn from_names(names: BTreeMap<PathBuf, Inode>) -> Self {
        let state = State {
            names: Names::new(names),
            budget: u64::MAX,
            fail_sync: false,
            is_full: false,
            capacity: u64::MAX,
            syncs: 0,
            operations: 0,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns the disk after a power cut. `keep` decides, by path and sector number, which unsynced sectors survive.
    /// The bits of `names` say which unsynced name changes survive, with the oldest as the lowest bit. Changes beyond the
    /// highest bit share its fate.
    pub fn crash(&self, names: usize, keep: impl FnMut(&Path, usize) -> bool) -> Self {
        let highest_bit = usize::BITS as usize - 1;
        let kept = self.lock().names.after_power_cut(|number| names >> number.min(highest_bit) & 1 == 1);
        Self::with_sectors(kept, keep)
    }

    /// Returns a disk of these files, with their synced sectors and those that `keep` chooses.
    fn with_sectors(kept: BTreeMap<PathBuf, Inode>, mut keep: impl FnMut(&Path, usize) -> bool) -> Self {
        let names = kept.into_iter().map(|(path, contents)| {
            let contents = contents.lock().unwrap();
            let mut bytes = contents.durable.clone();
            for sector in contents.dirty.iter().filter(|sector| keep(&path, **sector)) {
                let start = sector * SECTOR;
                let end = contents.live.len().min((sector + 1) * SECTOR);
                bytes.resize(bytes.len().max(end), 0);
                bytes[start..end].copy_from_slice(&contents.live[start..end]);
            }
            let survived = Contents { live: bytes.clone(), durable: bytes, dirty: BTreeSet::new() };
            (path, Arc::new(Mutex::new(survived)))
        });
        Self::from_names(names.collect())
    }

    /// The disk after a crash that kept a random part of what was not synced.
    pub fn crash_at_random(&self, random: &mut SeededEntropy) -> Self {
        let kept = self.lock().names.after_random_power_cut(random);
        // Sometimes keep all sectors or none, which independent random choices would rarely do.
        let bias = random.below(4);
        Self::with_sectors(kept, |_, _| match bias {
            0 => false,
            1 => true,
            _ => random.below(2) == 0,
        })
    }

    /// Lets this many more operations succeed.
    pub fn set_budget(&self, budget: u64) {
        self.lock().budget = budget;
    }

    /// Lets the next sync of a file fail.
    pub fn fail_next_sync(&self) {
        self.lock().fail_sync = true;
    }

    /// Sets whether `allocate` fails for lack of space.
    pub fn set_full(&self, is_full: bool) {
        self.lock().is_full = is_full;
    }

    /// Limits the total size of the files. Removing a file frees its space.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock().capacity = bytes;
    }

    /// Whether `contents` may become `len` bytes long.
    fn make_room(&self, contents: &Mutex<Contents>, len: usize) -> io::Result<()> {
        let now = contents.lock().unwrap().live.len();
        let state = self.lock();
        if (len.saturating_sub(now) as u64) > state.capacity - state.used().min(state.capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Returns how many changes of names a power cut could lose.
    pub fn unsynced_names(&self) -> usize {
        self.lock().names.unsynced()
    }

    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }

    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// A copy of a file, as a process sees it.
    pub fn bytes(&self, path: &Path) -> Vec<u8> {
        self.lock().names.live()[path].lock().unwrap().live.clone()
    }

    /// Changes a file durably, bypassing the `File` interface.
    pub fn change(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let state = self.lock();
        let mut contents = state.names.live()[path].lock().unwrap();
        change(&mut contents.live);
        contents.durable = contents.live.clone();
        contents.dirty.clear();
    }

    /// The paths of all files.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.lock().names.live().keys().cloned().collect()
    }

    /// An independent copy of the disk in which all data is durable.
    pub fn duplicate(&self) -> Self {
        let state = self.lock();
        let names = state.names.live().iter().map(|(path, contents)| {
            let bytes = contents.lock().unwrap().live.clone();
            let contents = Contents { live: bytes.clone(), durable: bytes, dirty: BTreeSet::new() };
            (path.clone(), Arc::new(Mutex::new(contents)))
        });
        Self::from_names(names.collect())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn spend(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.lock();
        state.budget = state.budget.checked_sub(1).ok_or_else(|| io::Error::other("the power failed"))?;
        state.operations += 1;
        Ok(state)
    }

    fn change_names(&self, change: NameChange<Inode>) -> io::Result<()> {
        self.spend()?.names.change(change);
        Ok(())
    }

    fn find(&self, path: &Path) -> io::Result<Arc<Mutex<Contents>>> {
        self.lock().names.live().get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl State {
    fn used(&self) -> u64 {
        self.names.live().values().map(|contents| contents.lock().unwrap().live.len() as u64).sum()
    }
}

impl Disk for TestDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        if self.find(path).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let contents = Arc::<Mutex<Contents>>::default();
        self.change_names(NameChange::Create(path.to_owned(), contents.clone()))?;
        Ok(Arc::new(TestFile { disk: self.clone(), contents }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(TestFile { disk: self.clone(), contents: self.find(path)? }))
    }

    fn open_direct(&self, path: &Path) -> Option<Arc<dyn File>> {
        self.open(path).ok()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let file = self.find(from)?;
        self.change_names(NameChange::Rename(from.to_owned(), to.to_owned(), file))
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        let swapped = [(one.to_owned(), self.find(other)?), (other.to_owned(), self.find(one)?)];
        self.change_names(NameChange::Exchange(swapped))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.find(path)?;
        self.change_names(NameChange::Remove(path.to_owned()))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let inside = |path: &PathBuf| {
            (path.parent() == Some(dir)).then(|| path.file_name().unwrap().to_string_lossy().into_owned())
        };
        Ok(self.lock().names.live().keys().filter_map(inside).collect())
    }

    fn create_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.spend()?.names.sync(dir);
        Ok(())
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        let state = self.lock();
        Ok(state.capacity - state.used().min(state.capacity))
    }
}

impl File for TestFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.make_room(&self.contents, offset as usize + bytes.len())?;
        let _state = self.disk.spend()?;
        let mut contents = self.contents.lock().unwrap();
        let start = offset as usize;
        let end = offset as usize + bytes.len();
        let len = contents.live.len().max(end);
        contents.live.resize(len, 0);
        contents.live[start..end].copy_from_slice(bytes);
        contents.dirty.extend(start / SECTOR..end.div_ceil(SECTOR));
        Ok(())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let contents = self.contents.lock().unwrap();
        let read = contents.live.get(offset as usize..).and_then(|rest| rest.get(..bytes.len()));
        bytes.copy_from_slice(read.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.spend()?;
        state.syncs += 1;
        let mut contents = self.contents.lock().unwrap();
        let dirty = std::mem::take(&mut contents.dirty);
        if std::mem::take(&mut state.fail_sync) {
            return Err(io::Error::other("the disk failed"));
        }
        let len = contents.live.len();
        contents.durable.resize(len, 0);
        for sector in dirty {
            let start = sector * SECTOR;
            let end = len.min((sector + 1) * SECTOR);
            let Contents { live, durable, .. } = &mut *contents;
            durable[start..end].copy_from_slice(&live[start..end]);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.contents.lock().unwrap().live.len() as u64)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if self.disk.lock().is_full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.set_len(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.make_room(&self.contents, len as usize)?;
        let _state = self.disk.spend()?;
        let mut contents = self.contents.lock().unwrap();
        contents.live.resize(len as usize, 0);
        contents.dirty.retain(|sector| sector * SECTOR < len as usize);
        Ok(())
    }
}
