//! The addresses from which nodes may reach each other's task ports.

use std::collections::BTreeSet;

use crate::constraint::host;
use skep_base::types::NodeId;
use skep_base::types::object::{MembershipState, Node};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::wire::Assignment;
use skep_consensus::store::State;

/// What one stream has yet to say of the swarm's nodes.
#[derive(Debug, Default)]
pub(super) struct PeerFeed {
    is_started: bool,
    dirty: BTreeSet<NodeId>,
    /// The nodes that the receiver lists.
    sent: BTreeSet<NodeId>,
}

impl PeerFeed {
    /// Whether the receiver needs the list.
    pub const fn is_started(&self) -> bool {
        self.is_started
    }

    pub fn mark(&mut self, node: NodeId) {
        self.dirty.insert(node);
    }

    pub fn mark_all(&mut self, state: &State) {
        if self.is_started {
            self.dirty.extend(state.nodes().map(|node| node.id).chain(self.sent.iter().copied()));
        }
    }

    /// Begins the list once the receiver needs it.
    pub fn start_for(&mut self, state: &State, receiver: &Node) {
        if !self.is_started && needs_peers(receiver) {
            self.start(state);
        }
    }

    /// Begins the list, also for a receiver that runs no containers.
    pub fn start(&mut self, state: &State) {
        if !self.is_started {
            self.is_started = true;
            self.mark_all(state);
        }
    }

    /// The receiver's own record comes last, and tells it that its list is complete.
    pub fn next(&mut self, state: &State, receiver: NodeId) -> Option<Assignment> {
        let node = self.dirty.iter().copied().find(|node| *node != receiver).or(self.dirty.first().copied())?;
        self.dirty.remove(&node);
        let hosts = state.node(node).map(hosts).unwrap_or_default();
        if hosts.is_empty() {
            self.sent.remove(&node)
        } else {
            self.sent.insert(node)
        };
        Some(Assignment::Peer { node, hosts })
    }
}

/// Whether a change of a node concerns any [`PeerFeed`].
pub(super) fn is_changed(old: Option<&Node>, new: Option<&Node>) -> bool {
    let facts = |node: &Node| (hosts(node), needs_peers(node));
    old.map(facts) != new.map(facts)
}

/// Its address in the swarm and those of its links: which one a connection comes from depends on its routes. A node that is
/// down counts, because its proxy may still run.
fn hosts(node: &Node) -> Vec<String> {
    if node.spec.membership == MembershipState::Pending {
        return Vec::new();
    }
    let links = node.description.link_addresses().map(|link| link.addr().to_string());
    let own = Some(host(node).to_owned()).filter(|host| !host.is_empty());
    links.chain(own).collect::<BTreeSet<_>>().into_iter().collect()
}

fn needs_peers(node: &Node) -> bool {
    node.description.executor(DOCKER_EXECUTOR) != ExecutorState::Missing
}
