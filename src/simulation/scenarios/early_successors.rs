//! Stateless tasks whose node is silent, and not down yet.

use super::*;
use crate::world::SILENT_AFTER_MS;
use skep_base::types::ObjectId;

const START_MS: u64 = 3000;

fn web() -> Spec {
    let spec = Spec::replicated("a", 1).runs(Program::Healthy { after_ms: START_MS });
    spec.updates(UpdateOrder::StartFirst, 1, FailureAction::Pause).publish(PublishMode::Ingress, 80)
}

/// Returns a swarm whose service has started on node 1, while the other nodes were paused.
fn on_first_node(nodes: usize, spec: &Spec) -> World {
    let mut world = World::new(1, nodes as u128);
    world.has_early_successors = true;
    for number in 2..=nodes {
        set_availability(&mut world, number, Availability::Pause);
    }
    world.create(spec);
    world.settle();
    for number in 2..=nodes {
        set_availability(&mut world, number, Availability::Active);
    }
    world.settle();
    world
}

/// Returns the tasks that the last node sends the published port to.
fn backends(world: &World) -> Vec<ObjectId> {
    let ports = world.nodes.last().unwrap().ingress_ports.iter();
    ports.flat_map(|port| &port.backends).map(|backend| backend.task).collect()
}

fn wanted(world: &World) -> Vec<Task> {
    world.tasks("a").into_iter().filter(Task::is_wanted).collect()
}

/// Lets node 1 return. A task that is meant to run must serve all the while, and the port must have a backend.
fn return_without_a_gap(world: &mut World) {
    world.reconnect(1);
    world.settle_watching(|world| {
        let serving = world.serving("a");
        assert!(wanted(world).iter().any(|task| serving.contains(&task.id)), "no wanted task serves");
        assert!(!backends(world).is_empty(), "the port has no backend");
    });
    assert_eq!((world.serving("a").len(), wanted(world).len()), (1, 1));
    assert_eq!(world.summary("a").tasks, Convergence::Converged);
}

#[test]
fn a_stateless_task_is_replaced_before_its_node_is_down_also_under_a_new_leader() {
    for changes_leader in [false, true] {
        let mut world = on_first_node(3, &web());
        let old = backends(&world);
        world.cut(1);
        world.run(SILENT_AFTER_MS + 1000);
        assert_eq!(world.headline("a"), "a: 0 of 1 tasks running");
        assert!(world.why("a").iter().any(|it| it.starts_with("is on node n1, which does not answer")));
        if changes_leader {
            world.change_leader(1000);
        }
        world.run(START_MS + 1000);
        let new = backends(&world);
        assert!(new.len() == 1 && new != old, "{old:?} to {new:?}");
        assert_eq!(world.summary("a").tasks, Convergence::Converged);
        world.run(2 * DOWN_AFTER_MS);
        return_without_a_gap(&mut world);
        assert_eq!((backends(&world), world.tasks("a").len()), (new, 2));
    }
}

#[test]
fn a_service_that_must_not_run_twice_or_has_data_waits_until_the_node_is_down() {
    let mount = |kind: MountKind, read_only: bool| {
        let source = if matches!(kind, MountKind::Bind(_)) { "/srv/a" } else { "" }.to_owned();
        let mount = Mount { kind, source, target: "/a".to_owned(), read_only, consistency: Default::default() };
        web().in_container().container(|container| container.mounts.push(mount))
    };
    let cases = [
        (web().updates(UpdateOrder::StopFirst, 1, FailureAction::Pause), false),
        (web().label("skep.disconnect.wait", "1s"), false),
        (web().publish(PublishMode::Host, 81), false),
        (web().in_container().volume("data"), false),
        (web().restart(RestartCondition::None, 0, 0), false),
        (Spec::job("a", 1, 1).runs(SERVE), false),
        (mount(MountKind::Bind(Default::default()), false), false),
        (mount(MountKind::Bind(Default::default()), true), true),
        (mount(MountKind::Tmpfs(Default::default()), false), true),
    ];
    for (spec, is_replaced) in cases {
        let mut world = on_first_node(2, &spec);
        world.cut(1);
        world.run(DOWN_AFTER_MS - 1000);
        assert_eq!(world.tasks("a").len(), 1 + usize::from(is_replaced), "{:?}", spec.0);
    }
    let mut world = on_first_node(2, &web().with(|spec| spec.mode = ServiceMode::Global));
    world.cut(1);
    world.run(DOWN_AFTER_MS - 1000);
    assert_eq!((world.tasks("a").len(), wanted(&world).len()), (2, 2));
}

/// Returns the service with an unpinned volume, a pinned volume and a writable bind mount, in that order.
fn with_data() -> [Spec; 3] {
    let bind = Mount {
        kind: MountKind::Bind(Default::default()),
        source: "/srv/a".to_owned(),
        target: "/a".to_owned(),
        read_only: false,
        consistency: Default::default(),
    };
    let plain = || Spec::replicated("a", 1).in_container().updates(UpdateOrder::StartFirst, 1, FailureAction::Pause);
    [
        plain().volume("data"),
        plain().volume("data").label("skep.volumes", "pin"),
        plain().container(|container| container.mounts.push(bind)),
    ]
}

/// Cuts node 1 off until it is marked as silent.
fn silence_first_node(world: &mut World) {
    world.cut(1);
    world.run(SILENT_AFTER_MS + 1000);
    assert!(world.state().nodes().any(Node::is_silent));
}

#[test]
fn a_task_that_becomes_due_while_the_node_with_its_volume_is_silent_starts_on_that_node() {
    let [unpinned, pinned, _] = with_data();
    for spec in [unpinned, pinned] {
        for is_update in [false, true] {
            let mut world = on_first_node(2, &spec);
            if !is_update {
                world.scale("a", 0);
                world.settle();
            }
            silence_first_node(&mut world);
            if is_update {
                world.update(&spec.clone().env("A=1"));
            } else {
                world.scale("a", 1);
            }
            world.run(5000);
            world.reconnect(1);
            world.settle();
            assert_eq!(world.spread("a"), [1, 0], "{is_update} {:?}", spec.0);
            assert_eq!(world.summary("a").up_to_date, 1);
        }
    }
}

#[test]
fn a_task_that_must_wait_for_its_node_still_waits_when_the_silent_node_is_down() {
    let [unpinned, ..] = with_data();
    let mut world = on_first_node(2, &unpinned.label("skep.disconnect.wait", "never"));
    world.scale("a", 0);
    world.settle();
    silence_first_node(&mut world);
    world.scale("a", 1);
    world.run(2 * DOWN_AFTER_MS);
    world.reconnect(1);
    world.settle();
    assert_eq!(world.spread("a"), [1, 0]);
}

#[test]
fn the_mark_changes_no_placement_of_a_service_with_data() {
    let actions: [fn(&mut World, &Spec); 4] = [
        |world, _| world.scale("a", 1),
        |world, _| world.scale("a", 4),
        |world, spec| world.update(&spec.clone().env("A=1")),
        |world, _| _ = world.rebalance("a"),
    ];
    let [unpinned, _, bind] = with_data();
    for spec in [unpinned, bind] {
        let spec = spec.label("skep.volumes.concurrent", "/data,/a");
        let doubled = spec.clone().with(|spec| spec.mode = ServiceMode::Replicated { replicas: 2 });
        for (number, action) in actions.iter().enumerate() {
            let outcome = |is_marked: bool| {
                let mut world = on_first_node(2, &spec);
                world.has_early_successors = is_marked;
                world.scale("a", 2);
                world.settle();
                world.cut(1);
                world.run(SILENT_AFTER_MS + 1000);
                assert_eq!(world.state().nodes().any(Node::is_silent), is_marked);
                action(&mut world, &doubled);
                world.run(5000);
                world.reconnect(1);
                world.settle();
                let mut places: Vec<_> = wanted(&world).iter().map(|task| (task.slot, task.node_id)).collect();
                places.sort_unstable();
                places
            };
            assert_eq!(outcome(true), outcome(false), "action {number} on {:?}", spec.0);
        }
    }
}

#[test]
fn a_global_service_with_data_keeps_one_task_on_a_silent_node_through_an_update() {
    let [unpinned, _, bind] = with_data();
    for spec in [unpinned, bind] {
        let spec = spec.with(|spec| spec.mode = ServiceMode::Global);
        let mut world = on_first_node(2, &spec);
        silence_first_node(&mut world);
        world.update(&spec.env("A=1"));
        world.run(5000);
        world.reconnect(1);
        world.settle();
        assert_eq!((world.spread("a"), world.summary("a").up_to_date), (vec![1, 1], 2));
    }
}

#[test]
fn one_task_remains_and_one_always_serves_whenever_the_node_returns() {
    for after_ms in [0, 500, 600, 1000, START_MS, START_MS + 600, 2 * START_MS, DOWN_AFTER_MS] {
        let mut world = on_first_node(3, &web());
        world.cut(1);
        world.run(SILENT_AFTER_MS + after_ms);
        return_without_a_gap(&mut world);
        assert!(world.tasks("a").len() <= 2, "after {after_ms} ms");
    }
}

#[test]
fn the_old_task_stays_if_no_other_node_fits() {
    for away_ms in [SILENT_AFTER_MS + 2000, DOWN_AFTER_MS + 2000] {
        let mut world = on_first_node(2, &web().constraint("node.hostname==n1"));
        replaces_nothing(&mut world, 1, |world| {
            world.cut(1);
            world.run(away_ms);
            assert_eq!(wanted(world).iter().filter(|task| task.node_id.is_none()).count(), 1);
            world.reconnect(1);
        });
        assert_eq!((wanted(&world).len(), world.summary("a").tasks), (1, Convergence::Converged));
    }
}

#[test]
fn a_successor_that_fails_is_restarted_by_the_policy_and_costs_the_old_task_nothing() {
    let mut world = on_first_node(2, &web().restart(RestartCondition::Any, 1000, 2));
    let old = world.serving("a");
    world.cut(1);
    world.run_watching(DOWN_AFTER_MS - 1000, |world| {
        let victim = world.node(2).live().next().map(|process| process.task.id);
        if let Some(task) = victim {
            world.node(2).kill(task);
        }
    });
    assert_eq!(world.tasks("a").len(), 4, "the old task, the successor and two restarts");
    return_without_a_gap(&mut world);
    assert_eq!(world.serving("a"), old);
}

#[test]
fn a_successor_whose_own_node_falls_silent_gets_a_successor() {
    let mut world = on_first_node(3, &web());
    set_availability(&mut world, 3, Availability::Pause);
    world.cut(1);
    world.run(SILENT_AFTER_MS - 2000);
    world.cut(2);
    world.run(4000);
    set_availability(&mut world, 3, Availability::Active);
    world.run(SILENT_AFTER_MS + START_MS);
    assert_eq!((world.spread("a")[2], wanted(&world).len()), (1, 1));
}

#[test]
fn an_update_goes_on_and_completes_whenever_the_node_falls_silent() {
    for is_new_task_beside_old in [false, true] {
        for update_at_ms in [0, SILENT_AFTER_MS - 1000, SILENT_AFTER_MS + 1000, SILENT_AFTER_MS + 2 * START_MS] {
            let mut world = on_first_node(2, &web());
            world.cut(1);
            world.run(update_at_ms);
            if is_new_task_beside_old {
                set_availability(&mut world, 2, Availability::Pause);
            }
            world.update(&web().env("A=1"));
            world.run(100);
            set_availability(&mut world, 2, Availability::Active);
            world.run(SILENT_AFTER_MS + 2 * START_MS - update_at_ms);
            assert_eq!(world.spread("a")[1], 1, "{is_new_task_beside_old} {update_at_ms}");
            return_without_a_gap(&mut world);
            assert_eq!((update_status(&world).state, world.summary("a").up_to_date), (UpdateState::Completed, 1));
        }
    }
}

#[test]
fn the_successor_in_a_paused_update_has_the_spec_that_works() {
    let mut world = on_first_node(2, &web());
    world.update(&web().runs(Program::Missing));
    world.settle();
    assert_eq!(update_status(&world).state, UpdateState::Paused);
    world.cut(1);
    world.run(SILENT_AFTER_MS + 2 * START_MS);
    assert_eq!(world.spread("a"), [1, 1]);
    assert_eq!(wanted(&world).len(), 1);
}
