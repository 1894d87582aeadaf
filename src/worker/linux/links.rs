//! Lists the links of the calling thread's namespace over rtnetlink(7), so that a periodic check starts no program.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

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

fn dump() -> io::Result<Vec<Link>> {
    let socket = Netlink::route()?;
    let found = socket.dump(libc::RTM_GETLINK, &[0; LINK_HEADER_BYTES], link)?;
    let names = BTreeMap::from_iter(found.iter().map(|(link, _)| (link.ifindex, link.ifname.clone())));
    let with_master = |(link, master): (Link, u32)| {
        (link.ifindex, Link { master: names.get(&master).cloned().unwrap_or_default(), ..link })
    };
    let mut links = BTreeMap::from_iter(found.into_iter().map(with_master));
    for (index, address) in socket.dump(libc::RTM_GETADDR, &[0; ADDRESS_HEADER_BYTES], address)? {
        links.entry(index).and_modify(|link| link.addresses.push(address));
    }
    Ok(links.into_values().collect())
}

/// With the index of its master.
fn link(body: &[u8]) -> Option<(Link, u32)> {
    let (header, attributes) = body.split_first_chunk::<LINK_HEADER_BYTES>()?;
    let number = |kind| array(attributes, &[kind]).map_or(0, u32::from_ne_bytes);
    let link = Link {
        ifindex: u32::from_ne_bytes(*header[4..].first_chunk()?),
        link_index: number(libc::IFLA_LINK),
        ifname: text(attributes, &[libc::IFLA_IFNAME]),
        ifalias: text(attributes, &[libc::IFLA_IFALIAS]),
        mtu: number(libc::IFLA_MTU),
        kind: text(attributes, &[libc::IFLA_LINKINFO, libc::IFLA_INFO_KIND]),
        is_up: i32::from_ne_bytes(*header[8..].first_chunk()?) & libc::IFF_UP != 0,
        ..Link::default()
    };
    Some((link, number(libc::IFLA_MASTER)))
}

/// With the index of its link.
fn address(body: &[u8]) -> Option<(u32, IpAddr)> {
    let (&[_, _, _, _, index @ ..], attributes) = body.split_first_chunk::<ADDRESS_HEADER_BYTES>()?;
    // On a point-to-point link, `IFA_ADDRESS` is the other end.
    let bytes = value(attributes, &[libc::IFA_LOCAL]).or_else(|| value(attributes, &[libc::IFA_ADDRESS]))?;
    let ip = <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    Some((u32::from_ne_bytes(index), ip.ok()?))
}

/// `ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// `ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;
