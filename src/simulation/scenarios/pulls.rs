//! A stop-first update pulls its image before it stops a task.

use super::*;
use crate::node::PULL_MS;

fn of_image(image: &str, replicas: u64) -> Spec {
    Spec::replicated("a", replicas).container(|it| it.image = image.to_owned())
}

#[test]
fn a_task_runs_until_its_node_has_the_new_image_and_its_successor_stays_there() {
    let mut world = settled(3, &of_image("one", 1));
    let before = world.serving("a");
    let spread = world.spread("a");
    // Another node is now the least loaded.
    world.create(&Spec::replicated("b", 2).constraint("node.hostname==n1"));
    world.update(&of_image("two", 1));
    world.run(PULL_MS / 2);
    assert_eq!(world.why("a"), ["runs until n1 has the new image (pulling two)"]);
    world.change_leader(0);
    world.restart_daemon(1);
    world.run(PULL_MS - 100);
    assert_eq!(world.serving("a"), before);
    world.settle();
    assert!(world.serving("a").is_disjoint(&before));
    assert_eq!((world.spread("a"), update_status(&world).state), (spread, UpdateState::Completed));
}

#[test]
fn an_image_that_does_not_exist_stops_no_task() {
    for (action, state) in
        [(FailureAction::Pause, UpdateState::Paused), (FailureAction::Rollback, UpdateState::RollbackCompleted)]
    {
        let spec = |image| of_image(image, 3).updates(UpdateOrder::StopFirst, 2, action);
        let mut world = settled(3, &spec("one"));
        let before = world.serving("a");
        world.update(&spec("missing"));
        world.settle();
        let status = update_status(&world);
        assert!(status.state == state && status.message.contains("cannot pull missing"), "{status:?}");
        assert_eq!(world.serving("a"), before);
        world.update(&spec("two"));
        world.settle();
        assert!(world.serving("a").is_disjoint(&before) && world.serving("a").len() == 3);
    }
}

#[test]
fn nothing_is_pulled_ahead_for_the_same_image() {
    let mut world = settled(3, &of_image("one", 1));
    let before = world.serving("a");
    world.update(&of_image("one", 1).env("A=b"));
    world.run(PULL_MS / 2);
    assert!(world.serving("a").is_disjoint(&before));
}
