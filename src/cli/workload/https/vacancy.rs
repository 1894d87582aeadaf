//! Tests that a new floating address is free, so that a mistyped one does not cut off another machine of the network.

use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use skep_base::sys::icmp;
use skep_base::sys::time::monotonic;
use skep_base::types::Code;
use skep_base::types::workload::https::HTTP_PORT;
use skep_deploy::command::exit::Failure;
use skep_transport::links;

/// Returns an error if some host answers at `address`, or if it is the network or broadcast address of a subnet.
///
/// Only addresses in this host's subnets are tested. An address outside them is routed by the hosting provider. The
/// test cannot find a host that drops all packets.
pub fn check(address: IpAddr) -> Result<(), Failure> {
    let networks: Vec<_> = links::addresses().unwrap_or_default().into_iter().map(|(_, network)| network).collect();
    // An address of this machine is accepted here. If this machine is a node, the leader refuses the address later.
    if networks.iter().any(|network| network.addr() == address) {
        return Ok(());
    }
    let Some(network) = networks.iter().find(|network| network.contains(&address)) else { return Ok(()) };

    // An IPv4 network reserves its first and last address, unless it is a /31 or a /32.
    let has_reserved_addresses = address.is_ipv4() && network.prefix_len() < 31;
    let is_reserved = has_reserved_addresses && (address == network.network() || address == network.broadcast());
    let why = if is_reserved {
        format!("{address} stands for the whole network {}", network.trunc())
    } else if is_answering(address) {
        format!("a machine answers at {address}")
    } else {
        return Ok(());
    };
    Err(Failure::refused(Code::FailedPrecondition, format!("--floating-ip: {why}"))
        .with_hint("give an address that no machine has, or add --force to take this one"))
}

/// Whether a machine answers at the address. An IPv4 address is pinged first.
fn is_answering(address: IpAddr) -> bool {
    if let IpAddr::V4(ipv4_address) = address
        && answers_echo(ipv4_address)
    {
        return true;
    }
    answers_connect(address)
}

/// Whether a machine answers a ping.
fn answers_echo(address: Ipv4Addr) -> bool {
    let Ok(mut socket) = icmp::open() else { return false };
    let deadline = monotonic() + TIMEOUT;
    if socket.send_to(&icmp::ECHO_REQUEST, &SocketAddr::from((address, 0)).into()).is_err() {
        return false;
    }
    let mut packet = [0; 128];
    while monotonic() < deadline {
        match socket.read(&mut packet) {
            Ok(length) if icmp::replier(&packet[..length]) == Some(address) => return true,
            // The packet is not a reply from this address.
            Ok(_) => {}
            // No packet has arrived yet.
            Err(_) => std::thread::sleep(TIMEOUT / 50),
        }
    }
    false
}

/// Whether a machine accepts or refuses a connection to port 80. Either answer shows that the machine exists.
fn answers_connect(address: IpAddr) -> bool {
    let connected = TcpStream::connect_timeout(&(address, HTTP_PORT).into(), TIMEOUT);
    match connected {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::ConnectionRefused,
    }
}

const TIMEOUT: Duration = Duration::from_millis(500);
