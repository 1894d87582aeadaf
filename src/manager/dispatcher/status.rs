//! Writes the task statuses that nodes report, many in one change.
//!
//! A report is not answered with its outcome. The node repeats a status until its assignments show it, so a report that is
//! dropped here, or lost with a leader, costs only time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::controller::{Batch, Changed, Clock, Controller};
use skep_base::sys::metrics::Gauge;
use skep_base::types::object::TaskState;
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::wire::StatusBatch;
use skep_base::types::{Code, NodeId, ObjectId, Status};
use skep_consensus::store::State;

/// Statuses that wait to be written: one for each task at most, so the store bounds it. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct StatusInbox {
    waiting: Arc<Mutex<BTreeMap<ObjectId, DetailedStatus>>>,
    depth: Gauge,
}

impl StatusInbox {
    pub fn new(depth: Gauge) -> Self {
        Self { waiting: Arc::default(), depth }
    }

    /// Takes a node's report on the leader `here`. A status of another node's task refuses all of it.
    pub fn accept(&self, state: &State, here: NodeId, node: NodeId, report: StatusBatch) -> Result<(), Status> {
        let mut accepted = Vec::new();
        for (id, mut reported) in report.into_statuses() {
            let status = &mut reported.status;
            // It may have been reaped meanwhile.
            let Some(task) = state.task(id) else { continue };
            if task.node_id != Some(node) || task.status.state < TaskState::Assigned {
                return Err(Status::new(Code::PermissionDenied, format!("task {id} is not assigned to node {node}")));
            }
            if !(TaskState::Accepted..=TaskState::Rejected).contains(&status.state) || status.ports.len() > MAX_PORTS {
                return Err(Status::new(
                    Code::InvalidArgument,
                    format!("a node cannot report this status of task {id}"),
                ));
            }
            status.applied_by = Some(here);
            accepted.push((id, reported.bounded()));
        }
        let mut waiting = self.lock();
        for (id, reported) in accepted {
            if waiting.get(&id).is_none_or(|earlier| earlier.status.state <= reported.status.state) {
                waiting.insert(id, reported);
            }
        }
        self.depth.set(waiting.len() as u64);
        Ok(())
    }

    /// Drops what waits, at the end of a term.
    pub fn clear(&self) {
        self.lock().clear();
        self.depth.set(0);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectId, DetailedStatus>> {
        self.waiting.lock().expect("no code panics while it holds this lock")
    }
}

/// The controller that empties a [`StatusInbox`].
#[derive(Debug)]
pub struct StatusWriter {
    inbox: StatusInbox,
    /// The task that was written last. The next batch goes on from there, so that no task starves.
    last: ObjectId,
}

impl StatusWriter {
    pub const fn new(inbox: StatusInbox) -> Self {
        Self { inbox, last: ObjectId(0) }
    }
}

impl Controller for StatusWriter {
    fn rebuild(&mut self, _: &State) {}

    fn changed(&mut self, _: &State, _: Changed<'_>) {}

    fn reconcile(&mut self, _: &Clock, state: &State, batch: &mut Batch) {
        let mut waiting = self.inbox.lock();
        while !batch.is_full()
            && let Some(id) = waiting.range(self.last..).next().or(waiting.first_key_value()).map(|(id, _)| *id)
        {
            self.last = id;
            let (Some(reported), Some(task)) = (waiting.remove(&id), state.task(id)) else { continue };
            let status = &reported.status;
            let is_known = (task.status.state, task.status.timestamp) == (status.state, status.timestamp);
            if !is_known && status.state >= task.status.state && !task.status.state.is_terminal() {
                batch.edit(task, reported.into_edit(task));
            }
        }
        self.inbox.depth.set(waiting.len() as u64);
    }

    fn retry(&mut self) {}

    fn next_deadline(&self) -> Option<u64> {
        (!self.inbox.lock().is_empty()).then_some(0)
    }
}

/// A service has at most as many.
const MAX_PORTS: usize = 256;
