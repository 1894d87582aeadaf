//! The nodes' own networks, which overlays must stay out of.
//!
//! A container answers an address of its overlay's subnet on the overlay. A node with such an address, and its proxy, never
//! hear from that container.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};

use super::networks::subnet;
use crate::constraint::host;
use skep_base::types::object::{Network, Node};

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
    if network.spec.ingress || network.pending_delete {
        return None;
    }
    let subnet = subnet(network)?;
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

/// Says which route of a node overlaps a network's subnet, if any does. The narrowest route is the likeliest to be in use.
pub fn hidden_route(network: &Network, routes: &[(Ipv4Net, &str)]) -> Option<String> {
    if network.spec.ingress || network.pending_delete {
        return None;
    }
    let subnet = subnet(network)?;
    let overlapping = routes.iter().filter(|(route, _)| route.contains(&subnet) || subnet.contains(route));
    let (route, node) = overlapping.max_by_key(|(route, _)| route.prefix_len())?;
    Some(format!(
        "subnet {subnet} of network {} overlaps the route to {route} of node {node}: its containers cannot reach \
         machines there that have an address of {subnet}",
        network.name()
    ))
}

/// Returns the routes of the nodes, each with its node's name.
pub fn routes<'a>(nodes: impl Iterator<Item = &'a Node>) -> Vec<(Ipv4Net, &'a str)> {
    let mut routes = Vec::new();
    for node in nodes {
        routes.extend(node.description.routes().into_iter().map(|route| (route, node.description.hostname.as_str())));
    }
    routes
}

const NAMED_NODES: usize = 3;
