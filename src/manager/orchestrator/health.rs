//! What `progress` says of single slots, with the times and the nodes from which alerts are decided.
//!
//! All times are steady, and follow from stored ones, so that a new leader finds the same.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use super::jobs::{self, Phase};
use super::progress::{self, CRASH_LOOP_MS, Holdup};
use super::restart::ended_by_itself;
use super::view::{Entry, Slot, SlotKey, View};
use crate::controller::Clock;
use crate::volumes;
use skep_base::types::labels::DRAIN;
use skep_base::types::object::{Service, Task, TaskState};
use skep_base::types::workload::Convergence;
use skep_base::types::workload::details::TaskCause;
use skep_base::types::{NodeId, ObjectId, Selector};
use skep_consensus::store::State;

/// Names a slot within its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotId(SlotKey);

#[derive(Clone, Copy, Debug)]
pub struct SlotHealth {
    pub id: SlotId,
    /// The newest.
    pub task: ObjectId,
    /// When that task entered its state.
    pub changed_ms: u64,
    pub lack: Option<Lack>,
    pub crash: Option<Crash>,
}

/// Why a slot does not do its work.
#[derive(Clone, Copy, Debug)]
pub enum Lack {
    /// Its volume is held, or the outcome of its job is open. That may take any time.
    Busy,
    /// It needs a node that is down or shut down.
    Node { node: NodeId, has_its_data: bool },
    /// No task serves. An ordinary start or stop can explain `patience_ms` of that.
    Task { since_ms: u64, patience_ms: u64 },
    /// Its task runs, and has failed its health check since this time at the latest.
    Health { since_ms: u64 },
    /// The last run of the job that has ended has failed. Several runs in a row have if `is_chronic`.
    Success { since_ms: u64, is_chronic: bool },
}

/// The last time that a task of the slot has ended by itself and was restarted.
#[derive(Clone, Copy, Debug)]
pub struct Crash {
    pub at_ms: u64,
    /// When the series began. `None` if this is no series.
    pub loop_began_ms: Option<u64>,
    /// A successor that serves for less has not shown that it does better.
    pub proof_ms: u64,
    /// `None` unless the successor serves.
    pub serves_since_ms: Option<u64>,
}

impl SlotId {
    pub fn of(task: &Task) -> Self {
        Self(SlotKey::of_task(task))
    }
}

/// Calls `each` for the slots that the service should fill, of those in `only` or else of all. Returns how far its update is.
pub fn survey(
    (clock, state): (&Clock, &State),
    service: &Service,
    only: Option<&BTreeSet<SlotId>>,
    mut each: impl FnMut(SlotHealth),
) -> Convergence {
    let survey = Survey { view: View::at(clock, state, service), only_suited: OnceCell::new() };
    let view = &survey.view;
    let slot = |&SlotId(key): &SlotId| match key {
        SlotKey::Number(number) => view.slot(number),
        SlotKey::Node(node) => {
            Slot::of(key, state.tasks(Selector::Node(node.into())).filter(|task| task.service_id == Some(service.id)))
        }
    };
    let slots =
        only.map_or_else(|| view.slots().into_values().collect::<Vec<_>>(), |ids| ids.iter().map(slot).collect());
    for slot in slots.iter().filter(|slot| progress::is_counted(view, slot)) {
        let Some(newest) = slot.newest() else { continue };
        let id = SlotId(slot.key);
        let task = newest.task.id;
        let changed_ms = survey.entered_ms(newest.task);
        let holdup = progress::holdup(view, slot);
        let is_over = matches!(holdup, Some((_, Holdup::Failed(_))))
            || newest.task.status.state.is_terminal() && holdup.is_none();
        let crash = if is_over { None } else { survey.crash(slot, newest) };
        let has_exited = is_over && holdup.is_none() && slot.running().is_none();
        let lack = if has_exited && service.is_server() && !service.spec.mode.is_job() {
            Some(Lack::Task { since_ms: changed_ms, patience_ms: 0 })
        } else {
            survey.lack(slot, holdup)
        };
        each(SlotHealth { id, task, changed_ms, lack, crash });
    }
    progress::update_convergence(view, std::iter::empty(), String::new())
}

struct Survey<'a> {
    view: View<'a>,
    /// A node that suits the service, if all such nodes are away.
    only_suited: OnceCell<Option<NodeId>>,
}

impl Survey<'_> {
    fn lack(&self, slot: &Slot<'_>, holdup: Option<(&Task, Holdup)>) -> Option<Lack> {
        let view = &self.view;
        let is_served = slot.wanted().any(|entry| entry.task.is_serving() && !view.is_unreachable(entry.task));
        let entry = match holdup {
            Some((task, _)) if !is_served => slot.entries.iter().find(|entry| entry.task.id == task.id),
            _ => None,
        };
        let lack = entry.map(|entry| self.lack_of_task(slot, entry));
        if !view.service.spec.mode.is_job() || matches!(lack, Some(Lack::Node { .. })) {
            return lack;
        }
        let iteration = view.service.job_status.map(|job| job.iteration);
        let earlier_run = slot.entries.iter().rfind(|entry| entry.task.job_iteration != iteration);
        match jobs::phase(view, slot) {
            Phase::Completed | Phase::Skipped => None,
            Phase::Failed(entry, _) => Some(self.failed_runs(slot, entry)),
            // The next run of a frequent schedule begins as soon as one has failed.
            Phase::Unstarted | Phase::Active(_) => match earlier_run {
                Some(entry) if has_failed(entry) => Some(self.failed_runs(slot, entry)),
                Some(entry) if entry.task.status.state == TaskState::Complete => lack,
                _ => lack.or(Some(Lack::Busy)),
            },
        }
    }

    fn lack_of_task(&self, slot: &Slot<'_>, entry: &Entry<'_>) -> Lack {
        let view = &self.view;
        let task = entry.task;
        let claims = volumes::claims(view.state, task);
        if claims.iter().any(|claim| claim.hold.is_some()) {
            return Lack::Busy;
        }
        let last_node = slot.entries.iter().rev().find_map(|earlier| earlier.task.node_id);
        let unpinned = volumes::unpinned::of_task(view.state, task).map(|volume| volume.node);
        let needed = task.node_id.or(claims.first().map(|claim| claim.node)).or(unpinned).or(last_node);
        let node = if ended_by_itself(entry) { None } else { needed.and_then(|id| view.state.node(id)) };
        let away = node.filter(|node| !node.takes_traffic()).map(|node| node.id);
        if let Some(node) = away.or_else(|| task.node_id.is_none().then(|| self.only_suited())?) {
            let has_its_data = unpinned == Some(node) || claims.iter().any(|claim| claim.node == node);
            return Lack::Node { node, has_its_data };
        }
        if task.status.state == TaskState::Running {
            return Lack::Health { since_ms: view.clock.updated_ms(task) };
        }
        let since_ms = match task.cause() {
            // Each report of its progress is an update.
            Some(TaskCause::Pulling) => view.clock.updated_ms(task),
            _ if is_periodic(slot, entry) => {
                view.clock.created_ms(task).saturating_add(entry.record.delay_ms).max(self.entered_ms(task))
            }
            _ => self.entered_ms(task),
        };
        // The wait begins again when the node is back.
        let since_ms = since_ms.max(node.map_or(0, |node| view.clock.node_updated_ms(node)));
        Lack::Task { since_ms, patience_ms: self.patience_ms(slot, task) }
    }

    fn patience_ms(&self, slot: &Slot<'_>, task: &Task) -> u64 {
        let step_ms = self.view.settings.update_deadline_ms.min(LONGEST_STEP_MS);
        if let Some(Entry { task: old, .. }) = slot.entries.iter().find(|it| self.view.is_stopping(it.task)) {
            let grace_ms = old.spec.container().and_then(|it| it.stop_grace_period_ms).unwrap_or(0);
            return step_ms
                .saturating_add(grace_ms)
                .saturating_add(DRAIN.of(&old.service_annotations.labels).unwrap_or(0));
        }
        // The deadline is for the first start of a version, which may migrate data. A restart has only its start period.
        if task.status.state == TaskState::Starting && slot.newest().is_some_and(|it| it.record.restarts.count > 0) {
            return start_period_ms(task);
        }
        let is_refused = task.status.state <= TaskState::Assigned && !task.status.error.is_empty();
        let is_starting = task.desired_state == TaskState::Running && !task.status.state.is_terminal() && !is_refused;
        if is_starting { step_ms.saturating_add(start_period_ms(task)) } else { 0 }
    }

    fn failed_runs(&self, slot: &Slot<'_>, last: &Entry<'_>) -> Lack {
        let earlier: Vec<_> = slot.entries.iter().filter(|it| it.record.sequence < last.record.sequence).collect();
        let failed = earlier.iter().rev().take_while(|it| has_failed(it));
        let count = failed.clone().count();
        let first = failed.last().map_or(last.task, |it| it.task);
        Lack::Success { since_ms: self.entered_ms(first), is_chronic: count >= 2 && count == earlier.len() }
    }

    fn crash(&self, slot: &Slot<'_>, newest: &Entry<'_>) -> Option<Crash> {
        let clock = &self.view.clock;
        let restarts = newest.record.restarts.count;
        if restarts == 0 || is_periodic(slot, newest) {
            return None;
        }
        let earlier: Vec<_> = slot.entries.iter().filter(|it| it.record.sequence < newest.record.sequence).collect();
        let last = earlier.last();
        if last.is_some_and(|it| !has_crashed(it)) {
            return None;
        }
        let cycle_ms = |entry: &Entry<'_>| self.entered_ms(entry.task).saturating_sub(clock.created_ms(entry.task));
        let life_ms = |entry: &Entry<'_>| cycle_ms(entry).saturating_sub(entry.record.delay_ms);
        let longest_ms = CRASH_LOOP_MS.saturating_add(start_period_ms(newest.task));
        let series: Vec<_> = earlier.iter().rev().take_while(|it| is_short_crash(it, life_ms(it))).collect();
        let at_ms = last.map_or_else(|| clock.created_ms(newest.task), |it| self.entered_ms(it.task));
        // The stored beginning is on the clock of the newest task's creation. A leader before 0.8.0 stores none.
        let stored_ms = newest.record.restarts.series_began_ms.map(|began_ms| {
            let before_creation_ms = newest.task.meta.created_at.0.saturating_sub(began_ms);
            clock.created_ms(newest.task).saturating_sub(before_creation_ms)
        });
        let seen_ms = series.last().map(|first| self.entered_ms(first.task));
        let began_ms = stored_ms.into_iter().chain(seen_ms).min();
        // Tasks that could not start, as for a failed pull, are disproved by the first one that serves.
        let is_overcome = newest.task.is_serving()
            && !series.is_empty()
            && series.iter().all(|it| it.task.status.state == TaskState::Rejected);
        Some(Crash {
            at_ms,
            loop_began_ms: if restarts >= LOOP_RESTARTS && !is_overcome { began_ms } else { None },
            proof_ms: series.first().map_or(0, |it| life_ms(it).saturating_mul(2).min(longest_ms)),
            serves_since_ms: newest.task.is_serving().then(|| self.entered_ms(newest.task)),
        })
    }

    fn only_suited(&self) -> Option<NodeId> {
        *self.only_suited.get_or_init(|| {
            let mut suited = self.view.state.nodes().filter(|node| self.view.suits(node)).peekable();
            let first = suited.peek()?.id;
            suited.all(|node| !node.takes_traffic()).then_some(first)
        })
    }

    fn entered_ms(&self, task: &Task) -> u64 {
        self.view.clock.entered_ms(task).max(self.view.clock.created_ms(task))
    }
}

fn has_failed(entry: &Entry<'_>) -> bool {
    (ended_by_itself(entry) || entry.record.has_timed_out()) && entry.task.status.state != TaskState::Complete
}

/// Returns whether a task that has lived for `life_ms` has crashed soon enough to be part of a crash loop.
pub(super) fn is_short_crash(entry: &Entry<'_>, life_ms: u64) -> bool {
    let never_served = entry.task.status.state == TaskState::Rejected || entry.task.job_iteration.is_some();
    has_crashed(entry) && (never_served || life_ms < CRASH_LOOP_MS.saturating_add(start_period_ms(entry.task)))
}

/// An end that nobody saw is no sign of a crash. After a power cut, a node may have no record of its tasks at all.
fn has_crashed(entry: &Entry<'_>) -> bool {
    ended_by_itself(entry) && entry.task.cause() != Some(TaskCause::Unobserved)
}

/// Whether a long restart delay serves as the schedule of a program that exits with 0.
fn is_periodic(slot: &Slot<'_>, entry: &Entry<'_>) -> bool {
    let last = slot.entries.iter().rfind(|it| it.record.sequence < entry.record.sequence);
    entry.record.delay_ms >= PERIODIC_MS && last.is_some_and(|it| it.task.status.state == TaskState::Complete)
}

fn start_period_ms(task: &Task) -> u64 {
    task.spec.container().and_then(|it| it.healthcheck.as_ref()).map_or(0, |check| check.start_period_ms)
}

/// Bounds an update deadline of `never`.
const LONGEST_STEP_MS: u64 = 3_600_000;
const LOOP_RESTARTS: u64 = 3;
const PERIODIC_MS: u64 = 60_000;
