//! Makes, replaces, stops and deletes the tasks of services and jobs.
//!
//! The orchestrator keeps nothing that it cannot rebuild. A pass over a service reads its tasks, groups them into slots (`view`), and
//! takes at most one step in each slot (`plan`). The step's commit causes the next pass. What a later pass must know, such as
//! restart counts and the failures of an update, is in the labels of the slot's newest task (`record`). That task is never
//! reaped, so a new leader continues exactly where the old one was. Only the first pass after a change of the service reads
//! all slots. From then on a change of a task costs a look at its slot (`replicated`, `index`).
//!
//! | file | decides |
//! |---|---|
//! | `replicated`, `global`, `jobs` | which slots a service has |
//! | `slot` | the next step in one slot of a service that runs for ever |
//! | `restart` | whether and when a task that ended is replaced |
//! | `early` | whether a stateless task on a silent node gets a successor, and which of the two stays |
//! | `returns` | whether the task of a node that was down is taken back |
//! | `update` | which slots are replaced next in an update, a drain or a rebalance; pause and rollback |
//! | `renewal` | when a task is replaced because a certificate that it mounts has changed |
//! | `probes` | whether the entry nodes reach a new task, so that it can take over |
//! | `first_start` | which slow starts and early exits a Compose project's deploy bears with |
//! | `boot_order` | which tasks wait for their `depends_on` after a boot |
//! | `pull` | whether an update waits for a node to pull the new image |
//! | `unplaced` | which tasks without a node an update does not wait for |
//! | `schedule` | when a scheduled job runs next |
//! | `stopped` | what happens to the tasks of a stopped service |
//! | `isolation` | which tasks run without networks and ports, because their volume awaits a dump |
//! | `one_off` | what the task of `skep service run` is, and when it is removed |
//! | `enforcer` | what happens to tasks whose node has shrunk or is gone for good |
//! | `reaper` | which ended tasks are deleted |
//! | `outlook` | whether a gap of a service is planned, for entry nodes |
//! | `events` | what the leader logs, and records in the history |
//!
//! Not here: what is wrong with a service, for readers (`diagnosis`).
//!
//! Invariants: a slot has one wanted task, or two during start-first and beside an early successor; a task is told to start only when
//! every unwanted task of its slot has ended or is on a lost node; only the orchestrator and the enforcer set the desired states in a slot, and no controller
//! reports a task as ended while its node may still be heard from.

use std::collections::{BTreeMap, BTreeSet};

use crate::allocator::Allocator;
use crate::backup::standby;
use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::scheduler::Scheduler;
use crate::volumes;
use skep_base::types::object::{Node, Service, ServiceMode, Task, TaskState};
use skep_base::types::record::StoredRecord;
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::change::TaskEdit;
use skep_base::types::workload::exclusive::{FormerPermits, Holder};
use skep_base::types::{Kind, NodeId, ObjectId, Selector};
use skep_consensus::store::State;

#[cfg(any(test, feature = "testing"))]
pub mod audit;
mod awaited_restart;
pub(crate) mod boot_order;
pub mod early;
mod enforcer;
mod events;
pub(crate) mod first_start;
mod global;
mod index;
pub mod isolation;
pub(crate) mod jobs;
pub mod one_off;
pub mod outlook;
mod plan;
pub(crate) mod probes;
pub(crate) mod pull;
mod reaper;
pub mod record;
pub mod renewal;
mod replicated;
pub(crate) mod restart;
mod returns;
pub mod schedule;
mod slot;
pub(crate) mod stopped;
mod unplaced;
pub mod update;
pub(crate) mod view;

pub use events::{EventLog, FlapCounter};
use index::SlotIndex;
use plan::Plan;
use replicated::SlotBacklog;
use view::{SlotKey, View};

/// The controllers of a term that work on services, tasks and their volumes.
pub fn controllers(surveys: volumes::Surveys) -> Vec<Box<dyn Controller>> {
    vec![
        Box::new(Orchestrator::default()),
        Box::new(Scheduler::new(surveys)),
        Box::new(Allocator::default()),
        Box::new(enforcer::Enforcer::default()),
        Box::new(reaper::Reaper::default()),
        Box::new(one_off::OneOffReaper::default()),
        Box::new(volumes::ClaimKeeper::default()),
        Box::new(volumes::holds::HoldReaper::default()),
        Box::new(volumes::disks::ReportReaper::default()),
        Box::new(crate::https::reports::ReportReaper::default()),
    ]
}

#[derive(Debug, Default)]
struct Orchestrator {
    /// Services that need a pass.
    services: Dirty<ObjectId>,
    /// The services whose slots depend on each other.
    indexes: BTreeMap<ObjectId, SlotIndex>,
    /// The services whose slots are independent.
    agendas: BTreeMap<ObjectId, SlotBacklog>,
    /// Slots of those.
    slots: Dirty<(ObjectId, u64)>,
    /// A batch holds passes over services or over slots, so that no slot gets two steps. They take turns.
    is_turn_of_slots: bool,
    /// Tasks whose service is gone. They are stopped in batches of their own, which a leader with a low disk still takes.
    abandoned: Dirty<ObjectId>,
    /// The services that any change of a node concerns.
    global: BTreeSet<ObjectId>,
    /// The services that need a whole pass when the probes of the entry nodes change.
    probed: BTreeSet<ObjectId>,
    /// The services with a task that waits for other services after a boot. Any change may end that wait.
    ordered: BTreeSet<ObjectId>,
    /// The services that may mount a certificate. They need a whole pass when a certificate changes.
    certified: BTreeSet<ObjectId>,
    standby: Option<Standby>,
}

/// What a pass leaves for the next one.
enum Memo {
    SlotBacklog(SlotBacklog),
    Index(SlotIndex),
}

impl Controller for Orchestrator {
    fn rebuild(&mut self, state: &State) {
        *self = Self { standby: standby::get(state), ..Self::default() };
        for service in state.services() {
            self.services.mark_later(service.id);
        }
        self.global.extend(state.services().filter(|it| it.spec.mode.is_global()).map(|it| it.id));
    }

    fn found(&mut self, state: &State, tasks: &[&Task]) {
        for task in tasks {
            match task.service_id {
                Some(id) if state.service(id).is_some() => self.services.mark_later(id),
                Some(_) => self.abandoned.mark(task.id),
                None => {}
            }
        }
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        self.update_indexes(state, change);
        if isolation::may_change(change) {
            for service in state.services().filter(|service| isolation::loads_dumps(service)) {
                self.indexes.remove(&service.id);
                self.agendas.remove(&service.id);
                self.services.mark(service.id);
            }
        }
        if !self.probed.is_empty() && probes::may_change(state, change) {
            for id in std::mem::take(&mut self.probed) {
                self.indexes.remove(&id);
                self.services.mark(id);
            }
        }
        if !self.certified.is_empty() && renewal::may_change(change) {
            for id in std::mem::take(&mut self.certified) {
                self.indexes.remove(&id);
                self.services.mark(id);
            }
        }
        for id in std::mem::take(&mut self.ordered) {
            self.indexes.remove(&id);
            self.services.mark(id);
        }
        match change {
            Changed::Service { old, new } => {
                let Some(service) = new.or(old) else { return };
                self.agendas.remove(&service.id);
                self.services.mark(service.id);
                if new.is_none() {
                    self.probed.remove(&service.id);
                    self.certified.remove(&service.id);
                    self.abandoned.extend(state.tasks(Selector::Service(service.id)).map(|task| task.id));
                }
                match new {
                    Some(_) if service.spec.mode.is_global() => self.global.insert(service.id),
                    _ => self.global.remove(&service.id),
                };
            }
            Changed::Task { old: Some(old), new: Some(new) } if is_plain_progress(old, new) => {}
            Changed::Task { old, new } => {
                if let Some(task) = new.or(old) {
                    self.mark(task);
                }
            }
            Changed::Node { old: Some(old), new: Some(new) } if is_same_for_tasks(old, new) => {}
            Changed::Node { old, new } => {
                let on_node = new.or(old).into_iter().flat_map(|node| state.tasks(Selector::Node(node.id.into())));
                for task in on_node {
                    self.mark(task);
                }
                self.services.extend(self.global.iter().copied());
            }
            Changed::Record { old, new } => {
                self.follow_exclusive_record(state, old, new);
                // A move's hold may replace a backup's, which has stopped fewer tasks.
                let former = old.and_then(volumes::holds::held).and_then(|it| Some(it.hold?.id));
                let began = new.and_then(volumes::holds::held).filter(|it| it.hold.map(|hold| hold.id) != former);
                if let Some(claim) = began.or_else(|| new.and_then(volumes::holds::blocked)) {
                    for task in state.tasks(Selector::Node(claim.node.into())) {
                        self.mark(task);
                    }
                    self.mark_in_indexes(state, claim.node);
                }
            }
            Changed::Network { .. } | Changed::Cluster => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.abandoned.drain(clock.now_ms(), batch, |id, batch| {
            let task = state.task(id).filter(|task| task.desired_state < TaskState::Remove)?;
            batch.edit(task, TaskEdit::SetDesiredState(TaskState::Remove));
            None
        });
        for _ in 0..2 {
            if batch.is_empty() {
                self.is_turn_of_slots = !self.is_turn_of_slots;
                match self.is_turn_of_slots {
                    true => self.reconcile_slots(clock, state, batch),
                    false => self.reconcile_services(clock, state, batch),
                }
            }
        }
    }

    fn clock_stepped(&mut self, state: &State) {
        self.indexes.clear();
        self.services.extend(self.certified.iter().copied());
        self.services.extend(state.services().filter(|service| service.spec.mode.is_job()).map(|job| job.id));
    }

    fn retry(&mut self) {
        self.abandoned.retry();
        self.services.retry();
        self.slots.retry();
    }

    fn backlog(&self) -> Option<(&'static str, usize)> {
        Some(("orchestrator", self.abandoned.backlog() + self.services.backlog() + self.slots.backlog()))
    }

    fn next_deadline(&self) -> Option<u64> {
        [self.abandoned.next_deadline(), self.services.next_deadline(), self.slots.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Orchestrator {
    fn mark(&mut self, task: &Task) {
        match task.service_id {
            Some(service) if self.agendas.contains_key(&service) => self.slots.mark((service, task.slot)),
            service => self.services.extend(service),
        }
    }

    /// Marks the services for which a slot has become free, or whose task was revoked.
    fn follow_exclusive_record(&mut self, state: &State, old: Option<StoredRecord<'_>>, new: Option<StoredRecord<'_>>) {
        let mut services = Vec::new();
        if let Some(holder) = old.and_then(StoredRecord::decode::<Holder>) {
            services.extend(state.by_name(Kind::Service, &holder.service).map(|stored| stored.object.id()));
        } else if new.is_some_and(StoredRecord::is::<FormerPermits>) {
            services.extend(state.services().map(|service| service.id));
        }
        for id in services {
            self.indexes.remove(&id);
            self.agendas.remove(&id);
            self.services.mark(id);
        }
    }

    /// Takes every change, also one that calls for no pass.
    fn update_indexes(&mut self, state: &State, change: Changed<'_>) {
        match change {
            _ if self.indexes.is_empty() => {}
            Changed::Service { old, new } => _ = new.or(old).map(|service| self.indexes.remove(&service.id)),
            Changed::Task { old, new } => {
                let Some((task, (service, index))) = new.or(old).and_then(|it| Some((it, self.index_of(state, it)?)))
                else {
                    return;
                };
                index.task_changed(SlotKey::of(task, service.spec.mode), task.id, new.is_some());
                // Whether a task exceeds a limit for each node depends on its neighbours.
                let is_limited = service.spec.task.placement.as_ref().is_some_and(|it| it.max_replicas > 0);
                if is_limited && let Some(node) = task.node_id {
                    self.mark_in_indexes(state, node);
                }
            }
            Changed::Node { old, new } => {
                let Some(node) = new.or(old) else { return };
                self.mark_in_indexes(state, node.id);
                for id in &self.global {
                    self.indexes.entry(*id).and_modify(|index| index.mark(SlotKey::Node(node.id)));
                }
            }
            Changed::Network { .. } | Changed::Cluster | Changed::Record { .. } => {}
        }
    }

    fn mark_in_indexes(&mut self, state: &State, node: NodeId) {
        for task in state.tasks(Selector::Node(node.into())) {
            if let Some((service, index)) = self.index_of(state, task) {
                index.mark(SlotKey::of(task, service.spec.mode));
            }
        }
    }

    fn index_of<'a>(&mut self, state: &'a State, task: &Task) -> Option<(&'a Service, &mut SlotIndex)> {
        let index = self.indexes.get_mut(&task.service_id?)?;
        Some((state.service(task.service_id?)?, index))
    }

    /// Adds the operations that bring services closer to their specs.
    fn reconcile_services(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.services.drain(clock.now_ms(), batch, |id, batch| {
            self.agendas.remove(&id);
            if self.standby.as_ref().is_some_and(|standby| !standby.admits(Some(id))) {
                return None;
            }
            let view = View::at(clock, state, state.service(id)?);
            #[cfg(any(test, feature = "testing"))]
            let check = audit::expect(&view, batch);
            let (memo, again_at_ms) = pass(&view, batch, self.indexes.remove(&id));
            #[cfg(any(test, feature = "testing"))]
            check(batch);
            if view.has_read_probes() {
                self.probed.insert(id);
            }
            if view.has_read_dependencies() {
                self.ordered.insert(id);
            }
            if renewal::may_mount(view.service) {
                self.certified.insert(id);
            }
            match memo {
                Memo::SlotBacklog(mut agenda) => {
                    for (slot, at_ms) in std::mem::take(&mut agenda.postponed) {
                        self.slots.mark_at((id, slot), Some(at_ms));
                    }
                    self.agendas.insert(id, agenda);
                }
                Memo::Index(index) => _ = self.indexes.insert(id, index),
            }
            again_at_ms
        });
    }

    fn reconcile_slots(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        // The slots of one service follow each other, and share a view and a guard.
        let mut current: Option<(View<'_>, bool)> = None;
        self.slots.drain(clock.now_ms(), batch, |(id, number), batch| {
            let (agenda, service) = self.agendas.get(&id).zip(state.service(id))?;
            current.take_if(|(view, _)| view.service.id != id);
            let (view, is_guarded) = current.get_or_insert_with(|| (View::at(clock, state, service), false));
            let mut plan = Plan::resume(view, batch, *is_guarded);
            if !agenda.reconcile_slot(&mut plan, number) {
                self.agendas.remove(&id);
                self.services.mark(id);
            }
            *is_guarded = plan.is_guarded();
            if view.has_read_probes() {
                self.probed.insert(id);
            }
            if view.has_read_dependencies() {
                self.ordered.insert(id);
            }
            plan.finish()
        });
    }
}

/// One pass over a service. Also returns when the next one is due.
fn pass(view: &View<'_>, batch: &mut Batch, index: Option<SlotIndex>) -> (Memo, Option<u64>) {
    let mut plan = Plan::new(view, batch);
    // The other steps would write the records of the same tasks, so they wait for the next pass.
    let has_updated_certificates = !view.settings.is_stopped && renewal::update_pending(&mut plan);
    let memo = match view.service.spec.mode {
        _ if has_updated_certificates => Memo::Index(index.unwrap_or_else(|| SlotIndex::new(view))),
        _ if view.settings.is_stopped => {
            stopped::reconcile(&mut plan);
            Memo::Index(index.unwrap_or_else(|| SlotIndex::new(view)))
        }
        ServiceMode::Replicated { replicas } => replicated::reconcile(&mut plan, replicas, index),
        mode => {
            let mut index = index.unwrap_or_else(|| SlotIndex::new(view));
            let reconcile = if mode.is_job() { jobs::reconcile } else { global::reconcile };
            reconcile(&mut plan, &mut index);
            Memo::Index(index)
        }
    };
    if let Memo::Index(index) = &memo
        && let Some(at_ms) = index.next_deadline_ms()
    {
        view.look_again_at(at_ms);
    }
    (memo, plan.finish())
}

/// Whether the first task of a slot has only come closer to running, which no step waits for.
fn is_plain_progress(old: &Task, new: &Task) -> bool {
    let has_records = !old.annotations.labels.is_empty() || !new.annotations.labels.is_empty();
    let is_plain = !has_records && old.desired_state == new.desired_state;
    is_plain && old.status.state >= TaskState::Assigned && !new.status.state.is_terminal()
}

fn is_same_for_tasks(old: &Node, new: &Node) -> bool {
    (&old.spec, &old.status, &old.description, old.role) == (&new.spec, &new.status, &new.description, new.role)
}
