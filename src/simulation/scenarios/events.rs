//! What the leader logs.

use super::*;

/// Checks the beginning and the end of each line since the last call. Settling changes the leader, which must repeat none.
#[track_caller]
fn check(world: &mut World, expected: &[(&str, &str)]) {
    world.settle();
    let lines = std::mem::take(&mut *world.log.lock().unwrap());
    let fits = |(line, (begin, end)): (&String, &(&str, &str))| line.starts_with(begin) && line.ends_with(end);
    assert!(lines.len() == expected.len() && lines.iter().zip(expected).all(fits), "{lines:#?}");
}

#[test]
fn a_drain_is_logged_when_it_begins_and_when_it_has_finished_also_under_a_new_leader() {
    let mut world = settled(2, &Spec::replicated("a", 6).runs(Program::Serve { stop_ms: 2000 }));
    set_availability(&mut world, 1, Availability::Drain);
    world.run(3000);
    world.change_leader(0);
    world.run(1000);
    assert_eq!(world.log.lock().unwrap().len(), 1);
    check(&mut world, &[("draining node n1, which has 3 tasks", ""), ("node n1 is drained", "")]);
    label(&mut world, 1, "note", "any");
    check(&mut world, &[]);
}

#[test]
fn a_rollback_and_a_paused_update_are_logged_with_their_reason() {
    let spec = |action| Spec::replicated("a", 20).updates(UpdateOrder::StartFirst, 0, action);
    let mut world = settled(2, &spec(FailureAction::Rollback));
    world.trouble = 20;
    world.update(&spec(FailureAction::Rollback).runs(Program::Missing));
    check(&mut world, &[("service a: update rolled back: task a.", "failed: it is broken")]);
    world.update(&spec(FailureAction::Pause).runs(Program::Missing));
    check(&mut world, &[("service a: update paused: task a.", "failed: it is broken")]);
    world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap();
    check(&mut world, &[("service a: rolling back to its previous spec, as requested", "")]);
}

#[test]
fn each_run_of_a_job_that_fails_is_logged_once() {
    for mode in [ServiceMode::ReplicatedJob { max_concurrent: 5, total_completions: 20 }, ServiceMode::GlobalJob] {
        let spec = Spec::new("a", mode).runs(CRASH).restart(RestartCondition::OnFailure, 100, 2);
        let line = ("job a has failed: task a.", "failed: it is broken; its restarts are used up");
        let mut world = settled(3, &spec);
        check(&mut world, &[line]);
        world.update(&spec.clone().env("V=2"));
        check(&mut world, &[line]);
        world.update(&spec.runs(Program::Exit { after_ms: 100, code: 0 }));
        check(&mut world, &[]);
    }
}

#[test]
fn of_many_tasks_that_are_killed_for_memory_one_is_named_and_the_others_are_counted() {
    let mut world = settled(1, &Spec::replicated("a", 50));
    let now_ms = world.now_ms;
    world.node(1).run_out_of_memory(now_ms);
    world.run(130_000);
    let lines = [
        ("task a.", " on n1 was killed: out of memory (exit code 137)"),
        ("49 more tasks were killed for memory", " on n1"),
    ];
    check(&mut world, &lines);
}
