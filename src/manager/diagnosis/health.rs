//! Gives the symptoms of single slots the times and the nodes from which alerts are decided.
//!
//! All times are steady, and follow from stored ones, so that a new leader finds the same.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use super::counts;
pub use super::crashes::Crashes;
use super::crashes::{entered_ms, is_periodic};
use super::symptom::{self, Symptom};
use crate::controller::Clock;
use crate::orchestrator::first_start;
use crate::orchestrator::jobs::{self, Phase};
use crate::orchestrator::restart::{ended_by_itself, start_period_ms};
use crate::orchestrator::view::{Entry, Slot, SlotKey, View};
use crate::{settings, volumes};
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
    pub crashes: Option<Crashes>,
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
    for slot in slots.iter().filter(|slot| view.is_counted(slot)) {
        let Some(newest) = slot.newest() else { continue };
        let id = SlotId(slot.key);
        let task = newest.task.id;
        let changed_ms = entered_ms(view, newest.task);
        let symptom = symptom::main(view, slot);
        let has_exited = symptom.is_none() && newest.task.status.state.is_terminal();
        let is_given_up = matches!(symptom, Some((_, Symptom::GivenUp(_))));
        let crashes = if has_exited || is_given_up { None } else { Crashes::of(view, slot) };
        let lack = if has_exited && slot.running().is_none() && service.is_server() && !service.spec.mode.is_job() {
            Some(Lack::Task { since_ms: changed_ms, patience_ms: 0 })
        } else {
            survey.lack(slot, symptom.map(|(task, _)| task))
        };
        each(SlotHealth { id, task, changed_ms, lack, crashes });
    }
    counts::update_convergence(view, &[], String::new())
}

struct Survey<'a> {
    view: View<'a>,
    /// A node that suits the service, if all such nodes are away.
    only_suited: OnceCell<Option<NodeId>>,
}

impl Survey<'_> {
    /// `ailing` is the task that has the slot's main symptom.
    fn lack(&self, slot: &Slot<'_>, ailing: Option<&Task>) -> Option<Lack> {
        let view = &self.view;
        let is_served = slot.wanted().any(|entry| entry.task.is_serving() && !view.is_unreachable(entry.task));
        let entry = match ailing {
            Some(task) if !is_served => slot.entries.iter().find(|entry| entry.task.id == task.id),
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
                view.clock.created_ms(task).saturating_add(entry.record.delay_ms).max(entered_ms(view, task))
            }
            _ => entered_ms(view, task),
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
        // A start period says how long a start may take. A deploy gives up on such a task too.
        let has_used_its_time = task.is_left_unhealthy() && settings::start_period_ms(&task.spec).is_some();
        if has_used_its_time && !first_start::may_be_migrating(&self.view, task) {
            return 0;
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
        Lack::Success { since_ms: entered_ms(&self.view, first), is_chronic: count >= 2 && count == earlier.len() }
    }

    fn only_suited(&self) -> Option<NodeId> {
        *self.only_suited.get_or_init(|| {
            let mut suited = self.view.state.nodes().filter(|node| self.view.suits(node)).peekable();
            let first = suited.peek()?.id;
            suited.all(|node| !node.takes_traffic()).then_some(first)
        })
    }
}

fn has_failed(entry: &Entry<'_>) -> bool {
    (ended_by_itself(entry) || entry.record.has_timed_out()) && entry.task.status.state != TaskState::Complete
}

/// Bounds an update deadline of `never`.
const LONGEST_STEP_MS: u64 = 3_600_000;
