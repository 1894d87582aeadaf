//! How soon a swarm replaces the stateless tasks of a lost machine.
//!
//! The leader marks a node as *silent* when its machine has stopped answering (`manager::dispatcher::silence`). That is long
//! before the node is down. The orchestrator then starts early successors (`manager::orchestrator::early`).

use serde::{Deserialize, Serialize};

use super::facts::Unattended;
use crate::types::object::{Node, NodeState};
use crate::types::record::Record;

/// A swarm has at most one. A new swarm is created with it, and an upgraded swarm has none until somebody stores one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverSettings {
    pub early_successors: bool,
}

impl Record for FailoverSettings {
    const KIND: &'static str = " skep.failover-settings";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl FailoverSettings {
    pub const KEY: &'static str = "default";
}

impl Node {
    /// Returns the shim's report if the node is *unattended*: it is down only because its daemon does not run.
    #[doc(hidden)]
    pub fn unattended(&self) -> Option<Unattended> {
        // The report about a dropped manager is from before the recovery, and its daemon must not be started.
        let may_return = self.status.state == NodeState::Down && !self.was_dropped();
        if may_return { self.description.json_facts().unattended } else { None }
    }

    /// Returns whether [`Self::unattended`] has a report.
    #[doc(hidden)]
    pub fn is_unattended(&self) -> bool {
        self.unattended().is_some()
    }

    /// Returns whether the node's machine has stopped answering, while the node is not down yet.
    #[doc(hidden)]
    pub fn is_silent(&self) -> bool {
        // A silent node has a message, so the usual answer decodes no facts.
        self.status.state == NodeState::Ready && !self.status.message.is_empty() && self.description.is_silent()
    }

    /// Sets or removes the mark of a silent node, and the message that explains it.
    #[doc(hidden)]
    pub fn set_silent(&mut self, is_silent: bool) {
        if self.is_silent() == is_silent {
            return;
        }
        self.description.update_facts(|facts| facts.is_silent = is_silent);
        self.status.message = if is_silent { SILENT.to_owned() } else { String::new() };
    }
}

const SILENT: &str = "its machine does not answer, so it gets no new tasks";
