//! Judges the network paths to running tasks: published ports, the addresses of services, and the tunnel between nodes.

use super::round::{Round, list};
use super::services::{is_switched_off, subject_of};
use crate::allocator::{networks, port_name};
use crate::encryption;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact};
use skep_base::types::object::{Node, NodeState, Service};
use skep_base::types::workload::tunnel::{Encryption, TunnelSettings};
use skep_consensus::store::State;

/// Adds a verdict on the ports and addresses of each service, and those on the encryption of traffic.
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
    round.conclude(FindingKey::MissingTunnels, nodes_changed_ms, missing_tunnels(state, &ready));
    round.conclude_undated(FindingKey::PlainTraffic, plain_traffic(state));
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

/// Describes the nodes that cannot encrypt, in a swarm whose traffic all takes the tunnel.
fn missing_tunnels(state: &State, ready: &[&Node]) -> Option<Finding> {
    if encryption::settings(state).encryption != Encryption::On {
        return None;
    }
    let mut names = Vec::new();
    let mut reasons = Vec::new();
    for node in ready.iter().filter(|node| encryption::carries_traffic(node)) {
        if let Some(why) = node.description.tunnel_error() {
            names.push(node.description.hostname.as_str());
            reasons.push(format!("{}: {why}", node.description.hostname));
        }
    }
    let summary = match names[..] {
        [] => return None,
        [only] => {
            format!("node {only} cannot encrypt traffic, so it runs and forwards no published port, route or overlay")
        }
        _ => format!(
            "the nodes {} cannot encrypt traffic, so they run and forward no published port, route or overlay",
            list(&names)
        ),
    };
    let hint = "`skep install --install-packages` adds WireGuard on a node, and `skep doctor` there says what else it lacks; \
                `skep cluster update --encrypt-traffic=false` sends all traffic unencrypted";
    let finding = Finding::new(Cause::NoTunnel, Subject::default(), summary, hint.to_owned());
    Some(Finding { detail: reasons.join("; "), ..finding })
}

/// Asks a swarm from before 0.9.0 to choose. It never switches by itself, because the tunnel's port may be closed.
fn plain_traffic(state: &State) -> Option<Finding> {
    if TunnelSettings::is_chosen(state.cluster()?) || !encryption::spans_machines(state.nodes()) {
        return None;
    }
    // The summary may be shown in public, so it does not advertise that the traffic can be read.
    let summary = "nobody has chosen how the traffic between the nodes is protected".to_owned();
    let finding = Finding::new(Cause::PlainTraffic, Subject::default(), summary, encryption::HOW_TO_CHOOSE.to_owned());
    Some(Finding { detail: "published ports, routes and overlays cross the network unencrypted".to_owned(), ..finding })
}
