//! The swarm's nodes, as far as a firewall and a test of the paths between them need to know them.
//!
//! The managers send the list to each installed node, as JSON. A field that is added later needs a default.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// Each change sends the whole list to each node, so a larger swarm has no list.
pub const MAX_NODES: usize = 512;

/// The accepted nodes that have an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeList {
    pub nodes: Vec<ListedNode>,
    /// All traffic of tasks that leaves a machine takes the tunnel.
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
}

impl ListedNode {
    /// Returns `None` for a node that has a host name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}
