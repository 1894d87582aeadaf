//! Reads a log without changing it.
//!
//! Opening a log rewrites its last batch, cuts off a torn write and starts a segment. Some callers need only the
//! entries, such as a recovery that writes a new log elsewhere and may be interrupted at any time. They read the log
//! through a disk wrapper that discards all changes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::catalog::LogReader;
use super::error::WalError;
use super::{Options, Recovered, recover, segment, snapshot};
use skep_base::pki::Keyring;
use skep_base::sys::files::{Disk, File};
use skep_base::types::{Index, Lineage};

/// Recovers the log in `dir` as [`super::Wal::open`] does, but writes nothing. A torn last write is skipped and left in
/// place. The log must not be written concurrently.
pub fn look(
    disk: &dyn Disk,
    dir: &Path,
    keys: impl Into<Keyring>,
    options: &Options,
) -> Result<(LogReader, Recovered), WalError> {
    let keys = keys.into();
    let mut found = recover::recover(&ReadOnlyDisk(disk), dir, &keys, options, &mut drop)?;
    let position = found.catalog.snapshot();
    let snapshot = match position.index.0 {
        0 => None,
        _ => Some(snapshot::meta(disk, dir, &keys, options.lineage, position)?),
    };
    let recovered = Recovered {
        hard_state: found.hard_state,
        snapshot,
        first: found.catalog.first(),
        last: found.catalog.last(),
        terms: std::mem::take(&mut found.terms),
        bytes_since_snapshot: found.catalog.bytes_since_snapshot(),
        cut: found.cut.take(),
    };
    Ok((LogReader::new(found.catalog), recovered))
}

/// The commit index in the header of the newest segment in `dir`; zero if unknown. Only an estimate, because the rest
/// of the log is not checked.
pub fn committed_at_least(disk: &dyn Disk, dir: &Path) -> Index {
    let newest = || {
        let name = segment::name(segment::sequences(&disk.list(dir).ok()?).pop()?);
        let path = dir.join(&name);
        segment::read_header(&name, &path, disk.open(&path).ok()?.as_ref()).ok()
    };
    newest().map_or(Index(0), |header| header.hard_state.commit)
}

/// The lineage of the log in `dir`, from the newest readable segment header, or else snapshot header. For callers that
/// have lost their own record of the lineage.
pub fn lineage_of(disk: &dyn Disk, dir: &Path) -> Option<Lineage> {
    let names = disk.list(dir).ok()?;
    let mut segments = segment::sequences(&names).into_iter().rev().map(segment::name);
    let of_segment = |name: String| {
        let path = dir.join(&name);
        let file = disk.open(&path).ok()?;
        segment::read_header(&name, &path, file.as_ref()).ok().map(|header| header.lineage)
    };
    segments.find_map(of_segment).or_else(|| {
        let newest_first = snapshot::list_snapshots(disk, dir).ok()?.into_iter().rev().map(snapshot::name);
        newest_first.into_iter().find_map(|name| {
            let path = dir.join(&name);
            snapshot::origin(disk.open(&path).ok()?, &name, &path).ok().map(|(lineage, _)| lineage)
        })
    })
}

/// A disk wrapper that passes reads through and silently discards all changes.
#[derive(Debug)]
struct ReadOnlyDisk<'a>(&'a dyn Disk);

impl Disk for ReadOnlyDisk<'_> {
    fn create(&self, _: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ReadOnlyFile(None)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ReadOnlyFile(Some(self.0.open(path)?))))
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// A file of a [`ReadOnlyDisk`]; `None` if the file's creation was discarded. It has no [`File::os_file`], so it is
/// never mapped: an unreadable sector under a map would end the process.
#[derive(Debug)]
struct ReadOnlyFile(Option<Arc<dyn File>>);

impl File for ReadOnlyFile {
    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        match &self.0 {
            Some(file) => file.read_at(offset, bytes),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), |file| file.len())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Ok(())
    }
}
