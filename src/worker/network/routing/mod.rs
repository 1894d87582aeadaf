//! The ways to the swarm's tasks, as the managers tell them to a shim whose daemon is down. No I/O.
//!
//! The shim serves what its last daemon has set up, and takes from here only where that leads. So it opens no port, builds no
//! overlay, and keeps its own settings for encryption.
//!
//! Managers that do not hear the shim stop listing a task once its node is down,
//! although the task still runs if only the daemon has stopped. A port,
//! route or service for which they list no task therefore keeps the *unattended* tasks that it has: those of this node, and those
//! of nodes that are down. Otherwise following the managers would take down a site that still works.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::state::{Peers, TunnelState};
use super::tunnel_view::TunnelView;
use crate::executor::RoutePorts;
use skep_base::types::workload::https::route::ServiceRoutes;
use skep_base::types::workload::network::{EndpointState, Overlay};
use skep_base::types::workload::tunnel::{Encryption, Peer};
use skep_base::types::workload::wire::Assignment;
use skep_base::types::workload::{Backend, IngressPort};
use skep_base::types::{NodeId, ObjectId};

#[cfg(test)]
mod tests;

/// What one stream has said.
#[derive(Clone, Debug, Default)]
pub struct Routing {
    node: NodeId,
    /// Whether the stream has named everything once.
    is_complete: bool,
    unattended: BTreeSet<ObjectId>,
    /// By service.
    ports: BTreeMap<ObjectId, Vec<IngressPort>>,
    overlays: BTreeMap<ObjectId, Overlay>,
    /// By service.
    routes: BTreeMap<ObjectId, ServiceRoutes>,
    /// Whether the node is an entry node, and has all routes of one revision.
    has_all_routes: bool,
    /// The addresses of the nodes that routes lead to. It is `None` while their names are being looked up.
    pub route_addresses: Option<BTreeMap<NodeId, IpAddr>>,
    hosts: BTreeMap<NodeId, Vec<String>>,
    route_ports: BTreeMap<NodeId, BTreeSet<u16>>,
    tunnel: TunnelView,
}

impl Routing {
    pub fn new(node: NodeId) -> Self {
        Self { node, ..Self::default() }
    }

    /// Forgets what a stream has said, before the next one begins. The unattended tasks stay.
    pub fn restart(&mut self) {
        *self = Self { unattended: std::mem::take(&mut self.unattended), ..Self::new(self.node) };
    }

    pub fn apply(&mut self, record: Assignment) {
        match record {
            Assignment::Synced { .. } => self.is_complete = true,
            // After a day the managers give up the tasks of a node that is down, and stop naming them. They may still run.
            Assignment::UnattendedTasks(tasks) => self.unattended.extend(tasks),
            Assignment::IngressPorts { service, ports } => {
                set(&mut self.ports, service, (!ports.is_empty()).then_some(ports));
            }
            Assignment::Overlay(overlay) => set(&mut self.overlays, overlay.id, Some(*overlay)),
            Assignment::EncryptedOverlay(overlay) => {
                set(&mut self.overlays, overlay.id, Some(overlay.with_encryption(Encryption::On)));
            }
            Assignment::OverlayReleased(id) => set(&mut self.overlays, id, None),
            Assignment::Peer { node, hosts } => set(&mut self.hosts, node, (!hosts.is_empty()).then_some(hosts)),
            Assignment::RoutePorts { node, ports } => set(&mut self.route_ports, node, Some(ports)),
            Assignment::Tunnel { settings, .. } => self.tunnel.settings = settings,
            Assignment::TunnelPeer { node, peer } => set(&mut self.tunnel.peers, node, peer),
            Assignment::Entry(_) => self.has_all_routes = false,
            Assignment::HttpRoutes { service, json } => {
                self.has_all_routes = false;
                set(&mut self.routes, service, json.and_then(|json| serde_json::from_slice(&json.0).ok()));
            }
            Assignment::HttpRoutesAsOf(_) => self.has_all_routes = true,
            _ => {}
        }
    }

    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether all traffic between nodes must be encrypted. A part of the shim that still sends in the clear follows no new task then.
    pub fn demands_encryption(&self) -> bool {
        self.tunnel.encryption() == Encryption::On
    }

    pub fn is_unattended(&self, task: ObjectId) -> bool {
        self.unattended.contains(&task)
    }

    /// Returns `None` unless the node is an entry node and has all routes.
    pub fn routes(&self) -> Option<&BTreeMap<ObjectId, ServiceRoutes>> {
        self.has_all_routes.then_some(&self.routes)
    }

    pub fn route_backends(&self) -> impl Iterator<Item = &Backend> {
        self.routes.values().flat_map(|routes| routes.backends.values().flatten())
    }

    /// Returns the nodes that may reach task ports, and the ports that containers must not reach. Only a node that runs
    /// containers is told of them.
    pub fn firewall(&self) -> Option<(Peers, RoutePorts)> {
        if !self.hosts.contains_key(&self.node) {
            return None;
        }
        let hosts: BTreeSet<&String> = self.hosts.values().flatten().collect();
        let peers = Peers::Known(hosts.into_iter().cloned().collect());
        Some((peers, RoutePorts::new(self.node, &self.route_ports, &self.hosts)))
    }

    /// Gives a published port the present tasks of the service that publishes it now.
    pub fn update_port(&self, port: &mut IngressPort) {
        if self.demands_encryption() && port.encryption != Encryption::On {
            return;
        }
        let mut all = self.ports.values().flatten();
        let listed = all.find(|it| it.protocol == port.protocol && it.published_port == port.published_port);
        match listed {
            Some(listed) if !listed.backends.is_empty() => {
                *port = listed.clone().with_encryption(port.encryption);
            }
            _ => port.backends.retain(|backend| self.is_unattended(backend.task)),
        }
    }

    /// Gives an overlay its present nodes, services and endpoints. An overlay on which this node has lost its address stays as
    /// it is, because the node's containers still use that address.
    pub fn update_overlay(&self, overlay: &mut Overlay) {
        let Some(listed) = self.overlays.get(&overlay.id) else { return };
        let lacks_encryption = self.demands_encryption() && overlay.encryption != Encryption::On;
        if lacks_encryption || listed.address_of(self.node) != overlay.address_of(self.node) {
            return;
        }
        let served: BTreeSet<ObjectId> =
            listed.endpoints.iter().filter(|it| it.state == EndpointState::Ready).filter_map(|it| it.service).collect();
        let mut kept = BTreeSet::new();
        for endpoint in &overlay.endpoints {
            let has_other_task = endpoint.service.is_some_and(|service| served.contains(&service));
            if endpoint.state == EndpointState::Ready && !has_other_task && self.is_unattended(endpoint.task) {
                kept.insert(endpoint.task);
            }
        }
        overlay.nodes.clone_from(&listed.nodes);
        overlay.endpoints.clone_from(&listed.endpoints);
        for endpoint in &mut overlay.endpoints {
            if kept.contains(&endpoint.task) {
                endpoint.state = EndpointState::Ready;
            }
        }
        // The list does not say which tasks are behind the hosts of a service of processes, so all count as unattended.
        for before in std::mem::replace(&mut overlay.services, listed.services.clone()) {
            if let Some(service) = overlay.services.iter_mut().find(|service| service.id == before.id)
                && service.process_hosts.is_empty()
            {
                service.process_hosts = before.process_hosts;
            }
        }
    }

    /// Returns the peers that the tunnel needs now, or `None` if the swarm no longer encrypts anything. A peer stays for as
    /// long as it has a key, because it may have unattended tasks.
    pub fn tunnel_peers(&self, tunnel: &TunnelState) -> Option<BTreeMap<NodeId, Peer>> {
        let backends = self.ports.values().flatten().flat_map(|port| &port.backends).chain(self.route_backends());
        let mut peers = self.tunnel.state(self.node, self.overlays.values(), backends)?.peers;
        for node in tunnel.peers.keys() {
            if let Some(peer) = self.tunnel.peers.get(node) {
                peers.insert(*node, peer.clone());
            }
        }
        Some(peers)
    }
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
