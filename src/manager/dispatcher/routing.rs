//! Restricts a stream of assignments to what a shim needs while its daemon is down: the ways to the tasks of other nodes.
//!
//! Such a stream is not the node's own. It gets no task, secret, record or request, and says nothing about the node's presence.

use std::collections::BTreeSet;

use skep_base::types::object::{NodeState, TaskState};
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{NodeId, Selector};
use skep_consensus::store::State;

/// What a shim's stream has said of the tasks that no daemon attends.
#[derive(Debug, Default)]
pub(super) struct RoutingFeed {
    /// The nodes whose tasks were sent last.
    nodes: BTreeSet<NodeId>,
}

impl RoutingFeed {
    /// Returns a record if other nodes are down than at the last call. A node without a daemon reports no change of its tasks.
    pub fn next(&mut self, state: &State, receiver: NodeId) -> Option<Assignment> {
        let down = state.nodes().filter(|node| node.status.state == NodeState::Down).map(|node| node.id);
        let nodes: BTreeSet<NodeId> = down.chain([receiver]).collect();
        if nodes == self.nodes {
            return None;
        }
        self.nodes = nodes;
        let tasks = self.nodes.iter().flat_map(|node| state.tasks(Selector::Node((*node).into())));
        let running = tasks.filter(|task| task.status.state == TaskState::Running);
        Some(Assignment::UnattendedTasks(running.map(|task| task.id).collect()))
    }
}

/// Whether a shim's stream may carry the record. A new kind of record is withheld unless it is added here.
pub(super) const fn admits(record: &Assignment) -> bool {
    matches!(
        record,
        Assignment::Synced { .. }
            | Assignment::UnattendedTasks(_)
            | Assignment::IngressPorts { .. }
            | Assignment::Overlay(_)
            | Assignment::EncryptedOverlay(_)
            | Assignment::OverlayReleased(_)
            | Assignment::Peer { .. }
            | Assignment::RoutePorts { .. }
            | Assignment::Tunnel { .. }
            | Assignment::TunnelPeer { .. }
            | Assignment::Entry(_)
            | Assignment::HttpRoutes { .. }
            | Assignment::HttpRoutesAsOf(_)
    )
}
