//! One segment: an open file, its map, and its key.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use super::error::{Doing, WalError};
use super::format::{BATCH_AAD, BATCH_HEADER, BatchHeader, FILLER, SECTOR, SECTOR_BYTES, SegmentHeader};
use super::map::Map;
use crate::base::pki::Keyring;
use crate::base::pki::seal::{DataKey, SegmentKey};
use crate::base::sys::files::{Disk, File};
use crate::base::types::Lineage;

/// A segment's file, open. Its readers keep it alive when the log has removed it.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    pub(super) file: Arc<dyn File>,
    key: SegmentKey,
    /// A starting manager reads through this map. It exists only from a read until [`Self::release`], because a whole log may not
    /// fit into a 32-bit address space.
    map: Mutex<Option<Arc<Map>>>,
    /// The manager runs: from now on the file is read, so that a disk that fails is an error for whoever reads, and not the end
    /// of a manager that could go on.
    is_replayed: AtomicBool,
}

/// What stands behind a place in a segment.
#[derive(Clone, Copy, Debug)]
pub(super) enum Next {
    /// A batch begins at this byte.
    Batch(u64),
    /// No batch can be seen, and there may be one, because the disk cannot deliver this byte.
    Unreadable(u64),
}

/// The kernel reads so much at least, and delivers nothing of it when a sector in it is bad.
const PAGE: u64 = 4096;

impl Segment {
    /// Takes over a file that already holds this header.
    pub(super) fn new(dir: &Path, header: SegmentHeader, file: Arc<dyn File>, key: &DataKey) -> Self {
        let name = name(header.sequence);
        let key = SegmentKey::derive(key, &header.salt);
        Self {
            path: dir.join(&name),
            name,
            header,
            file,
            key,
            map: Mutex::default(),
            is_replayed: AtomicBool::new(true),
        }
    }

    /// Opens an existing segment and checks that it is whole and ours. It is read through a map until [`Self::replayed`].
    pub(super) fn open(
        disk: &dyn Disk,
        dir: &Path,
        sequence: u64,
        keys: &Keyring,
        lineage: Lineage,
    ) -> Result<Self, WalError> {
        let name = name(sequence);
        let path = dir.join(&name);
        let file = disk.open(&path).doing("open", &path)?;
        let header = read_header(&name, &path, file.as_ref())?;
        if header.sequence != sequence {
            let what = format!("its header says that it is {}", self::name(header.sequence));
            return Err(WalError::damaged(&name, 0, what));
        }
        if header.lineage != lineage {
            return Err(WalError::ForeignLineage { file: name, found: header.lineage, expected: lineage });
        }
        let Some(key) = keys.of(header.key_id) else {
            return Err(WalError::WrongKey { file: name, found: header.key_id, expected: keys.newest().id() });
        };
        Ok(Self { is_replayed: AtomicBool::new(false), ..Self::new(dir, header, file, &key) })
    }

    /// Copies bytes of the segment. They must not be written at the same time.
    pub(super) fn copy(&self, offset: u64, bytes: &mut [u8]) -> Result<(), WalError> {
        match self.map() {
            Some(map) => map.copy(offset, bytes),
            None => self.file.read_at(offset, bytes),
        }
        .map_err(|error| WalError::of_read(&self.name, &self.path, offset, error))
    }

    /// [`Self::copy`] into memory of its own.
    fn to_vec(&self, offset: u64, len: usize) -> Result<Vec<u8>, WalError> {
        if let Some(map) = self.map() {
            return map.to_vec(offset, len).map_err(|error| WalError::of_read(&self.name, &self.path, offset, error));
        }
        let mut bytes = vec![0; len];
        self.copy(offset, &mut bytes).map(|()| bytes)
    }

    /// The map, made on demand. `None` means that the file is read instead: after the replay, on a simulated disk, or if mapping
    /// fails.
    fn map(&self) -> Option<Arc<Map>> {
        let file = self.file.os_file().filter(|_| !self.is_replayed.load(Relaxed))?;
        let mut map = self.lock_map();
        if map.is_none() {
            *map = Map::new(file, self.header.sequence).ok().map(Arc::new);
        }
        map.clone()
    }

    fn lock_map(&self) -> MutexGuard<'_, Option<Arc<Map>>> {
        self.map.lock().expect("no code panics while it holds this lock")
    }

    /// Copies what the disk delivers of these bytes, never through the map. In place of the rest stands [`FILLER`], neither
    /// a header nor the zeros of what was never written. Gives the first place that is missing.
    pub(super) fn salvage(&self, offset: u64, bytes: &mut [u8]) -> Result<Option<u64>, WalError> {
        if self.is_delivered(offset, bytes)? {
            return Ok(None);
        }
        let (mut missing, mut done) = (None, 0);
        while done < bytes.len() {
            let at = offset + done as u64;
            let end = bytes.len().min(done + (PAGE - at % PAGE) as usize);
            let page = &mut bytes[done..end];
            if !self.is_delivered(at, page)? {
                page.fill(FILLER);
                missing = missing.or(Some(at));
            }
            done = end;
        }
        Ok(missing)
    }

    fn is_delivered(&self, offset: u64, bytes: &mut [u8]) -> Result<bool, WalError> {
        let read = self.file.read_at(offset, bytes);
        match read.map_err(|error| WalError::of_read(&self.name, &self.path, offset, error)) {
            Err(error) if error.is_damage() => Ok(false),
            read => read.map(|()| true),
        }
    }

    /// Nobody reads it through a map any more.
    pub(super) fn replayed(&self) {
        self.is_replayed.store(true, Relaxed);
        self.release();
    }

    /// Unmaps the segment; the page cache keeps the contents as long as it likes.
    pub(super) fn release(&self) {
        *self.lock_map() = None;
    }

    /// The sector at `offset`.
    pub(super) fn sector(&self, offset: u64) -> Result<[u8; SECTOR_BYTES], WalError> {
        let mut sector = [0; SECTOR_BYTES];
        self.copy(offset, &mut sector)?;
        Ok(sector)
    }

    /// The batch at `offset`: its header, its checksum and its opened records. Anything but a whole batch is an error:
    /// this is for batches that were synced.
    pub(super) fn batch(&self, offset: u64) -> Result<(BatchHeader, u32, Bytes), WalError> {
        let (header, crc, payload) = self.checked(offset)?;
        Ok((header, crc, self.unseal(offset, &header, payload)?))
    }

    /// The batch at `offset`, still sealed, when its checksums are right.
    pub(super) fn checked(&self, offset: u64) -> Result<(BatchHeader, u32, Vec<u8>), WalError> {
        let (header, crc) = BatchHeader::decode(&self.sector(offset)?)
            .filter(|(header, _)| header.epoch == self.header.epoch)
            .ok_or_else(|| self.damaged(offset, "no batch begins here"))?;
        let payload = self.payload(offset, &header)?;
        if crc32fast::hash(&payload) != header.payload_crc {
            return Err(self.damaged(offset, "the batch does not match its checksum"));
        }
        Ok((header, crc, payload))
    }

    /// What stands between a batch's header and the next batch, as it is on the disk.
    pub(super) fn payload(&self, offset: u64, header: &BatchHeader) -> Result<Vec<u8>, WalError> {
        let end = offset + header.on_disk();
        if end > self.header.bytes {
            return Err(self.damaged(offset, "the batch is longer than the rest of the segment"));
        }
        let len = usize::try_from(end - offset).map_err(io::Error::other).doing("read", &self.path)? - BATCH_HEADER;
        match self.to_vec(offset + BATCH_HEADER as u64, len) {
            // The readable part ends where the batch begins.
            Err(WalError::Damaged { what, .. }) => Err(self.damaged(offset, what)),
            copied => copied,
        }
    }

    /// Opens a payload whose checksum was right.
    pub(super) fn unseal(&self, offset: u64, header: &BatchHeader, mut payload: Vec<u8>) -> Result<Bytes, WalError> {
        payload.truncate(header.length as usize);
        self.key
            .open_in_place(header.number, &header.encode()[..BATCH_AAD], &mut payload)
            .map_err(|error| self.damaged(offset, error.to_string()))?;
        Ok(Bytes::from(payload))
    }

    /// Seals a batch's records, which stand behind its header in `batch`, and completes it up to the next sector.
    /// Returns the batch's checksum. `header.number` must never have been sealed in this segment before.
    pub(super) fn seal(&self, header: &mut BatchHeader, batch: &mut Vec<u8>) -> u32 {
        let (place, records) = batch.split_at_mut(BATCH_HEADER);
        let tag = self.key.seal_slice(header.number, &header.encode()[..BATCH_AAD], records);
        place.fill(0);
        batch.extend_from_slice(&tag);
        batch.resize(batch.len().next_multiple_of(SECTOR_BYTES), super::format::FILLER);
        header.payload_crc = crc32fast::hash(&batch[BATCH_HEADER..]);
        let encoded = header.encode();
        let crc = crc32fast::hash(&encoded);
        batch[..BATCH_HEADER - 4].copy_from_slice(&encoded);
        batch[BATCH_HEADER - 4..BATCH_HEADER].copy_from_slice(&crc.to_le_bytes());
        crc
    }

    /// The next valid header of this segment, from `offset` on; `None` only when there certainly is none.
    pub(super) fn next(&self, offset: u64) -> Result<Option<Next>, WalError> {
        let mut found = None;
        let missing = self.sectors(offset, |at, sector| {
            let header = BatchHeader::decode(sector).filter(|(header, _)| header.epoch == self.header.epoch);
            found = header.map(|_| Next::Batch(at));
            found.is_none()
        })?;
        Ok(found.or(missing.map(Next::Unreadable)))
    }

    /// The first place from `offset` on that the disk cannot deliver.
    pub(super) fn unreadable(&self, offset: u64) -> Result<Option<u64>, WalError> {
        self.sectors(offset, |_, _| true)
    }

    /// The end of the last sector that is not zero, or not known to be, from `offset` on; `offset` when all are.
    pub(super) fn last_used(&self, offset: u64) -> Result<u64, WalError> {
        let mut end = offset;
        self.sectors(offset, |at, sector| {
            if !is_zero(sector) {
                end = at + SECTOR;
            }
            true
        })?;
        Ok(end)
    }

    /// Shows the sectors from `offset` to the end of the segment until one is answered with false. Reads as
    /// [`Self::salvage`] does and gives what that gives: this part may never have been written, and then nobody needs
    /// what the disk cannot deliver of it.
    fn sectors(&self, mut offset: u64, mut each: impl FnMut(u64, &[u8]) -> bool) -> Result<Option<u64>, WalError> {
        let mut chunk = vec![0; 64 << 10];
        let mut missing = None;
        while offset < self.header.bytes {
            let len = (self.header.bytes - offset).min(chunk.len() as u64) as usize;
            missing = missing.or(self.salvage(offset, &mut chunk[..len])?);
            for sector in chunk[..len].chunks(SECTOR_BYTES) {
                if !each(offset, sector) {
                    return Ok(missing);
                }
                offset += SECTOR;
            }
        }
        Ok(missing)
    }

    pub(super) fn damaged(&self, offset: u64, what: impl Into<String>) -> WalError {
        WalError::damaged(&self.name, offset, what)
    }
}

/// Reads a segment's header and checks that the file is as long as it says. Needs no key.
pub(super) fn read_header(name: &str, path: &Path, file: &dyn File) -> Result<SegmentHeader, WalError> {
    let len = file.len().doing("read the length of", path)?;
    if len < SECTOR {
        return Err(WalError::damaged(name, len, "the file ends within its header"));
    }
    let mut sector = [0; SECTOR_BYTES];
    file.read_at(0, &mut sector).map_err(|error| WalError::of_read(name, path, 0, error))?;
    let header = SegmentHeader::decode(name, &sector)?;
    if len < header.bytes {
        return Err(WalError::damaged(
            name,
            len,
            format!("the file ends here, its header says {} bytes", header.bytes),
        ));
    }
    Ok(header)
}

/// The number of a segment's first batch, and the checksum of the one before it; `None` when there is no such segment
/// or its header cannot be read. The segment before it misses nothing if it ends there, whatever the disk delivers of
/// its rest.
pub(super) fn begins(disk: &dyn Disk, dir: &Path, sequence: u64) -> Option<(u64, u32)> {
    let name = name(sequence);
    let path = dir.join(&name);
    let file = disk.open(&path).ok()?;
    let header = read_header(&name, &path, file.as_ref()).ok()?;
    (header.sequence == sequence).then_some((header.first_number, header.previous))
}

/// Whether a sector, or a part of one, is all zeros. By comparison with zeros, which is as fast as memory.
pub(super) fn is_zero(sector: &[u8]) -> bool {
    sector == &[0; SECTOR_BYTES][..sector.len()]
}

/// The file name of a segment.
pub(super) fn name(sequence: u64) -> String {
    format!("wal-{sequence:08}")
}

/// The segments among these file names, in order.
pub(super) fn sequences(names: &[String]) -> Vec<u64> {
    let mut sequences: Vec<u64> = names
        .iter()
        .filter_map(|file| file.strip_prefix("wal-")?.parse().ok().filter(|sequence| name(*sequence) == *file))
        .collect();
    sequences.sort_unstable();
    sequences
}
