//! The nodes' own networks, which overlays must stay out of.
//!
//! A container answers an address of its overlay's subnet on the overlay. A node with such an address, and its proxy, never
//! hear from that container.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};

use super::networks::subnet;
use crate::base::types::object::{Network, Node};
use crate::manager::constraint::host;

/// The IPv4 addresses of a node, with their prefixes where it states them. The bridges of its engine are among them.
pub fn of_node(node: &Node) -> impl Iterator<Item = Ipv4Net> {
    let links = node.description.link_addresses().filter_map(|address| match address {
        IpNet::V4(address) => Some(address),
        IpNet::V6(_) => None,
    });
    host(node).parse::<Ipv4Addr>().ok().map(Ipv4Net::from).into_iter().chain(links)
}

/// Says which nodes have an address inside a network's subnet, if any has.
pub fn conflict<'a>(network: &Network, nodes: impl Iterator<Item = &'a Node>) -> Option<String> {
    // Nothing has an address on `ingress`.
    let subnet = subnet(network).filter(|_| !network.spec.ingress && !network.pending_delete)?;
    let inside = |node: &Node| {
        let address = of_node(node).map(|link| link.addr()).find(|address| subnet.contains(address))?;
        Some(format!("{address} of node {}", node.description.hostname))
    };
    let mut found: Vec<String> = nodes.filter_map(inside).collect();
    if found.len() > NAMED_NODES {
        let others = found.drain(NAMED_NODES..).count();
        found.push(format!("and {others} more"));
    }
    (!found.is_empty()).then(|| {
        format!(
            "subnet {subnet} of network {} contains the address {}: its containers cannot answer that address",
            network.name(),
            found.join(", ")
        )
    })
}

const NAMED_NODES: usize = 3;
