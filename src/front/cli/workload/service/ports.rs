//! Says where the published ports of a service are open.

use std::collections::BTreeSet;

use crate::base::types::object::{PublishMode, ServiceSpec, TaskState};
use crate::base::types::workload::TaskFilter;
use crate::front::command::context::CommandContext;
use crate::manager::settings;

/// Returns a line about the ports with fixed numbers, if the service has any.
pub fn describe(context: &mut CommandContext, spec: &ServiceSpec) -> Option<String> {
    let name = &spec.annotations.name;
    let mut parts = Vec::new();
    if let Some(numbers) = numbers(spec, PublishMode::Ingress) {
        parts.push(format!("port {numbers} on every node"));
    }
    if let Some(numbers) = numbers(spec, PublishMode::Host) {
        parts.push(format!("port {numbers} on {}", nodes(context, name)));
    }
    (!parts.is_empty()).then(|| format!("{name}: publishes {}", parts.join(", and ")))
}

/// Lists the fixed numbers of the ports in one mode.
pub fn numbers(spec: &ServiceSpec, mode: PublishMode) -> Option<String> {
    let ports = settings::ports(spec).iter().filter(|port| port.publish_mode == mode && port.published_port != 0);
    let numbers: BTreeSet<u32> = ports.map(|port| port.published_port).collect();
    (!numbers.is_empty()).then(|| listed(&numbers))
}

fn nodes(context: &mut CommandContext, service: &str) -> String {
    let running = vec![TaskState::Running];
    let filter = TaskFilter { states: running.clone(), desired_states: running, ..TaskFilter::of_service(service) };
    // The command has done its work, and must not fail for this line.
    let names = context.client.tasks_as(&filter, true, context.timeout, |task| task.node_name).unwrap_or_default();
    let names: BTreeSet<String> = names.into_iter().collect();
    match names.len() {
        0 => "the node that runs it".to_owned(),
        1 => format!("node {}", listed(&names)),
        _ => format!("the nodes {}", listed(&names)),
    }
}

fn listed(items: &BTreeSet<impl ToString>) -> String {
    let named: Vec<String> = items.iter().take(MAX_NAMED).map(ToString::to_string).collect();
    match items.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

const MAX_NAMED: usize = 10;
