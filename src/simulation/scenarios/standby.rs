//! A swarm that was restored from a repository.

use super::*;
use skep_base::types::NodeId;
use skep_base::types::workload::backup::Standby;
use skep_manager::backup::standby;
use skep_manager::orchestrator::record::to_be_replaced;
use skep_manager::records;

/// Node 1 is lost, and node 2 is the new machine.
fn restore(world: &mut World) {
    world.cut(1);
    world.node(1).processes.clear();
    world.commit(standby::enter(&world.state(), Standby::default(), to_be_replaced).unwrap());
    world.change_leader(0);
    world.add_node();
}

fn change(world: &mut World, change: impl FnOnce(&mut Standby)) {
    let mut record = standby::get(&world.state()).unwrap();
    change(&mut record);
    world.commit(records::put(&world.state(), &record).unwrap());
}

fn resume(world: &mut World) {
    let removal = records::remove::<Standby>(&world.state(), Standby::KEY);
    world.commit(removal.into_iter().collect());
}

#[test]
fn a_swarm_on_standby_starts_only_what_is_admitted_and_then_all_that_was_lost() {
    let exits = Program::Exit { after_ms: 100, code: 0 };
    let mut world = settled(1, &Spec::replicated("a", 2).restart(RestartCondition::None, 0, 0));
    world.create(&Spec::replicated("db", 1));
    world.create(&Spec::new("global", ServiceMode::Global));
    world.create(&Spec::job("done", 1, 1).runs(exits));
    world.create(&Spec::replicated("unplaced", 1).constraint("node.hostname==n2"));
    world.settle();
    let nightly = Spec::job("nightly", 1, 1).runs(exits).label("skep.schedule", "0 * * * *");
    world.create(&nightly.label("skep.schedule.run-at-creation", "false"));
    restore(&mut world);
    world.run(3 * 3_600_000);
    assert!(world.node(2).processes.is_empty());
    assert_eq!((world.tasks("a").len(), world.tasks("nightly").len()), (2, 0));
    assert_eq!(world.why("a"), [standby::NOTICE]);
    assert_eq!(world.summary("a").tasks, Convergence::Converging { obstacle: standby::NOTICE.to_owned() });

    world.remove_node(1);
    let db = world.summary("db").service.id;
    change(&mut world, |standby| standby.admitted = [db].into());
    world.run(10_000);
    assert!(world.node(2).processes.is_empty(), "a process cannot be cut off, so it waits until a way out is allowed");
    change(&mut world, |standby| standby.allows_outside = true);
    world.run(10_000);
    assert_eq!((world.serving("db").len(), world.node(2).processes.len()), (1, 1));

    resume(&mut world);
    world.run(20_000);
    assert_eq!(["a", "db", "global", "unplaced"].map(|name| world.serving(name).len()), [2, 1, 1, 1]);
    assert_eq!(["done", "nightly"].map(|name| world.tasks(name).len()), [1, 1]);
}

#[test]
fn the_time_on_standby_does_not_count_against_an_update() {
    let spec = Spec::replicated("a", 1);
    let mut world = settled(1, &spec);
    world.update(&spec.env("V=2"));
    while world.tasks("a").len() < 2 {
        world.run(1);
    }
    restore(&mut world);
    world.run(3_600_000);
    world.remove_node(1);
    resume(&mut world);
    world.settle();
    assert_eq!((update_status(&world).state, world.serving("a").len()), (UpdateState::Completed, 1));
}

#[test]
fn a_swarm_on_standby_knows_no_former_address_and_tells_no_node_that_it_was_removed() {
    let mut world = settled(1, &Spec::replicated("a", 1));
    let refused =
        |world: &World| [1, 2, 9].map(|id| standby::refusal(&world.state(), NodeId(id)).map(|it| it.is_removal()));
    assert_eq!(refused(&world), [None; 3]);
    restore(&mut world);
    assert_eq!(world.state().node(NodeId(1)).unwrap().status.addr, "");
    assert_eq!(refused(&world), [Some(false), None, Some(false)]);
    change(&mut world, |standby| standby.kept_nodes = [NodeId(1)].into());
    assert_eq!(refused(&world), [None, None, Some(false)]);
}
