//! What the assignments say of the swarm's tunnels, and what follows for this node. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::state::TunnelState;
use skep_base::types::NodeId;
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::tunnel::{Encryption, OVERHEAD_BYTES, PATH_MTUS, Peer, TunnelSettings};
use skep_base::types::workload::{Backend, IngressPort};

#[derive(Clone, Debug, Default)]
pub struct TunnelView {
    /// `None` while the swarm encrypts nothing.
    pub settings: Option<TunnelSettings>,
    /// The address at which the others look for this node.
    pub host: String,
    /// All nodes that have a key.
    pub peers: BTreeMap<NodeId, Peer>,
    /// The nodes that have been peers of this one while all traffic was encrypted.
    past_partners: BTreeSet<NodeId>,
}

impl TunnelView {
    /// Forgets what the assignments have said, because a complete set is about to be applied.
    pub fn reset(&mut self) {
        *self = Self { past_partners: std::mem::take(&mut self.past_partners), ..Self::default() };
    }

    /// Adds the earlier peers to `state`. A task leaves the backends before it has answered its open requests, so the tunnel
    /// to its node must outlast it. A node that has lost its key, as a removed one has, is dropped at once.
    pub fn keep_former_peers(&mut self, state: &mut TunnelState) {
        if self.encryption() == Encryption::Off {
            self.past_partners.clear();
            return;
        }
        self.past_partners.extend(state.peers.keys());
        self.past_partners.retain(|node| self.peers.contains_key(node));
        for (node, peer) in &self.peers {
            if self.past_partners.contains(node) && !state.peers.contains_key(node) {
                state.former_keys.insert(peer.end.public_key.clone());
            }
        }
    }

    /// A node that must encrypt and has no key opens only the ports that have a task on the node itself. A client of another
    /// port would wait in vain, and a load balancer would take the node for healthy.
    pub fn ingress_ports(&self, node: NodeId, mut ports: Vec<IngressPort>) -> Vec<IngressPort> {
        if self.encryption() == Encryption::On && !self.peers.contains_key(&node) {
            ports.retain(|port| port.backends.iter().any(|backend| backend.node == node));
        }
        ports.into_iter().map(|port| port.with_encryption(self.encryption())).collect()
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
            former_keys: BTreeSet::new(),
            awaits_keys: others().any(|other| !self.peers.contains_key(other)),
            peers: others().filter_map(|other| Some((*other, self.peers.get(other)?.clone()))).collect(),
        })
    }

    /// Whether the proxy of an entry node must reach these backends through the tunnel. While all of them are on the node itself,
    /// it waits until the node has a key. So the first node serves without a pause while a join makes it build its tunnel.
    pub fn carries_routes<'a>(&self, node: NodeId, mut backends: impl Iterator<Item = &'a Backend>) -> bool {
        self.encryption() == Encryption::On
            && (self.peers.contains_key(&node) || backends.any(|backend| backend.node != node))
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

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::ObjectId;
    use skep_base::types::workload::tunnel::End;

    /// Returns the peers and the former keys of node 1, while it has a backend on each of these nodes.
    fn check(view: &mut TunnelView, nodes: &[u128]) -> (Vec<u128>, Vec<String>) {
        let backend = |node: &u128| Backend::new(ObjectId(*node), NodeId(*node), String::new(), 80);
        let backends: Vec<Backend> = nodes.iter().map(backend).collect();
        let mut state = view.state(NodeId(1), std::iter::empty(), backends.iter()).unwrap();
        view.keep_former_peers(&mut state);
        (state.peers.keys().map(|node| node.0).collect(), state.former_keys.into_iter().collect())
    }

    #[test]
    fn routes_wait_for_the_tunnel_only_while_they_stay_on_the_node() {
        let settings = Some(TunnelSettings { encryption: Encryption::On, ..TunnelSettings::default() });
        let mut view = TunnelView { settings, ..TunnelView::default() };
        let backends = [1, 2].map(|node| Backend::new(ObjectId(node), NodeId(node), String::new(), 80));
        assert!(!view.carries_routes(NodeId(1), backends[..1].iter()));
        assert!(view.carries_routes(NodeId(1), backends.iter()));
        view.peers.insert(NodeId(1), Peer::default());
        assert!(view.carries_routes(NodeId(1), backends[..1].iter()));
    }

    #[test]
    fn the_tunnel_to_a_node_outlasts_its_last_backend_but_not_its_key() {
        let settings = Some(TunnelSettings { encryption: Encryption::On, ..TunnelSettings::default() });
        let mut view = TunnelView { settings, ..TunnelView::default() };
        for node in 1..=4 {
            let end = End { public_key: format!("key {node}"), port: 4243, link_mtu: 1500 };
            view.peers.insert(NodeId(node), Peer { end, ..Peer::default() });
        }
        assert_eq!(check(&mut view, &[2]), (vec![2], vec![]));
        assert_eq!(check(&mut view, &[3]), (vec![3], vec!["key 2".to_owned()]));
        view.peers.remove(&NodeId(2));
        assert_eq!(check(&mut view, &[]), (vec![], vec!["key 3".to_owned()]));
    }
}
