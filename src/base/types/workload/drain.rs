//! The service label that sets how long a stopping task may keep its connections: what managers and nodes both know of it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::types::duration::any_duration;

pub const LABEL: &str = "skep.drain";
/// A node below this level would ignore the label.
pub const LEVEL: u32 = 5;

/// The value of the label.
pub fn parse_ms(text: &str) -> Result<u64, &'static str> {
    let limit = any_duration(text.trim()).filter(|limit| *limit <= LONGEST);
    limit.map(|limit| limit.as_millis() as u64).ok_or("it must be a duration of at most 1h, such as 30s")
}

/// `labels` are those of a service. `None` leaves the limit to the node.
pub fn limit_ms(labels: &BTreeMap<String, String>) -> Option<u64> {
    parse_ms(labels.get(LABEL)?).ok()
}

const LONGEST: Duration = Duration::from_secs(3600);
