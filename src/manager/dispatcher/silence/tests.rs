use super::*;
use crate::dispatcher::presence::Presence;
use crate::term::Ended;
use skep_base::sys::entropy::SeededEntropy;
use skep_base::types::object::{ServiceMode, UpdateConfig, UpdateOrder};
use skep_base::types::{Lineage, Object, ObjectId, Outcome, Position, Term};

/// A swarm of the nodes 1, 2, … on a virtual clock. Node 1 is the leader, and node N has the address 10.0.0.N.
struct Bench {
    state: State,
    sessions: SessionTable,
    schedule: ProbeSchedule,
    loops: Vec<Box<dyn LeaderLoop>>,
    now_ms: u64,
    reachable: Vec<NodeId>,
    /// The nodes whose daemon the leader hears.
    heard: Vec<u8>,
    /// The nodes whose machine answers.
    answering: Vec<u8>,
    /// How many probes in a hundred get no answer.
    loss: u64,
    random: SeededEntropy,
}

fn ip(number: u8) -> IpAddr {
    [10, 0, 0, number].into()
}

impl Bench {
    fn new(nodes: u8) -> Self {
        let mut bench = Self {
            state: State::bootstrap(Lineage(1), NodeId(1), "10.0.0.1:4242"),
            sessions: SessionTable::default(),
            schedule: ProbeSchedule::default(),
            loops: Vec::new(),
            now_ms: 1_800_000_000_000,
            reachable: vec![NodeId(1)],
            heard: (1..=nodes).collect(),
            answering: (1..=nodes).collect(),
            loss: 0,
            random: SeededEntropy::new(1),
        };
        for number in 1..=nodes {
            let mut node = Node::new(NodeId(number.into()), if number == 1 { Role::Manager } else { Role::Worker });
            node.status.state = NodeState::Ready;
            node.status.addr = ip(number).to_string();
            bench.apply(vec![Operation::Create(node.into())]);
        }
        bench.schedule.set_targets(&(2..=nodes).map(|number| (ip(number), 1)).collect());
        bench.switch(true);
        bench.begin_term();
        bench
    }

    fn begin_term(&mut self) {
        let presence = Presence::new(self.sessions.clone());
        self.loops = vec![Box::new(presence), Box::new(SilenceWatch::new(self.sessions.clone()))];
    }

    fn switch(&mut self, early_successors: bool) {
        self.apply(records::put_admitted(&self.state, &FailoverSettings { early_successors }));
    }

    fn add_start_first_service(&mut self) {
        let mut service = Service { id: ObjectId(100), ..Service::default() };
        service.spec.annotations.name = "web".to_owned();
        service.spec.mode = ServiceMode::Replicated { replicas: 1 };
        service.spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
        assert!(changes_heartbeats(Changed::Service { old: None, new: Some(&service) }));
        assert!(!changes_heartbeats(Changed::Service { old: Some(&service), new: Some(&service) }));
        self.apply(vec![Operation::Create(service.into())]);
    }

    fn apply(&mut self, operations: Vec<Operation>) {
        let index = self.state.applied().index.next();
        self.state.advance(Position { term: Term(1), index });
        let after = self.state.revision();
        let id = ChangeId(u128::from(after.0) + 1);
        let change = Change { id, after, time: Timestamp(self.now_ms), term: None, operations };
        let (outcome, _) = self.state.apply_change(change, Term(1));
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }

    fn lose_power(&mut self, numbers: &[u8]) {
        self.heard.retain(|number| !numbers.contains(number));
        self.answering.retain(|number| !numbers.contains(number));
    }

    fn tick(&mut self) {
        for probe in self.schedule.tick() {
            let answers = self.answering.iter().any(|number| ip(*number) == probe.address.ip());
            if answers && self.random.below(100) >= self.loss {
                self.schedule.on_answer(probe.address.ip());
            }
        }
        self.now_ms += TICK.as_millis() as u64;
        self.sessions.set_silences(Some(self.schedule.silences()));
        self.sessions.vouch(NodeId(1), self.heard.iter().map(|number| NodeId((*number).into())).collect());
        let mut loops = std::mem::take(&mut self.loops);
        for each in &mut loops {
            let event = Event::Look { state: &self.state, here: NodeId(1), reachable: &self.reachable };
            for effect in each.step(self.now_ms, event) {
                let Effect::Propose { token, change } = effect else { panic!("{effect:?}") };
                self.apply(change.operations);
                let result = Ended::Committed(self.state.revision());
                assert_eq!(each.step(self.now_ms, Event::Outcome { token, result }), []);
            }
        }
        self.loops = loops;
    }

    /// Lets time pass. Returns each change of a node's state, with the whole seconds that had passed by then.
    fn run(&mut self, seconds: u64) -> Vec<(u64, u128, &'static str)> {
        let began_ms = self.now_ms;
        let mut changes = Vec::new();
        while self.now_ms < began_ms + 1000 * seconds {
            let before = self.state.clone();
            self.tick();
            for node in self.state.nodes() {
                if word(node) != word(before.node(node.id).unwrap()) {
                    changes.push(((self.now_ms - began_ms) / 1000, node.id.0, word(node)));
                }
            }
        }
        changes
    }

    fn marks(&mut self, seconds: u64) -> Vec<u128> {
        self.run(seconds).into_iter().filter(|change| change.2 == "silent").map(|change| change.1).collect()
    }
}

fn word(node: &Node) -> &'static str {
    match node.status.state {
        NodeState::Down => "down",
        _ if node.is_silent() => "silent",
        _ => "ready",
    }
}

#[test]
fn a_machine_without_power_is_silent_within_eight_seconds_and_down_no_sooner_or_later_for_that() {
    for seconds_before in 10..20 {
        let [on, off] = [true, false].map(|is_on| {
            let mut bench = Bench::new(3);
            bench.switch(is_on);
            bench.run(seconds_before);
            bench.lose_power(&[3]);
            let changes = bench.run(60);
            assert!(!bench.state.node(NodeId(3)).unwrap().description.is_silent());
            changes
        });
        assert!(matches!(on[..], [(6 | 7, 3, "silent"), (30..=45, 3, "down")]), "{on:?}");
        assert_eq!(off, on[1..]);
    }
}

#[test]
fn a_stopped_daemon_is_never_silent_even_with_a_fifth_of_the_packets_lost_in_each_direction() {
    let mut bench = Bench::new(3);
    bench.loss = 36;
    bench.run(60);
    for _ in 0..100 {
        bench.heard = vec![1];
        assert_eq!(bench.run(25), []);
        bench.heard = vec![1, 2, 3];
        assert_eq!(bench.run(10), []);
    }
}

#[test]
fn a_machine_whose_firewall_drops_the_probes_is_never_silent() {
    for seconds_without_firewall in [0, 10] {
        let mut bench = Bench::new(3);
        bench.run(seconds_without_firewall);
        bench.answering = vec![1, 2];
        assert_eq!(bench.run(70), []);
        bench.heard = vec![1, 2];
        assert_eq!(bench.run(25), []);
    }
}

#[test]
fn the_mark_stays_until_the_daemon_is_heard_or_the_feature_is_turned_off() {
    let ends: [fn(&mut Bench); 2] = [|bench| bench.heard.push(3), |bench| bench.switch(false)];
    for end in ends {
        let mut bench = Bench::new(3);
        bench.run(10);
        bench.lose_power(&[3]);
        assert_eq!(bench.marks(10), [3]);
        bench.answering.push(3);
        bench.begin_term();
        assert_eq!(bench.run(10), []);
        end(&mut bench);
        assert_eq!(bench.run(10), [(0, 3, "ready")]);
    }
}

#[test]
fn a_new_leader_goes_on_counting_and_waits_only_until_the_other_managers_have_vouched() {
    for (vouched_for, expected) in [(vec![], vec![3]), (vec![NodeId(3)], vec![])] {
        let mut bench = Bench::new(3);
        bench.run(10);
        bench.lose_power(&[3]);
        bench.run(2);
        bench.begin_term();
        bench.reachable.push(NodeId(2));
        assert_eq!(bench.run(7), []);
        bench.sessions.vouch(NodeId(2), vouched_for);
        assert_eq!(bench.marks(1), expected);
    }
}

#[test]
fn a_leader_that_loses_most_machines_or_very_many_marks_none() {
    for (nodes, lost, marked) in [(2, 1, 1), (3, 2, 0), (5, 2, 2), (5, 3, 0), (40, 16, 16), (40, 17, 0)] {
        let mut bench = Bench::new(nodes);
        // The losses put the machines' probes out of step.
        bench.loss = 20;
        bench.run(60);
        bench.loss = 0;
        bench.lose_power(&(2..2 + lost).collect::<Vec<u8>>());
        assert_eq!(bench.marks(25).len(), marked, "{lost} of {nodes}");
    }
}

#[test]
fn a_machine_gets_tcp_probes_only_after_an_echo_was_not_answered() {
    let mut schedule = ProbeSchedule::default();
    schedule.set_targets(&[(ip(2), 1)].into());
    schedule.on_answer(ip(2));
    let probes: Vec<bool> = (0..10).flat_map(|_| schedule.tick()).map(|probe| probe.needs_tcp).collect();
    assert_eq!(probes, [false, true, true]);
}

#[test]
fn only_a_worker_with_a_choice_of_managers_is_told_a_shorter_period() {
    let mut bench = Bench::new(3);
    let periods = |bench: &Bench| [1, 3].map(|id| heartbeat_of(&bench.state, NodeId(id)).as_millis());
    assert_eq!(periods(&bench), [5000, 5000]);
    let promoted = Node { role: Role::Manager, ..bench.state.node(NodeId(2)).unwrap().clone() };
    bench.apply(vec![Operation::Update(promoted.into())]);
    assert_eq!(periods(&bench), [5000, 5000], "no service could get an early successor");
    bench.add_start_first_service();
    assert_eq!(periods(&bench), [5000, 2500]);
    let Object::Cluster(mut cluster) = skep_consensus::store::samples::cluster() else { panic!("it is a cluster") };
    cluster.spec.heartbeat_period_ms = 600_000;
    let mut slow = Bench::new(3);
    slow.add_start_first_service();
    let promoted = Node { role: Role::Manager, ..slow.state.node(NodeId(2)).unwrap().clone() };
    slow.apply(vec![Operation::Update(promoted.into()), Operation::Create(Object::Cluster(cluster))]);
    assert_eq!(periods(&slow), [5000, 300_000], "a long period is only for workers");
    assert_eq!(targets(&slow.state, NodeId(1)), Targets::new());
    bench.switch(false);
    assert_eq!(periods(&bench), [5000, 5000]);
}
