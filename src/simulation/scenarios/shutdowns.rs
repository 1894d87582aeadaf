//! A clean shutdown is no crash.

use super::*;

/// One task, on the first of two nodes.
fn on_first_node(spec: &Spec) -> World {
    let mut world = World::new(1, 1);
    world.create(spec);
    world.run(2000);
    world.add_node();
    world
}

fn with_volume(kind: &str) -> Spec {
    let driver = Some(Driver { name: String::new(), options: [("type".to_owned(), kind.to_owned())].into() });
    let kind = MountKind::Volume(VolumeOptions { driver, ..VolumeOptions::default() });
    let source = "data".to_owned();
    let target = "/data".to_owned();
    let mount = Mount { kind, source, target, read_only: false, consistency: MountConsistency::default() };
    Spec::replicated("a", 1).in_container().container(|container| container.mounts.push(mount))
}

#[test]
fn a_task_leaves_the_balancers_at_once_and_is_replaced_as_soon_as_it_has_ended() {
    let spec = Spec::replicated("a", 1).runs(Program::Serve { stop_ms: 3000 }).publish(PublishMode::Ingress, 80);
    let mut world = on_first_node(&spec.restart(RestartCondition::OnFailure, 60_000, 1));
    world.shut_down(1);
    world.run(2500);
    assert_eq!((world.node(2).ingress_ports[0].backends.len(), world.node(2).live().count()), (0, 0));
    world.run(1000);
    assert_eq!(world.spread("a"), [0, 1]);
}

#[test]
fn an_interrupted_job_runs_again() {
    let mut world = on_first_node(&Spec::job("a", 8, 8).runs(Program::Exit { after_ms: 5000, code: 0 }));
    world.shut_down(1);
    world.run(1000);
    assert_eq!((world.summary("a").completed, world.node(2).live().count()), (0, 8));
}

#[test]
fn a_task_with_a_local_volume_waits_until_its_node_is_back_or_down_or_drained() {
    let ends: [fn(&mut World); 3] =
        [|world| world.boot(1), |world| world.cut(1), |world| set_availability(world, 1, Availability::Drain)];
    for end in ends {
        // By default the task would go on waiting for its volume.
        let mut world = World::new(1, 1);
        world.pin_by_default(false);
        world.create(&with_volume("ext4"));
        world.run(2000);
        world.add_node();
        world.shut_down(1);
        world.run(600_000);
        assert!(world.why("a").concat().contains("waits for node n1"), "{:?}", world.why("a"));
        end(&mut world);
        world.run(DOWN_AFTER_MS + 1000);
        assert_eq!(world.serving("a").len(), 1);
    }
}

#[test]
fn a_shared_volume_does_not_wait_and_a_disconnect_wait_outlasts_the_verdict() {
    let waiting = Spec::replicated("a", 1).label("skep.disconnect.wait", "10m");
    for (spec, serving) in [(with_volume("nfs"), [1, 1, 1]), (waiting, [0, 0, 1])] {
        let mut world = on_first_node(&spec);
        world.shut_down(1);
        let seen = [5000, DOWN_AFTER_MS + 1000, 600_000].map(|span_ms| {
            world.run(span_ms);
            world.cut(1);
            world.serving("a").len()
        });
        assert_eq!(seen, serving);
    }
}

#[test]
fn the_only_node_gets_its_tasks_back() {
    for mode in [ServiceMode::Replicated { replicas: 1 }, ServiceMode::Global] {
        let mut world = settled(1, &Spec::new("a", mode));
        world.shut_down(1);
        world.run(5000);
        assert!(world.why("a").concat().contains("the node is shutting down"), "{:?}", world.why("a"));
        world.boot(1);
        world.settle();
        assert_eq!((world.serving("a").len(), world.tasks("a").len()), (1, 2), "{mode:?}");
    }
}
