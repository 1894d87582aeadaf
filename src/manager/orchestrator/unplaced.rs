//! Which tasks without a node an update does not wait for.
//!
//! If N slots had no node before an update, up to N may have none during it. These slots are *excused*: they use none of the
//! parallelism, and their deadline does not run. Any further slot without a node is the update's doing, and holds it.
//!
//! The slots are counted and not named, because they can trade places. For example, the new task of slot 3, which had no node,
//! takes the room that the old task of slot 1 frees. Slot 1 is then the one without a node.
//!
//! While a task of the update is excused, the new spec may fit nowhere at all. A running task is then stopped only if the new
//! spec fits in its place. An update that can take no other step waits for the excused tasks, and fails at their deadline.

use std::collections::{BTreeMap, BTreeSet};

use super::index::{SlotIndex, Tag};
use super::slot::Deadline;
use super::view::{Entry, Slot, SlotKey, View};
use crate::scheduler::{Needs, NodeLoad, holds_resources, is_due};
use skep_base::sys::order::Order as _;
use skep_base::types::object::Task;
use skep_base::types::{NodeId, Selector};

/// The excused slots of one pass.
pub(super) struct Excused<'s, 'a> {
    slots: BTreeSet<SlotKey>,
    /// Their tasks that the update has made.
    monitored: Vec<&'s Entry<'a>>,
    /// Whether any slot had no node before.
    had_unplaced_slots: bool,
    /// What the tasks on a node hold, for the nodes that were asked about.
    loads: BTreeMap<NodeId, NodeLoad>,
}

impl<'s, 'a> Excused<'s, 'a> {
    /// `slots` are those with [`Tag::Unplaced`].
    pub fn of(view: &View<'_>, index: &SlotIndex, slots: &'s [Slot<'a>]) -> Self {
        let allowed = index.count(Tag::HadNoNode);
        // The slots of a global service cannot take each other's room.
        let candidates =
            slots.iter().filter(|slot| index.has(Tag::HadNoNode, slot.key) || !view.service.spec.mode.is_global());
        let mut waiting: Vec<(SlotKey, &'s Entry<'a>)> =
            candidates.filter_map(|slot| Some((slot.key, unplaced(slot)?))).collect();
        // Excuse the tasks from before the update first, and then the oldest. The newest have the most time left.
        waiting.order_by_key(|(_, entry)| (view.is_monitored(entry), view.clock.created_ms(entry.task)));
        waiting.truncate(allowed);
        Self {
            slots: waiting.iter().map(|(key, _)| *key).collect(),
            monitored: waiting.iter().map(|(_, entry)| *entry).filter(|entry| view.is_monitored(entry)).collect(),
            had_unplaced_slots: allowed > 0,
            loads: BTreeMap::new(),
        }
    }

    pub fn contains(&self, slot: &Slot<'_>) -> bool {
        self.slots.contains(&slot.key)
    }

    /// The excused tasks that the update has made.
    pub fn monitored(&self) -> &[&'s Entry<'a>] {
        &self.monitored
    }

    pub fn deadline(&self, slot: &Slot<'_>) -> Deadline {
        if self.contains(slot) {
            Deadline::Suspended
        } else if self.had_unplaced_slots {
            // This slot may have been excused until a moment ago, so its wait for a node does not count.
            Deadline::FromPlacement
        } else {
            Deadline::FromBeginning
        }
    }

    /// Whether an update may stop a running task before its successor has a node.
    pub fn allows_stopping(&mut self, view: &View<'_>, old: &Task) -> bool {
        let (Some(new), Some(node)) = (self.monitored.first(), view.node_of(old)) else { return true };
        if view.is_drained(old) {
            return true;
        }
        let load = self.loads.entry(node.id).or_insert_with(|| {
            let mut load = NodeLoad::default();
            for task in view.state.tasks(Selector::Node(node.id.into())).filter(|task| holds_resources(task)) {
                load.claim(task, &task.assigned_generic_resources, 1);
            }
            load
        });
        load.claim(old, &old.assigned_generic_resources, -1);
        let fits = Needs::of(view.state, new.task).obstacle(node, load).is_none();
        load.claim(old, &old.assigned_generic_resources, 1);
        fits
    }
}

/// The slot's only wanted task, if the scheduler has found no node for it.
pub(super) fn unplaced<'s, 'a>(slot: &'s Slot<'a>) -> Option<&'s Entry<'a>> {
    let mut wanted = slot.wanted();
    wanted.next().filter(|only| wanted.next().is_none() && is_due(only.task) && !only.task.status.error.is_empty())
}
