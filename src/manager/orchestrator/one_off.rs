//! Makes the task of `skep service run` from its service, and removes it when its client or its service is gone.
//!
//! The task counts as a job's that is not restarted. So its node never starts it twice, and no move or backup stops it
//! halfway. Nothing replaces it. The lease is on the leader's steady clock, and begins anew under a new leader.

use std::collections::BTreeMap;
use std::path::Path;

use super::record::{Origin, Record};
use crate::controller::leases::{LeaseTable, StoredLease};
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::https::mounted::{Candidates, TaskCertificate};
use crate::volumes;
use skep_base::types::object::{
    Annotations, ContainerSpec, Driver, HealthConfig, NetworkAttachment, NodeState, RestartCondition, RestartPolicy,
    Runtime, Service, Task, TaskSpec, TaskState, TaskStatus,
};
use skep_base::types::workload::change::TaskEdit;
use skep_base::types::workload::https::{mounted, route};
use skep_base::types::workload::one_off::{DETACHED_LABEL, LABEL, LEASE_MS, Overrides};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, NodeId, ObjectId, Operation, Selector, Status, Timestamp};
use skep_consensus::store::State;

/// The task stands in the service's first slot, whose volumes it mounts. `node` is the one that the client has asked for.
pub fn create(
    state: &State,
    id: ObjectId,
    service: &Service,
    overrides: &Overrides,
    node: Option<NodeId>,
    now_ms: u64,
) -> Result<Task, Status> {
    let first = volumes::sample(service, *volumes::slots(service).start());
    let certificates = certificates(state, service, now_ms)?;
    let origin = if service.spec.mode.is_global() { Origin::GlobalJob } else { Origin::Ordinary };
    let mut labels = Record { origin, certificates, ..Record::default() }.labels();
    labels.insert(LABEL.to_owned(), service.id.to_string());
    let mut service_annotations = Annotations { indices: BTreeMap::new(), ..service.spec.annotations.clone() };
    service_annotations.labels.retain(|key, _| route::name_in(key).is_none());
    let spec = spec(&service.spec.task, overrides)?;
    let timestamp = Timestamp(now_ms);
    let attachment = |network_id| NetworkAttachment { network_id, ..NetworkAttachment::default() };
    let mut task = Task {
        id,
        networks: spec.networks.iter().map(|config| attachment(config.target)).collect(),
        log_driver: spec.log_driver.clone(),
        spec,
        slot: first.slot,
        annotations: Annotations { labels, ..Annotations::default() },
        service_annotations,
        status: TaskStatus {
            timestamp,
            state: TaskState::Pending,
            message: "waiting to be scheduled".to_owned(),
            applied_at: Some(timestamp),
            ..TaskStatus::default()
        },
        desired_state: TaskState::Running,
        job_iteration: Some(0),
        ..Task::default()
    };
    // On another node the command would find an empty volume.
    let place = volumes::place_for(state, &task).filter(|it| it.exists && volumes::claims(state, &task).is_empty());
    task.node_id = node.or(place.map(|place| place.node));
    // The scheduler would choose a preferred node also for a task that has one.
    let preferred_node = if task.node_id.is_none() { last_node(state, &first) } else { None };
    task.annotations.labels.extend(Record { preferred_node, ..Record::default() }.labels());
    Ok(task)
}

/// Makes a new task run its command without a client. Its output goes where that of the service goes.
pub fn detached(state: &State, mut task: Task, service: &Service, overrides: &Overrides) -> Task {
    task.annotations.labels.insert(DETACHED_LABEL.to_owned(), true.to_string());
    task.spec.log_driver.clone_from(&service.spec.task.log_driver);
    task.log_driver = task.spec.log_driver.clone().or_else(|| state.cluster()?.spec.default_log_driver.clone());
    if let Runtime::Container(container) = &mut task.spec.runtime {
        if container.is_host() {
            set_command(container, overrides);
            // A process has no image whose entrypoint an empty word would remove.
            if let Some(words) = &overrides.entrypoint {
                container.command.clone_from(words);
            }
        }
        container.tty = false;
        container.open_stdin = false;
    }
    task
}

pub fn renew(task: &Task) -> Operation {
    let mut renewed = task.clone();
    renewed.annotations.labels.insert(RENEWALS.to_owned(), (renewals(task) + 1).to_string());
    Operation::Update(renewed.into())
}

/// The controller that removes a one-off task when its lease expires, or when its service or its node is gone.
#[derive(Debug, Default)]
pub(super) struct OneOffReaper {
    /// The leases by the id of their task. A renewal raises the number in the label `RENEWALS`.
    leases: LeaseTable<ObjectId, u64>,
    /// The detached tasks that have started. Each counts as renewed until it ends.
    detached: LeaseTable<ObjectId, u64>,
}

impl Controller for OneOffReaper {
    fn rebuild(&mut self, _: &State) {
        *self = Self::default();
    }

    fn found(&mut self, _: &State, tasks: &[&Task]) {
        for task in tasks.iter().filter(|task| task.is_one_off()) {
            self.leases.mark(task.id);
            self.detached.mark(task.id);
        }
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        match change {
            Changed::Task { old, new } => {
                if let Some(task) = new.or(old)
                    && task.is_one_off()
                {
                    self.leases.mark(task.id);
                    self.detached.mark(task.id);
                }
            }
            Changed::Service { new: None, .. } | Changed::Node { .. } => {
                self.leases.mark_all();
                self.detached.mark_all();
            }
            _ => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let now_ms = clock.now_ms();
        let find = |id: ObjectId| state.task(id).filter(|task| task.desired_state < TaskState::Remove);
        let needs_client = |task: &Task| task.awaits_client() || task.status.state < TaskState::Starting;
        let of_client = |id| {
            let task = find(id).filter(|task| needs_client(task))?;
            Some(StoredLease { renewal: renewals(task), is_revoked: is_orphaned(state, task), objects: task })
        };
        let of_detached = |id| {
            let task = find(id).filter(|task| !needs_client(task))?;
            let renewal = if task.status.state.is_terminal() { 0 } else { now_ms };
            // A node that is down may still run the command, and come back.
            let has_node = task.node_id.is_some_and(|id| state.node(id).is_some());
            let has_service = task.owner_id().is_some_and(|id| state.service(id).is_some());
            Some(StoredLease { renewal, is_revoked: !has_node || !has_service, objects: task })
        };
        let remove = |task: &Task, batch: &mut Batch| batch.edit(task, TaskEdit::SetDesiredState(TaskState::Remove));
        self.leases.expire(now_ms, LEASE_MS, batch, of_client, remove);
        self.detached.expire(now_ms, KEEP_ENDED_MS, batch, of_detached, remove);
    }

    fn retry(&mut self) {
        self.leases.retry();
        self.detached.retry();
    }

    fn next_deadline(&self) -> Option<u64> {
        self.leases.next_deadline().into_iter().chain(self.detached.next_deadline()).min()
    }
}

/// Returns whether the task's service was removed, or the node that it was assigned to is down or removed.
fn is_orphaned(state: &State, task: &Task) -> bool {
    let has_service = task.owner_id().is_some_and(|id| state.service(id).is_some());
    let is_down = |id| state.node(id).is_none_or(|node| node.status.state == NodeState::Down);
    let is_lost = task.status.state >= TaskState::Assigned && task.node_id.is_some_and(is_down);
    !has_service || is_lost
}

/// Chooses the certificates that the service mounts. The task does not wait for a missing one, because its client would.
fn certificates(state: &State, service: &Service, now_ms: u64) -> Result<Vec<TaskCertificate>, Status> {
    let Annotations { name, labels, .. } = &service.spec.annotations;
    if !mounted::is_mounted(labels) {
        return Ok(Vec::new());
    }
    let candidates = Candidates::of(state, service, now_ms);
    if let Some(host) = candidates.missing_host(labels) {
        let status = Status::new(Code::FailedPrecondition, format!("{host} has no certificate yet"));
        return Err(status.with_hint(format!("`skep service why {name}` says why")));
    }
    Ok(candidates.for_task(labels))
}

fn spec(own: &TaskSpec, overrides: &Overrides) -> Result<TaskSpec, Status> {
    let mut spec = own.clone();
    let Runtime::Container(container) = &mut spec.runtime else {
        return Err(Status::new(Code::FailedPrecondition, "its tasks are neither containers nor processes"));
    };
    container.healthcheck = Some(HealthConfig { test: vec!["NONE".to_owned()], ..HealthConfig::default() });
    // Proxies such as Traefik choose their backends by the labels of containers.
    container.labels.retain(|key, _| key == STACK_LABEL);
    // A process only keeps the task's environment ready, and the client runs the command beside it as `skep exec` does.
    if !container.is_host() {
        set_command(container, overrides);
    }
    spec.restart =
        Some(RestartPolicy { condition: RestartCondition::None, delay_ms: 0, max_attempts: 0, window_ms: 0 });
    // The output is the client's alone. It may be a whole database.
    spec.log_driver = Some(Driver { name: "none".to_owned(), options: BTreeMap::new() });
    for network in &mut spec.networks {
        network.aliases.clear();
    }
    if let Some(placement) = &mut spec.placement {
        placement.max_replicas = 0;
    }
    // It must fit beside the service on a full node, and must not take the room of an update.
    if let Some(reserved) = spec.resources.as_mut().and_then(|resources| resources.reservations.as_mut()) {
        reserved.nano_cpus = 0;
        reserved.memory_bytes = 0;
    }
    Ok(spec)
}

fn set_command(container: &mut ContainerSpec, overrides: &Overrides) {
    let Overrides { command, entrypoint, node: _ } = overrides;
    // The node expands templates in these fields, and does not for an exec.
    let literal = |text: &str| text.replace("{{", r#"{{"{{"}}"#);
    if let Some(words) = entrypoint {
        // No words would mean the image's entrypoint.
        container.command = if words.is_empty() { vec![String::new()] } else { words.clone() };
    }
    if !overrides.keeps_command() {
        container.args.clone_from(&command.argv);
    }
    for (name, value) in command.env.iter().filter_map(|entry| entry.split_once('=')) {
        container.env.retain(|entry| entry.split('=').next() != Some(name));
        container.env.push(format!("{name}={}", literal(value)));
    }
    if !command.user.is_empty() {
        container.user = literal(&command.user);
    }
    if !command.dir.is_empty() {
        container.dir = literal(&Path::new("/").join(&command.dir).to_string_lossy());
    }
    container.tty = command.terminal.is_some();
    container.open_stdin = true;
}

/// Where the slot of this sample runs or has last run. That node has the image, and the paths that the service mounts.
fn last_node(state: &State, sample: &Task) -> Option<NodeId> {
    let tasks = state.tasks(Selector::Slot(sample.service_id?, sample.slot)).filter(|task| task.was_assigned());
    tasks.max_by_key(|task| (task.is_wanted() && task.is_serving(), task.meta.version))?.node_id
}

fn renewals(task: &Task) -> u64 {
    task.annotations.labels.get(RENEWALS).and_then(|count| count.parse().ok()).unwrap_or(0)
}

const RENEWALS: &str = "skep.renewals";
/// How long the log and the exit code of a detached task stay.
const KEEP_ENDED_MS: u64 = 86_400_000;
