//! What the services of a Compose project need from the managers: stops, fixed addresses, and the swarm's pin.

use super::*;

fn stopped(spec: &Spec) -> Spec {
    spec.clone().label("skep.stopped", "true")
}

fn live(world: &World) -> usize {
    world.tasks("a").iter().filter(|task| !task.status.state.is_terminal()).count()
}

#[test]
fn a_stopped_service_keeps_its_history_and_comes_back_whatever_its_restart_policy() {
    for (mode, count) in [(ServiceMode::Replicated { replicas: 3 }, 3), (ServiceMode::Global, 2)] {
        let spec = Spec::new("a", mode).restart(RestartCondition::None, 0, 0);
        let mut world = settled(2, &spec);
        world.update(&stopped(&spec));
        assert_ne!(world.summary("a").tasks, Convergence::Converged);
        world.change_leader(100);
        world.run(60_000);
        let summary = world.summary("a");
        assert_eq!((summary.tasks, summary.desired, summary.service.spec.mode), (Convergence::Converged, 0, mode));
        assert_eq!((live(&world), world.tasks("a").len()), (0, count));
        world.update(&spec);
        assert_ne!(world.summary("a").tasks, Convergence::Converged);
        world.settle();
        assert_eq!(world.serving("a").len(), count);
    }
}

#[test]
fn a_stop_is_nothing_to_roll_back_to() {
    let first = Spec::replicated("a", 1);
    let second = Spec::replicated("a", 1).env("V=2");
    let roll_back = |world: &mut World| {
        world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap();
        world.settle();
        (world.serving("a").len(), world.summary("a").service.spec.task)
    };
    let mut world = settled(1, &first);
    for spec in [&second, &stopped(&second), &second] {
        world.update(spec);
        world.run(20_000);
    }
    assert_eq!(roll_back(&mut world), (1, first.0.task.clone()));
    // One write starts it and changes it.
    world.update(&stopped(&first));
    world.run(20_000);
    let before = world.tasks("a").into_iter().map(|task| task.id).collect::<Vec<_>>();
    world.update(&second);
    world.settle();
    assert!(world.tasks("a").iter().all(|task| before.contains(&task.id) || task.spec == second.0.task));
    assert_eq!(roll_back(&mut world), (1, first.0.task));
}

#[test]
fn a_start_continues_a_job_and_its_schedule_but_repeats_nothing() {
    let job =
        Spec::job("a", 2, 1).runs(Program::Exit { after_ms: 5000, code: 0 }).restart(RestartCondition::None, 0, 0);
    let mut world = World::new(1, 1);
    world.create(&job);
    world.run(7000);
    for (spec, completed, tasks) in [(stopped(&job), 1, 2), (job.clone(), 2, 3), (stopped(&job), 2, 3), (job, 2, 3)] {
        world.update(&spec);
        world.run(20_000);
        assert_eq!((world.summary("a").completed, world.tasks("a").len(), live(&world)), (completed, tasks, 0));
    }

    let scheduled =
        Spec::job("a", 1, 1).label("skep.schedule", "* * * * *").label("skep.schedule.run-at-creation", "true");
    let runs = |world: &World| world.summary("a").service.job_status.unwrap().iteration + 1;
    let mut world = World::new(1, 1);
    world.create(&scheduled);
    world.run(5000);
    world.update(&stopped(&scheduled));
    world.run(300_000);
    assert_eq!(runs(&world), 1);
    world.update(&scheduled);
    world.run(5000);
    assert_eq!(runs(&world), 2);
}

#[test]
fn a_program_that_is_meant_to_end_runs_again_without_failing_its_update() {
    let spec = Spec::replicated("a", 1).runs(Program::Exit { after_ms: 100, code: 0 });
    let spec = spec.restart(RestartCondition::None, 0, 0);
    let mut world = settled(1, &spec);
    world.update(&spec.with(|it| it.task.force_update += 1));
    world.settle();
    assert_eq!((update_status(&world).state, world.tasks("a").len()), (UpdateState::Completed, 2));
}

#[test]
fn an_update_fails_at_its_deadline_if_a_new_task_is_left_unhealthy() {
    let spec = Spec::replicated("a", 2).label("skep.unhealthy", "keep").label("skep.update.deadline", "20s");
    let mut world = World::new(1, 1);
    world.create(&spec);
    world.settle();
    world.update(&spec.runs(Program::Degrades { after_ms: 1000 }));
    world.run(15_000);
    assert_eq!(update_status(&world).state, UpdateState::Updating);
    assert!(world.why("a").concat().contains("runs, and gets no traffic"), "{:?}", world.why("a"));
    world.run(10_000);
    assert!(failure(world.summary("a").update).contains("did not stay healthy"));
}

#[test]
fn a_service_gets_the_virtual_address_that_it_names_unless_that_is_taken() {
    let mut world = World::new(1, 1);
    let network = world.create_network("n", "172.20.0.0/24");
    let at =
        |name, address| Spec::replicated(name, 1).in_container().network(network).label("skep.virtual-ips", address);
    let address = |world: &World| world.summary("a").service.endpoint.unwrap().virtual_ips[0].addr.clone();
    world.create(&at("a", "172.20.0.53"));
    world.settle();
    assert_eq!(address(&world), "172.20.0.53/24");
    for (wanted, why) in [
        ("172.20.0.53", "by the service a"),
        ("172.20.0.54", "by the task a.1."),
        ("172.20.0.55", "by the node"),
        ("172.20.0.1", "by the network itself"),
        ("172.21.0.9", "none of the service's networks"),
    ] {
        let refusal = world.try_write(WorkloadWrite::CreateService(at("b", wanted).0.into())).unwrap_err();
        assert!(refusal.message.contains(why), "{wanted}: {refusal:?}");
    }
    let serving = world.serving("a");
    world.update(&at("a", "172.20.0.9"));
    world.settle();
    assert_eq!((address(&world).as_str(), world.serving("a")), ("172.20.0.9/24", serving));
}

#[test]
fn the_swarm_pins_new_services_and_only_an_explicit_edit_removes_that_pin() {
    let is_pinned =
        |world: &World, name| world.summary(name).service.spec.annotations.labels.contains_key("skep.volumes");
    let with_volume = |name| Spec::replicated(name, 1).in_container().volume(name);
    let mut world = World::new(1, 1);
    world.create_unpinned(&with_volume("old"));
    world.update(&with_volume("old").env("V=2"));
    world.create(&with_volume("new"));
    world.create(&Spec::new("global", ServiceMode::Global).in_container().volume("global"));
    world.create(&Spec::replicated("later", 1).in_container());
    assert_eq!(["old", "new", "global", "later"].map(|name| is_pinned(&world, name)), [false, true, false, false]);
    world.update(&with_volume("later"));
    world.pin_by_default(false);
    world.update(&with_volume("new").env("V=2"));
    assert!(is_pinned(&world, "new") && is_pinned(&world, "later"));
    let read = Spec(world.summary("new").service.spec);
    world.update(&read.with(|it| drop(it.annotations.labels.remove("skep.volumes"))));
    assert!(!is_pinned(&world, "new"));
}

#[test]
fn a_one_shot_service_is_done_once_it_has_succeeded_but_a_server_that_has_ended_is_not() {
    let spec = |code| {
        Spec::replicated("a", 1).runs(Program::Exit { after_ms: 100, code }).restart(RestartCondition::None, 0, 0)
    };
    assert!(settled(1, &spec(0)).headline("a").starts_with("a: is done; a task has exited with code 0"));
    assert!(!settled(1, &spec(1)).summary("a").is_done());
    let server = settled(1, &spec(0).publish(PublishMode::Ingress, 8080));
    assert!(server.headline("a").starts_with("a: 0 of 1 tasks running; a task has exited with code 0"));
}
