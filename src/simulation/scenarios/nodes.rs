use super::*;

#[test]
fn the_tasks_of_a_down_node_move_and_it_stops_them_when_it_is_back() {
    let mut world = settled(3, &Spec::replicated("a", 3));
    world.cut(3);
    world.run(DOWN_AFTER_MS + 1000);
    assert_eq!((world.spread("a"), world.summary("a").running), (vec![2, 1, 1], 3));
    world.reconnect(3);
    world.settle();
    assert_eq!(world.spread("a"), [2, 1, 0]);
}

#[test]
fn a_service_may_wait_for_a_down_node() {
    for (wait, away_ms, is_replaced) in [("5m", 200_000, false), ("5m", 400_000, true), ("never", 90_000_000, false)] {
        let mut world = settled(2, &Spec::replicated("a", 2).label("skep.disconnect.wait", wait));
        let before = world.serving("a");
        world.cut(2);
        world.run(DOWN_AFTER_MS + 1000);
        assert!(world.why("a")[0].starts_with("is on node n2, which is down"), "{:?}", world.why("a"));
        world.now_ms += away_ms;
        world.run(1000);
        world.reconnect(2);
        world.settle();
        assert_eq!(world.serving("a") != before, is_replaced, "{wait} {away_ms}");
    }
}

#[test]
fn the_tasks_of_a_node_that_stays_away_or_is_removed_are_orphaned_and_reaped() {
    for is_removed in [false, true] {
        let mut world = settled(2, &Spec::replicated("a", 2));
        world.cut(2);
        world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
        world.run(DOWN_AFTER_MS + 1000);
        assert_eq!(world.tasks("a").len(), 1, "it may still run");
        if is_removed {
            world.remove_node(2)
        } else {
            world.now_ms += 86_400_000
        }
        world.run(1000);
        assert_eq!(world.tasks("a"), []);
    }
}

#[test]
fn a_task_that_its_node_has_forgotten_is_failed_and_not_started_again() {
    let mut world = settled(1, &Spec::replicated("a", 1).restart(RestartCondition::None, 0, 0));
    world.wipe(1);
    world.settle();
    assert!(failure(world.summary("a").tasks).contains("its node has lost track of it"));
}

#[test]
fn a_global_service_follows_labels_availability_and_new_nodes() {
    let mut world = settled(3, &Spec::new("a", ServiceMode::Global).constraint("node.labels.edge!=no"));
    let mut check = |change: &dyn Fn(&mut World), expected: &[usize]| {
        change(&mut world);
        world.settle();
        assert_eq!((world.spread("a").as_slice(), world.summary("a").tasks), (expected, Convergence::Converged));
    };
    check(&|world| label(world, 1, "edge", "no"), &[0, 1, 1]);
    check(&|world| set_availability(world, 2, Availability::Pause), &[0, 1, 1]);
    check(&|world| set_availability(world, 3, Availability::Drain), &[0, 1, 0]);
    check(&|world| label(world, 1, "edge", "yes"), &[1, 1, 0]);
    check(&World::add_node, &[1, 1, 0, 1]);
    check(&|world| set_availability(world, 3, Availability::Active), &[1, 1, 1, 1]);
    check(&|world| world.remove_node(1), &[0, 1, 1, 1]);
    assert!(world.tasks("a").iter().all(|task| task.node_id != Some(skep_base::types::NodeId(1))));
}

#[test]
fn a_task_leaves_a_node_that_no_longer_suits_it_or_has_shrunk() {
    let mut world = settled(2, &Spec::replicated("a", 4).constraint("node.labels.bad!=yes").memory(GIB));
    label(&mut world, 1, "bad", "yes");
    world.settle();
    assert_eq!(world.spread("a"), [0, 4]);
    world.checker.shrunk.insert(skep_base::types::NodeId(2));
    world.change_node(2, |node| node.description.memory_bytes = 3 * GIB);
    world.settle();
    assert_eq!(world.spread("a"), [0, 3]);
}

#[test]
fn an_executor_that_is_unavailable_keeps_its_tasks_and_gets_no_new_ones() {
    let mut world = settled(1, &Spec::replicated("a", 1));
    replaces_nothing(&mut world, 1, |world| {
        world.change_node(1, |node| {
            let executors = [("process".to_owned(), Err("no shim answers".to_owned()))];
            node.description.update_facts(|facts| facts.executors = executors.into());
        });
        world.scale("a", 2);
    });
    assert_eq!(
        world.why("a"),
        ["0 of 1 node: 1 cannot start tasks (no shim answers)", "may have ended unnoticed on n1: no shim answers"]
    );
}

#[test]
fn a_drain_keeps_the_order_and_the_parallelism_of_each_service() {
    for (order, fewest) in [(UpdateOrder::StopFirst, 5), (UpdateOrder::StartFirst, 6)] {
        let spec =
            Spec::replicated("a", 6).runs(Program::Healthy { after_ms: 1000 }).restart(RestartCondition::None, 0, 0);
        let mut world = settled(2, &spec.updates(order, 1, FailureAction::Pause));
        set_availability(&mut world, 1, Availability::Drain);
        world.settle_watching(|world| assert!((fewest..=7).contains(&world.serving("a").len()), "{order:?}"));
        assert_eq!(world.spread("a"), [0, 6]);
    }
}

#[test]
fn a_drain_with_nowhere_to_go_empties_the_node_and_start_first_waits_for_its_deadline() {
    for (order, after_a_minute) in [(UpdateOrder::StopFirst, 0), (UpdateOrder::StartFirst, 2)] {
        let mut world = settled(1, &Spec::replicated("a", 2).updates(order, 1, FailureAction::Pause));
        set_availability(&mut world, 1, Availability::Drain);
        world.run(60_000);
        assert_eq!(world.spread("a"), [after_a_minute]);
        assert!(world.why("a").contains(&"0 of 1 node: 1 is drained".to_owned()), "{:?}", world.why("a"));
        world.run(1_200_000);
        assert_eq!(world.spread("a"), [0]);
    }
}

#[test]
fn a_node_that_is_heard_and_hears_nothing_keeps_its_tasks_and_nothing_overlaps_them() {
    let spec = Spec::replicated("a", 1).publish(PublishMode::Ingress, 80);
    let mut world = settled(2, &spec);
    let before = world.serving("a");
    world.cut_incoming(1);
    world.update(&spec.env("V=2"));
    world.run(2 * DOWN_AFTER_MS);
    assert_eq!(world.serving("a"), before);
    world.reconnect(1);
    world.settle();
    assert_eq!(update_status(&world).state, UpdateState::Completed);
}

#[test]
fn a_node_that_hears_and_is_not_heard_is_down_and_stops_its_tasks() {
    let mut world = settled(2, &Spec::replicated("a", 2));
    world.cut_outgoing(1);
    world.run(DOWN_AFTER_MS + 1000);
    assert_eq!(world.spread("a"), [0, 2]);
}
