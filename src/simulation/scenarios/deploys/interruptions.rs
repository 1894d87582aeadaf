//! Promise 23 when something interferes: faults, Ctrl-C, other people's writes, and commands of earlier releases.

use super::super::visits::report_visits;
use super::super::*;
use super::command::{Command, history, lease, plan_of};
use super::small_shop::*;
use skep_base::sys::entropy::SeededEntropy;
use skep_base::types::access::Principal;
use skep_base::types::finding::Cause;
use skep_base::types::object::Sensitive;
use skep_base::types::record::{Keys, Record as _, RecordRead};
use skep_base::types::user::{User, UserRole};
use skep_base::types::workload::handover::Handover;
use skep_base::types::workload::revision::DeployOutcome::{Failed, Interrupted, Succeeded};
use skep_base::types::workload::revision::{DeployStep, LeaseAction, Purpose, StackLease};
use skep_base::types::workload::rollout::{Condition, PlanPart, PlanStep, Rollout, StepWrite};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use skep_base::types::{Code, Kind};
use skep_manager::control::findings;
use skep_manager::records;
use skep_manager::revisions::plan::{Plan, Scrutiny};

/// Returns a migration that takes a while, and a version of `app` that waits for it.
fn migration_and_app() -> [Spec; 2] {
    [migration(20_000, 0), app("2").label("skep.depends-on", "migrate")]
}

fn stored_parts(world: &World) -> usize {
    records::list::<PlanPart>(&world.state()).count()
}

#[test]
fn under_random_faults_a_bad_deploy_is_undone_once_and_a_good_one_stays() {
    for seed in 0..12 {
        let mut world = shop();
        world.random = SeededEntropy::new(seed);
        world.trouble = 10;
        let (version, is_good) = match seed % 4 {
            0 => (app("2"), true),
            1 => (app("2").runs(Program::Healthy { after_ms: 70_000 }), true),
            2 => (app("2").runs(CRASH), false),
            _ => (app("deaf"), false),
        };
        Command::new(2).up(&mut world, &[version, added(SERVE)]);
        for _ in 0..8 {
            let pause_ms = world.random.below(15_000);
            run(&mut world, pause_ms);
            let node = 1 + world.random.below(3) as usize;
            match world.random.below(4) {
                0 | 1 => world.change_leader(pause_ms / 5),
                2 => world.restart_daemon(node),
                _ => {
                    world.cut(node);
                    run(&mut world, 4000);
                    world.reconnect(node);
                }
            }
        }
        let expected: &[_] = if is_good { &[Succeeded] } else { &[Failed, Succeeded] };
        assert_eq!(finish(&mut world), expected, "seed {seed}");
        run(&mut world, 10_000);
        assert_eq!(served(&world), [if is_good { "V=2" } else { "V=1" }], "promise 23, seed {seed}");
        assert_eq!(world.serving("added").len(), usize::from(is_good), "seed {seed}");
    }
}

#[test]
fn a_command_that_dies_before_its_plan_is_whole_changes_nothing_and_leaves_no_part() {
    let mut world = shop();
    Command::new(2).send(&mut world, LeaseAction::Begin(Purpose::Deploy));
    let json = Sensitive(b"{\"steps\":".to_vec());
    let part = WorkloadWrite::StorePlan { stack: "shop".to_owned(), lease: 2, index: 0, is_last: false, json };
    world.try_write(part).unwrap();
    assert_eq!(finish(&mut world), []);
    assert_eq!((stored_parts(&world), history(&world).unfinished), (0, None));
}

#[test]
fn a_plan_may_exceed_one_change_and_no_value_of_it_is_shown_or_left() {
    let mut world = shop();
    let value = "hunter2 ".repeat(12_000);
    let large = |number| super::in_shop(Spec::replicated(&format!("large{number}"), 0)).env(&format!("KEY={value}"));
    let mut specs: Vec<Spec> = (0..20).map(large).collect();
    specs.push(app("2").runs(CRASH).env("PASSWORD=hunter2"));
    Command::new(2).up(&mut world, &specs);
    assert!(stored_parts(&world) > 6);
    let shows_value = |world: &World, kind: &str| {
        let keys = Keys::WithPrefix { prefix: String::new(), after: None };
        let answer = world.read(&WorkloadRead::Records(RecordRead { kind: kind.to_owned(), keys }));
        let Ok(WorkloadAnswer::Records(page)) = answer else { return false };
        // A record that held a part, in whatever encoding, would be longer than the value.
        let mut texts = page.items.iter().map(|record| String::from_utf8_lossy(&record.value.0));
        texts.any(|text| text.len() > value.len() || text.contains("hunter2"))
    };
    run_until(&mut world, |world| {
        assert!(![PlanPart::KIND, Rollout::KIND, StackLease::KIND].iter().any(|kind| shows_value(world, kind)));
        lease(world).is_none()
    });
    assert_eq!(finish(&mut world), [Failed, Succeeded]);
    assert_eq!(stored_parts(&world), 0);
    assert!(!world.log.lock().unwrap().concat().contains("hunter2"));
}

#[test]
fn a_plan_for_another_stack_is_refused() {
    let mut world = shop();
    let plan = plan_of(&world, &[added(SERVE).label("com.docker.stack.namespace", "bank")]);
    let command = Command::new(2).submit(&mut world, Purpose::Deploy, &plan);
    assert_eq!(finish(&mut world), []);
    assert_eq!(
        command.end(&world).trouble.unwrap().clause(),
        "cannot deploy stack shop: the leader cannot read the plan"
    );
    assert!(world.tasks("added").is_empty());
}

#[test]
fn after_ctrl_c_no_further_service_changes_and_the_stack_is_a_finding_and_no_good_revision() {
    let mut world = shop();
    deploy_until(&mut world, &migration_and_app(), "migrate").interrupt(&mut world);
    assert_eq!(finish(&mut world), [Interrupted]);
    assert_eq!((served(&world), stored_parts(&world)), (vec!["V=1".to_owned()], 0));
    check_finding(&world, "it has not reached app");
    Command::new(3).send(&mut world, LeaseAction::Begin(Purpose::Deploy));
    assert_eq!(history(&world).last_good(), Some(1));
}

#[test]
fn ctrl_c_before_the_first_write_leaves_no_trace() {
    let mut world = shop();
    Command::new(2).up(&mut world, &[app("2")]).interrupt(&mut world);
    assert_eq!(finish(&mut world), []);
    assert_eq!((served(&world), history(&world).unfinished), (vec!["V=1".to_owned()], None));
}

#[test]
fn what_a_halted_deploy_has_written_is_judged_and_an_undo_that_has_begun_is_completed() {
    for waits_for_undo in [false, true] {
        let mut world = shop();
        let command = deploy_until(&mut world, &[app("deaf")], "app");
        if waits_for_undo {
            run_until(&mut world, |world| lease(world).unwrap().purpose != Purpose::Deploy);
        }
        command.interrupt(&mut world);
        assert_eq!(finish(&mut world), [Failed, Succeeded]);
        assert_eq!(served(&world), ["V=1"]);
    }
}

#[test]
fn after_ctrl_c_during_a_migration_the_finding_advises_a_deploy_and_no_rollback() {
    for breaks_former_code in [false, true] {
        let mut world = shop();
        deploy_until(&mut world, &migration_and_app(), "migrate").interrupt(&mut world);
        let status = if breaks_former_code { 500 } else { 200 };
        world.run_watching(300_000, |world| report_visits(world, |_| status));
        let found = findings::read(&world.state(), world.wall_ms()).findings;
        assert!(
            found.iter().any(|it| it.cause == Cause::DeployUnfinished && it.hint.contains("`skep up`")),
            "{found:?}"
        );
        assert!(!found.iter().any(|it| it.hint.contains("rollback")), "{found:?}");
    }
}

#[test]
fn a_halted_deploy_is_not_undone_once_somebody_else_has_changed_the_stack() {
    let mut world = shop();
    deploy_until(&mut world, &[app("deaf")], "app").interrupt(&mut world);
    run(&mut world, 1000);
    world.scale("proxy", 2);
    assert_eq!(finish(&mut world), [Interrupted]);
    run(&mut world, 10_000);
    assert_eq!((served(&world), stored_parts(&world)), (vec!["V=deaf".to_owned()], 0));
}

#[test]
fn the_write_of_somebody_else_ends_no_deploy_and_stays() {
    let mut world = shop();
    let [job, app_2] = migration_and_app();
    let command = deploy_until(&mut world, &[job, app_2, added(SERVE)], "migrate");
    world.update(&app("hotfix"));
    assert_eq!(finish(&mut world), [Interrupted]);
    assert_eq!((served(&world), world.serving("added").len()), (vec!["V=hotfix".to_owned()], 1));
    assert!(command.end(&world).trouble.unwrap().clause().starts_with("app was left out"));
    check_finding(&world, "it has left out app");
}

#[test]
fn a_plan_stops_rather_than_skip_the_step_that_frees_a_volume() {
    let database = |name| super::in_shop(Spec::replicated(name, 1)).volume("data");
    let mut world = shop_with(&[database("old")]);
    let mut plan = plan_of(&world, &[migration(20_000, 0), database("new")]);
    plan.steps.retain(|step| step.name != "old");
    let removal = PlanStep::new(Kind::Service, "old", Some(world.summary("old").service.id), StepWrite::Remove);
    let after = [("migrate".to_owned(), Condition::Completed)].into();
    plan.steps.insert(plan.steps.len() - 1, PlanStep { after, ..removal });
    let command = Command::new(2).submit(&mut world, Purpose::Deploy, &Plan { rolls_back: false, ..plan });
    run(&mut world, 10_000);
    world.update(&database("old").label("a", "b"));
    assert_eq!(finish(&mut world), [Failed]);
    assert!(world.tasks("new").is_empty());
    assert!(command.end(&world).trouble.unwrap().clause().starts_with("somebody has changed old meanwhile, and if"));
    check_finding(&world, "it has not reached old");
}

#[test]
fn a_halted_plan_that_judges_nothing_leaves_a_finding_too() {
    let mut world = shop();
    let plan = Plan { scrutiny: Scrutiny::Convergence { fails_fast: false }, ..plan_of(&world, &migration_and_app()) };
    let command = Command::new(2).submit(&mut world, Purpose::Deploy, &plan);
    run(&mut world, 5000);
    command.interrupt(&mut world);
    assert_eq!(finish(&mut world), [Interrupted]);
    check_finding(&world, "it has not reached app");
}

#[test]
fn a_plan_whose_record_would_not_fit_into_a_change_ends() {
    let unchanged = |name: &str| PlanStep::new(Kind::Config, name, None, StepWrite::None);
    let missing =
        PlanStep { is_awaited: true, ..PlanStep::new(Kind::Service, &"n".repeat(5 << 20), None, StepWrite::Stop) };
    for (steps, words) in [(vec![unchanged("c"); 10_001], "at most 10000"), (vec![missing], "too large")] {
        let mut world = shop();
        let plan = Plan { steps, ..plan_of(&world, &[]) };
        let command = Command::new(2).submit(&mut world, Purpose::Deploy, &plan);
        finish(&mut world);
        assert!(command.end(&world).trouble.unwrap().clause().contains(words));
    }
}

#[test]
fn an_undo_keeps_what_somebody_else_has_changed_in_a_service_that_the_deploy_has_not_written() {
    let mut world = shop();
    deploy_until(&mut world, &[app("deaf")], "app");
    world.scale("proxy", 2);
    assert_eq!(finish(&mut world), [Failed, Succeeded]);
    assert_eq!((served(&world), world.serving("proxy").len()), (vec!["V=1".to_owned()], 2));
}

#[test]
fn a_stop_during_a_deploy_stays_in_force() {
    let worker = |version: &str| super::in_shop(Spec::replicated("worker", 1)).env(version);
    for (last, is_written_first) in [(app("2"), false), (app("2"), true), (app("deaf"), false), (app("deaf"), true)] {
        let mut world = shop_with(&[worker("V=1")]);
        let mut specs = vec![migration(20_000, 0), last.label("skep.depends-on", "migrate")];
        specs.insert(if is_written_first { 0 } else { 2 }, worker("V=2"));
        deploy_until(&mut world, &specs, "migrate");
        stop(&mut world, "worker");
        finish(&mut world);
        run(&mut world, 5000);
        assert!(is_stopped(&world, "worker") && world.serving("worker").is_empty(), "{specs:?}");
    }
}

#[test]
fn what_waits_for_a_migration_is_not_deployed_if_somebody_stops_that() {
    let mut world = shop();
    deploy_until(&mut world, &migration_and_app(), "migrate");
    run(&mut world, 2000);
    stop(&mut world, "migrate");
    assert_eq!(finish(&mut world)[0], Failed);
    assert_eq!(served(&world), ["V=1"]);
}

#[test]
fn the_next_command_need_not_wait_for_a_halted_deploy() {
    let mut world = shop();
    deploy_until(&mut world, &[app("deaf")], "app").interrupt(&mut world);
    Command::new(3).up(&mut world, &[app("3")]);
    assert_eq!(finish(&mut world), [Interrupted, Succeeded]);
    assert_eq!((history(&world).unfinished, stored_parts(&world)), (None, 0));
}

#[test]
fn a_command_that_is_refused_does_not_end_the_leaders_work() {
    let mut world = shop();
    let command = deploy_until(&mut world, &[app("deaf")], "app");
    world.scale("proxy", 2);
    command.interrupt(&mut world);
    Command::new(3).send(&mut world, LeaseAction::Begin(Purpose::Deploy));
    Command::new(3).send(&mut world, LeaseAction::FinishRefused);
    assert_eq!(finish(&mut world), [Interrupted, Succeeded]);
    assert_eq!((served(&world), world.serving("proxy").len()), (vec!["V=1".to_owned()], 2));
}

#[test]
fn a_deploy_that_fails_halfway_and_undoes_nothing_leaves_a_finding() {
    let mut world = shop();
    Command::new(2)
        .up(&mut world, &[app("2").runs(CRASH).volume("data"), added(SERVE).label("skep.depends-on", "app")]);
    assert_eq!(finish(&mut world), [Failed]);
    assert!(world.tasks("added").is_empty());
    check_finding(&world, "it has failed at app, and was not rolled back");
}

#[test]
fn an_author_who_has_lost_their_rights_writes_nothing_more() {
    for (specs, first, is_removed) in [
        (migration_and_app().to_vec(), "migrate", true),
        (migration_and_app().to_vec(), "migrate", false),
        (vec![app("deaf")], "app", true),
    ] {
        let mut world = shop();
        let user = User::for_test("ci", UserRole::Admin, &[]);
        world.commit(records::put(&world.state(), &user).unwrap());
        let version = |world: &World, name| world.summary(name).service.spec_version;
        let before = version(&world, first);
        Command { lease: 2, by: Principal::User(user.reference()) }.up(&mut world, &specs);
        run_until(&mut world, |world| version(world, first) != before);

        let state = world.state();
        if is_removed {
            world.commit(records::remove::<User>(&state, "ci").into_iter().collect());
        } else {
            world.commit(records::put(&state, &User { role: UserRole::Viewer, ..user }).unwrap());
        }
        let written = [version(&world, "app"), version(&world, "migrate")];
        assert_eq!(finish(&mut world), [Failed]);
        assert_eq!([version(&world, "app"), version(&world, "migrate")], written);
        check_finding(&world, "may not restore");
    }
}

#[test]
fn a_held_job_retries_once_the_lease_has_ended() {
    let mut world = shop();
    world.update(&migration(3000, 1));
    run(&mut world, 1000);
    let command = Command::new(2);
    command.send(&mut world, LeaseAction::Begin(Purpose::Deploy));
    let held_jobs = Some(["migrate".to_owned()].into());
    command.try_send(&mut world, &DeployStep { held_jobs, ..DeployStep::new(2, LeaseAction::Renew) }).unwrap();
    run(&mut world, 7000);
    assert!(world.serving("migrate").is_empty());
    command.send(&mut world, LeaseAction::FinishRefused);
    run(&mut world, 2000);
    assert_eq!(world.serving("migrate").len(), 1);
}

#[test]
fn a_rollback_ends_a_deploy_and_no_other_rollback() {
    let demand = |world: &mut World, id| {
        let step = DeployStep::new(id, LeaseAction::Begin(Purpose::Rollback(Some(1))));
        Command::new(id).try_send(world, &DeployStep { ends_deploy: true, ..step })
    };
    let mut world = shop();
    let command = deploy_until(&mut world, &migration_and_app(), "migrate");
    demand(&mut world, 3).unwrap();
    assert!(demand(&mut world, 3).is_err(), "a write of the deploy may be under way");
    run(&mut world, 250);

    // The leader undoes nothing, and the deploy is no revision to return to.
    assert_eq!(lease(&world), None);
    assert!(command.end(&world).trouble.unwrap().clause().contains("has ended this deploy"));
    demand(&mut world, 3).unwrap();
    assert_eq!(history(&world).last_good(), Some(1));
    assert!(demand(&mut world, 4).is_err());
    Command::new(3).send(&mut world, LeaseAction::Renew);
}

#[test]
fn a_restart_finishes_after_ctrl_c_and_elections_but_starts_nothing_that_somebody_has_stopped() {
    for stops_proxy in [false, true] {
        let mut world = shop();
        let former_tasks = world.serving("app");
        let step = |name, write| PlanStep { is_awaited: true, ..PlanStep::new(Kind::Service, name, None, write) };
        let after = |name: &str| [(name.to_owned(), Condition::Healthy)].into();
        let steps = vec![
            step("proxy", StepWrite::Stop),
            PlanStep { after: after("proxy"), ..step("app", StepWrite::Stop) },
            PlanStep { after: after("app"), ..step("app", StepWrite::Start) },
            PlanStep { after: after("app"), ..step("proxy", StepWrite::Start) },
        ];
        let scrutiny = Scrutiny::Convergence { fails_fast: false };
        let plan = Plan { steps, scrutiny, is_restart: true, rolls_back: false, ..plan_of(&world, &[]) };
        let command = Command::new(2).submit(&mut world, Purpose::Switch, &plan);
        run_until(&mut world, |world| is_stopped(world, "proxy"));
        command.interrupt(&mut world);
        world.change_leader(1000);
        if stops_proxy {
            stop(&mut world, "proxy");
        }
        assert_eq!(finish(&mut world), []);
        run(&mut world, 5000);
        assert!(world.serving("app").len() == 1 && world.serving("app").is_disjoint(&former_tasks));
        assert_eq!(world.serving("proxy").len(), usize::from(!stops_proxy));
    }
}

#[test]
fn ctrl_c_frees_the_stack_of_a_restart_whose_service_never_gets_ready() {
    let mut world = shop();
    world.update(&app("1").runs(Program::Healthy { after_ms: 80_000 }).label("skep.stopped", "true"));
    stop(&mut world, "proxy");
    let step = |name| PlanStep { is_awaited: true, ..PlanStep::new(Kind::Service, name, None, StepWrite::Start) };
    let steps = vec![step("app"), PlanStep { after: [("app".to_owned(), Condition::Healthy)].into(), ..step("proxy") }];
    let scrutiny = Scrutiny::Convergence { fails_fast: false };
    let plan = Plan { steps, scrutiny, is_restart: true, rolls_back: false, ..plan_of(&world, &[]) };
    let command = Command::new(2).submit(&mut world, Purpose::Switch, &plan);
    run(&mut world, 5000);
    assert!(is_stopped(&world, "proxy"));
    command.interrupt(&mut world);
    run(&mut world, 1000);
    assert!(lease(&world).is_none() && !is_stopped(&world, "proxy"));
}

#[test]
fn a_command_of_0_8_0_is_refused_at_its_lease_and_may_still_stop_and_start() {
    let mut world = shop();
    let before = world.state().revision();
    let begin = |purpose| DeployStep { level: 0, ..DeployStep::new(2, LeaseAction::Begin(purpose)) };
    for purpose in [Purpose::Deploy, Purpose::Rollback(Some(1))] {
        let refusal = Command::new(2).try_send(&mut world, &begin(purpose)).unwrap_err();
        assert!(refusal.code == Code::FailedPrecondition && refusal.hint.contains("install skep"), "{refusal}");
    }
    assert_eq!(world.state().revision(), before);
    Command::new(2).try_send(&mut world, &begin(Purpose::Switch)).unwrap();
}

#[test]
fn a_lease_that_a_command_of_0_8_0_has_left_is_an_unfinished_deploy() {
    let mut world = shop();
    let command = Command::new(2);
    command.send(&mut world, LeaseAction::Begin(Purpose::Deploy));
    let work = Handover { undo_to: Some(1), unwritten: ["app".to_owned()].into(), ..Handover::default() };
    let renewal = DeployStep { handover: Some(work), ..DeployStep::new(2, LeaseAction::Renew) };
    command.try_send(&mut world, &renewal).unwrap();
    world.update(&app("2"));
    assert_eq!(finish(&mut world), [Interrupted]);
    check_finding(&world, "its command has gone");
}

#[test]
fn a_rollback_does_not_repeat_an_undo_that_has_returned_to_a_failed_revision() {
    let mut world = shop();
    Command::new(2).send(&mut world, LeaseAction::Begin(Purpose::Deploy));
    world.update(&app("2").runs(CRASH));
    Command::new(2).send(&mut world, LeaseAction::Finish(Failed));
    Command::new(3).send(&mut world, LeaseAction::Begin(Purpose::Deploy));
    world.update(&app("3").runs(CRASH));
    Command::new(3).send(&mut world, LeaseAction::RollBack(2));
    world.update(&app("2").runs(CRASH));
    Command::new(3).send(&mut world, LeaseAction::Finish(Failed));
    assert_eq!(history(&world).previous(), Some(1));
}

#[test]
fn a_mixed_revision_of_0_7_0_is_no_target_of_a_rollback_by_default() {
    let mut world = shop();
    let spared = Handover { undo_to: Some(1), spared: ["app".to_owned()].into(), ..Handover::default() };
    let command = Command::new(2);
    command.send(&mut world, LeaseAction::Begin(Purpose::Deploy));
    world.update(&app("2"));
    world.update(&migration(200, 0));
    let undo = DeployStep { handover: Some(spared), ..DeployStep::new(2, LeaseAction::RollBack(1)) };
    command.try_send(&mut world, &undo).unwrap();
    world.update(&migration(100, 0));
    command.send(&mut world, LeaseAction::Finish(Succeeded));
    assert_eq!(history(&world).revision(3).unwrap().spared, ["app".to_owned()].into());
    // It is what runs, so a failed deploy returns to it.
    assert_eq!((history(&world).undo_target(), history(&world).previous()), (Some(3), Some(1)));

    run(&mut world, 10_000);
    Command::new(3).up(&mut world, &[app("deaf")]);
    finish(&mut world);
    Command::new(4).up(&mut world, &[app("4")]);
    finish(&mut world);
    assert_eq!((history(&world).current(), history(&world).previous()), (Some(6), Some(1)));
}
