//! No client reaches a database while its volume awaits a dump.

use std::collections::BTreeSet;

use super::*;
use skep_base::types::NodeId;
use skep_base::types::labels::{BACKUP_DUMP, BACKUP_LOAD};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::volumes::transfer::{Intent, Step};
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_manager::records;
use skep_manager::volumes::find;

/// The database `a` runs on n1, with a network and a port in each mode.
fn swarm(restart: RestartCondition) -> World {
    let mut world = World::new(1, 2);
    let network = world.create_network("back", "10.1.0.0/24");
    let spec = Spec::replicated("a", 1).in_container().network(network).restart(restart, 0, 0);
    let spec = spec.volume("data").label(LABEL, PIN).label(BACKUP_DUMP.key, "dump").label(BACKUP_LOAD.key, "load");
    world.create(&spec.publish(PublishMode::Ingress, 5432).publish(PublishMode::Host, 5433));
    world.settle();
    assert_open(&mut world, 1);
    world
}

fn set_mark(world: &mut World, awaits_load_from: Option<u64>) {
    let awaited_dump = awaits_load_from.is_some().then(Default::default);
    let record = BackupState { part: Part::of_claim("data"), awaits_load_from, awaited_dump, ..BackupState::default() };
    world.commit(records::put(&world.state(), &record).unwrap());
}

/// Takes the steps of a restore up to the load.
fn empty_volume(world: &mut World, to: NodeId) {
    let claim = find(&world.state(), "data").unwrap();
    let is_move = to != claim.node;
    let intent = Intent { is_move, ..Intent::import("data", claim.node, to) };
    let claims = [(claim.name.clone(), (claim.node, claim.generation))].into();
    world.try_write(WorkloadWrite::Transfer { hold: 1, step: Step::Hold { intent, claims } }).unwrap();
    world.run(5000);
    set_mark(world, Some(claim.generation + u64::from(is_move)));
    let step = Step::Commit { names: BTreeSet::from([claim.name.clone()]), to, rebound: [(claim.name, true)].into() };
    world.try_write(WorkloadWrite::Transfer { hold: 1, step }).unwrap();
}

fn assert_closed(world: &mut World) {
    for number in 1..=2 {
        let node = world.node(number);
        assert!(node.live().all(|it| it.task.networks.is_empty() && it.task.endpoint.is_none()));
        assert!(node.ingress_ports.iter().all(|ingress| ingress.backends.is_empty()));
    }
}

#[track_caller]
fn assert_open(world: &mut World, number: usize) {
    let node = world.node(number);
    let task = &node.live().next().unwrap().task;
    assert_eq!((task.networks.len(), task.endpoint.as_ref().unwrap().spec.ports.len()), (1, 2));
    assert!(task.spec.container().unwrap().hosts.is_empty());
    assert_eq!(node.ingress_ports[0].backends.len(), 1);
}

#[test]
fn a_database_has_no_network_or_port_until_its_dump_is_loaded_on_its_own_node_or_another() {
    for number in [1, 2] {
        let mut world = swarm(RestartCondition::None);
        empty_volume(&mut world, NodeId(number as u128));
        world.run_watching(20_000, assert_closed);
        assert_eq!(world.serving("a").len(), 1);
        let task = &world.node(number).live().next().unwrap().task;
        assert!(task.spec.container().unwrap().hosts.contains(&"127.0.0.1 a".to_owned()));
        assert!(world.why("a").concat().contains("cut off from its clients"), "{:?}", world.why("a"));

        set_mark(&mut world, None);
        world.settle();
        assert_open(&mut world, number);
    }
}

#[test]
fn the_isolation_outlasts_a_crash_and_a_leader_and_a_new_leader_ends_it() {
    let mut world = swarm(RestartCondition::Any);
    empty_volume(&mut world, NodeId(1));
    world.change_leader(500);
    world.run_watching(20_000, assert_closed);
    let first = world.serving("a").pop_first().unwrap();
    world.node(1).kill(first);
    world.run_watching(20_000, assert_closed);
    assert_ne!(world.serving("a").pop_first().unwrap(), first);

    set_mark(&mut world, None);
    world.change_leader(500);
    world.settle();
    assert_open(&mut world, 1);
}

#[test]
fn a_restore_to_another_node_that_was_never_committed_cuts_nothing_off() {
    let mut world = swarm(RestartCondition::Any);
    let generation = find(&world.state(), "data").unwrap().generation;
    set_mark(&mut world, Some(generation + 1));
    let first = world.serving("a").pop_first().unwrap();
    world.node(1).kill(first);
    world.settle();
    assert_open(&mut world, 1);
}
