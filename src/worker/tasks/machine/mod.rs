//! Decides what the executors must do and what the leader must hear. No clock, no I/O.
//!
//! Every `now` comes from one clock, which must count the time that the machine is suspended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::followers::Followers;
use super::https_view::{EntryView, HttpsView};
use super::launch::File;
use super::lease::{Lease, LeaseRequest};
use super::overlay_view::OverlayView;
use super::records::Records;
use super::shutdown::Shutdown;
use crate::executor::{Launch, RoutePorts};
use crate::network::state::TunnelState;
use crate::network::tunnel_view::TunnelView;
use skep_base::sys::time::Instant;
use skep_base::template::NodeFields;
use skep_base::types::object::{RestartCondition, Task, TaskState, TaskStatus};
use skep_base::types::workload::IngressPort;
use skep_base::types::workload::details::TaskDetails;
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::pull::PullState;
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::workload::volumes;
use skep_base::types::workload::wire::{AssignedTask, Assignment, ShutdownState};
use skep_base::types::workload::wording::sentences;
use skep_base::types::{Lineage, NodeId, ObjectId, Revision, Timestamp};

mod assignments;
mod boot;
mod first_starts;
mod held;
mod listing;
mod memo;
mod order;
mod reconcile;
mod restarts;
mod statuses;

use boot::Boot;
pub use boot::BootMemo;
use listing::Listing;
use memo::Memo;
use restarts::{Outage, Restarts};

/// Executors are named by their place in the list that the machine was made with.
#[derive(Debug)]
pub struct Machine {
    node: NodeFields,
    executors: Vec<ExecutorState>,
    tasks: BTreeMap<ObjectId, Entry>,
    files: BTreeMap<ObjectId, File>,
    ingress_ports: BTreeMap<ObjectId, Vec<IngressPort>>,
    ingress_ports_changed: bool,
    overlays: OverlayView,
    overlays_changed: bool,
    peers: BTreeMap<NodeId, Vec<String>>,
    /// The task ports of this node's processes that protected routes lead to.
    protected_ports: BTreeSet<u16>,
    peers_changed: bool,
    route_ports: BTreeMap<NodeId, BTreeSet<u16>>,
    tunnel: TunnelView,
    tunnel_changed: bool,
    https: HttpsView,
    /// Tasks that cannot start before their networks list them.
    awaiting_overlays: BTreeSet<ObjectId>,
    /// Tasks that can start once the assignments are confirmed, and those whose end waits for the answer of a leader.
    awaiting_lease: BTreeSet<ObjectId>,
    lease: Lease,
    /// The exclusive tasks that are to start, each with its fence once it has had a permit.
    exclusive: BTreeMap<ObjectId, Option<Revision>>,
    outage: Outage,
    /// The tasks that serve, and that the managers do not know to be running.
    unlisted: BTreeMap<ObjectId, Listing>,
    memo: Memo,
    /// `None` unless the node boots alone.
    boot: Option<Boot>,
    announced_changed: bool,
    /// The records of a new stream, until it says that they are complete.
    incoming: Option<Vec<Assignment>>,
    /// The last complete set; `None` before the first.
    synced: Option<(Lineage, Revision)>,
    dirty: BTreeSet<ObjectId>,
    /// Statuses that the assignments do not show yet, by when to send them.
    unconfirmed: BTreeSet<(Instant, ObjectId)>,
    shutdown: Shutdown,
    /// The tasks that the shutdown leaves alone.
    spared: BTreeSet<ObjectId>,
    /// The pulls that running tasks wait for, with their states once they have any.
    pulls: BTreeMap<PullKey, Option<PullState>>,
    pulls_changed: bool,
    pub records: Records,
    pub(super) followers: Followers,
}

/// A service, and the version of its spec.
pub type PullKey = (ObjectId, Revision);

/// A request to an executor.
#[derive(Debug)]
pub enum Effect {
    Start(usize, Box<Launch>),
    /// The executor may start a task that it has prepared, until this time.
    Permit(usize, ObjectId, Instant),
    Stop(usize, ObjectId),
    Remove(usize, ObjectId),
    /// To every executor. Only the shim is told of inlets, whose published port is 0.
    Publish(Vec<IngressPort>),
    /// To every executor.
    Networks(Arc<Vec<Overlay>>),
    /// To every executor.
    Peers(Option<Vec<String>>),
    /// To every executor.
    RoutePorts(RoutePorts),
    /// To the shim. `None` if the swarm encrypts nothing.
    Tunnel(Option<Box<TunnelState>>),
    /// To the shim. `None` if the node is no entry node.
    Entry(Option<Box<EntryView>>),
    /// Its states are for [`Machine::pull_state`].
    Pull(usize, PullKey, Box<Task>),
    CancelPull(PullKey),
}

/// A manager sent a set that is older than one the node has had, or a difference to a list that the node does not have. The node
/// must connect again, which brings a whole set.
#[derive(Debug, PartialEq, Eq)]
pub struct OutdatedSet;

#[derive(Debug)]
struct ExecutorState {
    name: String,
    /// `Ok`: it has named all its tasks, and takes requests. `Err`: why it is unavailable. `None` until it has said either.
    readiness: Option<Result<(), String>>,
    /// The tasks that it may have besides those that it is the holder of. `None` if it may have any.
    inventory: Option<BTreeSet<ObjectId>>,
    /// It understands a request to restart a task in place.
    can_restart: bool,
    /// Its tasks can be exclusive, and have a socket for maps.
    runs_in_shim: bool,
}

impl ExecutorState {
    fn is_ready(&self) -> bool {
        self.readiness == Some(Ok(()))
    }

    /// Whether it is certain that the executor has never started a task.
    fn never_started(&self, id: ObjectId, entry: &Entry) -> bool {
        entry.holder.is_none()
            && !entry.may_have_started()
            && self.inventory.as_ref().is_some_and(|inventory| !inventory.contains(&id))
    }
}

#[derive(Debug, Default)]
struct Entry {
    assigned: Option<AssignedTask>,
    /// It comes with the whole task. A daemon gets that only for a task that it may start or restart.
    service_name: Option<String>,
    /// It comes with `service_name`.
    slot: u64,
    /// Its pinned volumes, each with whether it has a database. They come with the whole task too.
    volumes: BTreeMap<String, bool>,
    /// The executor that has the task, or was asked to start it.
    holder: Option<usize>,
    status: Option<TaskStatus>,
    /// Those of `status`.
    details: TaskDetails,
    is_told_to_stop: bool,
    /// The node has stopped the task by itself, because the managers have turned the node away.
    is_stopped_for_refusal: bool,
    /// Its executor waits for [`Effect::Permit`].
    is_prepared: bool,
    /// It was announced since the last boot, and is not known to have started. A start would have left a record.
    is_announced: bool,
    /// Its key in `unconfirmed`.
    report_at: Option<Instant>,
    /// The task that will replace it, with the pull of its image.
    next: Option<(PullKey, Box<Task>)>,
    /// The state of that pull for the status, and when either has last changed.
    note: Option<(Revision, PullState, Timestamp)>,
    restarts: Option<Box<Restarts>>,
}

impl Entry {
    /// Keeps what the node needs of the whole task after the task has started.
    fn learn(&mut self, task: &Task) {
        self.service_name = Some(task.service_annotations.name.clone());
        self.slot = task.slot;
        self.volumes = volumes::watched(task);
    }

    /// For a task that no executor has a record of.
    fn may_have_started(&self) -> bool {
        let first_doubtful =
            if self.runs_once() && !self.is_announced { TaskState::Ready } else { TaskState::Starting };
        self.has_reported_start() || self.assigned.as_ref().is_some_and(|assigned| assigned.state >= first_doubtful)
    }

    /// Whether the swarm wants the task to run, now or after a wait.
    fn is_wanted(&self) -> bool {
        self.assigned.as_ref().is_some_and(|assigned| {
            matches!(assigned.desired_state, TaskState::Ready | TaskState::Running) && !assigned.state.is_terminal()
        })
    }

    fn has_ended(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.state.is_terminal())
    }

    fn has_reported_start(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.state >= TaskState::Starting)
    }

    fn runs_once(&self) -> bool {
        let job = self.assigned.as_ref().and_then(|it| it.task.as_ref()).filter(|task| task.job_iteration.is_some());
        job.and_then(|task| task.spec.restart).is_some_and(|policy| policy.condition == RestartCondition::None)
    }

    /// The time by which the stored status is recognised as [`Self::report`].
    fn reported_at(&self, status: &TaskStatus) -> Timestamp {
        match &self.note {
            Some((_, _, timestamp)) if status.state == TaskState::Running => *timestamp,
            _ => status.timestamp,
        }
    }

    fn report(&self) -> Option<DetailedStatus> {
        let mut status = self.status.clone()?;
        let mut details = self.details.clone();
        if status.state == TaskState::Running
            && let Some((version, state, timestamp)) = self.note.as_ref()
        {
            status.message = sentences::with_pull(&status.message, *version, state);
            status.timestamp = *timestamp;
            details.pull = Some((*version, state.clone()));
        }
        details.restarts = self.restart_count();
        Some(DetailedStatus { status, details }.bounded())
    }
}

impl Machine {
    pub fn new(node: NodeFields, executors: Vec<String>) -> Self {
        Self {
            node,
            executors: executors
                .into_iter()
                .map(|name| ExecutorState {
                    name,
                    readiness: None,
                    inventory: None,
                    can_restart: false,
                    runs_in_shim: false,
                })
                .collect(),
            tasks: BTreeMap::new(),
            files: BTreeMap::new(),
            ingress_ports: BTreeMap::new(),
            ingress_ports_changed: false,
            overlays: OverlayView::default(),
            overlays_changed: false,
            peers: BTreeMap::new(),
            protected_ports: BTreeSet::new(),
            peers_changed: false,
            route_ports: BTreeMap::new(),
            tunnel: TunnelView::default(),
            tunnel_changed: false,
            https: HttpsView::default(),
            awaiting_overlays: BTreeSet::new(),
            awaiting_lease: BTreeSet::new(),
            lease: Lease::default(),
            exclusive: BTreeMap::new(),
            outage: Outage::default(),
            unlisted: BTreeMap::new(),
            memo: Memo::default(),
            boot: None,
            announced_changed: false,
            incoming: None,
            synced: None,
            dirty: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            shutdown: Shutdown::default(),
            spared: BTreeSet::new(),
            pulls: BTreeMap::new(),
            pulls_changed: false,
            records: Records::default(),
            followers: Followers::default(),
        }
    }

    /// Says which executors run their tasks as children of the shim.
    pub fn with_shim(mut self, executors: impl IntoIterator<Item = bool>) -> Self {
        for (executor, runs_in_shim) in self.executors.iter_mut().zip(executors) {
            executor.runs_in_shim = runs_in_shim;
        }
        self
    }

    /// Takes what [`Self::take_announced`] has last given to an earlier daemon of this boot.
    pub fn with_announced(mut self, tasks: Vec<ObjectId>) -> Self {
        for id in tasks {
            self.tasks.entry(id).or_default().is_announced = true;
        }
        self
    }

    /// The tasks that are about to start for their only time, if those have changed. To be saved before the next report.
    pub fn take_announced(&mut self) -> Option<Vec<ObjectId>> {
        let announced = self.tasks.iter().filter(|(_, entry)| entry.is_announced).map(|(id, _)| *id);
        std::mem::take(&mut self.announced_changed).then(|| announced.collect())
    }

    pub fn pull_state(&mut self, key: PullKey, state: PullState) {
        self.pulls.entry(key).and_modify(|known| *known = Some(state));
        self.pulls_changed = true;
    }

    /// Starts no more tasks, and stops all but `spared` once the shutdown `is_announced` to the leader. May be repeated.
    pub fn shut_down(&mut self, now: Instant, is_announced: bool, spared: BTreeSet<ObjectId>) {
        self.spared = spared;
        self.shutdown.begin(now);
        self.release_ends();
        if is_announced || !self.announces_shutdown() {
            self.shutdown.announced();
        }
    }

    pub const fn shutdown_state(&self) -> ShutdownState {
        self.shutdown.state()
    }

    /// The requests that the events so far call for. `now_ms` is the wall clock.
    pub fn decide(&mut self, now: Instant, now_ms: u64) -> Vec<Effect> {
        let mut effects = self.advance_shutdown(now);
        self.dirty.extend(self.followers.take_due(now));
        self.stop_refused_tasks(&mut effects);
        self.advance_boot(now);
        if self.synced.is_none() {
            if self.is_alone() {
                self.follow_networks(&mut effects);
            }
            self.follow_memo(now, now_ms, &mut effects);
            if self.is_alone() {
                self.follow_networks(&mut effects);
            }
            return effects;
        }
        self.follow_networks(&mut effects);
        if std::mem::take(&mut self.pulls_changed) {
            self.follow_pulls(now_ms, &mut effects);
        }
        let may_start = self.lease.take_confirmation(now);
        if may_start {
            self.dirty.append(&mut self.awaiting_lease);
        }
        self.mark_due_restarts(now);
        let mut has_other_listing = false;
        while let Some(id) = self.dirty.pop_first() {
            self.awaiting_lease.remove(&id);
            self.note_boot_memo_may_change();
            effects.extend(self.follow_first_start(id, now, now_ms));
            effects.extend(self.follow_restart(id, now, now_ms));
            effects.extend(self.reconcile(id, now, now_ms, may_start));
            if self.tasks.get(&id).is_none_or(Entry::has_ended) {
                self.exclusive.remove(&id);
            }
            self.explain_silent_shutdown(id);
            self.update_report(id);
            has_other_listing |= self.update_listing(id);
        }
        if has_other_listing {
            self.follow_networks(&mut effects);
        }
        effects
    }

    /// Returns the exclusive tasks that this daemon wants to start, or has started and not seen end.
    pub fn exclusive_tasks(&self) -> BTreeSet<ObjectId> {
        self.exclusive.keys().copied().collect()
    }

    /// An exclusive task has got a permit.
    pub fn permitted(&mut self, task: ObjectId, fence: Revision) {
        if let Some(known @ None) = self.exclusive.get_mut(&task) {
            *known = Some(fence);
            self.dirty.insert(task);
        }
    }

    /// What to ask of the managers now, so that tasks can start.
    pub fn take_lease_request(&mut self, now: Instant) -> Option<LeaseRequest> {
        self.next_lease_request().and_then(|_| self.lease.take_request(now))
    }

    /// When [`Self::take_lease_request`] has something.
    pub fn next_lease_request(&self) -> Option<Instant> {
        (!self.awaiting_lease.is_empty() && self.incoming.is_none()).then(|| self.lease.next_request())
    }

    /// The leader has answered [`LeaseRequest::Grant`].
    pub fn lease_answered(&mut self, request: u64, is_granted: bool) {
        self.lease.answered(request, is_granted);
        if is_granted {
            self.leader_answered();
        }
    }

    /// The state of each task, as far as the node knows it.
    pub fn states(&self) -> impl Iterator<Item = TaskState> {
        let stored = |entry: &Entry| entry.assigned.as_ref().map(|assigned| assigned.state);
        self.tasks.values().filter_map(move |entry| entry.status.as_ref().map(|status| status.state).or(stored(entry)))
    }

    /// The tasks whose programs run, healthy or not.
    pub fn running(&self) -> impl Iterator<Item = ObjectId> {
        let runs = |entry: &Entry| {
            entry.status.as_ref().is_some_and(|it| matches!(it.state, TaskState::Starting | TaskState::Running))
        };
        self.tasks.iter().filter(move |(_, entry)| runs(entry)).map(|(id, _)| *id)
    }

    /// Returns the name of the service of each running task.
    pub fn running_services(&self) -> BTreeMap<ObjectId, String> {
        self.running().filter_map(|id| Some((id, self.tasks[&id].service_name.clone()?))).collect()
    }

    /// Returns the pinned volumes of the tasks whose programs run, each with whether it has a database.
    pub fn watched_volumes(&self) -> BTreeMap<String, bool> {
        let mut volumes = BTreeMap::new();
        // A task that is reported as restarting may still be refused for its volume.
        let runs = |entry: &&Entry| matches!(entry.state_of_run(), Some(TaskState::Starting | TaskState::Running));
        for (name, is_database) in self.tasks.values().filter(runs).flat_map(|entry| &entry.volumes) {
            *volumes.entry(name.clone()).or_default() |= is_database;
        }
        volumes
    }

    /// The executor that has a task's log.
    pub fn holder(&self, task: ObjectId) -> Option<usize> {
        self.tasks.get(&task)?.holder
    }

    /// It needs no assignments. The tasks of an executor that does not answer are left to the service manager.
    fn advance_shutdown(&mut self, now: Instant) -> Vec<Effect> {
        let mut stops = Vec::new();
        let mut has_live_tasks = false;
        if self.shutdown.stops_tasks() {
            let is_live = |entry: &Entry| entry.status.as_ref().is_none_or(|status| !status.state.is_terminal());
            for (id, entry) in self.tasks.iter_mut().filter(|(id, entry)| is_live(entry) && !self.spared.contains(id)) {
                self.dirty.insert(*id);
                if let Some(holder) = entry.holder.filter(|holder| self.executors[*holder].is_ready()) {
                    has_live_tasks = true;
                    stops.extend(
                        (!std::mem::replace(&mut entry.is_told_to_stop, true)).then_some(Effect::Stop(holder, *id)),
                    );
                }
            }
        }
        let has_reports = !self.unconfirmed.is_empty() && !self.is_silent();
        self.shutdown.advance(now, has_live_tasks, has_reports);
        stops
    }

    /// Passes on the changes of tunnels, ports, routes, peers and overlays.
    fn follow_networks(&mut self, effects: &mut Vec<Effect>) {
        let encryption = self.tunnel.encryption();
        let is_alive = |id| self.tasks.get(&id).is_some_and(|it| !it.has_ended());
        self.ingress_ports_changed |= self.https.forget_ended(is_alive) && encryption > Encryption::Off;
        if self.overlays_changed {
            self.overlays.follow_tunnel(&self.tunnel);
        }
        let may_have_other_peers =
            self.tunnel.settings.is_some() && (self.ingress_ports_changed || self.overlays_changed);
        if std::mem::take(&mut self.tunnel_changed) || may_have_other_peers {
            let published = self.ingress_ports.values().flatten().flat_map(|port| &port.backends);
            let backends = published.chain(self.https.backends().map(|(_, backend)| backend));
            let mut state = self.tunnel.state(self.node.id, self.overlays.all().iter(), backends);
            if let Some(state) = &mut state {
                self.tunnel.keep_former_peers(state);
            }
            effects.push(Effect::Tunnel(state.map(Box::new)));
        }
        if std::mem::take(&mut self.ingress_ports_changed) {
            let mut ports: Vec<_> = self.ingress_ports.values().flatten().cloned().collect();
            self.add_unlisted_backends(&mut ports);
            let mut ports = self.tunnel.ingress_ports(self.node.id, ports);
            ports.extend(self.https.inlets(self.node.id, encryption));
            effects.push(Effect::Publish(ports));
        }
        effects
            .extend(self.https.take_entry(self.node.id, &self.tunnel).map(|entry| Effect::Entry(entry.map(Box::new))));
        if std::mem::take(&mut self.peers_changed) {
            let hosts =
                || self.peers.values().flatten().cloned().collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>();
            effects.push(Effect::Peers(self.peers.contains_key(&self.node.id).then(hosts)));
            let of_routes = RoutePorts::new(self.node.id, &self.route_ports, &self.peers);
            effects.push(Effect::RoutePorts(RoutePorts { protected: self.protected_ports.clone(), ..of_routes }));
        }
        if std::mem::take(&mut self.overlays_changed) {
            effects.push(Effect::Networks(self.overlays_with_unlisted()));
            self.dirty.append(&mut self.awaiting_overlays);
        }
    }

    /// Begins and cancels pulls, and notes their states in the tasks that wait for them.
    fn follow_pulls(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let mut wanted = BTreeSet::new();
        for (id, entry) in &mut self.tasks {
            let mut note = None;
            if let Some(((key, next), holder)) = entry.next.as_ref().zip(entry.holder) {
                wanted.insert(*key);
                let state = self.pulls.entry(*key).or_insert_with(|| {
                    effects.push(Effect::Pull(holder, *key, next.clone()));
                    None
                });
                note = state.as_ref().map(|state| (key.1, state));
            }
            if note != entry.note.as_ref().map(|(version, state, _)| (*version, state)) {
                // Two reports in one millisecond must differ too.
                let before = entry.status.as_ref().map_or(0, |status| entry.reported_at(status).0);
                let timestamp = Timestamp(now_ms.max(before + 1));
                entry.note = note.map(|(version, state)| (version, state.clone(), timestamp));
                self.dirty.insert(*id);
                self.unconfirmed.remove(&(entry.report_at.take().unwrap_or_default(), *id));
            }
        }
        effects.extend(self.pulls.keys().filter(|key| !wanted.contains(key)).copied().map(Effect::CancelPull));
        self.pulls.retain(|key, _| wanted.contains(key));
    }
}

#[cfg(test)]
mod tests;
