//! Starts a task that was waiting for its restart when the node lost the leader.
//!
//! The managers mark the grant of such a task, and count the task as possibly started. Shortly before its delay ends, the node
//! begins to ask for a leader. While one answers, the start is that leader's decision. If none does for [`PATIENCE`], the node
//! starts the task, and from then on treats it as one that it has restarted in place.
//!
//! The shim's memo has no such task, because an outdated memo must start nothing. The next daemon finds it in the boot memo.

use std::time::Duration;

use super::restarts::{PATIENCE, PAUSE_POLL};
use super::{Effect, Entry, Machine};
use crate::tasks::attempts::LONGEST_DELAY;
use crate::tasks::shutdown::Shutdown;
use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;
use skep_base::types::object::TaskState;
use skep_base::types::session::LEASE;
use skep_base::types::workload::restart::FirstStart;

#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    /// The end of the delay. It counts from when this daemon got the task, which is after the leader has begun to count.
    due_at: Instant,
    question: Question,
    /// When the node first wanted to start the task.
    ready_at: Option<Instant>,
    /// `None` if the next look comes with an event.
    pub look_at: Option<Instant>,
}

/// How far the node is with asking whether there is a leader.
#[derive(Clone, Copy, Debug)]
enum Question {
    PlannedFor(Instant),
    OpenSince(Instant),
    Answered,
}

impl Wait {
    fn new(now: Instant, first_start: FirstStart) -> Self {
        let delay = Duration::from_millis(first_start.delay_ms).min(LONGEST_DELAY);
        let question = Question::PlannedFor(now + delay.saturating_sub(PATIENCE));
        Self { due_at: now + delay, question, ready_at: None, look_at: None }
    }

    pub const fn note_answer(&mut self) {
        if matches!(self.question, Question::OpenSince(_)) {
            self.question = Question::Answered;
        }
    }
}

impl Entry {
    /// Returns the terms of the task's first start, if the node may make it and the task has not started.
    pub(super) fn first_start(&self) -> Option<FirstStart> {
        let (_, directions) = self.granted()?;
        if self.is_wanted() && !self.may_have_started() { directions.first_start } else { None }
    }
}

impl Machine {
    /// Asks for a leader on behalf of a waiting task, or starts the task.
    pub(super) fn follow_first_start(&mut self, id: ObjectId, now: Instant, now_ms: u64) -> Option<Effect> {
        let known = self.outage.waiting.remove(&id);
        if self.shutdown != Shutdown::NotBegun {
            return None;
        }
        let entry = self.tasks.get(&id)?;
        let first_start = entry.first_start()?;
        let executor = self.executor_of(entry).filter(|executor| self.executors[*executor].can_restart)?;
        let mut wait = known.unwrap_or_else(|| Wait::new(now, first_start));
        wait.question = match wait.question {
            Question::Answered => Question::PlannedFor(now + QUESTION_PAUSE),
            Question::PlannedFor(at) if at <= now => Question::OpenSince(now),
            question => question,
        };
        wait.look_at = match wait.question {
            Question::Answered => None,
            Question::PlannedFor(at) => Some(at),
            Question::OpenSince(asked_at) => {
                self.awaiting_lease.insert(id);
                let start_at = wait.due_at.max(self.outage.patience_ends_at(asked_at));
                if now < start_at {
                    Some(start_at)
                } else if !self.executors[executor].is_ready()
                    || self.is_turned_away()
                    || self.may_have_successor(id, asked_at, now)
                {
                    None
                } else if self.outage.paused.contains(&id) {
                    // A backup is reading the task's volumes.
                    Some(now + PAUSE_POLL)
                } else if first_start.follows_boot && self.awaits_dependency(id, *wait.ready_at.get_or_insert(now), now)
                {
                    Some(now + super::order::POLL)
                } else if entry.holder.is_none() && self.has_addresses(id) {
                    return self.start_alone(id, executor, TaskState::Starting, Vec::new(), now, now_ms);
                } else if entry.is_prepared {
                    // The leader was lost between the task's preparation and its start.
                    self.tasks.get_mut(&id)?.is_prepared = false;
                    return Some(Effect::Permit(executor, id, now + LEASE));
                } else {
                    None
                }
            }
        };
        self.outage.waiting.insert(id, wait);
        None
    }

    fn has_addresses(&self, id: ObjectId) -> bool {
        let granted = self.tasks.get(&id).and_then(Entry::granted);
        granted.is_some_and(|(task, _)| super::reconcile::is_listed(task, &self.overlays))
    }
}

/// A leader that has answered is asked again after this time.
const QUESTION_PAUSE: Duration = Duration::from_secs(3);
