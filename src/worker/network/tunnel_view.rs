//! What the assignments say of the swarm's tunnels, and what follows for this node. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::state::TunnelState;
use crate::base::types::NodeId;
use crate::base::types::workload::network::Overlay;
use crate::base::types::workload::tunnel::{Encryption, OVERHEAD_BYTES, PATH_MTUS, Peer, TunnelSettings};
use crate::base::types::workload::{Backend, IngressPort};

#[derive(Clone, Debug, Default)]
pub struct TunnelView {
    /// `None` while the swarm encrypts nothing.
    pub settings: Option<TunnelSettings>,
    /// The address at which the others look for this node.
    pub host: String,
    /// All nodes that have a key.
    pub peers: BTreeMap<NodeId, Peer>,
}

impl TunnelView {
    pub fn ingress_ports<'a>(&self, ports: impl Iterator<Item = &'a IngressPort>) -> Vec<IngressPort> {
        ports.map(|port| IngressPort { encryption: self.encryption(), ..port.clone() }).collect()
    }

    /// Only the nodes that share traffic with this one are its peers.
    pub fn state<'a>(
        &self,
        node: NodeId,
        overlays: impl Iterator<Item = &'a Overlay>,
        backends: impl Iterator<Item = &'a Backend>,
    ) -> Option<TunnelState> {
        let settings = self.settings?;
        let is_all = self.encryption() > Encryption::Off;
        let overlays = overlays.filter(|overlay| is_all || overlay.encryption == Encryption::On);
        let mut partners = BTreeSet::new();
        if is_all {
            partners.extend(backends.map(|backend| backend.node));
        }
        // Every node's proxy may connect to a task of this one.
        if partners.contains(&node) {
            partners.extend(self.peers.keys());
        }
        partners.extend(overlays.flat_map(|overlay| &overlay.nodes).map(|other| other.id));
        let others = || partners.iter().filter(|other| **other != node);
        Some(TunnelState {
            node,
            settings,
            own: self.peers.get(&node).cloned().unwrap_or_else(|| Peer { host: self.host.clone(), ..Peer::default() }),
            mtu: self.mtu(),
            // The proxy's tunnel stays between two tasks of a service.
            is_used: is_all || !partners.is_empty(),
            awaits_keys: others().any(|other| !self.peers.contains_key(other)),
            peers: others().filter_map(|other| Some((*other, self.peers.get(other)?.clone()))).collect(),
        })
    }

    /// All nodes use the least that any has, because a sender's MTU must suit the receiver.
    pub fn mtu(&self) -> u32 {
        let limits = self.peers.values().map(|peer| peer.end.link_mtu).chain(self.settings.and_then(|it| it.path_mtu));
        limits.fold(*PATH_MTUS.end(), u32::min).max(*PATH_MTUS.start()) - OVERHEAD_BYTES
    }

    pub fn encryption(&self) -> Encryption {
        self.settings.unwrap_or_default().encryption
    }
}
