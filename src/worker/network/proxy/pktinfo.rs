//! Datagrams with their local address (`IP_PKTINFO`, `IPV6_PKTINFO`).
//!
//! A socket on a wildcard address would answer from whichever address the route to the client prefers. Clients drop such an
//! answer, so the proxy notes the address that was asked and sends from it. Neither rustix nor socket2 reads these messages.

#![allow(unsafe_code)]

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;

use libc::{c_int, cmsghdr, in_pktinfo, in6_pktinfo};
use serde::{Deserialize, Serialize};
use socket2::{MsgHdr, SockAddr, Socket};

/// The address that a datagram was sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Local {
    pub ip: IpAddr,
    /// The link of a link-local address, else 0.
    link: u32,
}

#[derive(Debug)]
pub struct Received {
    pub length: usize,
    pub client: Option<SocketAddr>,
    /// `None` if it is no address to answer from.
    pub local: Option<Local>,
}

/// Makes a UDP socket tell the local address of each datagram.
pub fn enable(socket: &Socket, is_ipv6: bool) -> io::Result<()> {
    let set = |level, name| turn_on(socket, level, name);
    // Also for the IPv4 clients of an IPv6 socket: only this message has the address that answers a broadcast.
    set(libc::IPPROTO_IP, libc::IP_PKTINFO)?;
    if is_ipv6 { set(libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO) } else { Ok(()) }
}

/// Sets an option that neither rustix nor socket2 knows to 1.
pub fn turn_on(socket: &Socket, level: c_int, name: c_int) -> io::Result<()> {
    let on: c_int = 1;
    // SAFETY: the pointer and the length describe `on`, which outlives the call.
    let result =
        unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const on).cast(), size_of::<c_int>() as _) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

pub fn receive(socket: &Socket, buffer: &mut [u8]) -> io::Result<Received> {
    let mut control = Control::default();
    let mut part = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    // SAFETY: all zeroes are a valid `msghdr`.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = &raw mut part;
    message.msg_iovlen = 1;
    message.msg_control = control.as_mut_ptr().cast();
    message.msg_controllen = size_of::<Control>() as _;
    // SAFETY: `message` points to `buffer`, `control` and the storage of `try_init`, each with its size, and all outlive the
    // call. The kernel writes an address of the length that it reports.
    let (length, client) = unsafe {
        SockAddr::try_init(|name, name_length| {
            message.msg_name = name.cast();
            message.msg_namelen = *name_length;
            let length = libc::recvmsg(socket.as_raw_fd(), &raw mut message, 0);
            *name_length = message.msg_namelen;
            usize::try_from(length).map_err(|_| io::Error::last_os_error())
        })
    }?;
    let mut ipv4 = None;
    let mut ipv6 = None;
    // SAFETY: the kernel has filled `control` with whole messages, for it has room for both that the socket asks for. The
    // macros stay within `msg_controllen`, and each type has the data that is read for it.
    unsafe {
        let mut next = libc::CMSG_FIRSTHDR(&raw const message);
        while let Some(header) = next.as_ref() {
            match (header.cmsg_level, header.cmsg_type) {
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                    let info = libc::CMSG_DATA(next).cast::<in_pktinfo>().read_unaligned();
                    ipv4 = Some(Local { ip: Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()).into(), link: 0 });
                }
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    let info = libc::CMSG_DATA(next).cast::<in6_pktinfo>().read_unaligned();
                    let ip = Ipv6Addr::from(info.ipi6_addr.s6_addr);
                    let link = if ip.is_unicast_link_local() { info.ipi6_ifindex } else { 0 };
                    ipv6 = Some(Local { ip: ip.to_canonical(), link });
                }
                _ => {}
            }
            next = libc::CMSG_NXTHDR(&raw const message, next);
        }
    }
    let local = ipv4.or(ipv6).filter(|local| !local.ip.is_unspecified() && !local.ip.is_multicast());
    Ok(Received { length, client: client.as_socket(), local })
}

/// Sends from `local`, or without it from the address that the kernel chooses.
pub fn send(socket: &Socket, datagram: &[u8], client: SocketAddr, local: Option<Local>) -> io::Result<usize> {
    let mut control = Control::default();
    let control = match local {
        None => &[],
        Some(Local { ip: IpAddr::V4(ip), .. }) => {
            let ipi_spec_dst = libc::in_addr { s_addr: u32::from_ne_bytes(ip.octets()) };
            let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst, ipi_addr: libc::in_addr { s_addr: 0 } };
            encode(&mut control, libc::IPPROTO_IP, libc::IP_PKTINFO, info)
        }
        Some(Local { ip: IpAddr::V6(ip), link }) => {
            let info = in6_pktinfo { ipi6_addr: libc::in6_addr { s6_addr: ip.octets() }, ipi6_ifindex: link };
            encode(&mut control, libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, info)
        }
    };
    let client = SockAddr::from(client);
    let parts = [IoSlice::new(datagram)];
    socket.sendmsg(&MsgHdr::new().with_addr(&client).with_buffers(&parts).with_control(control), 0)
}

/// Room for both messages, aligned for their headers.
type Control = [u64; 16];

/// One control message. `T` has no padding.
fn encode<T>(control: &mut Control, level: c_int, kind: c_int, info: T) -> &[u8] {
    const { assert!(size_of::<cmsghdr>() + size_of::<T>() + 16 <= size_of::<Control>()) };
    let header = control.as_mut_ptr().cast::<cmsghdr>();
    // SAFETY: `control` is initialised, aligned for a header, and has room for it and for the data.
    unsafe {
        ((*header).cmsg_level, (*header).cmsg_type) = (level, kind);
        (*header).cmsg_len = libc::CMSG_LEN(size_of::<T>() as _) as _;
        libc::CMSG_DATA(header).cast::<T>().write_unaligned(info);
        std::slice::from_raw_parts(header.cast(), libc::CMSG_SPACE(size_of::<T>() as _) as usize)
    }
}
