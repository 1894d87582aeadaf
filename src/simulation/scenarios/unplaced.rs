//! Updates of a service that has more replicas than the swarm has room for.

use super::*;
use FailureAction::{Pause, Rollback};
use UpdateOrder::{StartFirst, StopFirst};

/// Ways to have room for one task on each node.
fn crowded(replicas: u64) -> [Spec; 3] {
    let spec = Spec::replicated("a", replicas).label("skep.update.deadline", "5s");
    [
        spec.clone().placement(|it| it.max_replicas = 1),
        spec.clone().memory(3 * GIB),
        spec.publish(PublishMode::Host, 80),
    ]
}

#[test]
fn replicas_that_fit_nowhere_hold_up_neither_an_update_nor_its_rollback() {
    for (replicas, order) in [(4, StopFirst), (4, StartFirst), (6, StopFirst)] {
        for spec in crowded(replicas) {
            // The update takes longer than the deadline.
            let spec = spec.runs(Program::Healthy { after_ms: 3000 }).updates(order, 1, Rollback);
            let mut world = settled(3, &spec);
            let note = format!("completed; no node has room for {} of {replicas} slots", replicas - 3);
            let check = |world: &mut World, state| {
                world.settle_watching(|world| assert!(world.serving("a").len() >= 2, "{spec:?}"));
                let status = update_status(world);
                assert_eq!((status.state, world.summary("a").up_to_date), (state, 3), "{status:?} {spec:?}");
                assert!(status.message.ends_with(&note), "{status:?}");
            };
            world.update(&spec.clone().env("V=2"));
            check(&mut world, UpdateState::Completed);
            world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap();
            check(&mut world, UpdateState::RollbackCompleted);
        }
    }
}

#[test]
fn an_old_task_that_fits_nowhere_does_not_take_the_room_of_one_that_was_still_starting() {
    for spec in crowded(2) {
        let mut world = World::new(1, 1);
        world.create(&spec.clone().runs(Program::Healthy { after_ms: 60_000 }));
        world.run(2000);
        world.update(&spec);
        world.settle();
        assert_eq!((update_status(&world).state, world.summary("a").up_to_date), (UpdateState::Completed, 1));
    }
}

#[test]
fn replicas_that_an_update_adds_and_that_fit_nowhere_do_not_hold_it_up() {
    for (before, after) in crowded(2).into_iter().zip(crowded(4)) {
        let mut world = settled(2, &before);
        world.update(&after.env("V=2"));
        world.settle();
        assert_eq!((update_status(&world).state, world.summary("a").up_to_date), (UpdateState::Completed, 2));
    }
}

#[test]
fn a_spec_that_fits_nowhere_stops_no_task_while_a_slot_without_a_node_shows_that() {
    for (nodes, order) in [(1, StopFirst), (3, StopFirst), (3, StartFirst)] {
        let spec = Spec::replicated("a", nodes as u64 + 1).memory(3 * GIB).updates(order, 1, Pause);
        let spec = spec.label("skep.update.deadline", "5s");
        let mut world = settled(nodes, &spec);
        for attempt in ["1", "2"] {
            replaces_nothing(&mut world, 6, |world| world.update(&spec.clone().memory(5 * GIB).label("try", attempt)));
            assert!(failure(world.summary("a").update).contains("did not start within 5s: no suitable node"));
        }
    }
}

#[test]
fn a_spec_that_fits_nowhere_costs_one_task_however_often_it_is_resumed() {
    let spec = Spec::replicated("a", 3).updates(StopFirst, 1, Pause).label("skep.update.deadline", "5s");
    let mut world = settled(3, &spec);
    for attempt in ["1", "2", "3"] {
        world.update(&spec.clone().memory(5 * GIB).label("try", attempt));
        world.settle();
        assert_eq!((update_status(&world).state, world.serving("a").len()), (UpdateState::Paused, 2));
    }
}

#[test]
fn an_update_after_which_no_task_has_a_node_has_failed() {
    let spec = Spec::replicated("a", 2).memory(5 * GIB).label("skep.update.deadline", "5s");
    let mut world = settled(1, &spec);
    world.update(&spec.env("V=2"));
    world.settle();
    assert_eq!(update_status(&world).state, UpdateState::Paused);
}

#[test]
fn a_node_without_room_does_not_hold_up_the_update_of_a_global_service() {
    let spec = Spec::new("a", ServiceMode::Global).memory(2 * GIB).updates(StopFirst, 1, Pause);
    let mut world = settled(3, &Spec::replicated("hog", 1).memory(3 * GIB).constraint("node.hostname==n1"));
    world.create(&spec);
    world.settle();
    world.update(&spec.env("V=2"));
    world.run(10_000);
    assert_eq!((update_status(&world).state, world.summary("a").up_to_date), (UpdateState::Completed, 2));
}

#[test]
fn a_drain_does_not_wait_for_a_task_of_a_paused_update_that_fits_nowhere() {
    let spec = Spec::replicated("a", 3).memory(GIB).updates(StopFirst, 1, Pause);
    let mut world = settled(3, &spec);
    world.update(&spec.memory(5 * GIB));
    world.run(1000);
    // As another slot's failure does, before this task's deadline.
    let mut service = world.summary("a").service;
    service.update_status.as_mut().unwrap().state = UpdateState::Paused;
    world.commit(vec![skep_base::types::Operation::Update(service.into())]);
    let node = world.spread("a").iter().position(|count| *count == 1).unwrap();
    set_availability(&mut world, node + 1, Availability::Drain);
    world.run(5000);
    assert_eq!((world.spread("a")[node], world.serving("a").len()), (0, 2));
}

/// Two nodes that `spec` fills, and a service `b` that waits for their memory.
fn contested(spec: &Spec) -> World {
    let mut world = settled(2, spec);
    world.create(&Spec::replicated("b", 1).memory(3 * GIB));
    world.settle();
    world
}

#[test]
fn another_service_takes_the_room_neither_of_an_update_nor_of_its_rollback() {
    for mode in [ServiceMode::Replicated { replicas: 2 }, ServiceMode::Global] {
        for order in [StopFirst, StartFirst] {
            let spec = Spec::new("a", mode).memory(3 * GIB).updates(order, 1, Rollback);
            let spec = spec.label("skep.update.deadline", "5s");
            let mut world = contested(&spec);
            for (next, state) in [
                (spec.clone().env("V=2"), UpdateState::Completed),
                (spec.clone().runs(Program::Exit { after_ms: 100, code: 1 }), UpdateState::RollbackCompleted),
                (spec.clone().memory(5 * GIB), UpdateState::RollbackCompleted),
            ] {
                world.update(&next);
                world.settle();
                let found = (update_status(&world).state, world.serving("a").len(), world.serving("b").len());
                assert_eq!(found, (state, 2, 0), "{next:?}");
            }
        }
    }
}

#[test]
fn an_update_gives_up_its_room_when_it_pauses_or_needs_less() {
    let spec = Spec::replicated("a", 2).memory(3 * GIB).updates(StopFirst, 1, Pause);
    let mut world = contested(&spec);
    world.update(&spec.clone().memory(5 * GIB).label("skep.update.deadline", "5s"));
    world.run(3000);
    assert_eq!(world.why("b"), ["fits a node, but an update keeps the room that it frees; a is being updated"]);
    world.settle();
    assert_eq!((update_status(&world).state, world.serving("b").len()), (UpdateState::Paused, 1));

    let mut world = contested(&spec);
    world.update(&spec.memory(GIB).runs(Program::Healthy { after_ms: 10_000 }));
    world.run(3000);
    assert_eq!((update_status(&world).state, world.serving("b").len()), (UpdateState::Updating, 1));
}

#[test]
fn two_updates_swap_full_nodes() {
    let on = |name, node| Spec::replicated(name, 1).memory(3 * GIB).constraint(&format!("node.hostname==n{node}"));
    let mut world = settled(2, &on("a", 1));
    world.create(&on("b", 2));
    world.settle();
    world.update(&on("a", 2));
    world.update(&on("b", 1));
    world.run(5000);
    assert_eq!([world.spread("a"), world.spread("b")], [[0, 1], [1, 0]]);
}

#[test]
fn a_new_leader_keeps_the_room_of_an_update_for_its_rollback() {
    for mode in [ServiceMode::Replicated { replicas: 2 }, ServiceMode::Global] {
        for history_limit in [1, 5] {
            let spec = Spec::new("a", mode).memory(3 * GIB).updates(StopFirst, 1, Rollback);
            let mut world = contested(&spec);
            world.change_cluster(|it| it.spec.task_history_retention_limit = history_limit);
            world.update(&spec.memory(5 * GIB).label("skep.update.deadline", "5s"));
            world.run(2000);
            assert_eq!(world.serving("a").len(), 1);
            world.change_leader(100);
            world.settle();
            let found = (update_status(&world).state, world.serving("a").len(), world.serving("b").len());
            assert_eq!(found, (UpdateState::RollbackCompleted, 2, 0), "{mode:?} {history_limit}");
        }
    }
}
