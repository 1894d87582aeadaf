//! The controller on a virtual clock. `tests/system` runs it with restic.

mod databases;
mod deploys;
mod dumps;
mod evidence;
mod gaps;
mod labels;
mod losses;
mod standby;
mod swarm;
mod trials;

use self::swarm::*;
use crate::records;
use crate::volumes::holds;
use skep_base::types::object::{NodeState, TaskState, UpdateState};
use skep_base::types::record::Record as _;
use skep_base::types::workload::backup::coverage::{Cost, SlowBackups};
use skep_base::types::workload::backup::order::{Job, Reply, Save};
use skep_base::types::workload::backup::{
    Attempt, BackupSettings, BackupState, Cause, Fault, Method, Retention, Standby, Work,
};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::transfer::Hold;
use skep_base::types::{Kind, Lineage, NodeId, ObjectId, Operation, Role, Timestamp};

const SAVE: &str = "save data on n3";
const NOTHING: [&str; 0] = [];
const DUMP: [&str; 2] = ["skep.backup.dump=out", "skep.backup.load=in"];

/// The service `db` has run for a minute with the volume `data` on n3. Returns its task too.
fn deployed(labels: &[&str]) -> (Swarm, ObjectId) {
    let mut swarm = Swarm::new();
    swarm.create("db", &["data"], labels);
    swarm.pin("data", 3);
    let task = swarm.start_task("db", 3);
    swarm.run(MINUTE);
    assert_eq!(swarm.writes, 0);
    (swarm, task)
}

/// As [`deployed`], after the first backups.
fn saved(labels: &[&str]) -> (Swarm, ObjectId) {
    let (mut swarm, task) = deployed(labels);
    swarm.put(&settings());
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    swarm.nodes().replies.clear();
    (swarm, task)
}

fn last_save(swarm: &Swarm) -> Save {
    let of_volumes = |job: &Job| if let Job::Save(save) = job { Some(save.clone()) } else { None };
    swarm.nodes().orders.iter().rev().find_map(|order| of_volumes(&order.job)).unwrap()
}

#[track_caller]
fn await_pause(swarm: &mut Swarm) {
    assert!(swarm.run_until(MINUTE, |it| matches!(it.nodes().replies.last(), Some(Reply::Pause { .. }))));
}

#[test]
fn everything_is_saved_at_once_and_then_daily_whatever_is_declined() {
    for is_flaky in [false, true] {
        let (mut swarm, task) = deployed(&[]);
        swarm.is_flaky = is_flaky;
        swarm.put(&settings());
        let round = [SAVE, "forget data on n3", "save swarm on n1", "forget swarm on n1"];
        assert_eq!(swarm.run(MINUTE), round);
        assert_eq!(swarm.nodes().replies, [Reply::Pause { tasks: vec![task] }, Reply::Confirm]);
        let writes = swarm.writes;
        swarm.change_leader();
        assert_eq!(swarm.run(19 * HOUR - 3 * MINUTE), NOTHING);
        assert_eq!(swarm.writes, writes);
        assert_eq!(swarm.run(2 * MINUTE), round);
        assert!(last_save(&swarm).volumes[0].may_be_empty);
    }
}

#[test]
fn a_new_set_up_saves_hourly_what_is_cheap_to_save() {
    for (labels, copy_ms, until_night) in [(&[][..], SECOND, 19), (&DUMP[..], SECOND, 1), (&[][..], 11 * MINUTE, 19)] {
        let (swarm, _) = &mut deployed(labels);
        swarm.nodes().copy_ms = copy_ms;
        swarm.put(&BackupSettings { is_hourly: true, ..settings() });
        swarm.run(30 * MINUTE);
        swarm.nodes().copy_ms = SECOND;
        assert_eq!(swarm.saves(19 * HOUR).len(), until_night, "{labels:?}, {copy_ms}");
    }
}

#[test]
fn three_slow_backups_in_a_row_make_a_volume_daily_and_a_quick_one_makes_it_hourly_again() {
    let (swarm, _) = &mut deployed(&[]);
    swarm.put(&BackupSettings { is_hourly: true, ..settings() });
    swarm.run(30 * MINUTE);
    let mut check = |pause_ms, hours| {
        swarm.nodes().pause_ms = pause_ms;
        let count = swarm.saves(hours * HOUR).len();
        swarm.change_leader();
        (count, swarm.of("data").cost())
    };
    // It is 08:31.
    assert_eq!(check(3 * SECOND, 2), (2, None));
    assert_eq!(check(SECOND, 1), (1, None));
    assert_eq!(check(3 * SECOND, 15), (3, Some(Cost::LongPause)));
    // It is 02:31. Each night has the daily backup, and one more that measures an hour's changes.
    assert_eq!(check(3 * SECOND, 24), (2, Some(Cost::LongPause)));
    assert_eq!(check(3 * SECOND, 1), (1, Some(Cost::LongPause)));
    assert_eq!(check(SECOND, 5), (5, None));
}

#[test]
fn a_long_run_counts_as_a_long_pause_does() {
    let run = |previous, minutes: u64| SlowBackups::after(previous, Timestamp(0), Timestamp(minutes * MINUTE), 0);
    let slow = run(run(run(None, 11), 11), 11);
    let state = BackupState { slow, last_good: Some(Default::default()), ..BackupState::default() };
    assert_eq!((state.cost(), run(slow, 10)), (Some(Cost::LongRun), None));
}

#[test]
fn a_schedule_follows_its_zone_and_a_missed_time_is_made_up_once() {
    let (swarm, _) = &mut saved(&["skep.backup.schedule=0 10 * * *"]);
    swarm.put(&BackupSettings { time_zone: Some("Europe/Berlin".into()), ..settings() });
    assert_eq!(swarm.saves(57 * MINUTE), NOTHING);
    assert_eq!(swarm.saves(2 * MINUTE), [SAVE]);
    for error_ms in [30 * DAY.cast_signed(), 0] {
        swarm.clock_error_ms = error_ms + HOUR.cast_signed() * i64::from(error_ms > 0);
        assert_eq!(swarm.saves(HOUR), [SAVE]);
    }
}

#[test]
fn a_new_volume_waits_for_its_task_and_the_swarm_follows_its_changes() {
    let (swarm, _) = &mut saved(&[]);
    swarm.create("new", &["more"], &[]);
    swarm.pin("more", 2);
    swarm.start_task("new", 2);
    assert_eq!(swarm.run(29 * SECOND), NOTHING);
    assert_eq!(swarm.run(MINUTE), ["save more on n2", "forget more on n2", "save swarm on n1", "forget swarm on n1"]);
    swarm.create("web", &[], &[]);
    assert_eq!(swarm.run(3 * MINUTE), NOTHING);
    assert_eq!(swarm.run(HOUR), ["save swarm on n1", "forget swarm on n1"]);
}

#[test]
fn a_scheduled_pause_waits_for_an_update_of_its_writer_but_not_for_ever() {
    for (method, is_completed) in [("stop", true), ("freeze", false)] {
        let (swarm, _) = &mut deployed(&[&format!("skep.backup={method}")]);
        swarm.set_update_state("db", UpdateState::Updating);
        swarm.put(&settings());
        assert_eq!(swarm.saves(9 * MINUTE), NOTHING, "{method}");
        if is_completed {
            swarm.set_update_state("db", UpdateState::Completed);
        }
        let wait_ms = if is_completed { 6 * SECOND } else { MINUTE + SECOND };
        assert_eq!(swarm.saves(wait_ms), [SAVE], "{method}");
    }
}

#[test]
fn a_writer_that_begins_in_the_pause_spoils_the_copy_and_a_later_one_does_not() {
    let (swarm, _) = &mut saved(&[]);
    for (after_ms, cause) in [(1500, None), (500, Some(Cause::Writer))] {
        swarm.ask("data", Work::Save, false);
        await_pause(swarm);
        swarm.run(after_ms);
        swarm.start_task("db", 3);
        swarm.await_answers(MINUTE);
        assert_eq!(swarm.cause("data"), cause);
        assert_eq!(swarm.nodes().replies.last() == Some(&Reply::Confirm), cause.is_none());
    }
}

#[test]
fn a_service_that_begins_during_a_backup_is_frozen_or_ends_a_live_one() {
    let (swarm, task) = &mut saved(&["skep.backup=live"]);
    swarm.ask("data", Work::Save, false);
    assert!(swarm.run_until(MINUTE, |swarm| !swarm.nodes().jobs.is_empty()));
    swarm.create("other", &["data"], &[]);
    swarm.await_answers(MINUTE);
    assert_eq!(swarm.cause("data"), Some(Cause::Interrupted));

    for name in ["db", "other"] {
        swarm.remove_service(name);
    }
    swarm.end_task(*task);
    swarm.ask("data", Work::Save, false);
    swarm.await_answers(MINUTE);
    assert_eq!(last_save(swarm).method, Method::Freeze);
}

#[test]
fn a_restore_ends_the_failures_of_the_data_that_it_replaces() {
    let (swarm, _) = &mut saved(&[]);
    swarm.nodes().faults.insert(SAVE, Cause::Vanished);
    swarm.ask("data", Work::Save, false);
    swarm.run(10 * HOUR);
    swarm.nodes().faults.clear();
    swarm.put(&Claim { generation: 9, ..swarm.claim("data") });
    assert_eq!((swarm.saves(MINUTE), swarm.cause("data")), (vec![SAVE.to_owned()], None));
}

#[test]
fn no_copy_is_removed_from_a_damaged_repository() {
    let (swarm, _) = &mut saved(&[]);
    let damage = Attempt { fault: Some(Fault::new(Cause::Damaged, "")), ..Attempt::default() };
    let ended = swarm.of("data").since;
    let state = swarm.of("data");
    swarm.put(&BackupState { last_check: Some(Attempt { began: ended, ended, ..damage }), ..state });
    swarm.ask("data", Work::Save, false);
    assert_eq!(swarm.run(MINUTE), [SAVE]);
}

#[test]
fn the_pause_waits_for_a_writer_that_is_being_launched() {
    let (swarm, _) = &mut saved(&[]);
    let id = swarm.start_task("db", 3);
    let mut task = swarm.task(id);
    task.status.state = TaskState::Starting;
    swarm.commit(vec![Operation::Update(task.into())]);
    swarm.ask("data", Work::Save, false);
    assert!(!swarm.run_until(4 * SECOND, |it| !it.nodes().replies.is_empty()));
    swarm.await_answers(MINUTE);
    assert!(matches!(&swarm.nodes().replies[..], [Reply::Pause { tasks }, Reply::Confirm] if tasks.contains(&id)));
}

#[test]
fn requests_for_the_volumes_of_one_service_share_a_pause() {
    let (swarm, _) = &mut saved(&[]);
    swarm.create("app", &["data", "more"], &[]);
    swarm.pin("more", 3);
    assert_eq!(swarm.saves(MINUTE), ["save data+more on n3"]);
    swarm.ask("data", Work::Save, false);
    swarm.run(50);
    swarm.ask("more", Work::Save, false);
    assert_eq!(swarm.saves(MINUTE), ["save data+more on n3"]);
}

#[test]
fn a_move_cancels_the_backup_which_then_follows_the_claim() {
    let (swarm, _) = &mut saved(&[]);
    swarm.ask("data", Work::Save, false);
    await_pause(swarm);
    swarm.put(&Claim { hold: Some(Hold { id: 1, generation: 9, ..Hold::default() }), ..swarm.claim("data") });
    swarm.await_answers(10);
    swarm.run(10);
    assert_eq!((swarm.cause("data"), swarm.nodes().jobs.len()), (Some(Cause::Held), 0));
    assert_eq!(swarm.saves(14 * SECOND), NOTHING);
    swarm.put(&Claim { hold: None, node: NodeId(2), generation: 9, ..swarm.claim("data") });
    assert_eq!(swarm.saves(MINUTE), ["save data on n2"]);
}

#[test]
fn another_node_waits_while_an_abandoned_first_backup_may_be_creating_the_repository() {
    for changes_leader in [false, true] {
        let (swarm, _) = &mut deployed(&[]);
        swarm.put(&settings());
        assert!(swarm.run_until(MINUTE, |swarm| swarm.nodes().started.iter().any(|job| job == SAVE)));
        swarm.nodes().started.clear();
        if changes_leader {
            swarm.change_leader();
        }
        swarm.put(&Claim { node: NodeId(2), generation: 9, ..swarm.claim("data") });
        swarm.ask("data", Work::Save, false);
        assert_eq!(swarm.saves(35 * SECOND), NOTHING, "{changes_leader}");
        assert_eq!(swarm.saves(10 * SECOND), ["save data on n2"], "{changes_leader}");
    }
}

#[test]
fn another_node_does_not_wait_for_an_abandoned_backup_of_a_volume_that_has_a_copy() {
    let (swarm, _) = &mut saved(&[]);
    swarm.ask("data", Work::Save, false);
    await_pause(swarm);
    swarm.put(&Claim { node: NodeId(2), generation: 9, ..swarm.claim("data") });
    swarm.run(10);
    swarm.ask("data", Work::Save, false);
    assert_eq!(swarm.saves(SECOND), ["save data on n2"]);
}

#[test]
fn stop_holds_only_the_writers_and_only_until_the_copy_is_made() {
    let (swarm, writer) = &mut deployed(&["skep.backup=stop"]);
    swarm.create("web", &["data:ro"], &[]);
    let reader = swarm.start_task("web", 3);
    swarm.nodes().pause_ms = MINUTE;
    swarm.put(&settings());
    swarm.run(MINUTE);
    assert_eq!([*writer, reader].map(|id| holds::must_stop(&swarm.state(), &swarm.task(id))), [true, false]);
    assert!(swarm.nodes().replies.is_empty());
    swarm.end_task(*writer);
    assert!(!swarm.run_until(MINUTE, |it| it.claim("data").hold.is_none()), "the lease is renewed");
    assert!(swarm.run_until(100, |it| it.claim("data").hold.is_none()));
    swarm.start_task("db", 3);
    swarm.run(MINUTE);
    assert_eq!(swarm.nodes().replies, [Reply::Pause { tasks: Vec::new() }, Reply::Confirm]);
}

#[test]
fn the_hold_of_stop_ends_at_its_limit_under_a_new_leader_and_with_backups() {
    for way in 0..3 {
        let (swarm, _) = &mut deployed(&["skep.backup=stop", "skep.backup.max-pause=20s"]);
        swarm.put(&settings());
        assert!(swarm.run_until(MINUTE, |it| it.claim("data").hold.is_some()));
        match way {
            0 => drop(swarm.run(20 * SECOND)),
            1 => swarm.change_leader(),
            _ => swarm.remove::<BackupSettings>(BackupSettings::KEY),
        }
        swarm.run(100);
        assert_eq!(swarm.claim("data").hold, None, "{way}");
        if way == 0 {
            assert_eq!(swarm.cause("data"), Some(Cause::PauseTooLong));
        }
    }
}

#[test]
fn failures_back_off_by_their_harm_and_remove_no_copy() {
    for (cause, in_an_hour) in [(Cause::Interrupted, 9), (Cause::Unreachable, 6), (Cause::PauseTooLong, 2)] {
        let (swarm, _) = &mut saved(&[]);
        swarm.nodes().faults.insert(SAVE, cause);
        swarm.ask("data", Work::Save, false);
        assert_eq!(swarm.run(HOUR), vec![SAVE; in_an_hour], "{cause:?}");
        assert!(swarm.of("data").last_good.is_some());
        swarm.nodes().faults.clear();
        assert_eq!(swarm.saves(6 * HOUR), [SAVE]);
        assert_eq!(swarm.of("data").failures, 0);
    }
}

#[test]
fn a_node_that_is_down_costs_one_write_and_a_request_ends_at_once() {
    let (swarm, _) = &mut saved(&["skep.backup.schedule=*/5 * * * *"]);
    swarm.change_node(3, |node| node.status.state = NodeState::Down);
    let writes = swarm.writes;
    assert_eq!(swarm.run(10 * HOUR), NOTHING);
    assert_eq!((swarm.writes - writes, swarm.of("data").blocked.unwrap().cause), (1, Cause::NodeDown));
    swarm.ask("data", Work::Save, false);
    swarm.await_answers(10);
    assert_eq!(swarm.cause("data"), Some(Cause::NodeDown));
    swarm.ask("data", Work::Check, false);
    assert_eq!(swarm.run(MINUTE), ["check data on n1"]);
    swarm.change_node(3, |node| node.status.state = NodeState::Ready);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    assert_eq!(swarm.of("data").blocked, None);
}

#[test]
fn a_request_outlasts_a_leader_and_a_busy_node_and_shows_progress_every_two_seconds() {
    let (swarm, _) = &mut saved(&[]);
    swarm.nodes().copy_ms = 20 * SECOND;
    swarm.ask("data", Work::Save, false);
    let writes = swarm.writes;
    swarm.run(9 * SECOND);
    assert!((5..=6).contains(&(swarm.writes - writes)) && swarm.of("data").running.unwrap().progress.done_bytes > 0);
    swarm.change_leader();
    swarm.nodes().faults.insert(SAVE, Cause::Busy);
    swarm.run(21 * SECOND);
    swarm.nodes().faults.clear();
    swarm.await_answers(MINUTE);
    assert_eq!((swarm.cause("data"), swarm.of("data").running), (None, None));
}

#[test]
fn a_failure_to_forget_fails_no_backup_and_the_retention_outlasts_the_service() {
    let (swarm, _) = &mut saved(&["skep.backup.keep=yearly=9"]);
    swarm.remove_service("db");
    swarm.nodes().faults.insert("forget", Cause::Locked);
    swarm.ask("data", Work::Save, false);
    swarm.run(MINUTE);
    let last = swarm.of("data").last_save.unwrap();
    assert_eq!((last.fault, last.retention_fault.unwrap().cause), (None, Cause::Locked));
    let keep = Retention { yearly: 9, ..Retention::NOTHING };
    let lineage = Lineage(1).to_string();
    assert_eq!(
        swarm.nodes().orders.last().unwrap().job,
        Job::Forget { part: part("data"), lineage, keep, spared: [].into() }
    );
}

#[test]
fn the_swarm_goes_to_another_manager_if_the_leader_cannot_save_it() {
    let (swarm, _) = &mut saved(&[]);
    swarm.nodes().faults.insert("save swarm on n1", Cause::NoRestic);
    swarm.ask("swarm", Work::Save, false);
    assert_eq!(swarm.run(MINUTE), ["save swarm on n1", "save swarm on n2", "forget swarm on n2"]);
    swarm.nodes().faults.insert("save swarm on n2", Cause::Incomplete);
    swarm.ask("swarm", Work::Save, false);
    swarm.await_answers(MINUTE);
    assert_eq!(swarm.cause("swarm"), Some(Cause::Incomplete));
}

#[test]
fn a_share_is_checked_weekly_and_everything_on_request() {
    let (swarm, _) = &mut saved(&[]);
    swarm.run(8 * DAY);
    swarm.ask("data", Work::Check, false);
    swarm.await_answers(MINUTE);
    let share = |job: &Job| if let Job::Check { percent: percent @ 1.., .. } = job { Some(*percent) } else { None };
    assert_eq!(swarm.nodes().orders.iter().filter_map(|it| share(&it.job)).collect::<Vec<_>>(), [10, 10, 100]);
}

#[test]
fn a_dump_needs_its_task_and_an_emptied_volume_is_saved_only_by_force() {
    let (swarm, task) = &mut saved(&DUMP);
    assert_eq!(last_save(swarm).dump.unwrap().task, *task);
    swarm.ask("data", Work::Save, false);
    swarm.run(500);
    swarm.end_task(*task);
    swarm.await_answers(10);
    assert_eq!(swarm.saves(HOUR), NOTHING);
    assert_eq!(swarm.of("data").blocked.unwrap().cause, Cause::DumpFailed);
    swarm.put(&BackupState { awaits_load_from: Some(0), ..swarm.of("data") });
    swarm.start_task("db", 3);
    assert_eq!(swarm.saves(DAY), NOTHING);
    assert_eq!(swarm.of("data").blocked.unwrap().cause, Cause::AwaitsLoad);
    swarm.ask("data", Work::Save, true);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    assert_eq!(swarm.of("data").awaits_load_from, None);
}

#[test]
fn a_standby_saves_nothing_and_its_lineages_reach_later_copies() {
    let (swarm, _) = &mut saved(&[]);
    swarm.ask("data", Work::Save, false);
    swarm.put(&Standby { lineage: "b".into(), ancestors: vec!["a".into()], ..Standby::default() });
    assert_eq!(swarm.run(2 * DAY), NOTHING);
    swarm.remove::<Standby>(Standby::KEY);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    assert_eq!(last_save(swarm).run.ancestors, ["b", "a"]);
}

#[test]
fn states_follow_the_repository_the_claims_and_the_end_of_backups() {
    let (swarm, _) = &mut saved(&[]);
    let mut other = settings();
    other.location.shown = "/other".into();
    swarm.put(&other);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    swarm.commit(vec![Operation::Remove { kind: Kind::Node, id: NodeId(3).into(), version: None }]);
    swarm.run(MINUTE);
    assert!(swarm.of("data").last_good.is_some());
    swarm.remove::<Claim>("data");
    swarm.ask("swarm", Work::Save, false);
    swarm.run(500);
    assert_eq!((records::of_kind(&swarm.state(), BackupState::KIND).count(), swarm.nodes().jobs.len()), (2, 1));
    swarm.remove::<BackupSettings>(BackupSettings::KEY);
    swarm.run(100);
    assert_eq!((swarm.state().count(Kind::Resource), swarm.nodes().jobs.len()), (0, 0));
}

#[test]
fn what_was_left_out_stays_so_without_its_service() {
    let (swarm, _) = &mut deployed(&["skep.backup=none"]);
    swarm.put(&settings());
    swarm.run(MINUTE);
    swarm.remove_service("db");
    assert_eq!(swarm.saves(DAY), NOTHING);
}

#[test]
fn many_volumes_share_a_few_threads_and_a_request_goes_first() {
    let swarm = &mut Swarm::new();
    for number in 4..24 {
        swarm.join(number, Role::Worker);
    }
    for number in 0..100 {
        swarm.pin(&format!("v{number}"), 4 + number % 20);
    }
    swarm.put(&settings());
    swarm.run(100);
    assert_eq!(swarm.nodes().jobs.len(), super::queue::MAX_JOBS);
    swarm.ask("v99", Work::Save, false);
    swarm.await_answers(7 * SECOND);
    swarm.run(MINUTE);
    assert_eq!(records::list::<BackupState>(&swarm.state()).filter(|it| it.last_good.is_some()).count(), 101);
}
