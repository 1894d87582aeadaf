//! The records of a swarm of founders.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::NodeId;
use super::record::Record;

/// Exists from the creation of a swarm by its first founder until most founders vote. The swarm takes no write meanwhile: if
/// that one disk were lost, the others would found a second swarm without the write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Founding {
    pub founders: usize,
}

impl Founding {
    pub const KEY: &'static str = "default";

    /// The number of voters from which the swarm takes writes.
    pub const fn majority(&self) -> usize {
        self.founders / 2 + 1
    }
}

impl Record for Founding {
    const KIND: &'static str = " skep.founding";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

/// The labels of a lost founder, from its removal until the box that replaces it has taken them over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vacancy {
    /// The new box's entry in the list of founders.
    pub address: String,
    pub predecessor: NodeId,
    pub labels: BTreeMap<String, String>,
}

impl Record for Vacancy {
    const KIND: &'static str = " skep.vacancy";

    fn key(&self) -> String {
        self.address.clone()
    }
}
