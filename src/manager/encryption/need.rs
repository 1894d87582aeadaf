//! Whether a swarm that encrypts all traffic needs its tunnels now.
//!
//! It needs none while no traffic of tasks can leave a machine: with one node, with nodes on the loopback, or without any port,
//! route or overlay. The answer follows from the stored state, so the change that makes such traffic possible also encrypts it.

use std::net::IpAddr;

use super::{carries_traffic, chosen_settings, has_ingress_port, uses_overlay};
use crate::constraint::host;
use skep_base::types::object::{MembershipState, Node, NodeState, PublishMode, Service};
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::{Code, Selector, Status};
use skep_consensus::store::State;

/// Whether the nodes must have tunnels.
pub(super) fn is_needed(state: &State) -> bool {
    has_working_tunnels(state) || spans_machines(state.nodes()) && has_traffic(state)
}

/// Whether one of these nodes would send the traffic of tasks to another machine.
pub fn spans_machines<'a>(nodes: impl Iterator<Item = &'a Node>) -> bool {
    let mut earlier: Vec<&Node> = Vec::new();
    // Those of the earlier nodes whose address is not on the loopback.
    let mut addressed: Vec<&Node> = Vec::new();
    for node in nodes.filter(|node| takes_part(node)) {
        if addressed.iter().any(|other| is_remote(other, node)) {
            return true;
        }
        if has_outside_address(node) {
            if earlier.iter().any(|other| is_remote(node, other)) {
                return true;
            }
            addressed.push(node);
        }
        earlier.push(node);
    }
    false
}

/// Whether a service has a port in ingress mode or a route. Its old tasks may still serve those of its previous spec.
pub fn is_proxied(service: &Service) -> bool {
    let mut ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    ports.any(|port| port.publish_mode == PublishMode::Ingress)
        || has_ingress_port(&service.spec)
        || service.previous_spec.as_ref().is_some_and(|spec| has_ingress_port(spec))
}

/// Refuses a node whose arrival would make a member's tasks need a tunnel that the member cannot have.
pub fn check_newcomer(state: &State, newcomer: &Node) -> Result<(), Status> {
    if chosen_settings(state).encryption != Encryption::On || !has_traffic(state) || spans_machines(state.nodes()) {
        return Ok(());
    }
    let mut newcomer = newcomer.clone();
    newcomer.spec.membership = MembershipState::Accepted;
    if !spans_machines(state.nodes().chain([&newcomer])) {
        return Ok(());
    }
    for member in state.nodes().filter(|node| node.status.state != NodeState::Down) {
        let Some(why) = member.description.tunnel_error() else { continue };
        let Some(service) = service_that_needs_tunnel(state, member) else { continue };
        let name = &member.description.hostname;
        let message = format!(
            "the swarm encrypts the traffic between its nodes, which service {service} would then need, and node {name} \
             cannot encrypt: {why}"
        );
        let hint = format!(
            "mend that on {name}, where `skep install --install-packages` adds the packages, and try again; to send the \
             traffic unencrypted, run `skep cluster update --encrypt-traffic=false` on a manager"
        );
        return Err(Status::new(Code::FailedPrecondition, message).with_hint(hint));
    }
    Ok(())
}

/// Returns the name of a service whose task on this node has a port in ingress mode, a route or an overlay.
fn service_that_needs_tunnel<'a>(state: &'a State, node: &Node) -> Option<&'a str> {
    for task in state.tasks(Selector::Node(node.id.into())) {
        let mut ports = task.endpoint.iter().flat_map(|endpoint| &endpoint.spec.ports);
        let has_traffic =
            ports.any(|port| port.publish_mode == PublishMode::Ingress) || uses_overlay(state, &task.spec);
        if has_traffic && task.service_id.is_some() && task.is_wanted() && !task.status.state.is_terminal() {
            return Some(&task.service_annotations.name);
        }
    }
    None
}

/// Tunnels that work on every node stay when the need for them ends, because removing one cuts the connections of routes.
fn has_working_tunnels(state: &State) -> bool {
    let mut nodes = state.nodes().filter(|node| takes_part(node)).peekable();
    nodes.peek().is_some() && nodes.all(|node| node.description.tunnel_obstacle().is_none())
}

/// Whether the swarm has a port, a route or an overlay. Without one, no node that joins can bring a need for tunnels.
pub fn has_traffic(state: &State) -> bool {
    state.networks().any(|network| !network.spec.ingress) || state.services().any(is_proxied)
}

/// A node that has just joined counts before it has an address, so that it is never told to send in the clear. Its request to
/// join names task ports if it has executors. A node from before a restore is down without an address, and cannot return.
fn takes_part(node: &Node) -> bool {
    if !host(node).is_empty() {
        return carries_traffic(node);
    }
    node.spec.membership == MembershipState::Accepted
        && node.status.state != NodeState::Down
        && node.description.task_ports().is_some()
}

fn has_outside_address(node: &Node) -> bool {
    let host = host(node);
    !host.is_empty() && host != "localhost" && !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether a packet from `sender` to the address of `receiver` leaves the machine. A host name may lead anywhere.
fn is_remote(receiver: &Node, sender: &Node) -> bool {
    let is_own = |ip: IpAddr| sender.description.link_addresses().any(|link| link.addr() == ip);
    !host(receiver).parse().is_ok_and(is_own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::PROCESS_EXECUTOR;
    use skep_base::types::{NodeId, Role};

    /// Each node is given as its address in the swarm, and the address of its machine's link.
    fn check(nodes: &[(&str, &str)]) -> bool {
        let mut all = Vec::new();
        for (number, (address, link)) in (1..).zip(nodes) {
            let mut node = Node::new(NodeId(number), Role::Worker);
            node.spec.membership = MembershipState::Accepted;
            node.status.addr = (*address).to_owned();
            node.description.update_facts(|facts| {
                facts.executors.insert(PROCESS_EXECUTOR.to_owned(), Ok(()));
                facts.task_ports = address.is_empty().then_some(1..=9);
                facts.link_addresses = vec![format!("{link}/24").parse().unwrap()];
            });
            all.push(node);
        }
        assert_eq!(spans_machines(all.iter()), spans_machines(all.iter().rev()));
        spans_machines(all.iter())
    }

    #[test]
    fn nodes_of_one_machine_need_no_tunnel() {
        assert!(!check(&[("10.0.0.1:4242", "10.0.0.1")]));
        assert!(!check(&[("127.0.0.1:4242", "10.0.0.1"), ("[::1]:4243", "10.0.0.1"), ("localhost", "10.0.0.1")]));
        assert!(!check(&[("10.0.0.1:4242", "10.0.0.1"), ("127.0.0.1", "10.0.0.1"), ("10.0.0.1", "10.0.0.1")]));
    }

    #[test]
    fn a_node_that_may_be_on_another_machine_needs_one() {
        assert!(check(&[("10.0.0.1", "10.0.0.1"), ("10.0.0.2", "10.0.0.2")]));
        // It has joined, and has not reported yet.
        assert!(check(&[("10.0.0.1", "10.0.0.1"), ("", "10.0.0.2")]));
        // It reaches its manager through a forwarded port.
        assert!(check(&[("10.0.0.1", "10.0.0.1"), ("127.0.0.1", "10.0.0.2")]));
        // Both are behind one router.
        assert!(check(&[("203.0.113.7", "10.0.0.1"), ("203.0.113.7", "10.0.0.2")]));
        assert!(check(&[("m1.example", "10.0.0.1"), ("m2.example", "10.0.0.1")]));
    }
}
