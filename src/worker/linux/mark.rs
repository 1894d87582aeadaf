//! Marks the descendants of a process, so that they are found after they have left its session and lost their parent.
//!
//! In a container such a daemon becomes a child of process 1, and no subreaper outside sees it. The mark is a unique, huge
//! value of `RLIMIT_LOCKS`, which Linux has not enforced since 2.4.25. Unlike a variable it outlasts `env -i` and a new process
//! title, and unlike a cgroup it needs nothing of the runtime. It confines nothing: a program can reset it.

use rustix::process::{Resource, Rlimit, setrlimit};

use super::procfs::{self, ProcessId};
use crate::base::sys::entropy::{Entropy as _, OsEntropy};

#[derive(Clone, Copy, Debug)]
pub struct Mark(u64);

impl Mark {
    /// Marks the children that this process starts from now on. `None` if it may not raise the limit.
    pub fn set() -> Option<Self> {
        let value = (1 << 62) | (OsEntropy.next_u64() >> 2);
        setrlimit(Resource::Locks, Rlimit { current: Some(value), maximum: None }).ok().map(|()| Self(value))
    }

    /// The live processes with the mark, except this one.
    pub fn processes(self) -> impl Iterator<Item = ProcessId> {
        let value = self.0.to_string();
        let others = procfs::processes().filter(|stat| !stat.is_zombie && stat.id.pid != procfs::own_pid());
        others.map(|stat| stat.id).filter(move |process| {
            std::fs::read_to_string(format!("/proc/{}/limits", process.pid)).is_ok_and(|all| all.contains(&value))
        })
    }
}
