//! The addresses of this machine's links, from the kernel's routing socket (rtnetlink(7)). It needs no privilege.

use std::io::{self, Read as _};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use socket2::{Domain, Socket, Type};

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
    let links = dump(libc::RTM_GETLINK, LINK_HEADER_BYTES, link)?;
    let with_link = |(index, address): (u32, IpNet)| {
        let (_, name, is_up) = links.iter().find(|(other, ..)| *other == index)?;
        Some(LinkAddress { ip: address.addr(), link: name.clone(), is_up: *is_up })
    };
    Ok(indexed_addresses()?.into_iter().filter_map(with_link).collect())
}

fn indexed_addresses() -> io::Result<Vec<(u32, IpNet)>> {
    let mut found = dump(libc::RTM_GETADDR, ADDRESS_HEADER_BYTES, address)?;
    found.retain(|(_, address)| !is_relative(address.addr()));
    found.sort_by_key(|(link, address)| (address.addr().is_ipv6(), *link, *address));
    Ok(found)
}

/// Requests a netlink dump of all objects of a kind, and parses the body of each reply message with `read`.
fn dump<T>(kind: u16, body_bytes: usize, read: fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
    let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM, None)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut request = vec![0; HEADER_BYTES + body_bytes];
    request[..4].copy_from_slice(&((HEADER_BYTES + body_bytes) as u32).to_ne_bytes());
    request[4..6].copy_from_slice(&kind.to_ne_bytes());
    request[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
    socket.send(&request)?;
    let (mut found, mut buffer) = (Vec::new(), vec![0; DATAGRAM_BYTES]);
    loop {
        let length = socket.read(&mut buffer)?;
        if parse(&buffer[..length], read, &mut found).ok_or(io::ErrorKind::InvalidData)? {
            return Ok(found);
        }
    }
}

/// Collects the objects in a datagram. Returns whether it was the last one.
fn parse<T>(mut datagram: &[u8], read: fn(&[u8]) -> Option<T>, found: &mut Vec<T>) -> Option<bool> {
    while !datagram.is_empty() {
        let length = u32::from_ne_bytes(*datagram.first_chunk()?) as usize;
        let body = datagram.get(HEADER_BYTES..length)?;
        match u16::from_ne_bytes(*datagram[4..].first_chunk()?) {
            libc::RTM_NEWADDR | libc::RTM_NEWLINK => found.extend(read(body)),
            kind => return (i32::from(kind) == libc::NLMSG_DONE).then_some(true),
        }
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some(false)
}

/// Parses an address message into the link index and the address.
fn address(body: &[u8]) -> Option<(u32, IpNet)> {
    let (&[_, prefix_len, _, _, link @ ..], attributes) = body.split_first_chunk::<ADDRESS_HEADER_BYTES>()?;
    // On a point-to-point link, `IFA_ADDRESS` is the other end.
    let value = attribute(attributes, libc::IFA_LOCAL).or_else(|| attribute(attributes, libc::IFA_ADDRESS))?;
    let ip = <[u8; 4]>::try_from(value).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from));
    Some((u32::from_ne_bytes(link), IpNet::new(ip.ok()?, prefix_len).ok()?))
}

/// The index and the name of a link, and whether it is up.
fn link(body: &[u8]) -> Option<(u32, String, bool)> {
    let (header, attributes) = body.split_first_chunk::<LINK_HEADER_BYTES>()?;
    let (index, flags) =
        (u32::from_ne_bytes(*header[4..].first_chunk()?), i32::from_ne_bytes(*header[8..].first_chunk()?));
    let name = String::from_utf8_lossy(attribute(attributes, libc::IFLA_IFNAME)?);
    Some((index, name.trim_end_matches('\0').to_owned(), flags & libc::IFF_LOWER_UP != 0))
}

fn attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let &[a, b, c, d] = attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// `struct ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// `struct ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;
/// The largest datagram that the kernel sends in a dump.
const DATAGRAM_BYTES: usize = 32 << 10;
const TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn message(kind: u16, body: &[u8]) -> Vec<u8> {
        [&((HEADER_BYTES + body.len()) as u32).to_ne_bytes()[..], &kind.to_ne_bytes(), &[0; 10], body].concat()
    }

    #[test]
    fn the_own_end_of_a_point_to_point_link_is_read() {
        let attribute = |kind: u16, ip: [u8; 4]| [&8_u16.to_ne_bytes()[..], &kind.to_ne_bytes(), &ip].concat();
        let (peer, own) = (attribute(libc::IFA_ADDRESS, [10, 8, 0, 1]), attribute(libc::IFA_LOCAL, [10, 8, 0, 2]));
        let datagram = message(libc::RTM_NEWADDR, &[&[2, 30, 0, 0][..], &7_u32.to_ne_bytes(), &peer, &own].concat());
        let mut found = Vec::new();
        assert_eq!(parse(&datagram, address, &mut found), Some(false));
        assert_eq!(found, [(7, "10.8.0.2/30".parse().unwrap())]);
        assert_eq!(parse(&datagram[..20], address, &mut found), None);
    }

    #[test]
    fn the_kernel_answers_and_the_loopback_is_left_out() {
        assert!(addresses().unwrap().iter().all(|address| !address.addr().is_loopback()));
    }
}
