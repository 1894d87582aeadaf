//! The scripts that make the host's own firewall decide on a container's port in host mode.
//!
//! ufw and firewalld judge a port in the hook `input`, which a translated packet never passes. So the first packet of a
//! connection comes in twice:
//!
//! ```text
//! client -> hold: not translated -> the host's firewall -> admit: copied to lo -> track -> translated -> container
//! ```
//!
//! The copy has the client's address. Its conntrack entry translates the rest of the connection, which therefore costs no more
//! than any other and needs no shim. skep reads no rule of the firewall, so sources, limits and zones all apply.
//!
//! A packet that is held and not copied reaches the socket that relays the port: the engine's proxy, or the shim's. IPv6 clients
//! and the node's own containers come that way, and so does everybody on a kernel that cannot copy packets.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::IpAddr;

use super::rules::{self, CHECK};
use crate::executor::container::Binding;
use crate::linux::net::set_sysctls;
use crate::network::overlay::names::gateway_prefix;
use crate::network::overlay::node_tag;
use skep_base::types::NodeId;
use skep_base::types::workload::host_ports::protocol_name;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    Ipv4,
    Ipv6,
}

/// How a connection that the host's firewall has admitted reaches the container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The container sees the client's address. This needs the kernel's `nft_dup_ipv4` and zones of conntrack.
    Translated,
    Relayed,
}

/// Returns the name of the table, with its family.
pub fn table(node: NodeId, family: Family) -> String {
    format!("{} skep-{}-host", family.name(), node_tag(node))
}

/// Returns the script that replaces the table's rules, or `None` if no port has an address of that family.
pub fn script(node: NodeId, family: Family, ports: &BTreeSet<Binding>, delivery: Delivery) -> Option<String> {
    let mut hold = Vec::new();
    let mut admit = vec![format!("iifname \"{}*\" accept", gateway_prefix(node)), "ct status dnat accept".to_owned()];
    let mut track = Vec::new();
    for port in ports {
        let Some(packet) = matcher(family, port) else { continue };
        // A translation that changes nothing keeps the later chains from making theirs (`nf_nat_inet_fn`).
        hold.push(format!("iif != lo {packet} dnat to :{}", port.port));
        admit.push(format!("iif != lo ct state new {packet} dup to 127.0.0.1 device lo drop"));
        // The kernel marks a copy as untracked (`nf_dup_ipv4`). Setting the default zone removes that mark.
        track.push(format!("iif lo ct state untracked {packet} ct zone set 0"));
    }
    if hold.is_empty() {
        return None;
    }
    // The priority -110 comes before the translations of an engine and of `sandbox`.
    let mut chains = vec![(CHECK, "nat hook prerouting priority -110", hold)];
    if family == Family::Ipv4 {
        chains.push(("forward", "filter hook forward priority -10", vec![rules::drop_untranslated(node)]));
    }
    if delivery == Delivery::Translated {
        chains.push(("track", "filter hook prerouting priority -290", track));
        // This priority comes after every firewall, and before conntrack stores the connection.
        chains.push(("admit", "filter hook input priority 2000000000", admit));
    }
    Some(rules::replace(&table(node, family), &chains))
}

/// Lets the copies in, whose source has its route on another link. Each has passed the reverse path filter of that link.
pub fn loosen_loopback() -> io::Result<()> {
    let mode = |link: &str| fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{link}/rp_filter")).unwrap_or_default();
    // The larger value counts, and 1 is strict (the kernel's ip-sysctl.rst).
    if mode("all").max(mode("lo")).trim() == "1" { set_sysctls(&[("ipv4/conf/lo/rp_filter", "2")]) } else { Ok(()) }
}

impl Family {
    const fn name(self) -> &'static str {
        match self {
            Self::Ipv4 => "ip",
            Self::Ipv6 => "ip6",
        }
    }

    const fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::Ipv4 } else { Self::Ipv6 }
    }
}

/// Returns the condition for the packets of a port. Another service may have the same number at another address.
fn matcher(family: Family, binding: &Binding) -> Option<String> {
    let destination = match binding.ip {
        Some(ip) if Family::of(ip) != family => return None,
        Some(ip) if !ip.is_unspecified() => format!("{} daddr {ip}", family.name()),
        _ => "fib daddr type local".to_owned(),
    };
    Some(format!("{} dport {} {destination}", protocol_name(binding.protocol), binding.port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Protocol;

    fn check(ip: Option<&str>, family: Family, delivery: Delivery) -> Option<String> {
        let ip = ip.map(|text| text.parse().unwrap());
        let port = Binding { protocol: Protocol::Udp, ip, port: 53, target: 5353, is_public: true };
        script(NodeId(1), family, &[port].into(), delivery)
    }

    #[test]
    fn a_port_is_held_only_at_its_own_addresses() {
        let at_one = check(Some("192.0.2.1"), Family::Ipv4, Delivery::Translated).unwrap();
        assert!(at_one.contains("udp dport 53 ip daddr 192.0.2.1 dnat to :53") && !at_one.contains("fib"), "{at_one}");
        assert_eq!(check(Some("0.0.0.0"), Family::Ipv6, Delivery::Relayed), None);
        assert!(check(None, Family::Ipv6, Delivery::Relayed).unwrap().contains("fib daddr type local dnat to :53"));
    }

    #[test]
    fn a_kernel_that_cannot_copy_packets_still_holds_the_port() {
        let relayed = check(None, Family::Ipv4, Delivery::Relayed).unwrap();
        assert!(relayed.contains("dnat to :53") && !relayed.contains("dup") && !relayed.contains("zone"), "{relayed}");
    }
}
