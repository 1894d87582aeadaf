//! Lists the links of the calling thread's namespace over rtnetlink(7), so that a periodic check starts no program.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

use crate::sys::error::describe;
use crate::sys::netlink::{Netlink, array, attribute, text, text_attribute, value};

/// The label of the swarm's floating address, if that is an IPv4 address.
pub const FLOATING_LABEL: &str = "skep:floating";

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

/// The machine's own addresses, each with its prefix length and the index of its link. The swarm's floating address is not among them.
pub fn addresses() -> io::Result<Vec<(u32, IpNet)>> {
    dump_addresses(|body| !is_floating(body))
}

/// Those that [`addresses`] leaves out.
pub fn floating_addresses() -> io::Result<Vec<(u32, IpNet)>> {
    dump_addresses(is_floating)
}

/// As [`addresses`], with the names of the links.
pub fn named_addresses() -> io::Result<Vec<(String, IpNet)>> {
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    let name = |(index, address)| Some((rustix::net::netdevice::index_to_name(&socket, index).ok()?, address));
    Ok(addresses()?.into_iter().filter_map(name).collect())
}

/// Lists the destinations of the IPv4 routes in all tables, each with the name of its link. A VPN may have a table of its
/// own. A route with several paths has no link.
pub fn routes() -> io::Result<Vec<(String, Ipv4Net)>> {
    let mut request = [0; ROUTE_HEADER_BYTES];
    request[0] = libc::AF_INET as u8;
    let routes = Netlink::route()?.dump(libc::RTM_GETROUTE, &request, route)?;
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    let mut names = BTreeMap::new();
    let mut named = Vec::new();
    for (index, network) in routes {
        let name = || rustix::net::netdevice::index_to_name(&socket, index).unwrap_or_default();
        named.push((names.entry(index).or_insert_with(name).clone(), network));
    }
    Ok(named)
}

pub fn remove_address(link: u32, address: IpNet) -> io::Result<()> {
    let (family, ip) = match address.addr() {
        IpAddr::V4(ip) => (libc::AF_INET, ip.octets().to_vec()),
        IpAddr::V6(ip) => (libc::AF_INET6, ip.octets().to_vec()),
    };
    let header = [[family as u8, address.prefix_len(), 0, 0], link.to_ne_bytes()].concat();
    Netlink::route()?.change(libc::RTM_DELADDR, &[header, attribute(libc::IFA_LOCAL, &ip)].concat())
}

/// Whether the kernel can make WireGuard links. The question needs no privilege, and makes the kernel load the module
/// (`ctrl_getfamily` in net/netlink/genetlink.c).
pub fn has_wireguard() -> bool {
    let header = vec![libc::CTRL_CMD_GETFAMILY as u8, 1, 0, 0];
    let request = [header, text_attribute(libc::CTRL_ATTR_FAMILY_NAME as u16, "wireguard")].concat();
    Netlink::generic().and_then(|socket| socket.get(libc::GENL_ID_CTRL as u16, &request, |_| Some(()))).is_ok()
}

fn dump_addresses(is_wanted: impl Fn(&[u8]) -> bool) -> io::Result<Vec<(u32, IpNet)>> {
    let read = |body: &[u8]| if is_wanted(body) { address(body) } else { None };
    Netlink::route()?.dump(libc::RTM_GETADDR, &[0; ADDRESS_HEADER_BYTES], read)
}

/// By the marks that `https::floating` has keepalived set, which every process can read. IPv6 has no labels.
fn is_floating(body: &[u8]) -> bool {
    let Some((&[_, prefix_len, ..], attributes)) = body.split_first_chunk::<ADDRESS_HEADER_BYTES>() else {
        return false;
    };
    let flags = array(attributes, &[IFA_FLAGS]).map_or(0, u32::from_ne_bytes);
    text(attributes, &[libc::IFA_LABEL]) == FLOATING_LABEL
        || prefix_len == 128 && flags & FLOATING_FLAGS == FLOATING_FLAGS
}

fn dump() -> io::Result<Vec<Link>> {
    let found = Netlink::route()?.dump(libc::RTM_GETLINK, &[0; LINK_HEADER_BYTES], link)?;
    let names: BTreeMap<_, _> = found.iter().map(|(link, _)| (link.ifindex, link.ifname.clone())).collect();
    let with_master = |(link, master): (Link, u32)| {
        (link.ifindex, Link { master: names.get(&master).cloned().unwrap_or_default(), ..link })
    };
    let mut links: BTreeMap<_, _> = found.into_iter().map(with_master).collect();
    for (index, address) in dump_addresses(|_| true)? {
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

/// Parses the message of a unicast route into the link index and the destination. A default route has no destination.
fn route(body: &[u8]) -> Option<(u32, Ipv4Net)> {
    let (&[_, prefix_len, _, _, _, _, _, kind, ..], attributes) = body.split_first_chunk::<ROUTE_HEADER_BYTES>()?;
    if kind != libc::RTN_UNICAST {
        return None;
    }
    let destination = array::<4>(attributes, &[libc::RTA_DST])?;
    let link = array(attributes, &[libc::RTA_OIF]).map_or(0, u32::from_ne_bytes);
    Some((link, Ipv4Net::new(destination.into(), prefix_len).ok()?))
}

/// `rtmsg`.
const ROUTE_HEADER_BYTES: usize = 12;
/// `ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// `ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;
const IFA_FLAGS: u16 = 8;
/// `IFA_F_NODAD`, `IFA_F_DEPRECATED` and `IFA_F_NOPREFIXROUTE`.
const FLOATING_FLAGS: u32 = 0x2 | 0x20 | 0x200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_end_of_a_point_to_point_link_is_read() {
        let peer = attribute(libc::IFA_ADDRESS, &[10, 8, 0, 1]);
        let own = attribute(libc::IFA_LOCAL, &[10, 8, 0, 2]);
        let body = [&[2, 30, 0, 0][..], &7_u32.to_ne_bytes(), &peer, &own].concat();
        assert_eq!(address(&body), Some((7, "10.8.0.2/30".parse().unwrap())));
        assert_eq!(address(&body[..10]), None);
    }

    #[test]
    fn only_an_address_with_all_marks_is_the_floating_one() {
        let check = |prefix_len, kind, value: &[u8]| {
            is_floating(&[&[0, prefix_len, 0, 0, 0, 0, 0, 0][..], &attribute(kind, value)].concat())
        };
        assert!(check(32, libc::IFA_LABEL, b"skep:floating\0") && !check(32, libc::IFA_LABEL, b"eth0\0"));
        let flagged = |prefix_len, flags: u32| check(prefix_len, IFA_FLAGS, &flags.to_ne_bytes());
        assert!(flagged(128, 0x2a2) && !flagged(64, 0x2a2) && !flagged(128, 0x2a0) && !flagged(128, 0x282));
    }
}
