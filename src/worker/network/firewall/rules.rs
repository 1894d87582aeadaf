//! The scripts for `nft`.

use std::collections::BTreeSet;
use std::fmt::Display;

use ipnet::IpNet;

use crate::base::types::NodeId;
use crate::base::types::object::Protocol;
use crate::worker::network::overlay::names::gateway_prefix;
use crate::worker::network::overlay::node_tag;

const CHAINS: [&str; 3] = ["input", "forward", "check"];

/// With its family.
pub fn table(node: NodeId) -> String {
    format!("inet skep-{}-ports", node_tag(node))
}

pub fn remove(node: NodeId) -> String {
    format!("add table {0}\ndelete table {0}\n", table(node))
}

/// Replaces the rules in one transaction. The chains stay hooked, so no packet passes between old and new.
///
/// The engine forwards a packet to the container after translating its destination, or its own proxy takes it as input.
pub fn guard(node: NodeId, ports: &BTreeSet<(Protocol, u32)>, admitted: &[IpNet]) -> String {
    let (mut input, mut forward) = (Vec::new(), Vec::new());
    for (protocol, name) in [(Protocol::Tcp, "tcp"), (Protocol::Udp, "udp")] {
        if let Some(ports) = set(ports.iter().filter(|port| port.0 == protocol).map(|port| port.1)) {
            input.push(format!("{name} dport {ports} jump check"));
            forward.push(format!("ct status dnat meta l4proto {name} ct original proto-dst {ports} jump check"));
        }
    }
    let mut check = vec!["ct direction reply accept".to_owned()];
    // The containers of other nodes arrive with their node's address, so those of this node pass too.
    check.extend(
        ["lo", &(gateway_prefix(node) + "*"), "docker0", "podman0"].map(|link| format!("iifname \"{link}\" accept")),
    );
    // nft refuses a set whose networks overlap.
    let admitted = IpNet::aggregate(&admitted.to_vec());
    for (family, is_ipv4) in [("ip", true), ("ip6", false)] {
        let networks = set(admitted.iter().filter(|network| network.addr().is_ipv4() == is_ipv4));
        check.extend(networks.map(|networks| format!("{family} saddr {networks} accept")));
    }
    check.push("counter drop".to_owned());
    let table = table(node);
    let mut script = format!("add table {table}\nadd chain {table} check\n");
    for hook in ["input", "forward"] {
        script += &format!("add chain {table} {hook} {{ type filter hook {hook} priority -10; }}\n");
    }
    for (chain, rules) in CHAINS.into_iter().zip([input, forward, check]) {
        script += &format!("flush chain {table} {chain}\n");
        script.extend(rules.iter().map(|rule| format!("add rule {table} {chain} {rule}\n")));
    }
    script
}

/// `None` without elements.
fn set(elements: impl Iterator<Item: Display>) -> Option<String> {
    let elements: Vec<String> = elements.map(|element| element.to_string()).collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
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
