//! Lists the links of the calling thread's namespace over rtnetlink(7), so that a periodic check starts no program.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::base::sys::error::describe;
use crate::base::sys::netlink::{Netlink, array, text, value};

#[derive(Clone, Debug, Default)]
pub struct Link {
    pub ifindex: u32,
    /// The index of its other end, which may be in another namespace.
    pub link_index: u32,
    pub ifname: String,
    pub ifalias: String,
    /// The name of its bridge, or empty.
    pub master: String,
    pub mtu: u32,
    /// Such as `bridge` or `veth`; empty for a network card.
    pub kind: String,
    /// It was set up. It need not have a carrier.
    pub is_up: bool,
    pub has_carrier: bool,
    pub addresses: Vec<IpAddr>,
}

impl Link {
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address)
    }
}

pub fn list() -> Result<Vec<Link>, String> {
    dump().map_err(|error| format!("cannot list the network links: {}", describe(&error)))
}

/// Every address with its prefix length, and the index of its link.
pub fn addresses() -> io::Result<Vec<(u32, IpNet)>> {
    Netlink::route()?.dump(libc::RTM_GETADDR, &[0; ADDRESS_HEADER_BYTES], address)
}

fn dump() -> io::Result<Vec<Link>> {
    let found = Netlink::route()?.dump(libc::RTM_GETLINK, &[0; LINK_HEADER_BYTES], link)?;
    let names = BTreeMap::from_iter(found.iter().map(|(link, _)| (link.ifindex, link.ifname.clone())));
    let with_master = |(link, master): (Link, u32)| {
        (link.ifindex, Link { master: names.get(&master).cloned().unwrap_or_default(), ..link })
    };
    let mut links = BTreeMap::from_iter(found.into_iter().map(with_master));
    for (index, address) in addresses()? {
        links.entry(index).and_modify(|link| link.addresses.push(address.addr()));
    }
    Ok(links.into_values().collect())
}

/// With the index of its master.
fn link(body: &[u8]) -> Option<(Link, u32)> {
    let (header, attributes) = body.split_first_chunk::<LINK_HEADER_BYTES>()?;
    let number = |kind| array(attributes, &[kind]).map_or(0, u32::from_ne_bytes);
    let flags = i32::from_ne_bytes(*header[8..].first_chunk()?);
    let link = Link {
        ifindex: u32::from_ne_bytes(*header[4..].first_chunk()?),
        link_index: number(libc::IFLA_LINK),
        ifname: text(attributes, &[libc::IFLA_IFNAME]),
        ifalias: text(attributes, &[libc::IFLA_IFALIAS]),
        mtu: number(libc::IFLA_MTU),
        kind: text(attributes, &[libc::IFLA_LINKINFO, libc::IFLA_INFO_KIND]),
        is_up: flags & libc::IFF_UP != 0,
        has_carrier: flags & libc::IFF_LOWER_UP != 0,
        ..Link::default()
    };
    Some((link, number(libc::IFLA_MASTER)))
}

/// Parses an address message into the link index and the address.
fn address(body: &[u8]) -> Option<(u32, IpNet)> {
    let (&[_, prefix_len, _, _, link @ ..], attributes) = body.split_first_chunk::<ADDRESS_HEADER_BYTES>()?;
    // On a point-to-point link, `IFA_ADDRESS` is the other end.
    let value = value(attributes, &[libc::IFA_LOCAL]).or_else(|| value(attributes, &[libc::IFA_ADDRESS]))?;
    let ip = <[u8; 4]>::try_from(value).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from));
    Some((u32::from_ne_bytes(link), IpNet::new(ip.ok()?, prefix_len).ok()?))
}

/// `ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// `ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::sys::netlink::attribute;

    #[test]
    fn the_own_end_of_a_point_to_point_link_is_read() {
        let (peer, own) = (attribute(libc::IFA_ADDRESS, &[10, 8, 0, 1]), attribute(libc::IFA_LOCAL, &[10, 8, 0, 2]));
        let body = [&[2, 30, 0, 0][..], &7_u32.to_ne_bytes(), &peer, &own].concat();
        assert_eq!(address(&body), Some((7, "10.8.0.2/30".parse().unwrap())));
        assert_eq!(address(&body[..10]), None);
    }
}
