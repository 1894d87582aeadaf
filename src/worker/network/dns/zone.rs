//! Which names exist, and which container sees them. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::network::Network;
use super::upstream::Upstream;
use super::{OWN_LOOPBACK, PORT, Place, RESOLVER};
use crate::network::overlay::{Hosts, Names};
use crate::network::state::{NetworkState, Resolver, has_link_to_host};
use skep_base::sys::mutex::lock;
use skep_base::types::ObjectId;
use skep_base::types::workload::difference::EndpointChange;
use skep_base::types::workload::network::{Overlay, OverlayEndpoint};

#[derive(Debug, Default)]
pub struct Zone {
    /// They follow the endpoints of other nodes while the zone is being served.
    networks: Mutex<BTreeMap<ObjectId, Network>>,
    /// The node's containers on overlays, by network and address.
    tasks: BTreeMap<(ObjectId, Ipv4Addr), View>,
    /// Those that run, by their namespace.
    containers: BTreeMap<PathBuf, View>,
    places: BTreeSet<Place>,
}

/// What one container sees.
#[derive(Clone, Debug)]
pub struct View {
    pub client: Client,
    /// The first network that has a name answers for it.
    networks: Vec<ObjectId>,
    pub forwarding: Arc<Forwarding>,
    /// It is a standalone container whose start is not known yet, so its other names have no server.
    pub is_starting: bool,
}

/// Who has a share of the look-ups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    Task(ObjectId),
    /// A standalone container, by its first task.
    Standalone(ObjectId),
    Unknown,
}

/// Where the names go that are not on a container's networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forwarding {
    pub servers: Vec<Upstream>,
    /// The servers in the host's `/etc/resolv.conf` follow.
    pub then_host: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Record {
    Addresses(BTreeSet<Ipv4Addr>),
    /// The name of an address.
    Pointer(String),
    /// The name belongs to the container's networks and has nothing behind it now.
    Missing,
}

impl Zone {
    pub fn new(state: &NetworkState, hosts: &Hosts) -> Self {
        let mut zone = Self::default();
        let mut memberships: BTreeMap<ObjectId, Vec<(&Overlay, Ipv4Addr)>> = BTreeMap::new();
        for overlay in &state.overlays {
            let Some(address) = overlay.address_of(state.node) else { continue };
            let namespace = Names::new(state.node, overlay.id).path();
            zone.places.insert(Place::Overlay { network: overlay.id, namespace, address });
            let mut network = Network::new(overlay, hosts);
            for endpoint in overlay.endpoints.iter().filter(|endpoint| endpoint.node == state.node) {
                memberships.entry(endpoint.task).or_default().push((overlay, endpoint.address));
                if state.containers.get(&endpoint.task).is_some_and(|it| it.resolves_self) {
                    network.add_own_names(overlay, endpoint);
                }
            }
            lock(&zone.networks).insert(overlay.id, network);
        }
        // A built-in container without overlays is listed only if it cannot reach the host's servers itself.
        for (task, container) in
            state.containers.iter().filter(|(_, it)| state.is_builtin && it.first_network.is_none())
        {
            let then_host = !state.cut_off.contains(task);
            let view = View::new(Client::Task(*task), Forwarding { servers: Vec::new(), then_host });
            zone.add(view, &[], container.namespace.as_ref(), None);
        }
        let mut standalone = BTreeMap::<(Option<&PathBuf>, Option<&String>), Vec<_>>::new();
        for (task, memberships) in memberships {
            let container = state.containers.get(&task);
            let key = match (state.resolvers.get(&task), container.and_then(|it| it.standalone.as_ref())) {
                (Some(Resolver::Engine { namespace }), _) => (Some(namespace), None),
                (_, Some(id)) => (None, Some(id)),
                (_, None) => {
                    let overlays: Vec<&Overlay> = memberships.iter().map(|(overlay, _)| *overlay).collect();
                    let view = View::new(Client::Task(task), forwarding(state, task, &overlays));
                    let first = container.and_then(|it| it.first_network);
                    zone.add(view, &memberships, container.and_then(|it| it.namespace.as_ref()), first);
                    continue;
                }
            };
            standalone.entry(key).or_default().extend(memberships.into_iter().map(|it| (task, it)));
        }
        for ((namespace, _), attachments) in standalone {
            let engine = |namespace: &PathBuf| Upstream {
                address: (RESOLVER, PORT).into(),
                link: None,
                from: Some((namespace.clone(), OWN_LOOPBACK.into())),
            };
            let forwarding = Forwarding { servers: namespace.map(engine).into_iter().collect(), then_host: false };
            let view = View::new(Client::Standalone(attachments[0].0), forwarding);
            let memberships: Vec<_> = attachments.into_iter().map(|(_, membership)| membership).collect();
            zone.add(View { is_starting: namespace.is_none(), ..view }, &memberships, namespace, None);
        }
        zone
    }

    /// For servers on other ports than 53.
    #[cfg(test)]
    pub fn forwarding_to(mut self, forwarding: Forwarding) -> Self {
        for view in self.tasks.values_mut() {
            view.forwarding = Arc::new(forwarding.clone());
        }
        self
    }

    pub fn places(&self) -> &BTreeSet<Place> {
        &self.places
    }

    /// Follows a change of the endpoints of other nodes that has led to `overlay`. Returns the services whose tasks it has
    /// listed on that overlay before, and counts them as listed no more.
    pub fn change(
        &self,
        overlay: &Overlay,
        hosts: &Hosts,
        change: &EndpointChange,
        removed: &[OverlayEndpoint],
    ) -> Vec<ObjectId> {
        let mut networks = lock(&self.networks);
        let Some(network) = networks.get_mut(&overlay.id) else { return Vec::new() };
        let listed = network.listed_services().collect();
        network.change(overlay, hosts, change, removed);
        listed
    }

    /// The services whose tasks this zone has listed to a container.
    pub fn listed_services(&self) -> Vec<ObjectId> {
        lock(&self.networks).values().flat_map(Network::listed_services).collect()
    }

    pub fn is_standalone(&self, place: &Place) -> bool {
        let Place::Container { namespace } = place else { return false };
        self.containers.get(namespace).is_some_and(|view| matches!(view.client, Client::Standalone(_)))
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
    pub fn find(&self, view: &View, name: &str) -> Option<Record> {
        let mut networks = lock(&self.networks);
        if let Some(address) = reversed_address(name) {
            let mut visible = view.networks.iter().filter_map(|id| networks.get(id));
            let network = visible.find(|network| network.subnet.contains(&address))?;
            return Some(network.pointer(address).cloned().map_or(Record::Missing, Record::Pointer));
        }
        let mut is_known = false;
        let mut has_suffix = false;
        for id in &view.networks {
            let Some(network) = networks.get_mut(id) else { continue };
            let Some((addresses, is_qualified)) = network.get(view.client, name) else { continue };
            if !addresses.is_empty() {
                return Some(Record::Addresses(addresses));
            }
            is_known = true;
            has_suffix |= is_qualified;
        }
        // An alias such as `shop.example.org` hides the public name only while something is behind it.
        let is_private = !name.contains('.') || name.starts_with("tasks.") || has_suffix;
        (is_known && is_private).then_some(Record::Missing)
    }

    /// The network that a query arrives on answers first. In the container's own namespace `first` does.
    fn add(
        &mut self,
        view: View,
        memberships: &[(&Overlay, Ipv4Addr)],
        namespace: Option<&PathBuf>,
        first: Option<ObjectId>,
    ) {
        let starting_with = |first: Option<ObjectId>| {
            let mut networks: Vec<_> = memberships.iter().map(|(overlay, _)| overlay.id).collect();
            networks.sort_by_key(|network| Some(*network) != first);
            View { networks, ..view.clone() }
        };
        for (overlay, address) in memberships {
            self.tasks.insert((overlay.id, *address), starting_with(Some(overlay.id)));
        }
        if let Some(namespace) = namespace {
            self.places.insert(Place::Container { namespace: namespace.clone() });
            self.containers.insert(namespace.clone(), starting_with(first));
        }
    }
}

impl View {
    fn new(client: Client, forwarding: Forwarding) -> Self {
        Self { client, networks: Vec::new(), forwarding: Arc::new(forwarding), is_starting: false }
    }

    /// Whether the names outside its networks do not exist for it.
    pub fn is_closed(&self) -> bool {
        self.forwarding.servers.is_empty() && !self.forwarding.then_host && !self.is_starting
    }
}

impl fmt::Display for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Task(task) => write!(formatter, "task {task}"),
            Self::Standalone(task) => write!(formatter, "the standalone container of task {task}"),
            Self::Unknown => formatter.write_str("an unknown client"),
        }
    }
}

/// The servers of the task's spec, or else the engine's, or else the host's. A server on one of its overlays is asked from
/// there. A task without a route out must not reach the outside through DNS either.
fn forwarding(state: &NetworkState, task: ObjectId, overlays: &[&Overlay]) -> Forwarding {
    let container = state.containers.get(&task);
    let has_link = has_link_to_host(overlays, container.is_some_and(|it| it.publishes_ports));
    let has_way_out = has_link && !state.cut_off.contains(&task);
    let locate = |server: Upstream| {
        let is_on = |overlay: &&&Overlay| matches!(server.address.ip(), IpAddr::V4(it) if overlay.net().contains(&it));
        let overlay = if server.address.ip().is_loopback() { None } else { overlays.iter().find(is_on) };
        let from =
            overlay.and_then(|it| Some((Names::new(state.node, it.id).path(), it.address_of(state.node)?.into())));
        (has_way_out || from.is_some()).then_some(Upstream { from, ..server })
    };
    let own: Vec<String> = match (container, state.resolvers.get(&task)) {
        (Some(container), _) => container.nameservers.clone(),
        (None, Some(Resolver::Servers(servers))) => servers.iter().map(IpAddr::to_string).collect(),
        (None, _) => Vec::new(),
    };
    let mut servers = Vec::new();
    for server in own.iter().filter_map(|text| Upstream::parse(text)).filter(|it| it.address.ip() != RESOLVER) {
        // As in Swarm, a loopback address is the container's. If nothing listens there, the host's was meant.
        if let Some(namespace) = container.and_then(|it| it.namespace.clone())
            && server.address.ip().is_loopback()
        {
            servers.push(Upstream { from: Some((namespace, server.address.ip())), ..server.clone() });
        }
        servers.extend(locate(server));
    }
    if !servers.iter().all(|server| server.address.ip().is_loopback()) {
        return Forwarding { servers, then_host: false };
    }
    let of_engine: Vec<Upstream> = state.nameservers.iter().filter_map(|text| Upstream::parse(text)).collect();
    let then_host = has_way_out && of_engine.is_empty();
    servers.extend(of_engine.into_iter().filter_map(locate));
    Forwarding { servers, then_host }
}

/// The address in a name such as `4.3.2.1.in-addr.arpa`.
fn reversed_address(name: &str) -> Option<Ipv4Addr> {
    let reversed: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
    Some(Ipv4Addr::from_bits(reversed.to_bits().swap_bytes()))
}
