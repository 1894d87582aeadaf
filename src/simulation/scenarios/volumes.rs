//! Tasks stay with their volumes.

use super::*;
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use skep_base::types::{Code, NodeId, Selector, Status};

const SLOW: Program = Program::Serve { stop_ms: 3000 };

fn loose(name: &str, replicas: u64, volume: &str) -> Spec {
    Spec::replicated(name, replicas).runs(SLOW).in_container().volume(volume)
}

fn pinned(name: &str, replicas: u64, volume: &str) -> Spec {
    loose(name, replicas, volume).label(LABEL, PIN)
}

/// As `NAME@NODE:SERVICES`.
fn claims(world: &World) -> Vec<String> {
    let Ok(WorkloadAnswer::Volumes(all)) = world.read(&WorkloadRead::Volumes { after: String::new() }) else {
        panic!()
    };
    all.iter().map(|it| format!("{}@{}:{}", it.claim.name, it.claim.hostname, it.services.join(","))).collect()
}

fn release(world: &mut World, name: &str, node: Option<u128>) -> Result<(), Status> {
    world.try_write(WorkloadWrite::ReleaseVolume { name: name.to_owned(), node: node.map(|it| NodeId(it).to_string()) })
}

/// Returns a settled swarm in which only a label pins volumes.
fn settled(nodes: u128, spec: &Spec) -> World {
    let mut world = World::new(1, nodes);
    world.pin_by_default(false);
    world.create(spec);
    world.settle();
    world
}

/// Makes n1, where the first task runs, the busiest node.
fn crowded(spec: &Spec) -> World {
    let mut world = settled(3, spec);
    world.create(&Spec::replicated("crowd", 3).constraint("node.hostname==n1"));
    world.settle();
    world
}

#[test]
fn a_service_that_is_pinned_while_its_task_is_placed_has_its_claim_with_the_assignment() {
    for delay_ms in 0..20 {
        let mut world = settled(2, &loose("a", 0, "data"));
        world.update(&loose("a", 1, "data"));
        world.run(delay_ms);
        world.update(&pinned("a", 1, "data"));
        world.run_watching(10_000, |world| {
            let is_assigned = world.state().tasks(Selector::All).any(|task| task.node_id.is_some());
            assert!(!is_assigned || claims(world).len() == 1, "pinned after {delay_ms} ms");
        });
        assert_eq!(world.serving("a").len(), 1);
    }
}

#[test]
fn without_the_default_a_task_only_prefers_the_node_of_its_data() {
    let mut world = crowded(&loose("a", 1, "data"));
    world.update(&loose("a", 1, "data").env("A=b"));
    world.settle();
    let task = *world.serving("a").first().unwrap();
    world.node(1).kill(task);
    world.settle();
    assert_eq!((world.spread("a"), claims(&world)), (vec![1, 0, 0], Vec::new()));
    set_availability(&mut world, 1, Availability::Drain);
    world.settle();
    assert_eq!(world.spread("a"), [0, 1, 0]);
}

#[test]
fn the_place_of_a_volume_outlives_its_slot_its_service_and_its_claim() {
    let mut world = crowded(&loose("a", 1, "data"));
    let cycle = |world: &mut World, between: fn(&mut World)| {
        world.scale("a", 0);
        world.settle();
        between(world);
        world.scale("a", 1);
        world.settle();
        assert_eq!(world.spread("a"), [1, 0, 0]);
    };
    cycle(&mut world, |_| {});
    cycle(&mut world, |world| {
        world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
        world.create(&pinned("a", 0, "data"));
        assert_eq!(claims(world), ["data@n1:a"]);
    });
    cycle(&mut world, |world| release(world, "data", None).unwrap());
}

#[test]
fn a_pinned_task_waits_for_its_node_and_then_for_its_predecessor() {
    let spec = pinned("a", 1, "data").updates(UpdateOrder::StartFirst, 1, FailureAction::Pause);
    let mut world = crowded(&spec);
    world.update(&spec.clone().env("A=b"));
    world.settle();
    assert_eq!((world.spread("a"), claims(&world)), (vec![1, 0, 0], vec!["data@n1:a".to_owned()]));

    set_availability(&mut world, 1, Availability::Drain);
    world.settle();
    assert_eq!(world.why("a"), ["volume data is pinned to node n1, which is drained"]);
    set_availability(&mut world, 1, Availability::Active);
    world.settle();
    world.cut(1);
    world.run(DOWN_AFTER_MS + 5000);
    assert!(world.why("a")[0].starts_with("volume data is pinned to node n1, which is down"), "{:?}", world.why("a"));
    world.reconnect(1);
    world.settle();

    // Without the label, and as another service that begins while the first still stops.
    world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
    world.create(&loose("a", 1, "data").updates(UpdateOrder::StartFirst, 1, FailureAction::Pause));
    world.settle();
    assert_eq!((world.spread("a"), world.rebalance("a")), (vec![1, 0, 0], Ok(0)));
}

#[test]
fn the_label_claims_the_volumes_where_they_are_even_on_a_node_that_is_down() {
    let mut world = settled(3, &loose("a", 2, "data-{{.Task.Slot}}").label("skep.disconnect.wait", "never"));
    world.cut(1);
    world.run(DOWN_AFTER_MS + 5000);
    let homes: Vec<_> =
        world.tasks("a").iter().map(|it| format!("data-{}@n{}:a", it.slot, it.node_id.unwrap().0)).collect();
    world.update(&pinned("a", 2, "data-{{.Task.Slot}}"));
    world.run(5000);
    assert!(
        homes.iter().all(|home| claims(&world).contains(home)) && world.spread("a")[2] == 0,
        "{:?}",
        claims(&world)
    );

    world.create(&loose("b", 2, "same"));
    world.run(5000);
    for (volume, why) in
        [("same", "each have a volume same"), ("{{.Node.Hostname}}", "changes with the task or its node")]
    {
        let refusal = world.try_update(&pinned("b", 2, volume)).unwrap_err();
        assert!(refusal.message.contains(why), "{refusal}");
    }
}

#[test]
fn scaling_down_takes_the_highest_slots_and_keeps_their_claims() {
    let mut world = settled(2, &pinned("a", 4, "data-{{.Task.Slot}}"));
    let before = claims(&world);
    let first = world.tasks("a").into_iter().find(|task| task.slot == 1).unwrap();
    world.node(first.node_id.unwrap().0 as usize).kill(first.id);
    world.run(100);
    world.scale("a", 2);
    world.settle();
    assert!(world.tasks("a").iter().all(|task| task.slot <= 2));
    assert_eq!(claims(&world).iter().filter(|claim| claim.ends_with(':')).count(), 2);
    world.add_node();
    world.scale("a", 4);
    world.settle();
    assert_eq!((claims(&world), world.spread("a")), (before, vec![2, 2, 0]));
}

#[test]
fn services_that_share_volumes_meet_on_a_node_that_suits_them_all() {
    let mut world = World::new(1, 3);
    world.create(&pinned("c", 0, "two").constraint("node.hostname!=n1"));
    world.create(&pinned("b", 0, "one").volume("two").constraint("node.hostname!=n2"));
    world.create(&loose("a", 1, "one"));
    for name in &["b", "c"] {
        world.scale(name, 1);
    }
    world.settle();
    assert_eq!(claims(&world), ["one@n3:a,b", "two@n3:b,c"]);
    assert_eq!(["a", "b", "c"].map(|name| world.spread(name)), [[0, 0, 1]; 3]);
}

#[test]
fn only_a_release_moves_a_claim_and_not_under_a_running_task() {
    let mut world = settled(3, &pinned("a", 1, "data"));
    assert_eq!(release(&mut world, "data", Some(2)).unwrap_err().code, Code::FailedPrecondition);
    assert_eq!(release(&mut world, "other", None).unwrap_err().code, Code::NotFound);
    world.remove_node(1);
    world.settle();
    assert!(world.why("a")[0].contains("pinned to node n1, which was removed"), "{:?}", world.why("a"));
    release(&mut world, "data", Some(3)).unwrap();
    world.settle();
    assert_eq!((claims(&world), world.serving("a").len()), (vec!["data@n3:a".to_owned()], 1));
}

#[test]
fn a_task_goes_only_to_a_node_that_has_its_devices() {
    let with_device = |spec: Spec| spec.in_container().label("skep.devices", "/dev/ttyUSB0:/dev/stick");
    let mut world = settled(2, &with_device(Spec::replicated("a", 1)));
    for number in [1, 2] {
        world.change_node(number, |node| {
            node.description.update_facts(|facts| facts.devices = [("/dev/ttyUSB0".to_owned(), false)].into())
        });
    }
    world.create(&with_device(Spec::new("b", ServiceMode::Global)));
    world.settle();
    assert_eq!([world.why("a"), world.why("b")], [["0 of 2 nodes: 2 lack the device /dev/ttyUSB0"]; 2]);
    world.change_node(2, |node| {
        node.description.update_facts(|facts| facts.devices = [("/dev/ttyUSB0".to_owned(), true)].into())
    });
    world.settle();
    assert_eq!([world.spread("a"), world.spread("b")], [[0, 1]; 2]);
    let before = world.serving("a");
    world.update(&with_device(Spec::replicated("a", 1)).label("skep.shm-size", "1g"));
    world.settle();
    assert!(world.serving("a").is_disjoint(&before));
}

#[test]
fn a_task_with_init_goes_only_to_a_node_that_has_the_program() {
    let mut spec = Spec::replicated("a", 2).in_container();
    let skep_base::types::object::Runtime::Container(container) = &mut spec.0.task.runtime else { panic!() };
    container.init = Some(true);
    let mut world = World::new(1, 2);
    let set = |world: &mut World, number, lacks| {
        world.change_node(number, |node| node.description.update_facts(|facts| facts.lacks_init = lacks));
    };
    for number in [1, 2] {
        set(&mut world, number, true);
    }
    world.create(&spec);
    world.settle();
    assert_eq!(world.why("a"), ["0 of 2 nodes: 2 lack the package catatonit or tini, which init needs"]);
    set(&mut world, 2, false);
    world.settle();
    assert_eq!(world.spread("a"), [0, 2]);
}

#[test]
fn the_new_claims_of_a_stack_go_to_one_node_unless_they_are_meant_to_spread() {
    let of_stack = |name, replicas, volume| {
        let spec = Spec::replicated(name, replicas).runs(SLOW).in_container();
        spec.volume_of_shop(volume).label("com.docker.stack.namespace", "shop")
    };
    let mut world = World::new(1, 3);
    world.create(&of_stack("db", 1, "rows"));
    world.create(&of_stack("web", 1, "files"));
    world.create(&of_stack("cache", 1, "cache-{{.Task.Slot}}"));
    world.settle();
    world.create(&of_stack("etcd", 3, "etcd-{{.Task.Slot}}"));
    world.create(&of_stack("far", 1, "far").constraint("node.hostname==n3"));
    world.settle();
    world.create(&of_stack("later", 1, "later"));
    world.create(&pinned("other", 1, "other"));
    world.settle();
    for service in ["db", "web", "cache", "later"] {
        assert_eq!(world.spread(service), [1, 0, 0], "{service}: {:?}", world.why(service));
    }
    assert_eq!(world.spread("etcd"), [1, 1, 1]);
    assert_eq!(world.spread("far"), [0, 0, 1]);
    assert_eq!(world.spread("other"), [0, 1, 0]);
}
