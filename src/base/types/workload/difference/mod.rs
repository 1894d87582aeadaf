//! Differences between two versions of an overlay's endpoints, or of an ingress port's backends.
//!
//! Every node has these lists, and each replaced task changes them twice. Whole lists would cost the swarm time by the square of
//! its size. A difference travels from a manager to a node, from the daemon to the shim, and into the shim's journal.
//!
//! A difference carries a digest of its *base*, the list that it was made for, and cannot be applied to any other. Its sender
//! then sends the whole. The sender does so too if anything but these lists has changed.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::network::{EndpointState, Overlay, OverlayEndpoint};
use super::{Backend, IngressPort};
use crate::types::ObjectId;
use crate::types::object::Protocol;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

/// A difference was made for another list. That list is unchanged.
#[derive(Debug, PartialEq, Eq)]
pub struct OtherBase;

/// A change of one overlay's endpoints.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EndpointChange {
    pub network: ObjectId,
    endpoints: Difference<OverlayEndpoint>,
}

impl EndpointChange {
    /// Returns the changes that turn `old` into `new`, or `None` if more than their endpoints differs.
    pub fn between(old: &[Overlay], new: &[Overlay]) -> Option<Vec<Self>> {
        if old.len() != new.len() {
            return None;
        }
        let mut changes = Vec::new();
        for (old, new) in old.iter().zip(new) {
            if overlay_without_endpoints(old) != overlay_without_endpoints(new) {
                return None;
            }
            if let Some(endpoints) = Difference::between(&old.endpoints, &new.endpoints) {
                changes.push(Self { network: new.id, endpoints });
            }
        }
        Some(changes)
    }

    /// As [`Self::between`], and applies the changes to `overlays`. That costs far less than a new copy of `wanted`.
    pub fn follow(overlays: &mut [Overlay], wanted: &[Overlay]) -> Option<Vec<Self>> {
        let changes = Self::between(overlays, wanted)?;
        for change in &changes {
            let overlay = overlays.iter_mut().find(|overlay| overlay.id == change.network)?;
            change.endpoints.apply_to_base(&mut overlay.endpoints);
        }
        Some(changes)
    }

    /// Changes the endpoints of its overlay among these, and returns those that it has removed.
    pub fn apply(&self, overlays: &mut [Overlay]) -> Result<Vec<OverlayEndpoint>, OtherBase> {
        let overlay = overlays.iter_mut().find(|overlay| overlay.id == self.network).ok_or(OtherBase)?;
        self.endpoints.apply(&mut overlay.endpoints)
    }

    /// Returns the endpoints that it adds. An endpoint that changes is removed and added again.
    pub fn added(&self) -> impl Iterator<Item = &OverlayEndpoint> {
        self.endpoints.added.iter().map(|(_, endpoint)| endpoint)
    }
}

/// A change of one ingress port's backends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackendChange {
    pub service: ObjectId,
    protocol: Protocol,
    published_port: u16,
    /// The port's place in the list of ports. The inlets of routed tasks all have the published port 0.
    index: u32,
    backends: Difference<Backend>,
}

impl BackendChange {
    /// Returns the changes that turn `old` into `new`, or `None` if more than their backends differs.
    pub fn between(old: &[IngressPort], new: &[IngressPort]) -> Option<Vec<Self>> {
        if old.len() != new.len() {
            return None;
        }
        let mut changes = Vec::new();
        for (index, (old, new)) in (0..).zip(old.iter().zip(new)) {
            if port_without_backends(old) != port_without_backends(new) {
                return None;
            }
            if let Some(backends) = Difference::between(&old.backends, &new.backends) {
                let IngressPort { service, protocol, published_port, .. } = *new;
                changes.push(Self { service, protocol, published_port, index, backends });
            }
        }
        Some(changes)
    }

    /// Changes the backends of its port among these.
    pub fn apply(&self, ports: &mut [IngressPort]) -> Result<(), OtherBase> {
        let port = ports.get_mut(self.index as usize).ok_or(OtherBase)?;
        if (port.service, port.protocol, port.published_port) != (self.service, self.protocol, self.published_port) {
            return Err(OtherBase);
        }
        self.backends.apply(&mut port.backends).map(drop)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Difference<T> {
    /// The [`digest`] of the old list.
    base: u64,
    /// Places in the old list, in ascending order.
    removed: Vec<u32>,
    /// Items with their places in the new list, in ascending order.
    added: Vec<(u32, T)>,
}

impl<T: Item> Difference<T> {
    /// Returns `None` if the lists are equal. The result is right for any lists, and is smallest for lists in order of task.
    fn between(old: &[T], new: &[T]) -> Option<Self> {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        let mut in_old = 0;
        let mut in_new = 0;
        loop {
            match (old.get(in_old), new.get(in_new)) {
                (None, None) => break,
                (Some(before), Some(now)) if before == now => {
                    in_old += 1;
                    in_new += 1;
                }
                (before, Some(now)) if before.is_none_or(|before| now.task() < before.task()) => {
                    added.push((in_new as u32, now.clone()));
                    in_new += 1;
                }
                _ => {
                    removed.push(in_old as u32);
                    in_old += 1;
                }
            }
        }
        if removed.is_empty() && added.is_empty() {
            return None;
        }
        Some(Self { base: digest(old), removed, added })
    }

    /// Returns the items that it has removed.
    fn apply(&self, items: &mut Vec<T>) -> Result<Vec<T>, OtherBase> {
        if !self.fits(items) {
            return Err(OtherBase);
        }
        Ok(self.apply_to_base(items))
    }

    /// As [`Self::apply`], for a list that is known to fit. The digest would take most of the time.
    fn apply_to_base(&self, items: &mut Vec<T>) -> Vec<T> {
        let mut places = self.removed.iter().peekable();
        let mut added = self.added.iter().peekable();
        let mut removed = Vec::new();
        let old = std::mem::replace(items, Vec::with_capacity(items.len() + self.added.len()));
        for (place, item) in (0_u32..).zip(old) {
            while let Some((_, new)) = added.next_if(|(at, _)| *at as usize == items.len()) {
                items.push(new.clone());
            }
            if places.next_if_eq(&&place).is_some() {
                removed.push(item);
            } else {
                items.push(item);
            }
        }
        items.extend(added.map(|(_, new)| new.clone()));
        removed
    }

    /// Whether `items` is its base, and each of its places exists once.
    fn fits(&self, items: &[T]) -> bool {
        let new_length = (items.len() + self.added.len()).saturating_sub(self.removed.len());
        self.removed.is_sorted_by(|one, next| one < next)
            && self.removed.last().is_none_or(|last| (*last as usize) < items.len())
            && self.added.is_sorted_by(|one, next| one.0 < next.0)
            && self.added.last().is_none_or(|last| (last.0 as usize) < new_length)
            && self.base == digest(items)
    }
}

/// An element of a list that has differences.
trait Item: Clone + PartialEq {
    fn task(&self) -> ObjectId;
    /// Appends all its fields. Nodes of different versions compare digests of these bytes, so the format must never change.
    fn append_to(&self, bytes: &mut Vec<u8>);
}

impl Item for OverlayEndpoint {
    fn task(&self) -> ObjectId {
        self.task
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        let Self { task, service, node, address, names, state } = self;
        let state = match state {
            EndpointState::Starting => 0,
            EndpointState::Ready => 1,
            EndpointState::Stopping => 2,
        };
        for id in [task.0, service.unwrap_or_default().0, node.0] {
            bytes.extend_from_slice(&id.to_le_bytes());
        }
        bytes.extend_from_slice(&address.octets());
        bytes.extend_from_slice(&[state, u8::from(service.is_some())]);
        bytes.extend_from_slice(&(names.len() as u32).to_le_bytes());
        for name in names {
            append_text(name, bytes);
        }
    }
}

impl Item for Backend {
    fn task(&self) -> ObjectId {
        self.task
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        let Self { task, node, host, port } = self;
        bytes.extend_from_slice(&task.0.to_le_bytes());
        bytes.extend_from_slice(&node.0.to_le_bytes());
        bytes.extend_from_slice(&port.to_le_bytes());
        append_text(host, bytes);
    }
}

fn append_text(text: &str, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(&(text.len() as u32).to_le_bytes());
    bytes.extend_from_slice(text.as_bytes());
}

fn digest(items: &[impl Item]) -> u64 {
    let mut digest = 0_u64;
    let mut bytes = Vec::new();
    for item in items {
        bytes.clear();
        bytes.extend_from_slice(&digest.to_le_bytes());
        item.append_to(&mut bytes);
        digest = xxh3_64(&bytes);
    }
    digest
}

fn overlay_without_endpoints(overlay: &Overlay) -> impl PartialEq {
    let Overlay {
        id,
        name,
        subnet,
        prefix_len,
        vxlan_id,
        mtu,
        internal,
        nodes,
        services,
        endpoints: _,
        encryption,
        tunnel_mtu,
    } = overlay;
    (id, name, subnet, prefix_len, vxlan_id, mtu, internal, encryption, tunnel_mtu, nodes, services)
}

fn port_without_backends(port: &IngressPort) -> impl PartialEq {
    let IngressPort { service, protocol, published_port, proxy_protocol, backends: _, encryption } = port;
    (service, protocol, published_port, proxy_protocol, encryption)
}
