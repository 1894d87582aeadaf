//! The gauges of nodes, services, tasks and the receivers of alerts in Prometheus text format.

use super::census::Census;
use super::overview::health;
use crate::base::sys::metrics_text::write_gauges;
use crate::base::types::object::{NodeState, TaskState};
use crate::base::types::receiver::Delivery;
use crate::base::types::workload::overview::Health;
use crate::consensus::store::State;
use crate::manager::orchestrator::progress;
use crate::manager::records;

/// Renders the gauges. Scans every task.
pub(crate) fn gauges(state: &State, now_ms: u64) -> String {
    let mut text = String::new();
    let sample = |name: &str, count: usize| (format!("{{state=\"{name}\"}}"), count as i128);
    let nodes = NODE_STATES
        .map(|(wanted, name)| sample(name, state.nodes().filter(|node| node.status.state == wanted).count()));
    write_gauges(&mut text, "skep_nodes", &nodes);
    let states: Vec<TaskState> = state.all_tasks().map(|task| task.status.state).collect();
    let observable = TaskState::ALL.into_iter().filter(|it| *it != TaskState::Remove);
    let tasks = observable.map(|wanted| sample(wanted.name(), states.iter().filter(|it| **it == wanted).count()));
    write_gauges(&mut text, "skep_tasks", &Vec::from_iter(tasks));

    let census = Census::take(state);
    let mut services = Vec::new();
    for service in state.services() {
        let it = progress::summary(now_ms, state, service);
        let (restarts, has_failed) = (census.of_service(service.id).restarts, health(&it) == Health::Failed);
        let labels = format!("{{service={:?}}}", service.spec.annotations.name);
        services.push((labels, [it.desired, it.running, it.up_to_date, it.completed, restarts, has_failed.into()]));
    }
    services.sort_unstable();
    for (position, family) in SERVICE_FAMILIES.into_iter().enumerate() {
        let samples = services.iter().map(|(labels, values)| (labels.clone(), values[position].into()));
        write_gauges(&mut text, family, &Vec::from_iter(samples));
    }
    let is_failing = |it: Delivery| (format!("{{receiver={:?}}}", it.receiver), it.failure.is_some().into());
    write_gauges(&mut text, "skep_alert_receiver_failing", &Vec::from_iter(records::list(state).map(is_failing)));
    text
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
