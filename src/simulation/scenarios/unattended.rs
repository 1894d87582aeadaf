//! Promise 8: the tasks of a node that has lost only its daemon keep their traffic until something replaces them.

use std::collections::BTreeSet;

use super::outages::hold;
use super::*;
use skep_base::types::workload::network::EndpointState;
use skep_base::types::workload::volumes::transfer::Intent;
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_base::types::workload::wire::WorkloadRead;
use skep_base::types::{NodeId, ObjectId};

const DOWN_MS: u64 = DOWN_AFTER_MS + 3000;

/// Returns two nodes on one overlay, and the task of the service on n1.
fn swarm(spec: Spec) -> (World, ObjectId) {
    let mut world = World::new(1, 2);
    let network = world.create_network("back", "10.9.0.0/24");
    world.create(&spec.in_container().network(network).publish(PublishMode::Ingress, 80));
    world.settle();
    world.create(&Spec::replicated("client", 1).in_container().network(network).constraint("node.hostname==n2"));
    world.settle();
    let task = world.node(1).live().next().unwrap().task.id;
    (world, task)
}

fn database() -> Spec {
    Spec::replicated("a", 1).volume("data").label(LABEL, PIN)
}

/// Returns the tasks to which n2 sends the service's traffic: through its port, and on the overlay.
fn receivers(world: &mut World) -> [BTreeSet<ObjectId>; 2] {
    let client = world.serving("client");
    let node = world.node(2);
    let backends = node.ingress_ports.iter().flat_map(|port| &port.backends).map(|it| it.task);
    let endpoints = node.overlays.iter().flat_map(|it| &it.endpoints).filter(|it| it.state == EndpointState::Ready);
    [backends.collect(), endpoints.map(|it| it.task).filter(|id| !client.contains(id)).collect()]
}

#[track_caller]
fn check_traffic(world: &mut World, task: ObjectId, expected: bool) {
    assert_eq!(receivers(world).map(|tasks| tasks.contains(&task)), [expected; 2]);
}

#[test]
fn a_database_keeps_its_traffic_from_the_death_of_its_daemon_to_its_return() {
    for spec in [database(), database().label("skep.disconnect.wait", "never")] {
        let (mut world, task) = swarm(spec);
        world.kill_daemon(1);
        world.run_watching(DOWN_MS, |world| check_traffic(world, task, true));
        assert!(world.why("a").concat().contains("start the daemon on n1"), "{:?}", world.why("a"));
        world.change_leader(0);
        world.run(1000);
        // The tasks of a dead machine are orphaned after a day.
        world.now_ms += 25 * 3_600_000;
        world.run(1000);
        world.start_daemon(1);
        world.settle_watching(|world| check_traffic(world, task, true));
        assert_eq!(world.serving("a"), [task].into());
    }
}

#[test]
fn a_dead_machine_loses_its_traffic_when_it_is_down() {
    let (mut world, task) = swarm(database());
    world.cut(1);
    world.run(DOWN_MS);
    check_traffic(&mut world, task, false);
}

#[test]
fn the_traffic_ends_with_the_task_or_the_machine_and_when_a_person_gives_the_task_up() {
    let endings: [fn(&mut World); 8] = [
        |world| {
            let now_ms = world.now_ms;
            world.node(1).run_out_of_memory(now_ms);
        },
        |world| world.node(1).is_shim_heard = false,
        |world| world.scale("a", 0),
        |world| {
            let spec = Spec(world.summary("a").service.spec);
            world.update(&spec.label("skep.stopped", "true"));
        },
        |world| world.change_node(1, |node| node.spec.availability = Availability::Drain),
        |world| world.remove_node(1),
        |world| world.try_write(WorkloadWrite::ReleaseVolume { name: "data".to_owned(), node: None }).unwrap(),
        |world| {
            // A restore is refused for as long as the node is known to be alive.
            assert!(world.read(&WorkloadRead::PlanTransfer(Intent::restore("data", NodeId(2), true))).is_err());
            world.node(1).is_shim_heard = false;
            world.run(2000);
            hold(world, Intent::restore("data", NodeId(2), true));
        },
    ];
    for (index, end) in endings.into_iter().enumerate() {
        let (mut world, task) = swarm(database());
        world.kill_daemon(1);
        world.run(DOWN_MS);
        check_traffic(&mut world, task, true);
        end(&mut world);
        world.run(2000);
        assert!(receivers(&mut world).iter().all(|tasks| !tasks.contains(&task)), "ending {index}");
    }
}

#[test]
fn a_stateless_task_serves_until_its_replacement_does() {
    let (mut world, task) = swarm(Spec::replicated("a", 1).runs(Program::Healthy { after_ms: 10_000 }));
    world.kill_daemon(1);
    world.run_watching(DOWN_MS + 30_000, |world| assert!(receivers(world).iter().all(|tasks| !tasks.is_empty())));
    check_traffic(&mut world, task, false);
}

#[test]
fn a_service_with_another_ready_task_needs_no_stand_in() {
    let (mut world, task) = swarm(Spec::new("a", ServiceMode::Global));
    world.kill_daemon(1);
    world.run(DOWN_MS);
    check_traffic(&mut world, task, false);
}
