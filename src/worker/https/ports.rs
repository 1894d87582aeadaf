//! Chooses the addresses on which ports 80 and 443 are bound, and explains why a bind has failed.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::{fs, io};

use socket2::Socket;

use super::protocol::Plan;
use crate::linux::procfs;
use crate::network::proxy::listener;
use skep_base::sys::error::describe;
use skep_base::sys::order::Order as _;
use skep_base::types::object::Protocol;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault};
use skep_base::types::workload::https::{HTTP_PORT, HTTPS_PORT};

/// Returns the addresses of the listeners. An address that a wildcard address covers gets no listener of its own.
pub fn addresses(plan: &Plan) -> BTreeSet<SocketAddr> {
    let mut ips: BTreeSet<IpAddr> = plan.listen_ips.iter().copied().collect();
    if let Some(floating) = &plan.config.floating_ip {
        ips.insert(floating.address);
    }
    // `::` covers all addresses of both IP versions. `0.0.0.0` covers only the IPv4 addresses.
    if ips.contains(&IpAddr::V6(Ipv6Addr::UNSPECIFIED)) {
        ips.retain(|ip| *ip == Ipv6Addr::UNSPECIFIED);
    } else if ips.contains(&IpAddr::V4(Ipv4Addr::UNSPECIFIED)) {
        ips.retain(|ip| *ip == Ipv4Addr::UNSPECIFIED || ip.is_ipv6());
    }
    ips.into_iter().flat_map(|ip| [HTTP_PORT, HTTPS_PORT].map(|port| SocketAddr::new(ip, port))).collect()
}

pub fn bind(address: SocketAddr) -> io::Result<Socket> {
    listener::bind(Protocol::Tcp, address)
}

/// Whether a socket that was copied from another process is a TCP listener on `address`, as [`bind`] makes it.
pub fn is_listener(socket: &Socket, address: SocketAddr) -> bool {
    socket.is_listener().unwrap_or(false) && listener::adopt(socket, &[address.ip()]) == Some((Protocol::Tcp, address))
}

/// Turns the error of a bind into a fault. To name the program that has the port, it may search all processes.
pub fn explain(error: &io::Error, address: SocketAddr) -> EntryFault {
    let port = address.port();
    let (cause, why) = match error.kind() {
        io::ErrorKind::AddrInUse => match holder(port) {
            Some((pid, _)) if pid == procfs::own_pid() => (EntryCause::PortInUse, "a service publishes it".to_owned()),
            Some((pid, name)) => (EntryCause::PortInUse, format!("{name} (pid {pid}) has it")),
            None => (EntryCause::PortInUse, listener::explain(error, Protocol::Tcp, address)),
        },
        io::ErrorKind::PermissionDenied => {
            (EntryCause::NotPermitted, "that takes root or CAP_NET_BIND_SERVICE".to_owned())
        }
        _ => (EntryCause::Failed, describe(error)),
    };
    EntryFault { cause, detail: format!("cannot listen on port {port}: {why}") }
}

/// Returns the pid and the name of the oldest process that listens on the port. Younger ones are usually its workers.
fn holder(port: u16) -> Option<(i32, String)> {
    let socket_links = listener_links(port);
    let mut processes: Vec<_> = procfs::processes().map(|stat| stat.id).collect();
    processes.order_by_key(|process| (process.start_ticks, process.pid));
    let oldest_holder = processes.into_iter().find(|process| has_any_socket(process.pid, &socket_links))?;

    let pid = oldest_holder.pid;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some((pid, name.trim().escape_debug().to_string()))
}

/// Whether the process has one of these sockets open. Each socket is given in the form `socket:[INODE]`.
fn has_any_socket(pid: i32, socket_links: &BTreeSet<String>) -> bool {
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    for descriptor in descriptors.flatten() {
        if let Ok(link_target) = fs::read_link(descriptor.path())
            && socket_links.contains(&*link_target.to_string_lossy())
        {
            return true;
        }
    }
    false
}

/// Returns the sockets that listen on the port, in the form `socket:[INODE]` that links in `/proc/PID/fd` have.
fn listener_links(port: u16) -> BTreeSet<String> {
    let port_suffix = format!(":{port:04X}");
    let mut links = BTreeSet::new();
    for name in ["tcp", "tcp6"] {
        let table = fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
        for line in table.lines() {
            let fields: Vec<_> = line.split_ascii_whitespace().collect();
            if let [_, local_address, _, state, _, _, _, _, _, inode, ..] = fields[..]
                && local_address.ends_with(&port_suffix)
                && state == LISTENING
            {
                links.insert(format!("socket:[{inode}]"));
            }
        }
    }
    links
}

/// The state `TCP_LISTEN`, as `/proc/net/tcp` shows it.
const LISTENING: &str = "0A";

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::https::FloatingIp;

    #[test]
    fn the_floating_address_gets_listeners_unless_others_cover_it() {
        let check = |ip: &str, floating: &str| {
            let mut plan = Plan { listen_ips: vec![ip.parse().unwrap()], ..Plan::default() };
            plan.config.floating_ip = Some(FloatingIp { address: floating.parse().unwrap(), hook: None });
            addresses(&plan).len()
        };
        assert_eq!([check("::", "192.0.2.9"), check("0.0.0.0", "192.0.2.9"), check("192.0.2.9", "192.0.2.9")], [2; 3]);
        assert_eq!([check("192.0.2.1", "192.0.2.9"), check("0.0.0.0", "2001:db8::9")], [4; 2]);
    }

    #[test]
    fn the_holder_of_a_port_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert_eq!(holder(listener.local_addr().unwrap().port()).map(|(pid, _)| pid), Some(procfs::own_pid()));
    }
}
