//! The orchestrator's records of a slot, kept in the labels of its tasks.
//!
//! A task inherits them from its predecessor in the change that creates it, so they need no object of their own and no
//! cleanup. The first task of a slot has none. The label names are stored data: they never change.
//!
//! The times in a record are on the wall clock as it stood when their task was created. A successor gets them moved by the steps
//! of the clock since then, so that differences between them stay durations.

use std::collections::BTreeMap;

use super::isolation;
use crate::https::mounted::{self, TaskCertificate};
use crate::scheduler::{PREFERRED_NODE_LABEL, awaited, preferred_node};
use crate::volumes::{DATA_NODE_LABEL, data_node, hostnames};
use skep_base::types::object::Task;
use skep_base::types::workload::{GLOBAL_JOB_LABEL, pull};
use skep_base::types::{NodeId, Revision};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Orders the tasks of a slot.
    pub sequence: u64,
    pub restarts: Restarts,
    /// The task starts no earlier than this after its creation.
    pub delay_ms: u64,
    /// The task is part of a paced replacement, which began at this time.
    pub replacement: Option<(Cause, u64)>,
    /// The task was made by the update to this version, and its monitor period has not ended.
    pub monitored: Option<Revision>,
    /// The slot has failed in the update to this version.
    pub failed_update: Option<Revision>,
    /// The slot had no node when the update to this version reached it.
    pub had_no_node: Option<Revision>,
    /// When the task ended, if the clock was stepped after its creation.
    pub ended_ms: Option<u64>,
    /// The wait for the task's node has ended, and does not begin again under a new leader.
    pub is_lost: bool,
    /// The task was retired because its node was lost, and may be taken back.
    pub is_awaited: bool,
    /// The task was created beside a task whose node was silent.
    pub is_early: bool,
    /// A rebalance wants the task replaced.
    pub must_move: bool,
    /// It was its slot's newest task when the service was stopped, a hold of its volume or a change of its isolation has
    /// stopped it, or it ran when the restored swarm was saved.
    pub was_stopped: bool,
    pub is_global_job: bool,
    /// The task's node was asked to pull the image of the spec with this version.
    pub pull_for: Option<Revision>,
    /// The scheduler takes this node if it can.
    pub preferred_node: Option<NodeId>,
    /// Where the slot last ran with a local volume.
    pub data_node: Option<NodeId>,
    /// The entry nodes that reached the task which this one replaces.
    pub reached_by: Vec<NodeId>,
    /// The task has exited while another service of its deploy was starting, which fails neither its update nor the deploy.
    pub has_exited_early: bool,
    /// The host name that the slot keeps from task to task.
    pub hostname: Option<String>,
    /// The task runs without networks and ports, because its volume awaited a dump when it was created.
    pub is_isolated: bool,
    /// The task replaces one that ended with its node, and starts after the services that it depends on.
    pub boot_wait: Option<BootWait>,
    /// The certificates that the task mounts. The list is empty while the task waits for one of them.
    pub certificates: Vec<TaskCertificate>,
    /// A task with the certificates that this number identifies has failed beside this task, which goes on serving.
    pub failed_renewal: Option<u64>,
}

/// What a task waits for after a boot. The last wait stays in its record once it has started. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootWait {
    ForNode = 1,
    ForDependencies = 2,
}

/// The restarts of a slot with one task template.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restarts {
    pub count: u64,
    /// When the restarts within the policy's window were; empty without a window.
    pub times_ms: Vec<u64>,
    /// Tasks in a row that ended right after their start.
    pub quick_failures: u64,
}

/// Why a task that may be healthy is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Update,
    /// A drain or a rebalance.
    Move,
    /// A mounted certificate has changed.
    Renewal,
}

impl Record {
    pub fn of(task: &Task) -> Self {
        let labels = &task.annotations.labels;
        let number = |key: &str| labels.get(key).and_then(|value| value.parse::<u64>().ok());
        let times = labels.get(RESTART_TIMES).into_iter().flat_map(|times| times.split(','));
        let reached_by = labels.get(REACHED_BY).into_iter().flat_map(|nodes| nodes.split(','));
        let began = |key, cause| Some((cause, number(key)?));
        Self {
            sequence: number(SEQUENCE).unwrap_or(0),
            restarts: Restarts {
                count: number(RESTARTS).unwrap_or(0),
                times_ms: times.filter_map(|time| time.parse().ok()).collect(),
                quick_failures: number(QUICK_FAILURES).unwrap_or(0),
            },
            delay_ms: number(DELAY).unwrap_or(0),
            replacement: began(UPDATE_BEGAN, Cause::Update)
                .or_else(|| began(MOVE_BEGAN, Cause::Move))
                .or_else(|| began(RENEWAL_BEGAN, Cause::Renewal)),
            monitored: number(MONITORED).map(Revision),
            failed_update: number(FAILED_UPDATE).map(Revision),
            had_no_node: number(HAD_NO_NODE).map(Revision),
            ended_ms: number(ENDED),
            is_lost: labels.contains_key(LOST),
            is_awaited: labels.contains_key(awaited::LABEL),
            is_early: labels.contains_key(EARLY),
            must_move: labels.contains_key(MUST_MOVE),
            was_stopped: labels.contains_key(WAS_STOPPED),
            is_global_job: labels.contains_key(GLOBAL_JOB_LABEL),
            pull_for: number(pull::LABEL).map(Revision),
            preferred_node: preferred_node(task),
            data_node: data_node(task),
            reached_by: reached_by.filter_map(|node| node.parse().ok()).collect(),
            has_exited_early: labels.contains_key(EXITED_EARLY),
            hostname: hostnames::of(task).map(str::to_owned),
            is_isolated: isolation::is_isolated(task),
            boot_wait: [BootWait::ForNode, BootWait::ForDependencies]
                .into_iter()
                .find(|wait| number(BOOT_WAIT) == Some(*wait as u64)),
            certificates: mounted::of_task(task),
            failed_renewal: number(FAILED_RENEWAL),
        }
    }

    pub fn labels(&self) -> BTreeMap<String, String> {
        let positive = |number: u64| (number > 0).then_some(number);
        let began = |wanted| self.replacement.filter(|(cause, _)| *cause == wanted).map(|(_, at_ms)| at_ms);
        let numbers = [
            (SEQUENCE, positive(self.sequence)),
            (RESTARTS, positive(self.restarts.count)),
            (QUICK_FAILURES, positive(self.restarts.quick_failures)),
            (DELAY, positive(self.delay_ms)),
            (UPDATE_BEGAN, began(Cause::Update)),
            (MOVE_BEGAN, began(Cause::Move)),
            (RENEWAL_BEGAN, began(Cause::Renewal)),
            (FAILED_RENEWAL, self.failed_renewal),
            (MONITORED, self.monitored.map(|version| version.0)),
            (FAILED_UPDATE, self.failed_update.map(|version| version.0)),
            (HAD_NO_NODE, self.had_no_node.map(|version| version.0)),
            (ENDED, self.ended_ms),
            (LOST, positive(self.is_lost.into())),
            // A restore has replaced the data of such a task.
            (awaited::LABEL, positive((self.is_awaited && !self.was_stopped).into())),
            (EXITED_EARLY, positive(self.has_exited_early.into())),
            (isolation::LABEL, positive(self.is_isolated.into())),
            (BOOT_WAIT, self.boot_wait.map(|wait| wait as u64)),
            (EARLY, positive(self.is_early.into())),
            (MUST_MOVE, positive(self.must_move.into())),
            (WAS_STOPPED, positive(self.was_stopped.into())),
            (GLOBAL_JOB_LABEL, positive(self.is_global_job.into())),
            (pull::LABEL, self.pull_for.map(|version| version.0)),
        ];
        let mut labels: BTreeMap<String, String> =
            numbers.into_iter().filter_map(|(key, number)| Some((key.to_owned(), number?.to_string()))).collect();
        let nodes = [(PREFERRED_NODE_LABEL, self.preferred_node), (DATA_NODE_LABEL, self.data_node)];
        labels.extend(nodes.into_iter().filter_map(|(key, node)| Some((key.to_owned(), node?.to_string()))));
        if !self.reached_by.is_empty() {
            let nodes: Vec<String> = self.reached_by.iter().map(NodeId::to_string).collect();
            labels.insert(REACHED_BY.to_owned(), nodes.join(","));
        }
        if !self.restarts.times_ms.is_empty() {
            let times: Vec<String> = self.restarts.times_ms.iter().map(u64::to_string).collect();
            labels.insert(RESTART_TIMES.to_owned(), times.join(","));
        }
        if !self.certificates.is_empty() {
            labels.insert(mounted::LABEL.to_owned(), serde_json::json!(self.certificates).to_string());
        }
        if let Some(hostname) = &self.hostname {
            labels.insert(hostnames::LABEL.to_owned(), hostname.clone());
        }
        labels
    }
}

/// The task with the mark that gives its slot another one, whatever the restart policy says.
pub fn to_be_replaced(task: &Task) -> Task {
    let mut task = task.clone();
    task.annotations.labels.remove(awaited::LABEL);
    task.annotations.labels.insert(WAS_STOPPED.to_owned(), "1".to_owned());
    task
}

/// The most attempts that a restart policy with a window may allow: their times must fit into a task's labels.
pub const MAX_ATTEMPTS_IN_WINDOW: u64 = 1000;

const SEQUENCE: &str = "skep.sequence";
const RESTARTS: &str = skep_base::types::workload::image::RESTARTS_LABEL;
const RESTART_TIMES: &str = "skep.restart-times";
const QUICK_FAILURES: &str = "skep.quick-failures";
const DELAY: &str = "skep.delay";
const UPDATE_BEGAN: &str = "skep.update-began";
const MOVE_BEGAN: &str = "skep.move-began";
const RENEWAL_BEGAN: &str = "skep.renewal-began";
const FAILED_RENEWAL: &str = "skep.failed-renewal";
const MONITORED: &str = "skep.monitored";
const FAILED_UPDATE: &str = "skep.failed-update";
const HAD_NO_NODE: &str = "skep.had-no-node";
const ENDED: &str = "skep.ended";
const LOST: &str = "skep.lost";
const WAS_STOPPED: &str = "skep.was-stopped";
const EARLY: &str = "skep.early";
const MUST_MOVE: &str = "skep.must-move";
const REACHED_BY: &str = "skep.reached-by";
const EXITED_EARLY: &str = "skep.exited-early";
const BOOT_WAIT: &str = "skep.boot-wait";
