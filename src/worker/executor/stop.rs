//! The timing of a stop. A task first leaves the balancers and drains its connections, then gets its stop signal, and is
//! killed after its grace period.

use std::time::Duration;

use skep_base::sys::time::Instant;

/// The longest wait for connections. Only a requested stop may exceed the default: the connections of an unhealthy task may
/// hang, and would delay its replacement.
pub fn drain_limit(limit_ms: Option<u64>, is_requested: bool) -> Duration {
    let limit = limit_ms.map_or(DEFAULT_DRAIN_LIMIT, Duration::from_millis);
    if is_requested { limit } else { limit.min(DEFAULT_DRAIN_LIMIT) }
}

/// From when a task gets no new connections. Its drain began at `since`, and by itself must last for `wait`. `dropped_at` is when
/// all nodes of its overlays were known to have dropped it. The margin after that is for a client that has just resolved its name,
/// and for the proxies of the nodes that are on none of its overlays.
pub fn quiet_at(since: Instant, wait: Duration, dropped_at: Option<Instant>) -> Instant {
    dropped_at.map_or(since + wait, |dropped_at| (dropped_at.max(since) + MARGIN).min(since + wait))
}

/// The time until the next look at the connections. It grows, because the kernel visits every socket for each look.
pub fn drain_pause(waited: Duration) -> Duration {
    (waited / 20).clamp(Duration::from_millis(10), Duration::from_millis(500))
}

/// Time for the other nodes to drop a task. They learn of its stop 20 ms after this node, and then have the [`MARGIN`].
pub const SHORTEST_DRAIN: Duration = Duration::from_millis(120);
/// Also the time for which a task must have had no connection.
pub const MARGIN: Duration = Duration::from_millis(100);

/// The longest wait for connections, unless the service sets another.
pub const DEFAULT_DRAIN_LIMIT: Duration = Duration::from_secs(2);

pub const DEFAULT_STOP_GRACE_MS: u64 = 10_000;

/// The wait of a task on an overlay for a node that does not confirm that it has dropped the task. Swarm always waits as long.
pub const OVERLAY_DRAIN: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmations_shorten_the_wait_on_an_overlay_and_never_lengthen_it() {
        let at = |ms| Instant::default() + Duration::from_millis(ms);
        let check = |dropped_ms: Option<u64>| quiet_at(at(1000), OVERLAY_DRAIN, dropped_ms.map(at));
        assert_eq!([None, Some(0), Some(1030), Some(2990)].map(check), [3000, 1100, 1130, 3000].map(at));
    }
}
