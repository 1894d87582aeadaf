//! Questions about where the tasks of services can run.

use std::collections::BTreeSet;
use std::time::Duration;

use super::args::Freshness;
use skep_base::types::api::Filter;
use skep_base::types::object::{Kind, Object, TaskState};
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::{DOCKER_EXECUTOR, ServiceSummary, TaskFilter};
use skep_transport::client::Client;

/// What to do in a swarm that [lacks a runtime](lacks_runtime).
pub const ADD_RUNTIME: &str = "on each node, `skep install --install-packages` adds crun, and `skep doctor` says more";

/// Whether a service waits for containers.
pub fn awaits_containers(summary: &ServiceSummary) -> bool {
    summary.service.spec.task.executor() == DOCKER_EXECUTOR && summary.desired > 0 && summary.running == 0
}

/// Whether no node of the swarm runs containers. False if the nodes cannot be read.
pub fn lacks_runtime(client: &mut Client, freshness: Freshness, timeout: Duration) -> bool {
    let lacks = |object| matches!(object, Object::Node(node) if node.description.executor(DOCKER_EXECUTOR) == ExecutorState::Missing);
    let nodes =
        client.list_as(Kind::Node, &Filter::default(), freshness.is_stale(), timeout, lacks).unwrap_or_default();
    !nodes.is_empty() && nodes.into_iter().all(|lacks| lacks)
}

/// Returns the names of the services whose replicas all run on one node, although `skep service rebalance` would move some.
pub fn on_one_node(
    client: &mut Client,
    services: &[ServiceSummary],
    freshness: Freshness,
    timeout: Duration,
) -> Vec<String> {
    let mut names = Vec::new();
    let candidates = services.iter().filter(|summary| (2..=MAX_REPLICAS).contains(&summary.running));
    for summary in candidates.take(MAX_SERVICES) {
        let id = summary.service.id.to_string();
        let filter = TaskFilter::of_service(id.as_str()).with_states(vec![TaskState::Running]);
        // A manager that does not answer would cost the timeout for each service.
        let Ok(nodes) = client.tasks_as(&filter, freshness.is_stale(), timeout, |running| running.task.node_id) else {
            break;
        };
        let nodes: BTreeSet<_> = nodes.into_iter().collect();
        if nodes.len() == 1
            && client.plan_rebalance(&id, freshness.is_stale(), timeout).is_ok_and(|moves| !moves.is_empty())
        {
            names.push(summary.service.spec.annotations.name.clone());
        }
    }
    names
}

/// Returns a warning and its remedy for a service of [`on_one_node`].
pub fn rebalance_advice(service: &str) -> (String, String) {
    (
        format!("all replicas of service {service} run on one node, and tasks do not move by themselves"),
        format!("`skep service rebalance {service}` spreads them"),
    )
}

/// These limits keep the question cheap in a large swarm.
const MAX_REPLICAS: u64 = 100;
const MAX_SERVICES: usize = 50;
