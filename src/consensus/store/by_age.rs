//! The resources of a kind, in a set that they enter in order of age.

use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::{Objects, Stored};
use crate::base::types::{ObjectId, Timestamp};

/// When it was created, and its id. The newest belong at the end of the set, which is in the processor's cache, where
/// random ids would each touch another leaf.
pub(super) type Place = (Timestamp, ObjectId);

/// How many wait for their place: few to look through.
const YOUNG: usize = 64;
/// The most shorts of a run, which every change of it copies.
const RUN: usize = 64;

/// Places of resources. New ones wait until there are enough to be worth a way down the tree.
#[derive(Clone, Default)]
pub(super) struct ByAge {
    /// In order, in runs that do not overlap, each under its first.
    settled: OrdMap<Short, Arc<[Short]>>,
    /// How many shorts that is.
    shorts: usize,
    /// Those that settled when another one had taken their short: next to none, for ids are random. They stay here when that
    /// one goes, and the short is free for the next.
    doubles: OrdSet<Place>,
    /// In no order. None has a short yet.
    young: Vec<Place>,
}

/// A place in two thirds of its room: 48 bits of the time, and the first 80 of the id, which lead to the whole of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Short(u128);

/// Bits of an id that a short leaves out.
const LEFT_OUT: u32 = 48;

impl Short {
    const fn of((time, id): Place) -> Self {
        Self((time.0 as u128) << 80 | id.0 >> LEFT_OUT)
    }

    /// The ids that it may stand for.
    const fn ids(self) -> RangeInclusive<u128> {
        let first = self.0 << LEFT_OUT;
        first..=first | ((1 << LEFT_OUT) - 1)
    }
}

impl ByAge {
    /// `place` must not be there.
    pub fn insert(&mut self, place: Place) {
        self.young.push(place);
        if self.young.len() == YOUNG {
            let mut young = std::mem::take(&mut self.young);
            self.settle(&mut young);
            young.clear();
            self.young = young;
        }
    }

    /// Takes many at once.
    pub fn settle(&mut self, places: &mut [Place]) {
        places.sort_unstable_by_key(|place| Short::of(*place));
        let mut places = &*places;
        while let Some(last) = places.last() {
            let run = self.take_run(Short::of(*last));
            let (earlier, joining) = places.split_at(places.partition_point(|it| Some(&Short::of(*it)) < run.first()));
            let (mut merged, mut old) = (Vec::with_capacity(run.len() + joining.len()), run.iter().copied().peekable());
            for place in joining {
                let short = Short::of(*place);
                merged.extend(std::iter::from_fn(|| old.next_if(|old| *old <= short)));
                if merged.last() == Some(&short) {
                    self.doubles.insert(*place);
                } else {
                    merged.push(short);
                }
            }
            merged.extend(old);
            self.put_runs(&merged);
            places = earlier;
        }
    }

    /// Takes out the run that a short belongs in; an empty one for a short before all others.
    fn take_run(&mut self, short: Short) -> Arc<[Short]> {
        let first = self.settled.get_prev(&short).map(|(first, _)| *first);
        let run = first.and_then(|first| self.settled.remove(&first)).unwrap_or_default();
        self.shorts -= run.len();
        run
    }

    /// In runs of equal length: a full one and a rest would leave a run of one for each that joins the full one later.
    fn put_runs(&mut self, shorts: &[Short]) {
        if !shorts.is_empty() {
            let length = shorts.len().div_ceil(shorts.len().div_ceil(RUN));
            self.settled.extend(shorts.chunks(length).map(|run| (run[0], Arc::<[Short]>::from(run))));
            self.shorts += shorts.len();
        }
    }

    /// `place` must be there.
    pub fn remove(&mut self, place: Place) {
        if let Some(position) = self.young.iter().position(|young| *young == place) {
            self.young.swap_remove(position);
        } else if self.doubles.remove(&place).is_none() {
            let mut run = self.take_run(Short::of(place)).to_vec();
            run.retain(|short| *short != Short::of(place));
            self.put_runs(&run);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn len(&self) -> usize {
        self.young.len() + self.shorts + self.doubles.len()
    }

    /// The ids, in no order, without most of those before `from`; one may come more than once. `place_of` gives the place of
    /// an object that belongs here: others may have an id that begins in the same way.
    pub fn ids(&self, objects: &Objects, from: ObjectId, place_of: impl Fn(&Stored) -> Option<Place>) -> Vec<ObjectId> {
        let settled = self.settled.values().flat_map(|run| run.iter().copied());
        let mut shorts: Vec<_> = settled.filter(|short| *short.ids().end() >= from.0).collect();
        // In the order of the objects, so that each is found near the one before.
        shorts.sort_unstable_by_key(|short| *short.ids().start());
        let mut ids: Vec<_> = self.doubles.iter().chain(&self.young).map(|(_, id)| *id).collect();
        for short in shorts {
            let begin_so = objects.range(short.ids());
            let has_it = begin_so.filter(|(_, stored)| place_of(stored).map(Short::of) == Some(short));
            ids.extend(has_it.map(|(id, _)| ObjectId(id)));
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use super::*;
    use crate::base::sys::entropy::{Entropy as _, SeededEntropy};
    use crate::base::types::object::Resource;

    fn resource(id: u128, created: u64) -> Arc<Stored> {
        let mut resource = Resource { id: ObjectId(id), kind: "k".to_owned(), ..Resource::default() };
        resource.meta.created_at = Timestamp(created);
        Arc::new(Stored::new(resource.into()))
    }

    fn place(stored: &Stored) -> Option<Place> {
        Some((stored.object.meta().created_at, stored.object.id()))
    }

    #[test]
    fn what_was_put_in_and_not_taken_out_is_there() {
        let (mut set, mut expected, mut entropy) = (ByAge::default(), BTreeSet::new(), SeededEntropy::new(1));
        let (mut objects, mut doubles) = (Objects::default(), 0);
        for step in 0..2000 {
            // Times repeat and go back now and then, as a leader's clock may; and ids begin alike, as random ones do not.
            let created = step / 3 + entropy.next_u64() % 5;
            let id = u128::from(step) | u128::from(entropy.next_u64() % 4) << LEFT_OUT;
            let stored = resource(id, created);
            let of_it = place(&stored).expect("it is one of them");
            objects.insert(id, stored);
            set.insert(of_it);
            expected.insert(of_it);
            if step % 3 == 0 {
                let number = entropy.next_u64() as usize % expected.len();
                let gone = *expected.iter().nth(number).expect("there are so many");
                set.remove(gone);
                objects.remove(gone.1.0);
                expected.remove(&gone);
            }
            assert_eq!(set.len(), expected.len());
            doubles = doubles.max(set.doubles.len());
            if step % 20 == 0 {
                let found: BTreeSet<_> = set.ids(&objects, ObjectId(0), place).into_iter().collect();
                assert_eq!(found, expected.iter().map(|(_, id)| *id).collect(), "after {step}");
                // Of another kind nothing is found by what it shares.
                assert!(set.ids(&objects, ObjectId(0), |_| None).len() <= set.doubles.len() + set.young.len());
            }
        }
        assert!(doubles > 50, "{doubles} shared a short");
        for place in expected {
            assert!(!set.is_empty());
            set.remove(place);
        }
        assert!(set.is_empty());
    }

    #[test]
    fn a_place_is_the_first_of_another_only_if_time_and_id_begin_alike() {
        let short = |time, id| Short::of((Timestamp(time), ObjectId(id)));
        let id = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;
        assert_eq!(short(9, id), short(9, id | 0x8888_8888_8888));
        assert!(short(9, id) < short(10, 0) && short(9, id) < short(9, id + (1 << LEFT_OUT)));
        assert!(short(9, id).ids().contains(&id) && !short(9, id).ids().contains(&(id + (1 << LEFT_OUT))));
        assert_eq!(*short(u64::MAX, u128::MAX).ids().end(), u128::MAX);
    }
}
