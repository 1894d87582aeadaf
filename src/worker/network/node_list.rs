//! The file in which the daemon of an installed node keeps the swarm's list of nodes.
//!
//! `skep install` reads it for the firewall, and `skep doctor` for its probes.

use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::files::{self, StateFiles};
use skep_base::types::NodeId;
use skep_base::types::workload::node_list::NodeList;

/// The list as the managers have last sent it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedList {
    /// The node that has received it.
    pub own: NodeId,
    pub list: NodeList,
}

impl SavedList {
    /// Returns `None` if no manager has sent a list.
    pub fn load(files: &StateFiles) -> Option<Self> {
        serde_json::from_slice(&fs::read(files.node_list()).ok()?).ok()
    }

    pub fn save(&self, state_files: &StateFiles) -> io::Result<()> {
        files::save(&state_files.node_list(), self)
    }
}
