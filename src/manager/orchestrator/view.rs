//! A service and its tasks at one moment: the facts that steps are decided from.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;

use super::boot_order::{self, Dependency};
use super::jobs::{self, Phase};
use super::probes::RouteProbes;
use super::record::{Ending, Record};
use super::{early, global};
use crate::constraint::{Constraint, has_platform};
use crate::controller::Clock;
use crate::https::mounted::Candidates;
use crate::scheduler::{holds_resources, slot_tasks};
use crate::settings::{self, Pinning, Settings, TaskTemplate};
use crate::{exclusive, volumes};
use skep_base::types::labels::DRAIN;
use skep_base::types::object::{
    Availability, MembershipState, Node, NodeState, Service, ServiceMode, Task, TaskSpec, TaskState, UpdateConfig,
    UpdateOrder, UpdateState,
};
use skep_base::types::workload::devices::{Device, HostAccess};
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::https::LONGEST_HOLD_MS;
use skep_base::types::workload::https::{mounted, route};
use skep_base::types::{NodeId, Revision, Selector};
use skep_consensus::store::State;

pub(crate) struct View<'a> {
    /// The wall clock, for times that are stored or shown. Waits are measured on `clock`.
    pub now_ms: u64,
    pub clock: Cow<'a, Clock>,
    pub state: &'a State,
    pub service: &'a Service,
    pub settings: Settings,
    /// Its tasks stay with pinned volumes.
    pub is_bound: bool,
    /// Its pinned data allows only one task in each slot, whatever its order says.
    has_one_writer: bool,
    constraints: Vec<Constraint>,
    devices: Vec<Device>,
    template: OnceCell<TaskTemplate>,
    probes: OnceCell<RouteProbes<'a>>,
    dependencies: OnceCell<Vec<Dependency<'a>>>,
    certificates: OnceCell<Candidates>,
    has_holders: OnceCell<bool>,
    /// For each older spec version, whether its tasks run the present template.
    same_template: RefCell<BTreeMap<Option<Revision>, bool>>,
    /// The earliest time that [`Self::has_passed`] was asked about and that has not come.
    next_deadline_ms: Cell<Option<u64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SlotKey {
    Number(u64),
    Node(NodeId),
}

impl SlotKey {
    pub fn of(task: &Task, mode: ServiceMode) -> Self {
        match task.node_id {
            Some(node) if mode.is_global() => Self::Node(node),
            _ => Self::Number(task.slot),
        }
    }

    /// Like [`Self::of`], by the mode that the task was created under.
    pub fn of_task(task: &Task) -> Self {
        match task.node_id {
            Some(node) if task.is_global() => Self::Node(node),
            _ => Self::Number(task.slot),
        }
    }

    pub const fn number(self) -> Option<u64> {
        if let Self::Number(number) = self { Some(number) } else { None }
    }
}

/// One place for a task, and the tasks that have filled it, oldest first.
#[derive(Debug)]
pub(crate) struct Slot<'a> {
    pub key: SlotKey,
    pub entries: Vec<Entry<'a>>,
}

#[derive(Debug)]
pub(crate) struct Entry<'a> {
    pub task: &'a Task,
    pub record: Record,
}

impl<'a> View<'a> {
    /// The view of a reader, on any manager.
    pub fn new(now_ms: u64, state: &'a State, service: &'a Service) -> Self {
        Self::with_clock(Cow::Owned(Clock::of_reader(now_ms)), state, service)
    }

    /// The view of a controller.
    pub fn at(clock: &'a Clock, state: &'a State, service: &'a Service) -> Self {
        Self::with_clock(Cow::Borrowed(clock), state, service)
    }

    fn with_clock(clock: Cow<'a, Clock>, state: &'a State, service: &'a Service) -> Self {
        Self {
            now_ms: clock.wall_ms(),
            clock,
            state,
            service,
            settings: Settings::of(&service.spec),
            is_bound: volumes::is_bound(state, service),
            has_one_writer: volumes::overlap::has_one_writer(state, service),
            constraints: Constraint::of(&service.spec.task),
            devices: HostAccess::of(&service.spec.annotations.labels).devices,
            template: OnceCell::new(),
            probes: OnceCell::new(),
            dependencies: OnceCell::new(),
            certificates: OnceCell::new(),
            has_holders: OnceCell::new(),
            same_template: RefCell::default(),
            next_deadline_ms: Cell::new(None),
        }
    }

    /// The slots that have tasks. In the global modes also an empty one for each node that should get a task.
    pub fn slots(&self) -> BTreeMap<SlotKey, Slot<'a>> {
        let mut slots = BTreeMap::new();
        let is_global = self.service.spec.mode.is_global();
        if is_global {
            let keys = self.state.nodes().filter(|node| self.is_eligible(node)).map(|node| SlotKey::Node(node.id));
            slots.extend(keys.map(|key| (key, Slot::empty(key))));
        }
        for task in self.state.tasks(Selector::Service(self.service.id)) {
            let key = SlotKey::of(task, self.service.spec.mode);
            slots.entry(key).or_insert_with(|| Slot::empty(key)).entries.push(Entry::of(task));
        }
        for slot in slots.values_mut() {
            slot.entries.sort_by_key(|entry| entry.record.sequence);
        }
        slots
    }

    /// One slot of a replicated service.
    pub fn slot(&self, number: u64) -> Slot<'a> {
        Slot::of(SlotKey::Number(number), self.state.tasks(Selector::Slot(self.service.id, number)))
    }

    /// The slot that a task is in.
    pub fn slot_of(&self, task: &Task) -> Slot<'a> {
        Slot::of(SlotKey::of_task(task), slot_tasks(self.state, task))
    }

    /// Whether `span_ms` has passed since the steady time `since_ms`. If not, the service is looked at again when it has.
    pub fn has_passed(&self, since_ms: u64, span_ms: u64) -> bool {
        if span_ms == 0 || span_ms == u64::MAX {
            return span_ms == 0;
        }
        let at_ms = since_ms.saturating_add(span_ms);
        let has_passed = at_ms <= self.clock.now_ms();
        if !has_passed {
            self.look_again_at(at_ms);
        }
        has_passed
    }

    /// Whether the time that a new task may take to run has passed since the steady time `began_ms`. A drain that it has to wait
    /// for comes on top. Its own limit counts too, because the task that has drained may be deleted.
    pub fn is_overdue(&self, task: &Task, began_ms: u64) -> bool {
        let began_ms = self.clock.restarted_ms(began_ms);
        let deadline_ms = self.settings.update_deadline_ms;
        self.has_passed(began_ms, deadline_ms) && {
            let awaited = slot_tasks(self.state, task).filter(|it| !self.drains_beside_successor(it));
            let drain_ms = awaited.filter_map(|it| DRAIN.of(&it.service_annotations.labels)).max();
            let drain_ms = drain_ms.unwrap_or(0);
            // The dispatcher holds back the stop of a routed task, and the node's drain follows.
            let is_held = route::is_routed(&self.service.spec.annotations.labels)
                && self.update_config().order == UpdateOrder::StopFirst;
            let hold_ms = if is_held { drain_ms.max(LONGEST_HOLD_MS) } else { 0 };
            self.has_passed(began_ms, deadline_ms.saturating_add(hold_ms + drain_ms))
        }
    }

    /// The steady time at which the task's replacement began, or else at which the task was created.
    pub fn began_ms(&self, entry: &Entry<'_>) -> u64 {
        let created_ms = self.clock.created_ms(entry.task);
        let stored_ms = entry.task.meta.created_at.0;
        let Some((_, began_ms)) = entry.record.replacement else { return created_ms };
        created_ms.saturating_add(began_ms).saturating_sub(stored_ms).min(self.clock.updated_ms(entry.task))
    }

    /// `at_ms` is a steady time.
    pub fn look_again_at(&self, at_ms: u64) {
        self.next_deadline_ms.set(Some(self.next_deadline_ms.get().map_or(at_ms, |earlier| earlier.min(at_ms))));
    }

    pub fn take_next_deadline_ms(&self) -> Option<u64> {
        self.next_deadline_ms.take()
    }

    pub fn update_state(&self) -> UpdateState {
        self.service.update_status.as_ref().map_or(UpdateState::Unknown, |status| status.state)
    }

    pub fn is_updating(&self) -> bool {
        crate::scheduler::is_updating(self.service)
    }

    pub fn is_paused(&self) -> bool {
        matches!(self.update_state(), UpdateState::Paused | UpdateState::RollbackPaused)
    }

    /// How tasks are replaced now: during a rollback by its own settings.
    pub fn update_config(&self) -> UpdateConfig {
        let spec = &self.service.spec;
        let is_rollback = self.update_state() == UpdateState::RollbackStarted;
        let config = settings::update_config(if is_rollback { spec.rollback } else { spec.update });
        if self.has_one_writer { UpdateConfig { order: UpdateOrder::StopFirst, ..config } } else { config }
    }

    /// Whether the task has a drain limit of its own, and its slot goes on meanwhile. To wait could leave the service without a
    /// task for an hour, so a rollback without settings follows an update that starts first.
    pub fn drains_beside_successor(&self, task: &Task) -> bool {
        let spec = &self.service.spec;
        let config = if spec.rollback.is_some() { self.update_config() } else { settings::update_config(spec.update) };
        let starts_first = config.order == UpdateOrder::StartFirst && !self.has_one_writer && !spec.mode.is_job();
        starts_first && task.service_annotations.labels.contains_key(DRAIN.key)
    }

    /// Reads the reports of the entry nodes at the first call.
    pub fn probes(&self) -> &RouteProbes<'a> {
        self.probes.get_or_init(|| RouteProbes::of(self.state, self.service))
    }

    /// Whether a decision has depended on those reports.
    pub fn has_read_probes(&self) -> bool {
        self.probes.get().is_some_and(RouteProbes::has_routes)
    }

    /// Reads the tasks of the services in `skep.depends-on` at the first call.
    pub fn dependencies(&self) -> &[Dependency<'a>] {
        self.dependencies.get_or_init(|| boot_order::dependencies(self))
    }

    /// Whether a decision has depended on those services.
    pub fn has_read_dependencies(&self) -> bool {
        self.dependencies.get().is_some()
    }

    /// Reads the certificates that the service may mount at the first call.
    pub fn certificates(&self) -> &Candidates {
        self.certificates.get_or_init(|| Candidates::of(self.state, self.service, self.now_ms))
    }

    /// Returns a host whose certificate a task with these service labels would wait for.
    pub fn missing_certificate(&self, labels: &BTreeMap<String, String>) -> Option<String> {
        if mounted::is_mounted(labels) { self.certificates().missing_host(labels) } else { None }
    }

    /// Returns the exclusive task, or the doubt about one, that keeps this task from starting.
    pub fn exclusive_wait(&self, task: &Task) -> Option<exclusive::Wait<'a>> {
        if !task.is_exclusive() && !self.has_holders.get_or_init(|| exclusive::has_holders(self.state)) {
            return None;
        }
        let wait = exclusive::wait_of(self.state, task);
        if matches!(wait, Some(exclusive::Wait::Unguarded(_))) {
            // That task may belong to a removed service, whose changes cause no pass over this one.
            self.look_again_at(self.clock.now_ms() + UNGUARDED_POLL_MS);
        }
        wait
    }

    pub fn node_of(&self, task: &Task) -> Option<&'a Node> {
        self.state.node(task.node_id?)
    }

    /// Whether the task's node is down or removed.
    pub fn is_unreachable(&self, task: &Task) -> bool {
        task.node_id.is_some() && self.node_of(task).is_none_or(|node| node.status.state == NodeState::Down)
    }

    /// Returns whether the machine of the task's node has stopped answering, while the node is not down yet.
    pub fn is_silent(&self, task: &Task) -> bool {
        self.node_of(task).is_some_and(Node::is_silent)
    }

    /// Returns whether the task runs and is healthy, on a node that answers.
    pub fn serves(&self, task: &Task) -> bool {
        task.is_serving() && !self.is_unreachable(task) && !self.is_silent(task)
    }

    /// Whether the swarm no longer waits for the task's node. For an exclusive task, its renewals alone decide that.
    pub fn is_lost(&self, task: &Task) -> bool {
        if task.is_exclusive() && task.desired_state > TaskState::Ready && !task.status.state.is_terminal() {
            return !exclusive::is_permitted(self.state, task);
        }
        self.is_unreachable(task)
            && self.node_of(task).is_none_or(|node| {
                let wait_ms = self.settings.disconnect_wait_ms;
                let waits = wait_ms > 0
                    && node.spec.availability != Availability::Drain
                    && Record::of(task).ending != Ending::Lost;
                !waits || self.has_passed(self.clock.restarted_ms(self.clock.node_updated_ms(node)), wait_ms)
            })
    }

    /// Whether the slot of a task that was stopped for a shutdown waits for the task's node, as it would for a silent node. A
    /// reboot must not send a database to an empty volume on another node.
    pub fn awaits_node(&self, task: &Task) -> bool {
        if !task.is_wanted() || !task.was_stopped_for_shutdown() {
            return false;
        }
        let Some(node) = self.node_of(task) else { return false };
        let is_bound =
            self.settings.disconnect_wait_ms > 0 || task.spec.container().is_some_and(|it| it.has_local_volume());
        // After a boot the daemon is back before the engine.
        let is_starting = || {
            matches!(node.description.executor(task.spec.executor()), ExecutorState::Unavailable(_))
                && !self.has_passed(self.clock.restarted_ms(self.clock.node_updated_ms(node)), ENGINE_START_MS)
        };
        is_bound && !self.is_drained(task) && !self.is_lost(task) && (!node.takes_traffic() || is_starting())
    }

    pub fn is_drained(&self, task: &Task) -> bool {
        self.node_of(task).is_some_and(|node| node.spec.availability == Availability::Drain)
    }

    /// Whether the task may still run although it is not wanted, so that a successor has to wait.
    pub fn is_stopping(&self, task: &Task) -> bool {
        !task.is_wanted() && !task.status.state.is_terminal() && !self.is_lost(task) && !early::is_due(self, task)
    }

    /// Whether a node satisfies the service's constraints and platforms.
    pub fn suits(&self, node: &Node) -> bool {
        self.constraints.iter().all(|it| it.holds(node)) && has_platform(&self.service.spec.task, node)
    }

    /// Whether the task's node has changed so that neither the task's own placement nor the service's allows it there.
    pub fn is_misplaced(&self, task: &Task) -> bool {
        let suits_own =
            |node: &Node| Constraint::of(&task.spec).iter().all(|it| it.holds(node)) && has_platform(&task.spec, node);
        self.node_of(task).is_some_and(|node| !self.suits(node) && !suits_own(node))
    }

    /// Whether a global service or job belongs on this node, whatever the node's state is.
    pub fn belongs_on(&self, node: &Node) -> bool {
        node.description.executor(self.service.spec.task.executor()) != ExecutorState::Missing && self.suits(node)
    }

    /// Whether a global service or job should get a task on this node now.
    pub fn is_eligible(&self, node: &Node) -> bool {
        node.status.state == NodeState::Ready
            && node.spec.availability == Availability::Active
            && node.spec.membership == MembershipState::Accepted
            && self.belongs_on(node)
            && self.devices.iter().all(|device| node.description.has_device(&device.source) != Some(false))
    }

    /// Whether a new task could be made in this slot.
    pub fn is_open(&self, slot: &Slot<'_>) -> bool {
        match slot.key {
            SlotKey::Number(_) => true,
            SlotKey::Node(id) => self.state.node(id).is_some_and(|node| self.is_eligible(node)),
        }
    }

    /// Whether the slot is one of those that the service should fill.
    pub fn is_counted(&self, slot: &Slot<'_>) -> bool {
        match (self.service.spec.mode, slot.key) {
            _ if self.settings.is_stopped => false,
            (ServiceMode::ReplicatedJob { total_completions, .. }, SlotKey::Number(number)) => {
                number < total_completions
            }
            (ServiceMode::GlobalJob, _) => !matches!(jobs::phase(self, slot), Phase::Skipped),
            (ServiceMode::Global, _) => {
                self.is_open(slot) || slot.running().is_some_and(|task| !global::is_evicted(self, slot, task))
            }
            _ => slot.newest().is_some(),
        }
    }

    /// Whether the task runs what the service's spec says, in effect.
    pub fn has_template(&self, task: &Task) -> bool {
        if task.spec_version == self.service.spec_version {
            return true;
        }
        let template = self.template.get_or_init(|| TaskTemplate::of(&self.service.spec));
        if let Some(pinning) = template.pinning_of(task, self.service) {
            return pinning == Pinning::Met;
        }
        let is_met = || template.is_met_by(&TaskTemplate::of_task(task, self.service));
        *self.same_template.borrow_mut().entry(task.spec_version).or_insert_with(is_met)
    }

    /// Whether an update has no reason to replace the task. A changed placement is one only where the task breaks it, or
    /// has yet to be placed.
    pub fn is_current(&self, task: &Task) -> bool {
        if task.spec_version == self.service.spec_version {
            return true;
        }
        let placement = |spec: &TaskSpec| spec.placement.clone().unwrap_or_default();
        let own = placement(&task.spec);
        let wanted = placement(&self.service.spec.task);
        let is_tighter = wanted.max_replicas > 0 && (own.max_replicas == 0 || wanted.max_replicas < own.max_replicas);
        self.has_template(task)
            && match self.node_of(task) {
                _ if task.status.state < TaskState::Assigned => own == wanted,
                Some(node) => self.suits(node) && !(is_tighter && self.is_surplus(task, node, wanted.max_replicas)),
                None => true,
            }
    }

    /// Whether `most` tasks of lower slots are on the node already.
    fn is_surplus(&self, task: &Task, node: &Node, most: u64) -> bool {
        let is_before =
            |other: &&Task| other.service_id == task.service_id && other.is_wanted() && other.slot < task.slot;
        self.state.tasks(Selector::Node(node.id.into())).filter(is_before).count() as u64 >= most
    }

    pub fn is_monitored(&self, entry: &Entry<'_>) -> bool {
        entry.record.monitored.is_some() && entry.record.monitored == self.service.spec_version
    }

    pub fn has_failed_update(&self, entry: &Entry<'_>) -> bool {
        entry.record.failed_update.is_some() && entry.record.failed_update == self.service.spec_version
    }

    pub fn had_no_node(&self, entry: &Entry<'_>) -> bool {
        entry.record.had_no_node.is_some() && entry.record.had_no_node == self.service.spec_version
    }

    /// Whether an earlier update failed in the slot or was still watching it, and the present one has yet to judge it.
    pub fn is_left_from_earlier_update(&self, entry: &Entry<'_>) -> bool {
        let version = entry.record.monitored.or(entry.record.failed_update);
        self.is_updating() && version.is_some() && version != self.service.spec_version
    }

    /// The record of a slot's first task. An update is judged by the slots that it adds, too.
    pub fn first_record(&self) -> Record {
        let version = if self.is_updating() { self.service.spec_version } else { None };
        Record { monitored: version, had_no_node: version, ..Record::default() }
    }

    /// Whether the task has been running for `span_ms`, and is still healthy.
    pub fn has_run_for(&self, task: &Task, span_ms: u64) -> bool {
        task.is_serving() && self.has_passed(self.clock.entered_ms(task), span_ms)
    }

    /// Whether a new task can take over. Without a health check, a process that fails at once must get the time to do so.
    pub fn has_settled(&self, task: &Task) -> bool {
        let has_check = task.spec.container().is_some_and(|container| container.has_health_check());
        self.has_run_for(task, if has_check { 0 } else { self.update_config().monitor_ms.unwrap_or(0).min(SETTLE_MS) })
    }
}

impl<'a> Entry<'a> {
    fn of(task: &'a Task) -> Self {
        #[cfg(any(test, feature = "testing"))]
        super::audit::count_read();
        Self { task, record: Record::of(task) }
    }
}

impl<'a> Slot<'a> {
    pub const fn empty(key: SlotKey) -> Self {
        Self { key, entries: Vec::new() }
    }

    pub fn of(key: SlotKey, tasks: impl Iterator<Item = &'a Task>) -> Self {
        let mut entries: Vec<Entry<'a>> = tasks.map(Entry::of).collect();
        entries.sort_by_key(|entry| entry.record.sequence);
        Self { key, entries }
    }

    /// The task that holds the slot's records; `None` if the slot is free.
    pub fn newest(&self) -> Option<&Entry<'a>> {
        self.entries.iter().rfind(|entry| entry.task.desired_state != TaskState::Remove)
    }

    pub fn next_sequence(&self) -> u64 {
        self.entries.last().map_or(0, |last| last.record.sequence + 1)
    }

    /// The tasks that are meant to run, oldest first.
    pub fn wanted(&self) -> impl DoubleEndedIterator<Item = &Entry<'a>> {
        self.entries.iter().filter(|entry| entry.task.is_wanted())
    }

    /// Whether a wanted task has a node.
    pub fn has_node(&self) -> bool {
        self.wanted().any(|entry| holds_resources(entry.task))
    }

    /// The wanted task that runs, if one does; of two the newer.
    pub fn running(&self) -> Option<&'a Task> {
        self.wanted().rev().map(|entry| entry.task).find(|task| task.status.state == TaskState::Running)
    }
}

const UNGUARDED_POLL_MS: u64 = 500;
const SETTLE_MS: u64 = 200;
const ENGINE_START_MS: u64 = 120_000;
