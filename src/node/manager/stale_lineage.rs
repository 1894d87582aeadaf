//! Decides what a member does when a recovery or restore elsewhere has superseded its lineage.
//!
//! Managers of the newer lineage reject the member. That alone does not stop it: a recovery on the minority side of a
//! partition must not stop a swarm that is healthy or only restarting. The member reports the rejection and keeps
//! running. It stops only after being both leaderless and rejected for longer than a reboot or a network repair takes.
//! Its tasks may have successors, and so stop much sooner ([`tasks_patience`]). What it has resumed after a boot stops at the
//! first rejection (`TaskManager::set_turned_away`).
//! The newer lineage reports the members that it rejects, because most of them together are a second swarm.
//! This module reads no clock and does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_base::sys::time::Instant;
use skep_base::types::NodeId;
use skep_base::types::object::Profile;
use skep_consensus::raft::Timing;
use skep_manager::control::{CLEAR_NODE, OUTLIVED};

/// A member stops after being both leaderless and rejected for this long.
const STOP_AFTER: Duration = Duration::from_secs(600);
/// Each peer's rejection is logged at most once in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A rejection expires after this time. A live peer repeats it sooner, because connections are redialled.
const REJECTION_TTL: Duration = Duration::from_secs(180);

/// Returns how long a rejected member keeps its tasks without a leader. An ordinary election is long over by then.
pub fn tasks_patience(profile: Profile) -> Duration {
    let timing = Timing::of(profile);
    Duration::from_millis(4 * timing.tick_ms * timing.election_ticks as u64).max(Duration::from_secs(30))
}

/// Tracks rejections by managers of a newer lineage.
#[derive(Debug, Default)]
pub struct StaleLineage {
    /// Since when the member has been both leaderless and rejected.
    since: Option<Instant>,
    /// When each peer's rejection was last logged.
    logged: BTreeMap<Option<NodeId>, Instant>,
    /// The time and message of the last rejection.
    last_rejection: Option<(Instant, String)>,
}

/// How a member reacts to a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// Log the rejection and keep running.
    Log,
    /// Keep running without logging.
    Continue,
    /// Stop: the member's lineage has no majority left.
    Stop,
}

impl StaleLineage {
    /// Records that `peer` rejected this node's lineage with the message `why`. `leaderless` is the time without a
    /// leader.
    pub fn rejected(&mut self, now: Instant, peer: Option<NodeId>, why: &str, leaderless: Duration) -> Reaction {
        let before = self.last_rejection.replace((now, why.to_owned()));
        // Restart the timer if there is a leader, or if the previous rejection has expired.
        if leaderless.is_zero() || before.is_some_and(|(at, _)| now.since(at) >= REJECTION_TTL) {
            self.since = None;
        }
        let since = *self.since.get_or_insert(now);
        if leaderless >= STOP_AFTER && now.since(since) >= STOP_AFTER {
            return Reaction::Stop;
        }
        if self.logged.get(&peer).is_some_and(|at| now.since(*at) < LOG_INTERVAL) {
            return Reaction::Continue;
        }
        self.logged.insert(peer, now);
        Reaction::Log
    }

    /// The warning for `skep status`, until the last rejection expires.
    pub fn notice(&self, now: Instant) -> Option<String> {
        let (_, why) = self.last_rejection.as_ref().filter(|(at, _)| now.since(*at) < REJECTION_TTL)?;
        Some(format!(
            "{OUTLIVED}: {why}; to use that swarm, stop the node's tasks (`skep shim --stop --data-dir DIR`), move \
             this data directory away and join it; otherwise stop its managers"
        ))
    }
}

/// Tracks the managers of a former lineage that this manager rejects.
#[derive(Debug, Default)]
pub struct FormerManagers {
    /// When each was last rejected, and its address.
    rejected: BTreeMap<NodeId, (Instant, String)>,
}

impl FormerManagers {
    pub fn rejected(&mut self, now: Instant, node: NodeId, address: &str) {
        self.rejected.retain(|_, (at, _)| now.since(*at) < REJECTION_TTL);
        self.rejected.insert(node, (now, address.to_owned()));
    }

    /// Notes that a manager of this lineage has the address now, so that nobody is told to clear its machine.
    pub fn replaced(&mut self, address: &str) {
        self.rejected.retain(|_, (_, former)| former != address);
    }

    /// The warning for `skep status`, until the last rejection expires.
    pub fn notice(&self, now: Instant) -> Option<String> {
        let recent = self.rejected.values().filter(|(at, _)| now.since(*at) < REJECTION_TTL);
        let mut addresses: Vec<&str> = recent.map(|(_, address)| address.as_str()).collect();
        addresses.sort_unstable();
        let who = match addresses[..] {
            [] => return None,
            [one] => format!("a manager from before the recovery or restore runs at {one}"),
            _ => format!("managers from before the recovery or restore run at {}", addresses.join(" and ")),
        };
        Some(format!(
            "{who}; if most of those managers run, they are a second swarm with the old data; clear each such machine \
             with `{CLEAR_NODE}`, and join it as a new node"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHY: &str = "node x belongs to a former history of this swarm";

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    /// Rejects the member every 30 seconds from `from` to `to`, with no leader since `leaderless`. Returns the last
    /// reaction.
    fn rejected(stale_lineage: &mut StaleLineage, from: u64, to: u64, leaderless: Option<u64>) -> Reaction {
        let mut last = Reaction::Continue;
        for now in (from..=to).step_by(30) {
            let without = leaderless.map_or(0, |since| now - since);
            last = stale_lineage.rejected(at(now), Some(NodeId(2)), WHY, Duration::from_secs(without));
        }
        last
    }

    #[test]
    fn a_leaderless_member_stops_after_ten_minutes_of_rejections() {
        let mut stale_lineage = StaleLineage::default();
        assert_eq!(rejected(&mut stale_lineage, 1000, 1570, Some(900)), Reaction::Continue);
        assert_eq!(rejected(&mut stale_lineage, 1600, 1600, Some(900)), Reaction::Stop);
        // The member has been rejected for a long time, but has only just lost its leader.
        let mut stale_lineage = StaleLineage::default();
        assert_ne!(rejected(&mut stale_lineage, 0, 3000, None), Reaction::Stop);
        assert_ne!(rejected(&mut stale_lineage, 3030, 3600, Some(3015)), Reaction::Stop);
        assert_eq!(rejected(&mut stale_lineage, 3630, 3630, Some(3015)), Reaction::Stop);
    }

    #[test]
    fn a_leader_that_comes_back_begins_the_count_anew() {
        let mut stale_lineage = StaleLineage::default();
        assert_ne!(rejected(&mut stale_lineage, 0, 570, Some(0)), Reaction::Stop);
        assert_ne!(rejected(&mut stale_lineage, 580, 580, None), Reaction::Stop);
        assert_ne!(rejected(&mut stale_lineage, 600, 1170, Some(590)), Reaction::Stop);
        assert_eq!(rejected(&mut stale_lineage, 1200, 1200, Some(590)), Reaction::Stop);
    }

    #[test]
    fn the_newer_lineage_names_the_former_managers_for_as_long_as_they_call() {
        let mut former = FormerManagers::default();
        assert_eq!(former.notice(at(0)), None);
        former.rejected(at(0), NodeId(3), "c:1");
        former.rejected(at(100), NodeId(2), "b:1");
        assert!(former.notice(at(179)).unwrap().contains("run at b:1 and c:1;"));
        assert!(former.notice(at(180)).unwrap().contains("runs at b:1;"));
        assert_eq!(former.notice(at(280)), None);
        former.replaced("c:1");
        assert!(former.notice(at(179)).unwrap().contains("runs at b:1;"));
    }

    #[test]
    fn an_old_rejection_does_not_count_towards_stopping() {
        let mut stale_lineage = StaleLineage::default();
        assert_ne!(rejected(&mut stale_lineage, 0, 0, None), Reaction::Stop);
        assert_ne!(rejected(&mut stale_lineage, 9000, 9570, Some(8000)), Reaction::Stop);
        assert_eq!(rejected(&mut stale_lineage, 9600, 9600, Some(8000)), Reaction::Stop);
    }

    #[test]
    fn rejections_are_logged_once_a_minute_per_peer_and_their_notice_expires() {
        let mut stale_lineage = StaleLineage::default();
        assert_eq!(stale_lineage.notice(at(5)), None);
        let mut say = |now, peer| stale_lineage.rejected(at(now), Some(NodeId(peer)), WHY, Duration::ZERO);
        assert_eq!(
            [say(5, 1), say(6, 2), say(7, 1), say(64, 1), say(65, 1)].map(|it| it == Reaction::Log),
            [true, true, false, false, true]
        );
        assert!(stale_lineage.notice(at(244)).is_some_and(|notice| notice.contains(WHY)));
        assert_eq!(stale_lineage.notice(at(245)), None);
    }
}
