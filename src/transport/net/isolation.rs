//! Cuts nodes of this process off from each other, for the tests of programs that embed them. It needs no privileges.
//!
//! Each side ignores what the other sends. So a link falls silent as in a real partition, and ends when its pings are missed.
//! Any other connection between the two is closed.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::handler::{ConnectionId, Handler};
use super::run::Net;
use skep_base::sys::mutex::lock;
use skep_base::types::NodeId;

/// Ids are random, so the swarms of tests that run side by side do not disturb each other.
static ISOLATED: Mutex<BTreeSet<NodeId>> = Mutex::new(BTreeSet::new());
/// Spares every other process the lock.
static IS_IN_USE: AtomicBool = AtomicBool::new(false);

/// Cuts `node` off from all other nodes, or joins it to them again. That outlasts a restart of the node.
pub fn set_isolated(node: NodeId, is_isolated: bool) {
    let mut isolated = lock(&ISOLATED);
    if is_isolated {
        isolated.insert(node);
    } else {
        isolated.remove(&node);
    }
    IS_IN_USE.store(!isolated.is_empty(), SeqCst);
}

fn are_separated(one: NodeId, other: NodeId) -> bool {
    if !IS_IN_USE.load(SeqCst) || one == other {
        return false;
    }
    let isolated = lock(&ISOLATED);
    isolated.contains(&one) || isolated.contains(&other)
}

impl<H: Handler> Net<H> {
    /// Returns true if the input that has just arrived on a connection must not be parsed.
    pub(super) fn lose_input_if_isolated(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(id) else { return false };
        let is_separated = connection.node().is_some_and(|node| are_separated(self.settings.node_id, node));
        if !is_separated && !connection.has_lost_input {
            return false;
        }
        connection.has_lost_input = true;
        // After the cut has healed, a link cannot go on, because it has lost frames.
        if !is_separated || !connection.is_peer_link {
            self.close(id);
        }
        true
    }
}
