//! What the status page shows: a summary of the swarm, and each manager's view of Raft.
//!
//! An [`Overview`] is shown without authentication. It must not get a field for environment, arguments, labels, logs or
//! secrets.

use serde::{Deserialize, Serialize};

use crate::types::api::{LinkReport, RaftEvent, RaftReport};
use crate::types::object::{Availability, NodeState, UpdateState};
use crate::types::{NodeId, ObjectId, Role};

/// The swarm in a bounded size. Of more services or nodes than fit, those in trouble are listed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    pub tasks: PhaseCounts,
    pub service_count: u64,
    pub node_count: u64,
    pub ready_node_count: u64,
    /// In order of name.
    pub services: Vec<ServiceRow>,
    /// In order of name.
    pub nodes: Vec<NodeRow>,
    /// The tasks that have no node.
    pub unassigned: TaskGroup,
    /// The tasks on the nodes that are not listed.
    pub elsewhere: PhaseCounts,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServiceRow {
    pub id: ObjectId,
    pub name: String,
    pub mode: String,
    pub image: String,
    /// Such as `80/tcp`.
    pub ports: Vec<String>,
    pub running: u64,
    pub desired: u64,
    pub completed: u64,
    pub up_to_date: u64,
    pub restarts: u64,
    pub health: Health,
    pub update: Option<UpdateState>,
    pub tasks: PhaseCounts,
    /// What is in the way, each with the number of tasks that it concerns.
    pub reasons: Vec<(u64, String)>,
}

/// How far a service is from its spec, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Failed,
    Converging,
    Converged,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeRow {
    pub id: NodeId,
    pub name: String,
    pub role: Role,
    pub state: NodeState,
    pub availability: Availability,
    pub tasks: TaskGroup,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskGroup {
    pub counts: PhaseCounts,
    /// Empty if the group or the swarm has too many tasks to show each.
    pub tiles: Vec<TaskTile>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskTile {
    pub id: ObjectId,
    pub service: String,
    /// `None` in the global modes.
    pub slot: Option<u64>,
    pub phase: Phase,
}

/// A task's state, its desired state and the state of its node in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    Running,
    Starting,
    /// Waits for a node.
    Pending,
    Stopping,
    /// Failed and was not replaced, is unhealthy, or waits for its restart delay.
    Failing,
    /// Its node is down.
    Lost,
    Complete,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseCounts {
    pub running: u64,
    pub starting: u64,
    pub pending: u64,
    pub stopping: u64,
    pub failing: u64,
    pub lost: u64,
    pub complete: u64,
}

impl PhaseCounts {
    pub const fn count(&mut self, phase: Phase) {
        *match phase {
            Phase::Running => &mut self.running,
            Phase::Starting => &mut self.starting,
            Phase::Pending => &mut self.pending,
            Phase::Stopping => &mut self.stopping,
            Phase::Failing => &mut self.failing,
            Phase::Lost => &mut self.lost,
            Phase::Complete => &mut self.complete,
        } += 1;
    }

    pub const fn total(&self) -> u64 {
        self.running + self.starting + self.pending + self.stopping + self.failing + self.lost + self.complete
    }
}

/// One manager's view of Raft at one moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RaftSample {
    pub node_id: NodeId,
    pub report: RaftReport,
    pub links: Vec<LinkReport>,
    /// By sender, since the manager started.
    pub received: Vec<(NodeId, MessageCounts)>,
    /// The most recent ones, oldest first.
    pub events: Vec<RaftEvent>,
}

/// Raft messages by type. Pre-votes count as votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageCounts {
    pub vote_request: u64,
    pub vote_granted: u64,
    pub vote_refused: u64,
    pub append: u64,
    pub append_reply: u64,
    pub heartbeat: u64,
    pub heartbeat_reply: u64,
    pub snapshot: u64,
}
