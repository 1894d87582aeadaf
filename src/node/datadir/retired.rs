//! Retires the log of a node that is no longer a member. The log is moved aside so that the node cannot vote with it.
//! It is kept until the node has the swarm's state again, or is confirmed as a worker.

use std::io;
use std::path::{Path, PathBuf};

use super::DataDir;
use skep_consensus::wal;

/// The name prefix of a retired log: a Raft log that was moved aside when the node left the Raft group.
pub(super) const RETIRED: &str = "raft.removed-";
/// The name prefix of a retired log inside `raft/`, used when `raft/` is a mount point and cannot be renamed.
pub(crate) const RETIRED_WITHIN: &str = "removed-";
/// The extension of a retired log's directory while files are still being moved into it.
const PART: &str = "part";

/// The logs that were moved aside when the node left the Raft group, oldest first, as paths relative to `dir`.
pub fn retired_logs(dir: &Path) -> Vec<String> {
    let find = |dir: &Path, beginning: &str| -> Vec<String> {
        let names = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.starts_with(beginning)).collect()
    };
    let within = find(&dir.join("raft"), RETIRED_WITHIN).into_iter().map(|name| format!("raft/{name}"));
    let mut all: Vec<String> = find(dir, RETIRED).into_iter().chain(within).collect();
    all.sort_unstable();
    all
}

impl DataDir {
    /// Moves a former member's log aside, so that the node cannot vote with it, and returns the new path.
    ///
    /// Logs that were moved aside earlier are deleted, so that repeated promotions and demotions do not fill the disk.
    /// The oldest is kept: the node has not received the swarm's state since it wrote that log, so the log may be the
    /// only copy.
    pub fn retire(&self, now_ms: u64) -> io::Result<PathBuf> {
        // The names must sort by age, even if the clock was set back between two demotions.
        let number = |name: &String| name.rsplit_once('-')?.1.parse::<u64>().ok();
        let now_ms = retired_logs(&self.path).iter().filter_map(number).map(|last| last + 1).fold(now_ms, u64::max);
        let aside = self.path.join(format!("{RETIRED}{now_ms}"));
        let aside = match std::fs::rename(self.raft(), &aside) {
            Ok(()) => aside,
            // `raft/` is a mount point.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => self.retire_within(now_ms)?,
            Err(error) => return Err(error),
        };
        self.disk.sync_dir(&self.path)?;
        // A worker may have only the images of its own tasks. What stays only takes space.
        let _ = skep_base::sys::tree::remove(&self.path.join(skep_manager::images::blobs::BLOBS_DIR));
        // The other managers have the events, and a worker must not know them.
        let _ = skep_base::sys::tree::remove(&self.path.join(skep_base::history::HISTORY_DIR));
        // This log is never written again, so free the disk space reserved for it.
        wal::abandon_reserve(self.disk.as_ref(), &aside);
        self.forget_between(&aside);
        Ok(aside)
    }

    /// Finishes moving a log aside, if a crash interrupted [`Self::retire`].
    pub(super) fn finish_all_retiring(&self) -> io::Result<()> {
        for part in retired_logs(&self.path).into_iter().filter(|name| name.ends_with(PART)) {
            let aside = self.finish_retiring(&self.path.join(part))?;
            wal::abandon_reserve(self.disk.as_ref(), &aside);
            self.forget_between(&aside);
        }
        Ok(())
    }

    /// Moves the files of `raft/` into a subdirectory of it.
    fn retire_within(&self, now_ms: u64) -> io::Result<PathBuf> {
        let aside = self.raft().join(format!("{RETIRED_WITHIN}{now_ms}"));
        let part = aside.with_extension(PART);
        std::fs::create_dir(&part)?;
        self.finish_retiring(&part)
    }

    /// Moves the remaining files of `raft/` into `part`, then gives `part` its final name.
    fn finish_retiring(&self, part: &Path) -> io::Result<PathBuf> {
        let raft = self.raft();
        let aside = part.with_extension("");
        for entry in std::fs::read_dir(&raft)? {
            let entry = entry?;
            // Skip directories, such as the file system's `lost+found`.
            if entry.file_type()?.is_file() {
                std::fs::rename(entry.path(), part.join(entry.file_name()))?;
            }
        }
        self.disk.sync_dir(part)?;
        std::fs::rename(part, &aside)?;
        self.disk.sync_dir(&raft)?;
        Ok(aside)
    }

    /// Deletes the logs that [`Self::retire`] moved aside. Call this once the node has the swarm's state again, or is
    /// confirmed as a worker. Afterwards, a member without a log is treated as having lost it.
    pub fn forget_retired(&self) {
        for old in &retired_logs(&self.path) {
            self.forget(&self.path.join(old));
        }
    }

    /// Deletes the logs that [`Self::retire`] moved aside, except the oldest and `last`.
    fn forget_between(&self, last: &Path) {
        let earlier = retired_logs(&self.path).into_iter().map(|name| self.path.join(name)).filter(|old| old != last);
        for old in earlier.skip(1) {
            self.forget(&old);
        }
    }

    fn forget(&self, old: &Path) {
        if let Err(error) = skep_base::sys::tree::remove(old) {
            warn!("{} cannot be removed: {error}", old.display());
        }
    }

    /// The name of the oldest log that [`Self::retire`] moved aside, if any.
    pub fn retired(&self) -> Option<String> {
        retired_logs(&self.path).into_iter().next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::{NodeFile, Phase};
    use skep_base::types::object::Profile;

    #[test]
    fn of_the_logs_that_are_moved_aside_the_first_and_the_last_are_kept() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        assert_eq!(dir.retired(), None);
        for (time, kept) in [(17, vec![17]), (19, vec![17, 19]), (12, vec![17, 20])] {
            std::fs::create_dir(dir.raft()).unwrap();
            std::fs::write(dir.raft().join("wal-00000001"), time.to_string()).unwrap();
            let history = root.path().join(skep_base::history::HISTORY_DIR);
            std::fs::create_dir(&history).unwrap();
            let aside = dir.retire(time).unwrap();
            assert!(!history.exists());
            assert_eq!(std::fs::read_to_string(aside.join("wal-00000001")).unwrap(), time.to_string());
            assert_eq!(
                retired_logs(root.path()),
                kept.iter().map(|time| format!("raft.removed-{time}")).collect::<Vec<_>>()
            );
            assert!(!dir.raft().exists());
        }
        dir.forget_retired();
        assert_eq!(dir.retired(), None);
    }

    #[test]
    fn a_log_on_a_disk_of_its_own_is_moved_aside_within_it() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        dir.write(&NodeFile::new(Phase::Member, Profile::Lan)).unwrap();
        std::fs::create_dir_all(dir.raft().join("lost+found")).unwrap();
        std::fs::write(dir.raft().join("wal-00000001"), "log").unwrap();
        let aside = dir.retire_within(7).unwrap();
        assert_eq!(std::fs::read_to_string(aside.join("wal-00000001")).unwrap(), "log");
        assert_eq!(dir.retired().as_deref(), Some("raft/removed-7"));
        assert_eq!(std::fs::read_dir(dir.raft()).unwrap().count(), 2);
        dir.forget_retired();
        assert_eq!(dir.retired(), None);
        // Simulate a crash after the first file was moved.
        std::fs::create_dir(dir.raft().join("removed-8.part")).unwrap();
        std::fs::write(dir.raft().join("removed-8.part/wal-00000001"), "log").unwrap();
        std::fs::write(dir.raft().join("wal-00000002"), "log").unwrap();
        drop(dir);
        let dir = DataDir::open(root.path()).unwrap();
        assert_eq!(dir.retired().as_deref(), Some("raft/removed-8"));
        assert_eq!(std::fs::read_dir(dir.raft().join("removed-8")).unwrap().count(), 2);
    }
}
