//! Notices that a volume has lost all its files while no task was using it.
//!
//! When a task ends, the node looks into its volumes, and keeps a marker beside each `_data` directory that has files.
//! A cache or a queue that its own task has emptied therefore has no marker. Engines give each volume such a directory
//! too, and delete the marker with the volume.
//!
//! A loss of power ends a task without that look; `power_cuts` covers it.
//!
//! Looking into a volume needs the capabilities of the shim.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::power_cuts;
use super::volumes::{DATA, has_files};
use skep_base::types::workload::wording::sentences::vanished;

/// Notes whether the directory `contents` has files, after a task that mounted it has ended, or skep has filled it.
pub fn note(contents: &Path) {
    let Some(marker) = marker_of(contents) else { return };
    let has_files = has_files(contents);
    power_cuts::note_end(contents, has_files);
    let noted = match (has_files, marker.exists()) {
        (true, false) => File::create(marker).map(drop),
        (false, true) => fs::remove_file(marker),
        _ => Ok(()),
    };
    if let Err(error) = noted {
        warn!("cannot note whether {} has files: {error}", contents.display());
    }
}

/// Forgets that `contents` had files, because skep replaces or removes them on purpose.
pub fn forget(contents: &Path) -> io::Result<()> {
    power_cuts::forget(contents)?;
    match marker_of(contents) {
        Some(marker) if marker.exists() => fs::remove_file(marker),
        _ => Ok(()),
    }
}

/// Whether `contents` has no files, and had some when a task last ended or when its database lost power.
pub fn is_emptied(contents: &Path) -> bool {
    let had_files = marker_of(contents).is_some_and(|marker| marker.exists()) || power_cuts::had_database(contents);
    had_files && !has_files(contents)
}

/// Looks into a volume before a task starts on it, and notes what a boot has done. Returns [`is_emptied`].
pub fn look_before_start(contents: &Path) -> bool {
    power_cuts::note_start(contents);
    is_emptied(contents)
}

/// Fails if the volume `name` was emptied, unless a task that still uses it may have done that.
pub fn check(name: &str, is_emptied: impl Fn() -> bool, is_in_use: impl FnOnce() -> bool) -> io::Result<()> {
    if !is_emptied() || is_in_use() {
        return Ok(());
    }
    // The task that has emptied it may have ended since the first look.
    if !is_emptied() {
        return Ok(());
    }
    bail!(
        "{}: it is empty, but had files when its last task ended; bring its data back, or start without it after `skep \
         volume accept {name}`",
        vanished(name)
    )
}

/// Returns the path of the marker, or `None` if `contents` is not the directory of a volume.
fn marker_of(contents: &Path) -> Option<PathBuf> {
    contents.ends_with(DATA).then(|| contents.with_file_name(MARKER))
}

const MARKER: &str = "skep-had-files";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_go_while_no_task_uses_the_volume_are_a_loss() {
        let volume = tempfile::tempdir().unwrap();
        let contents = volume.path().join(DATA);
        let rows = contents.join("18/rows");
        let may_start = |is_in_use| check("db", || is_emptied(&contents), || is_in_use).is_ok();
        fs::create_dir_all(contents.join("18")).unwrap();
        let excuses: [fn(&Path); 2] = [note, |contents| forget(contents).unwrap()];
        for excuse in excuses {
            fs::write(&rows, "").unwrap();
            note(&contents);
            assert!(may_start(false));
            fs::remove_file(&rows).unwrap();
            assert!(!may_start(false));
            assert!(may_start(true));
            excuse(&contents);
            assert!(may_start(false));
        }
    }
}
