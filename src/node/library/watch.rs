//! Follows one map in this node's copy of the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::core::{self, Core};
use super::map::Entry;
use crate::common::changes::{Changes, StoreInterest};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::RaftId;
use skep_base::types::map::watch::{self, ELECTION_PATIENCE, Follower};
use skep_consensus::store::{Cursor, Store};
use skep_manager::maps;

/// The changes of a map, in their order and without a gap. The iterator blocks, and ends with its node or when it is cancelled.
///
/// ```
/// # use skep_node as skep_embed;
/// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
/// # let node = &swarm[0];
/// use skep_embed::Event;
///
/// let settings = node.map("settings");
/// let mut known = std::collections::BTreeMap::new();
/// # settings.put("mode", "eco")?;
/// for event in settings.watch()? {
///     match event {
///         Event::All(entries) => known = entries,
///         Event::Set(key, entry) => drop(known.insert(key, entry)),
///         Event::Removed(key) => drop(known.remove(&key)),
///         Event::CutOff => println!("the settings may be out of date"),
///         _ => {}
///     }
/// #   break;
/// }
/// # assert_eq!(known.len(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Watch {
    core: Arc<Core>,
    follower: Follower,
    canceller: Canceller,
    /// The member whose store is followed, and the position in it. `None` if [`Event::All`] comes next.
    position: Option<(RaftId, Cursor)>,
    _interest: StoreInterest,
}

/// What a [`Watch`] reports, whose page has an example. The keys of a transaction come one after the other.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// All entries, which replace what the watcher knows. It comes first, when the watcher has fallen too far behind, and when the
    /// node gets changes again after [`Event::CutOff`].
    All(BTreeMap<String, Entry>),
    /// The key has a new value.
    Set(String, Entry),
    /// The key is gone.
    Removed(String),
    /// The node may miss changes. For some seconds it has had no leader, or has been unable to store the leader's changes, as
    /// when its disk is full or hangs. The error of [`Map::get`](super::Map::get) then names the cause.
    CutOff,
}

/// Ends a [`Watch`] from another thread.
///
/// ```
/// # use skep_node as skep_embed;
/// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
/// # let node = &swarm[0];
/// let watch = node.map("settings").watch()?;
/// let canceller = watch.canceller();
/// let watcher = std::thread::spawn(move || watch.count());
/// canceller.cancel();
/// watcher.join().map_err(|_| "the watcher has panicked")?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Canceller {
    is_cancelled: Arc<AtomicBool>,
    changes: Arc<Changes>,
}

impl Canceller {
    /// Makes the watch return `None` from now on.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, SeqCst);
        self.changes.notify();
    }
}

impl Watch {
    pub(super) fn new(core: Arc<Core>, map: &str) -> Self {
        let changes = core.monitors.changes.clone();
        Self {
            _interest: changes.watch_store(),
            canceller: Canceller { is_cancelled: Arc::default(), changes },
            core,
            follower: Follower::new(map, ""),
            position: None,
        }
    }

    /// A handle with which another thread ends this watch. [`Canceller`] has an example.
    pub fn canceller(&self) -> Canceller {
        self.canceller.clone()
    }

    fn has_ended(&self) -> bool {
        self.canceller.is_cancelled.load(SeqCst) || self.core.end().is_some()
    }

    /// When the node will have been without a leader for too long, if it has none.
    fn cut_off_at(&self) -> Option<Instant> {
        self.core.monitors.changes.leaderless_since().map(|since| since + ELECTION_PATIENCE)
    }

    /// Returns the next event, if there is one now.
    fn poll(&mut self) -> Option<Event> {
        let manager = self.core.manager().ok();
        // A node that has become a worker has no store to follow.
        let gets_changes = manager.as_ref().is_some_and(|manager| manager.raft.lags().own.is_none());
        let lost_since =
            if gets_changes { self.core.monitors.changes.leaderless_since() } else { Some(Instant::default()) };
        if lost_since.is_none() {
            self.follower.note_contact(None, monotonic());
        }
        loop {
            if let Some(manager) = &manager {
                core::read(&manager.store, |store| self.fill_queue(manager.raft_id, store)).ok()?;
            }
            if !self.follower.has_events() && self.position.is_some() && !self.has_ended() {
                self.follower.note_contact(lost_since, monotonic());
            }
            return Some(match self.follower.take_event()? {
                watch::Event::All(all) => Event::All(all.into_iter().map(|(key, it)| (key, Entry::of(it))).collect()),
                watch::Event::Set(key, entry) => Event::Set(key, Entry::of(entry)),
                watch::Event::Removed(key) => Event::Removed(key),
                watch::Event::CutOff => Event::CutOff,
                watch::Event::Connected => {
                    self.position = None;
                    continue;
                }
            });
        }
    }

    fn fill_queue(&mut self, member: RaftId, store: &Store) {
        while !self.follower.has_events() {
            let cursor = self.position.as_mut().filter(|(followed, _)| *followed == member);
            let Some(Ok(batches)) = cursor.map(|(_, cursor)| store.poll(cursor, BATCHES_AT_ONCE)) else {
                let (state, cursor) = store.view_and_watch();
                self.position = Some((member, cursor));
                let mut entries = Vec::new();
                maps::visit(&state, self.follower.map(), |entry| entries.push(entry));
                return self.follower.begin(entries);
            };
            if batches.is_empty() {
                return;
            }
            for event in batches.iter().flat_map(|batch| batch.events.iter()) {
                self.follower.change(event.action, &event.object.object);
            }
        }
    }
}

impl Iterator for Watch {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        let changes = self.core.monitors.changes.clone();
        while !self.has_ended() {
            let cut_off_at = self.cut_off_at();
            let deadline = cut_off_at.filter(|at| *at > monotonic());
            // The wait also ends without an event when its deadline is out of date.
            let look = || match self.poll() {
                None if !self.has_ended() && self.cut_off_at() == cut_off_at => None,
                event => Some(event),
            };
            if let Some(Some(event)) = changes.wait_for(deadline, look) {
                return Some(event);
            }
        }
        None
    }
}

const BATCHES_AT_ONCE: usize = 64;
