//! Checks the reports that entry nodes write, and removes those of nodes that are no longer entry nodes.

use crate::controller::{Batch, Changed, Clock, Controller};
use crate::records::{self, Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::record::Record as _;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::{Code, NodeId, Status};
use skep_consensus::store::State;

impl Rules for EntryReport {
    const NOUN: &'static str = "entry report";
    const LIMIT: Limit =
        Limit { count: 1000, bytes: 256 << 10, hint: "select fewer entry nodes, and remove the nodes that are gone" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    /// Returns the report unchanged, because it holds no secret.
    fn redacted(self) -> Self {
        // Every field is listed, so that a new field does not compile until somebody decides whether it is secret.
        let Self {
            node: _,
            applied: _,
            busy: _,
            fault: _,
            version: _,
            has_lossy_reloads: _,
            prefers_http1: _,
            backend_faults: _,
            unproven_backends: _,
            working_schemes: _,
            refused_certificates: _,
            floating: _,
            probes: _,
            failing_routes: _,
            excused_routes: _,
            unchecked_routes: _,
            stuck_proxies: _,
            level: _,
            lacks_compression: _,
            lacks_lua: _,
            login_faults: _,
            visits: _,
            omits_visits: _,
            withheld_tasks: _,
        } = &self;
        self
    }

    fn check_report(state: &State, node: NodeId, _: Option<&Self>, new: &Self) -> Result<(), Status> {
        if new.node != node {
            return Err(Status::new(Code::PermissionDenied, "a node can report only of itself"));
        }
        if !is_entry(state, node) {
            return Err(Status::new(Code::FailedPrecondition, "this node is no entry node"));
        }
        Ok(())
    }
}

/// The controller that removes the report of a node that is gone, or is no longer an entry node.
#[derive(Debug, Default)]
pub struct ReportReaper {
    is_dirty: bool,
}

impl Controller for ReportReaper {
    fn rebuild(&mut self, state: &State) {
        self.is_dirty = records::of_kind(state, EntryReport::KIND).next().is_some();
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        let may_leave_stale_report = match change {
            // A node with a report was changed or removed.
            Changed::Node { old: Some(node), .. } => {
                records::may_exist(state) && records::get::<EntryReport>(state, &node.id.to_string()).is_some()
            }
            // The settings, which select the entry nodes, were changed or removed.
            Changed::Record { old: Some(old), .. } => old.is::<HttpsSettings>(),
            // A new report may have been on its way while its node was removed.
            Changed::Record { old: None, new: Some(new) } => new.is::<EntryReport>(),
            _ => false,
        };
        if may_leave_stale_report {
            self.is_dirty = true;
        }
    }

    fn reconcile(&mut self, _: &Clock, state: &State, batch: &mut Batch) {
        if std::mem::take(&mut self.is_dirty) {
            let stale = records::list::<EntryReport>(state).filter(|report| !is_entry(state, report.node));
            for report in stale {
                if let Some(removal) = records::remove::<EntryReport>(state, &report.key()) {
                    batch.push(removal);
                }
            }
        }
    }

    fn retry(&mut self) {
        self.is_dirty = true;
    }

    fn next_deadline(&self) -> Option<u64> {
        self.is_dirty.then_some(0)
    }
}

fn is_entry(state: &State, node: NodeId) -> bool {
    let Some(settings) = super::settings(state) else { return false };
    state.node(node).is_some_and(|node| super::is_entry(&settings, node))
}
