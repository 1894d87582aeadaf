//! The state hash: what each part of the state adds to it.
//!
//! The hash is a wrapping sum of XXH3 digests, one of each part's encoding. It detects faults, not forgeries: a writer
//! gains nothing from a collision. Older snapshots and backups hold a SHA-256 hash ([`earlier`]); current ones have a
//! format number that older programs refuse.

use std::cell::RefCell;

use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::dedup::Record;
use super::state::State;
use skep_base::codec::{digest128, envelope};
use skep_base::types::{Kind, Object};

/// The XXH3 seed for objects. Each part of the state has its own seed, so that their digests do not cancel out. The
/// seed of a deduplication record is the complement of its sequence number, so the records' order affects the hash.
const OBJECT: u64 = 0;
const COUNTERS: u64 = 1;

/// An object's digest, and the length of its encoding.
pub fn object(object: &Object) -> (u128, usize) {
    digest(OBJECT, object)
}

/// The digest of an already encoded object.
pub fn encoded_object(bytes: &[u8]) -> u128 {
    xxh3_128_with_seed(bytes, OBJECT)
}

/// The digest of the deduplication record with this sequence number.
pub fn change(number: u64, record: &Record) -> u128 {
    digest(!number, record).0
}

/// The digest of the state's counters and membership.
pub fn counters(counters: &impl Serialize) -> u128 {
    digest(COUNTERS, counters).0
}

/// Returns a value's digest and encoded length. Reuses a buffer, because this runs several times per log entry.
fn digest(seed: u64, value: &impl Serialize) -> (u128, usize) {
    thread_local! {
        static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    /// Bytes of the buffer that a thread keeps: enough for nearly every object.
    const MOST_KEPT: usize = 4096;

    BUFFER.with_borrow_mut(|buffer| {
        envelope::encode_into(value, buffer);
        let found = (xxh3_128_with_seed(buffer, seed), buffer.len());
        buffer.clear();
        buffer.shrink_to(MOST_KEPT);
        found
    })
}

/// The SHA-256 state hash that older snapshots and backups hold.
pub fn earlier(state: &State) -> u128 {
    let objects = Kind::ALL.into_iter().flat_map(|kind| state.iter(kind));
    let objects = objects.map(|stored| digest128(&[b"object", &envelope::encode(&stored.object)]));
    let changes = (state.ring.forgotten()..).zip(state.ring.iter());
    let changes =
        changes.map(|(number, record)| digest128(&[b"change", &number.to_le_bytes(), &envelope::encode(&record)]));
    let counters = digest128(&[b"counters", &envelope::encode(&state.counters())]);
    objects.chain(changes).fold(counters, u128::wrapping_add)
}
