//! Names the services that lack a safer default because they are older than it, and the line that adds it.

use std::collections::BTreeMap;

use super::round::{Round, list};
use crate::defaults::SaferDefault;
use crate::exposure;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::labels::{FIREWALL, INTERNAL};
use skep_base::types::object::ServiceSpec;
use skep_consensus::store::State;

/// Adds one verdict for all such services.
pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let mut findings = Vec::new();
    for default in SaferDefault::ALL {
        let missing = |spec: &ServiceSpec| default.is_missing(state, spec).then(|| default.value().to_owned());
        findings.extend(describe(state, default.label().key, &missing, &|services| default.risk(services)));
    }

    let missing = |spec: &ServiceSpec| {
        let is_missing = state.feature_level() >= INTERNAL.level && exposure::has_way_out_by_port(state, spec);
        is_missing.then(|| INTERNAL.example.to_owned())
    };
    let risk = |services: &str| format!("a port or a route gives {services} a way out of internal networks");
    findings.extend(describe(state, INTERNAL.key, &missing, &risk));

    let risk = |services: &str| format!("ports of {services} bypass the firewall of their node");
    findings.extend(describe(state, FIREWALL.key, &exposure::missing_firewall_list, &risk));
    round.conclude_undated(FindingKey::OlderServices, findings.into_iter().reduce(Finding::and));
}

/// `missing` returns the value that a service needs for the label `key`. `risk` words what the listed services risk.
fn describe(
    state: &State,
    key: &str,
    missing: &dyn Fn(&ServiceSpec) -> Option<String>,
    risk: &dyn Fn(&str) -> String,
) -> Option<Finding> {
    let mut values = BTreeMap::new();
    for service in state.services() {
        if let Some(value) = missing(&service.spec) {
            values.insert(service.spec.annotations.name.as_str(), value);
        }
    }
    let names: Vec<&str> = values.keys().copied().collect();
    let (first, value) = values.first_key_value()?;
    let suits_several = values.len() > 1 && values.values().all(|other| other == value);
    let service = if suits_several { "SERVICE" } else { *first };
    let hint = format!(
        "add `{key}: {value}` to deploy.labels, or run `skep service update --label-add {key}={value} {service}`"
    );
    let detail = format!("without {key}: {}", names.join(", "));
    let finding = Finding::new(Cause::OlderService, Subject::default(), risk(&list(&names)), hint);
    Some(Finding { detail, ..finding }.named(key))
}
