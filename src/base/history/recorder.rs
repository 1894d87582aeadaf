//! Takes events from any thread, and chooses their ring.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::sys::metrics::Gauge;
use crate::sys::mutex::lock;
use crate::sys::queue::{Receiver, Sender, bounded};
use crate::sys::time::{Instant, monotonic, wall_ms};
use crate::types::Timestamp;
use crate::types::event::{Event, Gap, GapReason, Ring};

/// Adds events to a manager's history. The default records nothing.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    /// `None` only wakes the thread.
    queue: Sender<Option<Box<Recorded>>>,
    /// For each ring, the dropped events of which it has no note yet.
    dropped: Mutex<[Option<Gap>; Ring::ALL.len()]>,
}

/// The events that wait for the thread `history`.
#[derive(Debug)]
pub struct Inbox(Receiver<Option<Box<Recorded>>>);

#[derive(Debug)]
pub(super) struct Recorded {
    pub event: Event,
    /// This moment decides the event's place among those of other managers, however long it then waits for the disk.
    pub at: Instant,
}

impl Recorder {
    pub fn new(depth: Gauge) -> (Self, Inbox) {
        let (queue, inbox) = bounded(QUEUE, depth);
        (Self(Some(Arc::new(Shared { queue, dropped: Mutex::default() }))), Inbox(inbox))
    }

    /// Never blocks. An event that finds no room is counted, and named as a gap.
    pub fn record(&self, mut event: Event) {
        let Some(shared) = &self.0 else { return };
        let Event { user, stack, service, node, outcome, text, .. } = &mut event;
        for name in [user, stack, service, node, outcome] {
            cut(name, MAX_NAME_BYTES);
        }
        cut(text, MAX_TEXT_BYTES);
        let ring = if event.user.is_empty() { event.kind.ring() } else { Ring::Actions };
        // The last places are kept for who did what.
        let places = match ring {
            Ring::Actions => QUEUE,
            Ring::Swarm => QUEUE / 2,
            Ring::Tasks | Ring::Excess => QUEUE / 4,
        };
        let time = Timestamp(wall_ms());
        let recorded = Box::new(Recorded { event: Event { time, ring, ..event }, at: monotonic() });
        if shared.queue.len() >= places || shared.queue.try_send(Some(recorded)).is_err() {
            self.count_dropped(ring, time);
        }
    }

    /// The function returns the events since its last call.
    #[cfg(any(test, feature = "testing"))]
    pub fn for_test() -> (Self, impl Fn() -> Vec<Event>) {
        let (recorder, inbox) = Self::new(Gauge::default());
        (recorder, move || inbox.batch().map(|recorded| recorded.event).collect())
    }

    pub(super) fn wake(&self) {
        // With the queue full, the thread is awake.
        if let Some(shared) = &self.0 {
            let _ = shared.queue.try_send(None);
        }
    }

    pub(super) fn has_queued(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| !shared.queue.is_empty())
    }

    pub(super) fn count_dropped(&self, ring: Ring, time: Timestamp) {
        let Some(shared) = &self.0 else { return };
        let mut dropped = lock(&shared.dropped);
        let first = || Gap { reason: GapReason::Dropped, ring: Some(ring), since: Some(time), ..Gap::default() };
        let gap = dropped[ring as usize].get_or_insert_with(first);
        gap.since = gap.since.min(Some(time));
        gap.until = gap.until.max(Some(time));
        gap.count += 1;
    }

    pub(super) fn take_dropped(&self, ring: Ring) -> Option<Gap> {
        lock(&self.0.as_ref()?.dropped)[ring as usize].take()
    }

    pub(super) fn dropped(&self) -> Vec<Gap> {
        self.0.iter().flat_map(|shared| lock(&shared.dropped).clone()).flatten().collect()
    }
}

impl Inbox {
    /// Waits for an event, or for [`Recorder::wake`]. False once all recorders are gone.
    pub(super) fn wait(&self) -> bool {
        self.0.wait()
    }

    /// The events that are queued.
    pub(super) fn batch(&self) -> impl Iterator<Item = Recorded> {
        std::iter::from_fn(|| self.0.try_recv()).take(QUEUE).flatten().map(|recorded| *recorded)
    }
}

/// Keeps one author, or one kind of the swarm's events, from filling a ring: each has [`BURST`] events, and earns another
/// with every [`COST`] that passes.
#[derive(Default)]
pub(super) struct Budgets {
    /// When each budget is whole again.
    whole_at: BTreeMap<(Ring, String), Instant>,
}

impl Budgets {
    pub fn ring_for(&mut self, event: &Event, now: Instant) -> Ring {
        let source = match event.ring {
            Ring::Actions => event.user.as_str(),
            Ring::Swarm => event.kind.name(),
            Ring::Tasks | Ring::Excess => return event.ring,
        };
        self.whole_at.retain(|_, at| *at > now);
        let mut key = (event.ring, source.to_owned());
        // Further sources share one budget, so that a caller gains nothing from changing its name.
        if self.whole_at.len() >= MAX_BUDGETS && !self.whole_at.contains_key(&key) {
            key.1.clear();
        }
        let whole_at = self.whole_at.entry(key).or_insert(now);
        if whole_at.since(now) + COST > COST * BURST {
            return Ring::Excess;
        }
        *whole_at = *whole_at + COST;
        event.ring
    }
}

fn cut(text: &mut String, bytes: usize) {
    text.truncate((0..=bytes.min(text.len())).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0));
}

const QUEUE: usize = 2048;
const MAX_NAME_BYTES: usize = 255;
const MAX_TEXT_BYTES: usize = 1000;
const BURST: u32 = 1000;
/// 288 events a day.
const COST: Duration = Duration::from_secs(300);
const MAX_BUDGETS: usize = 64;
