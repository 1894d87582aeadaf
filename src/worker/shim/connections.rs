//! Finds out whether the ports of a task still have TCP connections.
//!
//! Other nodes connect to a task directly, so only the kernel knows them all. It is asked through sock_diag(7), because
//! `/proc/net/tcp` takes seconds to read on a node with many sockets in `TIME_WAIT`. Even so the kernel visits every
//! socket, so a scan has a thread of its own and serves all tasks that are stopping.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

use crate::sys::queue::Latest;
use crate::sys::thread;
use crate::sys::time::Instant;

#[derive(Debug, Default)]
pub struct ConnectionScanner {
    /// When the last scan began, and its result once it has one.
    started: Option<Instant>,
    connected: Option<BTreeSet<u16>>,
    /// Where the running scan puts its result; `None` in it means that the scan failed.
    running: Option<Latest<Option<BTreeSet<u16>>>>,
}

impl ConnectionScanner {
    /// Whether a scan that began at or after `since` found no connection to `ports`. If not, ask again later.
    pub fn are_closed(&mut self, ports: &[u16], since: Instant, now: Instant) -> bool {
        if let Some(result) = self.running.as_ref().and_then(Latest::take) {
            (self.connected, self.running) = (result, None);
        }
        let started = self.started.filter(|started| *started >= since);
        let connected = started.and(self.connected.as_ref());
        let are_closed = ports.iter().all(|port| connected.is_some_and(|connected| !connected.contains(port)));
        if !are_closed && self.running.is_none() && started.is_none_or(|started| now.since(started) >= SCAN_INTERVAL) {
            let result = Latest::default();
            let sender = result.clone();
            let scan = move || {
                sender.put(connected_ports().inspect_err(|error| log::debug!("cannot list connections: {error}")).ok());
            };
            self.running = thread::spawn("connections", scan).ok().map(|_| result);
            (self.started, self.connected) = (Some(now), None);
        }
        are_closed
    }
}

/// The local TCP ports with a connection that the local side has not closed.
fn connected_ports() -> io::Result<BTreeSet<u16>> {
    let mut ports = dump(libc::AF_INET as u8)?;
    // The kernel may have no IPv6.
    ports.extend(dump(libc::AF_INET6 as u8).unwrap_or_default());
    Ok(ports)
}

fn dump(family: u8) -> io::Result<BTreeSet<u16>> {
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    // `nlmsghdr`, and then `inet_diag_req_v2` with a socket id of zeroes.
    let mut request = [0; REQUEST_BYTES];
    request[..4].copy_from_slice(&(REQUEST_BYTES as u32).to_ne_bytes());
    request[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
    request[16..18].copy_from_slice(&[family, libc::IPPROTO_TCP as u8]);
    request[20..24].copy_from_slice(&OPEN_STATES.to_ne_bytes());
    rustix::net::send(&socket, &request, SendFlags::empty())?;
    let (mut ports, mut buffer) = (BTreeSet::new(), vec![0; 32 << 10]);
    loop {
        let (count, _) = rustix::io::retry_on_intr(|| rustix::net::recv(&socket, &mut buffer[..], RecvFlags::empty()))?;
        let mut rest = &buffer[..count];
        while let Some((&[l0, l1, l2, l3, t0, t1, ..], body)) = rest.split_first_chunk::<HEADER_BYTES>() {
            match (u16::from_ne_bytes([t0, t1]), body) {
                // `inet_diag_msg` has the local port after four bytes.
                (SOCK_DIAG_BY_FAMILY, &[_, _, _, _, high, low, ..]) => ports.insert(u16::from_be_bytes([high, low])),
                // The last message carries an error number.
                (NLMSG_DONE, [0, 0, 0, 0, ..]) => return Ok(ports),
                _ => return Err(io::Error::other("the kernel does not list TCP sockets")),
            };
            let length = (u32::from_ne_bytes([l0, l1, l2, l3]) as usize).max(HEADER_BYTES);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

const SCAN_INTERVAL: Duration = Duration::from_millis(50);
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = HEADER_BYTES + 56;
const NLMSG_DONE: u16 = 3;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `ESTABLISHED`, `SYN_RECV` and `CLOSE_WAIT`.
const OPEN_STATES: u32 = (1 << 1) | (1 << 3) | (1 << 8);

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::sys::time::monotonic;

    #[test]
    fn a_port_is_open_from_the_handshake_until_the_server_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        drop(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let (mut scanner, since) = (ConnectionScanner::default(), monotonic());
        let deadline = since + Duration::from_secs(60);
        while scanner.connected.is_none() {
            assert!(!scanner.are_closed(&[port], since, since) && monotonic() < deadline);
            std::thread::yield_now();
        }
        assert!(scanner.are_closed(&[], since, since));
        drop(listener.accept().unwrap());
        while !scanner.are_closed(&[port], since, monotonic()) {
            assert!(monotonic() < deadline);
            std::thread::yield_now();
        }
    }
}
