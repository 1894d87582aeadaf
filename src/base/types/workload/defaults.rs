//! What a swarm adds to the specs of new services, whichever client writes them. `manager::defaults` adds it.

use serde::{Deserialize, Serialize};

use crate::types::record::Record;

/// A swarm has at most one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceDefaults {
    /// Whether tasks stay with their local volumes without a label that asks for it.
    pub pin_volumes: bool,
}

impl Default for ServiceDefaults {
    fn default() -> Self {
        Self { pin_volumes: true }
    }
}

impl Record for ServiceDefaults {
    const KIND: &'static str = " skep.service-defaults";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl ServiceDefaults {
    pub const KEY: &'static str = "default";
}
