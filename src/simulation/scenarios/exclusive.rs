//! Services with `skep.exclusive`. The checker of promise 33 judges every step of these stories.

use super::*;
use crate::explore::{pick, seeds};
use skep_base::sys::flaws::{self, Flaw};
use skep_base::types::map::{self, MapWrite};
use skep_base::types::workload::one_off::Step;
use skep_base::types::{Code, NodeId, ObjectId};
use skep_manager::control::workload::decide_for_task;

const DURATION_MS: u64 = 10_000;
/// The duration with its margin, and a moment for the start.
const TAKEOVER_MS: u64 = 12_500;

fn plain() -> Spec {
    Spec::replicated("a", 1).restart(RestartCondition::None, 0, 0)
}

fn exclusive() -> Spec {
    plain().label("skep.exclusive", "10s")
}

/// Returns the one task that runs, and the number of its node.
#[track_caller]
fn only(world: &World) -> (ObjectId, usize) {
    let serving = world.serving("a");
    assert_eq!(serving.len(), 1, "{:?}", world.why("a"));
    let task = *serving.first().unwrap();
    let index = world.nodes.iter().position(|node| node.processes.contains_key(&task)).unwrap();
    (task, index + 1)
}

fn remove(world: &mut World) {
    world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
}

#[test]
fn a_successor_follows_soon_after_a_node_stops_renewing() {
    let faults: [fn(&mut World, usize); 4] =
        [World::cut, World::cut_outgoing, World::kill_daemon, World::remove_running_node];
    for fault in faults {
        let mut world = settled(3, &exclusive());
        let (old, node) = only(&world);
        fault(&mut world, node);
        world.run(DURATION_MS + 300);
        assert_eq!((world.serving("a").len(), world.checker.exclusive.kills), (0, 1));
        let why = world.why("a").join("\n");
        assert!(why.contains(&format!("waits until the exclusive task {:.12}", old.to_string())), "{why}");
        assert!(why.contains("or until 12s after that task's last renewal"), "{why}");
        world.run(TAKEOVER_MS - DURATION_MS - 300);
        let (new, _) = only(&world);
        world.start_daemon(node);
        world.settle();
        assert_eq!(only(&world).0, new);
    }
}

/// Its requests reach the leader, which therefore goes on granting permits that nobody gets.
#[test]
fn a_node_that_only_sends_loses_its_task_to_another() {
    let mut world = settled(3, &exclusive());
    let (_, node) = only(&world);
    world.cut_incoming(node);
    world.run(3 * TAKEOVER_MS);
    assert_ne!(only(&world).1, node);
}

#[test]
fn no_change_of_the_service_forgets_the_old_task() {
    let changes: [fn(&mut World); 5] = [
        |world| world.update(&plain()),
        |world| world.update(&exclusive()),
        |world| {
            remove(world);
            world.create(&exclusive());
        },
        |world| {
            remove(world);
            world.create(&plain());
        },
        |world| {
            world.scale("a", 0);
            world.run(1000);
            world.scale("a", 1);
        },
    ];
    for change in changes {
        let mut world = settled(3, &plain().label("skep.exclusive", "60s"));
        let (old, node) = only(&world);
        world.cut(node);
        change(&mut world);
        world.run(50_000);
        assert_eq!(only(&world).0, old);
        world.run(25_000);
        assert_ne!(only(&world).0, old);
    }
}

#[test]
fn a_single_replica_waits_for_the_one_that_had_another_slot() {
    let mut world = settled(3, &exclusive());
    world.scale("a", 2);
    world.settle();
    let first = world.tasks("a").into_iter().find(|task| task.slot == 1).unwrap();
    world.node(first.node_id.unwrap().0 as usize).kill(first.id);
    world.settle();
    world.scale("a", 1);
    world.settle();
    let (old, node) = only(&world);
    assert_eq!(world.state().task(old).unwrap().slot, 2);
    world.cut(node);
    remove(&mut world);
    world.create(&exclusive());
    world.run_watching(TAKEOVER_MS, |world| assert!(world.serving("a").len() < 2));
    assert_ne!(only(&world).0, old);
}

#[test]
fn a_task_from_before_the_label_must_be_reported_as_ended_or_its_node_removed() {
    let remedies: [fn(&mut World, usize); 2] = [World::reconnect, World::remove_node];
    for remedy in remedies {
        let mut world = settled(3, &Spec::replicated("a", 1).runs(Program::Serve { stop_ms: 9000 }));
        let (old, node) = only(&world);
        world.cut(node);
        world.update(&Spec::replicated("a", 1).label("skep.exclusive", "10s"));
        world.run(10 * DOWN_AFTER_MS);
        // Other tasks are given up after a day.
        world.now_ms += 25 * 3_600_000;
        world.run(5000);
        assert_eq!(only(&world).0, old);
        assert!(world.why("a").join("\n").contains("`skep node rm` ends the wait"), "{:?}", world.why("a"));
        remedy(&mut world, node);
        world.settle();
        assert_ne!(only(&world).0, old);
    }
}

#[test]
fn a_task_lives_through_passing_troubles_and_an_idle_swarm_writes_nothing() {
    let mut world = settled(3, &exclusive());
    let (_, node) = only(&world);
    let writes = world.writes;
    replaces_nothing(&mut world, 1, |world| {
        for _ in 0..10 {
            world.change_leader(3000);
            world.run(7001);
            world.kill_daemon(node);
            world.run(4000);
            world.start_daemon(node);
            world.step_clock(-86_400_000);
            world.run(2003);
        }
        world.run(600_000);
    });
    assert_eq!(world.writes, writes);
}

#[test]
fn an_update_gives_the_old_task_its_whole_grace_period() {
    let spec = exclusive().runs(Program::Serve { stop_ms: 45_000 });
    let mut world = settled(3, &spec);
    let (old, _) = only(&world);
    world.update(&spec.env("A=1"));
    world.run(44_000);
    assert_eq!(only(&world).0, old);
    world.run(2000);
    assert_ne!(only(&world).0, old);
    assert_eq!(world.checker.exclusive.kills, 0);
}

#[test]
fn a_task_returns_after_each_outage_whatever_its_restart_policy() {
    for condition in [RestartCondition::None, RestartCondition::OnFailure, RestartCondition::Any] {
        let mut world = settled(3, &exclusive().restart(condition, 0, 1));
        for outages in 1..4 {
            world.change_leader(60_000);
            world.run(DURATION_MS);
            world.run_watching(49_000, |world| assert!(world.serving("a").is_empty()));
            world.run(3000);
            only(&world);
            assert_eq!(world.checker.exclusive.kills, outages);
        }
    }
}

#[test]
fn a_permit_that_ends_during_an_update_does_not_fail_it() {
    let spec = exclusive().updates(UpdateOrder::StopFirst, 1, FailureAction::Rollback);
    let mut world = settled(3, &spec);
    world.update(&spec.runs(Program::Healthy { after_ms: 20_000 }));
    world.run(1000);
    world.change_leader(15_000);
    world.run(15_000);
    world.settle();
    assert_eq!((update_status(&world).state, world.checker.exclusive.kills), (UpdateState::Completed, 1));
}

/// Recovers a copy of the store that does not know the task which runs now, on a node that the new manager cannot reach.
fn recover_an_old_copy() -> World {
    let mut world = settled(3, &exclusive());
    world.scale("a", 0);
    world.settle();
    let old_copy = world.state();
    world.scale("a", 1);
    world.settle();
    let (_, node) = only(&world);
    world.cut(node);
    world.recover(old_copy);
    set_availability(&mut world, node, Availability::Pause);
    world.scale("a", 1);
    world.run(1000);
    world
}

#[test]
fn after_a_recovery_a_task_waits_for_the_permits_of_the_former_managers() {
    let mut world = recover_an_old_copy();
    assert!(world.why("a").join("\n").contains("waits 12s after the swarm's recovery"), "{:?}", world.why("a"));
    let (old, _) = only(&world);
    world.run(TAKEOVER_MS);
    assert_ne!(only(&world).0, old);
}

#[test]
fn a_one_off_task_runs_only_in_place_of_the_service() {
    let run = |world: &mut World| {
        let overrides = one_off::running(SERVE);
        world.try_write(WorkloadWrite::OneOff { service: "a".to_owned(), step: Step::Create(overrides.into()) })
    };
    let mut world = settled(3, &exclusive());
    assert!(run(&mut world).unwrap_err().message.contains("a is exclusive"));
    world.scale("a", 0);
    world.settle();
    run(&mut world).unwrap();
    world.run(1000);
    let (one_off, _) = only(&world);
    assert!(run(&mut world).unwrap_err().message.contains("waits until the exclusive task"));
    world.scale("a", 1);
    world.run(5000);
    assert_eq!(only(&world).0, one_off);
    world.run(600_000);
    assert_ne!(only(&world).0, one_off);
}

#[test]
fn a_service_that_cannot_be_exclusive_is_refused_or_waits_with_the_reason() {
    let mut world = World::new(1, 1);
    for (spec, reason) in [
        (Spec::new("a", ServiceMode::Global).label("skep.exclusive", "10s"), "a global service cannot be exclusive"),
        (Spec::job("a", 1, 1).label("skep.exclusive", "10s"), "cannot be exclusive"),
        (exclusive().updates(UpdateOrder::StartFirst, 1, FailureAction::Pause), "would run two tasks at once"),
        (plain().label("skep.exclusive", "9s"), "an election can kill a task"),
        (plain().label("skep.exclusive", "yes"), "skep.exclusive"),
    ] {
        let status = world.try_write(WorkloadWrite::CreateService(spec.0.into())).unwrap_err();
        assert!(status.message.contains(reason), "{status:?}");
    }
    // The containers of a simulated node belong to an engine.
    world.create(&exclusive().in_container());
    world.settle();
    assert!(world.why("a").join("\n").contains("needs built-in containers"), "{:?}", world.why("a"));
}

#[test]
fn a_node_that_has_changed_to_an_engine_rejects_the_task() {
    let mut world = World::new(1, 1);
    // The store still says that the node has built-in containers.
    let executors = crate::node::EXECUTORS.map(str::to_owned).into();
    world.change_node(1, |node| node.description.update_facts(|facts| facts.shim_executors = executors));
    world.create(&exclusive().in_container());
    world.run_watching(10_000, |world| assert!(world.serving("a").is_empty()));
    let task = world.tasks("a").remove(0);
    assert_eq!(task.status.state, TaskState::Rejected);
    assert!(task.status.error.contains("the node has an engine"), "{:?}", task.status);
}

#[test]
fn a_task_writes_to_its_own_maps_until_it_is_revoked() {
    let spec = exclusive().label("skep.maps", "own,other:ro").runs(Program::Serve { stop_ms: 60_000 });
    let mut world = settled(3, &spec);
    let (task, node) = only(&world);
    let put = |world: &mut World, node: usize, map: &str| {
        let edits = [("key".to_owned(), Some(Sensitive(b"value".to_vec())))].into();
        let write = WorkloadWrite::Map(MapWrite { map: map.to_owned(), edits, ..MapWrite::default() });
        world.try_decided(write, |state, request, now_ms| {
            decide_for_task(state, request, (NodeId(node as u128), task), 0, now_ms)
        })
    };
    put(&mut world, node, "own").unwrap();
    for (node, map) in [(node, "other"), (node, "third"), (1 + node % 3, "own")] {
        assert_eq!(put(&mut world, node, map).unwrap_err().code, Code::PermissionDenied);
    }
    world.update(&spec.env("A=1"));
    world.run(20_000);
    put(&mut world, node, "own").unwrap();
    world.cut(node);
    world.run(DURATION_MS + 100);
    assert_eq!(put(&mut world, node, "own").unwrap_err().code, map::REVOKED);
}

/// A recovery cannot know a longer duration, or a task without the label, from the writes that it has lost.
fn random_spec(world: &mut World, recovers: bool) -> Spec {
    let replicas = pick(world, &[1, 1, 1, 2, 0]);
    let program = pick(world, &[SERVE, Program::Serve { stop_ms: 15_000 }, Program::Healthy { after_ms: 2000 }]);
    let spec = Spec::replicated("a", replicas).runs(program).restart(RestartCondition::Any, 0, 0);
    match if recovers { Some("10s") } else { pick(world, &[Some("10s"), Some("10s"), Some("40s"), None]) } {
        Some(duration) => spec.label("skep.exclusive", duration),
        None => spec,
    }
}

fn heal(world: &mut World) {
    for number in 1..=world.nodes.len() {
        world.start_daemon(number);
    }
}

/// Returns how many tasks their guards have killed.
fn explore(seed: u64) -> u64 {
    const NODES: usize = 4;
    let recovers = seed.is_multiple_of(2);
    let mut world = World::new(seed, NODES as u128);
    for number in 1..=NODES {
        world.node(number).permits.drift = pick(&mut world, &[-120, -120, 0, 100]);
    }
    world.trouble = pick(&mut world, &[0, 5, 20]);
    world.create(&exclusive().restart(RestartCondition::Any, 0, 0));
    let mut old_copy = world.state();
    for _ in 0..60 {
        let any = 1 + world.random.below(NODES as u64) as usize;
        let busy = (1..=NODES).find(|number| world.nodes[number - 1].live().next().is_some()).unwrap_or(any);
        let spec = random_spec(&mut world, recovers);
        match world.random.below(16) {
            0 | 1 => pick(&mut world, &[World::cut, World::cut_incoming, World::cut_outgoing])(&mut world, busy),
            2 => world.kill_daemon(busy),
            3 => world.reboot(busy),
            4..=6 => heal(&mut world),
            7 | 8 => {
                let outage_ms = pick(&mut world, &[0, 3000, 9000, 20_000]);
                world.change_leader(outage_ms);
            }
            9 | 10 => world.update(&spec),
            11 => {
                remove(&mut world);
                world.create(&spec);
            }
            12 => world.step_clock(if any > 2 { 3_600_000 } else { -3_600_000 }),
            13 if recovers => world.recover(old_copy.clone()),
            _ => {}
        }
        if world.random.below(4) == 0 || world.state().lineage() != old_copy.lineage() {
            old_copy = world.state();
        }
        let pause_ms = pick(&mut world, &[0, 10, 300, 3000, 9500, 13_000]);
        world.run(pause_ms);
    }
    world.trouble = 0;
    heal(&mut world);
    world.update(&exclusive().restart(RestartCondition::Any, 0, 0).env("LAST=1"));
    world.run(90_000);
    world.settle();
    only(&world);
    world.checker.exclusive.kills
}

#[test]
fn random_runs_find_no_overlap() {
    let run = |seed| std::panic::catch_unwind(|| explore(seed)).unwrap_or_else(|_| panic!("seed {seed} has failed"));
    assert!(seeds(1).map(run).sum::<u64>() > 0, "no guard has had to kill");
}

#[test]
#[cfg(debug_assertions)]
fn a_planted_wait_that_is_too_short_is_found() {
    let finding = |flaw, story: fn()| {
        let result = flaws::with(flaw, || std::panic::catch_unwind(story));
        *result.expect_err("the flaw is not found").downcast::<String>().unwrap()
    };
    // The checker of promise 2 sees an overlap first if the old task's node is not down yet.
    let is_overlap = |found: &str| found.contains("runs beside") || found.contains("other tasks of its slot run");
    let found = finding(Flaw::ExclusiveWaitTooShort, || _ = (0..20).map(explore).sum::<u64>());
    assert!(is_overlap(&found), "{found}");
    let found = finding(Flaw::RecoveryIgnoresPermits, || drop(recover_an_old_copy()));
    assert!(is_overlap(&found), "{found}");
}
