//! Decides and renders keepalived's configuration, which keepalived.conf(5) describes. It has one VRRP instance, with
//! unicast adverts between the addresses that the entry nodes have in the swarm.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use skep_base::sys::error::Context as _;
use skep_base::types::NodeId;
use skep_base::types::workload::addresses::is_relative;
use skep_transport::links::FLOATING_LABEL;

/// The settings of the VRRP instance on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The floating address.
    pub address: IpAddr,
    /// The addresses of the other entry nodes, to which adverts are sent.
    pub peers: BTreeSet<IpAddr>,
    /// The link that gets the address.
    link: String,
    /// The link and the address of this node from which adverts are sent.
    source: (String, IpAddr),
    /// The VRRP priority. Each node has a different one, so that two nodes never take the address at the same moment
    /// and both run the hook.
    priority: usize,
}

impl Instance {
    /// Decides the settings for `node`. `hosts` has the addresses of all entry nodes. `own` has the addresses of this
    /// machine, each with the name of its link.
    pub fn of(
        address: IpAddr,
        node: NodeId,
        hosts: &BTreeMap<NodeId, Vec<IpAddr>>,
        own: &[(String, IpNet)],
    ) -> io::Result<Self> {
        if let Some((link, _)) = own.iter().find(|(_, net)| net.addr() == address) {
            bail!("{address} is a fixed address of {link}; remove it there, or choose a free address");
        }
        if hosts.values().flatten().any(|ip| *ip == address) {
            bail!("{address} is the address of an entry node; choose a free address");
        }

        // The peers are the addresses of the other entry nodes, in the IP version that the adverts use.
        let is_ipv4 = uses_ipv4(address, hosts)?;
        let other_nodes_ips = hosts.iter().filter(|(id, _)| **id != node).flat_map(|(_, ips)| reachable(ips));
        let peers: BTreeSet<_> = other_nodes_ips.filter(|ip| ip.is_ipv4() == is_ipv4).collect();

        // Choose the local address from which adverts are sent.
        let usable_addresses: Vec<_> = own.iter().filter(|(_, net)| !is_relative(net.addr())).collect();
        let source_candidates: Vec<_> =
            usable_addresses.iter().copied().filter(|(_, net)| net.addr().is_ipv4() == is_ipv4).collect();
        let swarm_ips = hosts.get(&node).map(Vec::as_slice).unwrap_or_default();
        let (source_link, source_net) = choose_source(&source_candidates, swarm_ips, address, &peers)
            .context("this machine has no address from which to reach the other entry nodes")?;

        // Choose the link that gets the floating address. Both links' names go into the configuration unquoted.
        let link = choose_link(&usable_addresses, address, source_link);
        for name in [link, source_link.as_str()] {
            let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
            if !is_plain {
                bail!("keepalived cannot be given the link {name:?}; rename it");
            }
        }

        let source = (source_link.clone(), source_net.addr());
        Ok(Self { address, peers, link: link.to_owned(), source, priority: vrrp_priority(node, hosts) })
    }

    /// Whether keepalived can change to `next` with a reload, which keeps the address on its link.
    pub fn can_reload_as(&self, next: &Self) -> bool {
        (self.address, &self.link, &self.source) == (next.address, &next.link, &next.source)
    }

    /// Renders the configuration. keepalived will write its events to the FIFO at the path `events`.
    pub fn render(&self, events: &str) -> String {
        let Self { address, link, source: (source_link, source), priority, .. } = self;
        // A node without peers sends adverts to itself. With an empty `unicast_peer`, keepalived would multicast them.
        let peers = if self.peers.is_empty() { &BTreeSet::from([*source]) } else { &self.peers };
        let peers: String = peers.iter().map(|peer| format!("        {peer}\n")).collect();

        // An advert lists only addresses of its own IP version. An address of the other version must be declared as
        // excluded (keepalived.conf(5), `virtual_ipaddress_excluded`).
        let mut addresses = String::new();
        if address.is_ipv4() == source.is_ipv4() {
            addresses += &address_block("virtual_ipaddress", *address, link);
        } else {
            // An advert over IPv6 must list at least one address, so it gets a placeholder.
            if let Some(placeholder_ip) = placeholder(*address) {
                addresses += &address_block("virtual_ipaddress", placeholder_ip, source_link);
            }
            addresses += &address_block("virtual_ipaddress_excluded", *address, link);
        }

        // The router id, from 1 to 255, is derived from the floating address. So two swarms on one link get different
        // ids if their floating addresses are in the same /24.
        let address_bits = match address {
            IpAddr::V4(ip) => u128::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        let router_id = 1 + address_bits % 255;
        format!(
            "instance skep
global_defs {{
    vrrp_notify_fifo {events}
    max_auto_priority -1
}}
vrrp_instance skep {{
    state BACKUP
    nopreempt
    interface {source_link}
    virtual_router_id {router_id}
    priority {priority}
    advert_int 1
    higher_prio_send_advert true
    garp_master_refresh 60
    unicast_src_ip {source}
    check_unicast_src
    unicast_peer {{
{peers}    }}
{addresses}}}
"
        )
    }
}

/// Chooses the source of the adverts from `candidates`, which are local addresses with the names of their links.
/// `swarm_ips` are the addresses that this node has in the swarm.
fn choose_source<'a>(
    candidates: &[&'a (String, IpNet)],
    swarm_ips: &[IpAddr],
    floating_ip: IpAddr,
    peers: &BTreeSet<IpAddr>,
) -> Option<&'a (String, IpNet)> {
    // Prefer the node's address in the swarm. It is no candidate if the node is behind NAT or uses the loopback.
    for &candidate in candidates {
        let (_link, net) = candidate;
        if swarm_ips.contains(&net.addr()) {
            return Some(candidate);
        }
    }
    // Next, prefer an address in the same subnet as the floating address or a peer.
    for &candidate in candidates {
        let (_link, net) = candidate;
        if net.contains(&floating_ip) || peers.iter().any(|peer| net.contains(peer)) {
            return Some(candidate);
        }
    }
    candidates.first().copied()
}

/// Returns the link with the narrowest subnet that contains the floating address. If no subnet contains that address,
/// returns `source_link`, from which adverts are sent.
fn choose_link<'a>(local_addresses: &[&'a (String, IpNet)], floating_ip: IpAddr, source_link: &'a str) -> &'a str {
    let containing_subnets = local_addresses.iter().copied().filter(|(_, net)| net.contains(&floating_ip));
    // The longest prefix wins. Among equal prefixes, `source_link` wins, because `true` is greater than `false`.
    let narrowest = containing_subnets.max_by_key(|(link, net)| (net.prefix_len(), link == source_link));
    match narrowest {
        Some((link, _)) => link.as_str(),
        None => source_link,
    }
}

/// Returns the VRRP priority of `node`. The entry node with the lowest id gets 250, and each further node gets less.
fn vrrp_priority(node: NodeId, entry_nodes: &BTreeMap<NodeId, Vec<IpAddr>>) -> usize {
    // A priority that is lower by 25 makes a node wait a tenth of a second longer before it takes over. That is VRRP's
    // skew time (keepalived.conf(5), `preempt_delay`). With many nodes the step is smaller, so that all nodes fit.
    let node_count = entry_nodes.len().max(1);
    let step = (240 / node_count).clamp(1, 25);

    // The lowest valid priority is 1.
    let lower_id_count = entry_nodes.range(..node).count();
    250_usize.saturating_sub(lower_id_count * step).max(1)
}

/// Renders the block `name` of the configuration, which puts `ip` on `link`.
fn address_block(name: &str, ip: IpAddr, link: &str) -> String {
    // `skep_transport::links` recognises the floating address by these marks.
    let marks = if ip.is_ipv4() { format!("label {FLOATING_LABEL}") } else { "noprefixroute".to_owned() };
    // The address gets no subnet, so that it is never the source of outgoing traffic.
    let single_address = IpNet::from(ip);
    format!("    {name} {{\n        {single_address} dev {link} {marks}\n    }}\n")
}

/// Returns the addresses of a node that other machines can use.
fn reachable(ips: &[IpAddr]) -> Vec<IpAddr> {
    ips.iter().copied().filter(|ip| !is_relative(*ip)).collect()
}

/// Chooses the IP version of the adverts, and returns `true` for IPv4. Every entry node must have an address of that
/// version. The version of the floating address is tried first.
fn uses_ipv4(address: IpAddr, hosts: &BTreeMap<NodeId, Vec<IpAddr>>) -> io::Result<bool> {
    for is_ipv4 in [address.is_ipv4(), !address.is_ipv4()] {
        let suits_all_nodes = hosts.values().all(|node_ips| {
            // A node without any reachable address does not restrict the choice.
            let reachable_ips = reachable(node_ips);
            reachable_ips.is_empty() || reachable_ips.iter().any(|ip| ip.is_ipv4() == is_ipv4)
        });
        if suits_all_nodes {
            return Ok(is_ipv4);
        }
    }
    bail!("VRRP needs all entry nodes to advertise IPv4 addresses, or all IPv6 addresses")
}

/// Returns a link-local IPv6 address that represents an IPv4 floating address in adverts over IPv6. Returns `None` for
/// an IPv6 floating address.
pub fn placeholder(address: IpAddr) -> Option<IpAddr> {
    let IpAddr::V4(ip) = address else { return None };
    // The result is `fe80::ffff:A.B.C.D`.
    let link_local_prefix: u128 = 0xfe80 << 112;
    Some(Ipv6Addr::from_bits(link_local_prefix | ip.to_ipv6_mapped().to_bits()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: [&str; 5] =
        ["lo 127.0.0.1/8", "eth0 192.0.2.2/24", "eth1 10.0.0.2/24", "eth1 fd00::2/64", "a#b 10.1.0.2/24"];

    /// The second of `hosts` is this node. Returns the configuration on one line.
    fn check(address: &str, hosts: &[&str]) -> io::Result<String> {
        let ips = hosts.iter().map(|ips| ips.split_whitespace().map(|ip| ip.parse().unwrap()).collect());
        let own =
            OWN.map(|line| line.split_once(' ').map(|(link, net)| (link.to_owned(), net.parse().unwrap())).unwrap());
        let instance = Instance::of(address.parse().unwrap(), NodeId(2), &(1..).map(NodeId).zip(ips).collect(), &own)?;
        Ok(instance.render("fifo").split_whitespace().collect::<Vec<_>>().join(" "))
    }

    #[track_caller]
    fn has(address: &str, hosts: &[&str], parts: &[&str]) {
        let text = check(address, hosts).unwrap_or_else(|error| format!("error: {error}"));
        for part in parts {
            assert!(text.contains(part), "nothing of {part:?} in {text}");
        }
    }

    #[test]
    fn adverts_use_the_swarms_link_and_the_address_that_of_its_subnet() {
        let hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
        let adverts = ["interface eth1", "priority 225", "src_ip 10.0.0.2", "unicast_peer { 10.0.0.1 10.0.0.3 }"];
        has("192.0.2.100", &hosts, &adverts);
        has("192.0.2.100", &hosts, &["virtual_ipaddress { 192.0.2.100/32 dev eth0 label skep:floating }"]);
        has("203.0.113.7", &hosts, &["203.0.113.7/32 dev eth1"]);
    }

    #[test]
    fn the_address_may_be_of_the_other_family() {
        has("fd00::64", &["fd00::1", "fd00::2"], &["virtual_ipaddress { fd00::64/128 dev eth1 noprefixroute } }"]);
        has("fd00::64", &["10.0.0.1", "10.0.0.2"], &["} virtual_ipaddress_excluded { fd00::64/128 dev eth1"]);
        has("10.0.0.9", &["fd00::1", "fd00::2"], &["{ fe80::ffff:a00:9/128 dev eth1", "excluded { 10.0.0.9/32"]);
        has("10.0.0.9", &["fd00::1", "10.0.0.2"], &["error: VRRP needs all entry nodes"]);
        has("10.0.0.9", &["fd00::1 10.0.0.1", "10.0.0.2"], &["unicast_peer { 10.0.0.1 }"]);
    }

    #[test]
    fn a_node_without_known_peers_sends_only_to_itself() {
        has("10.0.0.9", &["", "127.0.0.1"], &["interface eth1", "unicast_peer { 10.0.0.2 }"]);
    }

    #[test]
    fn an_address_that_a_node_has_for_itself_is_refused() {
        has("192.0.2.2", &["10.0.0.1", "10.0.0.2"], &["error: 192.0.2.2 is a fixed address of eth0"]);
        has("10.0.0.1", &["10.0.0.1", "10.0.0.2"], &["error: 10.0.0.1 is the address of an entry node"]);
        has("10.1.0.9", &["10.0.0.1", "10.0.0.2"], &["error: keepalived cannot be given the link \"a#b\""]);
    }

    #[test]
    fn the_addresses_of_a_subnet_have_different_router_ids() {
        let id = |last: u8| {
            let text = check(&format!("203.0.113.{last}"), &["10.0.0.1", "10.0.0.2"]).unwrap();
            text.split(' ').skip_while(|word| *word != "virtual_router_id").nth(1).unwrap().parse::<u8>().unwrap()
        };
        let ids: BTreeSet<_> = (1..255).map(id).collect();
        assert!(ids.len() == 254 && !ids.contains(&0));
    }
}
