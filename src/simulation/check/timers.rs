//! Promise 12: every wait lasts its length by the true time, whatever the wall clocks show.

use std::collections::BTreeMap;

use super::endings::Endings;
use super::{SlotId, changed_tasks, siblings, slot};
use skep_base::types::labels::UP;
use skep_base::types::object::{Availability, NodeState, Service, Task, TaskState};
use skep_base::types::workload::https::route;
use skep_base::types::{NodeId, ObjectId, Revision, Term, Timestamp};
use skep_consensus::store::State;
use skep_manager::orchestrator::record::{Ending, Record};
use skep_manager::settings::{self, Settings};
use skep_manager::volumes;

#[derive(Default)]
pub struct Timers {
    leader: Leader,
    created: BTreeMap<ObjectId, DelayStart>,
    running: BTreeMap<ObjectId, DelayStart>,
    /// When an update reached a slot.
    reached_ms: BTreeMap<(SlotId, Revision), u64>,
    down_since_ms: BTreeMap<NodeId, u64>,
    /// When a node was last seen drained, which ends the wait for it.
    drained_ms: BTreeMap<NodeId, u64>,
}

#[derive(Default)]
struct Leader {
    term: Term,
    began_ms: u64,
    /// How far its wall clock was ahead then.
    clock_error_ms: i64,
}

/// The moment at which a delay began.
#[derive(Clone, Copy)]
struct DelayStart {
    term: Term,
    at_ms: u64,
    stored: Timestamp,
}

impl Timers {
    /// The leader of `term` takes a step.
    pub fn leads(&mut self, term: Term, now_ms: u64, clock_error_ms: i64) {
        if term != self.leader.term {
            self.leader = Leader { term, began_ms: now_ms, clock_error_ms };
        }
    }

    pub(super) fn committed(&mut self, now_ms: u64, before: &State, state: &State, endings: &Endings) {
        let drained = before.nodes().filter(|node| node.spec.availability == Availability::Drain);
        self.drained_ms.extend(drained.map(|node| (node.id, now_ms)));
        for node in state.nodes() {
            if node.status.state == NodeState::Down {
                self.down_since_ms.entry(node.id).or_insert(now_ms);
            } else {
                self.down_since_ms.remove(&node.id);
            }
        }
        for (old, task) in changed_tasks(before, state) {
            let beginning = DelayStart { term: self.leader.term, at_ms: now_ms, stored: task.meta.updated_at };
            self.created.entry(task.id).or_insert(beginning);
            if task.status.state == TaskState::Running {
                self.running.entry(task.id).or_insert(beginning);
            }
            if let Some(version) = Record::of(task).monitored {
                self.reached_ms.entry((slot(task), version)).or_insert(now_ms);
            }
            let Some(old) = old else { continue };
            self.check_orphaning(now_ms, old, task);
            if let Some(service) = task.service_id.and_then(|id| before.service(id)) {
                self.check_delays(now_ms, service, old, task);
                self.check_update_deadline(now_ms, service, old, task, endings);
                self.check_disconnect_wait(now_ms, before, service, old, task);
            }
        }
    }

    fn check_delays(&self, now_ms: u64, service: &Service, old: &Task, task: &Task) {
        let was = Record::of(old);
        let is = Record::of(task);
        // A task that its node has resumed after a boot has nothing left to wait for.
        let is_waiting = old.desired_state == TaskState::Ready && old.status.state < TaskState::Starting;
        if is_waiting && task.desired_state > TaskState::Ready && task.is_wanted() {
            self.check_delay(now_ms, self.created[&task.id], was.delay_ms, "the restart delay", task);
        }
        let has_passed = was.monitored.is_some() && is.monitored.is_none() && is.failed_update != was.monitored;
        // A worker of `skep up` may end its monitor period by exiting with 0. No clock has a part in that.
        let has_exited = task.status.state == TaskState::Complete && UP.of(&service.spec.annotations.labels);
        if has_passed
            && !has_exited
            && is.replacement.is_some()
            && let Some(running) = self.running.get(&task.id)
        {
            self.check_delay(now_ms, *running, monitor_periods_ms(service).0, "the monitor period", task);
        }
    }

    fn check_update_deadline(&self, now_ms: u64, service: &Service, old: &Task, task: &Task, endings: &Endings) {
        let failed = Record::of(task).failed_update;
        if failed == Record::of(old).failed_update {
            return;
        }
        let Some(version) = failed else { return };
        let what = match old.status.state.is_terminal() {
            true if endings.was_rebooted(old) => "the update deadline, which is all that may fail a rebooted task,",
            true => return,
            false => "the update deadline",
        };
        let mut deadline_ms = Settings::of(&service.spec).update_deadline_ms;
        // A healthy task gets less time to answer its route.
        if task.is_serving() && route::is_routed(&service.spec.annotations.labels) {
            deadline_ms = deadline_ms.min(30_000);
        }
        self.check_deadline(now_ms, self.reached_ms[&(slot(task), version)], deadline_ms, what, task);
    }

    fn check_disconnect_wait(&self, now_ms: u64, before: &State, service: &Service, old: &Task, task: &Task) {
        let Some(node) = task.node_id.filter(|id| before.node(*id).is_some()) else { return };
        let is_drained = self.drained_ms.get(&node).is_some_and(|at_ms| now_ms <= at_ms + COMMIT_MS);
        // The commit of a restore or an import takes the task's volume elsewhere, which ends the wait.
        let is_restored = || volumes::claims(before, old).iter().any(|claim| claim.hold.is_some());
        if let Some(since_ms) = self.down_since_ms.get(&node)
            && Record::of(task).ending == Ending::Lost
            && Record::of(old).ending != Ending::Lost
            && !is_drained
            && !is_restored()
        {
            let wait_ms = Settings::of(&service.spec).disconnect_wait_ms;
            self.check_deadline(now_ms, *since_ms, wait_ms, "the wait for the node", task);
        }
    }

    fn check_orphaning(&self, now_ms: u64, old: &Task, task: &Task) {
        let since_ms = task.node_id.and_then(|node| self.down_since_ms.get(&node));
        if let Some(since_ms) = since_ms
            && old.status != task.status
            && task.status.message.ends_with("a day")
        {
            self.check_deadline(now_ms, *since_ms, 86_400_000, "the day before orphaning", task);
        }
    }

    /// A later leader may go by the stored time.
    fn check_delay(&self, now_ms: u64, began: DelayStart, span_ms: u64, what: &str, task: &Task) {
        let by_stored_time = began.stored.0.saturating_add_signed(-self.leader.clock_error_ms);
        let began_ms = if began.term == self.leader.term { began.at_ms } else { began.at_ms.min(by_stored_time) };
        let lasted_ms = now_ms - began_ms;
        assert!(lasted_ms >= span_ms, "promise 12: {what} of {} ended after {lasted_ms} ms", task.full_name());
    }

    /// A deadline begins again under a new leader.
    fn check_deadline(&self, now_ms: u64, began_ms: u64, span_ms: u64, what: &str, task: &Task) {
        let lasted_ms = now_ms - began_ms.max(self.leader.began_ms);
        assert!(
            lasted_ms + COMMIT_MS >= span_ms,
            "promise 12: {what} of {} ended after {lasted_ms} ms",
            task.full_name()
        );
    }
}

/// No delay that is shorter than the time without writes is still running.
pub(super) fn settled(state: &State) {
    for task in state.all_tasks().filter(|task| task.is_wanted()) {
        let Some(service) = task.service_id.and_then(|id| state.service(id)) else { continue };
        if siblings(state, task).any(|other| other.id != task.id && !other.status.state.is_terminal()) {
            continue;
        }
        let record = Record::of(task);
        let is_delayed = task.desired_state == TaskState::Ready && record.delay_ms <= QUIET_MS;
        assert!(!is_delayed, "promise 12: the restart delay of {} does not end", task.full_name());
        let is_monitored = record.monitored.is_some() && record.monitored == service.spec_version;
        let is_overdue = is_monitored && task.is_serving() && monitor_periods_ms(service).1 <= QUIET_MS;
        assert!(!is_overdue, "promise 12: the monitor period of {} does not end", task.full_name());
    }
}

/// The shorter and the longer one of update and rollback.
fn monitor_periods_ms(service: &Service) -> (u64, u64) {
    let [update, rollback] =
        [service.spec.update, service.spec.rollback].map(|it| settings::update_config(it).monitor_ms.unwrap_or(0));
    (update.min(rollback), update.max(rollback))
}

/// A change is committed within this time after it was decided.
const COMMIT_MS: u64 = 2000;
const QUIET_MS: u64 = 10_000;

/// A leader whose waits run on the wall clock.
mod broken {
    use super::super::tests::running;
    use crate::spec::{Program, Spec};
    use crate::world::{DOWN_AFTER_MS, World};

    fn check(spec: &Spec, step_ms: i64, begin: impl FnOnce(&mut World)) {
        let (mut world, _) = running(spec);
        world.lacks_monotonic_clock = true;
        begin(&mut world);
        world.run(1000);
        world.step_clock(step_ms);
        world.settle();
    }

    fn spec() -> Spec {
        Spec::replicated("a", 1)
    }

    fn kill(world: &mut World) {
        let task = world.serving("a").pop_first().unwrap();
        world.node(1).kill(task);
    }

    fn lose_node(world: &mut World) {
        world.cut(1);
        world.run(DOWN_AFTER_MS);
    }

    const WEEK_MS: i64 = 7 * 86_400_000;

    #[test]
    #[should_panic(expected = "promise 12: the restart delay")]
    fn a_restart_delay_that_is_cut_short() {
        check(&spec(), WEEK_MS, kill);
    }

    #[test]
    #[should_panic(expected = "promise 12: the restart delay")]
    fn a_restart_delay_that_is_drawn_out() {
        check(&spec(), -WEEK_MS, kill);
    }

    #[test]
    #[should_panic(expected = "promise 12: the monitor period")]
    fn a_monitor_period_that_is_cut_short() {
        check(&spec(), WEEK_MS, |world| world.update(&spec().env("V=2")));
    }

    #[test]
    #[should_panic(expected = "promise 12: the monitor period")]
    fn a_monitor_period_that_is_drawn_out() {
        check(&spec(), -WEEK_MS, |world| world.update(&spec().env("V=2")));
    }

    #[test]
    #[should_panic(expected = "promise 12: the update deadline")]
    fn an_update_deadline_that_is_cut_short() {
        check(&spec(), WEEK_MS, |world| world.update(&spec().runs(Program::Hang)));
    }

    #[test]
    #[should_panic(expected = "promise 12: the wait for the node")]
    fn a_wait_for_a_node_that_is_cut_short() {
        check(&spec().label("skep.disconnect.wait", "10m"), WEEK_MS, lose_node);
    }

    #[test]
    #[should_panic(expected = "promise 12: the day before orphaning")]
    fn a_task_that_is_orphaned_early() {
        check(&spec(), WEEK_MS, lose_node);
    }
}
