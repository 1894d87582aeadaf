//! The names of a simulated disk, which outlast a power cut only as far as POSIX promises.
//!
//! A creation, rename or removal is durable once its directory has been synced. Of the other changes, any subset may
//! outlast a power cut. ext4 and XFS keep them in order, but Btrfs does not. A single rename is atomic.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::sys::entropy::SeededEntropy;

/// Maps paths to files of the type `F`, whose clones are the same file.
#[derive(Debug)]
pub struct Names<F> {
    live: BTreeMap<PathBuf, F>,
    durable: BTreeMap<PathBuf, F>,
    /// The changes whose directories have not been synced since, from the oldest.
    unsynced: Vec<NameChange<F>>,
}

/// One atomic change of names.
#[derive(Clone, Debug)]
pub enum NameChange<F> {
    /// Gives a new file its name.
    Create(PathBuf, F),
    /// Moves the file from the first name to the second.
    Rename(PathBuf, PathBuf, F),
    /// Lets two files swap their names. Each comes with the name that it gets.
    Exchange([(PathBuf, F); 2]),
    /// Moves a directory from the first name to the second.
    RenameDir(PathBuf, PathBuf),
    /// Removes a name.
    Remove(PathBuf),
}

impl<F: Clone> Names<F> {
    /// Begins with names that are all durable.
    pub fn new(files: BTreeMap<PathBuf, F>) -> Self {
        Self { live: files.clone(), durable: files, unsynced: Vec::new() }
    }

    /// Returns the files as programs see them.
    pub const fn live(&self) -> &BTreeMap<PathBuf, F> {
        &self.live
    }

    /// Returns how many changes a power cut could lose.
    pub const fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Makes a change, and returns the file that has lost its name by it.
    pub fn change(&mut self, change: NameChange<F>) -> Option<F> {
        let unnamed = change.apply(&mut self.live);
        self.unsynced.push(change);
        unnamed
    }

    /// Makes the changes in `dir` durable, but not those in its parent or its subdirectories.
    pub fn sync(&mut self, dir: &Path) {
        for change in std::mem::take(&mut self.unsynced) {
            if !change.is_in(dir) {
                self.unsynced.push(change);
                continue;
            }
            change.apply(&mut self.durable);
            // Earlier changes inside a directory go with it to its new name.
            if let NameChange::RenameDir(from, to) = &change {
                for earlier in &mut self.unsynced {
                    earlier.follow_dir(from, to);
                }
            }
        }
    }

    /// Returns the files after a power cut. `keeps` gets the number of each unsynced change, and says whether it lasts.
    pub fn after_power_cut(&self, mut keeps: impl FnMut(usize) -> bool) -> BTreeMap<PathBuf, F> {
        let mut files = self.durable.clone();
        for (number, change) in self.unsynced.iter().enumerate() {
            if keeps(number) {
                change.apply(&mut files);
            }
        }
        files
    }

    /// Returns the files after a power cut that keeps a random subset of the unsynced changes.
    pub fn after_random_power_cut(&self, random: &mut SeededEntropy) -> BTreeMap<PathBuf, F> {
        // Half of the cuts keep a prefix, as a journal does. Independent choices would seldom give a long one.
        let count = self.unsynced.len() as u64;
        let prefix = random.below(2 * (count + 1));
        if prefix <= count {
            self.after_power_cut(|number| (number as u64) < prefix)
        } else {
            self.after_power_cut(|_| random.below(2) == 0)
        }
    }
}

impl<F: Clone> Default for Names<F> {
    fn default() -> Self {
        Self::new(BTreeMap::new())
    }
}

impl<F: Clone> NameChange<F> {
    /// Returns the file that has lost its name.
    fn apply(&self, files: &mut BTreeMap<PathBuf, F>) -> Option<F> {
        match self {
            Self::Create(path, file) => files.insert(path.clone(), file.clone()),
            Self::Rename(from, to, file) => {
                files.remove(from);
                files.insert(to.clone(), file.clone())
            }
            Self::Exchange(both) => {
                files.extend(both.clone());
                None
            }
            Self::RenameDir(from, to) => {
                for (path, file) in std::mem::take(files) {
                    files.insert(moved(&path, from, to), file);
                }
                None
            }
            Self::Remove(path) => files.remove(path),
        }
    }

    fn is_in(&self, dir: &Path) -> bool {
        let is_in = |path: &PathBuf| path.parent() == Some(dir);
        match self {
            Self::Create(path, _) | Self::Remove(path) => is_in(path),
            Self::Rename(one, other, _) | Self::Exchange([(one, _), (other, _)]) | Self::RenameDir(one, other) => {
                is_in(one) || is_in(other)
            }
        }
    }

    fn follow_dir(&mut self, from: &Path, to: &Path) {
        match self {
            Self::Create(path, _) | Self::Remove(path) => *path = moved(path, from, to),
            Self::Rename(one, other, _) | Self::Exchange([(one, _), (other, _)]) | Self::RenameDir(one, other) => {
                *one = moved(one, from, to);
                *other = moved(other, from, to);
            }
        }
    }
}

/// Returns what `path` is called after the directory `from` has become `to`.
fn moved(path: &Path, from: &Path, to: &Path) -> PathBuf {
    path.strip_prefix(from).map_or_else(|_| path.to_owned(), |below| to.join(below))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns each set of names that some power cut leaves.
    fn outcomes(names: &Names<()>) -> Vec<String> {
        let mut outcomes = BTreeSet::new();
        for seed in 0..200 {
            let files = names.after_random_power_cut(&mut SeededEntropy::new(seed));
            let paths: Vec<String> = files.keys().map(|path| path.display().to_string()).collect();
            outcomes.insert(paths.join(" "));
        }
        outcomes.into_iter().collect()
    }

    #[test]
    fn a_power_cut_keeps_any_subset_of_the_removals() {
        let mut names = Names::new(BTreeMap::from([("d/1".into(), ()), ("d/2".into(), ())]));
        names.change(NameChange::Remove("d/1".into()));
        names.change(NameChange::Remove("d/2".into()));
        assert_eq!(outcomes(&names), ["", "d/1", "d/1 d/2", "d/2"]);
    }

    #[test]
    fn a_sync_covers_only_its_own_directory_also_after_a_rename() {
        let mut names = Names::default();
        names.change(NameChange::Create("d/old/log".into(), ()));
        names.change(NameChange::Create("d/key".into(), ()));
        names.change(NameChange::RenameDir("d/old".into(), "d/new".into()));
        names.sync(Path::new("d"));
        assert_eq!(outcomes(&names), ["d/key", "d/key d/new/log"]);
        names.sync(Path::new("d/new"));
        assert_eq!(outcomes(&names), ["d/key d/new/log"]);
    }
}
