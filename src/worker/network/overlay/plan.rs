//! Decides what the kernel must hold for an overlay, and writes the scripts for `ip`, `bridge` and `nft`. No I/O.
//!
//! Scripts contain only numbers, addresses and generated names, never text from a user.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use rustc_hash::FxHashMap;

use super::Hosts;
use super::balancer::{CHAIN, UNSERVED};
use super::conntrack::Flow;
use super::names::{BRIDGE_PREFIX, GATEWAY_PREFIX, Names, PATCH_PREFIX, guard_table};
use crate::linux::net::FLOOD_MAC;
use skep_base::sys::error::Context as _;
use skep_base::sys::icmp::ECHO_TAG;
use skep_base::types::workload::network::{EndpointState, Overlay, OverlayNode};
use skep_base::types::workload::tunnel::{self, Encryption};
use skep_base::types::{NodeId, ObjectId};
use skep_transport::links::Link;

/// One overlay on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverlayPlan {
    pub names: Names,
    /// Without an engine, containers are on the namespace's own bridge. The patch then stays down, and only holds the seal.
    pub has_engine: bool,
    /// Of the links in the namespace.
    pub mtu: u32,
    /// Swarm takes the network's option for the MTU of the nodes' links, so stack files have that value there. Containers
    /// must not send more than the link carries.
    pub container_mtu: u32,
    /// The ready tasks behind each virtual address.
    pub backends: BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>>,
    /// The VXLAN device sends from the tunnel's namespace, to the other nodes' addresses there.
    pub is_encrypted: bool,
    vxlan_id: u32,
    /// The node's address on the overlay.
    address: Ipv4Addr,
    prefix_len: u8,
    /// The source of VXLAN packets. Unspecified if the address that the node advertises is not its own, as behind NAT.
    source: IpAddr,
    peers: BTreeSet<IpAddr>,
    /// The other nodes, each with its address on the overlay and its address among the `peers`.
    nodes: BTreeMap<NodeId, (Ipv4Addr, IpAddr)>,
    /// The tasks that are stopping, with their nodes.
    stopping: BTreeSet<(NodeId, ObjectId)>,
    /// Who has each address: a node, or a task on it.
    holders: Holders,
}

/// Every node builds this anew for each task that starts or stops anywhere, and a tree takes several times as long.
type Holders = FxHashMap<Ipv4Addr, (NodeId, Option<ObjectId>)>;

/// The parts of a namespace that are changed by their difference.
#[derive(Debug, Default)]
pub struct Contents {
    pub addresses: BTreeSet<Ipv4Addr>,
    pub peers: BTreeSet<IpAddr>,
}

impl OverlayPlan {
    pub fn new(overlay: &Overlay, node: NodeId, hosts: &Hosts, links: &[Link]) -> io::Result<Self> {
        let own = overlay.nodes.iter().find(|other| other.id == node).context("this node has no address on it")?;
        let advertised = hosts.get(&own.host).copied().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let uplink = links.iter().find(|link| link.has_address(advertised) && !advertised.is_loopback());
        let overhead = if advertised.is_ipv4() { IPV4_OVERHEAD_BYTES } else { IPV6_OVERHEAD_BYTES };
        let underlay_mtu = uplink.map_or(ETHERNET_MTU, |link| link.mtu.min(ETHERNET_MTU));
        let mtu = overlay.mtu.unwrap_or(underlay_mtu.saturating_sub(overhead));
        let container_mtu = uplink.map_or(mtu, |link| mtu.min(link.mtu.saturating_sub(overhead)));
        let in_tunnel = overlay.tunnel_mtu.map_or(u32::MAX, |mtu| mtu.saturating_sub(IPV4_OVERHEAD_BYTES));
        let is_encrypted = overlay.encryption == Encryption::On;
        // A VXLAN device has one address family.
        let is_usable = |peer: &IpAddr| peer.is_ipv4() == advertised.is_ipv4() && *peer != advertised;
        let peer = |other: &OverlayNode| match is_encrypted {
            true => Some(tunnel::address(other.id).into()),
            false => hosts.get(&other.host).copied().filter(is_usable),
        };
        let others = overlay.nodes.iter().filter(|other| other.id != node);
        let nodes: BTreeMap<_, _> = others.filter_map(|it| Some((it.id, (it.address, peer(it)?)))).collect();
        Ok(Self {
            names: Names::new(node, overlay.id),
            has_engine: true,
            mtu,
            container_mtu: container_mtu.min(in_tunnel),
            is_encrypted,
            backends: backends(overlay),
            vxlan_id: overlay.vxlan_id,
            address: own.address,
            prefix_len: overlay.prefix_len,
            source: if uplink.is_some() || advertised.is_ipv6() { advertised } else { Ipv4Addr::UNSPECIFIED.into() },
            peers: nodes.values().map(|(_, peer)| *peer).collect(),
            nodes,
            stopping: stopping(overlay),
            holders: holders(overlay),
        })
    }

    /// Returns the plan of an encrypted overlay with one service, which is never built.
    pub fn sample() -> Self {
        let address = |last| Ipv4Addr::new(10, 0, 0, last);
        Self {
            names: Names::new(NodeId(0), ObjectId(0)),
            has_engine: false,
            mtu: ETHERNET_MTU,
            container_mtu: ETHERNET_MTU,
            backends: [(address(2), [address(3), address(4)].into())].into(),
            is_encrypted: true,
            vxlan_id: 1,
            address: address(1),
            prefix_len: 24,
            source: Ipv4Addr::UNSPECIFIED.into(),
            peers: BTreeSet::new(),
            nodes: BTreeMap::new(),
            stopping: BTreeSet::new(),
            holders: Holders::default(),
        }
    }

    /// Returns the plan of an overlay that differs from that of this plan only in its endpoints.
    pub fn with_endpoints(&self, overlay: &Overlay) -> Self {
        Self {
            names: self.names.clone(),
            peers: self.peers.clone(),
            nodes: self.nodes.clone(),
            backends: backends(overlay),
            stopping: stopping(overlay),
            holders: holders(overlay),
            ..*self
        }
    }

    /// Whether the links of this plan were built to the end, with the same settings, and are on the engine's bridge.
    pub fn is_built(&self, links: &[Link]) -> bool {
        let patch = self.names.patch();
        let settings = self.settings();
        let bridge = if self.has_engine { self.names.bridge() } else { String::new() };
        links.iter().any(|link| link.ifname == patch && link.master == bridge && link.ifalias == settings)
    }

    /// For `ip` on the host: undoes what a network manager has done to the links. A patch that is up without an engine
    /// would put the host on the overlay.
    pub fn repairs(&self, links: &[Link]) -> String {
        let is_up = |name: String| links.iter().find(|link| link.ifname == name).map(|link| link.is_up);
        let mut script = if is_up(self.names.patch()) == Some(!self.has_engine) { self.seal() } else { String::new() };
        if self.has_engine && is_up(self.names.bridge()) == Some(false) {
            script += &format!("link set dev {} up\n", self.names.bridge());
        }
        script
    }

    /// For `ip` on the host. With ARP on, the engine's bridge would answer for the host's addresses, and cut off a container
    /// that has one of them.
    pub fn host_links(&self) -> String {
        let Self { names, mtu, .. } = self;
        let namespace = names.namespace();
        let bridge = names.bridge();
        let patch = names.patch();
        let (no_arp, master) = match self.has_engine {
            true => (format!("link set dev {bridge} arp off\n"), format!(" master {bridge}")),
            false => Default::default(),
        };
        format!(
            "{no_arp}link add name {patch} mtu {mtu}{master} type veth peer name patch mtu {mtu} netns {namespace}\n"
        )
    }

    /// Whether the overlay's nodes have loopback addresses. They then share one network, which takes each VXLAN id once.
    pub fn is_on_loopback(&self) -> bool {
        self.source.is_loopback() || self.peers.iter().any(IpAddr::is_loopback)
    }

    /// For `ip` on the host, or if encrypted in the tunnel's namespace. The device's UDP socket stays where it is created.
    pub fn vxlan_link(&self) -> String {
        let Self { names, mtu, vxlan_id, source, .. } = self;
        let ends = match self.is_encrypted {
            true => format!("dstport {TUNNEL_VXLAN_PORT}"),
            false if source.is_unspecified() => format!("dstport {VXLAN_PORT}"),
            false => format!("local {source} dstport {VXLAN_PORT}"),
        };
        format!(
            "link add name {} netns {} mtu {mtu} type vxlan id {vxlan_id} {ends}\n",
            names.vxlan(),
            names.namespace()
        )
    }

    /// For `ip` in the namespace.
    pub fn inner_links(&self) -> String {
        let Self { mtu, address, prefix_len, .. } = self;
        let mac = mac(*address);
        format!(
            "link set dev lo up\n\
             link add name {BRIDGE} mtu {mtu} address {mac} type bridge\n\
             address add {address}/{prefix_len} dev {BRIDGE}\n\
             link set dev patch master {BRIDGE} up\n\
             link set dev {BRIDGE} up\n"
        )
    }

    /// For `ip` on the host, last: records that the links are complete.
    pub fn seal(&self) -> String {
        let state = if self.has_engine { "up" } else { "down" };
        format!("link set dev {} alias {} {state}\n", self.names.patch(), self.settings())
    }

    fn settings(&self) -> String {
        format!("skep,{},{}/{},{},{}", self.vxlan_id, self.address, self.prefix_len, self.source, self.mtu)
    }

    /// For `nft` in the namespace. Every node has every virtual address, and answers only its own containers for it. The
    /// requests of other nodes must still reach those containers, so they are marked, and dropped only on their way to this
    /// namespace itself. The family `bridge` could do that in one rule, but the kernel of WSL 2 lacks it.
    ///
    /// Any process of the host can send a broadcast through an engine's bridge, but only with an address of the host.
    ///
    /// A chain of the family `netdev` belongs to its link, so this must be loaded again for a new VXLAN device.
    pub fn link_filter(&self) -> String {
        let ingress = |link: &str, rule: &str| {
            format!(
                "add chain {LINKS_TABLE} {link} {{ type filter hook ingress device \"{link}\" priority 0; }}\n\
                 add rule {LINKS_TABLE} {link} {rule}\n"
            )
        };
        let mut script = format!("add table {LINKS_TABLE}\ndelete table {LINKS_TABLE}\nadd table {LINKS_TABLE}\n");
        script += &ingress(&self.names.vxlan(), &format!("ether type arp meta mark set {REMOTE_MARK}"));
        if self.is_encrypted {
            let subnet = ipnet::Ipv4Net::new(self.address, self.prefix_len).unwrap_or_default().trunc();
            script += &ingress("patch", &format!("ether daddr & {GROUP_BIT} == {GROUP_BIT} ip saddr != {subnet} drop"));
        }
        let rule = format!("meta mark {REMOTE_MARK} arp daddr ip != {} drop", self.address);
        script + &table("arp skep", &[Chain { name: "input", hook: "filter hook input priority 0", rules: vec![rule] }])
    }

    /// For `nft` in the namespace, once `balancer` has made its chain and its set. The source is rewritten so that answers come
    /// back through here, also from a backend on the caller's own bridge and from the caller itself.
    pub fn balancer_hooks(&self) -> String {
        let address = self.address;
        // Only a SYN is given to a task. A connection that conntrack has forgotten is reset here, because another task may not
        // do that: one that has the client's port in TIME_WAIT only acknowledges, and the client would hang for minutes.
        let forgotten = "tcp flags & syn == 0 ct state new";
        let input = vec![
            format!("ip daddr @{UNSERVED} meta l4proto tcp reject with tcp reset"),
            format!("ip daddr @{UNSERVED} reject"),
            format!("iifname \"{BRIDGE}\" ip daddr != {address} {forgotten} reject with tcp reset"),
            // A late packet that conntrack finds invalid must not be answered with a reset: its connection may be alive.
            format!("iifname \"{BRIDGE}\" ip daddr != {address} drop"),
        ];
        let balance = vec![format!("{forgotten} accept"), format!("jump {CHAIN}")];
        let postrouting = vec![format!("ct status dnat snat to {address}")];
        // Without the nodes' own packets, a namespace whose containers use no virtual address has no flows to look through.
        let own_packets = [
            format!("icmp type {{ echo-request, echo-reply }} @th,32,32 {ECHO_TAG:#x} notrack"),
            format!("udp sport {NOTICE_PORT} udp dport {NOTICE_PORT} notrack"),
        ];
        let untracked = |end: &str| {
            // The bridge sends an IGMP report, whose entry would stay for ten minutes.
            let multicast = "ip daddr 224.0.0.0/3 notrack".to_owned();
            own_packets.iter().map(|rule| format!("ip {end} {address} {rule}")).chain([multicast]).collect()
        };
        let chains = [
            Chain { name: "prerouting", hook: "nat hook prerouting priority -100", rules: balance.clone() },
            // For DNS queries that are forwarded to a service.
            Chain { name: "output", hook: "nat hook output priority -100", rules: balance },
            Chain { name: "postrouting", hook: "nat hook postrouting priority 100", rules: postrouting },
            Chain { name: "input", hook: "filter hook input priority 0", rules: input },
            Chain { name: "received", hook: "filter hook prerouting priority -300", rules: untracked("daddr") },
            Chain { name: "sent", hook: "filter hook output priority -300", rules: untracked("saddr") },
        ];
        table("ip skep", &chains)
    }

    pub fn contents(&self) -> Contents {
        let addresses = self.backends.keys().copied().chain([self.address]).collect();
        Contents { addresses, peers: self.peers.clone() }
    }

    /// For `ip` in the namespace.
    pub fn address_changes(&self, found: &Contents) -> String {
        let line = |verb: &str, address: &Ipv4Addr| format!("address {verb} {address}/32 dev {BRIDGE}\n");
        let wanted = self.contents().addresses;
        let removed = found.addresses.difference(&wanted).map(|address| line("delete", address));
        removed.chain(wanted.difference(&found.addresses).map(|address| line("add", address))).collect()
    }

    /// For `bridge` in the namespace.
    pub fn peer_changes(&self, found: &Contents) -> String {
        let vxlan = self.names.vxlan();
        let line = |verb: &str, peer: &IpAddr| format!("fdb {verb} {FLOOD_MAC} dev {vxlan} dst {peer}\n");
        let removed = found.peers.difference(&self.peers).map(|peer| line("delete", peer));
        removed.chain(self.peers.difference(&found.peers).map(|peer| line("append", peer))).collect()
    }

    /// The addresses that have a new holder. One may keep its MAC address, and frames for it would go to its old place for minutes.
    pub fn moved_addresses(&self, before: Option<&Self>) -> Vec<Ipv4Addr> {
        let others = self.holders.iter().filter(|(address, _)| **address != self.address);
        let moved = others.filter(|(address, holder)| before.is_none_or(|it| it.holders.get(address) != Some(holder)));
        let mut moved: Vec<_> = moved.map(|(address, _)| *address).collect();
        moved.sort_unstable();
        moved
    }

    /// The other nodes on which a task has begun to stop, each with its address on the overlay and that of its VXLAN packets.
    pub fn nodes_to_notify(&self, before: Option<&Self>) -> Vec<(Ipv4Addr, IpAddr)> {
        let new = self.stopping.iter().filter(|task| before.is_none_or(|before| !before.stopping.contains(task)));
        let mut nodes: Vec<_> = new.filter_map(|(node, _)| self.nodes.get(node).copied()).collect();
        nodes.dedup();
        nodes
    }

    /// Whether a flow to a virtual address must leave its task. An attempt that has no answer yet moves with its next retransmission.
    ///
    /// An established TCP connection is left to drain until its task has ended, and its next packet is then answered with a reset.
    /// A task that has lost power has closed nothing, and nobody has its address. So the client would retransmit for 15 minutes.
    pub fn must_move(&self, flow: Flow) -> bool {
        let Some(backends) = self.backends.get(&flow.destination) else { return false };
        if flow.is_established { !self.holders.contains_key(&flow.backend) } else { !backends.contains(&flow.backend) }
    }

    /// Whether a virtual address has lost a task, or a task has ended.
    pub fn drops_backends(&self, before: &Self) -> bool {
        let has_shrunk = |(address, old)| self.backends.get(address).is_some_and(|new| !new.is_superset(old));
        before.backends.iter().any(has_shrunk)
            || before.holders.keys().any(|address| !self.holders.contains_key(address))
    }
}

/// For `nft` on the host. VXLAN has no authentication, so each id is accepted only from the nodes on its network. Other
/// ids are left to whoever else uses the port.
pub fn guard<'a>(node: NodeId, plans: impl Iterator<Item = &'a OverlayPlan>) -> String {
    let name = guard_table(node);
    let matches = |ids: &dyn Display| format!("udp dport {VXLAN_PORT} @th,96,24 {ids}");
    let mut ids = BTreeSet::new();
    let mut accepts = Vec::new();
    let mut transits = Vec::new();
    let mut output = Vec::new();
    for plan in plans {
        ids.insert(plan.vxlan_id);
        if plan.is_encrypted && plan.has_engine {
            // A socket that is bound to a link needs no route. The engine names the links of containers `veth*`.
            output = Vec::from([BRIDGE_PREFIX, PATCH_PREFIX].map(|prefix| format!("oifname \"{prefix}*\" drop")));
            output.push("oifname \"veth*\" meta skuid != 0 ip daddr 224.0.0.0/3 drop".to_owned());
        } else if !plan.is_encrypted && !plan.peers.is_empty() {
            let family = if plan.source.is_ipv4() { "ip" } else { "ip6" };
            let id = matches(&plan.vxlan_id);
            let peers = set(&plan.peers);
            accepts.push(format!("{id} {family} saddr {peers} accept"));
            transits.push(format!("{id} {family} saddr {peers} {family} daddr {peers} accept"));
        }
    }
    if ids.is_empty() {
        return format!("add table {name}\ndelete table {name}\n");
    }
    let drop = format!("{} counter drop", matches(&set(&ids)));
    // A local container may forge a peer's address.
    let forged = [&format!("{GATEWAY_PREFIX}*"), "docker0"].map(|bridge| format!("iifname \"{bridge}\" {drop}"));
    // An overlay is no way into the host.
    let from_overlay = format!("iifname \"{BRIDGE_PREFIX}*\" drop");
    let input = [&[from_overlay][..], &forged, &accepts, std::slice::from_ref(&drop)].concat();
    // A container's packet to a peer would be masqueraded, and look like this node's own. The node may be its peers' router.
    let forward = [&forged[..], &transits, &[drop]].concat();
    let chains = [
        Chain { name: "input", hook: "filter hook input priority -10", rules: input },
        Chain { name: "forward", hook: "filter hook forward priority -10", rules: forward },
        Chain { name: "output", hook: "filter hook output priority -10", rules: output },
    ];
    table(&name, &chains)
}

/// For `nft` in the tunnel's namespace, where a source address proves the node. A peer may share only some of the networks.
pub fn tunnel_guard<'a>(plans: impl Iterator<Item = &'a OverlayPlan>) -> String {
    let shared = plans.filter(|plan| plan.is_encrypted && !plan.peers.is_empty());
    let accept = |plan: &OverlayPlan| format!("@th,96,24 {} ip saddr {} accept", plan.vxlan_id, set(&plan.peers));
    let rules = shared.map(accept).chain(["counter drop".to_owned()]);
    let rules = rules.map(|rule| format!("udp dport {TUNNEL_VXLAN_PORT} {rule}")).collect();
    table(TUNNEL_TABLE, &[Chain { name: "input", hook: "filter hook input priority 0", rules }])
}

pub struct Chain {
    pub name: &'static str,
    pub hook: &'static str,
    pub rules: Vec<String>,
}

/// Replaces the rules of a table in one transaction. The chains stay hooked, so no packet passes between old and new.
pub fn table(name: &str, chains: &[Chain]) -> String {
    let mut script = format!("add table {name}\n");
    for chain in chains {
        script += &format!("add chain {name} {} {{ type {}; }}\n", chain.name, chain.hook);
        script += &format!("flush chain {name} {}\n", chain.name);
        script.extend(chain.rules.iter().map(|rule| format!("add rule {name} {} {rule}\n", chain.name)));
    }
    script
}

pub fn set(elements: impl IntoIterator<Item: Display>) -> String {
    format!("{{ {} }}", elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", "))
}

fn stopping(overlay: &Overlay) -> BTreeSet<(NodeId, ObjectId)> {
    let stopping = overlay.endpoints.iter().filter(|endpoint| endpoint.state == EndpointState::Stopping);
    stopping.map(|endpoint| (endpoint.node, endpoint.task)).collect()
}

fn holders(overlay: &Overlay) -> Holders {
    let nodes = overlay.nodes.iter().map(|node| (node.address, (node.id, None)));
    let tasks = overlay.endpoints.iter().map(|endpoint| (endpoint.address, (endpoint.node, Some(endpoint.task))));
    nodes.chain(tasks).collect()
}

fn backends(overlay: &Overlay) -> BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>> {
    let mut ready: BTreeMap<Option<ObjectId>, Vec<Ipv4Addr>> = BTreeMap::new();
    for endpoint in overlay.endpoints.iter().filter(|endpoint| endpoint.state == EndpointState::Ready) {
        ready.entry(endpoint.service).or_default().push(endpoint.address);
    }
    let mut backends = BTreeMap::new();
    for service in &overlay.services {
        let Some(virtual_ip) = service.virtual_ip else { continue };
        let mut tasks = ready.remove(&Some(service.id)).unwrap_or_default();
        // Numbers compare faster than addresses do, and a set is built quickly from a sorted list.
        tasks.sort_unstable_by_key(|address| address.to_bits());
        backends.insert(virtual_ip, tasks.into_iter().collect());
    }
    backends
}

/// The MAC address that Docker before version 28 derives from an address.
pub const fn mac_bytes(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [0x02, 0x42, a, b, c, d]
}

/// [`mac_bytes`] as text.
pub fn mac(address: Ipv4Addr) -> String {
    mac_bytes(address).map(|byte| format!("{byte:02x}")).join(":")
}

/// The bridge in the namespace.
pub const BRIDGE: &str = "br0";
/// Below `/proc/sys/net`. With `bridge-nf-call-iptables`, connections to a backend on the caller's node hang. Without
/// `arp_announce`, a virtual address could be announced to other nodes.
pub const NAMESPACE_SYSCTLS: [(&str, &str); 6] = [
    ("ipv4/ip_forward", "1"),
    ("ipv4/conf/all/send_redirects", "0"),
    ("ipv4/conf/default/send_redirects", "0"),
    ("ipv4/conf/all/arp_announce", "2"),
    ("ipv6/conf/default/disable_ipv6", "1"),
    ("bridge/bridge-nf-call-iptables", "0"),
];
pub const VXLAN_PORT: u16 = 4789;
/// The proxy reaches published ports in the tunnel too, and must never be sent to this one. Nobody can publish it anyway on a
/// node whose WireGuard has the default port.
pub const TUNNEL_VXLAN_PORT: u16 = tunnel::DEFAULT_PORT;
/// Both ends of the notices of `departures`, at the nodes' own addresses on the overlay. RFC 4727 keeps it for experiments.
pub const NOTICE_PORT: u16 = 1021;
pub const TUNNEL_TABLE: &str = "ip skep";
const LINKS_TABLE: &str = "netdev skep";
/// Marks an ARP packet of another node. The kernel clears a mark between namespaces, so no container sees or sets it.
const REMOTE_MARK: u32 = 1;
/// Set in the MAC address of a broadcast or multicast.
const GROUP_BIT: &str = "01:00:00:00:00:00";
/// The default MTU assumes no more, because other nodes may lack this node's jumbo frames.
const ETHERNET_MTU: u32 = 1500;
/// The outer IP, UDP and VXLAN headers, and the inner Ethernet header.
const IPV4_OVERHEAD_BYTES: u32 = 50;
const IPV6_OVERHEAD_BYTES: u32 = 70;
