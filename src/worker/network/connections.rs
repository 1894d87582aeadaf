//! Finds out whether the ports of a task still have TCP connections.
//!
//! Other nodes connect to a task directly, so only the kernel knows them all. It is asked through sock_diag(7), because
//! `/proc/net/tcp` takes seconds to read on a node with many sockets in `TIME_WAIT`. Even so the kernel visits every
//! socket, so a scan has a thread of its own and serves all tasks that are stopping.
//!
//! A node that hears late of a stop goes on sending short connections, and a scan may fall between two of them. So a
//! connection that has just closed counts too. The kernel remembers it only if the server has closed it first.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::executor::stop::{DEFAULT_DRAIN_LIMIT, MARGIN};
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
    scanned: Option<Scan>,
    /// Where the running scan puts its result; `None` in it means that the scan failed.
    running: Option<Latest<Option<Scan>>>,
}

/// The local TCP ports that are in use.
#[derive(Debug, Default)]
struct Scan {
    /// Those with an open connection.
    open: BTreeSet<u16>,
    /// Those with a connection that is open, or has closed within the last [`MARGIN`].
    busy: BTreeSet<u16>,
}

#[derive(Debug)]
struct Socket {
    local: SocketAddr,
    /// The time since its connection has closed. `None` if it is open.
    closed_for: Option<Duration>,
}

impl Socket {
    fn is_busy(&self) -> bool {
        self.closed_for.is_none_or(|time| time < MARGIN)
    }
}

impl Scan {
    fn of(sockets: &[Socket]) -> Self {
        let ports = |counts: fn(&Socket) -> bool| {
            sockets.iter().filter(|socket| counts(socket)).map(|socket| socket.local.port()).collect()
        };
        Self { open: ports(|socket| socket.closed_for.is_none()), busy: ports(Socket::is_busy) }
    }

    /// The ports that hold up a stop which has `waited` so long for connections. Some clients never stop coming, such as
    /// those that have cached a task's address. A long drain limit is meant for open connections, and not for them.
    fn awaited(&self, waited: Duration) -> &BTreeSet<u16> {
        if waited < DEFAULT_DRAIN_LIMIT { &self.busy } else { &self.open }
    }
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
            self.scanned = result;
            self.running = None;
        }
        let started = self.started.filter(|started| *started >= since);
        let scanned = started.and(self.scanned.as_ref());
        let are_closed = scanned.is_some_and(|scan| is_closed(scan.awaited(now.since(since))));
        if !are_closed && self.running.is_none() && started.is_none_or(|started| now.since(started) >= SCAN_INTERVAL) {
            let result = Latest::default();
            let sender = result.clone();
            let namespace = self.namespace.clone();
            let scan = move || {
                let sockets = match namespace {
                    Some(namespace) => served_connections(&namespace),
                    None => sockets_in(CONNECTION_STATES, Socket::is_busy),
                };
                let sockets = sockets.inspect_err(|error| debug!("cannot list connections: {error}"));
                sender.put(sockets.ok().as_deref().map(Scan::of));
            };
            self.running = thread::spawn("connections", scan).ok().map(|_| result);
            self.started = Some(now);
            self.scanned = None;
        }
        are_closed
    }
}

/// The connections to the listening ports of a network namespace. The calling thread stays in that namespace.
fn served_connections(namespace: &File) -> io::Result<Vec<Socket>> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    let listeners = sockets_in(LISTEN_STATE, |_| true)?;
    let listening: BTreeSet<u16> = listeners.iter().map(|socket| socket.local.port()).collect();
    // The programs of a container may stay connected to each other for ever.
    let is_served = |local: SocketAddr| listening.contains(&local.port()) && !local.ip().is_loopback();
    sockets_in(CONNECTION_STATES, |socket| socket.is_busy() && is_served(socket.local))
}

/// The TCP sockets in one of `states` that are `wanted`. The others are not kept, because they may be very many.
fn sockets_in(states: u32, wanted: impl Fn(&Socket) -> bool) -> io::Result<Vec<Socket>> {
    let mut sockets = dump(libc::AF_INET as u8, states, &wanted)?;
    // The kernel may have no IPv6.
    sockets.extend(dump(libc::AF_INET6 as u8, states, &wanted).unwrap_or_default());
    Ok(sockets)
}

/// Reads an `inet_diag_msg`.
fn parse_socket(message: &[u8]) -> Option<Socket> {
    let (&[family, state, _, _, high, low, _, _], rest) = message.split_first_chunk()?;
    let ip = match i32::from(family) {
        libc::AF_INET => IpAddr::from(*rest.first_chunk::<4>()?),
        _ => IpAddr::from(*rest.first_chunk::<16>()?).to_canonical(),
    };
    let expires_ms = u32::from_ne_bytes(*message.get(EXPIRES_OFFSET..)?.first_chunk()?);
    let time_left = Duration::from_millis(expires_ms.into());
    Some(Socket {
        local: SocketAddr::new(ip, u16::from_be_bytes([high, low])),
        closed_for: (state == TIME_WAIT).then(|| TIME_WAIT_LENGTH.saturating_sub(time_left)),
    })
}

fn dump(family: u8, states: u32, wanted: &impl Fn(&Socket) -> bool) -> io::Result<Vec<Socket>> {
    // `inet_diag_req_v2`, with a socket id of zeroes.
    let mut request = [0; REQUEST_BYTES];
    request[..2].copy_from_slice(&[family, libc::IPPROTO_TCP as u8]);
    request[4..8].copy_from_slice(&states.to_ne_bytes());
    Netlink::sock_diag()?.dump(SOCK_DIAG_BY_FAMILY, &request, |message| parse_socket(message).filter(wanted))
}

const SCAN_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_BYTES: usize = 56;
/// The place of `idiag_expires` in an `inet_diag_msg`.
const EXPIRES_OFFSET: usize = 52;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const LISTEN_STATE: u32 = 1 << 10;
/// `ESTABLISHED`, `SYN_RECV` and `CLOSE_WAIT`, in which the local side has not closed. Also `FIN_WAIT1`, `LAST_ACK` and `CLOSING`,
/// in which the kernel may still hold megabytes of an answer, which would be lost with a container's network.
const OPEN_STATES: u32 = (1 << 1) | (1 << 3) | (1 << 8) | (1 << 4) | (1 << 9) | (1 << 11);
const CONNECTION_STATES: u32 = OPEN_STATES | (1 << TIME_WAIT);
const TIME_WAIT: u8 = 6;
/// How long Linux keeps a socket in `TIME_WAIT`. No setting changes it.
const TIME_WAIT_LENGTH: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use std::io::Read as _;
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
        while scanner.scanned.is_none() {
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

    #[test]
    fn the_kernel_says_when_a_server_has_closed_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).unwrap();
        let began = monotonic();
        drop(listener.accept().unwrap());
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        drop(client);
        let closed_for = || {
            let sockets = sockets_in(CONNECTION_STATES, |socket| socket.local == address).unwrap();
            sockets.first()?.closed_for
        };
        // The kernel counts in ticks of up to 10 ms.
        let tick = Duration::from_millis(10);
        loop {
            let closed_for = closed_for();
            let elapsed = monotonic().since(began);
            assert!(closed_for.is_none_or(|time| time <= elapsed + 2 * tick), "{closed_for:?} after {elapsed:?}");
            if closed_for >= Some(3 * tick) {
                break;
            }
            assert!(elapsed < TIME_WAIT_LENGTH / 2, "{closed_for:?}");
            std::thread::sleep(tick);
        }
    }

    #[test]
    fn short_connections_hold_up_a_stop_for_two_seconds_and_open_ones_for_longer() {
        let socket = |port, closed_ms: Option<u64>| Socket {
            local: SocketAddr::from(([10, 0, 0, 1], port)),
            closed_for: closed_ms.map(Duration::from_millis),
        };
        let sockets = [socket(80, None), socket(81, Some(5000)), socket(81, Some(99)), socket(82, Some(100))];
        let scan = Scan::of(&sockets);
        assert_eq!(scan.awaited(Duration::from_millis(1999)), &BTreeSet::from([80, 81]));
        assert_eq!(scan.awaited(Duration::from_secs(2)), &BTreeSet::from([80]));
    }
}
