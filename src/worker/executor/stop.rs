//! The timing of a stop. A task first leaves the balancers and drains its connections, then gets its stop signal, and is
//! killed after its grace period.

use std::time::Duration;

/// The longest wait for connections. Only a requested stop may exceed the default: the connections of an unhealthy task may
/// hang, and would delay its replacement.
pub fn drain_limit(limit_ms: Option<u64>, is_requested: bool) -> Duration {
    let limit = limit_ms.map_or(DEFAULT_DRAIN_LIMIT, Duration::from_millis);
    if is_requested { limit } else { limit.min(DEFAULT_DRAIN_LIMIT) }
}

/// The time until the next look at the connections. It grows, because the kernel visits every socket for each look.
pub fn drain_pause(waited: Duration) -> Duration {
    (waited / 20).clamp(Duration::from_millis(10), Duration::from_millis(500))
}

/// Time for the other nodes to drop a task. They learn of its stop at about the same time as this node.
pub const SHORTEST_DRAIN: Duration = Duration::from_millis(100);

/// The longest wait for connections, unless the service sets another.
pub const DEFAULT_DRAIN_LIMIT: Duration = Duration::from_secs(2);

pub const DEFAULT_STOP_GRACE_MS: u64 = 10_000;

/// Nodes do not confirm that they have dropped a task, so it always waits this long. Swarm waits as long.
pub const OVERLAY_DRAIN: Duration = Duration::from_secs(2);
