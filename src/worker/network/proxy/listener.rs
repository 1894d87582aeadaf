//! Opens the socket of a published port.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

use super::{pktinfo, tcp};
use crate::base::types::object::Protocol;

/// `::` takes IPv4 clients too, and only those on a host without IPv6. Any other address need not be on a link yet.
pub fn bind(protocol: Protocol, address: SocketAddr) -> io::Result<Socket> {
    let kind = match protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
        Protocol::Sctp => return Err(io::Error::other("SCTP is not supported")),
    };
    let socket = match Socket::new(Domain::for_address(address), kind.nonblocking(), None) {
        Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) && address.ip() == Ipv6Addr::UNSPECIFIED => {
            return bind(protocol, (Ipv4Addr::UNSPECIFIED, address.port()).into());
        }
        socket => socket?,
    };
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    if !address.ip().is_unspecified() {
        // The option serves both families.
        socket.set_freebind_v4(true)?;
    }
    // With UDP this option would let two programs share the port.
    socket.set_reuse_address(protocol == Protocol::Tcp)?;
    if protocol == Protocol::Udp {
        pktinfo::enable(&socket, address.is_ipv6())?;
    }
    socket.bind(&address.into())?;
    if protocol == Protocol::Tcp {
        // Accepted sockets inherit the options. The kernel lowers the backlog to its own maximum.
        tcp::configure(&socket)?;
        socket.listen(i32::MAX)?;
    }
    Ok(socket)
}

/// Takes over a socket of the binary before this one. Returns what [`bind`] was asked for, if that is one of `ips`.
pub fn adopt(socket: &Socket, ips: &[IpAddr]) -> Option<(Protocol, SocketAddr)> {
    let address = socket.local_addr().ok()?.as_socket()?;
    let stands_for =
        |ip: &&IpAddr| **ip == address.ip() || **ip == Ipv6Addr::UNSPECIFIED && address.ip().is_unspecified();
    let asked = SocketAddr::new(*ips.iter().find(stands_for)?, address.port());
    if socket.r#type().ok()? != Type::DGRAM {
        return Some((Protocol::Tcp, asked));
    }
    pktinfo::enable(socket, address.is_ipv6()).ok().map(|()| (Protocol::Udp, asked))
}
