//! Corrects a stale copy of the store with what this node sees of itself.
//!
//! While the swarm cannot store changes, the reports of a manager's own node do not reach the store.
//! The manager applies those reports to a private copy of the store instead. `control::findings` then reads that copy.

use std::collections::{BTreeMap, BTreeSet};

use crate::records;
use skep_base::sys::order::Order as _;
use skep_base::types::finding::{Judgement, SiteState};
use skep_base::types::object::{Task, TaskState};
use skep_base::types::record::Record as _;
use skep_base::types::workload::disk::DiskReport;
use skep_base::types::workload::https::entry::{EntryReport, FloatingState};
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::{Change, ChangeId, NodeId, ObjectId, Operation, Selector, Timestamp};
use skep_consensus::store::State;

/// The reports that a node would send to the leader now.
#[derive(Debug, Default)]
pub struct OwnFacts {
    pub node: NodeId,
    /// The status of each task on the node, by the task's id.
    pub statuses: BTreeMap<ObjectId, DetailedStatus>,
    /// The report about HTTPS. It is `None` unless the node is an entry node.
    pub entry: Option<EntryReport>,
    /// The report about the disks. It is `None` before the first measurement.
    pub disks: Option<DiskReport>,
}

impl OwnFacts {
    /// Returns `state` with this node's reports applied to it.
    /// The result is only for reading: never derive a write from it.
    pub fn applied_to(&self, mut state: State, now: Timestamp) -> State {
        let mut operations = self.task_updates(&state, now);
        for report in self.entry_updates(&state) {
            operations.extend(records::put_admitted(&state, &report));
        }
        if let Some(disks) = &self.disks {
            if disks.full.is_empty() {
                operations.extend(records::remove::<DiskReport>(&state, &disks.key()));
            } else {
                operations.extend(records::put_admitted(&state, disks));
            }
        }

        // Apply each operation as a separate change. One large change could exceed the size limit, and one refused
        // operation would discard all the other operations.
        for (number, operation) in operations.into_iter().enumerate() {
            let id = ChangeId(u128::MAX - number as u128);
            let change = Change { id, after: state.revision(), time: now, term: None, operations: vec![operation] };
            let term = state.applied().term;
            state.apply_change(change, term);
        }
        state
    }

    /// Changes each site that is `Up` to `Unknown`, unless this node can confirm that the site is up.
    ///
    /// The node can confirm a site if its own proxy works, and it runs a task of the site's service.
    pub fn doubt_sites(&self, state: &State, judgement: &mut Judgement) {
        let proxy_serves = self.entry.as_ref().is_some_and(|entry| entry.fault.is_none());
        let running = state.tasks(Selector::Node(self.node.into())).filter(|task| self.sees_running(task));
        let services: BTreeSet<&str> = running.map(|task| task.service_annotations.name.as_str()).collect();
        for site in &mut judgement.sites {
            let is_confirmed = proxy_serves && services.contains(site.service.as_str());
            if site.state == SiteState::Up && !is_confirmed {
                site.state = SiteState::Unknown;
            }
        }
        judgement.sites.order_by_key(|site| site.state);
    }

    /// Returns the reports about HTTPS that must replace stored ones.
    fn entry_updates(&self, state: &State) -> Vec<EntryReport> {
        let Some(own) = &self.entry else { return Vec::new() };
        let holds_address = |report: &EntryReport| matches!(report.floating, Some(FloatingState::Holding { .. }));
        let mut own = own.clone();
        let mut updates = Vec::new();
        for stored in records::list::<EntryReport>(state) {
            if stored.node == own.node {
                // A node that has booted alone follows the settings that it had, but has no revision for them.
                own.applied = own.applied.max(stored.applied);
            } else if holds_address(&own) && holds_address(&stored) {
                // This node has taken over the floating address since that report.
                updates.push(EntryReport { floating: Some(FloatingState::Standby), ..stored });
            }
        }
        updates.push(own);
        updates
    }

    /// Returns an update for each task of this node whose stored status is out of date.
    fn task_updates(&self, state: &State, now: Timestamp) -> Vec<Operation> {
        let mut operations = Vec::new();
        for task in state.tasks(Selector::Node(self.node.into())) {
            let Some(current) = self.statuses.get(&task.id) else { continue };
            let current = current.clone().bounded();
            // Compare the process too. If a task restarts in place, only its process changes.
            let has_changed = current.status.state != task.status.state
                || current.status.error != task.status.error
                || current.status.container != task.status.container;
            if has_changed {
                let edited = current.into_edit(task).applied_to(task, now);
                operations.extend(edited.map(|task| Operation::Update(task.into())));
            }
        }
        operations
    }

    /// Returns whether this node sees the task running without an error.
    fn sees_running(&self, task: &Task) -> bool {
        let Some(own) = self.statuses.get(&task.id) else { return false };
        own.status.state == TaskState::Running && own.status.error.is_empty()
    }
}
