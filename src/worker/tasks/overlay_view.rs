//! The overlays that the assignments name, as the executors get them. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::network::tunnel_view::TunnelView;
use skep_base::types::workload::difference::{EndpointChange, OtherBase};
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{NodeId, ObjectId};

#[derive(Debug, Default)]
pub struct OverlayView {
    /// In order of id. An effect shares the list only until it is carried out, so a change copies nothing.
    overlays: Arc<Vec<Overlay>>,
    /// The networks with the option `encrypted`.
    encrypted: BTreeSet<ObjectId>,
}

impl OverlayView {
    pub const fn all(&self) -> &Arc<Vec<Overlay>> {
        &self.overlays
    }

    pub fn get(&self, id: ObjectId) -> Option<&Overlay> {
        self.overlays.get(self.place(id).ok()?)
    }

    /// Adds or replaces an overlay.
    pub fn set(&mut self, overlay: Overlay) {
        self.remove(overlay.id);
        if overlay.encryption == Encryption::On {
            self.encrypted.insert(overlay.id);
        }
        let (Ok(place) | Err(place)) = self.place(overlay.id);
        Arc::make_mut(&mut self.overlays).insert(place, overlay);
    }

    pub fn change(&mut self, change: &EndpointChange) -> Result<(), OtherBase> {
        change.apply(Arc::make_mut(&mut self.overlays).as_mut_slice()).map(drop)
    }

    /// Returns whether the node had the overlay.
    pub fn remove(&mut self, id: ObjectId) -> bool {
        let Ok(place) = self.place(id) else { return false };
        Arc::make_mut(&mut self.overlays).remove(place);
        self.encrypted.remove(&id);
        true
    }

    /// Returns the assignments for the overlays of some tasks of `node`, without any other task or node.
    pub fn records_of(&self, node: NodeId, is_kept: impl Fn(ObjectId) -> bool) -> Vec<Assignment> {
        let mut records = Vec::new();
        for overlay in self.overlays.iter() {
            let mut overlay = Box::new(overlay.clone());
            overlay.endpoints.retain(|endpoint| is_kept(endpoint.task));
            if overlay.endpoints.is_empty() {
                continue;
            }
            overlay.nodes.retain(|other| other.id == node);
            for service in &mut overlay.services {
                service.process_hosts.retain(|host| overlay.nodes.iter().any(|own| own.host == *host));
            }
            records.push(match self.encrypted.contains(&overlay.id) {
                true => Assignment::EncryptedOverlay(overlay),
                false => Assignment::Overlay(overlay),
            });
        }
        records
    }

    /// Gives each overlay the encryption and the MTU that follow from the swarm's tunnels.
    pub fn follow_tunnel(&mut self, tunnel: &TunnelView) {
        let mtu = tunnel.mtu();
        for overlay in Arc::make_mut(&mut self.overlays) {
            let is_encrypted = self.encrypted.contains(&overlay.id);
            overlay.encryption = if is_encrypted { Encryption::On } else { tunnel.encryption() };
            overlay.tunnel_mtu = (overlay.encryption > Encryption::Off).then_some(mtu);
        }
    }

    fn place(&self, id: ObjectId) -> Result<usize, usize> {
        self.overlays.binary_search_by_key(&id, |overlay| overlay.id)
    }
}
