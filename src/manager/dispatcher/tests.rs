//! Sessions and reports over a store to which the test applies changes.

use super::*;
use crate::testing;
use skep_base::types::api::Call;
use skep_base::types::object::{NodeDescription, Task, TaskState};
use skep_base::types::workload::tunnel::{Encryption, TunnelSettings};
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{Caller, ChangeId, ClusterId, Lineage, MemberChange, ObjectId, RaftId, Revision, Role, Term};
use skep_consensus::store::samples;
use skep_transport::net::handler::{ConnectionId, StreamId};

const WORKER: NodeId = NodeId(7);
const NOW_MS: u64 = 1_800_000_000_000;

type Swarm = testing::Swarm<Arc<Store>>;

impl Swarm {
    /// The manager 1 and the worker 7.
    fn new() -> Self {
        let state = State::bootstrap(Lineage(1), NodeId(1), "10.0.0.1:4242");
        let mut swarm = Self::with(Arc::new(Store::new(state, 1 << 20)), NOW_MS);
        let cluster = samples::cluster();
        swarm.apply(vec![Operation::Create(cluster), create(WORKER, Role::Worker)]);
        swarm
    }

    fn report(&self, change: u128, description: &NodeDescription, addr: &str) -> Step<()> {
        let body = envelope::encode(&ReportRequest {
            change: ChangeId(change),
            after: Revision(0),
            description: description.clone(),
            issuer: "issuer".to_owned(),
            addr: addr.to_owned(),
        });
        report(&self.state, &incoming(Call::Report, WORKER, body), false, NOW_MS)
    }
}

fn create(id: NodeId, role: Role) -> Operation {
    Operation::Create(Object::Node(Box::new(Node::new(id, role))))
}

fn incoming(call: Call, node_id: NodeId, body: Vec<u8>) -> Incoming {
    Incoming {
        stream: StreamId { connection: ConnectionId(1), stream: 1 },
        caller: Caller::Node { node_id, role: Role::Worker, cluster_id: ClusterId(5), expired: false },
        addr: "10.9.9.9:50123".to_owned(),
        forwarded: false,
        call,
        deadline: Instant::from_nanos(u64::MAX),
        body: body.into(),
    }
}

fn open(swarm: &Swarm, node_id: NodeId, confirmed: bool) -> Step<Session> {
    open_at(swarm, &SessionTable::default(), node_id, confirmed)
}

fn open_at(swarm: &Swarm, attendance: &SessionTable, node_id: NodeId, confirmed: bool) -> Step<Session> {
    let request = SessionRequest { description: NodeDescription::default(), issuer: String::new() };
    session(
        at(6000),
        &swarm.state,
        attendance,
        &incoming(Call::Session, node_id, envelope::encode(&request)),
        confirmed,
    )
}

fn begin(swarm: &Swarm) -> Session {
    match open(swarm, WORKER, false) {
        Step::Stream(session) => session,
        other => panic!("{other:?}"),
    }
}

fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

fn read(pull: Pull) -> SessionItem {
    match pull {
        Pull::Part(body) => envelope::decode(&body, body.len()).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_manager_without_a_leader_keeps_no_sessions() {
    let swarm = Swarm::new();
    let attendance = SessionTable::default();
    let Step::Stream(mut session) = open_at(&swarm, &attendance, WORKER, false) else { panic!("it is refused") };
    read(session.pull(at(0), 1 << 20));
    attendance.led(at(1000), false);
    assert!(matches!(session.pull(at(5900), 1 << 20), Pull::Idle(_)));
    attendance.led(at(5900), false);
    assert!(matches!(session.pull(at(6500), 1 << 20), Pull::End(status) if status.code == Code::Unavailable));
    assert!(
        matches!(open_at(&swarm, &attendance, WORKER, true), Step::Refuse(status) if status.code == Code::Unavailable)
    );
    attendance.led(at(6000), true);
    assert!(matches!(open_at(&swarm, &attendance, WORKER, false), Step::Stream(_)));
}

#[test]
fn a_session_tells_everything_at_once_and_then_what_changes() {
    let mut swarm = Swarm::new();
    let mut session = begin(&swarm);
    let first = read(session.pull(at(0), 1 << 20));
    assert_eq!((first.role, first.desired_role, first.renew, first.member), (Role::Worker, Role::Worker, false, false));
    assert_eq!(first.managers, [(NodeId(1), "10.0.0.1:4242".to_owned())]);
    assert!(!first.roots.is_empty());
    assert!(matches!(session.pull(at(1), 1 << 20), Pull::Idle(Some(due)) if due == at(500)));

    // Another object's change is none of its business, and it is looked at no oftener than twice a second.
    swarm.apply(vec![create(NodeId(9), Role::Worker)]);
    assert!(matches!(session.pull(at(499), 1 << 20), Pull::Idle(Some(due)) if due == at(500)));
    assert!(matches!(session.pull(at(500), 1 << 20), Pull::Idle(Some(_))));

    swarm.set_node(WORKER, |node| node.spec.desired_role = Role::Manager);
    let item = read(session.pull(at(1000), 1 << 20));
    assert_eq!((item.role, item.desired_role), (Role::Worker, Role::Manager));
    swarm.set_node(WORKER, |node| {
        node.role = Role::Manager;
        node.certificate.state = IssuanceState::Rotate;
    });
    let item = read(session.pull(at(1500), 1 << 20));
    assert_eq!((item.role, item.renew), (Role::Manager, true));
    let change = MemberChange::AddLearner { raft_id: RaftId(2), node_id: WORKER, addr: "10.0.0.7:4242".to_owned() };
    swarm.state.write(|state| {
        let index = state.applied().index.next();
        state.advance(Position { term: Term(1), index });
        assert!(state.apply_member_change(&change));
        ((), None)
    });
    let item = read(session.pull(at(2000), 1 << 20));
    assert!(item.member && item.managers.len() == 2);
}

#[test]
fn an_item_waits_for_credit_and_is_not_lost() {
    let swarm = Swarm::new();
    let mut session = begin(&swarm);
    assert!(matches!(session.pull(at(0), 8), Pull::Full));
    assert!(matches!(session.pull(at(1), 8), Pull::Full));
    assert_eq!(read(session.pull(at(2), 1 << 20)).role, Role::Worker);
}

#[test]
fn an_unknown_node_is_reported_removed_only_after_a_read_barrier() {
    let mut swarm = Swarm::new();
    let stranger = NodeId(99);
    assert!(
        matches!(open(&swarm, stranger, false), Step::RefuseIfConfirmed(status) if status.code == Code::PermissionDenied)
    );
    assert!(
        matches!(open(&swarm, stranger, true), Step::Refuse(status) if status.message.ends_with("was removed from the swarm"))
    );
    // Whose node vanishes while the session lasts needs no second look.
    let mut session = begin(&swarm);
    read(session.pull(at(0), 1 << 20));
    swarm.apply(vec![Operation::Remove { kind: Kind::Node, id: WORKER.into(), version: None }]);
    assert!(matches!(session.pull(at(500), 1 << 20), Pull::End(status) if status.code == Code::PermissionDenied));
    let description = NodeDescription::default();
    assert!(matches!(swarm.report(50, &description, ""), Step::RefuseIfConfirmed(_)));
}

#[test]
fn a_manager_that_has_left_is_no_worker_while_its_node_is_still_there() {
    let swarm = Swarm::new();
    let mut session = begin(&swarm);
    read(session.pull(at(0), 1 << 20));
    swarm.state.write(|state| {
        let position = Position { term: Term(1), index: state.applied().index.next() };
        state.advance(position);
        ((), state.mark_leaving(WORKER, position))
    });
    assert!(matches!(session.pull(at(500), 1 << 20), Pull::End(status) if status.code == Code::PermissionDenied));
    assert!(matches!(open(&swarm, WORKER, true), Step::Refuse(status) if status.code == Code::PermissionDenied));
}

#[test]
fn a_manager_without_state_reports_no_node_as_removed() {
    let store = Arc::new(Store::new(State::bootstrap(Lineage(1), NodeId(1), "10.0.0.1:4242"), 1 << 20));
    let swarm = Swarm::with(store, NOW_MS);
    for confirmed in [false, true] {
        assert!(matches!(open(&swarm, WORKER, confirmed), Step::Refuse(status) if status.code == Code::Unavailable));
    }
}

#[test]
fn a_report_is_written_once_and_only_when_it_says_something_new() {
    let mut swarm = Swarm::new();
    let description = NodeDescription { hostname: "board-7".to_owned(), ..NodeDescription::default() };
    let Step::Propose(change) = swarm.report(50, &description, "") else { panic!("it is news") };
    assert!(matches!(swarm.commit(&change), Outcome::Committed(_)));
    let node = swarm.node(WORKER);
    assert_eq!((node.description.hostname.as_str(), node.certificate.reported_issuer.as_str()), ("board-7", "issuer"));
    assert_eq!((node.status.state, node.status.addr.as_str()), (NodeState::Ready, "10.9.9.9"));
    let revision = swarm.state.revision();
    // The same request again, and another one that says the same.
    for change in [50, 51] {
        assert!(matches!(swarm.report(change, &description, ""), Step::Answer(_)));
    }
    assert_eq!(swarm.state.revision(), revision);
    // A manager says where it listens.
    let Step::Propose(change) = swarm.report(52, &description, "m7.example:4242") else { panic!("it is news") };
    swarm.commit(&change);
    assert_eq!(swarm.node(WORKER).status.addr, "m7.example:4242");
    assert_eq!(swarm.node(WORKER).description.address_check(), AddressCheck::Unconfirmed);
}

#[test]
fn a_report_that_crossed_another_change_is_made_again() {
    let mut swarm = Swarm::new();
    let description = NodeDescription { hostname: "board-7".to_owned(), ..NodeDescription::default() };
    let Step::Propose(change) = swarm.report(50, &description, "") else { panic!("it is news") };
    swarm.set_node(WORKER, |node| node.spec.desired_role = Role::Manager);
    let outcome = swarm.commit(&change);
    assert!(matches!(reported::<()>(&outcome), Step::Refuse(status) if status.code == Code::Aborted), "{outcome:?}");
    assert!(matches!(swarm.report(51, &description, ""), Step::Propose(_)));
}

#[test]
fn what_would_spoil_a_terminal_is_refused() {
    let swarm = Swarm::new();
    for hostname in ["\u{1b}[2J".to_owned(), "a".repeat(254)] {
        let description = NodeDescription { hostname, ..NodeDescription::default() };
        assert!(
            matches!(swarm.report(50, &description, ""), Step::Refuse(status) if status.code == Code::InvalidArgument)
        );
    }
    let labels = NodeDescription {
        engine_labels: (0..2000).map(|n| (format!("label-{n}"), String::new())).collect(),
        ..NodeDescription::default()
    };
    assert!(matches!(swarm.report(50, &labels, ""), Step::Refuse(status) if status.message.contains("16384 bytes")));
    let os = NodeDescription { os: "linux\u{7}".to_owned(), ..NodeDescription::default() };
    assert!(matches!(swarm.report(50, &os, ""), Step::Refuse(status) if status.message.contains("control")));
    for addr in ["\u{1b}]0;x\u{7}:1".to_owned(), "a".repeat(301), "10.0.0.1:4242\n10.0.0.2:4242".to_owned()] {
        let refused = swarm.report(50, &NodeDescription::default(), &addr);
        assert!(matches!(refused, Step::Refuse(status) if status.code == Code::InvalidArgument), "{addr:?}");
    }
    let garbage = incoming(Call::Report, WORKER, vec![1, 2, 3]);
    assert!(matches!(report::<()>(&swarm.state, &garbage, false, NOW_MS), Step::Refuse(_)));
    let nobody = Incoming { caller: Caller::Local, ..incoming(Call::Session, WORKER, garbage.body.to_vec()) };
    assert!(matches!(session(at(0), &swarm.state, &SessionTable::default(), &nobody, false), Step::Refuse(_)));
}

#[test]
fn a_worker_that_states_a_loopback_address_is_recorded_where_it_connects_from() {
    let swarm = Swarm::new();
    let Step::Propose(change) = swarm.report(1, &NodeDescription::default(), "127.0.0.1") else { panic!() };
    let [Operation::Update(Object::Node(node))] = &change.operations[..] else { panic!() };
    assert_eq!(node.status.addr, "10.9.9.9");
    assert_eq!(node.description.address_check(), AddressCheck::Refused("127.0.0.1".to_owned()));
}

#[test]
fn a_session_ends_when_another_instance_has_reported_and_is_not_given_again() {
    let mut swarm = Swarm::new();
    let mut session = begin(&swarm);
    read(session.pull(at(0), 1 << 20));
    let other = skep_base::types::workload::instance::Instance::new(12);
    swarm.set_node(WORKER, |node| node.description.update_facts(|facts| facts.instance = Some(other)));
    assert!(matches!(session.pull(at(500), 1 << 20), Pull::End(status) if status.code == Code::Aborted));
    assert!(matches!(open(&swarm, WORKER, false), Step::RefuseIfConfirmed(status) if status.code == Code::Aborted));
}

#[test]
fn the_stream_of_a_shim_names_its_tasks_without_assigning_them_and_takes_no_request() {
    let mut swarm = Swarm::new();
    let mut task =
        Task { id: ObjectId(9), node_id: Some(WORKER), desired_state: TaskState::Running, ..Task::default() };
    task.status.state = TaskState::Running;
    swarm.write(vec![Operation::Create(Object::Task(task.into()))]);
    let mut streams = assignments::Assignments::default();
    streams.open_routing(1, WORKER, &swarm.state);
    assert!(!streams.send(WORKER, &Assignment::OpenStream { ticket: 1 }));

    let state = swarm.state.snapshot();
    let bytes = streams.pull(1, &state, usize::MAX).unwrap();
    let mut rest = &bytes[..];
    let mut records: Vec<Assignment> = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk() {
        let (record, after) = after.split_at(u32::from_le_bytes(*length) as usize);
        records.push(envelope::decode_v2(record).unwrap());
        rest = after;
    }
    let synced = Assignment::Synced { lineage: state.lineage(), revision: state.revision() };
    assert_eq!(records, [Assignment::UnattendedTasks([ObjectId(9)].into()), synced]);
}

/// Otherwise the time for all nodes to join would grow with the square of their number.
#[test]
fn a_join_wakes_the_other_nodes_only_if_the_swarm_has_traffic_to_encrypt() {
    let mut swarm = Swarm::new();
    let mut cluster = swarm.cluster();
    TunnelSettings { encryption: Encryption::On, ..TunnelSettings::default() }.write_to(&mut cluster);
    swarm.update(cluster);
    let join_wakes_worker = |swarm: &mut Swarm, newcomer: NodeId| {
        let mut streams = assignments::Assignments::default();
        streams.open(1, WORKER, &swarm.state);
        streams.pull(1, &swarm.state.snapshot(), 1 << 20).unwrap();
        streams.take_woken(at(0));
        swarm.write(vec![create(newcomer, Role::Worker)]);
        streams.distribute_events(&swarm.state);
        streams.take_woken(at(0)).contains(&1)
    };
    assert!(!join_wakes_worker(&mut swarm, NodeId(8)));

    let Object::Network(mut network) = samples::network() else { unreachable!() };
    network.spec.ingress = false;
    swarm.write(vec![Operation::Create(Object::Network(network))]);
    assert!(join_wakes_worker(&mut swarm, NodeId(9)));
}
