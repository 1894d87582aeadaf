//! Rate limits for writing and sending snapshots. All peers share one limit for sending.
//!
//! Flow control already limits a transfer to the receiver's speed. On a single-board computer, that speed still takes
//! disk, CPU and network from heartbeats and the log. Writing a local snapshot competes with the log on any machine,
//! and is rarely urgent ([`WritePacer`]). This module reads no clock.

use std::time::Duration;

use skep_base::sys::time::Instant;
use skep_base::types::api::RaftReport;
use skep_base::types::object::Profile;
use skep_base::types::{Index, MemberRole};

const MIB: u64 = 1 << 20;
/// The burst size is one second's worth of bytes divided by this.
const BURSTS_PER_S: u64 = 20;
/// Sending resumes once this many bytes are available, to avoid frequent wake-ups.
const QUANTUM: u64 = 256 << 10;
/// Clients count as idle when the log is fully committed and has not grown for this long.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// A token bucket that counts bytes.
#[derive(Debug)]
pub struct Pace {
    bytes_per_s: u64,
    /// The bytes available as of `at`.
    saved: u64,
    at: Option<Instant>,
}

impl Pace {
    /// The limit for sending snapshots. On fast machines, it is far above the throughput of disk and TLS.
    pub const fn of(profile: Profile) -> Self {
        Self::new(match profile {
            Profile::Lan | Profile::Wan => 256 * MIB,
            Profile::Sdcard => 16 * MIB,
        })
    }

    /// The limit for writing a snapshot in the background.
    const fn of_writing(profile: Profile) -> Self {
        Self::new(match profile {
            Profile::Lan | Profile::Wan => 64 * MIB,
            Profile::Sdcard => 8 * MIB,
        })
    }

    const fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s, saved: 0, at: None }
    }

    const fn burst(&self) -> u64 {
        let burst = self.bytes_per_s / BURSTS_PER_S;
        if burst > QUANTUM { burst } else { QUANTUM }
    }

    /// Adds the bytes that have accrued until `now`, and returns how many may be sent.
    pub fn refill(&mut self, now: Instant) -> u64 {
        let Some(at) = self.at else {
            self.at = Some(now);
            self.saved = self.burst();
            return self.saved;
        };
        let earned = now.since(at).as_nanos() * u128::from(self.bytes_per_s) / 1_000_000_000;
        // Leave `at` unchanged until a whole byte has accrued, so that short intervals add up.
        if earned > 0 {
            let earned = u64::try_from(earned).unwrap_or(u64::MAX);
            self.at = Some(now);
            self.saved = self.saved.saturating_add(earned).min(self.burst());
        }
        self.saved
    }

    /// Whether a chunk of `bytes` may be sent, as of the last [`Self::refill`]. A chunk larger than [`QUANTUM`] needs
    /// only that much room.
    pub fn has_room(&self, bytes: u64) -> bool {
        self.saved >= bytes.min(QUANTUM)
    }

    /// Deducts bytes that were sent.
    pub const fn spend(&mut self, bytes: u64) {
        self.saved = self.saved.saturating_sub(bytes);
    }

    /// When [`QUANTUM`] bytes will be available.
    pub fn ready_at(&self, now: Instant) -> Instant {
        let missing = QUANTUM.saturating_sub(self.saved);
        // Round up: a caller that woke too early would find no room, and spin.
        let nanos = (u128::from(missing) * 1_000_000_000).div_ceil(u128::from(self.bytes_per_s));
        self.at.unwrap_or(now) + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// Chooses the pace for each chunk of a manager's own snapshot.
///
/// A new member accepts only a snapshot made after it joined, so it waits for the leader to write one. That snapshot is
/// written as fast as it may be sent, but only while no client writes, because full speed would delay writes.
#[derive(Debug)]
pub struct WritePacer {
    background: Pace,
    urgent: Pace,
    /// The log's last index, and when write activity was last seen.
    last: (Index, Instant),
}

impl WritePacer {
    pub fn of(profile: Profile) -> Self {
        Self { background: Pace::of_writing(profile), urgent: Pace::of(profile), last: Default::default() }
    }

    /// The rate limit for the next chunk, given raft's current report.
    pub fn pace(&mut self, now: Instant, report: &RaftReport) -> &mut Pace {
        // Uncommitted entries count as activity: the log also stops growing while all writers wait for a slow disk.
        if report.last != self.last.0 || report.commit < report.last {
            self.last = (report.last, now);
        }
        if now.since(self.last.1) >= IDLE_AFTER && has_newcomer(report) {
            &mut self.urgent
        } else {
            &mut self.background
        }
    }
}

/// Whether this manager leads and has a reachable learner with an empty log.
fn has_newcomer(report: &RaftReport) -> bool {
    let has_nothing = |id| report.progress.iter().any(|progress| progress.raft_id == id && progress.matched.0 == 0);
    let mut learners = report.members.iter().filter(|member| member.role == MemberRole::Learner);
    learners.any(|learner| has_nothing(learner.raft_id) && report.reachable.contains(&learner.node_id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::api::Progress;
    use skep_base::types::{Member, NodeId, RaftId};

    #[test]
    fn a_snapshot_is_hurried_only_for_a_newcomer_and_while_nobody_writes() {
        let raft_id = RaftId(2);
        let node_id = NodeId(2);
        let awaited = RaftReport {
            last: Index(9),
            commit: Index(9),
            members: vec![Member { raft_id, node_id, addr: "b:1".into(), role: MemberRole::Learner }],
            progress: vec![Progress {
                raft_id,
                matched: Index(0),
                state: "probe".into(),
                heard_ms: Default::default(),
            }],
            reachable: vec![node_id],
            ..crate::manager::assemble::empty_report()
        };
        let is_hurried = |pause: Duration, change: fn(&mut RaftReport)| {
            let mut writing = WritePacer::of(Profile::Lan);
            let mut report = awaited.clone();
            let now = Instant::from_nanos(1_000_000_000);
            writing.pace(now, &report);
            change(&mut report);
            writing.pace(now + pause, &report).bytes_per_s == Pace::of(Profile::Lan).bytes_per_s
        };
        assert!(is_hurried(IDLE_AFTER, |_| {}));
        assert!(!is_hurried(IDLE_AFTER / 2, |_| {}));
        assert!(!is_hurried(IDLE_AFTER, |report| {
            report.last = Index(10);
            report.commit = Index(10);
        }));
        assert!(!is_hurried(IDLE_AFTER, |report| report.commit = Index(8)));
        assert!(!is_hurried(IDLE_AFTER, |report| report.reachable.clear()));
        assert!(!is_hurried(IDLE_AFTER, |report| report.progress.clear()));
        assert!(!is_hurried(IDLE_AFTER, |report| report.progress[0].matched = Index(3)));
        assert!(!is_hurried(IDLE_AFTER, |report| report.members[0].role = MemberRole::Voter));
    }

    /// Sends at the full allowed rate for `seconds`. Returns the bytes sent and the number of wake-ups.
    fn send_for(mut pace: Pace, seconds: u64) -> (u64, u64) {
        let mut now = Instant::from_nanos(1_000_000_000);
        let end = now + Duration::from_secs(seconds);
        let mut sent = 0;
        let mut wakes = 0;
        while now < end {
            let room = pace.refill(now);
            pace.spend(room);
            sent += room;
            wakes += 1;
            let next = pace.ready_at(now);
            assert!(next > now, "the sender would spin");
            now = next;
        }
        (sent, wakes)
    }

    #[test]
    fn bytes_sent_are_bounded_by_the_rate_plus_one_burst() {
        for (profile, mib_per_s) in [(Profile::Lan, 256), (Profile::Wan, 256), (Profile::Sdcard, 16)] {
            let (sent, wakes) = send_for(Pace::of(profile), 10);
            let steady = 10 * mib_per_s * MIB;
            let burst = mib_per_s * MIB / BURSTS_PER_S;
            assert!(sent >= steady && sent <= steady + burst + QUANTUM, "{profile:?}: {sent}");
            assert!(wakes <= steady / QUANTUM + 2, "{profile:?}: {wakes}");
        }
    }

    #[test]
    fn whole_chunks_keep_the_pace_too() {
        let mut pace = Pace::of_writing(Profile::Lan);
        let mut now = Instant::from_nanos(0);
        let mut sent = 0;
        while now < Instant::from_nanos(10_000_000_000) {
            pace.refill(now);
            if pace.has_room(QUANTUM) {
                pace.spend(QUANTUM);
                sent += QUANTUM;
            } else {
                now = pace.ready_at(now);
            }
        }
        let steady = 10 * 64 * MIB;
        assert!(sent >= steady - QUANTUM && sent <= steady + 64 * MIB / BURSTS_PER_S + QUANTUM, "{sent}");
    }

    #[test]
    fn a_pause_saves_no_more_than_a_burst() {
        let mut pace = Pace::of(Profile::Sdcard);
        let now = Instant::from_nanos(0);
        let burst = pace.refill(now);
        pace.spend(burst);
        assert_eq!(pace.refill(now), 0);
        assert_eq!(pace.refill(now + Duration::from_secs(3600)), burst);
    }

    #[test]
    fn time_too_short_for_a_byte_is_not_lost() {
        let mut pace = Pace::new(1000);
        let mut now = Instant::from_nanos(0);
        let burst = pace.refill(now);
        pace.spend(burst);
        for _ in 0..10_000 {
            now = now + Duration::from_micros(100);
            pace.refill(now);
        }
        assert_eq!(pace.refill(now), 1000);
    }
}
