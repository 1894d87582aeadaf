//! Records the newest segment's sequence number in a separate file, so that the loss of the last segments is detected.
//!
//! The checksum chain detects a gap between segments, but not a missing last segment. The remaining segments would look
//! like a complete log, and the manager would start without entries that it has acknowledged. The file is one sector.
//! It is overwritten in place after a segment is started and before that segment's first batch.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::error::{IoContext, WalError};
use super::format::{self, Cursor, MIN_READER, SECTOR, SECTOR_BYTES, VERSION};
use super::reserve::with_reserve;
use skep_base::sys::files::{self, Disk, File};

pub(super) const NEWEST: &str = "newest";
const MAGIC: [u8; 8] = *b"SKEPNEW\n";

/// The open `newest` file. Overwriting it needs free space only on a file system that copies on write, such as Btrfs.
#[derive(Debug)]
pub(super) struct Newest(Arc<dyn File>);

impl Newest {
    /// Records `sequence` as the newest segment, which must be durable. Creates the file if it is missing.
    pub(super) fn create(disk: &dyn Disk, dir: &Path, sequence: u64) -> Result<Self, WalError> {
        let path = dir.join(NEWEST);
        match disk.open(&path) {
            Ok(file) if file.len().doing("read the length of", &path)? == SECTOR => {
                let newest = Self(file);
                with_reserve(disk, dir, || newest.write(sequence)).doing("write", &path)?;
                newest.sync(dir)?;
                return Ok(newest);
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error).doing("open", &path),
            _ => {}
        }
        with_reserve(disk, dir, || files::replace(disk, &path, &encode(sequence))).doing("write", &path)?;
        disk.open(&path).doing("open", &path).map(Self)
    }

    /// Records `sequence` as the newest segment. The record is durable after [`Self::sync`].
    pub(super) fn write(&self, sequence: u64) -> io::Result<()> {
        self.0.write_at(0, &encode(sequence))
    }

    pub(super) fn sync(&self, dir: &Path) -> Result<(), WalError> {
        self.0.sync_data().doing("sync", &dir.join(NEWEST))
    }
}

/// The sequence number of the newest segment that was started; `None` if the file does not exist.
pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<u64>, WalError> {
    let path = dir.join(NEWEST);
    let file = match disk.open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).doing("open", &path),
    };
    let len = file.len().doing("read the length of", &path)?;
    if len != SECTOR {
        return Err(WalError::damaged(NEWEST, len.min(SECTOR), "the file is not one sector long"));
    }
    let mut sector = [0; SECTOR_BYTES];
    file.read_at(0, &mut sector).map_err(|error| WalError::of_read(NEWEST, &path, 0, error))?;
    let (body, crc) = sector.split_at(SECTOR_BYTES - 4);
    if crc32fast::hash(body).to_le_bytes() != crc {
        return Err(WalError::damaged(NEWEST, 0, "the file does not match its checksum"));
    }
    let mut cursor = Cursor(body);
    format::check_versions(NEWEST, MAGIC, VERSION, &mut cursor)?;
    let sequence = cursor.take(4).and_then(|_| cursor.u64());
    sequence.map(Some).ok_or_else(|| WalError::damaged(NEWEST, 0, "the file is invalid"))
}

/// Returns an error if `newest` is past `last`, the last segment on disk (zero for none).
pub(super) fn missing(newest: Option<u64>, last: u64) -> Option<WalError> {
    let newest = newest.filter(|newest| *newest > last)?;
    let what = format!("the segment is missing: the log went on to {}", super::segment::name(newest));
    Some(WalError::damaged(&super::segment::name(last.saturating_add(1)), 0, what))
}

fn encode(sequence: u64) -> [u8; SECTOR_BYTES] {
    let mut sector = [0; SECTOR_BYTES];
    sector[..8].copy_from_slice(&MAGIC);
    sector[8..10].copy_from_slice(&VERSION.to_le_bytes());
    sector[10..12].copy_from_slice(&MIN_READER.to_le_bytes());
    sector[16..24].copy_from_slice(&sequence.to_le_bytes());
    let crc = crc32fast::hash(&sector[..SECTOR_BYTES - 4]);
    sector[SECTOR_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    sector
}
