//! Removes the locks that dead or cancelled runs of restic have left in a repository.

use std::time::Duration;

use super::{Repository, other, words};
use crate::restic::contents::is_id;
use crate::restic::locks::{self, Lock};
use crate::restic::program::Restic;
use crate::restic::run::Call;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::workload::backup::Fault;

impl Restic {
    /// If the job was cancelled, removes the locks that its stopped runs of restic have left behind.
    ///
    /// Only this node can remove such a lock before it is 30 minutes old. But a move cancels a backup, and the part's
    /// next job then runs on another node.
    pub fn unlock_after_cancellation(mut self) {
        if !(self.is_cancelled)() {
            return;
        }
        self.is_cancelled = Box::new(|| false);
        let deadline = monotonic() + UNLOCK_TIMEOUT;
        let parts = std::mem::take(&mut *lock(&self.interrupted_parts));
        for part in parts {
            let result = self.repository(&part).and_then(|repository| repository.remove_own_locks(deadline));
            if let Err(fault) = result {
                warn!("a lock of the cancelled job may stay in {part}: {}", fault.message);
            }
        }
    }
}

impl Repository<'_> {
    /// Removes the locks of dead restic processes, if that is safe. Returns whether another attempt to lock the
    /// repository may succeed.
    pub(super) fn clear_stale_locks(&self, deadline: Option<Instant>) -> Result<bool, Fault> {
        match self.read_locks(deadline)? {
            Some(locks) if !locks.is_empty() => self.unlock_if_safe(&locks, deadline),
            // The lock that was in the way may be gone.
            _ => Ok(true),
        }
    }

    /// Removes the locks that this node's restic has left behind. Fails if one of them may stay.
    fn remove_own_locks(&self, deadline: Instant) -> Result<(), Fault> {
        // After a move, the new node already runs a job in this repository, and its locks come and go. Once the
        // deadline has passed, reading fails.
        let locks = loop {
            if let Some(locks) = self.read_locks(Some(deadline))? {
                break locks;
            }
        };
        let hostname = locks::hostname();
        let has_own_lock = locks.iter().any(|lock| lock.hostname == hostname && self.has_run(lock.pid));
        if has_own_lock && !self.unlock_if_safe(&locks, Some(deadline))? {
            return Err(other(format!("another process on a machine named {hostname} may hold a lock")));
        }
        Ok(())
    }

    /// Reads all locks of the repository. Returns `None` if a listed lock is gone or unreadable, which means that its
    /// owner has just renewed or removed it.
    fn read_locks(&self, deadline: Option<Instant>) -> Result<Option<Vec<Lock>>, Fault> {
        let read_lock = |id: &str| {
            let arguments = words(&["cat", "lock", id, "--no-lock"]);
            let call = Call { arguments, forbids_retries: true, deadline, ..Call::default() };
            let ended = self.succeed(&call, &mut |_| {}).ok()?;
            serde_json::from_slice(&ended.output).ok()
        };
        let call = Call { arguments: words(&["list", "locks", "--no-lock"]), deadline, ..Call::default() };
        let lock_list = self.succeed(&call, &mut |_| {})?.output;
        Ok(String::from_utf8_lossy(&lock_list).lines().filter(|line| is_id(line)).map(read_lock).collect())
    }

    /// Runs `restic unlock` if that is useful and safe for these locks. Returns whether it has run.
    fn unlock_if_safe(&self, locks: &[Lock], deadline: Option<Instant>) -> Result<bool, Fault> {
        let is_own_and_gone = |pid| self.has_run(pid) && locks::is_unused(pid);
        if !locks::may_unlock(locks, &locks::hostname(), wall_ms().cast_signed(), is_own_and_gone) {
            return Ok(false);
        }
        self.succeed(&Call { arguments: words(&["unlock"]), deadline, ..Call::default() }, &mut |_| {})?;
        Ok(true)
    }

    /// Whether this node has run a restic with this pid that may have left a lock in the repository.
    fn has_run(&self, pid: u32) -> bool {
        self.restic.scratch.run_note(&self.part, pid).is_some_and(|note| note.exists())
    }
}

/// How long a cancelled job may take to remove its locks. The node's next job waits meanwhile.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(15);
