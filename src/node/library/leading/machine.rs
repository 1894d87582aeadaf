//! Decides whether a leader whose work has failed hands the lead over, or tries again in place. Raft chooses the successor.
//!
//! Each new term ends the swarm's backups, so boxes that all fail must not pass the lead round. After a handover, a node makes no
//! other for a minute. That time doubles with each handover, up to five minutes, until the work is well again.
//!
//! Invariant: while its work never finishes, a node hands over at most four times in any five minutes.

use std::time::Duration;

use skep_base::sys::backoff::Backoff;
use skep_base::sys::time::Instant;

/// What one node remembers of its work's failures, across its leads.
#[derive(Debug, Default)]
pub struct Machine {
    last_failure: Instant,
    last_handover: Instant,
    /// How long after the last handover the node makes no other.
    restraint: Duration,
    /// The last pause before a retry in place.
    pause: Duration,
    /// Until this time a few good rounds do not end the restraint, because they have just done so.
    distrusts_until: Instant,
}

/// One call of the program's closure.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub began: Instant,
    pub ended: Instant,
    /// How often the work has slept, and has still had the lead afterwards.
    pub rounds: u32,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    AwaitNextLead,
    /// Offer the lead to the others. If none takes it, run the work again.
    HandOver,
    /// Run the work again after this pause.
    Retry(Duration),
}

impl Machine {
    /// `has_relief` says whether another voter could take the work over.
    pub fn step(&mut self, run: Run, has_relief: bool) -> Next {
        let is_well = run.outcome == Outcome::Done || run.ended.since(self.last_failure) >= MEMORY;
        // Work that fails at its tenth round on every box would otherwise pass the lead round for ever.
        let has_worked = run.rounds >= SOUND_ROUNDS || run.ended.since(run.began) >= LONGEST_RESTRAINT;
        if is_well {
            *self = Self::default();
        } else if has_worked && !self.restraint.is_zero() && run.ended >= self.distrusts_until {
            *self = Self {
                distrusts_until: run.ended + LONGEST_RESTRAINT,
                last_failure: self.last_failure,
                ..Self::default()
            };
        }
        if run.outcome != Outcome::Failed {
            return Next::AwaitNextLead;
        }
        self.last_failure = run.ended;
        if !has_relief || run.ended.since(self.last_handover) < self.restraint {
            self.pause = PAUSES.after(self.pause);
            return Next::Retry(self.pause);
        }
        // An offer that nobody takes counts too, because the leader refuses writes while it waits for the answer.
        self.last_handover = run.ended;
        self.restraint = RESTRAINTS.after(self.restraint);
        self.pause = Duration::ZERO;
        Next::HandOver
    }
}

const PAUSES: Backoff<Duration> = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
const LONGEST_RESTRAINT: Duration = Duration::from_secs(300);
const RESTRAINTS: Backoff<Duration> = Backoff::new(Duration::from_secs(60), LONGEST_RESTRAINT);
/// Work that has slept so often has done its job in between, however it ends.
const SOUND_ROUNDS: u32 = 3;
/// Failures that lie this far apart belong to different outages.
const MEMORY: Duration = Duration::from_secs(86_400);

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR: Duration = Duration::from_secs(3600);

    /// Boxes on a virtual clock, whose work fails after `time_to_fail` and `rounds` while their uplink is dead.
    struct Boxes {
        machines: Vec<Machine>,
        has_uplink: Vec<bool>,
        time_to_fail: Duration,
        rounds: u32,
        leader: usize,
        now: Instant,
        /// Who has handed over, and when.
        moves: Vec<(usize, Instant)>,
    }

    impl Boxes {
        fn without_uplinks(count: usize, time_to_fail: Duration) -> Self {
            Self {
                machines: (0..count).map(|_| Machine::default()).collect(),
                has_uplink: vec![false; count],
                time_to_fail,
                rounds: 1,
                leader: 0,
                now: Instant::default(),
                moves: Vec::new(),
            }
        }

        /// Lets the leader's work end in this way after `length`, and does what its machine says.
        fn run(&mut self, length: Duration, rounds: u32, outcome: Outcome) {
            let run = Run { began: self.now, ended: self.now + length, rounds, outcome };
            self.now = run.ended;
            match self.machines[self.leader].step(run, true) {
                Next::AwaitNextLead => {}
                Next::HandOver => {
                    self.moves.push((self.leader, self.now));
                    self.leader = (self.leader + 1) % self.machines.len();
                }
                Next::Retry(pause) => self.now = self.now + pause,
            }
        }

        /// Stops early once a leader with an uplink begins a run.
        fn fail_for(&mut self, duration: Duration) {
            let until = self.now + duration;
            while self.now < until && !self.has_uplink[self.leader] {
                self.run(self.time_to_fail, self.rounds, Outcome::Failed);
            }
        }

        /// Gives the lead to box 0, and returns how long its failing work keeps it.
        fn time_to_hand_over(&mut self) -> Duration {
            self.leader = 0;
            let began = self.now;
            while self.leader == 0 {
                self.run(Duration::ZERO, 1, Outcome::Failed);
            }
            self.now.since(began)
        }
    }

    #[test]
    fn a_box_hands_over_at_most_four_times_in_five_minutes_however_its_work_fails() {
        for rounds in [1, 10] {
            for seconds in 0..=900 {
                let mut boxes = Boxes { rounds, ..Boxes::without_uplinks(3, seconds * SECOND) };
                boxes.fail_for(HOUR);
                let own: Vec<Instant> = boxes.moves.iter().filter(|(from, _)| *from == 0).map(|(_, at)| *at).collect();
                let is_calm = own.windows(5).all(|times| times[4].since(times[0]) >= 5 * MINUTE);
                assert!(!own.is_empty() && is_calm, "after {seconds} s and {rounds} rounds: {own:?}");
                assert!(rounds > 1 || own.len() < 15, "after {seconds} s: {own:?}");
            }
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
    fn the_time_between_handovers_doubles_from_one_minute_to_five() {
        let mut boxes = Boxes::without_uplinks(2, Duration::ZERO);
        let minutes = [0; 6].map(|_| boxes.time_to_hand_over().as_secs() / 60);
        assert_eq!(minutes, [0, 1, 2, 4, 5, 5]);
    }

    #[test]
    fn only_sound_work_or_a_quiet_day_ends_the_restraint() {
        for (quiet, length, rounds, outcome, is_ended) in [
            (Duration::ZERO, SECOND, 0, Outcome::Done, true),
            (Duration::ZERO, SECOND, SOUND_ROUNDS, Outcome::Interrupted, true),
            (Duration::ZERO, LONGEST_RESTRAINT, 0, Outcome::Interrupted, true),
            (MEMORY, SECOND, 0, Outcome::Interrupted, true),
            (Duration::ZERO, SECOND, SOUND_ROUNDS - 1, Outcome::Interrupted, false),
        ] {
            let mut boxes = Boxes::without_uplinks(3, Duration::ZERO);
            boxes.fail_for(5 * HOUR);
            boxes.time_to_hand_over();
            boxes.leader = 0;
            boxes.now = boxes.now + quiet;
            boxes.run(length, rounds, outcome);
            let minutes = [0; 2].map(|_| boxes.time_to_hand_over().as_secs() / 60);
            assert_eq!(minutes == [0, 1], is_ended, "{outcome:?} after {length:?}: {minutes:?}");
        }
    }

    #[test]
    fn an_earlier_outage_of_all_boxes_does_not_pin_the_lead_to_a_dead_uplink() {
        let mut boxes = Boxes::without_uplinks(3, Duration::ZERO);
        boxes.fail_for(2 * SECOND);
        assert_eq!((boxes.leader, boxes.moves.len()), (0, 3));
        boxes.run(5 * SECOND, 5, Outcome::Failed);
        assert_eq!(boxes.leader, 1);
    }

    #[test]
    fn a_node_without_a_successor_retries_in_place_and_hands_over_once_it_has_one() {
        let mut machine = Machine::default();
        let run = Run { began: Instant::default(), ended: Instant::default(), rounds: 0, outcome: Outcome::Failed };
        for seconds in [1, 2, 4, 8, 10, 10] {
            assert_eq!(machine.step(run, false), Next::Retry(seconds * SECOND));
        }
        assert_eq!(machine.step(run, true), Next::HandOver);
    }
}
