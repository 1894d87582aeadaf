//! The addresses of this machine's links, from the kernel's routing socket (rtnetlink(7)). It needs no privilege.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::base::sys::netlink::{Netlink, text, value};
use crate::base::types::workload::addresses::is_relative;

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
    let links = Netlink::route()?.dump(libc::RTM_GETLINK, &[0; LINK_HEADER_BYTES], link)?;
    let with_link = |(index, address): (u32, IpNet)| {
        let (_, name, is_up) = links.iter().find(|(other, ..)| *other == index)?;
        Some(LinkAddress { ip: address.addr(), link: name.clone(), is_up: *is_up })
    };
    Ok(indexed_addresses()?.into_iter().filter_map(with_link).collect())
}

fn indexed_addresses() -> io::Result<Vec<(u32, IpNet)>> {
    let mut found = Netlink::route()?.dump(libc::RTM_GETADDR, &[0; ADDRESS_HEADER_BYTES], address)?;
    found.retain(|(_, address)| !is_relative(address.addr()));
    found.sort_by_key(|(link, address)| (address.addr().is_ipv6(), *link, *address));
    Ok(found)
}

/// Parses an address message into the link index and the address.
fn address(body: &[u8]) -> Option<(u32, IpNet)> {
    let (&[_, prefix_len, _, _, link @ ..], attributes) = body.split_first_chunk::<ADDRESS_HEADER_BYTES>()?;
    // On a point-to-point link, `IFA_ADDRESS` is the other end.
    let value = value(attributes, &[libc::IFA_LOCAL]).or_else(|| value(attributes, &[libc::IFA_ADDRESS]))?;
    let ip = <[u8; 4]>::try_from(value).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from));
    Some((u32::from_ne_bytes(link), IpNet::new(ip.ok()?, prefix_len).ok()?))
}

/// The index and the name of a link, and whether it is up.
fn link(body: &[u8]) -> Option<(u32, String, bool)> {
    let (header, attributes) = body.split_first_chunk::<LINK_HEADER_BYTES>()?;
    let (index, flags) =
        (u32::from_ne_bytes(*header[4..].first_chunk()?), i32::from_ne_bytes(*header[8..].first_chunk()?));
    Some((index, text(attributes, &[libc::IFLA_IFNAME]), flags & libc::IFF_LOWER_UP != 0))
}

/// `struct ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// `struct ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_own_end_of_a_point_to_point_link_is_read() {
        let attribute = |kind: u16, ip: [u8; 4]| [&8_u16.to_ne_bytes()[..], &kind.to_ne_bytes(), &ip].concat();
        let (peer, own) = (attribute(libc::IFA_ADDRESS, [10, 8, 0, 1]), attribute(libc::IFA_LOCAL, [10, 8, 0, 2]));
        let body = [&[2, 30, 0, 0][..], &7_u32.to_ne_bytes(), &peer, &own].concat();
        assert_eq!(address(&body), Some((7, "10.8.0.2/30".parse().unwrap())));
        assert_eq!(address(&body[..10]), None);
    }

    #[test]
    fn the_kernel_answers_and_the_loopback_is_left_out() {
        assert!(addresses().unwrap().iter().all(|address| !address.addr().is_loopback()));
    }
}
