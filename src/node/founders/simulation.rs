//! Boxes with the real [`Machine`], under power cuts, lost disks, cut links and swapped addresses.
//!
//! Each step does one thing on one box, so the questions of a round are answered at different moments. The swarm itself is a
//! model: a number on the disks that have it, which a box can fetch from any running manager.

use std::collections::BTreeSet;

use super::machine::{Answer, BoxId, Decision, Machine};
use skep_base::sys::entropy::{Entropy as _, SeededEntropy};

const BOXES: usize = 3;

struct World {
    random: SeededEntropy,
    /// The swarm on each box's disk.
    disks: [Option<u64>; BOXES],
    processes: [Process; BOXES],
    /// The box at each place of the list.
    places: [usize; BOXES],
    cut_links: BTreeSet<(usize, usize)>,
    next_id: u64,
    fault: Option<Planted>,
}

enum Process {
    Off,
    Empty {
        id: BoxId,
        machine: Machine,
        is_founding: bool,
        answers: [Option<Answer>; BOXES],
    },
    /// The box has a token, and has not asked the manager at this place yet.
    Admitted {
        manager: usize,
    },
    /// The box has created or fetched this swarm, which is not on its disk yet.
    Writing(u64),
    Manager,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Planted {
    /// The first box founds after one round.
    NoSecondRound,
    /// A silent address counts as an empty box.
    SilenceIsEmpty,
}

impl World {
    fn new(seed: u64, fault: Option<Planted>) -> Self {
        Self {
            random: SeededEntropy::new(seed),
            disks: [None; BOXES],
            processes: std::array::from_fn(|_| Process::Off),
            places: std::array::from_fn(|place| place),
            cut_links: BTreeSet::new(),
            next_id: 0,
            fault,
        }
    }

    fn pick(&mut self, choices: usize) -> usize {
        self.random.next_u64() as usize % choices
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn disturb(&mut self) {
        let one = self.pick(BOXES);
        let other = self.pick(BOXES);
        match self.pick(6) {
            0 => self.processes[one] = Process::Off,
            1 | 2 => {
                self.processes[one] = Process::Off;
                self.disks[one] = None;
            }
            3 => drop(self.cut_links.insert((one, other))),
            4 => self.cut_links.clear(),
            _ => self.places.swap(one, other),
        }
    }

    fn answer(&self, asker: usize, place: usize) -> Answer {
        let asked = self.places[place];
        match &self.processes[asked] {
            _ if self.cut_links.contains(&(asker, asked)) => Answer::Silent(String::new()),
            Process::Empty { id, is_founding: true, .. } => Answer::Founding(*id),
            Process::Empty { id, .. } => Answer::Empty(*id),
            Process::Manager => Answer::Swarm { leads: false },
            Process::Off | Process::Admitted { .. } | Process::Writing(_) => Answer::Silent(String::new()),
        }
    }

    fn step(&mut self, index: usize) {
        let place = self.pick(BOXES);
        let fresh = self.new_id();
        let answer = match self.answer(index, place) {
            Answer::Silent(_) if self.fault == Some(Planted::SilenceIsEmpty) => {
                Answer::Empty(BoxId(u64::MAX - place as u64))
            }
            answer => answer,
        };
        let next = match &mut self.processes[index] {
            Process::Off if self.disks[index].is_some() => Process::Manager,
            Process::Off => {
                let id = BoxId(fresh);
                Process::Empty { id, machine: Machine::new(id), is_founding: false, answers: Default::default() }
            }
            Process::Empty { machine, is_founding, answers, .. } => {
                if answers.contains(&None) {
                    answers[place].get_or_insert(answer);
                    return;
                }
                let round: Vec<Answer> = std::mem::take(answers).into_iter().flatten().collect();
                let decision = machine.step(&round);
                *is_founding = decision == Decision::Confirm;
                match decision {
                    Decision::Found => Process::Writing(fresh),
                    Decision::Confirm if self.fault == Some(Planted::NoSecondRound) => Process::Writing(fresh),
                    Decision::Join { manager, .. } => Process::Admitted { manager },
                    Decision::GiveUp(_) => Process::Off,
                    Decision::Confirm | Decision::Wait(_) => return,
                }
            }
            &mut Process::Admitted { manager } => match (self.answer(index, manager), self.disks[self.places[manager]])
            {
                (Answer::Swarm { .. }, Some(swarm)) => Process::Writing(swarm),
                _ => Process::Off,
            },
            Process::Writing(swarm) => {
                self.disks[index] = Some(*swarm);
                Process::Manager
            }
            Process::Manager => return,
        };
        self.processes[index] = next;
    }

    fn swarms(&self) -> BTreeSet<u64> {
        self.disks.iter().flatten().copied().collect()
    }
}

/// Returns false if two swarms have existed at once. Panics if the boxes do not end in one swarm once the faults stop.
fn has_one_swarm(seed: u64, fault: Option<Planted>) -> bool {
    let mut world = World::new(seed, fault);
    let calm = 3 + world.pick(30);
    let mut stalled = BOXES;
    for _ in 0..1500 {
        if world.pick(calm) == 0 {
            world.disturb();
        }
        // One box at a time may stall for long, in the middle of a round too.
        if world.pick(40) == 0 {
            stalled = world.pick(BOXES + 1);
        }
        let index = world.pick(BOXES);
        if index != stalled {
            world.step(index);
        }
        if world.swarms().len() > 1 {
            return false;
        }
    }
    world.cut_links.clear();
    for _ in 0..1500 {
        let index = world.pick(BOXES);
        world.step(index);
    }
    assert!(world.disks.iter().all(Option::is_some), "seed {seed}: a box has not joined");
    world.swarms().len() == 1
}

const SEEDS: u64 = 1000;

#[test]
fn founders_form_one_swarm_and_never_a_second() {
    assert_eq!((0..SEEDS).find(|seed| !has_one_swarm(*seed, None)), None);
}

#[test]
fn each_planted_fault_makes_a_second_swarm() {
    for fault in [Planted::NoSecondRound, Planted::SilenceIsEmpty] {
        assert!((0..SEEDS).any(|seed| !has_one_swarm(seed, Some(fault))), "{fault:?} is not found");
    }
}
