//! A file that keeps space for a worker's next certificate, so that a full disk does not end its session.

use std::path::Path;

use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::files::Disk;

/// Creates the reserve in the directory `pki` unless it is complete. If it does not fit, the next write tries again.
pub fn fill(disk: &dyn Disk, pki: &Path) {
    let path = pki.join(FILE);
    if disk.open(&path).and_then(|file| file.len()).is_ok_and(|len| len >= BYTES) {
        return;
    }
    // Remove an incomplete reserve. Usually there is none.
    let _ = disk.remove(&path);
    // Write random bytes, so that a compressing file system allocates the space too.
    let bytes: Vec<u8> = (0..BYTES / 16).flat_map(|_| OsEntropy.next_u128().to_le_bytes()).collect();
    if let Err(error) = disk.create(&path).and_then(|file| file.write_at(0, &bytes).and_then(|()| file.sync_data())) {
        debug!("cannot reserve space for the next certificate: {error}");
    }
}

/// Calls `write`. If it fails, frees the reserve and retries once.
pub fn use_if_needed<E>(disk: &dyn Disk, pki: &Path, write: impl Fn() -> Result<(), E>) -> Result<(), E> {
    let mut written = write();
    // Some file systems free the space only at the sync.
    if written.is_err() && disk.remove(&pki.join(FILE)).and_then(|()| disk.sync_dir(pki)).is_ok() {
        written = write();
    }
    fill(disk, pki);
    written
}

const FILE: &str = "reserve";
/// Ample for the certificate chain, the key and the roots, which need one file system block each.
const BYTES: u64 = 64 << 10;
