//! Finds the ended tasks that no longer matter, so that `skep ps` and `skep logs --tail` can hide them.

use std::collections::{BTreeMap, BTreeSet};

use skep_base::sys::time::wall_ms;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::TaskFilter;
use skep_base::types::{NodeId, ObjectId, Timestamp};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;

/// Returns the ids of the ended tasks among those that `filter` selects. The last ended task of a slot is not returned
/// if it has just failed, or if the slot has no started task. A person looks for the cause of the trouble in that task.
pub fn tasks(context: &mut CommandContext, filter: &TaskFilter) -> Result<BTreeSet<ObjectId>, Failure> {
    let listed =
        context.client.tasks_as(filter, context.stale, context.timeout, |summary| SlotTask::of(&summary.task))?;
    let mut slots = BTreeMap::<Slot, Vec<SlotTask>>::new();
    for (slot, entry) in listed {
        slots.entry(slot).or_default().push(entry);
    }
    Ok(slots.values().flat_map(|entries| of_slot(entries, wall_ms())).collect())
}

/// Identifies a slot by the name of its service, by its number, and for a global service by its node.
type Slot = (String, u64, Option<NodeId>);

/// The facts about a task that decide whether it is hidden.
struct SlotTask {
    id: ObjectId,
    state: TaskState,
    /// The time at which the task entered its state.
    since: Timestamp,
    /// Whether the task has started on a node, so that it may have a log.
    has_run: bool,
}

impl SlotTask {
    fn of(task: &Task) -> (Slot, Self) {
        let state = task.status.state;
        let node = if task.is_global() { task.node_id } else { None };
        let was_cancelled = state == TaskState::Shutdown && task.status.applied_by.is_none();
        let has_run = (TaskState::Starting..=TaskState::Failed).contains(&state) && !was_cancelled;
        let entry = Self { id: task.id, state, since: task.state_since(), has_run };
        ((task.service_annotations.name.clone(), task.slot, node), entry)
    }
}

/// Returns the ids of the tasks to hide among those of one slot.
fn of_slot(entries: &[SlotTask], now_ms: u64) -> BTreeSet<ObjectId> {
    let ended = entries.iter().filter(|entry| entry.state.is_terminal());
    let mut past: BTreeSet<ObjectId> = ended.clone().map(|entry| entry.id).collect();
    let is_filled = entries.iter().any(|entry| entry.has_run && !entry.state.is_terminal());
    // Two tasks may stay visible: the last that has ended, and the last that has run. A rejected task has an error but
    // no log, so it must not hide the log of the task before it.
    let last = ended.clone().max_by_key(|entry| entry.since);
    let last_run = ended.filter(|entry| entry.has_run).max_by_key(|entry| entry.since);
    for entry in last.into_iter().chain(last_run) {
        let has_just_failed = entry.state == TaskState::Failed && now_ms.saturating_sub(entry.since.0) < RECENT_MS;
        if !is_filled || has_just_failed {
            past.remove(&entry.id);
        }
    }
    past
}

/// A task counts as having just failed for this long.
const RECENT_MS: u64 = 10 * 60 * 1000;

#[cfg(test)]
mod tests {
    use super::TaskState::{Complete, Failed, Pending, Rejected, Running, Shutdown};
    use super::*;

    /// `states` are those of one slot, oldest first. `expected` are the positions of the past tasks.
    #[track_caller]
    fn check(states: &[TaskState], age_ms: u64, expected: &[u128]) {
        let entry = |(position, state): (u64, &TaskState)| SlotTask {
            id: ObjectId(position.into()),
            state: *state,
            since: Timestamp(position),
            has_run: !matches!(state, Pending | Rejected),
        };
        let entries: Vec<SlotTask> = (0..).zip(states).map(entry).collect();
        let past: Vec<u128> = of_slot(&entries, age_ms).iter().map(|id| id.0).collect();
        assert_eq!(past, expected);
    }

    #[test]
    fn a_replaced_task_is_past_unless_it_has_just_failed() {
        check(&[Failed, Shutdown, Running], 10, &[0, 1]);
        check(&[Failed, Failed, Running], 10, &[0]);
        check(&[Running, Failed], 2 * RECENT_MS, &[1]);
    }

    #[test]
    fn an_empty_slot_keeps_its_last_run_and_its_last_error() {
        check(&[Complete, Complete], 2 * RECENT_MS, &[0]);
        check(&[Failed, Failed, Rejected, Rejected, Pending], 2 * RECENT_MS, &[0, 2]);
    }
}
