//! The store that threads share.

use std::collections::{VecDeque, vec_deque};
use std::hint::black_box;
use std::iter::Skip;
use std::sync::atomic::{
    AtomicU64,
    Ordering::{Acquire, Release},
};
use std::sync::{Arc, Mutex, MutexGuard};

use super::state::State;
use super::watch::{Cursor, EVENT_OVERHEAD_BYTES, EventBatch, RecentChanges, WatchError};
use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::heavy::Heavy;
use skep_base::sys::mutex::lock;
use skep_base::types::{Lineage, Revision};

/// One state, one writer, any number of readers and watchers. Shared as `Arc<Store>`.
pub struct Store {
    inner: Mutex<Inner>,
    /// A copy of the state's revision, to check for changes without the lock.
    revision: AtomicU64,
}

struct Inner {
    state: State,
    ring: WatchRing,
}

/// The last changes, as many as fit the budget.
struct WatchRing {
    batches: VecDeque<Arc<EventBatch>>,
    /// The revision before the first batch: the oldest that a watcher can resume from.
    base: Revision,
    bytes: u64,
    capacity: u64,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

impl Store {
    /// Shares `state`; the watch ring holds at most `ring_bytes` and begins empty.
    pub fn new(state: State, ring_bytes: usize) -> Self {
        let revision = AtomicU64::new(state.revision().0);
        let ring =
            WatchRing { batches: VecDeque::new(), base: state.revision(), bytes: 0, capacity: ring_bytes as u64 };
        Self { inner: Mutex::new(Inner { state, ring }), revision }
    }

    /// Reads under the lock, blocking the writer. For long reads, use [`Self::snapshot`].
    pub fn view<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.lock().state)
    }

    /// The state as it is now. Costs a few reference counts; a clone that is held makes the writer copy what it
    /// touches.
    pub fn snapshot(&self) -> State {
        self.lock().state.clone()
    }

    /// The state's revision, without the lock.
    pub fn revision(&self) -> Revision {
        Revision(self.revision.load(Acquire))
    }

    /// Lets the one writer change the state, and appends its events to the ring in the same step, so that no watcher
    /// can see one without the other. Locked per entry: a reader never waits for a batch of them.
    pub fn write<T>(&self, write: impl FnOnce(&mut State) -> (T, Option<EventBatch>)) -> T {
        let mut inner = self.lock();
        let (result, batch) = write(&mut inner.state);
        let evicted = batch.map(|batch| inner.ring.push(batch));
        self.revision.store(inner.state.revision().0, Release);
        drop(inner);
        // Free the evicted events after releasing the lock.
        drop(evicted);
        result
    }

    /// Like [`Self::write`], but discards the events and empties the ring. For a replay, which has no watchers, when
    /// later entries would evict nearly all of these events anyway.
    pub fn write_unwatched<T>(&self, write: impl FnOnce(&mut State) -> (T, Option<EventBatch>)) -> T {
        let mut inner = self.lock();
        let (result, _) = write(&mut inner.state);
        inner.restart_ring();
        self.revision.store(inner.state.revision().0, Release);
        result
    }

    /// The most bytes that the ring holds.
    pub fn ring_bytes(&self) -> u64 {
        self.lock().ring.capacity
    }

    /// The most entries whose events the ring can hold.
    pub fn most_watched(&self) -> u64 {
        self.ring_bytes() / EVENT_OVERHEAD_BYTES
    }

    /// Replaces the state by one from a snapshot. The events between are not known, so the ring starts over: watchers
    /// that have not seen the new state's revision are told [`WatchError::TooOld`].
    ///
    /// # Panics
    ///
    /// When the new state is older than the present one: raft never asks for that, and what was acknowledged would be
    /// gone.
    pub fn install(&self, state: State) {
        let mut inner = self.lock();
        let old = &inner.state;
        let new = &state;
        assert!(old.lineage() != new.lineage() || old.applied() <= new.applied(), "{new:?} is older than {old:?}");
        self.revision.store(state.revision().0, Release);
        let old = std::mem::replace(&mut inner.state, state);
        let batches = inner.restart_ring();
        drop(inner);
        let takes_long = old.is_large();
        drop(Heavy::new((old, batches), takes_long));
    }

    /// The state now, and a cursor on the events after it.
    pub fn view_and_watch(&self) -> (State, Cursor) {
        let inner = self.lock();
        let cursor = Cursor::after(inner.state.lineage(), inner.state.revision());
        (inner.state.clone(), cursor)
    }

    /// A cursor on the events after `revision`, which this manager may not have reached yet. The cursor then yields
    /// nothing until the manager has passed it.
    pub fn watch_from(&self, lineage: Lineage, revision: Revision) -> Result<Cursor, WatchError> {
        let cursor = Cursor::after(lineage, revision);
        self.lock().check(&cursor)?;
        Ok(cursor)
    }

    /// Returns up to `max` changes after the cursor, in order, and advances the cursor. Returns fewer if they are
    /// large. Never skips a change: if the next one was evicted, the call fails and the cursor does not move.
    pub fn poll(&self, cursor: &mut Cursor, max: usize) -> Result<Vec<Arc<EventBatch>>, WatchError> {
        let inner = self.lock();
        inner.check(cursor)?;
        let mut bytes = 0;
        let fits = |batch: &&Arc<EventBatch>| {
            let fits = bytes <= POLL_BYTES;
            bytes += batch.bytes;
            fits
        };
        let batches: Vec<_> = inner.ring.after(cursor).take(max).take_while(fits).cloned().collect();
        drop(inner);
        if let Some(last) = batches.last() {
            cursor.advance(last.revision);
        }
        Ok(batches)
    }

    /// The changes after revision `from`, limited to the newest `max_bytes`. Many selective watchers can share the
    /// result instead of each locking the store for the same batches.
    pub fn news(&self, from: Revision, max_bytes: u64) -> RecentChanges {
        let inner = self.lock();
        let lineage = inner.state.lineage();
        let ring = &inner.ring;
        let mut bytes = 0;
        let fits = |batch: &&Arc<EventBatch>| {
            bytes += batch.bytes;
            bytes <= max_bytes
        };
        let count = ring.batches.len();
        let first = count - ring.batches.range(ring.place_after(from).min(count)..).rev().take_while(fits).count();
        RecentChanges::new(
            lineage,
            Revision(ring.base.0 + first as u64),
            ring.batches.range(first..).cloned().collect(),
        )
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }
}

impl Inner {
    /// Restarts the ring at the current revision, and returns its old batches.
    fn restart_ring(&mut self) -> VecDeque<Arc<EventBatch>> {
        self.ring.bytes = 0;
        self.ring.base = self.state.revision();
        std::mem::take(&mut self.ring.batches)
    }

    fn check(&self, cursor: &Cursor) -> Result<(), WatchError> {
        if cursor.lineage() != self.state.lineage() {
            return Err(WatchError::OtherLineage);
        }
        if cursor.seen() < self.ring.base && !planted(Fault::WatchGapAtInstall) {
            return Err(WatchError::TooOld { oldest: self.ring.base });
        }
        Ok(())
    }
}

/// A poll stops after this many bytes, because the caller keeps batches alive even after the ring evicts them.
const POLL_BYTES: u64 = 256 << 10;

/// The number of batches prefetched together before their eviction.
const PREFETCH_BATCHES: u64 = 8;

impl WatchRing {
    /// The batches that the cursor has not seen.
    fn after(&self, cursor: &Cursor) -> Skip<vec_deque::Iter<'_, Arc<EventBatch>>> {
        self.batches.iter().skip(self.place_after(cursor.seen()))
    }

    /// The index of the first batch after `revision`; may be past the end.
    fn place_after(&self, revision: Revision) -> usize {
        usize::try_from(revision.0.saturating_sub(self.base.0)).unwrap_or(usize::MAX)
    }

    /// Appends a batch and returns the evicted ones. The newest batch is never evicted.
    fn push(&mut self, batch: EventBatch) -> Vec<Arc<EventBatch>> {
        assert_eq!(batch.revision, Revision(self.base.0 + self.batches.len() as u64).next(), "revisions are dense");
        self.bytes += batch.bytes;
        self.batches.push_back(Arc::new(batch));
        let mut evicted = Vec::new();
        let group = self.base.0 / PREFETCH_BATCHES;
        while self.bytes > self.capacity && self.batches.len() > 1 {
            let oldest = self.batches.pop_front().expect("there are two");
            self.bytes -= oldest.bytes;
            self.base = oldest.revision;
            evicted.push(oldest);
        }
        if self.base.0 / PREFETCH_BATCHES != group {
            self.fetch_oldest();
        }
        evicted
    }

    /// Prefetches the next batches to be evicted, so that their CPU cache misses overlap.
    fn fetch_oldest(&self) {
        let oldest = || self.batches.iter().take(PREFETCH_BATCHES as usize);
        let events = || oldest().filter_map(|batch| batch.events.first());
        for batch in oldest() {
            black_box(Arc::strong_count(batch));
        }
        for event in events() {
            black_box((Arc::strong_count(&event.object), event.old.as_ref().map(Arc::strong_count)));
        }
        for name in events().filter_map(|event| event.old.as_ref()?.object.name_bytes()) {
            black_box(name.first().copied());
        }
    }
}
