//! The simulated swarm, and what a test can do to it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raft::eraftpb::Entry;

use super::check::Checker;
use super::node::{SimNode, state_executors};
use super::spec::{GIB, Spec};
use skep_base::history::Recorder;
use skep_base::sys::entropy::{Entropy as _, SeededEntropy};
use skep_base::types::access::Principal;
use skep_base::types::log::Command;
use skep_base::types::object::*;
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::tunnel::TunnelSettings;
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead, WorkloadWrite, WorkloadWriteRequest};
use skep_base::types::*;
use skep_consensus::apply::{self, Applier};
use skep_consensus::store::{State, Store};
use skep_manager::alerts::Alerts;
use skep_manager::control::workload;
use skep_manager::controller::absences::{AbsenceInbox, AbsenceWatch};
use skep_manager::controller::{Controller, Machine, Now};
use skep_manager::diagnosis;
use skep_manager::dispatcher::assignments::Assignments;
use skep_manager::dispatcher::status::{StatusInbox, StatusWriter};
use skep_manager::exclusive::{Renewals, Revoker};
use skep_manager::orchestrator::{EventLog, FlapCounter, audit, controllers};
use skep_manager::revisions;
use skep_manager::rollout::Rollouts;
use skep_manager::scheduler::spares::SparePlanner;
use skep_manager::term::Ended;
use skep_manager::volumes::Surveys;
use skep_transport::access::audit::Entry as AuditEntry;
use skep_transport::net::requests::Step;

mod permits;
mod sessions;

pub use permits::Permits;

/// Six heartbeat periods.
pub const DOWN_AFTER_MS: u64 = 30_000;
pub const SILENT_AFTER_MS: u64 = 8000;

type MakeController = dyn Fn() -> Box<dyn Controller>;

pub struct World {
    /// The true time, which is every monotonic clock.
    pub now_ms: u64,
    /// How far the leader's wall clock is ahead of the true time.
    pub clock_error_ms: i64,
    /// A fault for the tests of the checkers: the leader reads its wall clock in place of the monotonic one.
    pub lacks_monotonic_clock: bool,
    /// The next leaders open alerts. Their writes come minutes after a swarm has settled.
    pub has_alerts: bool,
    /// A node that is cut off is marked as silent before it is down.
    pub has_early_successors: bool,
    /// Makes one more controller for each of the next leaders, such as one whose runner the test scripts.
    pub further_controller: Option<Box<MakeController>>,
    /// What the leaders have logged about workloads.
    pub log: Arc<Mutex<Vec<String>>>,
    /// What the next leader records its events with.
    pub recorder: Recorder,
    pub random: SeededEntropy,
    /// How many proposals in a hundred are declined, and how many outcomes are lost.
    pub trouble: u64,
    pub nodes: Vec<SimNode>,
    pub checker: Checker,
    /// Log entries that controllers have written.
    pub writes: u64,
    leader: Applier,
    term: Term,
    controllers: Machine,
    /// No leader serves before this time.
    leaderless_until_ms: u64,
    statuses: StatusInbox,
    renewals: Renewals,
    surveys: Surveys,
    absences: AbsenceInbox,
    absence_watch: AbsenceWatch,
    /// When the leader next looks which nodes are present.
    round_ends_ms: u64,
    proposals: VecDeque<(u64, u64, Bytes)>,
    outcomes: Vec<(u64, u64, Ended)>,
    follower: Applier,
    follower_backlog: VecDeque<Entry>,
    assignments: Assignments<u64>,
    streams: u64,
}

impl World {
    /// A swarm of nodes `n1`, `n2`, … with 4 GiB each.
    pub fn new(seed: u64, nodes: u128) -> Self {
        // With a small ring, events are missed at times.
        let ring_bytes = if seed % 3 == 2 { 16 << 10 } else { 8 << 20 };
        let applier = || Applier::new(Arc::new(Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), ring_bytes)));
        let mut world = Self {
            now_ms: 1_800_000_000_000,
            clock_error_ms: 0,
            lacks_monotonic_clock: false,
            has_alerts: false,
            has_early_successors: false,
            further_controller: None,
            log: Arc::default(),
            recorder: Recorder::default(),
            random: SeededEntropy::new(seed),
            trouble: 0,
            nodes: Vec::new(),
            checker: Checker::default(),
            writes: 0,
            leader: applier(),
            term: Term(1),
            controllers: Machine::new(Term(1), 0, 0, Vec::new()),
            leaderless_until_ms: 0,
            statuses: StatusInbox::default(),
            renewals: Renewals::default(),
            surveys: Surveys::default(),
            absences: AbsenceInbox::default(),
            absence_watch: AbsenceWatch::default(),
            round_ends_ms: 0,
            proposals: VecDeque::new(),
            outcomes: Vec::new(),
            follower: applier(),
            follower_backlog: VecDeque::new(),
            assignments: Assignments::default(),
            streams: 0,
        };
        world.change_leader(0);
        let mut cluster = Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan);
        // The simulated nodes build no tunnels, so the swarm is one that has turned encryption off.
        TunnelSettings::mark_chosen(&mut cluster);
        world.commit(vec![Operation::Create(cluster.into())]);
        for _ in 0..nodes {
            world.add_node();
        }
        world
    }

    pub fn state(&self) -> State {
        self.leader.store().snapshot()
    }

    /// The leader's wall clock.
    pub fn wall_ms(&self) -> u64 {
        self.now_ms.saturating_add_signed(self.clock_error_ms)
    }

    fn clocks(&self) -> Now {
        let wall_ms = self.wall_ms();
        Now { wall_ms, monotonic_ms: if self.lacks_monotonic_clock { wall_ms } else { self.now_ms } }
    }

    pub fn step_clock(&mut self, by_ms: i64) {
        self.clock_error_ms += by_ms;
    }

    pub fn add_node(&mut self) {
        let number = self.nodes.len() + 1;
        let mut node = Node::new(NodeId(number as u128), Role::Worker);
        node.status = NodeStatus { state: NodeState::Ready, message: String::new(), addr: format!("10.0.0.{number}") };
        node.description =
            NodeDescription { hostname: format!("n{number}"), memory_bytes: 4 * GIB, ..Default::default() };
        node.description.update_facts(state_executors);
        node.description.state_feature_level();
        self.nodes.push(SimNode::new(node.id));
        self.commit(vec![Operation::Create(node.into())]);
    }

    /// Gives a node 4 CPUs, 3 of the resource `licence`, and the `gpu`s x and y.
    pub fn equip(&mut self, number: usize) {
        let gpu = |name: &str| GenericResource::Named { kind: "gpu".to_owned(), value: name.to_owned() };
        let licences = GenericResource::Discrete { kind: "licence".to_owned(), value: 3 };
        self.change_node(number, |node| {
            node.description.nano_cpus = 4_000_000_000;
            node.description.generic_resources = vec![licences, gpu("x"), gpu("y")];
        });
    }

    /// Nodes count from 1.
    pub fn node(&mut self, number: usize) -> &mut SimNode {
        &mut self.nodes[number - 1]
    }

    pub fn change_node(&mut self, number: usize, change: impl FnOnce(&mut Node)) {
        if let Some(mut node) = self.state().node(NodeId(number as u128)).cloned() {
            change(&mut node);
            self.commit(vec![Operation::Update(node.into())]);
        }
    }

    pub fn change_cluster(&mut self, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = self.state().cluster().unwrap().clone();
        change(&mut cluster);
        self.commit(vec![Operation::Update(cluster.into())]);
    }

    pub fn remove_node(&mut self, number: usize) {
        self.node(number).processes.clear();
        self.remove_running_node(number);
    }

    /// Does what `skep node rm --force` does to a node that is cut off.
    pub fn remove_running_node(&mut self, number: usize) {
        self.cut(number);
        self.commit(vec![Operation::Remove { kind: Kind::Node, id: ObjectId(number as u128), version: None }]);
    }

    /// Replaces all managers by one that has this `copy` of the store.
    pub fn recover(&mut self, copy: State) {
        for index in 0..self.nodes.len() {
            self.close_stream(index);
        }
        let lineage = Lineage(self.random.next_u128());
        let known = copy.revision();
        let state = copy.begin_anew(lineage, NodeId(1), "a:1", self.term, known);
        self.term = state.applied().term;
        let applier = || Applier::new(Arc::new(Store::new(state.clone(), 8 << 20)));
        self.leader = applier();
        self.follower = applier();
        self.follower_backlog.clear();
        self.proposals.clear();
        self.assignments = Assignments::default();
        self.checker.recovered();
        self.change_leader(0);
    }

    /// Some of the old leader's proposals are committed, and the others arrive in the new term.
    pub fn change_leader(&mut self, outage_ms: u64) {
        let proposals = std::mem::take(&mut self.proposals);
        let committed = self.random.below(proposals.len() as u64 + 1) as usize;
        for (.., command) in proposals.iter().take(committed) {
            self.apply(command.clone());
        }
        self.term = self.term.next();
        for (.., command) in proposals.iter().skip(committed) {
            self.apply(command.clone());
        }
        self.statuses = StatusInbox::default();
        audit::enable();
        let mut all = controllers(self.surveys.clone());
        all.push(Box::new(revisions::StackLeaseReaper::default()));
        all.push(Box::new(revisions::RevisionReaper::default()));
        all.push(Box::new(Revoker::new(self.term, self.renewals.clone())));
        all.push(Box::new(SparePlanner::default()));
        all.push(Box::new(Rollouts::new(&self.surveys, Box::new(|by, _| AuditEntry::begin(module_path!(), by, None)))));
        if self.has_alerts {
            self.absence_watch = AbsenceWatch::default();
            all.push(Box::new(FlapCounter::new(self.absences.clone(), self.recorder.clone())));
            all.push(Box::new(Alerts::default()));
        }
        all.extend(self.further_controller.as_ref().map(|make| make()));
        all.push(Box::new(StatusWriter::new(self.statuses.clone())));
        let log = self.log.clone();
        all.push(Box::new(EventLog::new(
            Box::new(move |_, line| log.lock().unwrap().push(line)),
            self.recorder.clone(),
        )));
        self.controllers = Machine::new(self.term, self.controllers.next_token(), self.random.next_u128(), all)
            .with_slice_tasks(SLICE_TASKS);
        self.leaderless_until_ms = self.now_ms + outage_ms;
        // A new leader grants every node the full time again.
        for since in self.nodes.iter_mut().flat_map(|node| &mut node.cut_since_ms) {
            *since = self.leaderless_until_ms;
        }
    }

    pub fn try_write(&mut self, write: WorkloadWrite) -> Result<(), Status> {
        self.try_write_as(Principal::DAEMON, write)
    }

    pub fn try_write_as(&mut self, by: Principal, write: WorkloadWrite) -> Result<(), Status> {
        self.try_decided(write, |state, request, now_ms| workload::decide(state, request, by, 0, now_ms))
    }

    pub fn try_decided(
        &mut self,
        write: WorkloadWrite,
        decide: impl FnOnce(&State, &WorkloadWriteRequest, u64) -> Step<()>,
    ) -> Result<(), Status> {
        let state = self.state();
        let request =
            WorkloadWriteRequest { change: ChangeId(self.random.next_u128()), after: state.revision(), write };
        match decide(&state, &request, self.wall_ms()) {
            Step::Propose(change) => {
                self.commit(change.operations);
                self.checker.specs.accepted(&request.write, &self.state());
                Ok(())
            }
            Step::Refuse(status) | Step::RefuseIfConfirmed(status) => Err(status),
            other => panic!("{other:?}"),
        }
    }

    pub fn create(&mut self, spec: &Spec) {
        self.try_write(WorkloadWrite::CreateService(spec.0.clone().into())).unwrap();
    }

    /// Creates a service as a release did that pinned no volume by default.
    pub fn create_unpinned(&mut self, spec: &Spec) {
        self.pin_by_default(false);
        self.create(spec);
        self.pin_by_default(true);
    }

    /// Does what `skep cluster update --pin-volumes` does.
    pub fn pin_by_default(&mut self, pin_volumes: bool) {
        self.commit(skep_manager::records::put(&self.state(), &ServiceDefaults { pin_volumes }).unwrap());
    }

    pub fn try_update(&mut self, spec: &Spec) -> Result<(), Status> {
        let service = spec.0.annotations.name.clone();
        self.try_write(WorkloadWrite::UpdateService { service, spec: spec.0.clone().into(), if_version: None })
    }

    pub fn update(&mut self, spec: &Spec) {
        self.try_update(spec).unwrap();
    }

    pub fn scale(&mut self, service: &str, replicas: u64) {
        self.try_write(WorkloadWrite::ScaleService { service: service.to_owned(), replicas }).unwrap();
    }

    pub fn create_secret(&mut self, name: &str) {
        let annotations = Annotations { name: name.to_owned(), ..Annotations::default() };
        let spec = SecretSpec { annotations, data: Sensitive(vec![7; 100_000]), ..SecretSpec::default() };
        self.try_write(WorkloadWrite::CreateSecret(spec.into())).unwrap();
    }

    /// An attachable network. An empty `subnet` is left to the swarm.
    pub fn try_create_network(
        &mut self,
        name: &str,
        subnet: &str,
        change: impl FnOnce(&mut NetworkSpec),
    ) -> Result<ObjectId, Status> {
        let annotations = Annotations { name: name.to_owned(), ..Annotations::default() };
        let configs = vec![IpamConfig { subnet: subnet.to_owned(), ..IpamConfig::default() }];
        let ipam = Some(Ipam { configs, ..Ipam::default() });
        let mut spec = NetworkSpec { annotations, ipam, attachable: true, ..NetworkSpec::default() };
        change(&mut spec);
        self.try_write(WorkloadWrite::CreateNetwork(spec.into()))?;
        Ok(self.state().by_name(Kind::Network, name).unwrap().object.id())
    }

    pub fn create_network(&mut self, name: &str, subnet: &str) -> ObjectId {
        self.try_create_network(name, subnet, |_| {}).unwrap()
    }

    /// Returns how many tasks move.
    pub fn rebalance(&mut self, service: &str) -> Result<usize, Status> {
        let WorkloadAnswer::Moves(moves) = self.read(&WorkloadRead::PlanRebalance(service.to_owned()))? else {
            panic!()
        };
        let tasks = moves.iter().map(|planned| planned.task).collect();
        self.try_write(WorkloadWrite::RebalanceService { service: service.to_owned(), tasks }).map(|()| moves.len())
    }

    pub fn read(&self, what: &WorkloadRead) -> Result<WorkloadAnswer, Status> {
        workload::read(&self.state(), self.wall_ms(), what)
    }

    pub fn summary(&self, service: &str) -> ServiceSummary {
        let state = self.state();
        let id = state.by_name(Kind::Service, service).unwrap().object.id();
        diagnosis::summary(self.wall_ms(), &state, state.service(id).unwrap())
    }

    pub fn why(&self, service: &str) -> Vec<String> {
        let Ok(WorkloadAnswer::Explanation(why)) = self.read(&WorkloadRead::ExplainService(service.to_owned())) else {
            panic!()
        };
        why.reasons.into_iter().map(|reason| reason.text).collect()
    }

    /// Returns the first line of `service why`.
    pub fn headline(&self, service: &str) -> String {
        match self.read(&WorkloadRead::ExplainService(service.to_owned())) {
            Ok(WorkloadAnswer::Explanation(why)) => why.summary,
            _ => panic!("{service} has no explanation"),
        }
    }

    /// The tasks of a service that the store has.
    pub fn tasks(&self, service: &str) -> Vec<Task> {
        self.state().all_tasks().filter(|task| task.service_annotations.name == service).cloned().collect()
    }

    /// The processes of a service that really run and are healthy.
    pub fn serving(&self, service: &str) -> BTreeSet<ObjectId> {
        let live =
            self.nodes.iter().flat_map(SimNode::live).filter(|process| process.status.state == TaskState::Running);
        live.filter(|process| process.task.service_annotations.name == service).map(|process| process.task.id).collect()
    }

    /// How many of them each node has.
    pub fn spread(&self, service: &str) -> Vec<usize> {
        let serving = self.serving(service);
        self.nodes.iter().map(|node| node.processes.keys().filter(|id| serving.contains(id)).count()).collect()
    }

    pub fn run(&mut self, span_ms: u64) {
        self.run_watching(span_ms, |_| {});
    }

    /// Calls `watch` after each step.
    pub fn run_watching(&mut self, span_ms: u64, mut watch: impl FnMut(&mut Self)) {
        let until_ms = self.now_ms + span_ms;
        while self.now_ms < until_ms {
            let is_busy = self.step();
            watch(self);
            let of_leader = self.controllers.next_step_in_ms(self.clocks()).map(|left_ms| self.now_ms + left_ms);
            let of_streams = self.assignments.next_deadline().map(|at| at.as_nanos().div_ceil(1_000_000));
            let of_permits = self.nodes.iter().filter_map(|node| node.permits.next_deadline(node.is_frozen));
            let of_nodes = self.nodes.iter().filter_map(SimNode::next_deadline).chain(of_permits);
            let deadlines = of_nodes.chain(of_leader).chain(of_streams);
            let idle_until_ms = deadlines.chain([self.now_ms + 500, until_ms]).min().unwrap();
            self.now_ms = if is_busy { self.now_ms + 2 } else { idle_until_ms.max(self.now_ms + 10) };
        }
    }

    /// Runs until nothing has been written for a while, and checks what must hold of a settled swarm.
    pub fn settle(&mut self) {
        self.settle_watching(|_| {});
    }

    pub fn settle_watching(&mut self, mut watch: impl FnMut(&mut Self)) {
        for _ in 0..60 {
            let before = self.writes;
            self.run_watching(15_000, &mut watch);
            if self.writes == before && self.nodes.iter().all(|node| node.next_deadline().is_none()) {
                self.checker.settled(self.wall_ms(), &self.state(), &self.nodes);
                self.change_leader(0);
                self.run(1000);
                return assert_eq!(
                    self.writes, before,
                    "promise 4: a rebuild found work that the events had not shown"
                );
            }
        }
        panic!("promise 9: the swarm does not settle");
    }

    /// A write of a person, or of the leader's other services.
    pub fn commit(&mut self, operations: Vec<Operation>) {
        let outcome = self.try_commit(operations);
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }

    pub fn try_commit(&mut self, operations: Vec<Operation>) -> Outcome {
        let id = ChangeId(self.random.next_u128());
        let after = self.leader.store().revision();
        let time = Timestamp(self.wall_ms());
        let command = apply::encode(&Command::Change(Change { id, after, time, term: None, operations }));
        self.apply(command.into())
    }

    fn apply(&mut self, command: Bytes) -> Outcome {
        let before = self.state();
        let entry = Entry { index: before.applied().index.0 + 1, term: self.term.0, data: command, ..Entry::default() };
        let apply::Effect::Outcome(outcome) = self.leader.apply(&entry).unwrap() else { panic!("it is a change") };
        self.follower_backlog.push_back(entry);
        self.checker.committed(self.now_ms, &before, &self.state());
        Checker::assigned(&before, &self.state(), &self.nodes);
        outcome
    }

    /// Returns whether something is under way.
    fn step(&mut self) -> bool {
        let has_leader = self.now_ms >= self.leaderless_until_ms;
        self.step_guards();
        if has_leader {
            self.step_leader();
            self.step_liveness();
        }
        if self.random.below(3) > 0 {
            self.catch_follower_up();
        }
        let mut is_busy = !self.proposals.is_empty() || !self.outcomes.is_empty() || !self.follower_backlog.is_empty();
        for index in 0..self.nodes.len() {
            is_busy |= self.step_node(index, has_leader);
        }
        self.checker.exclusive.ran(&self.nodes);
        is_busy
    }

    fn step_leader(&mut self) {
        self.checker.timers.leads(self.term, self.now_ms, self.clock_error_ms);
        while let Some((_, token, command)) =
            self.proposals.front().filter(|(at_ms, ..)| *at_ms <= self.now_ms).cloned()
        {
            self.proposals.pop_front();
            self.writes += 1;
            let ended = match self.apply(command) {
                Outcome::Committed(revision) => Ended::Committed(revision),
                Outcome::Refused(refusal) => Ended::Refused(refusal),
                Outcome::Forgotten => Ended::Uncertain,
            };
            self.outcomes.push((self.now_ms + self.random.below(4), token, ended));
        }
        while let Some((id, request)) = self.surveys.take_request() {
            let node = self.nodes.iter().find(|node| node.id == id && node.is_connected() && !node.is_frozen);
            let survey = node.map(|node| node.survey(&request.sources, &request.slots_to_name));
            self.surveys.reply(id, request, survey);
        }
        let now = self.clocks();
        for (_, token, ended) in self.outcomes.extract_if(.., |(at_ms, ..)| *at_ms <= self.now_ms) {
            self.controllers.ended(now, token, &ended);
        }
        for proposal in self.controllers.step(now, self.leader.store()) {
            if self.random.below(100) < self.trouble {
                let declined = Ended::Declined(Status::new(Code::ResourceExhausted, "busy"));
                self.outcomes.push((self.now_ms, proposal.token, declined));
                continue;
            }
            if self.random.below(100) < self.trouble {
                // It is committed all the same, and later than its proposer hears this.
                self.outcomes.push((self.now_ms, proposal.token, Ended::Uncertain));
            }
            self.proposals.push_back((
                self.now_ms + self.random.below(3 + 4 * self.trouble),
                proposal.token,
                proposal.command,
            ));
        }
    }

    fn catch_follower_up(&mut self) {
        self.follower.apply_all(self.follower_backlog.make_contiguous().iter(), |_, _| {}).unwrap();
        self.follower_backlog.clear();
        self.assignments.distribute_events(self.follower.store());
    }
}

/// A simulated swarm is small, so its controllers check fewer tasks in a step than real ones.
pub const SLICE_TASKS: u64 = 100;
