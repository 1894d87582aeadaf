//! A node's addresses and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::https::route::{self, HttpRoute};

/// The ports that tasks listen on, unless their node is given others.
pub const DEFAULT_TASK_PORTS: RangeInclusive<u16> = 20_000..=29_999;

/// What the leader has found of the address that a worker states.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AddressCheck {
    /// The node connects from it, is a manager, or was recorded by a leader that did not check.
    #[default]
    Trusted,
    /// The node connects from another address.
    Unconfirmed,
    /// The node has stated this address, which means another machine on each node. The one that it connects from is used.
    Refused(String),
}

/// Returns the target ports that the protected routes among a service's labels lead to. Their task ports are always
/// filtered, because a client that reaches one passes the route by.
pub fn protected_targets(labels: &BTreeMap<String, String>) -> BTreeSet<u16> {
    route::of(labels).iter().filter(|route| route.is_protected()).filter_map(HttpRoute::port).collect()
}

/// Whether a network lies in a private range (RFC 1918, RFC 4193) or in the shared one (RFC 6598).
pub fn is_private(network: IpNet) -> bool {
    let ranges = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7", "100.64.0.0/10"];
    ranges.into_iter().flat_map(str::parse::<IpNet>).any(|range| range.contains(&network.trunc()))
}

/// Whether strangers may share the network of an address.
pub fn is_public(ip: IpAddr) -> bool {
    !is_relative(ip) && !is_private(ip.to_canonical().into())
}

/// Whether an address leads to another machine depending on who uses it: loopback, link-local, wildcard and group addresses.
pub fn is_relative(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            matches!(ip.octets(), [0 | 127, ..] | [169, 254, ..]) || ip.is_multicast() || ip.is_broadcast()
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unspecified() || ip.is_unicast_link_local() || ip.is_multicast(),
    }
}

/// Who may reach the task ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskPortClients {
    All,
    /// The swarm's nodes, and these networks.
    Nodes(Vec<IpNet>),
}
