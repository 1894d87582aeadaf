//! Compares one task with its assignment, and decides whether to start, stop or remove it.

use super::{Effect, Entry, Machine};
use crate::tasks::launch;
use crate::tasks::overlay_view::OverlayView;
use crate::tasks::shutdown::Shutdown;
use skep_base::sys::time::Instant;
use skep_base::types::object::{Task, TaskState, TaskStatus};
use skep_base::types::session::LEASE;
use skep_base::types::workload::PROCESS_EXECUTOR;
use skep_base::types::workload::details::TaskError;
use skep_base::types::workload::network::{Overlay, overlays_of};
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::wording::sentences;
use skep_base::types::{ObjectId, Timestamp};

impl Machine {
    pub(super) fn reconcile(&mut self, id: ObjectId, now: Instant, now_ms: u64, may_start: bool) -> Option<Effect> {
        let executor = self.executor_of(self.tasks.get(&id)?);
        let entry = self.tasks.get_mut(&id)?;
        let executor_state = executor.map(|executor| &self.executors[executor]);
        if executor_state.is_some_and(|executor| !executor.is_ready() && !executor.never_started(id, entry)) {
            return None;
        }
        let has_ended = entry.has_ended();
        let Some(assigned) = &entry.assigned else {
            self.schedule_report(id, None);
            if has_ended && self.followers.keeps(now, id) {
                return None;
            }
            let entry = self.tasks.remove(&id)?;
            self.announced_changed |= entry.is_announced;
            return entry.holder.map(|holder| Effect::Remove(holder, id));
        };
        let must_stop = assigned.desired_state >= TaskState::Shutdown || assigned.state.is_terminal();
        if has_ended {
            return None;
        }
        // The leader expects renewals from now on, also while the task waits for its networks or its image.
        let is_due = !must_stop && assigned.desired_state >= TaskState::Running;
        if is_due && assigned.task.as_ref().is_some_and(|task| task.is_exclusive()) {
            self.exclusive.entry(id).or_default();
        }
        let fence = self.exclusive.get(&id).copied().flatten();
        let must_announce = entry.runs_once() && assigned.state < TaskState::Ready;
        if let Some(holder) = entry.holder {
            if entry.is_prepared && !must_stop && self.shutdown == Shutdown::NotBegun {
                if must_announce {
                    self.announce(id, now_ms);
                } else if entry.was_restarted() {
                    entry.is_prepared = false;
                    return Some(Effect::Permit(holder, id, now + LEASE));
                } else if may_start {
                    entry.is_prepared = false;
                    return Some(Effect::Permit(holder, id, self.lease.end()));
                } else {
                    self.awaiting_lease.insert(id);
                }
                return None;
            }
            return (must_stop && !std::mem::replace(&mut entry.is_told_to_stop, true))
                .then_some(Effect::Stop(holder, id));
        }
        let (state, TaskError { cause, error }) = match (executor, &assigned.task) {
            _ if must_stop => (TaskState::Shutdown, TaskError::default()),
            _ if entry.may_have_started() => (TaskState::Failed, sentences::ended_without_record()),
            _ if self.shutdown.stops_tasks() => (TaskState::Shutdown, TaskError::default()),
            _ if self.shutdown != Shutdown::NotBegun => return None,
            (None, _) => (TaskState::Rejected, format!("the node has no {} executor", assigned.executor).into()),
            (Some(_), Some(task)) if !is_listed(task, &self.overlays) => {
                self.awaiting_overlays.insert(id);
                return None;
            }
            (Some(executor), Some(task)) if assigned.desired_state >= TaskState::Running => {
                let prepared = match &self.executors[executor].readiness {
                    Some(Err(why)) => Err(format!("the node's {} executor is unavailable: {why}", assigned.executor)),
                    // The node may have changed its runtime since the task was assigned.
                    _ if (task.is_exclusive() || task.has_maps()) && !self.executors[executor].runs_in_shim => {
                        Err("skep.exclusive and skep.maps need built-in containers, and the node has an engine".into())
                    }
                    _ if task.is_exclusive() && fence.is_none() => return None,
                    // A container is announced after its pull.
                    _ if must_announce && assigned.executor == PROCESS_EXECUTOR => {
                        self.announce(id, now_ms);
                        return None;
                    }
                    _ if !may_start => {
                        self.awaiting_lease.insert(id);
                        return None;
                    }
                    _ => launch::prepare((**task).clone(), &self.node, &self.files).map_err(|error| error.to_string()),
                };
                match prepared {
                    Ok(mut launch) => {
                        launch::set_fence(&mut launch, fence);
                        entry.holder = Some(executor);
                        return Some(Effect::Start(executor, launch.into()));
                    }
                    Err(error) => (TaskState::Rejected, error.into()),
                }
            }
            (Some(_), _) => return None,
        };
        let timestamp = Timestamp(now_ms);
        let message = state.name().to_owned();
        let status = TaskStatus { timestamp, state, message, error, ..TaskStatus::default() };
        self.observe(id, DetailedStatus::new(status, cause));
        None
    }

    /// Returns the executor that has the task, or is meant to get it.
    pub(super) fn executor_of(&self, entry: &Entry) -> Option<usize> {
        entry.holder.or_else(|| {
            let wanted = &entry.assigned.as_ref()?.executor;
            self.executors.iter().position(|executor| executor.name == *wanted)
        })
    }

    /// Reports that a task is about to start.
    fn announce(&mut self, id: ObjectId, now_ms: u64) {
        let entry = self.tasks.entry(id).or_default();
        let state = TaskState::Ready;
        if entry.status.as_ref().is_none_or(|status| status.state < state) {
            entry.is_announced = true;
            self.announced_changed = true;
            let timestamp = Timestamp(now_ms);
            let message = "starting".to_owned();
            let status = TaskStatus { timestamp, state, message, ..TaskStatus::default() };
            self.observe(id, DetailedStatus::new(status, None));
        }
    }
}

/// Whether each overlay of a task has its endpoint. A task can overtake the record that says so.
pub(super) fn is_listed(task: &Task, overlays: &OverlayView) -> bool {
    let lists = |overlay: &Overlay| overlay.endpoints.iter().any(|endpoint| endpoint.task == task.id);
    overlays_of(task).all(|attachment| overlays.get(attachment.network_id).is_some_and(lists))
}
