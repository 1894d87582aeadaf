//! Tests a member's handler without threads, through its output to raft and the socket loop.

use std::path::Path;

use super::*;
use skep_base::pki::testing;
use skep_base::sys::queue::{Receiver, bounded};
use skep_base::types::api::SnapshotRequest;
use skep_base::types::log::Configuration;
use skep_base::types::{Change, ChangeId, MemberRole, ObjectId, Operation, Timestamp};
use skep_consensus::raft::run::{Inbox, queues};
use skep_consensus::store::State;

/// Node 1 of the members 1, 2 and 3.
struct Node {
    handler: NodeHandler,
    raft: Inbox,
    begun: Instant,
    transfers: Receiver<Transfer>,
    /// Keeps the queues to the workers open.
    _workers: Box<dyn std::any::Any>,
}

/// A manager certificate. These tests do not verify it.
fn own() -> SharedIdentity {
    let root = testing::root(1);
    SharedIdentity::new(testing::manager(&root, NodeId(1), testing::NOW_MS), root.certificate_pem().to_owned())
}

impl Node {
    fn new() -> Self {
        let metrics = Metrics::default();
        let (raft, inbox) = queues(crate::manager::assemble::empty_report(), &metrics);
        let identity = Identity {
            node_id: NodeId(1),
            cluster_id: ClusterId(5),
            hostname: "m1".to_owned(),
            data_dir: "/var/lib/skep".to_owned(),
            advertise: addr(1),
            boot: 1,
            nonce: 1,
        };
        let mut handler = NodeHandler::new(Parts {
            identity,
            raft,
            greetings: Greetings::load(Path::new("/nonexistent/peers.json")).unwrap(),
            metrics: metrics.clone(),
            stop: Arc::default(),
            watched: Arc::default(),
            progress: Progress::default(),
            own: own(),
        });
        let (transfer, transfers) = bounded(4, metrics.queue("transfer"));
        let (jobs, job_inbox) = bounded(4, metrics.queue("jobs"));
        let (key_manager, key_manager_inbox) = bounded(4, metrics.queue("locksmith"));
        let state = State::bootstrap(Lineage(7), NodeId(1), addr(1));
        handler.activate(Active {
            leader_notices: Notices::default(),
            skew: Default::default(),
            raft_id: RaftId(1),
            lineage: Lineage(7),
            store: Arc::new(Store::new(state, 1 << 16)),
            transfer,
            jobs,
            key_manager,
            advertise: addr(1),
            attendance: SessionTable::default(),
            workloads: Default::default(),
            queries: bounded(1, Default::default()).0,
        });
        let mut node = Self {
            handler,
            raft: inbox,
            begun: monotonic(),
            transfers,
            _workers: Box::new((job_inbox, key_manager_inbox)),
        };
        let members = (1..=3).map(|id| Member {
            raft_id: RaftId(id),
            node_id: NodeId(id.into()),
            addr: addr(id),
            role: MemberRole::Voter,
        });
        node.act(|handler, out, now| handler.completed(now, vec![Completion::Peers(members.collect())], out));
        node.act(|handler, out, _| handler.connected(NodeId(2), out));
        while node.raft.next_reported().is_some() {}
        node
    }

    fn act(&mut self, act: impl FnOnce(&mut NodeHandler, &mut Outbox, Instant)) -> Vec<Command> {
        let mut out = Outbox::default();
        act(&mut self.handler, &mut out, self.begun);
        out.commands
    }

    /// Calls `turn_ended`, as the socket loop would, `seconds` after the start of the test. Returns the handler's
    /// commands.
    fn turn(&mut self, seconds: u64) -> Vec<Command> {
        let at = self.begun + Duration::from_secs(seconds);
        self.act(|handler, out, _| handler.turn_ended(at, out))
    }
}

fn addr(id: u64) -> String {
    format!("10.0.0.{id}:4242")
}

/// The address at which `commands` dial member 3, if any.
fn dialled(commands: &[Command]) -> Option<String> {
    commands.iter().rev().find_map(|command| match command {
        Command::Peers(peers) => peers.iter().find(|(node, _)| *node == NodeId(3)).map(|(_, addr)| addr.clone()),
        _ => None,
    })
}

/// The address lookup in `commands`: its token, the manager asked, and the member looked up.
fn question(commands: &[Command]) -> Option<(u64, NodeId, RaftId)> {
    commands.iter().find_map(|command| match command {
        Command::Call { token, to: Target::Node(to), call: Call::ResolveAddress, body, .. } => {
            let asked: ResolveAddress = skep_base::codec::envelope::decode(body, 100).unwrap();
            Some((*token, *to, asked.raft_id))
        }
        _ => None,
    })
}

#[test]
fn appends_that_were_dropped_in_a_turn_make_their_peer_unreachable_once() {
    let mut node = Node::new();
    node.act(|handler, _, _| {
        for peer in [3, 2, 3, 3] {
            handler.raft_dropped(NodeId(peer));
        }
    });
    for _ in 0..2 {
        node.turn(0);
    }
    let mut told = Vec::new();
    while let Some(event) = node.raft.next_reported() {
        match event {
            raft::Event::Unreachable { node } => told.push(node.0),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(told, [2, 3]);
}

#[test]
fn a_confirmation_that_is_served_at_the_end_of_a_turn_gets_the_next_turn_at_once() {
    let mut node = Node::new();
    let member = node.handler.member.as_ref().unwrap();
    let mut assignments = member.requests.service().workloads.assignments();
    assignments.open(StreamId { connection: ConnectionId(1), stream: 1 }, NodeId(1), &member.store);
    assignments.confirm(NodeId(1), |_| true, 1, &member.store);
    drop(assignments);
    assert_eq!(node.handler.next_deadline(), Some(Instant::default()));
    node.turn(0);
    assert_ne!(node.handler.next_deadline(), Some(Instant::default()));
}

#[test]
fn a_member_that_does_not_answer_is_asked_for_and_dialled_where_others_know_it() {
    let mut node = Node::new();
    assert_eq!(question(&node.turn(1)), None, "it may come back");
    let (token, to, about) = question(&node.turn(4)).unwrap();
    assert_eq!((to, about), (NodeId(2), RaftId(3)));
    // A reply with the known address changes nothing.
    let reply = |addr: &str| Reply::Answer { body: control::encode(&Answer::Address(addr.to_owned())), end: true };
    let said = node.act(|handler, out, now| handler.replied(now, token, reply(&addr(3)), out));
    assert_eq!(dialled(&said), None);
    let (token, ..) = question(&node.turn(11)).unwrap();
    let said = node.act(|handler, out, now| handler.replied(now, token, reply("10.9.9.9:4242"), out));
    assert_eq!(dialled(&said).as_deref(), Some("10.9.9.9:4242"));
    // The new address fails too, so the listed address is tried again.
    let said = node.turn(24);
    assert_eq!(dialled(&said), Some(addr(3)));
    assert!(question(&said).is_some());
    // Once the member is connected, lookups stop and late replies are ignored.
    let (token, ..) = question(&said).unwrap();
    node.act(|handler, out, _| handler.connected(NodeId(3), out));
    let late = node.act(|handler, out, now| handler.replied(now, token, reply("10.9.9.9:4242"), out));
    assert_eq!((dialled(&late), question(&node.turn(600))), (None, None));
}

#[test]
fn a_member_that_moved_and_is_lost_before_the_swarm_knows_is_dialled_where_it_was_met() {
    let mut node = Node::new();
    let met = "10.9.9.9:4242";
    let found = vec![Completion::Hint(NodeId(3), met.to_owned())];
    let said = node.act(|handler, out, now| handler.completed(now, found, out));
    assert_eq!(dialled(&said).as_deref(), Some(met));
    node.act(|handler, out, _| handler.connected(NodeId(3), out));
    let said = node.act(|handler, out, _| handler.disconnected(NodeId(3), false, out));
    assert_eq!(dialled(&said), Some(addr(3)));
    // The two addresses alternate.
    for (second, expected) in [(4, met.to_owned()), (11, addr(3)), (24, met.to_owned())] {
        assert_eq!(dialled(&node.turn(second)), Some(expected), "after {second} s");
    }
}

/// The tokens of the calls in `commands` that report this manager's address.
fn address_reports(commands: &[Command]) -> Vec<u64> {
    let token = |command: &Command| match command {
        Command::Call { token, call: Call::SetAddress, .. } => Some(*token),
        _ => None,
    };
    commands.iter().filter_map(token).collect()
}

#[test]
fn a_new_address_is_reported_again_until_the_member_list_has_it() {
    let mut node = Node::new();
    node.handler.leadership.leader = Some(NodeId(2));
    // The grace after the start ends, which is the last news that this manager gets.
    node.turn(2);
    node.begun = node.begun + Duration::from_secs(2);
    let moved = Completion::OwnAddress { advertise: addr(11), warning: None };
    let mut commands = node.act(|handler, out, now| handler.completed(now, vec![moved], out));

    let no_leader = Status::new(Code::Unavailable, "leadership moved; nothing was done");
    let failures = [Reply::Lost { sent: false }, Reply::Lost { sent: true }, Reply::Refused(no_leader)];
    for (reply, pause_s) in failures.into_iter().zip([1, 2, 4]) {
        let [token] = address_reports(&commands)[..] else { panic!("no report before {reply:?}: {commands:?}") };
        node.act(|handler, out, now| handler.replied(now, token, reply, out));
        assert!(address_reports(&node.turn(pause_s - 1)).is_empty(), "it was repeated too early");
        node.begun = node.begun + Duration::from_secs(pause_s);
        commands = node.turn(0);
    }

    let [token] = address_reports(&commands)[..] else { panic!("no last report: {commands:?}") };
    let done = Reply::Answer { body: control::encode(&Answer::Done), end: true };
    node.act(|handler, out, now| handler.replied(now, token, done, out));
    let mut members = node.handler.peers.clone();
    members[0].addr = addr(11);
    node.act(|handler, out, now| handler.completed(now, vec![Completion::Peers(members)], out));
    assert!(address_reports(&node.turn(60)).is_empty());
    assert_eq!(node.handler.move_check_at, None);
}

#[test]
fn a_wildcard_address_is_reported_once_by_a_follower_and_never_by_the_leader() {
    let mut node = Node::new();
    node.turn(2);
    node.handler.identity.advertise = "0.0.0.0:4242".to_owned();
    node.handler.leadership.leader = Some(NodeId(2));
    let commands = node.act(|handler, out, now| handler.announce(now, out));
    let [token] = address_reports(&commands)[..] else { panic!("no report: {commands:?}") };
    let done = Reply::Answer { body: control::encode(&Answer::Done), end: true };
    node.act(|handler, out, now| handler.replied(now, token, done, out));
    assert!(address_reports(&node.turn(60)).is_empty());
    assert_eq!(node.handler.move_check_at, None);

    node.handler.leadership.leader = Some(NodeId(1));
    node.act(|handler, out, now| handler.announce(now, out));
    assert_eq!(node.handler.moving, None, "the member list would lose this manager's host");
}

#[test]
fn a_member_that_was_taken_out_and_has_not_heard_of_it_is_told() {
    let mut node = Node::new();
    let members = |ids: &[u64]| {
        let member = |id: &u64| Member {
            raft_id: RaftId(*id),
            node_id: NodeId((*id).into()),
            addr: addr(*id),
            role: MemberRole::Voter,
        };
        vec![Completion::Peers(ids.iter().map(member).collect())]
    };
    let told = |commands: Vec<Command>| {
        let told = commands.into_iter().find_map(|command| match command {
            Command::TurnOut { node, raft_id, status } => Some((node, raft_id, status)),
            _ => None,
        });
        told.map(|(node, raft_id, status)| (node, raft_id, Greetings::meaning(&status)))
    };
    node.act(|handler, out, now| handler.completed(now, members(&[1, 2]), out));
    assert_eq!(told(node.turn(0)), None, "it may be about to learn it from its log");
    assert_eq!(told(node.turn(1)), Some((NodeId(3), RaftId(3), Some(Stopped::Removed))));
    assert_eq!(told(node.turn(2)), None);
}

#[test]
fn a_certificate_asked_for_on_the_local_socket_is_this_nodes_own() {
    use skep_base::types::api::IssueRequest;
    use skep_transport::net::handler::ConnectionId;
    let mut node = Node::new();
    // Make the node a follower, so that the forwarded request reveals the caller.
    let leadership = Leadership { leader: Some(NodeId(2)), serving: false, no_majority: None };
    node.act(|handler, out, now| handler.drive(now, Event::Leadership(leadership), out));
    let mut passed_on = |caller: Caller, stream: u32| {
        let request = IssueRequest {
            change: ChangeId(1),
            after: Revision(0),
            csr: "a request".to_owned(),
            token: skep_base::types::object::Sensitive::default(),
            description: skep_base::types::object::NodeDescription::default(),
            role: None,
            availability: skep_base::types::object::Availability::Active,
        };
        let incoming = Incoming {
            stream: StreamId { connection: ConnectionId(9), stream },
            caller,
            addr: String::new(),
            forwarded: false,
            call: Call::Issue,
            deadline: node.begun + Duration::from_secs(5),
            body: skep_base::codec::envelope::encode(&request).into(),
        };
        let commands = node.act(|handler, out, now| handler.request(now, incoming, out));
        commands.into_iter().find_map(|command| match command {
            Command::Call { to: Target::Node(NodeId(2)), forwarded, .. } => forwarded.map(|forwarded| forwarded.caller),
            _ => None,
        })
    };
    let node_id = NodeId(1);
    let cluster_id = ClusterId(5);
    let own = Caller::Node { node_id, role: Role::Manager, cluster_id, expired: false };
    assert_eq!(passed_on(Caller::Local, 1), Some(own));
    assert_eq!(passed_on(Caller::Anonymous, 3), Some(Caller::Anonymous));
}

/// Asks a follower to leave, and breaks its link to the leader before the answer arrives. The leader gives `reason` for
/// that, if there is one. Returns the node and the commands that follow the break.
fn leave_over_a_link_that_breaks(reason: Option<Status>) -> (Node, Vec<Command>) {
    let mut node = Node::new();
    let leadership = Leadership { leader: Some(NodeId(2)), serving: false, no_majority: None };
    node.act(|handler, out, now| handler.drive(now, Event::Leadership(leadership), out));
    let request = Incoming {
        stream: StreamId { connection: ConnectionId(9), stream: 1 },
        caller: Caller::Local,
        addr: String::new(),
        forwarded: false,
        call: Call::Admin,
        deadline: node.begun + Duration::from_secs(5),
        body: skep_base::codec::envelope::encode(&Admin::Leave { force: false }).into(),
    };
    let commands = node.act(|handler, out, now| handler.request(now, request, out));
    let forwarded = commands.iter().find_map(|command| match command {
        Command::Call { token, to: Target::Node(NodeId(2)), .. } => Some(*token),
        _ => None,
    });
    let token = forwarded.expect("the request is forwarded to the leader");
    if let Some(status) = reason {
        node.act(|handler, out, _| handler.turned_away(Some(NodeId(2)), &status, out));
    }
    let commands = node.act(|handler, out, now| handler.replied(now, token, Reply::Lost { sent: true }, out));
    (node, commands)
}

#[test]
fn a_leave_has_worked_if_the_leader_closes_the_link_because_the_node_was_removed() {
    let (node, commands) = leave_over_a_link_that_breaks(Some(Status::removed(NodeId(1))));
    let done = control::encode(&Answer::Done);
    assert!(matches!(&commands[..], [Command::Answer { body, .. }] if *body == done), "{commands:?}");
    assert!(node.handler.stop.was_asked_to_leave());
}

#[test]
fn the_outcome_of_a_leave_is_unknown_if_the_link_breaks_without_a_reason() {
    let (node, commands) = leave_over_a_link_that_breaks(None);
    assert!(matches!(&commands[..], [Command::Refuse { status, .. }] if status.code == Code::Unknown), "{commands:?}");
    assert!(!node.handler.stop.is_stopped());
}

#[test]
fn why_a_manager_turns_this_one_away_is_in_its_status_until_they_are_connected() {
    let mut node = Node::new();
    let status = Status::new(Code::Unauthenticated, "it does not know the root").with_hint("join again");
    let notices = |node: &Node| node.handler.context().notices;
    // Ignore the constant notices about the test certificate, which expired long ago.
    let before = notices(&node);
    for _ in 0..3 {
        node.act(|handler, out, _| handler.turned_away(Some(NodeId(3)), &status, out));
    }
    let mut told = notices(&node);
    told.retain(|told| !before.contains(told));
    assert!(matches!(&told[..], [told] if told.contains("does not know the root (hint: join again)")), "{told:?}");
    node.act(|handler, out, _| handler.connected(NodeId(3), out));
    assert_eq!(notices(&node), before);
}

#[test]
fn a_snapshot_that_is_offered_again_is_fetched_on_and_another_one_from_its_beginning() {
    let mut node = Node::new();
    let mut offer = |from: u64, index: u64| {
        let mark = skep_consensus::raft::storage::SnapshotMark {
            position: Position { term: skep_base::types::Term(2), index: Index(index) },
            configuration: Configuration::default(),
            bytes: 0,
        };
        let fetch = FetchSnapshot { from: NodeId(from.into()), mark };
        let commands =
            node.act(|handler, out, now| handler.completed(now, vec![Completion::Fetch(fetch.clone())], out));
        let abandoned = commands.iter().find_map(|command| match command {
            Command::Abandon { token } => Some(*token),
            _ => None,
        });
        let (token, asked) = commands
            .iter()
            .find_map(|command| match command {
                Command::Call { token, call: Call::Snapshot, body, .. } => {
                    Some((*token, skep_base::codec::envelope::decode::<SnapshotRequest>(body, 100).unwrap()))
                }
                _ => None,
            })
            .expect("it is called for");
        let reply = Reply::Answer { body: vec![7; 100].into(), end: false };
        node.act(|handler, out, now| handler.replied(now, token, reply, out));
        let mut told = Vec::new();
        while let Some(transfer) = node.transfers.try_recv() {
            told.push(match transfer {
                Transfer::Begin(_) => "begin",
                Transfer::Part(_) => "part",
                Transfer::Abort => "abort",
                _ => "else",
            });
        }
        (abandoned, token, asked.offset, told)
    };
    let (none, first, offset, told) = offer(2, 50);
    assert_eq!((none, offset, told), (None, 0, vec!["begin", "part"]));
    let (abandoned, second, offset, told) = offer(2, 50);
    assert_eq!((abandoned, offset, told), (Some(first), 100, vec!["part"]));
    let (abandoned, third, offset, told) = offer(2, 60);
    assert_eq!((abandoned, offset, told), (Some(second), 0, vec!["begin", "part"]));
    // Another leader's snapshot of the same position may have different bytes.
    let (abandoned, fourth, offset, told) = offer(3, 60);
    assert_eq!((abandoned, offset, told), (Some(third), 0, vec!["begin", "part"]));
    // A late `FetchEnded` from an earlier fetch of the same position aborts the current fetch cleanly.
    let ended = Completion::FetchEnded(Position { term: skep_base::types::Term(2), index: Index(60) });
    let commands = node.act(|handler, out, now| handler.completed(now, vec![ended], out));
    assert!(matches!(&commands[..], [Command::Abandon { token }] if *token == fourth), "{commands:?}");
    assert!(matches!(node.transfers.try_recv(), Some(Transfer::Abort)));
}

#[test]
fn only_the_changes_of_another_manager_on_this_host_are_written_nearby() {
    let Node { mut handler, .. } = Node::new();
    handler.peers[1].addr = "10.0.0.1:4243".to_owned();
    let store = handler.member.as_ref().unwrap().store.clone();
    let mut after_a_change_under = |leader| {
        handler.leadership.leader = Some(NodeId(leader));
        store.write(|state| {
            let applied = state.applied();
            state.advance(Position { index: applied.index.next(), ..applied });
            let mut config = skep_base::types::object::Config::default();
            config.id = ObjectId(applied.index.0.into());
            config.spec.annotations.name = format!("c{}", applied.index);
            let id = ChangeId(config.id.0);
            let operations = vec![Operation::Create(config.into())];
            let change = Change { id, after: state.revision(), time: Timestamp(1), term: None, operations };
            state.apply_change(change, applied.term)
        });
        handler.take_nearby_changes()
    };
    let told = [1, 1, 2, 2, 3, 3, 2, 2].map(&mut after_a_change_under);
    assert_eq!(told, [None, None, None, Some(1), None, None, None, Some(1)]);
    assert_eq!(handler.take_nearby_changes(), None);
}
