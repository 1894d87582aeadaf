//! Turns the checks that a node has failed into its finding.

use super::round::{Round, Verdict};
use crate::records;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::workload::checkup::{Checkup, FailedCheck, REBOOT_CHECK};

/// Adds a verdict on the checks of each node.
pub(super) fn judge(round: &mut Round<'_>) {
    for node in round.state.nodes() {
        let key = FindingKey::Checkup(node.id);
        if !node.takes_traffic() {
            round.verdicts.insert(key, Verdict::Unclear);
            continue;
        }
        let Checkup { instance, mut failed, .. } = records::get(round.state, &node.id.to_string()).unwrap_or_default();
        if instance != node.description.instance() {
            // The node has rebooted, and its next checkup comes only minutes later.
            failed.retain(|check| check.name != REBOOT_CHECK);
        }
        let finding = failed.into_iter().map(|check| describe(&node.description.hostname, check)).reduce(Finding::and);
        round.conclude_undated(key, finding);
    }
}

fn describe(hostname: &str, check: FailedCheck) -> Finding {
    let subject = Subject { node: Some(hostname.to_owned()), ..Subject::default() };
    let summary = format!("node {hostname} {}", check.predicate);
    let finding = Finding::new(Cause::NodeCheck, subject, summary, check.hint).named(&check.name);
    Finding { impact: check.impact, detail: check.detail, ..finding }
}
