//! The slots of a replicated service: as many as it has replicas, numbered from 1.
//!
//! Outside updates, drains and rebalances no step in a slot depends on another slot. A pass over the whole service then leaves
//! an [`SlotBacklog`], and from there on only the slots that change are looked at. That takes no memory for a slot, unlike the
//! [`SlotIndex`] that the other passes leave.

use std::collections::{BTreeMap, BTreeSet};

use super::index::{SlotIndex, Tag};
use super::plan::Plan;
use super::slot::Deadline;
use super::view::{Slot, SlotKey};
use super::{Memo, renewal, slot, update};
use crate::volumes;
use skep_base::sys::order::Order as _;
use skep_base::types::object::Task;

/// What a pass over a service with independent slots has left for later.
#[derive(Debug, Default)]
pub(super) struct SlotBacklog {
    /// Free slots that should get a task.
    to_fill: BTreeSet<u64>,
    /// Slots that should go.
    to_remove: BTreeSet<u64>,
    /// Slots to look at again, and when: 0 for those that the pass had no room for.
    pub postponed: Vec<(u64, u64)>,
}

pub(super) fn reconcile(plan: &mut Plan<'_, '_>, replicas: u64, index: Option<SlotIndex>) -> Memo {
    if let Some(mut index) = index {
        update::survey(plan.view, &mut index);
        let is_paced = is_always_paced(plan) || index.count(Tag::DueForUpdate) + index.count(Tag::DueForMove) > 0;
        if is_paced && index.count(Tag::Member) as u64 == replicas {
            update::reconcile(plan, &mut index, false);
            return Memo::Index(index);
        }
    }
    reconcile_all(plan, replicas)
}

fn reconcile_all(plan: &mut Plan<'_, '_>, replicas: u64) -> Memo {
    let slots = plan.view.slots();
    let occupied: Vec<&Slot<'_>> = slots.values().filter(|slot| slot.newest().is_some()).collect();
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    let surplus = surplus(plan, &occupied, occupied.len().saturating_sub(replicas));
    let free = (1..).filter(|number| slots.get(&SlotKey::Number(*number)).is_none_or(|slot| slot.newest().is_none()));
    let free = free.take(replicas.saturating_sub(occupied.len()));
    if !is_always_paced(plan) && occupied.iter().all(|slot| update::replacement_due(plan.view, slot).is_none()) {
        let to_remove = surplus.iter().filter_map(|slot| slot.key.number()).collect();
        let mut agenda = SlotBacklog { to_fill: free.collect(), to_remove, postponed: Vec::new() };
        let numbers: Vec<u64> =
            occupied.iter().filter_map(|it| it.key.number()).chain(agenda.to_fill.clone()).collect();
        for number in numbers {
            if plan.is_half_full() {
                agenda.postponed.push((number, 0));
            } else {
                let key = SlotKey::Number(number);
                agenda.step(plan, slots.get(&key).unwrap_or(&Slot::empty(key)), number);
                agenda.postponed.extend(plan.view.take_next_deadline_ms().map(|at_ms| (number, at_ms)));
            }
        }
        return Memo::SlotBacklog(agenda);
    }
    let mut index = SlotIndex::new(plan.view);
    if surplus.is_empty() {
        update::survey(plan.view, &mut index);
        update::reconcile(plan, &mut index, occupied.len() < replicas);
    }
    for slot in surplus {
        if !plan.is_full() {
            plan.remove_slot(slot);
        }
    }
    for key in free.map(SlotKey::Number) {
        if plan.is_full() {
            break;
        }
        // The slot may still have a task that a scale-down is stopping.
        plan.create(slots.get(&key).unwrap_or(&Slot::empty(key)), None, plan.view.first_record(), false);
    }
    Memo::Index(index)
}

/// Whether the slots depend on each other even if none is due now. A renewal may become due at any slot's own time.
fn is_always_paced(plan: &Plan<'_, '_>) -> bool {
    plan.view.is_updating() || renewal::may_mount(plan.view.service)
}

impl SlotBacklog {
    /// Takes the next step in one slot. Returns false if the slot needs a paced replacement, and with it a whole pass.
    pub fn reconcile_slot(&self, plan: &mut Plan<'_, '_>, number: u64) -> bool {
        let slot = plan.view.slot(number);
        let is_independent = self.to_remove.contains(&number) || update::replacement_due(plan.view, &slot).is_none();
        if is_independent {
            self.step(plan, &slot, number);
        }
        is_independent
    }

    fn step(&self, plan: &mut Plan<'_, '_>, slot: &Slot<'_>, number: u64) {
        match slot.newest() {
            Some(_) if self.to_remove.contains(&number) => plan.remove_slot(slot),
            Some(_) => _ = slot::step(plan, slot, Deadline::FromBeginning),
            None if self.to_fill.contains(&number) => plan.create(slot, None, plan.view.first_record(), false),
            None => {}
        }
    }
}

/// The slots to remove: first those that do not run, then those on the nodes with the most replicas, then the highest.
/// With pinned volumes only the highest, because the next scale-up must find the data of the free numbers.
fn surplus<'s, 'a>(plan: &Plan<'_, '_>, occupied: &[&'s Slot<'a>], count: usize) -> Vec<&'s Slot<'a>> {
    if count == 0 {
        return Vec::new();
    }
    if plan.view.is_bound {
        return occupied.iter().rev().take(count).copied().collect();
    }
    // A short outage must not decide whose data is given up.
    let is_away =
        |task: &Task| plan.view.is_unreachable(task) || plan.view.is_silent(task) && volumes::keeps_no_data(&task.spec);
    let mut on_node = BTreeMap::new();
    let mut ranked = Vec::new();
    for slot in occupied {
        let task = slot.running().filter(|task| !is_away(task));
        let copy = task.map_or(0, |task| *on_node.entry(task.node_id).and_modify(|count| *count += 1).or_insert(1));
        ranked.push(((task.is_none(), task.is_some_and(|task| plan.view.is_drained(task)), copy, slot.key), *slot));
    }
    ranked.order_by_key(|(rank, _)| std::cmp::Reverse(*rank));
    ranked.into_iter().take(count).map(|(_, slot)| slot).collect()
}
