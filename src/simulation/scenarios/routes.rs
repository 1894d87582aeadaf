//! Routes: the ports of their tasks, what nodes are told of them, and who owns a host.

use std::collections::BTreeSet;

use super::*;
use skep_base::types::access::Principal;
use skep_base::types::record::{Record, ReportedRecord};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::https::route::ServiceRoutes;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::wire::WorkloadWriteRequest;
use skep_base::types::{ChangeId, Kind, NodeId, ObjectId, Outcome, Status};
use skep_manager::control::workload;
use skep_manager::https::claims;
use skep_manager::records::{self, requests};
use skep_transport::net::requests::Step;

/// HTTPS is on. The nodes 1 and 2 are the entry nodes, and 3 runs the tasks.
fn swarm(seed: u64) -> World {
    let mut world = World::new(seed, 3);
    let settings = HttpsSettings { entry_constraints: vec!["node.hostname!=n3".into()], ..HttpsSettings::default() };
    world.commit(records::put(&world.state(), &settings).unwrap());
    world
}

fn site(name: &str, route: &str) -> Spec {
    let spec = Spec::replicated(name, 1).label("skep.route", route).constraint("node.hostname==n3");
    spec.updates(UpdateOrder::StartFirst, 1, FailureAction::Pause)
}

fn create(world: &mut World, spec: &Spec) -> Result<(), String> {
    world.try_write(WorkloadWrite::CreateService(spec.0.clone().into())).map_err(|status| status.message)
}

fn told(world: &mut World, node: usize) -> Vec<ServiceRoutes> {
    world.node(node).entry.iter().flat_map(|entry| &entry.services).map(|it| (**it).clone()).collect()
}

fn backends(world: &mut World, node: usize) -> BTreeSet<ObjectId> {
    told(world, node).iter().flat_map(|it| it.backends.values().flatten()).map(|it| it.task).collect()
}

/// Writes the report of an entry node that has applied all that it was told.
fn report(world: &mut World, number: usize, busy: &BTreeSet<ObjectId>) {
    let applied = world.node(number).entry.as_ref().unwrap().revision;
    let report = EntryReport { node: NodeId(number as u128), applied, busy: busy.clone(), ..EntryReport::default() };
    write_report(world, number, &report).unwrap();
}

fn report_idle(world: &mut World) {
    for node in [1, 2] {
        report(world, node, &BTreeSet::new());
    }
}

fn write_report(world: &mut World, number: usize, report: &EntryReport) -> Result<(), Status> {
    let record = ReportedRecord { kind: EntryReport::KIND.to_owned(), json: report.to_json() };
    let operations = requests::report(&world.state(), NodeId(number as u128), &record)?;
    if !operations.is_empty() {
        world.commit(operations);
    }
    Ok(())
}

/// A settled service whose entry nodes have reported, and its task.
fn served(seed: u64, spec: &Spec) -> (World, BTreeSet<ObjectId>) {
    let mut world = swarm(seed);
    world.create(spec);
    world.settle();
    report_idle(&mut world);
    let tasks = world.serving("a");
    (world, tasks)
}

/// How long the `tasks` go on running, while `each_step` acts for the entry nodes.
fn lifetime_ms(world: &mut World, tasks: &BTreeSet<ObjectId>, mut each_step: impl FnMut(&mut World)) -> u64 {
    let began_ms = world.now_ms;
    let mut last_ms = world.now_ms;
    world.run_watching(100_000, |world| {
        each_step(world);
        if world.serving("a").is_superset(tasks) {
            last_ms = world.now_ms;
        }
    });
    last_ms - began_ms
}

#[test]
fn entry_nodes_get_all_routes_and_only_a_port_that_tasks_lack_replaces_them() {
    let (mut world, first) = served(1, &site("a", "a.test:80"));
    assert_eq!([backends(&mut world, 1), backends(&mut world, 2)], [first.clone(), first.clone()]);
    assert!(world.node(3).entry.is_none() && world.summary("a").service.endpoint.is_none());
    let unrouted = site("a", "").with(|spec| spec.annotations.labels.clear());
    for (spec, addresses) in
        [(site("a", "host=b.test,path=/x,port=80"), "b.test/x"), (unrouted, ""), (site("a", "c.test:80"), "c.test")]
    {
        world.update(&spec);
        world.settle();
        let routes: String = told(&mut world, 1).iter().flat_map(|it| &it.routes).map(|it| it.address()).collect();
        assert_eq!((routes.as_str(), world.serving("a")), (addresses, first.clone()));
    }
    world.update(&site("a", "c.test:81"));
    world.settle_watching(|world| {
        report_idle(world);
        assert!(!backends(world, 1).is_empty(), "the old task serves with its own port");
    });
    assert!(world.serving("a").is_disjoint(&first) && backends(&mut world, 1) == world.serving("a"));
    // The old task must not answer for a port that it does not have.
    let second = world.serving("a");
    world.update(&site("a", "c.test:81").label("skep.route.admin", "admin.test:82"));
    world.settle_watching(|world| {
        report_idle(world);
        let of_admin = told(world, 1)[0].backends.get(&82).cloned().unwrap_or_default();
        assert!(of_admin.iter().all(|it| !second.contains(&it.task)));
    });
    assert_eq!(told(&mut world, 2)[0].backends[&82].len(), 1);
    let removal = records::remove::<HttpsSettings>(&world.state(), HttpsSettings::KEY);
    world.commit(removal.into_iter().collect());
    world.settle();
    assert!(world.node(1).entry.is_none() && records::list::<EntryReport>(&world.state()).next().is_none());
}

#[test]
fn entry_nodes_confirm_a_change_of_a_service_that_leaves_its_routes_as_they_are() {
    let (mut world, _) = served(1, &site("a", "a.test:80"));
    world.update(&site("a", "a.test:80").label("owner", "shop"));
    world.settle();
    let version = world.summary("a").service.meta.version;
    assert!(world.node(1).entry.as_ref().unwrap().revision >= version);
}

#[test]
fn a_task_stops_only_after_every_entry_node_has_let_go_of_it() {
    for seed in 0..6 {
        let (mut world, old) = served(seed, &site("a", "a.test:80"));
        let none = BTreeSet::new();
        let began_ms = world.now_ms;
        world.update(&site("a", "a.test:80").env("V=2"));
        // Node 2 applies nothing for 5 s, and then has a request until 10 s. The task's node loses its stream meanwhile.
        let mut is_restarted = false;
        let lasted_ms = lifetime_ms(&mut world, &old, |world| {
            report(world, 1, &none);
            match world.now_ms - began_ms {
                0..5000 => {}
                5000..10_000 => report(world, 2, &old),
                _ => report(world, 2, &none),
            }
            if world.now_ms - began_ms > 3000 && !std::mem::replace(&mut is_restarted, true) {
                world.restart_daemon(3);
            }
        });
        assert!((10_000..12_000).contains(&lasted_ms), "promise 20: the task ran for {lasted_ms} ms");
        let revision = world.state().revision();
        lifetime_ms(&mut world, &old, report_idle);
        assert_eq!(world.state().revision(), revision, "a settled swarm writes nothing");
    }
}

#[test]
fn a_hold_has_a_limit_which_is_short_without_another_backend() {
    let start_first = site("a", "a.test:80");
    let stop_first = start_first.clone().updates(UpdateOrder::StopFirst, 1, FailureAction::Pause);
    let draining = start_first.clone().label("skep.drain", "50s");
    for (spec, limit_ms) in [(&start_first, 30_000), (&draining, 50_000), (&stop_first, 2000)] {
        let (mut world, old) = served(1, spec);
        world.update(&spec.clone().env("V=2"));
        let lasted_ms = lifetime_ms(&mut world, &old, |_| {});
        assert!((limit_ms..limit_ms + 1500).contains(&lasted_ms), "{lasted_ms} ms in place of {limit_ms}");
        world.settle();
        assert_eq!(update_status(&world).state, UpdateState::Completed);
    }
    let (mut world, old) = served(1, &start_first);
    world.try_write(WorkloadWrite::RemoveService { service: "a".into(), if_version: None }).unwrap();
    assert!((2000..3500).contains(&lifetime_ms(&mut world, &old, |_| {})));
}

#[test]
fn an_entry_node_that_is_down_gets_one_second_and_its_report_goes_with_it() {
    let (mut world, old) = served(1, &site("a", "a.test:80"));
    let of = |node| EntryReport { node: NodeId(node), ..EntryReport::default() };
    assert!(write_report(&mut world, 1, &of(2)).is_err() && write_report(&mut world, 3, &of(3)).is_err());
    world.cut(2);
    world.run(DOWN_AFTER_MS + 1000);
    world.update(&site("a", "a.test:80").env("V=2"));
    let lasted_ms = lifetime_ms(&mut world, &old, |world| report(world, 1, &BTreeSet::new()));
    assert!((1000..2500).contains(&lasted_ms), "the task ran for {lasted_ms} ms");
    world.remove_node(2);
    world.settle();
    assert!(records::list::<EntryReport>(&world.state()).map(|it| it.node).eq([NodeId(1)]));
}

#[test]
fn an_entry_node_that_goes_down_during_a_hold_gets_its_second_from_then_on() {
    let spec = site("a", "a.test:80").label("skep.drain", "80s");
    let (mut world, old) = served(1, &spec);
    world.cut(2);
    world.update(&spec.env("V=2"));
    let began_ms = world.now_ms;
    let mut up_for_ms = 0;
    let lasted_ms = lifetime_ms(&mut world, &old, |world| {
        report(world, 1, &BTreeSet::new());
        if world.state().node(NodeId(2)).unwrap().status.state != NodeState::Down {
            up_for_ms = world.now_ms - began_ms;
        }
    });
    let expected_ms = up_for_ms + 1000..up_for_ms + 2500;
    assert!(
        expected_ms.contains(&lasted_ms),
        "the task ran for {lasted_ms} ms, and the node was up for {up_for_ms} ms"
    );
}

#[test]
fn a_drained_entry_node_leaves_only_while_another_stays() {
    let mut world = swarm(1);
    let leaving = |world: &mut World| {
        world.run(1000);
        [1, 2].map(|node| world.node(node).entry.as_ref().unwrap().config.is_leaving)
    };
    set_availability(&mut world, 1, Availability::Drain);
    assert_eq!(leaving(&mut world), [true, false]);
    set_availability(&mut world, 2, Availability::Drain);
    assert_eq!(leaving(&mut world), [false, false]);
}

#[test]
fn a_host_belongs_to_one_stack_unless_it_is_shared() {
    let mut world = swarm(1);
    for (number, (stack, route, refusal)) in [
        ("x", "a.test:80", ""),
        ("x", "A.test.:81", "the route a.test belongs to service s0"),
        ("x", "host=a.test,path=/api,port=80", ""),
        ("y", "host=a.test,path=/y,port=80,shared=true", "the host a.test belongs to service"),
        ("", "host=a.test,path=/y,port=80", "of stack x"),
        ("x", "*.w.test:80", ""),
        ("y", "b.w.test:80", "*.w.test, which covers b.w.test, belongs"),
        ("x", "b.w.test:80", ""),
        ("y", "c.b.w.test:80", ""),
        ("x", "*.b.w.test:80", "c.b.w.test, which *.b.w.test covers, belongs"),
        ("x", "host=*.b.w.test,port=80,shared=true", ""),
        ("", "d.b.w.test:80", ""),
        ("", "host=d.b.w.test,path=/z,port=80", ""),
        ("x", "host=s.test,port=80,shared=true", ""),
        ("y", "host=s.test,path=/y,port=80", ""),
    ]
    .into_iter()
    .enumerate()
    {
        let spec = site(&format!("s{number}"), route);
        let result = create(&mut world, &if stack.is_empty() { spec } else { spec.label(STACK_LABEL, stack) });
        assert!(
            result.as_ref().map_or_else(|it| !refusal.is_empty() && it.contains(refusal), |()| refusal.is_empty()),
            "{route}: {result:?}"
        );
    }
    world.update(&site("s13", "s.test:80").label(STACK_LABEL, "x"));
    world.scale("s14", 2);
    world.update(&site("s5", "other.test:80").label(STACK_LABEL, "x"));
    create(&mut world, &site("heir", "*.w.test:80").label(STACK_LABEL, "x")).unwrap();
    let rollback = world.try_write(WorkloadWrite::RollbackService { service: "s5".into() });
    assert!(rollback.unwrap_err().message.contains("belongs to service heir"));
}

#[test]
fn of_two_concurrent_claims_one_fails() {
    let in_path = "host=a.w.test,path=/x,port=80";
    for routes in [["a.w.test:80"; 2], ["a.w.test:80", in_path], ["*.w.test:80", in_path], [in_path, "*.w.test:80"]] {
        let mut world = swarm(1);
        let state = world.state();
        let is_committed = [0, 1].map(|index| {
            let name = format!("s{index}");
            let write = WorkloadWrite::CreateService(site(&name, routes[index]).label(STACK_LABEL, &name).0.into());
            let request = WorkloadWriteRequest { change: ChangeId(1 + index as u128), after: state.revision(), write };
            let Step::Propose(change) = workload::decide::<()>(&state, &request, Principal::DAEMON, 0, world.now_ms)
            else {
                panic!()
            };
            matches!(world.try_commit(change.operations), Outcome::Committed(_))
        });
        assert_eq!(is_committed, [true, false], "{routes:?}");
    }
}

#[test]
fn a_route_gets_its_users_from_a_secret_and_what_cannot_work_is_refused() {
    let mut world = swarm(1);
    let hash = format!("$6$salt${}", "a".repeat(86));
    for (name, data) in [("Good", format!("ann:{hash}\n")), ("md5", "ann:$apr1$x$y".to_owned())] {
        let annotations = Annotations { name: name.to_owned(), ..Annotations::default() };
        let spec = SecretSpec { annotations, data: Sensitive(data.into()), ..SecretSpec::default() };
        world.try_write(WorkloadWrite::CreateSecret(spec.into())).unwrap();
    }
    let plain = site("a", "a.test:80");
    for (spec, why) in [
        (site("a", "host=a.test,port=80,auth=none"), "does not exist"),
        (site("a", "host=a.test,port=80,auth=md5"), "line 1 a hash of MD5"),
        (plain.clone().label("skep.route.b", "a.test:81"), "both have the route"),
        (plain.clone().publish(PublishMode::Ingress, 8080).label("skep.proxy-protocol", "v2"), "PROXY"),
        (Spec::job("a", 1, 1).label("skep.route", "a.test:80"), "a job"),
        (plain.clone().publish(PublishMode::Ingress, 443), "in use by HTTPS"),
        (Spec::replicated("a", 1).publish(PublishMode::Host, 80), "in use by HTTPS"),
    ] {
        let result = create(&mut world, &spec);
        assert!(result.as_ref().is_err_and(|it| it.contains(why)), "{why}: {result:?}");
    }
    world.create(&site("a", "host=a.test,port=80,auth=good,bypass=true").publish(PublishMode::Host, 80));
    world.settle();
    assert_eq!(told(&mut world, 1)[0].users["good"][0].hash.0, hash.as_bytes());
    assert_eq!(world.state().find(Kind::Service, &[claims::users_of_secret("Good")]).len(), 1);
}

#[test]
fn every_node_knows_the_ports_that_exist_only_for_routes() {
    let mut world = World::new(1, 3);
    let ports = |world: &mut World, node: usize| {
        world.settle();
        world.run(100);
        world.node(node).route_ports.clone()
    };
    create(&mut world, &site("published", "a.test:80").publish(PublishMode::Ingress, 80)).unwrap();
    assert!(ports(&mut world, 1).is_empty());

    create(&mut world, &site("routed", "b.test:80")).unwrap();
    let of_third = ports(&mut world, 1).others;
    assert_eq!(of_third, [("10.0.0.3".to_owned(), BTreeSet::from([20_000]))].into());
    assert_eq!(ports(&mut world, 3).own, BTreeSet::from([20_000]));
    assert_eq!(ports(&mut world, 2).others, of_third);

    world.try_write(WorkloadWrite::RemoveService { service: "routed".to_owned(), if_version: None }).unwrap();
    assert!(ports(&mut world, 1).is_empty() && ports(&mut world, 3).is_empty());
}
