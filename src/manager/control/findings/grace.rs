//! Announces the end of an absent node's grace period (`ca::expiry`).
//!
//! After that end the node is refused even if it runs. So the finding that it is down must not call it dead.

use super::round::{LastingFailure, Round, Verdict};
use crate::control::workload::lost;
use skep_base::types::Timestamp;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::object::{Node, NodeState};

/// Adds a verdict on the grace period of each node that is down. It must follow `nodes::judge`, whose verdicts it amends.
pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let Some(cluster) = state.cluster() else { return };
    let wall_ms = round.clock.wall_ms();
    for node in state.nodes() {
        let key = FindingKey::Grace(node.id);
        let is_absent = node.status.state == NodeState::Down && node.certificate.expires_at.0 > 0;
        let end_ms = cluster.grace_end_ms(node);
        if is_absent {
            round.wake_for_aging();
        }
        if !is_absent || end_ms.saturating_sub(wall_ms) > NOTICE_MS {
            if round.open.contains_key(&key) {
                round.conclude_undated(key, None);
            }
            continue;
        }
        let reference = lost::reference(state, node.id).unwrap_or_default();
        let has_ended = wall_ms > end_ms;
        if has_ended && let Some(Verdict::Failing(failure)) = round.verdicts.get_mut(&FindingKey::Node(node.id)) {
            advise_approval(failure, node, &reference);
        }
        round.conclude_undated(key, Some(describe(node, &reference, Timestamp(end_ms), has_ended)));
    }
}

fn describe(node: &Node, reference: &str, end: Timestamp, has_ended: bool) -> Finding {
    let name = &node.description.hostname;
    let day = format!("{:.10}", end.to_string());
    let subject = Subject { node: Some(name.clone()), ..Subject::default() };
    if has_ended {
        let summary =
            format!("node {name} has been refused since {day}, when the grace period of its certificate ended");
        let hint = format!("`skep node approve {reference}` lets it back in, if it runs within 24 hours");
        return Finding::new(Cause::GraceEnds, subject, summary, hint).named("ended");
    }
    let summary = format!("node {name} will be refused from {day}, when the grace period of its certificate ends");
    let hint = "start it before then, or allow more time with `skep cluster update --expired-grace`".to_owned();
    Finding::new(Cause::GraceEnds, subject, summary, hint).named("ends")
}

/// Rewrites the finding that a node is down, for a node that may run and be refused.
fn advise_approval(failure: &mut LastingFailure<'_>, node: &Node, reference: &str) {
    let name = &node.description.hostname;
    failure.draft.summary = format!("node {name} cannot connect, because its certificate expired too long ago");
    let advice = format!("first run `skep node approve {reference}`; if the node then stays away");
    let complete = failure.complete.take();
    failure.complete = Some(Box::new(move |finding, may_scan_tasks| {
        if let Some(complete) = complete {
            complete(finding, may_scan_tasks);
        }
        finding.hint = format!("{advice}: {}", finding.hint);
    }));
}

const NOTICE_MS: u64 = 30 * 86_400_000;
