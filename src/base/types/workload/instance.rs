//! Tells apart the machines that have one node's certificate.

use serde::{Deserialize, Serialize};

use super::LogPosition;
use crate::types::ObjectId;

/// One data directory during one boot of its machine.
///
/// The directory has a lock, so two daemons of one instance never run at once. A daemon that is restarted keeps its instance.
/// A reboot and a copy of the directory both make a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance(ObjectId);

impl Instance {
    /// `digest` is that of the boot's id, and of the device and the inode of the data directory.
    pub const fn new(digest: u128) -> Self {
        Self(ObjectId(digest))
    }

    /// A read of logs that asks a connected node whether it is this instance. It has that form because nodes and managers of
    /// every release answer and relay it. The instance itself answers with no page, and any other with an empty page.
    pub fn probe(instance: Option<Self>) -> Vec<(ObjectId, LogPosition)> {
        vec![(instance.map_or(ObjectId(0), |instance| instance.0), LogPosition::Resume(0))]
    }
}
