//! What the managers and a node agree on about its session and its certificate.

use std::time::Duration;

use super::Status;
use super::object::Profile;
use super::workload::wording::refusals::RefusalCause;

/// The default heartbeat period, as in SwarmKit.
pub const VOUCH: Duration = Duration::from_secs(5);

/// A worker that no manager has vouched for in this many rounds in a row is down. If its manager loses power, the worker
/// notices after 15 s and connects to another, whose next report may be a round away: 28 s in all.
pub const MISSED: u32 = 6;

/// A node that was granted a lease is not marked down for so long, also by the next leader. It does not depend on the heartbeat
/// period, which can be shortened while a lease lasts.
pub const LEASE: Duration = Duration::from_secs(3);

/// Returns the length of a lease in a swarm with this profile. The profile never changes, so every leader honours the length
/// that any manager has stated.
///
/// A start takes two calls within one lease. Each crosses up to three links: to the node's manager, to the leader, and to a
/// majority. At 2 s for each round trip, that makes 12 s.
pub const fn lease_length(profile: Profile) -> Duration {
    match profile {
        Profile::Wan | Profile::Sdcard => Duration::from_secs(15),
        _ => LEASE,
    }
}

/// Returns the time between two heartbeats of a node.
///
/// A manager of any release vouches for a node for one period after its last heartbeat, so the next one leaves a little early.
/// A late one does no harm, because the leader waits for [`MISSED`] rounds.
pub fn heartbeat_interval(period: Duration) -> Duration {
    period - (period / 2).min(Duration::from_millis(500))
}

/// The longest time for which a connection can be idle before a keepalive probe (`MAX_TCP_KEEPIDLE` in Linux).
pub const LONGEST_KEEPALIVE_IDLE: Duration = Duration::from_secs(32_767);

/// The message of the status that [`is_forgotten`] recognises.
pub const FORGOTTEN: &str = "the request is too old to tell whether it was carried out";

/// Whether a certificate request is too old for its outcome to be known. Repeating it with the same id cannot succeed.
pub fn is_forgotten(status: &Status) -> bool {
    RefusalCause::of(status) == Some(RefusalCause::ForgottenRequest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_leaves_before_its_period_is_over() {
        let intervals =
            [100, 1000, 2500, 5000, 600_000].map(|ms| heartbeat_interval(Duration::from_millis(ms)).as_millis());
        assert_eq!(intervals, [50, 500, 2000, 4500, 599_500]);
    }
}
