//! Names the services that lack a safer default because they are older than it, and the line that adds it.

use super::round::{Round, list};
use crate::defaults::SaferDefault;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_consensus::store::State;

/// Adds one verdict for all such services.
pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let findings = SaferDefault::ALL.into_iter().filter_map(|default| describe(state, default));
    round.conclude_undated(FindingKey::OlderServices, findings.reduce(Finding::and));
}

fn describe(state: &State, default: SaferDefault) -> Option<Finding> {
    let services = state.services().filter(|service| default.is_missing(state, &service.spec));
    let mut names: Vec<&str> = services.map(|service| service.spec.annotations.name.as_str()).collect();
    names.sort_unstable();
    let service = match names[..] {
        [] => return None,
        [only] => only,
        _ => "SERVICE",
    };
    let key = default.label().key;
    let value = default.value();
    let summary = default.risk(&list(&names));
    let hint = format!(
        "add `{key}: {value}` to deploy.labels, or run `skep service update --label-add {key}={value} {service}`"
    );
    let detail = format!("without {key}: {}", names.join(", "));
    Some(Finding { detail, ..Finding::new(Cause::OlderService, Subject::default(), summary, hint) }.named(key))
}
