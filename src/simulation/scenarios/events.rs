//! What the leader logs, and what it records in the history.

use super::*;
use skep_base::history::Recorder;
use skep_base::types::event::Event;

/// Checks the beginning and the end of each line since the last call. Settling changes the leader, which must repeat none.
#[track_caller]
fn check(world: &mut World, expected: &[(&str, &str)]) {
    world.settle();
    let lines = std::mem::take(&mut *world.log.lock().unwrap());
    let fits = |(line, (begin, end)): (&String, &(&str, &str))| line.starts_with(begin) && line.ends_with(end);
    assert!(lines.len() == expected.len() && lines.iter().zip(expected).all(fits), "{lines:#?}");
}

/// Returns a function that gives the events since its last call.
fn record(world: &mut World) -> impl Fn() -> Vec<Event> + use<> {
    let (recorder, events) = Recorder::for_test();
    world.recorder = recorder;
    world.change_leader(0);
    world.run(1000);
    events
}

fn texts(events: &[Event]) -> Vec<String> {
    events.iter().map(|event| format!("{} [{}]", event.text, event.outcome)).collect()
}

#[test]
fn a_crash_loop_is_a_few_events_that_count_every_failure_and_quote_no_error() {
    let mut world = settled(2, &Spec::replicated("a", 1));
    let events = record(&mut world);
    world.create(&Spec::replicated("b", 3).runs(Program::Missing).restart(RestartCondition::Any, 5000, 40));
    world.run(1_200_000);
    let events = events();
    assert!(events.len() <= 5 && events[0].text.ends_with("could not start"), "{:#?}", texts(&events));
    assert!(events.iter().all(|it| it.service == "b" && it.outcome == "not started" && !it.text.contains("broken")));
    assert_eq!(events.iter().map(|event| event.count.max(1)).sum::<u64>(), 3 * 41);
}

#[test]
fn an_update_names_its_fields_and_its_end_once() {
    let spec = Spec::replicated("a", 2).updates(UpdateOrder::StartFirst, 0, FailureAction::Rollback);
    let mut world = settled(2, &spec);
    let events = record(&mut world);
    world.update(&spec.env("A=hunter2"));
    world.run(60_000);
    world.change_leader(0);
    world.run(1000);
    world.scale("a", 3);
    world.run(60_000);
    let expected = [
        "service a changes: env []",
        "the update of service a has ended [completed]",
        "service a changes: replicas 2 -> 3 []",
    ];
    assert_eq!(texts(&events()), expected);
}

#[test]
fn a_job_that_completes_is_one_event() {
    let mut world = settled(2, &Spec::replicated("a", 1));
    let events = record(&mut world);
    world.create(&Spec::job("j", 9, 2).runs(Program::Exit { code: 0, after_ms: 1000 }));
    world.run(60_000);
    let texts = texts(&events());
    assert!(
        matches!(&texts[..], [one] if one.starts_with("job j has ended") && one.ends_with("[completed]")),
        "{texts:?}"
    );
}

#[test]
fn a_node_is_told_of_when_it_changes_and_not_again_by_the_next_leader() {
    let mut world = settled(2, &Spec::replicated("a", 0));
    let events = record(&mut world);
    world.change_node(1, |node| node.description.engine_version = "1.0".to_owned());
    world.run(1000);
    events();
    world.change_node(1, |node| node.description.engine_version = "2.0".to_owned());
    world.run(1000);
    world.change_leader(0);
    world.run(1000);
    world.remove_node(1);
    world.run(1000);
    assert_eq!(texts(&events()), ["node n1 now runs skep 2.0, after 1.0 []", "node n1 was removed []"]);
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
