//! The timing of a stop. A task first leaves the balancers and drains its connections, then gets its stop signal, and is
//! killed after its grace period.

use std::time::Duration;

/// Time for the other nodes to drop a task. They learn of its stop at about the same time as this node.
pub const SHORTEST_DRAIN: Duration = Duration::from_millis(100);

pub const LONGEST_DRAIN: Duration = Duration::from_secs(2);

pub const DEFAULT_STOP_GRACE_MS: u64 = 10_000;

/// Nodes do not confirm that they have dropped a task, so it gets the longest wait. Swarm waits as long.
pub const OVERLAY_DRAIN: Duration = Duration::from_secs(2);
