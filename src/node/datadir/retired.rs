//! The log of a node that is no longer a member: moved aside, so that the directory cannot take part in the group with it, and
//! kept until the node has the swarm's state again or is told that it is a worker.

use std::io;
use std::path::{Path, PathBuf};

use super::DataDir;
use crate::consensus::wal;

/// What the log of a node that is no longer a member is called from then on.
pub(super) const RETIRED: &str = "raft.removed-";
/// The same in the log's directory, where that cannot be renamed.
pub(in crate::node) const RETIRED_WITHIN: &str = "removed-";
/// How the name of such a directory ends while files are moved to it.
const PART: &str = "part";

/// The logs that lie aside in a data directory, oldest first, by their names in it.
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
    /// Moves the log of a node that is no longer a member aside, so that the directory cannot take part any more and
    /// nothing is lost; the new place. Of those that were moved aside before only the first stays: if there still is one, the
    /// node has not had the swarm's state since, and the first may be the only one that holds it. A node that is promoted and
    /// demoted again and again must not fill its disk.
    pub fn retire(&self, now_ms: u64) -> io::Result<PathBuf> {
        // A clock may be set back between two demotions, and the order is told by the names.
        let number = |name: &String| name.rsplit_once('-')?.1.parse::<u64>().ok();
        let now_ms = retired_logs(&self.path).iter().filter_map(number).map(|last| last + 1).fold(now_ms, u64::max);
        let aside = self.path.join(format!("{RETIRED}{now_ms}"));
        let aside = match std::fs::rename(self.raft(), &aside) {
            Ok(()) => aside,
            // A disk of its own is mounted there.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => self.retire_within(now_ms)?,
            Err(error) => return Err(error),
        };
        self.disk.sync_dir(&self.path)?;
        // Nobody will write it again.
        wal::abandon_reserve(self.disk.as_ref(), &aside);
        self.forget_between(&aside);
        Ok(aside)
    }

    /// Finishes what a crash cut off.
    pub(super) fn finish_all_retiring(&self) -> io::Result<()> {
        for part in retired_logs(&self.path).into_iter().filter(|name| name.ends_with(PART)) {
            let aside = self.finish_retiring(&self.path.join(part))?;
            wal::abandon_reserve(self.disk.as_ref(), &aside);
            self.forget_between(&aside);
        }
        Ok(())
    }

    /// Moves what is in the log's directory to one in it.
    fn retire_within(&self, now_ms: u64) -> io::Result<PathBuf> {
        let aside = self.raft().join(format!("{RETIRED_WITHIN}{now_ms}"));
        let part = aside.with_extension(PART);
        std::fs::create_dir(&part)?;
        self.finish_retiring(&part)
    }

    /// Moves what is left there to `part`, which gets its name with the last of it.
    fn finish_retiring(&self, part: &Path) -> io::Result<PathBuf> {
        let (raft, aside) = (self.raft(), part.with_extension(""));
        for entry in std::fs::read_dir(&raft)? {
            let entry = entry?;
            // Of directories there is `lost+found`, which may be the file system's own.
            if entry.file_type()?.is_file() {
                std::fs::rename(entry.path(), part.join(entry.file_name()))?;
            }
        }
        self.disk.sync_dir(part)?;
        std::fs::rename(part, &aside)?;
        self.disk.sync_dir(&raft)?;
        Ok(aside)
    }

    /// Removes what [`Self::retire`] has moved aside: the node is a member again and has what the others have, or they
    /// have told it that it is a worker. A log that a member misses from now on is missed.
    pub fn forget_retired(&self) {
        retired_logs(&self.path).iter().for_each(|old| self.forget(&self.path.join(old)));
    }

    /// Of what was moved aside leaves the first and the last.
    fn forget_between(&self, last: &Path) {
        let earlier = retired_logs(&self.path).into_iter().map(|name| self.path.join(name)).filter(|old| old != last);
        earlier.skip(1).for_each(|old| self.forget(&old));
    }

    fn forget(&self, old: &Path) {
        if let Err(error) = crate::base::sys::tree::remove(old) {
            warn!("{} cannot be removed: {error}", old.display());
        }
    }

    /// Where [`Self::retire`] has moved the log of a node that is no longer a member, if it has.
    pub fn retired(&self) -> Option<String> {
        retired_logs(&self.path).into_iter().next()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::base::types::object::Profile;
    use crate::node::datadir::{NodeFile, Phase};

    #[test]
    fn of_the_logs_that_are_moved_aside_the_first_and_the_last_are_kept() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        assert_eq!(dir.retired(), None);
        for (time, kept) in [(17, vec![17]), (19, vec![17, 19]), (12, vec![17, 20])] {
            std::fs::create_dir(dir.raft()).unwrap();
            std::fs::write(dir.raft().join("wal-00000001"), time.to_string()).unwrap();
            let aside = dir.retire(time).unwrap();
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
        // Cut off after the first file.
        std::fs::create_dir(dir.raft().join("removed-8.part")).unwrap();
        std::fs::write(dir.raft().join("removed-8.part/wal-00000001"), "log").unwrap();
        std::fs::write(dir.raft().join("wal-00000002"), "log").unwrap();
        drop(dir);
        let dir = DataDir::open(root.path()).unwrap();
        assert_eq!(dir.retired().as_deref(), Some("raft/removed-8"));
        assert_eq!(std::fs::read_dir(dir.raft().join("removed-8")).unwrap().count(), 2);
    }
}
