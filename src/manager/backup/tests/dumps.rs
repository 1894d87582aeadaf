//! A dump gives way to the jobs of its stack's deploys.

use super::*;
use crate::backup::deploys;
use skep_base::types::object::{JobStatus, ServiceMode, Task};
use skep_base::types::workload::backup::deploy::{AwaitedBackup, DumpHold};
use skep_base::types::workload::revision::StackLease;

/// Returns a swarm whose hourly dump of ten minutes is due in 58 minutes.
fn hourly() -> Swarm {
    let (swarm, _) = saved(&[DUMP[0], DUMP[1], "skep.backup.schedule=0 * * * *"]);
    swarm.nodes().copy_ms = 10 * MINUTE;
    swarm
}

/// Returns the lease of a deploy that has asked for nothing yet.
fn lease(stack: &str) -> StackLease {
    let fields = serde_json::json!({
        "stack": stack, "id": 1, "renewals": 0, "purpose": "deploy", "author": "ci", "began": Timestamp(0),
    });
    serde_json::from_value(fields).unwrap()
}

fn begin_deploy(swarm: &mut Swarm, stack: &str) {
    let mut lease = lease(stack);
    deploys::hold_dumps(&swarm.state(), &mut lease);
    swarm.put(&lease);
}

/// Does what a waiting `skep backup now` does every few seconds.
fn renew_wait(swarm: &mut Swarm) {
    let renewed = Timestamp(swarm.nodes().now_ms);
    swarm.put(&AwaitedBackup { part: swarm.of("data").part, renewed });
}

fn end_deploy(swarm: &mut Swarm) {
    swarm.commit(records::remove::<StackLease>(&swarm.state(), "s").into_iter().collect());
}

/// Returns how many dumps the deploy of `stack` has to wait for, and how many it has ended.
#[track_caller]
fn answer(swarm: &mut Swarm, stack: &str) -> (usize, usize) {
    swarm.run_until(100, |_| false);
    let lease = records::get::<StackLease>(&swarm.state(), stack).unwrap();
    let DumpHold { is_answered, running, ended } = lease.dump_hold.unwrap();
    assert!(is_answered);
    (running.len(), ended.len())
}

/// Creates a job of the stack whose run begins now, and never ends.
fn start_job(swarm: &mut Swarm, labels: &[&str]) -> ObjectId {
    let mut job = service("migrate", &[], labels);
    job.spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    job.job_status = Some(JobStatus { iteration: 0, last_execution: Some(Timestamp(swarm.nodes().now_ms)) });
    swarm.commit(vec![Operation::Create(job.into())]);
    // The slots of a job begin at 0.
    let id = swarm.start_task("migrate", 3);
    swarm.commit(vec![Operation::Update(Task { slot: 0, ..swarm.task(id) }.into())]);
    id
}

#[test]
fn a_deploy_ends_a_scheduled_dump_once_and_waits_for_its_repetition() {
    let swarm = &mut hourly();
    for _ in 0..2 {
        assert!(swarm.run_until(HOUR, |it| it.of("data").running.is_some()));
        swarm.run(MINUTE);
        begin_deploy(swarm, "s");
        assert_eq!(answer(swarm, "s"), (0, 1));
        assert!(swarm.nodes().jobs.is_empty());
        assert_eq!(swarm.saves(5 * MINUTE), NOTHING);
        let state = swarm.of("data");
        assert_eq!((state.failures, state.blocked, swarm.cause("data")), (0, None, None));

        swarm.change_leader();
        end_deploy(swarm);
        assert_eq!(swarm.saves(MINUTE), [SAVE]);
        begin_deploy(swarm, "s");
        assert_eq!(answer(swarm, "s"), (1, 0));
        swarm.run(10 * MINUTE);
        assert_eq!(answer(swarm, "s"), (0, 0));
        assert_eq!((swarm.cause("data"), swarm.of("data").postponed), (None, None));
        end_deploy(swarm);
    }
}

#[test]
fn a_requested_dump_is_awaited_and_one_that_is_requested_later_waits() {
    let swarm = &mut hourly();
    swarm.ask("data", Work::Save, false);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    renew_wait(swarm);
    begin_deploy(swarm, "s");
    assert_eq!(answer(swarm, "s"), (1, 0));
    while answer(swarm, "s") == (1, 0) {
        renew_wait(swarm);
        swarm.run(AwaitedBackup::VALID_MS / 2);
    }
    swarm.await_answers(MINUTE);
    assert_eq!((answer(swarm, "s"), swarm.cause("data")), ((0, 0), None));

    swarm.ask("data", Work::Save, false);
    assert_eq!(swarm.saves(30 * MINUTE), NOTHING);
    end_deploy(swarm);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
}

#[test]
fn a_requested_dump_whose_command_has_gone_counts_as_a_scheduled_one() {
    let swarm = &mut hourly();
    swarm.ask("data", Work::Save, false);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    renew_wait(swarm);
    begin_deploy(swarm, "s");
    assert_eq!(answer(swarm, "s"), (1, 0));
    swarm.run(2 * AwaitedBackup::VALID_MS);
    assert_eq!(answer(swarm, "s"), (0, 1));
    end_deploy(swarm);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
}

#[test]
fn another_stack_a_deploy_without_a_job_and_a_scheduled_job_leave_a_dump_alone() {
    let swarm = &mut hourly();
    swarm.run(50 * MINUTE);
    start_job(swarm, &["skep.schedule=@daily"]);
    swarm.put(&lease("s"));
    assert_eq!(swarm.saves(10 * MINUTE), [SAVE]);
    begin_deploy(swarm, "t");
    assert_eq!(answer(swarm, "t"), (0, 0));
    assert!(swarm.of("data").running.is_some());
}

#[test]
fn a_backup_of_files_does_not_give_way() {
    let swarm = &mut hourly();
    swarm.remove_service("db");
    begin_deploy(swarm, "s");
    swarm.ask("data", Work::Save, false);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    assert_eq!(answer(swarm, "s"), (0, 0));
}

#[test]
fn a_job_whose_command_has_gone_keeps_dumps_away_until_it_ends_or_for_an_hour() {
    for has_ended in [false, true] {
        let swarm = &mut hourly();
        swarm.run(30 * MINUTE);
        begin_deploy(swarm, "s");
        let task = start_job(swarm, &[]);
        let lease = records::get::<StackLease>(&swarm.state(), "s").unwrap();
        swarm.put(&StackLease { is_abandoned: true, ..lease });
        assert_eq!(swarm.saves(45 * MINUTE), NOTHING);
        if has_ended {
            let mut task = swarm.task(task);
            task.status.state = TaskState::Complete;
            swarm.commit(vec![Operation::Update(task.into())]);
        } else {
            assert_eq!(swarm.saves(14 * MINUTE), NOTHING);
        }
        assert_eq!(swarm.saves(2 * MINUTE), [SAVE], "{has_ended}");
    }
}

#[test]
fn a_job_that_hangs_does_not_hold_up_the_backup_of_the_deploy_that_mends_it() {
    let swarm = &mut hourly();
    start_job(swarm, &[]);
    let now = Timestamp(swarm.nodes().now_ms);
    let (progress, requests) = deploys::begin(&swarm.state(), "s", now).unwrap();
    swarm.put(&StackLease { backup: Some(progress), ..lease("s") });
    swarm.commit(requests);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
}
