//! The record of a stack that a command has stopped, and has not started again as it meant to.

use serde::{Deserialize, Serialize};

use crate::types::Timestamp;
use crate::types::record::Record;

/// Tells skep's own stop of a stack from a user's. The next command that succeeds on the stack removes the record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeftStopped {
    pub stack: String,
    pub began: Timestamp,
    /// The revision to which the command was returning with its data. It is `None` for a restart.
    pub restores: Option<u64>,
}

impl Record for LeftStopped {
    const KIND: &'static str = " skep.left-stopped";

    fn key(&self) -> String {
        self.stack.clone()
    }
}
