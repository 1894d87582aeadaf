//! Leads the node's own traffic to the tasks that it has started without a leader.
//!
//! The managers list a task as a backend once they have stored that it runs. Until then the node adds such a task to its own
//! published ports, routes and overlays. It adds it to copies, because the managers send differences to the lists that they know.

use std::sync::Arc;

use super::{Entry, Machine};
use skep_base::types::object::{PortConfig, Protocol, PublishMode, TaskState};
use skep_base::types::workload::network::{EndpointState, Overlay};
use skep_base::types::workload::{Backend, IngressPort};
use skep_base::types::{NodeId, ObjectId};

/// How traffic reaches a task.
#[derive(Debug, PartialEq)]
pub(super) struct Listing {
    service: ObjectId,
    /// Each mapping of one of the task's ports, with the backend that it gives.
    backends: Vec<(PortConfig, Backend)>,
    ingress_ports: Vec<PortConfig>,
}

impl Listing {
    /// Returns `None` unless the task serves, and the store does not show it as running. A node that `is_alone` knows
    /// nothing of the store: its boot memo may have a task that ran, and lists that were made before the task started.
    fn of(id: ObjectId, entry: &Entry, node: NodeId, is_alone: bool) -> Option<Self> {
        let (task, directions) = entry.granted()?;
        let status = entry.status.as_ref().filter(|it| it.state == TaskState::Running && it.error.is_empty())?;
        let is_listed_by_managers = !is_alone && entry.assigned.as_ref()?.state >= TaskState::Running;
        if !entry.is_wanted() || entry.is_told_to_stop || is_listed_by_managers {
            return None;
        }
        let mut backends = Vec::new();
        for mapping in status.ports.iter().filter(|mapping| mapping.publish_mode == PublishMode::Ingress) {
            if !directions.host.is_empty()
                && let Ok(port) = u16::try_from(mapping.published_port)
            {
                backends.push((mapping.clone(), Backend::new(id, node, directions.host.clone(), port)));
            }
        }
        Some(Self { service: task.service_id?, backends, ingress_ports: directions.ingress_ports.clone() })
    }

    fn backend_of(&self, port: &IngressPort) -> Option<&Backend> {
        let published = (port.protocol, u32::from(port.published_port));
        let config = self.ingress_ports.iter().find(|it| (it.protocol, it.published_port) == published)?;
        let target = (config.protocol, config.target_port);
        let (_, backend) = self.backends.iter().find(|(it, _)| (it.protocol, it.target_port) == target)?;
        (port.service == self.service).then_some(backend)
    }
}

impl Machine {
    /// Lists a task, or stops doing so. Returns whether that is a change.
    pub(super) fn update_listing(&mut self, id: ObjectId) -> bool {
        let entry = self.tasks.get(&id).filter(|entry| entry.was_restarted() || self.outage.has_begun());
        let listing = entry.and_then(|entry| Listing::of(id, entry, self.node.id, self.is_alone()));
        if self.unlisted.get(&id) == listing.as_ref() {
            return false;
        }
        self.unlisted.remove(&id);
        self.unlisted.extend(listing.map(|listing| (id, listing)));
        let mut route_backends = Vec::new();
        for listing in self.unlisted.values() {
            for (mapping, backend) in listing.backends.iter().filter(|(it, _)| it.protocol == Protocol::Tcp) {
                route_backends.push((listing.service, mapping.target_port, backend.clone()));
            }
        }
        self.https.set_unlisted(route_backends);
        self.ingress_ports_changed = true;
        self.overlays_changed = true;
        true
    }

    pub(super) fn add_unlisted_backends(&self, ports: &mut [IngressPort]) {
        for listing in self.unlisted.values() {
            for port in ports.iter_mut() {
                if let Some(backend) = listing.backend_of(port)
                    && port.backends.iter().all(|known| known.task != backend.task)
                {
                    port.backends.push(backend.clone());
                }
            }
        }
    }

    pub(super) fn overlays_with_unlisted(&self) -> Arc<Vec<Overlay>> {
        let mut overlays = self.overlays.all().clone();
        if !self.unlisted.is_empty() {
            for endpoint in Arc::make_mut(&mut overlays).iter_mut().flat_map(|overlay| &mut overlay.endpoints) {
                if self.unlisted.contains_key(&endpoint.task) {
                    endpoint.state = EndpointState::Ready;
                }
            }
        }
        overlays
    }
}
