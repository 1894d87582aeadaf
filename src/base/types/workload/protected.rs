//! The mark that `skep stack protect` puts on a stack.

use serde::{Deserialize, Serialize};

use crate::types::record::Record;

/// Says that clients ask before they stop or remove this stack, or take something away from it. The leader checks
/// nothing, because released clients could not consent. Like the stack's data, the record outlives its services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtectedStack {
    pub stack: String,
}

impl Record for ProtectedStack {
    const KIND: &'static str = " skep.protected-stack";

    fn key(&self) -> String {
        self.stack.clone()
    }
}
