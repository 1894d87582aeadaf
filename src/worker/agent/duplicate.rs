//! What a worker does when another machine holds its node (`manager::dispatcher::takeover`).
//!
//! It stays out until its daemon is restarted. Otherwise it would take the node over at the other machine's next reboot, and
//! start pinned tasks on old data.

use std::time::Duration;

use skep_base::types::Status;

/// Why a worker no longer acts as its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duplicate {
    /// The other machine was there first.
    Refused,
    /// The other machine took the node over while this one did not answer. The swarm has replaced the tasks that run here.
    Displaced,
}

impl Duplicate {
    /// For the log, `skep status` and `skep doctor`. `status` is the manager's refusal.
    pub fn explain(self, status: &Status) -> String {
        let effect = match self {
            Self::Refused => "this machine gets no tasks",
            Self::Displaced => "this machine stops its tasks",
        };
        format!(
            "two machines have one identity, as when a disk was copied: {status}, so {effect}. To make it a node of its \
             own, run `skep uninstall --purge` here (without systemd: `skep leave`, and move the data directory away), \
             and then `skep node add` on a manager. To use it in place of the other machine, stop that one, and restart \
             skep here"
        )
    }
}

/// How often a duplicate tells the leader that it still runs.
pub(super) const REMINDER_PAUSE: Duration = Duration::from_secs(10);
