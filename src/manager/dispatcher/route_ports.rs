//! Tells nodes which task ports exist only for routes. Every node that runs containers gets those ports of all nodes,
//! and closes them to its containers.

use std::collections::{BTreeMap, BTreeSet};

use skep_base::types::object::{Node, Task};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::https::route;
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{NodeId, Selector};
use skep_consensus::store::State;

/// The route ports of each node, which all streams share. A node's ports are computed when a stream first needs them.
#[derive(Debug, Default)]
pub(super) struct RoutePortIndex(BTreeMap<NodeId, BTreeSet<u16>>);

/// Tracks which route ports one stream still has to send.
#[derive(Debug, Default)]
pub(super) struct RoutePortFeed {
    /// Whether the receiver needs the ports at all.
    is_started: bool,
    /// The nodes whose ports must be sent.
    dirty: BTreeSet<NodeId>,
    /// The nodes for which the receiver holds some ports.
    sent: BTreeSet<NodeId>,
}

impl RoutePortIndex {
    /// Notes the change of a task. Returns the task's node if the route ports there have changed.
    pub fn note(&mut self, old: Option<&Task>, new: Option<&Task>) -> Option<NodeId> {
        if old.map(of_task).unwrap_or_default() == new.map(of_task).unwrap_or_default() {
            return None;
        }
        let node = new.or(old)?.node_id?;
        self.0.remove(&node);
        Some(node)
    }

    fn get(&mut self, state: &State, node: NodeId) -> &BTreeSet<u16> {
        self.0.entry(node).or_insert_with(|| state.tasks(Selector::Node(node.into())).flat_map(of_task).collect())
    }
}

impl RoutePortFeed {
    pub fn mark(&mut self, node: NodeId) {
        if self.is_started {
            self.dirty.insert(node);
        }
    }

    pub fn mark_all(&mut self, state: &State) {
        if self.is_started {
            self.dirty.extend(state.nodes().map(|node| node.id));
            self.dirty.extend(&self.sent);
        }
    }

    /// Begins to send the ports once the receiver needs them.
    pub fn start_for(&mut self, state: &State, receiver: &Node) {
        if !self.is_started && needs_ports(receiver) {
            self.is_started = true;
            self.mark_all(state);
        }
    }

    /// Returns the next record, or `None` if the receiver is up to date.
    pub fn next(&mut self, state: &State, index: &mut RoutePortIndex) -> Option<Assignment> {
        while let Some(node) = self.dirty.pop_first() {
            let ports = index.get(state, node).clone();
            if !ports.is_empty() {
                self.sent.insert(node);
            } else if !self.sent.remove(&node) {
                continue;
            }
            return Some(Assignment::RoutePorts { node, ports });
        }
        None
    }
}

/// Returns the ports of its node that a task has only for routes. A container on the network `host` has none: it
/// listens on a port of its own choice, which may have other clients.
fn of_task(task: &Task) -> BTreeSet<u16> {
    if task.status.ports.is_empty() || task.status.state.is_terminal() {
        return BTreeSet::new();
    }
    let is_on_host = task.spec.networks.iter().any(|network| network.target == HOST_NETWORK_ID);
    if is_on_host && task.spec.executor() == DOCKER_EXECUTOR {
        return BTreeSet::new();
    }
    let wanted = task.endpoint.as_ref().map_or(&[][..], |endpoint| &endpoint.spec.ports);
    route::exclusive_ports(wanted, &task.status.ports)
}

/// Whether the node can run containers.
fn needs_ports(node: &Node) -> bool {
    node.description.executor(DOCKER_EXECUTOR) != ExecutorState::Missing
}
