//! Filling a table from a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;

use super::{NameKey, Place, Stored, Table, lower, place, resource_kind};

/// Objects that are worth a thread to put them in.
pub(super) const MANY: usize = 10_000;

/// A table that is being filled. Each object is looked at once, while it is in the processor's cache, and ids, names and kinds are
/// each filled in their own order, so that each insertion finds its neighbours there: a million objects take a second instead of ten.
#[derive(Default)]
pub struct Loading {
    table: Table,
    names: Vec<(NameKey, Arc<Stored>)>,
    kinds: BTreeMap<Arc<[u8]>, Vec<Place>>,
}

impl std::fmt::Debug for Loading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loading").field("objects", &self.table.len()).finish_non_exhaustive()
    }
}

impl Loading {
    /// No other has its id. Fastest in order of id.
    pub fn add(&mut self, stored: Arc<Stored>) {
        let (id, object) = (stored.object.id(), &stored.object);
        self.names.extend(object.name_bytes().map(|name| (NameKey::new(name), stored.clone())));
        if let Some((kind, object)) = resource_kind(object) {
            match self.kinds.get_mut(kind) {
                Some(members) => members.push(place(object)),
                None => self.kinds.entry(lower(kind)).or_default().push(place(object)),
            }
        }
        self.table.swap_custom(id, None, Some(object));
        self.table.relations.swap(id, None, Some(object));
        self.table.bytes += u64::from(stored.bytes);
        self.table.objects.insert(id.0, stored);
    }

    /// Fills the indexes that have another order than ids.
    pub fn finish(self) -> Table {
        let Self { mut table, mut names, kinds } = self;
        let many = table.len() >= MANY;
        let mut load_names = || table.names.load(std::mem::take(&mut names));
        let names_are_loaded = thread::scope(|scope| {
            // Many are worth a thread for a moment, if there is one.
            let spawned = many && thread::Builder::new().spawn_scoped(scope, &mut load_names).is_ok();
            for (kind, mut members) in kinds {
                table.kinds.entry(kind).or_default().settle(&mut members);
            }
            spawned
        });
        if !names_are_loaded {
            load_names();
        }
        table
    }
}
