//! Single probes. Each blocks for at most [`PATIENCE`].

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::network::proxy::{turn_on, withhold_handshake};
use skep_base::sys::icmp::{self, ECHO_REQUEST};
use skep_base::sys::time::monotonic;
use skep_base::types::workload::path_test::Reply;

/// Which echo requests were answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Echo {
    None,
    OnlySmall,
    All,
}

/// The program that listens sees no connection.
pub fn tcp(address: SocketAddr) -> Reply {
    let socket = match Socket::new(Domain::for_address(address), Type::STREAM, None).and_then(withhold_handshake) {
        Ok(socket) => socket,
        Err(error) => return Reply::of(Err(error)),
    };
    // A free port answers with a reset, and a firewall that rejects with an ICMP error. Both refuse the connection, but only
    // that error enters the socket's error queue (ip(7)). Without the option, such a firewall passes for a free port.
    let _ = match address {
        SocketAddr::V4(_) => turn_on(&socket, libc::IPPROTO_IP, libc::IP_RECVERR),
        SocketAddr::V6(_) => turn_on(&socket, libc::IPPROTO_IPV6, libc::IPV6_RECVERR),
    };
    let has_icmp_error = || socket.recv_with_flags(&mut [], libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT).is_ok();
    match Reply::of(socket.connect_timeout(&address.into(), PATIENCE)) {
        Reply::Refused if has_icmp_error() => Reply::Rejected,
        reply => reply,
    }
}

/// A port that takes the datagram is as silent as one that a firewall hides.
pub fn udp(address: SocketAddr) -> Reply {
    Reply::of(connect_udp(address).and_then(|socket| {
        socket.set_read_timeout(Some(RETRY_INTERVAL))?;
        socket.send(&[0])?;
        socket.recv(&mut [0]).map(drop)
    }))
}

/// The MTU of the route to an address, with what the kernel has learnt about the path. Nothing is sent.
pub fn route_mtu(ip: Ipv4Addr) -> Option<u32> {
    rustix::net::sockopt::ip_mtu(connect_udp((ip, 9).into()).ok()?).ok()
}

/// Sends a small request and one that fills `mtu`, through a socket of [`icmp::open`].
pub fn echo(mut socket: &Socket, ip: Ipv4Addr, mtu: u32) -> Echo {
    let mut large = ECHO_REQUEST.to_vec();
    let mut packet = [0; 128];
    let mut found = Echo::None;
    large.resize((mtu as usize).max(packet.len()) - IP_HEADER_BYTES, 0);
    let deadline = monotonic() + PATIENCE;
    let mut send_at = monotonic();
    // Without these the loop spins, and still ends.
    let _ = (socket.set_nonblocking(false), socket.set_read_timeout(Some(RETRY_INTERVAL)));
    while found != Echo::All && monotonic() < deadline {
        if monotonic() >= send_at {
            send_at = monotonic() + RETRY_INTERVAL;
            // A request that cannot leave is not answered, and traffic would fare no better.
            let _ = [&ECHO_REQUEST[..], &large].map(|it| socket.send_to(it, &SocketAddr::from((ip, 0)).into()));
        }
        if let Ok(length) = socket.read(&mut packet)
            && icmp::replier(&packet[..length]) == Some(ip)
        {
            found = found.max(if length == packet.len() { Echo::All } else { Echo::OnlySmall });
        }
    }
    found
}

/// The source address of the route to an address. Nothing is sent.
pub fn source(ip: IpAddr) -> Option<IpAddr> {
    connect_udp((ip, 9).into()).and_then(|socket| socket.local_addr()).ok().map(|local| local.ip())
}

pub fn connect_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let any = if address.is_ipv4() { IpAddr::from([0_u8; 4]) } else { IpAddr::from([0_u8; 16]) };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address).map(|()| socket)
}

/// Allows for one lost packet of a TCP handshake.
const PATIENCE: Duration = Duration::from_millis(2000);
const RETRY_INTERVAL: Duration = Duration::from_millis(400);
const IP_HEADER_BYTES: usize = 20;
