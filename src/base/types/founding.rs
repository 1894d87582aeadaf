//! The records of a swarm of founders.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::record::Record;
use super::{NodeId, Timestamp};

/// The feature level from which the leader promotes a founder that has lost its log, and reports a lead without work.
pub const MENDING_LEVEL: u32 = 10;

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

/// A founder that has given up its log. The record lasts until a day after the founder has been promoted again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mending {
    pub node: NodeId,
    pub defect: LogDefect,
    /// How often the founder has given up its log, without a sound day in between.
    pub count: u64,
    /// When the leader has last promoted it.
    pub promoted_at: Option<Timestamp>,
}

/// Why a manager must not vote with its log any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogDefect {
    /// The log cannot be read. That says nothing about the other files on its disk.
    Damaged,
    /// The disk has lost acknowledged writes, and so may have lost those to its volumes too.
    #[default]
    GoneBack,
}

impl LogDefect {
    /// Returns the clause that says what has happened to a manager.
    pub const fn clause(self) -> &'static str {
        match self {
            Self::Damaged => "its log was damaged",
            Self::GoneBack => "its disk has gone back in time",
        }
    }
}

impl Record for Mending {
    const KIND: &'static str = " skep.mending";

    fn key(&self) -> String {
        self.node.to_string()
    }
}
