//! Reads and writes the entries of maps (`skep_base::types::map`).
//!
//! A write names the versions that it has seen, so the store refuses it if another write came between. The total is checked
//! against the leader's state, so writes that are in flight together can exceed it by their size. Only writes to maps check it.

use std::ops::RangeInclusive;
use std::sync::Arc;

use skep_base::types::map::{self, ListRequest, Listing, MapWrite, StoredEntry};
use skep_base::types::object::{Meta, Profile, Sensitive};
use skep_base::types::record::Versioned;
use skep_base::types::{Code, Expect, Kind, ObjectId, Operation, Selector, Status};
use skep_consensus::store::{State, Stored};

pub fn get<'a>(state: &'a State, map: &str, key: &str) -> Option<StoredEntry<'a>> {
    let stored = state.get(Kind::Resource, map::id(map, key))?;
    StoredEntry::of(&stored.object).filter(|entry| entry.map == map && entry.key == key)
}

/// As [`get`], for an answer.
pub fn read(state: &State, map: &str, key: &str) -> Option<Versioned<Sensitive>> {
    get(state, map, key).map(|entry| Versioned { value: Sensitive(entry.value.to_vec()), version: entry.version })
}

/// Calls `each` with the entries of a map, in no useful order.
pub fn visit<'a>(state: &'a State, map: &str, mut each: impl FnMut(StoredEntry<'a>)) {
    visit_resources(state, &map::ids_of(map), |stored| {
        if let Some(entry) = StoredEntry::of(&stored.object).filter(|entry| entry.map == map) {
            each(entry);
        }
    });
}

/// Returns the listing, or `None` if it would not fit into an answer.
pub fn list(state: &State, request: &ListRequest) -> Option<Listing> {
    let mut listing = Listing::default();
    let mut bytes = 0;
    visit_resources(state, &request.map().map_or(map::ALL_IDS, map::ids_of), |stored| {
        if bytes <= MAX_LISTING_BYTES
            && let Some(entry) = StoredEntry::of(&stored.object)
        {
            bytes += listing.add(request, entry);
        }
    });
    (bytes <= MAX_LISTING_BYTES).then_some(listing)
}

/// Returns the operations of a write, or why it is refused in this state.
pub fn write(state: &State, write: &MapWrite) -> Result<Vec<Operation>, Status> {
    write.check()?;
    let mut operations = Vec::new();
    for (key, expected) in &write.conditions {
        let found = get(state, &write.map, key).map(|entry| entry.version);
        if found != *expected {
            let state = found.map_or("is absent".to_owned(), |version| format!("is at version {version}"));
            let status = Status::new(map::CONDITION_FAILED, format!("the key {key:?} {state}"));
            return Err(status.with_hint("somebody else has written it; read it again"));
        }
        let expect = expected.map_or(Expect::Absent, Expect::Version);
        operations.push(Operation::Require { kind: Kind::Resource, id: map::id(&write.map, key), expect });
    }
    let mut growth = 0;
    for (key, value) in &write.edits {
        let id = map::id(&write.map, key);
        let stored = state.get(Kind::Resource, id);
        let old = stored.and_then(|stored| StoredEntry::of(&stored.object));
        if stored.is_some() && old.is_none_or(|old| old.map != write.map || old.key != key) {
            return Err(Status::new(Code::InvalidArgument, format!("the key {key:?} has the hash of another one")));
        }
        let size = |value: &[u8]| (ENTRY_OVERHEAD_BYTES + write.map.len() + key.len() + value.len()) as i64;
        growth += value.as_ref().map_or(0, |value| size(&value.0)) - old.map_or(0, |old| size(old.value));
        let resource = |meta: Meta, value: &Sensitive| map::resource(id, meta, &write.map, key, &value.0);
        operations.push(match (stored, value) {
            (Some(stored), Some(value)) => Operation::Update(resource(*stored.object.meta(), value)),
            (None, Some(value)) => Operation::Create(resource(Meta::default(), value)),
            (Some(_), None) => Operation::Remove { kind: Kind::Resource, id, version: None },
            (None, None) => Operation::Require { kind: Kind::Resource, id, expect: Expect::Absent },
        });
    }
    if let Ok(growth @ 1..) = u64::try_from(growth) {
        check_room(state, &write.map, growth)?;
    }
    Ok(operations)
}

/// The refusal of a fenced write that has reached the log in a later term.
pub fn deposed() -> Status {
    Status::new(map::DEPOSED, "another node leads now, so the fenced write was refused")
}

/// The most bytes that all maps together may take.
pub fn limit_bytes(state: &State) -> u64 {
    let is_sdcard = state.cluster().is_some_and(|cluster| cluster.spec.raft.profile == Profile::Sdcard);
    if is_sdcard { map::MAX_TOTAL_BYTES_SDCARD } else { map::MAX_TOTAL_BYTES }
}

/// The bytes that all maps together take. This reads all other resources, which the store counts with them.
pub fn used_bytes(state: &State) -> u64 {
    let mut total = state.bytes(Kind::Resource);
    let below = ObjectId(0)..=ObjectId(map::ALL_IDS.start().0 - 1);
    let above = ObjectId(map::ALL_IDS.end().0 + 1)..=ObjectId(u128::MAX);
    for others in [below, above] {
        visit_resources(state, &others, |stored| total -= u64::from(stored.bytes));
    }
    total
}

pub fn is_nearly_full(state: &State) -> bool {
    uses_more_than(state, nearly_full_bytes(state))
}

/// False if the maps are certainly not nearly full. It reads no resource.
pub fn may_be_nearly_full(state: &State) -> bool {
    state.bytes(Kind::Resource) > nearly_full_bytes(state)
}

fn nearly_full_bytes(state: &State) -> u64 {
    limit_bytes(state) * NEARLY_FULL_PERCENT / 100
}

fn uses_more_than(state: &State, bytes: u64) -> bool {
    state.bytes(Kind::Resource) > bytes && used_bytes(state) > bytes
}

fn check_room(state: &State, map: &str, growth: u64) -> Result<(), Status> {
    let limit = limit_bytes(state);
    let fits = |bytes: u64| !uses_more_than(state, bytes.saturating_sub(growth));
    // A queue that has filled the maps must not keep a setting out of another map.
    if fits(limit) || (stays_small(state, map, growth) && fits(limit + RESERVE_BYTES)) {
        return Ok(());
    }
    let message = format!("the maps are full: all together hold at most {} MiB", limit >> 20);
    Err(Status::new(map::FULL, message).with_hint("remove keys, or make values smaller"))
}

/// Whether the map is small, also after it has grown. It reads no more entries than a small map has.
fn stays_small(state: &State, map: &str, growth: u64) -> bool {
    let ids = map::ids_of(map);
    let search = state.search(Kind::Resource, &[Selector::All], *ids.start());
    let entries = state.candidates(Kind::Resource, &search, *ids.start());
    let mut bytes = growth;
    for stored in entries.take_while(|stored| ids.contains(&stored.object.id())) {
        bytes += u64::from(stored.bytes);
        if bytes > SMALL_MAP_BYTES {
            return false;
        }
    }
    bytes <= SMALL_MAP_BYTES
}

fn visit_resources<'a>(state: &'a State, ids: &RangeInclusive<ObjectId>, mut each: impl FnMut(&'a Arc<Stored>)) {
    let search = state.search(Kind::Resource, &[Selector::All], *ids.start());
    for stored in state.candidates(Kind::Resource, &search, *ids.start()) {
        if !ids.contains(&stored.object.id()) {
            return;
        }
        each(stored);
    }
}

/// Only small maps may use this much beyond the limit.
const RESERVE_BYTES: u64 = 1 << 20;
const SMALL_MAP_BYTES: u64 = 256 << 10;
const MAX_LISTING_BYTES: usize = 3 << 20;
/// Maps that are fuller than this are a finding.
pub const NEARLY_FULL_PERCENT: u64 = 80;
/// About what the store adds to an entry's name, key and value.
const ENTRY_OVERHEAD_BYTES: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{Cluster, RootCa};
    use skep_base::types::{Change, ChangeId, ClusterId, Lineage, NodeId, Outcome, Revision, Term, Timestamp};

    fn swarm() -> State {
        let mut state = State::bootstrap(Lineage(1), NodeId(1), "a:1");
        let cluster = Cluster::new(ClusterId(1), RootCa::default(), Profile::Sdcard);
        apply(&mut state, vec![Operation::Create(cluster.into())]).unwrap();
        state
    }

    fn apply(state: &mut State, operations: Vec<Operation>) -> Option<Revision> {
        // The hash differs after every change, so no id is repeated.
        let id = ChangeId(state.hash());
        let change = Change { id, after: state.revision(), time: Timestamp(1), term: None, operations };
        match state.apply_change(change, Term(1)).0 {
            Outcome::Committed(revision) => Some(revision),
            _ => None,
        }
    }

    fn edit(map: &str, key: &str, value: Option<&[u8]>) -> MapWrite {
        let edits = [(key.to_owned(), value.map(|value| Sensitive(value.to_vec())))].into();
        MapWrite { map: map.to_owned(), edits, ..MapWrite::default() }
    }

    fn run(state: &mut State, request: &MapWrite) -> Result<Revision, Code> {
        let operations = write(state, request).map_err(|status| status.code)?;
        Ok(apply(state, operations).unwrap())
    }

    #[test]
    fn keys_and_names_are_exact() {
        let mut state = swarm();
        let pairs = [("m", "mode"), ("m", "Mode"), ("m", "mod"), ("M", "mode"), ("mm", "ode"), ("m", " mode\n")];
        for (index, (map, key)) in pairs.iter().enumerate() {
            assert!(get(&state, map, key).is_none(), "{map} {key}");
            run(&mut state, &edit(map, key, Some(&[index as u8]))).unwrap();
        }
        for (index, (map, key)) in pairs.iter().enumerate() {
            assert_eq!(get(&state, map, key).unwrap().value, [index as u8]);
        }
        let mut keys = Vec::new();
        visit(&state, "m", |entry| keys.push(entry.key.to_owned()));
        keys.sort();
        assert_eq!(keys, [" mode\n", "Mode", "mod", "mode"]);
    }

    #[test]
    fn a_condition_holds_only_for_the_present_version_also_when_another_write_comes_between() {
        for exists in [false, true] {
            for value in [None, Some(&b"new"[..])] {
                let mut before = swarm();
                let version = exists.then(|| run(&mut before, &edit("m", "guard", Some(b"old"))).unwrap());
                for expected in [None, version, Some(Revision(99))] {
                    let request =
                        MapWrite { conditions: vec![("guard".to_owned(), expected)], ..edit("m", "k", value) };
                    let result = run(&mut before.clone(), &request).map(drop);
                    assert_eq!(result, if expected == version { Ok(()) } else { Err(map::CONDITION_FAILED) });
                    if let Ok(operations) = write(&before, &request) {
                        let mut overtaken = before.clone();
                        run(&mut overtaken, &edit("m", "guard", Some(b"other"))).unwrap();
                        assert_eq!(apply(&mut overtaken, operations), None);
                    }
                }
            }
        }
    }

    #[test]
    fn full_maps_refuse_only_what_grows_them_and_other_resources_do_not_count() {
        let mut state = swarm();
        let value = vec![0; map::MAX_VALUE_BYTES];
        for number in 0..8 {
            let text = (&*format!("other-{number}"), "kind", &value[..]);
            let other = skep_base::types::object::PackedResource::new(
                ObjectId(number),
                Meta::default(),
                text,
                [].into(),
                [].into(),
            );
            apply(&mut state, vec![Operation::Create(skep_base::types::Object::Resource(other))]).unwrap();
        }
        let stored =
            (0..100).take_while(|key| run(&mut state, &edit("m", &key.to_string(), Some(&value))).is_ok()).count();
        assert_eq!(stored, 63);
        assert_eq!(run(&mut state, &edit("another", "k", Some(&value))), Err(map::FULL));
        run(&mut state, &edit("m", "0", Some(&value))).unwrap();

        // Small maps have a reserve, which the large one cannot use.
        let part = &value[..200_000];
        let fill = |state: &mut State, map: &dyn Fn(usize) -> String| {
            (100..200).take_while(|key| run(state, &edit(&map(*key), &key.to_string(), Some(part))).is_ok()).count()
        };
        let mut crowded = state.clone();
        assert_eq!(fill(&mut crowded, &|_| "m".to_owned()), 1);
        assert_eq!(fill(&mut crowded, &|_| "small".to_owned()), 1);
        assert_eq!(fill(&mut crowded, &|key| format!("small-{key}")), 4);
        run(&mut state, &edit("m", "0", None)).unwrap();
        run(&mut state, &edit("another", "k", Some(&value))).unwrap();
    }

    #[test]
    fn input_past_a_limit_is_refused() {
        let check =
            |request: MapWrite| write(&swarm(), &request).map_or_else(|status| status.message, |_| "ok".to_owned());
        let long = |bytes| "x".repeat(bytes);
        assert_eq!(check(edit(&long(64), &long(512), Some(long(256 << 10).as_bytes()))), "ok");
        assert_eq!(check(edit(&long(65), "k", None)), "the name of a map has 1 to 64 bytes, and this one has 65");
        assert_eq!(check(edit("m", "", None)), "a key has 1 to 512 bytes, and this one has 0");
        assert_eq!(
            check(edit("m", "k", Some(long((256 << 10) + 1).as_bytes()))),
            "the value of \"k\" has 262145 bytes, and the limit is 262144"
        );
        let many = |keys: usize, bytes| {
            let edits = (0..keys).map(|key| (key.to_string(), Some(Sensitive(vec![0; bytes])))).collect();
            MapWrite { edits, ..edit("m", "k", None) }
        };
        assert_eq!(check(many(129, 0)), "a transaction has 129 keys, and the limit is 128");
        assert_eq!(check(many(4, 256 << 10)), "a transaction has 1048580 bytes, and the limit is 1048576");
    }
}
