//! What the daemon tells the shim about the node's networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::executor::container::Binding;
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::outside::Confinement;
use skep_base::types::workload::tunnel::{Fault, Peer, Report, TunnelSettings};
use skep_base::types::{NodeId, ObjectId};

/// What the shim must build and serve. A new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkState {
    pub node: NodeId,
    /// With an engine: those that it has a bridge for.
    pub overlays: Vec<Overlay>,
    /// By task.
    pub resolvers: BTreeMap<ObjectId, Resolver>,
    /// By task. A daemon of version 0.1.0 sends none.
    #[serde(default)]
    pub containers: BTreeMap<ObjectId, Container>,
    /// The DNS servers of a task that names none, as in resolv.conf(5). If there are none, the host's are asked.
    #[serde(default)]
    pub nameservers: Vec<String>,
    /// What the node can carry, if the gateway network has a larger MTU.
    #[serde(default)]
    pub gateway_mtu: Option<u32>,
    /// The node's containers are built in, so no engine has bridges.
    #[serde(default)]
    pub is_builtin: bool,
    /// By task.
    #[serde(default)]
    pub sandboxes: BTreeMap<ObjectId, Sandbox>,
    /// The address of the task ports of the sandboxes. A daemon of version 0.3.0 sends none.
    #[serde(default)]
    pub listen_ip: Option<IpAddr>,
    /// The tasks that have a link to the host and may not call out.
    #[serde(default)]
    pub cut_off: BTreeSet<ObjectId>,
}

impl NetworkState {
    pub fn is_empty(&self) -> bool {
        self.overlays.is_empty() && self.sandboxes.is_empty() && self.cut_off.is_empty()
    }
}

/// Returns whether a container on these overlays needs a link to the host, for its ports or as its way out.
pub fn has_link_to_host(overlays: &[&Overlay], has_ports: bool) -> bool {
    has_ports || Confinement::ByNetworks.may_call_out(overlays, has_ports)
}

/// Returns whether a container has a link to the host that must carry only replies.
pub fn is_cut_off(confinement: Confinement, overlays: &[&Overlay], has_ports: bool) -> bool {
    has_link_to_host(overlays, has_ports) && !confinement.may_call_out(overlays, has_ports)
}

/// The network namespace of a built-in container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sandbox {
    /// Its address on the link to the host, if it has ports or a network that is not internal.
    pub gateway: Option<Ipv4Addr>,
    /// Its overlays in the order of its interfaces, each with its address there.
    pub overlays: Vec<(ObjectId, Ipv4Addr)>,
    pub ports: Vec<Binding>,
}

/// A container of this node on overlays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    /// The file of its network namespace, once it runs.
    pub namespace: Option<PathBuf>,
    /// The id of a standalone container, which has a task for each of its networks.
    pub standalone: Option<String>,
    /// The overlay that answers first for a name.
    pub first_network: Option<ObjectId>,
    /// The DNS servers of its spec, as in resolv.conf(5).
    pub nameservers: Vec<String>,
    pub publishes_ports: bool,
    /// The names of its service lead to its own address.
    pub resolves_self: bool,
}

/// Who resolves the names that are not on a task's networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resolver {
    /// The DNS servers of its spec, for a shim that does not know [`Container`].
    Servers(Vec<IpAddr>),
    /// The engine's resolver in the network namespace of a standalone container.
    Engine { namespace: PathBuf },
}

/// What the node's tunnel must be. A new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelState {
    pub node: NodeId,
    pub settings: TunnelSettings,
    /// As the others know this node, but with the port that it must use.
    pub own: Peer,
    pub mtu: u32,
    /// Without traffic to carry, the node has only a key.
    pub is_used: bool,
    pub peers: BTreeMap<NodeId, Peer>,
    /// The public keys of the nodes that were peers earlier. The device keeps them, but nothing probes them.
    #[serde(default)]
    pub former_keys: BTreeSet<String>,
    /// A node that shares traffic with this one has no key.
    pub awaits_keys: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TunnelStatus {
    pub report: Report,
    pub own: Peer,
    pub peers: Vec<PeerStatus>,
    /// This shim has its state from a daemon, and not from its predecessor's file.
    pub is_current: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    pub peer: Peer,
    /// `None` until probes have shown something.
    pub verdict: Option<Result<(), Fault>>,
    /// In seconds since 1970.
    pub last_handshake: Option<u64>,
}

/// Why overlays and attachments do not work, by the id of the network or the task.
pub type NetworkErrors = BTreeMap<ObjectId, String>;

/// The addresses and host names of the swarm's nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Peers {
    /// The daemon has not heard from a manager yet, so the shim keeps those that it has.
    #[default]
    Unchanged,
    /// Its manager does not name them.
    Unknown,
    Known(Vec<String>),
}
