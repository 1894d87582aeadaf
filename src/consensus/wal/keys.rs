//! Which data keys the files of a log still need.

use std::collections::BTreeSet;
use std::path::Path;

use super::error::{IoContext, WalError};
use super::format::SEGMENT_MAGIC;
use super::segment;
use super::snapshot;
use skep_base::sys::files::Disk;
use skep_base::types::Index;

/// What [`named_keys`] found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamedKeys {
    /// The ids of the keys that segments and snapshots, finished or not, are sealed with.
    pub ids: BTreeSet<u64>,
    /// A file whose key is unknown because its header is damaged or not yet written. No key may be discarded while
    /// there is such a file.
    pub unknown: Option<String>,
    /// The index and key id of the newest finished snapshot.
    pub newest_snapshot: Option<(Index, u64)>,
}

/// Reads the key ids from the headers of all segments and snapshots in `dir`. Needs no key. Files that are renamed or
/// removed meanwhile may be missed. Before discarding a key, the caller must ensure that no new file can use it.
pub fn named_keys(disk: &dyn Disk, dir: &Path) -> Result<NamedKeys, WalError> {
    let mut found = NamedKeys::default();
    for name in disk.list(dir).doing("list", dir)? {
        let is_spare = name == super::preallocate::SPARE;
        let is_segment = !segment::sequences(std::slice::from_ref(&name)).is_empty();
        let index = snapshot::index_of(&name);
        if !is_spare && !is_segment && index.is_none() {
            continue;
        }
        let path = dir.join(&name);
        let file = match disk.open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error).doing("open", &path),
        };
        let key = if is_spare {
            // The spare (the preallocated next segment) is all zeros, except that it gets a header just before it is
            // renamed.
            let mut magic = [0; SEGMENT_MAGIC.len()];
            let read = file.read_at(0, &mut magic);
            if read.is_err() || magic != SEGMENT_MAGIC {
                continue;
            }
            segment::read_header(&name, &path, file.as_ref()).map(|header| header.key_id)
        } else if is_segment {
            segment::read_header(&name, &path, file.as_ref()).map(|header| header.key_id)
        } else {
            snapshot::origin(file, &name, &path).map(|(_, key)| key)
        };
        match key {
            Ok(key) => {
                found.ids.insert(key);
                if let Some((index, true)) = index {
                    found.newest_snapshot = found.newest_snapshot.max(Some((index, key)));
                }
            }
            Err(_) => found.unknown = Some(name),
        }
    }
    Ok(found)
}
