use super::*;

#[test]
fn replicas_spread_evenly_and_scaling_down_keeps_them_even() {
    let mut world = settled(5, &Spec::replicated("a", 10));
    assert_eq!(world.spread("a"), [2; 5]);
    let before = world.serving("a");
    world.scale("a", 5);
    world.settle();
    assert_eq!((world.spread("a"), world.tasks("a").len()), (vec![1; 5], 5));
    assert!(world.serving("a").is_subset(&before));
}

#[test]
fn a_service_larger_than_one_batch_is_created_and_removed() {
    let mut world = settled(3, &Spec::replicated("a", 600));
    assert_eq!(world.spread("a"), [200; 3]);
    world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
    world.create(&Spec::replicated("a", 1));
    world.settle();
    assert_eq!((world.tasks("a").len(), world.serving("a").len()), (1, 1));
}

#[test]
fn scaling_down_takes_the_tasks_that_do_not_run_first() {
    let mut world = settled(2, &Spec::replicated("a", 4).memory(3 * GIB));
    replaces_nothing(&mut world, 5, |world| world.scale("a", 2));
    assert_eq!(world.summary("a").tasks, Convergence::Converged);
}

#[test]
fn a_preference_spreads_over_zones_before_nodes_and_overflows_when_a_zone_is_full() {
    let mut world = World::new(1, 3);
    for (node, zone) in [(1, "a"), (2, "b"), (3, "b")] {
        label(&mut world, node, "zone", zone);
    }
    world.create(
        &Spec::replicated("a", 8).memory(GIB).placement(|it| it.preferences = vec!["node.labels.zone".to_owned()]),
    );
    world.settle();
    assert_eq!(world.spread("a"), [4, 2, 2]);
    world.scale("a", 10);
    world.settle();
    assert_eq!(world.spread("a"), [4, 3, 3]);
}

#[test]
fn why_counts_the_nodes_by_what_they_lack_and_the_task_starts_when_that_has_gone() {
    let mut world = World::new(1, 5);
    for node in 4..=5 {
        label(&mut world, node, "disk", "ssd");
    }
    world.change_node(5, |node| node.description.memory_bytes = 200 << 20);
    world.cut(4);
    world.run(DOWN_AFTER_MS + 4 * 60_000);
    world.create(&Spec::replicated("a", 1).constraint("node.labels.disk==ssd").memory(512 << 20));
    world.settle();
    assert_eq!(
        world.why("a"),
        ["0 of 5 nodes: 3 lack node.labels.disk==ssd, 1 is down for 4m, 1 has 200 MiB of the 512 needed"]
    );
    world.reconnect(4);
    world.settle();
    assert_eq!((world.spread("a"), world.why("a")), (vec![0, 0, 0, 1, 0], Vec::new()));
}

#[test]
fn tasks_share_a_host_port_only_at_different_addresses() {
    let anywhere = |name| Spec::replicated(name, 1).in_container().publish(PublishMode::Host, 80);
    let at = |name, address: &str| anywhere(name).label("skep.port-addresses", &format!("{address}:80:80"));
    let mut world = settled(1, &at("a", "127.0.0.1"));
    for spec in [at("b", "127.0.0.2"), at("c", "127.0.0.1"), at("d", "[::1]"), anywhere("e")] {
        world.create(&spec);
        world.settle();
    }
    assert_eq!(["a", "b", "c", "d", "e"].map(|name| world.serving(name).len()), [1, 1, 0, 0, 0]);
}

#[test]
fn each_filter_keeps_a_task_off_a_node_and_says_so() {
    let one = Spec::replicated("a", 2);
    let platform = Platform { architecture: "arm64".to_owned(), os: String::new() };
    for (spec, running, why) in [
        (one.clone().placement(|it| it.max_replicas = 1), 1, "the 1 replicas that --replicas-max-per-node allows"),
        (one.clone().publish(PublishMode::Host, 80), 1, "has port 80/tcp in use"),
        (one.clone().reserve(|it| it.nano_cpus = 500_000_000), 0, "has 0 CPUs of the 0.5 needed"),
        (
            one.clone().placement(|it| it.platforms = vec![platform]),
            0,
            "has another platform than the image's linux/arm64",
        ),
        (
            one.with(|it| it.task.runtime = Runtime::Generic { kind: "wasm".into(), payload: vec![] }),
            0,
            "lacks the wasm executor",
        ),
    ] {
        let world = settled(1, &spec);
        assert_eq!(world.serving("a").len(), running, "{why}");
        assert!(world.why("a")[0].ends_with(why), "{:?}", world.why("a"));
    }
}

#[test]
fn named_resources_are_given_out_once_and_again_when_their_task_has_ended() {
    let mut world = World::new(1, 1);
    let gpu = |name: &str| GenericResource::Named { kind: "gpu".to_owned(), value: name.to_owned() };
    world.change_node(1, |node| node.description.generic_resources = vec![gpu("x"), gpu("y")]);
    let wants_one = |name| {
        Spec::replicated(name, 2)
            .reserve(|it| it.generic = vec![GenericResource::Discrete { kind: "gpu".to_owned(), value: 1 }])
    };
    for name in ["a", "b"] {
        world.create(&wants_one(name));
        world.settle();
    }
    let held: Vec<_> = world.tasks("a").into_iter().flat_map(|task| task.assigned_generic_resources).collect();
    assert!(held.len() == 2 && held.contains(&gpu("x")) && held.contains(&gpu("y")), "{held:?}");
    assert_eq!(world.why("b"), ["0 of 1 node: 1 has 0 gpu of the 1 needed"]);
    world.scale("a", 1);
    world.settle();
    assert_eq!(world.serving("b").len(), 1);
}

#[test]
fn a_node_on_which_a_service_keeps_failing_comes_last() {
    let mut world = settled(2, &Spec::replicated("a", 1).restart(RestartCondition::Any, 0, 0));
    for _ in 0..3 {
        assert_eq!(world.spread("a"), [1, 0]);
        let task = world.serving("a").pop_first().unwrap();
        world.node(1).kill(task);
        world.run(2000);
    }
    assert_eq!(world.spread("a"), [0, 1]);
}

#[test]
fn tasks_never_move_by_themselves_and_a_rebalance_moves_the_fewest() {
    let mut world = settled(2, &Spec::replicated("a", 6).updates(UpdateOrder::StartFirst, 1, FailureAction::Pause));
    replaces_nothing(&mut world, 1, World::add_node);
    let before = world.serving("a");
    assert_eq!(world.rebalance("a"), Ok(2));
    world.settle_watching(|world| assert!(world.serving("a").len() >= 6));
    assert_eq!((world.spread("a"), world.serving("a").intersection(&before).count()), (vec![2; 3], 4));
    assert_eq!(world.rebalance("a"), Ok(0));
}

#[test]
fn a_service_that_takes_many_batches_is_scaled_exactly_through_failures() {
    for seed in 0..6 {
        let mut world = World::new(seed, 3);
        world.trouble = 20;
        // A batch holds about ten of these.
        world.create(&Spec::replicated("a", 90).env(&format!("A={}", "x".repeat(12_000))));
        for (replicas, pause_ms) in [(60, 20), (120, 5 * seed), (15, 40), (75, 10 * seed)] {
            world.run(pause_ms);
            world.scale("a", replicas);
        }
        world.run(30);
        world.cut(1);
        world.run(DOWN_AFTER_MS + 1000);
        world.reconnect(1);
        world.settle();
        assert_eq!(world.serving("a").len(), 75, "seed {seed}");
    }
}
