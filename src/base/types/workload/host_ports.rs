//! The ports in host mode, and whether the firewall of their node applies to them.
//!
//! A container's port is translated before a firewall such as ufw sees the packet, unless the label `skep.firewall` lists it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use super::network::HOST_NETWORK_ID;
use crate::types::labels::{FIREWALL, PORT_ADDRESSES};
use crate::types::object::{PortConfig, Protocol, PublishMode, ServiceSpec};

/// A port of a node. It is shown as `5432/tcp`, which is how ufw and firewalld take it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub protocol: Protocol,
    /// It is 0 if the node chooses it.
    pub number: u16,
}

/// A port that a spec publishes in host mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    pub port: Port,
    pub target: u32,
    /// Without any, it listens at the node's addresses for published ports.
    pub addresses: Vec<IpAddr>,
    pub reach: Reach,
}

/// Who can connect to a port in host mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Only the node itself can.
    Loopback,
    /// The node's firewall decides.
    Firewalled,
    /// Everybody can, whatever the node's firewall says.
    PassesFirewall,
}

impl Port {
    pub const fn of(config: &PortConfig) -> Self {
        Self { protocol: config.protocol, number: config.published_port as u16 }
    }

    /// Returns whether a firewall's rule can name the port.
    pub fn can_be_firewalled(self) -> bool {
        self.number != 0 && self.protocol != Protocol::Sctp
    }
}

impl fmt::Display for Port {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        };
        write!(formatter, "{}/{protocol}", self.number)
    }
}

/// Returns the ports that a spec publishes in host mode.
pub fn of(spec: &ServiceSpec) -> Vec<HostPort> {
    let listed = FIREWALL.of(&spec.annotations.labels);
    let all_addresses = PORT_ADDRESSES.of(&spec.annotations.labels);
    // A process and a container on the network `host` are ordinary listeners.
    let is_container = spec.task.container().is_some_and(|container| !container.is_host());
    let is_translated = is_container && spec.task.networks.iter().all(|network| network.target != HOST_NETWORK_ID);
    let mut found = Vec::new();
    for config in spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports) {
        if config.publish_mode != PublishMode::Host {
            continue;
        }
        let port = Port::of(config);
        let own_addresses = all_addresses.iter().filter(|address| is_translated && address.is_for(config));
        let addresses: Vec<IpAddr> = own_addresses.map(|address| address.ip).collect();
        let reach = if !addresses.is_empty() && addresses.iter().all(IpAddr::is_loopback) {
            Reach::Loopback
        } else if !is_translated || listed.contains(&port) {
            Reach::Firewalled
        } else {
            Reach::PassesFirewall
        };
        found.push(HostPort { port, target: config.target_port, addresses, reach });
    }
    found
}

/// Reads the label `skep.firewall`.
pub fn parse_list(text: &str) -> Result<BTreeSet<Port>, String> {
    let mut ports = BTreeSet::new();
    if text == NO_PORTS {
        return Ok(ports);
    }
    for item in text.split(',').map(str::trim) {
        let Some((protocol, first, last)) = parse_range(item) else {
            return Err(format!("{item:.40?} is no port such as 5432, 53/udp or 8000-8010"));
        };
        ports.extend((first..=last).take(MAX_LISTED + 1).map(|number| Port { protocol, number }));
        if ports.len() > MAX_LISTED {
            return Err(format!("it takes at most {MAX_LISTED} ports"));
        }
    }
    Ok(ports)
}

/// Writes the label `skep.firewall`.
pub fn write_list(ports: &BTreeSet<Port>) -> String {
    let mut items = Vec::new();
    for port in ports {
        items.push(if port.protocol == Protocol::Tcp { port.number.to_string() } else { port.to_string() });
    }
    items.join(",")
}

fn parse_range(item: &str) -> Option<(Protocol, u16, u16)> {
    let (numbers, protocol) = match item.split_once('/') {
        None => (item, Protocol::Tcp),
        Some((numbers, "tcp")) => (numbers, Protocol::Tcp),
        Some((numbers, "udp")) => (numbers, Protocol::Udp),
        Some(_) => return None,
    };
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (1..=last).contains(&first).then_some((protocol, first, last))
}

/// The value of `skep.firewall` with which all ports bypass the firewall.
pub const NO_PORTS: &str = "none";
/// A service can publish no more.
const MAX_LISTED: usize = 256;

pub const fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_the_list_has_one_written_form() {
        let check = |text| parse_list(text).ok().map(|ports| write_list(&ports));
        assert_eq!(check("53/udp, 81-82/tcp,80").as_deref(), Some("80,81,82,53/udp"));
        assert_eq!(check("none").as_deref(), Some(""));
        for wrong in ["", "0", "82-81", "65536", "80/sctp", "80,", "1-257", "80; flush ruleset"] {
            assert_eq!(check(wrong), None, "{wrong}");
        }
    }
}
