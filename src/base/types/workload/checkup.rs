//! What a node has found wrong with itself, by the checks of `skep doctor`.

use serde::{Deserialize, Serialize};

use super::instance::Instance;
use crate::types::NodeId;
use crate::types::finding::Impact;
use crate::types::record::Record;

/// The name of the check that asks for a reboot.
pub const REBOOT_CHECK: &str = "reboot";

/// The checks that a node fails. The record exists only while there is one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkup {
    pub node: NodeId,
    /// The boot during which the checks ran, as the node's description states it.
    pub instance: Option<Instance>,
    pub failed: Vec<FailedCheck>,
}

/// One check that needs a person. A viewer may see all its fields except `detail`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailedCheck {
    /// The name of the check in `skep doctor`.
    pub name: String,
    pub impact: Impact,
    /// The words that follow the node's name in a sentence, such as `needs a reboot`.
    pub predicate: String,
    pub hint: String,
    /// What the check observed when it was reported.
    pub detail: String,
}

impl Record for Checkup {
    const KIND: &'static str = " skep.checkup";

    fn key(&self) -> String {
        self.node.to_string()
    }
}
