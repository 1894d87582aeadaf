//! The orchestrator's records of a slot, kept in the labels of its tasks.
//!
//! A task inherits them from its predecessor in the change that creates it, so they need no object of their own and no
//! cleanup. The first task of a slot has none. The label names are stored data: they never change.
//!
//! The times in a record are on the wall clock as it stood when their task was created. A successor gets them moved by the steps
//! of the clock since then, so that differences between them stay durations.

use std::collections::BTreeMap;

use super::isolation;
use crate::backup::standby;
use crate::https::mounted::{self, TaskCertificate};
use crate::scheduler::{PREFERRED_NODE_LABEL, preferred_node};
use crate::traffic::AWAITED_LABEL;
use crate::volumes::{DATA_NODE_LABEL, data_node, hostnames};
use skep_base::types::object::Task;
use skep_base::types::workload::outside::CUT_OFF_LABEL;
use skep_base::types::workload::restart::{RESTART_NODE_LABEL, restart_node};
use skep_base::types::workload::{GLOBAL_JOB_LABEL, pull};
use skep_base::types::{NodeId, Revision};
use skep_consensus::store::State;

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
    pub origin: Origin,
    pub ending: Ending,
    pub succession: Succession,
    pub rebalance: Rebalance,
    pub networking: Networking,
    pub outside: Outside,
    /// The task's node was asked to pull the image of the spec with this version.
    pub pull_for: Option<Revision>,
    /// The scheduler takes this node if it can.
    pub preferred_node: Option<NodeId>,
    /// The node on which the task before this one has ended. If the task gets that node, the node may start it without a leader.
    pub restart_node: Option<NodeId>,
    /// Where the slot last ran with a local volume.
    pub data_node: Option<NodeId>,
    /// The entry nodes that reached the task which this one replaces.
    pub reached_by: Vec<NodeId>,
    /// The host name that the slot keeps from task to task.
    pub hostname: Option<String>,
    /// The task replaces one that ended with its node, or begins a scheduled run, and starts after the services that it depends on.
    pub boot_wait: Option<BootWait>,
    /// The certificates that the task mounts. The list is empty while the task waits for one of them.
    pub certificates: Vec<TaskCertificate>,
    /// A task with the certificates that this number identifies has failed beside this task, which goes on serving.
    pub failed_renewal: Option<u64>,
}

/// What a task was created as.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    #[default]
    Ordinary,
    /// The task was created beside a task whose node was silent. Only a replicated service has such tasks.
    EarlySuccessor,
    GlobalJob,
}

/// What the leader has found about the end of a task, and its status does not say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    #[default]
    AsReported,
    /// The wait for the task's node has ended, and does not begin again under a new leader.
    Lost,
    /// The task has exited while another service of its deploy was starting, which fails neither its update nor the deploy.
    ExitedEarly,
}

/// How a slot goes on once its task is retired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Succession {
    #[default]
    ByPolicy,
    /// The task was retired because its node was lost, and may be taken back.
    Awaited,
    /// The slot gets another task whatever the restart policy says. This one is never taken back, because a restore may have
    /// replaced its data.
    ///
    /// It was its slot's newest task when the service was stopped, a hold of its volume or a change of its isolation has
    /// stopped it, or it ran when the restored swarm was saved.
    Stopped,
    /// The task of a job has run for longer than `skep.job.timeout`, and the slot gets no other in this run.
    ///
    /// By default a job is retried without a limit, so a retry that hangs too would keep the next run from beginning.
    TimedOut,
}

/// What a rebalance wants of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rebalance {
    #[default]
    Stays,
    MustMove,
}

/// Whether a task has the networks and ports of its spec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Networking {
    #[default]
    Attached,
    /// The task has none, because its volume awaited a dump when it was created.
    Isolated,
}

/// Whether a task is cut off from the outside whatever its networks are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outside {
    #[default]
    BySpec,
    CutOff,
}

impl Outside {
    /// Returns what a drill requires of all tasks.
    pub fn of(state: &State) -> Self {
        if standby::cuts_off(state) { Self::CutOff } else { Self::BySpec }
    }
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
    /// When the first task of the present series of crashes ended. The task history may be too short to tell.
    pub series_began_ms: Option<u64>,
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
        // The first task of a slot has no labels, and most tasks are the first.
        if labels.is_empty() {
            return Self::default();
        }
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
                series_began_ms: number(SERIES_BEGAN),
            },
            delay_ms: number(DELAY).unwrap_or(0),
            replacement: began(UPDATE_BEGAN, Cause::Update)
                .or_else(|| began(MOVE_BEGAN, Cause::Move))
                .or_else(|| began(RENEWAL_BEGAN, Cause::Renewal)),
            monitored: number(MONITORED).map(Revision),
            failed_update: number(FAILED_UPDATE).map(Revision),
            had_no_node: number(HAD_NO_NODE).map(Revision),
            ended_ms: number(ENDED),
            origin: marked(labels, ORIGINS),
            ending: marked(labels, ENDINGS),
            succession: marked(labels, SUCCESSIONS),
            rebalance: marked(labels, REBALANCES),
            networking: marked(labels, NETWORKINGS),
            outside: marked(labels, OUTSIDES),
            pull_for: number(pull::LABEL).map(Revision),
            preferred_node: preferred_node(task),
            restart_node: restart_node(task),
            data_node: data_node(task),
            reached_by: reached_by.filter_map(|node| node.parse().ok()).collect(),
            hostname: hostnames::of(task).map(str::to_owned),
            boot_wait: [BootWait::ForNode, BootWait::ForDependencies]
                .into_iter()
                .find(|wait| number(BOOT_WAIT) == Some(*wait as u64)),
            certificates: mounted::of_task(task),
            failed_renewal: number(FAILED_RENEWAL),
        }
    }

    pub fn has_exited_early(&self) -> bool {
        self.ending == Ending::ExitedEarly
    }

    pub fn has_timed_out(&self) -> bool {
        self.succession == Succession::TimedOut
    }

    pub fn labels(&self) -> BTreeMap<String, String> {
        let positive = |number: u64| (number > 0).then_some(number);
        let began = |wanted| self.replacement.filter(|(cause, _)| *cause == wanted).map(|(_, at_ms)| at_ms);
        let numbers = [
            (SEQUENCE, positive(self.sequence)),
            (RESTARTS, positive(self.restarts.count)),
            (QUICK_FAILURES, positive(self.restarts.quick_failures)),
            (SERIES_BEGAN, self.restarts.series_began_ms),
            (DELAY, positive(self.delay_ms)),
            (UPDATE_BEGAN, began(Cause::Update)),
            (MOVE_BEGAN, began(Cause::Move)),
            (RENEWAL_BEGAN, began(Cause::Renewal)),
            (FAILED_RENEWAL, self.failed_renewal),
            (MONITORED, self.monitored.map(|version| version.0)),
            (FAILED_UPDATE, self.failed_update.map(|version| version.0)),
            (HAD_NO_NODE, self.had_no_node.map(|version| version.0)),
            (ENDED, self.ended_ms),
            (BOOT_WAIT, self.boot_wait.map(|wait| wait as u64)),
            (pull::LABEL, self.pull_for.map(|version| version.0)),
        ];
        let mut labels: BTreeMap<String, String> =
            numbers.into_iter().filter_map(|(key, number)| number.map(|it| (key.to_owned(), it.to_string()))).collect();
        let marks = [
            mark_of(self.origin, ORIGINS),
            mark_of(self.ending, ENDINGS),
            mark_of(self.succession, SUCCESSIONS),
            mark_of(self.rebalance, REBALANCES),
            mark_of(self.networking, NETWORKINGS),
            mark_of(self.outside, OUTSIDES),
        ];
        labels.extend(marks.into_iter().flatten().map(|key| (key.to_owned(), "1".to_owned())));
        let nodes = [
            (PREFERRED_NODE_LABEL, self.preferred_node),
            (RESTART_NODE_LABEL, self.restart_node),
            (DATA_NODE_LABEL, self.data_node),
        ];
        labels.extend(nodes.into_iter().filter_map(|(key, node)| node.map(|it| (key.to_owned(), it.to_string()))));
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
    task.annotations.labels.remove(AWAITED_LABEL);
    task.annotations.labels.insert(WAS_STOPPED.to_owned(), "1".to_owned());
    task
}

/// The label whose presence stores each variant of an enum. The default variant has none.
type Marks<T> = [(T, &'static str)];

fn marked<T: Copy + Default>(labels: &BTreeMap<String, String>, marks: &Marks<T>) -> T {
    marks.iter().find(|(_, key)| labels.contains_key(*key)).map(|(variant, _)| *variant).unwrap_or_default()
}

fn mark_of<T: PartialEq>(value: T, marks: &Marks<T>) -> Option<&'static str> {
    marks.iter().find(|(variant, _)| *variant == value).map(|(_, key)| *key)
}

/// The most attempts that a restart policy with a window may allow: their times must fit into a task's labels.
pub const MAX_ATTEMPTS_IN_WINDOW: u64 = 1000;

const ORIGINS: &Marks<Origin> = &[(Origin::EarlySuccessor, "skep.early"), (Origin::GlobalJob, GLOBAL_JOB_LABEL)];
const ENDINGS: &Marks<Ending> = &[(Ending::Lost, "skep.lost"), (Ending::ExitedEarly, "skep.exited-early")];
const SUCCESSIONS: &Marks<Succession> = &[
    (Succession::Stopped, WAS_STOPPED),
    (Succession::Awaited, AWAITED_LABEL),
    (Succession::TimedOut, "skep.timed-out"),
];
const REBALANCES: &Marks<Rebalance> = &[(Rebalance::MustMove, "skep.must-move")];
const NETWORKINGS: &Marks<Networking> = &[(Networking::Isolated, isolation::LABEL)];
const OUTSIDES: &Marks<Outside> = &[(Outside::CutOff, CUT_OFF_LABEL)];

const SEQUENCE: &str = "skep.sequence";
const RESTARTS: &str = skep_base::types::workload::image::RESTARTS_LABEL;
const RESTART_TIMES: &str = "skep.restart-times";
const QUICK_FAILURES: &str = "skep.quick-failures";
const SERIES_BEGAN: &str = "skep.crashes-began";
const DELAY: &str = "skep.delay";
const UPDATE_BEGAN: &str = "skep.update-began";
const MOVE_BEGAN: &str = "skep.move-began";
const RENEWAL_BEGAN: &str = "skep.renewal-began";
const FAILED_RENEWAL: &str = "skep.failed-renewal";
const MONITORED: &str = "skep.monitored";
const FAILED_UPDATE: &str = "skep.failed-update";
const HAD_NO_NODE: &str = "skep.had-no-node";
const ENDED: &str = "skep.ended";
const WAS_STOPPED: &str = "skep.was-stopped";
const REACHED_BY: &str = "skep.reached-by";
const BOOT_WAIT: &str = "skep.boot-wait";

#[cfg(test)]
mod tests {
    use super::*;

    /// `stored` has the labels that 0.5.0 writes for the record.
    fn check(record: Record, stored: &[(&str, &str)]) {
        let labels: BTreeMap<String, String> =
            stored.iter().map(|(key, value)| (format!("skep.{key}"), (*value).to_owned())).collect();
        assert_eq!(record.labels(), labels);
        assert_eq!(Record::of(&Task::default().with_labels(labels)), record);
    }

    #[test]
    fn each_variant_is_stored_as_its_released_label() {
        check(Record::default(), &[]);
        check(Record { origin: Origin::EarlySuccessor, ..Record::default() }, &[("early", "1")]);
        check(Record { origin: Origin::GlobalJob, ..Record::default() }, &[("global", "1")]);
        check(Record { ending: Ending::Lost, ..Record::default() }, &[("lost", "1")]);
        check(Record { ending: Ending::ExitedEarly, ..Record::default() }, &[("exited-early", "1")]);
        check(Record { succession: Succession::Awaited, ..Record::default() }, &[("awaited", "1")]);
        check(Record { succession: Succession::Stopped, ..Record::default() }, &[("was-stopped", "1")]);
        check(Record { rebalance: Rebalance::MustMove, ..Record::default() }, &[("must-move", "1")]);
        check(Record { networking: Networking::Isolated, ..Record::default() }, &[("isolated", "1")]);
        check(Record { outside: Outside::CutOff, ..Record::default() }, &[("cut-off", "1")]);
    }

    #[test]
    fn the_facts_of_one_task_are_stored_side_by_side() {
        let record = Record {
            sequence: 2,
            restarts: Restarts { count: 3, times_ms: vec![4, 5], quick_failures: 6, series_began_ms: Some(7) },
            replacement: Some((Cause::Move, 7)),
            ending: Ending::Lost,
            succession: Succession::Awaited,
            rebalance: Rebalance::MustMove,
            boot_wait: Some(BootWait::ForDependencies),
            ..Record::default()
        };
        let stored = [
            ("sequence", "2"),
            ("restarts", "3"),
            ("restart-times", "4,5"),
            ("quick-failures", "6"),
            ("move-began", "7"),
            ("lost", "1"),
            ("awaited", "1"),
            ("must-move", "1"),
            ("boot-wait", "2"),
            ("crashes-began", "7"),
        ];
        check(record, &stored);
    }
}
