//! The leader's loops over services and tasks, and the machine that runs them for one term.
//!
//! A [`Controller`] compares what should be with what is and writes the difference. It hears of every store event and marks
//! keys dirty, so its work follows what changed and not the size of the swarm.
//!
//! What a controller may rely on:
//!
//! - It has one change under way at most. The state of its next [`Controller::reconcile`] includes that change, so it needs no
//!   record of what it has asked for. Whatever becomes dirty meanwhile goes into one batch.
//! - That state is exactly the result of the events that it has been shown.
//! - A change whose outcome is unknown is proposed again under the same id until the outcome is known.
//! - Its changes carry the term, so a deposed leader writes nothing.
//! - A step of the wall clock moves neither the steady time of its [`Clock`] nor its timers.
//!
//! Not here: the thread and the system's clocks (`node::manager::controllers`), and the controllers (`allocator`, `scheduler`, `orchestrator`).

use std::collections::{BTreeMap, BTreeSet};

use skep_base::codec::envelope;
use skep_base::types::api::Action;
use skep_base::types::object::{Network, Node, Service, Task};
use skep_base::types::record::{StoredRecord, is_record};
use skep_base::types::workload::change::{TaskEdit, TaskOperation};
use skep_base::types::{Object, ObjectId, Operation, map};
use skep_consensus::store::{Event, State};

pub mod absences;
mod clock;
pub(crate) mod leases;
mod machine;
mod threads;

pub use clock::{Clock, Now};
pub use machine::{Machine, Proposal};
pub use threads::JobThreads;

/// A function of its events: no clock, no I/O, no randomness.
pub trait Controller: Send {
    /// Forgets everything and marks all of `state` dirty, but for what [`Self::found`] brings. Called first, whenever
    /// events were missed, and when the `Standby` record has changed.
    fn rebuild(&mut self, state: &State);

    /// Takes all tasks after a `rebuild`, a part at a time. Reading a task mostly waits for memory, so the controllers
    /// share one pass. A new leader does nothing else until it ends; work that can wait is for [`Dirty::mark_later`].
    fn found(&mut self, _state: &State, _tasks: &[&Task]) {}

    /// Follows the last call of [`Self::found`].
    fn found_all(&mut self, _state: &State) {}

    /// Takes one event. `state` includes it, and perhaps later events that follow before the next `reconcile`.
    fn changed(&mut self, state: &State, change: Changed<'_>);

    /// The store has changed, perhaps only in the entries of maps, which [`Self::changed`] does not bring.
    fn store_moved(&mut self, _state: &State) {}

    /// Adds the operations of dirty keys to `batch` until it is full.
    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch);

    /// The wall clock was stepped, so a timer for one of its times is wrong.
    fn clock_stepped(&mut self, _state: &State) {}

    /// The last batch was not committed: its keys are dirty again.
    fn retry(&mut self);

    /// When `reconcile` has work, in steady time: `Some(0)` is at once, and `None` not before the next event.
    fn next_deadline(&self) -> Option<u64>;

    /// Its name in the metrics, and how many keys wait for `reconcile`.
    fn backlog(&self) -> Option<(&'static str, usize)> {
        None
    }
}

/// An object before and after an event; `None` where it does not exist.
#[derive(Clone, Copy, Debug)]
pub enum Changed<'a> {
    Task { old: Option<&'a Task>, new: Option<&'a Task> },
    Service { old: Option<&'a Service>, new: Option<&'a Service> },
    Node { old: Option<&'a Node>, new: Option<&'a Node> },
    Network { old: Option<&'a Network>, new: Option<&'a Network> },
    Cluster,
    Record { old: Option<StoredRecord<'a>>, new: Option<StoredRecord<'a>> },
}

impl<'a> Changed<'a> {
    /// `None` for the kinds that workloads do not depend on.
    pub fn of(event: &'a Event) -> Option<Self> {
        let (old, new) = match event.action {
            Action::Remove => (Some(&event.object.object), None),
            Action::Create | Action::Update => (event.old.as_ref().map(|old| &old.object), Some(&event.object.object)),
        };
        macro_rules! both {
            ($kind:ident) => {{
                let typed = |object: &'a Object| if let Object::$kind(inner) = object { Some(&**inner) } else { None };
                Self::$kind { old: old.and_then(typed), new: new.and_then(typed) }
            }};
        }
        Some(match &event.object.object {
            Object::Task(_) => both!(Task),
            Object::Service(_) => both!(Service),
            Object::Node(_) => both!(Node),
            Object::Network(_) => both!(Network),
            Object::Cluster(_) => Self::Cluster,
            // The entries of maps are stored as records are, and a program may write thousands a second.
            Object::Resource(resource) if resource.kind_bytes() == map::KIND.as_bytes() => return None,
            object if is_record(object) => {
                Self::Record { old: old.and_then(StoredRecord::of), new: new.and_then(StoredRecord::of) }
            }
            _ => return None,
        })
    }
}

/// The operations of one change.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    objects: Vec<Operation>,
    tasks: Vec<TaskOperation>,
    /// The size of the objects that it writes, about.
    bytes: usize,
    /// Ids of new objects derive from this.
    seed: u128,
    slice_tasks: u64,
}

impl Default for Batch {
    fn default() -> Self {
        Self { objects: Vec::new(), tasks: Vec::new(), bytes: 0, seed: 0, slice_tasks: SLICE_TASKS }
    }
}

impl Batch {
    /// Returns about how many tasks the controller may check for this batch when nothing says that they need it.
    pub const fn slice_tasks(&self) -> u64 {
        self.slice_tasks
    }

    /// Whether nothing more should be added. What belongs together may still be completed.
    pub const fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    pub const fn is_half_full(&self) -> bool {
        self.bytes >= BATCH_BYTES / 2
    }

    /// Makes the batch full at two thirds of the usual size.
    pub const fn shorten(&mut self) {
        self.bytes += BATCH_BYTES / 3;
    }

    /// The id for the next object that it creates.
    pub fn new_id(&self) -> ObjectId {
        ObjectId(skep_base::codec::digest128(&[&self.seed.to_le_bytes(), &(self.objects.len() as u64).to_le_bytes()]))
    }

    /// Adds an operation on an object. These are applied before all edits of tasks.
    pub fn push(&mut self, operation: Operation) {
        self.bytes += envelope::encoded_len(&operation);
        self.objects.push(operation);
    }

    pub fn edit(&mut self, task: &Task, edit: TaskEdit) {
        self.bytes += envelope::encoded_len(task) + envelope::encoded_len(&edit);
        self.tasks.push(TaskOperation { task: task.id, edit });
    }

    /// The number of its operations.
    pub const fn len(&self) -> usize {
        self.objects.len() + self.tasks.len()
    }

    pub const fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.tasks.is_empty()
    }
}

/// An edit counts three times its task in the watch ring. The batches of all controllers together must fit the smallest
/// ring, 2 MiB, or they would end the watches of clients.
const BATCH_BYTES: usize = 128 << 10;

/// About how many tasks a controller checks in one step when nothing says that they need it. That takes milliseconds.
const SLICE_TASKS: u64 = 2000;

/// Keys that need a look: now, at a time, or beside the others.
#[derive(Debug)]
pub struct Dirty<K> {
    marked: BTreeSet<K>,
    /// The keys of [`Self::mark_later`], each with the number of tasks that its look reads.
    later: BTreeMap<K, u64>,
    /// The key that was taken last. The next one follows it, so that a busy key does not starve the others.
    last: Option<K>,
    /// The keys of the batch under way.
    taken: Vec<K>,
    timers: BTreeSet<(u64, K)>,
    timer_of: BTreeMap<K, u64>,
}

impl<K> Default for Dirty<K> {
    fn default() -> Self {
        Self {
            marked: BTreeSet::new(),
            later: BTreeMap::new(),
            last: None,
            taken: Vec::new(),
            timers: BTreeSet::new(),
            timer_of: BTreeMap::new(),
        }
    }
}

impl<K: Copy + Ord> Dirty<K> {
    pub fn mark(&mut self, key: K) {
        self.marked.insert(key);
    }

    /// Asks for a look that probably finds nothing to do. Each [`Self::drain`] takes only a slice of these keys, so they
    /// do not delay what has changed. Each call counts one task for the key.
    pub fn mark_later(&mut self, key: K) {
        *self.later.entry(key).or_default() += 1;
    }

    /// Replaces the time at which `key` becomes dirty by itself.
    pub fn mark_at(&mut self, key: K, at_ms: Option<u64>) {
        if let Some(former) = self.timer_of.remove(&key) {
            self.timers.remove(&(former, key));
        }
        if let Some(at_ms) = at_ms {
            self.timer_of.insert(key, at_ms);
            self.timers.insert((at_ms, key));
        }
    }

    /// Calls `reconcile` for dirty keys until `batch` is full. A key during which it became full stays dirty.
    pub fn drain(&mut self, now_ms: u64, batch: &mut Batch, mut reconcile: impl FnMut(K, &mut Batch) -> Option<u64>) {
        self.taken.clear();
        while let Some(&(_, key)) = self.timers.first().filter(|(at_ms, _)| *at_ms <= now_ms) {
            self.mark_at(key, None);
            self.mark(key);
        }
        let mut slice_tasks = 0;
        while slice_tasks < batch.slice_tasks
            && let Some((key, tasks)) = self.later.pop_first()
        {
            slice_tasks += tasks;
            self.mark(key);
        }
        while !batch.is_full()
            && let Some(key) = self.next()
        {
            self.last = Some(key);
            self.taken.push(key);
            self.later.remove(&key);
            let again_at_ms = reconcile(key, batch);
            self.mark_at(key, again_at_ms);
            if !batch.is_full() {
                self.marked.remove(&key);
            }
        }
    }

    /// See [`Controller::backlog`].
    pub fn backlog(&self) -> usize {
        self.marked.len() + self.later.len()
    }

    /// See [`Controller::retry`].
    pub fn retry(&mut self) {
        self.marked.extend(self.taken.drain(..));
    }

    /// See [`Controller::next_deadline`].
    pub fn next_deadline(&self) -> Option<u64> {
        if self.backlog() == 0 { self.timers.first().map(|(at_ms, _)| *at_ms) } else { Some(0) }
    }

    fn next(&self) -> Option<K> {
        let after = self.last.and_then(|last| self.marked.range(last..).find(|key| **key != last));
        after.or(self.marked.first()).copied()
    }
}

impl<K: Copy + Ord> Extend<K> for Dirty<K> {
    fn extend<I: IntoIterator<Item = K>>(&mut self, keys: I) {
        self.marked.extend(keys);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(dirty: &mut Dirty<u8>) -> BTreeSet<u8> {
        let mut keys = BTreeSet::new();
        dirty.drain(0, &mut Batch::default(), |key, _| {
            keys.insert(key);
            None
        });
        keys
    }

    #[test]
    fn keys_that_can_wait_come_in_slices_and_a_changed_one_at_once() {
        let mut dirty = Dirty::default();
        for key in (0..SLICE_TASKS / 2).flat_map(|_| 1..=6) {
            dirty.mark_later(key);
        }
        dirty.extend([5, 9]);
        assert_eq!(drain(&mut dirty), BTreeSet::from([1, 2, 5, 9]));
        assert_eq!((dirty.backlog(), dirty.next_deadline()), (3, Some(0)));
        assert_eq!(drain(&mut dirty), BTreeSet::from([3, 4]));
        assert_eq!(drain(&mut dirty), BTreeSet::from([6]));
        assert_eq!(dirty.next_deadline(), None);
    }
}
