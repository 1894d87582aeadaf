//! Iterates over objects while prefetching them into the CPU cache in groups.
//!
//! Objects lie in memory in creation order but are visited in the order of their random ids. Each therefore costs two
//! or more dependent cache misses. Overlapped, the misses of a group take hardly longer than those of one object.

use std::hint::black_box;
use std::sync::Arc;

use super::Stored;
use skep_base::types::Object;

/// Objects per group: two or three times the number of loads that a core keeps in flight.
const AHEAD: usize = 32;
/// The size of a cache line, in bytes.
const LINE: usize = 64;
/// Cache lines prefetched per object. The hardware prefetcher loads the rest.
const LINES: usize = 8;

/// Yields `objects` unchanged, prefetching them in groups.
pub(super) fn ahead<'a>(objects: impl Iterator<Item = &'a Arc<Stored>>) -> impl Iterator<Item = &'a Arc<Stored>> {
    let mut objects = objects.fuse();
    let mut fetched: Vec<&Arc<Stored>> = Vec::with_capacity(AHEAD);
    let mut next = 0;
    std::iter::from_fn(move || {
        if next == fetched.len() {
            fetched.clear();
            fetched.extend(objects.by_ref().take(AHEAD));
            fetch(&fetched);
            next = 0;
        }
        let object = fetched.get(next).copied();
        next += 1;
        object
    })
}

/// Prefetches the objects, then their payloads. That takes two passes, because the pointer to a resource's payload is
/// in the object.
fn fetch(objects: &[&Arc<Stored>]) {
    for stored in objects {
        black_box(stored.bytes);
    }
    for stored in objects {
        if let Object::Resource(resource) = &stored.object {
            for line in resource.payload().chunks(LINE).take(LINES) {
                black_box(line[0]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::ObjectId;
    use skep_base::types::object::{Annotations, Config, Meta, Resource};

    #[test]
    fn the_same_objects_come_in_the_same_order_however_many_there_are() {
        let object = |number: usize| {
            let id = ObjectId(number as u128);
            let meta = Meta::default();
            let annotations = Annotations::default();
            // Resources with empty, short and long payloads, and some configs.
            let payload = vec![1; (number % 3) * 700];
            let object = match number % 5 {
                0 => Config { id, ..Config::default() }.into(),
                _ => Resource { id, meta, annotations, kind: "k".to_owned(), payload }.into(),
            };
            Arc::new(Stored::new(object))
        };
        for count in [0, 1, AHEAD - 1, AHEAD, AHEAD + 1, 3 * AHEAD + 7] {
            let objects: Vec<_> = (0..count).map(object).collect();
            let mut came = ahead(objects.iter());
            for expected in &objects {
                assert!(came.next().is_some_and(|stored| Arc::ptr_eq(stored, expected)));
            }
            assert!(came.next().is_none() && came.next().is_none());
        }
    }
}
