//! Collects what the assignments say about HTTP routes, and derives what this node must serve. It does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::network::tunnel_view::TunnelView;
use skep_base::types::object::{Protocol, Sensitive};
use skep_base::types::workload::https::entry::EntryConfig;
use skep_base::types::workload::https::route::ServiceRoutes;
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::workload::wire::Assignment;
use skep_base::types::workload::{Backend, IngressPort};
use skep_base::types::{NodeId, ObjectId, Revision};

/// The routes and backends that the dispatcher has sent to this node.
#[derive(Debug, Default)]
pub struct HttpsView {
    /// `None` if the node is not an entry node.
    config: Option<EntryConfig>,
    services: BTreeMap<ObjectId, Arc<ServiceRoutes>>,
    /// The revision that the routes reflect. `None` while the records of a newer revision are arriving.
    revision: Option<Revision>,
    /// The tasks of this node that are no longer backends, each after the id of its service. Entry nodes learn of the
    /// change later, and use such a task until then.
    former: Vec<(ObjectId, Backend)>,
    /// The tasks of this node that serve before the managers know it, each after its service and the port that it serves.
    unlisted: Vec<(ObjectId, u32, Backend)>,
    /// Whether the view has changed since the last [`Self::take_entry`].
    has_changed: bool,
}

/// Everything that an entry node serves, except for its certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryView {
    pub revision: Revision,
    pub config: EntryConfig,
    pub services: Vec<Arc<ServiceRoutes>>,
    pub is_encrypted: bool,
}

impl HttpsView {
    /// Forgets the configuration and all routes, because a complete set of assignments is about to be applied.
    pub fn reset(&mut self, node: NodeId) {
        self.set_config(None);
        let services: Vec<ObjectId> = self.services.keys().copied().collect();
        for id in services {
            self.set_routes(node, id, None);
        }
    }

    /// Sets the entry node's configuration. `None` means that the node is not an entry node.
    pub fn set_config(&mut self, json: Option<&str>) {
        // If the configuration cannot be read, the old one stays, so that the sites do not go down.
        self.config = json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok().or_else(|| self.config.take()));
        self.revision = None;
        self.has_changed = true;
    }

    /// Replaces the routes of a service, or removes them if `json` is `None` or unreadable. `node` is this node.
    pub fn set_routes(&mut self, node: NodeId, service: ObjectId, json: Option<&Sensitive>) {
        let before = match json.and_then(|json| serde_json::from_slice(&json.0).ok()) {
            Some(routes) => self.services.insert(service, Arc::new(routes)),
            None => self.services.remove(&service),
        };

        // This node's backends become former ones, except for those that the new routes still have.
        if let Some(before) = &before {
            let own = before.dialled().filter(|backend| backend.node == node);
            self.former.extend(own.map(|backend| (service, backend.clone())));
        }
        if let Some(now) = self.services.get(&service) {
            self.former.retain(|(owner, former)| *owner != service || now.dialled().all(|backend| backend != former));
        }
        self.revision = None;
        self.has_changed |= self.config.is_some();
    }

    /// Notes that all records of this revision have arrived.
    pub const fn set_revision(&mut self, revision: Revision) {
        self.revision = Some(revision);
        self.has_changed = true;
    }

    pub fn set_unlisted(&mut self, unlisted: Vec<(ObjectId, u32, Backend)>) {
        self.unlisted = unlisted;
        self.has_changed |= self.config.is_some();
    }

    pub const fn mark_changed(&mut self) {
        self.has_changed = true;
    }

    /// Returns what the node must serve, if that may have changed and is complete. `Some(None)` means that the node is
    /// not an entry node.
    pub fn take_entry(&mut self, node: NodeId, tunnel: &TunnelView) -> Option<Option<EntryView>> {
        if !self.has_changed {
            return None;
        }
        let entry = match &self.config {
            None => None,
            Some(config) => {
                let revision = self.revision?;
                let services: Vec<_> = self.services.keys().map(|id| self.with_unlisted(*id)).collect();
                let is_encrypted = tunnel.carries_routes(node, services.iter().flat_map(|service| service.dialled()));
                Some(EntryView { revision, config: config.clone(), services, is_encrypted })
            }
        };
        self.has_changed = false;
        Some(entry)
    }

    /// Returns the assignments for the routes with only some of their backends. It leaves out what needs a leader: deploys,
    /// rounds of visits, orders of certificates, and the revision.
    pub fn records_of(&self, is_kept: impl Fn(ObjectId) -> bool) -> Vec<Assignment> {
        let mut records = Vec::new();
        for (service, routes) in &self.services {
            let mut routes = ServiceRoutes { outlook: Default::default(), visit_round: None, ..(**routes).clone() };
            routes.unready.clear();
            for backends in routes.backends.values_mut() {
                backends.retain(|backend| is_kept(backend.task));
            }
            let json = serde_json::to_vec(&routes).expect("routes have only keys that JSON can hold");
            records.push(Assignment::HttpRoutes { service: *service, json: Some(Sensitive(json)) });
        }
        if let Some(config) = &self.config {
            let config = EntryConfig { ordered_hosts: Some(Default::default()), ..config.clone() };
            let json = serde_json::to_string(&config).expect("the configuration has only keys that JSON can hold");
            records.push(Assignment::Entry(Some(json)));
            records.push(Assignment::HttpRoutesAsOf(Revision(0)));
        }
        records
    }

    /// Forgets the former backends that have ended. Returns whether there were any.
    pub fn forget_ended(&mut self, is_alive: impl Fn(ObjectId) -> bool) -> bool {
        let count = self.former.len();
        self.former.retain(|(_, backend)| is_alive(backend.task));
        self.former.len() < count
    }

    /// Returns the backends that this node dials or runs, each after the id of its service.
    pub fn backends(&self) -> impl Iterator<Item = (ObjectId, &Backend)> {
        let present = self.services.iter().flat_map(|(id, routes)| routes.dialled().map(|backend| (*id, backend)));
        let unlisted = self.services.keys().flat_map(|id| self.unlisted_of(*id).map(|(_, backend)| (*id, backend)));
        present.chain(unlisted).chain(self.former.iter().map(|(id, backend)| (*id, backend)))
    }

    /// Returns the backends that the routes of a service lack, each after its port.
    fn unlisted_of(&self, service: ObjectId) -> impl Iterator<Item = (u16, &Backend)> {
        self.unlisted.iter().filter(move |(owner, ..)| *owner == service).filter_map(move |(_, port, backend)| {
            let port = u16::try_from(*port).ok()?;
            let listed = self.services.get(&service)?.backends.get(&port)?;
            listed.iter().all(|known| known.task != backend.task).then_some((port, backend))
        })
    }

    fn with_unlisted(&self, service: ObjectId) -> Arc<ServiceRoutes> {
        let mut routes = self.services[&service].clone();
        for (port, backend) in self.unlisted_of(service) {
            Arc::make_mut(&mut routes).backends.entry(port).or_default().push(backend.clone());
        }
        routes
    }

    /// Returns an inlet for each task of this node that entry nodes reach through the tunnel. The shim's proxy takes an
    /// inlet as an ingress port with the number 0.
    pub fn inlets(&self, node: NodeId, encryption: Encryption) -> Vec<IngressPort> {
        let inlet = |(service, backend): (ObjectId, &Backend)| {
            IngressPort::new(service, Protocol::Tcp, 0, vec![backend.clone()]).with_encryption(encryption)
        };
        if encryption == Encryption::Off {
            return Vec::new();
        }
        self.backends().filter(|(_, backend)| backend.node == node).map(inlet).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId(1);
    const SERVICE: ObjectId = ObjectId(7);

    /// Each task is given with its node, and listens on the port of its own number.
    fn set_tasks(view: &mut HttpsView, tasks: &[(u16, u128)]) {
        let backend = |&(port, node): &(u16, u128)| {
            Backend::new(ObjectId(port.into()), NodeId(node), "192.0.2.1".to_owned(), port)
        };
        let routes =
            ServiceRoutes { backends: [(80, tasks.iter().map(backend).collect())].into(), ..Default::default() };
        view.set_routes(OWN, SERVICE, Some(&Sensitive(serde_json::to_vec(&routes).unwrap())));
    }

    fn inlet_ports(view: &HttpsView) -> Vec<u16> {
        view.inlets(OWN, Encryption::On).iter().map(|inlet| inlet.backends[0].port).collect()
    }

    #[test]
    fn an_entry_node_applies_only_whole_revisions() {
        let mut view = HttpsView::default();
        view.set_config(Some("{}"));
        set_tasks(&mut view, &[(10, 2)]);
        assert_eq!(view.take_entry(OWN, &TunnelView::default()), None);
        view.set_revision(Revision(5));
        let entry = view.take_entry(OWN, &TunnelView::default()).unwrap().unwrap();
        assert_eq!((entry.revision, entry.services.len()), (Revision(5), 1));
        assert_eq!(view.take_entry(OWN, &TunnelView::default()), None);
        view.reset(OWN);
        assert_eq!(view.take_entry(OWN, &TunnelView::default()), Some(None));
    }

    #[test]
    fn a_task_keeps_its_inlet_until_it_has_ended() {
        let mut view = HttpsView::default();
        set_tasks(&mut view, &[(10, 1), (11, 2)]);
        set_tasks(&mut view, &[(10, 1), (12, 1)]);
        assert_eq!(inlet_ports(&view), [10, 12]);
        view.reset(OWN);
        set_tasks(&mut view, &[(12, 1)]);
        assert!(!view.forget_ended(|_| true));
        assert_eq!(inlet_ports(&view), [12, 10]);
        assert!(view.forget_ended(|_| false));
        assert_eq!(inlet_ports(&view), [12]);
        assert!(view.inlets(OWN, Encryption::Off).is_empty());
    }
}
