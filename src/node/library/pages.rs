//! Reads a map in the order of its keys, a page at a time.
//!
//! The store orders entries by a hash. So the first page of a map reads all its keys into a sorted set, and each later page first
//! applies the store's changes since the last one. A page therefore costs its own size and those changes. If the store no longer
//! has the changes, the keys are read again. A program that asks for no page pays nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::map::{Entry, entry_of};
use skep_base::types::Revision;
use skep_base::types::api::Action;
use skep_base::types::map::StoredEntry;
use skep_consensus::store::{Cursor, Store};
use skep_manager::maps;

/// The sorted keys of the maps from which the program has read pages.
#[derive(Default)]
pub struct Pages {
    /// The keys are those of this position in the store.
    cursor: Option<Cursor>,
    keys_of_maps: BTreeMap<String, BTreeSet<Box<str>>>,
    /// How many entries and events were looked at.
    #[cfg(test)]
    steps: usize,
}

impl Pages {
    /// The first `limit` entries that begin with `prefix` and follow `after`, in the store's present state.
    pub fn read(
        &mut self,
        store: &Store,
        map: &str,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> BTreeMap<String, Entry> {
        let (state, present) = store.view_and_watch();
        if !self.keys_of_maps.is_empty() && !self.catch_up(store, present.seen()) {
            self.keys_of_maps.clear();
        }
        self.cursor = Some(present);
        if !self.keys_of_maps.contains_key(map) {
            let mut keys = BTreeSet::new();
            maps::visit(&state, map, |entry| {
                keys.insert(entry.key.into());
            });
            self.count_steps(keys.len());
            if keys.is_empty() {
                return BTreeMap::new();
            }
            self.keys_of_maps.insert(map.to_owned(), keys);
        }

        let start = after.filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
        let following = self.keys_of_maps[map].range::<str, _>((start, Bound::Unbounded));
        let mut page = BTreeMap::new();
        for key in following.take_while(|key| key.starts_with(prefix)).take(limit) {
            page.extend(maps::get(&state, map, key).map(|entry| (key.to_string(), entry_of(entry))));
        }
        self.count_steps(page.len());
        page
    }

    /// Applies the changes up to `target`. Returns false if the store does not have them all.
    fn catch_up(&mut self, store: &Store, target: Revision) -> bool {
        let Some(mut cursor) = self.cursor.filter(|cursor| cursor.seen() <= target) else { return false };
        loop {
            // Even a cursor that is at the target is polled, because it may be that of another history.
            let Ok(batches) = store.poll(&mut cursor, BATCHES_AT_ONCE) else { return false };
            for batch in batches.iter().take_while(|batch| batch.revision <= target) {
                self.count_steps(batch.events.len());
                for event in batch.events.iter() {
                    if let Some(entry) = StoredEntry::of(&event.object.object) {
                        self.apply(event.action, entry);
                    }
                }
            }
            if cursor.seen() >= target || batches.is_empty() {
                return cursor.seen() >= target;
            }
        }
    }

    fn apply(&mut self, action: Action, entry: StoredEntry<'_>) {
        let Some(keys) = self.keys_of_maps.get_mut(entry.map) else { return };
        if action == Action::Remove {
            keys.remove(entry.key);
        } else {
            keys.insert(entry.key.into());
        }
        // A program may use up any number of maps.
        if keys.is_empty() {
            self.keys_of_maps.remove(entry.map);
        }
    }

    fn count_steps(&mut self, _steps: usize) {
        #[cfg(test)]
        {
            self.steps += _steps;
        }
    }
}

impl std::fmt::Debug for Pages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pages").field("cursor", &self.cursor).finish_non_exhaustive()
    }
}

const BATCHES_AT_ONCE: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::library::map::entries;
    use skep_base::sys::entropy::{Entropy as _, SeededEntropy};
    use skep_base::types::limits::WATCH_RING_BYTES_SDCARD;
    use skep_base::types::map::MapWrite;
    use skep_base::types::object::{Cluster, Profile, RootCa, Sensitive};
    use skep_base::types::{Change, ChangeId, ClusterId, Lineage, NodeId, Operation, Term, Timestamp};
    use skep_consensus::store::State;

    fn store(lineage: Lineage, ring_bytes: usize) -> Store {
        let store = Store::new(State::bootstrap(lineage, NodeId(1), "a:1"), ring_bytes);
        let cluster = Cluster::new(ClusterId(1), RootCa::default(), Profile::Sdcard);
        commit(&store, vec![Operation::Create(cluster.into())]);
        store
    }

    fn commit(store: &Store, operations: Vec<Operation>) {
        let after = store.revision();
        let change = Change { id: ChangeId(after.0.into()), after, time: Timestamp(1), term: None, operations };
        store.write(|state| state.apply_change(change, Term(1)));
        assert!(store.revision() > after);
    }

    fn edit(store: &Store, map: &str, keys: impl IntoIterator<Item = String>, value: Option<&str>) {
        let edits = keys.into_iter().map(|key| (key, value.map(|value| Sensitive(value.into())))).collect();
        let write = MapWrite { map: map.to_owned(), edits, ..MapWrite::default() };
        commit(store, store.view(|state| maps::write(state, &write)).unwrap());
    }

    #[test]
    fn a_page_is_a_part_of_the_whole_list_also_when_the_store_has_dropped_changes() {
        for ring_bytes in [WATCH_RING_BYTES_SDCARD, 2000] {
            let store = store(Lineage(1), ring_bytes);
            let mut pages = Pages::default();
            let mut entropy = SeededEntropy::new(1);
            let mut pick = |choices: &[&'static str]| choices[entropy.next_u64() as usize % choices.len()];
            let keys = ["a", "a/1", "a/2", "a0", "b", "b/é", "c"];
            for round in 0..2000 {
                for _ in 0..round % 7 {
                    let value = Some(pick(&["", "old", "new"])).filter(|value| !value.is_empty());
                    edit(&store, pick(&["m", "n"]), [pick(&keys).to_owned(), pick(&keys).to_owned()], value);
                }
                let map = pick(&["m", "n"]);
                let prefix = pick(&["", "a", "a/", "b", "z"]);
                let after = (round % 3 > 0).then(|| pick(&keys));
                let all = entries(&store.snapshot(), map, prefix).into_iter();
                let wanted = all.filter(|(key, _)| Some(key.as_str()) > after).take(round % 5).collect();
                assert_eq!(pages.read(&store, map, prefix, after, round % 5), wanted, "round {round}");
            }
        }
    }

    #[test]
    fn the_keys_of_another_history_are_read_again() {
        let mut pages = Pages::default();
        for (lineage, key) in [(Lineage(1), "old"), (Lineage(2), "new")] {
            let store = store(lineage, WATCH_RING_BYTES_SDCARD);
            edit(&store, "m", [key.to_owned()], Some(""));
            assert_eq!(pages.read(&store, "m", "", None, 10).into_keys().collect::<Vec<_>>(), [key]);
        }
    }

    #[test]
    fn draining_ten_times_the_keys_takes_ten_times_the_steps() {
        let steps_to_drain = |hundreds: usize| {
            let store = store(Lineage(1), WATCH_RING_BYTES_SDCARD);
            for hundred in 0..hundreds {
                edit(&store, "m", (0..100).map(|key| format!("{key}/{hundred}")), Some("order"));
            }
            let mut pages = Pages::default();
            for _ in 0..hundreds {
                let page = pages.read(&store, "m", "", None, 100);
                edit(&store, "m", page.into_keys(), None);
            }
            assert!(pages.read(&store, "m", "", None, 100).is_empty() && pages.keys_of_maps.is_empty());
            pages.steps
        };
        assert_eq!([10, 100].map(steps_to_drain), [3000, 30_000]);
    }
}
