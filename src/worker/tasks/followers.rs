//! Keeps the log of a removed task while somebody follows it. No clock, no I/O.
//!
//! The swarm deletes a task as soon as it has ended at a scale-down or with its service. A follower polls, so it would miss
//! whatever the task has printed since the last poll.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;
use skep_base::types::workload::LogPosition;

#[derive(Debug, Default)]
pub struct Followers {
    tasks: BTreeMap<ObjectId, Followed>,
}

#[derive(Debug)]
struct Followed {
    /// The task counts as followed until then.
    until: Instant,
    /// When the swarm removed the task.
    removed_at: Option<Instant>,
}

impl Followers {
    /// Somebody reads a task's log. A first read may be that of a follower too.
    pub fn read(&mut self, now: Instant, task: ObjectId, from: LogPosition) {
        let until = now + if matches!(from, LogPosition::Resume(_)) { PATIENCE } else { NEXT_POLL };
        let followed = self.tasks.entry(task).or_insert(Followed { until: now, removed_at: None });
        followed.until = followed.removed_at.map_or(until, |at| until.min(at + LONGEST)).max(followed.until);
    }

    /// A reader has all that the log holds now. A removed task then waits only for other readers that are as quick.
    pub fn caught_up(&mut self, now: Instant, task: ObjectId) {
        if let Some(followed) = self.tasks.get_mut(&task).filter(|it| it.removed_at.is_some()) {
            followed.until = followed.until.min(now + NEXT_POLL);
        }
    }

    /// Whether a task that the swarm has removed must stay for now. [`Self::take_due`] names it when it may go.
    pub fn keeps(&mut self, now: Instant, task: ObjectId) -> bool {
        self.tasks.get_mut(&task).map(|followed| followed.removed_at.get_or_insert(now)).is_some()
    }

    /// The kept tasks that nobody follows any more.
    pub fn take_due(&mut self, now: Instant) -> Vec<ObjectId> {
        let is_due = |followed: &Followed| followed.until <= now && followed.removed_at.is_some();
        let due = self.tasks.iter().filter(|(_, followed)| is_due(followed)).map(|(task, _)| *task).collect();
        self.tasks.retain(|_, followed| followed.until > now);
        due
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.tasks.values().filter(|it| it.removed_at.is_some()).map(|it| it.until).min()
    }
}

/// A follower polls five times a second, but waits up to three seconds for another node.
const PATIENCE: Duration = Duration::from_secs(4);
const NEXT_POLL: Duration = Duration::from_secs(1);
/// A slow reader must not keep a task's container and its volumes in use for long.
const LONGEST: Duration = Duration::from_secs(60);
