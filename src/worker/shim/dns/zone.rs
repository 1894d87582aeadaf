//! Which names exist, and which container sees them. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ipnet::Ipv4Net;

use super::{ENGINE_RESOLVER, OWN_LOOPBACK, PORT, Place};
use crate::overlay::{Hosts, Names};
use crate::shim::networks::{NetworkState, Resolver};
use crate::types::ObjectId;
use crate::types::workload::network::{EndpointState, Overlay};

#[derive(Debug, Default)]
pub struct Zone {
    networks: BTreeMap<ObjectId, Network>,
    /// The node's containers on overlays, by network and address.
    tasks: BTreeMap<(ObjectId, Ipv4Addr), View>,
    /// The standalone ones, by their namespace.
    containers: BTreeMap<PathBuf, View>,
    places: BTreeSet<Place>,
}

/// What one container sees.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The first network that has a name answers for it.
    networks: Vec<ObjectId>,
    pub forwarding: Forwarding,
}

/// Where the names go that are not on a container's networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Forwarding {
    #[default]
    Nowhere,
    /// To the servers in the host's `/etc/resolv.conf`.
    Host,
    To(Vec<Upstream>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    pub address: SocketAddr,
    /// The namespace and the address to ask from; `None` is the host.
    pub from: Option<(PathBuf, Ipv4Addr)>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Record<'a> {
    Addresses(&'a BTreeSet<Ipv4Addr>),
    /// The name of an address.
    Pointer(&'a str),
    /// The name belongs to the container's networks and has nothing behind it now.
    Missing,
}

#[derive(Debug)]
struct Network {
    /// `.NAME` in lower case.
    suffix: String,
    subnet: Ipv4Net,
    addresses: Addresses,
    pointers: BTreeMap<Ipv4Addr, String>,
}

/// By name, in lower case.
type Addresses = BTreeMap<String, BTreeSet<Ipv4Addr>>;

impl Zone {
    pub fn new(state: &NetworkState, hosts: &Hosts) -> Self {
        let mut zone = Self::default();
        let mut memberships: BTreeMap<ObjectId, Vec<(&Overlay, Ipv4Addr)>> = BTreeMap::new();
        for overlay in &state.overlays {
            let Some(address) = overlay.address_of(state.node) else { continue };
            let namespace = Names::new(state.node, overlay.id).path();
            zone.places.insert(Place::Overlay { network: overlay.id, namespace, address });
            zone.networks.insert(overlay.id, Network::new(overlay, hosts));
            for endpoint in overlay.endpoints.iter().filter(|endpoint| endpoint.node == state.node) {
                memberships.entry(endpoint.task).or_default().push((overlay, endpoint.address));
            }
        }
        for (task, memberships) in memberships {
            let overlays: Vec<&Overlay> = memberships.iter().map(|(overlay, _)| *overlay).collect();
            let servers = match state.resolvers.get(&task) {
                Some(Resolver::Servers(servers)) => servers.as_slice(),
                Some(Resolver::Engine { namespace }) => {
                    zone.add_container(namespace, &overlays);
                    &[]
                }
                None => &[],
            };
            let forwarding = forwarding(state, &overlays, servers);
            for (overlay, address) in memberships {
                let mut networks: Vec<ObjectId> = overlays.iter().map(|overlay| overlay.id).collect();
                networks.sort_by_key(|network| *network != overlay.id);
                zone.tasks.insert((overlay.id, address), View { networks, forwarding: forwarding.clone() });
            }
        }
        zone
    }

    pub fn places(&self) -> &BTreeSet<Place> {
        &self.places
    }

    /// `None` for a client that is not one of the node's containers.
    pub fn view(&self, place: &Place, client: IpAddr) -> Option<&View> {
        match (place, client) {
            (Place::Overlay { network, .. }, IpAddr::V4(client)) => self.tasks.get(&(*network, client)),
            (Place::Overlay { .. }, IpAddr::V6(_)) => None,
            (Place::Container { namespace }, _) => self.containers.get(namespace),
        }
    }

    /// `name` is in lower case, without the final dot. `None` if it is not on the view's networks.
    pub fn find(&self, view: &View, name: &str) -> Option<Record<'_>> {
        let mut networks = view.networks.iter().filter_map(|id| self.networks.get(id));
        if let Some(address) = reversed_address(name) {
            let network = networks.find(|network| network.subnet.contains(&address))?;
            return Some(network.pointers.get(&address).map_or(Record::Missing, |name| Record::Pointer(name)));
        }
        let mut found = networks.filter_map(|network| network.get(name)).peekable();
        found.peek()?;
        Some(found.find(|addresses| !addresses.is_empty()).map_or(Record::Missing, Record::Addresses))
    }

    /// A container has a task for each network that it is attached to.
    fn add_container(&mut self, namespace: &Path, overlays: &[&Overlay]) {
        self.places.insert(Place::Container { namespace: namespace.to_owned() });
        let view = self.containers.entry(namespace.to_owned()).or_default();
        view.networks.extend(overlays.iter().map(|overlay| overlay.id));
        let from = Some((namespace.to_owned(), OWN_LOOPBACK));
        view.forwarding = Forwarding::To(vec![Upstream { address: (ENGINE_RESOLVER, PORT).into(), from }]);
    }
}

impl Network {
    fn new(overlay: &Overlay, hosts: &Hosts) -> Self {
        let suffix = format!(".{}", overlay.name.to_ascii_lowercase());
        // Each hides the names of those before it: a task's host name may also be that of its successor or its service.
        let [mut of_stopping, mut of_tasks, mut of_services] = <[Addresses; 3]>::default();
        let add = |names: &mut Addresses, name: &str, found: &[Ipv4Addr]| {
            names.entry(name.to_ascii_lowercase()).or_default().extend(found);
        };
        let mut pointers = BTreeMap::new();
        let mut by_service: BTreeMap<Option<ObjectId>, Vec<(Ipv4Addr, EndpointState)>> = BTreeMap::new();
        for endpoint in &overlay.endpoints {
            by_service.entry(endpoint.service).or_default().push((endpoint.address, endpoint.state));
            let names = if endpoint.state == EndpointState::Stopping { &mut of_stopping } else { &mut of_tasks };
            endpoint.names.iter().for_each(|name| add(names, name, &[endpoint.address]));
            if let Some(name) = endpoint.names.first() {
                pointers.insert(endpoint.address, format!("{name}{suffix}"));
            }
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
                add(&mut of_services, name, found);
                add(&mut of_services, &format!("tasks.{name}"), &tasks);
            }
        }
        let mut addresses = of_stopping;
        addresses.extend(of_tasks);
        // A task must resolve its peers before any of them is ready.
        for (name, found) in of_services {
            if !found.is_empty() || !addresses.contains_key(&name) {
                addresses.insert(name, found);
            }
        }
        Self { suffix, subnet: overlay.net(), addresses, pointers }
    }

    /// A name may be followed by the network's name.
    fn get(&self, name: &str) -> Option<&BTreeSet<Ipv4Addr>> {
        self.addresses.get(name).or_else(|| self.addresses.get(name.strip_suffix(&self.suffix)?))
    }
}

/// A task with only internal networks must not reach the outside, through DNS either. A server on a loopback address would
/// be the host's and not the container's, so it is skipped.
fn forwarding(state: &NetworkState, overlays: &[&Overlay], servers: &[IpAddr]) -> Forwarding {
    let has_way_out = overlays.iter().any(|overlay| !overlay.internal);
    let upstream = |server: &IpAddr| {
        let overlay = overlays.iter().find(|overlay| matches!(server, IpAddr::V4(it) if overlay.net().contains(it)));
        let from = overlay.and_then(|it| Some((Names::new(state.node, it.id).path(), it.address_of(state.node)?)));
        (has_way_out || from.is_some()).then(|| Upstream { address: (*server, PORT).into(), from })
    };
    let upstreams: Vec<Upstream> = servers.iter().filter(|server| !server.is_loopback()).filter_map(upstream).collect();
    match (upstreams.is_empty(), has_way_out) {
        (false, _) => Forwarding::To(upstreams),
        (true, true) => Forwarding::Host,
        (true, false) => Forwarding::Nowhere,
    }
}

/// The address in a name such as `4.3.2.1.in-addr.arpa`.
fn reversed_address(name: &str) -> Option<Ipv4Addr> {
    let reversed: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
    Some(Ipv4Addr::from_bits(reversed.to_bits().swap_bytes()))
}
