//! A deploy's job overlaps no scheduled run of its stack.

use super::super::*;
use super::command::{Command, TIME_LIMIT_MS, lease};
use super::in_shop;
use super::small_shop::*;
use skep_base::types::workload::revision::DeployOutcome::{Failed, Succeeded};

/// Returns a job that begins at each full minute, unless its last run goes on.
fn scheduled(name: &str, takes_ms: u64) -> Spec {
    let job = in_shop(Spec::job(name, 1, 1)).runs(Program::Exit { after_ms: takes_ms, code: 0 });
    job.restart(RestartCondition::None, 0, 0).label("skep.up", "true").label("skep.schedule", "* * * * *")
}

fn is_running(world: &World, job: &str) -> bool {
    !world.serving(job).is_empty()
}

fn finish_without_overlap(world: &mut World) {
    run_until(world, |world| {
        assert!(!is_running(world, "migrate") || !is_running(world, "report"));
        lease(world).is_none()
    });
}

#[test]
fn a_migration_waits_for_a_run_and_a_run_that_falls_due_waits_for_the_deploy() {
    // The deploy begins during a run, just before one, and at the very moment of one.
    for offset_ms in [10_000, 50_000, 59_750, 60_000] {
        let mut world = shop_with(&[scheduled("report", 40_000)]);
        run_until(&mut world, |world| is_running(world, "report"));
        let pause_ms = offset_ms - world.now_ms % 60_000;
        run(&mut world, pause_ms);
        Command::new(2).up(&mut world, &[migration(70_000, 0)]);
        finish_without_overlap(&mut world);
        assert_eq!(finish(&mut world), [Succeeded]);
        run(&mut world, 3000);
        assert!(is_running(&world, "report"), "the run that fell due is made up for");
    }
}

#[test]
fn a_deploy_fails_unchanged_at_its_time_limit_and_holds_no_other_schedule_meanwhile() {
    let mut world = shop_with(&[scheduled("report", 3_600_000), scheduled("mail", 1000)]);
    run_until(&mut world, |world| is_running(world, "report"));
    run(&mut world, 5000);
    let mail_runs = |world: &World| world.summary("mail").service.job_status.unwrap().iteration;
    let runs_before = mail_runs(&world);
    let command = Command::new(2).up(&mut world, &[app("2"), migration(200, 0)]);
    assert_eq!(finish(&mut world), []);
    let error = command.end(&world).trouble.unwrap().clause();
    assert!(error.contains("the scheduled job report is still running"), "{error}");
    assert_eq!(served(&world), ["V=1"]);
    assert_eq!(mail_runs(&world) - runs_before, TIME_LIMIT_MS / 60_000);
}

#[test]
fn a_stop_of_the_run_ends_the_wait_and_stays() {
    let mut world = shop_with(&[scheduled("report", 3_600_000)]);
    run_until(&mut world, |world| is_running(world, "report"));
    Command::new(2).up(&mut world, &[migration(200, 0), scheduled("report", 3_600_000).env("V=2")]);
    run(&mut world, 5000);
    stop(&mut world, "report");
    finish_without_overlap(&mut world);
    assert_eq!(finish(&mut world), [Succeeded]);
    assert!(is_stopped(&world, "report"));
}

#[test]
fn a_deploy_without_a_job_and_its_undo_wait_for_no_run() {
    let mut world = shop_with(&[scheduled("report", 3_600_000)]);
    run_until(&mut world, |world| is_running(world, "report"));
    let run_before = world.serving("report");
    Command::new(2).up(&mut world, &[app("deaf")]);
    assert_eq!(finish(&mut world), [Failed, Succeeded]);
    assert_eq!(world.serving("report"), run_before);
}
