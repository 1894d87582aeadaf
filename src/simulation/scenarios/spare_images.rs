//! A second node keeps the image of a project's service, and gets its replacement.

use super::*;
use skep_base::types::NodeId;
use skep_base::types::finding::Cause;
use skep_base::types::workload::spare::{MissingSpares, SpareImage};
use skep_manager::control::findings;
use skep_manager::records;

const IMAGE: &str = "app:1@sha256:0000000000000000000000000000000000000000000000000000000000000001";

fn web() -> Spec {
    Spec::replicated("web", 1).label("skep.up", "true").container(|container| container.image = IMAGE.to_owned())
}

fn swarm(nodes: usize, spec: &Spec) -> World {
    let mut world = World::new(1, nodes as u128);
    world.create(spec);
    world.settle();
    world
}

fn keepers(world: &World) -> Vec<usize> {
    records::list::<SpareImage>(&world.state()).flat_map(|spare| spare.keepers).map(|node| node.0 as usize).collect()
}

#[test]
fn the_replacement_goes_to_the_keeper_although_other_nodes_are_idle() {
    let mut world = swarm(4, &web());
    let [first, second] = keepers(&world)[..] else { panic!("{:?}", keepers(&world)) };
    assert_eq!(world.spread("web")[first - 1], 1);
    world.create(&Spec::replicated("busy", 3).constraint(&format!("node.hostname==n{second}")));
    world.settle();

    world.cut(first);
    world.run(DOWN_AFTER_MS + 60_000);
    assert_eq!(world.spread("web")[second - 1], 1);
    assert_eq!(keepers(&world).len(), 3, "another node stands in");
    world.reconnect(first);
    world.settle();
    assert_eq!(keepers(&world), [first, second]);

    world.try_write(WorkloadWrite::RemoveService { service: "web".to_owned(), if_version: None }).unwrap();
    world.settle();
    assert!(keepers(&world).is_empty());
}

#[test]
fn a_failed_keeper_gets_a_stand_in_and_only_the_last_failure_is_a_finding() {
    let mut world = swarm(3, &web());
    for (index, is_finding) in [(1, false), (2, true)] {
        let node = NodeId(keepers(&world)[index] as u128);
        let report = MissingSpares { node, reasons: [(IMAGE.to_owned(), "denied".to_owned())].into() };
        world.commit(records::put(&world.state(), &report).unwrap());
        world.settle();
        let findings = findings::read(&world.state(), world.wall_ms()).findings;
        assert_eq!(findings.iter().any(|finding| finding.cause == Cause::NoSpareImage), is_finding);
    }
}

#[test]
fn only_a_service_of_a_project_that_could_move_has_keepers() {
    for spec in [web().constraint("node.hostname==n1"), web().label("skep.up", "false"), web().in_container()] {
        assert!(keepers(&swarm(2, &spec)).is_empty());
    }
}
