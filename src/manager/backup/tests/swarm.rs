//! A store and its leader on a virtual clock, with nodes that the test scripts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use raft::eraftpb::Entry;

use super::super::machine::{Backups, JobRunner};
use crate::controller::{Machine, Now};
use crate::records::{self, Rules};
use crate::term::Ended;
use crate::volumes::{self, holds};
use skep_base::types::log::Command;
use skep_base::types::object::{
    Cluster, ContainerSpec, Mount, MountKind, Node, NodeState, Profile, RootCa, Runtime, Sensitive, Service,
    ServiceMode, Task, TaskState, UpdateState, UpdateStatus,
};
use skep_base::types::workload::backup::order::{Event, Job, Order, Outcome, Progress, Reply};
use skep_base::types::workload::backup::repository::{GoodCopy, Location, Part, RecoveryKey};
use skep_base::types::workload::backup::trial::{TrialResult, Verdict};
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, BackupState, Cause, Fault, Method, Work};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{
    self, Change, ChangeId, ClusterId, Code, Kind, Lineage, NodeId, ObjectId, Operation, Role, Status, Term, Timestamp,
    record,
};
use skep_consensus::apply::{self, Applier};
use skep_consensus::store::{State, Store};

pub const SECOND: u64 = 1000;
pub const MINUTE: u64 = 60 * SECOND;
pub const HOUR: u64 = 60 * MINUTE;
pub const DAY: u64 = 24 * HOUR;

/// The managers n1, which leads, and n2, and the worker n3. It begins on a Friday at 08:00 UTC.
pub struct Swarm {
    pub clock_error_ms: i64,
    /// Every second proposal is declined.
    pub is_flaky: bool,
    pub writes: usize,
    nodes: Arc<Mutex<Nodes>>,
    applier: Applier,
    machine: Machine,
    term: Term,
}

#[derive(Default)]
pub struct Nodes {
    pub now_ms: u64,
    /// How long the live pass and the pause take.
    pub copy_ms: u64,
    pub pause_ms: u64,
    /// How much longer than a live pass a trial takes.
    pub trial_ms: u64,
    /// A job whose description begins with the key fails.
    pub faults: BTreeMap<&'static str, Cause>,
    /// A backup with this volume fails because of it.
    pub emptied: Option<&'static str>,
    /// What the next backup of one volume reports, in place of an unremarkable copy.
    pub next_copy: Option<GoodCopy>,
    /// As `save data on n3`.
    pub started: Vec<String>,
    pub orders: Vec<Order>,
    pub replies: Vec<Reply>,
    pub jobs: BTreeMap<u64, (NodeId, Job)>,
    events: Vec<(u64, u64, Event)>,
}

impl Swarm {
    pub fn new() -> Self {
        let store = Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 8 << 20);
        let nodes = Nodes { now_ms: 1_800_000_000_000, copy_ms: SECOND, pause_ms: SECOND, ..Nodes::default() };
        let mut swarm = Self {
            clock_error_ms: 0,
            is_flaky: false,
            writes: 0,
            nodes: Arc::new(Mutex::new(nodes)),
            applier: Applier::new(Arc::new(store)),
            machine: Machine::new(Term(1), 0, 0, Vec::new()),
            term: Term(1),
        };
        swarm.change_leader();
        swarm.commit(vec![Operation::Create(Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan).into())]);
        for (role, id) in [Role::Manager, Role::Manager, Role::Worker].into_iter().zip(1..) {
            swarm.join(id, role);
        }
        swarm
    }

    pub fn join(&mut self, number: u128, role: Role) {
        let mut node = Node::new(NodeId(number), role);
        node.description.hostname = format!("n{number}");
        node.status.state = NodeState::Ready;
        node.description.state_feature_level();
        self.commit(vec![Operation::Create(node.into())]);
    }

    pub fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.nodes.lock().unwrap()
    }

    pub fn state(&self) -> State {
        self.applier.store().snapshot()
    }

    pub fn of(&self, name: &str) -> BackupState {
        records::get(&self.state(), part(name).as_str()).unwrap()
    }

    /// Of the last backup.
    pub fn cause(&self, name: &str) -> Option<Cause> {
        Some(self.of(name).last_save?.fault?.cause)
    }

    pub fn claim(&self, name: &str) -> Claim {
        volumes::find(&self.state(), name).unwrap()
    }

    pub fn pin(&mut self, name: &str, node: u128) {
        self.put(&Claim { exists: true, ..volumes::new_claim(&self.state(), name, NodeId(node)) });
    }

    pub fn create(&mut self, name: &str, mounts: &[&str], labels: &[&str]) {
        self.commit(vec![Operation::Create(service(name, mounts, labels).into())]);
    }

    pub fn remove_service(&mut self, name: &str) {
        self.commit(vec![Operation::Remove { kind: Kind::Service, id: record::id("service", name), version: None }]);
    }

    pub fn set_update_state(&mut self, name: &str, state: UpdateState) {
        let mut service = self.state().service(record::id("service", name)).unwrap().clone();
        service.update_status = Some(UpdateStatus { state, ..UpdateStatus::default() });
        self.commit(vec![Operation::Update(service.into())]);
    }

    pub fn start_task(&mut self, service: &str, node: u128) -> ObjectId {
        let state = self.state();
        let mut task = volumes::sample(state.service(record::id("service", service)).unwrap(), 1);
        task.id = ObjectId(state.revision().0.into());
        task.node_id = Some(NodeId(node));
        task.desired_state = TaskState::Running;
        task.status.state = TaskState::Running;
        task.status.applied_at = Some(Timestamp(self.clocks().wall_ms));
        self.commit(vec![Operation::Create(task.clone().into())]);
        task.id
    }

    pub fn task(&self, id: ObjectId) -> Task {
        self.state().task(id).unwrap().clone()
    }

    pub fn end_task(&mut self, id: ObjectId) {
        let mut task = self.task(id);
        task.desired_state = TaskState::Shutdown;
        task.status.state = TaskState::Shutdown;
        self.commit(vec![Operation::Update(task.into())]);
    }

    pub fn change_node(&mut self, number: u128, change: impl FnOnce(&mut Node)) {
        let mut node = self.state().node(NodeId(number)).unwrap().clone();
        change(&mut node);
        self.commit(vec![Operation::Update(node.into())]);
    }

    pub fn put<R: Rules>(&mut self, record: &R) {
        self.commit(records::put(&self.state(), record).unwrap());
    }

    pub fn remove<R: Rules>(&mut self, key: &str) {
        self.commit(vec![records::remove::<R>(&self.state(), key).unwrap()]);
    }

    pub fn ask(&mut self, name: &str, work: Work, is_forced: bool) {
        self.put(&BackupRequest::new(part(name), work, is_forced));
    }

    #[track_caller]
    pub fn await_answers(&mut self, within_ms: u64) {
        assert!(self.run_until(within_ms, |it| records::list::<BackupRequest>(&it.state()).next().is_none()));
    }

    /// The jobs of the former leader end.
    pub fn change_leader(&mut self) {
        self.nodes().jobs.clear();
        self.nodes().events.clear();
        self.term = self.term.next();
        let backups = Box::new(Backups::new(NodeId(1), Box::new(self.nodes.clone())));
        let leases = Box::new(holds::HoldReaper::default());
        self.machine = Machine::new(self.term, self.machine.next_token(), self.term.0.into(), vec![backups, leases]);
    }

    /// Returns the jobs that have begun since the last call.
    pub fn run(&mut self, span_ms: u64) -> Vec<String> {
        self.run_until(span_ms, |_| false);
        std::mem::take(&mut self.nodes().started)
    }

    /// As [`Self::run`], with the backups of volumes only.
    pub fn saves(&mut self, span_ms: u64) -> Vec<String> {
        self.run(span_ms).into_iter().filter(|it| it.starts_with("save") && !it.contains("swarm")).collect()
    }

    /// Returns whether `is_done` came to hold.
    pub fn run_until(&mut self, span_ms: u64, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let end_ms = self.nodes().now_ms + span_ms;
        while !is_done(self) {
            let now = self.clocks();
            if now.monotonic_ms >= end_ms {
                return false;
            }
            let proposals = self.machine.step(now, self.applier.store());
            let is_busy = !proposals.is_empty();
            for proposal in proposals {
                let ended = match self.is_flaky && proposal.token % 2 == 0 {
                    true => Ended::Declined(Status::new(Code::ResourceExhausted, "busy")),
                    false => Ended::Committed(self.apply(proposal.command)),
                };
                self.writes += 1;
                self.machine.ended(now, proposal.token, &ended);
            }
            if is_done(self) {
                break;
            }
            let left_ms = if is_busy { Some(0) } else { self.machine.next_step_in_ms(now) };
            let nodes = &mut *self.nodes();
            let times = nodes.events.iter().map(|it| it.0).chain(left_ms.map(|left_ms| now.monotonic_ms + left_ms));
            nodes.now_ms = times.fold(end_ms, u64::min).max(now.monotonic_ms + 1);
        }
        true
    }

    pub fn commit(&mut self, operations: Vec<Operation>) {
        let after = self.state().revision();
        let time = Timestamp(self.clocks().wall_ms);
        let change = Change { id: ChangeId(after.0.into()), after, time, term: None, operations };
        self.apply(apply::encode(&Command::Change(change)).into());
    }

    fn clocks(&self) -> Now {
        let monotonic_ms = self.nodes().now_ms;
        Now { wall_ms: monotonic_ms.saturating_add_signed(self.clock_error_ms), monotonic_ms }
    }

    fn apply(&mut self, data: Bytes) -> types::Revision {
        let entry = Entry { index: self.state().applied().index.0 + 1, term: self.term.0, data, ..Entry::default() };
        match self.applier.apply(&entry).unwrap() {
            apply::Effect::Outcome(types::Outcome::Committed(revision)) => revision,
            other => panic!("{other:?}"),
        }
    }
}

impl JobRunner for Arc<Mutex<Nodes>> {
    fn start(&mut self, id: u64, node: NodeId, order: Order) {
        let nodes = &mut *self.lock().unwrap();
        let parts = order.job.parts();
        let is_apart =
            |(other, job): &(NodeId, Job)| *other != node && job.parts().iter().all(|it| !parts.contains(it));
        assert!(nodes.jobs.values().all(is_apart), "a second job on a node or a part");
        assert!(order.access.as_ref().unwrap().passwords.keys().all(|it| parts.contains(it)));
        let (verb, first) = match &order.job {
            Job::Save(save) if matches!(save.method, Method::Freeze | Method::Stop) => ("save", Event::ReadyToPause),
            Job::Save(_) => ("save", Event::Copied),
            Job::SaveSwarm { .. } => ("save", saved(1, 0)),
            Job::Forget { .. } => ("forget", Event::Ended(Ok(Outcome::Done))),
            Job::Check { percent: 0, .. } => ("packs", Event::Ended(Ok(Outcome::Done))),
            Job::Trial(order) => {
                let result = if order.twin.is_some() { TrialResult::Started } else { TrialResult::Restored };
                ("try", Event::Ended(Ok(Outcome::Tried(vec![Verdict::reached(result); parts.len()]))))
            }
            _ => ("check", Event::Ended(Ok(Outcome::Done))),
        };
        let names = parts.iter().map(|it| it.as_str().trim_start_matches("volume-")).collect::<Vec<_>>().join("+");
        let text = format!("{verb} {names} on n{}", node.0);
        let fault = nodes.faults.iter().find(|(start, _)| text.starts_with(**start));
        let first = fault.map_or(first, |(_, cause)| Event::Ended(Err(Fault::new(*cause, "it has failed"))));
        let emptied = nodes.emptied.filter(|name| verb == "save" && parts.contains(&part(name)));
        let first =
            emptied.map_or(first, |name| Event::Ended(Err(Fault::new(Cause::Vanished, "empty").of_volume(name))));
        for done_bytes in (500..nodes.copy_ms).step_by(500) {
            nodes.events.push((
                nodes.now_ms + done_bytes,
                id,
                Event::Progress(Progress { done_bytes, ..Progress::default() }),
            ));
        }
        let trial_ms = if verb == "try" { nodes.trial_ms } else { 0 };
        nodes.events.push((nodes.now_ms + nodes.copy_ms + trial_ms, id, first));
        nodes.started.push(text);
        nodes.jobs.insert(id, (node, order.job.clone()));
        nodes.orders.push(order);
    }

    fn reply(&mut self, id: u64, reply: Reply) {
        let nodes = &mut *self.lock().unwrap();
        let resumed_ms = nodes.now_ms + nodes.pause_ms;
        match reply {
            Reply::Confirm => {
                let event = match nodes.next_copy.take() {
                    Some(copy) => Event::Ended(Ok(Outcome::Saved(vec![copy]))),
                    None => saved(nodes.jobs[&id].1.parts().len(), nodes.pause_ms),
                };
                nodes.events.push((nodes.now_ms + 500, id, event));
            }
            _ => nodes.events.extend([(resumed_ms, id, Event::Resumed), (resumed_ms + SECOND, id, Event::Copied)]),
        }
        nodes.replies.push(reply);
    }

    fn cancel(&mut self, id: u64) {
        let nodes = &mut *self.lock().unwrap();
        nodes.jobs.remove(&id);
        nodes.events.retain(|it| it.1 != id);
    }

    fn take_events(&mut self) -> Vec<(u64, Event)> {
        let nodes = &mut *self.lock().unwrap();
        let now_ms = nodes.now_ms;
        nodes.events.extract_if(.., |it| it.0 <= now_ms).map(|(_, id, event)| (id, event)).collect()
    }

    fn has_events(&self) -> bool {
        let nodes = self.lock().unwrap();
        nodes.events.iter().any(|it| it.0 <= nodes.now_ms)
    }
}

fn saved(count: usize, pause_ms: u64) -> Event {
    Event::Ended(Ok(Outcome::Saved(vec![GoodCopy { pause_ms, ..GoodCopy::default() }; count])))
}

pub fn part(name: &str) -> Part {
    if name == "swarm" { Part::swarm() } else { Part::of_claim(name) }
}

pub fn settings() -> BackupSettings {
    let location = Location { address: Sensitive("/backups".into()), shown: "/backups".into(), ..Location::default() };
    BackupSettings { location, key: RecoveryKey::of_file(&[b'k'; 32]), ..BackupSettings::default() }
}

/// Of the stack `s`, whose project is in `/p`. A mount is `SOURCE[:ro]`, and its target is `/at/SOURCE`.
pub fn service(name: &str, mounts: &[&str], labels: &[&str]) -> Service {
    let mount = |text: &&str| {
        let source = text.trim_end_matches(":ro");
        let kind = match source.starts_with('/') {
            true => MountKind::Bind(Default::default()),
            false => MountKind::Volume(Default::default()),
        };
        let target = format!("/at/{}", source.trim_start_matches('/'));
        let read_only = source != *text;
        Mount { kind, source: source.to_owned(), target, read_only, consistency: Default::default() }
    };
    let mut service = Service { id: record::id("service", name), ..Service::default() };
    let container = ContainerSpec { mounts: mounts.iter().map(mount).collect(), ..ContainerSpec::default() };
    let own = ["com.docker.stack.namespace=s", "com.docker.compose.project.working_dir=/p"];
    let labels = own.iter().chain(labels).map(|it| it.split_once('=').unwrap());
    service.spec.annotations.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    service.spec.annotations.name = name.to_owned();
    service.spec.mode = ServiceMode::Replicated { replicas: 1 };
    service.spec.task.runtime = Runtime::Container(Box::new(container));
    service
}
