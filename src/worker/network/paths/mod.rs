//! Tests the paths of a node's traffic with packets: to the swarm's other nodes, and through this host's forwarding.
//!
//! `exchange` is the test after a join, in which the other nodes take part. The rest of this page is about `skep doctor`.
//!
//! It runs in the caller's process, from the files that the shim keeps, and blocks for seconds. The other node's kernel answers
//! every probe, so that node may be of any version. Echo requests and namespaces need root, and are left out without it.
//!
//! Not here: the tunnel, which probes its peers all the time (`tunnel`), and what to tell the operator (`skep doctor`).
//!
//! Invariant: a packet goes only to a node of the swarm, or to a namespace that was made for it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::overlay::{self, Hosts, Names, VXLAN_PORT};
use super::proxy::is_local;
use super::sandbox::passage::{self, ClosedChain};
use super::sandbox::trial::{self, Trial};
use super::state::NetworkState;
use crate::linux::net::{self, in_namespace};
use skep_base::sys::{icmp, lookup};
use skep_base::types::ObjectId;
use skep_base::types::workload::Backend;
use skep_base::types::workload::network::{EndpointState, Overlay};
use skep_base::types::workload::path_test::Reply;
use skep_base::types::workload::tunnel::Encryption;

pub mod exchange;
mod packets;

pub use packets::Echo;

/// What a node knows of the swarm.
#[derive(Debug, Default)]
pub struct Swarm {
    pub state: NetworkState,
    /// The hosts of other nodes, each with its port if it is a manager. Those in `state` and `backends` need not be listed.
    pub nodes: BTreeMap<String, Option<u16>>,
    /// The tasks behind published TCP ports.
    pub backends: Vec<Backend>,
    /// A port of the range of task ports, by host. It is probed on a node without such a task.
    pub task_ports: BTreeMap<String, u16>,
    /// All traffic between nodes takes the tunnel.
    pub is_encrypted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paths {
    pub nodes: Vec<NodePath>,
    /// The nodes beyond [`MAX_NODES`].
    pub untested: usize,
    /// `None` unless the node has built-in containers with a way out.
    pub forwarding: Option<Forwarding>,
}

/// The answers of one node. `None` is a probe that was not sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodePath {
    pub host: String,
    pub ip: Option<IpAddr>,
    /// At its own address, with the size of the large request.
    pub echo: Option<(Echo, u32)>,
    pub manager_port: Option<(u16, Reply)>,
    /// On a plain overlay that both nodes have, with the network's name and the MTU of its containers.
    pub overlay: Option<(Echo, String, u32)>,
    /// Only without such an overlay.
    pub vxlan_port: Option<Reply>,
    pub task_port: Option<(u16, Reply)>,
    /// A port of the same range without a task, if the task's does not answer. The node takes its packets as input, and
    /// forwards those of a container's port.
    pub spare_port: Option<Reply>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forwarding {
    /// To that node, or else to a namespace.
    Works(Option<Ipv4Addr>),
    /// With the chains that may be the cause.
    Blocked(Vec<ClosedChain>),
    /// The links of these tasks are broken on the host.
    CutOff(Vec<ObjectId>),
    Untested(String),
}

pub fn test(swarm: &Swarm) -> Paths {
    let on_overlays = swarm.state.overlays.iter().flat_map(|it| &it.nodes).filter(|it| it.id != swarm.state.node);
    let known = on_overlays.map(|node| &node.host).chain(swarm.backends.iter().map(|it| &it.host));
    let hosts: Vec<_> = known.chain(swarm.nodes.keys()).collect::<BTreeSet<_>>().into_iter().collect();
    let nodes: Vec<NodePath> = std::thread::scope(|scope| {
        let start = |host| {
            std::thread::Builder::new().name("path".to_owned()).spawn_scoped(scope, move || test_node(swarm, host))
        };
        let threads: Vec<_> = hosts.iter().take(MAX_NODES).filter_map(|host| start(host.as_str()).ok()).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok().flatten()).collect()
    });
    let answers = |node: &NodePath| {
        let has_echoed = node.echo.is_some_and(|(echo, _)| echo > Echo::None);
        if has_echoed { node.ip.and_then(ipv4) } else { None }
    };
    let has_way_out = swarm.state.sandboxes.values().any(|sandbox| sandbox.gateway.is_some());
    let forwarding = has_way_out.then(|| {
        test_forwarding(&swarm.state, nodes.iter().find_map(answers))
            .unwrap_or_else(|error| Forwarding::Untested(error.to_string()))
    });
    Paths { nodes, untested: hosts.len().saturating_sub(MAX_NODES), forwarding }
}

/// `None` for a node on this machine.
fn test_node(swarm: &Swarm, host: &str) -> Option<NodePath> {
    let mut path = NodePath { host: host.to_owned(), ip: resolve(host), ..NodePath::default() };
    let Some(ip) = path.ip else { return Some(path) };
    if is_local(ip) {
        return None;
    }
    path.echo = ipv4(ip).zip(icmp::open().ok()).map(|(ip, socket)| {
        let mtu = packets::route_mtu(ip).map_or(ETHERNET_MTU, |mtu| mtu.min(ETHERNET_MTU));
        (packets::echo(&socket, ip, mtu), mtu)
    });
    let knock = |port: u16| (port, packets::tcp((ip, port).into()));
    path.manager_port = swarm.nodes.get(host).copied().flatten().map(knock);
    path.overlay = swarm.state.overlays.iter().find_map(|overlay| test_overlay(&swarm.state, overlay, host));
    if path.overlay.is_none() && !swarm.is_encrypted {
        path.vxlan_port = Some(packets::udp((ip, VXLAN_PORT).into()));
    }
    let ports: BTreeSet<_> = swarm.backends.iter().filter(|it| it.host == host).map(|it| it.port).collect();
    path.task_port = ports.first().or(swarm.task_ports.get(host)).copied().map(knock);
    if let Some((port, _)) = path.task_port.filter(|(_, reply)| !reply.has_arrived()) {
        path.spare_port = (1..16).map(|bits| port ^ bits).find(|it| !ports.contains(it)).map(|it| knock(it).1);
    }
    Some(path)
}

/// A node without a ready task may not have built the overlay yet.
fn test_overlay(state: &NetworkState, overlay: &Overlay, host: &str) -> Option<(Echo, String, u32)> {
    let is_ready = |node| overlay.endpoints.iter().any(|it| it.node == node && it.state == EndpointState::Ready);
    let peer =
        overlay.nodes.iter().find(|it| it.host == host && overlay.encryption != Encryption::On && is_ready(it.id))?;
    let own = overlay.nodes.iter().filter(|node| node.id == state.node);
    let hosts: Hosts = own.filter_map(|node| Some((node.host.clone(), resolve(&node.host)?))).collect();
    let mtu = overlay::mtu(overlay, state.node, &hosts).ok()?;
    let socket = in_namespace(&Names::new(state.node, overlay.id).path(), icmp::open).ok()?;
    Some((packets::echo(&socket, peer.address, mtu), overlay.name.clone(), mtu))
}

/// The packets come from a namespace of their own, because a container may have a firewall or a VPN.
fn test_forwarding(state: &NetworkState, peer: Option<Ipv4Addr>) -> io::Result<Forwarding> {
    let mut cut_off = trial::cut_off(state)?;
    if !cut_off.is_empty() {
        // The link of a task that starts or ends is incomplete for a moment.
        std::thread::sleep(SETTLE_TIME);
        let later = trial::cut_off(state)?;
        cut_off.retain(|task| {
            later.contains(task) && net::is_namespace(&super::sandbox::namespace_path(state.node, *task))
        });
    }
    if !cut_off.is_empty() {
        return Ok(Forwarding::CutOff(cut_off));
    }
    let container = Trial::container(state)?;
    let (target, _outside) = match peer {
        Some(peer) => (peer, None),
        None => Trial::outside(state).map(|outside| (outside.address, Some(outside)))?,
    };
    Ok(match packets::echo(&container.enter(icmp::open)?, target, 0) {
        Echo::None => Forwarding::Blocked(passage::dropping_chains()),
        _ => Forwarding::Works(peer),
    })
}

/// The lowest address, as the shim takes it.
fn resolve(host: &str) -> Option<IpAddr> {
    lookup::host(host).ok()?.into_iter().min()
}

const fn ipv4(ip: IpAddr) -> Option<Ipv4Addr> {
    if let IpAddr::V4(ip) = ip { Some(ip) } else { None }
}

/// Each has a thread.
const MAX_NODES: usize = 128;
const ETHERNET_MTU: u32 = 1500;
const SETTLE_TIME: Duration = Duration::from_secs(2);
