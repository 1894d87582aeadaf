use super::*;
use crate::types::object::Task;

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
    assert!(machine.decide(1).iter().all(|effect| matches!(effect, Effect::Publish(_) | Effect::Networks(_))));
    machine.take_report(Instant::default()).map(|batch| batch.0[0].1.state)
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
            assert!(machine.decide(1).iter().any(|effect| matches!(effect, Effect::Start(..))));
        }
        assign(&mut machine, TaskState::Shutdown);
        for (inventory, expected) in [(None, None), (Some(&[TASK][..]), None), (Some(&[]), Some(TaskState::Shutdown))] {
            set_unavailable(&mut machine, inventory);
            assert_eq!(reported(&mut machine), expected);
        }
    }
}
