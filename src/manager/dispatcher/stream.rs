//! One node's assignment stream: what it was sent, what is dirty, and the records that bring it up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};

use super::grants;
use super::node_list::{NodeListFeed, SharedList};
use super::overlays::Overlays;
use super::peers::PeerFeed;
use super::presence;
use super::protected_ports::{self, ProtectedPortFeed};
use super::route_ports::{RoutePortFeed, RoutePortIndex};
use super::routing::{self, RoutingFeed};
use super::silence;
use super::sites::{SiteFeed, Sites};
use super::stops::Stops;
use super::tunnels::{TunnelFeed, Tunnels};
use crate::allocator::networks::lacks_addresses;
use crate::backup::standby;
use crate::https::mounted;
use crate::images::names;
use crate::orchestrator::isolation;
use crate::traffic::{desired_state_on_return, is_awaited};
use crate::{records, volumes};
use skep_base::codec::envelope;
use skep_base::types::object::{ContainerSpec, Runtime, Sensitive, Service, Task, TaskSpec, TaskState};
use skep_base::types::session::LEASE;
use skep_base::types::workload::difference::BackendChange;
use skep_base::types::workload::network::{Overlay, overlays_of};
use skep_base::types::workload::restart::Grant;
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::workload::wire::{AssignedFile, AssignedTask, Assignment};
use skep_base::types::workload::{IngressPort, pull};
use skep_base::types::{Kind, NodeId, Object, ObjectId, Revision, Selector, Timestamp};
use skep_consensus::store::State;

#[derive(Debug)]
pub struct Stream {
    pub node: NodeId,
    pub sent: BTreeMap<ObjectId, Sent>,
    pub dirty_tasks: BTreeSet<ObjectId>,
    /// New tasks that become dirty at the stream's turn among those with such tasks.
    pub deferred_tasks: Vec<ObjectId>,
    /// Tasks that must not start on a volume that awaits a dump. They become dirty when a record or a service changes.
    pub withheld_tasks: BTreeSet<ObjectId>,
    pub dirty_ingress_ports: BTreeSet<ObjectId>,
    /// The ingress ports that were sent last, by service.
    ingress_ports: BTreeMap<ObjectId, Arc<Vec<IngressPort>>>,
    /// For each secret or config that the node holds, how many tasks need it.
    files: BTreeMap<ObjectId, usize>,
    /// For each network of the node's containers, how many of them have not ended, and what was sent last.
    pub overlays: BTreeMap<ObjectId, (usize, Option<Arc<Overlay>>)>,
    pub dirty_overlays: BTreeSet<ObjectId>,
    pub peers: PeerFeed,
    pub node_list: NodeListFeed,
    pub route_ports: RoutePortFeed,
    protected_ports: ProtectedPortFeed,
    devices: Option<Arc<BTreeSet<String>>>,
    tunnels: TunnelFeed,
    pub records: records::Feed,
    pub sites: SiteFeed,
    /// It is set if the receiver is the node's shim.
    routing: Option<RoutingFeed>,
    heartbeat_ms: Option<u64>,
    /// The length of a lease, as the node knows it.
    lease: Duration,
    pub is_synced: bool,
    /// The node's request for [`Assignment::Confirmed`], until nothing is dirty.
    pub to_confirm: Option<u64>,
    /// Records that wait for credit.
    outbox: BytesMut,
}

#[derive(Debug)]
pub struct Sent {
    progress: (TaskState, TaskState, Timestamp),
    /// `None` if the task needs none of its files.
    files: Option<Box<[ObjectId]>>,
    /// The fingerprint of its grant.
    grant: Option<u64>,
    networks: Box<[ObjectId]>,
    /// The version of the spec whose image the node was asked to pull.
    pull: Option<Revision>,
}

impl Stream {
    /// All tasks of the node are dirty.
    pub fn new(node: NodeId, state: &State, dirty_ingress_ports: BTreeSet<ObjectId>) -> Self {
        Self {
            node,
            sent: BTreeMap::new(),
            dirty_tasks: state.tasks(Selector::Node(node.into())).map(|task| task.id).collect(),
            deferred_tasks: Vec::new(),
            withheld_tasks: BTreeSet::new(),
            dirty_ingress_ports,
            ingress_ports: BTreeMap::new(),
            files: BTreeMap::new(),
            overlays: BTreeMap::new(),
            dirty_overlays: BTreeSet::new(),
            peers: PeerFeed::default(),
            node_list: NodeListFeed::default(),
            route_ports: RoutePortFeed::default(),
            protected_ports: ProtectedPortFeed::default(),
            devices: None,
            tunnels: TunnelFeed::default(),
            records: records::Feed::default(),
            sites: SiteFeed::default(),
            routing: None,
            heartbeat_ms: None,
            lease: LEASE,
            is_synced: false,
            to_confirm: None,
            outbox: BytesMut::new(),
        }
    }

    /// Makes this the stream of the node's shim, which gets only the records that [`routing::admits`].
    pub fn restrict_to_routing(&mut self) {
        self.routing = Some(RoutingFeed::default());
        self.sites.omits_users = true;
    }

    /// The terms on which the node may restart its tasks may have changed.
    pub fn mark_grants(&mut self) {
        self.dirty_tasks.extend(self.sent.keys());
    }

    /// False if the node does not read what it is sent.
    pub fn has_room(&self) -> bool {
        self.outbox.len() < MAX_OUTBOX_BYTES
    }

    /// The next bytes of the outbox, at most `room`.
    pub fn take_part(&mut self, room: usize) -> Option<Bytes> {
        let part = self.outbox.split_to(self.outbox.len().min(room).min(PART_BYTES)).freeze();
        if self.outbox.is_empty() {
            // Thousands of idle streams keep no buffer.
            self.outbox = BytesMut::new();
        }
        (!part.is_empty()).then_some(part)
    }

    /// Makes records until there is a part's worth. Ingress ports and overlays come first: a node drops a backend
    /// before anything stops it.
    pub fn fill(
        &mut self,
        state: &State,
        ingress_ports: &BTreeMap<ObjectId, Arc<Vec<IngressPort>>>,
        overlays: &mut Overlays,
        sites: &Sites,
        stops: &mut Stops,
        route_ports: &mut RoutePortIndex,
    ) {
        let period_ms = silence::heartbeat_of(state, self.node).as_millis() as u64;
        if self.heartbeat_ms.replace(period_ms) != Some(period_ms) {
            self.push(&Assignment::HeartbeatPeriod { period_ms });
        }
        let lease = presence::lease(state);
        if lease != self.lease {
            self.lease = lease;
            self.push(&Assignment::LeaseLength { length_ms: lease.as_millis() as u64 });
        }
        // It precedes the lists, which no longer name the tasks of a node that has gone down.
        if let Some(record) = self.routing.as_mut().and_then(|feed| feed.next(state, self.node)) {
            self.push(&record);
        }
        if let Some(node) = state.node(self.node) {
            self.peers.start_for(state, node);
            self.route_ports.start_for(state, node);
        }
        while self.outbox.len() < PART_BYTES {
            if let Some(service) = self.dirty_ingress_ports.pop_first() {
                self.sync_ingress_ports(service, ingress_ports.get(&service));
            } else if let Some(record) = self.peers.next(state, self.node) {
                self.push(&record);
            } else if let Some(record) = self.route_ports.next(state, route_ports) {
                self.push(&record);
            } else if let Some(id) = self.dirty_overlays.pop_first() {
                self.sync_overlay(state, overlays, id);
            } else if let Some(record) = self.records.next(state, self.node) {
                self.push(&Assignment::Record(record));
            } else if let Some(record) = self.sites.next(sites, self.node) {
                self.push(&record);
            } else if let Some(id) = self.dirty_tasks.pop_first() {
                let task = state.task(id);
                self.protected_ports.note(state, id, task);
                if !self.peers.is_started() && task.is_some_and(|task| protected_ports::needs_peers(state, task)) {
                    self.peers.start(state);
                }
                self.sync_task(state, id, task, task.is_some_and(|task| stops.update_hold(sites, state, task)));
            } else if let Some(record) = self.protected_ports.next(state, self.node) {
                self.push(&record);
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

    pub fn sync_devices(&mut self, wanted: &Arc<BTreeSet<String>>) {
        if self.devices.as_ref() != Some(wanted) {
            self.devices = Some(wanted.clone());
            self.push(&Assignment::Devices((**wanted).clone()));
        }
    }

    pub fn sync_node_list(&mut self, state: &State, shared: &mut SharedList) {
        if let Some(record) = self.node_list.next(shared, state, self.node) {
            self.push(&record);
        }
    }

    pub fn sync_tunnels(&mut self, state: &State, tunnels: &Arc<Tunnels>) {
        for record in &self.tunnels.records(state, self.node, tunnels) {
            self.push(record);
        }
    }

    /// A node collects the records before [`Assignment::Synced`], and could not tell there that a difference has another base.
    const fn sends_differences(&self) -> bool {
        self.is_synced && self.routing.is_none()
    }

    fn sync_ingress_ports(&mut self, service: ObjectId, ports: Option<&Arc<Vec<IngressPort>>>) {
        let before = match ports {
            Some(ports) => self.ingress_ports.insert(service, ports.clone()),
            None => self.ingress_ports.remove(&service),
        };
        let ports = ports.map_or(&[][..], |ports| ports.as_slice());
        if self.sends_differences()
            && let Some(changes) = before.and_then(|before| BackendChange::between(&before, ports))
        {
            for change in changes {
                self.push(&Assignment::Backends(change));
            }
        } else {
            self.push(&Assignment::IngressPorts { service, ports: ports.to_vec() });
        }
    }

    fn sync_overlay(&mut self, state: &State, overlays: &mut Overlays, id: ObjectId) {
        let overlay = overlays.get(state, id);
        let (Some((_, sent)), Some(overlay)) = (self.overlays.get_mut(&id), overlay) else { return };
        let before = sent.replace(overlay.clone());
        if before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &overlay)) {
            return;
        }
        if self.sends_differences()
            && let Some(before) = before
            && let Some(changes) = overlays.changes_between(&before, &overlay)
        {
            for change in changes {
                self.push(&Assignment::Endpoints(change));
            }
        } else {
            let is_encrypted = overlay.encryption == Encryption::On;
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

    fn sync_task(&mut self, state: &State, id: ObjectId, task: Option<&Task>, is_stop_held: bool) {
        let before = self.sent.remove(&id);
        // The scheduler may assign a task before the orchestrator has replaced it with an isolated one.
        let is_withheld =
            before.is_none() && task.is_some_and(|task| task.is_wanted() && isolation::must_not_start(state, task));
        if is_withheld {
            self.withheld_tasks.insert(id);
            return;
        }
        let is_held_back = |task: &Task| task.is_wanted() && !task.status.state.is_terminal() && lacks_addresses(task);
        let task = task.filter(|task| task.status.state >= TaskState::Assigned && !is_held_back(task));
        let is_connected = |task: &&Task| !task.status.state.is_terminal() && !lacks_addresses(task);
        let networks: Vec<ObjectId> =
            task.filter(is_connected).into_iter().flat_map(overlays_of).map(|it| it.network_id).collect();
        self.replace_networks(before.as_ref().map_or(&[], |before| &before.networks), &networks);
        let Some(task) = task else {
            if let Some(before) = before {
                self.push(&Assignment::TaskRemoved(id));
                self.release(before.files.unwrap_or_default().into());
            }
            return;
        };
        let desired_state = if is_stop_held {
            TaskState::Running
        } else if is_awaited(task) {
            desired_state_on_return(task)
        } else {
            task.desired_state
        };
        let progress = (desired_state, task.status.state, task.status.timestamp);
        let may_start = (task.is_wanted() || is_awaited(task)) && task.status.state < TaskState::Starting;
        let sends_whole = before.is_none() && may_start;
        let is_changed = before.as_ref().is_none_or(|before| before.progress != progress);
        let pull_before = before.as_ref().and_then(|before| before.pull);
        let grant_before = before.as_ref().and_then(|before| before.grant);
        let terms = grants::terms(state, task);
        let needs_files = may_start || terms.is_some();
        let mut files = before.and_then(|before| before.files);
        if needs_files && files.is_none() {
            files = Some(self.send_files(state, task).into());
        }
        if is_changed {
            let (desired_state, task_state, timestamp) = progress;
            let executor = task.spec.executor().to_owned();
            let task = sends_whole.then(|| whole(state, task));
            self.push(&Assignment::Task(AssignedTask {
                id,
                executor,
                desired_state,
                state: task_state,
                timestamp,
                task,
            }));
        }
        let grant = terms.map(|terms| grants::fingerprint(state, task, &terms));
        if grant != grant_before {
            let grant = terms.map(|terms| Grant { task: (!sends_whole).then(|| whole(state, task)), terms });
            self.push(&Assignment::Restartable { task: id, grant });
        }
        if !needs_files {
            self.release(files.take().unwrap_or_default().into());
        }
        let next = task.service_id.and_then(|id| state.service(id)).filter(|service| pull::is_asked(task, service));
        let pull = next.and_then(|service| service.spec_version);
        if pull != pull_before {
            self.push(&Assignment::Pull { task: id, next: next.map(|service| image_of(state, service).into()) });
        }
        self.sent.insert(id, Sent { progress, files, grant, networks: networks.into(), pull });
    }

    /// Sends those that the node does not hold yet. One that was removed is left out, and the node rejects the task.
    fn send_files(&mut self, state: &State, task: &Task) -> Vec<ObjectId> {
        let Some(container) = task.spec.container() else { return Vec::new() };
        let secrets = container.secrets.iter().map(|it| (Kind::Secret, it.secret_id));
        let configs = container.configs.iter().map(|it| (Kind::Config, it.config_id));
        let mut ids = Vec::new();
        for file in mounted::files(state, task) {
            ids.push(file.id);
            self.files.insert(file.id, 1);
            self.push(&Assignment::File(file));
        }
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

    pub fn push(&mut self, record: &Assignment) {
        if self.routing.is_some() && !routing::admits(record) {
            return;
        }
        let bytes = envelope::encode_v2(record);
        self.outbox.put_u32_le(
            u32::try_from(bytes.len())
                .expect("a record holds one object, the ingress ports of one service, or one overlay"),
        );
        self.outbox.put_slice(&bytes);
    }
}

/// Returns the task as its node needs it for a start.
fn whole(state: &State, task: &Task) -> Box<Task> {
    let task = names::labelled(state, mounted::with_secrets(task.clone()));
    let task = standby::labelled(state, task);
    Box::new(isolation::applied(volumes::labelled(state, grants::labelled(state, task))))
}

/// A task of the service with only what a pull needs.
fn image_of(state: &State, service: &Service) -> Task {
    let image = |it: &ContainerSpec| ContainerSpec {
        image: it.image.clone(),
        registry_auth: it.registry_auth.clone(),
        ..ContainerSpec::default()
    };
    let runtime = Runtime::Container(service.spec.task.container().map(image).unwrap_or_default().into());
    let service_id = Some(service.id);
    let spec = TaskSpec { runtime, ..TaskSpec::default() };
    names::labelled(state, Task { service_id, spec, spec_version: service.spec_version, ..Task::default() })
}

/// A part of a stream is one frame; larger records span several.
const PART_BYTES: usize = 64 << 10;
/// Above this, requests for logs are refused instead of queued.
const MAX_OUTBOX_BYTES: usize = 4 << 20;
