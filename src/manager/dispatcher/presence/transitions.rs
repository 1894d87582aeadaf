//! The leader's log lines for nodes that go down or come back.
//!
//! They follow the store and not the service's own changes, because a node's report also makes it ready.

use std::collections::BTreeSet;

use log::Level;

use skep_base::types::NodeId;
use skep_base::types::object::{Node, NodeState};
use skep_consensus::store::State;

#[derive(Debug, Default)]
pub struct Transitions {
    /// `None` before the first look: the former leader has logged the nodes that were down then.
    down: Option<BTreeSet<NodeId>>,
}

impl Transitions {
    /// The lines for what has changed since the last call.
    pub fn take(&mut self, state: &State) -> Vec<(Level, String)> {
        let down: BTreeSet<NodeId> =
            state.nodes().filter(|node| node.status.state == NodeState::Down).map(|node| node.id).collect();
        let Some(before) = self.down.replace(down.clone()) else { return Vec::new() };
        let gone: Vec<&Node> = down.difference(&before).filter_map(|id| state.node(*id)).collect();
        let back: Vec<&Node> = before.difference(&down).filter_map(|id| state.node(*id)).collect();
        let gone = lines(&gone, "down").into_iter().map(|line| (Level::Warn, line));
        gone.chain(lines(&back, "ready again").into_iter().map(|line| (Level::Info, line))).collect()
    }
}

fn lines(nodes: &[&Node], what: &str) -> Vec<String> {
    if nodes.len() > MAX_NAMED {
        let names: Vec<&str> = nodes[..MAX_NAMED].iter().map(|node| node.description.hostname.as_str()).collect();
        let count = nodes.len();
        let names = names.join(", ");
        return vec![format!("{count} nodes are {what}: {names} and {} more; see `skep node ls`", count - MAX_NAMED)];
    }
    let line = |node: &&Node| {
        let separator = if node.status.message.is_empty() { "" } else { ": " };
        format!("node {} ({}) is {what}{separator}{}", node.description.hostname, node.id, node.status.message)
    };
    nodes.iter().map(line).collect()
}

/// More nodes than this share one line.
const MAX_NAMED: usize = 10;
