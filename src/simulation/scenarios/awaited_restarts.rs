//! Promise 27 for a task that is waiting for its restart when the leader is lost.

use super::outages::hold;
use super::*;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::network::EndpointState;
use skep_base::types::workload::volumes::transfer::Intent;
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_base::types::{NodeId, ObjectId};
use skep_manager::orchestrator::record::Record;
use skep_manager::records;

const OUTAGE_MS: u64 = 120_000;

fn swarm() -> World {
    let mut world = World::new(1, 2);
    world.create_secret("key");
    world
}

/// Lets the service's task on n1 crash, and returns the successor a second later.
fn await_restart(world: &mut World, spec: &Spec) -> ObjectId {
    world.create(spec);
    world.run(15_000);
    crash(world)
}

fn crash(world: &mut World) -> ObjectId {
    let task = world.node(1).live().next().unwrap().task.id;
    world.node(1).kill(task);
    world.run(1000);
    world.tasks("a").into_iter().find(|task| task.desired_state == TaskState::Ready).unwrap().id
}

fn database() -> Spec {
    Spec::replicated("a", 1).in_container().volume("data").label(LABEL, PIN)
}

#[test]
fn the_node_starts_the_task_and_the_next_leader_keeps_it() {
    for spec in [Spec::replicated("a", 1), database().secret("key"), Spec::new("a", ServiceMode::Global)] {
        let mut world = swarm();
        let task = await_restart(&mut world, &spec);
        world.change_leader(OUTAGE_MS);
        world.run(8000);
        assert!(!world.serving("a").contains(&task));
        world.run(7000);
        assert!(world.serving("a").contains(&task), "{:?}", spec.0);
        world.node(1).kill(task);
        world.run(12_000);
        assert!(world.serving("a").contains(&task), "it is not restarted in place");
        world.run(OUTAGE_MS);
        world.settle();
        assert!(world.state().task(task).unwrap().is_serving());
        assert_eq!(world.summary("a").tasks, Convergence::Converged);
    }
}

#[test]
fn a_daemon_that_is_restarted_without_a_leader_finds_the_task_in_the_boot_memo() {
    for in_overlay in [false, true] {
        let mut world = swarm();
        world.let_boot_alone(1);
        let network = world.create_network("front", "");
        let spec = database().secret("key");
        let task = await_restart(&mut world, &if in_overlay { spec.network(network) } else { spec });
        world.change_leader(OUTAGE_MS);
        world.run(1000);
        world.restart_daemon(1);
        world.run(20_000);
        assert_eq!(world.serving("a"), [task].into());
        world.run(OUTAGE_MS);
        world.settle();
        assert!(world.state().task(task).unwrap().is_serving());
    }
}

#[test]
fn a_node_starts_nothing_alone_once_a_finite_disconnect_wait_has_passed() {
    for (wait, expected) in [("5s", 0), ("1h", 1)] {
        for has_started in [false, true] {
            let mut world = swarm();
            let task = await_restart(&mut world, &Spec::replicated("a", 1).label("skep.disconnect.wait", wait));
            if has_started {
                world.run(10_000);
            }
            world.change_leader(OUTAGE_MS);
            if has_started {
                world.node(1).kill(task);
            }
            world.run(60_000);
            assert_eq!(world.serving("a").len(), expected, "{wait} {has_started}");
            world.run(OUTAGE_MS);
            world.settle();
            assert_eq!(world.serving("a").len(), 1);
        }
    }
}

#[test]
fn the_delay_holds_with_and_without_a_leader() {
    for outage_ms in [0, OUTAGE_MS] {
        let mut world = swarm();
        let task = await_restart(&mut world, &database().restart(RestartCondition::Any, 60_000, 0));
        world.change_leader(outage_ms);
        world.run(58_000);
        assert_eq!(world.serving("a"), [].into());
        world.run(3000);
        assert_eq!(world.serving("a"), [task].into());
        assert_eq!(world.checker.outages.restarts, u64::from(outage_ms > 0));
    }
}

#[test]
fn the_node_leads_its_own_ports_routes_and_overlays_to_the_task_once_it_is_healthy() {
    for boots_alone in [false, true] {
        check_own_traffic(boots_alone);
    }
}

fn check_own_traffic(boots_alone: bool) {
    let mut world = swarm();
    if boots_alone {
        world.let_boot_alone(1);
    }
    let settings = HttpsSettings { entry_constraints: vec!["node.hostname==n1".into()], ..HttpsSettings::default() };
    world.commit(records::put(&world.state(), &settings).unwrap());
    let network = world.create_network("front", "");
    let spec = Spec::replicated("a", 1).runs(Program::Healthy { after_ms: 10_000 }).in_container().network(network);
    let task = await_restart(&mut world, &spec.publish(PublishMode::Ingress, 8080).label("skep.route", "shop.test:80"));
    let targets = |world: &mut World| {
        let node = world.node(1);
        let routes = &node.entry.as_ref().unwrap().services[0];
        let ready = node.overlays[0].endpoints.iter().filter(|endpoint| endpoint.state == EndpointState::Ready);
        [
            node.ingress_ports[0].backends.iter().map(|backend| backend.task).collect::<Vec<_>>(),
            ready.map(|endpoint| endpoint.task).collect(),
            routes.backends.values().flatten().map(|backend| backend.task).collect(),
        ]
    };
    world.change_leader(OUTAGE_MS);
    world.run(15_000);
    assert_eq!(targets(&mut world), [[]; 3]);
    world.run(10_000);
    assert_eq!(targets(&mut world), [[task]; 3]);
    if boots_alone {
        world.cut(1);
        world.reboot(1);
        world.run(45_000);
        assert_eq!(targets(&mut world), [[task]; 3]);
        return;
    }
    world.run_watching(OUTAGE_MS, |world| assert!(!targets(world)[0].is_empty()));
    assert_eq!(targets(&mut world), [[task]; 3]);
}

#[test]
fn a_node_that_was_declared_down_keeps_the_task_that_it_has_started() {
    let mut world = swarm();
    let task = await_restart(&mut world, &database());
    world.cut(1);
    world.run(2 * DOWN_AFTER_MS);
    assert!(!world.state().task(task).unwrap().is_wanted());
    world.reconnect(1);
    world.settle_watching(|world| assert_eq!(world.serving("a"), [task].into()));
}

#[test]
fn the_loss_of_the_node_does_not_shorten_a_long_delay() {
    for spec in [database(), Spec::replicated("a", 1)] {
        let mut world = swarm();
        await_restart(&mut world, &spec.restart(RestartCondition::Any, 300_000, 0));
        world.cut(1);
        world.run(60_000);
        world.reconnect(1);
        world.run_watching(235_000, |world| assert_eq!(world.serving("a"), [].into()));
        world.run(10_000);
        assert_eq!(world.serving("a").len(), 1);
    }
}

#[test]
fn a_task_that_is_no_longer_wanted_or_whose_volume_is_held_does_not_start() {
    let changes: [fn(&mut World); 3] = [
        |world| world.scale("a", 0),
        |world| world.update(&database().label("skep.stopped", "true")),
        |world| hold(world, Intent { is_move: true, ..Intent::import("data", NodeId(1), NodeId(2)) }),
    ];
    for change in changes {
        let mut world = swarm();
        await_restart(&mut world, &database());
        change(&mut world);
        world.run(1000);
        world.change_leader(OUTAGE_MS);
        world.run_watching(60_000, |world| assert_eq!(world.serving("a"), [].into()));
    }
}

#[test]
fn a_volume_is_not_released_under_a_task_that_may_have_started() {
    let mut world = swarm();
    await_restart(&mut world, &database());
    let refusal = world.try_write(WorkloadWrite::ReleaseVolume { name: "data".to_owned(), node: None }).unwrap_err();
    assert!(refusal.message.contains("uses it on n1"), "{refusal:?}");
}

#[test]
fn a_service_that_keeps_failing_on_one_node_still_moves_to_another() {
    let mut world = swarm();
    world.create(&Spec::replicated("a", 1));
    for _ in 0..3 {
        world.run(15_000);
        crash(&mut world);
    }
    world.settle();
    assert_eq!(world.spread("a"), [0, 1]);
}

#[test]
fn no_node_gets_a_task_early_that_could_not_start() {
    let mut world = swarm();
    world.create(&Spec::replicated("a", 1).runs(Program::Missing));
    world.run(1000);
    let waiting = world.tasks("a").into_iter().find(|task| task.desired_state == TaskState::Ready).unwrap();
    assert!(waiting.node_id.is_none() && Record::of(&waiting).restart_node.is_none());
}
