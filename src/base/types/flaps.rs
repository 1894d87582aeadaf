//! Failures that come and go. The leader counts them, and `control::findings` reports those that repeat.

use serde::{Deserialize, Serialize};

use super::finding::{Cause, node_key, service_key, site_key};
use super::record::Record;
use super::{NodeId, ObjectId, Timestamp};

/// A series with so many failures is a finding.
pub const REPEATS: u32 = 3;

/// A series of short failures of one subject. The leader removes it after a quiet time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Flaps {
    pub cause: Cause,
    /// The id of the node for [`Cause::LinkFlaps`], and otherwise that of the service.
    pub subject: ObjectId,
    /// Counts the failures up to [`REPEATS`].
    pub count: u32,
    /// The time of the last stored failure. Others may have followed within the wait of the alerts.
    pub last: Timestamp,
    /// The time from the first failure to `last`.
    pub span_ms: u64,
}

impl Flaps {
    /// Returns the key of the alert that the subject gets when its failure lasts.
    pub fn lasting_key(&self) -> String {
        match self.cause {
            Cause::LinkFlaps => node_key(NodeId(self.subject.0)),
            Cause::SiteFlaps => site_key(self.subject),
            _ => service_key(self.subject),
        }
    }
}

impl Record for Flaps {
    const KIND: &'static str = " skep.flaps";

    /// The finding and the alert of the series have the same key.
    fn key(&self) -> String {
        format!("{}/{}", self.cause.name(), self.subject)
    }
}
