//! Orders the starts that a node makes by itself after a boot, as the leader's `boot_order` would.
//!
//! The node knows nothing of other nodes. So a task waits only for the services of which this node starts or runs a task.

use std::time::Duration;

use super::{Entry, Machine};
use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;
use skep_base::types::object::TaskState;
use skep_base::types::workload::boot_order::{LONGEST_WAIT_MS, PATIENCE_MS, dependency_wait_ms, has_started};

/// What one task of a dependency means for a task that waits. The last variant of any such task counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    /// It has ended for good, or has had its time.
    Hopeless,
    UnderWay,
    Reached,
}

impl Machine {
    /// Whether a task that has waited for its dependencies since `since` must go on waiting.
    pub(super) fn awaits_dependency(&self, id: ObjectId, since: Instant, now: Instant) -> bool {
        let Some((_, directions)) = self.tasks.get(&id).and_then(Entry::granted) else { return false };
        if now.since(since) >= Duration::from_millis(LONGEST_WAIT_MS) {
            return false;
        }
        directions.dependencies.iter().any(|(name, must_be_healthy)| {
            let tasks = self.tasks.iter().filter(|(_, entry)| entry.service_name.as_ref() == Some(name));
            let furthest = tasks.map(|(id, entry)| self.progress(*id, entry, *must_be_healthy, since, now)).max();
            furthest == Some(Progress::UnderWay)
        })
    }

    fn progress(&self, id: ObjectId, entry: &Entry, must_be_healthy: bool, since: Instant, now: Instant) -> Progress {
        let spec = entry.granted().map(|(task, _)| &task.spec);
        let state = entry.state_of_run();
        let is_healthy = state == Some(TaskState::Running) && entry.status.iter().all(|it| it.error.is_empty());
        let is_started = spec.zip(state).is_some_and(|(spec, state)| has_started(spec, state));
        if is_healthy || is_started && !must_be_healthy {
            return Progress::Reached;
        }
        let follows_boot = entry.holder.is_none() && entry.first_start().is_some_and(|it| it.follows_boot);
        let is_at_gate = self.has_yet_to_resume(id) || follows_boot;
        // It waits for its own dependencies, and that wait ends.
        if is_at_gate && self.executor_of(entry).is_some_and(|executor| self.executors[executor].is_ready()) {
            return Progress::UnderWay;
        }
        let is_alive = entry.holder.is_some() && !entry.has_ended();
        let is_coming = is_at_gate || is_alive || entry.withholds_end() || entry.first_start().is_some();
        // The restarts of a crash loop must not prolong the wait.
        let began_at = entry.started_alone_at().map_or(since, |at| at.max(since));
        let limit = Duration::from_millis(spec.map_or(PATIENCE_MS, dependency_wait_ms));
        if is_coming && now.since(began_at) < limit { Progress::UnderWay } else { Progress::Hopeless }
    }
}

/// How often a task that waits looks at its dependencies.
pub(super) const POLL: Duration = Duration::from_millis(500);
