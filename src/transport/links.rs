//! Lists the links of the calling thread's namespace over rtnetlink(7), so that a periodic check starts no program.
//!
//! Only the needed attributes of an answer are read. netlink-packet-route's parser of a whole message fails if it cannot read
//! any one attribute, such as an alias that is not UTF-8, and the link would then be missing from the list.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use netlink_packet_core::{NlasIterator, Parseable as _};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeader, AddressHeaderFlags, AddressMessage, AddressScope,
};
use netlink_packet_route::link::{LinkFlags, LinkHeader};
use netlink_packet_route::neighbour_table::{NeighbourTableAttribute, NeighbourTableHeader};
use netlink_packet_route::route::{RouteHeader, RouteType};

use skep_base::sys::error::Context as _;
use skep_base::sys::netlink::{Netlink, array, encode, text, text_attribute, value};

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

/// The use of the kernel's neighbour table for IPv4, which all network namespaces of the machine share.
#[derive(Clone, Copy, Debug, Default)]
pub struct NeighbourTable {
    pub entries: u32,
    pub limit: u32,
    /// How many entries it has refused since the boot.
    pub refusals: u64,
}

pub fn list() -> io::Result<Vec<Link>> {
    dump().context("cannot list the network links")
}

/// The machine's own addresses, each with its prefix length and the index of its link. The swarm's floating address is not among them.
pub fn addresses() -> io::Result<Vec<(u32, IpNet)>> {
    dump_addresses(|body| !is_floating(body))
}

/// Those that [`addresses`] leaves out.
pub fn floating_addresses() -> io::Result<Vec<(u32, IpNet)>> {
    dump_addresses(is_floating)
}

/// As [`addresses`], without those that only this machine or its link can reach, and without temporary ones.
pub fn global_addresses() -> io::Result<Vec<(u32, IpNet)>> {
    dump_addresses(|body| is_global(body) && !is_floating(body))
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
    let mut request = RouteHeader::default();
    request.address_family = AddressFamily::Inet;
    let routes = Netlink::route()?.dump(libc::RTM_GETROUTE, &encode(&request)?, route)?;
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    let mut names = BTreeMap::new();
    let mut named = Vec::new();
    for (index, network) in routes {
        let name = || rustix::net::netdevice::index_to_name(&socket, index).unwrap_or_default();
        named.push((names.entry(index).or_insert_with(name).clone(), network));
    }
    Ok(named)
}

/// Unlike the table's sysctls, this works in every namespace.
pub fn neighbour_table() -> io::Result<Option<NeighbourTable>> {
    let mut request = NeighbourTableHeader::default();
    request.family = AddressFamily::Inet;
    Ok(Netlink::route()?.dump(libc::RTM_GETNEIGHTBL, &encode(&request)?, table)?.pop())
}

pub fn remove_address(link: u32, address: IpNet) -> io::Result<()> {
    Netlink::route()?.change(libc::RTM_DELADDR, &encode(&address_message(link, address))?)
}

/// Returns the message that names an address of a link.
pub fn address_message(link: u32, address: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = if address.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.prefix_len = address.prefix_len();
    message.header.index = link;
    message.attributes.push(AddressAttribute::Local(address.addr()));
    message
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
    Netlink::route()?.dump(libc::RTM_GETADDR, &encode(&AddressHeader::default())?, read)
}

/// By the marks that `https::floating` has keepalived set, which every process can read. IPv6 has no labels.
fn is_floating(body: &[u8]) -> bool {
    let Ok(header) = AddressHeader::parse(body) else { return false };
    let attributes = &body[ADDRESS_HEADER_BYTES..];
    let flags = AddressFlags::from_bits_retain(array(attributes, &[libc::IFA_FLAGS]).map_or(0, u32::from_ne_bytes));
    let marks = AddressFlags::NoDad | AddressFlags::Deprecated | AddressFlags::NoPrefixRoute;
    text(attributes, &[libc::IFA_LABEL]) == FLOATING_LABEL || header.prefix_len == 128 && flags.contains(marks)
}

fn is_global(body: &[u8]) -> bool {
    let Ok(header) = AddressHeader::parse(body) else { return false };
    match address(body) {
        Some((_, IpNet::V4(network))) => !network.addr().is_loopback() && !network.addr().is_link_local(),
        // For IPv6, the flag `Secondary` marks a temporary address, which changes every day.
        _ => header.scope == AddressScope::Universe && !header.flags.contains(AddressHeaderFlags::Secondary),
    }
}

fn dump() -> io::Result<Vec<Link>> {
    let found = Netlink::route()?.dump(libc::RTM_GETLINK, &encode(&LinkHeader::default())?, link)?;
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
    let header = LinkHeader::parse(body).ok()?;
    let attributes = &body[LINK_HEADER_BYTES..];
    let number = |kind| array(attributes, &[kind]).map_or(0, u32::from_ne_bytes);
    let link = Link {
        ifindex: header.index,
        link_index: number(libc::IFLA_LINK),
        ifname: text(attributes, &[libc::IFLA_IFNAME]),
        ifalias: text(attributes, &[libc::IFLA_IFALIAS]),
        mtu: number(libc::IFLA_MTU),
        kind: text(attributes, &[libc::IFLA_LINKINFO, libc::IFLA_INFO_KIND]),
        is_up: header.flags.contains(LinkFlags::Up),
        has_carrier: header.flags.contains(LinkFlags::LowerUp),
        ..Link::default()
    };
    Some((link, number(libc::IFLA_MASTER)))
}

/// Parses an address message into the link index and the address.
fn address(body: &[u8]) -> Option<(u32, IpNet)> {
    let header = AddressHeader::parse(body).ok()?;
    let attributes = &body[ADDRESS_HEADER_BYTES..];
    // On a point-to-point link, `IFA_ADDRESS` is the other end.
    let value = value(attributes, &[libc::IFA_LOCAL]).or_else(|| value(attributes, &[libc::IFA_ADDRESS]))?;
    let ip = <[u8; 4]>::try_from(value).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from));
    Some((header.index, IpNet::new(ip.ok()?, header.prefix_len).ok()?))
}

/// Parses the message of a unicast route into the link index and the destination. A default route has no destination.
fn route(body: &[u8]) -> Option<(u32, Ipv4Net)> {
    let header = RouteHeader::parse(body).ok()?;
    if header.kind != RouteType::Unicast {
        return None;
    }
    let attributes = &body[ROUTE_HEADER_BYTES..];
    let destination = array::<4>(attributes, &[libc::RTA_DST])?;
    let link = array(attributes, &[libc::RTA_OIF]).map_or(0, u32::from_ne_bytes);
    Some((link, Ipv4Net::new(destination.into(), header.destination_prefix_length).ok()?))
}

/// Parses the message about a whole neighbour table. Those about single links have no limit.
fn table(body: &[u8]) -> Option<NeighbourTable> {
    let mut table = NeighbourTable::default();
    for attribute in NlasIterator::new(body.get(TABLE_HEADER_BYTES..)?).ok()? {
        match NeighbourTableAttribute::parse(&attribute) {
            Ok(NeighbourTableAttribute::Threshold3(limit)) => table.limit = limit,
            Ok(NeighbourTableAttribute::Config(config)) => table.entries = config.entries,
            Ok(NeighbourTableAttribute::Stats(statistics)) => table.refusals = statistics.table_fulls,
            _ => {}
        }
    }
    (table.limit > 0).then_some(table)
}

/// `rtmsg`.
const ROUTE_HEADER_BYTES: usize = 12;
/// `ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// `ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;
/// `ndtmsg`.
const TABLE_HEADER_BYTES: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::sys::netlink::{attribute, nested};

    #[test]
    fn a_link_is_listed_whatever_else_the_kernel_says_about_it() {
        let mut header = LinkHeader::default();
        header.index = 7;
        header.flags = LinkFlags::Up;
        let info = [text_attribute(libc::IFLA_INFO_KIND, "bridge"), attribute(libc::IFLA_INFO_DATA, b"?")];
        let body = [
            encode(&header).unwrap(),
            attribute(1000, b"unknown"),
            attribute(libc::IFLA_STATS64, b"short"),
            attribute(libc::IFLA_IFALIAS, b"caf\xe9\0"),
            nested(libc::IFLA_LINKINFO, &info),
            text_attribute(libc::IFLA_IFNAME, "br0"),
        ];
        let (link, _) = link(&body.concat()).unwrap();
        assert_eq!((link.ifindex, link.is_up, link.has_carrier), (7, true, false));
        assert_eq!([link.ifname, link.kind, link.ifalias], ["br0", "bridge", "caf\u{fffd}"]);
    }

    #[test]
    fn the_kernel_reports_the_limit_of_its_neighbour_table() {
        let table = neighbour_table().unwrap().unwrap();
        // Only the machine's first namespace has the sysctl.
        if let Ok(limit) = std::fs::read_to_string("/proc/sys/net/ipv4/neigh/default/gc_thresh3") {
            assert_eq!(table.limit.to_string(), limit.trim());
        }
    }

    #[test]
    fn the_own_end_of_a_point_to_point_link_is_read() {
        let peer = attribute(libc::IFA_ADDRESS, &[10, 8, 0, 1]);
        let own = attribute(libc::IFA_LOCAL, &[10, 8, 0, 2]);
        let body = [&[2, 30, 0, 0][..], &7_u32.to_ne_bytes(), &peer, &own].concat();
        assert_eq!(address(&body), Some((7, "10.8.0.2/30".parse().unwrap())));
        assert_eq!(address(&body[..10]), None);
    }

    #[test]
    fn a_local_or_temporary_address_is_not_global() {
        let check = |address: &str, scope, flags| {
            let mut message = address_message(2, address.parse().unwrap());
            message.header.scope = scope;
            message.header.flags = flags;
            is_global(&encode(&message).unwrap())
        };
        assert!(check("10.0.0.7/24", AddressScope::Universe, AddressHeaderFlags::Secondary));
        assert!(!check("127.0.0.1/8", AddressScope::Host, AddressHeaderFlags::Permanent));
        assert!(!check("169.254.3.4/16", AddressScope::Universe, AddressHeaderFlags::Permanent));
        assert!(check("fd00::7/64", AddressScope::Universe, AddressHeaderFlags::Permanent));
        assert!(!check("::1/128", AddressScope::Host, AddressHeaderFlags::Permanent));
        assert!(!check("fe80::1/64", AddressScope::Link, AddressHeaderFlags::Permanent));
        assert!(!check("fd00::beef/64", AddressScope::Universe, AddressHeaderFlags::Secondary));
    }

    #[test]
    fn only_an_address_with_all_marks_is_the_floating_one() {
        let check = |prefix_len, kind, value: &[u8]| {
            is_floating(&[&[0, prefix_len, 0, 0, 0, 0, 0, 0][..], &attribute(kind, value)].concat())
        };
        assert!(check(32, libc::IFA_LABEL, b"skep:floating\0") && !check(32, libc::IFA_LABEL, b"eth0\0"));
        let flagged = |prefix_len, flags: u32| check(prefix_len, libc::IFA_FLAGS, &flags.to_ne_bytes());
        assert!(flagged(128, 0x2a2) && !flagged(64, 0x2a2) && !flagged(128, 0x2a0) && !flagged(128, 0x282));
    }
}
