//! How fast snapshots are written and leave: so many bytes a second, with a short burst, for all peers together.
//!
//! A transfer is bounded by its receiver's credit already, but on a small board even that much takes the disk, the
//! processor and the line from heartbeats and from the log. Writing one's own snapshot takes the disk from the log
//! everywhere, and is seldom in a hurry ([`Writing`]). A token bucket; it reads no clock.

use std::time::Duration;

use crate::base::sys::time::Instant;
use crate::base::types::api::RaftReport;
use crate::base::types::object::Profile;
use crate::base::types::{Index, MemberRole};

const MIB: u64 = 1 << 20;
/// What may be sent at once after a pause, as a part of a second.
const BURST: u64 = 20;
/// Sending begins again once so much may be sent: a wake-up for every byte would cost more than it saves.
const QUANTUM: u64 = 256 << 10;
/// Nobody writes, if the log has not grown for so long and all of it is committed.
const QUIET: Duration = Duration::from_millis(100);

/// A bucket that fills by the clock and is emptied by what is sent.
#[derive(Debug)]
pub struct Pace {
    bytes_per_s: u64,
    /// What may be sent, as of `at`.
    saved: u64,
    at: Option<Instant>,
}

impl Pace {
    /// A profile's pace. A fast network is not held back: the limit is far above what disk and TLS give on such machines.
    pub const fn of(profile: Profile) -> Self {
        Self::new(match profile {
            Profile::Lan | Profile::Wan => 256 * MIB,
            Profile::Sdcard => 16 * MIB,
        })
    }

    /// The pace at which a manager writes a snapshot of its own beside its other work.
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
        let burst = self.bytes_per_s / BURST;
        if burst > QUANTUM { burst } else { QUANTUM }
    }

    /// How many bytes may be sent now.
    pub fn room(&mut self, now: Instant) -> u64 {
        let Some(at) = self.at else {
            (self.at, self.saved) = (Some(now), self.burst());
            return self.saved;
        };
        let earned = now.since(at).as_nanos() * u128::from(self.bytes_per_s) / 1_000_000_000;
        // What has not earned a byte yet stays on the clock.
        if earned > 0 {
            let earned = u64::try_from(earned).unwrap_or(u64::MAX);
            (self.at, self.saved) = (Some(now), self.saved.saturating_add(earned).min(self.burst()));
        }
        self.saved
    }

    /// Whether a chunk of so many bytes may go now. What is larger than a quantum goes like one.
    pub fn has_room(&mut self, now: Instant, bytes: u64) -> bool {
        self.room(now) >= bytes.min(QUANTUM)
    }

    /// So many bytes were sent, at most the room.
    pub const fn spend(&mut self, bytes: u64) {
        self.saved = self.saved.saturating_sub(bytes);
    }

    /// When there is room again that is worth a wake-up.
    pub fn ready_at(&self, now: Instant) -> Instant {
        let missing = QUANTUM.saturating_sub(self.saved);
        // Rounded up: a moment too early there is no room yet, and whoever waits would ask again at once.
        let nanos = (u128::from(missing) * 1_000_000_000).div_ceil(u128::from(self.bytes_per_s));
        self.at.unwrap_or(now) + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// Chooses the pace for each chunk of a manager's own snapshot.
///
/// A new member accepts only a snapshot made after it joined, so it waits for the leader to write one. That snapshot is
/// written as fast as it may be sent, but only while no client writes, because full speed would delay writes.
#[derive(Debug)]
pub struct Writing {
    leisure: Pace,
    hurry: Pace,
    /// Where the log ends, and since when that is known.
    last: (Index, Instant),
}

impl Writing {
    /// A profile's paces.
    pub fn of(profile: Profile) -> Self {
        Self { leisure: Pace::of_writing(profile), hurry: Pace::of(profile), last: Default::default() }
    }

    /// The pace for the next chunk, by what raft says now.
    pub fn pace(&mut self, now: Instant, report: &RaftReport) -> &mut Pace {
        // A log also stands still while all writers wait for a slow disk.
        if report.last != self.last.0 || report.commit < report.last {
            self.last = (report.last, now);
        }
        if now.since(self.last.1) >= QUIET && has_newcomer(report) { &mut self.hurry } else { &mut self.leisure }
    }
}

/// Whether this manager leads, and a learner that it reaches has nothing yet.
fn has_newcomer(report: &RaftReport) -> bool {
    let has_nothing = |id| report.progress.iter().any(|progress| progress.raft_id == id && progress.matched.0 == 0);
    let mut learners = report.members.iter().filter(|member| member.role == MemberRole::Learner);
    learners.any(|learner| has_nothing(learner.raft_id) && report.reachable.contains(&learner.node_id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::types::api::Progress;
    use crate::base::types::{Member, NodeId, RaftId};

    #[test]
    fn a_snapshot_is_hurried_only_for_a_newcomer_and_while_nobody_writes() {
        let (raft_id, node_id) = (RaftId(2), NodeId(2));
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
            ..crate::node::manager::assemble::empty_report()
        };
        let is_hurried = |pause: Duration, change: fn(&mut RaftReport)| {
            let (mut writing, mut report) = (Writing::of(Profile::Lan), awaited.clone());
            let now = Instant::from_nanos(1_000_000_000);
            writing.pace(now, &report);
            change(&mut report);
            writing.pace(now + pause, &report).bytes_per_s == Pace::of(Profile::Lan).bytes_per_s
        };
        assert!(is_hurried(QUIET, |_| {}));
        assert!(!is_hurried(QUIET / 2, |_| {}));
        assert!(!is_hurried(QUIET, |report| (report.last, report.commit) = (Index(10), Index(10))));
        assert!(!is_hurried(QUIET, |report| report.commit = Index(8)));
        assert!(!is_hurried(QUIET, |report| report.reachable.clear()));
        assert!(!is_hurried(QUIET, |report| report.progress.clear()));
        assert!(!is_hurried(QUIET, |report| report.progress[0].matched = Index(3)));
        assert!(!is_hurried(QUIET, |report| report.members[0].role = MemberRole::Voter));
    }

    /// Sends as fast as it may for so long; bytes sent, and how often the sender woke.
    fn send_for(mut pace: Pace, seconds: u64) -> (u64, u64) {
        let mut now = Instant::from_nanos(1_000_000_000);
        let end = now + Duration::from_secs(seconds);
        let (mut sent, mut wakes) = (0, 0);
        while now < end {
            let room = pace.room(now);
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
    fn what_leaves_in_a_while_is_the_pace_and_one_burst() {
        for (profile, mib_per_s) in [(Profile::Lan, 256), (Profile::Wan, 256), (Profile::Sdcard, 16)] {
            let (sent, wakes) = send_for(Pace::of(profile), 10);
            let steady = 10 * mib_per_s * MIB;
            let burst = mib_per_s * MIB / BURST;
            assert!(sent >= steady && sent <= steady + burst + QUANTUM, "{profile:?}: {sent}");
            assert!(wakes <= steady / QUANTUM + 2, "{profile:?}: {wakes}");
        }
    }

    #[test]
    fn whole_chunks_keep_the_pace_too() {
        let (mut pace, mut now, mut sent) = (Pace::of_writing(Profile::Lan), Instant::from_nanos(0), 0);
        while now < Instant::from_nanos(10_000_000_000) {
            if pace.has_room(now, QUANTUM) {
                pace.spend(QUANTUM);
                sent += QUANTUM;
            } else {
                now = pace.ready_at(now);
            }
        }
        let steady = 10 * 64 * MIB;
        assert!(sent >= steady - QUANTUM && sent <= steady + 64 * MIB / BURST + QUANTUM, "{sent}");
    }

    #[test]
    fn a_pause_saves_no_more_than_a_burst() {
        let mut pace = Pace::of(Profile::Sdcard);
        let now = Instant::from_nanos(0);
        let burst = pace.room(now);
        pace.spend(burst);
        assert_eq!(pace.room(now), 0);
        assert_eq!(pace.room(now + Duration::from_secs(3600)), burst);
    }

    #[test]
    fn time_too_short_for_a_byte_is_not_lost() {
        let mut pace = Pace::new(1000);
        let mut now = Instant::from_nanos(0);
        let burst = pace.room(now);
        pace.spend(burst);
        for _ in 0..10_000 {
            now = now + Duration::from_micros(100);
            pace.room(now);
        }
        assert_eq!(pace.room(now), 1000);
    }
}
