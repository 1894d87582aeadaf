//! The names on one overlay. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use super::zone::Client;
use crate::network::overlay::Hosts;
use skep_base::types::ObjectId;
use skep_base::types::workload::difference::EndpointChange;
use skep_base::types::workload::network::{EndpointState, Overlay, OverlayEndpoint};

#[derive(Debug, Default, PartialEq)]
pub struct Network {
    pub subnet: Ipv4Net,
    /// `.NAME` in lower case.
    suffix: String,
    of_services: Addresses,
    /// The names of the tasks that are not stopping.
    of_tasks: Addresses,
    of_stopping: Addresses,
    /// By task: the names of its own service, for a container of this node with `skep.dns.self`.
    own: BTreeMap<ObjectId, Addresses>,
    pointers: BTreeMap<Ipv4Addr, String>,
    /// The names such as `tasks.web`, each with its service and whether a container has asked for it.
    lists: BTreeMap<String, (ObjectId, bool)>,
    /// Two endpoints have had one address, so the removal of one may take away names of the other.
    has_shared_address: bool,
}

/// By name, in lower case.
type Addresses = BTreeMap<String, BTreeSet<Ipv4Addr>>;

impl Network {
    pub fn new(overlay: &Overlay, hosts: &Hosts) -> Self {
        let suffix = format!(".{}", overlay.name.to_ascii_lowercase());
        let mut network = Self { subnet: overlay.net(), suffix, ..Self::default() };
        for endpoint in &overlay.endpoints {
            network.add_endpoint(endpoint);
        }
        network.set_services(overlay, hosts);
        network
    }

    /// Follows a change that has led to `overlay`, and forgets which lists were asked for.
    pub fn change(&mut self, overlay: &Overlay, hosts: &Hosts, change: &EndpointChange, removed: &[OverlayEndpoint]) {
        let own = std::mem::take(&mut self.own);
        for endpoint in removed {
            self.remove_endpoint(endpoint);
        }
        for endpoint in change.added() {
            self.add_endpoint(endpoint);
        }
        if self.has_shared_address {
            *self = Self::new(overlay, hosts);
        } else {
            self.set_services(overlay, hosts);
        }
        for endpoint in overlay.endpoints.iter().filter(|endpoint| own.contains_key(&endpoint.task)) {
            self.add_own_names(overlay, endpoint);
        }
    }

    /// A virtual address leads only to ready tasks, so the task's own address takes its place. A list of tasks gains it.
    pub fn add_own_names(&mut self, overlay: &Overlay, endpoint: &OverlayEndpoint) {
        let Some(service) = overlay.services.iter().find(|it| Some(it.id) == endpoint.service) else { return };
        let entry = |name: &String| {
            let name = name.to_ascii_lowercase();
            let others = if service.virtual_ip.is_none() { self.addresses(&name) } else { None };
            let addresses = others.into_iter().flatten().copied().chain([endpoint.address]).collect();
            (name, addresses)
        };
        let names = service.names.iter().map(entry).collect();
        self.own.insert(endpoint.task, names);
    }

    /// Returns the addresses of a name, and whether it was found only without the network's name, which may follow it.
    pub fn get(&mut self, client: Client, name: &str) -> Option<(BTreeSet<Ipv4Addr>, bool)> {
        if let Some(addresses) = self.get_exact(client, name) {
            return Some((addresses, false));
        }
        let short = name.strip_suffix(&self.suffix)?;
        Some((self.get_exact(client, short)?, true))
    }

    /// Returns the name of an address.
    pub fn pointer(&self, address: Ipv4Addr) -> Option<&String> {
        self.pointers.get(&address)
    }

    /// Returns the services whose tasks it has listed to a container.
    pub fn listed_services(&self) -> impl Iterator<Item = ObjectId> {
        self.lists.values().filter(|(_, was_asked)| *was_asked).map(|(service, _)| *service)
    }

    fn get_exact(&mut self, client: Client, name: &str) -> Option<BTreeSet<Ipv4Addr>> {
        if let Some((_, was_asked)) = self.lists.get_mut(name) {
            *was_asked = true;
        }
        let own = if let Client::Task(task) = client { self.own.get(&task) } else { None };
        own.and_then(|own| own.get(name)).or_else(|| self.addresses(name)).cloned()
    }

    /// A task's host name may also be that of its successor or its service, which then hides it. A service without addresses
    /// hides nothing, because a task must resolve its peers before any of them is ready.
    fn addresses(&self, name: &str) -> Option<&BTreeSet<Ipv4Addr>> {
        match self.of_services.get(name) {
            Some(addresses) if !addresses.is_empty() => Some(addresses),
            empty => self.of_tasks.get(name).or_else(|| self.of_stopping.get(name)).or(empty),
        }
    }

    fn add_endpoint(&mut self, endpoint: &OverlayEndpoint) {
        let names = self.names_in(endpoint.state);
        for name in &endpoint.names {
            add(names, name, &[endpoint.address]);
        }
        if let Some(name) = endpoint.names.first() {
            let former = self.pointers.insert(endpoint.address, format!("{name}{}", self.suffix));
            self.has_shared_address |= former.is_some();
        }
    }

    fn remove_endpoint(&mut self, endpoint: &OverlayEndpoint) {
        let names = self.names_in(endpoint.state);
        for name in &endpoint.names {
            let name = name.to_ascii_lowercase();
            let Some(addresses) = names.get_mut(&name) else { continue };
            addresses.remove(&endpoint.address);
            if addresses.is_empty() {
                names.remove(&name);
            }
        }
        if !endpoint.names.is_empty() {
            self.pointers.remove(&endpoint.address);
        }
    }

    fn names_in(&mut self, state: EndpointState) -> &mut Addresses {
        if state == EndpointState::Stopping { &mut self.of_stopping } else { &mut self.of_tasks }
    }

    fn set_services(&mut self, overlay: &Overlay, hosts: &Hosts) {
        self.of_services.clear();
        self.lists.clear();
        let mut by_service: BTreeMap<Option<ObjectId>, Vec<(Ipv4Addr, EndpointState)>> = BTreeMap::new();
        for endpoint in &overlay.endpoints {
            by_service.entry(endpoint.service).or_default().push((endpoint.address, endpoint.state));
        }
        for service in &overlay.services {
            let is_listed = |state: EndpointState| {
                state == EndpointState::Ready || (service.lists_unready && state == EndpointState::Starting)
            };
            let containers = by_service.remove(&Some(service.id)).unwrap_or_default().into_iter();
            let containers = containers.filter_map(|(address, state)| is_listed(state).then_some(address));
            let processes = service.process_hosts.iter().filter_map(|host| match hosts.get(host)? {
                IpAddr::V4(address) => Some(*address),
                IpAddr::V6(_) => None,
            });
            let tasks: Vec<Ipv4Addr> = containers.chain(processes).collect();
            for name in &service.names {
                let found = if service.virtual_ip.is_some() { service.virtual_ip.as_slice() } else { &tasks };
                add(&mut self.of_services, name, found);
                let list = format!("tasks.{name}").to_ascii_lowercase();
                add(&mut self.of_services, &list, &tasks);
                self.lists.insert(list, (service.id, false));
            }
        }
    }
}

fn add(names: &mut Addresses, name: &str, found: &[Ipv4Addr]) {
    names.entry(name.to_ascii_lowercase()).or_default().extend(found);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use skep_base::types::workload::difference::testing::{endpoints, overlay};
    use skep_base::types::workload::network::OverlayService;

    /// The overlay also has a task with `skep.dns.self`. The service `db` has no virtual address, and some tasks have its name.
    fn with_services(endpoints: &[OverlayEndpoint]) -> ([Overlay; 1], Network) {
        let service = |id, name: &str, virtual_ip| OverlayService::new(ObjectId(id), vec![name.to_owned()], virtual_ip);
        let own = OverlayEndpoint::new(
            ObjectId(99),
            Some(ObjectId(2)),
            Default::default(),
            [10, 0, 1, 99].into(),
            Vec::new(),
            EndpointState::Starting,
        );
        let mut overlays = overlay(endpoints);
        overlays[0].services = vec![service(1, "web", Some([10, 0, 1, 2].into())), service(2, "db", None)];
        overlays[0].endpoints.push(own.clone());
        let mut network = Network::new(&overlays[0], &Hosts::new());
        network.add_own_names(&overlays[0], &own);
        (overlays, network)
    }

    proptest! {
        #[test]
        fn changes_give_the_names_that_a_whole_overlay_gives(
            lists in prop::collection::vec(any::<u64>().prop_map(endpoints), 1..6)
        ) {
            let (mut overlays, mut network) = with_services(&[]);
            for list in &lists {
                let (wanted, whole) = with_services(list);
                for change in EndpointChange::between(&overlays, &wanted).unwrap() {
                    let removed = change.apply(&mut overlays).unwrap();
                    network.change(&overlays[0], &Hosts::new(), &change, &removed);
                }
                prop_assert_eq!(&network, &whole);
            }
        }
    }
}
