//! Tasks stay with their volumes although nobody has asked for that, unless a name means a volume on each node.

use super::*;
use skep_base::types::workload::survey::Found;
use skep_base::types::workload::volumes::{Claim, is_pinned};
use skep_manager::records;
use skep_manager::volumes::{find, unpinned};

fn on_data(name: &str, replicas: u64) -> Spec {
    Spec::replicated(name, replicas).runs(Program::Serve { stop_ms: 3000 }).in_container().volume("data")
}

fn has_label(world: &World, service: &str) -> bool {
    is_pinned(&world.summary(service).service.spec.annotations.labels)
}

/// Returns a swarm with services that are older than the default, and than the record of what a name means.
fn upgraded(specs: &[Spec]) -> World {
    let mut world = World::new(1, 3);
    for spec in specs {
        world.create_unpinned(spec);
    }
    if let Some(removal) = records::remove::<Claim>(&world.state(), "~data") {
        world.commit(vec![removal]);
    }
    world.settle();
    world
}

#[track_caller]
fn check_drain(world: &mut World, node: usize, expected: [usize; 3]) {
    set_availability(world, node, Availability::Drain);
    world.settle();
    assert_eq!(world.spread("a"), expected, "{:?}", world.why("a"));
}

#[test]
fn a_new_service_is_pinned_and_stays_so_through_writes_without_the_label() {
    let mut world = settled(3, &on_data("a", 1));
    let serving = world.serving("a");
    world.update(&on_data("a", 1));
    world.settle();
    assert!(has_label(&world, "a") && world.serving("a") == serving);
    check_drain(&mut world, 1, [0, 0, 0]);
    assert_eq!(world.why("a"), ["volume data is pinned to node n1, which is drained"]);
}

#[test]
fn a_service_that_was_created_with_replicas_has_a_volume_on_each_node_even_with_one_left() {
    let mut world = settled(3, &on_data("a", 3));
    assert_eq!(world.spread("a"), [1, 1, 1]);
    world.scale("a", 1);
    world.settle();
    assert_eq!(world.spread("a"), [0, 0, 1]);
    check_drain(&mut world, 3, [1, 0, 0]);
}

#[test]
fn services_whose_constraints_exclude_each_other_have_a_volume_each() {
    let mut world = settled(3, &on_data("a", 1).constraint("node.hostname==n1"));
    world.create(&on_data("b", 1).constraint("node.hostname==n2"));
    world.settle();
    assert_eq!([world.spread("a"), world.spread("b")], [[1, 0, 0], [0, 1, 0]]);
    assert_eq!(find(&world.state(), "data"), None);
}

#[test]
fn a_service_on_other_nodes_does_not_unpin_data_that_could_move() {
    let mut world = settled(3, &on_data("a", 1).constraint("node.hostname!=n3"));
    world.create(&on_data("b", 1).constraint("node.hostname==n3"));
    world.settle();
    assert!(find(&world.state(), "data").is_some_and(|claim| claim.exists));
}

#[test]
fn the_successor_of_a_removed_service_waits_for_its_task_although_a_path_has_no_claim() {
    let on_path = |name: &str| {
        on_data(name, 1).container(|container| {
            container.mounts[0].kind = skep_base::types::object::MountKind::Bind(Default::default());
            container.mounts[0].source = "/srv/data".to_owned();
        })
    };
    let mut world = settled(1, &on_path("a"));
    world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
    world.create(&on_path("b"));
    world.settle_watching(|world| {
        let state = world.state();
        let is_placed = |task: &&Task| task.node_id.is_some() && !task.status.state.is_terminal();
        assert!(state.all_tasks().filter(is_placed).count() <= 1);
    });
    assert_eq!(world.serving("b").len(), 1);
}

#[test]
fn a_name_that_several_nodes_hold_gets_no_claim() {
    let mut world = World::new(1, 3);
    for node in [2, 3] {
        world.node(node).volumes.insert("data".to_owned(), Found::default());
    }
    world.create(&on_data("a", 1));
    world.settle();
    assert_eq!((world.serving("a").len(), find(&world.state(), "data")), (1, None));
}

#[test]
fn an_older_service_gets_no_label_and_waits_for_a_drained_node_until_its_volume_is_released() {
    let mut world = upgraded(&[on_data("a", 1)]);
    let serving = world.serving("a");
    world.update(&on_data("a", 1));
    world.settle();
    assert!(!has_label(&world, "a") && world.serving("a") == serving);
    assert!(unpinned::keeps(&world.state(), &world.summary("a").service));

    check_drain(&mut world, 1, [0, 0, 0]);
    assert_eq!(
        world.why("a"),
        ["waits for volume data on node n1, which is drained; `skep volume move data NODE` moves the data; `skep \
          volume release data` starts without it; for a cache, `skep service update --label-add \
          skep.volumes.disposable=data a`"]
    );
    world.try_write(WorkloadWrite::ReleaseVolume { name: "data".to_owned(), node: None }).unwrap();
    world.settle();
    assert_eq!(world.spread("a"), [0, 1, 0]);
    check_drain(&mut world, 2, [0, 0, 0]);
}

#[test]
fn the_waiting_task_of_an_older_service_moves_once_the_user_says_so() {
    let ways: [fn(&mut World); 2] = [
        |world| world.update(&on_data("a", 1).label("skep.volumes.disposable", "data")),
        |world| world.pin_by_default(false),
    ];
    for way in ways {
        let mut world = upgraded(&[on_data("a", 1)]);
        check_drain(&mut world, 1, [0, 0, 0]);
        way(&mut world);
        world.settle();
        assert_eq!(world.spread("a"), [0, 1, 0]);
    }
}

#[test]
fn a_cache_that_the_default_has_pinned_leaves_a_drained_node_once_it_is_disposable() {
    let mut world = settled(3, &on_data("a", 1));
    check_drain(&mut world, 1, [0, 0, 0]);
    world.update(&on_data("a", 1).label("skep.volumes.disposable", "data"));
    world.settle();
    assert_eq!(world.spread("a"), [0, 1, 0]);
}

#[test]
fn neither_a_rebalance_nor_an_update_takes_an_older_service_from_its_data() {
    let spec = on_data("a", 1).updates(UpdateOrder::StartFirst, 1, FailureAction::Pause);
    let mut world = upgraded(std::slice::from_ref(&spec));
    world.create(&Spec::replicated("crowd", 3).constraint("node.hostname==n1"));
    world.settle();
    assert_eq!(world.rebalance("a"), Ok(0));
    world.update(&spec.constraint("node.hostname==n2"));
    world.run(10_000);
    assert_eq!(world.spread("a"), [1, 0, 0]);
}

#[test]
fn an_older_service_waits_for_a_lost_node_and_then_for_its_former_task() {
    let mut world = upgraded(&[on_data("a", 1)]);
    world.cut(1);
    world.run(DOWN_AFTER_MS + 5000);
    world.update(&on_data("a", 1).env("A=b"));
    world.run(60_000);
    assert!(world.why("a")[0].starts_with("waits for volume data on node n1, which is down"), "{:?}", world.why("a"));
    world.reconnect(1);
    world.settle_watching(|world| assert!(world.node(1).live().count() <= 1));
    assert_eq!(world.spread("a"), [1, 0, 0]);
}

#[test]
fn older_services_with_a_volume_on_each_node_move_and_return_as_before() {
    let mut world = upgraded(&[on_data("a", 2)]);
    check_drain(&mut world, 1, [0, 1, 1]);

    let apart = [("a", "node.hostname==n1"), ("b", "node.hostname==n2")];
    let mut world = upgraded(&apart.map(|(name, constraint)| on_data(name, 1).constraint(constraint)));
    for replicas in [0, 1] {
        world.scale("a", replicas);
        world.scale("b", replicas);
        world.settle();
    }
    assert_eq!([world.spread("a"), world.spread("b")], [[1, 0, 0], [0, 1, 0]]);
}
