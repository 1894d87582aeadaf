//! Overlay networks as a node sees them.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::DOCKER_EXECUTOR;
use super::tunnel::{Encryption, off_the_wire};
use crate::types::object::{Network, NetworkAttachment, Task};
use crate::types::record::Record;
use crate::types::{NodeId, ObjectId};

/// The driver of networks that span nodes.
pub const OVERLAY_DRIVER: &str = "overlay";
/// The name and the driver of the network that means: use the node's own network.
pub const HOST_NETWORK: &str = "host";
/// The id of the network `host`, in every swarm.
pub const HOST_NETWORK_ID: ObjectId = ObjectId(0x8d4e_07b9_61f3_4a2c_b85f_d2e1_903a_7c46);
/// The label that holds the former name of a removed network.
pub const REMOVED_NAME_LABEL: &str = "skep.removed";
/// Docker's name for the engine's default network. A container without networks is on it, so a spec leaves it out.
pub const BRIDGE_NETWORK: &str = "bridge";
/// The entry of [`Network::driver_state`] that holds the VXLAN id.
pub const VXLAN_ID_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// No overlay has a lower VXLAN id.
pub const LEAST_VXLAN_ID: u32 = 1 << 20;
/// The driver option that sets a network's MTU.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";

/// Where in its address pool a swarm begins to look for a free subnet. A new swarm is created with this record. An upgraded
/// swarm has none, and begins at the start of the pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolStart {
    pub address: Ipv4Addr,
}

impl PoolStart {
    pub const KEY: &'static str = "default";
    /// The private networks of clouds mostly begin at 10.0.0.0. A node often reaches their other subnets by its default
    /// route, so its routes do not show them.
    pub const OF_NEW_SWARM: Self = Self { address: Ipv4Addr::new(10, 213, 0, 0) };
}

impl Record for PoolStart {
    const KIND: &'static str = " skep.pool-start";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl Network {
    /// Its name, or for a removed network its former name.
    pub fn name(&self) -> &str {
        let annotations = &self.spec.annotations;
        if self.pending_delete
            && let Some(name) = annotations.labels.get(REMOVED_NAME_LABEL)
        {
            return name;
        }
        &annotations.name
    }

    /// Whether it is the network `host`.
    pub fn is_host(&self) -> bool {
        self.spec.driver.as_ref().is_some_and(|driver| driver.name == HOST_NETWORK)
    }
}

/// An overlay network on which a node has containers, with everything that the node needs to route and resolve in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overlay {
    /// The network.
    pub id: ObjectId,
    /// Its name; empty if it was removed while its tasks are still stopping.
    pub name: String,
    /// The first address of its subnet.
    pub subnet: Ipv4Addr,
    /// The prefix length of its subnet.
    pub prefix_len: u8,
    /// Its VXLAN id.
    pub vxlan_id: u32,
    /// The MTU that was asked for; `None` leaves it to the node.
    pub mtu: Option<u32>,
    /// It gives its containers no way out.
    pub internal: bool,
    /// The nodes that have containers on it, this one included.
    pub nodes: Vec<OverlayNode>,
    /// The services on it.
    pub services: Vec<OverlayService>,
    /// The containers on it that have a node and have not ended.
    pub endpoints: Vec<OverlayEndpoint>,
    #[serde(default, with = "off_the_wire")]
    #[doc(hidden)]
    pub encryption: Encryption,
    /// The MTU of the tunnel, unless `encryption` is off. The node sets it.
    #[serde(default, with = "off_the_wire")]
    #[doc(hidden)]
    pub tunnel_mtu: Option<u32>,
}

impl Overlay {
    /// A node's own address on it.
    #[doc(hidden)]
    pub fn address_of(&self, node: NodeId) -> Option<Ipv4Addr> {
        self.nodes.iter().find(|other| other.id == node).map(|node| node.address)
    }

    #[doc(hidden)]
    pub fn net(&self) -> ipnet::Ipv4Net {
        ipnet::Ipv4Net::new(self.subnet, self.prefix_len).unwrap_or_else(|_| self.subnet.into())
    }
}

#[cfg(any(test, feature = "testing"))]
impl Overlay {
    /// The empty network `front`, with the id 7 and the subnet 10.0.1.0/24.
    #[doc(hidden)]
    pub fn sample() -> Self {
        Self {
            id: ObjectId(7),
            name: "front".to_owned(),
            subnet: [10, 0, 1, 0].into(),
            prefix_len: 24,
            vxlan_id: 4097,
            mtu: None,
            internal: false,
            nodes: Vec::new(),
            services: Vec::new(),
            endpoints: Vec::new(),
            encryption: Encryption::Off,
            tunnel_mtu: None,
        }
    }
}

/// A node on an overlay network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OverlayNode {
    /// The node.
    pub id: NodeId,
    /// Where its VXLAN packets go: an IP address without brackets, or a host name.
    pub host: String,
    /// Its own address on the network: the source of balanced connections, and the DNS server of its containers.
    pub address: Ipv4Addr,
}

/// A service on an overlay network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OverlayService {
    /// The service.
    pub id: ObjectId,
    /// Its name, and then its aliases on this network.
    pub names: Vec<String>,
    /// Its virtual address. Without one, its names resolve to the addresses of its ready tasks.
    pub virtual_ip: Option<Ipv4Addr>,
    /// Answers that list its tasks include those that are not ready yet.
    pub lists_unready: bool,
    /// For a service of processes: the hosts of the nodes where one is ready. Its names resolve to these.
    pub process_hosts: Vec<String>,
}

/// A container on an overlay network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OverlayEndpoint {
    /// Its task.
    pub task: ObjectId,
    /// Its service; `None` for a standalone container.
    pub service: Option<ObjectId>,
    /// Its node.
    pub node: NodeId,
    /// Its address on the network.
    pub address: Ipv4Addr,
    /// The names of this container alone: the task's full name and host name, or a standalone container's name and aliases.
    pub names: Vec<String>,
    /// Whether it takes traffic for its service.
    pub state: EndpointState,
}

/// Where a container is in its life, as far as traffic is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EndpointState {
    /// It is meant to run, and does not run yet or is not healthy yet.
    Starting,
    /// It runs, is healthy, and is meant to go on.
    Ready,
    /// It is being stopped. It is still reachable, and gets no new connections.
    Stopping,
}

/// The attachments that need an address. Only containers have one: a process uses its node's network.
pub fn overlays_of(task: &Task) -> impl Iterator<Item = &NetworkAttachment> {
    let attachments = if task.spec.executor() == DOCKER_EXECUTOR { task.networks.as_slice() } else { &[] };
    attachments.iter().filter(|attachment| attachment.network_id != HOST_NETWORK_ID)
}

/// An address with or without a prefix length.
pub fn parse_address(text: &str) -> Option<Ipv4Addr> {
    text.split('/').next()?.parse().ok()
}
