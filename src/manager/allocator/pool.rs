//! The addresses of one network.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::networks::subnet;
use skep_base::types::NodeId;
use skep_base::types::object::Network;
use skep_base::types::workload::network::parse_address;

/// What is held, counted: all tasks of a node hold that node's address.
#[derive(Debug, Default)]
pub(super) struct Pool {
    held: BTreeMap<Ipv4Addr, usize>,
    of_node: BTreeMap<NodeId, Ipv4Addr>,
    /// The search goes on after this address. A freed address is reused last, when caches have forgotten it.
    last: Option<Ipv4Addr>,
    /// A search has failed, and nothing was freed since.
    is_full: bool,
}

impl Pool {
    pub fn hold(&mut self, address: Ipv4Addr, node: Option<NodeId>) {
        *self.held.entry(address).or_default() += 1;
        self.of_node.extend(node.map(|node| (node, address)));
    }

    /// Returns whether the address is free now.
    pub fn release(&mut self, address: Ipv4Addr, node: Option<NodeId>) -> bool {
        match self.held.get_mut(&address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.held.remove(&address);
                node.and_then(|node| self.of_node.remove(&node));
                self.is_full = false;
            }
        }
        !self.held.contains_key(&address)
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub fn is_held(&self, address: Ipv4Addr) -> bool {
        self.held.contains_key(&address)
    }

    pub fn of_node(&self, node: NodeId) -> Option<Ipv4Addr> {
        self.of_node.get(&node).copied()
    }

    /// Whether a container may ask for this address. It may lie outside the range that addresses are drawn from.
    pub fn can_give(&self, network: &Network, address: Ipv4Addr) -> bool {
        let is_host = |net: Ipv4Net| net.network() < address && address < net.broadcast();
        subnet(network).is_some_and(is_host)
            && !self.held.contains_key(&address)
            && !reserved(network).contains(&address)
    }

    /// The next free address. The caller must hold it before it asks again.
    pub fn next_free(&mut self, network: &Network) -> Option<Ipv4Addr> {
        if self.is_full {
            return None;
        }
        let subnet = subnet(network)?;
        let range: Ipv4Net = network.ipam.as_ref()?.configs.first()?.range.parse().unwrap_or(subnet);
        let first = range.network().to_bits().max(subnet.network().to_bits() + 1);
        let end = range.broadcast().to_bits().min(subnet.broadcast().to_bits() - 1);
        let highest_held = self.held.keys().rfind(|address| range.contains(*address)).copied();
        let after = self.last.or(highest_held).map_or(first - 1, Ipv4Addr::to_bits);
        let reserved = reserved(network);
        let mut candidates = (after + 1..=end).chain(first..=after).map(Ipv4Addr::from_bits);
        let found = candidates.find(|address| !self.held.contains_key(address) && !reserved.contains(address));
        self.last = found.or(self.last);
        self.is_full = found.is_none();
        found
    }
}

/// The gateway, and the addresses that the spec sets aside.
fn reserved(network: &Network) -> Vec<Ipv4Addr> {
    let configs = network.ipam.iter().flat_map(|ipam| &ipam.configs);
    configs.flat_map(|it| it.reserved.values().chain([&it.gateway])).filter_map(|text| parse_address(text)).collect()
}
