//! Shows the findings of the swarm. They only warn, because the node itself may be well.

use super::{Facts, Found, ok, warn};
use crate::base::types::finding::{Cause, Finding};

pub(super) fn open(facts: &Facts) -> Vec<Found> {
    let Some(judgement) = &facts.alerts else { return Vec::new() };
    if judgement.findings.is_empty() {
        return ok("nothing fails");
    }
    let mut found = warnings(facts, |finding| finding.cause != Cause::ReceiverFails);
    let unnamed = found.len().saturating_sub(NAMED) + judgement.omitted_findings;
    if unnamed > 0 {
        found.truncate(NAMED);
        found.extend(warn(format!("{unnamed} more things are wrong"), "see `skep alert ls`"));
    }
    found
}

pub(super) fn receivers(facts: &Facts) -> Vec<Found> {
    warnings(facts, |finding| finding.cause == Cause::ReceiverFails)
}

fn warnings(facts: &Facts, is_wanted: impl Fn(&Finding) -> bool) -> Vec<Found> {
    let findings = facts.alerts.iter().flat_map(|judgement| &judgement.findings);
    findings
        .filter(|finding| is_wanted(finding))
        .flat_map(|finding| warn(finding.headline(facts.now_ms), &finding.hint))
        .collect()
}

const NAMED: usize = 10;
