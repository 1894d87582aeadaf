//! Finds the tasks whose volumes have been given names, and has `given` record them. It runs in the scheduler, so that
//! it comes before the assignment of a successor.
//!
//! A task that has started with the request for names reports them in its status. A task from before that has
//! anonymous volumes. So a leader asks each node once to name those of its running tasks. The node renames their
//! directories, which the tasks do not notice.

use std::collections::{BTreeMap, BTreeSet};

use super::given;
use super::surveys::{Inquiries, Question};
use crate::controller::Batch;
use skep_base::types::labels::DISPOSABLE_VOLUMES;
use skep_base::types::object::{Node, NodeState, Task, TaskState};
use skep_base::types::workload::survey::SlotToName;
use skep_base::types::workload::volumes::given::is_given;
use skep_base::types::{NodeId, ObjectId, Selector};
use skep_consensus::store::State;

#[derive(Debug, Default)]
pub struct Learner {
    /// The targets that each task has reported, until the store has them.
    reported: BTreeMap<ObjectId, BTreeSet<String>>,
    /// The nodes whose running tasks may have anonymous volumes.
    unasked: BTreeSet<NodeId>,
    /// The subset of `unasked` that the next call of `learn` looks at.
    due: BTreeSet<NodeId>,
    /// How often each of the `unasked` nodes has failed to name its volumes.
    attempts: BTreeMap<NodeId, u32>,
    /// The tasks that had not begun to run when their node was asked.
    starting: BTreeSet<ObjectId>,
    /// Whether the last call of `learn` has written something.
    has_written: bool,
}

impl Learner {
    /// Notes a task's report. `old` is `None` for a task that a new leader has found.
    pub fn task_changed(&mut self, old: Option<&Task>, new: &Task) {
        let state = new.status.state;
        let Some(node) = new.node_id else { return };
        let has_started = match old {
            None => (TaskState::Assigned..=TaskState::Running).contains(&state) && new.is_wanted(),
            Some(old) => old.status.state < TaskState::Running && state > old.status.state,
        };
        if !has_started {
            return;
        }
        if old.is_none() || state >= TaskState::Running && self.starting.remove(&new.id) {
            self.ask(node);
        }
        if state < TaskState::Starting || state == TaskState::Rejected {
            return;
        }
        let mounts = new.spec.container().into_iter().flat_map(|container| &container.mounts);
        let mut targets: BTreeSet<_> = mounts.filter(|it| is_given(it)).map(|it| it.target.clone()).collect();
        // Stored details are a label. Most tasks have none.
        if !new.annotations.labels.is_empty() {
            targets.extend(new.details().notes.given_volumes);
        }
        if !targets.is_empty() {
            self.reported.entry(new.id).or_default().extend(targets);
        }
    }

    /// Asks a node that was upgraded or has come back.
    pub fn node_changed(&mut self, old: &Node, new: &Node) {
        if old.description != new.description && old.description.feature_level() != new.description.feature_level() {
            self.ask(new.id);
        }
        self.due.extend(self.unasked.get(&new.id));
    }

    /// Asks all nodes again, because the swarm's feature level or its defaults may have changed.
    pub fn swarm_changed(&mut self, state: &State) {
        for node in state.nodes() {
            self.ask(node.id);
        }
    }

    /// Makes the next call of [`Self::learn`] read the answer to this inquiry, if it is one of the learner's.
    pub fn wake(&mut self, inquiry: ObjectId) {
        self.due.extend(self.unasked.get(&NodeId(inquiry.0)));
    }

    pub fn is_due(&self) -> bool {
        !self.due.is_empty() || !self.reported.is_empty() || self.has_written
    }

    /// Returns whether it has added writes to `batch`. The batch must then get no assignments, which would not see these
    /// writes. It never writes twice in a row, so that the assignments cannot starve.
    pub fn learn(&mut self, now_ms: u64, state: &State, inquiries: &mut Inquiries, batch: &mut Batch) -> bool {
        for node in std::mem::take(&mut self.due) {
            self.name_anonymous_volumes(now_ms, state, node, inquiries);
        }
        if std::mem::take(&mut self.has_written) {
            return false;
        }

        let mut noted = BTreeSet::new();
        let mut slots = BTreeSet::new();
        // A report stays until it leads to no write, because the change may fail.
        self.reported.retain(|id, targets| {
            let Some(task) = state.task(*id).filter(|task| is_reachable(state, task)) else { return false };
            if batch.is_full() || slots.contains(&(task.service_id, task.slot)) {
                return true;
            }
            let operations = given::record(state, task, targets, &mut noted);
            if operations.is_empty() {
                return false;
            }
            slots.insert((task.service_id, task.slot));
            for operation in operations {
                batch.push(operation);
            }
            true
        });
        self.has_written = !slots.is_empty();
        self.has_written
    }

    fn ask(&mut self, node: NodeId) {
        self.unasked.insert(node);
        self.due.insert(node);
    }

    /// Asks a node to name the anonymous volumes of its running tasks, or reads its answer.
    fn name_anonymous_volumes(&mut self, now_ms: u64, state: &State, id: NodeId, inquiries: &mut Inquiries) {
        let can_answer = |node: &Node| {
            node.status.state == NodeState::Ready && node.description.feature_level() >= Some(given::LEVEL)
        };
        if !state.node(id).is_some_and(can_answer) {
            return;
        }

        let mut running = BTreeMap::new();
        let mut slots_to_name = BTreeSet::new();
        for task in state.tasks(Selector::Node(id.into())).filter(|task| task.status.state <= TaskState::Running) {
            let Some(service) = given::service_of(state, task) else { continue };
            if !given::wants_names(state, &service.spec) {
                continue;
            }
            if task.status.state < TaskState::Running {
                self.starting.insert(task.id);
                continue;
            }
            let annotations = &service.spec.annotations;
            let disposable = annotations.labels.get(DISPOSABLE_VOLUMES.key).cloned();
            slots_to_name.insert(SlotToName { service: annotations.name.clone(), slot: task.slot, disposable });
            running.insert((&annotations.name, task.slot), task.id);
        }

        let inquiry = ObjectId(id.0);
        if !slots_to_name.is_empty() {
            let question = Question { slots_to_name, nodes: [id].into(), ..Question::default() };
            let Some(answers) = inquiries.answers(now_ms, inquiry, question) else { return };
            // The answer comes from the node's shim, which is upgraded after the daemon. An old shim names nothing.
            let Some(named) = answers.get(&id).and_then(|survey| survey.as_ref()?.named.as_ref()) else {
                // Until then a replaced task loses its data, and the shim usually follows within seconds.
                let attempts = self.attempts.entry(id).or_default();
                *attempts += 1;
                return if *attempts <= QUICK_ATTEMPTS {
                    inquiries.repeat_soon(inquiry, QUICK_PAUSE_MS)
                } else {
                    inquiries.repeat_later(inquiry)
                };
            };
            for volume in named {
                if let Some(task) = running.get(&(&volume.service, volume.slot)) {
                    self.reported.entry(*task).or_default().insert(volume.target.clone());
                }
            }
        }
        self.unasked.remove(&id);
        self.attempts.remove(&id);
        inquiries.forget(inquiry);
    }
}

/// An operator may have released the claims of a lost node, and its tasks must not get them back.
fn is_reachable(state: &State, task: &Task) -> bool {
    task.node_id.and_then(|id| state.node(id)).is_some_and(|node| node.status.state != NodeState::Down)
}

const QUICK_ATTEMPTS: u32 = 300;
const QUICK_PAUSE_MS: u64 = 100;
