//! Tells apart the machines that have one node's certificate.

use serde::{Deserialize, Serialize};

use super::LogPosition;
use crate::base::types::ObjectId;
use crate::base::types::object::NodeDescription;

const INSTANCE: &str = "Instance";

/// One data directory during one boot of its machine.
///
/// The directory has a lock, so two daemons of one instance never run at once. A daemon that is restarted keeps its instance.
/// A reboot and a copy of the directory both make a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance(u128);

impl Instance {
    /// `digest` is that of the boot's id, and of the device and the inode of the data directory.
    pub const fn new(digest: u128) -> Self {
        Self(digest)
    }

    /// A read of logs that asks a connected node whether it is this instance. It has that form because nodes and managers of
    /// every release answer and relay it. The instance itself answers with no page, and any other with an empty page.
    pub fn probe(instance: Option<Self>) -> Vec<(ObjectId, LogPosition)> {
        vec![(ObjectId(instance.map_or(0, |instance| instance.0)), LogPosition::Resume(0))]
    }
}

impl NodeDescription {
    /// `None` for a node without executors, and for a node of version 0.3.0 or earlier.
    pub(crate) fn instance(&self) -> Option<Instance> {
        u128::from_str_radix(self.entries(INSTANCE).next()?, 16).ok().map(Instance)
    }

    pub(crate) fn state_instance(&mut self, instance: Instance) {
        self.plugins.push((INSTANCE.to_owned(), format!("{:032x}", instance.0)));
    }
}
