//! What a node sees of itself beats a stale store.
//!
//! A manager that can store nothing applies its own node's reports to a private copy of the state. The usual judges read that.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::sys::order::Order as _;
use crate::base::types::finding::{Judgement, SiteState};
use crate::base::types::object::{Task, TaskState};
use crate::base::types::record::Record as _;
use crate::base::types::workload::disk::DiskReport;
use crate::base::types::workload::https::entry::EntryReport;
use crate::base::types::workload::status::DetailedStatus;
use crate::base::types::{Change, ChangeId, NodeId, ObjectId, Operation, Selector, Timestamp};
use crate::consensus::store::State;
use crate::manager::records;

/// The reports that a node would send now.
#[derive(Debug, Default)]
pub struct OwnFacts {
    pub node: NodeId,
    pub statuses: BTreeMap<ObjectId, DetailedStatus>,
    /// `None` unless it is an entry node.
    pub entry: Option<EntryReport>,
    /// `None` before the first measurement.
    pub disks: Option<DiskReport>,
}

impl OwnFacts {
    /// Returns the state as it would be with these reports. It is only for reading: no change may be derived from it.
    pub fn applied_to(&self, mut state: State, now: Timestamp) -> State {
        let mut operations = Vec::new();
        for task in state.tasks(Selector::Node(self.node.into())) {
            let Some(own) = self.statuses.get(&task.id).cloned().map(DetailedStatus::bounded) else { continue };
            // A restart in place changes only the process.
            let has_other_process = own.status.container != task.status.container;
            if own.status.state != task.status.state || own.status.error != task.status.error || has_other_process {
                let edited = own.into_edit(task, state.feature_level()).applied_to(task, now);
                operations.extend(edited.map(|task| Operation::Update(task.into())));
            }
        }
        if let Some(entry) = &self.entry
            && records::get::<EntryReport>(&state, &entry.key()).as_ref() != Some(entry)
        {
            operations.extend(records::put_admitted(&state, entry));
        }
        match &self.disks {
            Some(disks) if disks.full.is_empty() => {
                operations.extend(records::remove::<DiskReport>(&state, &disks.key()))
            }
            Some(disks) => operations.extend(records::put_admitted(&state, disks)),
            None => {}
        }
        // Each goes alone, because the size of a change is limited, and one refusal must not hide the other facts.
        for (number, operation) in operations.into_iter().enumerate() {
            let id = ChangeId(u128::MAX - number as u128);
            let change = Change { id, after: state.revision(), time: now, term: None, operations: vec![operation] };
            let term = state.applied().term;
            state.apply_change(change, term);
        }
        state
    }

    /// Leaves a site up only if this node's proxy serves, and one of its own tasks of that site runs.
    pub fn doubt_sites(&self, state: &State, judgement: &mut Judgement) {
        let serves = self.entry.as_ref().is_some_and(|entry| entry.fault.is_none());
        let runs = |task: &&Task| {
            let own = self.statuses.get(&task.id);
            own.is_some_and(|own| own.status.state == TaskState::Running && own.status.error.is_empty())
        };
        let running = state.tasks(Selector::Node(self.node.into())).filter(runs);
        let services: BTreeSet<&str> = running.map(|task| task.service_annotations.name.as_str()).collect();
        for site in &mut judgement.sites {
            let is_seen = serves && services.contains(site.service.as_str());
            if site.state == SiteState::Up && !is_seen {
                site.state = SiteState::Unknown;
            }
        }
        judgement.sites.order_by_key(|site| site.state);
    }
}
