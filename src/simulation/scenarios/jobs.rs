use super::*;

#[test]
fn each_slot_runs_once_within_the_concurrency_whatever_happens_to_leaders() {
    let mut world = World::new(1, 3);
    world.trouble = 10;
    world.create(&Spec::job("a", 20, 4));
    let mut most = 0;
    world.settle_watching(|world| {
        most = world.serving("a").len().max(most);
        if world.summary("a").completed < 20 && world.random.below(60) == 0 {
            world.change_leader(50);
        }
    });
    let summary = world.summary("a");
    assert_eq!((summary.tasks, summary.completed, world.tasks("a").len(), most), (Convergence::Converged, 20, 20, 4));
}

#[test]
fn finished_tasks_hold_no_reservation() {
    let mut world = settled(1, &Spec::job("j", 8, 1).memory(GIB));
    world.create(&Spec::replicated("a", 1).memory(4 * GIB));
    world.settle();
    replaces_nothing(&mut world, 3, |world| label(world, 1, "touch", "1"));
    assert_eq!((world.summary("j").completed, world.serving("a").len()), (8, 1));
}

#[test]
fn a_job_that_cannot_finish_ends_as_failed() {
    for (mode, condition, tasks) in [
        (ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 2 }, RestartCondition::None, 2),
        (ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 2 }, RestartCondition::Any, 6),
        (ServiceMode::GlobalJob, RestartCondition::OnFailure, 6),
    ] {
        let world = settled(2, &Spec::new("a", mode).runs(CRASH).restart(condition, 100, 2));
        assert!(failure(world.summary("a").tasks).contains("failed: it is broken"));
        assert_eq!(world.tasks("a").len(), tasks, "{mode:?} {condition:?}");
    }
}

#[test]
fn a_task_that_is_stopped_from_outside_has_not_finished() {
    let mut world = World::new(1, 2);
    world.create(&Spec::job("a", 2, 2).runs(Program::Exit { after_ms: 10_000, code: 0 }));
    world.run(1000);
    set_availability(&mut world, 1, Availability::Drain);
    world.run(9500);
    assert_eq!(world.summary("a").completed, 1);
    world.settle();
    assert_eq!((world.summary("a").completed, world.tasks("a").len()), (2, 3));
}

#[test]
fn a_job_runs_again_only_when_its_tasks_change_and_a_global_job_on_each_new_node() {
    let spec = Spec::new("a", ServiceMode::GlobalJob).runs(Program::Exit { after_ms: 100, code: 0 });
    let mut world = settled(2, &spec);
    world.update(&spec.clone().label("team", "a"));
    world.add_node();
    world.settle();
    assert_eq!((world.summary("a").completed, world.tasks("a").len()), (3, 3));
    world.update(&spec.with(|it| it.task.force_update += 1));
    assert_eq!(world.summary("a").completed, 0);
    world.settle();
    assert_eq!((world.summary("a").completed, world.tasks("a").len()), (3, 6));
}

#[test]
fn a_schedule_runs_a_job_once_for_each_time_and_once_for_all_that_it_missed() {
    let runs = |world: &World| world.summary("a").service.job_status.unwrap().iteration + 1;
    let spec = Spec::job("a", 1, 1).label("skep.schedule", "* * * * *");
    // The clock of a world begins at a full minute.
    let mut world = World::new(1, 2);
    world.create(&spec);
    world.run_watching(330_000, |world| {
        if world.random.below(30) == 0 {
            world.change_leader(100);
        }
    });
    assert_eq!(runs(&world), 6);
    world.change_leader(600_000);
    world.run(610_000);
    assert_eq!(runs(&world), 7);
    world.update(&spec.runs(Program::Exit { after_ms: 200_000, code: 0 }));
    world.run_watching(390_000, |world| assert!(world.serving("a").len() <= 1));
    assert_eq!(runs(&world), 9);
}

#[test]
fn a_node_that_was_frozen_at_any_point_of_a_start_does_not_repeat_a_job_that_has_completed_elsewhere() {
    let mut moved = 0;
    for after_ms in 0..40 {
        let mut world = World::new(after_ms, 2);
        world.run(100);
        world.create(&Spec::job("a", 1, 1));
        world.run(after_ms);
        world.freeze(1);
        world.run(DOWN_AFTER_MS + 5000);
        assert_eq!(world.summary("a").completed, 1);
        moved += usize::from(world.tasks("a").len() == 2 && world.nodes[0].processes.is_empty());
        world.reconnect(1);
        world.settle();
    }
    assert!(moved > 1, "the frozen node had the assignment and no process in {moved} runs");
}

/// Its first run is half an hour after the beginning of a world, which is 08:00 UTC.
fn deferred(mode: ServiceMode) -> Spec {
    let spec = Spec::job("a", 1, 1).with(|it| it.mode = mode).label("skep.schedule", "0 14 * * *");
    spec.label("skep.schedule.timezone", "Asia/Kolkata").label("skep.schedule.run-at-creation", "false")
}

const ONE_SLOT: ServiceMode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };

#[test]
fn a_job_can_wait_for_the_first_time_of_its_schedule_in_its_time_zone() {
    for spec in [ONE_SLOT, ServiceMode::GlobalJob].map(deferred) {
        let mut world = settled(1, &spec);
        world.update(&spec.env("V=2"));
        world.run(29 * 60_000);
        assert_eq!((world.summary("a").tasks, world.tasks("a").len()), (Convergence::Converged, 0));
        world.run(60_000);
        assert_eq!((world.summary("a").completed, world.tasks("a").len()), (1, 1));
    }
}

#[test]
fn a_schedule_that_is_corrected_before_the_first_run_has_missed_nothing() {
    let mut world = settled(1, &deferred(ONE_SLOT));
    world.run(3 * 60_000);
    world.update(&deferred(ONE_SLOT).label("skep.schedule", "32 13 * * *"));
    world.run(60_000);
    assert_eq!(world.tasks("a").len(), 0);
}

#[test]
fn a_job_that_waits_for_its_schedule_runs_by_force_or_when_it_loses_the_label() {
    for next in [deferred(ONE_SLOT).with(|it| it.task.force_update += 1), Spec::job("a", 1, 1)] {
        let mut world = settled(1, &deferred(ONE_SLOT));
        world.update(&next);
        world.settle();
        assert_eq!(world.summary("a").completed, 1);
    }
}

/// The only node has been declared down, while a task of 10 s ran on.
fn cut_off(seed: u64, mode: ServiceMode, condition: RestartCondition) -> World {
    let mut world = World::new(seed, 1);
    world.create(&Spec::new("a", mode).runs(Program::Exit { after_ms: 10_000, code: 0 }).restart(condition, 0, 0));
    world.run(1000);
    world.cut(1);
    world.run(DOWN_AFTER_MS + 5000);
    world
}

#[test]
fn a_task_that_succeeded_while_its_node_was_down_counts_and_its_successor_never_starts() {
    for seed in 0..12 {
        for mode in [ONE_SLOT, ServiceMode::GlobalJob] {
            let mut world = cut_off(seed, mode, RestartCondition::OnFailure);
            world.change_cluster(|it| it.spec.task_history_retention_limit = 1 + seed as i64 % 2);
            world.trouble = 3 * seed;
            world.reconnect(1);
            world.settle_watching(|world| assert_eq!(world.nodes[0].live().count(), 0, "{seed} {mode:?}"));
            assert_eq!((world.summary("a").tasks, world.summary("a").completed), (Convergence::Converged, 1));
        }
    }
}

#[test]
fn a_late_success_stops_no_successor_that_has_started_and_spares_it_a_restart() {
    let mut world = cut_off(1, ONE_SLOT, RestartCondition::OnFailure);
    world.add_node();
    world.run(1000);
    world.reconnect(1);
    world.run(3000);
    assert_eq!(world.summary("a").completed, 0);
    let successor = world.serving("a").pop_first().unwrap();
    world.node(2).kill(successor);
    world.settle();
    assert_eq!((world.summary("a").completed, world.tasks("a").len()), (1, 2));
}

#[test]
fn without_restarts_an_unknown_outcome_fails_until_the_node_reports_a_success() {
    for mode in [ONE_SLOT, ServiceMode::GlobalJob] {
        for keeps_record in [true, false] {
            let mut world = cut_off(1, mode, RestartCondition::None);
            assert!(failure(world.summary("a").tasks).contains("was lost with its node"));
            if !keeps_record {
                world.wipe(1);
            }
            world.reconnect(1);
            world.settle();
            assert_eq!((world.summary("a").tasks == Convergence::Converged, world.tasks("a").len()), (keeps_record, 1));
        }
    }
}

#[test]
fn without_restarts_a_loss_of_power_at_any_point_of_a_start_runs_nothing_twice() {
    let mut failed = 0;
    for after_ms in 0..80 {
        let mut world = World::new(after_ms, 1);
        world.run(100);
        world.create(&Spec::job("a", 1, 1).restart(RestartCondition::None, 0, 0));
        world.run(after_ms);
        world.wipe(1);
        world.run(5000);
        assert_eq!(world.tasks("a").len(), 1);
        failed += usize::from(matches!(world.summary("a").tasks, Convergence::Failed { .. }));
    }
    assert!((1..80).contains(&failed), "{failed}");
}
