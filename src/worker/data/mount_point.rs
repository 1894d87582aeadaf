//! Replaces the contents of a directory that is a mount point. A rename cannot replace such a directory as a whole.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;

use crate::oci::host_paths::{UNFINISHED_EXCHANGE, is_data, is_empty};

/// Moves the entries of `point` into the new directory `old`, and then the entries of `new` into `point`. All three
/// directories must be on one file system.
///
/// Each entry needs its own rename, so the exchange is not atomic. After an error the renames are undone. A crash
/// deletes nothing, but leaves the file [`UNFINISHED_EXCHANGE`]. That file keeps tasks off the path until a later
/// exchange succeeds.
pub fn exchange(new: &Path, point: &Path, old: &Path) -> io::Result<()> {
    let mark = point.join(UNFINISHED_EXCHANGE);
    let was_whole = mark.symlink_metadata().is_err();
    if was_whole {
        File::create_new(&mark)?;
        File::open(point)?.sync_all()?;
    }
    let result = move_all(new, point, old);
    // After an error the contents are whole only if they were whole before, and all of them were moved back.
    let is_whole = result.is_ok() || (was_whole && is_empty(old));
    if is_whole {
        fs::remove_file(mark)?;
        File::open(point)?.sync_all()?;
    }
    result
}

/// Makes the renames of [`exchange`], and undoes them after an error.
fn move_all(new: &Path, point: &Path, old: &Path) -> io::Result<()> {
    fs::create_dir(old)?;
    take_owner_and_mode(old, point)?;
    if let Err(error) = move_entries(point, old) {
        return move_entries(old, point).and(Err(error));
    }
    if let Err(error) = move_entries(new, point) {
        move_entries(point, new)?;
        return move_entries(old, point).and(Err(error));
    }
    take_owner_and_mode(point, new)?;
    Ok(rustix::fs::syncfs(File::open(point)?)?)
}

fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    let entries: Vec<fs::DirEntry> = fs::read_dir(from)?.collect::<io::Result<_>>()?;
    for entry in entries.into_iter().filter(is_data) {
        fs::rename(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}

/// Gives `dir` the owner and the mode of `model`.
fn take_owner_and_mode(dir: &Path, model: &Path) -> io::Result<()> {
    let model = fs::metadata(model)?;
    chown(dir, Some(model.uid()), Some(model.gid()))?;
    fs::set_permissions(dir, model.permissions())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oci::host_paths::MountTable;

    #[test]
    fn the_data_changes_places_and_the_directory_of_fsck_stays() {
        let point = tempfile::tempdir().unwrap();
        let at = |path: &str| point.path().join(path);
        for dir in ["lost+found", "former", ".skep-copy-1/new/restored", ".skep-copy-1/new/lost+found"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        fs::write(at(UNFINISHED_EXCHANGE), "").unwrap();
        assert_eq!(MountTable::parse("").survey(point.path()).unwrap(), None);
        exchange(&at(".skep-copy-1/new"), point.path(), &at(".skep-copy-1/old")).unwrap();
        let found = ["restored", "lost+found", ".skep-copy-1/old/former", "former"].map(|path| at(path).exists());
        assert_eq!(found, [true, true, true, false]);
        assert!(!at(UNFINISHED_EXCHANGE).exists());
    }
}
