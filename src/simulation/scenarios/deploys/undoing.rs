//! When a failed deploy is undone, when it stays, and what the undo returns to.

use std::collections::BTreeSet;

use super::super::*;
use super::command::{Command, lease, plan_of};
use super::in_shop;
use super::small_shop::*;
use skep_base::types::workload::revision::DeployOutcome::{Failed, Succeeded};
use skep_base::types::workload::revision::Purpose;
use skep_manager::revisions::plan::Plan;

fn has_added(world: &World) -> bool {
    world.state().services().any(|service| service.spec.annotations.name == "added")
}

#[test]
fn an_undo_that_would_leave_data_behind_is_left_to_a_person() {
    let mut world = shop();
    Command::new(2).up(&mut world, &[app("deaf").volume("data")]);
    assert_eq!(finish(&mut world), [Failed]);
    check_finding(&world, "would run without the data in data");
}

#[test]
fn a_volume_that_the_deploy_has_added_does_not_block_the_undo() {
    let mut world = shop();
    let plan = Plan { new_volumes: ["data".to_owned()].into(), ..plan_of(&world, &[app("deaf").volume("data")]) };
    Command::new(2).submit(&mut world, Purpose::Deploy, &plan);
    assert_eq!(finish(&mut world), [Failed, Succeeded]);
    assert_eq!(served(&world), ["V=1"]);
}

#[test]
fn an_undo_waits_for_the_running_attempt_of_a_job_and_no_retry_starts() {
    let mut world = shop();
    let dependent = migration(60_000, 1).label("skep.depends-on", "app");
    deploy_until(&mut world, &[dependent, app("2").runs(CRASH)], "migrate");
    let mut attempts = BTreeSet::new();
    world.run_watching(100_000, |world| attempts.extend(world.serving("migrate")));
    let ends: Vec<_> = attempts.iter().map(|id| world.state().task(*id).unwrap().status.state).collect();
    assert_eq!(ends, [TaskState::Failed]);
    assert_eq!(finish(&mut world), [Failed, Succeeded]);
}

#[test]
fn a_job_that_outlasts_the_time_limit_is_left_running() {
    let mut world = shop();
    Command::new(2).up(&mut world, &[migration(3_600_000, 0), app("2").label("skep.depends-on", "migrate")]);
    assert_eq!(finish(&mut world), [Failed]);
    assert_eq!(world.serving("migrate").len(), 1);
    check_finding(&world, "the job migrate is still running");
}

#[test]
fn only_a_service_of_another_stack_that_was_there_before_explains_a_failing_site() {
    for (was_there, expected) in [(true, vec![Succeeded]), (false, vec![Failed, Succeeded])] {
        let mut world = shop();
        let network = world.create_network("shared", "");
        let foreign = Spec::replicated("db", 1).in_container().network(network);
        if was_there {
            world.create(&foreign);
            run(&mut world, 1000);
        }
        deploy_until(&mut world, &[app("deaf").in_container().network(network)], "app");
        if !was_there {
            world.create(&foreign);
        }
        world.scale("db", 0);
        assert_eq!(finish(&mut world), expected);
    }
}

#[test]
fn an_unchanged_service_that_the_deploy_breaks_has_got_worse() {
    for (is_broken, expected) in [(false, Succeeded), (true, Failed)] {
        let mut world = shop();
        let life_ms = if is_broken { 4000 } else { 3_600_000 };
        world.create(&in_shop(Spec::replicated("worker", 1)).runs(Program::Exit { after_ms: life_ms, code: 1 }));
        run(&mut world, 1000);
        Command::new(2).up(&mut world, &[app("2")]);
        assert_eq!(finish(&mut world)[1], expected);
        assert_eq!(served(&world), [if is_broken { "V=1" } else { "V=2" }]);
    }
}

#[test]
fn after_a_job_that_has_completed_a_deploy_stays_whole_unless_it_has_harmed_a_site() {
    let job = |code| migration(100, code).restart(RestartCondition::None, 0, 0).env("V=2");
    for (specs, stays) in [
        ([job(0), app("2"), added(CRASH)], true),
        ([job(1), app("2"), added(SERVE)], false),
        ([job(0), app("2").runs(CRASH), added(SERVE)], false),
        ([job(0), app("deaf"), added(CRASH)], false),
    ] {
        let mut world = shop();
        let command = Command::new(2).up(&mut world, &specs);
        let outcomes = finish(&mut world);
        if stays {
            assert_eq!((outcomes, served(&world), has_added(&world)), (vec![Failed], vec!["V=2".to_owned()], true));
            let note = command.end(&world).note.unwrap();
            assert!(note.starts_with("the whole deploy stays, because the job migrate may have migrated"), "{note}");
        } else {
            let expected = (vec![Failed, Succeeded], vec!["V=1".to_owned()], false);
            assert_eq!((outcomes, served(&world), has_added(&world)), expected);
        }
    }
}

#[test]
fn a_halted_deploy_that_stays_leaves_a_finding() {
    let mut world = shop();
    deploy_until(&mut world, &[migration(2000, 0), added(CRASH)], "added").interrupt(&mut world);
    assert_eq!(finish(&mut world), [Failed]);
    check_finding(&world, "it has failed at added, and stays, because the job migrate may have migrated");
}

#[test]
fn only_a_job_that_the_deploy_has_changed_keeps_it_from_being_undone() {
    let unchanged = || migration(100, 0);
    for (job, is_undone) in [
        (unchanged().label("team", "shop"), true),
        (unchanged().with(|spec| spec.task.force_update += 1), true),
        (unchanged().env("V=2").label("skep.rollback", "allow"), true),
        (unchanged().env("V=2"), false),
    ] {
        let mut world = shop();
        Command::new(2).up(&mut world, &[job.clone(), added(CRASH).label("skep.depends-on", "migrate")]);
        assert_eq!(finish(&mut world)[0], Failed);
        assert_eq!(has_added(&world), !is_undone, "{job:?}");
    }
}

#[test]
fn a_repeated_job_that_had_never_completed_keeps_the_deploy() {
    let mut world = shop();
    let once = |spec: Spec| spec.restart(RestartCondition::None, 0, 0);
    world.update(&once(migration(5000, 0)));
    run(&mut world, 1000);
    stop(&mut world, "migrate");
    run(&mut world, 5000);
    let repeated = once(migration(5000, 0)).with(|spec| spec.task.force_update += 1);
    Command::new(2).up(&mut world, &[repeated, added(CRASH).label("skep.depends-on", "migrate")]);
    assert_eq!(finish(&mut world).last(), Some(&Failed));
    assert!(has_added(&world));
}

#[test]
fn a_failed_check_of_a_site_undoes_the_deploy_even_after_a_migration() {
    let check = |depends_on| {
        let job = in_shop(Spec::job("smoke", 1, 1)).runs(Program::Exit { after_ms: 100, code: 1 });
        job.restart(RestartCondition::None, 0, 0).label("skep.depends-on", depends_on)
    };
    for (job, expected) in
        [(check("proxy"), "V=1"), (check("proxy").label("skep.rollback", "ask"), "V=2"), (check("app"), "V=2")]
    {
        let mut world = shop();
        Command::new(2).up(&mut world, &[migration(100, 0).env("V=2"), app("2"), job.clone()]);
        assert_eq!(finish(&mut world)[0], Failed);
        assert_eq!(served(&world), [expected], "{job:?}");
    }
}

#[test]
fn an_undo_stops_again_what_was_stopped_before_the_deploy() {
    let worker = |version: &str| in_shop(Spec::replicated("worker", 1)).env(version);
    for (version, stays_stopped) in [("deaf", true), ("2", false)] {
        let mut world = shop_with(&[worker("V=1")]);
        stop(&mut world, "worker");
        run(&mut world, 2000);
        Command::new(2).up(&mut world, &[worker("V=2"), app(version)]);
        run_until(&mut world, |world| lease(world).is_none());
        assert_eq!(world.serving("worker").is_empty(), stays_stopped);
        assert_eq!(is_stopped(&world, "worker"), stays_stopped);
    }
}

#[test]
fn a_worker_that_exits_with_0_and_is_restarted_fails_no_deploy() {
    let worker = |program| {
        let spec = in_shop(Spec::replicated("worker", 2)).label("skep.up", "true").runs(program);
        spec.restart(RestartCondition::Any, 5000, 0).updates(UpdateOrder::StopFirst, 1, FailureAction::Pause)
    };
    let exits = |after_ms, code| worker(Program::Exit { after_ms, code });
    for (before, after, expected) in [
        (worker(SERVE), exits(1000, 0), Succeeded),
        (worker(SERVE), exits(1, 0), Succeeded),
        (exits(1000, 0), exits(1001, 0), Succeeded),
        (exits(1000, 0), exits(1000, 1), Failed),
        (worker(SERVE), exits(1000, 0).publish(PublishMode::Ingress, 8080), Failed),
        (worker(SERVE), exits(1000, 0).restart(RestartCondition::None, 0, 0), Failed),
        (worker(SERVE), exits(1, 0).updates(UpdateOrder::StartFirst, 1, FailureAction::Pause), Failed),
    ] {
        let mut world = shop_with(&[before]);
        run(&mut world, 10_000);
        Command::new(2).up(&mut world, std::slice::from_ref(&after));
        let outcomes = finish(&mut world);
        assert_eq!(outcomes, *if expected == Succeeded { &[Succeeded][..] } else { &[Failed, Succeeded] }, "{after:?}");
    }
}
