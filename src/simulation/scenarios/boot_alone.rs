//! Promise 29: with `--boot-alone`, a node that boots without a leader runs what it ran.

use super::outages::hold;
use super::*;
use crate::node::{BOOT_WAIT_MS, Power};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::volumes::transfer::Intent;
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_base::types::{NodeId, ObjectId};
use skep_manager::records;

/// Returns a swarm of two nodes that boot alone.
fn empty_swarm() -> World {
    let mut world = World::new(1, 2);
    for number in 1..=2 {
        world.let_boot_alone(number);
    }
    world.create_secret("key");
    world
}

/// Creates the service, and returns its task on n1.
fn start(world: &mut World, spec: &Spec) -> ObjectId {
    world.create(spec);
    world.run(15_000);
    world.node(1).live().next().unwrap().task.id
}

fn database() -> Spec {
    Spec::replicated("a", 1).in_container().volume("data").label(LABEL, PIN)
}

/// Boots n1 without a link, and returns whether the task runs after the wait.
fn resumes(world: &mut World, task: ObjectId) -> bool {
    world.cut(1);
    world.reboot(1);
    world.run(BOOT_WAIT_MS + 2000);
    runs(world, task)
}

fn runs(world: &mut World, task: ObjectId) -> bool {
    world.node(1).live().any(|process| process.task.id == task)
}

#[test]
fn a_task_resumes_after_the_wait_with_its_secret_and_is_not_restarted_when_the_managers_return() {
    let mut world = empty_swarm();
    let task = start(&mut world, &database().secret("key"));
    let secrets = world.node(1).processes[&task].secrets.clone();
    world.cut(1);
    world.reboot(1);
    world.run(BOOT_WAIT_MS - 1000);
    assert!(!runs(&mut world, task));
    world.run(2000);
    assert!(runs(&mut world, task));
    assert_eq!((world.node(1).processes[&task].secrets.clone(), secrets.len()), (secrets, 1));

    world.run(2 * DOWN_AFTER_MS);
    world.reconnect(1);
    world.settle();
    assert_eq!(world.serving("a"), [task].into());
    assert_eq!(world.node(1).processes[&task].restarts, 1);
}

#[test]
fn a_leader_that_answers_in_time_replaces_the_task() {
    let mut world = empty_swarm();
    let task = start(&mut world, &database());
    world.change_leader(BOOT_WAIT_MS / 2);
    world.reboot(1);
    world.settle();
    assert_eq!(world.state().task(task).unwrap().status.state, TaskState::Failed);
    assert_eq!((world.serving("a").len(), world.checker.outages.restarts), (1, 0));
}

#[test]
fn only_a_task_that_may_be_restarted_and_has_no_finite_wait_resumes() {
    let job = Spec::job("a", 1, 1).runs(Program::Exit { after_ms: 60_000, code: 0 });
    for (spec, expected) in [
        (Spec::replicated("a", 1), true),
        (database().restart(RestartCondition::OnFailure, 3_600_000, 1), true),
        (database().label("skep.disconnect.wait", "never"), true),
        (database().label("skep.disconnect.wait", "10m"), false),
        (database().restart(RestartCondition::None, 0, 0), false),
        (job, false),
    ] {
        let mut world = empty_swarm();
        let task = start(&mut world, &spec);
        assert_eq!(resumes(&mut world, task), expected, "{:?}", spec.0);
    }
}

#[test]
fn a_wait_that_is_set_later_applies_to_the_running_task() {
    let mut world = empty_swarm();
    let task = start(&mut world, &database());
    world.update(&database().label("skep.disconnect.wait", "10m"));
    world.run(5000);
    assert!(runs(&mut world, task));
    assert!(!resumes(&mut world, task));
}

#[test]
fn a_task_resumes_at_each_boot_also_without_its_record_and_is_restarted_after_a_crash() {
    let mut world = empty_swarm();
    let task = start(&mut world, &database().restart(RestartCondition::Any, 0, 1));
    assert!(resumes(&mut world, task));
    world.wipe(1);
    assert!(resumes(&mut world, task));
    world.restart_daemon(1);
    world.run(BOOT_WAIT_MS + 2000);
    assert_eq!(world.checker.outages.restarts, 2, "a new daemon has started a live task again");
    world.node(1).kill(task);
    world.run(3000);
    assert!(runs(&mut world, task), "the boots have used the attempt");
}

#[test]
fn a_task_whose_volume_is_held_does_not_resume() {
    let mut world = empty_swarm();
    let task = start(&mut world, &database());
    world.change_leader(45_000);
    hold(&mut world, Intent { is_move: true, ..Intent::import("data", NodeId(1), NodeId(2)) });
    world.run(1000);
    assert!(world.state().task(task).unwrap().is_wanted());
    assert!(!resumes(&mut world, task));
}

#[test]
fn a_node_that_is_alone_serves_only_its_own_tasks_and_a_new_daemon_takes_nothing_away() {
    let mut world = empty_swarm();
    let settings = HttpsSettings { entry_constraints: vec!["node.hostname==n1".into()], ..HttpsSettings::default() };
    world.commit(records::put(&world.state(), &settings).unwrap());
    let network = world.create_network("front", "");
    let spec = Spec::replicated("a", 2).in_container().network(network).publish(PublishMode::Ingress, 8080);
    let task = start(&mut world, &spec.label("skep.route", "shop.test:80"));
    let targets = |world: &mut World| {
        let node = world.node(1);
        let routes = &node.entry.as_ref().unwrap().services[0];
        [
            node.ingress_ports[0].backends.iter().map(|backend| backend.task).collect::<Vec<_>>(),
            node.overlays[0].endpoints.iter().map(|endpoint| endpoint.task).collect(),
            routes.backends.values().flatten().map(|backend| backend.task).collect(),
        ]
    };
    world.cut(1);
    world.restart_daemon(1);
    world.run(BOOT_WAIT_MS + 2000);
    assert_eq!(targets(&mut world).map(|tasks| tasks.len()), [2; 3]);
    assert!(resumes(&mut world, task));
    assert_eq!(targets(&mut world), [[task]; 3]);
}

#[test]
fn the_memo_is_not_written_for_the_tasks_of_other_nodes() {
    let mut world = empty_swarm();
    let network = world.create_network("front", "");
    let spec = Spec::replicated("a", 2).in_container().network(network).publish(PublishMode::Ingress, 8080);
    start(&mut world, &spec);
    let writes = world.node(1).boot_memo_writes;
    let other = world.node(2).live().next().unwrap().task.id;
    world.node(2).kill(other);
    world.run(60_000);
    assert_eq!((world.serving("a").len(), world.node(1).boot_memo_writes), (2, writes));
}

#[test]
fn an_orderly_shutdown_reports_no_end_unless_the_machine_stays_up() {
    for (uptime_ms, expected) in [(5000, true), (90_000, false)] {
        let mut world = empty_swarm();
        let task = start(&mut world, &database());
        world.shut_down(1);
        world.run(uptime_ms);
        assert!(!runs(&mut world, task));
        assert_eq!(world.state().task(task).is_some_and(|task| task.status.state == TaskState::Running), expected);
        assert_eq!(resumes(&mut world, task), expected);
    }
}

#[test]
fn a_task_that_a_silent_shutdown_has_stopped_is_reported_with_that_cause_after_the_boot() {
    let mut world = empty_swarm();
    let task = start(&mut world, &database());
    world.shut_down(1);
    world.run(5000);
    world.reboot(1);
    world.settle();
    assert!(world.state().task(task).unwrap().was_stopped_for_shutdown());
    assert_eq!(world.serving("a").len(), 1);
}

/// Ends a task in each way, and cuts the power after each number of effects. The checkers judge what runs after the boot.
fn cut_power_everywhere(saves_late: bool) {
    let endings: [fn(&mut World, ObjectId); 2] =
        [|world, task| world.node(1).kill(task), |world, _| world.update(&database().env("V=2"))];
    let mut resumptions = 0;
    for end in endings {
        for effects in 0..8 {
            let mut world = empty_swarm();
            let task = start(&mut world, &database());
            world.node(1).saves_late = saves_late;
            world.node(1).power = Power::OffAfter(effects);
            end(&mut world, task);
            world.run(3 * BOOT_WAIT_MS);
            world.node(1).power = Power::On;
            world.reconnect(1);
            world.settle();
            assert_eq!(world.serving("a").len(), 1);
            resumptions += world.checker.outages.resumptions;
        }
    }
    assert!(resumptions > 0);
}

#[test]
fn no_power_cut_resumes_a_task_whose_end_was_reported() {
    cut_power_everywhere(false);
}

#[test]
#[should_panic(expected = "is restarted after its end was sent")]
fn the_checker_finds_a_node_that_reports_before_it_forgets() {
    cut_power_everywhere(true);
}
