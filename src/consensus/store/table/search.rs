//! Query planning: chooses between an index lookup and a table scan.

use std::sync::Arc;

use super::relation::Relation;
use super::{Table, lower, place, resource_kind};
use crate::store::Stored;
use crate::store::by_age::ByAge;
use crate::store::names::NameKey;
use skep_base::types::ids::prefix_range;
use skep_base::types::{ObjectId, Selector};

/// The maximum number of kind selectors for which a scan is preferred. A scan tests each against every object.
const MAX_SCAN_SELECTORS: usize = 8;
/// If the indexes yield more candidates than this, scan the table instead. Indexes are not in id order, so every page
/// must collect all candidates. That takes 1 ms at this limit, or up to 10 ms for resources of a rare kind, which need
/// one lookup each.
const CANDIDATES: usize = 10_000;

/// A query plan: candidates of one kind, in id order. It includes all matches and possibly other objects. The caller
/// filters the candidates, and can stop after any number of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Search {
    /// The sorted ids that the indexes yielded.
    Few(Vec<ObjectId>),
    /// A scan of all objects in this inclusive id range.
    Range(ObjectId, ObjectId),
}

impl Table {
    /// The objects with this name, ignoring case, in order of id.
    pub fn named<'a, 'n>(&'a self, name: &'n [u8]) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a, 'n> {
        let key = NameKey::new(name);
        let has_it = move |stored: &&Arc<Stored>| key.is_exact() || stored.has_name(name);
        self.names.holders(key, &self.objects).filter(has_it)
    }

    /// The first result of [`Self::named`], with a fast path for an unshared key.
    pub fn first_named(&self, name: &[u8]) -> Option<&Arc<Stored>> {
        let key = NameKey::new(name);
        let first = self.names.first(key)?;
        if key.is_exact() || first.has_name(name) { Some(first) } else { self.named(name).next() }
    }

    /// Up to `at_most` objects that match any selector, in id order, each once.
    pub fn find(&self, any_of: &[Selector], at_most: usize) -> Vec<&Arc<Stored>> {
        // The index of one relation is in id order, so it serves any number of matches without a scan.
        if let [selector] = any_of
            && let Some(relation) = Relation::asked_for(selector)
        {
            return self.relations.holders(relation, ObjectId(0)).filter_map(|id| self.get(id)).take(at_most).collect();
        }
        let search = self.search(any_of, ObjectId(0));
        let matches = |stored: &&Arc<Stored>| any_of.iter().any(|selector| selector.matches(&stored.object));
        self.candidates(&search, ObjectId(0)).filter(matches).take(at_most).collect()
    }

    /// Plans a search for the objects that match any selector, starting at id `from`.
    pub fn search(&self, any_of: &[Selector], from: ObjectId) -> Search {
        self.search_with(any_of, from, CANDIDATES)
    }

    fn search_with(&self, any_of: &[Selector], from: ObjectId, few: usize) -> Search {
        let everything = Search::Range(ObjectId(0), ObjectId(u128::MAX));
        match any_of {
            [Selector::IdPrefix(prefix)] => match prefix_range(prefix) {
                Some((first, last)) => Search::Range(ObjectId(first), ObjectId(last)),
                None => Search::Few(Vec::new()),
            },
            _ if any_of.contains(&Selector::All) || self.are_common_kinds(any_of) => everything,
            _ => self.few_ids(any_of, from, few).map_or(everything, Search::Few),
        }
    }

    /// The candidates of a search, starting at id `from`: all matches, and possibly other objects.
    pub fn candidates<'a, 's>(
        &'a self,
        search: &'s Search,
        from: ObjectId,
    ) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a, 's> {
        let objects = &self.objects;
        let (few, range) = match search {
            Search::Few(ids) => (&ids[ids.partition_point(|id| *id < from)..], None),
            Search::Range(first, last) => (&[][..], Some(from.max(*first).0..=last.0)),
        };
        few.iter()
            .filter_map(|id| objects.get(id.0))
            .chain(range.into_iter().flat_map(|range| objects.range(range)).map(|(_, stored)| stored))
    }

    /// Whether the selectors name a few resource kinds so common that a scan fills a page faster than the index.
    ///
    /// If `m` of `n` objects match, a scan visits `1000 n / m` objects for a page of 1000. The index needs `m` lookups,
    /// each costing about four visits. The costs are equal at `m * m = 250 n`.
    fn are_common_kinds(&self, any_of: &[Selector]) -> bool {
        let sizes = any_of.iter().map(|selector| match selector {
            Selector::Kind(kind) => Some(self.of_kind(kind).map_or(0, ByAge::len)),
            _ => None,
        });
        any_of.len() <= MAX_SCAN_SELECTORS
            && sizes.sum::<Option<usize>>().is_some_and(|many| many > (250 * self.objects.len()).isqrt())
    }

    /// The sorted, distinct ids of all candidates, starting at `from`. `None` if the indexes yield more than `few`.
    fn few_ids(&self, any_of: &[Selector], from: ObjectId, few: usize) -> Option<Vec<ObjectId>> {
        let mut ids = Vec::new();
        for selector in any_of {
            let room = few - ids.len();
            // Check a kind's size first: collecting its ids requires a sort.
            if let Selector::Kind(kind) = selector
                && self.of_kind(kind).map_or(0, ByAge::len) > room
            {
                return None;
            }
            self.collect(selector, from, room + 1, &mut ids);
            if ids.len() > few {
                return None;
            }
        }
        ids.retain(|id| *id >= from);
        ids.sort_unstable();
        ids.dedup();
        Some(ids)
    }

    /// The objects whose printed id begins with `prefix`, starting at id `from`.
    pub fn with_id_prefix(&self, prefix: &str, from: ObjectId) -> impl Iterator<Item = &Arc<Stored>> + use<'_> {
        let range = prefix_range(prefix).map(|(first, last)| from.0.max(first)..=last);
        range.into_iter().flat_map(|range| self.objects.range(range)).map(|(_, stored)| stored)
    }

    /// Appends up to `room` candidate ids; a kind selector ignores the limit. The ids are unordered, may repeat, and
    /// may precede `from`.
    fn collect(&self, selector: &Selector, from: ObjectId, room: usize, ids: &mut Vec<ObjectId>) {
        let id = |stored: &Arc<Stored>| stored.object.id();
        match selector {
            Selector::All => ids.extend(self.objects.iter().map(|(id, _)| ObjectId(id)).take(room)),
            Selector::IdPrefix(prefix) => ids.extend(self.with_id_prefix(prefix, from).take(room).map(id)),
            Selector::Name(name) => ids.extend(self.named(name.as_bytes()).take(room).map(id)),
            Selector::NamePrefix(prefix) => {
                ids.extend(self.names.with_prefix(prefix.as_bytes(), &self.objects).take(room).map(id));
            }
            Selector::Kind(kind) => {
                let place = |stored: &Stored| {
                    let (of_it, object) = resource_kind(&stored.object)?;
                    of_it.eq_ignore_ascii_case(kind.as_bytes()).then(|| place(object))
                };
                ids.extend(self.of_kind(kind).into_iter().flat_map(|set| set.ids(&self.objects, from, place)));
            }
            Selector::Custom { index, value } => {
                let from = self.custom_from(index, value);
                ids.extend(from.take_while(|(found, _)| **found == **value).take(room).map(|(_, id)| *id));
            }
            Selector::CustomPrefix { index, prefix } => {
                let from = self.custom_from(index, prefix);
                ids.extend(from.take_while(|(found, _)| found.starts_with(&**prefix)).take(room).map(|(_, id)| *id));
            }
            others => {
                let related =
                    Relation::asked_for(others).into_iter().flat_map(|relation| self.relations.holders(relation, from));
                ids.extend(related.take(room));
            }
        }
    }

    fn of_kind(&self, kind: &str) -> Option<&ByAge> {
        self.kinds.get(&*lower(kind.as_bytes()))
    }

    /// The (value, id) entries of a custom index, starting at `value`.
    fn custom_from(&self, index: &str, value: &str) -> impl Iterator<Item = &(Arc<str>, ObjectId)> {
        let first = (Arc::from(value), ObjectId(0));
        self.custom.get(index).into_iter().flat_map(move |values| values.range(first.clone()..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::table::tests::ids;
    use skep_base::types::Object;
    use skep_base::types::object::Resource;

    #[test]
    fn every_search_plan_returns_the_same_page_as_a_scan() {
        let of_kind = |id: u128, kind: &str| {
            let mut resource = Resource { id: ObjectId(id << 100), kind: kind.to_owned(), ..Resource::default() };
            resource.annotations.name = format!("{kind}-{id}");
            Arc::new(Stored::new(Object::from(resource)))
        };
        let mut table = Table::default();
        for id in 0..4000 {
            // 100 of one kind, 300 of another, and 3600 of a third.
            let kind = ["one", "two", "two", "two"].get(id as usize % 400 / 10).unwrap_or(&"many");
            table.create(&super::super::New::of(of_kind(id * 7 % 4000, kind)), true).unwrap();
        }
        let kind = |kind: &str| Selector::Kind(kind.to_owned());
        let prefix = |prefix: &str| Selector::IdPrefix(prefix.to_owned());
        let asked = [
            (vec![kind("ONE")], false),
            (vec![kind("one"), Selector::Name("TWO-70".to_owned()), Selector::NamePrefix("one-".to_owned())], false),
            (vec![kind("two"), kind("one"), kind("none")], false),
            (vec![kind("many")], true),
            (vec![kind("one"), kind("Many")], true),
            (vec![kind("many"), Selector::Name("one-0".to_owned())], false),
            (vec![kind("many"); MAX_SCAN_SELECTORS + 1], false),
            (vec![Selector::NamePrefix("m".to_owned())], false),
            (vec![prefix("0")], false),
            (vec![prefix("00")], false),
            (vec![prefix("00"), kind("one")], false),
            (vec![prefix("NONE")], false),
            (vec![kind("one"), Selector::All], false),
            (vec![], false),
        ];
        for (any_of, are_many) in asked {
            assert_eq!(table.are_common_kinds(&any_of), are_many, "{any_of:?}");
            let by_index = !are_many
                && any_of.len() <= MAX_SCAN_SELECTORS
                && !any_of.contains(&Selector::All)
                && any_of != [prefix("0")]
                && any_of != [prefix("00")];
            assert_eq!(matches!(table.search(&any_of, ObjectId(0)), Search::Few(_)), by_index, "{any_of:?}");
            let all = table.iter().filter(|stored| any_of.iter().any(|selector| selector.matches(&stored.object)));
            let all = ids(all);
            assert_eq!(ids(table.find(&any_of, usize::MAX).into_iter()), all, "{any_of:?}");
            for from in [0, 1, 70 << 100, (70 << 100) + 1, 3999 << 100, u128::MAX] {
                let expected: Vec<_> = all.iter().copied().filter(|id| *id >= from).collect();
                // No match is missed, whatever the candidate limit.
                for few in [0, 1, 99, 100, 4000, CANDIDATES] {
                    let search = table.search_with(&any_of, ObjectId(from), few);
                    let mut found = ids(table.candidates(&search, ObjectId(from)));
                    found.retain(|id| all.contains(id));
                    assert_eq!(found, expected, "{any_of:?} from {from:x} with {few}");
                }
            }
        }
    }
}
