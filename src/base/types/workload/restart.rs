//! What a node needs to restart a crashed task in place while it has no leader.
//!
//! The managers send a [`Grant`] for each task that may be restarted, and withdraw it when the task is to stop or one of its
//! volumes is held. `worker::tasks` decides when to use it.
//!
//! A task that waits for its restart has a grant too, if it is to run on the node on which the task before it has ended.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::sys::backoff::Backoff;
use crate::types::NodeId;
use crate::types::object::{PortConfig, RestartPolicy, Task, TaskState};

/// Allows a node to restart one task. The node keeps the task's secrets and configs for as long as it has the grant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Grant {
    /// `None` if the record just before has brought the whole task.
    pub task: Option<Box<Task>>,
    pub terms: Terms,
}

/// Says when and how often a task may be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The service's present policy, which may be newer than the task's.
    pub policy: RestartPolicy,
    /// The attempts that the earlier tasks of the slot have used. With a window, only those that were in it at the task's creation.
    pub used_attempts: u64,
    /// The restarts in place that the node has reported. A new daemon counts on from there.
    pub restarts: u64,
}

/// What a node must know to do the leader's part in starting a task.
///
/// [`Grant`] is released and cannot grow. So a manager sends this as a label of the grant's task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Directions {
    /// It is set if the node may also make the task's first start.
    pub first_start: Option<FirstStart>,
    /// The services that start before the task after a boot, each with whether it must be healthy.
    pub dependencies: BTreeMap<String, bool>,
    /// The node's address in lists of backends. It is empty if the task has no ports.
    pub host: String,
    /// The ingress ports of the task's service.
    pub ingress_ports: Vec<PortConfig>,
}

/// What a task that replaces an ended one has to wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FirstStart {
    pub delay_ms: u64,
    /// A boot has ended the task before it, so it waits for its dependencies.
    pub follows_boot: bool,
}

impl Directions {
    pub fn of(task: &Task) -> Self {
        let json = task.annotations.labels.get(DIRECTIONS_LABEL);
        json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok()).unwrap_or_default()
    }

    pub fn add_to(&self, task: &mut Task) {
        if *self != Self::default() {
            task.annotations.labels.insert(DIRECTIONS_LABEL.to_owned(), serde_json::json!(self).to_string());
        }
    }
}

/// Returns the node on which the task before this one has ended, if this one may wait for its restart there.
pub fn restart_node(task: &Task) -> Option<NodeId> {
    task.annotations.labels.get(RESTART_NODE_LABEL)?.parse().ok()
}

/// Whether the task has the node on which the task before it has ended. That node may start it without a leader.
pub fn is_on_restart_node(task: &Task) -> bool {
    task.was_assigned() && restart_node(task).is_some_and(|node| task.node_id == Some(node))
}

/// Whether the task has not ended, and has started or may have done so without the leader.
pub fn may_be_running(task: &Task) -> bool {
    !task.status.state.is_terminal() && (task.status.state >= TaskState::Starting || is_on_restart_node(task))
}

/// Whether the policy's delay grows in a crash loop. Whoever has chosen another delay, or a limit, gets exactly that.
pub const fn has_growing_delay(policy: &RestartPolicy) -> bool {
    policy.delay_ms == DEFAULT_DELAY_MS && policy.max_attempts == 0
}

/// Returns the delay of a restart after so many quick crashes in a row.
///
/// Each restart writes to the disks of all managers and of its node. One in every 5 s comes to gigabytes a day, which wears
/// out an SD card.
pub fn delay_ms(policy: &RestartPolicy, quick_crashes: u64) -> u64 {
    if !has_growing_delay(policy) {
        return policy.delay_ms;
    }
    Backoff::new(DEFAULT_DELAY_MS, LONGEST_GROWN_DELAY_MS).doubled(quick_crashes.saturating_sub(CRASHES_BEFORE_GROWTH))
}

/// A crash is quick if it comes within this time of the start. A small machine needs seconds to start a container.
pub const QUICK_CRASH_MS: u64 = 10_000;
const CRASHES_BEFORE_GROWTH: u64 = 10;
const DEFAULT_DELAY_MS: u64 = 5000;
const LONGEST_GROWN_DELAY_MS: u64 = 60_000;

/// The label of a task that names the node on which the task before it has ended.
pub const RESTART_NODE_LABEL: &str = "skep.restart-node";
const DIRECTIONS_LABEL: &str = "skep.directions";
