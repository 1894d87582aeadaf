//! Opens the socket of a published port.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

use super::{pktinfo, tcp};
use skep_base::sys::error::describe;
use skep_base::types::object::Protocol;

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

/// Why [`bind`] has failed, with the remedy for a port that another program has. It tries the loopback to learn where that
/// program listens, because a search of all processes is too slow for the shim's loop.
pub fn explain(error: &io::Error, protocol: Protocol, address: SocketAddr) -> String {
    let why = describe(error);
    let port = address.port();
    if error.kind() != io::ErrorKind::AddrInUse {
        return why;
    }
    let is_free = |ip: Ipv4Addr| bind(protocol, (ip, port).into()).is_ok();
    let has_other_addresses = address.ip().is_unspecified() && is_free(SPARE_LOOPBACK);
    let elsewhere = "publish on the node's own address only, with `skep install --publish-addr ADDRESS`";
    let search = format!("`ss -lpn sport = :{port}` names the program");
    match has_other_addresses {
        true if port == 53 && !is_free(RESOLVED_STUB) => format!(
            "{why}: systemd-resolved listens on {RESOLVED_STUB}; {elsewhere}, or set DNSStubListener=no in /etc/systemd/resolved.conf"
        ),
        true => format!("{why}: {search}; if it listens on another address, {elsewhere}"),
        false => format!("{why}: {search}"),
    }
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

const RESOLVED_STUB: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
/// Only a program that listens on all addresses is expected to have this one.
const SPARE_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 115, 107, 1);
