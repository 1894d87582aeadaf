//! The script that keeps this node's containers from the task ports that exist only for routes.
//!
//! A container that reached such a port would get past the route's `auth=` and `allow=`. At another node it arrives with this
//! node's address, so only this node can tell it from an entry node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::rules::{self, CHECK, set};
use crate::network::overlay::names::{BRIDGE_PREFIX, GATEWAY_PREFIX};
use crate::network::overlay::node_tag;
use skep_base::types::NodeId;

/// Returns the name of the table, with its family.
pub fn table(node: NodeId) -> String {
    format!("inet skep-{}-routes", node_tag(node))
}

/// Returns the script that replaces the table's rules, or `None` without ports.
///
/// The rules see each packet before it is translated. They also cut a connection that is older than its port's rule.
/// `admitted` are the nodes, and the other clients of task ports.
pub fn script(
    node: NodeId,
    own: &BTreeSet<u16>,
    others: &BTreeSet<(IpAddr, u16)>,
    admitted: &[IpNet],
) -> Option<String> {
    if own.is_empty() && others.is_empty() {
        return None;
    }
    let mut to_others = Vec::new();
    for (family, is_ipv4) in [("ip", true), ("ip6", false)] {
        let of_family = others.iter().filter(|(ip, _)| ip.is_ipv4() == is_ipv4);
        if let Some(pairs) = set(of_family.map(|(ip, port)| format!("{ip} . {port}"))) {
            // The bridges of engines have the same addresses on many nodes.
            to_others.push(format!("{family} daddr . tcp dport {pairs} fib daddr type != local counter drop"));
        }
    }
    let mut from_tasks = vec!["jump others".to_owned()];
    if let Some(ports) = set(own.iter()) {
        from_tasks.push(format!("tcp dport {ports} fib daddr type local counter drop"));
    }
    // The host's own bridge may be called `br-lan`, and carry the requests of entry nodes. `rules` keeps the containers of the
    // engine's local networks from this node's ports.
    let mut from_bridges = rules::accept_from(admitted);
    from_bridges.push("jump others".to_owned());
    let mut prerouting = vec!["ct direction reply accept".to_owned()];
    for prefix in TASK_LINKS {
        prerouting.push(format!("iifname \"{prefix}*\" jump {CHECK}"));
    }
    prerouting.push(format!("iifname \"{LOCAL_NETWORK_PREFIX}*\" jump bridges"));
    let chains = [
        ("others", "", to_others),
        ("bridges", "", from_bridges),
        (CHECK, "", from_tasks),
        ("prerouting", "filter hook prerouting priority -150", prerouting),
    ];
    Some(rules::replace(&table(node), &chains))
}

/// Returns whether the packets that come in on this link are those of containers.
pub fn is_container_link(name: &str) -> bool {
    let is_short_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    TASK_LINKS.iter().any(|prefix| name.starts_with(prefix))
        || name.strip_prefix(LOCAL_NETWORK_PREFIX).is_some_and(is_short_id)
}

/// These begin the names of the links on which the packets of tasks come in.
const TASK_LINKS: [&str; 4] = [GATEWAY_PREFIX, BRIDGE_PREFIX, "docker0", "podman0"];
/// Docker names the bridge of a local network with this and the network's short id.
const LOCAL_NETWORK_PREFIX: &str = "br-";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_of_another_node_is_closed_only_at_that_nodes_addresses() {
        let others = ["10.0.0.2", "fd00::2"].map(|ip| (ip.parse().unwrap(), 20_002));
        let text = script(NodeId(1), &[20_001].into(), &others.into(), &[]).unwrap();
        for rule in [
            "tcp dport { 20001 } fib daddr type local counter drop",
            "ip daddr . tcp dport { 10.0.0.2 . 20002 }",
            "ip6 daddr . tcp dport { fd00::2 . 20002 }",
        ] {
            assert!(text.contains(rule), "no `{rule}` in:\n{text}");
        }
        assert_eq!(script(NodeId(1), &BTreeSet::new(), &BTreeSet::new(), &[]), None);
    }

    #[test]
    fn a_bridge_of_the_host_is_no_link_of_containers() {
        let links = ["skg0123", "docker0", "br-0123456789ab", "br-lan", "eth0"];
        assert_eq!(links.map(is_container_link), [true, true, true, false, false]);
    }
}
