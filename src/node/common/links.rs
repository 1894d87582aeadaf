//! The addresses at which other machines may reach this one. Listing them needs no privilege.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

use skep_base::sys::netlink::Netlink;
use skep_base::sys::order::Order as _;
use skep_base::types::workload::addresses::is_relative;
use skep_transport::links;

/// Lists this machine's addresses with their prefix lengths, except loopback and link-local addresses. IPv4 comes
/// first. Each family is sorted by link index, which puts network cards before container bridges.
pub fn addresses() -> io::Result<Vec<IpNet>> {
    Ok(indexed_addresses()?.into_iter().map(|(_, address)| address).collect())
}

/// An IP address and the network interface (link) that it is assigned to.
#[derive(Clone, Debug)]
pub struct LinkAddress {
    pub ip: IpAddr,
    pub link: String,
    /// The link is up and has a carrier.
    pub is_up: bool,
}

/// Like [`addresses`], but also returns the network interface of each address.
pub fn link_addresses() -> io::Result<Vec<LinkAddress>> {
    let links = links::list()?;
    let with_link = |(index, address): (u32, IpNet)| {
        let link = links.iter().find(|link| link.ifindex == index)?;
        Some(LinkAddress { ip: address.addr(), link: link.ifname.clone(), is_up: link.has_carrier })
    };
    Ok(indexed_addresses()?.into_iter().filter_map(with_link).collect())
}

fn indexed_addresses() -> io::Result<Vec<(u32, IpNet)>> {
    let mut found = links::addresses()?;
    found.retain(|(_, address)| !is_relative(address.addr()));
    found.order_by_key(|(link, address)| (address.addr().is_ipv6(), *link, *address));
    Ok(found)
}

/// Keeps the list of the machine's addresses until the kernel announces a change, for callers that ask every second.
#[derive(Debug)]
pub struct AddressWatch {
    /// Without it, every call lists the addresses.
    notices: Option<Netlink>,
    known: Option<Vec<IpNet>>,
}

impl AddressWatch {
    pub fn start() -> Self {
        let groups = (libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR) as u32;
        Self { notices: Netlink::route().and_then(|socket| socket.subscribe(groups)).ok(), known: None }
    }

    /// As [`addresses()`].
    pub fn addresses(&mut self) -> io::Result<Vec<IpNet>> {
        let is_outdated = self.notices.as_ref().is_none_or(Netlink::take_notices);
        let current = match self.known.take() {
            Some(known) if !is_outdated => known,
            _ => addresses()?,
        };
        Ok(self.known.insert(current).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_answers_and_the_loopback_is_left_out() {
        assert!(addresses().unwrap().iter().all(|address| !address.addr().is_loopback()));
    }
}
