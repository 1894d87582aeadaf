//! A volume that no spec names gets a claim once its node has reported it.

use super::*;
use skep_base::types::workload::survey::AnonymousVolume;
use skep_base::types::workload::volumes::given::name_in_slot;
use skep_manager::volumes::{find, given, names};

fn service(image: &str) -> Spec {
    Spec::replicated("a", 1).in_container().container(|container| container.image = image.to_owned())
}

/// Returns a swarm whose task has run on the first node with an anonymous volume, before the present leader.
fn upgraded(spec: &Spec) -> World {
    let mut world = settled(3, spec);
    let serving = world.serving("a");
    let stored = world.summary("a").service;
    let target = "/data".to_owned();
    let volume = AnonymousVolume { service: "a".to_owned(), slot: 1, target, is_task: true, ..Default::default() };
    world.node(1).anonymous_volumes.push(volume);
    world.change_leader(100);
    world.settle();
    assert_eq!(world.serving("a"), serving);
    assert_eq!(given::without_note(&world.summary("a").service.spec), stored.spec);
    world
}

fn spread_after_drain(world: &mut World) -> Vec<usize> {
    set_availability(world, 1, Availability::Drain);
    world.settle();
    world.spread("a")
}

#[test]
fn the_volume_of_a_running_task_is_claimed_and_outlives_updates_and_the_service() {
    let name = name_in_slot("a", 1, "/data");
    let spec = service("store");
    let mut world = upgraded(&spec);
    assert!(find(&world.state(), &name).is_some_and(|claim| claim.exists));

    let serving = world.serving("a");
    world.update(&spec);
    world.update(&spec.clone().constraint("node.hostname!=n3"));
    world.settle();
    assert_eq!(world.serving("a"), serving);

    world.update(&spec.clone().env("A=1"));
    world.settle();
    assert_ne!(world.serving("a"), serving);
    assert!(world.tasks("a").iter().all(|task| names(task) == [name.clone()]));
    assert_eq!(spread_after_drain(&mut world), [0, 0, 0]);
    assert_eq!(world.why("a"), [format!("volume {name} is pinned to node n1, which is drained")]);

    world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
    world.settle();
    world.create(&spec);
    world.settle();
    assert_eq!(world.spread("a"), [0, 0, 0]);
}

#[test]
fn a_new_replica_gets_a_claim_of_its_own() {
    let mut world = upgraded(&service("store"));
    world.scale("a", 2);
    world.settle();
    let nodes = [1, 2].map(|slot| find(&world.state(), &name_in_slot("a", slot, "/data")).unwrap().node);
    assert_ne!(nodes[0], nodes[1]);
}

#[test]
fn a_known_cache_and_a_disposable_volume_leave_their_node() {
    for spec in [service("redis:8"), service("store").label("skep.volumes.disposable", "/data")] {
        assert_eq!(spread_after_drain(&mut upgraded(&spec)).iter().sum::<usize>(), 1);
    }
}

#[test]
fn a_volume_that_becomes_disposable_frees_a_task_that_waits() {
    let mut world = upgraded(&service("store"));
    assert_eq!(spread_after_drain(&mut world), [0, 0, 0]);
    world.update(&service("store").label("skep.volumes.disposable", "/data"));
    world.settle();
    assert_eq!(world.spread("a").iter().sum::<usize>(), 1, "{:?}", world.why("a"));
}
