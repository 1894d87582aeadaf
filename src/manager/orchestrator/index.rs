//! What earlier passes have found in the slots of one service, so that a pass looks only at the slots that have changed.
//!
//! The slots of an update, a drain or a job depend on each other through counts, such as how many are in flight. A pass therefore
//! *tags* each slot that it looks at, and decides from the tags of all. A slot is looked at again when one of its tasks or their
//! nodes changes, when a time that it waits for has come, and after a step in it. A change of the service drops the index.
//!
//! Invariant: a pass writes the same with this index as with a new one. Every pass of the simulator checks that.

use std::collections::{BTreeMap, BTreeSet};

use super::view::{Slot, SlotKey, View};
use skep_base::types::object::ServiceMode;
use skep_base::types::{ObjectId, Selector};

#[derive(Debug, Default)]
pub(super) struct SlotIndex {
    /// The store has no index for the slots of the global modes.
    tasks: BTreeSet<(SlotKey, ObjectId)>,
    changed: BTreeSet<SlotKey>,
    tags: BTreeMap<Tag, BTreeSet<SlotKey>>,
    /// A timer that is no longer needed stays, and costs one look.
    timers: BTreeSet<(u64, SlotKey)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tag {
    /// The slot may have a step to take. Its tags from [`Self::InFlight`] on are valid only once the pass has looked for one.
    Unsettled,
    /// The service should fill the slot.
    Member,
    HasNode,
    /// It had no node when the update reached it.
    HadNoNode,
    /// Its task has the present spec, and fits nowhere.
    Unplaced,
    /// It has failed in the update.
    Failed,
    /// Its task is to be replaced by an update.
    DueForUpdate,
    /// Its task is to be replaced by a drain or a rebalance.
    DueForMove,
    /// Its task is to be replaced, because a certificate that it mounts has changed.
    DueForRenewal,
    /// Its task with the new certificate has failed.
    FailedRenewal,
    /// It counts against the parallelism of an update, or the concurrency of a job.
    InFlight,
    /// It is in flight, and its task fits nowhere.
    Stuck,
    /// The update cannot complete, or the job's next run cannot begin.
    Unfinished,
    /// It waits for its turn. Lower ranks go first.
    Queued(u8),
}

impl SlotIndex {
    /// An index in which every slot has changed.
    pub fn new(view: &View<'_>) -> Self {
        let mode = view.service.spec.mode;
        let tasks = view.state.tasks(Selector::Service(view.service.id));
        let tasks: BTreeSet<_> = tasks.map(|task| (SlotKey::of(task, mode), task.id)).collect();
        let mut changed: BTreeSet<SlotKey> = tasks.iter().map(|(key, _)| *key).collect();
        match mode {
            ServiceMode::Replicated { .. } => {}
            ServiceMode::ReplicatedJob { total_completions, .. } => {
                changed.extend((0..total_completions).map(SlotKey::Number));
            }
            ServiceMode::Global | ServiceMode::GlobalJob => {
                changed.extend(view.state.nodes().map(|node| SlotKey::Node(node.id)));
            }
        }
        Self { tasks, changed, ..Self::default() }
    }

    pub fn task_changed(&mut self, key: SlotKey, task: ObjectId, exists: bool) {
        if exists {
            self.tasks.insert((key, task))
        } else {
            self.tasks.remove(&(key, task))
        };
        self.mark(key);
    }

    pub fn mark(&mut self, key: SlotKey) {
        self.changed.insert(key);
    }

    /// Returns the slots that have changed. Each is left with the one tag [`Tag::Unsettled`].
    pub fn take_changed(&mut self, view: &View<'_>) -> BTreeSet<SlotKey> {
        while let Some(&(_, key)) = self.timers.first().filter(|(at_ms, _)| *at_ms <= view.clock.now_ms()) {
            self.timers.pop_first();
            self.mark(key);
        }
        let changed = std::mem::take(&mut self.changed);
        for key in &changed {
            for keys in self.tags.values_mut() {
                keys.remove(key);
            }
            self.tag_if(true, Tag::Unsettled, *key);
        }
        changed
    }

    /// Takes the next slot that may have a step.
    pub fn next_unsettled(&mut self) -> Option<SlotKey> {
        self.tags.get_mut(&Tag::Unsettled)?.pop_first()
    }

    /// Gives the slot the deadline that `view` has noted during the look at it.
    pub fn set_timer(&mut self, view: &View<'_>, key: SlotKey) {
        self.timers.extend(view.take_next_deadline_ms().map(|at_ms| (at_ms, key)));
    }

    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }

    pub fn slot<'a>(&self, view: &View<'a>, key: SlotKey) -> Slot<'a> {
        let ids = self.tasks.range((key, ObjectId(0))..=(key, ObjectId(u128::MAX)));
        Slot::of(key, ids.filter_map(|(_, id)| view.state.task(*id)))
    }

    pub fn slots<'a>(&self, view: &View<'a>, tag: Tag) -> Vec<Slot<'a>> {
        self.tags.get(&tag).into_iter().flatten().map(|key| self.slot(view, *key)).collect()
    }

    pub fn tag_if(&mut self, holds: bool, tag: Tag, key: SlotKey) {
        if holds {
            self.tags.entry(tag).or_default().insert(key);
        }
    }

    pub fn has(&self, tag: Tag, key: SlotKey) -> bool {
        self.tags.get(&tag).is_some_and(|keys| keys.contains(&key))
    }

    pub fn count(&self, tag: Tag) -> usize {
        self.tags.get(&tag).map_or(0, BTreeSet::len)
    }

    /// The slots that wait for their turn, in order.
    pub fn queue(&self) -> impl Iterator<Item = SlotKey> {
        self.tags.range(Tag::Queued(0)..).flat_map(|(_, keys)| keys).copied()
    }
}
