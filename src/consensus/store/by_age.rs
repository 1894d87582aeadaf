//! The index of the resources of one kind, ordered by creation time.

use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::{Objects, Stored};
use crate::base::types::{ObjectId, Timestamp};

/// A resource's creation time and id. New keys go to the end of the set, which is in the CPU cache. Random ids alone
/// would each touch a different leaf.
pub(super) type Place = (Timestamp, ObjectId);

/// The number of buffered insertions: few enough for a linear search.
const YOUNG: usize = 64;
/// The maximum keys per run. Every change to a run copies it.
const RUN: usize = 64;

/// A set of resources' keys. Insertions are buffered to amortise the tree traversal.
#[derive(Clone, Default)]
pub(super) struct ByAge {
    /// Sorted, disjoint runs of short keys, each stored under its first key.
    settled: OrdMap<Short, Arc<[Short]>>,
    /// The number of short keys in `settled`.
    shorts: usize,
    /// Keys whose short key was already taken, which is rare because ids are random. A key stays here even after its
    /// short key becomes free again.
    doubles: OrdSet<Place>,
    /// The unsorted insertion buffer.
    young: Vec<Place>,
}

/// A [`Place`] in two thirds of the space: 48 bits of the time and the first 80 bits of the id. A range lookup in the
/// table recovers the full id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Short(u128);

/// The low bits of an id that a short key omits.
const LEFT_OUT: u32 = 48;

impl Short {
    const fn of((time, id): Place) -> Self {
        Self((time.0 as u128) << 80 | id.0 >> LEFT_OUT)
    }

    /// The ids that match this short key.
    const fn ids(self) -> RangeInclusive<u128> {
        let first = self.0 << LEFT_OUT;
        first..=first | ((1 << LEFT_OUT) - 1)
    }
}

impl ByAge {
    /// `place` must not be in the set.
    pub fn insert(&mut self, place: Place) {
        self.young.push(place);
        if self.young.len() == YOUNG {
            let mut young = std::mem::take(&mut self.young);
            self.settle(&mut young);
            young.clear();
            self.young = young;
        }
    }

    /// Inserts many keys directly into the tree.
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

    /// Removes and returns the run that `short` belongs in. The run is empty if `short` precedes all runs.
    fn take_run(&mut self, short: Short) -> Arc<[Short]> {
        let first = self.settled.get_prev(&short).map(|(first, _)| *first);
        let run = first.and_then(|first| self.settled.remove(&first)).unwrap_or_default();
        self.shorts -= run.len();
        run
    }

    /// Stores the keys in runs of equal length. Splitting into a full run and a remainder would create a one-key run at
    /// each later insertion into the full run.
    fn put_runs(&mut self, shorts: &[Short]) {
        if !shorts.is_empty() {
            let length = shorts.len().div_ceil(shorts.len().div_ceil(RUN));
            self.settled.extend(shorts.chunks(length).map(|run| (run[0], Arc::<[Short]>::from(run))));
            self.shorts += shorts.len();
        }
    }

    /// `place` must be in the set.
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

    /// The ids, unordered and possibly repeated. Most ids before `from` are omitted. `place_of` must return `None` for
    /// objects of other kinds, whose ids may share a prefix with ids in this set.
    pub fn ids(&self, objects: &Objects, from: ObjectId, place_of: impl Fn(&Stored) -> Option<Place>) -> Vec<ObjectId> {
        let settled = self.settled.values().flat_map(|run| run.iter().copied());
        let mut shorts: Vec<_> = settled.filter(|short| *short.ids().end() >= from.0).collect();
        // Sort by id, so that consecutive lookups touch neighbouring leaves.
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
            // Times repeat and sometimes go backwards, as a leader's clock may. Ids share prefixes, to force
            // collisions.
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
                // A short key does not match objects of another kind.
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
