//! Streams each node its tasks, their secrets, configs and networks, the ingress ports, the HTTP routes, and the
//! stored records that are for it.
//!
//! Any manager serves a stream from its own store, after a linearizable read. Store events only mark what is dirty for each
//! stream. The records are made from the present state when the receiver has credit, so a slow node costs one set of ids
//! and gets the newest facts. A node gets only the secrets and configs of its own tasks that have yet to start, or
//! that it may restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::address::changes_backends;
use super::gathering::{Gathering, Urgency};
use super::grants;
use super::ingress::ingress_ports_of;
use super::node_list::SharedList;
use super::overlays::{self, Overlays};
use super::pacer::Pacer;
use super::peers;
use super::route_ports::RoutePortIndex;
use super::sites::Sites;
use super::stops::Stops;
use super::stream::Stream;
use super::tunnels::Tunnels;
use crate::controller::Changed;
use crate::{records, traffic};
use skep_base::sys::time::Instant;
use skep_base::types::labels::DEVICES;
use skep_base::types::object::{PublishMode, Service, TaskState};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::wire::Assignment;
use skep_base::types::workload::{IngressPort, devices};
use skep_base::types::{NodeId, ObjectId, Selector};
use skep_consensus::store::{Cursor, State, Store};

/// All assignment streams of one manager. `K` names a stream; a later stream has no particular key.
#[derive(Debug)]
pub struct Assignments<K> {
    /// The events up to here have been handed to the streams; `None` while there is no stream.
    cursor: Option<Cursor>,
    streams: BTreeMap<K, Stream>,
    /// The streams of each node, oldest first.
    by_node: BTreeMap<NodeId, Vec<K>>,
    /// The ingress ports of each service that has any, as the streams send them.
    ingress_ports: BTreeMap<ObjectId, Arc<Vec<IngressPort>>>,
    overlays: Overlays,
    sites: Sites,
    stops: Stops,
    route_ports: RoutePortIndex,
    /// The devices that services ask for. `None` if that must be computed again.
    devices: Option<Arc<BTreeSet<String>>>,
    /// `None` if that must be computed again.
    tunnels: Option<Arc<Tunnels>>,
    node_list: SharedList,
    /// Streams that have become worth a pull.
    woken: BTreeSet<K>,
    /// Streams with deferred tasks.
    starts: Pacer<K>,
    /// Streams with dirty ingress ports or overlays.
    gathering: Gathering<K>,
    /// The streams whose [`peers::PeerFeed`] has started.
    with_peers: BTreeSet<K>,
    /// The streams with withheld tasks.
    withholding: BTreeSet<K>,
}

impl<K> Default for Assignments<K> {
    fn default() -> Self {
        Self {
            cursor: None,
            streams: BTreeMap::new(),
            by_node: BTreeMap::new(),
            ingress_ports: BTreeMap::new(),
            overlays: Overlays::default(),
            sites: Sites::default(),
            stops: Stops::default(),
            route_ports: RoutePortIndex::default(),
            devices: None,
            tunnels: None,
            node_list: SharedList::default(),
            woken: BTreeSet::new(),
            starts: Pacer::default(),
            gathering: Gathering::default(),
            with_peers: BTreeSet::new(),
            withholding: BTreeSet::new(),
        }
    }
}

impl<K: Copy + Ord> Assignments<K> {
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Begins a stream with everything that the store has for the node.
    pub fn open(&mut self, key: K, node: NodeId, store: &Store) {
        let stream = self.new_stream(node, store);
        self.streams.insert(key, stream);
        self.by_node.entry(node).or_default().push(key);
    }

    /// Begins a stream for the shim of a node whose daemon is down. It is not among the node's streams, so it hears of no new
    /// task, and nobody who asks the node waits for its answer.
    pub fn open_routing(&mut self, key: K, node: NodeId, store: &Store) {
        let mut stream = self.new_stream(node, store);
        stream.restrict_to_routing();
        self.streams.insert(key, stream);
    }

    fn new_stream(&mut self, node: NodeId, store: &Store) -> Stream {
        self.distribute_events(store);
        let (state, cursor) = store.view_and_watch();
        if self.cursor.is_none() {
            self.cursor = Some(cursor);
            self.node_list = SharedList::default();
            self.refresh_ingress_ports(&state, state.services().map(|service| service.id).collect());
            self.sites.mark_everything();
            self.refresh_sites(cursor, store);
        }
        Stream::new(node, &state, self.ingress_ports.keys().copied().collect())
    }

    /// After a linearizable read: marks the place in the caller's stream up to which it has all that the store has now,
    /// apart from deferred tasks. The node knows nothing of those, so it starts none of them on this mark.
    pub fn confirm(&mut self, node: NodeId, is_callers: impl Fn(K) -> bool, request: u64, store: &Store) {
        self.distribute_events(store);
        for key in self.by_node.get(&node).into_iter().flatten().filter(|key| is_callers(**key)) {
            self.streams.entry(*key).and_modify(|stream| stream.to_confirm = Some(request));
            self.woken.insert(*key);
        }
    }

    pub fn close(&mut self, key: K) {
        let Some(stream) = self.streams.remove(&key) else { return };
        self.with_peers.remove(&key);
        let keys = self.by_node.entry(stream.node).or_default();
        keys.retain(|other| *other != key);
        if keys.is_empty() {
            self.by_node.remove(&stream.node);
        }
        if self.streams.is_empty() {
            *self = Self::default();
        }
    }

    /// Marks what the store's new events have made dirty.
    pub fn distribute_events(&mut self, store: &Store) {
        let Some(mut cursor) = self.cursor.filter(|cursor| cursor.seen() != store.revision()) else { return };
        let mut services = BTreeSet::new();
        let mut networks = BTreeSet::new();
        let mut urgency = Urgency::Low;
        loop {
            match store.poll(&mut cursor, EVENT_BATCHES) {
                Ok(batches) if batches.is_empty() => break,
                Ok(batches) => {
                    for change in batches.iter().flat_map(|batch| &*batch.events).filter_map(Changed::of) {
                        self.distribute(change, &mut services);
                        self.mark_grants(change, store);
                        self.overlays.concerned(change, &mut networks);
                        urgency = urgency.max(overlays::urgency(change));
                        self.sites.mark(change);
                        self.stops.mark(change);
                        if traffic::changes_stand_ins(store, change) {
                            services.extend(self.ingress_ports.keys());
                            networks.extend(self.overlays.ids());
                            urgency = Urgency::High;
                            self.sites.mark_all_services();
                        }
                    }
                }
                Err(_) => return self.mark_everything(store),
            }
        }
        self.cursor = Some(cursor);
        self.refresh_sites(cursor, store);
        if !services.is_empty() {
            self.refresh_ingress_ports(&store.snapshot(), services);
        }
        if !networks.is_empty() {
            self.mark_overlays(&store.snapshot(), networks, urgency);
        }
    }

    /// When [`Self::take_woken`] has something.
    pub fn next_deadline(&self) -> Option<Instant> {
        let at_once = (!self.woken.is_empty()).then(Instant::default);
        let timed = [self.starts.next_deadline(), self.stops.next_deadline(), self.gathering.next_deadline()];
        timed.into_iter().flatten().chain(at_once).min()
    }

    /// The streams that have something new since the last call.
    pub fn take_woken(&mut self, now: Instant) -> BTreeSet<K> {
        while let Some(key) = self.starts.pop(now) {
            self.streams.entry(key).and_modify(|it| it.dirty_tasks.extend(std::mem::take(&mut it.deferred_tasks)));
            self.woken.insert(key);
        }
        for (node, task) in self.stops.take_due(now) {
            for key in self.by_node.get(&node).into_iter().flatten() {
                self.streams.entry(*key).and_modify(|stream| stream.dirty_tasks.extend([task]));
                self.woken.insert(*key);
            }
        }
        self.woken.extend(self.gathering.take_due(now).into_iter().filter(|key| self.streams.contains_key(key)));
        std::mem::take(&mut self.woken)
    }

    /// Queues a record on the node's newest stream. False if it has none here, or does not read it.
    pub fn send(&mut self, node: NodeId, record: &Assignment) -> bool {
        let Some(key) = self.by_node.get(&node).and_then(|keys| keys.last()) else { return false };
        let Some(stream) = self.streams.get_mut(key).filter(|stream| stream.has_room()) else {
            return false;
        };
        stream.push(record);
        self.woken.insert(*key);
        true
    }

    /// The next bytes of a stream, at most `room`; `None` if there is nothing to send.
    pub fn pull(&mut self, key: K, state: &State, room: usize) -> Option<Bytes> {
        let stream = self.streams.get_mut(&key)?;
        stream.sync_devices(self.devices.get_or_insert_with(|| wanted_devices(state).into()));
        stream.sync_tunnels(state, self.tunnels.get_or_insert_with(|| Tunnels::of(state).into()));
        stream.sync_node_list(state, &mut self.node_list);
        stream.fill(
            state,
            &self.ingress_ports,
            &mut self.overlays,
            &self.sites,
            &mut self.stops,
            &mut self.route_ports,
        );
        self.with_peers.extend(stream.peers.is_started().then_some(key));
        if !stream.withheld_tasks.is_empty() {
            self.withholding.insert(key);
        }
        stream.take_part(room)
    }

    /// Collects in `services` those whose ingress ports may have changed.
    fn distribute(&mut self, change: Changed<'_>, services: &mut BTreeSet<ObjectId>) {
        if matches!(change, Changed::Record { .. } | Changed::Service { .. }) {
            for key in std::mem::take(&mut self.withholding) {
                let Some(stream) = self.streams.get_mut(&key) else { continue };
                stream.dirty_tasks.append(&mut stream.withheld_tasks);
                self.woken.insert(key);
            }
        }
        if self.tunnels.take_if(|tunnels| tunnels.depend_on(change)).is_some() {
            self.woken.extend(self.streams.keys());
        }
        if self.node_list.follow(change) || super::silence::changes_heartbeats(change) {
            self.woken.extend(self.streams.keys());
        }
        match change {
            Changed::Task { old, new } => {
                if let Some(node) = self.route_ports.note(old, new) {
                    for key in &self.with_peers {
                        self.streams.entry(*key).and_modify(|stream| stream.route_ports.mark(node));
                    }
                    self.woken.extend(&self.with_peers);
                }
                let Some(task) = new.or(old) else { return };
                services.extend(
                    task.service_id
                        .filter(|id| self.ingress_ports.contains_key(id) && task.status.state >= TaskState::Running),
                );
                let is_new = old.is_none_or(|old| old.status.state < TaskState::Assigned);
                if is_new && task.status.state < TaskState::Assigned {
                    return;
                }
                // The first task of a slot has no records. A replacement does not wait behind a large deployment.
                let can_wait = is_new && task.annotations.labels.is_empty() && task.service_id.is_some();
                for key in task.node_id.and_then(|node| self.by_node.get(&node)).into_iter().flatten() {
                    let Some(stream) = self.streams.get_mut(key) else { continue };
                    if can_wait && stream.is_synced {
                        stream.deferred_tasks.push(task.id);
                        self.starts.push(*key);
                    } else {
                        stream.dirty_tasks.insert(task.id);
                        self.woken.insert(*key);
                    }
                }
            }
            Changed::Service { old, new } => {
                if old.into_iter().chain(new).any(|it| it.spec.annotations.labels.contains_key(DEVICES.key)) {
                    self.devices = None;
                    self.woken.extend(self.streams.keys());
                }
                services.extend(old.into_iter().chain(new).filter(|it| has_ingress_ports(it)).map(|it| it.id))
            }
            Changed::Node { old, new } => {
                if old.is_some_and(|old| new.is_none_or(|new| changes_backends(old, new))) {
                    services.extend(self.ingress_ports.keys());
                }
                // It may have a new feature level, or have become a receiver of records.
                for key in new.or(old).and_then(|node| self.by_node.get(&node.id)).into_iter().flatten() {
                    self.streams.entry(*key).and_modify(|stream| stream.records.mark_all());
                    self.streams.entry(*key).and_modify(|stream| stream.node_list.mark());
                    self.woken.insert(*key);
                }
                if !peers::is_changed(old, new) {
                    return;
                }
                let Some(node) = new.or(old) else { return };
                for key in &self.with_peers {
                    self.streams.entry(*key).and_modify(|stream| stream.peers.mark(node.id));
                }
                self.woken.extend(&self.with_peers);
            }
            Changed::Record { old, new } => {
                let Some(record) = new.or(old).filter(|record| records::Feed::depends_on(*record)) else { return };
                for stream in self.streams.values_mut() {
                    stream.records.mark(record);
                }
                self.woken.extend(self.streams.keys());
            }
            Changed::Cluster => {
                for stream in self.streams.values_mut() {
                    stream.records.mark_all();
                }
                self.woken.extend(self.streams.keys());
            }
            Changed::Network { .. } => {}
        }
    }

    /// Marks the tasks whose grants depend on something else that has changed: a claim, a restart policy or the
    /// dependencies of a service. It also marks the tasks whose routes have gained or lost a protection.
    fn mark_grants(&mut self, change: Changed<'_>, store: &Store) {
        match change {
            Changed::Record { old, new } => {
                for record in old.into_iter().chain(new).filter(|record| record.is::<Claim>()) {
                    if let Some(claim) = record.decode::<Claim>() {
                        self.change_streams(claim.node, Stream::mark_grants);
                    }
                }
            }
            Changed::Service { old, new } => {
                let state = store.snapshot();
                let mut services = grants::reordered(&state, old, new);
                if let Some((old, new)) = old.zip(new)
                    && (grants::differ(&old.spec, &new.spec) || super::protected_ports::differ(&old.spec, &new.spec))
                {
                    services.extend(state.service(new.id));
                }
                for task in services.iter().flat_map(|service| state.tasks(Selector::Service(service.id))) {
                    let Some(node) = task.node_id else { continue };
                    self.change_streams(node, |stream| stream.dirty_tasks.extend([task.id]));
                }
            }
            _ => {}
        }
    }

    fn change_streams(&mut self, node: NodeId, change: impl Fn(&mut Stream)) {
        for key in self.by_node.get(&node).into_iter().flatten() {
            self.streams.entry(*key).and_modify(&change);
            self.woken.insert(*key);
        }
    }

    /// The watch ring has moved past the cursor.
    fn mark_everything(&mut self, store: &Store) {
        let (state, cursor) = store.view_and_watch();
        self.cursor = Some(cursor);
        self.devices = None;
        self.tunnels = None;
        self.node_list = SharedList::default();
        for (key, stream) in &mut self.streams {
            let stored = state.tasks(Selector::Node(stream.node.into())).map(|task| task.id);
            stream.dirty_tasks.extend(stored.chain(stream.sent.keys().copied()));
            stream.records.mark_all();
            stream.sites.mark_all();
            stream.peers.mark_all(&state);
            stream.node_list.mark();
            stream.route_ports.mark_all(&state);
            self.woken.insert(*key);
        }
        self.route_ports = RoutePortIndex::default();
        self.sites.mark_everything();
        self.stops.forget_ended(&state);
        self.refresh_sites(cursor, store);
        self.mark_overlays(&state, self.overlays.ids().collect(), Urgency::High);
        self.refresh_ingress_ports(
            &state,
            state.services().map(|service| service.id).chain(self.ingress_ports.keys().copied()).collect(),
        );
    }

    fn refresh_sites(&mut self, cursor: Cursor, store: &Store) {
        let Some(services) = self.sites.refresh(cursor.seen(), || store.snapshot()) else { return };
        self.stops.mark_all();
        for stream in self.streams.values_mut() {
            stream.sites.mark(&services);
        }
        self.woken.extend(self.streams.keys());
    }

    fn mark_overlays(&mut self, state: &State, mut networks: BTreeSet<ObjectId>, urgency: Urgency) {
        self.overlays.invalidate(state, &mut networks);
        if networks.is_empty() {
            return;
        }
        for (key, stream) in &mut self.streams {
            stream.dirty_overlays.extend(stream.overlays.keys().filter(|id| networks.contains(id)));
            if !stream.dirty_overlays.is_empty() {
                self.gathering.push(*key, urgency);
            }
        }
    }

    fn refresh_ingress_ports(&mut self, state: &State, services: BTreeSet<ObjectId>) {
        for id in services {
            let ingress_ports = state.service(id).map(|service| ingress_ports_of(state, service)).unwrap_or_default();
            if self.ingress_ports.get(&id).map_or(ingress_ports.is_empty(), |known| **known == ingress_ports) {
                continue;
            }
            match ingress_ports.is_empty() {
                true => self.ingress_ports.remove(&id),
                false => self.ingress_ports.insert(id, Arc::new(ingress_ports)),
            };
            for (key, stream) in &mut self.streams {
                stream.dirty_ingress_ports.insert(id);
                self.gathering.push(*key, Urgency::High);
            }
        }
    }
}

/// Those of previous specs come last. A slot keeps such a spec while an update is paused.
fn wanted_devices(state: &State) -> BTreeSet<String> {
    let mut wanted = devices::paths(state.services().map(|service| &service.spec));
    let previous = devices::paths(state.services().filter_map(|service| service.previous_spec.as_deref()));
    let further: Vec<_> =
        previous.difference(&wanted).take(devices::MAX_PATHS.saturating_sub(wanted.len())).cloned().collect();
    wanted.extend(further);
    wanted
}

fn has_ingress_ports(service: &Service) -> bool {
    service.endpoint.iter().flat_map(|endpoint| &endpoint.ports).any(|port| port.publish_mode == PublishMode::Ingress)
}

const EVENT_BATCHES: usize = 256;
