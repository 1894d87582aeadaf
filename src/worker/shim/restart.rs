//! Clears the directory of a task that has ended, so that the task can run again in place.

use std::fs;
use std::io;
use std::path::Path;

use super::logs::is_log_file;
use crate::worker::linux::directories;
use crate::worker::oci::bundle::ANONYMOUS_VOLUMES;

/// Deletes the files of the former run, and keeps the task's log and its anonymous volumes. The writable layer, which is the only
/// large one, went when the task ended.
pub fn clear_run(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let is_kept = name.to_str().is_some_and(|name| name == ANONYMOUS_VOLUMES || is_log_file(name));
        if !is_kept && fs::remove_file(entry.path()).is_err() {
            directories::remove_tree(&entry.path());
        }
    }
}

/// Creates a task's directory, unless an earlier run has left it.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}
