//! Turns the steps of a pass into operations.

use super::awaited_restart;
use super::boot_order;
use super::first_start;
use super::isolation;
use super::record::{Ending, Networking, Origin, Outside, Rebalance, Record, Succession};
use super::renewal;
use super::restart;
use super::returns;
use super::view::{Entry, Slot, SlotKey, View};
use crate::controller::Batch;
use crate::settings::{proxy_protocol, routes};
use crate::{exclusive, exposure, traffic, volumes};
use skep_base::types::labels;
use skep_base::types::object::{
    Annotations, ContainerSpec, NetworkAttachment, NetworkAttachmentConfig, Service, Task, TaskSpec, TaskState,
    TaskStatus, UpdateOrder, UpdateState, UpdateStatus,
};
use skep_base::types::workload::change::TaskEdit;
use skep_base::types::{Expect, Kind, NodeId, Operation, Timestamp};

/// The operations of one pass over one service. They are committed only if the service has not changed meanwhile.
pub(super) struct Plan<'p, 'a> {
    pub view: &'p View<'a>,
    batch: &'p mut Batch,
    is_guarded: bool,
    /// The service as the pass writes it.
    service: Option<Service>,
}

impl<'p, 'a> Plan<'p, 'a> {
    pub const fn new(view: &'p View<'a>, batch: &'p mut Batch) -> Self {
        Self::resume(view, batch, false)
    }

    /// `is_guarded`: an earlier plan in this batch has already demanded that the service is unchanged.
    pub const fn resume(view: &'p View<'a>, batch: &'p mut Batch, is_guarded: bool) -> Self {
        Self { view, batch, is_guarded, service: None }
    }

    pub const fn is_guarded(&self) -> bool {
        self.is_guarded
    }

    /// A pass that stops here leaves the batch room, so its service does not stay dirty.
    pub const fn is_half_full(&self) -> bool {
        self.batch.is_half_full()
    }

    /// Whether the pass should take no more steps. The service then stays dirty.
    pub const fn is_full(&self) -> bool {
        self.batch.is_full()
    }

    /// Grows with each step.
    pub const fn operation_count(&self) -> usize {
        self.batch.len()
    }

    /// Returns when to look at the service again.
    pub fn finish(self) -> Option<u64> {
        if let Some(service) = self.service {
            self.batch.push(Operation::Update(service.into()));
        }
        self.view.take_next_deadline_ms()
    }

    /// Creates the next task of a slot, from the service's spec or as a copy of `model`.
    pub fn create(&mut self, slot: &Slot<'_>, model: Option<&Task>, mut record: Record, must_wait: bool) {
        let service = self.view.service;
        let now = Timestamp(self.view.now_ms);
        let (number, node_id) = match slot.key {
            SlotKey::Number(number) => (number, None),
            SlotKey::Node(node) => (0, Some(node)),
        };
        record.sequence = slot.next_sequence();
        if node_id.is_some() && service.spec.mode.is_job() {
            record.origin = Origin::GlobalJob;
        }
        let must_wait = must_wait || record.delay_ms > 0 || record.boot_wait.is_some() || self.has_stopping_task(slot);
        let endpoint = routes::task_endpoint(&service.spec);
        let spec = &volumes::given::task_spec(&service.spec, model.map_or(&service.spec.task, |model| &model.spec));
        if node_id.is_none() && spec.container().is_some_and(ContainerSpec::has_local_volume) {
            record.data_node = data_node(slot);
            if record.preferred_node.is_none() && record.data_node.is_some() && stays(slot, &record) {
                record.preferred_node = record.data_node;
            }
            let first = slot.entries.is_empty().then(|| volumes::sample(service, number));
            if let Some(place) = first.and_then(|task| volumes::place_for(self.view.state, &task)) {
                record.preferred_node = Some(place.node);
                record.data_node = place.exists.then_some(place.node);
            }
        }
        record.hostname = self.hostname(slot, spec);
        let default_log_driver = || self.view.state.cluster()?.spec.default_log_driver.clone();
        self.guard();
        let mut task = Task {
            id: self.batch.new_id(),
            spec: spec.clone(),
            networks: spec.networks.iter().map(attachment).collect(),
            spec_version: model.map_or(service.spec_version, |model| model.spec_version),
            endpoint: model.map_or(endpoint, |model| model.endpoint.clone()),
            service_id: Some(service.id),
            slot: number,
            node_id,
            service_annotations: service_annotations(service, model),
            status: TaskStatus {
                timestamp: now,
                state: TaskState::Pending,
                message: "waiting to be scheduled".to_owned(),
                applied_at: Some(now),
                ..TaskStatus::default()
            },
            desired_state: if must_wait { TaskState::Ready } else { self.goal() },
            log_driver: spec.log_driver.clone().or_else(default_log_driver),
            job_iteration: service.job_status.map(|job| job.iteration),
            ..Task::default()
        };
        if task.is_exclusive() || self.view.exclusive_wait(&task).is_some() {
            task.desired_state = TaskState::Ready;
        }
        let is_isolated = isolation::is_needed(self.view.state, &task);
        record.networking = if is_isolated { Networking::Isolated } else { Networking::Attached };
        if is_isolated {
            task.networks.clear();
        }
        // An isolated task is on its node's default network, which must not give it a way out that its own networks do not.
        let has_no_way_out = is_isolated && exposure::has_only_internal_networks(self.view.state, spec);
        record.outside = if has_no_way_out { Outside::CutOff } else { Outside::of(self.view.state) };
        record.certificates = renewal::for_new_task(self.view, &task);
        task.annotations.labels = record.labels();
        self.batch.push(Operation::Create(task.into()));
        self.mark_lost(slot);
    }

    /// Lets a waiting task start if its delay is over, its predecessors have ended, and after a boot its dependencies are ready.
    /// Returns whether it has written the task.
    pub fn start_if_due(&mut self, slot: &Slot<'_>, entry: &Entry<'_>) -> bool {
        if entry.task.desired_state == TaskState::Ready && awaited_restart::has_started_alone(entry) {
            self.edit(entry.task, TaskEdit::SetDesiredState(self.goal()));
            return true;
        }
        let is_due = entry.task.desired_state == TaskState::Ready
            && self.view.has_passed(self.view.clock.created_ms(entry.task), entry.record.delay_ms)
            && !self.has_stopping_task(slot)
            && self.view.exclusive_wait(entry.task).is_none();
        if !is_due {
            return false;
        }
        match boot_order::hold(self.view, entry).map(boot_order::Hold::wait) {
            None => {
                self.edit(entry.task, TaskEdit::SetDesiredState(self.goal()));
                for operation in exclusive::admit(self.view.state, entry.task) {
                    self.batch.push(operation);
                }
                self.mark_lost(slot);
            }
            boot_wait if boot_wait == entry.record.boot_wait => return false,
            boot_wait => self.set_record(entry.task, &Record { boot_wait, ..entry.record.clone() }),
        }
        true
    }

    /// Stops a task, and keeps it as history.
    pub fn retire(&mut self, task: &Task) {
        self.edit(task, TaskEdit::SetDesiredState(TaskState::Shutdown));
    }

    /// Retires a task that has ended or must leave its node, and stores what only this leader's clock can tell. Returns its record.
    pub fn give_up(&mut self, entry: &Entry<'_>) -> Record {
        let view = self.view;
        let task = entry.task;
        let ended_ms = task.status.state.is_terminal().then(|| restart::ended_ms(view, entry));
        let ended_ms = ended_ms.filter(|at_ms| Some(Timestamp(*at_ms)) != task.status.applied_at);
        let ending = if first_start::has_exited_early(view, entry) {
            Ending::ExitedEarly
        } else if self.has_waited_for(task) {
            Ending::Lost
        } else {
            Ending::AsReported
        };
        let succession = match entry.record.succession {
            Succession::Stopped => Succession::Stopped,
            _ if returns::may_await(view, task) => Succession::Awaited,
            _ => Succession::ByPolicy,
        };
        let record = Record { ended_ms, ending, succession, ..entry.record.clone() };
        self.retire(task);
        if record != entry.record {
            self.set_record(task, &record);
        }
        record
    }

    /// Makes a retired task the slot's newest and only wanted one. The change fails if a successor has been assigned meanwhile.
    pub fn take_back(&mut self, slot: &Slot<'_>, task: &Task, record: Record) {
        self.guard();
        for Entry { task: successor, .. } in slot.wanted() {
            let version = Some(successor.meta.version);
            self.batch.push(Operation::Remove { kind: Kind::Task, id: successor.id, version });
        }
        let record = Record { sequence: slot.next_sequence(), ending: Ending::AsReported, ..record };
        // An edit cannot lower the desired state.
        let task = Task { desired_state: traffic::desired_state_on_return(task), ..task.with_labels(record.labels()) };
        self.batch.push(Operation::Update(task.into()));
    }

    /// Stops and deletes all tasks of a slot.
    pub fn remove_slot(&mut self, slot: &Slot<'_>) {
        for entry in slot.entries.iter().filter(|entry| entry.task.desired_state < TaskState::Remove) {
            self.edit(entry.task, TaskEdit::SetDesiredState(TaskState::Remove));
        }
    }

    pub fn set_record(&mut self, task: &Task, record: &Record) {
        self.edit(task, TaskEdit::SetLabels(record.labels()));
    }

    /// As [`Self::set_record`], but the change fails if the task has changed meanwhile, as by its assignment to a node.
    pub fn set_record_if_unchanged(&mut self, task: &Task, record: &Record) {
        self.guard();
        self.batch.push(Operation::Update(task.with_labels(record.labels()).into()));
    }

    /// Sets the state of the update, and appends `note` to its message.
    pub fn set_update_state(&mut self, state: UpdateState, note: &str) {
        let now = Timestamp(self.view.now_ms);
        let status = self.service_mut().update_status.get_or_insert_with(UpdateStatus::default);
        status.state = state;
        status.completed_at = matches!(state, UpdateState::Completed | UpdateState::RollbackCompleted).then_some(now);
        if !status.message.contains(note) {
            let separator = if status.message.is_empty() { "" } else { "; " };
            status.message = format!("{}{separator}{note}", status.message);
        }
    }

    pub fn service_mut(&mut self) -> &mut Service {
        self.service.get_or_insert_with(|| self.view.service.clone())
    }

    /// Adds what must hold for the service to be written.
    pub fn require(&mut self, demands: Vec<Operation>) {
        for demand in demands {
            self.batch.push(demand);
        }
    }

    /// Returns the host name that a slot keeps. Two tasks of a slot that starts first would have one name, so it keeps none.
    fn hostname(&self, slot: &Slot<'_>, spec: &TaskSpec) -> Option<String> {
        let view = self.view;
        if !view.is_bound || view.update_config().order != UpdateOrder::StopFirst {
            return None;
        }
        let next = Task { spec: spec.clone(), ..volumes::sample(view.service, slot.key.number()?) };
        let earlier: Vec<&Task> = slot.entries.iter().rev().map(|entry| entry.task).collect();
        volumes::hostnames::choose(view.state, view.service, &next, &earlier)
    }

    /// Marks the unwanted tasks that the slot has stopped waiting for. A new leader would otherwise wait for them again.
    fn mark_lost(&mut self, slot: &Slot<'_>) {
        for entry in slot.entries.iter().filter(|entry| !entry.task.is_wanted() && entry.record.ending != Ending::Lost)
        {
            if self.has_waited_for(entry.task) {
                self.set_record(entry.task, &Record { ending: Ending::Lost, ..entry.record.clone() });
            }
        }
    }

    /// Whether the service waits for nodes that are down, and the wait for this task has ended.
    fn has_waited_for(&self, task: &Task) -> bool {
        self.view.settings.disconnect_wait_ms > 0 && !task.status.state.is_terminal() && self.view.is_lost(task)
    }

    fn has_stopping_task(&self, slot: &Slot<'_>) -> bool {
        slot.entries.iter().any(|it| self.view.is_stopping(it.task) && !self.view.drains_beside_successor(it.task))
    }

    /// The desired state of a task that should start.
    const fn goal(&self) -> TaskState {
        if self.view.service.spec.mode.is_job() { TaskState::Complete } else { TaskState::Running }
    }

    fn edit(&mut self, task: &Task, edit: TaskEdit) {
        self.guard();
        self.batch.edit(task, edit);
    }

    fn guard(&mut self) {
        if !std::mem::replace(&mut self.is_guarded, true) {
            let id = self.view.service.id;
            let expect = Expect::Version(self.view.service.meta.version);
            self.batch.push(Operation::Require { kind: Kind::Service, id, expect });
        }
    }
}

/// Where the slot has last run with a local volume.
fn data_node(slot: &Slot<'_>) -> Option<NodeId> {
    let has_run = |task: &&Task| {
        let has_volume = task.spec.container().is_some_and(ContainerSpec::has_local_volume);
        has_volume && task.status.state >= TaskState::Starting && task.status.state != TaskState::Rejected
    };
    let last = slot.entries.last()?;
    slot.running().or(Some(last.task)).filter(has_run).and_then(|task| task.node_id).or(last.record.data_node)
}

/// Whether the next task should be with its data. A rebalance asks for the opposite, and a node that rejects the task again
/// and again will not run it.
fn stays(slot: &Slot<'_>, next: &Record) -> bool {
    let is_rejected = slot.entries.last().is_some_and(|last| last.task.status.state == TaskState::Rejected);
    !(slot.wanted().any(|entry| entry.record.rebalance == Rebalance::MustMove)
        || is_rejected && next.restarts.quick_failures >= REJECTIONS)
}

const REJECTIONS: u64 = 5;

/// A copy of `model` keeps the labels that are part of a task.
fn service_annotations(service: &Service, model: Option<&Task>) -> Annotations {
    let mut annotations = Annotations { indices: Default::default(), ..service.spec.annotations.clone() };
    if let Some(model) = model {
        let is_of_task = |key: &str| labels::of_tasks().any(|label| label.has_key(key));
        annotations.labels.retain(|key, _| !is_of_task(key));
        for (key, text) in &model.service_annotations.labels {
            if is_of_task(key) {
                annotations.labels.insert(key.clone(), text.clone());
            }
        }
    }
    annotations.labels.extend(proxy_protocol::note(service, model));
    annotations
}

/// The allocator adds the addresses, and uses the driver options. Those of the spec have no effect.
fn attachment(config: &NetworkAttachmentConfig) -> NetworkAttachment {
    let aliases = config.aliases.clone();
    let driver_options = Default::default();
    NetworkAttachment { network_id: config.target, addresses: Vec::new(), aliases, driver_options }
}
