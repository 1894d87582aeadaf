//! Keeps room for the next boot memo, so that a full disk does not end guarantee 29.
//!
//! Whatever has filled the disk would take freed blocks at once. So the reserve is never freed: the memo is written into it, and
//! the two files swap their names.

use std::io;
use std::path::Path;

use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::files::{self, Disk};

/// The name of the file in the data directory.
pub const BOOT_RESERVE: &str = "boot-memo.reserve";

/// Makes the reserve large enough for a memo that has grown from `memo_bytes`, as far as the disk allows.
pub fn fill(disk: &dyn Disk, data_dir: &Path, memo_bytes: usize) {
    let path = data_dir.join(BOOT_RESERVE);
    let wanted_bytes = (2 * memo_bytes).next_multiple_of(STEP_BYTES);
    if disk.open(&path).and_then(|file| file.len()).is_ok_and(|len| len >= wanted_bytes as u64) {
        return;
    }
    // Random bytes take their space on a compressing file system too. They also replace a former memo, which has secrets.
    let mut bytes = vec![0; wanted_bytes];
    OsEntropy.fill(&mut bytes);
    let file = disk.open(&path).or_else(|_| disk.create(&path));
    if let Err(error) = file.and_then(|file| file.write_at(0, &bytes).and_then(|()| file.sync_data())) {
        debug!("cannot reserve space for the next boot memo: {error}");
    }
}

/// Replaces the file `memo` durably, in the space of the reserve.
pub fn replace(disk: &dyn Disk, data_dir: &Path, memo: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = data_dir.join(BOOT_RESERVE);
    let file = disk.open(&path)?;
    let written = file.write_at(0, bytes).and_then(|()| file.set_len(bytes.len() as u64));
    if written.and_then(|()| file.sync_data()).is_err() {
        // A file system that copies on write needs new blocks for this, and frees the old ones only at a sync.
        drop(file);
        disk.remove(&path)?;
        disk.sync_dir(data_dir)?;
        return files::replace(disk, memo, bytes);
    }
    // There may be no memo yet, and not every file system can swap.
    if disk.exchange(&path, memo).is_err() {
        disk.rename(&path, memo)?;
    }
    disk.sync_dir(data_dir)
}

/// The reserve grows in such steps, so that it is seldom written.
const STEP_BYTES: usize = 64 << 10;
