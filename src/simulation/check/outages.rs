//! Promise 27: a node without a leader restarts its crashed tasks, and never one that the swarm may have replaced.
//! Promise 29: a boot changes nothing about the second half, and only a node that boots alone restarts what a boot has ended.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::{Process, SimNode};
use skep_base::types::labels::DISCONNECT_WAIT;
use skep_base::types::object::{RestartCondition, RestartPolicy, Task, TaskState};
use skep_base::types::workload::wire::{Assignment, StatusBatch};
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;
use skep_manager::orchestrator::record::Record;
use skep_manager::volumes;

#[derive(Default)]
pub struct Outages {
    nodes: BTreeMap<NodeId, NodeView>,
    /// The tasks whose end has left their node, whether or not it has arrived.
    ended: BTreeSet<ObjectId>,
    /// The tasks whose node has received their stop.
    stopped: BTreeSet<ObjectId>,
    /// The tasks whose node has received the withdrawal of their grant, as for a hold on a volume.
    withdrawn: BTreeSet<ObjectId>,
    /// Counts the tasks that have resumed after a boot.
    pub resumptions: u64,
    /// Counts the restarts in place.
    pub restarts: u64,
}

#[derive(Default)]
struct NodeView {
    /// When it last received something that only a leader can bring about.
    answered_ms: u64,
    /// When it last received what the store has.
    informed_ms: u64,
    tasks: BTreeMap<ObjectId, OwedRestart>,
}

/// What a node owes to a task, by what the store said while the node could hear it.
struct OwedRestart {
    policy: RestartPolicy,
    used_attempts: u64,
    since_ms: u64,
    crashed_ms: Option<u64>,
}

impl Outages {
    pub(super) fn received(&mut self, now_ms: u64, node: NodeId, record: &Assignment) {
        match record {
            Assignment::Task(task) if task.desired_state >= TaskState::Shutdown => _ = self.stopped.insert(task.id),
            Assignment::Restartable { task, grant: None } => _ = self.withdrawn.insert(*task),
            Assignment::Restartable { task, grant: Some(_) } => _ = self.withdrawn.remove(task),
            Assignment::Synced { .. } | Assignment::Confirmed { .. } => {
                let view = self.nodes.entry(node).or_default();
                view.answered_ms = now_ms;
                view.tasks.retain(|_, duty| duty.crashed_ms.is_none());
            }
            _ => {}
        }
    }

    pub fn reported(&mut self, report: &StatusBatch) {
        let ends = report.0.iter().filter(|(_, status)| status.state.is_terminal());
        self.ended.extend(ends.map(|(id, _)| *id));
    }

    pub fn has_ended(&self, task: ObjectId) -> bool {
        self.ended.contains(&task)
    }

    /// A node may forget what it has received in the step in which it lost its power, unless it has sent something since.
    pub fn lost_power(&mut self, node: &SimNode) {
        if let Some(memo) = &node.boot_memo
            && !node.has_acted
        {
            self.stopped.retain(|id| !memo.has_task(*id));
            self.withdrawn.retain(|id| !memo.has_task(*id));
        }
    }

    /// The node's daemon has ended, or stops its tasks.
    pub fn excuse(&mut self, node: NodeId) {
        self.nodes.entry(node).or_default().tasks.clear();
    }

    /// An executor was told to run a task again.
    pub(super) fn restarted(&mut self, now_ms: u64, task: &Task, was_rebooted: bool, boots_alone: bool) {
        let name = task.full_name();
        let answered_ms = task.node_id.and_then(|node| self.nodes.get(&node)).map_or(0, |view| view.answered_ms);
        assert!(task.job_iteration.is_none(), "promise 7: job {name} is restarted in place");
        assert!(!task.is_exclusive(), "promise 33: {name} is restarted in place");
        assert!(!self.ended.contains(&task.id), "promise 27: {name} is restarted after its end was sent");
        assert!(!self.stopped.contains(&task.id), "promise 27: {name} is restarted after its stop");
        assert!(!self.withdrawn.contains(&task.id), "promise 27: {name} is restarted without its grant");
        assert!(!was_rebooted || boots_alone, "promise 27: {name} is restarted after a boot");
        assert!(now_ms - answered_ms >= PATIENCE_MS, "promise 27: {name} is restarted although a leader answers");
        self.restarts += 1;
        self.resumptions += u64::from(was_rebooted);
    }

    /// A node has taken a step. `is_led`: it and a leader hear each other.
    pub(super) fn ran(&mut self, now_ms: u64, state: &State, node: &SimNode, is_led: bool) {
        let view = self.nodes.entry(node.id).or_default();
        view.tasks.retain(|id, _| node.processes.contains_key(id));
        if node.is_informed() {
            view.informed_ms = now_ms;
            for process in node.processes.values() {
                view.learn(now_ms, state, process);
            }
        }
        view.tasks.retain(|id, duty| {
            let process = &node.processes[id];
            if !process.status.state.is_terminal() {
                duty.crashed_ms = None;
                return true;
            }
            let waited_ms = now_ms - *duty.crashed_ms.get_or_insert(now_ms);
            let is_known = view.informed_ms >= duty.since_ms + DELIVERY_MS;
            let alone_ms = waited_ms.max(now_ms - view.informed_ms);
            let is_replaceable = finite_wait_ms(&process.task).is_some_and(|wait_ms| alone_ms + SLACK_MS >= wait_ms);
            let is_owed = !is_led && is_known && !is_replaceable && !self.stopped.contains(id) && duty.allows(process);
            let is_late = waited_ms > PATIENCE_MS.max(duty.policy.delay_ms) + SLACK_MS;
            assert!(!(is_owed && is_late), "promise 27: {} stays dead without a leader", process.task.full_name());
            is_owed
        });
    }
}

impl NodeView {
    fn learn(&mut self, now_ms: u64, state: &State, process: &Process) {
        let id = process.task.id;
        let task =
            state.task(id).filter(|task| task.is_wanted() && task.job_iteration.is_none() && !task.is_exclusive());
        let task = task.filter(|task| volumes::claims(state, task).iter().all(|claim| claim.hold.is_none()));
        let Some((task, service)) = task.and_then(|task| Some((task, state.service(task.service_id?)?))) else {
            self.tasks.remove(&id);
            return;
        };
        let policy = service.spec.task.restart.unwrap_or_default();
        if self.tasks.get(&id).is_some_and(|duty| duty.policy == policy) {
            return;
        }
        self.tasks.remove(&id);
        if matches!(process.status.state, TaskState::Starting | TaskState::Running) {
            let used_attempts = Record::of(task).restarts.count;
            self.tasks.insert(id, OwedRestart { policy, used_attempts, since_ms: now_ms, crashed_ms: None });
        }
    }
}

impl OwedRestart {
    /// A window only ever allows more.
    fn allows(&self, process: &Process) -> bool {
        let is_restarted = match process.status.state {
            TaskState::Complete => self.policy.condition == RestartCondition::Any,
            TaskState::Failed => self.policy.condition != RestartCondition::None,
            _ => false,
        };
        let limit = self.policy.max_attempts;
        is_restarted && (limit == 0 || self.used_attempts + process.restarts < limit)
    }
}

/// Returns the time after which the swarm replaces the task of a silent node, if the service names one.
fn finite_wait_ms(task: &Task) -> Option<u64> {
    let labels = &task.service_annotations.labels;
    Some(DISCONNECT_WAIT.of(labels)).filter(|wait_ms| labels.contains_key(DISCONNECT_WAIT.key) && *wait_ms != u64::MAX)
}

const PATIENCE_MS: u64 = 10_000;
/// An idle world takes a step every 500 ms.
const SLACK_MS: u64 = 1000;
/// What the store has had for this long has reached a node that is informed.
const DELIVERY_MS: u64 = 2000;

/// Nodes that restart too little or too much.
mod broken {
    use super::*;
    use crate::spec::{Program, Spec};
    use crate::world::World;

    /// Returns a world whose only node has no leader, and the task that runs there.
    fn cut_off(spec: &Spec, can_restart: bool) -> (World, Task) {
        let mut world = World::new(1, 1);
        world.node(1).can_restart = can_restart;
        world.restart_daemon(1);
        world.create(spec);
        world.run(15_000);
        world.change_leader(600_000);
        let task = world.tasks("a").remove(0);
        (world, task)
    }

    fn restart(world: &mut World, task: &Task) {
        world.checker.restarted(world.now_ms, task, &world.state(), &world.nodes);
    }

    #[test]
    #[should_panic(expected = "stays dead without a leader")]
    fn a_node_that_leaves_a_crashed_task_dead() {
        let (mut world, task) = cut_off(&Spec::replicated("a", 1), false);
        world.node(1).kill(task.id);
        world.run(15_000);
    }

    #[test]
    #[should_panic(expected = "after its end was sent")]
    fn a_restart_after_the_end_was_sent() {
        let (mut world, task) = cut_off(&Spec::replicated("a", 1), false);
        world.node(1).kill(task.id);
        world.run(1000);
        restart(&mut world, &task);
    }

    #[test]
    #[should_panic(expected = "promise 7: job")]
    fn a_restart_of_a_job() {
        let job = Spec::job("a", 1, 1).runs(Program::Exit { after_ms: 60_000, code: 0 });
        let (mut world, task) = cut_off(&job, true);
        restart(&mut world, &task);
    }

    #[test]
    #[should_panic(expected = "after a boot")]
    fn a_restart_after_a_boot() {
        let (mut world, task) = cut_off(&Spec::replicated("a", 1), true);
        world.reboot(1);
        restart(&mut world, &task);
    }

    #[test]
    #[should_panic(expected = "promise 15: a.1")]
    fn a_restart_beside_another_writer() {
        let spec = Spec::replicated("a", 1).in_container().volume("data").label("skep.volumes", "pin");
        let (mut world, task) = cut_off(&spec, true);
        restart(&mut world, &Task { id: ObjectId(1), ..task });
    }
}
