//! Puts the files of code that writes to a real directory, and never syncs, through the power cuts of [`TestDisk`].

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::TestDisk;
use crate::sys::entropy::SeededEntropy;
use crate::sys::files::{self, Disk as _};

/// A real directory, of which all changes since [`Self::new`] count as unsynced.
#[derive(Debug)]
pub struct UnsyncedDir {
    dir: PathBuf,
    durable: BTreeMap<PathBuf, Vec<u8>>,
}

impl UnsyncedDir {
    /// Takes the files that are below `dir` now as durable.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), durable: read_tree(dir) }
    }

    /// Writes to the directory `copy` what a power cut could leave now: any subset of the new and the removed files, with
    /// any subset of their changed sectors.
    pub fn cut_power(&self, copy: &Path, random: &mut SeededEntropy) {
        let disk = TestDisk::new();
        for (path, bytes) in &self.durable {
            disk.create(path).unwrap().write_at(0, bytes).unwrap();
        }
        let disk = disk.duplicate();
        let live = read_tree(&self.dir);
        for path in self.durable.keys().filter(|path| !live.contains_key(*path)) {
            disk.remove(path).unwrap();
        }
        for (path, bytes) in &live {
            let file = disk.open(path).or_else(|_| disk.create(path)).unwrap();
            file.set_len(bytes.len() as u64).unwrap();
            file.write_at(0, bytes).unwrap();
        }
        let disk = disk.crash_at_random(random);
        for path in disk.paths() {
            let copied = copy.join(path.strip_prefix(&self.dir).unwrap());
            fs::create_dir_all(copied.parent().unwrap()).unwrap();
            fs::write(copied, disk.bytes(&path)).unwrap();
        }
    }
}

/// Reads all regular files below `dir`.
fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut tree = BTreeMap::new();
    for path in files::entries(dir) {
        if path.is_dir() {
            tree.extend(read_tree(&path));
        } else if path.is_file() {
            let bytes = fs::read(&path).unwrap();
            tree.insert(path, bytes);
        }
    }
    tree
}
