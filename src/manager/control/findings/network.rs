//! Judges the network paths to running tasks: published ports, the addresses of services, and the tunnel between nodes.

use super::round::{Round, list};
use super::services::{is_switched_off, subject_of};
use crate::allocator::{networks, port_name};
use crate::encryption;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact};
use skep_base::types::object::{Node, NodeState, Service};
use skep_consensus::store::State;

/// Adds a verdict on the ports and addresses of each service, and one on the tunnel.
pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let ready: Vec<&Node> = state.nodes().filter(|node| node.status.state == NodeState::Ready).collect();
    let with_port_error: Vec<&Node> = ready.iter().copied().filter(|node| node.description.has_port_error()).collect();
    let nodes_changed_ms = state.nodes().map(|node| round.clock.node_updated_ms(node)).max().unwrap_or(0);

    for service in state.services().filter(|service| !is_switched_off(service)) {
        let finding = closed_port(service, &with_port_error, ready.len()).or_else(|| missing_address(state, service));
        let changed_ms = nodes_changed_ms.max(service.meta.updated_at.0);
        round.conclude(FindingKey::Network(service.id), changed_ms, finding);
    }
    round.conclude(FindingKey::Tunnel, nodes_changed_ms, tunnel_fault(state));
}

/// Describes the service's first published port that cannot be opened on at least one of `nodes`.
///
/// `ready_count` is the number of ready nodes in the swarm. The impact is `Down` if the port is closed on all of them.
fn closed_port(service: &Service, nodes: &[&Node], ready_count: usize) -> Option<Finding> {
    let name = &service.spec.annotations.name;
    for port in service.endpoint.as_ref()?.ports.iter().map(port_name) {
        let mut hostnames = Vec::new();
        let mut errors = Vec::new();
        for node in nodes {
            if let Some(error) = node.description.port_error(&port) {
                hostnames.push(node.description.hostname.as_str());
                errors.push(error);
            }
        }
        let Some(&error) = errors.first() else { continue };

        let summary = format!("port {port} of service {name} cannot be opened on {}", list(&hostnames));
        let hint = format!("free the port there, or publish another; `skep service why {name}` says more");
        let impact = if hostnames.len() == ready_count { Impact::Down } else { Impact::Degraded };
        let finding = Finding::new(Cause::PortUnavailable, subject_of(service), summary, hint);
        return Some(Finding { impact, detail: error.to_owned(), ..finding });
    }
    None
}

/// Describes a service that still has no virtual IP in one of its networks.
fn missing_address(state: &State, service: &Service) -> Option<Finding> {
    let lacks_address = networks::without_virtual_ip(service).any(|network| state.network(network).is_some());
    if !lacks_address {
        return None;
    }
    let name = &service.spec.annotations.name;
    let summary = format!("service {name} waits for a free address in a network");
    let hint = format!("`skep service why {name}` names the network");
    Some(Finding::new(Cause::NoAddress, subject_of(service), summary, hint))
}

/// Describes the first fault of the encrypted traffic between two nodes.
fn tunnel_fault(state: &State) -> Option<Finding> {
    // Only pairs of nodes that are both up count, because a node that is down has a finding of its own.
    let is_up = |id| state.node(id).is_some_and(Node::takes_traffic);
    let faults = encryption::faults(state.nodes(), |one, other| is_up(one) && is_up(other));
    let (text, advice) = faults.into_iter().next()?;

    let summary = "encrypted traffic does not pass between some nodes".to_owned();
    let hint = "`skep doctor --all` names them".to_owned();
    let finding = Finding::new(Cause::TunnelFault, Subject::default(), summary, hint);
    Some(Finding { detail: format!("{text}; {advice}"), ..finding })
}
