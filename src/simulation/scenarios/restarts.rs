use super::*;
use skep_manager::orchestrator::record::Record;

/// How many tasks the one slot has had.
fn attempts(world: &World) -> u64 {
    world.tasks("a").iter().map(|task| Record::of(task).sequence + 1).max().unwrap()
}

#[test]
fn the_condition_and_the_attempts_decide_how_often_a_task_runs() {
    use RestartCondition::{Any, None, OnFailure};
    let ends_well = Program::Exit { after_ms: 100, code: 0 };
    for (program, condition, runs, has_failed) in [
        (CRASH, None, 1, true),
        (CRASH, OnFailure, 4, true),
        (ends_well, OnFailure, 1, false),
        (ends_well, Any, 4, false),
        (Program::Missing, Any, 4, true),
    ] {
        let world = settled(1, &Spec::replicated("a", 1).runs(program).restart(condition, 100, 3));
        let tasks = world.summary("a").tasks;
        assert_eq!(
            (attempts(&world), tasks != Convergence::Converged),
            (runs, has_failed),
            "{program:?} {condition:?} {tasks:?}"
        );
    }
}

#[test]
fn attempts_are_counted_across_leaders_and_without_any_history() {
    let mut world = World::new(1, 1);
    world
        .try_write(WorkloadWrite::UpdateCluster {
            heartbeat_period_ms: None,
            task_history_limit: Some(0),
            if_version: None,
        })
        .unwrap();
    world.create(&Spec::replicated("a", 1).runs(CRASH).restart(RestartCondition::Any, 500, 7));
    for _ in 0..40 {
        world.run(170);
        world.change_leader(30);
    }
    world.settle();
    assert_eq!((attempts(&world), world.tasks("a").len()), (8, 1));
    assert!(failure(world.summary("a").tasks).ends_with("failed: it is broken; its 7 restarts are used up"));
}

#[test]
fn only_the_attempts_within_the_window_count() {
    for (lifetime_ms, gives_up) in [(1000, true), (6000, false)] {
        let policy =
            RestartPolicy { condition: RestartCondition::Any, delay_ms: 0, max_attempts: 2, window_ms: 10_000 };
        let mut world = World::new(1, 1);
        world.create(
            &Spec::replicated("a", 1)
                .runs(Program::Exit { after_ms: lifetime_ms, code: 1 })
                .with(|it| it.task.restart = Some(policy)),
        );
        world.run(60_000);
        assert_eq!(attempts(&world) == 3, gives_up, "{}", attempts(&world));
    }
}

#[test]
fn the_delay_is_kept_and_why_says_what_is_waited_for() {
    let mut world = settled(1, &Spec::replicated("a", 1));
    let task = world.serving("a").pop_first().unwrap();
    world.node(1).kill(task);
    world.run(4900);
    assert_eq!(world.why("a"), ["waits for its restart delay; the task before it failed: it is broken"]);
    assert!(world.serving("a").is_empty());
    world.run(300);
    assert_eq!(world.serving("a").len(), 1);
}

#[test]
fn a_crash_loop_without_a_delay_slows_down_and_keeps_a_bounded_history() {
    let mut world = World::new(1, 1);
    world.create(&Spec::replicated("a", 1).runs(Program::Missing).restart(RestartCondition::Any, 0, 0));
    world.run_watching(120_000, |world| assert!(world.tasks("a").len() <= 6 && world.nodes[0].processes.len() <= 6));
    assert!((20..40).contains(&attempts(&world)), "{}", attempts(&world));
}

#[test]
fn the_default_delay_grows_to_a_minute_after_ten_quick_crashes() {
    let slow_crash = Program::Exit { after_ms: 3000, code: 1 };
    for (program, delay_ms, max_attempts, longest_s) in [
        (slow_crash, 5000, 0, 60),
        (Program::Missing, 5000, 0, 60),
        (slow_crash, 6000, 0, 6),
        (slow_crash, 5000, 100, 5),
        (Program::Exit { after_ms: 100, code: 0 }, 5000, 0, 5),
        (Program::Exit { after_ms: 15_000, code: 1 }, 5000, 0, 5),
    ] {
        let mut world = World::new(1, 1);
        world.create(&Spec::replicated("a", 1).runs(program).restart(RestartCondition::Any, delay_ms, max_attempts));
        let mut delays_s = std::collections::BTreeMap::new();
        world.run_watching(400_000, |world| {
            for record in world.tasks("a").iter().map(Record::of) {
                delays_s.entry(record.sequence).or_insert(record.delay_ms / 1000);
            }
        });
        let expected = [1, 1, 2, 4, 8, 16, 32].map(|factor| (delay_ms / 1000 * factor).min(longest_s));
        let seen: Vec<u64> = delays_s.range(9..16).map(|(_, delay_s)| *delay_s).collect();
        assert_eq!(seen, expected, "{program:?} {delay_ms} {max_attempts}");
    }
}
