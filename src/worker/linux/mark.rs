//! Marks the descendants of a process, so that they are found after they have left its session and lost their parent.
//!
//! In a container such a daemon becomes a child of process 1, and no subreaper outside sees it. The mark is a unique, huge
//! value of `RLIMIT_LOCKS`, which Linux has not enforced since 2.4.25. Unlike a variable it outlasts `env -i` and a new process
//! title, and unlike a cgroup it needs nothing of the runtime. It confines nothing: a program can reset it.
//! A 32-bit kernel stores no such value, so nothing is found there.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{Resource, Rlimit, setrlimit};

use super::procfs::{self, ProcessId};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

impl Mark {
    /// Marks the children that this process starts from now on. `None` if it may not raise the limit.
    pub fn set() -> Option<Self> {
        let mark = Self::of_number(OsEntropy.next_u64());
        mark.apply().ok().map(|()| mark)
    }

    /// Returns the mark of the health checks of the task in `dir`.
    ///
    /// It is computed, so that a check writes no file and the next shim still finds the check. The inode counts instead of
    /// the task's id, because a copy of the data directory has the same ids. Other versions must compute the same value.
    pub fn of_probes(dir: &Path) -> Option<Self> {
        let metadata = fs::metadata(dir).ok()?;
        Some(Self::of_number(metadata.dev().wrapping_mul(DEVICE_FACTOR).wrapping_add(metadata.ino())))
    }

    /// Marks the calling process and its future children. Neither allocates nor locks.
    pub fn apply(self) -> rustix::io::Result<()> {
        setrlimit(Resource::Locks, Rlimit { current: Some(self.0), maximum: None })
    }

    /// The live processes with the mark, except this one.
    pub fn processes(self) -> impl Iterator<Item = ProcessId> {
        marked_processes().remove(&self).into_iter().flatten()
    }

    const fn of_number(number: u64) -> Self {
        Self(LOWEST | (number % LOWEST))
    }

    fn of_process(pid: i32) -> Option<Self> {
        let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
        let columns = limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?;
        let soft_limit: u64 = columns.split_ascii_whitespace().next()?.parse().ok()?;
        (soft_limit >= LOWEST).then_some(Self(soft_limit))
    }
}

/// Returns the live processes that have a mark, except this one. It reads the limits of every process of the machine.
pub fn marked_processes() -> BTreeMap<Mark, Vec<ProcessId>> {
    let mut marked: BTreeMap<Mark, Vec<ProcessId>> = BTreeMap::new();
    for stat in procfs::processes() {
        if stat.is_zombie || stat.id.pid == procfs::own_pid() {
            continue;
        }
        if let Some(mark) = Mark::of_process(stat.id.pid) {
            marked.entry(mark).or_default().push(stat.id);
        }
    }
    marked
}

/// Every mark lies between this number and its double.
const LOWEST: u64 = 1 << 62;
/// A large odd number, which keeps the marks of different file systems far apart.
const DEVICE_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
