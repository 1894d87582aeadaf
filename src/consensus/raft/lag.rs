//! Decides whether a member is behind. A member applies this test to itself, and the leader applies it to each follower.
//!
//! The test works in rounds, as section 4.2.1 of Ongaro's dissertation does for new members. A round ends when the
//! member has all entries that were committed at its start. A member is behind in two cases:
//!
//! - It lacks committed entries, and has made no progress for `PATIENCE`.
//! - A round has taken `SLOW_ROUND`, and the next one takes longer still, so the member is losing ground.
//!
//! It then stays behind until it ends a round within `PATIENCE`.
//!
//! Time is counted in ticks, so a process that was paused blames nobody for its own pause.

use std::time::Duration;

use skep_base::types::Index;
use skep_base::types::lag::{LagCause, Verdict};

/// It is shorter than the default timeout of a call, so that a read which times out can name the cause.
pub(super) const PATIENCE: Duration = Duration::from_secs(8);
const SLOW_ROUND: Duration = Duration::from_secs(60);

/// What a member's log looks like at one tick.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The last entry that the member has.
    pub reached: Index,
    /// The last entry that it should have.
    pub wanted: Index,
    /// The cause to give if it makes no progress.
    pub obstacle: LagCause,
}

/// The test of one member.
#[derive(Debug, Default)]
pub(super) struct LagTest {
    verdict: Verdict,
    reached: Index,
    without_progress: Duration,
    /// The entry with which the present round ends.
    target: Option<Index>,
    round: Duration,
    previous_round: Duration,
}

impl LagTest {
    pub const fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// Takes the sample of a tick that comes `elapsed` after the previous one.
    pub fn tick(&mut self, elapsed: Duration, sample: Sample) {
        let Sample { reached, wanted, obstacle } = sample;
        let has_progressed = reached > self.reached || reached >= wanted;
        self.reached = reached;
        self.without_progress = if has_progressed { Duration::ZERO } else { self.without_progress + elapsed };
        self.round += elapsed;

        let target = *self.target.get_or_insert(wanted);
        if reached >= target.min(wanted) {
            if self.round < PATIENCE {
                self.verdict = Verdict::Current;
            }
            self.previous_round = std::mem::take(&mut self.round);
            // A member that lacks nothing begins its next round when it does. That round could otherwise end with an
            // entry that it already has.
            self.target = (reached < wanted).then_some(wanted);
        }
        if self.without_progress >= PATIENCE {
            self.verdict = Verdict::Behind(obstacle);
        } else if self.previous_round >= SLOW_ROUND && self.round > self.previous_round {
            self.verdict = Verdict::Behind(LagCause::TooSlow);
        }
    }

    /// Counts a part of a snapshot as progress. It ends no verdict, because a member with a full disk begins a transfer
    /// again and again.
    pub const fn snapshot_moved(&mut self) {
        self.without_progress = Duration::ZERO;
    }

    /// Restarts the test of a member that has no connection to a leader. The verdict stays.
    pub fn disconnected(&mut self) {
        *self = Self { verdict: self.verdict, reached: self.reached, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: Verdict = Verdict::Behind(LagCause::FullDisk);

    #[derive(Default)]
    struct Member {
        test: LagTest,
        reached: u64,
        wanted: u64,
    }

    impl Member {
        fn current() -> Self {
            let mut member = Self::default();
            assert_eq!(member.run(1, 0, 0), [Verdict::Current]);
            member
        }

        /// Each second, the swarm commits `written` entries, and the member takes up to `taken` of the earlier ones.
        /// Returns the verdicts without repeats.
        fn run(&mut self, seconds: u64, written: u64, taken: u64) -> Vec<Verdict> {
            let mut verdicts = Vec::new();
            for _ in 0..seconds {
                self.reached = self.wanted.min(self.reached + taken);
                self.wanted += written;
                let sample =
                    Sample { reached: Index(self.reached), wanted: Index(self.wanted), obstacle: LagCause::FullDisk };
                self.test.tick(Duration::from_secs(1), sample);
                verdicts.push(self.test.verdict());
            }
            verdicts.dedup();
            verdicts
        }
    }

    #[test]
    fn an_idle_swarm_steady_writes_and_a_burst_leave_nobody_behind() {
        let mut member = Member::current();
        assert_eq!(member.run(3600, 0, 0), [Verdict::Current]);
        assert_eq!(member.run(3600, 100, 100), [Verdict::Current]);
        assert_eq!(member.run(30, 5000, 1000), [Verdict::Current]);
        assert_eq!(member.run(600, 100, 1000), [Verdict::Current]);
    }

    #[test]
    fn a_member_that_takes_nothing_is_behind_until_it_has_caught_up() {
        let mut member = Member::current();
        assert_eq!(member.run(7, 100, 0), [Verdict::Current]);
        assert_eq!(member.run(60, 100, 0), [FULL]);
        assert_eq!(member.run(60, 0, 100), [FULL], "progress alone is not enough");
        assert_eq!(member.run(20, 0, 100), [FULL, Verdict::Current]);
    }

    #[test]
    fn one_missing_entry_is_enough() {
        let mut member = Member::current();
        member.run(1, 1, 0);
        assert_eq!(member.run(8, 0, 0), [Verdict::Current, FULL]);
    }

    #[test]
    fn a_member_that_keeps_losing_ground_is_too_slow() {
        let mut member = Member::current();
        assert_eq!(member.run(120, 200, 100), [Verdict::Current]);
        assert_eq!(member.run(3600, 200, 100), [Verdict::Current, Verdict::Behind(LagCause::TooSlow)]);
    }

    #[test]
    fn a_snapshot_may_take_an_hour_while_its_parts_arrive() {
        let mut member = Member::current();
        member.wanted = 10_000;
        for _ in 0..720 {
            assert_eq!(member.run(5, 1, 0), [Verdict::Current]);
            member.test.snapshot_moved();
        }
        member.reached = 10_000;
        assert_eq!(member.run(600, 1, 10), [Verdict::Current]);
    }

    #[test]
    fn neither_the_parts_of_a_snapshot_nor_a_reconnection_end_a_verdict() {
        let mut member = Member::current();
        member.run(10, 1, 0);
        member.test.snapshot_moved();
        assert_eq!(member.run(1, 0, 0), [FULL]);
        member.test.disconnected();
        assert_eq!(member.run(1, 0, 0), [FULL]);
    }

    #[test]
    fn the_time_without_a_connection_does_not_count() {
        let mut member = Member::current();
        member.run(7, 1, 0);
        member.test.disconnected();
        assert_eq!(member.run(7, 1, 0), [Verdict::Current]);
    }

    #[test]
    fn a_new_leader_does_not_acquit_a_member_that_takes_nothing() {
        let mut member = Member { wanted: 100, ..Member::default() };
        assert_eq!(member.run(10, 1, 0), [Verdict::Unknown, FULL]);
    }
}
