//! The known failures: faults of skep that a life goes on past. Each run prints all of them.
//!
//! A judge is never relaxed to excuse skep. A fault that stays gets an entry here, and its fix removes the entry.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownFailure {
    pub name: &'static str,
    pub summary: &'static str,
}

pub const ALL: &[KnownFailure] = &[TASK_WITHOUT_DAEMON];

pub const TASK_WITHOUT_DAEMON: KnownFailure = KnownFailure {
    name: "task-without-daemon",
    summary: "when a node without a daemon is declared down, its working task loses its visitors before another serves",
};
