//! The history of events: what a manager has recorded itself, and its copy of what the others have.
//!
//! Any thread hands an event to a [`Recorder`], which never blocks. The thread `history` numbers it, and appends it to one
//! of four rings on the disk. Two managers exchange whatever the other lacks, so a read needs only the local disk, and an
//! event outlives the manager that recorded it. Whatever is missing is named as a [`Gap`].
//!
//! The history is outside the store, so it costs Raft nothing and can be read without a majority.
//!
//! ```text
//! event-history/RING-NUMBER.jsonl   a segment: one event on each line, in the order of arrival
//! event-history/state.json          where the history begins, and which managers could not be asked
//! ```
//!
//! | file | job |
//! |---|---|
//! | `recorder` | takes events from any thread, and chooses their ring |
//! | `ring` | the segments of one ring |
//! | `peers` | when to exchange events with which manager, and the gaps of those that cannot be asked |
//! | `exchange` | one side of an exchange |
//! | `read` | answers and follows a query |
//!
//! Not here: where events come from, the connections (`node::manager::streams`), and who may read what.
//!
//! Invariants: within a ring, the events of one run are stored in the order of their sequence, so one number says which of
//! them a manager has. Once a manager has joined, a read has every event that was recorded before it, or names a gap. No
//! error of the disk leaves this module, and no thread of Raft or `net` waits for its lock.

mod exchange;
mod peers;
mod read;
mod recorder;
mod ring;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

pub use self::exchange::Exchange;
pub use self::peers::Manager;
use self::peers::{PATIENCE, Peers};
use self::recorder::{Budgets, Recorded};
pub use self::recorder::{Inbox, Recorder};
use self::ring::{Mark, Segments};
use crate::sys::entropy::{Entropy as _, OsEntropy};
use crate::sys::mutex::lock;
use crate::sys::thread::{self, Thread};
use crate::sys::time::{Instant, monotonic, wall_ms};
use crate::types::event::{Event, Gap, GapReason, Position, Ring};
use crate::types::{ClusterId, NodeId, Timestamp};

/// In the data directory.
pub const HISTORY_DIR: &str = "event-history";

/// One manager's history. Its methods may wait for the disk.
pub struct History {
    /// Read from the disk at the first use, so that the manager's start does not wait.
    state: Mutex<State>,
    /// Signals new events, and changes of `State::peers`.
    changed: Condvar,
    recorder: Recorder,
    is_closed: AtomicBool,
}

/// The manager that keeps a history.
#[derive(Clone, Debug, Default)]
pub struct Owner {
    pub swarm: ClusterId,
    pub node: NodeId,
    pub name: String,
}

#[derive(Default)]
struct State {
    dir: PathBuf,
    owner: Owner,
    run: u64,
    /// The last sequence of this run in each ring.
    sequences: [u64; Ring::ALL.len()],
    clock: Clock,
    /// Empty until the files are read.
    rings: Vec<Segments>,
    began: Timestamp,
    /// When the swarm was created, once the store has told.
    founded: Option<Timestamp>,
    peers: Peers,
    /// What `state.json` holds.
    saved: Saved,
    /// Counts the changes that a reader may want to know.
    version: u64,
    /// Counts the batches that the thread `history` has taken from its inbox.
    batches: u64,
    is_failing: bool,
}

/// The format of `state.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Saved {
    swarm: ClusterId,
    /// The first start of any manager's history that has reached this one.
    began: Timestamp,
    /// The newest event that any manager has deleted from each ring.
    evicted: [Mark; Ring::ALL.len()],
    peers: BTreeMap<NodeId, peers::Standing>,
}

impl History {
    /// Starts the thread `history`, which runs until [`Self::close`]. Nothing is written once it has ended.
    pub fn start(data_dir: &Path, owner: Owner, recorder: Recorder, inbox: Inbox) -> io::Result<(Arc<Self>, Thread)> {
        let history = Arc::new(Self::new(data_dir, owner, recorder));
        let this = history.clone();
        let thread = thread::spawn("history", move || {
            let mut budgets = Budgets::default();
            while !this.is_closed() && inbox.wait() {
                this.write(inbox.batch(), &mut budgets);
            }
            this.write(inbox.batch(), &mut budgets);
            this.state().store();
            this.sync();
        })?;
        Ok((history, thread))
    }

    fn new(data_dir: &Path, owner: Owner, recorder: Recorder) -> Self {
        // Programs that read JSON numbers as floats keep 53 bits.
        let state =
            State { dir: data_dir.join(HISTORY_DIR), owner, run: OsEntropy.next_u64() >> 16, ..State::default() };
        Self { state: Mutex::new(state), changed: Condvar::new(), recorder, is_closed: AtomicBool::new(false) }
    }

    /// Does not wait for the disk.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        self.recorder.wake();
        self.changed.notify_all();
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Takes the other managers as they are now, and the time at which the swarm was created.
    pub fn observe(&self, founded: Timestamp, managers: Vec<Manager>) {
        self.change(|state| {
            state.founded = Some(founded);
            let gaps = state.peers.observe(managers, monotonic(), Timestamp(wall_ms()));
            // The actions are kept longest.
            for gap in gaps {
                state.note_gap(Ring::Actions, gap);
            }
        });
    }

    /// Makes what was written durable. Without new events it does nothing.
    pub fn sync(&self) {
        let paths: Vec<_> = self.state().rings.iter_mut().flat_map(Segments::take_unsynced).collect();
        // What a failed sync loses is found at the next start, and copied again.
        for path in &paths {
            let _ = fs::File::open(path).and_then(|file| file.sync_data());
        }
    }

    /// Waits until `deadline` for exchanges that are due, and returns their managers with the addresses. The caller reports
    /// the end of each to [`Self::exchanged`].
    pub fn due_exchanges(&self, deadline: Instant) -> Vec<(NodeId, String)> {
        let mut state = self.state();
        loop {
            let due = state.peers.begin_due(monotonic());
            if !due.is_empty() || monotonic() >= deadline || self.is_closed() {
                return due;
            }
            let until = state.peers.next_due().map_or(deadline, |next| next.min(deadline));
            state = self.wait(state, until);
        }
    }

    pub fn exchanged(&self, peer: NodeId, is_complete: bool) {
        self.change(|state| state.peers.end(peer, is_complete, monotonic()));
    }

    /// Whether a read should wait for connections, since it would name gaps that are about to close.
    pub fn is_connecting(&self) -> bool {
        self.state().peers.is_connecting(monotonic())
    }

    /// Has the other managers asked for their newest events, and waits a moment for those that do not hang.
    pub fn refresh(&self) {
        self.await_recorded();
        let mut state = self.state();
        let asked = monotonic();
        state.peers.hurry(asked);
        self.changed.notify_all();
        while state.peers.awaited(asked).next().is_some() && monotonic() < asked + PATIENCE {
            state = self.wait(state, asked + PATIENCE);
        }
        state.peers.give_up(asked);
    }

    /// Waits until the rings have the events that were recorded before this call. A batch leaves the inbox under the lock, and
    /// takes all that is queued.
    fn await_recorded(&self) {
        let mut state = self.state();
        let batches = state.batches;
        while state.batches == batches && self.recorder.has_queued() && !self.is_closed() {
            state = self.wait(state, monotonic() + PATIENCE);
        }
    }

    fn write(&self, batch: impl Iterator<Item = Recorded>, budgets: &mut Budgets) {
        self.change(|state| {
            state.batches += 1;
            for Recorded { mut event, at } in batch {
                event.ring = budgets.ring_for(&event, monotonic());
                let ring = event.ring;
                let time = event.time;
                if !state.append_own(event, at) {
                    self.recorder.count_dropped(ring, time);
                }
            }
        });
    }

    /// Every change ends with an attempt to write whatever is not on the disk yet.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        // After a demotion the directory is deleted, and must stay so.
        if !self.is_closed() {
            for ring in Ring::ALL {
                if state.rings[ring as usize].make_room()
                    && let Some(gap) = self.recorder.take_dropped(ring)
                {
                    let manager = state.owner.name.clone();
                    state.note_gap(ring, Gap { manager, ..gap });
                }
            }
            state.store();
        }
        drop(state);
        self.changed.notify_all();
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        if state.rings.is_empty() {
            state.load();
        }
        state
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>, until: Instant) -> MutexGuard<'a, State> {
        self.changed.wait_timeout(state, until.since(monotonic())).unwrap_or_else(PoisonError::into_inner).0
    }
}

impl State {
    fn load(&mut self) {
        let saved = fs::read(self.dir.join(STATE_FILE)).ok().and_then(|it| serde_json::from_slice::<Saved>(&it).ok());
        // The node has been a manager of another swarm.
        if saved.as_ref().is_some_and(|saved| saved.swarm != self.owner.swarm) {
            for ring in Ring::ALL {
                ring::delete(&self.dir, ring);
            }
        }
        let saved = saved.filter(|saved| saved.swarm == self.owner.swarm);
        let evicted = saved.as_ref().map(|saved| saved.evicted).unwrap_or_default();
        self.rings = Ring::ALL.map(|ring| Segments::load(&self.dir, ring, evicted[ring as usize])).into();
        let newest = self.rings.iter().map(Segments::newest).max().unwrap_or_default();
        self.clock = Clock::after(newest.order, monotonic());
        self.began = saved.as_ref().map_or(Timestamp(wall_ms()), |saved| saved.began);
        self.saved = saved.unwrap_or_default();
        self.peers = Peers::new(&self.saved.peers, newest.time, monotonic());
    }

    /// Appends an event that was recorded `at` that moment. Returns false if the ring has no room.
    fn append_own(&mut self, event: Event, at: Instant) -> bool {
        let index = event.ring as usize;
        if !self.rings[index].make_room() {
            return false;
        }
        self.sequences[index] += 1;
        let sequence = self.sequences[index];
        // No manager would copy an event that stands before those that one of them has deleted.
        self.clock.last = self.clock.last.max(self.rings[index].evicted().order);
        let order = self.clock.next(event.time, at);
        let event = Event { manager: self.owner.node, run: self.run, sequence, order, ..event };
        self.rings[index].append(&event, &serde_json::to_vec(&event).expect("an event is plain data"));
        self.peers.share(None, at);
        self.version += 1;
        true
    }

    fn note_gap(&mut self, ring: Ring, gap: Gap) {
        let event = Event { time: Timestamp(wall_ms()), ring, gap: Some(Box::new(gap)), ..Event::default() };
        self.append_own(event, monotonic());
    }

    /// Writes the new lines, and deletes the oldest segments once `state.json` tells of that.
    fn store(&mut self) {
        let evicted: Vec<_> = self.rings.iter_mut().flat_map(Segments::evict).collect();
        let saved = self.save();
        // Also after a failure, which may be for lack of room. A file that stays is evicted again after the next start.
        for path in &evicted {
            let _ = fs::remove_file(path);
        }
        let result = self.rings.iter_mut().map(Segments::flush).fold(saved, Result::and);
        match (&result, self.is_failing) {
            (Err(error), false) => warn!("cannot write the history of events to {}: {error}", self.dir.display()),
            (Ok(()), true) => info!("the history of events is written again"),
            _ => {}
        }
        self.is_failing = result.is_err();
    }

    fn save(&mut self) -> io::Result<()> {
        let current = self.to_save();
        if current == self.saved {
            return Ok(());
        }
        self.version += 1;
        create_dir(&self.dir)?;
        let new = self.dir.join("state.new");
        let mut file = fs::File::create(&new)?;
        file.write_all(&serde_json::to_vec(&current)?)?;
        file.sync_data()?;
        fs::rename(new, self.dir.join(STATE_FILE))?;
        self.saved = current;
        Ok(())
    }

    fn to_save(&self) -> Saved {
        let evicted = Ring::ALL.map(|ring| self.rings[ring as usize].evicted());
        Saved { swarm: self.owner.swarm, began: self.began, evicted, peers: self.peers.standings() }
    }

    fn position(&self) -> Position {
        Position(Ring::ALL.map(|ring| self.rings[ring as usize].position()))
    }

    fn gaps(&self) -> impl Iterator<Item = Gap> {
        let is_late = |founded: &Timestamp| self.began.0 > founded.0.saturating_add(FOUNDING_MS);
        let before = self.founded.filter(is_late).map(|founded| Gap {
            reason: GapReason::NotRecorded,
            since: Some(founded),
            until: Some(self.began),
            ..Gap::default()
        });
        before.into_iter().chain(self.rings.iter().flat_map(Segments::gaps)).chain(self.peers.gaps())
    }
}

/// Gives events their `order`: microseconds of the wall clock that is furthest ahead, continued on the monotonic clock. So
/// it neither goes back when a clock does, nor stands still until the others have caught up.
#[derive(Default)]
struct Clock {
    /// How many microseconds it is ahead of the monotonic clock.
    lead: u64,
    /// The last order that it has given.
    last: u64,
}

impl Clock {
    fn after(last: u64, now: Instant) -> Self {
        Self { lead: last.saturating_sub(microseconds(now)), last }
    }

    /// Returns the order of an event that was recorded `at` that moment, when the wall clock showed `time`.
    fn next(&mut self, time: Timestamp, at: Instant) -> u64 {
        self.observe(time.0.saturating_mul(1000), at);
        self.last = self.last.max(self.lead.saturating_add(microseconds(at))).saturating_add(1);
        self.last
    }

    fn observe(&mut self, order: u64, at: Instant) {
        self.lead = self.lead.max(order.saturating_sub(microseconds(at)));
    }
}

fn microseconds(at: Instant) -> u64 {
    at.since(Instant::default()).as_micros() as u64
}

/// Creates no parent: a data directory that is gone stays so.
fn create_dir(dir: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

const STATE_FILE: &str = "state.json";
/// A history that begins this soon after the swarm's creation is whole.
const FOUNDING_MS: u64 = 30_000;
