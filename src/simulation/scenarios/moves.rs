//! The leader's part in a move: it stops the writers, and binds their claims to the new node or lets them run again.

use std::collections::BTreeSet;

use super::*;
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::survey::Found;
use skep_base::types::workload::volumes::transfer::{Intent, LEASE_MS, Plan, Step};
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use skep_base::types::{Code, NodeId, Status, Timestamp};
use skep_manager::records;

fn pinned(name: &str, volume: &str) -> Spec {
    let spec =
        Spec::replicated(name, 1).runs(Program::Serve { stop_ms: 3000 }).container(|it| it.image = name.to_owned());
    spec.volume(volume).label(LABEL, PIN).restart(RestartCondition::None, 60_000, 0)
}

/// The first service runs on n1.
fn swarm(specs: &[Spec]) -> World {
    let mut world = World::new(1, 3);
    for spec in specs {
        world.create(spec);
        world.settle();
    }
    assert_eq!(world.spread("a"), [1, 0, 0]);
    world
}

fn intent(to: u128) -> Intent {
    Intent { is_move: true, ..Intent::import("data", NodeId(1), NodeId(to)) }
}

fn plan(world: &World, to: u128) -> Result<Plan, Status> {
    let WorkloadAnswer::TransferPlan(json) = world.read(&WorkloadRead::PlanTransfer(intent(to)))? else { panic!() };
    Ok(serde_json::from_str(&json).unwrap())
}

fn step(world: &mut World, step: Step) -> Result<(), Status> {
    world.try_write(WorkloadWrite::Transfer { hold: 1, step })
}

fn hold(world: &mut World, to: u128) -> Result<BTreeSet<String>, Status> {
    let claims = plan(world, to)?.claims;
    let seen = claims.iter().map(|it| (it.name.clone(), (it.node, it.generation))).collect();
    step(world, Step::Hold { intent: intent(to), claims: seen })?;
    Ok(claims.into_iter().map(|claim| claim.name).collect())
}

fn commit(world: &mut World, names: &BTreeSet<String>, to: u128) -> Result<(), Status> {
    let rebound = names.iter().map(|name| (name.clone(), true)).collect();
    step(world, Step::Commit { names: names.clone(), to: NodeId(to), rebound })
}

fn release(world: &mut World, node: Option<u128>) -> Result<(), Status> {
    world.try_write(WorkloadWrite::ReleaseVolume {
        name: "data".to_owned(),
        node: node.map(|it| NodeId(it).to_string()),
    })
}

#[test]
fn a_move_stops_the_writers_of_all_tied_volumes_and_starts_them_on_the_new_node() {
    let mut world = swarm(&[pinned("a", "data").volume("logs"), pinned("b", "logs"), pinned("c", "other")]);
    let names = hold(&mut world, 3).unwrap();
    let bystander = world.serving("c");
    assert_eq!(names.iter().collect::<Vec<_>>(), ["data", "logs"]);
    assert!(commit(&mut world, &names, 3).unwrap_err().message.contains("still uses it"));
    for _ in 0..10 {
        world.run(LEASE_MS / 2);
        step(&mut world, Step::Renew { names: names.clone() }).unwrap();
        assert!(world.serving("a").is_empty() && world.serving("b").is_empty());
    }
    assert!(world.why("a")[0].contains("busy with a move"), "{:?}", world.why("a"));
    assert_eq!(
        [hold(&mut world, 2).map(drop), release(&mut world, None)].map(|it| it.unwrap_err().code),
        [Code::Aborted; 2]
    );
    commit(&mut world, &names, 3).unwrap();
    world.run(3000);
    assert_eq!(
        (["a", "b"].map(|it| world.spread(it)), world.serving("c")),
        ([vec![0, 0, 1], vec![0, 0, 1]], bystander)
    );
    assert_eq!(world.serving("a").len(), 1);
}

#[test]
fn the_writers_come_back_by_themselves_when_the_client_is_gone_also_under_a_new_leader() {
    let mut world = swarm(&[pinned("a", "data")]);
    let names = hold(&mut world, 2).unwrap();
    step(&mut world, Step::Install { names: names.clone(), to: NodeId(2) }).unwrap();
    world.run(LEASE_MS - 1000);
    world.change_leader(500);
    world.run(LEASE_MS - 1000);
    assert!(world.serving("a").is_empty());
    world.run(5000);
    assert_eq!((world.spread("a"), world.serving("a").len()), (vec![1, 0, 0], 1));
    assert_eq!(commit(&mut world, &names, 2).unwrap_err().code, Code::Aborted);
    assert!(release(&mut world, Some(2)).unwrap_err().message.contains("has replaced"));
}

#[test]
fn a_move_to_a_node_that_a_tied_service_cannot_use_is_refused_before_anything_stops() {
    let b = pinned("b", "data").constraint("node.hostname!=n2").memory(3 * GIB);
    let mut world =
        swarm(&[pinned("a", "data"), b, Spec::replicated("big", 1).constraint("node.hostname==n3").memory(3 * GIB)]);
    for (to, why) in
        [(2, "b cannot run on n2, which lacks node.hostname"), (3, "b cannot run on n3, which has 1024 MiB")]
    {
        let refusal = hold(&mut world, to).unwrap_err();
        assert!(refusal.message.contains(why), "{refusal}");
    }
    world.scale("big", 0);
    world.settle();
    hold(&mut world, 3).unwrap();
}

#[test]
fn a_replaced_copy_is_neither_found_nor_used_after_a_release() {
    let mut world = swarm(&[pinned("a", "data")]);
    let names = hold(&mut world, 2).unwrap();
    world.run(5000);
    commit(&mut world, &names, 2).unwrap();
    world.scale("a", 0);
    world.settle();
    let generation = plan(&world, 2).unwrap().claims[0].generation;
    release(&mut world, None).unwrap();
    // Only the old copy is left.
    world.node(2).volumes.clear();
    world.node(1).volumes.insert("data".to_owned(), Found::default());
    for node in [2, 3] {
        set_availability(&mut world, node, Availability::Drain);
    }
    world.scale("a", 1);
    world.settle();
    assert!(world.why("a")[0].contains("has a copy of data that was replaced"), "{:?}", world.why("a"));
    let retired = |generation| Step::Retired { name: "data".to_owned(), node: NodeId(1), generation };
    assert_eq!(step(&mut world, retired(generation - 1)).unwrap_err().code, Code::Aborted);
    world.node(1).volumes.clear();
    step(&mut world, retired(generation)).unwrap();
    world.settle();
    assert_eq!(world.spread("a"), [1, 0, 0]);
}

/// As the client does it, without the data.
fn restore(world: &mut World, to: u128) -> Result<(), Status> {
    let intent = Intent::restore("data", NodeId(to), true);
    let WorkloadAnswer::TransferPlan(json) = world.read(&WorkloadRead::PlanTransfer(intent.clone()))? else { panic!() };
    let claims = serde_json::from_str::<Plan>(&json).unwrap().claims;
    let seen = claims.iter().map(|it| (it.name.clone(), (it.node, it.generation))).collect();
    step(world, Step::Hold { intent, claims: seen })?;
    commit(world, &claims.into_iter().map(|claim| claim.name).collect(), to)
}

#[test]
fn a_restore_brings_the_tasks_of_a_lost_node_back_whatever_their_policy_is() {
    for is_removed in [false, true] {
        let patient = pinned("b", "logs").label("skep.disconnect.wait", "24h").constraint("node.hostname!=n2");
        let mut world = swarm(&[pinned("a", "data").volume("logs"), patient]);
        let last_good = Some(GoodCopy { time: Timestamp(world.wall_ms() - 3 * 3_600_000), ..GoodCopy::default() });
        let known = BackupState { part: Part::of_claim("data"), last_good, ..BackupState::default() };
        world.commit(records::put_admitted(&world.state(), &known));
        world.cut(1);
        world.run(60_000);
        if is_removed {
            world.remove_node(1);
            world.run(1000);
        }
        let advice = "`skep volume restore data --node n3` brings back its backup of 3h ago";
        assert!(world.why("a").iter().any(|it| it.contains(advice)), "{:?}", world.why("a"));
        assert!(restore(&mut world, 2).unwrap_err().message.contains("b cannot run on n2"));
        restore(&mut world, 3).unwrap();
        if !is_removed {
            world.reconnect(1);
        }
        world.run(10_000);
        for service in ["a", "b"] {
            let live = world.tasks(service).into_iter().filter(|task| task.is_serving());
            let live = live.filter(|task| !is_removed || task.is_wanted());
            assert_eq!(live.map(|task| task.node_id).collect::<Vec<_>>(), [Some(NodeId(3))], "{service} {is_removed}");
        }
    }
}
