//! The list of the swarm's nodes, which the firewall of an installed node follows.

use std::net::IpAddr;
use std::sync::Arc;

use crate::constraint::host;
use crate::controller::Changed;
use crate::encryption;
use skep_base::types::NodeId;
use skep_base::types::object::{MembershipState, Node, NodeState};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::addresses::DEFAULT_TASK_PORTS;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::node_list::{ListedNode, MAX_NODES, NodeList};
use skep_base::types::workload::tunnel::{self, Encryption};
use skep_base::types::workload::wire::Assignment;
use skep_consensus::store::State;

/// Lists these nodes.
pub fn of<'a>(nodes: impl Iterator<Item = &'a Node>, encryption: Encryption) -> NodeList {
    NodeList { nodes: nodes.filter_map(listed).collect(), is_encrypted: encryption == Encryption::On }
}

fn listed(node: &Node) -> Option<ListedNode> {
    if node.spec.membership == MembershipState::Pending || host(node).is_empty() {
        return None;
    }
    let description = &node.description;
    let task_ports = description.task_ports().unwrap_or(DEFAULT_TASK_PORTS);
    // Nothing is known of a host name, or of a node that has not reported its links yet.
    let can_compare = host(node).parse::<IpAddr>().is_ok() && description.link_addresses().next().is_some();
    Some(ListedNode {
        id: node.id,
        name: description.hostname.clone(),
        host: host(node).to_owned(),
        is_ready: node.status.state == NodeState::Ready,
        is_behind_nat: can_compare && encryption::is_behind_nat(node),
        task_ports: encryption::carries_traffic(node).then_some(task_ports),
        runs_containers: description.executor(DOCKER_EXECUTOR) != ExecutorState::Missing,
        tunnel_port: description.tunnel_end().map_or(tunnel::DEFAULT_PORT, |end| end.port),
        tunnel_error: description.tunnel_error().map(str::to_owned),
    })
}

/// The JSON of the list, which all streams share. It is computed only while a stream wants it.
#[derive(Debug, Default)]
pub(super) struct SharedList(Option<Arc<str>>);

impl SharedList {
    /// Forgets the list if the change concerns it. Returns whether the streams must be woken.
    pub fn follow(&mut self, change: Changed<'_>) -> bool {
        if self.0.is_none() {
            return false;
        }
        let is_outdated = match change {
            Changed::Node { old, new } => old.and_then(listed) != new.and_then(listed),
            Changed::Cluster => true,
            _ => false,
        };
        if is_outdated {
            self.0 = None;
        }
        is_outdated
    }

    fn get(&mut self, state: &State) -> &Arc<str> {
        self.0.get_or_insert_with(|| {
            let fits = state.nodes().nth(MAX_NODES).is_none();
            let list = fits.then(|| of(state.nodes(), encryption::chosen_settings(state).encryption));
            serde_json::to_string(&list).expect("the list has no map, so it is always JSON").into()
        })
    }
}

/// What one stream has said of the list.
#[derive(Debug, Default)]
pub(super) struct NodeListFeed {
    /// Whether the receiver asks for the list. `None` if its facts must be read again.
    is_wanted: Option<bool>,
    sent: Option<Arc<str>>,
}

impl NodeListFeed {
    /// Notes that the receiver's description may have changed.
    pub const fn mark(&mut self) {
        self.is_wanted = None;
    }

    pub fn next(&mut self, shared: &mut SharedList, state: &State, receiver: NodeId) -> Option<Assignment> {
        let asks = || state.node(receiver).is_some_and(|node| node.description.wants_node_list());
        if !*self.is_wanted.get_or_insert_with(asks) {
            return None;
        }
        let list = shared.get(state);
        if self.sent.as_ref() == Some(list) {
            return None;
        }
        self.sent = Some(list.clone());
        Some(Assignment::NodeList(list.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_listed_by_its_host_whatever_the_form_of_its_address() {
        let check = |address: &str, membership| {
            let mut node = Node::new(NodeId(1), skep_base::types::Role::Worker);
            node.status.addr = address.to_owned();
            node.spec.membership = membership;
            listed(&node).map(|listed| listed.host)
        };
        for (address, host) in [
            ("203.0.113.7", "203.0.113.7"),
            ("203.0.113.7:4242", "203.0.113.7"),
            ("[2001:db8::7]", "2001:db8::7"),
            ("[2001:db8::7]:4242", "2001:db8::7"),
            ("m1.example:4242", "m1.example"),
        ] {
            assert_eq!(check(address, MembershipState::Accepted).as_deref(), Some(host));
        }
        assert_eq!(check("", MembershipState::Accepted), None);
        assert_eq!(check("203.0.113.7", MembershipState::Pending), None);
    }

    #[test]
    fn a_node_is_behind_nat_if_its_links_lack_its_address() {
        let check = |address: &str, links: &[&str]| {
            let mut node = Node::new(NodeId(1), skep_base::types::Role::Worker);
            node.status.addr = address.to_owned();
            node.spec.membership = MembershipState::Accepted;
            let addresses = links.iter().map(|link| link.parse().unwrap()).collect();
            node.description.update_facts(|facts| facts.link_addresses = addresses);
            listed(&node).unwrap().is_behind_nat
        };
        assert!(check("203.0.113.7", &["192.168.1.5/24"]));
        assert!(!check("192.168.1.5", &["192.168.1.5/24"]));
        assert!(!check("203.0.113.7", &[]));
    }
}
