//! The script that keeps task ports to the swarm's nodes, and what the scripts of all tables share.

use std::collections::BTreeSet;
use std::fmt::Display;

use ipnet::IpNet;

use crate::network::overlay::names::{gateway_bridge, gateway_prefix};
use crate::network::overlay::node_tag;
use skep_base::types::NodeId;
use skep_base::types::object::Protocol;

/// Each table has rules in a chain of this name, so an empty one shows that the table was flushed.
pub const CHECK: &str = "check";

/// With its family.
pub fn table(node: NodeId) -> String {
    format!("inet skep-{}-ports", node_tag(node))
}

pub fn remove(table: &str) -> String {
    format!("add table {table}\ndelete table {table}\n")
}

/// Returns a script that replaces the rules of a table in one transaction. The chains stay hooked, so no packet passes between
/// old and new. Each chain has a name, a type with its hook or else nothing, and rules, which may jump to earlier chains.
pub fn replace(table: &str, chains: &[(&str, &str, Vec<String>)]) -> String {
    let mut script = format!("add table {table}\n");
    for (chain, hook, rules) in chains {
        let kind = if hook.is_empty() { String::new() } else { format!(" {{ type {hook}; }}") };
        script += &format!("add chain {table} {chain}{kind}\nflush chain {table} {chain}\n");
        for rule in rules {
            script += &format!("add rule {table} {chain} {rule}\n");
        }
    }
    script
}

/// Returns the rule that closes a container's own address on the gateway network. Before version 28, Docker lets a neighbour
/// that uses the node as its router connect to a published port there.
pub fn drop_untranslated(node: NodeId) -> String {
    format!("oifname \"{}\" ct state new ct status & dnat == 0 counter drop", gateway_bridge(node))
}

/// Returns the script for the task ports.
///
/// The engine forwards a packet to the container after translating its destination, or its own proxy takes it as input.
pub fn guard(node: NodeId, ports: &BTreeSet<(Protocol, u32)>, admitted: &[IpNet]) -> String {
    let mut input = Vec::new();
    let mut forward = vec![drop_untranslated(node)];
    for (protocol, name) in [(Protocol::Tcp, "tcp"), (Protocol::Udp, "udp")] {
        if let Some(ports) = set(ports.iter().filter(|port| port.0 == protocol).map(|port| port.1)) {
            input.push(format!("{name} dport {ports} jump check"));
            forward.push(format!("ct status dnat meta l4proto {name} ct original proto-dst {ports} jump check"));
        }
    }
    let mut check = vec!["ct direction reply accept".to_owned()];
    // The containers of other nodes arrive with their node's address, so those of this node pass too.
    // `route_ports` keeps both from the ports of routes.
    check.extend(
        ["lo", &(gateway_prefix(node) + "*"), "docker0", "podman0"].map(|link| format!("iifname \"{link}\" accept")),
    );
    check.extend(accept_from(admitted));
    check.push("counter drop".to_owned());
    let chains = [
        (CHECK, "", check),
        ("input", "filter hook input priority -10", input),
        ("forward", "filter hook forward priority -10", forward),
    ];
    replace(&table(node), &chains)
}

/// Returns the rules that accept the packets from these networks.
pub fn accept_from(admitted: &[IpNet]) -> Vec<String> {
    // nft refuses a set whose networks overlap.
    let admitted = IpNet::aggregate(&admitted.to_vec());
    let mut rules = Vec::new();
    for (family, is_ipv4) in [("ip", true), ("ip6", false)] {
        if let Some(networks) = set(admitted.iter().filter(|network| network.addr().is_ipv4() == is_ipv4)) {
            rules.push(format!("{family} saddr {networks} accept"));
        }
    }
    rules
}

/// `None` without elements.
pub fn set(elements: impl Iterator<Item: Display>) -> Option<String> {
    let elements: Vec<String> = elements.map(|element| element.to_string()).collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_containers_ports_are_closed_and_only_to_strangers() {
        let ports = BTreeSet::from([(Protocol::Tcp, 20_001), (Protocol::Tcp, 20_002)]);
        let admitted = ["10.0.0.7/32", "10.0.0.0/24", "fd00::7/128"].map(|network| network.parse().unwrap());
        let script = guard(NodeId(1), &ports, &admitted);
        let place = |rule: &str| script.find(rule).unwrap_or_else(|| panic!("no `{rule}` in:\n{script}"));
        place("input tcp dport { 20001, 20002 } jump check");
        place("forward ct status dnat meta l4proto tcp ct original proto-dst { 20001, 20002 } jump check");
        assert!(
            place("ip saddr { 10.0.0.0/24 } accept").max(place("ip6 saddr { fd00::7/128 } accept")) < place("drop")
        );
        assert!(!script.contains("udp"));
    }
}
