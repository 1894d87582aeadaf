//! What entry nodes may report of themselves.

use crate::base::types::access::Permission;
use crate::base::types::workload::https::LEVEL;
use crate::base::types::workload::https::entry::EntryReport;
use crate::base::types::{Code, NodeId, Status};
use crate::consensus::store::State;
use crate::manager::records::{Limit, Rules};

impl Rules for EntryReport {
    const NOUN: &'static str = "entry report";
    const LEVEL: u32 = LEVEL;
    const LIMIT: Limit =
        Limit { count: 1000, bytes: 256 << 10, hint: "select fewer entry nodes, and remove the nodes that are gone" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self {
            node: _,
            applied: _,
            busy: _,
            fault: _,
            version: _,
            has_lossy_reloads: _,
            backend_faults: _,
            refused_certificates: _,
            floating: _,
        } = &self;
        self
    }

    fn check_report(state: &State, node: NodeId, _: Option<&Self>, new: &Self) -> Result<(), Status> {
        if new.node != node {
            return Err(Status::new(Code::PermissionDenied, "a node can report only of itself"));
        }
        match super::settings(state).zip(state.node(node)) {
            Some((settings, node)) if super::is_entry(&settings, node) => Ok(()),
            _ => Err(Status::new(Code::FailedPrecondition, "this node is no entry node")),
        }
    }
}
