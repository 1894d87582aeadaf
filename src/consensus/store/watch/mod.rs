//! Watching: events of committed changes, and cursors over the ring that holds them.

pub mod check;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::state::Stored;
use skep_base::sys::faults::{Fault, planted};
use skep_base::types::api::Action;
use skep_base::types::{Lineage, Revision};

/// One object's part of a change.
#[derive(Clone, Debug)]
pub struct Event {
    /// What happened.
    pub action: Action,
    /// The object after the change; for a removal, the removed object.
    pub object: Arc<Stored>,
    /// The object before an update.
    pub old: Option<Arc<Stored>>,
}

/// All events of one change, in operation order. A change with only preconditions has none.
#[derive(Debug)]
pub struct EventBatch {
    /// The change's revision.
    pub revision: Revision,
    /// The change's events.
    pub events: Events,
    /// The encoded batch, cached by the first watcher that needs it and shared by all. Boxed, because most batches have
    /// none and the ring holds thousands.
    pub encoded: OnceLock<Box<Bytes>>,
    /// The size charged to the ring's budget: the objects, their encoding, the previous objects (which only the ring
    /// keeps alive), and a constant per event.
    pub bytes: u64,
}

/// The events of a change. Nearly all changes have one, which is stored inline.
#[derive(Debug)]
pub enum Events {
    /// Exactly one event.
    One([Event; 1]),
    /// No events, or several.
    Others(Box<[Event]>),
}

impl Events {
    /// `events` followed by `last`.
    pub(super) fn new(mut events: Vec<Event>, last: Option<Event>) -> Self {
        match last {
            Some(only) if events.is_empty() => return Self::One([only]),
            last => events.extend(last),
        }
        if planted(Fault::EventsOutOfOrder) {
            events.reverse();
        }
        if planted(Fault::EventsMissing) {
            events.truncate(1);
        }
        Self::Others(events.into())
    }
}

impl std::ops::Deref for Events {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        match self {
            Self::One(one) => one,
            Self::Others(others) => others,
        }
    }
}

impl EventBatch {
    /// The events of the change that made `revision`.
    pub fn new(revision: Revision, events: Events) -> Self {
        let of_event = |event: &Event| {
            let old = event.old.as_ref().map_or(0, |old| u64::from(old.bytes));
            EVENT_OVERHEAD_BYTES + 2 * u64::from(event.object.bytes) + old
        };
        let bytes = EVENT_OVERHEAD_BYTES + events.iter().map(of_event).sum::<u64>();
        Self { revision, events, encoded: OnceLock::new(), bytes }
    }
}

/// The approximate size of the reference counts, the batch and its slot in the ring.
pub(super) const EVENT_OVERHEAD_BYTES: u64 = 96;

/// A watcher's position. The store keeps no state per cursor, so an abandoned watch leaks nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    lineage: Lineage,
    seen: Revision,
}

impl Cursor {
    pub(super) const fn after(lineage: Lineage, seen: Revision) -> Self {
        Self { lineage, seen }
    }

    /// The lineage being watched.
    pub const fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// The last revision delivered to the watcher.
    pub const fn seen(&self) -> Revision {
        self.seen
    }

    pub(super) fn advance(&mut self, revision: Revision) {
        self.seen = revision;
    }
}

/// The newest changes, read from the ring once and shared by many watchers.
#[derive(Debug)]
pub struct RecentChanges {
    lineage: Lineage,
    /// The revision before the first batch.
    base: Revision,
    batches: Vec<Arc<EventBatch>>,
    /// A sorted index of (lower-case name, batch index), built on first use. It saves thousands of single-name watchers
    /// from each scanning every batch.
    names: OnceCell<Vec<(Vec<u8>, usize)>>,
}

impl RecentChanges {
    pub(super) const fn new(lineage: Lineage, base: Revision, batches: Vec<Arc<EventBatch>>) -> Self {
        Self { lineage, base, batches, names: OnceCell::new() }
    }

    /// The revision of the last change.
    pub fn revision(&self) -> Revision {
        Revision(self.base.0 + self.batches.len() as u64)
    }

    /// The size that these changes take in the ring. `None` unless they start directly after `revision`.
    pub fn bytes_after(&self, revision: Revision) -> Option<u64> {
        (self.base == revision).then(|| self.batches.iter().map(|batch| batch.bytes).sum())
    }

    /// Advances the cursor to the end and returns the changes that it had not seen. Returns `None` and leaves the
    /// cursor alone if it needs older changes or belongs to another lineage.
    pub fn pass(&self, cursor: &mut Cursor) -> Option<Unseen<'_>> {
        if cursor.lineage != self.lineage {
            return None;
        }
        let first = usize::try_from(cursor.seen.0.checked_sub(self.base.0)?).unwrap_or(usize::MAX);
        cursor.seen = cursor.seen.max(self.revision());
        Some(Unseen { news: self, first })
    }

    fn names(&self) -> &[(Vec<u8>, usize)] {
        self.names.get_or_init(|| {
            let objects = |event: &Event| [Some(Arc::clone(&event.object)), event.old.clone()];
            let mut names = Vec::with_capacity(self.batches.len());
            for (place, batch) in self.batches.iter().enumerate() {
                let stored = batch.events.iter().flat_map(objects).flatten();
                names.extend(
                    stored.filter_map(|stored| Some((stored.object.name_bytes()?.to_ascii_lowercase(), place))),
                );
            }
            names.sort_unstable();
            names.dedup();
            names
        })
    }
}

/// The part of [`RecentChanges`] that one watcher has not seen.
#[derive(Clone, Copy, Debug)]
pub struct Unseen<'a> {
    news: &'a RecentChanges,
    /// The index of the first unseen batch; may be past the end.
    first: usize,
}

impl<'a> Unseen<'a> {
    /// All unseen changes, in order.
    pub fn all(self) -> impl Iterator<Item = &'a Arc<EventBatch>> {
        self.news.batches.iter().skip(self.first)
    }

    /// The unseen changes, in order, to objects whose old or new name matches one of `names` or `prefixes`, ignoring
    /// case.
    pub fn named(self, names: &[String], prefixes: &[String]) -> impl Iterator<Item = &'a Arc<EventBatch>> {
        let known = self.news.names();
        let from = |name: &[u8]| &known[known.partition_point(|(known, _)| &known[..] < name)..];
        let mut places = Vec::new();
        let mut add = |name: &str, is_meant: fn(&[u8], &[u8]) -> bool| {
            let name: Cow<'_, [u8]> = match name.as_bytes() {
                name if name.iter().any(u8::is_ascii_uppercase) => name.to_ascii_lowercase().into(),
                name => name.into(),
            };
            let found = from(&name).iter().take_while(|(known, _)| is_meant(known, &name));
            places.extend(found.map(|(_, place)| *place).filter(|place| *place >= self.first));
        };
        for name in names {
            add(name, |known, name| known == name);
        }
        for prefix in prefixes {
            add(prefix, |known, prefix| known.starts_with(prefix));
        }
        places.sort_unstable();
        places.dedup();
        places.into_iter().map(|place| &self.news.batches[place])
    }
}

/// Why a watch cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The events that the watcher needs next were evicted. The watcher must start again from the current state.
    #[error("events before revision {oldest} are no longer kept here")]
    TooOld {
        /// The oldest revision that can be resumed from.
        oldest: Revision,
    },
    /// The watcher's revision belongs to another lineage, as after a recovery or restore. The watcher must start again
    /// from the current state.
    #[error("the position belongs to another lineage of the swarm")]
    OtherLineage,
}
