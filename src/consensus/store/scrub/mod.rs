//! Scans the state for memory corruption, a little at a time.
//!
//! Replicas compare a state hash that is updated incrementally, so an object is hashed only when written. Later
//! corruption leaves the hash unchanged. Readers then get wrong data, and the next update spreads it to every replica.
//! The scrubber therefore re-encodes each object periodically and compares the digest with the stored one.
//!
//! A pass has three parts.
//!
//! 1. *Objects*, in order of kind and id, each against its own digest and key. This needs no frozen state, because an
//!    object and its digest are written together and never change. Each slice takes a fresh clone, resumes at the next
//!    id, and drops the clone, so the writer copies only a few tree nodes per slice. Objects written during the pass
//!    may be missed or seen twice. That is harmless, because they were just hashed.
//! 2. *Remembered changes* (the deduplication ring). Only the sum of the records' digests is stored, so this part needs
//!    a frozen ring. It clones the ring without the tables, which bounds the writer's copying by the ring's size (4
//!    MiB). A lookup by id must also find each record.
//! 3. *The sum*. The digests in the tables must add up to the incremental sum. Only this part detects an object lost
//!    from a tree, or a corrupt sum. It walks one clone without encoding, at about 50 ns per object.
//!
//! Counters, members and the tables' indexes have no redundancy in memory and are not checked here. Members and
//! counters are rehashed at each `Mark` entry, so the comparison between replicas covers them.

mod run;

pub use run::{Pace, Pass, Scrub, spawn};

use super::dedup::Ring;
use super::{State, hash};
use skep_base::codec::envelope;
use skep_base::types::{Kind, ObjectId};

/// Memory corruption found by the scrubber.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    /// An object no longer matches the digest taken when it was written.
    #[error("the {kind} {id} in memory is not what was written there")]
    Object {
        /// The object's kind.
        kind: Kind,
        /// The object's key in its table.
        id: ObjectId,
    },
    /// An object is stored under another object's id.
    #[error("the {kind} stored under {key} in memory has the id {found}")]
    Place {
        /// The table.
        kind: Kind,
        /// The key in the table.
        key: ObjectId,
        /// The id of the object stored under that key.
        found: ObjectId,
    },
    /// The digests of the deduplication records do not add up to their stored sum.
    #[error("the checksum of the remembered changes in memory is {found:032x}, expected {expected:032x}")]
    Changes {
        /// The incremental sum.
        expected: u128,
        /// The sum recomputed from the records.
        found: u128,
    },
    /// The objects' digests do not add up.
    #[error("the checksum of the objects in memory is {found:032x}, expected {expected:032x}")]
    Sum {
        /// The incremental sum.
        expected: u128,
        /// The sum of the objects' stored digests.
        found: u128,
    },
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The budget ran out before the end of the pass.
    More,
    /// The pass is complete. The next step starts a new one.
    Passed,
}

/// Makes repeated passes over a changing state.
#[derive(Debug, Default)]
pub struct Scrubber {
    next: Next,
    checked: u64,
}

#[derive(Default)]
enum Next {
    #[default]
    Start,
    Objects(Kind, ObjectId),
    Changes {
        ring: Box<Ring>,
        place: u64,
        sum: u128,
    },
    Sum,
}

impl std::fmt::Debug for Next {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Start => write!(f, "Start"),
            Self::Objects(kind, id) => write!(f, "Objects({kind}, {id})"),
            Self::Changes { place, .. } => write!(f, "Changes({place})"),
            Self::Sum => write!(f, "Sum"),
        }
    }
}

/// The fixed cost charged to the budget for each object or record.
const OVERHEAD_BYTES: u64 = 256;

impl Scrubber {
    /// Checks about `budget_bytes` of `state`, which may differ between calls. The check of the digests' sum, which
    /// ends a pass, is not charged to the budget.
    pub fn step(&mut self, state: &State, budget_bytes: u64) -> Result<Progress, Corruption> {
        let mut left = budget_bytes;
        loop {
            self.next = match std::mem::take(&mut self.next) {
                Next::Start => Next::Objects(Kind::ALL[0], ObjectId(0)),
                Next::Objects(kind, from) => self.objects(state, kind, from, &mut left)?,
                Next::Changes { ring, place, sum } => self.changes(ring, place, sum, &mut left)?,
                Next::Sum => {
                    sum(state)?;
                    return Ok(Progress::Passed);
                }
            };
            if left == 0 {
                return Ok(Progress::More);
            }
        }
    }

    /// The number of objects and deduplication records checked so far.
    pub const fn checked(&self) -> u64 {
        self.checked
    }

    fn objects(&mut self, state: &State, kind: Kind, from: ObjectId, left: &mut u64) -> Result<Next, Corruption> {
        let mut encoded = Vec::new();
        for (key, stored) in state.table(kind).entries_since(from) {
            if *left == 0 {
                return Ok(Next::Objects(kind, key));
            }
            encoded.clear();
            envelope::encode_into(&stored.object, &mut encoded);
            if hash::encoded_object(&encoded) != stored.hash {
                return Err(Corruption::Object { kind, id: key });
            }
            if stored.object.id() != key {
                return Err(Corruption::Place { kind, key, found: stored.object.id() });
            }
            self.checked += 1;
            *left = left.saturating_sub(encoded.len() as u64 + OVERHEAD_BYTES);
        }
        let following = Kind::ALL.into_iter().find(|other| *other > kind);
        Ok(match following {
            Some(kind) => Next::Objects(kind, ObjectId(0)),
            None => Next::Changes { ring: Box::new(state.ring.clone()), place: 0, sum: 0 },
        })
    }

    fn changes(&mut self, ring: Box<Ring>, mut place: u64, mut sum: u128, left: &mut u64) -> Result<Next, Corruption> {
        while place < ring.len() {
            if *left == 0 {
                return Ok(Next::Changes { ring, place, sum });
            }
            sum = sum.wrapping_add(ring.digest_at(place));
            place += 1;
            self.checked += 1;
            *left = left.saturating_sub(OVERHEAD_BYTES);
        }
        if sum != ring.hash() {
            return Err(Corruption::Changes { expected: ring.hash(), found: sum });
        }
        Ok(Next::Sum)
    }
}

fn sum(state: &State) -> Result<(), Corruption> {
    let objects = Kind::ALL.into_iter().flat_map(|kind| state.iter(kind));
    let found = objects.fold(0, |sum: u128, stored| sum.wrapping_add(stored.hash));
    let expected = state.objects_hash;
    if found == expected { Ok(()) } else { Err(Corruption::Sum { expected, found }) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::store::Stored;
    use skep_base::types::object::Config;
    use skep_base::types::{Change, ChangeId, Lineage, NodeId, Object, Operation, Revision, Term, Timestamp};

    /// A state with `configs` configs. Config `n` and change `n` have the id `n`.
    fn state(configs: u128) -> State {
        let mut state = State::bootstrap(Lineage(1), NodeId(1), "a:1");
        for n in 1..=configs {
            create(&mut state, n);
        }
        state
    }

    fn create(state: &mut State, n: u128) {
        let mut config = Config { id: ObjectId(n), ..Config::default() };
        config.spec.annotations.name = format!("c{n}");
        config.spec.data = vec![7; 100];
        let operations = vec![Operation::Create(config.into())];
        let change = Change { id: ChangeId(n), after: Revision(0), time: Timestamp(5), term: None, operations };
        state.apply_change(change, Term(1));
    }

    /// Applies `corrupt` to a state of 20 configs, and scrubs it with small and large budgets.
    fn check(corrupt: impl Fn(&mut State), expected: Option<&str>) {
        for budget in [1, 1000, 1 << 20] {
            let mut state = state(20);
            corrupt(&mut state);
            let mut scrubber = Scrubber::default();
            let ended = loop {
                match scrubber.step(&state, budget) {
                    Ok(Progress::More) => assert!(scrubber.checked() <= 40),
                    Ok(Progress::Passed) => break None,
                    Err(rot) => break Some(rot.to_string()),
                }
            };
            match (&ended, expected) {
                (None, None) => assert_eq!(scrubber.checked(), 40),
                (Some(rot), Some(expected)) => assert!(rot.contains(expected), "{rot}"),
                _ => panic!("{ended:?} instead of {expected:?} with a budget of {budget}"),
            }
        }
    }

    #[test]
    fn a_sound_state_passes() {
        check(|_| {}, None);
    }

    #[test]
    fn a_bit_that_flips_in_a_cold_object_is_found_and_named() {
        for id in [1, 13, 20] {
            let corrupt = move |state: &mut State| {
                let before = state.hash();
                assert!(state.rot(Kind::Config, ObjectId(id), |object| match object {
                    Object::Config(config) => config.spec.data[50] ^= 4,
                    _ => unreachable!(),
                }));
                assert_eq!(state.hash(), before, "the sum that replicas compare says nothing");
            };
            check(corrupt, Some(&format!("the config {} in memory is not what was written", ObjectId(id))));
        }
    }

    #[test]
    fn a_digest_that_flips_is_found_like_its_object() {
        let corrupt = |state: &mut State| {
            let old = state.get(Kind::Config, ObjectId(4)).unwrap().clone();
            let stored = Stored { object: old.object.clone(), hash: old.hash ^ 1, bytes: old.bytes };
            state.tables[Kind::Config as usize].replace(ObjectId(4), Some(Arc::new(stored)));
        };
        check(corrupt, Some("is not what was written"));
    }

    #[test]
    fn an_object_in_anothers_place_is_found() {
        let corrupt = |state: &mut State| {
            let stored = state.get(Kind::Config, ObjectId(4)).unwrap().clone();
            state.tables[Kind::Config as usize].corrupt(ObjectId(5), stored);
        };
        check(corrupt, Some("has the id"));
    }

    #[test]
    fn an_object_that_fell_out_and_a_sum_that_flips_are_found() {
        let lose = |state: &mut State| {
            state.tables[Kind::Config as usize].replace(ObjectId(4), None);
        };
        for budget in [1, 1 << 20] {
            let mut state = state(20);
            lose(&mut state);
            let mut scrubber = Scrubber::default();
            let rot = loop {
                match scrubber.step(&state, budget) {
                    Ok(Progress::More) => {}
                    Ok(Progress::Passed) => panic!("it was not noticed"),
                    Err(rot) => break rot,
                }
            };
            assert!(matches!(rot, Corruption::Sum { .. }), "{rot}");
        }
        check(|state| state.objects_hash ^= 1 << 100, Some("the checksum of the objects"));
    }

    #[test]
    fn a_remembered_change_that_differs_is_found() {
        check(|state| state.ring.corrupt(ChangeId(9)), Some("the remembered changes"));
        check(|state| state.ring.corrupt_outcome(ChangeId(9)), Some("the remembered changes"));
        check(|state| state.ring.corrupt_head(ChangeId(9)), Some("the remembered changes"));
    }

    #[test]
    fn a_pass_over_a_state_that_goes_on_changing_raises_no_alarm_and_ends() {
        let mut state = state(50);
        let mut scrubber = Scrubber::default();
        let mut passes = 0;
        for n in 51..400 {
            if scrubber.step(&state.clone(), 2000).unwrap() == Progress::Passed {
                passes += 1;
            }
            create(&mut state, n);
            state.replace(Kind::Config, ObjectId(n - 40), None);
        }
        assert!(passes > 3, "{passes}");
        assert_eq!(state.hash(), state.recompute_hash());
    }
}
