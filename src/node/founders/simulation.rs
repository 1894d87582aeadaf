//! Boxes with the real [`Machine`], under power cuts, lost disks, cut links and swapped addresses.
//!
//! Each step does one thing on one box, so the questions of a round are answered at different moments. The swarm itself is a
//! model: a number on the disks that have it, which a box can fetch from any running manager. A box may also arrive with a swarm
//! on its disk. Managers ask in rounds too, and run the real rules for giving way and for their reports.

use std::collections::{BTreeMap, BTreeSet};

use super::machine::{self, Answer, BoxId, Decision, Machine};
use super::report::Report;
use super::second_swarm::{self, Details, Membership};
use skep_base::sys::entropy::{Entropy as _, SeededEntropy};
use skep_base::types::{ClusterId, Lineage, NodeId};

const BOXES: usize = 3;

struct World {
    random: SeededEntropy,
    /// The swarm on each box's disk.
    disks: [Option<u64>; BOXES],
    /// Each swarm by its number, which is its lineage.
    swarms: BTreeMap<u64, Swarm>,
    /// The swarms of the boxes that have given way at some time.
    stops: Vec<Swarm>,
    processes: [Process; BOXES],
    /// The box at each place of the list.
    places: [usize; BOXES],
    cut_links: BTreeSet<(usize, usize)>,
    next_id: u64,
    fault: Option<Planted>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Swarm {
    id: u64,
    /// How many boxes have ever joined or founded it.
    members: usize,
    services: usize,
    was_recovered: bool,
}

/// What is on the disk of a box that arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arrival {
    Empty,
    /// It was tried on a bench.
    Spare,
    /// It has run a shop alone.
    LoneShop,
    /// It is one of the three boxes of the shop.
    OfShop,
    /// It is one of three boxes whose swarm has no service.
    OfUnusedSwarm,
    /// It was recovered from the shop's swarm.
    Recovered,
    /// It was restored from a backup of the shop that has only maps.
    Restored,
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
    Manager {
        answers: [Option<Answer>; BOXES],
        report: Report,
    },
    /// The daemon has exited, and stays down until the next boot.
    GaveWay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Planted {
    /// The first box founds after one round.
    NoSecondRound,
    /// A silent address counts as an empty box.
    SilenceIsEmpty,
    /// A box that is alone gives way whatever it holds.
    ContentsIgnored,
}

impl World {
    fn new(seed: u64, fault: Option<Planted>) -> Self {
        Self {
            random: SeededEntropy::new(seed),
            disks: [None; BOXES],
            swarms: BTreeMap::new(),
            stops: Vec::new(),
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

    fn with_arrivals(mut self, arrivals: [Arrival; BOXES]) -> Self {
        let shop = self.new_id();
        let unused = self.new_id();
        for (index, arrival) in arrivals.into_iter().enumerate() {
            let own = self.new_id();
            let alone = Swarm { id: own, members: 1, ..Swarm::default() };
            let (number, swarm) = match arrival {
                Arrival::Empty => continue,
                Arrival::Spare => (own, alone),
                Arrival::LoneShop => (own, Swarm { services: 2, ..alone }),
                Arrival::OfShop => (shop, Swarm { id: shop, members: BOXES, services: 2, ..alone }),
                Arrival::OfUnusedSwarm => (unused, Swarm { id: unused, members: BOXES, ..alone }),
                Arrival::Recovered => (own, Swarm { id: shop, services: 2, was_recovered: true, ..alone }),
                Arrival::Restored => (own, Swarm { id: shop, was_recovered: true, ..alone }),
            };
            self.disks[index] = Some(number);
            self.swarms.insert(number, swarm);
        }
        self
    }

    fn membership(&self, index: usize) -> Option<Membership> {
        let number = self.disks[index]?;
        let Swarm { id, members, services, was_recovered } = self.swarms[&number];
        let node = NodeId(index as u128);
        let details = Details {
            node,
            name: String::new(),
            lineage: Lineage(number.into()),
            services,
            has_data: services > 0,
            was_recovered,
        };
        Some(Membership { id: ClusterId(id.into()), is_alone: members == 1, details })
    }

    /// Acts on the complete round of a manager.
    fn look(&mut self, index: usize, round: &[Answer]) -> Process {
        let mut own = self.membership(index).unwrap();
        if matches!(self.fault, Some(Planted::ContentsIgnored)) {
            own.details.has_data = false;
        }
        if second_swarm::gives_way_to(&own, &machine::groups(round)).is_some() {
            self.stops.push(self.swarms[&self.disks[index].unwrap()]);
            return Process::GaveWay;
        }
        let addresses: [String; BOXES] = std::array::from_fn(|place| format!("box:{place}"));
        Process::Manager { answers: Default::default(), report: Report::new(&addresses, round, &own, &[]) }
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
            Process::Manager { .. } => Answer::Swarm { leads: false, swarm: self.membership(asked) },
            Process::Off | Process::Admitted { .. } | Process::Writing(_) | Process::GaveWay => {
                Answer::Silent(String::new())
            }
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
            Process::Off if self.disks[index].is_some() => Process::manager(),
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
                self.swarms.entry(*swarm).or_insert(Swarm { id: *swarm, ..Swarm::default() }).members += 1;
                Process::manager()
            }
            Process::Manager { answers, .. } => {
                if answers.contains(&None) {
                    answers[place].get_or_insert(answer);
                    return;
                }
                let round: Vec<Answer> = std::mem::take(answers).into_iter().flatten().collect();
                self.look(index, &round)
            }
            Process::GaveWay => return,
        };
        self.processes[index] = next;
    }

    fn swarms(&self) -> BTreeSet<u64> {
        self.disks.iter().flatten().copied().collect()
    }
}

impl Process {
    fn manager() -> Self {
        Self::Manager { answers: Default::default(), report: Report::default() }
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

/// Returns every choice of arrivals, in every order of the list.
fn all_arrivals() -> Vec<[Arrival; BOXES]> {
    use Arrival::*;
    let kinds = [Empty, Spare, LoneShop, OfShop, OfUnusedSwarm, Recovered, Restored];
    let choice =
        |number: usize| std::array::from_fn(|place| kinds[number / kinds.len().pow(place as u32) % kinds.len()]);
    (0..kinds.len().pow(BOXES as u32)).map(choice).collect()
}

/// Boots the boxes in a random order, under faults for an odd seed, and lets them come to rest. Returns the first broken rule.
fn meet(arrivals: [Arrival; BOXES], seed: u64, fault: Option<Planted>) -> Result<(), &'static str> {
    let mut world = World::new(seed, fault).with_arrivals(arrivals);
    let mut stalled = world.pick(BOXES);
    for _ in 0..300 {
        if seed % 2 == 1 && world.pick(60) == 0 {
            world.disturb();
        }
        if world.pick(80) == 0 {
            stalled = world.pick(BOXES + 1);
        }
        let index = world.pick(BOXES);
        if index != stalled {
            world.step(index);
        }
    }
    world.cut_links.clear();
    for _ in 0..600 {
        let index = world.pick(BOXES);
        world.step(index);
    }

    if world.stops.iter().any(|swarm| swarm.services > 0 || swarm.was_recovered || swarm.members > 1) {
        return Err("a box that had something to lose has stopped");
    }
    let runs = |index: &usize| matches!(world.processes[*index], Process::Manager { .. });
    let running: Vec<u64> = (0..BOXES).filter(runs).filter_map(|index| world.disks[index]).collect();
    let swarms = running.iter().collect::<BTreeSet<_>>().len();
    for (process, disk) in world.processes.iter().zip(world.disks) {
        match (process, disk.map(|number| world.swarms[&number])) {
            (Process::Manager { report, .. }, _) if report.two_swarms.is_some() != (swarms > 1) => {
                return Err("a manager's report of two swarms is wrong");
            }
            (Process::Manager { .. }, Some(Swarm { members: 1, services: 0, was_recovered: false, .. }))
                if swarms == 2 && running.len() == BOXES =>
            {
                return Err("a spare runs on beside the swarm of most founders");
            }
            (Process::Empty { .. }, _) if swarms == 1 => return Err("an empty box has not joined the only swarm"),
            _ => {}
        }
    }
    Ok(())
}

const SEEDS_OF_ARRIVALS: u64 = 8;

#[test]
fn whatever_boxes_arrive_none_with_services_stops_and_both_sides_report_two_swarms() {
    for (number, arrivals) in all_arrivals().into_iter().enumerate() {
        for seed in (0..SEEDS_OF_ARRIVALS).map(|seed| number as u64 * SEEDS_OF_ARRIVALS + seed) {
            assert_eq!(meet(arrivals, seed, None), Ok(()), "{arrivals:?}, seed {seed}");
        }
    }
}

#[test]
fn a_box_that_gives_way_whatever_it_holds_is_found() {
    let arrivals = [Arrival::OfUnusedSwarm, Arrival::OfUnusedSwarm, Arrival::LoneShop];
    let found = meet(arrivals, 0, Some(Planted::ContentsIgnored));
    assert_eq!(found, Err("a box that had something to lose has stopped"));
}
