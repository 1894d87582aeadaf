//! Only its schedule runs a scheduled job of a Compose project.

use super::*;

const MINUTE_MS: u64 = 60_000;

/// A job that runs at its creation, and whose time does not come during a test.
fn rare_job() -> Spec {
    let job = Spec::job("a", 1, 1).restart(RestartCondition::None, 0, 0);
    job.label("skep.up", "true").label("skep.schedule", "0 6 29 2 *").label("skep.schedule.run-at-creation", "true")
}

/// The clock of a world begins at a full minute. This one stands 5 s after such a minute, and the job has run once.
fn after_first_run(job: &Spec) -> World {
    let mut world = World::new(1, 1);
    world.create(job);
    world.run(5 * MINUTE_MS + 5000);
    assert_eq!(world.tasks("a").len(), 1);
    world
}

#[test]
fn a_new_job_waits_for_its_time_also_after_a_write_without_the_stored_label() {
    let job = Spec::job("a", 1, 1).label("skep.schedule", "0 * * * *");
    let mut world = World::new(1, 1);
    world.create(&job);
    world.run(5000);
    world.update(&job.env("V=2"));
    world.run(5000);
    assert!(world.tasks("a").is_empty());
    world.run(60 * MINUTE_MS);
    assert_eq!(world.summary("a").completed, 1);
}

#[test]
fn no_change_of_its_spec_runs_the_job_but_force_does() {
    for job in [rare_job(), rare_job().runs(CRASH)] {
        let two_slots = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 2 };
        for changed in [
            job.clone().env("V=2"),
            job.clone().with(|spec| spec.mode = two_slots),
            job.clone().restart(RestartCondition::OnFailure, 0, 2),
            job.clone().label("skep.schedule", "* * * * *"),
        ] {
            let mut world = after_first_run(&job);
            world.update(&changed);
            world.run(10_000);
            world.update(&changed.clone().env("W=2"));
            world.run(10_000);
            assert_eq!(world.tasks("a").len(), 1, "{changed:?}");
            world.update(&changed.with(|spec| spec.task.force_update += 1));
            world.run(5000);
            assert!(world.tasks("a").len() > 1);
        }
    }
}

#[test]
fn a_run_outlasts_a_deploy_and_the_next_run_has_the_new_spec() {
    let job = rare_job().label("skep.schedule", "* * * * *").runs(Program::Exit { after_ms: 20_000, code: 0 });
    let mut world = World::new(1, 1);
    world.create(&job);
    world.run(5000);
    let changed = job.env("V=2");
    world.update(&changed);
    world.run(30_000);
    assert_eq!(world.tasks("a").len(), 1);
    assert_eq!(world.summary("a").completed, 1);
    world.run(30_000);
    let running = world.tasks("a").into_iter().find(|task| task.status.state == TaskState::Running).unwrap();
    assert_eq!(running.spec, changed.0.task);
}

#[test]
fn a_rollback_to_a_forced_spec_starts_no_run() {
    let mut world = after_first_run(&rare_job());
    world.update(&rare_job().with(|spec| spec.task.force_update += 1));
    for _ in 0..2 {
        world.run(5000);
        world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap();
    }
    world.run(5000);
    assert_eq!(world.tasks("a").len(), 2);
}

#[test]
fn why_gives_the_next_time_in_the_zone_of_the_schedule() {
    for runs_at_creation in ["true", "false"] {
        let job = rare_job().label("skep.schedule.timezone", "Europe/Berlin");
        let mut world = World::new(1, 1);
        world.create(&job.label("skep.schedule.run-at-creation", runs_at_creation));
        world.run(5000);
        assert!(world.headline("a").ends_with("-02-29 06:00 CET"), "{}", world.headline("a"));
    }
}
