//! The slots of a replicated service: as many as it has replicas, numbered from 1.

use std::collections::BTreeMap;

use super::plan::Plan;
use super::update;
use super::view::{Slot, SlotKey};

pub(super) fn reconcile(plan: &mut Plan<'_, '_>, replicas: u64) {
    let slots = plan.view.slots();
    let occupied: Vec<&Slot<'_>> = slots.values().filter(|slot| slot.newest().is_some()).collect();
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    if occupied.len() > replicas {
        return scale_down(plan, &occupied, occupied.len() - replicas);
    }
    update::reconcile(plan, &occupied, occupied.len() < replicas);
    let free = (1..).map(SlotKey::Number).filter(|key| slots.get(key).is_none_or(|slot| slot.newest().is_none()));
    for key in free.take(replicas - occupied.len()) {
        if plan.is_full() {
            break;
        }
        // The slot may still have a task that a scale-down is stopping.
        plan.create(slots.get(&key).unwrap_or(&Slot::empty(key)), None, plan.view.first_record(), false);
    }
}

/// Removes first the slots that do not run, then those on the nodes with the most replicas, then the highest.
fn scale_down(plan: &mut Plan<'_, '_>, occupied: &[&Slot<'_>], surplus: usize) {
    let mut on_node = BTreeMap::new();
    let mut ranked = Vec::new();
    for slot in occupied {
        let task = slot.running().filter(|task| !plan.view.is_unreachable(task));
        let copy = task.map_or(0, |task| *on_node.entry(task.node_id).and_modify(|count| *count += 1).or_insert(1));
        ranked.push(((task.is_none(), task.is_some_and(|task| plan.view.is_drained(task)), copy, slot.key), slot));
    }
    ranked.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
    for (_, slot) in ranked.into_iter().take(surplus) {
        if plan.is_full() {
            break;
        }
        plan.remove_slot(slot);
    }
}
