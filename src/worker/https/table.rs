//! Tracks the backends, servers and maps of one generation, and makes the commands that change them while it runs.
//! It does no I/O.
//!
//! A generation starts with spare backends, so that a new route without options needs no reload.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::config::map_path;
use super::login;
use super::options::{self, Abilities, FLAGS_PLACEHOLDER};
use super::protocol::Server;
use super::sites::{self, Map, MapEntries, RouteConfig, RouteConfigs, Shape};
use super::slots::{Changes, Slot, Slots};
use super::waiting::Waiting;
use skep_base::sys::order::Order as _;
use skep_base::types::workload::https::entry::EntryConfig;

/// The shim's model of the backends and maps that one HAProxy process has loaded.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Table {
    /// The backends of routes and the spare ones. The one at index N is named `bN` in HAProxy.
    backends: Vec<ProxyBackend>,
    maps: BTreeMap<Map, MapEntries>,
    /// The entries of [`Map::Flags`] in which the options of routes look up servers.
    #[serde(default)]
    lookups: MapEntries,
    #[serde(default)]
    abilities: Abilities,
    /// The Lua script that the process has loaded. It is empty if no route needs one.
    #[serde(default)]
    pub script: String,
}

/// One backend of HAProxy.
#[derive(Clone, Default, Serialize, Deserialize)]
struct ProxyBackend {
    /// The address of the route that uses the backend. `None` for a spare or outdated backend.
    route: Option<String>,
    shape: Shape,
    slots: Slots,
    /// A second backend, in which the route's requests wait while its tasks are replaced. `None` if the route has no
    /// tasks, as with a redirect. It is also `None` in a process that skep 0.4.0 has started.
    waiting: Option<Waiting>,
}

/// Identifies a server in HAProxy by the number of its backend and the index of its slot.
pub type Position = (usize, usize);

impl Table {
    /// Lays out the backends for a new generation. The waiting backends are numbered after all the others.
    pub fn new(routes: &RouteConfigs, config: &EntryConfig) -> Self {
        let spare_count = SPARE_BACKENDS + routes.len() / 16;
        let backend_count = routes.len() + spare_count;
        let mut table = Self::default();

        // Add a backend for each route.
        for (number, (address, route)) in routes.iter().enumerate() {
            let mut backend =
                ProxyBackend { route: Some(address.clone()), shape: route.shape.clone(), ..ProxyBackend::default() };
            if let Some(servers) = &route.servers {
                // Reserve enough slots for the old and the new tasks of an update. Without tasks, guess the number.
                let slot_count = if servers.is_empty() { SPARE_SLOTS / 2 } else { 2 * servers.len() + 1 };
                backend.slots = Slots::new(servers, slot_count);
                let waiting_number = backend_count + number;
                backend.waiting = Some(Waiting::new(waiting_number, number, route.is_held));
            }
            table.backends.push(backend);
        }

        // Add the spare backends, which have no route and no servers yet.
        for number in routes.len()..backend_count {
            let slots = Slots::new(&BTreeSet::new(), SPARE_SLOTS);
            let waiting_number = backend_count + number;
            let is_holding = false;
            let waiting = Some(Waiting::new(waiting_number, number, is_holding));
            table.backends.push(ProxyBackend { slots, waiting, ..ProxyBackend::default() });
        }

        table.maps = sites::maps(routes, &table.numbers());
        table.maps.insert(Map::Flags, flags(config));
        table.lookups = table.wanted_lookups(routes);
        table
    }

    /// Adapts a new table to the build of HAProxy that will load it.
    pub fn for_build(mut self, abilities: Abilities) -> Self {
        self.abilities = abilities;
        self.script = self.wanted_script();
        self
    }

    /// Returns the Lua script that this version of skep has for the backends.
    fn wanted_script(&self) -> String {
        let scripts: BTreeSet<_> =
            self.backends.iter().flat_map(|backend| backend.shape.scripts(self.abilities)).collect();
        scripts.into_iter().collect::<String>().replace(FLAGS_PLACEHOLDER, &map_path(Map::Flags))
    }

    /// Returns the entries that [`Self::lookups`] must have for the present servers.
    fn wanted_lookups(&self, routes: &RouteConfigs) -> MapEntries {
        let mut lookups = MapEntries::new();
        for ((backend_number, slot_index), slot) in self.slots() {
            // The waiting backends are numbered after the others, in the order of their owners.
            let owner = &self.backends[backend_number % self.backends.len()];
            if owner.shape.is_sticky
                && let Slot::Ready(server) = slot
            {
                lookups.extend(options::sticky_entries(backend_number, slot_index, server));
            }
        }

        // All routes of a login service that lead to one port have the same servers.
        let asked: BTreeSet<_> = self.backends.iter().filter_map(|it| it.shape.login_endpoint.as_ref()).collect();
        for route in routes.values() {
            if let Some(endpoint) = route.endpoint.as_ref().filter(|endpoint| asked.contains(endpoint))
                && let Some(entry) = route.servers.as_ref().and_then(|servers| login::entry(servers, route.is_held))
            {
                lookups.insert(endpoint.clone(), entry);
            }
        }
        lookups
    }

    /// Updates [`Self::lookups`], and returns the commands that make the same changes in HAProxy.
    fn follow_lookups(&mut self, routes: &RouteConfigs) -> Vec<String> {
        let wanted = self.wanted_lookups(routes);
        let (mut commands, deletions) = differences(Map::Flags, &self.lookups, &wanted);
        commands.extend(deletions);
        self.lookups = wanted;
        commands
    }

    /// Renders the sections of the configuration that follow [`super::config::head`].
    pub fn render(&self) -> String {
        let mut text = String::new();
        for (number, ProxyBackend { shape, slots, waiting, .. }) in self.backends.iter().enumerate() {
            let rules = shape.render(self.abilities).replace(FLAGS_PLACEHOLDER, &map_path(Map::Flags));
            let _ = write!(text, "\n{}backend b{number}\n{rules}{}", shape.users, slots.render());
            if let Some(waiting) = waiting {
                text += &waiting.render(&rules);
            }
        }
        text
    }

    /// Renders the content of one map file.
    pub fn render_map(&self, map: Map) -> String {
        let mut text = String::new();
        for (key, value) in self.maps.get(&map).into_iter().flatten() {
            let _ = writeln!(text, "{key} {value}");
        }
        // The flags of the routes whose requests wait are not kept in `maps`. They follow from the backends.
        if map == Map::Flags {
            for waiting in self.backends.iter().filter_map(ProxyBackend::hold) {
                let _ = writeln!(text, "{}", waiting.flag());
            }
            for (key, value) in &self.lookups {
                let _ = writeln!(text, "{key} {value}");
            }
        }
        text
    }

    /// Whether [`Self::follow`] can apply these routes completely, so that no new generation is needed.
    pub fn fits(&self, routes: &RouteConfigs) -> bool {
        self.placement(routes).is_some() && self.script == self.wanted_script()
    }

    /// Updates the table, and returns the commands that make HAProxy match it.
    ///
    /// If some route cannot get a backend, only servers change, and no route is added or removed. A partial change
    /// would be unsafe. A new route for `/` could serve `/admin` to everybody while the protected route for `/admin` is
    /// missing.
    pub fn follow(&mut self, routes: &RouteConfigs) -> Vec<String> {
        // Assign the routes to backends.
        let placement = self.placement(routes);
        if let Some(placement) = &placement {
            for backend in &mut self.backends {
                backend.route = None;
            }
            for (address, number) in placement {
                self.backends[*number].route = Some((*address).to_owned());
            }
        }

        // Update each backend's servers. A host whose new login could not be applied gets none.
        let closed_hosts = self.hosts_lacking_login(routes);
        let mut changes = Changes::default();
        let no_servers = BTreeSet::new();
        for (number, backend) in self.backends.iter_mut().enumerate() {
            let route = backend.route.as_ref().and_then(|address| routes.get(address));
            let route = route.filter(|route| !closed_hosts.contains(route.host.as_str()));
            let wanted_servers = route.and_then(|route| route.servers.as_ref()).unwrap_or(&no_servers);
            let must_requests_wait = route.is_some_and(|route| route.is_held);

            // When requests begin to wait, the backend keeps its old servers until the next call. Requests whose
            // password is still being checked need those servers.
            let begins_waiting = must_requests_wait && backend.waiting.is_some() && backend.hold().is_none();
            if !begins_waiting {
                backend.slots.follow(number, wanted_servers, &mut changes);
            }
            if let Some(waiting) = &mut backend.waiting {
                waiting.follow(must_requests_wait, wanted_servers, &mut changes);
            }
        }

        // Servers are added before the maps change, and removed afterwards, so that requests always have a server.
        let mut commands = self.follow_lookups(routes);
        commands.extend(changes.additions);
        if let Some(placement) = placement {
            commands.extend(self.set_maps(sites::maps(routes, &placement)));
        }
        commands.extend(changes.removals);
        commands
    }

    /// Whether a route's requests have just begun to wait, and its backend still has the old servers. Another call of
    /// [`Self::follow`] is then needed to remove those servers.
    pub fn is_beginning_hold(&self) -> bool {
        self.backends.iter().any(|backend| backend.hold().is_some() && backend.slots.ready().next().is_some())
    }

    /// Whether the requests of any route are waiting for a task.
    pub fn is_holding(&self) -> bool {
        self.backends.iter().any(|backend| backend.hold().is_some())
    }

    /// Ends the waiting of requests on all routes. The returned commands make HAProxy answer those requests with 503.
    pub fn end_holds(&mut self) -> Vec<String> {
        let mut changes = Changes::default();
        let is_held = false;
        let no_servers = BTreeSet::new();
        for waiting in self.backends.iter_mut().filter_map(|backend| backend.waiting.as_mut()) {
            if waiting.is_holding {
                waiting.follow(is_held, &no_servers, &mut changes);
            }
        }
        changes.removals
    }

    /// Returns the commands that update the flag `leaving` and the thumbprints.
    pub fn set_flags(&mut self, config: &EntryConfig) -> Vec<String> {
        self.set_maps([(Map::Flags, flags(config))].into())
    }

    /// Replaces these maps, and returns the commands that make the same changes in HAProxy.
    ///
    /// The order of the commands matters. `/api` is added before `/` and deleted after `/`, so that a request for
    /// `/api` never reaches the backend of `/`.
    fn set_maps(&mut self, maps: BTreeMap<Map, MapEntries>) -> Vec<String> {
        let mut commands = Vec::new();
        let mut deletions = Vec::new();
        for (map, new_entries) in maps {
            let old_entries = self.maps.entry(map).or_default();
            let (map_commands, map_deletions) = differences(map, old_entries, &new_entries);
            commands.extend(map_commands);
            deletions.extend(map_deletions);
            *old_entries = new_entries;
        }

        // Deletions run last, and in the opposite order to additions: the last map first, and shorter paths first.
        deletions.reverse();
        commands.extend(deletions);
        commands
    }

    /// Assigns a backend number to each route. A route keeps its backend, and a new route gets the largest spare
    /// backend. Returns `None` if some route gets no backend with the right rules and enough slots.
    fn placement<'a>(&self, routes: &'a RouteConfigs) -> Option<BTreeMap<&'a str, usize>> {
        // Sort the spare backends by size, so that `pop` returns the largest.
        let mut spares: Vec<_> = (0..self.backends.len()).filter(|number| self.backends[*number].is_spare()).collect();
        spares.order_by_key(|number| self.backends[*number].slots.0.len());
        let current_numbers = self.numbers();

        let mut placement = BTreeMap::new();
        for (address, route) in routes {
            let number = match current_numbers.get(address.as_str()) {
                Some(number) => *number,
                None => spares.pop()?,
            };
            let backend = &self.backends[number];
            let has_room = route.servers.as_ref().is_none_or(|servers| backend.slots.has_room_for(servers));
            if backend.shape != route.shape || !has_room {
                return None;
            }
            placement.insert(address.as_str(), number);
        }
        Some(placement)
    }

    /// Returns the number of each route's backend, by the route's address.
    pub fn numbers(&self) -> BTreeMap<&str, usize> {
        self.backends
            .iter()
            .enumerate()
            .filter_map(|(number, backend)| Some((backend.route.as_deref()?, number)))
            .collect()
    }

    /// Returns every slot of every backend, including the waiting backends.
    fn slots(&self) -> impl Iterator<Item = (Position, Slot)> {
        // Both iterators yield the number of a backend, and that backend's slots.
        let route_backends = self.backends.iter().map(|backend| &backend.slots).enumerate();
        let waiting_backends = self.backends.iter().filter_map(|backend| {
            let waiting = backend.waiting.as_ref()?;
            Some((waiting.number, &waiting.slots))
        });
        route_backends.chain(waiting_backends).flat_map(|(backend_number, slots)| {
            slots.0.iter().enumerate().map(move |(slot_index, slot)| ((backend_number, slot_index), *slot))
        })
    }

    /// Returns the servers that get new requests, and the draining servers that may still have an open request.
    pub fn servers(&self) -> impl Iterator<Item = (Position, Server)> {
        self.slots().filter_map(|(position, slot)| Some((position, slot.server()?)))
    }

    /// Returns the servers that get no new requests, but may still have an open request.
    pub fn draining(&self) -> impl Iterator<Item = (Position, Server)> {
        self.slots().filter_map(|(position, slot)| match slot {
            Slot::Draining(server) => Some((position, server)),
            Slot::Free | Slot::Ready(_) => None,
        })
    }

    /// Frees the slot of a draining server that has finished its last request.
    pub fn release(&mut self, (backend_number, slot_index): Position) {
        if let Some(backend) = self.backends.get_mut(backend_number) {
            backend.slots.0[slot_index] = Slot::Free;
            return;
        }
        // A higher number is that of a waiting backend. Those are numbered in the same order as their owners.
        let owner_number = backend_number - self.backends.len();
        if let Some(waiting) = &mut self.backends[owner_number].waiting {
            waiting.slots.0[slot_index] = Slot::Free;
        }
    }

    /// Returns the commands that close the outdated backends of an old HAProxy process. Call it once the process has no
    /// idle clients.
    ///
    /// A client that is still receiving a long response can send one more request to the old process. A closed backend
    /// redirects that request to the same URL, so the client reconnects and reaches the new process.
    pub fn turn_away(&mut self, routes: &RouteConfigs) -> Vec<String> {
        // A new or changed route outdates all backends of its host, because it may take over some of their requests.
        let backend_numbers = self.numbers();
        let mut changed_hosts = BTreeSet::new();
        for (address, route) in routes {
            let old_shape = backend_numbers.get(address.as_str()).map(|number| &self.backends[*number].shape);
            if old_shape != Some(&route.shape) {
                changed_hosts.insert(route.host.as_str());
            }
        }

        let mut commands = Vec::new();
        for (number, backend) in self.backends.iter_mut().enumerate() {
            let Some(address) = &backend.route else { continue };
            let is_current = match routes.get(address) {
                Some(route) => !changed_hosts.contains(route.host.as_str()) && backend.has_current_servers(route),
                // The route has been removed.
                None => false,
            };
            if !is_current {
                commands.push(backend.turn_away(number));
            }
        }
        commands
    }

    /// Returns the commands that keep the logins of an old HAProxy process up to date. It must ask only present tasks
    /// of a login service, and must not answer even one more request on a host that has got a new login.
    pub fn follow_logins(&mut self, routes: &RouteConfigs) -> Vec<String> {
        let mut commands = self.turn_away_lacking_login(routes);
        commands.extend(self.follow_lookups(routes));
        commands
    }

    /// Returns the commands that close the backends of each host that has got a new login.
    pub fn turn_away_lacking_login(&mut self, routes: &RouteConfigs) -> Vec<String> {
        let closed_hosts = self.hosts_lacking_login(routes);
        let mut commands = Vec::new();
        for (number, backend) in self.backends.iter_mut().enumerate() {
            let host = backend.route.as_deref().and_then(|address| address.split('/').next());
            if host.is_some_and(|host| closed_hosts.contains(host)) {
                commands.push(backend.turn_away(number));
            }
        }
        commands
    }

    /// Returns the hosts on which a route needs rules for a login that this process does not have.
    fn hosts_lacking_login<'a>(&self, routes: &'a RouteConfigs) -> BTreeSet<&'a str> {
        let backend_numbers = self.numbers();
        let mut hosts = BTreeSet::new();
        for (address, route) in routes.iter().filter(|(_, route)| !route.shape.login_rules.is_empty()) {
            let loaded_rules = backend_numbers.get(address.as_str()).map(|it| &self.backends[*it].shape.login_rules);
            if loaded_rules != Some(&route.shape.login_rules) {
                hosts.insert(route.host.as_str());
            }
        }
        hosts
    }

    /// Returns the commands that close the backends of those routes whose requests must wait for a new task. An old
    /// HAProxy process will never be given that task, so its clients must move to the new process.
    pub fn turn_away_held(&mut self, routes: &RouteConfigs) -> Vec<String> {
        let mut commands = Vec::new();
        for (number, backend) in self.backends.iter_mut().enumerate() {
            let route = backend.route.as_ref().and_then(|address| routes.get(address));
            if route.is_some_and(|route| route.is_held) {
                commands.push(backend.turn_away(number));
            }
        }
        commands
    }
}

impl ProxyBackend {
    /// Whether a new route without options can take this backend.
    fn is_spare(&self) -> bool {
        self.route.is_none() && self.shape == Shape::default() && self.slots.0.iter().all(|slot| *slot == Slot::Free)
    }

    /// Whether every ready server of this backend is still a server of `route`. A backend without ready servers is
    /// current only if the route uses no tasks, as with a redirect.
    fn has_current_servers(&self, route: &RouteConfig) -> bool {
        let ready: Vec<Server> = self.slots.ready().collect();
        match &route.servers {
            Some(servers) => !ready.is_empty() && ready.iter().all(|server| servers.contains(server)),
            None => ready.is_empty(),
        }
    }

    /// Returns the waiting backend if the route's new requests are being sent to it.
    fn hold(&self) -> Option<&Waiting> {
        self.waiting.as_ref().filter(|waiting| waiting.is_holding)
    }

    /// Marks the backend as outdated, and returns the command that makes HAProxy redirect its requests.
    fn turn_away(&mut self, number: usize) -> String {
        self.route = None;
        self.slots.drain_all();
        if let Some(waiting) = &mut self.waiting {
            waiting.slots.drain_all();
        }
        format!("add map {} b{number} 1", map_path(Map::Flags))
    }
}

/// Returns the commands that add or change the entries of a map, and those that delete entries.
fn differences(map: Map, old_entries: &MapEntries, new_entries: &MapEntries) -> (Vec<String>, Vec<String>) {
    let path = map_path(map);
    let mut commands = Vec::new();
    let mut deletions = Vec::new();

    // In reverse order, a longer path comes before its prefix.
    for (key, value) in new_entries.iter().rev() {
        match old_entries.get(key) {
            None => commands.push(format!("add map {path} {key} {value}")),
            Some(old_value) if old_value != value => commands.push(format!("set map {path} {key} {value}")),
            Some(_) => {}
        }
    }
    for key in old_entries.keys().rev() {
        if !new_entries.contains_key(key) {
            deletions.push(format!("del map {path} {key}"));
        }
    }
    (commands, deletions)
}

/// Returns the entries of [`Map::Flags`] that follow from the node's configuration.
fn flags(config: &EntryConfig) -> MapEntries {
    let mut flags = MapEntries::new();
    if let Some(thumbprint) = &config.acme_thumbprint
        && thumbprint.len() <= 128
        && sites::consists_of(thumbprint, "-_")
    {
        match &config.ordered_hosts {
            Some(hosts) => {
                for host in hosts.iter().filter(|host| sites::is_host(host)) {
                    flags.insert(format!("{host}/thumbprint"), thumbprint.clone());
                }
            }
            None => {
                flags.insert("thumbprint".to_owned(), thumbprint.clone());
            }
        }
    }
    if config.is_leaving {
        flags.insert("leaving".to_owned(), "1".to_owned());
    }
    flags
}

/// The least number of spare backends. It is small, because each server costs about 8 KiB even while it is spare.
const SPARE_BACKENDS: usize = 8;
/// The number of slots in a spare backend.
const SPARE_SLOTS: usize = 8;
