//! The known failures: faults of skep that a life goes on past. Each run prints all of them.
//!
//! A judge is never relaxed to excuse skep. A fault that stays gets an entry here, and its fix removes the entry.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownFailure {
    pub name: &'static str,
    pub summary: &'static str,
    /// The fault cannot show in so many first seconds of its step. A request that fails then has another cause.
    pub after_s: u64,
}

pub const ALL: &[KnownFailure] = &[TASK_WITHOUT_DAEMON, DATA_WITHOUT_DAEMON];

pub const TASK_WITHOUT_DAEMON: KnownFailure = KnownFailure {
    name: "task-without-daemon",
    summary: "when a node without a daemon is declared down, its working task loses its visitors before another serves",
    after_s: DOWN_S,
};

pub const DATA_WITHOUT_DAEMON: KnownFailure = KnownFailure {
    name: "data-without-daemon",
    summary: "when a node without a daemon is declared down, its working task with pinned data gets no traffic from other \
              nodes, and a site that the node itself still serves is reported as down",
    after_s: DOWN_S,
};

/// A node is declared down at least 30 s after its last heartbeat, and sends one every 5 s.
const DOWN_S: u64 = 25;
