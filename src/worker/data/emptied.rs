//! Notices that a directory of the node has lost all its files while no task was using it. `oci::path_markers` remembers
//! which directories had files.

use std::path::Path;

use crate::docker::Records;
use crate::oci::path_markers::has_lost_files;
use crate::shim;

/// Whether `path` has no files, and had some when a task last ended. It is false while a task can write there, because
/// that task may have removed the files.
pub fn is_emptied(data_dir: &Path, path: &Path) -> bool {
    // The task that has emptied it may end between the first two checks.
    has_lost_files(data_dir, path) && !is_in_use(data_dir, path) && has_lost_files(data_dir, path)
}

/// Whether a task can write to `path`, or has ended and its files are not noted yet.
fn is_in_use(data_dir: &Path, path: &Path) -> bool {
    let of_engine = Records::of(data_dir).peek_all().into_iter().flat_map(|record| record.volume_dirs);
    let mut used = of_engine.chain(shim::paths_in_use(data_dir));
    used.any(|used| used.starts_with(path) || path.starts_with(used))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::oci::path_markers::note;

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
