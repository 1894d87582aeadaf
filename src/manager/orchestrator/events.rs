//! The lines in the leader's log about workloads: drains, rollbacks, paused updates, failed jobs, tasks killed for memory, and
//! data that a task has left behind.
//!
//! A line is written when its change has been committed, so a refused or repeated proposal writes none. What was so at the
//! beginning of the term is the former leader's to report.

use std::collections::{BTreeMap, BTreeSet};

use log::Level;

use super::jobs::{self, Phase};
use super::restart::Exhausted;
use super::view::{Slot, View};
use crate::base::types::object::{Availability, Node, NodeState, Service, Task, TaskState, UpdateState};
use crate::base::types::{NodeId, ObjectId, Selector, Timestamp};
use crate::consensus::store::State;
use crate::manager::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::manager::scheduler::holds_resources;
use crate::manager::volumes;

/// Takes the lines.
pub type Sink = Box<dyn FnMut(Level, String) + Send>;

/// A controller that writes nothing to the store.
pub struct EventLog {
    sink: Sink,
    /// False until the state that the term begins with has been read.
    has_begun: bool,
    /// The drained nodes, and whether their drain has finished.
    drains: BTreeMap<NodeId, bool>,
    dirty_drains: Dirty<NodeId>,
    setbacks: BTreeMap<ObjectId, (Option<Timestamp>, Setback)>,
    /// The iteration in which each job has last failed.
    failed_jobs: BTreeMap<ObjectId, Option<u64>>,
    /// Jobs, and one of their tasks that has ended or was given up; without a task all slots need a look.
    dirty_jobs: BTreeSet<(ObjectId, Option<ObjectId>)>,
    kills: Kills,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setback {
    Paused,
    RolledBack,
    RollbackPaused,
}

/// Tasks killed for memory in the present interval. The first of each service is named, and the others are counted.
#[derive(Debug, Default)]
struct Kills {
    until_ms: Option<u64>,
    named: BTreeSet<Option<ObjectId>>,
    counted: u64,
    last: String,
}

impl EventLog {
    pub fn new(sink: Sink) -> Self {
        Self {
            sink,
            has_begun: false,
            drains: BTreeMap::new(),
            dirty_drains: Dirty::default(),
            setbacks: BTreeMap::new(),
            failed_jobs: BTreeMap::new(),
            dirty_jobs: BTreeSet::new(),
            kills: Kills::default(),
        }
    }

    /// One that writes to the daemon's log.
    pub fn to_log() -> Self {
        Self::new(Box::new(|level, line| log!(level, "{line}")))
    }

    fn write(&mut self, level: Level, line: String) {
        if self.has_begun {
            (self.sink)(level, line);
        }
    }

    fn node_changed(&mut self, state: &State, node: &Node) {
        let name = &node.description.hostname;
        if node.spec.availability != Availability::Drain {
            if self.drains.remove(&node.id) == Some(false) {
                self.write(Level::Info, format!("the drain of node {name} was cancelled"));
            }
            return;
        }
        if !self.drains.contains_key(&node.id) {
            let count = remaining(state, node).count();
            let tasks = if count == 1 { "task" } else { "tasks" };
            self.write(Level::Info, format!("draining node {name}, which has {count} {tasks}"));
            self.drains.insert(node.id, count == 0 && !self.has_begun);
        }
        self.dirty_drains.mark(node.id);
    }

    fn service_changed(&mut self, service: &Service) {
        let Some(status) = &service.update_status else { return };
        let setback = match status.state {
            UpdateState::Paused => Setback::Paused,
            UpdateState::RollbackStarted | UpdateState::RollbackCompleted => Setback::RolledBack,
            UpdateState::RollbackPaused => Setback::RollbackPaused,
            UpdateState::Unknown | UpdateState::Updating | UpdateState::Completed => return,
        };
        if self.setbacks.insert(service.id, (status.started_at, setback)) == Some((status.started_at, setback)) {
            return;
        }
        let name = &service.spec.annotations.name;
        // An automatic rollback forgets the failed spec.
        if setback == Setback::RolledBack && service.previous_spec.is_some() {
            self.write(Level::Info, format!("service {name}: rolling back to its previous spec, as requested"));
        } else {
            self.write(Level::Warn, format!("service {name}: {}", status.message));
        }
    }

    fn task_changed(&mut self, state: &State, old: Option<&Task>, new: &Task) {
        self.dirty_drains.extend(new.node_id.filter(|node| self.drains.get(node) == Some(&false)));
        let is_over = new.status.state > TaskState::Complete || !new.is_wanted();
        if new.job_iteration.is_some() && is_over {
            self.dirty_jobs.extend(new.service_id.map(|job| (job, Some(new.id))));
        }
        let is_assignment = old.is_some_and(|old| old.node_id.is_none()) && new.node_id.is_some();
        if let Some(left) = is_assignment.then(|| volumes::left_behind(state, new)).flatten() {
            self.write(Level::Warn, format!("{}: {left}", describe(state, new)));
        }
        if new.was_out_of_memory() && !old.is_some_and(|old| old.was_out_of_memory()) {
            if self.kills.named.len() < NAMED_KILLS && self.kills.named.insert(new.service_id) {
                self.write(Level::Warn, format!("{} was {}", describe(state, new), new.status.error));
            } else {
                (self.kills.counted, self.kills.last) = (self.kills.counted + 1, describe(state, new));
            }
        }
    }

    /// A job with a slot that has no restart left cannot complete, although its other slots may still run.
    fn look_at_job(&mut self, clock: &Clock, state: &State, job: &Service, task: Option<ObjectId>) {
        let iteration = job.job_status.map(|status| status.iteration);
        if self.failed_jobs.get(&job.id) == Some(&iteration) {
            return;
        }
        let view = View::at(clock, state, job);
        let slots: Vec<Slot<'_>> = match task {
            Some(task) => state.task(task).map(|task| view.slot_of(task)).into_iter().collect(),
            None => view.slots().into_values().collect(),
        };
        let failure = slots.iter().find_map(|slot| match jobs::phase(&view, slot) {
            Phase::Failed(entry, why) => Some((entry.task, why)),
            _ => None,
        });
        let Some((task, why)) = failure else { return };
        let ending = match &task.status.error {
            error if task.status.state.is_terminal() && !error.is_empty() => format!("failed: {error}"),
            _ if view.is_unreachable(task) => "was lost with its node".to_owned(),
            _ => "was stopped".to_owned(),
        };
        let rule = match why {
            Exhausted::Condition => "its restart condition allows no other",
            Exhausted::Attempts(_) => "its restarts are used up",
        };
        self.failed_jobs.insert(job.id, iteration);
        let (name, task) = (&job.spec.annotations.name, describe(state, task));
        self.write(Level::Warn, format!("job {name} has failed: {task} {ending}; {rule}"));
    }

    fn sum_up_kills(&mut self, now_ms: u64) {
        if self.kills.until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
            let Kills { named, counted, last, .. } = std::mem::take(&mut self.kills);
            if counted > 0 {
                let tasks = if counted == 1 { "task was" } else { "tasks were" };
                let line = format!("{counted} more {tasks} killed for memory within a minute; the last was {last}");
                self.write(Level::Warn, line);
                // While the kills go on, one line in each interval is enough.
                self.kills.named = named;
            }
        }
        if !self.kills.named.is_empty() {
            self.kills.until_ms.get_or_insert(now_ms + KILL_INTERVAL_MS);
        }
    }
}

impl Controller for EventLog {
    fn rebuild(&mut self, state: &State) {
        self.drains.retain(|id, _| state.node(*id).is_some());
        self.setbacks.retain(|id, _| state.service(*id).is_some());
        self.failed_jobs.retain(|id, _| state.service(*id).is_some());
        state.nodes().for_each(|node| self.node_changed(state, node));
        state.services().for_each(|service| self.service_changed(service));
        self.dirty_jobs.extend(state.services().filter(|it| it.spec.mode.is_job()).map(|job| (job.id, None)));
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        match change {
            Changed::Node { new: Some(node), .. } => self.node_changed(state, node),
            Changed::Node { old: Some(node), new: None } => _ = self.drains.remove(&node.id),
            Changed::Service { new: Some(service), .. } => self.service_changed(service),
            Changed::Service { old: Some(service), new: None } => {
                self.setbacks.remove(&service.id);
                self.failed_jobs.remove(&service.id);
            }
            Changed::Task { old, new: Some(new) } => self.task_changed(state, old, new),
            _ => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        for (job, task) in std::mem::take(&mut self.dirty_jobs) {
            if let Some(job) = state.service(job) {
                self.look_at_job(clock, state, job, task);
            }
        }
        self.has_begun = true;
        self.dirty_drains.drain(clock.now_ms(), batch, |id, _| {
            let (node, is_finished) = state.node(id).zip(self.drains.get_mut(&id))?;
            if !*is_finished && remaining(state, node).next().is_none() {
                *is_finished = true;
                (self.sink)(Level::Info, format!("node {} is drained", node.description.hostname));
            }
            None
        });
        self.sum_up_kills(clock.now_ms());
    }

    fn retry(&mut self) {}

    fn next_deadline(&self) -> Option<u64> {
        let has_new_kills = !self.kills.named.is_empty() && self.kills.until_ms.is_none();
        if !self.has_begun || !self.dirty_jobs.is_empty() || has_new_kills {
            return Some(0);
        }
        self.dirty_drains.next_deadline().or(self.kills.until_ms)
    }
}

/// The tasks that a drain waits for. A node that is down cannot report that its tasks have stopped.
fn remaining<'a>(state: &'a State, node: &Node) -> impl Iterator<Item = &'a Task> + use<'a> {
    let is_down = node.status.state == NodeState::Down;
    let tasks = state.tasks(Selector::Node(node.id.into()));
    tasks.filter(move |task| task.service_id.is_some() && holds_resources(task) && (task.is_wanted() || !is_down))
}

fn describe(state: &State, task: &Task) -> String {
    let node = task.node_id.and_then(|id| state.node(id));
    let place = node.map(|node| format!(" on {}", node.description.hostname)).unwrap_or_default();
    format!("task {}{place}", task.full_name())
}

const KILL_INTERVAL_MS: u64 = 60_000;
/// Services whose first kill in an interval gets a line of its own.
const NAMED_KILLS: usize = 10;
