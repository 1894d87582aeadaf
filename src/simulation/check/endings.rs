//! What the end of a task counts as, judged by what really ended it.

use std::collections::BTreeSet;

use super::{changed_tasks, siblings};
use crate::node::SimNode;
use skep_base::types::ObjectId;
use skep_base::types::object::{RestartCondition, Task, TaskState};
use skep_consensus::store::State;
use skep_manager::orchestrator::record::{Origin, Record};
use skep_manager::settings;

#[derive(Default)]
pub struct Endings {
    /// Tasks whose program has run to its end.
    finished: BTreeSet<ObjectId>,
    /// Tasks that a reboot has ended.
    rebooted: BTreeSet<ObjectId>,
}

impl Endings {
    pub fn rebooted(&mut self, tasks: impl IntoIterator<Item = ObjectId>) {
        self.rebooted.extend(tasks);
    }

    /// Their node has no record of what ended these tasks, or runs them again.
    pub fn forgotten<'a>(&mut self, tasks: impl Iterator<Item = &'a ObjectId>) {
        for task in tasks {
            self.rebooted.remove(task);
        }
    }

    pub(super) fn was_rebooted(&self, task: &Task) -> bool {
        self.rebooted.contains(&task.id)
    }

    pub(super) fn ran(&mut self, node: &SimNode) {
        self.finished.extend(node.processes.values().filter(|it| it.has_finished).map(|it| it.task.id));
    }

    pub(super) fn committed(&self, before: &State, state: &State) {
        for (old, task) in changed_tasks(before, state) {
            assert!(
                task.job_iteration.is_none()
                    || task.status.state != TaskState::Complete
                    || self.finished.contains(&task.id),
                "promise 7: {} was stopped, and counts as finished",
                task.full_name()
            );
            let last = old.is_none().then(|| predecessor(before, task)).flatten();
            if let Some(last) = last.filter(|last| self.was_rebooted(last)) {
                let has_used_one =
                    Record::of(task).restarts.count > Record::of(last).restarts.count + last.details().restarts;
                assert!(!has_used_one, "the reboot that ended {} has used an attempt", last.full_name());
            }
        }
    }

    /// A slot does not end with a reboot, unless its restart condition is `none`.
    pub(super) fn settled(&self, state: &State) {
        for task in self.rebooted.iter().filter_map(|id| state.task(*id)) {
            let Some(service) = task.service_id.and_then(|id| state.service(id)) else { continue };
            let may_restart = settings::restart_policy(&service.spec).condition != RestartCondition::None
                && !service.spec.mode.is_global()
                && task.job_iteration == service.job_status.map(|job| job.iteration)
                && task.desired_state != TaskState::Remove;
            let is_last = newest(state, task).is_some_and(|newest| newest.id == task.id);
            let is_empty = task.status.state.is_terminal() && !siblings(state, task).any(Task::is_wanted);
            assert!(
                !(may_restart && is_last && is_empty),
                "the reboot that ended {} has ended its slot",
                task.full_name()
            );
        }
    }
}

fn newest<'a>(state: &'a State, task: &Task) -> Option<&'a Task> {
    siblings(state, task).max_by_key(|other| Record::of(other).sequence)
}

/// The task whose attempts a new task continues. An early successor stands beside the slot's wanted task, which may be older
/// than a replacement that an update has given up. Only an earlier successor passes its own attempts on.
fn predecessor<'a>(state: &'a State, task: &Task) -> Option<&'a Task> {
    let is_early = |task: &Task| Record::of(task).origin == Origin::EarlySuccessor;
    let newest = newest(state, task)?;
    if is_early(task) && !is_early(newest) { siblings(state, task).find(|it| it.is_wanted()) } else { Some(newest) }
}

/// Executors that report the wrong cause.
mod broken {
    use super::super::tests::running;
    use super::*;
    use crate::spec::{Program, Spec};
    use crate::world::World;

    fn reboot_as_a_crash(world: &mut World) {
        let task = world.serving("a").pop_first().unwrap();
        world.checker.endings.rebooted([task]);
        world.node(1).kill(task);
        world.settle();
    }

    #[test]
    #[should_panic(expected = "has used an attempt")]
    fn a_reboot_that_counts_as_a_restart() {
        reboot_as_a_crash(&mut running(&Spec::replicated("a", 1)).0);
    }

    #[test]
    #[should_panic(expected = "has ended its slot")]
    fn a_reboot_after_the_last_attempt() {
        let (mut world, task) = running(&Spec::replicated("a", 1).restart(RestartCondition::Any, 0, 1));
        world.node(1).kill(task.id);
        world.settle();
        reboot_as_a_crash(&mut world);
    }

    #[test]
    #[should_panic(expected = "all that may fail a rebooted task")]
    fn a_reboot_that_fails_an_update() {
        let (mut world, _) = running(&Spec::replicated("a", 1));
        world.update(&Spec::replicated("a", 1).env("V=2"));
        world.run(1000);
        reboot_as_a_crash(&mut world);
    }

    #[test]
    #[should_panic(expected = "was stopped, and counts as finished")]
    fn a_stop_from_outside_that_is_reported_as_a_completion() {
        let mut world = World::new(1, 1);
        world.create(&Spec::job("a", 1, 1).runs(Program::Exit { after_ms: 10_000, code: 0 }));
        world.run(1000);
        let task = world.serving("a").pop_first().unwrap();
        world.node(1).kill_as(task, TaskState::Complete);
        world.settle();
    }
}
