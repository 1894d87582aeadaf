//! A disk on which one call fails, with none, half or all of the call's effect.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::TestDisk;
use crate::sys::files::{Disk, File};

/// How a call fails.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The call has no effect and returns this error.
    Refused(io::ErrorKind),
    /// A write stores its first half. Other calls have no effect.
    Half,
    /// The call takes full effect but returns an error.
    Done,
}

pub const FAULTS: [Fault; 4] =
    [Fault::Refused(io::ErrorKind::StorageFull), Fault::Refused(io::ErrorKind::Other), Fault::Half, Fault::Done];

/// A disk on which one call fails. Clones share its state.
#[derive(Clone, Debug)]
pub struct FaultyDisk<D = TestDisk> {
    pub disk: D,
    plan: Arc<Mutex<Plan>>,
}

#[derive(Debug)]
struct Plan {
    calls: u64,
    fault: Option<(u64, Fault)>,
}

impl<D: Disk + Clone + 'static> FaultyDisk<D> {
    pub fn new(disk: D, fault: Option<(u64, Fault)>) -> Self {
        Self { disk, plan: Arc::new(Mutex::new(Plan { calls: 0, fault })) }
    }

    pub fn shared(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// The number of calls so far.
    pub fn calls(&self) -> u64 {
        self.plan.lock().unwrap().calls
    }

    fn call<T>(&self, half: impl FnOnce(), act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let fault = {
            let mut plan = self.plan.lock().unwrap();
            plan.calls += 1;
            plan.fault.filter(|(at, _)| *at == plan.calls).map(|(_, fault)| fault)
        };
        match fault {
            None => return act(),
            Some(Fault::Refused(kind)) => return Err(kind.into()),
            Some(Fault::Half) => half(),
            Some(Fault::Done) => drop(act()?),
        }
        Err(io::Error::other("input/output error"))
    }

    fn file(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(FaultyFile { disk: self.clone(), file })
    }
}

impl<D: Disk + Clone + 'static> Disk for FaultyDisk<D> {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.call(|| {}, || self.disk.create(path)).map(|file| self.file(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.call(|| {}, || self.disk.open(path)).map(|file| self.file(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call(|| {}, || self.disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.call(|| {}, || self.disk.remove(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.call(|| {}, || self.disk.list(dir))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.call(|| {}, || self.disk.create_dir(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.call(|| {}, || self.disk.sync_dir(dir))
    }
}

#[derive(Debug)]
struct FaultyFile<D> {
    disk: FaultyDisk<D>,
    file: Arc<dyn File>,
}

impl<D: Disk + Clone + 'static> File for FaultyFile<D> {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // Round down to whole sectors, which a disk writes atomically.
        let half = bytes.len() / 2 / 512 * 512;
        let half = || self.file.write_at(offset, &bytes[..half]).unwrap();
        self.disk.call(half, || self.file.write_at(offset, bytes))
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.disk.call(|| {}, || self.file.read_at(offset, bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.call(|| {}, || self.file.sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.call(|| {}, || self.file.len())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.disk.call(|| {}, || self.file.allocate(len))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.call(|| {}, || self.file.set_len(len))
    }
}
