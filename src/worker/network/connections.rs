//! Finds out whether the ports of a task still have TCP connections.
//!
//! Other nodes connect to a task directly, so only the kernel knows them all. It is asked through sock_diag(7), because
//! `/proc/net/tcp` takes seconds to read on a node with many sockets in `TIME_WAIT`. Even so the kernel visits every
//! socket, so a scan has a thread of its own and serves all tasks that are stopping.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use skep_base::sys::netlink::Netlink;
use skep_base::sys::queue::Latest;
use skep_base::sys::thread;
use skep_base::sys::time::Instant;

#[derive(Debug, Default)]
pub struct ConnectionScanner {
    /// A container's network namespace. Only its listening ports count.
    namespace: Option<Arc<File>>,
    /// When the last scan began, and its result once it has one.
    started: Option<Instant>,
    connected: Option<BTreeSet<u16>>,
    /// Where the running scan puts its result; `None` in it means that the scan failed.
    running: Option<Latest<Option<BTreeSet<u16>>>>,
}

impl ConnectionScanner {
    pub fn of_namespace(namespace: File) -> Self {
        Self { namespace: Some(Arc::new(namespace)), ..Self::default() }
    }

    /// Returns true if a scan that began at or after `since` found no connection to `ports`. Otherwise it starts a
    /// scan if one is due, and the caller polls again later.
    pub fn poll_closed(&mut self, ports: &[u16], since: Instant, now: Instant) -> bool {
        ports.is_empty() || self.check(since, now, |connected| ports.iter().all(|port| !connected.contains(port)))
    }

    /// As [`Self::poll_closed`], for all ports.
    pub fn poll_all_closed(&mut self, since: Instant, now: Instant) -> bool {
        self.check(since, now, BTreeSet::is_empty)
    }

    fn check(&mut self, since: Instant, now: Instant, is_closed: impl FnOnce(&BTreeSet<u16>) -> bool) -> bool {
        if let Some(result) = self.running.as_ref().and_then(Latest::take) {
            self.connected = result;
            self.running = None;
        }
        let started = self.started.filter(|started| *started >= since);
        let connected = started.and(self.connected.as_ref());
        let are_closed = connected.is_some_and(is_closed);
        if !are_closed && self.running.is_none() && started.is_none_or(|started| now.since(started) >= SCAN_INTERVAL) {
            let result = Latest::default();
            let sender = result.clone();
            let namespace = self.namespace.clone();
            let scan = move || {
                let ports =
                    namespace.map_or_else(|| ports_in(OPEN_STATES, |_| true), |namespace| served_ports(&namespace));
                sender.put(ports.inspect_err(|error| debug!("cannot list connections: {error}")).ok());
            };
            self.running = thread::spawn("connections", scan).ok().map(|_| result);
            self.started = Some(now);
            self.connected = None;
        }
        are_closed
    }
}

/// The ports of a network namespace that listen and have a connection. The calling thread stays in that namespace.
fn served_ports(namespace: &File) -> io::Result<BTreeSet<u16>> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    // The programs of a container may stay connected to each other for ever.
    Ok(&ports_in(LISTEN_STATE, |_| true)? & &ports_in(OPEN_STATES, |ip| !ip.is_loopback())?)
}

/// The local TCP ports with a socket in one of `states`, at an address that `counts`.
fn ports_in(states: u32, counts: fn(IpAddr) -> bool) -> io::Result<BTreeSet<u16>> {
    let mut sockets = dump(libc::AF_INET as u8, states)?;
    // The kernel may have no IPv6.
    sockets.extend(dump(libc::AF_INET6 as u8, states).unwrap_or_default());
    Ok(sockets.iter().filter(|local| counts(local.ip())).map(SocketAddr::port).collect())
}

/// That of an `inet_diag_msg`.
fn local_address(message: &[u8]) -> Option<SocketAddr> {
    let (&[family, _, _, _, high, low, _, _], rest) = message.split_first_chunk()?;
    let ip = match i32::from(family) {
        libc::AF_INET => IpAddr::from(*rest.first_chunk::<4>()?),
        _ => IpAddr::from(*rest.first_chunk::<16>()?).to_canonical(),
    };
    Some((ip, u16::from_be_bytes([high, low])).into())
}

fn dump(family: u8, states: u32) -> io::Result<Vec<SocketAddr>> {
    // `inet_diag_req_v2`, with a socket id of zeroes.
    let mut request = [0; REQUEST_BYTES];
    request[..2].copy_from_slice(&[family, libc::IPPROTO_TCP as u8]);
    request[4..8].copy_from_slice(&states.to_ne_bytes());
    Netlink::sock_diag()?.dump(SOCK_DIAG_BY_FAMILY, &request, local_address)
}

const SCAN_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_BYTES: usize = 56;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const LISTEN_STATE: u32 = 1 << 10;
/// `ESTABLISHED`, `SYN_RECV` and `CLOSE_WAIT`, in which the local side has not closed. Also `FIN_WAIT1`, `LAST_ACK` and `CLOSING`,
/// in which the kernel may still hold megabytes of an answer, which would be lost with a container's network.
const OPEN_STATES: u32 = (1 << 1) | (1 << 3) | (1 << 8) | (1 << 4) | (1 << 9) | (1 << 11);

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use skep_base::sys::time::monotonic;

    #[test]
    fn a_port_is_open_from_the_handshake_until_the_server_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        drop(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let mut scanner = ConnectionScanner::default();
        let since = monotonic();
        let deadline = since + Duration::from_secs(60);
        while scanner.connected.is_none() {
            assert!(!scanner.poll_closed(&[port], since, since) && monotonic() < deadline);
            std::thread::yield_now();
        }
        assert!(scanner.poll_closed(&[], since, since));
        drop(listener.accept().unwrap());
        while !scanner.poll_closed(&[port], since, monotonic()) {
            assert!(monotonic() < deadline);
            std::thread::yield_now();
        }
    }
}
