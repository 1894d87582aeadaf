//! The gauges of nodes, services, tasks, sites and alerts in Prometheus text format.

use std::collections::BTreeMap;

use super::census::Census;
use super::overview::health;
use crate::{diagnosis, records};
use skep_base::sys::metrics_text::{label_set, write_gauges};
use skep_base::types::alert::{Alert, Subject};
use skep_base::types::finding::{Impact, Judgement, SiteState};
use skep_base::types::object::{NodeState, TaskState};
use skep_base::types::receiver::Delivery;
use skep_base::types::workload::overview::Health;
use skep_consensus::store::State;

/// Renders the gauges. Scans every task.
pub fn gauges(state: &State, now_ms: u64) -> String {
    let mut text = String::new();
    let sample = |name: &str, count: usize| (format!("{{state=\"{name}\"}}"), count as i128);
    let nodes = NODE_STATES
        .map(|(wanted, name)| sample(name, state.nodes().filter(|node| node.status.state == wanted).count()));
    write_gauges(&mut text, "skep_nodes", &nodes);
    let states: Vec<TaskState> = state.all_tasks().map(|task| task.status.state).collect();
    let observable = TaskState::ALL.into_iter().filter(|it| *it != TaskState::Remove);
    let tasks = observable.map(|wanted| sample(wanted.name(), states.iter().filter(|it| **it == wanted).count()));
    write_gauges(&mut text, "skep_tasks", &tasks.collect::<Vec<_>>());

    let census = Census::take(state);
    let mut services = Vec::new();
    for service in state.services() {
        let it = diagnosis::summary(now_ms, state, service);
        let restarts = census.of_service(service.id).restarts;
        let has_failed = health(&it) == Health::Failed;
        let labels = format!("{{service={:?}}}", service.spec.annotations.name);
        services.push((labels, [it.desired, it.running, it.up_to_date, it.completed, restarts, has_failed.into()]));
    }
    services.sort_unstable();
    for (position, family) in SERVICE_FAMILIES.into_iter().enumerate() {
        let samples = services.iter().map(|(labels, values)| (labels.clone(), values[position].into()));
        write_gauges(&mut text, family, &samples.collect::<Vec<_>>());
    }
    let is_failing = |it: Delivery| (format!("{{receiver={:?}}}", it.receiver), it.failure.is_some().into());
    let receivers: Vec<_> = records::list(state).map(is_failing).collect();
    write_gauges(&mut text, "skep_alert_receiver_failing", &receivers);
    write_open_alerts(&mut text, state);
    text
}

/// Renders the gauges of the findings and the sites.
pub fn judgement_gauges(judgement: &Judgement) -> String {
    let mut text = String::new();
    let counts = Impact::ALL.map(|impact| {
        let count = judgement.findings.iter().filter(|finding| finding.impact == impact).count();
        (label_set(&[("impact", impact.name())]), count as i128)
    });
    write_gauges(&mut text, "skep_findings", &counts);
    let mut sites = Vec::new();
    for site in judgement.sites.iter().filter(|site| site.state != SiteState::Off) {
        let is_up = matches!(site.state, SiteState::Up | SiteState::Degraded);
        sites.push((label_set(&[("route", &site.address), ("service", &site.service)]), is_up.into()));
    }
    write_gauges(&mut text, "skep_site_up", &sites);
    text
}

/// The labels name no volume, because that may be a path. Alerts with the same labels are counted together.
fn write_open_alerts(text: &mut String, state: &State) {
    let mut counts = BTreeMap::<String, i128>::new();
    for alert in records::list::<Alert>(state).filter(Alert::is_open) {
        let Subject { node, stack, service, host, .. } = &alert.subject;
        let mut labels = vec![("kind", alert.kind.name()), ("impact", alert.impact.name())];
        for (name, value) in [("node", node), ("stack", stack), ("service", service), ("host", host)] {
            labels.extend(value.as_deref().map(|value| (name, value)));
        }
        *counts.entry(label_set(&labels)).or_default() += 1;
    }
    let samples: Vec<_> = counts.into_iter().collect();
    write_gauges(text, "skep_alerts_open", &samples);
}

const SERVICE_FAMILIES: [&str; 6] = [
    "skep_service_desired_tasks",
    "skep_service_running_tasks",
    "skep_service_up_to_date_tasks",
    "skep_service_completed_tasks",
    "skep_service_restarts",
    "skep_service_failed",
];

const NODE_STATES: [(NodeState, &str); 4] = [
    (NodeState::Ready, "ready"),
    (NodeState::Down, "down"),
    (NodeState::Disconnected, "disconnected"),
    (NodeState::Unknown, "unknown"),
];
