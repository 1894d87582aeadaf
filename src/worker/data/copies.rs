//! Manages the copies of a volume that no task sees: the copy that is being staged, and the copies that were replaced.
//!
//! Each copy lies in a directory of its own on the volume's file system, so that a rename can put it in place. A record
//! in the node's data directory says where that directory is.
//!
//! ```text
//! <data-dir>/volumes/.copies/ID.json         the record of one copy
//!                            KEY.generation  the generation of the last copy that was installed under one name
//!                            KEY.lock        the lock of that name
//! DIRECTORY/new                              staged data
//!           old                              replaced data
//! ```
//!
//! Invariants: a record is durable before its directory has data. Only [`Copies::delete_replaced`] deletes the last
//! copy of data that a task has seen.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{CWD, FileType, FlockOperation, RenameFlags, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::mount_point;
use crate::oci::bundle::VOLUMES_DIR;
use crate::oci::copy_up::copy_volume;
use crate::oci::host_paths::is_empty;
use crate::oci::volumes::{DATA, disk_usage};
use crate::oci::{emptied, path_markers};
use skep_base::image::space::check_space;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::files::{RealDisk, replace};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::sys::{tree, walk};
use skep_base::types::record;
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::volumes::transfer::{COPIES_AS_VOLUME, Replaced};

/// Locked access to the copies of one name. No other process changes these copies while this value exists.
pub struct Copies {
    data_dir: PathBuf,
    dir: PathBuf,
    name: String,
    _lock: File,
}

/// The location in which the directory of a copy is created.
#[derive(Debug)]
pub struct Area {
    /// The parent of the copy's directory.
    pub dir: PathBuf,
    /// The start of the name of the copy's directory. A random id follows it.
    pub prefix: String,
}

/// New data for a volume, which no task sees yet. Dropping the value deletes the data, unless it was installed.
pub struct Staged<'a> {
    copies: &'a Copies,
    record: CopyRecord,
}

/// The stored record of one copy.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct CopyRecord {
    /// The file in which this record is stored.
    #[serde(skip)]
    file: PathBuf,
    /// The claim name of the volume or path.
    name: String,
    /// The directory that contains the copy. Staged data is named `new` in it, and replaced data is named `old`.
    dir: PathBuf,
    /// The time at which the copy was begun, or replaced.
    at_ms: u64,
    /// The inode of the staged data, noted just before that data is swapped with the volume's contents. If the entry
    /// `new` has a different inode, the swap has happened, and `new` is the replaced data.
    installs: Option<u64>,
}

impl Copies {
    /// Locks the copies of `name`. It waits up to `LOCK_WAIT`, because another helper process may still be cleaning up
    /// after an earlier attempt.
    pub fn lock(data_dir: &Path, name: &str) -> io::Result<Self> {
        let dir = records_dir(data_dir);
        let deadline = monotonic() + LOCK_WAIT;
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        sync_two_parents(&dir)?;
        let lock = File::create(file_of(&dir, name, "lock"))?;
        loop {
            match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Self { data_dir: data_dir.to_owned(), dir, name: name.to_owned(), _lock: lock }),
                Err(Errno::WOULDBLOCK) if monotonic() < deadline => std::thread::sleep(LOCK_PAUSE),
                Err(Errno::WOULDBLOCK) => {
                    return Err(io::Error::other("another move, import or restore is writing to it"));
                }
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// Deletes the staged data that a killed helper process has left behind.
    pub fn delete_unfinished(&self) -> io::Result<()> {
        for record in self.own_records() {
            if record.replaced().is_none() {
                record.delete()?;
            }
        }
        Ok(())
    }

    /// Deletes the copy at `path`, or all copies if `path` is `None`. Returns how many it has deleted.
    pub fn delete_replaced(&self, path: Option<&Path>) -> io::Result<usize> {
        let mut records = self.own_records();
        if let Some(path) = path {
            records.retain(|record| path.starts_with(&record.dir));
        }
        for record in &records {
            record.delete()?;
        }
        Ok(records.len())
    }

    /// Forgets that `contents` had files, so that no task waits for what skep has replaced on purpose.
    fn forget_files(&self, contents: &Path) -> io::Result<()> {
        // `contents` has no links, and the path that a task mounts may have some.
        for path in path_of(&self.name).map(Path::new).into_iter().chain([contents]) {
            path_markers::forget(&self.data_dir, path)?;
        }
        emptied::forget(contents)
    }

    /// Creates an empty directory for new data.
    pub fn stage(&self, area: &Area) -> io::Result<Staged<'_>> {
        let staged = Staged { copies: self, record: self.begin(area)? };
        fs::create_dir(staged.path())?;
        Ok(staged)
    }

    /// Moves `contents` into `area`, and records it as a replaced copy. Returns the copy's path, or `None` if
    /// `contents` was an empty directory.
    pub fn set_aside(&self, contents: &Path, area: &Area) -> io::Result<Option<PathBuf>> {
        self.forget_files(contents)?;
        let record = self.begin(area)?;
        let moved = fs::rename(contents, record.dir.join(OLD)).and_then(|()| sync_parent(contents));
        // Call `settle` even if the rename has failed. It then finds no data, and deletes the record.
        let kept = record.settle();
        moved?;
        kept
    }

    /// Swaps the replaced copy `kept` with `contents`, which takes no time and no room. Returns false if the two cannot
    /// be swapped atomically, for example because `contents` is a mount point.
    pub fn exchange(&self, kept: &Path, contents: &Path, generation: u64) -> io::Result<bool> {
        let found = self.own_records().into_iter().find(|record| record.dir.join(OLD) == kept);
        let mut record = found.ok_or_else(|| io::Error::other("the node has no such copy"))?;
        replace(&RealDisk, &file_of(&self.dir, &self.name, GENERATION), generation.to_string().as_bytes())?;
        match rustix::fs::renameat_with(CWD, kept, CWD, contents, RenameFlags::EXCHANGE) {
            Ok(()) => sync_parent(contents)?,
            Err(Errno::INVAL | Errno::XDEV | Errno::BUSY) => return Ok(false),
            Err(errno) => return Err(errno.into()),
        }
        self.forget_files(contents)?;
        emptied::note(contents);
        record.at_ms = wall_ms();
        record.save()?;
        record.settle()?;
        Ok(true)
    }

    /// Moves a replaced copy to an area on another file system, and returns its new path. After an error the copy is
    /// still at `kept`.
    pub fn relocate(&self, kept: &Path, area: &Area) -> io::Result<PathBuf> {
        check_space(&area.dir, disk_usage(kept)?)?;
        let staged = Staged { copies: self, record: self.begin(area)? };
        let destination = staged.record.dir.join(OLD);
        copy_volume(kept, &staged.path())?;
        fs::rename(staged.path(), &destination)?;
        sync_parent(&destination)?;
        // If the original cannot be deleted, it stays listed as another replaced copy.
        let _ = self.delete_replaced(Some(kept));
        Ok(destination)
    }

    /// Saves the record of a new copy, and then creates its directory.
    fn begin(&self, area: &Area) -> io::Result<CopyRecord> {
        let id = format!("{:016x}", OsEntropy.next_u64());
        let file = self.dir.join(format!("{id}.json"));
        let dir = area.dir.join(format!("{}{id}", area.prefix));
        let record = CopyRecord { file, name: self.name.clone(), dir, at_ms: wall_ms(), installs: None };
        record.save()?;
        DirBuilder::new().recursive(true).mode(0o700).create(&record.dir)?;
        protect_from_prune(&area.dir)?;
        // Staged files must not inherit an ACL from the parent directory. Usually there is none, and this call fails.
        let _ = rustix::fs::removexattr(&record.dir, "system.posix_acl_default");
        sync_two_parents(&record.dir)?;
        Ok(record)
    }

    fn own_records(&self) -> Vec<CopyRecord> {
        records(&self.dir).into_iter().filter(|record| record.name == self.name).collect()
    }
}

impl Staged<'_> {
    pub fn path(&self) -> PathBuf {
        self.record.dir.join(NEW)
    }

    /// Makes `inner` the whole staged data, and deletes all other staged files. `inner` is a staged file or directory.
    pub fn keep_only(&self, inner: &Path) -> io::Result<()> {
        let between = self.record.dir.join("inner");
        fs::rename(inner, &between)?;
        tree::remove(&self.path())?;
        fs::rename(between, self.path())
    }

    /// Gives the staged data the SELinux label of `model`, if `model` has one. Without the label a container could not
    /// open its files.
    pub fn label_as(&self, model: &Path) -> io::Result<()> {
        let Some(label) = label_of(model) else { return Ok(()) };
        if label_of(&self.path()).as_ref() == Some(&label) {
            return Ok(());
        }
        relabel(&self.path(), &label)?;
        self.sync()
    }

    /// Makes the staged data durable, by syncing its whole file system.
    pub fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.record.dir)?)?)
    }

    /// Puts the staged data at `contents`, atomically if the file system can. The data must be synced. Returns the path
    /// at which the former contents are kept, or `None` if there were none.
    pub fn install(mut self, contents: &Path, generation: u64) -> io::Result<Option<PathBuf>> {
        self.label_as(contents)?;
        self.copies.forget_files(contents)?;
        let new = self.path();
        let old = self.record.dir.join(OLD);
        let generation_file = file_of(&self.copies.dir, &self.copies.name, GENERATION);
        replace(&RealDisk, &generation_file, generation.to_string().as_bytes())?;
        self.record.installs = Some(new.symlink_metadata()?.ino());
        self.record.at_ms = wall_ms();
        self.record.save()?;

        // The copy's directory lies inside `contents` only if `contents` is a mount point.
        if self.record.dir.parent() == Some(contents) {
            mount_point::exchange(&new, contents, &old)?;
            return self.record.settle();
        }
        match rustix::fs::renameat_with(CWD, &new, CWD, contents, RenameFlags::EXCHANGE) {
            Ok(()) => fs::rename(&new, &old)?,
            // Either there are no contents yet, or the file system has no exchange (`EINVAL` in rename(2)). Older
            // versions of ZFS have none.
            Err(Errno::NOENT | Errno::INVAL) => {
                if contents.symlink_metadata().is_ok() {
                    fs::rename(contents, &old)?;
                }
                if let Err(error) = fs::rename(&new, contents) {
                    let _ = fs::rename(&old, contents);
                    return Err(error);
                }
            }
            Err(errno) => return Err(errno.into()),
        }
        sync_parent(contents)?;
        emptied::note(contents);
        self.record.settle()
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        if self.record.replaced().is_none() {
            // If the deletion fails, the copy stays listed as unfinished, and the next transfer deletes it.
            let _ = self.record.delete();
        }
    }
}

impl CopyRecord {
    /// Returns the path of the replaced data, or `None` if the directory has only staged data.
    fn replaced(&self) -> Option<PathBuf> {
        let old = self.dir.join(OLD);
        // Only `NotFound` proves that `old` is missing. After any other error it may exist and have data.
        let is_missing = old.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if !is_missing {
            return Some(old);
        }
        // A crash right after the exchange leaves the replaced data under the name `new`.
        let staged_inode = self.installs?;
        let new = self.dir.join(NEW);
        let inode = new.symlink_metadata().ok()?.ino();
        if inode == staged_inode { None } else { Some(new) }
    }

    /// Returns the path of the replaced data, and syncs the directory that has it. If there is no replaced data, or
    /// only an empty directory, it deletes the record and its directory and returns `None`.
    fn settle(&self) -> io::Result<Option<PathBuf>> {
        let kept = self.replaced().filter(|kept| !is_empty(kept));
        if kept.is_some() {
            sync(&self.dir)?;
        } else {
            self.delete()?;
        }
        Ok(kept)
    }

    fn save(&self) -> io::Result<()> {
        replace(&RealDisk, &self.file, &serde_json::to_vec(self)?)
    }

    fn delete(&self) -> io::Result<()> {
        tree::remove(&self.dir).and_then(|()| tree::remove(&self.file))
    }
}

/// Returns the generation of the copy that was last installed under this name, or 0 if there was none.
pub fn generation(data_dir: &Path, name: &str) -> u64 {
    let text = fs::read_to_string(file_of(&records_dir(data_dir), name, GENERATION));
    text.ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns the replaced and the unfinished copies of all names, oldest first.
pub fn list(data_dir: &Path) -> Vec<Replaced> {
    let describe = |record: CopyRecord| {
        let replaced = record.replaced();
        let is_unfinished = replaced.is_none();
        let path = replaced.unwrap_or_else(|| record.dir.join(NEW));
        let size_bytes = disk_usage(&path).ok()?;
        let path = path.to_string_lossy().into_owned();
        Some(Replaced { name: record.name, path, replaced_ms: record.at_ms, size_bytes, is_unfinished })
    };
    records(&records_dir(data_dir)).into_iter().filter_map(describe).collect()
}

/// Returns the replaced copies of one name, oldest first.
pub fn replaced(data_dir: &Path, name: &str) -> Vec<PathBuf> {
    records(&records_dir(data_dir))
        .iter()
        .filter(|record| record.name == name)
        .filter_map(CopyRecord::replaced)
        .collect()
}

/// Protects the copies that an earlier version of skep has made from `docker volume prune`.
pub fn protect_all(data_dir: &Path) {
    for record in records(&records_dir(data_dir)) {
        if let Some(area) = record.dir.parent() {
            // The copy's disk may be full or missing. That must not stop the work on other data.
            let _ = protect_from_prune(area);
        }
    }
}

/// Keeps Docker from deleting an area that lies among its volumes. Does nothing for any other area.
///
/// Docker takes such an area for an unused volume. It resolves a volume's `_data` before it deletes anything, and gives
/// up if that fails (`Root.Remove` in moby's `volume/local/local.go`). A link to itself can never be resolved.
fn protect_from_prune(area: &Path) -> io::Result<()> {
    if !area.ends_with(COPIES_AS_VOLUME) {
        return Ok(());
    }
    match std::os::unix::fs::symlink(DATA, area.join(DATA)) {
        Ok(()) => sync(area),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the directory of the records. It is also the [`Area`] for the copies of volumes in the node's own store.
pub fn records_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(VOLUMES_DIR).join(".copies")
}

/// Reads all records in `dir`, oldest first. A record that cannot be read is left out.
fn records(dir: &Path) -> Vec<CopyRecord> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let file = entry.path();
        if file.extension().is_some_and(|extension| extension == "json")
            && let Ok(json) = fs::read(&file)
            && let Ok(record) = serde_json::from_slice::<CopyRecord>(&json)
        {
            all.push(CopyRecord { file, ..record });
        }
    }
    all.order_by_key(|record| record.at_ms);
    all
}

/// Returns the lock file or the generation file of a name. For a path the stack is ignored, because two stacks that
/// mount one path on this node share its data.
fn file_of(dir: &Path, name: &str, extension: &str) -> PathBuf {
    dir.join(format!("{}.{extension}", record::id("copy", path_of(name).unwrap_or(name))))
}

/// Returns the SELinux label of a file, if it has one.
fn label_of(path: &Path) -> Option<Vec<u8>> {
    let mut label = [0; 4096];
    rustix::fs::lgetxattr(path, SELINUX_LABEL, &mut label[..]).ok().map(|length| label[..length].to_vec())
}

/// Gives `top` and everything below it an SELinux label.
///
/// A task that runs as root can change data that is staged inside a mount point, and replace a directory with a link.
/// Each file is therefore named through the descriptor of its directory, and not by its path from `top`.
fn relabel(top: &Path, label: &[u8]) -> io::Result<()> {
    let is_top_labelled = set_label(top, label)?;
    if !is_top_labelled || !top.symlink_metadata()?.is_dir() {
        return Ok(());
    }
    walk::scan(top, |walker, name| {
        let is_labelled = set_label(&walker.pinned_path(name), label)?;
        if is_labelled && walker.status(name)?.kind == FileType::Directory {
            walker.postpone(name);
        }
        Ok(())
    })
}

/// Sets the SELinux label of one file. Returns false if the file system has one label for all files, or if skep does
/// not run as root.
fn set_label(path: &Path, label: &[u8]) -> io::Result<bool> {
    match rustix::fs::lsetxattr(path, SELINUX_LABEL, label, XattrFlags::empty()) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::PERM) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), sync)
}

/// Syncs the parent and the grandparent of a new directory. The parent may be new too.
fn sync_two_parents(dir: &Path) -> io::Result<()> {
    dir.ancestors().skip(1).take(2).try_for_each(sync)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

const SELINUX_LABEL: &str = "security.selinux";
const NEW: &str = "new";
const OLD: &str = "old";
const GENERATION: &str = "generation";
const LOCK_WAIT: Duration = Duration::from_secs(30);
const LOCK_PAUSE: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_among_the_volumes_of_docker_get_a_link_that_it_cannot_resolve() {
        let top = tempfile::tempdir().unwrap();
        let copies = Copies::lock(top.path(), "v").unwrap();
        for (name, expected) in [(COPIES_AS_VOLUME, Errno::LOOP), ("skep-copies", Errno::NOENT)] {
            let area = Area { dir: top.path().join(name), prefix: String::new() };
            let link = area.dir.join(DATA);
            let resolve = || Errno::from_io_error(&link.canonicalize().unwrap_err());
            let _staged = copies.stage(&area).unwrap();
            assert_eq!(resolve(), Some(expected));

            // Version 0.4.0 made no link.
            let _ = fs::remove_file(&link);
            protect_all(top.path());
            assert_eq!(resolve(), Some(expected));
        }
    }

    #[test]
    fn only_a_replaced_copy_of_the_same_name_is_swapped_back() {
        let top = tempfile::tempdir().unwrap();
        let contents = top.path().join("contents");
        let copies = Copies::lock(top.path(), "v").unwrap();
        fs::write(&contents, "former").unwrap();
        let area = Area { dir: top.path().join("area"), prefix: String::new() };
        let kept = copies.set_aside(&contents, &area).unwrap().unwrap();
        fs::write(&contents, "half loaded").unwrap();

        assert!(Copies::lock(top.path(), "other").unwrap().exchange(&kept, &contents, 9).is_err());
        assert!(copies.exchange(&kept, &contents, 9).unwrap());
        assert_eq!([&contents, &kept].map(|path| fs::read_to_string(path).unwrap()), ["former", "half loaded"]);
        assert_eq!(generation(top.path(), "v"), 9);
    }

    #[test]
    fn replaced_data_is_kept_also_after_a_crash_and_staged_data_is_not() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path();
        let contents = top.path().join("contents");
        let copies = Copies::lock(dir, "v").unwrap();
        let area = Area { dir: dir.join("area"), prefix: String::new() };
        let stage = |text: &str| {
            let staged = copies.stage(&area).unwrap();
            fs::write(staged.path().join("file"), text).unwrap();
            staged
        };
        let read = |dir: &Path| fs::read_to_string(dir.join("file")).unwrap();
        let kept = || {
            let mut all: Vec<_> = list(dir).iter().map(|it| (read(it.path.as_ref()), it.is_unfinished)).collect();
            all.sort();
            all
        };
        assert_eq!(stage("1").install(&contents, 7).unwrap(), None);
        assert_eq!(read(&stage("2").install(&contents, 8).unwrap().unwrap()), "1");
        drop(stage("dropped"));
        std::mem::forget(stage("killed"));

        // Killed right after the exchange.
        let mut staged = stage("3");
        staged.record.installs = Some(staged.path().metadata().unwrap().ino());
        staged.record.save().unwrap();
        rustix::fs::renameat_with(CWD, staged.path(), CWD, &contents, RenameFlags::EXCHANGE).unwrap();
        std::mem::forget(staged);

        assert_eq!(kept(), [("1".into(), false), ("2".into(), false), ("killed".into(), true)]);
        copies.delete_unfinished().unwrap();
        assert_eq!(kept(), [("1".into(), false), ("2".into(), false)]);
        assert_eq!((copies.delete_replaced(None).unwrap(), kept()), (2, Vec::new()));
        assert_eq!((read(&contents), generation(dir, "v"), generation(dir, "other")), ("3".into(), 8, 0));
    }
}
