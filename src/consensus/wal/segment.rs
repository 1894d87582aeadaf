//! One segment: an open file, its map, and its key.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use super::error::{IoContext, WalError};
use super::format::{BATCH_AAD, BATCH_HEADER, BatchHeader, FILLER, SECTOR, SECTOR_BYTES, SegmentHeader};
use super::map::Map;
use skep_base::pki::Keyring;
use skep_base::pki::seal::{DataKey, SegmentKey};
use skep_base::sys::files::{Disk, File};
use skep_base::types::Lineage;

/// An open segment file. Readers can keep using it after the log has removed it.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    pub(super) file: Arc<dyn File>,
    key: SegmentKey,
    /// A starting manager reads through this map. It exists only from a read until [`Self::release`], because a whole
    /// log may not fit into a 32-bit address space.
    map: Mutex<Option<Arc<Map>>>,
    /// Set after the startup replay. Reads then bypass the map, so that a media error fails only the read instead of
    /// ending the process.
    is_replayed: AtomicBool,
}

/// The result of searching a segment for the next batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Next {
    /// A batch begins at this byte.
    Batch(u64),
    /// No batch was found, but the unreadable area at this offset may hide one.
    Unreadable(u64),
}

/// The kernel's smallest read. One bad sector makes the whole page unreadable.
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

    /// Opens an existing segment and checks its header, length, lineage and key. Reads use a map until
    /// [`Self::replayed`].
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

    /// As [`Self::copy`], but into a new vector.
    fn to_vec(&self, offset: u64, len: usize) -> Result<Vec<u8>, WalError> {
        if let Some(map) = self.map() {
            return map.to_vec(offset, len).map_err(|error| WalError::of_read(&self.name, &self.path, offset, error));
        }
        let mut bytes = vec![0; len];
        self.copy(offset, &mut bytes).map(|()| bytes)
    }

    /// The segment's memory mapping, created on first use. `None` means that the file is read instead: after the
    /// replay, on a simulated disk, or if mapping fails.
    fn map(&self) -> Option<Arc<Map>> {
        let file = self.file.os_file()?;
        if self.is_replayed.load(Relaxed) {
            return None;
        }
        let mut map = self.lock_map();
        if map.is_none() {
            *map = Map::new(file, self.header.sequence).ok().map(Arc::new);
        }
        map.clone()
    }

    fn lock_map(&self) -> MutexGuard<'_, Option<Arc<Map>>> {
        self.map.lock().expect("no code panics while it holds this lock")
    }

    /// Copies the readable pages of a range, without using the map. Unreadable pages are set to [`FILLER`], which
    /// cannot be mistaken for a header or for unwritten zeros. Returns the first unreadable offset.
    pub(super) fn salvage(&self, offset: u64, bytes: &mut [u8]) -> Result<Option<u64>, WalError> {
        if self.try_read(offset, bytes)? {
            return Ok(None);
        }
        let mut missing = None;
        let mut done = 0;
        while done < bytes.len() {
            let at = offset + done as u64;
            let end = bytes.len().min(done + (PAGE - at % PAGE) as usize);
            let page = &mut bytes[done..end];
            if !self.try_read(at, page)? {
                page.fill(FILLER);
                missing = missing.or(Some(at));
            }
            done = end;
        }
        Ok(missing)
    }

    fn try_read(&self, offset: u64, bytes: &mut [u8]) -> Result<bool, WalError> {
        let read = self.file.read_at(offset, bytes);
        match read.map_err(|error| WalError::of_read(&self.name, &self.path, offset, error)) {
            Err(error) if error.is_damage() => Ok(false),
            read => read.map(|()| true),
        }
    }

    /// Switches the segment from mapped reads to ordinary reads.
    pub(super) fn replayed(&self) {
        self.is_replayed.store(true, Relaxed);
        self.release();
    }

    /// Unmaps the segment. Its pages may stay in the page cache.
    pub(super) fn release(&self) {
        *self.lock_map() = None;
    }

    /// The sector at `offset`.
    pub(super) fn sector(&self, offset: u64) -> Result<[u8; SECTOR_BYTES], WalError> {
        let mut sector = [0; SECTOR_BYTES];
        self.copy(offset, &mut sector)?;
        Ok(sector)
    }

    /// Reads the header, checksum and unsealed records of the batch at `offset`. Meant for synced batches, so an
    /// incomplete batch is an error.
    pub(super) fn batch(&self, offset: u64) -> Result<(BatchHeader, u32, Bytes), WalError> {
        let (header, crc, payload) = self.checked(offset)?;
        Ok((header, crc, self.unseal(offset, &header, payload)?))
    }

    /// Reads the batch at `offset` and verifies its checksums, without unsealing it.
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

    /// The raw bytes between a batch's header and the next batch.
    pub(super) fn payload(&self, offset: u64, header: &BatchHeader) -> Result<Vec<u8>, WalError> {
        let end = offset + header.on_disk();
        if end > self.header.bytes {
            return Err(self.damaged(offset, "the batch is longer than the rest of the segment"));
        }
        let len = usize::try_from(end - offset).map_err(io::Error::other).doing("read", &self.path)? - BATCH_HEADER;
        match self.to_vec(offset + BATCH_HEADER as u64, len) {
            // Report the damage at the start of the batch, where the usable log ends.
            Err(WalError::Damaged { what, .. }) => Err(self.damaged(offset, what)),
            copied => copied,
        }
    }

    /// Unseals a payload whose checksum has been verified.
    pub(super) fn unseal(&self, offset: u64, header: &BatchHeader, mut payload: Vec<u8>) -> Result<Bytes, WalError> {
        payload.truncate(header.length as usize);
        self.key
            .open_in_place(header.number, &header.encode()[..BATCH_AAD], &mut payload)
            .map_err(|error| self.damaged(offset, error.to_string()))?;
        Ok(Bytes::from(payload))
    }

    /// Seals the records in `batch`, pads them to a sector boundary, and writes the header in front of them. Returns
    /// the batch's checksum. `header.number` is the nonce and must not repeat within this segment.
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

    /// Finds the next valid batch header from `offset` on. Returns `None` only if there certainly is none.
    pub(super) fn next(&self, offset: u64) -> Result<Option<Next>, WalError> {
        let mut found = None;
        let missing = self.sectors(offset, |at, sector| {
            let header = BatchHeader::decode(sector).filter(|(header, _)| header.epoch == self.header.epoch);
            found = header.map(|_| Next::Batch(at));
            found.is_none()
        })?;
        Ok(found.or(missing.map(Next::Unreadable)))
    }

    /// The first unreadable offset from `offset` on.
    pub(super) fn unreadable(&self, offset: u64) -> Result<Option<u64>, WalError> {
        self.sectors(offset, |_, _| true)
    }

    /// The end of the last non-zero or unreadable sector from `offset` on; `offset` if there is none.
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

    /// Calls `each` for every sector from `offset` on, until it returns false. Returns the first unreadable offset.
    /// Reads with [`Self::salvage`], because an unreadable sector is harmless if it was never written.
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

/// The number of a segment's first batch and the checksum of the batch before it, from the segment's header; `None` if
/// the segment is missing or its header is unreadable. If the preceding segment's batches lead up to these values, that
/// segment is complete, even if its tail is unreadable.
pub(super) fn begins(disk: &dyn Disk, dir: &Path, sequence: u64) -> Option<(u64, u32)> {
    let name = name(sequence);
    let path = dir.join(&name);
    let file = disk.open(&path).ok()?;
    let header = read_header(&name, &path, file.as_ref()).ok()?;
    (header.sequence == sequence).then_some((header.first_number, header.previous))
}

/// Whether a sector, or a part of one, is all zeros. A slice comparison runs at memory speed.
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
