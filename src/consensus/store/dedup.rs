//! Deduplication: a ring buffer remembers the outcomes of recent changes, so that a retried write is applied at most
//! once.
//!
//! The ring is replicated state. The oldest record is evicted when the count or the size exceeds its limit. Eviction
//! advances the *horizon*: the newest revision at which an evicted record was made.
//!
//! Lookup uses hash chains, as deflate does (RFC 1951, section 4). A table points to the newest record of each chain,
//! and each record points to the previous one. Nothing is unlinked: a chain ends where it points to an evicted record.
//! Nearly all lookups are for new ids, and usually the table entry alone shows that.

use std::sync::{Arc, LazyLock};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::hash;
use super::pages::Pages;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::faults::{Fault, planted};
use skep_base::types::limits::{MAX_REMEMBERED_BYTES, MAX_REMEMBERED_CHANGES};
use skep_base::types::{ChangeId, Outcome, Refusal, Revision};

/// The ids and outcomes of recent changes, oldest first. A clone shares everything until one side writes.
#[derive(Clone)]
pub(super) struct Ring {
    /// The records, indexed by [`slot`].
    records: Pages<PackedRecord>,
    len: u64,
    /// The head of each [`chain`].
    heads: Pages<Head>,
    /// The outcomes of refused changes. They are stored separately because they are rare and larger than commits.
    refused: OrdMap<Sequence, Arc<(Revision, Outcome)>>,
    /// The number of evicted records, which is also the sequence number of the oldest remaining one.
    forgotten: u64,
    bytes: u64,
    horizons: Horizons,
    /// The wrapping sum of the digests of the records before [`Self::deferred`].
    hash: u128,
    /// During a replay, the sequence number of the first record not yet in `hash`. Most are evicted before the hash is
    /// needed.
    deferred: Option<u64>,
    limits: Limits,
}

/// How much a ring holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub records: u64,
    pub bytes: u64,
}

impl Limits {
    pub const PRODUCT: Self = Self { records: MAX_REMEMBERED_CHANGES as u64, bytes: MAX_REMEMBERED_BYTES as u64 };
}

/// The newest revisions of evicted records. They determine whether a retry is too old to be deduplicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Horizons {
    /// The newest revision at which an evicted record was made.
    newest: Option<Revision>,
    /// The second newest revision at which an evicted record was made.
    before: Option<Revision>,
}

/// A record in the form used by snapshots and the state hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub id: ChangeId,
    /// The revision of the state that the change was checked against.
    pub at: Revision,
    pub outcome: Outcome,
}

/// A record in 28 bytes.
#[derive(Clone, Copy, Default)]
#[repr(Rust, packed(4))]
struct PackedRecord {
    id: [u64; 2],
    /// The revision of the commit, which is `Record::at` plus one. Zero if the outcome is in `Ring::refused`.
    committed: u64,
    /// The next older record in the same chain.
    older: Sequence,
}

/// The low 32 bits of a record's sequence number, unique among the records in the ring.
type Sequence = u32;

/// A chain's table entry. The low bits are those of the newest record's [`Sequence`]. The high bits are a Bloom filter
/// with one bit (*mark*) per id. An empty chain's head may hold any value: at worst it points to other ids.
type Head = u32;

/// The bits of a [`Head`] that hold a [`Sequence`]. Three more than are needed to index the ring, so that a head that
/// points to an evicted record is rarely mistaken for a live one.
const SEQUENCE_BITS: u32 = MAX_REMEMBERED_CHANGES.ilog2() + 3;
const MARKS: Head = Head::MAX << SEQUENCE_BITS;

/// Twice the number of records, so that most new ids find an empty chain. The table takes at most 1 MiB.
const CHAINS: u64 = 2 * MAX_REMEMBERED_CHANGES as u64;

/// Returns an id's chain and its bit in that chain's Bloom filter.
///
/// The hash is seeded, because callers choose ids and must not be able to force collisions. Chains affect no outcome
/// and are never stored, so the seed may differ between processes.
fn chain(id: ChangeId) -> (usize, Head) {
    static SEED: LazyLock<u64> = LazyLock::new(|| OsEntropy.next_u64());
    let hash = xxh3_64_with_seed(&id.0.to_le_bytes(), *SEED);
    ((hash % CHAINS) as usize, 1 << (SEQUENCE_BITS + (hash >> 32) as u32 % MARKS.count_ones()))
}

const fn slot(sequence: Sequence) -> usize {
    const { assert!(MAX_REMEMBERED_CHANGES.is_power_of_two(), "sequence numbers wrap at 2^32") };
    sequence as usize % MAX_REMEMBERED_CHANGES
}

const REFUSED: &str = "what was not committed was refused";

impl Ring {
    pub fn new(limits: Limits) -> Self {
        assert!(limits.records <= Limits::PRODUCT.records, "every record has a slot");
        Self {
            records: Pages::default(),
            len: 0,
            heads: Pages::default(),
            refused: OrdMap::new(),
            forgotten: 0,
            bytes: 0,
            horizons: Horizons::default(),
            hash: 0,
            deferred: None,
            limits,
        }
    }

    /// An empty ring with the given eviction state, for decoding a snapshot.
    pub fn resume(limits: Limits, forgotten: u64, horizons: Horizons) -> Self {
        Self { forgotten, horizons, ..Self::new(limits) }
    }

    pub fn get(&self, id: ChangeId) -> Option<Outcome> {
        self.find(id).map(|(sequence, remembered)| self.unpack(sequence, remembered).expect(REFUSED).outcome)
    }

    fn find(&self, id: ChangeId) -> Option<(Sequence, PackedRecord)> {
        let (chain, mark) = chain(id);
        let head = self.heads.get(chain);
        if head & mark == 0 {
            return None;
        }
        let mut sequence = self.newest(head);
        let mut before = self.len;
        while self.position(sequence) < before {
            let found = self.records.get(slot(sequence));
            if found.id() == id {
                return Some((sequence, found));
            }
            before = self.position(sequence);
            sequence = found.older;
        }
        None
    }

    /// Prefetches the chain heads of these ids into the CPU cache, overlapping the misses.
    pub fn fetch(&self, ids: impl Iterator<Item = ChangeId>) {
        let chains: Vec<_> = ids.map(|id| chain(id).0).collect();
        for chain in &chains {
            self.heads.fetch(*chain);
        }
    }

    /// The record that `head` points to.
    const fn newest(&self, head: Head) -> Sequence {
        self.sequence(self.position(head & !MARKS) % (1 << SEQUENCE_BITS))
    }

    /// A record's offset from the oldest record; at least `len` if it was evicted.
    const fn position(&self, sequence: Sequence) -> u64 {
        sequence.wrapping_sub(self.forgotten as Sequence) as u64
    }

    /// The inverse of [`Self::position`].
    const fn sequence(&self, position: u64) -> Sequence {
        (self.forgotten + position) as Sequence
    }

    /// Expands a packed record. Returns `None` if a refusal is missing from `refused`, which means memory corruption.
    fn unpack(&self, sequence: Sequence, remembered: PackedRecord) -> Option<Record> {
        let (at, outcome) = match Revision(remembered.committed) {
            Revision(0) => (**self.refused.get(&sequence)?).clone(),
            revision => (Revision(revision.0 - 1), Outcome::Committed(revision)),
        };
        Some(Record { id: remembered.id(), at, outcome })
    }

    /// Whether a change made after revision `after` would still be in the ring if it had already been decided.
    ///
    /// False if a record made at `after` or later was evicted. Evicted records of the current revision are an
    /// exception. They are refusals, since a commit would have advanced the revision, and deciding them again gives the
    /// same answer. Without the exception, a ring full of refusals would refuse every change for ever.
    pub fn covers(&self, after: Revision, revision: Revision) -> bool {
        self.horizon(revision).is_none_or(|horizon| after > horizon)
    }

    /// The newest revision for which [`Self::covers`] is false.
    pub fn horizon(&self, revision: Revision) -> Option<Revision> {
        self.horizons.newest.filter(|newest| *newest < revision).or(self.horizons.before)
    }

    /// Remembers the outcome of a change that is not remembered yet; forgets the oldest ones that no longer fit.
    pub fn push(&mut self, record: &Record) {
        debug_assert!(self.find(record.id).is_none(), "a change is judged once");
        let sequence = self.sequence(self.len);
        let (chain, mark) = chain(record.id);
        let head = self.heads.get(chain);
        let remembered = PackedRecord::new(record, self.newest(head));
        // Clear the Bloom filter once all of the chain's records are evicted.
        let kept = if self.position(remembered.older) < self.len { MARKS } else { 0 };
        self.heads.set(chain, (head & kept) | mark | (sequence & !MARKS));
        let most = if planted(Fault::ChangeForgottenEarly) { 8 } else { self.limits.records };
        // Evict first: in a full ring the oldest record occupies the new record's slot.
        while self.len > 0 && (self.len >= most || self.bytes + remembered.bytes() > self.limits.bytes) {
            self.pop();
        }
        if self.deferred.is_none() {
            self.hash = self.hash.wrapping_add(hash::change(self.forgotten + self.len, record));
        }
        if remembered.committed == 0 {
            self.refused.insert(sequence, Arc::new((record.at, record.outcome.clone())));
        }
        self.records.set(slot(sequence), remembered);
        self.bytes += remembered.bytes();
        self.len += 1;
    }

    /// A copy with every revision mapped by `renumber`, which must preserve their order.
    pub fn renumbered(&self, renumber: impl Fn(Revision) -> Revision) -> Self {
        let of_horizon = |at: Option<Revision>| at.map(&renumber);
        let Horizons { newest, before } = self.horizons;
        let horizons = Horizons { newest: of_horizon(newest), before: of_horizon(before) };
        let mut ring = Self::resume(self.limits, self.forgotten, horizons);
        for record in self.iter() {
            let at = match record.outcome {
                // A commit's `at` must stay one below its revision, so derive it from the renumbered revision.
                Outcome::Committed(revision) => Revision(renumber(revision).0 - (revision.0 - record.at.0)),
                _ => renumber(record.at),
            };
            let outcome = match record.outcome {
                Outcome::Committed(revision) => Outcome::Committed(renumber(revision)),
                Outcome::Refused(Refusal::OutOfSequence { kind, id, found }) => {
                    Outcome::Refused(Refusal::OutOfSequence { kind, id, found: found.map(&renumber) })
                }
                other => other,
            };
            ring.push(&Record { id: record.id, at, outcome });
        }
        ring
    }

    fn pop(&mut self) {
        let sequence = self.sequence(0);
        let remembered = self.records.get(slot(sequence));
        let record = self.unpack(sequence, remembered).expect(REFUSED);
        if remembered.committed == 0 {
            self.refused.remove(&sequence);
        }
        self.len -= 1;
        self.bytes -= remembered.bytes();
        if self.deferred.is_none_or(|first| self.forgotten < first) {
            self.hash = self.hash.wrapping_sub(hash::change(self.forgotten, &record));
        }
        self.forgotten += 1;
        // Records are added, and therefore evicted, in revision order.
        if self.horizons.newest != Some(record.at) && !planted(Fault::ChangeForgottenEarly) {
            self.horizons = Horizons { newest: Some(record.at), before: self.horizons.newest };
        }
    }

    /// Every record, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Record> + '_ {
        (0..self.len).filter_map(|position| self.get_at(position))
    }

    pub fn get_at(&self, position: u64) -> Option<Record> {
        let sequence = (position < self.len).then(|| self.sequence(position))?;
        self.unpack(sequence, self.records.get(slot(sequence)))
    }

    /// The digest of the record at `position`; zero if the record is missing or a lookup of its id does not find it.
    pub fn digest_at(&self, position: u64) -> u128 {
        let is_found =
            |record: &Record| self.find(record.id).is_some_and(|(sequence, _)| sequence == self.sequence(position));
        self.get_at(position).filter(is_found).map_or(0, |record| hash::change(self.forgotten + position, &record))
    }

    /// Corrupts a record without updating the hash.
    #[cfg(test)]
    pub fn corrupt(&mut self, id: ChangeId) {
        let (sequence, remembered) = self.find(id).expect("a test rots what is there");
        self.records.set(slot(sequence), PackedRecord { committed: 1 << 40, ..remembered });
    }

    /// Corrupts a committed record so that it looks refused.
    #[cfg(test)]
    pub fn corrupt_outcome(&mut self, id: ChangeId) {
        let (sequence, remembered) = self.find(id).expect("a test rots what is there");
        self.records.set(slot(sequence), PackedRecord { committed: 0, ..remembered });
    }

    /// Corrupts the chain head that points to a record.
    #[cfg(test)]
    pub fn corrupt_head(&mut self, id: ChangeId) {
        self.heads.set(chain(id).0, MARKS | self.sequence(self.len));
    }

    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn forgotten(&self) -> u64 {
        self.forgotten
    }

    pub fn horizons(&self) -> Horizons {
        self.horizons
    }

    /// # Panics
    ///
    /// Between [`Self::defer`] and [`Self::settle`], when the hash is out of date.
    pub fn hash(&self) -> u128 {
        assert!(self.deferred.is_none(), "a replay asks for no sum before it settles");
        self.hash
    }

    /// Stops updating the hash until the next [`Self::settle`].
    pub fn defer(&mut self) {
        self.deferred.get_or_insert(self.forgotten + self.len());
    }

    /// Brings the hash up to date.
    pub fn settle(&mut self) {
        let Some(first) = self.deferred.take() else { return };
        let skipped = first.saturating_sub(self.forgotten) as usize;
        let missing = (self.forgotten..).zip(self.iter()).skip(skipped);
        let sum = missing.fold(0, |sum: u128, (number, record)| sum.wrapping_add(hash::change(number, &record)));
        self.hash = self.hash.wrapping_add(sum);
    }

    pub fn is_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    /// Computes the hash from scratch.
    pub fn recompute_hash(&self) -> u128 {
        (self.forgotten..)
            .zip(self.iter())
            .fold(0, |sum: u128, (number, record)| sum.wrapping_add(hash::change(number, &record)))
    }
}

impl PackedRecord {
    fn new(record: &Record, older: Sequence) -> Self {
        let committed = match record.outcome {
            Outcome::Committed(revision) if revision.0.checked_sub(1) == Some(record.at.0) => revision.0,
            _ => 0,
        };
        Self { id: [(record.id.0 >> 64) as u64, record.id.0 as u64], committed, older }
    }

    fn id(self) -> ChangeId {
        ChangeId(u128::from(self.id[0]) << 64 | u128::from(self.id[1]))
    }

    /// The size charged against the byte limit: id and content, rounded. It determines eviction on every replica, so it
    /// must never change.
    const fn bytes(self) -> u64 {
        if self.committed == 0 { 128 } else { 32 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use skep_base::sys::entropy::SeededEntropy;

    /// Checks that the ring holds exactly these records and finds each by id.
    fn check(ring: &Ring, expected: &VecDeque<Record>) {
        assert!(ring.iter().eq(expected.iter().cloned()));
        let refused = expected.iter().filter(|record| matches!(record.outcome, Outcome::Refused(_)));
        assert_eq!(ring.refused.len(), refused.count());
        assert_eq!(ring.hash(), ring.recompute_hash());
        for (position, record) in (0..).zip(expected) {
            assert_eq!(ring.get(record.id).as_ref(), Some(&record.outcome));
            assert_ne!(ring.digest_at(position), 0);
        }
    }

    #[test]
    fn a_full_ring_forgets_one_for_each_that_comes() {
        let record = |at: u64| Record {
            id: ChangeId(at.into()),
            at: Revision(at),
            outcome: Outcome::Committed(Revision(at + 1)),
        };
        let mut ring = Ring::new(Limits::PRODUCT);
        let most = Limits::PRODUCT.records;
        for at in 0..most {
            ring.push(&record(at));
        }
        let held = ring.clone();
        for at in most..most + 1000 {
            ring.push(&record(at));
        }
        check(&held, &(0..most).map(record).collect());
        check(&ring, &(1000..most + 1000).map(record).collect());
        assert!((0..1000).all(|id| ring.get(ChangeId(id)).is_none()));
    }

    #[test]
    fn a_chain_whose_records_have_all_left_begins_with_one_mark() {
        let mut ring = Ring::new(Limits { records: 1, bytes: 1 << 20 });
        let mut push = |id| {
            ring.push(&Record { id, at: Revision(1), outcome: Outcome::Refused(Refusal::TermChanged) });
            ring.heads.get(chain(id).0) & MARKS
        };
        let ids = || (0..).map(ChangeId);
        let other = ids().find(|id| chain(*id).0 >= 8).expect("there are more chains");
        for id in ids().filter(|id| chain(*id).0 < 8).take(40) {
            push(other);
            assert_eq!(push(id), chain(id).1);
        }
    }

    #[test]
    fn ids_of_one_chain_are_told_apart_and_nothing_stays_of_what_left() {
        let ids: Vec<_> = (0..).map(ChangeId).filter(|id| chain(*id).0 < 8).take(80).collect();
        let mut entropy = SeededEntropy::new(3);
        // Sequence numbers wrap after 2^32 records, and sooner in chain heads.
        for forgotten in [0, (1 << SEQUENCE_BITS) - 9, (1 << 32) - 9] {
            for limits in [Limits { records: 40, bytes: 1 << 20 }, Limits { records: 1000, bytes: 600 }] {
                let mut ring = Ring::resume(limits, forgotten, Horizons::default());
                let mut expected = VecDeque::<Record>::new();
                let mut revision = 1;
                for step in 0..500 {
                    let id = ids[entropy.next_u64() as usize % ids.len()];
                    if expected.iter().any(|record| record.id == id) {
                        continue;
                    }
                    let at = Revision(revision);
                    let outcome = if entropy.next_u64().is_multiple_of(3) {
                        Outcome::Refused(Refusal::TermChanged)
                    } else {
                        revision += 1;
                        Outcome::Committed(Revision(revision))
                    };
                    let record = Record { id, at, outcome };
                    ring.push(&record);
                    expected.push_back(record);
                    expected.drain(..expected.len() - ring.len() as usize);
                    check(&ring, &expected);
                    let found = ids.iter().filter(|id| ring.get(**id).is_some());
                    assert_eq!(found.count(), expected.len(), "after {step}");
                }
                assert!(ring.forgotten() > forgotten + 100, "many have left");
            }
        }
    }
}
