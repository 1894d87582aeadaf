//! Holds back the stop of a routed task until the entry nodes have no more requests for it.
//!
//! The store says at once that the task is to stop, which takes it out of the routes. Only the task's own node is not
//! told yet. So the orchestrator waits for it as for any task that is slow to stop. Each manager times the stops on the
//! nodes that it serves.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sites::Sites;
use crate::controller::Changed;
use crate::records;
use crate::traffic::is_awaited;
use skep_base::sys::time::Instant;
use skep_base::types::labels::DRAIN;
use skep_base::types::object::{NodeState, Task};
use skep_base::types::workload::https::LONGEST_HOLD_MS;
use skep_base::types::workload::https::entry::{EntryCause, EntryReport};
use skep_base::types::{NodeId, ObjectId, Revision};
use skep_consensus::store::State;

/// The longest hold if the service has no other backend. Its routes fail until a new task runs, and a hold delays that.
const LAST_BACKEND_LIMIT_MS: u64 = 2000;

/// The time that an entry node that is down gets to learn that a task is leaving. If only its daemon has ended, its shim
/// still serves and follows the routes, but it cannot report that it has let go of the task.
const DOWN_ENTRY_GRACE: Duration = Duration::from_secs(1);

/// The holds of the tasks that are [leaving](Sites::is_leaving), for all streams. A hold outlives its stream, so a
/// reconnect does not prolong it.
#[derive(Debug, Default)]
pub(super) struct Stops {
    tasks: BTreeMap<ObjectId, Hold>,
    /// The entry nodes that stops wait for. `None` if they must be read again.
    entries: Option<ServingEntries>,
    /// Whether something has changed that may end a hold.
    is_stale: bool,
}

/// The delay of one task's stop.
#[derive(Debug)]
struct Hold {
    node: NodeId,
    /// A revision in which the task was no longer a backend. Every entry node must have applied it.
    revision: Revision,
    /// How long the hold may last.
    limit: Duration,
    /// When the hold began. `None` until the next [`Stops::take_due`], which knows the time.
    since: Option<Instant>,
    phase: Phase,
}

/// What a hold waits for. It only moves forward, because a stop cannot be taken back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// An entry node that is up may still have requests for the task.
    Reports,
    /// Only [`DOWN_ENTRY_GRACE`] is left. `since` is `None` until the next [`Stops::take_due`].
    Grace { since: Option<Instant> },
    /// The hold has ended.
    Over,
}

/// The entry nodes that may have requests. A node that has never reported, or runs no proxy, has none.
#[derive(Debug, Default)]
struct ServingEntries {
    /// The reports of those that are up.
    reports: Vec<EntryReport>,
    /// Whether one of them is down.
    is_any_down: bool,
}

impl Stops {
    /// Begins, updates or ends the hold of a task. Returns whether the task's node must not yet be told to stop it.
    pub fn update_hold(&mut self, sites: &Sites, state: &State, task: &Task) -> bool {
        // The task is waiting for its node to return, so its stop has not been decided yet.
        if is_awaited(task) {
            return false;
        }
        let node = match task.node_id {
            Some(node) if sites.is_leaving(task) => node,
            _ => {
                self.tasks.entry(task.id).and_modify(|hold| hold.phase = Phase::Over);
                return false;
            }
        };
        let new = Hold { node, revision: task.meta.version, limit: Duration::ZERO, since: None, phase: Phase::Reports };
        let hold = self.tasks.entry(task.id).or_insert(new);
        let entries = self.entries.get_or_insert_with(|| ServingEntries::read(sites, state));
        let has_released = |report: &EntryReport| report.applied >= hold.revision && !report.busy.contains(&task.id);
        if hold.phase == Phase::Reports && entries.reports.iter().all(has_released) {
            hold.phase = if entries.is_any_down { Phase::Grace { since: None } } else { Phase::Over };
        }

        let routes = task.service_id.and_then(|id| sites.routes(id));
        let mut backends = routes.iter().flat_map(|routes| routes.backends.values().flatten());
        let has_other_backend = backends.any(|backend| backend.task != task.id);
        let limit_ms = if has_other_backend { LONGEST_HOLD_MS } else { LAST_BACKEND_LIMIT_MS };
        let drain_ms = DRAIN.of(&task.service_annotations.labels).unwrap_or(0);
        hold.limit = Duration::from_millis(limit_ms.max(drain_ms));
        hold.phase != Phase::Over
    }

    /// Notes a change in the store that may end a hold.
    pub fn mark(&mut self, change: Changed<'_>) {
        match change {
            Changed::Task { old: Some(old), new } if new.is_none_or(|task| task.status.state.is_terminal()) => {
                self.tasks.remove(&old.id);
            }
            Changed::Record { old, new } if new.or(old).is_some_and(|it| it.is::<EntryReport>()) => self.mark_all(),
            Changed::Node { .. } => self.mark_all(),
            _ => {}
        }
    }

    /// Has all holds checked again, because the entry nodes or the backends have changed.
    pub fn mark_all(&mut self) {
        self.entries = None;
        self.is_stale = !self.tasks.is_empty();
    }

    /// Drops the holds of tasks that have ended. It is needed after the dispatcher has missed events.
    pub fn forget_ended(&mut self, state: &State) {
        self.tasks.retain(|id, _| state.task(*id).is_some_and(|task| !task.status.state.is_terminal()));
    }

    /// Returns the time at which [`Self::take_due`] next has work. A time in the past means at once.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadline = |hold: &Hold| match hold.end() {
            Some(end) if !self.is_stale => end,
            _ => Instant::default(),
        };
        self.tasks.values().filter(|hold| hold.phase != Phase::Over).map(deadline).min()
    }

    /// Ends the holds whose time is up. Returns the node and the id of each task whose hold may have ended.
    pub fn take_due(&mut self, now: Instant) -> Vec<(NodeId, ObjectId)> {
        let is_stale = std::mem::take(&mut self.is_stale);
        let mut due = Vec::new();
        for (id, hold) in self.tasks.iter_mut().filter(|(_, hold)| hold.phase != Phase::Over) {
            hold.advance(now);
            if is_stale || hold.phase == Phase::Over {
                due.push((hold.node, *id));
            }
        }
        due
    }
}

impl Hold {
    /// Returns the time at which the hold ends without further reports. `None` if one of its clocks has yet to start.
    fn end(&self) -> Option<Instant> {
        let latest = self.since? + self.limit;
        match self.phase {
            Phase::Grace { since } => Some(latest.min(since? + DOWN_ENTRY_GRACE)),
            Phase::Reports | Phase::Over => Some(latest),
        }
    }

    /// Starts the clocks that do not run yet, and ends the hold if its time is up.
    fn advance(&mut self, now: Instant) {
        self.since.get_or_insert(now);
        if let Phase::Grace { since } = &mut self.phase {
            since.get_or_insert(now);
        }
        if self.end().is_some_and(|end| end <= now) {
            self.phase = Phase::Over;
        }
    }
}

impl ServingEntries {
    fn read(sites: &Sites, state: &State) -> Self {
        let mut entries = Self::default();
        for id in sites.entry_nodes() {
            let Some(node) = state.node(id) else { continue };
            let Some(report) = records::get(state, &id.to_string()).filter(may_serve) else { continue };
            if node.status.state == NodeState::Down {
                entries.is_any_down = true;
            } else {
                entries.reports.push(report);
            }
        }
        entries
    }
}

fn may_serve(report: &EntryReport) -> bool {
    report.fault.as_ref().is_none_or(|fault| matches!(fault.cause, EntryCause::Failed | EntryCause::NoShim))
}
