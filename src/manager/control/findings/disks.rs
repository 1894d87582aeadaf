//! Judges the disks that the nodes report as nearly full.

use std::collections::BTreeMap;

use super::round::{Round, Verdict};
use crate::base::types::NodeId;
use crate::base::types::alert::Subject;
use crate::base::types::finding::{Cause, Finding};
use crate::base::types::object::Node;
use crate::base::types::workload::disk::DiskReport;
use crate::manager::records;

pub(super) fn judge(round: &mut Round<'_>) {
    let reports: BTreeMap<NodeId, DiskReport> =
        records::list::<DiskReport>(round.state).map(|report| (report.node, report)).collect();
    for node in round.state.nodes() {
        judge_disk(round, node, reports.get(&node.id));
    }
}

fn judge_disk(round: &mut Round<'_>, node: &Node, report: Option<&DiskReport>) {
    let key = format!("disk/{}", node.id);
    let name = &node.description.hostname;
    let changed_ms = round.clock.node_updated_ms(node);
    let verdict = match report {
        _ if !node.takes_traffic() => Verdict::Unclear,
        None => Verdict::Well(changed_ms),
        Some(report) => {
            let subject = Subject { node: Some(name.clone()), ..Subject::default() };
            let cause = if report.has_full_disk() { Cause::DiskFull } else { Cause::DiskNearlyFull };
            let finding = Finding::new(cause, subject, report.summary(name), report.hint());
            let stored_ms = records::meta(round.state, report).map_or(u64::MAX, |meta| meta.created_at.0);
            round.failing(&key, stored_ms.max(changed_ms), Finding { detail: report.detail(), ..finding })
        }
    };
    round.verdicts.insert(key, verdict);
}
