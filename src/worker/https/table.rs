//! The backends, servers and maps of one generation, and the commands that change them while it runs. It does no I/O.
//!
//! A backend has spare servers, and a generation has spare backends for routes without options. A server that is taken out keeps
//! its slot until its last request has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::config::map_path;
use super::protocol::Server;
use super::sites::{self, Entries, Map, Route, Routes, Shape};
use crate::base::types::workload::https::entry::EntryConfig;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Table {
    backends: Vec<Backend>,
    maps: BTreeMap<Map, Entries>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Backend {
    route: Option<String>,
    shape: Shape,
    slots: Vec<Slot>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Slot {
    Free,
    Ready(Server),
    /// It gets no new request, and may have some.
    Draining(Server),
}

/// The numbers of a backend and of one of its servers.
pub type Position = (usize, usize);

impl Table {
    pub fn new(routes: &Routes, config: &EntryConfig) -> Self {
        let backend = |(address, route): (&String, &Route)| {
            let mut slots = Vec::from_iter(route.servers.iter().flatten().copied().map(Slot::Ready));
            // Room for all tasks to be replaced at once. A service without tasks has yet to show its size.
            let size = if slots.is_empty() { SPARE_SLOTS / 2 } else { 2 * slots.len() + 1 };
            slots.resize(if route.servers.is_some() { size } else { 0 }, Slot::Free);
            Backend { route: Some(address.clone()), shape: route.shape.clone(), slots }
        };
        let spare = Backend { slots: vec![Slot::Free; SPARE_SLOTS], ..Backend::default() };
        let backends = routes.iter().map(backend).chain(std::iter::repeat_n(spare, SPARE_BACKENDS + routes.len() / 16));
        let mut table = Self { backends: backends.collect(), maps: BTreeMap::new() };
        table.maps = sites::maps(routes, &table.numbers());
        table.maps.insert(Map::Flags, flags(config));
        table
    }

    /// The sections that follow [`super::config::head`].
    pub fn render(&self) -> String {
        let mut text = String::new();
        for (number, Backend { shape, slots, .. }) in self.backends.iter().enumerate() {
            let _ = write!(text, "\n{}backend b{number}\n{}", shape.users, shape.rules);
            for (index, slot) in slots.iter().enumerate() {
                let _ = match slot {
                    Slot::Ready(Server { address, .. }) => {
                        writeln!(text, "    server s{index} {}:{}", address.ip(), address.port())
                    }
                    _ => writeln!(text, "    server s{index} 127.0.0.1:1 disabled"),
                };
            }
        }
        text
    }

    pub fn render_map(&self, map: Map) -> String {
        self.maps.get(&map).into_iter().flatten().map(|(key, value)| format!("{key} {value}\n")).collect()
    }

    /// Whether [`Self::follow`] can do all that the routes need.
    pub fn fits(&self, routes: &Routes) -> bool {
        self.placement(routes).is_some()
    }

    /// The commands that make HAProxy follow. If the routes do not fit, only servers change: a new route must not appear without
    /// a protected one below it.
    pub fn follow(&mut self, routes: &Routes) -> Vec<String> {
        let placement = self.placement(routes);
        if let Some(placement) = &placement {
            self.backends.iter_mut().for_each(|backend| backend.route = None);
            placement.iter().for_each(|(address, number)| self.backends[*number].route = Some((*address).to_owned()));
        }
        let (mut commands, mut removals, none) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (number, Backend { route, slots, .. }) in self.backends.iter_mut().enumerate() {
            let wanted = route.as_ref().and_then(|address| routes.get(address)?.servers.as_ref()).unwrap_or(&none);
            let mut missing = wanted.clone();
            for (index, slot) in slots.iter_mut().enumerate() {
                match *slot {
                    Slot::Ready(server) if !missing.remove(&server) => {
                        *slot = Slot::Draining(server);
                        removals.push(format!("set server b{number}/s{index} state maint"));
                    }
                    Slot::Draining(server) if missing.remove(&server) => {
                        *slot = Slot::Ready(server);
                        commands.push(format!("set server b{number}/s{index} state ready"));
                    }
                    _ => {}
                }
            }
            let free = slots.iter_mut().enumerate().filter(|(_, slot)| **slot == Slot::Free);
            for ((index, slot), server) in free.zip(missing) {
                *slot = Slot::Ready(server);
                commands.push(format!(
                    "set server b{number}/s{index} addr {} port {}",
                    server.address.ip(),
                    server.address.port()
                ));
                commands.push(format!("set server b{number}/s{index} state ready"));
            }
        }
        if let Some(placement) = placement {
            commands.extend(self.set_maps(sites::maps(routes, &placement)));
        }
        commands.extend(removals);
        commands
    }

    pub fn set_flags(&mut self, config: &EntryConfig) -> Vec<String> {
        self.set_maps([(Map::Flags, flags(config))].into())
    }

    /// A longer path is added before a shorter one and deleted after it, so that its requests never reach the other's backend.
    fn set_maps(&mut self, maps: BTreeMap<Map, Entries>) -> Vec<String> {
        let (mut commands, mut deletions) = (Vec::new(), Vec::new());
        for (map, new) in maps {
            let (old, path) = (self.maps.entry(map).or_default(), map_path(map));
            for (key, value) in new.iter().rev().filter(|(key, value)| old.get(*key) != Some(*value)) {
                commands
                    .push(format!("{} map {path} {key} {value}", if old.contains_key(key) { "set" } else { "add" }));
            }
            deletions.extend(
                old.keys().rev().filter(|key| !new.contains_key(*key)).map(|key| format!("del map {path} {key}")),
            );
            *old = new;
        }
        commands.extend(deletions.into_iter().rev());
        commands
    }

    /// The backend of each route: its own, or else a spare one.
    fn placement<'a>(&self, routes: &'a Routes) -> Option<BTreeMap<&'a str, usize>> {
        let is_spare = |it: &Backend| {
            it.route.is_none() && it.shape == Shape::default() && it.slots.iter().all(|slot| *slot == Slot::Free)
        };
        let mut spares = Vec::from_iter((0..self.backends.len()).filter(|number| is_spare(&self.backends[*number])));
        spares.sort_by_key(|number| self.backends[*number].slots.len());
        let numbers = self.numbers();
        let place = |(address, route): (&'a String, &Route)| {
            let number = numbers.get(address.as_str()).copied().or_else(|| spares.pop())?;
            let Backend { shape, slots, .. } = &self.backends[number];
            let is_usable = |slot: &&Slot| {
                slot.server().is_none_or(|it| route.servers.as_ref().is_some_and(|all| all.contains(&it)))
            };
            let has_room = slots.iter().filter(is_usable).count() >= route.servers.as_ref().map_or(0, BTreeSet::len);
            (*shape == route.shape && has_room).then_some((address.as_str(), number))
        };
        routes.iter().map(place).collect()
    }

    /// The backend of each route.
    pub fn numbers(&self) -> BTreeMap<&str, usize> {
        self.backends
            .iter()
            .enumerate()
            .filter_map(|(number, backend)| Some((backend.route.as_deref()?, number)))
            .collect()
    }

    fn slots(&self) -> impl Iterator<Item = (Position, Slot)> {
        let backends = self.backends.iter().enumerate();
        backends.flat_map(|(number, it)| it.slots.iter().enumerate().map(move |(index, slot)| ((number, index), *slot)))
    }

    /// Those that get requests, or may still have one.
    pub fn servers(&self) -> impl Iterator<Item = (Position, Server)> {
        self.slots().filter_map(|(position, slot)| Some((position, slot.server()?)))
    }

    pub fn draining(&self) -> impl Iterator<Item = (Position, Server)> {
        self.slots()
            .filter_map(|(position, slot)| if let Slot::Draining(it) = slot { Some((position, it)) } else { None })
    }

    /// For a draining server that has no request.
    pub fn release(&mut self, (number, index): Position) {
        self.backends[number].slots[index] = Slot::Free;
    }

    /// For a former generation whose idle clients have gone. A client of a long response may still send one more request. If its
    /// route has changed, the returned commands make HAProxy redirect it to the same URL, and so to the serving generation.
    pub fn turn_away(&mut self, routes: &Routes) -> Vec<String> {
        let numbers = self.numbers();
        let is_same = |address: &str, route: &Route| {
            numbers.get(address).is_some_and(|number| self.backends[*number].shape == route.shape)
        };
        // A new route takes requests from the others of its host.
        let changed = routes.iter().filter(|(address, route)| !is_same(address, route));
        let changed_hosts = BTreeSet::from_iter(changed.map(|(_, route)| route.host.as_str()));
        let mut commands = Vec::new();
        for (number, Backend { route, slots, .. }) in self.backends.iter_mut().enumerate() {
            let Some(now) = route.as_ref().map(|address| routes.get(address)) else { continue };
            let is_current = now.is_some_and(|now| {
                let is_wanted = |server: &Server| now.servers.iter().any(|servers| servers.contains(server));
                let ready = Vec::from_iter(slots.iter().filter_map(|slot| slot.ready()));
                !changed_hosts.contains(now.host.as_str())
                    && ready.iter().all(is_wanted)
                    && (now.servers.is_none() || !ready.is_empty())
            });
            if !is_current {
                *route = None;
                slots.iter_mut().for_each(|slot| *slot = slot.server().map_or(Slot::Free, Slot::Draining));
                commands.push(format!("add map {} b{number} 1", map_path(Map::Flags)));
            }
        }
        commands
    }
}

impl Slot {
    const fn ready(self) -> Option<Server> {
        if let Self::Ready(server) = self { Some(server) } else { None }
    }

    const fn server(self) -> Option<Server> {
        match self {
            Self::Free => None,
            Self::Ready(server) | Self::Draining(server) => Some(server),
        }
    }
}

fn flags(config: &EntryConfig) -> Entries {
    let thumbprint = config.acme_thumbprint.clone().filter(|it| it.len() <= 128 && sites::consists_of(it, "-_"));
    let leaving = config.is_leaving.then(|| ("leaving".to_owned(), "1".to_owned()));
    thumbprint.map(|it| ("thumbprint".to_owned(), it)).into_iter().chain(leaving).collect()
}

/// A server costs about 8 KiB, also while it is spare.
const SPARE_BACKENDS: usize = 8;
const SPARE_SLOTS: usize = 8;
