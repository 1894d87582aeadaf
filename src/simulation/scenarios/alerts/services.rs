//! A failing service is one alert, and ordinary work is none.

use super::*;
use FailureAction::{Pause, Rollback};
use UpdateOrder::{StartFirst, StopFirst};
use skep_base::types::workload::revision::{DeployOutcome, DeployStep, LeaseAction, Purpose};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::transfer::{Hold, LEASE_MS};

#[test]
fn deploys_with_slow_starts_and_stops_open_none_and_neither_does_scaling_or_a_stop() {
    let slow_start = Spec::replicated("a", 2).runs(Program::Healthy { after_ms: 8 * MINUTE });
    let slow_stop = Spec::replicated("a", 2).runs(Program::Serve { stop_ms: 8 * MINUTE });
    for spec in [Spec::replicated("a", 3), slow_start, slow_stop] {
        for order in [StopFirst, StartFirst] {
            let spec = spec.clone().updates(order, 1, Rollback);
            let mut world = swarm(2, std::slice::from_ref(&spec));
            world.run(9 * MINUTE);
            world.update(&spec.clone().env("V=2"));
            world.run(20 * MINUTE);
            world.scale("a", 5);
            world.run(10 * MINUTE);
            world.update(&spec.env("V=2").label("skep.stopped", "true"));
            check(&mut world, 20 * MINUTE, &[]);
        }
    }
}

#[test]
fn a_start_has_its_start_period_and_the_deadline_of_an_update() {
    let spec = Spec::replicated("a", 1).runs(Program::Hang);
    let spec = spec.container(|it| it.healthcheck.as_mut().unwrap().start_period_ms = 20 * MINUTE);
    let mut world = swarm(1, &[spec]);
    check(&mut world, 29 * MINUTE, &[]);
    check(&mut world, 3 * MINUTE, &[(ReplicasMissing, OPEN)]);
}

#[test]
fn a_held_volume_opens_none_however_long_it_is_held() {
    let mut world = swarm(1, &[pinned("db")]);
    let hold = |world: &mut World, renewals| {
        let hold = Some(Hold { id: 1, renewals, generation: 1, is_provisional: false });
        let claim = Claim { hold, ..records::get(&world.state(), "data").unwrap() };
        put(world, &claim);
    };
    for renewals in 0..15 * MINUTE / (LEASE_MS / 2) {
        hold(&mut world, renewals);
        world.run(LEASE_MS / 2);
    }
    assert!(world.serving("db").is_empty());
    check(&mut world, 10 * MINUTE, &[]);
    assert_eq!(world.serving("db").len(), 1);
}

#[test]
fn missing_replicas_say_why_and_end_with_the_service() {
    let mut world = swarm(2, &[unplaceable("a")]);
    check(&mut world, 4 * MINUTE, &[]);
    let alert = check(&mut world, 2 * MINUTE, &[(ReplicasMissing, OPEN)]).remove(0);
    assert_eq!(alert.summary, "service a is down; 1 task: scheduling constraints not satisfied on 2 nodes");
    assert_eq!(alert.hint, "`skep service why a` says why, and `skep service logs a` shows its output");
    assert_eq!(alert.detail, world.why("a")[0]);
    remove_service(&mut world, "a");
    assert!(check(&mut world, MINUTE, &[(ReplicasMissing, ENDED)])[0].is_moot);
}

#[test]
fn a_crash_loop_is_one_alert_at_any_pace() {
    for (life_ms, delay_ms) in [(100, 5000), (20_000, 5000), (8 * MINUTE, 0), (20_000, 12 * MINUTE)] {
        let spec = Spec::replicated("a", 1).restart(RestartCondition::Any, delay_ms, 0);
        let mut world = swarm(1, &[spec.clone().runs(crashing(life_ms))]);
        check(&mut world, 4 * MINUTE, &[]);
        let alert = check(&mut world, 15 * MINUTE + 4 * (life_ms + delay_ms), &[(CrashLoop, OPEN)]).remove(0);
        assert!(
            !alert.summary.contains("broken") && alert.summary.starts_with("service a keeps crashing"),
            "{alert:?}"
        );
        world.update(&spec);
        check(&mut world, 7 * MINUTE, &[(CrashLoop, ENDED)]);
    }
}

#[test]
fn a_new_leader_knows_when_a_crash_loop_began() {
    let spec = Spec::replicated("a", 1).restart(RestartCondition::Any, 5000, 0);
    let mut world = swarm(1, std::slice::from_ref(&spec));
    // Crashes come quickly at first, and then slowly. So the last pause says nothing about the beginning.
    let began_ms = world.wall_ms();
    let crash = |world: &mut World, next_life_ms| {
        let task = world.serving("a").pop_first().unwrap();
        world.node(1).kill(task);
        world.run(1000);
        while world.serving("a").is_empty() {
            world.run(1000);
        }
        world.run(next_life_ms);
    };
    for life_ms in [[12_000; 8].as_slice(), &[50_000; 3]].concat() {
        crash(&mut world, life_ms);
    }
    world.change_leader(0);
    for _ in 0..8 {
        crash(&mut world, 50_000);
    }
    let alert = all(&world).into_iter().find(|alert| alert.kind == CrashLoop).unwrap();
    assert!(alert.since.0.abs_diff(began_ms) < 5000, "{} {began_ms}", alert.since.0);
}

#[test]
fn a_service_that_serves_after_failed_starts_is_not_said_to_keep_crashing() {
    for (end, is_loop) in [(TaskState::Rejected, false), (TaskState::Failed, true)] {
        let mut world = swarm(1, &[Spec::replicated("a", 1)]);
        for _ in 0..8 {
            let task = world.serving("a").pop_first().unwrap();
            world.node(1).kill_as(task, end);
            world.run(if is_loop { 40_000 } else { 6000 });
        }
        world.run(if is_loop { 0 } else { 50_000 });
        let found = skep_manager::control::findings::read(&world.state(), world.wall_ms()).findings;
        assert_eq!(found.iter().any(|finding| finding.summary.contains("keeps crashing")), is_loop, "{found:?}");
        assert!(is_loop || found.is_empty(), "{found:?}");
    }
}

#[test]
fn power_cuts_that_take_a_nodes_records_are_no_crash_loop() {
    let mut world = swarm(1, &[Spec::replicated("a", 1)]);
    for _ in 0..15 {
        world.wipe(1);
        check(&mut world, MINUTE, &[]);
        let found = skep_manager::control::findings::read(&world.state(), world.wall_ms()).findings;
        assert!(found.is_empty(), "{found:?}");
    }
}

#[test]
fn a_few_crashes_and_a_program_that_a_long_delay_paces_open_none() {
    let paced = Spec::replicated("paced", 1).runs(Program::Exit { after_ms: 100, code: 0 });
    let mut world = swarm(1, &[Spec::replicated("a", 1), paced.restart(RestartCondition::Any, 15 * MINUTE, 0)]);
    // As while its database starts, and then now and again.
    for pause_ms in [10_000, 10_000, 10_000, 10_000, 20 * MINUTE, 20 * MINUTE, 20 * MINUTE] {
        let task = world.serving("a").pop_first().unwrap();
        world.node(1).kill(task);
        world.run(MINUTE.min(pause_ms));
        world.change_leader(0);
        check(&mut world, pause_ms, &[]);
    }
}

#[test]
fn a_broken_update_is_one_alert_until_a_good_one() {
    for action in [Pause, Rollback] {
        let spec = Spec::replicated("a", 2).updates(StopFirst, 1, action);
        let mut world = swarm(1, std::slice::from_ref(&spec));
        world.update(&spec.clone().runs(CRASH));
        check(&mut world, 20 * MINUTE, &[(UpdateFailed, OPEN)]);
        world.update(&spec.clone().runs(Program::Missing));
        check(&mut world, 20 * MINUTE, &[(UpdateFailed, OPEN)]);
        // After a rollback this changes nothing.
        world.update(&spec);
        check(&mut world, 2 * MINUTE, &[(UpdateFailed, ENDED)]);
    }
}

#[test]
fn a_failed_job_is_one_alert_until_a_run_succeeds() {
    let once = |program| Spec::job("j", 2, 1).runs(program).restart(RestartCondition::None, 0, 0);
    let retried = |program| Spec::job("j", 1, 1).runs(program);
    // Each run is longer than the schedule's period.
    let scheduled = |program| once(program).label("skep.schedule", "* * * * *");
    for job in [&once as &dyn Fn(Program) -> Spec, &retried, &scheduled] {
        let good = job(Program::Exit { after_ms: 70_000, code: 0 });
        let mut world = swarm(1, std::slice::from_ref(&good));
        check(&mut world, 10 * MINUTE, &[]);
        world.update(&job(crashing(70_000)));
        check(&mut world, 30 * MINUTE, &[(JobFailed, OPEN)]);
        world.update(&good);
        check(&mut world, MINUTE, &[(JobFailed, OPEN)]);
        check(&mut world, 5 * MINUTE, &[(JobFailed, ENDED)]);
    }
}

fn deploy(world: &mut World, action: LeaseAction) {
    let step = serde_json::json!(DeployStep::new(1, action)).to_string();
    world.try_write(WorkloadWrite::Deploy { stack: "shop".to_owned(), step }).unwrap();
}

#[test]
fn a_deploy_that_rolls_back_is_one_alert_until_the_good_file_is_deployed_again() {
    let begin = LeaseAction::Begin(Purpose::Deploy);
    let succeed = LeaseAction::Finish(DeployOutcome::Succeeded);
    let spec = Spec::replicated("a", 1).label(STACK_LABEL, "shop");
    let mut world = swarm(1, std::slice::from_ref(&spec));
    deploy(&mut world, begin);
    world.update(&spec.clone().runs(CRASH));
    for _ in 0..100 {
        world.run(5000);
        deploy(&mut world, LeaseAction::Renew);
    }
    deploy(&mut world, LeaseAction::RollBack(1));
    world.update(&spec);
    deploy(&mut world, succeed);
    let alert = check(&mut world, 20 * MINUTE, &[(UpdateFailed, OPEN)]).remove(0);
    assert_eq!(alert.summary, "the deploy of stack shop has failed, and was rolled back");
    for action in [begin, succeed] {
        deploy(&mut world, action);
    }
    check(&mut world, MINUTE, &[(UpdateFailed, ENDED)]);

    // Somebody asks for this one.
    deploy(&mut world, begin);
    world.update(&spec.clone().env("V=2"));
    deploy(&mut world, LeaseAction::Finish(DeployOutcome::Failed));
    deploy(&mut world, LeaseAction::Begin(Purpose::Rollback(None)));
    deploy(&mut world, LeaseAction::RollBack(1));
    world.update(&spec);
    deploy(&mut world, succeed);
    check(&mut world, 20 * MINUTE, &[(UpdateFailed, ENDED)]);
}
