//! One node's part in the test of the paths between nodes that have just joined.
//!
//! New nodes share no overlay and no task, so the test cannot use either. A closed TCP port answers with a reset, which shows
//! that the task ports pass the firewalls. VXLAN and WireGuard answer no stranger, so the receiver must tell what has
//! arrived. All nodes send datagrams at the same time, and watch a raw socket. The kernel gives that socket a copy of each
//! datagram that has passed the firewall, whether or not a program has the port (raw(7)).

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

use super::packets;
use super::resolve;
use crate::network::overlay::VXLAN_PORT;
use crate::network::proxy::is_local;
use skep_base::sys::time::monotonic;
use skep_base::types::NodeId;
use skep_base::types::workload::node_list::ListedNode;
use skep_base::types::workload::path_test::{PathReport, PathTest, Probe, Reply};

/// Probes the other nodes. Blocks for a few seconds.
pub fn run(test: &PathTest, own: NodeId) -> PathReport {
    let Some(own) = test.list.get(own) else { return PathReport::default() };
    let listeners: Vec<Socket> = [Domain::IPV4, Domain::IPV6].into_iter().flat_map(listen).collect();
    let mut probes = Vec::new();
    let mut flows = Vec::new();
    let mut knocks = Vec::new();
    for target in test.list.nodes.iter().filter(|node| node.id != own.id) {
        let ip = resolve(&target.host);
        if ip.is_some_and(is_local) {
            continue;
        }
        let index = probes.len();
        probes.push(Probe { target: target.id, ip, source: ip.and_then(packets::source), ..Probe::default() });
        let Some(ip) = ip else { continue };
        if let Some(port) = udp_port(test, own, target) {
            flows.push((index, Flow::open(own, target.id, (ip, port).into())));
        }
        if !test.list.is_encrypted
            && let Some(ports) = target.task_ports.clone()
        {
            knocks.push((index, ip, ports));
        }
    }
    let heard = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (index, ip, ports) in knocks {
            let builder = std::thread::Builder::new().name("path".to_owned());
            threads.push((index, builder.spawn_scoped(scope, move || knock(ip, &ports))));
        }
        let heard = exchange(test, own.id, &mut flows, &listeners);
        for (index, thread) in threads {
            probes[index].task_ports = thread.ok().and_then(|thread| thread.join().ok());
        }
        heard
    });
    for (index, flow) in flows {
        probes[index].udp = Some((flow.port, flow.reply));
    }
    PathReport { heard: (!listeners.is_empty()).then_some(heard), probes }
}

const fn udp_port(test: &PathTest, own: &ListedNode, target: &ListedNode) -> Option<u16> {
    if test.list.is_encrypted {
        Some(target.tunnel_port)
    } else if own.runs_containers && target.runs_containers {
        Some(VXLAN_PORT)
    } else {
        None
    }
}

/// Sends datagrams until each other sender is heard, and then some more, because a sender listens from its start.
fn exchange(test: &PathTest, own: NodeId, flows: &mut [(usize, Flow)], listeners: &[Socket]) -> BTreeSet<NodeId> {
    let mut heard = BTreeSet::new();
    let mut rounds_left = LAST_ROUNDS;
    let datagram = datagram(test.tag, own);
    for _ in 0..MAX_ROUNDS {
        for (_, flow) in flows.iter_mut() {
            flow.send(&datagram);
        }
        receive(test, listeners, &mut heard);
        let is_awaited = |flow: &Flow| test.senders.contains(&flow.target) && !heard.contains(&flow.target);
        if !flows.iter().any(|(_, flow)| is_awaited(flow)) {
            rounds_left -= 1;
        }
        if rounds_left == 0 {
            break;
        }
    }
    heard
}

/// Reads for one round. The sockets also get all other datagrams of the machine.
fn receive(test: &PathTest, listeners: &[Socket], heard: &mut BTreeSet<NodeId>) {
    let end = monotonic() + ROUND;
    let mut packet = [0; 256];
    while monotonic() < end {
        let mut is_idle = true;
        for mut listener in listeners {
            if let Ok(length) = listener.read(&mut packet) {
                is_idle = false;
                heard.extend(sender(test.tag, &packet[..length]).filter(|node| test.senders.contains(node)));
            }
        }
        if is_idle {
            std::thread::sleep(IDLE_PAUSE);
        }
    }
}

/// The datagrams to one node.
struct Flow {
    target: NodeId,
    port: u16,
    /// `None` without a route.
    socket: Option<UdpSocket>,
    reply: Reply,
}

impl Flow {
    /// The datagrams come from the node's address in the swarm, as those of VXLAN do.
    fn open(own: &ListedNode, target: NodeId, address: SocketAddr) -> Self {
        let from_own_address = || {
            let socket = UdpSocket::bind((own.ip()?, 0)).ok()?;
            socket.connect(address).ok().map(|()| socket)
        };
        let socket = from_own_address().or_else(|| packets::connect_udp(address).ok());
        let reply = if socket.is_some() { Reply::Silent } else { Reply::Rejected };
        Self { target, port: address.port(), socket, reply }
    }

    /// The kernel reports the ICMP error for an earlier datagram in place of sending, so the second attempt sends.
    fn send(&mut self, datagram: &[u8]) {
        let Some(socket) = &self.socket else { return };
        for _ in 0..2 {
            match socket.send(datagram) {
                Ok(_) => return,
                Err(error) => self.reply = Reply::of(Err(error)),
            }
        }
    }
}

fn listen(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))
}

/// Tries a second port, because the firewall spares one that another program has.
fn knock(ip: IpAddr, ports: &RangeInclusive<u16>) -> Reply {
    let reply = packets::tcp((ip, *ports.end()).into());
    if reply.has_arrived() { reply } else { packets::tcp((ip, *ports.start()).into()) }
}

/// It begins with zeros, which neither VXLAN (RFC 7348, the flag I) nor WireGuard (the message type) accepts.
fn datagram(tag: u64, sender: NodeId) -> Vec<u8> {
    [&[0; 8][..], &tag.to_be_bytes(), &sender.0.to_be_bytes()].concat()
}

/// Reads from the end, because a raw socket gets the header of IPv4, and not that of IPv6.
fn sender(tag: u64, packet: &[u8]) -> Option<NodeId> {
    let (rest, id) = packet.split_last_chunk::<16>()?;
    rest.ends_with(&tag.to_be_bytes()).then(|| NodeId(u128::from_be_bytes(*id)))
}

const ROUND: Duration = Duration::from_millis(200);
/// The nodes may begin this many rounds apart.
const MAX_ROUNDS: u32 = 25;
const LAST_ROUNDS: u32 = 3;
const IDLE_PAUSE: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_names_its_sender_only_in_its_own_test() {
        let packet = [vec![0x45; 28], datagram(7, NodeId(9))].concat();
        assert_eq!(sender(7, &packet), Some(NodeId(9)));
        assert_eq!(sender(8, &packet), None);
        assert_eq!(sender(7, &packet[..10]), None);
    }
}
