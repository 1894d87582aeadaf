//! Checks the reports that nodes send about their full disks and their failed checks, and removes those of a node
//! that was removed.

use crate::controller::{Batch, Changed, Clock, Controller};
use crate::records::{self, Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::record::Record as _;
use skep_base::types::workload::checkup::Checkup;
use skep_base::types::workload::disk::DiskReport;
use skep_base::types::{Code, NodeId, Status};
use skep_consensus::store::State;

impl Rules for DiskReport {
    const NOUN: &'static str = "disk report";
    const LIMIT: Limit = Limit { count: 1000, bytes: 16 << 10, hint: "free space on the nodes" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { node: _, full: _ } = &self;
        self
    }

    fn check_report(_: &State, node: NodeId, _: Option<&Self>, new: &Self) -> Result<(), Status> {
        check_sender(node, new.node)
    }

    fn is_empty_report(&self) -> bool {
        self.full.is_empty()
    }
}

impl Rules for Checkup {
    const NOUN: &'static str = "checkup";
    const LIMIT: Limit = Limit { count: 1000, bytes: 8 << 10, hint: "mend what `skep doctor --all` finds" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { node: _, instance: _, failed: _ } = &self;
        self
    }

    fn check_report(_: &State, node: NodeId, _: Option<&Self>, new: &Self) -> Result<(), Status> {
        check_sender(node, new.node)
    }

    fn is_empty_report(&self) -> bool {
        self.failed.is_empty()
    }
}

/// The controller that removes the reports of nodes that no longer exist.
#[derive(Debug, Default)]
pub struct ReportReaper {
    is_dirty: bool,
}

impl Controller for ReportReaper {
    fn rebuild(&mut self, state: &State) {
        self.is_dirty =
            [DiskReport::KIND, Checkup::KIND].into_iter().any(|kind| records::of_kind(state, kind).next().is_some());
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        self.is_dirty |= match change {
            Changed::Node { new: None, .. } => true,
            // A new report may have been on its way while its node was removed.
            Changed::Record { old: None, new: Some(new) } => new.is::<DiskReport>() || new.is::<Checkup>(),
            _ => false,
        };
    }

    fn reconcile(&mut self, _: &Clock, state: &State, batch: &mut Batch) {
        if !std::mem::take(&mut self.is_dirty) {
            return;
        }
        remove_orphans(state, batch, |report: &DiskReport| report.node);
        remove_orphans(state, batch, |report: &Checkup| report.node);
    }

    fn retry(&mut self) {
        self.is_dirty = true;
    }

    fn next_deadline(&self) -> Option<u64> {
        self.is_dirty.then_some(0)
    }
}

fn check_sender(sender: NodeId, subject: NodeId) -> Result<(), Status> {
    if sender != subject {
        return Err(Status::new(Code::PermissionDenied, "a node can report only of itself"));
    }
    Ok(())
}

fn remove_orphans<R: Rules>(state: &State, batch: &mut Batch, node_of: impl Fn(&R) -> NodeId) {
    for report in records::list::<R>(state) {
        if state.node(node_of(&report)).is_none()
            && let Some(removal) = records::remove::<R>(state, &report.key())
        {
            batch.push(removal);
        }
    }
}
