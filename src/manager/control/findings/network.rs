//! Judges the paths to tasks that run: published ports, the addresses of services, and the tunnel between nodes.

use super::round::{Round, list};
use super::services::{is_switched_off, subject_of};
use crate::base::types::alert::Subject;
use crate::base::types::finding::{Cause, Finding, Impact};
use crate::base::types::object::{Node, NodeState, Service};
use crate::consensus::store::State;
use crate::manager::allocator::{networks, port_name};
use crate::manager::encryption;

pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let ready: Vec<&Node> = state.nodes().filter(|node| node.status.state == NodeState::Ready).collect();
    let blocked: Vec<&Node> = ready.iter().copied().filter(|node| node.description.has_port_error()).collect();
    let changed_ms = state.nodes().map(|node| round.clock.node_updated_ms(node)).max().unwrap_or(0);
    for service in state.services().filter(|service| !is_switched_off(service)) {
        let finding = closed_port(service, &blocked, ready.len()).or_else(|| missing_address(state, service));
        round.conclude(format!("network/{}", service.id), changed_ms.max(service.meta.updated_at.0), finding);
    }
    round.conclude("tunnel".to_owned(), changed_ms, tunnel_fault(state));
}

fn closed_port(service: &Service, blocked: &[&Node], ready_count: usize) -> Option<Finding> {
    let name = &service.spec.annotations.name;
    for port in service.endpoint.iter().flat_map(|endpoint| &endpoint.ports).map(port_name) {
        let errors = blocked
            .iter()
            .filter_map(|node| Some((node.description.hostname.as_str(), node.description.port_error(&port)?)));
        let (nodes, errors): (Vec<&str>, Vec<&str>) = errors.unzip();
        let Some(&error) = errors.first() else { continue };
        let summary = format!("port {port} of service {name} cannot be opened on {}", list(&nodes));
        let hint = format!("free the port there, or publish another; `skep service why {name}` says more");
        let impact = if nodes.len() == ready_count { Impact::Down } else { Impact::Degraded };
        let finding = Finding::new(Cause::PortUnavailable, subject_of(service), summary, hint);
        return Some(Finding { impact, detail: error.to_owned(), ..finding });
    }
    None
}

fn missing_address(state: &State, service: &Service) -> Option<Finding> {
    networks::without_virtual_ip(service).find(|id| state.network(*id).is_some())?;
    let name = &service.spec.annotations.name;
    let summary = format!("service {name} waits for a free address in a network");
    let hint = format!("`skep service why {name}` names the network");
    Some(Finding::new(Cause::NoAddress, subject_of(service), summary, hint))
}

fn tunnel_fault(state: &State) -> Option<Finding> {
    // A node that is down has a finding of its own.
    let is_up = |id| state.node(id).is_some_and(Node::takes_traffic);
    let (text, hint) = encryption::faults(state.nodes(), |one, other| is_up(one) && is_up(other)).into_iter().next()?;
    let summary = "encrypted traffic does not pass between some nodes".to_owned();
    let finding =
        Finding::new(Cause::TunnelFault, Subject::default(), summary, "`skep doctor --all` names them".to_owned());
    Some(Finding { detail: format!("{text}; {hint}"), ..finding })
}
