//! Tracks the shims that report in place of their daemon.
//!
//! Such a report does not keep a node from going down, because only a daemon starts and stops tasks. It shows that the machine
//! runs. A dead machine sends none, so its tasks lose their traffic when the node goes down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{MISSED, heartbeat, rounds_in};
use skep_base::types::object::{Node, TaskState};
use skep_base::types::workload::facts::Unattended;
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;

#[derive(Debug, Default)]
pub struct Shims {
    /// The number of rounds that have ended in this term.
    round: u32,
    /// The last report of each shim that still counts, after the round in which it came.
    reports: BTreeMap<NodeId, (u32, Unattended)>,
}

impl Shims {
    /// Takes the failed tasks of each shim that has reported in the round.
    pub fn end_round(&mut self, state: &State, reported: BTreeMap<NodeId, BTreeSet<ObjectId>>) {
        if self.round == 0 {
            // The shims need some time to find a new leader.
            self.reports.extend(state.nodes().filter_map(|node| Some((node.id, (0, node.unattended()?)))));
        }
        self.round += 1;
        for (node, failed) in reported {
            let is_news = |id: &ObjectId| {
                state
                    .task(*id)
                    .is_some_and(|task| task.node_id == Some(node) && task.status.state == TaskState::Running)
            };
            let failed_tasks = failed.into_iter().filter(is_news).take(MAX_FAILED_TASKS).collect();
            self.reports.insert(node, (self.round, Unattended { failed_tasks }));
        }
        let allowed = (MISSED / 2).max(SHORTEST_SILENCE.div_duration_f64(heartbeat(state)) as u32);
        self.reports.retain(|node, (round, _)| self.round - *round < rounds_in(allowed, state, *node));
    }

    /// Returns the report to store with a node that is down. A node that has announced its shutdown has stopped its tasks.
    pub fn report_of(&self, node: &Node) -> Option<Unattended> {
        let (_, report) = self.reports.get(&node.id)?;
        (!node.description.is_shutting_down()).then(|| report.clone())
    }
}

/// A shim reports once a second, however short the heartbeat period is.
const SHORTEST_SILENCE: Duration = Duration::from_secs(3);
/// The ids must fit into the node's description.
const MAX_FAILED_TASKS: usize = 200;
