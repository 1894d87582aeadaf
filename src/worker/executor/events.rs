//! An event of a container that no engine reports.

use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub struct ContainerEvent {
    /// Counts the events of this daemon, from 1.
    pub number: u64,
    pub time_ms: u64,
    pub container: String,
    /// As Docker names it, such as `start` or `health_status: healthy`.
    pub action: String,
    /// The container's labels, with its `name` and `image`.
    pub attributes: BTreeMap<String, String>,
}
