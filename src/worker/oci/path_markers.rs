//! Keeps a marker for each directory of the node that had files when a task which could write there last ended.
//!
//! It does for bind mounts, and for volumes that bind a directory, what `emptied` does for plain volumes. skep puts
//! nothing into a user's directory, so the markers are in the node's data directory.
//!
//! A spool or a cache that a task has emptied has no marker, because the node looks when that task ends.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::bundle::VOLUMES_DIR;
use super::host_paths::{MountTable, Resolved};
use super::volumes::has_files;
use skep_base::types::object::Mount;
use skep_base::types::workload::volumes::system;

/// Returns the directories of the node in which a task with these mounts can keep data.
pub fn written_paths(mounts: &[Mount]) -> Vec<PathBuf> {
    let writable = mounts.iter().filter(|mount| !mount.read_only && system::is_data(mount));
    writable.filter_map(system::host_path).map(PathBuf::from).collect()
}

/// Notes whether `path` has files, after a task that could write to it has ended.
pub fn note(data_dir: &Path, path: &Path) {
    let noted = if local_files(path) == Some(true) { mark(data_dir, path) } else { forget(data_dir, path) };
    if let Err(error) = noted {
        warn!("cannot note whether {} has files: {error}", path.display());
    }
}

/// Forgets that `path` had files, because skep replaces or removes them on purpose.
pub fn forget(data_dir: &Path, path: &Path) -> io::Result<()> {
    match fs::remove_file(marker_of(data_dir, path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Whether `path` has a marker, and no files.
pub fn has_lost_files(data_dir: &Path, path: &Path) -> bool {
    marker_of(data_dir, path).exists() && local_files(path) == Some(false)
}

/// Returns whether a directory has files. Returns `None` for a file, and on a file server, where any call may hang.
fn local_files(path: &Path) -> Option<bool> {
    match MountTable::load().follow(path).ok()? {
        Resolved::Local(real, file) if file.is_dir() => Some(has_files(&real)),
        Resolved::Missing => Some(false),
        Resolved::Local(..) | Resolved::Remote => None,
    }
}

fn mark(data_dir: &Path, path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(data_dir.join(VOLUMES_DIR).join(MARKERS))?;
    File::create(marker_of(data_dir, path)).map(drop)
}

fn marker_of(data_dir: &Path, path: &Path) -> PathBuf {
    let path: PathBuf = path.components().collect();
    let hash = xxhash_rust::xxh3::xxh3_128(path.as_os_str().as_bytes());
    data_dir.join(VOLUMES_DIR).join(MARKERS).join(format!("{hash:032x}"))
}

/// No volume's name begins with a dot.
const MARKERS: &str = ".had-files";
