//! Rules for the traffic of the gateway network.
//!
//! A published port leads to a container's address on the gateway network, but its host name resolves to an overlay. Rules in
//! the container's own namespace therefore pass a connection that no socket would take to the socket at one of its overlay
//! addresses.
//!
//! The engine cannot change the MTU of a network. While the gateway network has a larger one than the node can carry, rules on
//! the host lower the segment size of the TCP connections that are routed from and to it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use crate::linux::net::{has_chain, in_namespace, is_namespace, nft};
use crate::network::overlay::names::{gateway_prefix, node_tag};
use crate::network::state::NetworkState;
use skep_base::types::{NodeId, ObjectId};

#[derive(Debug, Default)]
pub struct GatewayRules {
    /// The addresses in the rules of each container, by its namespace. The rules end with the namespace.
    containers: BTreeMap<PathBuf, Vec<Ipv4Addr>>,
    /// The MTU in the host's rules, if it has any; `None` if that is unknown.
    mtu: Option<Option<u32>>,
}

impl GatewayRules {
    /// A failure is logged and not tried again: it means that the kernel lacks a module, or that a container has ended.
    pub fn apply(&mut self, state: &NetworkState) {
        let mtu = if state.overlays.is_empty() { None } else { state.gateway_mtu };
        if self.mtu.replace(mtu) != Some(mtu)
            && let Err(error) = nft(&segment_rules(state.node, mtu))
        {
            warn!("cannot limit the TCP segments of the gateway network: {error}");
        }
        let wanted = published(state);
        for (namespace, addresses) in wanted.iter().filter(|(it, wanted)| self.containers.get(*it) != Some(wanted)) {
            let load = || nft(&port_rules(addresses)).or_else(|_| nft(&blind_port_rules(addresses)));
            if let Err(error) = in_namespace(namespace, load)
                && is_namespace(namespace)
            {
                warn!("published ports do not reach the overlay addresses in {}: {error}", namespace.display());
            }
        }
        self.containers = wanted;
    }

    /// Makes the next [`Self::apply`] restore the host's rules, which a reload of its firewall deletes.
    pub fn recheck(&mut self, node: NodeId) {
        self.mtu.take_if(|mtu| mtu.is_some() && !has_chain(&segment_table(node), "forward"));
    }
}

/// The overlay addresses of the containers that publish ports, by namespace.
fn published(state: &NetworkState) -> BTreeMap<PathBuf, Vec<Ipv4Addr>> {
    let namespace = |task: &ObjectId| state.containers.get(task).filter(|it| it.publishes_ports)?.namespace.clone();
    let mut published = BTreeMap::<PathBuf, Vec<Ipv4Addr>>::new();
    for endpoint in state.overlays.iter().flat_map(|overlay| &overlay.endpoints) {
        if let Some(namespace) = namespace(&endpoint.task) {
            published.entry(namespace).or_default().push(endpoint.address);
        }
    }
    published
}

/// `socket` looks for the packet's destination, so each address is tried by writing it into the packet. NAT works on the
/// packet as conntrack saw it, so the destination is restored first.
///
/// A UDP flow is rejected until a socket takes it. Otherwise conntrack would keep it at the gateway address.
pub fn port_rules(addresses: &[Ipv4Addr]) -> String {
    let restore = "ip daddr set ct original ip daddr";
    let mut script = format!(
        "add table {TABLE}\n\
         flush table {TABLE}\n\
         add chain {TABLE} prerouting {{ type nat hook prerouting priority -90; }}\n\
         add chain {TABLE} input {{ type filter hook input priority 10; }}\n\
         add chain {TABLE} ports\n\
         add rule {TABLE} prerouting {FROM_GATEWAY} meta l4proto {{ tcp, udp }} jump ports\n\
         add rule {TABLE} ports socket transparent <= 1 accept\n"
    );
    for address in addresses {
        script += &format!(
            "add rule {TABLE} ports ip daddr set {address} socket transparent <= 1 {restore} dnat to {address}\n"
        );
    }
    script
        + &format!(
            "add rule {TABLE} ports {restore}\n\
             add rule {TABLE} input {FROM_GATEWAY} meta l4proto udp ct state new socket transparent <= 1 accept\n\
             add rule {TABLE} input {FROM_GATEWAY} meta l4proto udp ct state new reject\n"
        )
}

/// For a kernel without `socket`, such as that of WSL 2. Each TCP connection goes to the first overlay address, where a program
/// takes it that listens on its host name or on all addresses. A UDP socket on all addresses would answer from the wrong one.
fn blind_port_rules(addresses: &[Ipv4Addr]) -> String {
    let mut script = format!(
        "add table {TABLE}\n\
         flush table {TABLE}\n\
         add chain {TABLE} prerouting {{ type nat hook prerouting priority -90; }}\n"
    );
    if let Some(address) = addresses.first() {
        script += &format!("add rule {TABLE} prerouting {FROM_GATEWAY} meta l4proto tcp dnat to {address}\n");
    }
    script
}

/// The kernel only ever lowers the option.
fn segment_rules(node: NodeId, mtu: Option<u32>) -> String {
    let table = segment_table(node);
    let bridge = gateway_prefix(node) + "*";
    let Some(mtu) = mtu else { return format!("add table {table}\ndelete table {table}\n") };
    let lower = format!("tcp flags syn tcp option maxseg size set {}", mtu.saturating_sub(TCP_HEADERS_BYTES));
    format!(
        "add table {table}\n\
         add chain {table} forward {{ type filter hook forward priority -150; }}\n\
         flush chain {table} forward\n\
         add rule {table} forward iifname \"{bridge}\" {lower}\n\
         add rule {table} forward oifname \"{bridge}\" {lower}\n"
    )
}

fn segment_table(node: NodeId) -> String {
    format!("ip skep-{}-mtu", node_tag(node))
}

const TABLE: &str = "ip skep-gateway";
const FROM_GATEWAY: &str = "iifname \"gw*\" meta pkttype host";
/// Of IPv4 and TCP, without options.
const TCP_HEADERS_BYTES: u32 = 40;
