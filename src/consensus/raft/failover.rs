//! Election timing: repeatable timeouts, and campaigns within milliseconds when the leader's process is gone.
//!
//! With CheckQuorum, a follower ignores vote requests while it knows a leader, so a campaign right after the leader's
//! death gets no answers. A follower therefore *forgets* the leader when all connections to the leader are closed and a
//! redial is refused. This is safe because reads never rely on leases. The follower then campaigns with PreVote, after
//! a delay of one *turn* for each remaining voter with a lower Raft id. The delays differ because simultaneous
//! campaigns split the vote for a dozen ticks.
//!
//! Managers also campaign one after another, without waiting for a timeout, when a majority becomes reachable after a
//! start or an outage. At that point either there is no leader, or the leader makes contact at once.
//!
//! In a split vote (a *duel*), candidates vote for themselves and reject each other, and raft-rs waits for another
//! timeout. Here a rejected candidate that has not won after a few round trips campaigns again, up to a few times per
//! timeout.

use std::time::Duration;

use super::journal::Cause;
use skep_base::codec::digest128;
use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::time::Instant;

/// Maximum retries of a campaign before the next election timeout.
const MAX_RETRIES: u8 = 3;

/// Schedules the campaigns that do not wait for a timeout: after a leader's death, and after a split vote.
#[derive(Debug, Default)]
pub struct Failover {
    /// The last (term, leader) that this member stopped following because the leader's process was gone. That happens
    /// only once per pair.
    forgotten: Option<(u64, u64)>,
    campaign_at: Option<Instant>,
    /// The delay between the campaigns of successive voters (see [`turn`]), as of the last event.
    turn: Duration,
    retries_left: u8,
    /// Why the current series of campaigns began; `None` after a timeout.
    cause: Option<Cause>,
}

impl Failover {
    /// Schedules a campaign after `rank` times the delay `turn`, because the leader's process is gone. Returns true if
    /// the caller must clear the leader in raft-rs.
    pub fn leader_died(&mut self, now: Instant, term: u64, leader: u64, rank: u32, turn: Duration) -> bool {
        if self.forgotten == Some((term, leader)) {
            return false;
        }
        self.forgotten = Some((term, leader));
        self.begin(now + turn * rank, turn, Cause::LeaderGone);
        true
    }

    /// Schedules a campaign because a majority is reachable again and no leader is known. The delay is one `turn`
    /// longer than after a leader's death, so that an existing leader can make contact.
    pub fn majority_returned(&mut self, now: Instant, rank: u32, turn: Duration) {
        if self.campaign_at.is_none() && !planted(Fault::LeaderDeathUnnoticed) {
            self.begin(now + turn * (1 + rank), turn, Cause::MajorityBack);
        }
    }

    fn begin(&mut self, at: Instant, turn: Duration, cause: Cause) {
        self.campaign_at = Some(at);
        self.turn = turn;
        self.retries_left = MAX_RETRIES;
        self.cause = Some(cause);
    }

    /// Whether [`Self::leader_died`] has already handled this leader in this term.
    pub fn has_forgotten(&self, term: u64, leader: u64) -> bool {
        self.forgotten == Some((term, leader))
    }

    /// An election timeout has passed and we have begun to campaign.
    pub const fn timed_out(&mut self) {
        self.campaign_at = None;
        self.retries_left = MAX_RETRIES;
        self.cause = None;
    }

    /// The cause of the scheduled campaign.
    pub fn cause(&self) -> Cause {
        self.cause.unwrap_or(Cause::Refused)
    }

    /// Schedules a retry after a rejected vote request, most likely a split vote. Other votes, or a new leader's first
    /// message, may still be in flight. The retry therefore waits a third of `turn` (one round trip and one sync), plus
    /// a delay derived from `jitter`.
    pub fn duel_lost(&mut self, now: Instant, turn: Duration, jitter: u64) {
        if planted(Fault::LostDuelWaits) {
            return;
        }
        let at = now + turn * (16 + (jitter % 48) as u32) / 48;
        self.turn = turn;
        if let Some(retry) = &mut self.campaign_at {
            *retry = at.min(*retry);
        } else if self.retries_left > 0 {
            self.retries_left -= 1;
            self.campaign_at = Some(at);
        }
    }

    /// Cancels the scheduled campaign: a leader is known, or this member has voted for another.
    pub fn cancel(&mut self) {
        self.campaign_at = None;
    }

    /// Whether to campaign now. A campaign can also fail without a rejection, so this schedules the next retry if any
    /// is left. `jitter` is called only then, to spread the retries of different candidates.
    pub fn due(&mut self, now: Instant, jitter: impl FnOnce() -> u64) -> bool {
        if self.campaign_at.is_none_or(|at| at > now) {
            return false;
        }
        self.campaign_at = None;
        if self.retries_left > 0 {
            self.retries_left -= 1;
            // Retry after at least two thirds of `turn`. That is two round trips and two syncs, which decide most
            // campaigns.
            self.campaign_at = Some(now + self.turn * (32 + (jitter() % 64) as u32) / 48);
        }
        true
    }

    /// When to call [`Failover::due`] next.
    pub const fn deadline(&self) -> Option<Instant> {
        self.campaign_at
    }
}

/// The delay between the campaigns of successive voters after their leader's death: long enough for one to win before
/// the next begins. `rtt_us` and `sync_us` are the slowest known round trip and disk sync.
///
/// Retries after a split vote are spread over about the same time, so that one candidate usually wins before the next
/// begins.
pub fn turn(rtt_us: u64, sync_us: u64) -> Duration {
    Duration::from_millis(30).max(Duration::from_micros(3 * (rtt_us + sync_us))).min(Duration::from_secs(1))
}

/// A deterministic election timeout in the range `ticks..2 * ticks`.
pub fn election_timeout(seed: u64, id: u64, term: u64, role: u8, ticks: usize) -> usize {
    ticks + (spread(seed, id, term, role) % ticks as u64) as usize
}

/// Caches the election timeout, which is set after every step but changes only a few times per term.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timeout {
    of: (u64, u8, usize),
    ticks: usize,
}

impl Timeout {
    /// Returns [`election_timeout`], cached until an argument changes. `seed` and `id` must not change.
    pub fn get(&mut self, seed: u64, id: u64, term: u64, role: u8, ticks: usize) -> usize {
        if self.of != (term, role, ticks) || self.ticks == 0 {
            *self = Self { of: (term, role, ticks), ticks: election_timeout(seed, id, term, role, ticks) };
        }
        self.ticks
    }
}

/// A deterministic pseudo-random number that differs between members and terms.
pub fn spread(seed: u64, id: u64, term: u64, salt: u8) -> u64 {
    if planted(Fault::SameElectionTimeouts) {
        return 0;
    }
    digest128(&[&seed.to_le_bytes(), &id.to_le_bytes(), &term.to_le_bytes(), &[salt]]) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn a_leader_is_forgotten_once_and_a_duel_is_tried_again_three_times() {
        let mut failover = Failover::default();
        assert!(failover.leader_died(at(0), 3, 1, 1, Duration::from_millis(30)));
        assert!(!failover.leader_died(at(1), 3, 1, 1, Duration::from_millis(30)));
        assert!(!failover.due(at(29), || 0));
        let mut campaigns = Vec::new();
        for ms in 30..300 {
            if failover.due(at(ms), || 8) {
                campaigns.push(ms);
            }
        }
        assert_eq!(campaigns, [30, 55, 80, 105]);
    }

    #[test]
    fn a_refused_candidate_retries_quickly_at_most_three_times_per_timeout() {
        let turn = Duration::from_millis(30);
        let mut failover = Failover::default();
        failover.duel_lost(at(0), turn, 0);
        assert_eq!(failover.deadline(), None, "nothing began here");
        for began in [1000, 2000] {
            failover.timed_out();
            for duel in 0..3 {
                let refused = began + 12 * duel;
                failover.duel_lost(at(refused), turn, 0);
                failover.duel_lost(at(refused + 1), turn, 16);
                assert!(!failover.due(at(refused + 9), || 0), "the first refusal counts");
                assert!(failover.due(at(refused + 10), || 0));
            }
            assert_eq!(failover.deadline(), None);
            failover.duel_lost(at(began + 500), turn, 0);
            assert_eq!(failover.deadline(), None, "enough until the next timeout");
        }
    }

    #[test]
    fn timeouts_repeat_and_stay_in_bounds() {
        for term in 0..100 {
            let timeout = election_timeout(7, 2, term, 0, 10);
            assert!((10..20).contains(&timeout));
            assert_eq!(timeout, election_timeout(7, 2, term, 0, 10));
        }
        let mut kept = Timeout::default();
        for (term, role, ticks) in [(1, 0, 10), (1, 0, 10), (1, 1, 10), (2, 1, 10), (2, 1, 50), (1, 0, 10)] {
            assert_eq!(kept.get(7, 2, term, role, ticks), election_timeout(7, 2, term, role, ticks));
        }
    }
}
