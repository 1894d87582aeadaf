//! The simulated swarm, and what a test can do to it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raft::eraftpb::Entry;

use super::check::Checker;
use super::node::{EXECUTORS, SimNode};
use super::spec::{GIB, Spec};
use crate::apply::{self, Applier};
use crate::control::workload;
use crate::controller::{Machine, Now};
use crate::dispatcher::assignments::Assignments;
use crate::dispatcher::status::{StatusInbox, StatusWriter};
use crate::net::requests::Step;
use crate::orchestrator::{EventLog, controllers, progress};
use crate::store::{State, Store};
use crate::sys::entropy::{Entropy as _, SeededEntropy};
use crate::sys::time::Instant;
use crate::tasks::LeaseRequest;
use crate::term::Ended;
use crate::types::log::Command;
use crate::types::object::*;
use crate::types::workload::ServiceSummary;
use crate::types::workload::wire::{WorkloadAnswer, WorkloadRead, WorkloadWrite, WorkloadWriteRequest};
use crate::types::*;

/// Six heartbeat periods.
pub const DOWN_AFTER_MS: u64 = 30_000;

pub struct World {
    /// The true time, which is every monotonic clock.
    pub now_ms: u64,
    /// How far the leader's wall clock is ahead of the true time.
    pub clock_error_ms: i64,
    /// What the leaders have logged about workloads.
    pub log: Arc<Mutex<Vec<String>>>,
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
            log: Arc::default(),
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
            proposals: VecDeque::new(),
            outcomes: Vec::new(),
            follower: applier(),
            follower_backlog: VecDeque::new(),
            assignments: Assignments::default(),
            streams: 0,
        };
        world.change_leader(0);
        world.commit(vec![Operation::Create(Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan).into())]);
        (0..nodes).for_each(|_| world.add_node());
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
        Now { wall_ms: self.wall_ms(), monotonic_ms: self.now_ms }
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
        EXECUTORS.into_iter().for_each(|executor| node.description.add_executor(executor, None));
        self.nodes.push(SimNode::new(node.id));
        self.commit(vec![Operation::Create(node.into())]);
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

    pub fn remove_node(&mut self, number: usize) {
        self.cut(number);
        self.node(number).processes.clear();
        self.commit(vec![Operation::Remove { kind: Kind::Node, id: ObjectId(number as u128), version: None }]);
    }

    pub fn cut(&mut self, number: usize) {
        let now_ms = self.now_ms;
        self.node(number).cut_since_ms.get_or_insert(now_ms);
        self.close_stream(number - 1);
    }

    pub fn reconnect(&mut self, number: usize) {
        if self.state().node(NodeId(number as u128)).is_some() {
            self.node(number).cut_since_ms = None;
        }
    }

    pub fn restart_daemon(&mut self, number: usize) {
        self.close_stream(number - 1);
        self.node(number).restart_daemon();
    }

    /// The executors keep their records, and report what the reboot has ended.
    pub fn reboot(&mut self, number: usize) {
        let now_ms = self.now_ms;
        self.node(number).end_by_reboot(now_ms);
        self.restart_daemon(number);
    }

    /// The node loses its processes, and its records of them.
    pub fn wipe(&mut self, number: usize) {
        self.node(number).processes.clear();
        self.restart_daemon(number);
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
        let mut all = controllers();
        all.push(Box::new(StatusWriter::new(self.statuses.clone())));
        let log = self.log.clone();
        all.push(Box::new(EventLog::new(Box::new(move |_, line| log.lock().unwrap().push(line)))));
        self.controllers = Machine::new(self.term, self.controllers.next_token(), self.random.next_u128(), all);
        self.leaderless_until_ms = self.now_ms + outage_ms;
        // A new leader grants every node the full time again.
        self.nodes
            .iter_mut()
            .flat_map(|node| &mut node.cut_since_ms)
            .for_each(|since| *since = self.leaderless_until_ms);
    }

    pub fn try_write(&mut self, write: WorkloadWrite) -> Result<(), Status> {
        let state = self.state();
        let request =
            WorkloadWriteRequest { change: ChangeId(self.random.next_u128()), after: state.revision(), write };
        match workload::decide::<()>(&state, &request, 0, self.wall_ms(), Vec::new) {
            Step::Propose(change) => {
                self.commit(change.operations);
                Ok(())
            }
            Step::Refuse(status) | Step::RefuseIfConfirmed(status) => Err(status),
            other => panic!("{other:?}"),
        }
    }

    pub fn create(&mut self, spec: &Spec) {
        self.try_write(WorkloadWrite::CreateService(spec.0.clone().into())).unwrap();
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
        progress::summary(self.wall_ms(), &state, state.service(id).unwrap())
    }

    pub fn why(&self, service: &str) -> Vec<String> {
        let Ok(WorkloadAnswer::Explanation(why)) = self.read(&WorkloadRead::ExplainService(service.to_owned())) else {
            panic!()
        };
        why.reasons.into_iter().map(|reason| reason.text).collect()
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
            let deadlines = self.nodes.iter().filter_map(SimNode::next_deadline).chain(of_leader);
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
                self.checker.settled(self.now_ms, &self.state(), &self.nodes);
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
        let (id, after, time) =
            (ChangeId(self.random.next_u128()), self.leader.store().revision(), Timestamp(self.wall_ms()));
        let command = apply::encode(&Command::Change(Change { id, after, time, term: None, operations }));
        self.apply(command.into())
    }

    fn apply(&mut self, command: Bytes) -> Outcome {
        let before = self.state();
        let entry = Entry { index: before.applied().index.0 + 1, term: self.term.0, data: command, ..Entry::default() };
        let apply::Effect::Outcome(outcome) = self.leader.apply(&entry).unwrap() else { panic!("it is a change") };
        self.follower_backlog.push_back(entry);
        self.checker.committed(&before, &self.state());
        outcome
    }

    /// Returns whether something is under way.
    fn step(&mut self) -> bool {
        let has_leader = self.now_ms >= self.leaderless_until_ms;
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
        is_busy
    }

    fn step_leader(&mut self) {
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

    fn step_liveness(&mut self) {
        let state = self.state();
        for number in 1..=self.nodes.len() {
            let Some(stored) = state.node(NodeId(number as u128)) else { continue };
            let state = match self.nodes[number - 1].cut_since_ms {
                None => NodeState::Ready,
                Some(since_ms) if since_ms + DOWN_AFTER_MS <= self.now_ms => NodeState::Down,
                Some(_) => continue,
            };
            if stored.status.state != state {
                self.node(number).processes.values_mut().for_each(|process| process.was_given_up = true);
                self.change_node(number, |node| node.status.state = state);
            }
        }
    }

    fn catch_follower_up(&mut self) {
        self.follower.apply_all(self.follower_backlog.make_contiguous().iter(), |_, _| {}).unwrap();
        self.follower_backlog.clear();
        self.assignments.route_events(self.follower.store());
    }

    fn step_node(&mut self, index: usize, has_leader: bool) -> bool {
        let id = self.nodes[index].id;
        if self.nodes[index].stream.is_none() && self.nodes[index].cut_since_ms.is_none() && has_leader {
            // The linearizable read.
            self.catch_follower_up();
            self.streams += 1;
            self.assignments.open(self.streams, id, self.follower.store());
            self.nodes[index].machine.connected();
            self.nodes[index].stream = Some((self.streams, Vec::new()));
            self.nodes[index].is_woken = true;
        }
        let mut is_busy = self.deliver_assignments(index);
        for task in self.nodes[index].run(self.now_ms) {
            self.checker.started(&task, &self.state(), &self.nodes);
            is_busy = true;
        }
        self.checker.routed(&self.nodes[index]);
        let now = Instant::from_nanos(self.now_ms * 1_000_000);
        is_busy |= has_leader && self.serve_lease(index, now);
        while self.nodes[index].stream.is_some()
            && let Some(report) = self.nodes[index].machine.take_report(now)
        {
            if has_leader && self.random.below(100) >= self.trouble {
                self.statuses.accept(&self.state(), NodeId(1), id, report).unwrap();
                is_busy = true;
            }
        }
        is_busy
    }

    /// Returns whether the node asked for anything.
    fn serve_lease(&mut self, index: usize, now: Instant) -> bool {
        let (id, Some((key, _))) = (self.nodes[index].id, &self.nodes[index].stream) else { return false };
        let key = *key;
        match self.nodes[index].machine.take_lease_request(now) {
            Some(LeaseRequest::Grant(request)) => {
                let is_up = self.state().node(id).is_some_and(|node| node.status.state != NodeState::Down);
                self.nodes[index].machine.lease_answered(request, is_up);
            }
            Some(LeaseRequest::Confirm(request)) => {
                // The linearizable read.
                self.catch_follower_up();
                self.assignments.confirm(id, |stream| stream == key, request, self.follower.store());
            }
            None => return false,
        }
        true
    }

    /// A stream is pulled only after the dispatcher has said that it has something.
    fn deliver_assignments(&mut self, index: usize) -> bool {
        let woken = self.assignments.take_woken();
        self.nodes
            .iter_mut()
            .for_each(|node| node.is_woken |= node.stream.as_ref().is_some_and(|(key, _)| woken.contains(key)));
        let node = &mut self.nodes[index];
        let Some((key, _)) = node.stream.as_ref().filter(|_| node.is_woken) else { return false };
        let room = 1 + self.random.below(100_000) as usize;
        let part = self.assignments.pull(*key, &self.follower.store().snapshot(), room);
        node.is_woken = part.is_some();
        for record in node.receive(&part.unwrap_or_default()) {
            self.checker.sent(node.id, &record);
            node.machine.assignment(record).unwrap();
        }
        node.is_woken
    }

    fn close_stream(&mut self, index: usize) {
        if let Some((key, _)) = self.nodes[index].stream.take() {
            self.assignments.close(key);
        }
    }
}
