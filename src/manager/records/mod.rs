//! Records: the one way to store a new kind of state.
//!
//! A kind is a type with [`Record`], and its [`Rules`] in the registry (`kinds`). The leader's code reads with [`get`] and
//! [`list`], and adds the operations of [`put`] and [`remove`] to its own change. Clients and nodes name a kind in generic
//! messages (`requests`), and nodes receive theirs with their assignments (`feed`).
//!
//! What callers may rely on:
//!
//! - A change is refused if a record that it puts or removes was written after the state that it was made from.
//! - A write keeps the stored fields that this version does not know (`merge`).
//! - A record leaves the managers only through [`Rules::redacted`] and [`Rules::for_node`], or in a backup. No call for
//!   resources finds one, whatever its kind.
//! - Limits are checked against the leader's state, so changes that are in flight together can exceed a count by theirs.
//!
//! Not here: what a record means, and whether a caller has the permission that its kind states.
//!
//! # Adding a kind
//!
//! A kind takes three files, and no change of the protocol. `testing.rs` is an example that uses every rule.
//!
//! 1. Write the type in a new file in `base/types/workload/`. Derive `Serialize` and `Deserialize`, and implement `Record`: a `KIND` such
//!    as `" skep.note"`, with its leading space, and a `key`. The name has only lower-case letters and hyphens. Hold secrets in
//!    `Sensitive` (`base::types::object`). It hides them from `Debug`, but only `redacted` hides them from clients.
//! 2. Declare that module in `base/types/workload/mod.rs`.
//! 3. In `kinds.rs`, implement `Rules` for the type, and add it to `KINDS`. A kind that clients write needs `check_write` as well as
//!    `WRITE`. A kind's level is the floor by default. Give a new kind the level of the release that adds it.
//!
//! A released kind may gain fields with `#[serde(default, skip_serializing_if = …)]`, but never renames one. A manager of the previous
//! release keeps such a field without acting on it, so check the feature level before you set one that must be obeyed.
//!
//! `update_record` keeps the fields that were redacted, except in an item of a list that it changes: put such items in a map.
//! `put_record` replaces them, so putting back a record that a client has read erases its secrets.
//!
//! Test a kind as `simulation/scenarios/records.rs` does.

mod feed;
mod kinds;
mod merge;
pub mod requests;
mod rules;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod variables;
mod write;

pub use feed::Feed;
pub use rules::{Limit, NodeFilter, Rules, Series};
pub use write::{Writer, check_room, put, put_admitted, remove, require_absent, require_unchanged};

use skep_base::types::object::Meta;
use skep_base::types::record::{self, Record, StoredRecord};
use skep_base::types::{Kind, ObjectId, Selector};
use skep_consensus::store::State;

pub fn get<R: Record>(state: &State, key: &str) -> Option<R> {
    by_key::<R>(state, key)?.decode()
}

/// Returns whether there is such a record, without decoding it.
pub fn exists<R: Record>(state: &State, key: &str) -> bool {
    by_key::<R>(state, key).is_some()
}

/// When the stored record with the key of this one was created and changed.
pub fn meta<R: Record>(state: &State, record: &R) -> Option<Meta> {
    by_key::<R>(state, &record.key()).map(StoredRecord::meta)
}

/// All records of a kind, in order of id.
pub fn list<R: Record>(state: &State) -> impl Iterator<Item = R> {
    of_kind(state, R::KIND).filter_map(StoredRecord::decode)
}

/// As [`list`], without decoding them.
pub fn of_kind<'a>(state: &'a State, kind: &'static str) -> impl Iterator<Item = StoredRecord<'a>> {
    let found = state.find(Kind::Resource, &[Selector::Kind(kind.to_owned())]);
    found.into_iter().filter_map(|stored| StoredRecord::of(&stored.object))
}

/// False if the swarm certainly has no record. For paths that run for each task, where even a key is too costly.
pub fn may_exist(state: &State) -> bool {
    state.count(Kind::Resource) > 0
}

fn by_key<'a, R: Record>(state: &'a State, key: &str) -> Option<StoredRecord<'a>> {
    by_id(state, record::id(R::KIND, key))
}

fn by_id(state: &State, id: ObjectId) -> Option<StoredRecord<'_>> {
    StoredRecord::of(&state.get(Kind::Resource, id)?.object)
}
