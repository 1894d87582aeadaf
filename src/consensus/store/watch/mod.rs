//! Watching: events of committed changes, and cursors over the ring that holds them.

pub mod check;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::state::Stored;
use crate::base::sys::faults::{Fault, planted};
use crate::base::types::api::Action;
use crate::base::types::{Lineage, Revision};

/// One object's part of a change.
#[derive(Clone, Debug)]
pub struct Event {
    /// What happened.
    pub action: Action,
    /// The object after it; for a removal, the object removed.
    pub object: Arc<Stored>,
    /// The object before an update.
    pub old: Option<Arc<Stored>>,
}

/// All events of one change, in the order of its operations. A change that only demanded something has none.
#[derive(Debug)]
pub struct EventBatch {
    /// The change's revision.
    pub revision: Revision,
    /// What it did.
    pub events: Events,
    /// A service's encoding for its watchers, made by the first that needs it and shared by all. In a box, because most
    /// batches have none and the ring holds thousands.
    pub encoded: OnceLock<Box<Bytes>>,
    /// What the batch counts for in the ring: the objects, their encoding, what they replaced (which only the ring keeps
    /// alive), and a constant for each event.
    pub bytes: u64,
}

/// The events of a change: nearly always one, which needs no place of its own.
#[derive(Debug)]
pub enum Events {
    /// One.
    One([Event; 1]),
    /// None or several.
    Others(Box<[Event]>),
}

impl Events {
    /// These, and after them the last one.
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

/// Reference counts, the batch itself and its place in the ring, about.
pub(super) const EVENT_OVERHEAD_BYTES: u64 = 96;

/// How far a watcher has seen. Costs the store nothing: a watcher that is gone leaves nothing behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    lineage: Lineage,
    seen: Revision,
}

impl Cursor {
    pub(super) const fn after(lineage: Lineage, seen: Revision) -> Self {
        Self { lineage, seen }
    }

    /// The history that it watches.
    pub const fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// The last revision that it was given.
    pub const fn seen(&self) -> Revision {
        self.seen
    }

    pub(super) fn advance(&mut self, revision: Revision) {
        self.seen = revision;
    }
}

/// The newest changes, taken out of the ring once for many watchers.
#[derive(Debug)]
pub struct News {
    lineage: Lineage,
    /// The revision before the first batch.
    base: Revision,
    batches: Vec<Arc<EventBatch>>,
    /// The names in them, in lower case and in order, each with the place of its batch; made for the first who asks. Thousands
    /// who each want one name find it here, where each would look at everything.
    names: OnceCell<Vec<(Vec<u8>, usize)>>,
}

impl News {
    pub(super) const fn new(lineage: Lineage, base: Revision, batches: Vec<Arc<EventBatch>>) -> Self {
        Self { lineage, base, batches, names: OnceCell::new() }
    }

    /// The last revision in it.
    pub fn revision(&self) -> Revision {
        Revision(self.base.0 + self.batches.len() as u64)
    }

    /// What its changes count for in the ring; `None` unless they are all that came after this revision.
    pub fn bytes_after(&self, revision: Revision) -> Option<u64> {
        (self.base == revision).then(|| self.batches.iter().map(|batch| batch.bytes).sum())
    }

    /// Moves the cursor to the end and gives what it had not seen. `None`, and the cursor stays, when that begins before this.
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

/// What one watcher has not seen of the [`News`].
#[derive(Clone, Copy, Debug)]
pub struct Unseen<'a> {
    news: &'a News,
    /// The place of the first of them, perhaps beyond the last.
    first: usize,
}

impl<'a> Unseen<'a> {
    /// All of it, in order.
    pub fn all(self) -> impl Iterator<Item = &'a Arc<EventBatch>> {
        self.news.batches.iter().skip(self.first)
    }

    /// The changes, in order, of objects that have or had one of these names or a name that begins with one of these
    /// prefixes, in whatever case.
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
        names.iter().for_each(|name| add(name, |known, name| known == name));
        prefixes.iter().for_each(|prefix| add(prefix, |known, prefix| known.starts_with(prefix)));
        places.sort_unstable();
        places.dedup();
        places.into_iter().map(|place| &self.news.batches[place])
    }
}

/// Why a watch cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// Events after the position are no longer in the ring. Take a new snapshot.
    #[error("events before revision {oldest} are no longer kept here")]
    TooOld {
        /// The oldest revision that can be resumed from.
        oldest: Revision,
    },
    /// The position belongs to another history. Take a new snapshot.
    #[error("the position belongs to another lineage of the swarm")]
    OtherLineage,
}
