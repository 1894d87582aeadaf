//! The addresses of this machine's links, from the kernel's routing socket (rtnetlink(7)). It needs no privilege.

use std::io::{self, Read as _};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use socket2::{Domain, Socket, Type};

use crate::types::workload::addresses::is_relative;

/// Each with the length of its prefix, without loopback and link-local ones. IPv4 comes first, and each family in the order of
/// the links, which has network cards before the bridges of containers.
pub fn addresses() -> io::Result<Vec<IpNet>> {
    let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM, None)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let mut request = [0; HEADER_BYTES + ADDRESS_HEADER_BYTES];
    request[..4].copy_from_slice(&((HEADER_BYTES + ADDRESS_HEADER_BYTES) as u32).to_ne_bytes());
    request[4..6].copy_from_slice(&libc::RTM_GETADDR.to_ne_bytes());
    request[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
    socket.send(&request)?;
    let (mut found, mut buffer) = (Vec::new(), vec![0; DATAGRAM_BYTES]);
    loop {
        let length = socket.read(&mut buffer)?;
        if parse(&buffer[..length], &mut found).ok_or(io::ErrorKind::InvalidData)? {
            found.retain(|(_, address)| !is_relative(address.addr()));
            found.sort_by_key(|(link, address)| (address.addr().is_ipv6(), *link, *address));
            return Ok(found.into_iter().map(|(_, address)| address).collect());
        }
    }
}

/// Collects the addresses in a datagram, each with the index of its link. Returns whether it was the last one.
fn parse(mut datagram: &[u8], found: &mut Vec<(u32, IpNet)>) -> Option<bool> {
    while !datagram.is_empty() {
        let length = u32::from_ne_bytes(*datagram.first_chunk()?) as usize;
        let body = datagram.get(HEADER_BYTES..length)?;
        match u16::from_ne_bytes(*datagram[4..].first_chunk()?) {
            libc::RTM_NEWADDR => found.extend(address(body)),
            kind => return (i32::from(kind) == libc::NLMSG_DONE).then_some(true),
        }
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some(false)
}

fn address(body: &[u8]) -> Option<(u32, IpNet)> {
    let (&[_, prefix_len, _, _, link @ ..], mut attributes) = body.split_first_chunk::<ADDRESS_HEADER_BYTES>()?;
    let mut own = None;
    while let Some(&[a, b, c, d]) = attributes.first_chunk() {
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        let ip =
            <[u8; 4]>::try_from(value).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from));
        match u16::from_ne_bytes([c, d]) {
            libc::IFA_LOCAL => own = ip.ok(),
            // On a point-to-point link this is the other end.
            libc::IFA_ADDRESS => own = own.or(ip.ok()),
            _ => {}
        }
        attributes = attributes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some((u32::from_ne_bytes(link), IpNet::new(own?, prefix_len).ok()?))
}

/// `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// `struct ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;
/// The kernel's limit for a part of a dump.
const DATAGRAM_BYTES: usize = 32 << 10;
const PATIENCE: Duration = Duration::from_secs(1);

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
        assert_eq!(parse(&datagram, &mut found), Some(false));
        assert_eq!(found, [(7, "10.8.0.2/30".parse().unwrap())]);
        assert_eq!(parse(&datagram[..20], &mut found), None);
    }

    #[test]
    fn the_kernel_answers_and_the_loopback_is_left_out() {
        assert!(addresses().unwrap().iter().all(|address| !address.addr().is_loopback()));
    }
}
