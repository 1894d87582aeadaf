//! Keeps room for the next boot memo, so that a full disk does not end guarantee 29.
//!
//! Whatever has filled the disk would take freed blocks at once. So the reserve is never freed: the memo is written into it, and
//! the two files swap their names.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags};

use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::files::{self, RealDisk};

/// The name of the file in the data directory.
pub const BOOT_RESERVE: &str = "boot-memo.reserve";

/// Makes the reserve large enough for a memo that has grown from `memo_bytes`, as far as the disk allows.
pub fn fill(data_dir: &Path, memo_bytes: usize) {
    let path = data_dir.join(BOOT_RESERVE);
    let wanted_bytes = (2 * memo_bytes).next_multiple_of(STEP_BYTES);
    if fs::metadata(&path).is_ok_and(|file| file.len() >= wanted_bytes as u64) {
        return;
    }
    // Random bytes take their space on a compressing file system too. They also replace a former memo, which has secrets.
    let mut bytes = vec![0; wanted_bytes];
    OsEntropy.fill(&mut bytes);
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path);
    if let Err(error) = file.and_then(|file| file.write_all_at(&bytes, 0).and_then(|()| file.sync_data())) {
        debug!("cannot reserve space for the next boot memo: {error}");
    }
}

/// Replaces the file `memo` durably, in the space of the reserve.
pub fn replace(data_dir: &Path, memo: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = data_dir.join(BOOT_RESERVE);
    let file = File::options().write(true).open(&path)?;
    let written = file.write_all_at(bytes, 0).and_then(|()| file.set_len(bytes.len() as u64));
    if written.and_then(|()| file.sync_data()).is_err() {
        // A file system that copies on write needs new blocks for this, and frees the old ones only at a sync.
        drop(file);
        fs::remove_file(&path)?;
        File::open(data_dir)?.sync_all()?;
        return files::replace(&RealDisk, memo, bytes);
    }
    // There may be no memo yet, and not every file system can swap.
    if rustix::fs::renameat_with(CWD, &path, CWD, memo, RenameFlags::EXCHANGE).is_err() {
        fs::rename(&path, memo)?;
    }
    File::open(data_dir)?.sync_all()
}

/// The reserve grows in such steps, so that it is seldom written.
const STEP_BYTES: usize = 64 << 10;
