//! Decides what an empty box does, from the answers of all the founders' addresses.
//!
//! The answers of a round are from different moments, so one round of "empty" proves nothing: the swarm may have passed to a box
//! that had answered, from one that lost its disk before it answered. The first box therefore asks twice. Boxes that give the
//! same id both times were all empty at one moment between the rounds, so no swarm existed then.
//!
//! During its second round the box answers [`Answer::Founding`]. If addresses are swapped meanwhile, and two boxes each take
//! themselves for the first, at least one of them sees that.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::second_swarm::{self, Group, Membership};

/// A random number that names a box for as long as it stays empty and its process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BoxId(pub u64);

/// What one address has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Empty(BoxId),
    /// An empty box that is about to found the swarm.
    Founding(BoxId),
    /// A manager.
    Swarm {
        leads: bool,
        /// `None` while the manager is still joining.
        swarm: Option<Membership>,
    },
    /// The box has another secret or another list. The text says which.
    Mismatch(String),
    /// No founder has answered. The text says why.
    Silent(String),
}

impl Answer {
    pub const fn swarm(&self) -> Option<&Membership> {
        match self {
            Self::Swarm { swarm, .. } => swarm.as_ref(),
            _ => None,
        }
    }
}

/// Groups the places of a round by their swarms.
pub fn groups(answers: &[Answer]) -> Vec<Group<'_>> {
    let memberships: Vec<_> = answers.iter().map(Answer::swarm).collect();
    second_swarm::groups(&memberships)
}

/// What the box does after a round. A place is an index into the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Create the swarm. This box has the first place.
    Found,
    /// Ask the manager for a token.
    Join {
        own: usize,
        manager: usize,
    },
    /// Answer [`Answer::Founding`], and ask all again.
    Confirm,
    Wait(Awaited),
    GiveUp(Mistake),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// These places have not answered as founders.
    Answers(Vec<usize>),
    /// This box answers at no place. It could have one of these, which have not answered as founders.
    OwnAddress(Vec<usize>),
    /// The founders have several swarms, and most of them share none.
    OneSwarm,
    /// One box answers at two places.
    DifferentBoxes,
    /// Another box has the first place.
    First,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Other boxes answer at all the addresses.
    NotListed,
    /// Every other box has another secret or list.
    Mismatch,
}

#[derive(Debug)]
pub struct Machine {
    own: BoxId,
    /// The boxes of the last round, if it was followed by [`Decision::Confirm`].
    to_confirm: Option<Vec<BoxId>>,
}

impl Machine {
    pub const fn new(own: BoxId) -> Self {
        Self { own, to_confirm: None }
    }

    /// `answers` are in the order of the list. All were asked for after the previous decision was carried out.
    pub fn step(&mut self, answers: &[Answer]) -> Decision {
        let to_confirm = self.to_confirm.take();
        let places = |is_wanted: &dyn Fn(&Answer) -> bool| -> Vec<usize> {
            (0..answers.len()).filter(|place| is_wanted(&answers[*place])).collect()
        };
        let own = places(&|answer| matches!(answer, Answer::Empty(id) | Answer::Founding(id) if *id == self.own));
        let managers = places(&|answer| matches!(answer, Answer::Swarm { .. }));
        if let (Some(&own), Some(&manager)) = (own.first(), managers.first()) {
            let groups = groups(answers);
            if groups.is_empty() {
                return Decision::Join { own, manager };
            }
            let group = match groups.iter().find(|group| group.is_majority) {
                Some(group) => group,
                None if groups.len() > 1 => return Decision::Wait(Awaited::OneSwarm),
                None => {
                    // A manager that is still opening its log may have the swarm with the data.
                    let undecided = places(&|answer| matches!(answer, Answer::Swarm { swarm: None, .. }));
                    if !undecided.is_empty() {
                        return Decision::Wait(Awaited::Answers(undecided));
                    }
                    &groups[0]
                }
            };
            let leader =
                group.places.iter().find(|place| matches!(answers[**place], Answer::Swarm { leads: true, .. }));
            return Decision::Join { own, manager: *leader.unwrap_or(&group.places[0]) };
        }
        let mismatches = places(&|answer| matches!(answer, Answer::Mismatch(_)));
        if !mismatches.is_empty() && mismatches.len() + own.len() == answers.len() {
            return Decision::GiveUp(Mistake::Mismatch);
        }
        let missing = places(&|answer| matches!(answer, Answer::Silent(_) | Answer::Mismatch(_)));
        if !missing.is_empty() {
            let awaited = if own.is_empty() { Awaited::OwnAddress(missing) } else { Awaited::Answers(missing) };
            return Decision::Wait(awaited);
        }
        let Some(&own_place) = own.first() else { return Decision::GiveUp(Mistake::NotListed) };
        let empty_box = |answer: &Answer| match answer {
            Answer::Empty(id) => Some(*id),
            Answer::Founding(id) if *id == self.own => Some(*id),
            _ => None,
        };
        let Some(boxes) = answers.iter().map(empty_box).collect::<Option<Vec<BoxId>>>() else {
            return Decision::Wait(Awaited::First);
        };
        if boxes.iter().collect::<BTreeSet<_>>().len() < boxes.len() {
            return Decision::Wait(Awaited::DifferentBoxes);
        }
        if own_place != 0 {
            return Decision::Wait(Awaited::First);
        }
        if to_confirm.as_ref() == Some(&boxes) {
            return Decision::Found;
        }
        self.to_confirm = Some(boxes);
        Decision::Confirm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: BoxId = BoxId(1);

    #[test]
    fn of_all_rounds_only_two_of_the_same_different_empty_boxes_found_a_swarm() {
        let mut kinds = vec![
            Answer::Silent(String::new()),
            Answer::Mismatch(String::new()),
            Answer::Swarm { leads: false, swarm: None },
        ];
        kinds.extend((1..=4).map(|id| Answer::Empty(BoxId(id))));
        kinds.extend((1..=2).map(|id| Answer::Founding(BoxId(id))));
        let mut rounds = Vec::new();
        for first in &kinds {
            for second in &kinds {
                rounds.extend(kinds.iter().map(|third| [first.clone(), second.clone(), third.clone()]));
            }
        }
        for earlier in &rounds {
            for later in &rounds {
                let mut machine = Machine::new(OWN);
                assert_ne!(machine.step(earlier), Decision::Found);
                let is_first = |round: &[Answer; 3]| matches!(round[0], Answer::Empty(OWN) | Answer::Founding(OWN));
                let are_others_empty =
                    matches!(later, [_, Answer::Empty(b), Answer::Empty(c)] if b != c && *b != OWN && *c != OWN);
                let expected = is_first(earlier) && is_first(later) && are_others_empty && earlier[1..] == later[1..];
                assert_eq!(machine.step(later) == Decision::Found, expected, "{earlier:?}, then {later:?}");
            }
        }
    }

    #[test]
    fn a_box_asks_the_leader_and_gives_up_only_if_it_is_the_odd_one() {
        let check = |answers: &[Answer]| Machine::new(OWN).step(answers);
        let own = || Answer::Empty(OWN);
        let other = || Answer::Empty(BoxId(2));
        let mismatch = || Answer::Mismatch(String::new());
        let manager = |leads| Answer::Swarm { leads, swarm: Some(Membership::sample(1, 1, false)) };
        assert_eq!(check(&[manager(false), own(), manager(true)]), Decision::Join { own: 1, manager: 2 });
        assert_eq!(check(&[mismatch(), own(), manager(false)]), Decision::Join { own: 1, manager: 2 });
        assert_eq!(check(&[own(), other(), mismatch()]), Decision::Wait(Awaited::Answers(vec![2])));
        assert_eq!(check(&[mismatch(), mismatch(), own()]), Decision::GiveUp(Mistake::Mismatch));
        assert_eq!(check(&[manager(true), manager(false), other()]), Decision::GiveUp(Mistake::NotListed));
        assert_eq!(check(&[own(), other(), other()]), Decision::Wait(Awaited::DifferentBoxes));
        let silent = Answer::Silent(String::new());
        assert_eq!(check(&[manager(true), manager(false), silent]), Decision::Wait(Awaited::OwnAddress(vec![2])));
    }

    #[test]
    fn of_two_swarms_a_box_joins_only_one_that_most_founders_share() {
        let check = |answers: &[Answer]| Machine::new(OWN).step(answers);
        let own = || Answer::Empty(OWN);
        let spare = || Answer::Swarm { leads: true, swarm: Some(Membership::sample(1, 1, true)) };
        let manager = |node| Answer::Swarm { leads: node == 4, swarm: Some(Membership::sample(2, node, false)) };
        assert_eq!(check(&[spare(), manager(4), own()]), Decision::Wait(Awaited::OneSwarm));
        assert_eq!(check(&[spare(), manager(2), manager(3), manager(4), own()]), Decision::Join { own: 4, manager: 3 });
        let opening = Answer::Swarm { leads: false, swarm: None };
        assert_eq!(check(&[spare(), opening, own()]), Decision::Wait(Awaited::Answers(vec![1])));
        let silent = Answer::Silent(String::new());
        assert_eq!(check(&[spare(), manager(2), manager(4), silent, own()]), Decision::Wait(Awaited::OneSwarm));
    }
}
