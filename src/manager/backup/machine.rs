//! The backup controller. It runs a [`Pass`] whenever something may be due, and keeps the memory between passes. It
//! performs the effects of a pass only after the pass's writes were committed.

use std::collections::{BTreeMap, BTreeSet};

use super::jobs::Active;
use super::pass::Pass;
use super::{coverage, dumps};
use crate::constraint::is_described;
use crate::controller::{Batch, Changed, Clock, Controller};
use skep_base::types::object::{Node, Task, TaskState};
use skep_base::types::workload::backup::coverage::Covered;
use skep_base::types::workload::backup::order::{Event, Order, Reply};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, BackupState, Cause, Fault};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{NodeId, Revision};
use skep_consensus::store::State;

/// Runs the controller's jobs on the nodes. No method blocks.
pub trait JobRunner: Send {
    /// Starts a job on a node. The job ends with [`Event::Ended`], unless it is cancelled.
    fn start(&mut self, id: u64, node: NodeId, order: Order);

    /// Answers the job's last event.
    fn reply(&mut self, id: u64, reply: Reply);

    /// Closes the job's stream, which ends the job. The controller also calls this for a job that has already ended.
    fn cancel(&mut self, id: u64);

    /// Returns the events that have arrived since the last call, each with the id of its job.
    fn take_events(&mut self) -> Vec<(u64, Event)>;

    fn has_events(&self) -> bool;
}

/// The leader's controller for backups, checks and the removal of old copies.
pub struct Backups {
    here: NodeId,
    runner: Box<dyn JobRunner>,
    memory: Memory,
    /// The pass whose writes are being committed, if any. The `Memory` is the one from before the pass, and is restored
    /// if the commit fails. The effects are performed if the commit succeeds.
    pending: Option<(Memory, Vec<Effect>)>,
    /// The cached result of `coverage`. It is `None` after a change that may alter that result.
    covered: Option<Vec<Covered>>,
    is_enabled: bool,
    has_new_settings: bool,
    /// When the next pass is due, on the monotonic clock.
    wake_ms: Option<u64>,
}

/// The controller's in-memory state, which is not replicated. A new leader begins with an empty one. Times are on the
/// monotonic clock, unless a field says otherwise.
#[derive(Clone, Debug, Default)]
pub(super) struct Memory {
    /// The jobs that are under way, by id.
    pub jobs: BTreeMap<u64, Active>,
    pub jobs_begun: u64,
    /// The parts whose old copies are due for removal. Each maps to the node that made the part's newest copy, which
    /// also runs the removal.
    pub to_forget: BTreeMap<Part, NodeId>,
    /// The nodes that must wait before they get another job, because their last job has hit a temporary problem.
    pub node_delays: BTreeMap<NodeId, NodeDelay>,
    /// For each part, the nodes on which its check or the swarm's backup has failed. Any manager can run those jobs, so
    /// the next attempt goes to another node.
    pub passed_over: BTreeMap<Part, FailedNodes>,
    /// The parts whose first backup was abandoned a moment ago, so that its node may still be creating the repository.
    pub creations: BTreeMap<Part, Creation>,
    /// When the first dump of a part last found its database unready.
    pub unready_at_ms: BTreeMap<Part, u64>,
    /// When the swarm is next compared with its last copy.
    pub compare_at_ms: u64,
    /// When the controller first saw that the swarm differs from its last copy. It is `None` while they are the same.
    pub differs_since_ms: Option<u64>,
    /// The store version of the newest `BackupRequest` that the controller has seen.
    pub newest_request: Revision,
    /// When the controller first saw the newest request.
    pub newest_request_seen_ms: u64,
    /// When the settings last changed, on the wall clock. A backup that failed before that change is retried at once.
    pub settings_changed_ms: u64,
}

/// Delays the next job of a node that was busy, not connected, or starting its tasks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeDelay {
    /// The time on the monotonic clock before which the node gets no job.
    pub until_ms: u64,
    /// How many of the node's jobs in a row were delayed.
    pub count: u32,
}

/// A `restic init` that may still be running. A node never interrupts one, because that could leave a key without a
/// repository. A second one on another node would write a second key, and the repository would then not open.
#[derive(Clone, Copy, Debug)]
pub(super) struct Creation {
    pub node: NodeId,
    /// The time on the monotonic clock by which it has ended.
    pub until_ms: u64,
}

/// The nodes on which a job has failed, so that the job is tried on another node.
#[derive(Clone, Debug, Default)]
pub(super) struct FailedNodes {
    pub nodes: BTreeSet<NodeId>,
    /// The fault that is reported once no node is left to try.
    pub fault: Fault,
}

impl FailedNodes {
    /// Notes that the job has failed on `node`. The first fault is the one to report. The exception is a missing
    /// restic: any other fault tells the user more, and is reported instead.
    pub fn add(&mut self, node: NodeId, fault: Fault) {
        let says_more = self.fault.cause == Cause::NoRestic && fault.cause != Cause::NoRestic;
        if self.nodes.is_empty() || says_more {
            self.fault = fault;
        }
        self.nodes.insert(node);
    }
}

/// An action that a pass asks for. The `u64` is the id of a job.
#[derive(Debug)]
pub(super) enum Effect {
    Start(u64, NodeId, Box<Order>),
    Reply(u64, Reply),
    Cancel(u64),
    Log { is_fault: bool, text: String },
}

impl Backups {
    /// Creates the controller. `here` is the leader's own node.
    pub fn new(here: NodeId, runner: Box<dyn JobRunner>) -> Self {
        Self {
            here,
            runner,
            memory: Memory::default(),
            pending: None,
            covered: None,
            is_enabled: false,
            has_new_settings: false,
            wake_ms: None,
        }
    }

    /// Whether a change of a task requires a new pass. Only tasks with mounts matter. Such a task requires a pass when
    /// it starts or stops running, and on any change while a backup job runs on its node.
    fn is_affected_by_task(&self, old: Option<&Task>, new: Option<&Task>) -> bool {
        let Some(task) = new.or(old) else { return false };
        let has_mounts = task.spec.container().is_some_and(|container| !container.mounts.is_empty());
        let has_job_on_node = self.memory.jobs.values().any(|job| Some(job.node) == task.node_id);
        let was_running = old.is_some_and(|task| task.status.state == TaskState::Running);
        let is_running = new.is_some_and(|task| task.status.state == TaskState::Running);
        has_mounts && (has_job_on_node || was_running != is_running)
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Start(id, node, order) => self.runner.start(id, node, *order),
                Effect::Reply(id, reply) => self.runner.reply(id, reply),
                Effect::Cancel(id) => self.runner.cancel(id),
                Effect::Log { is_fault: true, text } => warn!("{text}"),
                Effect::Log { is_fault: false, text } => info!("{text}"),
            }
        }
    }
}

impl Controller for Backups {
    /// Drops the cached coverage and schedules a pass. Running jobs continue. Missed store events do no harm, because
    /// each pass compares the jobs with the whole store.
    fn rebuild(&mut self, state: &State) {
        self.is_enabled = super::settings(state).is_some();
        self.covered = None;
        self.wake_ms = Some(0);
    }

    /// Schedules a pass if a change concerns the backups, and drops the cached coverage if it may be stale.
    fn changed(&mut self, state: &State, change: Changed<'_>) {
        // Find out whether the change needs a pass by itself.
        let needs_pass = match change {
            Changed::Record { old, new } => {
                let Some(record) = new.or(old) else { return };
                if record.is::<BackupSettings>() {
                    self.has_new_settings = true;
                    self.rebuild(state);
                    return;
                }
                record.is::<BackupState>() || record.is::<BackupRequest>() || new.is_some_and(dumps::is_unanswered)
            }
            Changed::Task { old, new } => self.is_enabled && self.is_affected_by_task(old, new),
            _ => false,
        };
        if needs_pass {
            self.wake_ms = Some(0);
        }

        if self.is_enabled && may_alter_coverage(change) {
            self.covered = None;
            self.wake_ms = Some(0);
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        // The previous pass was committed: after a failed commit, `retry` would have cleared `pending`.
        if let Some((_, effects)) = self.pending.take() {
            self.perform(effects);
        }

        // Put what has happened since the previous pass into the memory.
        for (id, event) in self.runner.take_events() {
            if let Some(job) = self.memory.jobs.get_mut(&id) {
                job.events.push(event);
            }
        }
        if self.has_new_settings {
            self.has_new_settings = false;
            self.memory.settings_changed_ms = clock.wall_ms();
        }

        // Run the pass. The memory is copied first, so that a failed commit can be undone.
        let memory_before_pass = self.memory.clone();
        let is_enabled = self.is_enabled;
        let covered = self.covered.get_or_insert_with(|| if is_enabled { coverage(state) } else { Vec::new() });
        let (effects, wake_ms) = Pass::new(self.here, clock, state, covered, &mut self.memory).run(batch);

        // If the pass has written something, its effects must wait for the commit.
        if batch.is_empty() {
            self.wake_ms = wake_ms;
            self.perform(effects);
        } else {
            self.pending = Some((memory_before_pass, effects));
            self.wake_ms = Some(0);
        }
    }

    /// Brings a scheduled pass forward to now, because its time may have been computed from the old wall clock.
    fn clock_stepped(&mut self, _: &State) {
        if self.wake_ms.is_some() {
            self.wake_ms = Some(0);
        }
    }

    /// Undoes the pass whose commit has failed: restores the memory from before the pass, and drops its effects.
    fn retry(&mut self) {
        if let Some((memory_before_pass, _effects)) = self.pending.take() {
            self.memory = memory_before_pass;
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        if self.runner.has_events() { Some(0) } else { self.wake_ms }
    }
}

/// Whether the result of `coverage` may be different after this change.
fn may_alter_coverage(change: Changed<'_>) -> bool {
    match change {
        Changed::Service { old, new } => old.map(|service| &service.spec) != new.map(|service| &service.spec),
        Changed::Node { old, new } => old.map(essentials) != new.map(essentials),
        // A part is saved daily instead of hourly if its last backups were slow, so the coverage depends on `cost`.
        Changed::Record { old: Some(old), new: Some(new) } if new.is::<BackupState>() => {
            let old_cost = old.decode::<BackupState>().map(|state| state.cost());
            let new_cost = new.decode::<BackupState>().map(|state| state.cost());
            old_cost != new_cost
        }
        Changed::Record { old, new } => new.or(old).is_some_and(|record| record.is::<Claim>()),
        Changed::Task { .. } | Changed::Network { .. } | Changed::Cluster => false,
    }
}

/// Returns the fields of a node that backups depend on.
fn essentials(node: &Node) -> impl PartialEq {
    (node.status.state, node.role, is_described(node), node.description.hostname.clone())
}
