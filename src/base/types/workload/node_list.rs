//! The swarm's nodes, as far as a firewall and a test of the paths between them need to know them.
//!
//! The managers send the list to each installed node, as JSON. A field that is added later needs a default.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::addresses::is_public;
use crate::types::NodeId;

/// Each change sends the whole list to each node, so a larger swarm has no list.
pub const MAX_NODES: usize = 512;

/// The accepted nodes that have an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeList {
    pub nodes: Vec<ListedNode>,
    /// All traffic between tasks takes the tunnel.
    pub is_encrypted: bool,
}

/// One node of a [`NodeList`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedNode {
    pub id: NodeId,
    pub name: String,
    /// The IP address or the host name at which the other nodes reach it, without a port and without brackets.
    pub host: String,
    pub is_ready: bool,
    /// Whether `host` seems to be a router's address, or one that a router hides. The router may still forward to the node.
    pub is_behind_nat: bool,
    /// `None` for a node that runs no tasks.
    pub task_ports: Option<RangeInclusive<u16>>,
    pub runs_containers: bool,
    pub tunnel_port: u16,
    /// Why the node cannot encrypt traffic.
    pub tunnel_error: Option<String>,
}

impl NodeList {
    pub fn get(&self, id: NodeId) -> Option<&ListedNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the hosts of all nodes but one. Those that are down count, because they may return at any time.
    pub fn other_hosts(&self, own: NodeId) -> BTreeSet<String> {
        self.nodes.iter().filter(|node| node.id != own).map(|node| node.host.clone()).collect()
    }

    /// Returns a warning and its remedy if tasks talk without encryption to or from a public address.
    pub fn plain_public_traffic(&self) -> Option<(String, &'static str)> {
        let mut hosts = BTreeSet::new();
        let mut public = Vec::new();
        for node in self.nodes.iter().filter(|node| node.task_ports.is_some()) {
            hosts.insert(&node.host);
            if node.ip().is_some_and(is_public) {
                public.push(format!("{} of {}", node.host, node.name));
            }
        }
        if self.is_encrypted || hosts.len() < 2 || public.is_empty() {
            return None;
        }
        if public.len() > NAMED_NODES {
            let others = public.split_off(NAMED_NODES).len();
            public.push(format!("and {others} more"));
        }
        let warning = format!("the traffic of tasks crosses a public network unencrypted: {}", public.join(", "));
        let remedy = "install wireguard-tools on each node and run `skep cluster update --encrypt-traffic`, or move \
                      each node to a private network with `skep install --listen ADDRESS`";
        Some((warning, remedy))
    }
}

impl ListedNode {
    /// Returns `None` for a node that has a host name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

const NAMED_NODES: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn warns(hosts: &[&str], is_encrypted: bool) -> bool {
        let node = |host: &&str| ListedNode { host: (*host).to_owned(), task_ports: Some(1..=9), ..Default::default() };
        NodeList { nodes: hosts.iter().map(node).collect(), is_encrypted }.plain_public_traffic().is_some()
    }

    #[test]
    fn plain_traffic_is_warned_of_only_between_machines_with_a_public_address() {
        assert!(warns(&["198.51.100.1", "10.0.0.3"], false));
        assert!(warns(&["2001:db8::1", "2001:db8::2"], false));
        assert!(!warns(&["198.51.100.1", "198.51.100.2"], true));
        assert!(!warns(&["198.51.100.1"], false));
        assert!(!warns(&["10.0.0.1", "100.64.0.2", "fd00::3", "127.0.0.1", "m5"], false));
    }
}
