//! The host's `nft` table for built-in containers. No I/O.

use std::net::{IpAddr, Ipv4Addr};

use crate::executor::container::Binding;
use crate::network::overlay::names::{GATEWAY_PREFIX, gateway_prefix, node_tag};
use crate::network::overlay::{Chain, set, table};
use crate::network::state::Sandbox;
use skep_base::types::NodeId;
use skep_base::types::workload::host_ports::protocol_name;

/// With its family.
pub fn table_name(node: NodeId) -> String {
    format!("ip skep-{}-nat", node_tag(node))
}

/// All but the rules of [`PORTS`]. The host routes nothing from a link in `unrouted.0` to one in `unrouted.1`.
pub fn base(node: NodeId, unrouted: (&[String], &[String])) -> String {
    let name = table_name(node);
    let prefix = gateway_prefix(node);
    let from = format!("iifname \"{prefix}*\"");
    let to = format!("oifname \"{prefix}*\"");
    let guard = ["ip daddr 127.0.0.0/8", "fib saddr . iif oif missing"].map(|packet| format!("{from} {packet} drop"));
    let mut forward = vec![
        "ct state established,related accept".to_owned(),
        "ct status dnat accept".to_owned(),
        format!("{to} drop"),
        // Such a packet would leave without being masqueraded.
        format!("{from} ct state invalid drop"),
    ];
    // The rules in iptables would otherwise open the containers of an engine on this machine.
    let engines = ["docker*", "br-*", "podman*", &format!("{GATEWAY_PREFIX}*")];
    forward.extend(engines.map(|bridge| format!("{from} oifname \"{bridge}\" drop")));
    if !unrouted.0.is_empty() {
        let quoted = |links: &[String]| set(links.iter().map(|link| format!("\"{link}\"")));
        forward.push(format!("iifname {} oifname {} drop", quoted(unrouted.0), quoted(unrouted.1)));
    }
    let local = format!("fib daddr type local jump {PORTS}");
    let masquerade = vec![format!("{from} masquerade"), format!("{to} ip saddr 127.0.0.0/8 masquerade")];
    let chains = [
        Chain { name: "guard", hook: "filter hook prerouting priority -300", rules: guard.into() },
        Chain {
            name: "prerouting",
            hook: "nat hook prerouting priority -100",
            rules: vec![format!("ip daddr != 127.0.0.0/8 {local}")],
        },
        Chain { name: "output", hook: "nat hook output priority -100", rules: vec![local] },
        Chain { name: "forward", hook: "filter hook forward priority -5", rules: forward },
        Chain { name: "postrouting", hook: "nat hook postrouting priority 100", rules: masquerade },
        // Last, so that no other table reads or changes the mark.
        Chain {
            name: CHECKED,
            hook: "filter hook postrouting priority 2000000000",
            rules: vec![format!("{to} meta mark set {CHECKED_MARK}")],
        },
    ];
    format!("add table {name}\nadd chain {name} {PORTS}\n{}", table(&name, &chains))
}

/// The rules of [`PORTS`] for one container.
pub fn ports(sandbox: &Sandbox) -> impl Iterator<Item = String> {
    sandbox.ports.iter().filter_map(|binding| port(binding, sandbox.gateway?))
}

/// `None` for an IPv6 address, whose clients are relayed.
pub fn port(Binding { protocol, ip, port, target, .. }: &Binding, container: Ipv4Addr) -> Option<String> {
    let destination = match ip {
        Some(IpAddr::V6(_)) => return None,
        Some(ip) if !ip.is_unspecified() => format!("ip daddr {ip} "),
        _ => String::new(),
    };
    Some(format!("{destination}{} dport {port} dnat to {container}:{target}", protocol_name(*protocol)))
}

/// The chain that translates published ports.
pub const PORTS: &str = "ports";
/// The chain that sets [`CHECKED_MARK`].
pub const CHECKED: &str = "checked";
/// Tells a container's filter that a packet has passed this table. The kernel clears a mark between namespaces.
pub const CHECKED_MARK: u32 = u32::from_be_bytes(*b"skep");
