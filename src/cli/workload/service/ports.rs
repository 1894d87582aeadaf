//! Says where the published ports of a service are open.

use std::collections::{BTreeMap, BTreeSet};

use skep_base::types::Code;
use skep_base::types::object::{PublishMode, ServiceSpec, TaskState};
use skep_base::types::workload::host_ports::{self, Reach};
use skep_base::types::workload::{Convergence, ServiceSummary, TaskFilter};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_manager::settings;
use skep_transport::client::ClientError;

/// Returns a line that says where the service's ports with fixed numbers are open, or `None` if it has none.
pub fn describe(context: &mut CommandContext, spec: &ServiceSpec) -> Option<String> {
    let name = &spec.annotations.name;
    let mut parts = Vec::new();
    if let Some(numbers) = numbers(spec, PublishMode::Ingress) {
        parts.push(format!("port {numbers} on every node"));
    }
    parts.extend(in_host_mode(spec, || nodes(context, name)));
    (!parts.is_empty()).then(|| format!("{name}: publishes {}", parts.join(", and ")))
}

/// Describes the ports in host mode that have fixed numbers, with their addresses. `place` returns the text that names
/// their nodes.
pub fn in_host_mode(spec: &ServiceSpec, place: impl FnOnce() -> String) -> Option<String> {
    let mut groups = BTreeMap::<_, BTreeSet<u16>>::new();
    for published in host_ports::of(spec) {
        if published.port.number != 0 {
            let addresses: BTreeSet<_> = published.addresses.into_iter().collect();
            groups.entry((addresses, published.reach)).or_default().insert(published.port.number);
        }
    }
    if groups.is_empty() {
        return None;
    }
    let place = place();
    let mut parts = Vec::new();
    for ((addresses, reach), numbers) in groups {
        let at = if addresses.is_empty() { String::new() } else { format!(" at {}", listed(&addresses)) };
        let remark = if reach == Reach::PassesFirewall { " (past its firewall)" } else { "" };
        parts.push(format!("port {}{at} on {place}{remark}", listed(&numbers)));
    }
    Some(parts.join(", and "))
}

/// Adds the ports that running tasks hold although their service no longer has them, as after a failed update. Only a port
/// in host mode belongs to a task. One in ingress mode closes when the service loses it.
pub fn add_those_of_old_tasks(context: &mut CommandContext, services: &mut [ServiceSummary]) -> Result<(), Failure> {
    for summary in services {
        if summary.update == Convergence::Converged && summary.up_to_date >= summary.running {
            continue;
        }
        let filter = TaskFilter::of_service(summary.service.id.to_string()).with_states(vec![TaskState::Running]);
        let endpoints = match context.client.tasks_as(&filter, context.stale, context.timeout, |it| it.task.endpoint) {
            // The service was removed after it was listed.
            Err(ClientError::Refused(status)) if status.code == Code::NotFound => continue,
            listed => listed?,
        };
        for port in endpoints.into_iter().flatten().flat_map(|endpoint| endpoint.spec.ports) {
            let listed = &mut summary.service.endpoint.get_or_insert_default().ports;
            if port.publish_mode == PublishMode::Host && !listed.contains(&port) {
                listed.push(port);
            }
        }
    }
    Ok(())
}

/// Lists the fixed numbers of the ports in one publish mode, or returns `None` if there are none.
fn numbers(spec: &ServiceSpec, mode: PublishMode) -> Option<String> {
    let ports = settings::ports(spec).iter().filter(|port| port.publish_mode == mode && port.published_port != 0);
    let numbers: BTreeSet<u32> = ports.map(|port| port.published_port).collect();
    (!numbers.is_empty()).then(|| listed(&numbers))
}

/// Returns a phrase that names the nodes on which the service runs.
fn nodes(context: &mut CommandContext, service: &str) -> String {
    let running = vec![TaskState::Running];
    let filter = TaskFilter::of_service(service).with_states(running.clone()).with_desired_states(running);
    // A read that fails is ignored, because the command has done its work and must not fail over this line.
    let names = context.client.tasks_as(&filter, true, context.timeout, |task| task.node_name).unwrap_or_default();
    let names: BTreeSet<String> = names.into_iter().collect();
    match names.len() {
        0 => "the node that runs it".to_owned(),
        1 => format!("node {}", listed(&names)),
        _ => format!("the nodes {}", listed(&names)),
    }
}

/// Joins the first items with commas, and counts the rest.
fn listed(items: &BTreeSet<impl ToString>) -> String {
    let named: Vec<String> = items.iter().take(MAX_NAMED).map(ToString::to_string).collect();
    match items.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

const MAX_NAMED: usize = 10;
