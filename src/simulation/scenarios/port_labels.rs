//! The labels that change how connections reach a task, and how they leave it.

use super::*;
use skep_base::types::Operation;
use skep_base::types::labels::{DRAIN, PROXY_PROTOCOL};

fn published() -> Spec {
    Spec::replicated("a", 3).publish(PublishMode::Ingress, 80).updates(UpdateOrder::StartFirst, 1, FailureAction::Pause)
}

/// Makes the service and its tasks look as 0.3.0 has stored them, without a note of the PROXY protocol's version.
fn remove_notes(world: &mut World) {
    const NOTE: &str = "skep.task.proxy-protocol";
    let mut service = world.summary("a").service;
    service.spec.annotations.indices.remove(NOTE);
    let mut operations = vec![Operation::Update(service.into())];
    for mut task in world.tasks("a") {
        task.service_annotations.labels.remove(NOTE);
        operations.push(Operation::Update(task.into()));
    }
    world.commit(operations);
}

/// The change replaces all tasks. Throughout, the port leads to most of them, and each gets the header of its own version.
#[track_caller]
fn check(world: &mut World, [before, after]: [Option<u8>; 2], spec: &Spec) {
    let old = world.serving("a");
    world.update(spec);
    world.settle_watching(|world| {
        let ingress = &world.nodes[0].ingress_ports[0];
        assert!(ingress.backends.len() >= 2, "{ingress:?}");
        for backend in &ingress.backends {
            assert_eq!(ingress.proxy_protocol, if old.contains(&backend.task) { before } else { after });
        }
    });
    assert!(world.serving("a").is_disjoint(&old));
    assert_eq!(world.nodes[0].ingress_ports[0].backends.len(), 3);
}

#[test]
fn the_proxy_protocol_changes_with_each_task() {
    let mut world = settled(2, &published());
    check(&mut world, [None, Some(1)], &published().label(PROXY_PROTOCOL.key, "v1"));
    check(&mut world, [Some(1), Some(2)], &published().label(PROXY_PROTOCOL.key, "v2"));
    check(&mut world, [Some(2), None], &published());
}

#[test]
fn a_task_that_restarts_in_a_paused_update_keeps_its_proxy_protocol() {
    let mut world = settled(1, &published().label(PROXY_PROTOCOL.key, "v1"));
    world.update(&published().runs(CRASH));
    world.run(10_000);
    assert_eq!(update_status(&world).state, UpdateState::Paused);
    let victims = world.nodes[0].ingress_ports[0].backends.iter().map(|it| it.task).collect::<Vec<_>>();
    for task in &victims {
        world.node(1).kill(*task);
    }
    world.run(20_000);
    let ingress = &world.nodes[0].ingress_ports[0];
    assert!(ingress.proxy_protocol == Some(1) && ingress.backends.len() >= 2, "{ingress:?}");
}

#[test]
fn tasks_that_got_the_proxy_protocol_while_they_ran_keep_it_after_an_upgrade() {
    let mut world = settled(2, &published());
    remove_notes(&mut world);
    let tasks = world.serving("a");
    let mut service = world.summary("a").service;
    service.spec.annotations.labels.insert(PROXY_PROTOCOL.key.to_owned(), "v2".to_owned());
    world.commit(vec![Operation::Update(service.into())]);
    world.change_leader(0);
    world.settle();
    assert_eq!((world.serving("a"), world.nodes[0].ingress_ports[0].proxy_protocol), (tasks, Some(2)));
    check(&mut world, [Some(2), None], &published());
}

#[test]
fn an_upgrade_in_a_paused_update_changes_no_header_and_a_rollback_changes_it_with_each_task() {
    let mut world = settled(2, &published());
    remove_notes(&mut world);
    let old = world.serving("a");
    world.update(&published().runs(Program::Missing).label(PROXY_PROTOCOL.key, "v1"));
    world.run(10_000);
    assert_eq!(update_status(&world).state, UpdateState::Paused);
    remove_notes(&mut world);
    world.change_leader(0);
    world.run(10_000);
    assert_eq!((&world.serving("a"), world.nodes[0].ingress_ports[0].proxy_protocol), (&old, Some(1)));

    world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap();
    world.settle_watching(|world| {
        let ingress = &world.nodes[0].ingress_ports[0];
        assert!(ingress.backends.iter().all(|it| ingress.proxy_protocol == old.contains(&it.task).then_some(1)));
    });
    assert!(world.serving("a").is_disjoint(&old));
}

#[test]
fn a_drain_limit_is_at_most_an_hour_and_a_new_one_replaces_the_tasks() {
    let with = |limit| published().label(DRAIN.key, limit);
    let mut world = settled(1, &with("30s"));
    check(&mut world, [None; 2], &with("1h"));
    for limit in ["61m", "never", "30"] {
        assert!(world.try_update(&with(limit)).unwrap_err().message.contains("at most 1h"));
    }
}

/// One task, which takes all of its minute to stop.
fn draining(order: UpdateOrder) -> (World, Spec) {
    let spec = Spec::replicated("a", 1).publish(PublishMode::Ingress, 80).updates(order, 1, FailureAction::Pause);
    let spec = spec.runs(Program::Serve { stop_ms: 60_000 }).with(|it| it.rollback = None);
    let spec = spec.label(DRAIN.key, "1m").label("skep.update.deadline", "8s");
    (settled(1, &spec), spec)
}

#[test]
fn neither_a_restart_nor_a_rollback_waits_for_a_drain_if_updates_start_first() {
    let (mut world, spec) = draining(UpdateOrder::StartFirst);
    world.update(&spec.env("V=2"));
    world.run(5000);
    let serving = |world: &World| world.nodes[0].ingress_ports[0].backends.iter().map(|it| it.task).collect::<Vec<_>>();
    let victim = serving(&world)[0];
    world.node(1).kill(victim);
    world.run(10_000);
    assert!(matches!(serving(&world)[..], [next] if next != victim));
    world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap();
    for _ in 0..100 {
        world.run(100);
        assert!(!serving(&world).is_empty());
    }
    assert_eq!(update_status(&world).state, UpdateState::RollbackCompleted);
}

#[test]
fn a_drain_does_not_use_up_the_deadline_of_the_task_that_waits_for_it() {
    let (mut world, spec) = draining(UpdateOrder::StopFirst);
    world.update(&spec.env("V=2"));
    world.settle();
    assert_eq!(update_status(&world).state, UpdateState::Completed);
}
