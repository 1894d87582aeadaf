//! Notices that a directory of the node has lost all its files while no task was using it.
//!
//! It does for bind mounts, and for volumes that bind a directory, what `oci::emptied` does for plain volumes. skep puts
//! nothing into a user's directory, so the markers are in the node's data directory.
//!
//! A spool or a cache that a task has emptied has no marker, because the node looks when that task ends.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::paths::{MountTable, Resolved};
use crate::docker::Records;
use crate::oci::bundle::VOLUMES_DIR;
use crate::oci::volumes::has_files;
use crate::shim;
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

/// Whether `path` has no files, and had some when a task last ended. It is false while a task can write there, because
/// that task may have removed the files.
pub fn is_emptied(data_dir: &Path, path: &Path) -> bool {
    let has_lost_files = || marker_of(data_dir, path).exists() && local_files(path) == Some(false);
    // The task that has emptied it may end between the first two checks.
    has_lost_files() && !is_in_use(data_dir, path) && has_lost_files()
}

/// Whether a task can write to `path`, or has ended and its files are not noted yet.
fn is_in_use(data_dir: &Path, path: &Path) -> bool {
    let of_engine = Records::of(data_dir).peek_all().into_iter().flat_map(|record| record.volume_dirs);
    let mut used = of_engine.chain(shim::paths_in_use(data_dir));
    used.any(|used| used.starts_with(path) || path.starts_with(used))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_go_after_the_last_task_are_a_loss() {
        let [data_dir, directory] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let data_dir = data_dir.path();
        let path = directory.path();
        let file = path.join("rows");
        assert!(!is_emptied(data_dir, path), "a new directory");

        fs::write(&file, "").unwrap();
        note(data_dir, &path.join(""));
        assert!(!is_emptied(data_dir, path), "it has its files");
        fs::remove_file(&file).unwrap();
        assert!(is_emptied(data_dir, path));

        note(data_dir, path);
        assert!(!is_emptied(data_dir, path), "a spool that its task has drained");
    }
}
