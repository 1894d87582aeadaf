//! Tests of lists, inspections, token queries and membership requests.

use std::collections::BTreeSet;

use super::*;
use skep_base::types::api::{
    Admin, FEATURE_LEVEL, Filter, JoinRequest, LeaveRequest, OLDEST_LEVEL, PAGE_BYTES, ResolveAddress,
    SetAddressRequest,
};
use skep_transport::net::requests::Order;

fn names(answer: &Answer) -> (Vec<String>, bool) {
    let Answer::Objects { objects, more } = answer else { panic!("{answer:?}") };
    (objects.iter().map(|object| object.name().unwrap_or_default().to_owned()).collect(), *more)
}

#[test]
fn a_list_is_filtered_and_in_order_of_id() {
    let mut swarm = Harness::new();
    for name in ["web", "db", "cache"] {
        swarm.create_config(name);
    }
    swarm.write(label(Kind::Config, "db", &[("tier", "1")], None)).unwrap();
    let list = |filter| names(&swarm.ask(QueryKind::List(Kind::Config, filter, None)).unwrap()).0;
    let mut all = list(Filter::default());
    all.sort();
    assert_eq!(all, ["cache", "db", "web"]);
    assert_eq!(list(Filter { names: vec!["WEB".to_owned()], ..Filter::default() }), ["web"]);
    assert_eq!(list(Filter { name_prefixes: vec!["c".to_owned()], ..Filter::default() }), ["cache"]);
    assert_eq!(list(Filter { labels: [("tier".to_owned(), None)].into(), ..Filter::default() }), ["db"]);
    let by_kind = Filter { kinds: vec!["dish".to_owned()], ..Filter::default() };
    let status = swarm.ask(QueryKind::List(Kind::Config, by_kind, None)).unwrap_err();
    assert_eq!(verdict::<()>(&Err(status)), "InvalidArgument: a config has no kind to filter by");
}

#[test]
fn the_unlock_key_is_returned_only_after_a_read_barrier() {
    let swarm = Harness::ready();
    let request = incoming(Call::GetUnlockKey, envelope::encode(&()));
    assert!(matches!(swarm.control.decide(&request, 0, false, 0), Step::Barrier));
    assert!(matches!(swarm.control.decide(&request, 0, true, 0), Step::Answer(_)));
}

#[test]
fn a_long_list_comes_in_pages() {
    let mut swarm = Harness::new();
    let large = |number: u32| {
        let name = format!("c{number}");
        Write::CreateConfig { name, labels: BTreeMap::new(), data: vec![7; 400_000] }
    };
    for number in 0..5 {
        swarm.write(large(number)).unwrap();
    }
    let mut after = None;
    let mut pages = 0;
    let mut seen = Vec::new();
    loop {
        let answer = swarm.ask(QueryKind::List(Kind::Config, Filter::default(), after)).unwrap();
        assert!(encode(&answer).len() < PAGE_BYTES + 1024);
        let Answer::Objects { objects, more } = answer else { panic!() };
        pages += 1;
        after = objects.last().map(Object::id);
        seen.extend(objects.iter().map(Object::id));
        if !more {
            break;
        }
    }
    assert_eq!(pages, 3);
    let expected: Vec<ObjectId> =
        swarm.view(|state| state.iter(Kind::Config).map(|stored| stored.object.id()).collect());
    assert_eq!(seen, expected);
}

#[test]
fn a_page_has_an_object_limit_and_does_not_count_redacted_bytes() {
    let mut swarm = Harness::new();
    let operations = (0..1500)
        .map(|number| {
            let mut secret = object::Secret { id: ObjectId(number), ..Default::default() };
            secret.spec.annotations.name = format!("s{number}");
            secret.spec.data = Sensitive(vec![7; 5000]);
            Operation::Create(secret.into())
        })
        .collect();
    swarm.apply(operations);
    let list = |after| names(&swarm.ask(QueryKind::List(Kind::Secret, Filter::default(), after)).unwrap());
    let (first, more) = list(None);
    assert_eq!((first.len(), more), (1000, true));
    let (second, more) = list(Some(ObjectId(999)));
    assert_eq!((second.len(), more), (500, false));
    assert_eq!(list(Some(ObjectId(1499))), (Vec::new(), false));
}

#[test]
fn a_filtered_list_returns_full_pages_and_terminates() {
    let mut swarm = Harness::new();
    // Every third resource has the kind `other`. The last resource has the highest possible id.
    let resource = |number: u128| {
        let id = if number == 2999 { u128::MAX } else { number << 110 };
        let kind = if number.is_multiple_of(3) { "other" } else { "most" };
        let mut resource = object::Resource { id: ObjectId(id), kind: kind.to_owned(), ..Default::default() };
        resource.annotations.name = format!("r{number}");
        Operation::Create(resource.into())
    };
    swarm.apply((0..1500).map(resource).collect());
    swarm.apply((1500..3000).map(resource).collect());
    let filter = |kind: &str| Filter { kinds: vec![kind.to_owned()], ..Filter::default() };
    let page = |filter: &Filter, after| {
        let answer = swarm.ask(QueryKind::List(Kind::Resource, filter.clone(), after)).unwrap();
        let Answer::Objects { objects, more } = answer else { panic!("{answer:?}") };
        (objects.iter().map(Object::id).collect::<Vec<_>>(), more)
    };
    for (kind, count) in [("Most", 2000), ("other", 1000)] {
        let mut after = None;
        let mut seen = Vec::new();
        let mut pages = 0;
        loop {
            let (found, more) = page(&filter(kind), after);
            assert!(found.len() == 1000 || !more, "a page of {} and more", found.len());
            after = found.last().copied();
            pages += 1;
            seen.extend(found);
            if !more {
                break;
            }
        }
        assert_eq!((seen.len(), pages), (count, count / 1000), "{kind}");
        assert!(seen.is_sorted() && seen.windows(2).all(|pair| pair[0] != pair[1]));
    }
    assert_eq!(page(&filter("most"), Some(ObjectId(u128::MAX))), (Vec::new(), false));
    assert_eq!(page(&Filter::default(), Some(ObjectId(u128::MAX - 1))), (vec![ObjectId(u128::MAX)], false));
}

#[test]
fn internal_objects_are_not_listed() {
    let mut swarm = Harness::new();
    let mut secret = object::Secret { id: ObjectId(1), internal: true, ..Default::default() };
    secret.spec.annotations.name = "internal".to_owned();
    swarm.apply(vec![Operation::Create(secret.into())]);
    let answer = swarm.ask(QueryKind::List(Kind::Secret, Filter::default(), None)).unwrap();
    assert_eq!(names(&answer), (Vec::new(), false));
}

#[test]
fn an_object_is_found_by_name_id_or_the_beginning_of_its_id() {
    let mut swarm = Harness::ready();
    let id = swarm.create_config("web");
    for reference in ["web", "WEB", &id.to_string(), &id.to_string()[..10]] {
        let Ok(Answer::Object(object)) = swarm.ask(QueryKind::Inspect(Kind::Config, reference.to_owned())) else {
            panic!("{reference}")
        };
        assert_eq!(object.id(), id);
    }
    let inspect = |kind, reference: &str| verdict(&swarm.ask(QueryKind::Inspect(kind, reference.to_owned())));
    assert_eq!(inspect(Kind::Config, "nope"), "NotFound: could not find config nope");
    assert_eq!(inspect(Kind::Node, "nope"), "NotFound: node nope not found");
    assert_eq!(inspect(Kind::Node, "m2"), "ok");
    assert_eq!(inspect(Kind::Cluster, "default"), "ok");
    let ambiguous = inspect(Kind::Node, "000000000000000000000000");
    let one = NodeId(1);
    assert!(
        ambiguous.starts_with("InvalidArgument: 000000000000000000000000 could be any of 3 nodes: "),
        "{ambiguous}"
    );
    assert!(ambiguous.contains(&format!("{one} (m1)")), "{ambiguous}");
}

#[test]
fn a_list_stops_at_its_scan_limit_and_returns_a_cursor() {
    let mut swarm = Harness::new();
    let ids: BTreeSet<ObjectId> = (0..50).map(|n| swarm.create_config(&format!("c{n}"))).collect();
    swarm.write(label(Kind::Config, "c20", &[("tier", "1")], None)).unwrap();
    let state = swarm.control.store().snapshot();
    for (wanted, expected) in
        [(Filter { labels: [("tier".to_owned(), None)].into(), ..Filter::default() }, 1), (Filter::default(), 50)]
    {
        for looks in [1, 7, 49, 50, 51] {
            let mut found = Vec::new();
            let mut after = None;
            let mut pages = 0;
            loop {
                pages += 1;
                match query::page(&state, Kind::Config, &wanted, after, looks).unwrap() {
                    Answer::Searched { objects, after: last } => {
                        assert!(after < Some(last) && ids.contains(&last), "{after:?} {last:?}");
                        found.extend(objects);
                        after = Some(last);
                    }
                    Answer::Objects { objects, more } => {
                        assert!(!more);
                        found.extend(objects);
                        break;
                    }
                    other => panic!("{other:?}"),
                }
            }
            assert_eq!((found.len(), pages), (expected, 50_usize.div_ceil(looks)), "{looks} looks");
        }
    }
}

#[test]
fn an_ambiguous_prefix_counts_at_most_100_matches() {
    let mut swarm = Harness::ready();
    let nodes = (100..300).map(|id| Operation::Create(Node::new(NodeId(id), Role::Worker).into()));
    swarm.apply(nodes.collect());
    let ambiguous = verdict(&swarm.ask(QueryKind::Inspect(Kind::Node, "00000000000000000000000".to_owned())));
    assert!(ambiguous.contains("could be any of 100 or more nodes: "), "{ambiguous}");
    assert!(ambiguous.ends_with(" and more"), "{ambiguous}");
}

#[test]
fn the_token_query_returns_the_token_of_each_role() {
    let mut swarm = Harness::new();
    assert_eq!(swarm.ask(QueryKind::Token(Role::Worker)).unwrap_err().code, Code::FailedPrecondition);
    let mut with_tokens = cluster();
    with_tokens.root_ca.join_tokens =
        object::JoinTokens { worker: "SWMTKN-1-w".to_owned(), manager: "SWMTKN-1-m".to_owned() };
    swarm.apply(vec![Operation::Create(Object::Cluster(Box::new(with_tokens)))]);
    for (role, token) in [(Role::Worker, "SWMTKN-1-w"), (Role::Manager, "SWMTKN-1-m")] {
        assert_eq!(swarm.ask(QueryKind::Token(role)), Ok(Answer::Token(Sensitive(token.as_bytes().to_vec()))));
    }
}

#[test]
fn reads_are_linearizable_unless_they_are_local_or_may_be_stale() {
    let mut swarm = Harness::ready();
    let decide = |swarm: &Harness, stale, what, confirmed| {
        let body = envelope::encode(&Query { stale, what });
        match swarm.control.decide(&incoming(Call::Query, body), 0, confirmed, NOW_MS) {
            Step::Answer(_) => "answer",
            Step::Barrier => "barrier",
            Step::Refuse(_) => "refuse",
            other => panic!("{other:?}"),
        }
    };
    let list = || QueryKind::List(Kind::Node, Filter::default(), None);
    let missing = || QueryKind::Inspect(Kind::Node, "x".to_owned());
    for what in [QueryKind::Status, QueryKind::Members, QueryKind::Raft] {
        assert_eq!(decide(&swarm, false, what, false), "answer");
    }
    for what in [list(), missing(), QueryKind::Token(Role::Worker), QueryKind::Change(ChangeId(1), Revision(0))] {
        assert_eq!(decide(&swarm, false, what, false), "barrier");
    }
    assert_eq!(decide(&swarm, false, list(), true), "answer");
    assert_eq!(decide(&swarm, true, list(), false), "answer");
    assert_eq!(decide(&swarm, false, missing(), true), "refuse");
    // A joining node answers only queries about itself.
    swarm.control.context.raft.state = RaftState::Joining;
    assert_eq!(decide(&swarm, true, list(), false), "refuse");
    assert_eq!(decide(&swarm, false, QueryKind::Status, false), "answer");
}

#[test]
fn the_outcome_of_a_change_can_be_queried() {
    let mut swarm = Harness::new();
    let request = swarm.request(config("web"));
    let ask = |swarm: &Harness| match swarm.ask(QueryKind::Change(request.change, request.after)) {
        Ok(Answer::Change(report)) => report,
        other => panic!("{other:?}"),
    };
    assert_eq!(ask(&swarm), api::ChangeReport::NotApplied);
    swarm.send(&request).unwrap();
    assert_eq!(ask(&swarm), api::ChangeReport::Committed(Revision(1)));
}

fn manager(id: u128) -> Caller {
    Caller::Node { node_id: NodeId(id), role: Role::Manager, cluster_id: ClusterId(5), expired: false }
}

fn order(swarm: &Harness, request: &Incoming) -> String {
    match swarm.control.decide(request, 0, false, NOW_MS) {
        Step::Raft(order) => format!("{order:?}"),
        Step::Refuse(status) => format!("refuse {}: {}", status.code.name(), status.message),
        Step::RefuseIfConfirmed(status) => format!("refuse if confirmed {}: {}", status.code.name(), status.message),
        other => panic!("{other:?}"),
    }
}

#[test]
fn admin_requests_resolve_their_target_manager() {
    let swarm = Harness::ready();
    let admin = |admin: Admin| incoming(Call::Admin, envelope::encode(&admin));
    let transfer = |to: &str| order(&swarm, &admin(Admin::Transfer { to: Some(to.to_owned()) }));
    let all = |order: Order| format!("{order:?}");
    assert_eq!(transfer("m1"), all(Order::Transfer { to: Some(NodeId(1)) }));
    assert_eq!(order(&swarm, &admin(Admin::Transfer { to: None })), all(Order::Transfer { to: None }));
    assert_eq!(transfer("m2"), "refuse if confirmed FailedPrecondition: m2 is not a manager");
    assert_eq!(transfer("m9"), "refuse if confirmed NotFound: node m9 not found");
    assert_eq!(order(&swarm, &admin(Admin::Snapshot)), all(Order::Snapshot));
    let leave = admin(Admin::Leave { force: false });
    assert_eq!(order(&swarm, &leave), all(Order::Leave { node_id: NodeId(1), force: false, for_good: true }));
    let passed_on = Incoming { forwarded: true, ..leave };
    assert!(order(&swarm, &passed_on).starts_with("refuse InvalidArgument: the request to leave"));
}

#[test]
fn membership_requests_apply_only_to_the_calling_manager() {
    let mut swarm = Harness::ready();
    let by = |caller: Caller, call, body| Incoming { caller, addr: "10.0.0.3:5555".to_owned(), ..incoming(call, body) };
    let leave = |node_id| envelope::encode(&LeaveRequest { node_id, force: false });
    let left = format!("{:?}", Order::Leave { node_id: NodeId(3), force: false, for_good: true });
    assert_eq!(order(&swarm, &by(manager(3), Call::Leave, leave(NodeId(3)))), left);
    assert_eq!(order(&swarm, &by(Caller::Local, Call::Leave, leave(NodeId(3)))), left);
    let other = order(&swarm, &by(manager(2), Call::Leave, leave(NodeId(3))));
    assert_eq!(other, "refuse PermissionDenied: a manager may remove only itself");

    let address = envelope::encode(&SetAddressRequest { addr: "0.0.0.0:4242".to_owned() });
    let moved = Order::SetAddress { node_id: NodeId(3), addr: "10.0.0.3:4242".to_owned() };
    assert_eq!(order(&swarm, &by(manager(3), Call::SetAddress, address)), format!("{moved:?}"));

    let join = |level| envelope::encode(&JoinRequest { advertise: "0.0.0.0:4242".to_owned(), feature_level: level });
    let joined = Order::Join { node_id: NodeId(3), addr: "10.0.0.3:4242".to_owned() };
    assert_eq!(order(&swarm, &by(manager(3), Call::Join, join(FEATURE_LEVEL))), format!("{joined:?}"));
    let older = order(&swarm, &by(manager(3), Call::Join, join(FEATURE_LEVEL - 1)));
    let refusal = format!("refuse if confirmed FailedPrecondition: the swarm has feature level {FEATURE_LEVEL}");
    assert!(older.starts_with(&refusal), "{older}");
    let below_floor = order(&swarm, &by(manager(3), Call::Join, join(OLDEST_LEVEL - 1)));
    assert!(below_floor.starts_with("refuse if confirmed FailedPrecondition: manager"), "{below_floor}");
    assert!(below_floor.contains("runs a skep older than 0.8.0"), "{below_floor}");
    let unknown = order(&swarm, &by(manager(9), Call::Join, join(FEATURE_LEVEL)));
    assert!(unknown.starts_with("refuse if confirmed PermissionDenied: node"), "{unknown}");

    // A removed node is refused, even if another manager forwards its call.
    let revoke = Operation::Revoke { node: NodeId(3), until: Timestamp(u64::MAX) };
    let remove = Operation::Remove { kind: Kind::Node, id: NodeId(3).into(), version: None };
    assert!(matches!(swarm.apply(vec![revoke, remove]), Outcome::Committed(_)));
    let removed = Incoming { forwarded: true, ..by(manager(3), Call::Join, join(FEATURE_LEVEL)) };
    assert!(order(&swarm, &removed).starts_with("refuse PermissionDenied: node"), "{}", order(&swarm, &removed));
    // A lagging manager may not know a new node, so it reports a removal only after a read barrier. Raft's own calls
    // are exempt from this check.
    for call in Call::ALL {
        let request = by(manager(9), call, vec![0]);
        let between_managers = matches!(call, Call::Snapshot | Call::ResolveAddress | Call::Health);
        let said = |confirmed| match swarm.control.decide(&request, 0, confirmed, NOW_MS) {
            Step::Refuse(status) | Step::RefuseIfConfirmed(status) => status.message,
            _ => String::new(),
        };
        let verdict = |confirmed| said(confirmed).ends_with("was removed from the swarm");
        assert_eq!((verdict(false), verdict(true)), (!between_managers, !between_managers), "{call:?}");
        let certain = matches!(swarm.control.decide(&request, 0, false, NOW_MS), Step::Refuse(status) if status.code == Code::PermissionDenied);
        assert!(!certain, "{call:?}");
    }
}

#[test]
fn a_raft_id_resolves_to_its_members_address() {
    let swarm = Harness::ready();
    let ask = |raft_id| {
        let body = envelope::encode(&ResolveAddress { raft_id });
        swarm.control.decide(&incoming(Call::ResolveAddress, body), 0, false, NOW_MS)
    };
    let Step::Answer(body) = ask(RaftId(1)) else { panic!() };
    assert_eq!(envelope::decode(&body, 1000), Ok(Answer::Address("10.0.0.1:4242".to_owned())));
    assert!(matches!(ask(RaftId(9)), Step::Refuse(status) if status.code == Code::NotFound));
    let health = swarm.control.decide(&incoming(Call::Health, Vec::new()), 0, false, NOW_MS);
    assert!(matches!(health, Step::Answer(body) if body == encode(&Answer::Done)));
}
