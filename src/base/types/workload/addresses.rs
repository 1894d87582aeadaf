//! A node's addresses and ports, as its description states them in entries of `plugins`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;

use crate::base::types::object::NodeDescription;

/// The ports that tasks listen on, unless their node is given others.
pub(crate) const DEFAULT_TASK_PORTS: RangeInclusive<u16> = 20_000..=29_999;

const LINK_ADDRESS: &str = "LinkAddress";
const DAEMON_PORT: &str = "DaemonPort";
const TASK_PORTS: &str = "TaskPorts";
const ADDRESS_UNCONFIRMED: &str = "AddressUnconfirmed";
const ADDRESS_REFUSED: &str = "AddressRefused";

/// A description has at most 16 KiB.
const MAX_LINK_ADDRESSES: usize = 96;

/// What the leader has found of the address that a worker states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressCheck<'a> {
    /// The node connects from it, is a manager, or was recorded by a leader that did not check.
    Trusted,
    /// The node connects from another address.
    Unconfirmed,
    /// The node has stated this address, which means another machine on each node. The one that it connects from is used.
    Refused(&'a str),
}

impl NodeDescription {
    /// The addresses of the node's links, each with the length of its prefix. None below feature level 4.
    pub(crate) fn link_addresses(&self) -> impl Iterator<Item = IpNet> {
        self.entries(LINK_ADDRESS).filter_map(|address| address.parse().ok())
    }

    /// The first ones count.
    pub(crate) fn add_link_addresses(&mut self, addresses: &[IpNet]) {
        let entries = addresses.iter().take(MAX_LINK_ADDRESSES);
        self.plugins.extend(entries.map(|address| (LINK_ADDRESS.to_owned(), address.to_string())));
    }

    /// The TCP ports that the node cannot publish because its daemon needs them, each with the flag that sets it.
    pub(crate) fn daemon_ports(&self) -> impl Iterator<Item = (u16, &str)> {
        let entries = self.entries(DAEMON_PORT).filter_map(|entry| entry.split_once(": "));
        entries.filter_map(|(port, flag)| Some((port.parse().ok()?, flag)))
    }

    pub(crate) fn add_daemon_port(&mut self, port: u16, flag: &str) {
        self.plugins.push((DAEMON_PORT.to_owned(), format!("{port}: {flag}")));
    }

    /// `None` for the default.
    pub(crate) fn task_ports(&self) -> Option<RangeInclusive<u16>> {
        let (first, last) = self.entries(TASK_PORTS).next()?.split_once('-')?;
        Some(first.parse().ok()?..=last.parse().ok()?)
    }

    pub(crate) fn state_task_ports(&mut self, ports: &RangeInclusive<u16>) {
        self.plugins.push((TASK_PORTS.to_owned(), format!("{}-{}", ports.start(), ports.end())));
    }

    pub(crate) fn address_check(&self) -> AddressCheck<'_> {
        let unconfirmed = self.entries(ADDRESS_UNCONFIRMED).next().map(|_| AddressCheck::Unconfirmed);
        unconfirmed.or(self.entries(ADDRESS_REFUSED).next().map(AddressCheck::Refused)).unwrap_or(AddressCheck::Trusted)
    }

    /// Replaces whatever the node itself has said of it.
    pub(crate) fn set_address_check(&mut self, check: AddressCheck<'_>) {
        self.plugins.retain(|(kind, _)| kind != ADDRESS_UNCONFIRMED && kind != ADDRESS_REFUSED);
        self.plugins.extend(match check {
            AddressCheck::Trusted => None,
            AddressCheck::Unconfirmed => Some((ADDRESS_UNCONFIRMED.to_owned(), "true".to_owned())),
            AddressCheck::Refused(stated) => Some((ADDRESS_REFUSED.to_owned(), stated.to_owned())),
        });
    }
}

/// Whether an address leads to another machine depending on who uses it: loopback, link-local, wildcard and group addresses.
pub(crate) fn is_relative(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            matches!(ip.octets(), [0 | 127, ..] | [169, 254, ..]) || ip.is_multicast() || ip.is_broadcast()
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unspecified() || ip.is_unicast_link_local() || ip.is_multicast(),
    }
}
