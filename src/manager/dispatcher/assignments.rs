//! Streams each node its tasks, their secrets, configs and networks, the routes of published ports and of HTTPS, and the
//! stored records that are for it.
//!
//! Any manager serves a stream from its own store, after a linearizable read. Store events only mark what is dirty for each
//! stream. The records are made from the present state when the receiver has credit, so a slow node costs one set of ids
//! and gets the newest facts. A node gets only the secrets and configs of its own tasks that have yet to start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};

use super::address::changes_routes;
use super::gathering::{Gathering, Urgency};
use super::overlays::{self, Overlays};
use super::pacer::Pacer;
use super::peers::{self, PeerFeed};
use super::routes::routes_of;
use super::sites::{SiteFeed, Sites};
use super::stops::Stops;
use super::tunnels::{TunnelFeed, Tunnels};
use crate::base::codec::envelope;
use crate::base::sys::time::Instant;
use crate::base::types::labels::DEVICES;
use crate::base::types::object::{ContainerSpec, PublishMode, Runtime, Sensitive, Service, Task, TaskSpec, TaskState};
use crate::base::types::workload::network::{Overlay, overlays_of};
use crate::base::types::workload::tunnel::Encryption;
use crate::base::types::workload::wire::{AssignedFile, AssignedTask, Assignment};
use crate::base::types::workload::{Route, devices, docker_socket, pull};
use crate::base::types::{Kind, NodeId, Object, ObjectId, Revision, Selector, Timestamp};
use crate::consensus::store::{Cursor, State, Store};
use crate::manager::allocator::networks::lacks_addresses;
use crate::manager::controller::Changed;
use crate::manager::images::names;
use crate::manager::{records, volumes};

/// All assignment streams of one manager. `K` names a stream; a later stream has no particular key.
#[derive(Debug)]
pub struct Assignments<K> {
    /// The events up to here have been routed; `None` while there is no stream.
    cursor: Option<Cursor>,
    streams: BTreeMap<K, Stream>,
    /// The streams of each node, oldest first.
    by_node: BTreeMap<NodeId, Vec<K>>,
    /// The routes of each service that has any, as the streams send them.
    routes: BTreeMap<ObjectId, Arc<Vec<Route>>>,
    overlays: Overlays,
    sites: Sites,
    stops: Stops,
    /// The devices that services ask for. `None` if that must be computed again.
    devices: Option<Arc<BTreeSet<String>>>,
    /// `None` if that must be computed again.
    tunnels: Option<Arc<Tunnels>>,
    /// Streams that have become worth a pull.
    woken: BTreeSet<K>,
    /// Streams with deferred tasks.
    starts: Pacer<K>,
    /// Streams with dirty routes or overlays.
    gathering: Gathering<K>,
    /// The streams whose [`PeerFeed`] has started.
    with_peers: BTreeSet<K>,
}

#[derive(Debug)]
struct Stream {
    node: NodeId,
    sent: BTreeMap<ObjectId, Sent>,
    dirty_tasks: BTreeSet<ObjectId>,
    /// New tasks that become dirty at the stream's turn in [`Assignments::starts`].
    deferred_tasks: Vec<ObjectId>,
    dirty_routes: BTreeSet<ObjectId>,
    /// For each secret or config that the node holds, how many tasks need it.
    files: BTreeMap<ObjectId, usize>,
    /// For each network of the node's containers, how many of them have not ended, and what was sent last.
    overlays: BTreeMap<ObjectId, (usize, Option<Arc<Overlay>>)>,
    dirty_overlays: BTreeSet<ObjectId>,
    peers: PeerFeed,
    devices: Option<Arc<BTreeSet<String>>>,
    tunnels: TunnelFeed,
    records: records::Feed,
    sites: SiteFeed,
    heartbeat_ms: Option<u64>,
    is_synced: bool,
    /// The node's request for [`Assignment::Confirmed`], until nothing is dirty.
    to_confirm: Option<u64>,
    /// Records that wait for credit.
    outbox: BytesMut,
}

#[derive(Debug)]
struct Sent {
    progress: (TaskState, TaskState, Timestamp),
    files: Box<[ObjectId]>,
    networks: Box<[ObjectId]>,
    /// The version of the spec whose image the node was asked to pull.
    pull: Option<Revision>,
}

impl<K> Default for Assignments<K> {
    fn default() -> Self {
        Self {
            cursor: None,
            streams: BTreeMap::new(),
            by_node: BTreeMap::new(),
            routes: BTreeMap::new(),
            overlays: Overlays::default(),
            sites: Sites::default(),
            stops: Stops::default(),
            devices: None,
            tunnels: None,
            woken: BTreeSet::new(),
            starts: Pacer::default(),
            gathering: Gathering::default(),
            with_peers: BTreeSet::new(),
        }
    }
}

impl<K: Copy + Ord> Assignments<K> {
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Begins a stream with everything that the store has for the node.
    pub fn open(&mut self, key: K, node: NodeId, store: &Store) {
        self.route_events(store);
        let (state, cursor) = store.view_and_watch();
        if self.cursor.is_none() {
            self.cursor = Some(cursor);
            self.refresh_routes(&state, state.services().map(|service| service.id).collect());
            self.sites.mark_everything();
            self.refresh_sites(cursor, store);
        }
        let stream = Stream {
            node,
            sent: BTreeMap::new(),
            dirty_tasks: state.tasks(Selector::Node(node.into())).map(|task| task.id).collect(),
            deferred_tasks: Vec::new(),
            dirty_routes: self.routes.keys().copied().collect(),
            files: BTreeMap::new(),
            overlays: BTreeMap::new(),
            dirty_overlays: BTreeSet::new(),
            peers: PeerFeed::default(),
            devices: None,
            tunnels: TunnelFeed::default(),
            records: records::Feed::default(),
            sites: SiteFeed::default(),
            heartbeat_ms: None,
            is_synced: false,
            to_confirm: None,
            outbox: BytesMut::new(),
        };
        self.streams.insert(key, stream);
        self.by_node.entry(node).or_default().push(key);
    }

    /// After a linearizable read: marks the place in the caller's stream up to which it has all that the store has now,
    /// apart from deferred tasks. The node knows nothing of those, so it starts none of them on this mark.
    pub fn confirm(&mut self, node: NodeId, is_callers: impl Fn(K) -> bool, request: u64, store: &Store) {
        self.route_events(store);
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
    pub fn route_events(&mut self, store: &Store) {
        let Some(mut cursor) = self.cursor.filter(|cursor| cursor.seen() != store.revision()) else { return };
        let (mut services, mut networks, mut urgency) = (BTreeSet::new(), BTreeSet::new(), Urgency::Low);
        loop {
            match store.poll(&mut cursor, EVENT_BATCHES) {
                Ok(batches) if batches.is_empty() => break,
                Ok(batches) => {
                    for change in batches.iter().flat_map(|batch| &*batch.events).filter_map(Changed::of) {
                        self.route(change, &mut services);
                        self.overlays.concerned(change, &mut networks);
                        urgency = urgency.max(overlays::urgency(change));
                        self.sites.mark(change);
                        self.stops.mark(change);
                    }
                }
                Err(_) => return self.mark_everything(store),
            }
        }
        self.cursor = Some(cursor);
        self.refresh_sites(cursor, store);
        if !services.is_empty() {
            self.refresh_routes(&store.snapshot(), services);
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
        let Some(stream) = self.streams.get_mut(key).filter(|stream| stream.outbox.len() < MAX_OUTBOX_BYTES) else {
            return false;
        };
        stream.push(record);
        self.woken.insert(*key);
        true
    }

    /// The next bytes of a stream, at most `room`; `None` if there is nothing to send.
    pub fn pull(&mut self, key: K, state: &State, room: usize) -> Option<Bytes> {
        let stream = self.streams.get_mut(&key)?;
        stream.sync_devices(state, self.devices.get_or_insert_with(|| wanted_devices(state).into()));
        stream.sync_tunnels(state, self.tunnels.get_or_insert_with(|| Tunnels::of(state).into()), &self.routes);
        stream.fill(state, &self.routes, &mut self.overlays, &self.sites, &mut self.stops);
        self.with_peers.extend(stream.peers.is_started().then_some(key));
        let part = stream.outbox.split_to(stream.outbox.len().min(room).min(PART_BYTES)).freeze();
        if stream.outbox.is_empty() {
            // Thousands of idle streams keep no buffer.
            stream.outbox = BytesMut::new();
        }
        (!part.is_empty()).then_some(part)
    }

    /// Collects in `services` those whose routes may have changed.
    fn route(&mut self, change: Changed<'_>, services: &mut BTreeSet<ObjectId>) {
        if Tunnels::depend_on(change) && self.tunnels.take().is_some() {
            self.woken.extend(self.streams.keys());
        }
        match change {
            Changed::Task { old, new } => {
                let Some(task) = new.or(old) else { return };
                services.extend(
                    task.service_id
                        .filter(|id| self.routes.contains_key(id) && task.status.state >= TaskState::Running),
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
                services.extend(old.into_iter().chain(new).filter(|it| has_routes(it)).map(|it| it.id))
            }
            Changed::Node { old, new } => {
                if old.is_some_and(|old| new.is_none_or(|new| changes_routes(old, new))) {
                    services.extend(self.routes.keys());
                }
                // It may have been upgraded, or have become a receiver of records.
                for key in new.or(old).and_then(|node| self.by_node.get(&node.id)).into_iter().flatten() {
                    self.streams.entry(*key).and_modify(|stream| stream.records.mark_all());
                    self.streams.entry(*key).and_modify(|stream| stream.sites.mark_all());
                    self.woken.insert(*key);
                }
                let Some(node) = new.or(old).filter(|_| peers::is_changed(old, new)) else { return };
                for key in &self.with_peers {
                    self.streams.entry(*key).and_modify(|stream| stream.peers.mark(node.id));
                }
                self.woken.extend(&self.with_peers);
            }
            Changed::Record { old, new } => {
                let Some(record) = new.or(old).filter(|record| records::Feed::depends_on(*record)) else { return };
                self.streams.values_mut().for_each(|stream| stream.records.mark(record));
                self.woken.extend(self.streams.keys());
            }
            Changed::Cluster => {
                self.streams.values_mut().for_each(|stream| stream.records.mark_all());
                self.woken.extend(self.streams.keys());
            }
            Changed::Network { .. } => {}
        }
    }

    /// The watch ring has moved past the cursor.
    fn mark_everything(&mut self, store: &Store) {
        let (state, cursor) = store.view_and_watch();
        (self.cursor, self.devices, self.tunnels) = (Some(cursor), None, None);
        for (key, stream) in &mut self.streams {
            let stored = state.tasks(Selector::Node(stream.node.into())).map(|task| task.id);
            stream.dirty_tasks.extend(stored.chain(stream.sent.keys().copied()));
            stream.records.mark_all();
            stream.sites.mark_all();
            stream.peers.mark_all(&state);
            self.woken.insert(*key);
        }
        self.sites.mark_everything();
        self.stops.forget_ended(&state);
        self.refresh_sites(cursor, store);
        self.mark_overlays(&state, self.overlays.ids().collect(), Urgency::High);
        self.refresh_routes(
            &state,
            state.services().map(|service| service.id).chain(self.routes.keys().copied()).collect(),
        );
    }

    fn refresh_sites(&mut self, cursor: Cursor, store: &Store) {
        let Some(services) = self.sites.refresh(cursor.seen(), || store.snapshot()) else { return };
        self.stops.mark_all();
        self.streams.values_mut().for_each(|stream| stream.sites.mark(&services));
        self.woken.extend(self.streams.keys());
    }

    fn mark_overlays(&mut self, state: &State, mut networks: BTreeSet<ObjectId>, urgency: Urgency) {
        self.overlays.invalidate(state, &mut networks);
        for (key, stream) in self.streams.iter_mut().filter(|_| !networks.is_empty()) {
            stream.dirty_overlays.extend(stream.overlays.keys().filter(|id| networks.contains(id)));
            if !stream.dirty_overlays.is_empty() {
                self.gathering.push(*key, urgency);
            }
        }
    }

    fn refresh_routes(&mut self, state: &State, services: BTreeSet<ObjectId>) {
        for id in services {
            let routes = state.service(id).map(|service| routes_of(state, service)).unwrap_or_default();
            if self.routes.get(&id).map_or(routes.is_empty(), |known| **known == routes) {
                continue;
            }
            match routes.is_empty() {
                true => self.routes.remove(&id),
                false => self.routes.insert(id, Arc::new(routes)),
            };
            for (key, stream) in &mut self.streams {
                stream.dirty_routes.insert(id);
                self.gathering.push(*key, Urgency::High);
            }
        }
    }
}

impl Stream {
    /// Makes records until there is a part's worth. Routes and overlays come first: a node drops a backend before
    /// anything stops it.
    fn fill(
        &mut self,
        state: &State,
        routes: &BTreeMap<ObjectId, Arc<Vec<Route>>>,
        overlays: &mut Overlays,
        sites: &Sites,
        stops: &mut Stops,
    ) {
        let period_ms = super::presence::heartbeat(state).as_millis() as u64;
        if self.heartbeat_ms.replace(period_ms) != Some(period_ms) {
            self.push(&Assignment::HeartbeatPeriod { period_ms });
        }
        while self.outbox.len() < PART_BYTES {
            if let Some(service) = self.dirty_routes.pop_first() {
                let routes = routes.get(&service).filter(|_| !self.tunnels.withholds(false));
                let routes = routes.map(|routes| routes.to_vec()).unwrap_or_default();
                self.push(&Assignment::Routes { service, routes });
            } else if let Some(record) = self.peers.next(state, self.node) {
                self.push(&record);
            } else if let Some(id) = self.dirty_overlays.pop_first() {
                self.sync_overlay(id, overlays.get(state, id));
            } else if let Some(record) = self.records.next(state, self.node) {
                self.push(&Assignment::Record(record));
            } else if let Some(record) = self.sites.next(sites, state, self.node) {
                self.push(&record);
            } else if let Some(id) = self.dirty_tasks.pop_first() {
                self.sync_task(state, id, state.task(id).is_some_and(|task| stops.holds(sites, state, task)));
            } else {
                if !std::mem::replace(&mut self.is_synced, true) {
                    self.push(&Assignment::Synced { lineage: state.lineage(), revision: state.revision() });
                }
                if let Some(request) = self.to_confirm.take() {
                    self.push(&Assignment::Confirmed { request });
                }
                return;
            }
        }
    }

    fn sync_devices(&mut self, state: &State, wanted: &Arc<BTreeSet<String>>) {
        let level = || state.node(self.node).and_then(|node| node.description.feature_level());
        if self.devices.as_ref() != Some(wanted) && level() >= Some(devices::LEVEL) {
            self.devices = Some(wanted.clone());
            self.push(&Assignment::Devices((**wanted).clone()));
        }
    }

    fn sync_tunnels(&mut self, state: &State, tunnels: &Arc<Tunnels>, routes: &BTreeMap<ObjectId, Arc<Vec<Route>>>) {
        let withheld = [false, true].map(|is_encrypted| self.tunnels.withholds(is_encrypted));
        self.tunnels.records(state, self.node, tunnels).iter().for_each(|record| self.push(record));
        if withheld != [false, true].map(|is_encrypted| self.tunnels.withholds(is_encrypted)) {
            self.dirty_routes.extend(routes.keys());
            self.dirty_overlays.extend(self.overlays.keys());
        }
    }

    fn sync_overlay(&mut self, id: ObjectId, overlay: Option<Arc<Overlay>>) {
        let is_encrypted = overlay.as_ref().is_some_and(|overlay| overlay.encryption == Encryption::On);
        let overlay = overlay.filter(|_| !self.tunnels.withholds(is_encrypted));
        let (Some((_, sent)), Some(overlay)) = (self.overlays.get_mut(&id), overlay) else { return };
        if sent.replace(overlay.clone()).is_none_or(|before| !Arc::ptr_eq(&before, &overlay)) {
            let record = if is_encrypted { Assignment::EncryptedOverlay } else { Assignment::Overlay };
            self.push(&record(Box::new((*overlay).clone())));
        }
    }

    /// Counts a task on its networks, in place of those that it was on.
    fn replace_networks(&mut self, before: &[ObjectId], now: &[ObjectId]) {
        for id in now {
            let (count, _) = self.overlays.entry(*id).or_default();
            *count += 1;
            self.dirty_overlays.extend((*count == 1).then_some(id));
        }
        for id in before {
            match self.overlays.get_mut(id) {
                Some((count, _)) if *count > 1 => *count -= 1,
                _ => {
                    self.overlays.remove(id);
                    self.push(&Assignment::OverlayReleased(*id));
                }
            }
        }
    }

    fn sync_task(&mut self, state: &State, id: ObjectId, is_stop_held: bool) {
        let before = self.sent.remove(&id);
        let is_held_back = |task: &Task| task.is_wanted() && !task.status.state.is_terminal() && lacks_addresses(task);
        let task = state.task(id).filter(|task| task.status.state >= TaskState::Assigned && !is_held_back(task));
        let is_connected = |task: &&Task| !task.status.state.is_terminal() && !lacks_addresses(task);
        let networks: Vec<ObjectId> =
            task.filter(is_connected).into_iter().flat_map(overlays_of).map(|it| it.network_id).collect();
        self.replace_networks(before.as_ref().map_or(&[], |before| &before.networks), &networks);
        let Some(task) = task else {
            if let Some(before) = before {
                self.push(&Assignment::TaskRemoved(id));
                self.release(before.files.into());
            }
            return;
        };
        let desired_state = if is_stop_held { TaskState::Running } else { task.desired_state };
        let progress = (desired_state, task.status.state, task.status.timestamp);
        let may_start = task.is_wanted() && task.status.state < TaskState::Starting;
        let (is_new, is_changed) = (before.is_none(), before.as_ref().is_none_or(|before| before.progress != progress));
        let pull_before = before.as_ref().and_then(|before| before.pull);
        let mut files = before
            .map_or_else(|| if may_start { self.send_files(state, task) } else { Vec::new() }, |it| it.files.into());
        if is_changed {
            let whole = (is_new && may_start).then(|| names::labelled(state, docker_socket::guarded(task.clone())));
            let whole = whole.map(|task| volumes::labelled(state, task));
            let (desired_state, state, timestamp) = progress;
            let (executor, task) = (task.spec.executor().to_owned(), whole.map(Box::new));
            self.push(&Assignment::Task(AssignedTask { id, executor, desired_state, state, timestamp, task }));
        }
        if !may_start {
            self.release(std::mem::take(&mut files));
        }
        let next = task.service_id.and_then(|id| state.service(id)).filter(|service| pull::is_asked(task, service));
        let pull = next.and_then(|service| service.spec_version);
        if pull != pull_before {
            self.push(&Assignment::Pull { task: id, next: next.map(|service| image_of(state, service).into()) });
        }
        self.sent.insert(id, Sent { progress, files: files.into(), networks: networks.into(), pull });
    }

    /// Sends those that the node does not hold yet. One that was removed is left out, and the node rejects the task.
    fn send_files(&mut self, state: &State, task: &Task) -> Vec<ObjectId> {
        let Some(container) = task.spec.container() else { return Vec::new() };
        let secrets = container.secrets.iter().map(|it| (Kind::Secret, it.secret_id));
        let configs = container.configs.iter().map(|it| (Kind::Config, it.config_id));
        let mut ids = Vec::new();
        for stored in secrets.chain(configs).filter_map(|(kind, id)| state.get(kind, id)) {
            let (id, data, is_template) = match &stored.object {
                Object::Secret(secret) => (secret.id, &secret.spec.data.0, secret.spec.templating.is_some()),
                Object::Config(config) => (config.id, &config.spec.data, config.spec.templating.is_some()),
                _ => continue,
            };
            ids.push(id);
            if *self.files.entry(id).and_modify(|count| *count += 1).or_insert(1) == 1 {
                self.push(&Assignment::File(AssignedFile { id, data: Sensitive(data.clone()), is_template }));
            }
        }
        ids
    }

    fn release(&mut self, files: Vec<ObjectId>) {
        for id in files {
            match self.files.get_mut(&id) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    self.files.remove(&id);
                    self.push(&Assignment::FileReleased(id));
                }
            }
        }
    }

    fn push(&mut self, record: &Assignment) {
        let bytes = envelope::encode_v2(record);
        self.outbox.put_u32_le(
            u32::try_from(bytes.len()).expect("a record holds one object, the routes of one service, or one overlay"),
        );
        self.outbox.put_slice(&bytes);
    }
}

/// Those of previous specs come last. A slot keeps such a spec while an update is paused.
fn wanted_devices(state: &State) -> BTreeSet<String> {
    let mut wanted = devices::paths(state.services().map(|service| &service.spec));
    let previous = devices::paths(state.services().filter_map(|service| service.previous_spec.as_deref()));
    let further =
        Vec::from_iter(previous.difference(&wanted).take(devices::MAX_PATHS.saturating_sub(wanted.len())).cloned());
    wanted.extend(further);
    wanted
}

/// A task of the service with only what a pull needs.
fn image_of(state: &State, service: &Service) -> Task {
    let image = |it: &ContainerSpec| ContainerSpec {
        image: it.image.clone(),
        registry_auth: it.registry_auth.clone(),
        ..ContainerSpec::default()
    };
    let runtime = Runtime::Container(service.spec.task.container().map(image).unwrap_or_default().into());
    let (service_id, spec) = (Some(service.id), TaskSpec { runtime, ..TaskSpec::default() });
    names::labelled(state, Task { service_id, spec, spec_version: service.spec_version, ..Task::default() })
}

fn has_routes(service: &Service) -> bool {
    service.endpoint.iter().flat_map(|endpoint| &endpoint.ports).any(|port| port.publish_mode == PublishMode::Ingress)
}

/// A part of a stream is one frame; larger records span several.
const PART_BYTES: usize = 64 << 10;
/// Above this, requests for logs are refused instead of queued.
const MAX_OUTBOX_BYTES: usize = 4 << 20;
const EVENT_BATCHES: usize = 256;
