//! What nodes are told of the swarm's tunnels.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::constraint::host;
use crate::controller::Changed;
use crate::encryption;
use skep_base::types::NodeId;
use skep_base::types::object::{Node, NodeState};
use skep_base::types::workload::tunnel::{Peer, TunnelSettings};
use skep_base::types::workload::wire::Assignment;
use skep_consensus::store::State;

/// What all streams share.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tunnels {
    /// `None` while nothing is encrypted.
    settings: Option<TunnelSettings>,
    peers: BTreeMap<NodeId, Peer>,
    /// The swarm encrypts all traffic, but needs no tunnels for that yet.
    is_idle: bool,
    /// A change of the nodes can begin or end the need for tunnels. If it cannot, a join need not wake every stream.
    has_traffic: bool,
}

/// What one stream has sent.
#[derive(Debug, Default)]
pub(super) struct TunnelFeed {
    sent: Arc<Tunnels>,
    host: String,
}

impl Tunnels {
    pub fn of(state: &State) -> Self {
        let settings = encryption::settings(state);
        let is_idle = settings != encryption::chosen_settings(state);
        let has_traffic = encryption::has_traffic(state);
        if !encryption::is_wanted(state) {
            return Self { is_idle, has_traffic, ..Self::default() };
        }
        let peers = state.nodes().filter_map(|node| Some((node.id, encryption::peer(node)?)));
        Self { settings: Some(settings), peers: peers.collect(), is_idle, has_traffic }
    }

    /// Whether an event may change what the nodes must be told.
    pub fn depend_on(&self, change: Changed<'_>) -> bool {
        match change {
            Changed::Cluster => true,
            Changed::Network { old: None, .. } if self.is_idle => true,
            Changed::Network { old, new } => old.into_iter().chain(new).any(|network| network.spec.is_encrypted()),
            Changed::Node { old, new } => {
                let may_change_need = self.is_idle && self.has_traffic || self.settings.is_some();
                may_change_need && old.map(place) != new.map(place)
                    || old.and_then(encryption::peer) != new.and_then(encryption::peer)
            }
            Changed::Service { old, new } => {
                self.is_idle && new.is_some_and(encryption::is_proxied) && !old.is_some_and(encryption::is_proxied)
            }
            Changed::Task { .. } | Changed::Record { .. } => false,
        }
    }
}

/// What the swarm's need for tunnels takes from a node.
fn place(node: &Node) -> impl PartialEq {
    let links: Vec<_> = node.description.link_addresses().collect();
    let is_down = node.status.state == NodeState::Down;
    (
        node.spec.membership,
        encryption::carries_traffic(node),
        host(node),
        links,
        is_down,
        node.description.tunnel_error(),
    )
}

impl TunnelFeed {
    /// The records that bring the node up to date. They must precede all ingress ports, routes and overlays.
    pub fn records(&mut self, state: &State, receiver: NodeId, now: &Arc<Tunnels>) -> Vec<Assignment> {
        if now.settings.is_none() && self.sent.settings.is_none() {
            return Vec::new();
        }
        let host = state.node(receiver).map_or("", host);
        if Arc::ptr_eq(&self.sent, now) && self.host == host {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.sent, now.clone());
        let mut records = Vec::new();
        if before.settings != now.settings || self.host != host {
            host.clone_into(&mut self.host);
            records.push(Assignment::Tunnel { settings: now.settings, host: host.to_owned() });
        }
        let gone = before.peers.keys().filter(|node| !now.peers.contains_key(node));
        let changed = now.peers.iter().filter(|(node, peer)| before.peers.get(node) != Some(peer));
        let nodes = gone.chain(changed.map(|(node, _)| node));
        records.extend(nodes.map(|node| Assignment::TunnelPeer { node: *node, peer: now.peers.get(node).cloned() }));
        records
    }
}
