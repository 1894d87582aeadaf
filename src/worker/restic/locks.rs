//! Decides whether `restic unlock` may run.
//!
//! That command removes each lock that is 30 minutes old. For a younger lock with this machine's hostname, it sends
//! SIGHUP to the lock's pid, and removes the lock if there is no such process (restic's
//! `internal/repository/lock_file.go` and `lock_file_unix.go`).
//!
//! That is not always safe. The pid may have been reused by a task, which would get the signal. Or the lock may come
//! from another machine with the same hostname. So skep runs the command only if each young lock with this hostname was
//! made by this node's restic, and its pid is now unused.
//!
//! A young lock of another machine always stays. A lock names only a hostname and a pid, and skep cannot know that such
//! a process has ended: a node that is down, retired or from before a restore may still reach the repository. A backup
//! beside a prune that has lost its lock can refer to data that the prune then deletes.

use serde::Deserialize;

use super::contents::time_ms;

/// A lock in a repository, as `restic cat lock` prints it.
#[derive(Clone, Debug, Deserialize)]
pub struct Lock {
    pub time: String,
    pub hostname: String,
    pub pid: u32,
}

/// Whether `restic unlock` is both useful and safe: it would remove at least one of the locks, and signal no process.
/// `is_own_and_gone(pid)` must return whether this node has run restic with that pid, and no process has the pid now.
pub fn may_unlock(locks: &[Lock], hostname: &str, now_ms: i64, is_own_and_gone: impl Fn(u32) -> bool) -> bool {
    let mut would_remove_lock = false;
    for lock in locks {
        let is_stale = time_ms(&lock.time).is_some_and(|locked_ms| now_ms - locked_ms > STALE_MS);
        if is_stale {
            would_remove_lock = true;
        } else if lock.hostname == hostname {
            // restic would send a signal to this pid, and remove the lock if there is no such process.
            if !is_own_and_gone(lock.pid) {
                return false;
            }
            would_remove_lock = true;
        }
    }
    would_remove_lock
}

/// Returns the name that restic writes into the locks of this machine.
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Whether no process has this pid.
pub fn is_unused(pid: u32) -> bool {
    let pid = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw);
    pid.is_some_and(|pid| rustix::process::test_kill_process(pid) == Err(rustix::io::Errno::SRCH))
}

/// The age from which restic treats a lock as stale (`staleLockTimeout` in restic's
/// `internal/repository/lock_file.go`).
const STALE_MS: i64 = 30 * 60_000;
