//! Lists and deletes entries of the kernel's connection tracking over netlink, in the calling thread's namespace.
//!
//! The kernel translates all packets of a flow as it did the first, so a flow leaves a task only when its entry is deleted.
//! The `conntrack` program could do that, but few machines have it. The format is that of `nfnetlink_conntrack.h`.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

/// An IPv4 entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The address that the client sends to.
    pub destination: Ipv4Addr,
    /// The address that this is translated to.
    pub backend: Ipv4Addr,
    /// It is a TCP or SCTP connection that the backend has answered, which no other backend can take over.
    pub is_established: bool,
}

/// Deletes the flows that `is_stale` selects.
pub fn delete_flows(is_stale: impl Fn(Flow) -> bool) -> io::Result<()> {
    let (family, kind) = (AddressFamily::NETLINK, SocketType::RAW);
    let socket = rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC, Some(netlink::NETFILTER))?;
    set_socket_timeout(&socket, Timeout::Recv, Some(PATIENCE))?;
    let mut stale = Vec::new();
    call(&socket, GET, libc::NLM_F_DUMP, &[], |entry| {
        stale.extend(parse(entry).filter(|(flow, _)| is_stale(*flow)).map(|(_, key)| key.to_vec()));
    })?;
    stale.iter().try_for_each(|key| match call(&socket, DELETE, libc::NLM_F_ACK, key, |_| {}) {
        // It has expired meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    })
}

/// Sends a request, and gives the attributes of each answer to `on_entry`.
fn call(socket: &OwnedFd, kind: u16, flags: i32, attributes: &[u8], mut on_entry: impl FnMut(&[u8])) -> io::Result<()> {
    let length = (HEADER_BYTES + IPV4_HEADER.len() + attributes.len()) as u32;
    let flags = (libc::NLM_F_REQUEST | flags) as u16;
    let header = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8]].concat();
    rustix::net::send(socket, &[&header[..], &IPV4_HEADER, attributes].concat(), SendFlags::empty())?;
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let (length, _) = rustix::io::retry_on_intr(|| rustix::net::recv(socket, &mut buffer[..], RecvFlags::empty()))?;
        let mut rest = &buffer[..length];
        while let Some(&[a, b, c, d, low, high]) = rest.first_chunk() {
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            let body = rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?;
            if matches!(i32::from(u16::from_ne_bytes([low, high])), libc::NLMSG_DONE | libc::NLMSG_ERROR) {
                return match body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
                    code @ -4095..0 => Err(Errno::from_raw_os_error(-code).into()),
                    _ => Ok(()),
                };
            }
            on_entry(body.get(IPV4_HEADER.len()..).unwrap_or_default());
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// A flow, and the attribute that names it in a request.
fn parse(entry: &[u8]) -> Option<(Flow, &[u8])> {
    let address = |tuple, side| value::<4>(entry, &[tuple, TUPLE_IP, side]).map(Ipv4Addr::from);
    let [protocol] = value(entry, &[TUPLE_ORIGINAL, TUPLE_PROTOCOL, PROTOCOL_NUMBER])?;
    let has_reply = u32::from_be_bytes(value(entry, &[STATUS])?) & SEEN_REPLY != 0;
    let flow = Flow {
        destination: address(TUPLE_ORIGINAL, IP_DESTINATION)?,
        backend: address(TUPLE_REPLY, IP_SOURCE)?,
        is_established: has_reply && matches!(protocol.into(), libc::IPPROTO_TCP | libc::IPPROTO_SCTP),
    };
    Some((flow, find(entry, TUPLE_ORIGINAL)?))
}

/// The value of a nested attribute.
fn value<const N: usize>(attributes: &[u8], path: &[u16]) -> Option<[u8; N]> {
    path.iter().try_fold(attributes, |inner, kind| find(inner, *kind)?.get(4..))?.try_into().ok()
}

/// An attribute with its header.
fn find(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let &[a, b, c, d] = attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b])).max(4);
        if u16::from_ne_bytes([c, d]) & libc::NLA_TYPE_MASK as u16 == wanted {
            return attributes.get(..length);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// `nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// `nfgenmsg`.
const IPV4_HEADER: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
const IP_SOURCE: u16 = 1;
const IP_DESTINATION: u16 = 2;
const PROTOCOL_NUMBER: u16 = 1;
const SEEN_REPLY: u32 = 1 << 1;
/// The kernel fills no datagram of a dump beyond this.
const MAX_DATAGRAM_BYTES: usize = 32_768;
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(5);
