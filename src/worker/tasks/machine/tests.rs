use super::*;
use crate::executor::Reports;
use skep_base::types::object::Task;
use skep_base::types::session::LEASE;
use skep_base::types::workload::LogPosition;
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::difference::EndpointChange;
use skep_base::types::workload::difference::testing::overlay;
use skep_base::types::workload::network::{EndpointState, OverlayEndpoint};
use skep_base::types::workload::restart::{Grant, Terms};

const TASK: ObjectId = ObjectId(1);

/// A machine whose executor has said nothing yet, with one task that should run.
fn machine() -> Machine {
    let mut machine = Machine::new(NodeFields::default(), vec!["process".to_owned()]);
    machine.connected();
    assign(&mut machine, TaskState::Running);
    let synced = Assignment::Synced { lineage: Lineage::default(), revision: Revision(1) };
    assert_eq!(machine.assignment(synced), Ok(()));
    machine
}

fn assign(machine: &mut Machine, desired_state: TaskState) {
    let assigned = AssignedTask {
        id: TASK,
        executor: "process".to_owned(),
        desired_state,
        state: TaskState::Assigned,
        timestamp: Timestamp(0),
        task: Some(Task { id: TASK, ..Task::default() }.into()),
    };
    assert_eq!(machine.assignment(Assignment::Task(assigned)), Ok(()));
}

fn set_ready(machine: &mut Machine) {
    machine.reports(0, Reports { readiness: Some(Ok(())), ..Reports::default() });
}

fn set_unavailable(machine: &mut Machine, inventory: Option<&[ObjectId]>) {
    let inventory = inventory.map(|ids| ids.iter().copied().collect());
    machine.reports(0, Reports { readiness: Some(Err("no shim".to_owned())), inventory, ..Reports::default() });
}

/// The state that the machine reports by itself. It must ask nothing of its executor.
fn reported(machine: &mut Machine) -> Option<TaskState> {
    assert!(machine.decide(at(0), 1).iter().all(|effect| matches!(
        effect,
        Effect::Publish(_)
            | Effect::Networks(_)
            | Effect::Peers(_)
            | Effect::RoutePorts(_)
            | Effect::Tunnel(_)
            | Effect::Entry(None)
    )));
    machine.take_report(Instant::default()).map(|batch| batch.0[0].1.state)
}

fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

fn starts(machine: &mut Machine, ms: u64) -> bool {
    machine.decide(at(ms), 1).iter().any(|effect| matches!(effect, Effect::Start(..)))
}

/// Has the machine ask for a lease, and returns the request's number.
#[track_caller]
fn ask(machine: &mut Machine, ms: u64) -> u64 {
    assert!(!starts(machine, ms));
    let Some(LeaseRequest::Grant(request)) = machine.take_lease_request(at(ms)) else { panic!("it does not ask") };
    request
}

/// Grants a lease. The machine then waits for the confirmation with the returned number.
#[track_caller]
fn lease(machine: &mut Machine, ms: u64) -> u64 {
    let request = ask(machine, ms);
    machine.lease_answered(request, true);
    assert!(!starts(machine, ms));
    assert_eq!(machine.take_lease_request(at(ms)), Some(LeaseRequest::Confirm(request)));
    request
}

/// Returns whether the task starts.
fn confirm(machine: &mut Machine, request: u64, ms: u64) -> bool {
    assert_eq!(machine.assignment(Assignment::Confirmed { request }), Ok(()));
    starts(machine, ms)
}

fn ready_machine() -> Machine {
    let mut machine = machine();
    set_ready(&mut machine);
    machine
}

#[test]
fn a_task_that_was_withdrawn_before_the_confirmation_never_starts() {
    let mut machine = ready_machine();
    let request = lease(&mut machine, 0);
    assign(&mut machine, TaskState::Shutdown);
    assert!(!confirm(&mut machine, request, 1));
    assert_eq!(reported(&mut machine), Some(TaskState::Shutdown));
    assert_eq!(machine.next_lease_request(), None);
}

#[test]
fn a_confirmation_that_waited_through_a_freeze_starts_nothing() {
    let mut machine = ready_machine();
    let thaw_ms = LEASE.as_millis() as u64;
    let before = lease(&mut machine, 0);
    assert!(!confirm(&mut machine, before, thaw_ms));
    let after = lease(&mut machine, thaw_ms);
    assert!(!confirm(&mut machine, before, thaw_ms));
    assert!(confirm(&mut machine, after, thaw_ms + 1));
}

#[test]
fn a_lease_lasts_as_long_as_its_stream_has_stated() {
    for (is_restated, took_ms, expected) in [(true, 14_999, true), (true, 15_000, false), (false, 4000, false)] {
        let mut machine = ready_machine();
        let length = Assignment::LeaseLength { length_ms: 15_000 };
        assert_eq!(machine.assignment(length.clone()), Ok(()));
        machine.connected();
        if is_restated {
            assert_eq!(machine.assignment(length), Ok(()));
        }
        assign(&mut machine, TaskState::Running);
        assert_eq!(
            machine.assignment(Assignment::Synced { lineage: Lineage::default(), revision: Revision(1) }),
            Ok(())
        );
        let request = lease(&mut machine, 0);
        assert_eq!(confirm(&mut machine, request, took_ms), expected);
    }
}

#[test]
fn a_grant_that_waited_through_a_freeze_is_asked_for_again() {
    let mut machine = ready_machine();
    let before = ask(&mut machine, 0);
    machine.lease_answered(before, true);
    ask(&mut machine, 60_000);
    machine.lease_answered(before, true);
    assert_eq!(machine.take_lease_request(at(60_001)), None);
}

#[test]
fn a_node_that_is_refused_a_lease_starts_nothing_and_asks_again_after_a_pause() {
    let mut machine = ready_machine();
    let refused = ask(&mut machine, 0);
    machine.lease_answered(refused, false);
    assert!(!confirm(&mut machine, refused, 1));
    assert_eq!(machine.take_lease_request(at(1)), None);
    let request = lease(&mut machine, 1000);
    assert!(confirm(&mut machine, request, 1000));
}

#[test]
fn a_new_stream_confirms_only_if_it_was_opened_after_the_grant() {
    for is_granted in [false, true] {
        let mut machine = ready_machine();
        let request = ask(&mut machine, 0);
        machine.lease_answered(request, is_granted);
        machine.connected();
        assign(&mut machine, TaskState::Running);
        assert!(!starts(&mut machine, 1));
        let synced = Assignment::Synced { lineage: Lineage::default(), revision: Revision(2) };
        assert_eq!(machine.assignment(synced), Ok(()));
        assert_eq!(starts(&mut machine, 2), is_granted);
    }
}

#[test]
fn a_task_that_an_unavailable_executor_was_never_given_ends() {
    for (desired_state, expected) in [
        (TaskState::Ready, None),
        (TaskState::Running, Some(TaskState::Rejected)),
        (TaskState::Shutdown, Some(TaskState::Shutdown)),
    ] {
        let mut machine = machine();
        set_ready(&mut machine);
        set_unavailable(&mut machine, None);
        assign(&mut machine, desired_state);
        assert_eq!(reported(&mut machine), expected);
    }
}

#[test]
fn a_task_that_may_be_running_ends_only_when_an_inventory_lacks_it() {
    // If this daemon has not asked for the start, the one before it may have.
    for has_asked in [false, true] {
        let mut machine = machine();
        if has_asked {
            set_ready(&mut machine);
            let request = lease(&mut machine, 0);
            assert!(confirm(&mut machine, request, 0));
        }
        assign(&mut machine, TaskState::Shutdown);
        for (inventory, expected) in [(None, None), (Some(&[TASK][..]), None), (Some(&[]), Some(TaskState::Shutdown))] {
            set_unavailable(&mut machine, inventory);
            assert_eq!(reported(&mut machine), expected);
        }
    }
}

#[test]
fn a_removed_task_stays_only_while_it_has_ended_and_is_followed() {
    // The follower reads at these times, and has caught up at the last one. Returns when the task is removed.
    let check = |state, reads_ms: &[u64]| {
        let mut machine = ready_machine();
        let statuses = [(TASK, TaskStatus { state, ..TaskStatus::default() }.into())].into();
        machine.reports(0, Reports { statuses, ..Reports::default() });
        assert_eq!(machine.assignment(Assignment::TaskRemoved(TASK)), Ok(()));
        (0..100_000).step_by(100).find(|ms| {
            for _ in reads_ms.iter().filter(|at| *at == ms) {
                machine.followers.read(at(*ms), TASK, LogPosition::Resume(0));
            }
            for _ in reads_ms.last().iter().filter(|at| **at == ms) {
                machine.followers.caught_up(at(*ms), TASK);
            }
            machine.decide(at(*ms), 1).iter().any(|effect| matches!(effect, Effect::Remove(0, TASK)))
        })
    };
    assert_eq!(check(TaskState::Shutdown, &[]), Some(0));
    assert_eq!(check(TaskState::Running, &[0, 200]), Some(0));
    assert_eq!(check(TaskState::Shutdown, &[0]), Some(4000));
    assert_eq!(check(TaskState::Shutdown, &[0, 3000, 6000]), Some(7000));
    assert_eq!(check(TaskState::Shutdown, &(0..90_000).step_by(1000).collect::<Vec<_>>()), Some(60_000));
}

#[test]
fn a_prepared_task_needs_a_new_lease_and_gets_no_permit_if_it_was_withdrawn() {
    for (desired_state, expected) in [(TaskState::Running, Some(at(60_000) + LEASE)), (TaskState::Shutdown, None)] {
        let mut machine = ready_machine();
        let request = lease(&mut machine, 0);
        assert!(confirm(&mut machine, request, 0));
        machine.reports(0, Reports { prepared: [TASK].into(), ..Reports::default() });
        let request = lease(&mut machine, 60_000);
        assign(&mut machine, desired_state);
        assert_eq!(machine.assignment(Assignment::Confirmed { request }), Ok(()));
        let end = |effect| if let Effect::Permit(_, _, end) = effect { Some(end) } else { None };
        assert_eq!(machine.decide(at(60_001), 1).into_iter().find_map(end), expected);
    }
}

#[test]
fn a_task_that_its_executor_has_forgotten_is_started_again_only_if_it_was_still_waiting() {
    let forget = |state| {
        let mut machine = ready_machine();
        let statuses = [(TASK, TaskStatus { state, ..TaskStatus::default() }.into())].into();
        machine.reports(0, Reports { statuses, ..Reports::default() });
        set_ready(&mut machine);
        machine
    };
    assert_eq!(reported(&mut forget(TaskState::Starting)), Some(TaskState::Failed));
    let mut machine = forget(TaskState::Preparing);
    let request = lease(&mut machine, 0);
    assert!(confirm(&mut machine, request, 0));
}

#[test]
fn a_job_that_awaited_its_permit_outlives_its_daemon_but_not_a_boot() {
    let daemon = |state, announced| {
        let mut task = Task { id: TASK, job_iteration: Some(Default::default()), ..Task::default() };
        task.spec.restart.get_or_insert_default().condition = RestartCondition::None;
        let executor = "docker".to_owned();
        let desired_state = TaskState::Running;
        let task = Some(task.into());
        let mut machine = Machine::new(NodeFields::default(), vec![executor.clone()]).with_announced(announced);
        machine.connected();
        let assigned = AssignedTask { id: TASK, executor, desired_state, state, timestamp: Timestamp(0), task };
        assert_eq!(machine.assignment(Assignment::Task(assigned)), Ok(()));
        assert_eq!(machine.replace_set(Lineage::default(), Revision(1)), Ok(()));
        set_ready(&mut machine);
        machine
    };
    let start = |mut machine| {
        let request = lease(&mut machine, 0);
        assert!(confirm(&mut machine, request, 0));
        machine
    };
    // An earlier daemon has ended during the pull.
    let mut first = start(daemon(TaskState::Preparing, Vec::new()));
    first.reports(0, Reports { prepared: [TASK].into(), ..Reports::default() });
    assert_eq!(reported(&mut first), Some(TaskState::Ready));
    start(daemon(TaskState::Ready, first.take_announced().unwrap_or_default()));
    assert_eq!(reported(&mut daemon(TaskState::Ready, Vec::new())), Some(TaskState::Failed));
}

/// Returns a machine without a leader that has just asked for the restart of a task, which crashed at the time 1000.
fn restarting() -> Machine {
    let mut machine = ready_machine().with_restarts([true]);
    let terms = Terms { policy: Default::default(), used_attempts: 0, restarts: 0 };
    let grant = Some(Grant { task: None, terms });
    assert_eq!(machine.assignment(Assignment::Restartable { task: TASK, grant }), Ok(()));
    report(&mut machine, TaskState::Running, 0, false);
    assert_eq!(reported(&mut machine), Some(TaskState::Running));
    report(&mut machine, TaskState::Failed, 1000, false);
    assert!(!starts(&mut machine, 1000));
    assert!(!starts(&mut machine, 10_999));
    assert_eq!(machine.take_report(at(10_999)), None);
    assert!(starts(&mut machine, 11_000));
    machine
}

fn report(machine: &mut Machine, state: TaskState, ms: u64, is_listing: bool) {
    let statuses = [(TASK, TaskStatus { state, timestamp: Timestamp(ms), ..TaskStatus::default() }.into())].into();
    machine.reports(0, Reports { statuses, readiness: is_listing.then_some(Ok(())), ..Reports::default() });
}

fn state_sent_at(machine: &mut Machine, ms: u64) -> Option<TaskState> {
    machine.take_report(at(ms)).map(|batch| batch.0[0].1.state)
}

#[test]
fn a_restart_that_may_be_lost_is_repeated_and_the_former_end_is_not_sent() {
    let mut machine = restarting();
    report(&mut machine, TaskState::Failed, 1000, true);
    assert!(starts(&mut machine, 11_001));
    assert!(!starts(&mut machine, 11_002));
    assert_eq!(state_sent_at(&mut machine, 11_002), Some(TaskState::Running));
}

#[test]
fn a_task_that_is_stopped_during_its_restart_ends_only_when_its_executor_says_so() {
    let mut machine = restarting();
    report(&mut machine, TaskState::Failed, 1000, true);
    assign(&mut machine, TaskState::Shutdown);
    let effects = machine.decide(at(11_001), 1);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Stop(0, TASK))));
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Start(..))));
    assert_eq!(state_sent_at(&mut machine, 11_001), Some(TaskState::Running));
    report(&mut machine, TaskState::Failed, 1000, false);
    assert!(!starts(&mut machine, 60_000));
    assert_eq!(state_sent_at(&mut machine, 60_000), Some(TaskState::Failed));
}

#[test]
fn a_restart_that_is_rejected_is_tried_again_and_counts_as_a_failure() {
    let mut machine = restarting();
    report(&mut machine, TaskState::Rejected, 11_001, false);
    assert!(!starts(&mut machine, 11_001));
    assert!(starts(&mut machine, 21_001));
    report(&mut machine, TaskState::Rejected, 21_002, false);
    let request = ask(&mut machine, 21_002);
    machine.lease_answered(request, true);
    assert!(!starts(&mut machine, 60_000));
    assert_eq!(state_sent_at(&mut machine, 60_000), Some(TaskState::Failed));
}

#[test]
fn a_task_that_a_backup_has_paused_is_restarted_after_the_backup() {
    let mut machine = restarting();
    report(&mut machine, TaskState::Failed, 12_000, false);
    assert!(!starts(&mut machine, 12_000));
    machine.note_paused(|_| true);
    assert!(!starts(&mut machine, 30_000));
    machine.note_paused(|_| false);
    assert!(starts(&mut machine, 31_000));
}

#[test]
fn a_difference_to_an_overlay_that_the_node_lacks_makes_it_connect_again() {
    let endpoint =
        OverlayEndpoint::new(ObjectId(2), None, NodeId(2), [10, 0, 1, 2].into(), Vec::new(), EndpointState::Ready);
    let [old] = overlay(&[]);
    let new = overlay(&[endpoint]);
    let changes = EndpointChange::between(std::slice::from_ref(&old), &new).expect("only the endpoints differ");
    let change = || Assignment::Endpoints(changes[0].clone());
    let mut machine = machine();
    assert_eq!(machine.assignment(change()), Err(OutdatedSet));
    assert_eq!(machine.assignment(Assignment::Overlay(old.into())), Ok(()));
    assert_eq!(machine.assignment(change()), Ok(()));
    assert_eq!(machine.assignment(change()), Err(OutdatedSet));
    assert_eq!(machine.overlays.all().as_slice(), new.as_slice());
}

/// Returns a machine without a leader that has booted with a running task in its memo, and waits until the time 10 000.
fn booted_alone() -> Machine {
    let mut before = ready_machine().with_restarts([true]).with_boot_memo(BootMemo::default(), "one".to_owned(), at(0));
    let terms = Terms { policy: Default::default(), used_attempts: 0, restarts: 0 };
    let grant = Some(Grant { task: None, terms });
    assert_eq!(before.assignment(Assignment::Restartable { task: TASK, grant }), Ok(()));
    report(&mut before, TaskState::Running, 0, false);
    before.decide(at(0), 1);
    let memo = before.take_boot_memo().unwrap().clone();

    // A node that has a leader again keeps its tasks, and gets its memo back.
    for is_turned_away in [true, false] {
        before.set_turned_away(is_turned_away);
        assert!(!stops(&mut before, 0));
        assert_eq!(before.take_boot_memo().unwrap().has_task(TASK), !is_turned_away);
    }

    let machine = Machine::new(NodeFields::default(), vec!["process".to_owned()]).with_restarts([true]);
    let mut machine = machine.with_boot_memo(memo, "two".to_owned(), at(10_000));
    set_ready(&mut machine);
    machine
}

fn stops(machine: &mut Machine, ms: u64) -> bool {
    machine.decide(at(ms), 1).iter().any(|effect| matches!(effect, Effect::Stop(0, TASK)))
}

#[test]
fn a_node_that_is_turned_away_forgets_its_memo_and_resumes_nothing() {
    let mut machine = booted_alone();
    machine.set_turned_away(true);
    assert!(!starts(&mut machine, 1000));
    assert!(machine.take_boot_memo().unwrap().is_empty());
    assert!(!starts(&mut machine, 60_000));
}

#[test]
fn a_resumed_task_stops_at_a_refusal_and_a_later_leader_hears_of_a_shutdown() {
    let mut machine = booted_alone();
    assert!(starts(&mut machine, 10_000));
    report(&mut machine, TaskState::Running, 10_001, false);
    assert!(!stops(&mut machine, 11_000));
    machine.set_turned_away(true);
    assert!(stops(&mut machine, 12_000));
    report(&mut machine, TaskState::Shutdown, 12_001, false);
    assert!(!starts(&mut machine, 60_000));

    machine.set_turned_away(false);
    machine.connected();
    assign(&mut machine, TaskState::Running);
    assert_eq!(machine.assignment(Assignment::Synced { lineage: Lineage::default(), revision: Revision(2) }), Ok(()));
    machine.decide(at(61_000), 1);
    assert_eq!(machine.tasks[&TASK].details.cause, Some(TaskCause::NodeShutdown));
}

#[test]
fn an_ousted_node_stops_a_task_that_it_has_never_resumed_and_a_later_leader_hears_of_a_shutdown() {
    let mut machine = restarting();
    report(&mut machine, TaskState::Running, 11_001, false);
    machine.set_turned_away(true);
    assert!(!stops(&mut machine, 12_000));
    machine.set_ousted(true);
    assert!(stops(&mut machine, 40_000));
    report(&mut machine, TaskState::Shutdown, 40_001, false);
    assert!(!starts(&mut machine, 600_000));
    assert_eq!(machine.tasks[&TASK].details.cause, Some(TaskCause::NodeShutdown));
}

#[test]
fn a_refusal_stops_what_an_earlier_daemon_has_resumed() {
    let mut machine = booted_alone();
    machine.set_turned_away(true);
    assert!(!stops(&mut machine, 0));
    report(&mut machine, TaskState::Running, 1, true);
    assert!(stops(&mut machine, 1000));
}

#[test]
fn a_resumed_task_that_has_crashed_is_not_restarted_after_a_refusal() {
    let mut machine = booted_alone();
    assert!(starts(&mut machine, 10_000));
    report(&mut machine, TaskState::Running, 10_001, false);
    report(&mut machine, TaskState::Failed, 11_000, false);
    assert!(!starts(&mut machine, 11_000));
    machine.set_turned_away(true);
    assert!(!starts(&mut machine, 600_000));
}
