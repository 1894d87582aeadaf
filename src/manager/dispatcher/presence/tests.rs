use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::*;
use crate::dispatcher::attendance::VouchSchedule;
use crate::term::Ended;
use skep_base::sys::time::Instant;
use skep_base::types::{Lineage, MemberChange, Outcome, Position, RaftId, Role, Term};
use skep_consensus::store::Store;

const ROUND_MS: u64 = VOUCH.as_millis() as u64;

/// A leader with a manager and a few workers; time goes on by rounds.
struct Bench {
    state: State,
    attendance: SessionTable,
    presence: Presence,
    now_ms: u64,
    reachable: Vec<NodeId>,
}

impl Bench {
    fn new(workers: u128) -> Self {
        let attendance = SessionTable::default();
        let state = State::bootstrap(Lineage(1), NodeId(1), "10.0.0.1:4242");
        let presence = Presence::new(attendance.clone());
        let mut bench = Self { state, attendance, presence, now_ms: 1_800_000_000_000, reachable: vec![NodeId(1)] };
        let node = |id: u128, role| {
            let mut node = Node::new(NodeId(id), role);
            node.status.state = NodeState::Ready;
            node.description.hostname = format!("n{id}");
            Operation::Create(Object::Node(Box::new(node)))
        };
        let workers = (10..10 + workers).map(|id| node(id, Role::Worker));
        bench.apply(std::iter::once(node(1, Role::Manager)).chain(workers).collect(), 1);
        bench
    }

    fn apply(&mut self, operations: Vec<Operation>, id: u128) {
        let index = self.state.applied().index.next();
        self.state.advance(Position { term: Term(1), index });
        let change = Change {
            id: ChangeId(id),
            after: self.state.revision(),
            time: Timestamp(self.now_ms),
            term: None,
            operations,
        };
        let (outcome, _) = self.state.apply_change(change, Term(1));
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }

    /// Lets a round pass in which managers vouch for these; what was written down, also half a period later.
    fn round(&mut self, there: &[u128]) -> Vec<(u128, NodeState)> {
        self.attendance.vouch(NodeId(1), there.iter().map(|id| NodeId(*id)).collect());
        self.now_ms += ROUND_MS;
        let mut written = self.look();
        if self.presence.silent_until_ms.is_some() {
            self.now_ms += ROUND_MS / 2;
            written.append(&mut self.look());
        }
        written
    }

    /// Rounds in which nobody is vouched for, until something is written down. Returns how long that took.
    fn silence(&mut self) -> Duration {
        let began_ms = self.now_ms;
        assert!((0..1000).any(|_| !self.round(&[]).is_empty()));
        Duration::from_millis(self.now_ms - began_ms)
    }

    /// Up to the end of the last round that a node may miss.
    fn miss_all_rounds(&mut self) {
        self.look();
        for _ in 0..MISSED {
            self.attendance.vouch(NodeId(1), Vec::new());
            self.now_ms += ROUND_MS;
            assert_eq!(self.look(), []);
        }
    }

    fn set_node(&mut self, id: u128, change: impl FnOnce(&mut Node)) {
        let mut node = self.state.node(NodeId(id)).expect("the bench has it").clone();
        change(&mut node);
        self.apply(vec![Operation::Update(node.into())], 1000 + u128::from(self.state.revision().0));
    }

    fn store(&self) -> Store {
        Store::new(self.state.clone(), 1 << 16)
    }

    fn grants_lease(&self, id: u128) -> bool {
        self.attendance.grant_lease(&self.store(), NodeId(id)).is_ok()
    }

    fn look(&mut self) -> Vec<(u128, NodeState)> {
        let event = Event::Look { state: &self.state, here: NodeId(1), reachable: &self.reachable };
        let mut written = Vec::new();
        for effect in self.presence.step(self.now_ms, event) {
            let Effect::Propose { token, change } = effect else { panic!("{effect:?}") };
            for operation in &change.operations {
                let Operation::Update(Object::Node(node)) = operation else { panic!("{operation:?}") };
                written.push((node.id.0, node.status.state));
            }
            self.apply(change.operations, change.id.0);
            let result = Ended::Committed(self.state.revision());
            assert_eq!(self.presence.step(self.now_ms, Event::Outcome { token, result }), []);
        }
        written
    }
}

#[test]
fn a_worker_that_nobody_vouches_for_is_down_and_ready_when_it_is_back() {
    let mut bench = Bench::new(2);
    assert_eq!(bench.look(), []);
    for _ in 1..MISSED {
        assert_eq!(bench.round(&[10]), []);
    }
    assert_eq!(bench.round(&[10]), [(11, NodeState::Down)]);
    for _ in 0..9 {
        assert_eq!(bench.round(&[10]), []);
    }
    assert_eq!(bench.round(&[10, 11]), [(11, NodeState::Ready)]);
    // A word now and then is enough.
    for round in 0..20 {
        let there: &[u128] = if round % MISSED == 0 { &[10, 11] } else { &[] };
        assert_eq!(bench.round(there), [], "{round}");
    }
}

#[test]
fn two_machines_with_one_certificate_are_told_apart_from_one_that_moved() {
    let mut bench = Bench::new(2);
    let message = |bench: &Bench| match bench.state.get(Kind::Node, NodeId(10).into()).map(|stored| &stored.object) {
        Some(Object::Node(node)) => node.status.message.clone(),
        other => panic!("{other:?}"),
    };
    bench.look();
    // One manager has both sessions, or each of two has one.
    for round in 1..SHARED {
        assert_eq!(bench.round(&[10, 11, 10]), [], "{round}");
    }
    assert_eq!(bench.round(&[10, 11]), []);
    bench.reachable.push(NodeId(2));
    let mut written = Vec::new();
    for _ in 0..SHARED {
        bench.attendance.vouch(NodeId(2), vec![NodeId(10)]);
        written.extend(bench.round(&[10, 11]));
    }
    assert_eq!(written, [(10, NodeState::Ready)]);
    assert_eq!(message(&bench), TWO_MACHINES);
    // It stays written as long as it is so, and no longer.
    bench.attendance.vouch(NodeId(2), vec![NodeId(10)]);
    assert_eq!(bench.round(&[10]), []);
    bench.attendance.vouch(NodeId(2), vec![NodeId(11)]);
    assert_eq!(bench.round(&[10]), [(10, NodeState::Ready)]);
    assert_eq!(message(&bench), "");
}

#[test]
fn clock_steps_and_extra_passes_mark_no_node_down() {
    let mut bench = Bench::new(1);
    bench.look();
    for _ in 0..50 {
        bench.now_ms += 10;
        assert_eq!(bench.look(), []);
    }
    bench.attendance.vouch(NodeId(1), Vec::new());
    bench.now_ms += 3_600_000;
    assert_eq!(bench.look(), []);
    bench.now_ms -= 7_200_000;
    assert_eq!(bench.look(), []);
    // The jump ended one round before its time.
    for _ in 2..MISSED {
        assert_eq!(bench.round(&[]).len(), 0);
        assert!(bench.presence.next_deadline().is_some_and(|at| at <= bench.now_ms + ROUND_MS));
    }
}

#[test]
fn no_node_is_down_until_every_reachable_manager_has_reported() {
    let mut bench = Bench::new(1);
    bench.reachable.push(NodeId(2));
    bench.look();
    for _ in 0..50 {
        assert_eq!(bench.round(&[]), []);
    }
    for _ in 1..MISSED {
        bench.attendance.vouch(NodeId(2), Vec::new());
        assert_eq!(bench.round(&[]), []);
    }
    bench.reachable.pop();
    assert_eq!(bench.round(&[]), [(10, NodeState::Down)]);
}

#[test]
fn state_changes_of_many_nodes_are_written_without_pauses() {
    let many = MAX_UNDER_WAY as u128 * 3 + 1;
    let mut bench = Bench::new(many);
    bench.look();
    for there in [&[][..], &(10..10 + many).collect::<Vec<_>>()] {
        let mut written = Vec::new();
        while written.is_empty() {
            written = bench.round(there);
        }
        while bench.presence.next_deadline() == Some(0) {
            written.append(&mut bench.look());
        }
        assert_eq!(written.len() as u128, many);
    }
}

#[test]
fn without_workers_there_are_no_rounds() {
    let mut bench = Bench::new(0);
    assert!(bench.presence.concerns(Kind::Node));
    assert_eq!((bench.look(), bench.presence.next_deadline()), (vec![], None));
}

#[test]
fn a_node_is_here_until_its_last_session_ends() {
    let attendance = SessionTable::default();
    let first = attendance.enter(NodeId(7));
    let second = attendance.enter(NodeId(7));
    assert_eq!(attendance.here(), [NodeId(7), NodeId(7)]);
    drop(first);
    assert_eq!(attendance.here(), [NodeId(7)]);
    drop(second);
    assert_eq!(attendance.here(), []);
}

#[test]
fn a_node_that_returns_as_its_last_round_ends_stays_ready() {
    let mut bench = Bench::new(2);
    bench.miss_all_rounds();
    bench.attendance.vouch(NodeId(2), vec![NodeId(10)]);
    bench.now_ms += ROUND_MS / 2;
    assert_eq!(bench.look(), [(11, NodeState::Down)]);
}

#[test]
fn a_manager_vouches_as_soon_as_a_node_comes_or_goes() {
    let mut schedule = VouchSchedule::default();
    let mut check = |seconds, here: &[u128]| {
        let now = Instant::default() + Duration::from_secs(seconds);
        let word = schedule.check(now, VOUCH, here.iter().copied().map(NodeId).collect());
        assert!(schedule.next_check(VOUCH) <= now + VOUCH / 5);
        word.map(|nodes| nodes.iter().map(|node| node.0).collect::<Vec<_>>())
    };
    assert_eq!(check(0, &[]), Some(vec![]));
    assert_eq!(check(1, &[]), None);
    assert_eq!(check(2, &[7]), Some(vec![7]));
    assert_eq!(check(3, &[]), Some(vec![7]), "its silence begins now");
    assert_eq!(check(4, &[]), Some(vec![]));
    assert_eq!(check(7, &[]), None);
    assert_eq!(check(8, &[]), Some(vec![]));
    assert_eq!(check(9, &[7]), Some(vec![7]));
    assert_eq!(check(99, &[]), Some(vec![]), "this manager was frozen");
}

#[test]
fn a_manager_that_only_the_other_managers_reach_is_neither_down_nor_two_machines() {
    let mut bench = Bench::new(1);
    let join = MemberChange::AddLearner { raft_id: RaftId(2), node_id: NodeId(10), addr: "b:1".to_owned() };
    assert!(bench.state.apply_member_change(&join));
    bench.look();
    for _ in 0..2 * SHARED {
        for manager in 2..4 {
            bench.attendance.vouch(NodeId(manager), vec![NodeId(10)]);
        }
        assert_eq!(bench.round(&[]), []);
    }
}

#[test]
fn a_node_gets_a_lease_or_is_marked_down_and_never_both() {
    let mut bench = Bench::new(2);
    bench.miss_all_rounds();
    assert!(bench.grants_lease(10));
    let event = Event::Look { state: &bench.state, here: NodeId(1), reachable: &bench.reachable };
    let effects = bench.presence.step(bench.now_ms + ROUND_MS / 2, event);
    let [Effect::Propose { token, change }] = &effects[..] else { panic!("{effects:?}") };
    assert!(!bench.grants_lease(11), "the change is in flight");
    bench.apply(change.operations.clone(), 2);
    bench.presence.step(bench.now_ms, Event::Outcome { token: *token, result: Ended::Done });
    assert!(bench.grants_lease(10) && !bench.grants_lease(11));
    let attendance = bench.attendance.clone();
    let store = bench.store();
    drop(bench);
    assert!(attendance.grant_lease(&store, NodeId(10)).is_err(), "the term has ended");
}

#[test]
fn a_lease_outlasts_a_short_heartbeat_period_and_a_change_of_leader() {
    use skep_base::types::object::Profile;

    let long = Duration::from_secs(15);
    let swarms = [(Profile::Lan, LEASE), (Profile::Wan, long), (Profile::Sdcard, long)];
    for ((profile, length), is_new_leader) in swarms.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut bench = Bench::new(1);
        let Object::Cluster(mut cluster) = skep_consensus::store::samples::cluster() else { panic!("it is a cluster") };
        cluster.spec.heartbeat_period_ms = 100;
        cluster.spec.raft.profile = profile;
        bench.apply(vec![Operation::Create(Object::Cluster(cluster))], 2);
        bench.look();
        bench.round(&[10]);
        assert!(bench.grants_lease(10));
        let granted_ms = bench.now_ms;
        if is_new_leader {
            bench.attendance = SessionTable::default();
            bench.presence = Presence::new(bench.attendance.clone());
        }
        while bench.look().is_empty() {
            bench.attendance.vouch(NodeId(1), Vec::new());
            bench.now_ms += 50;
            assert!(bench.now_ms < granted_ms + length.as_millis() as u64 + 1000);
        }
        assert!(Duration::from_millis(bench.now_ms - granted_ms) >= length);
    }
}

#[test]
fn after_a_recovery_a_worker_is_awaited_for_as_long_as_it_keeps_connecting() {
    let awaiting = || {
        let mut bench = Bench::new(1);
        bench.set_node(10, |node| Node::AWAITED.clone_into(&mut node.status.message));
        bench.look();
        bench
    };
    assert!((RECOVERY_GRACE..RECOVERY_GRACE + 2 * VOUCH).contains(&awaiting().silence()));

    let mut bench = awaiting();
    for round in 0..200 {
        if round % 20 == 0 {
            bench.attendance.connected(&bench.store(), NodeId(10));
        }
        assert_eq!(bench.round(&[]), []);
    }
    // With a session it is a node like any other.
    bench.attendance.connected(&bench.store(), NodeId(10));
    assert_eq!(bench.round(&[10]), [(10, NodeState::Ready)]);
    assert!(bench.silence() < (MISSED + 1) * VOUCH);
}

#[test]
fn steps_of_the_wall_clock_neither_hasten_nor_delay_a_node_going_down() {
    for step_ms in [0, 3_600_000, -3_600_000] {
        let Bench { state, attendance, presence, now_ms: mut wall_ms, reachable } = Bench::new(1);
        let seconds = Arc::new(AtomicU64::new(0));
        let clock = || Instant::default() + Duration::from_secs(seconds.load(Relaxed));
        let mut presence = MonotonicPresence::new(presence, clock);
        let effects = loop {
            attendance.vouch(NodeId(1), Vec::new());
            let effects = presence.step(wall_ms, Event::Look { state: &state, here: NodeId(1), reachable: &reachable });
            if !effects.is_empty() {
                break effects;
            }
            assert!(presence.next_deadline().is_some_and(|at| (wall_ms..=wall_ms + ROUND_MS + 1).contains(&at)));
            assert!(seconds.fetch_add(1, Relaxed) < 100);
            wall_ms = wall_ms.saturating_add_signed(1000 + step_ms);
        };
        assert!(matches!(&effects[..], [Effect::Propose { change, .. }] if change.time == Timestamp(wall_ms)));
        assert_eq!(seconds.load(Relaxed), 33);
    }
}

#[test]
fn each_node_that_goes_or_returns_is_logged_once_and_a_rack_in_one_line() {
    let mut bench = Bench::new(300);
    let mut transitions = Transitions::default();
    let mut check = |nodes: std::ops::Range<u128>, state| {
        for id in nodes {
            bench.set_node(id, |node| node.status.state = state);
        }
        transitions.take(&bench.state).into_iter().map(|(_, line)| line).collect::<Vec<_>>()
    };
    assert!(check(10..11, NodeState::Down).is_empty(), "the former leader has logged it");
    assert_eq!(check(11..12, NodeState::Down), [format!("node n11 ({}) is down", NodeId(11))]);
    assert_eq!(check(10..11, NodeState::Ready), [format!("node n10 ({}) is ready again", NodeId(10))]);
    assert!(check(0..0, NodeState::Down).is_empty());
    let lines = check(12..310, NodeState::Down);
    assert!(matches!(&lines[..], [line] if line.starts_with("298 nodes are down: n12, n13")), "{lines:?}");
}

#[test]
fn a_mass_reconnection_delays_marking_nodes_down_for_a_bounded_time() {
    let first_loss = |returning_rounds: u32| {
        let mut bench = Bench::new(CROWD as u128 * u128::from(returning_rounds) + 1);
        bench.look();
        (1..100).find(|round: &u32| {
            let there = CROWD as u128 * u128::from(returning_rounds.min(*round));
            !bench.round(&(10..10 + there).collect::<Vec<_>>()).is_empty()
        })
    };
    assert_eq!([1, 10, 30].map(first_loss), [MISSED, 11, MISSED_BEHIND_CROWD].map(Some));
}

#[test]
fn a_refused_copy_is_named_until_it_has_stopped_calling() {
    let mut bench = Bench::new(1);
    let message = |bench: &Bench| bench.state.node(NodeId(10)).expect("the bench has it").status.message.clone();
    bench.look();
    bench.attendance.note_copy(NodeId(10), "10.0.0.9:5000");
    for _ in 0..COPY_SILENCE.as_millis() as u64 / ROUND_MS {
        bench.round(&[10]);
        assert!(message(&bench).starts_with("a second machine at 10.0.0.9 "), "{}", message(&bench));
    }
    bench.round(&[10]);
    assert_eq!(message(&bench), "");
}

#[test]
fn a_missed_round_is_an_absence_unless_the_worker_has_lost_its_manager() {
    let mut bench = Bench::new(3);
    bench.look();
    bench.attendance.vouch(NodeId(2), vec![NodeId(11)]);
    bench.round(&[10]);
    bench.round(&[]);
    bench.round(&[10, 11, 12]);
    let absent: Vec<NodeId> = bench.attendance.absences().take().into_keys().collect();
    assert_eq!(absent, [NodeId(10)]);
}

#[test]
fn a_node_whose_shim_reports_goes_down_as_unattended_and_stays_so_until_the_shim_is_silent() {
    let mut bench = Bench::new(2);
    let Object::Cluster(mut cluster) = skep_consensus::store::samples::cluster() else { panic!("it is a cluster") };
    cluster.spec.heartbeat_period_ms = ROUND_MS;
    bench.apply(vec![Operation::Create(Object::Cluster(cluster))], 2);
    let unattended = |bench: &Bench| [10, 11].map(|id| bench.state.node(NodeId(id)).unwrap().is_unattended());
    bench.look();
    let mut written = Vec::new();
    for _ in 0..2 * MISSED {
        bench.attendance.note_shim(NodeId(10), BTreeSet::new());
        written.extend(bench.round(&[]));
    }
    assert_eq!(written, [(10, NodeState::Down), (11, NodeState::Down)]);
    assert_eq!(unattended(&bench), [true, false]);

    bench.presence = Presence::new(bench.attendance.clone());
    bench.look();
    assert_eq!(bench.silence(), 3 * VOUCH);
    assert_eq!(unattended(&bench), [false, false]);
}

#[test]
fn a_long_heartbeat_period_delays_the_loss_of_a_worker_and_not_that_of_a_manager() {
    let mut bench = Bench::new(2);
    let Object::Cluster(mut cluster) = skep_consensus::store::samples::cluster() else { panic!("it is a cluster") };
    cluster.spec.heartbeat_period_ms = 600_000;
    bench.apply(vec![Operation::Create(Object::Cluster(cluster))], 2);
    let join = MemberChange::AddLearner { raft_id: RaftId(2), node_id: NodeId(11), addr: "b:1".to_owned() };
    assert!(bench.state.apply_member_change(&join));
    bench.look();
    assert!(bench.silence() < (MISSED + 1) * VOUCH);
    let is_down =
        |bench: &Bench| [10, 11].map(|id| bench.state.node(NodeId(id)).unwrap().status.state == NodeState::Down);
    assert_eq!(is_down(&bench), [false, true]);
    assert_eq!(bench.round(&[11]), [(11, NodeState::Ready)]);
    for _ in 0..(MISSED * 120 - MISSED - 2) {
        assert_eq!(bench.round(&[11]), []);
    }
    assert_eq!(bench.round(&[11]), [(10, NodeState::Down)]);
}
