//! The temporary tags that one run of `skep up` gives to its images in the engine.
//!
//! A run that is killed cannot remove its tags. So each run lists them in a file in the user's cache directory, and locks
//! that file while it lives. The tags in a file without a lock are left over, and the next run removes them. The name of
//! a tag would prove nothing, because other users and machines may use the same engine.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use skep_base::sys::entropy::{Entropy as _, OsEntropy};

/// The temporary tags of this run.
#[derive(Default)]
pub struct TemporaryTags {
    tags: RefCell<Vec<String>>,
    /// The locked file that lists the tags, with its path. Without one, the tags stay if the run is killed.
    list: Option<(File, PathBuf)>,
}

impl TemporaryTags {
    /// Begins a list in `directory`, if that can be written.
    pub fn listed_in(directory: &Path) -> Self {
        let path = directory.join(format!("{:016x}", OsEntropy.next_u64()));
        let list = create_locked(directory, &path).ok().map(|file| (file, path));
        Self { tags: RefCell::default(), list }
    }

    /// Returns a new tag in `repository`. The tag is listed before the engine gets it, so no signal can come in between.
    pub fn add(&self, repository: &str) -> String {
        let tag = format!("{repository}{MARK}{:016x}", OsEntropy.next_u64());
        if let Some((file, _)) = &self.list {
            // The error is ignored, because a tag that stays does no harm.
            let _ = (&*file).write_all(format!("{tag}\n").as_bytes());
        }
        self.tags.borrow_mut().push(tag.clone());
        tag
    }

    /// Passes the tags of this run and of all killed runs to `remove`, and then deletes their lists.
    pub fn remove_all(&self, remove: &mut dyn FnMut(&[String])) {
        let mut tags = self.tags.take();
        let mut paths = Vec::new();
        if let Some((_, own_path)) = &self.list {
            for (path, text) in unlocked_lists(own_path) {
                tags.extend(text.lines().filter(|line| is_temporary(line)).map(str::to_owned));
                paths.push(path);
            }
            paths.push(own_path.clone());
        }
        if !tags.is_empty() {
            remove(&tags);
        }
        for path in paths {
            // Another run may have deleted the list meanwhile.
            let _ = fs::remove_file(path);
        }
    }
}

/// Returns skep's directory in the user's cache, or `None` if the user has no cache directory.
pub fn cache_directory() -> Option<PathBuf> {
    let absolute_path_in = |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let directory = match absolute_path_in("XDG_CACHE_HOME") {
        Some(directory) => directory,
        None => absolute_path_in("HOME")?.join(".cache"),
    };
    Some(directory.join("skep"))
}

fn create_locked(directory: &Path, path: &Path) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    let file = File::create_new(path)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(file)
}

/// Returns the path and the text of each list beside `own_path` whose run has ended.
fn unlocked_lists(own_path: &Path) -> Vec<(PathBuf, String)> {
    let mut lists = Vec::new();
    let Some(Ok(entries)) = own_path.parent().map(fs::read_dir) else { return lists };
    for entry in entries.flatten() {
        let path = entry.path();
        if path != own_path
            && let Ok(file) = File::open(&path)
            && flock(&file, FlockOperation::NonBlockingLockShared).is_ok()
            && let Ok(text) = io::read_to_string(file)
        {
            lists.push((path, text));
        }
    }
    lists
}

/// Returns whether a line of a list is a whole temporary tag. A line that a full disk has cut short could name the
/// user's own tag.
fn is_temporary(line: &str) -> bool {
    line.rsplit_once(MARK).is_some_and(|(_, number)| number.len() == 16)
}

/// The text between the repository and the random number of a temporary tag.
const MARK: &str = ":up-";

#[cfg(test)]
mod tests {
    use super::*;

    fn removed_by(run: TemporaryTags) -> Vec<String> {
        let mut removed = Vec::new();
        run.remove_all(&mut |tags| removed = tags.to_vec());
        removed
    }

    #[test]
    fn a_run_removes_its_tags_and_those_of_a_killed_run_but_not_those_of_a_running_one() {
        let directory = tempfile::tempdir().unwrap();
        let [killed, running, next] = [(); 3].map(|()| TemporaryTags::listed_in(directory.path()));
        let [of_killed, of_running, of_next] = [&killed, &running, &next].map(|run| run.add("app"));
        // Closing the file would not end the lock while another test's child is between fork and exec.
        flock(&killed.list.as_ref().unwrap().0, FlockOperation::Unlock).unwrap();
        fs::write(directory.path().join("cut-short"), "app").unwrap();

        assert_eq!(removed_by(next), [of_next, of_killed]);
        assert_eq!(removed_by(running), [of_running]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_run_that_cannot_write_a_list_still_removes_its_tags() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let run = TemporaryTags::listed_in(file.path());
        let tag = run.add("app");
        assert_eq!(removed_by(run), [tag]);
    }
}
