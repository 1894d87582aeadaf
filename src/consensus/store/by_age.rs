//! The index of the resources of one kind, ordered by creation time.

use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::{Objects, Stored};
use skep_base::types::{ObjectId, Timestamp};

/// A resource's creation time and id. New keys go to the end of the set, which is in the CPU cache. Random ids alone
/// would each touch a different leaf.
pub(super) type AgeKey = (Timestamp, ObjectId);

/// The number of buffered insertions: few enough for a linear search.
const BUFFER_KEYS: usize = 64;
/// The most keys in one run (a sorted array in the tree). Every change to a run copies it.
const RUN: usize = 64;

/// A set of resources' keys. Insertions are buffered to amortise the tree traversal.
#[derive(Clone, Default)]
pub(super) struct ByAge {
    /// Sorted, disjoint runs of short keys, each stored under its first key.
    settled: OrdMap<ShortKey, Arc<[ShortKey]>>,
    /// The number of short keys in `settled`.
    shorts: usize,
    /// Full keys whose truncated form ([`ShortKey`]) already belonged to another resource, which is rare because ids
    /// are random. A key stays here even after its short key becomes free again.
    collisions: OrdSet<AgeKey>,
    /// The unsorted insertion buffer.
    buffered: Vec<AgeKey>,
}

/// An [`AgeKey`] in two thirds of the space: 48 bits of the time and the first 80 bits of the id. A range lookup in the
/// table recovers the full id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ShortKey(u128);

/// The low bits of an id that a short key omits.
const OMITTED_BITS: u32 = 48;

impl ShortKey {
    const fn of((time, id): AgeKey) -> Self {
        Self((time.0 as u128) << 80 | id.0 >> OMITTED_BITS)
    }

    /// The ids that match this short key.
    const fn ids(self) -> RangeInclusive<u128> {
        let first = self.0 << OMITTED_BITS;
        first..=first | ((1 << OMITTED_BITS) - 1)
    }
}

impl ByAge {
    /// `place` must not be in the set.
    pub fn insert(&mut self, place: AgeKey) {
        self.buffered.push(place);
        if self.buffered.len() == BUFFER_KEYS {
            let mut buffered = std::mem::take(&mut self.buffered);
            self.settle(&mut buffered);
            buffered.clear();
            self.buffered = buffered;
        }
    }

    /// Inserts many keys directly into the tree.
    pub fn settle(&mut self, places: &mut [AgeKey]) {
        places.sort_unstable_by_key(|place| ShortKey::of(*place));
        let mut places = &*places;
        while let Some(last) = places.last() {
            let run = self.take_run(ShortKey::of(*last));
            let (earlier, joining) =
                places.split_at(places.partition_point(|it| Some(&ShortKey::of(*it)) < run.first()));
            let mut merged = Vec::with_capacity(run.len() + joining.len());
            let mut old = run.iter().copied().peekable();
            for place in joining {
                let short = ShortKey::of(*place);
                merged.extend(std::iter::from_fn(|| old.next_if(|old| *old <= short)));
                if merged.last() == Some(&short) {
                    self.collisions.insert(*place);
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
    fn take_run(&mut self, short: ShortKey) -> Arc<[ShortKey]> {
        let first = self.settled.get_prev(&short).map(|(first, _)| *first);
        let run = first.and_then(|first| self.settled.remove(&first)).unwrap_or_default();
        self.shorts -= run.len();
        run
    }

    /// Stores the keys in runs of equal length. Splitting into a full run and a remainder would create a one-key run at
    /// each later insertion into the full run.
    fn put_runs(&mut self, shorts: &[ShortKey]) {
        if !shorts.is_empty() {
            let length = shorts.len().div_ceil(shorts.len().div_ceil(RUN));
            self.settled.extend(shorts.chunks(length).map(|run| (run[0], Arc::<[ShortKey]>::from(run))));
            self.shorts += shorts.len();
        }
    }

    /// `place` must be in the set.
    pub fn remove(&mut self, place: AgeKey) {
        if let Some(position) = self.buffered.iter().position(|buffered| *buffered == place) {
            self.buffered.swap_remove(position);
        } else if self.collisions.remove(&place).is_none() {
            let mut run = self.take_run(ShortKey::of(place)).to_vec();
            run.retain(|short| *short != ShortKey::of(place));
            self.put_runs(&run);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn len(&self) -> usize {
        self.buffered.len() + self.shorts + self.collisions.len()
    }

    /// The ids, unordered and possibly repeated. Most ids before `from` are omitted. `place_of` must return `None` for
    /// objects of other kinds, whose ids may share a prefix with ids in this set.
    pub fn ids(
        &self,
        objects: &Objects,
        from: ObjectId,
        place_of: impl Fn(&Stored) -> Option<AgeKey>,
    ) -> Vec<ObjectId> {
        let settled = self.settled.values().flat_map(|run| run.iter().copied());
        let mut shorts: Vec<_> = settled.filter(|short| *short.ids().end() >= from.0).collect();
        // Sort by id, so that consecutive lookups touch neighbouring leaves.
        shorts.sort_unstable_by_key(|short| *short.ids().start());
        let mut ids: Vec<_> = self.collisions.iter().chain(&self.buffered).map(|(_, id)| *id).collect();
        for short in shorts {
            let begin_so = objects.range(short.ids());
            let has_it = begin_so.filter(|(_, stored)| place_of(stored).map(ShortKey::of) == Some(short));
            ids.extend(has_it.map(|(id, _)| ObjectId(id)));
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use skep_base::sys::entropy::{Entropy as _, SeededEntropy};
    use skep_base::types::object::Resource;

    fn resource(id: u128, created: u64) -> Arc<Stored> {
        let mut resource = Resource { id: ObjectId(id), kind: "k".to_owned(), ..Resource::default() };
        resource.meta.created_at = Timestamp(created);
        Arc::new(Stored::new(resource.into()))
    }

    fn place(stored: &Stored) -> Option<AgeKey> {
        Some((stored.object.meta().created_at, stored.object.id()))
    }

    #[test]
    fn what_was_put_in_and_not_taken_out_is_there() {
        let mut set = ByAge::default();
        let mut expected = BTreeSet::new();
        let mut entropy = SeededEntropy::new(1);
        let mut objects = Objects::default();
        let mut collisions = 0;
        for step in 0..2000 {
            // Times repeat and sometimes go backwards, as a leader's clock may. Ids share prefixes, to force
            // collisions.
            let created = step / 3 + entropy.next_u64() % 5;
            let id = u128::from(step) | u128::from(entropy.next_u64() % 4) << OMITTED_BITS;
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
            collisions = collisions.max(set.collisions.len());
            if step % 20 == 0 {
                let found: BTreeSet<_> = set.ids(&objects, ObjectId(0), place).into_iter().collect();
                assert_eq!(found, expected.iter().map(|(_, id)| *id).collect(), "after {step}");
                // A short key does not match objects of another kind.
                assert!(set.ids(&objects, ObjectId(0), |_| None).len() <= set.collisions.len() + set.buffered.len());
            }
        }
        assert!(collisions > 50, "{collisions} shared a short");
        for place in expected {
            assert!(!set.is_empty());
            set.remove(place);
        }
        assert!(set.is_empty());
    }

    #[test]
    fn a_place_is_the_first_of_another_only_if_time_and_id_begin_alike() {
        let short = |time, id| ShortKey::of((Timestamp(time), ObjectId(id)));
        let id = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;
        assert_eq!(short(9, id), short(9, id | 0x8888_8888_8888));
        assert!(short(9, id) < short(10, 0) && short(9, id) < short(9, id + (1 << OMITTED_BITS)));
        assert!(short(9, id).ids().contains(&id) && !short(9, id).ids().contains(&(id + (1 << OMITTED_BITS))));
        assert_eq!(*short(u64::MAX, u128::MAX).ids().end(), u128::MAX);
    }
}
