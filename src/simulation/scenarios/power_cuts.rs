//! Promises 27 and 29 when the power flickers: two cuts at any two points, with a leader in between.

use super::outages::hold;
use super::*;
use crate::node::{BOOT_WAIT_MS, Power};
use skep_base::sys::flaws::{self, Flaw};
use skep_base::types::workload::volumes::transfer::Intent;
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_base::types::{NodeId, ObjectId, Timestamp};
use skep_manager::volumes;

/// When the power fails, counted from the event before.
#[derive(Clone, Copy, Debug)]
enum Point {
    /// The node makes so many more writes, requests and reports.
    Effects(u64),
    Time(u64),
}

/// The default restart delay is 5 s, and the database needs 4 s to become healthy.
fn points() -> impl Iterator<Item = Point> {
    (0..9).map(Point::Effects).chain([1000, 4000, 7000, 12_000].map(Point::Time))
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    /// The database crashes before the first cut.
    Crash,
    /// It crashes, and each cut takes the node's records, as the restart of a program with functions does.
    CrashAndLostRecords,
    /// It crashes, and a move holds its volume just before the second cut.
    CrashAndHold,
}

fn shop() -> World {
    let mut world = World::new(1, 2);
    world.let_boot_alone(1);
    let db = Spec::replicated("db", 1).runs(Program::Healthy { after_ms: 4000 });
    world.create(&db.in_container().volume("data").label(LABEL, PIN));
    world.run(1000);
    world.create(&Spec::replicated("till", 1).label("skep.depends-on", "db:ready").constraint("node.hostname==n1"));
    world.run(15_000);
    assert_eq!([world.spread("db"), world.spread("till")], [[1, 0]; 2]);
    world
}

/// Runs up to the point, and boots n1 without a link. `at_last` happens just before a cut at a time.
fn cut_at(world: &mut World, point: Point, trouble: Trouble, at_last: impl FnOnce(&mut World)) {
    let span_ms = match point {
        Point::Effects(effects) => {
            world.node(1).power = Power::OffAfter(effects);
            20_000
        }
        Point::Time(span_ms) => span_ms,
    };
    let until_ms = world.now_ms + span_ms;
    while world.node(1).is_connected() && world.now_ms < until_ms {
        world.run(100);
    }
    if world.node(1).is_connected() {
        world.node(1).power = Power::On;
        at_last(world);
        world.cut(1);
        world.reboot(1);
    }
    if trouble == Trouble::CrashAndLostRecords {
        world.wipe(1);
        world.checker.lost_records(&world.state());
    }
}

/// Returns whether the run has put the promise to the test: the volume was held, or else the database had to resume.
fn flicker(trouble: Trouble, first: Point, second: Point) -> bool {
    let case = format!("{trouble:?}, cut after {first:?} and {second:?}");
    let mut world = shop();
    let db = world.serving("db").pop_first().unwrap();
    world.node(1).kill(db);
    cut_at(&mut world, first, trouble, |_| {});
    world.reconnect(1);
    cut_at(&mut world, second, trouble, |world| {
        if trouble == Trouble::CrashAndHold {
            // The leader is lost before it has stopped any task, and the node still hears of the hold.
            world.change_leader(600_000);
            hold(world, Intent { is_move: true, ..Intent::import("data", NodeId(1), NodeId(2)) });
            world.run(500);
        }
    });
    let owed = may_resume(&mut world);
    world.change_leader(60_000);
    let is_held = volumes::find(&world.state(), "data").unwrap().hold.is_some();
    world.run_watching(BOOT_WAIT_MS + 10_000, |world| {
        let has_process = |name: &str| world.nodes[0].live().any(|it| it.task.service_annotations.name == name);
        assert!(!(is_held && has_process("db")), "a held volume has a writer: {case}");
        let is_db_starting = has_process("db") && world.serving("db").is_empty();
        assert!(!(is_db_starting && has_process("till")), "the till starts before its database: {case}");
    });
    for (service, task) in &owed {
        assert!(world.serving(service).contains(task), "{service} does not run after the last boot: {case}");
    }
    if !is_held {
        world.reconnect(1);
        world.run(60_000);
        world.settle();
        assert_eq!([world.serving("db").len(), world.serving("till").len()], [1, 1], "{case}");
    }
    if trouble == Trouble::CrashAndHold { is_held } else { owed.iter().any(|(service, _)| service == "db") }
}

/// Returns the tasks that the store has had on n1 for long enough to have reached it, and whose end the node has not sent.
fn may_resume(world: &mut World) -> Vec<(String, ObjectId)> {
    let state = world.state();
    let known_until = Timestamp(world.node(1).cut_since_ms.unwrap() - 200);
    let mut tasks = Vec::new();
    for task in state.all_tasks().filter(|task| task.is_wanted() && !task.status.state.is_terminal()) {
        let is_free = volumes::claims(&state, task).iter().all(|claim| claim.hold.is_none());
        // The node forgets a task just before it sends that task's end.
        let is_ending = world.node(1).was_about_to_report(task.id) || world.checker.outages.has_ended(task.id);
        if task.meta.created_at <= known_until && is_free && !is_ending {
            tasks.push((task.service_annotations.name.clone(), task.id));
        }
    }
    tasks
}

fn flicker_everywhere(trouble: Trouble) {
    let mut telling_runs = 0;
    for first in points() {
        for second in points() {
            telling_runs += usize::from(flicker(trouble, first, second));
        }
    }
    assert!(telling_runs >= 50, "only {telling_runs} runs have tested the promise");
}

#[test]
fn after_two_cuts_at_any_points_each_task_that_may_resume_runs() {
    flicker_everywhere(Trouble::Crash);
}

#[test]
fn that_holds_if_each_cut_takes_the_records_of_the_node() {
    flicker_everywhere(Trouble::CrashAndLostRecords);
}

#[test]
fn after_two_cuts_at_any_points_no_held_volume_has_a_writer() {
    flicker_everywhere(Trouble::CrashAndHold);
}

/// Returns the message with which the runs fail if the flaw is planted.
#[cfg(debug_assertions)]
fn finding(flaw: Flaw, trouble: Trouble) -> String {
    let result = flaws::with(flaw, || std::panic::catch_unwind(|| flicker_everywhere(trouble)));
    *result.expect_err("the flaw is not found").downcast::<String>().unwrap()
}

#[test]
#[cfg(debug_assertions)]
fn a_planted_flaw_in_the_grant_of_a_waiting_task_is_found() {
    let found = finding(Flaw::WaitingGrantIgnoresHold, Trouble::CrashAndHold);
    assert!(found.starts_with("a held volume has a writer"), "{found}");
    let found = finding(Flaw::BootMemoOmitsWaitingTask, Trouble::Crash);
    assert!(found.contains("does not run after the last boot"), "{found}");
}
