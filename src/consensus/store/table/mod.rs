//! One table: objects by id, and the indexes that answer every selector without a scan. This file updates the indexes,
//! and `search` queries them.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::Stored;
use super::by_age::{AgeKey, ByAge};
use super::names::{NameKey, Names};
use super::radix::{Paths, Radix};
use skep_base::sys::faults::{Fault, planted};
use skep_base::types::{Kind, Object, ObjectId};

mod load;
mod relation;
mod search;

pub(super) use load::Loading;
use relation::Relations;
pub use search::Search;

/// Objects by id.
pub(super) type Objects = Radix<Arc<Stored>>;

/// The objects of one kind. A clone shares everything until one side writes.
#[derive(Clone, Default)]
pub(super) struct Table {
    objects: Objects,
    bytes: u64,
    names: Names,
    /// Lower-case kinds of resources, and the resources of each.
    kinds: OrdMap<Arc<[u8]>, ByAge>,
    /// Custom indexes by name, each a set of (value, object id).
    custom: OrdMap<Arc<str>, OrdSet<(Arc<str>, ObjectId)>>,
    relations: Relations,
}

/// An object to create, with a copy of its index keys. Reading the keys then causes no cache miss on the object.
#[derive(Debug)]
pub(super) struct New {
    pub stored: Arc<Stored>,
    pub kind: Kind,
    pub id: ObjectId,
    pub name: Option<NameKey>,
}

impl New {
    pub fn of(stored: Arc<Stored>) -> Self {
        let object = &stored.object;
        Self { kind: object.kind(), id: object.id(), name: NameKey::of_object(object), stored }
    }
}

/// Why an object was not inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    /// Another object has the same id.
    Id,
    /// The given object has the same name.
    Name(ObjectId),
}

impl Table {
    pub fn get(&self, id: ObjectId) -> Option<&Arc<Stored>> {
        self.objects.get(id.0)
    }

    /// Adds an object's id and name to `paths`, which prefetches the index nodes that their lookups will read.
    pub fn add_paths<'a>(&'a self, id: ObjectId, name: Option<NameKey>, paths: &mut Paths<'a, Arc<Stored>>) {
        paths.add(&self.objects, id.0);
        if let Some(key) = name {
            self.names.add_path(key, paths);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.objects.iter().map(|(_, stored)| stored)
    }

    /// The objects from `id` on, in id order.
    pub fn since(&self, id: ObjectId) -> impl Iterator<Item = &Arc<Stored>> {
        self.objects.range(id.0..=u128::MAX).map(|(_, stored)| stored)
    }

    /// Like [`Self::since`], with the key that each object is stored under.
    pub fn entries_since(&self, id: ObjectId) -> impl Iterator<Item = (ObjectId, &Arc<Stored>)> {
        self.objects.range(id.0..=u128::MAX).map(|(key, stored)| (ObjectId(key), stored))
    }

    /// Stores `stored` under `id` without reindexing, to simulate memory corruption.
    pub fn corrupt(&mut self, id: ObjectId, stored: Arc<Stored>) {
        let old = self.objects.insert(id.0, stored.clone());
        // Both trees point to the same object, so both must see the corruption.
        if let Some(key) = old.and_then(|old| NameKey::of_object(&old.object)) {
            self.names.renew(key, &stored);
        }
    }

    pub fn len(&self) -> usize {
        self.objects.len()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Inserts an object. Fails if its id is taken, or if `unique` is set and its name is taken.
    pub fn create(&mut self, new: &New, unique: bool) -> Result<(), Conflict> {
        // Conflicts are rare, so insert first and undo on conflict. Each tree is then traversed once.
        let &New { ref stored, id, name, .. } = new;
        if let Some(before) = self.objects.insert(id.0, stored.clone()) {
            self.objects.insert(id.0, before);
            return Err(Conflict::Id);
        }
        if let Some(key) = name
            && let Err(stored) = self.names.claim(key, stored.clone())
        {
            // The index key is taken, but different names can share a key, so compare the names.
            if unique && let Some(holder) = self.holder(&stored.object) {
                self.objects.remove(id.0);
                return Err(Conflict::Name(holder));
            }
            self.names.add(key, stored);
        }
        self.reindex(id, None, Some(&stored.object));
        self.bytes += u64::from(stored.bytes);
        Ok(())
    }

    /// The lowest id of an object with the same name as `object`.
    fn holder(&self, object: &Object) -> Option<ObjectId> {
        self.first_named(object.name_bytes()?).map(|holder| holder.object.id())
    }

    /// Replaces the object with this id, or removes it if `stored` is `None`. Returns the previous object.
    pub fn replace(&mut self, id: ObjectId, stored: Option<Arc<Stored>>) -> Option<Arc<Stored>> {
        let old = match &stored {
            Some(new) => self.objects.insert(id.0, new.clone()),
            None => self.objects.remove(id.0),
        };
        self.bytes += stored.as_ref().map_or(0, |new| u64::from(new.bytes));
        self.bytes -= old.as_ref().map_or(0, |old| u64::from(old.bytes));
        self.swap_name(id, old.as_ref(), stored.as_ref());
        self.reindex(id, old.as_ref().map(|old| &old.object), stored.as_ref().map(|new| &new.object));
        old
    }

    /// Updates all indexes except the name index from `old` to `new`. Unchanged entries are not touched.
    fn reindex(&mut self, id: ObjectId, old: Option<&Object>, new: Option<&Object>) {
        self.swap_kind(old, new);
        self.swap_custom(id, old, new);
        self.relations.swap(id, old, new);
    }

    fn swap_custom(&mut self, id: ObjectId, old: Option<&Object>, new: Option<&Object>) {
        let before = old.map(Object::indices).filter(|indices| !indices.is_empty());
        let after = new.map(Object::indices).filter(|indices| !indices.is_empty());
        if before == after {
            return;
        }
        for (index, value) in before.into_iter().flatten() {
            if let Some(values) = self.custom.get_mut(index.as_str()) {
                values.remove(&(Arc::from(value.as_str()), id));
                if values.is_empty() {
                    self.custom.remove(index.as_str());
                }
            }
        }
        for (index, value) in after.into_iter().flatten() {
            let values = self.custom.entry(Arc::from(index.as_str())).or_default();
            values.insert((Arc::from(value.as_str()), id));
        }
    }

    fn swap_name(&mut self, id: ObjectId, old: Option<&Arc<Stored>>, new: Option<&Arc<Stored>>) {
        let name_of = |stored: &Arc<Stored>| NameKey::of_object(&stored.object);
        let keeps_it = |old: &Arc<Stored>, new: &Arc<Stored>| old.object.name_bytes() == new.object.name_bytes();
        match (old, new) {
            (Some(old), Some(new)) if keeps_it(old, new) => {
                if let Some(key) = name_of(new) {
                    self.names.renew(key, new);
                }
            }
            (Some(_), Some(_)) if planted(Fault::NameIndexStale) => {}
            _ => {
                if let Some(key) = old.and_then(name_of) {
                    self.names.remove(key, id, &self.objects);
                }
                if let Some((key, new)) = new.and_then(|new| Some((name_of(new)?, new))) {
                    self.names.add(key, new.clone());
                }
            }
        }
    }

    fn swap_kind(&mut self, old: Option<&Object>, new: Option<&Object>) {
        let old = old.and_then(resource_kind);
        let new = new.and_then(resource_kind);
        if old.map(|(kind, object)| (kind, place(object))) == new.map(|(kind, object)| (kind, place(object))) {
            return;
        }
        if let Some((kind, object)) = old {
            let kind = lower(kind);
            if let Some(set) = self.kinds.get_mut(&kind) {
                set.remove(place(object));
                if set.is_empty() {
                    self.kinds.remove(&kind);
                }
            }
        }
        if let Some((kind, object)) = new {
            match self.kinds.get_mut(kind) {
                Some(set) => set.insert(place(object)),
                None => self.kinds.entry(lower(kind)).or_default().insert(place(object)),
            }
        }
    }
}

/// Lower case of ASCII letters only: Unicode's tables change between compilers, and replicas may be built by several.
fn lower(text: &[u8]) -> Arc<[u8]> {
    if text.iter().any(u8::is_ascii_uppercase) { text.to_ascii_lowercase().into() } else { text.into() }
}

/// A resource's key in the index of its kind.
fn place(object: &Object) -> AgeKey {
    (object.meta().created_at, object.id())
}

fn resource_kind(object: &Object) -> Option<(&[u8], &Object)> {
    match object {
        Object::Resource(resource) => Some((resource.kind_bytes(), object)),
        _ => None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::load::PARALLEL_LOAD_OBJECTS;
    use super::*;
    use crate::store::names::tests::colliding;
    use skep_base::types::Selector;
    use skep_base::types::object::Resource;

    fn stored(id: u128, name: &str) -> Arc<Stored> {
        let mut resource = Resource { id: ObjectId(id), kind: "k".to_owned(), ..Resource::default() };
        resource.annotations.name = name.to_owned();
        Arc::new(Stored::new(Object::from(resource)))
    }

    fn loaded(objects: impl IntoIterator<Item = Arc<Stored>>) -> Table {
        let mut loading = Loading::default();
        for stored in objects {
            loading.add(stored);
        }
        loading.finish()
    }

    pub fn ids<'a>(found: impl Iterator<Item = &'a Arc<Stored>>) -> Vec<u128> {
        found.map(|stored| stored.object.id().0).collect()
    }

    #[test]
    fn resources_whose_short_places_are_the_same_stay_apart_by_their_kinds() {
        let of_kind = |id: u128, kind: &str, created: u64| {
            let mut resource = Resource { id: ObjectId(id), kind: kind.to_owned(), ..Resource::default() };
            resource.annotations.name = id.to_string();
            resource.meta.created_at = skep_base::types::Timestamp(created);
            Arc::new(Stored::new(Object::from(resource)))
        };
        let find =
            |table: &Table, kind: &str| ids(table.find(&[Selector::Kind(kind.to_owned())], usize::MAX).into_iter());
        let mut table = Table::default();
        // All resources share the time and the first 80 bits of the id, and there are enough to flush the insertion
        // buffer.
        for id in 0..200 {
            table.create(&New::of(of_kind(id, if id.is_multiple_of(2) { "even" } else { "odd" }, 7)), true).unwrap();
        }
        let of = |rest: u128| (0..200).filter(|id| id % 2 == rest).collect::<Vec<u128>>();
        assert_eq!((find(&table, "even"), find(&table, "odd")), (of(0), of(1)));
        // Change one resource's kind, one's time and one's kind case, and remove one. Any of them may own the short
        // key.
        for id in [0, 2, 4, 100, 102] {
            table.replace(ObjectId(id), Some(of_kind(id, "odd", 7)));
            table.replace(ObjectId(id + 6), Some(of_kind(id + 6, "even", 8)));
            table.replace(ObjectId(id + 12), Some(of_kind(id + 12, "EVEN", 7)));
            table.replace(ObjectId(id + 18), None);
        }
        let even = |id: &u128| !matches!(id, 0 | 2 | 4 | 18 | 20 | 22 | 100 | 102 | 118 | 120);
        assert_eq!(find(&table, "even"), of(0).into_iter().filter(even).collect::<Vec<_>>());
        assert_eq!(find(&table, "odd").len(), 105);
        for id in 0..200 {
            table.replace(ObjectId(id), None);
        }
        assert!(table.kinds.is_empty() && table.len() == 0);
    }

    #[test]
    fn many_go_into_the_trees_side_by_side() {
        let count = PARALLEL_LOAD_OBJECTS as u128 + 1;
        let table = loaded((0..count).rev().map(|number| stored(number, &format!("r{number}"))));
        assert!(table.iter().map(|stored| stored.object.id().0).eq(0..count));
        assert_eq!(
            (table.names.len(), table.find(&[Selector::Kind("k".to_owned())], usize::MAX).len()),
            (PARALLEL_LOAD_OBJECTS + 1, PARALLEL_LOAD_OBJECTS + 1)
        );
        assert_eq!(ids(table.named(b"R77")), [77]);
    }

    #[test]
    fn names_that_share_a_key_are_told_apart() {
        let (one, other) = colliding();
        let objects = [stored(1, &other), stored(2, &one), stored(3, &one.to_ascii_uppercase()), stored(4, "else")];
        let mut built = Table::default();
        let mut loaded = loaded(objects.clone());
        for number in [2, 0, 3, 1] {
            built.create(&New::of(objects[number].clone()), false).unwrap();
        }
        for table in [&mut built, &mut loaded] {
            let bytes = table.bytes();
            let taken = stored(9, &one.to_ascii_uppercase());
            assert_eq!(table.create(&New::of(taken), true), Err(Conflict::Name(ObjectId(2))));
            assert_eq!(table.create(&New::of(stored(2, "new")), true), Err(Conflict::Id));
            assert_eq!((table.bytes(), table.len(), table.named(b"new").count()), (bytes, 4, 0));
            assert_eq!((ids(table.named(one.as_bytes())), ids(table.named(other.as_bytes()))), (vec![2, 3], vec![1]));
            assert_eq!(ids(table.find(&[Selector::NamePrefix(one[..17].to_owned())], usize::MAX).into_iter()), [2, 3]);
            // Lookups by name return the updated object, whether it is the key's first object, a later one, or the new
            // first.
            let check = |table: &Table, name: &str| {
                table.named(name.as_bytes()).all(|it| Arc::ptr_eq(it, table.get(it.object.id()).unwrap()))
            };
            for (id, name) in [(1, &other), (3, &one), (2, &one)] {
                table.replace(ObjectId(id), Some(stored(id, name)));
                assert!(check(table, &one) && check(table, &other), "{id}");
            }
            table.replace(ObjectId(2), None);
            assert_eq!((ids(table.named(one.as_bytes())), ids(table.named(other.as_bytes()))), (vec![3], vec![1]));
            table.replace(ObjectId(3), Some(stored(3, &other)));
            assert_eq!((ids(table.named(one.as_bytes())), ids(table.named(other.as_bytes()))), (vec![], vec![1, 3]));
            table.replace(ObjectId(1), None);
            table.replace(ObjectId(3), Some(stored(3, &other)));
            assert!(check(table, &other), "it has become the first");
            table.replace(ObjectId(3), None);
            assert_eq!(table.names.len(), 1, "only the fourth is left");
        }
    }
}
