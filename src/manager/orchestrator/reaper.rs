//! Deletes ended tasks: those that are to be removed, and the history of a slot beyond the swarm's limit.
//!
//! A task that may still run is never deleted, and neither is the newest task of a slot, which holds the slot's records.
//! The task that has completed a job's slot counts as its newest. The task whose room an update holds stays meanwhile.

use super::record::Record;
use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::scheduler::{holds_resources, is_updating, room_holder, slot_tasks};
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::change::TaskEdit;
use skep_base::types::{ObjectId, Selector};
use skep_consensus::store::State;

#[derive(Debug, Default)]
pub(super) struct Reaper {
    /// Tasks whose slots need a look.
    dirty: Dirty<ObjectId>,
    limit: Option<usize>,
}

impl Controller for Reaper {
    fn rebuild(&mut self, state: &State) {
        *self = Self { limit: history_limit(state), ..Self::default() };
    }

    fn found(&mut self, _: &State, tasks: &[&Task]) {
        for task in tasks.iter().filter(|task| is_over(task)) {
            self.dirty.mark_later(task.id);
        }
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        match change {
            // A task that becomes its slot's newest turns the one before it into history.
            Changed::Task { old, new: Some(new) } if is_over(new) || sequence(new) > old.map_or(0, sequence) => {
                self.dirty.mark(new.id);
            }
            // These two end the hold on a slot's room.
            Changed::Task { old: Some(old), new: Some(new) }
                if holds_resources(new) && !holds_resources(old) && sequence(new) > 0 =>
            {
                self.dirty.mark(new.id)
            }
            Changed::Service { old: Some(old), new: Some(new) } if is_updating(old) && !is_updating(new) => {
                self.dirty.extend(state.tasks(Selector::Service(new.id)).filter(|it| is_over(it)).map(|it| it.id));
            }
            Changed::Cluster if history_limit(state) != self.limit => {
                self.rebuild(state);
                self.found(state, &state.all_tasks().collect::<Vec<_>>());
            }
            _ => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let limit = self.limit;
        self.dirty.drain(clock.now_ms(), batch, |id, batch| {
            for task in state.task(id).map(|task| surplus(state, task, limit)).unwrap_or_default() {
                if !batch.is_full() {
                    batch.edit(task, TaskEdit::Remove);
                }
            }
            None
        });
    }

    fn retry(&mut self) {
        self.dirty.retry();
    }

    fn backlog(&self) -> Option<(&'static str, usize)> {
        Some(("reaper", self.dirty.backlog()))
    }

    fn next_deadline(&self) -> Option<u64> {
        self.dirty.next_deadline()
    }
}

/// The tasks to delete because of `task`. It comes last if it is among them, so that its slot is looked at until all are gone.
fn surplus<'a>(state: &'a State, task: &'a Task, limit: Option<usize>) -> Vec<&'a Task> {
    if task.desired_state == TaskState::Remove {
        return if is_over(task) { vec![task] } else { Vec::new() };
    }
    let Some(limit) = limit else { return Vec::new() };
    let mut history: Vec<&Task> = slot_tasks(state, task).filter(|it| it.desired_state != TaskState::Remove).collect();
    history
        .sort_by_cached_key(|it| std::cmp::Reverse((it.job_iteration, it.completes(it.job_iteration), sequence(it))));
    let mut surplus: Vec<&Task> = history.into_iter().skip(limit.max(1)).filter(|it| is_over(it)).collect();
    if let Some(holder) = surplus.first().and_then(|it| room_holder(state, it)) {
        surplus.retain(|it| it.id != holder.id);
    }
    surplus.sort_by_key(|it| it.id == task.id);
    surplus
}

fn sequence(task: &Task) -> u64 {
    Record::of(task).sequence
}

fn is_over(task: &Task) -> bool {
    task.status.state.is_terminal() && !task.is_wanted()
}

/// Tasks kept in a slot, the present one included; `None` keeps all.
fn history_limit(state: &State) -> Option<usize> {
    usize::try_from(state.cluster()?.spec.task_history_retention_limit).ok()
}
