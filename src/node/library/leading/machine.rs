//! Decides whether a leader whose work has failed hands the lead over, or tries again in place.
//!
//! Each new term ends the swarm's backups, so boxes that all fail must not pass the lead round. After a handover, a node makes no
//! other for a minute. That time doubles with each handover, up to an hour, until the work is well again.

use std::time::Duration;

use skep_base::sys::backoff::Backoff;
use skep_base::sys::time::Instant;
use skep_base::types::NodeId;

/// What one node remembers of its work's failures, across its leads.
#[derive(Debug, Default)]
pub struct Machine {
    last_failure: Instant,
    last_handover: Instant,
    /// How long after the last handover the node makes no other.
    restraint: Duration,
    /// The last pause before a retry in place.
    pause: Duration,
}

/// One call of the program's closure.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub began: Instant,
    pub ended: Instant,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The work has returned `Ok` while the node leads.
    Done,
    /// The work has returned an error or has panicked, while the node leads.
    Failed,
    /// The lead was over, or the node was stopping. The result says nothing about the work.
    Interrupted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    AwaitNextLead,
    /// Offer the lead to these nodes in turn. If none takes it, run the work again after the pause.
    Retry {
        successors: Vec<NodeId>,
        pause: Duration,
    },
}

impl Machine {
    /// `others` are the other reachable voters.
    pub fn step(&mut self, run: Run, own: NodeId, others: &[NodeId]) -> Next {
        let has_worked = run.outcome == Outcome::Done || run.ended.since(run.began) >= SOUND_RUN;
        if has_worked || run.ended.since(self.last_failure) >= MEMORY {
            *self = Self::default();
        }
        if run.outcome != Outcome::Failed {
            return Next::AwaitNextLead;
        }
        self.last_failure = run.ended;
        if others.is_empty() || run.ended.since(self.last_handover) < self.restraint {
            self.pause = PAUSES.after(self.pause);
            return Next::Retry { successors: Vec::new(), pause: self.pause };
        }
        // An offer that nobody takes counts too, because the leader refuses writes while it waits for the answer.
        self.last_handover = run.ended;
        self.restraint = RESTRAINTS.after(self.restraint);
        self.pause = PAUSES.after(Duration::ZERO);
        Next::Retry { successors: in_ring_order(own, others), pause: self.pause }
    }
}

/// All nodes offer the lead in one direction, so it reaches each. Raft's own choice would let two failing nodes exchange it.
fn in_ring_order(own: NodeId, others: &[NodeId]) -> Vec<NodeId> {
    let mut ring = others.to_vec();
    ring.sort_by_key(|other| (*other < own, *other));
    ring
}

const PAUSES: Backoff<Duration> = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
const RESTRAINTS: Backoff<Duration> = Backoff::new(Duration::from_secs(60), Duration::from_secs(3600));
/// A run of this length has worked, however it ends. It is far longer than the timeouts after which a dead uplink fails.
const SOUND_RUN: Duration = Duration::from_secs(600);
/// Failures that lie this far apart belong to different outages.
const MEMORY: Duration = Duration::from_secs(86_400);

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR: Duration = Duration::from_secs(3600);

    /// Boxes on a virtual clock, whose work fails after `time_to_fail` while their uplink is dead.
    struct Boxes {
        machines: Vec<Machine>,
        has_uplink: Vec<bool>,
        time_to_fail: Duration,
        leader: usize,
        now: Instant,
        moves: usize,
    }

    impl Boxes {
        fn without_uplinks(count: usize, time_to_fail: Duration) -> Self {
            let machines = (0..count).map(|_| Machine::default()).collect();
            Self {
                machines,
                has_uplink: vec![false; count],
                time_to_fail,
                leader: 0,
                now: Instant::default(),
                moves: 0,
            }
        }

        /// Lets the leader's work end in this way after `length`, and does what its machine says.
        fn run(&mut self, length: Duration, outcome: Outcome) {
            let run = Run { began: self.now, ended: self.now + length, outcome };
            let others = (0..self.machines.len()).filter(|index| *index != self.leader);
            let others: Vec<NodeId> = others.map(|index| NodeId(index as u128)).collect();
            self.now = run.ended;
            let next = self.machines[self.leader].step(run, NodeId(self.leader as u128), &others);
            let Next::Retry { successors, pause } = next else { return };
            match successors.first() {
                Some(successor) => {
                    self.leader = successor.0 as usize;
                    self.moves += 1;
                }
                None => self.now = self.now + pause,
            }
        }

        /// Stops early once a leader with an uplink begins a run.
        fn fail_for(&mut self, duration: Duration) {
            let until = self.now + duration;
            while self.now < until && !self.has_uplink[self.leader] {
                self.run(self.time_to_fail, Outcome::Failed);
            }
        }

        /// Gives the lead to box 0, and returns how long its failing work keeps it.
        fn time_to_hand_over(&mut self) -> Duration {
            self.leader = 0;
            let began = self.now;
            while self.leader == 0 {
                self.run(Duration::ZERO, Outcome::Failed);
            }
            self.now.since(began)
        }
    }

    #[test]
    fn an_hour_of_dead_uplinks_moves_the_lead_fewer_than_25_times() {
        for seconds in 0..=900 {
            let mut boxes = Boxes::without_uplinks(3, seconds * SECOND);
            boxes.fail_for(HOUR);
            assert!((3..25).contains(&boxes.moves), "{} moves if the work fails after {seconds} s", boxes.moves);
        }
    }

    #[test]
    fn the_work_goes_on_within_a_minute_after_the_uplink_of_the_leader_returns() {
        for time_to_fail in [Duration::ZERO, 30 * SECOND] {
            for seconds in (1..=3600).rev().step_by(7) {
                let mut boxes = Boxes::without_uplinks(3, time_to_fail);
                let returned = boxes.now + seconds * SECOND;
                boxes.fail_for(seconds * SECOND);
                // The next run begins now, and succeeds.
                assert!(boxes.now.since(returned) < MINUTE, "after {seconds} s");
            }
        }
    }

    #[test]
    fn the_lead_reaches_the_only_box_with_an_uplink_at_once() {
        for sound in 0..5 {
            let mut boxes = Boxes::without_uplinks(5, Duration::ZERO);
            boxes.leader = 2;
            boxes.has_uplink[sound] = true;
            boxes.fail_for(SECOND);
            assert_eq!((boxes.leader, boxes.now), (sound, Instant::default()));
        }
    }

    #[test]
    fn the_time_between_handovers_doubles_from_a_minute_to_an_hour() {
        let mut boxes = Boxes::without_uplinks(2, Duration::ZERO);
        let minutes = [0; 9].map(|_| boxes.time_to_hand_over().as_secs() / 60);
        assert_eq!(minutes, [0, 1, 2, 4, 8, 16, 32, 60, 60]);
    }

    #[test]
    fn only_sound_work_or_a_quiet_day_ends_the_restraint() {
        for (quiet, length, outcome, is_ended) in [
            (Duration::ZERO, SECOND, Outcome::Done, true),
            (Duration::ZERO, SOUND_RUN, Outcome::Interrupted, true),
            (MEMORY, SECOND, Outcome::Interrupted, true),
            (Duration::ZERO, SECOND, Outcome::Interrupted, false),
        ] {
            let mut boxes = Boxes::without_uplinks(3, Duration::ZERO);
            boxes.fail_for(5 * HOUR);
            boxes.time_to_hand_over();
            boxes.leader = 0;
            boxes.now = boxes.now + quiet;
            boxes.run(length, outcome);
            let minutes = [0; 2].map(|_| boxes.time_to_hand_over().as_secs() / 60);
            assert_eq!(minutes == [0, 1], is_ended, "{outcome:?} after {length:?}: {minutes:?}");
        }
    }

    #[test]
    fn a_node_without_a_successor_retries_in_place_and_hands_over_once_it_has_one() {
        let mut machine = Machine::default();
        let run = Run { began: Instant::default(), ended: Instant::default(), outcome: Outcome::Failed };
        for seconds in [1, 2, 4, 8, 10, 10] {
            let next = machine.step(run, NodeId(2), &[]);
            assert_eq!(next, Next::Retry { successors: Vec::new(), pause: seconds * SECOND });
        }
        let next = machine.step(run, NodeId(2), &[NodeId(1), NodeId(4), NodeId(3)]);
        assert_eq!(next, Next::Retry { successors: vec![NodeId(3), NodeId(4), NodeId(1)], pause: SECOND });
    }
}
