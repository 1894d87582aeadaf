//! Promise 12: a step of the leader's clock changes no outcome.

use super::*;

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const STEPS_MS: [i64; 6] = [-48 * HOUR_MS, -2 * MINUTE_MS, -3000, 3000, 3 * HOUR_MS, 48 * HOUR_MS];

/// Each step, within a term and with a new leader.
fn steps() -> impl Iterator<Item = (i64, bool)> {
    STEPS_MS.into_iter().flat_map(|step_ms| [(step_ms, false), (step_ms, true)])
}

fn step(world: &mut World, (step_ms, is_new_leader): (i64, bool)) {
    world.step_clock(step_ms);
    if is_new_leader {
        world.change_leader(0);
    }
}

/// Runs until `is_done`, and returns how many seconds that took, rounded.
#[track_caller]
fn seconds_until(world: &mut World, is_done: impl Fn(&World) -> bool) -> u64 {
    let began_ms = world.now_ms;
    while !is_done(world) {
        assert!(world.now_ms - began_ms < 200_000, "it does not happen");
        world.run(100);
    }
    (world.now_ms - began_ms + 500) / 1000
}

/// What is left of a delay of 10 s after 4 s. A new leader goes by the stored time, and waits 10 s at most.
fn left_of_delay((step_ms, is_new_leader): (i64, bool)) -> u64 {
    if is_new_leader { (6 - step_ms / 1000).clamp(0, 10) as u64 } else { 6 }
}

fn kill(world: &mut World) {
    let task = world.serving("a").pop_first().unwrap();
    world.node(1).kill(task);
}

#[test]
fn a_restart_delay_keeps_its_length() {
    for case in steps() {
        let mut world = settled(1, &Spec::replicated("a", 1).restart(RestartCondition::Any, 10_000, 0));
        kill(&mut world);
        world.run(4000);
        step(&mut world, case);
        assert_eq!(seconds_until(&mut world, |world| !world.serving("a").is_empty()), left_of_delay(case), "{case:?}");
    }
}

#[test]
fn the_delay_and_the_monitor_period_of_an_update_keep_their_length() {
    for (case, is_delay) in steps().flat_map(|case| [(case, false), (case, true)]) {
        let config = if is_delay {
            UpdateConfig { parallelism: 1, delay_ms: 10_000, monitor_ms: Some(0), ..UpdateConfig::default() }
        } else {
            UpdateConfig { parallelism: 2, monitor_ms: Some(10_000), ..UpdateConfig::default() }
        };
        let spec = Spec::replicated("a", 2).with(|it| it.update = Some(config));
        let mut world = settled(1, &spec);
        world.update(&spec.env("V=2"));
        world.run(4000);
        step(&mut world, case);
        let seconds = seconds_until(&mut world, |world| update_status(world).state == UpdateState::Completed);
        assert_eq!(seconds, left_of_delay(case), "{case:?} {is_delay}");
    }
}

#[test]
fn the_deadline_of_an_update_keeps_its_length_and_begins_again_under_a_new_leader() {
    for case in steps() {
        let spec = Spec::replicated("a", 1).label("skep.update.deadline", "10s");
        let mut world = settled(1, &spec);
        world.update(&spec.clone().runs(Program::Hang));
        world.run(4000);
        step(&mut world, case);
        world.update(&spec.runs(Program::Hang).label("note", "any"));
        let seconds = seconds_until(&mut world, |world| update_status(world).state == UpdateState::Paused);
        assert_eq!(seconds, if case.1 { 10 } else { 6 }, "{case:?}");
    }
}

#[test]
fn the_wait_for_a_down_node_keeps_its_length_and_begins_again_under_a_new_leader() {
    for case in steps() {
        let mut world = settled(2, &Spec::replicated("a", 2).label("skep.disconnect.wait", "10s"));
        world.cut(2);
        world.run(DOWN_AFTER_MS + 4000);
        step(&mut world, case);
        let seconds = seconds_until(&mut world, |world| world.spread("a")[0] == 2);
        assert_eq!(seconds, if case.1 { 10 } else { 6 }, "{case:?}");
    }
}

#[test]
fn a_wait_for_a_down_node_that_has_ended_does_not_begin_again() {
    let spec = Spec::replicated("a", 2).label("skep.disconnect.wait", "10m");
    let mut world = settled(2, &spec);
    world.cut(2);
    world.run(DOWN_AFTER_MS + 610_000);
    world.change_leader(0);
    world.update(&spec.env("V=2"));
    world.run(10_000);
    assert_eq!(update_status(&world).state, UpdateState::Completed);
}

#[test]
fn the_tasks_of_a_down_node_are_orphaned_after_a_day_whatever_the_clock_shows() {
    for case in steps() {
        let mut world = settled(2, &Spec::replicated("a", 2));
        let has_orphan = |world: &World| world.tasks("a").iter().any(|task| task.status.state == TaskState::Orphaned);
        world.cut(2);
        world.run(DOWN_AFTER_MS + 4000);
        step(&mut world, case);
        world.run(1000);
        world.now_ms += 86_400_000 - 11_000;
        assert_eq!(seconds_until(&mut world, has_orphan), if case.1 { 10 } else { 6 }, "{case:?}");
    }
}

#[test]
fn a_restart_window_counts_the_same_attempts_and_a_new_leader_agrees() {
    for step_ms in STEPS_MS {
        for (lifetime_ms, gives_up) in [(4000, true), (6000, false)] {
            let policy =
                RestartPolicy { condition: RestartCondition::Any, delay_ms: 0, max_attempts: 2, window_ms: 10_000 };
            let spec = Spec::replicated("a", 1).runs(Program::Exit { after_ms: lifetime_ms, code: 1 });
            let mut world = World::new(1, 1);
            world.create(&spec.with(|it| it.task.restart = Some(policy)));
            world.run(lifetime_ms / 2);
            for _ in 0..4 {
                world.step_clock(step_ms);
                world.run(lifetime_ms);
            }
            world.change_leader(0);
            world.run(1000);
            let has_failed = matches!(world.summary("a").tasks, Convergence::Failed { .. });
            assert_eq!((has_failed, world.tasks("a").len()), (gives_up, if gives_up { 3 } else { 5 }), "{step_ms}");
        }
    }
}

#[test]
fn the_scheduler_avoids_a_failing_node_for_five_minutes() {
    for step_ms in STEPS_MS {
        for (after_ms, spread) in [(200_000, [0, 2]), (310_000, [1, 1])] {
            let spec = Spec::replicated("a", 1).restart(RestartCondition::Any, 0, 0);
            let mut world = settled(1, &spec);
            for _ in 0..3 {
                if world.tasks("a").len() == 3 {
                    world.add_node();
                }
                kill(&mut world);
                world.run(2000);
            }
            world.step_clock(step_ms);
            world.run(after_ms);
            world.scale("a", 2);
            world.run(1000);
            assert_eq!(world.spread("a"), spread, "{step_ms}");
        }
    }
}

/// A swarm with a job that was created at 08:00 by the true time.
fn scheduled(schedule: &str, clock_error_ms: i64) -> World {
    let mut world = World::new(1, 1);
    world.step_clock(clock_error_ms);
    world.create(&Spec::job("a", 1, 1).label("skep.schedule", schedule));
    world
}

/// The scheduled runs so far, after some more minutes.
fn runs_after(world: &mut World, minutes: u64) -> u64 {
    world.run(minutes * 60_000);
    world.summary("a").service.job_status.unwrap().iteration
}

#[test]
fn a_step_back_repeats_no_scheduled_run() {
    for (schedule, runs) in [("5 8 * * *", 1), ("3,5 8 * * *", 2)] {
        for case in [(-4 * MINUTE_MS, false), (-4 * MINUTE_MS, true)] {
            let mut world = scheduled(schedule, 0);
            assert_eq!(runs_after(&mut world, 6), runs);
            step(&mut world, case);
            assert_eq!(runs_after(&mut world, 10), runs, "{schedule} {case:?}");
            world.now_ms += 86_400_000;
            assert_eq!(runs_after(&mut world, 1), runs + 1);
        }
    }
}

#[test]
fn a_step_back_of_less_than_a_second_repeats_no_run_either() {
    let mut world = scheduled("0 * * * *", 0);
    world.run(1000);
    world.now_ms += 5 * HOUR_MS as u64;
    world.run(50);
    world.step_clock(-900);
    assert_eq!(runs_after(&mut world, 1), 1);
}

#[test]
fn a_run_by_a_clock_that_was_ahead_blocks_no_schedule() {
    let cases = [("* * * * *", 2 * HOUR_MS, 5), ("* * * * *", 9600 * HOUR_MS, 5), ("5 8 * * *", 9600 * HOUR_MS, 1)];
    for (schedule, error_ms, runs) in cases {
        for is_new_leader in [false, true] {
            let mut world = scheduled(schedule, error_ms);
            world.run(10_000);
            step(&mut world, (-error_ms, is_new_leader));
            assert_eq!(runs_after(&mut world, 5), runs, "{schedule} {error_ms} {is_new_leader}");
        }
    }
}

#[test]
fn a_schedule_follows_a_step_forward_and_its_correction_repeats_nothing() {
    let mut world = scheduled("30 8 * * *", 0);
    assert_eq!(runs_after(&mut world, 1), 0);
    world.step_clock(HOUR_MS);
    assert_eq!(runs_after(&mut world, 1), 1);
    world.step_clock(-HOUR_MS);
    assert_eq!(runs_after(&mut world, 90), 1);
}

#[test]
fn why_gives_no_age_for_a_time_that_lies_ahead() {
    let mut world = World::new(1, 1);
    world.cut(1);
    world.run(DOWN_AFTER_MS + 1000);
    world.create(&Spec::replicated("a", 1));
    world.step_clock(-HOUR_MS);
    world.run(1000);
    assert_eq!(world.why("a"), ["0 of 1 node: 1 is down"]);
}
