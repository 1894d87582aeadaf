//! The tasks of `skep service run`. A pretended node starts them without waiting for a client.

use super::*;
use skep_base::template::{Context, NodeFields};
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::one_off::{LEASE_MS, Overrides, Step};
use skep_base::types::workload::stream::ExecSpec;
use skep_base::types::workload::volumes::transfer::Intent;
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use skep_base::types::{Code, NodeId, ObjectId, Status};

fn swarm(spec: &Spec) -> World {
    let mut world = World::new(1, 3);
    world.create(spec);
    world.settle();
    world
}

fn web(replicas: u64) -> Spec {
    Spec::replicated("a", replicas).in_container()
}

pub(super) fn running(program: Program) -> Overrides {
    let command = ExecSpec { argv: vec![serde_json::to_string(&program).unwrap()], ..ExecSpec::default() };
    Overrides { command, ..Overrides::default() }
}

fn step(world: &mut World, service: &str, step: Step) -> Result<(), Status> {
    world.try_write(WorkloadWrite::OneOff { service: service.to_owned(), step })
}

fn one_offs(world: &World) -> Vec<Task> {
    world.state().all_tasks().filter(|task| task.is_one_off()).cloned().collect()
}

/// The new task after two seconds.
fn start(world: &mut World, overrides: Overrides) -> Task {
    let known: Vec<_> = one_offs(world).iter().map(|task| task.id).collect();
    step(world, "a", Step::Create(overrides.into())).unwrap();
    world.run(2000);
    one_offs(world).into_iter().find(|task| !known.contains(&task.id)).unwrap()
}

fn is_alive(world: &World, id: ObjectId) -> bool {
    world.serving("a").contains(&id)
}

#[test]
fn a_service_waits_for_the_one_off_task_that_runs_its_program_on_its_data() {
    let mut world = settled(1, &web(1).volume("data"));
    assert!(step(&mut world, "a", Step::Create(Box::default())).is_err());
    world.scale("a", 0);
    world.settle();
    let stand_in = start(&mut world, Overrides::default());
    world.scale("a", 1);
    world.run(5000);
    assert_eq!(world.serving("a"), [stand_in.id].into());
    step(&mut world, "a", Step::Remove(stand_in.id)).unwrap();
    world.settle();
    assert!(world.serving("a").len() == 1 && !is_alive(&world, stand_in.id));
}

#[test]
fn it_runs_whatever_the_service_does_and_the_service_does_not_see_it() {
    let broken = Spec::replicated("a", 1).runs(Program::Missing).in_container().restart(RestartCondition::None, 0, 0);
    let full = web(3).memory(3 * GIB).placement(|it| it.max_replicas = 1);
    let job = Spec::job("a", 1, 1).runs(Program::Exit { after_ms: 100, code: 0 }).in_container();
    let global = Spec::new("a", ServiceMode::Global).in_container();
    for spec in [broken, full, job, global, web(0), web(1).label("skep.stopped", "true")] {
        let mut world = swarm(&spec);
        let listed =
            |world: &World| match world.read(&WorkloadRead::Tasks { filter: TaskFilter::default(), after: None }) {
                Ok(WorkloadAnswer::Tasks(page)) => page.items,
                other => panic!("{other:?}"),
            };
        let before = (world.summary("a"), listed(&world));
        let tasks = [(); 2].map(|()| start(&mut world, running(SERVE)));
        assert!(tasks.iter().all(|task| is_alive(&world, task.id)), "{spec:?}: {tasks:?}");
        assert_eq!((world.summary("a"), listed(&world)), before);
        for task in &tasks {
            step(&mut world, "a", Step::Remove(task.id)).unwrap();
        }
        world.run(2000);
        assert_eq!(one_offs(&world), []);
    }
}

#[test]
fn it_has_nothing_that_brings_traffic_and_takes_its_overrides_literally() {
    let mut world = swarm(&Spec::replicated("other", 0));
    let network = world.create_network("net", "10.9.0.0/24");
    let spec = Spec::replicated("a", 1).runs(Program::Healthy { after_ms: 10 }).in_container().network(network);
    let spec = spec
        .publish(PublishMode::Host, 80)
        .label("skep.route", "a.example.com:80")
        .env("A=1")
        .env("ID={{.Service.ID}}");
    let spec = spec.with(|it| it.task.networks[0].aliases = vec!["www".to_owned()]);
    world.create(&spec.container(|it| drop(it.labels.insert("traefik.enable".to_owned(), "true".to_owned()))));
    world.settle();
    let mut overrides = running(SERVE);
    overrides.command.env = vec!["A={{.Node.ID}}{{{".to_owned()];
    let task = start(&mut world, overrides);
    let mut container = task.spec.container().unwrap().clone();
    assert!(task.endpoint.is_none());
    // The swarm has stored this label for the port, and it opens nothing.
    assert_eq!(task.service_annotations.labels.keys().collect::<Vec<_>>(), ["skep.firewall"]);
    assert!(container.labels.is_empty() && !container.has_health_check());
    assert_eq!((task.networks[0].addresses.len(), task.networks[0].aliases.len()), (1, 0));
    Context::new(&task, &NodeFields::default()).expand_spec(&mut container).unwrap();
    assert_eq!(container.env, [format!("ID={}", world.summary("a").service.id), "A={{.Node.ID}}{{{".to_owned()]);

    // As `stack rm` does.
    world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
    world.try_write(WorkloadWrite::RemoveNetwork { network: "net".to_owned() }).unwrap();
    world.run(3000);
    assert!(one_offs(&world).is_empty() && world.state().network(network).is_none());
}

#[test]
fn it_lasts_while_its_client_renews_it_also_under_a_new_leader() {
    let mut world = swarm(&web(0));
    let kept = start(&mut world, running(SERVE)).id;
    let left = start(&mut world, running(SERVE)).id;
    for round in 0..8 {
        step(&mut world, "a", Step::Renew(kept)).unwrap();
        if round == 1 {
            world.change_leader(100);
        }
        world.run(LEASE_MS / 3);
    }
    assert_eq!((is_alive(&world, kept), is_alive(&world, left), one_offs(&world).len()), (true, false, 1));
    assert_eq!(step(&mut world, "a", Step::Renew(left)).unwrap_err().code, Code::NotFound);
    world.run(LEASE_MS);
    assert_eq!((one_offs(&world).len(), world.serving("a").len()), (0, 0));
}

#[test]
fn it_is_never_repeated() {
    let mut world = swarm(&web(0));
    let crashed = start(&mut world, running(CRASH));
    let lost = start(&mut world, Overrides { node: Some("n2".to_owned()), ..running(SERVE) });
    assert_eq!((crashed.status.state, lost.node_id), (TaskState::Failed, Some(NodeId(2))));
    world.remove_node(2);
    world.change_leader(100);
    world.run_watching(2 * LEASE_MS, |world| {
        assert!(world.state().all_tasks().all(|task| [crashed.id, lost.id].contains(&task.id)));
    });
    assert_eq!(one_offs(&world), []);
}

#[test]
fn a_client_can_end_only_the_one_off_tasks_of_the_service_that_it_names() {
    let mut world = swarm(&web(1));
    world.create(&Spec::replicated("b", 0));
    let replica = world.tasks("a")[0].id;
    let task = start(&mut world, running(SERVE)).id;
    for (service, id) in [("b", task), ("a", replica)] {
        assert_eq!(step(&mut world, service, Step::Remove(id)).unwrap_err().code, Code::NotFound);
    }
    let empty = Overrides { entrypoint: Some(Vec::new()), ..Overrides::default() };
    assert_eq!(step(&mut world, "a", Step::Create(empty.into())).unwrap_err().code, Code::InvalidArgument);
}

#[test]
fn it_runs_beside_the_writer_of_a_claim_and_holds_up_a_move_but_no_update() {
    let spec = web(1).runs(Program::Serve { stop_ms: 30 }).in_container().volume("data").label(LABEL, PIN);
    let mut world = swarm(&spec);
    let before = world.tasks("a")[0].clone();
    let task = start(&mut world, running(SERVE));
    assert!(is_alive(&world, task.id) && task.node_id == before.node_id);
    let intent = Intent { is_move: true, ..Intent::import("data", NodeId(1), NodeId(2)) };
    assert!(world.read(&WorkloadRead::PlanTransfer(intent)).unwrap_err().message.contains(&task.full_name()));
    world.update(&spec.env("A=2"));
    world.run(10_000);
    assert!(is_alive(&world, task.id) && !is_alive(&world, before.id) && world.serving("a").len() == 2);
    let elsewhere = start(&mut world, Overrides { node: Some("n2".to_owned()), ..running(SERVE) });
    assert!(elsewhere.status.error.contains("pinned to n1"), "{:?}", elsewhere.status);
    step(&mut world, "a", Step::Remove(elsewhere.id)).unwrap();
    assert_eq!(one_offs(&world).len(), 1);
}

#[test]
fn it_goes_where_a_volume_without_a_claim_was_last_used() {
    let mut world = World::new(1, 3);
    world.create_unpinned(&web(1).volume("data"));
    world.settle();
    let home = world.tasks("a")[0].node_id;
    world.scale("a", 0);
    world.settle();
    let visit = start(&mut world, Overrides { node: Some("n3".to_owned()), ..running(SERVE) });
    assert!(is_alive(&world, visit.id) && home != visit.node_id);
    assert_eq!([(); 3].map(|()| start(&mut world, running(SERVE)).node_id), [home; 3]);
}

#[test]
fn it_joins_the_service_unless_another_node_is_named() {
    let mut world = swarm(&web(1));
    let beside = start(&mut world, running(SERVE));
    let apart = start(&mut world, Overrides { node: Some("n3".to_owned()), ..running(SERVE) });
    assert!(is_alive(&world, beside.id) && is_alive(&world, apart.id));
    assert_eq!(world.spread("a"), [2, 0, 1]);
}

#[test]
fn a_detached_task_runs_the_own_command_without_a_lease_and_stays_after_its_end() {
    let mut world = swarm(&web(0).runs(Program::Exit { after_ms: 3 * LEASE_MS, code: 0 }));
    step(&mut world, "a", Step::CreateDetached(Box::default())).unwrap();
    world.run(2 * LEASE_MS);
    assert_eq!(one_offs(&world)[0].status.state, TaskState::Running);
    world.run(4 * LEASE_MS);
    assert_eq!(one_offs(&world)[0].status.state, TaskState::Complete);
    world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
    world.run(5000);
    assert!(one_offs(&world).is_empty());
}
