//! Replaying the log while it is opened, so that it is read, checked and unsealed once.
//!
//! The recorded snapshot and the final commit index are known only at the end of the log, so this replay is
//! speculative. It assumes that the newest snapshot file is the recorded one, and that no later batch revokes a commit.
//! If an assumption or any step fails, the result is discarded. The caller then replays the opened log and reports any
//! error.

use std::collections::VecDeque;
use std::sync::Arc;

use ::raft::eraftpb::Entry;

use super::Snapshots;
use crate::apply::{Applier, Decoded};
use crate::store::{State, Store};
use crate::wal::{self, Record, Recovered, Wal, WalError, list_snapshots};
use skep_base::sys::thread;
use skep_base::types::{Index, Position, Term};

/// Entry bytes decoded per batch. The entries and their objects fit in one core's cache.
const BATCH_BYTES: usize = 128 << 10;
/// An entry's size, excluding its payload.
const ENTRY_BYTES: usize = size_of::<Entry>();

/// Opens the log. If the speculative replay succeeds, also returns an applier with the recorded snapshot and only
/// committed entries applied.
pub(super) fn open(
    snapshots: &Snapshots,
    segment_bytes: u64,
    ring_bytes: usize,
) -> Result<(Wal, Recovered, Option<Applier>), WalError> {
    let Snapshots { disk, dir, keys, lineage } = snapshots;
    let options = wal::Options { segment_bytes, lineage: *lineage };
    let newest = list_snapshots(disk.as_ref(), dir).ok().and_then(|mut indexes| indexes.pop());
    let Some(state) = newest.and_then(|index| snapshots.load(index).ok()) else {
        return Wal::open(disk.clone(), dir, keys, options).map(|(wal, recovered)| (wal, recovered, None));
    };
    let snapshot = state.applied();
    let mut applier = Applier::new(Arc::new(Store::new(state, ring_bytes)));
    let mut decoder = applier.decoder();
    let mut committed = Committed::after(snapshot);
    // Read, decode and apply on three threads. Each takes under half of the total time, so two cores stay busy
    // whichever is slowest.
    let mut read = |mut give: &mut dyn FnMut(&mut Vec<Entry>) -> bool| {
        let opened = Wal::open_reading(disk.clone(), dir, keys, options, |it| committed.take(it, &mut give));
        committed.hand_over(&mut give);
        opened
    };
    let decode = |give: &mut dyn FnMut(&mut Decoded) -> bool| {
        let mut decoded = Decoded::default();
        thread::pipe("replay-read", &mut read, |entries| {
            decoder.decode(entries, &mut decoded).is_ok() && give(&mut decoded)
        })
    };
    let ((opened, is_decoded), _) = applier.replay(wal::committed_at_least(disk.as_ref(), dir), |applier| {
        thread::pipe("replay-decode", decode, |decoded| {
            applier.apply_decoded(decoded);
            true
        })
    });
    let (wal, recovered) = opened?;
    let is_usable = is_decoded
        && !committed.has_failed
        && recovered.snapshot.as_ref().is_some_and(|recorded| recorded.position == snapshot)
        && applier.store().view(State::applied).index <= recovered.hard_state.commit.max(snapshot.index);
    if !is_usable {
        info!(
            "reading the log again: it does not continue directly from the newest snapshot, at index {}",
            snapshot.index
        );
    }
    Ok((wal, recovered, is_usable.then_some(applier)))
}

/// Extracts from a log's records the committed entries after a snapshot, in order.
struct Committed {
    snapshot: Index,
    /// The last committed entry, or the snapshot's position.
    last: Position,
    /// Committed entries not yet handed over. `bytes` is their size.
    ready: Vec<Entry>,
    bytes: usize,
    /// Entries after `last`, not yet committed.
    waiting: VecDeque<Entry>,
    has_failed: bool,
}

impl Committed {
    fn after(snapshot: Position) -> Self {
        let ready = Vec::new();
        let waiting = VecDeque::new();
        Self { snapshot: snapshot.index, last: snapshot, ready, bytes: 0, waiting, has_failed: false }
    }

    /// Takes the next record. Passes each full batch of entries to `give`, which returns false on failure.
    fn take(&mut self, record: Record, give: &mut impl FnMut(&mut Vec<Entry>) -> bool) {
        match record {
            _ if self.has_failed => {}
            Record::Entry(entry) if entry.index == self.last.index.0 + 1 + self.waiting.len() as u64 => {
                self.waiting.push_back(entry);
            }
            Record::Entry(_) | Record::Created(_) => {}
            Record::Truncate(from) => self.truncate(from),
            Record::Installed(_) => self.truncate(Index(0)),
            Record::HardState(hard_state) => {
                while !self.has_failed && self.last.index < hard_state.commit {
                    let Some(entry) = self.waiting.pop_front() else { break };
                    self.commit(entry, give);
                }
            }
        }
    }

    /// Discards the entries from index `from` on.
    fn truncate(&mut self, from: Index) {
        self.has_failed |= from <= self.last.index && self.last.index > self.snapshot;
        self.waiting.retain(|entry| entry.index < from.0);
    }

    fn commit(&mut self, entry: Entry, give: &mut impl FnMut(&mut Vec<Entry>) -> bool) {
        // A falling term means that the snapshot belongs to another log. The store would panic on this entry.
        self.has_failed |= Term(entry.term) < self.last.term;
        self.last = Position { term: Term(entry.term), index: Index(entry.index) };
        self.bytes += ENTRY_BYTES + entry.data.len();
        self.ready.push(entry);
        if self.bytes >= BATCH_BYTES {
            self.hand_over(give);
        }
    }

    fn hand_over(&mut self, give: &mut impl FnMut(&mut Vec<Entry>) -> bool) {
        self.has_failed = self.has_failed || !give(&mut self.ready);
        self.ready.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::super::{Recovery, bootstrap, recover};
    use super::*;
    use crate::wal::{HardState, Persist, SnapshotMark};
    use skep_base::pki::Keyring;
    use skep_base::pki::seal::DataKey;
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::sys::files::RealDisk;
    use skep_base::types::log::Command;
    use skep_base::types::object::Config;
    use skep_base::types::{Change, ChangeId, Lineage, NodeId, ObjectId, Operation, RaftId, Revision, Timestamp};

    const LINEAGE: Lineage = Lineage(7);
    const SEGMENT_BYTES: u64 = 256 << 10;
    /// Holds the events of the last few entries.
    const RING_BYTES: usize = 64 << 10;

    /// A log that begins with a snapshot at index 1.
    struct Log {
        wal: Wal,
        snapshots: Snapshots,
        _dir: tempfile::TempDir,
    }

    fn first_state() -> State {
        State::bootstrap(LINEAGE, NodeId(1), "a:1")
    }

    /// Entries that each create a 4 KiB config whose id encodes the term and index.
    fn entries(term: u64, indexes: RangeInclusive<u64>) -> Vec<Entry> {
        let entry = |index| {
            let id = u128::from(term << 32 | index);
            let mut config = Config { id: ObjectId(id), ..Config::default() };
            config.spec.annotations.name = id.to_string();
            config.spec.data = vec![1; 4096];
            let operations = vec![Operation::Create(config.into())];
            let change = Change { id: ChangeId(id), after: Revision(0), time: Timestamp(5), term: None, operations };
            Entry { term, index, data: crate::apply::encode(&Command::Change(change)).into(), ..Entry::default() }
        };
        indexes.map(entry).collect()
    }

    impl Log {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let keys = Keyring::from(DataKey::generate(&mut SeededEntropy::new(1)));
            let snapshots = Snapshots { disk: Arc::new(RealDisk), dir: dir.path().to_owned(), keys, lineage: LINEAGE };
            let (mut wal, _, applier) = open(&snapshots, SEGMENT_BYTES, RING_BYTES).unwrap();
            assert!(applier.is_none());
            bootstrap(&mut wal, &snapshots, first_state(), &mut SeededEntropy::new(2)).unwrap();
            Self { wal, snapshots, _dir: dir }
        }

        fn write(&mut self, entries: Vec<Entry>, commit: u64, snapshot: Option<SnapshotMark>) {
            let hard_state = Some(HardState { term: Term(9), vote: RaftId(1), commit: Index(commit) });
            self.wal.write(&[Persist { number: 1, entries, hard_state, snapshot, must_sync: true }]).unwrap();
        }

        /// Writes the file of a snapshot of these entries, and does not record it.
        fn save(&self, entries: &[Entry]) -> Position {
            let mut applier = Applier::new(Arc::new(Store::new(first_state(), 0)));
            applier.apply_all(entries, |_, _| {}).unwrap();
            self.snapshots.save(applier.store().snapshot(), &mut SeededEntropy::new(3)).unwrap().position
        }

        /// Checks the index that the speculative replay reaches, and that one-pass and two-pass recovery agree.
        #[track_caller]
        fn check(self, expected: Option<u64>) {
            let Self { wal, snapshots, _dir } = self;
            drop(wal);
            let (wal, recovered, applier) = open(&snapshots, SEGMENT_BYTES, RING_BYTES).unwrap();
            assert_eq!(applier.map(|applier| applier.store().view(State::applied).index.0), expected);
            let seen = |recovery: Recovery| {
                let store = recovery.applier.store();
                let events = store.news(Revision(0), u64::MAX);
                (recovery.applied, recovery.log.last(), store.view(State::hash), format!("{events:?}"))
            };
            let twice = seen(recover(&wal.reader(), &recovered, &snapshots, RING_BYTES).unwrap());
            drop(wal);
            assert_eq!(seen(super::super::open(&snapshots, SEGMENT_BYTES, RING_BYTES).unwrap().1), twice);
        }
    }

    #[test]
    fn what_is_committed_is_applied_through_many_segments_and_what_was_replaced_is_not() {
        let mut log = Log::new();
        log.write(entries(1, 2..=500), 300, None);
        log.write(entries(2, 400..=450), 350, None);
        log.write(entries(3, 351..=800), 790, None);
        log.check(Some(790));
    }

    #[test]
    fn entries_that_the_snapshot_holds_are_passed_over() {
        let mut log = Log::new();
        log.write(entries(1, 2..=20), 5, None);
        log.write(entries(2, 8..=30), 25, None);
        let position = log.save(&[entries(1, 2..=7), entries(2, 8..=12)].concat());
        log.write(entries(2, 31..=40), 35, Some(SnapshotMark::Created(position)));
        log.check(Some(35));
    }

    #[test]
    fn entries_from_before_a_snapshot_was_installed_do_not_count() {
        let mut log = Log::new();
        log.write(entries(1, 2..=20), 5, None);
        let position = log.save(&[entries(1, 2..=5), entries(2, 6..=10)].concat());
        log.write(entries(2, 11..=15), 14, Some(SnapshotMark::Installed(position)));
        log.check(Some(14));
    }

    #[test]
    fn a_snapshot_that_the_log_has_not_recorded_loses_the_bet() {
        for term in [1, 2] {
            let mut log = Log::new();
            log.write(entries(1, 2..=20), 20, None);
            log.save(&entries(term, 2..=10));
            log.check(None);
        }
    }

    #[test]
    fn a_commit_that_is_taken_back_loses_the_bet() {
        for (later, commit) in [(entries(2, 15..=30), 30), (entries(2, 21..=30), 10)] {
            let mut log = Log::new();
            log.write(entries(1, 2..=20), 20, None);
            log.write(later, commit, None);
            log.check(None);
        }
    }

    #[test]
    fn an_undecodable_entry_is_reported_with_its_index() {
        let mut log = Log::new();
        let mut all = entries(1, 2..=400);
        all[100].data = vec![0xff].into();
        log.write(all, 400, None);
        drop(log.wal);
        let error = super::super::open(&log.snapshots, SEGMENT_BYTES, RING_BYTES).unwrap_err();
        assert!(error.to_string().starts_with("log entry 102 cannot be read"), "{error}");
    }
}
