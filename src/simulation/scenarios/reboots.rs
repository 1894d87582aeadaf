//! A reboot is the node's doing, not the task's.

use super::*;

#[test]
fn reboots_use_no_attempt_and_wait_for_no_delay() {
    for mode in [ServiceMode::Replicated { replicas: 1 }, ServiceMode::Global] {
        let mut world = settled(1, &Spec::new("a", mode).restart(RestartCondition::OnFailure, 60_000, 1));
        for _ in 0..10 {
            world.reboot(1);
            world.run(200);
            assert_eq!(world.serving("a").len(), 1, "{mode:?}");
        }
    }
}

#[test]
fn a_reboot_neither_finishes_nor_fails_a_job() {
    for mode in [ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 }, ServiceMode::GlobalJob] {
        let spec = Spec::new("a", mode).runs(Program::Exit { after_ms: 5000, code: 0 });
        let mut world = World::new(1, 1);
        world.create(&spec.restart(RestartCondition::OnFailure, 0, 1));
        for _ in 0..3 {
            world.run(1000);
            assert_eq!(world.summary("a").completed, 0);
            world.reboot(1);
        }
        world.settle();
        assert_eq!((world.summary("a").tasks, world.tasks("a").len()), (Convergence::Converged, 4), "{mode:?}");
    }
}

#[test]
fn without_restarts_only_a_global_service_runs_again_after_a_reboot() {
    for (mode, serving) in [(ServiceMode::Replicated { replicas: 1 }, 0), (ServiceMode::Global, 1)] {
        let mut world = settled(1, &Spec::new("a", mode).restart(RestartCondition::None, 0, 0));
        world.reboot(1);
        world.settle();
        assert_eq!(world.serving("a").len(), serving, "{mode:?}");
    }
}

#[test]
fn under_up_a_task_is_replaced_if_it_is_lost_and_not_if_it_ends() {
    let spec = Spec::replicated("a", 1).restart(RestartCondition::None, 0, 0).label("skep.up", "true");
    let mut world = settled(1, &spec);
    world.reboot(1);
    world.settle();
    assert_eq!(world.serving("a").len(), 1);
    let mut world = settled(1, &spec.runs(Program::Exit { after_ms: 5000, code: 1 }));
    world.run(60_000);
    assert_eq!((world.serving("a").len(), world.tasks("a").len()), (0, 1));
}

#[test]
fn under_up_a_job_that_is_lost_runs_elsewhere_only_if_its_node_has_never_heard_of_it() {
    let job = Spec::job("a", 1, 1).runs(Program::Exit { after_ms: 200_000, code: 0 });
    let job = job.restart(RestartCondition::None, 0, 0).label("skep.up", "true");
    for (is_cut_first, tasks) in [(true, 2), (false, 1)] {
        let mut world = World::new(1, 1);
        world.settle();
        if is_cut_first {
            world.cut(1);
        }
        world.create(&job);
        world.run(5000);
        assert!(world.tasks("a")[0].node_id.is_some());
        world.cut(1);
        world.add_node();
        world.run(60_000);
        assert_eq!(world.tasks("a").len(), tasks, "{is_cut_first}");
    }
}

#[test]
fn a_reboot_fails_no_update_and_its_deadline_begins_again() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        // The new task is starting, or is in its monitor period.
        for after_ms in [3000, 4500] {
            let spec = Spec::replicated("a", 1).updates(order, 1, FailureAction::Rollback);
            let spec = spec.label("skep.update.deadline", "5s");
            let mut world = settled(1, &spec);
            world.update(&spec.runs(Program::Healthy { after_ms: 4000 }));
            world.run(after_ms);
            world.reboot(1);
            world.settle();
            assert_eq!(update_status(&world).message, "update completed", "{order:?} {after_ms}");
        }
    }
}

#[test]
fn the_scheduler_does_not_avoid_a_node_for_what_its_reboot_ended() {
    let mut world = settled(2, &Spec::replicated("a", 6));
    world.reboot(1);
    world.settle();
    assert_eq!(world.spread("a"), [3, 3]);
}

#[test]
fn the_scheduler_does_not_avoid_a_node_for_tasks_whose_end_nobody_saw() {
    let mut world = settled(2, &Spec::replicated("a", 6));
    world.wipe(1);
    world.settle();
    assert_eq!(world.spread("a"), [3, 3]);
}
