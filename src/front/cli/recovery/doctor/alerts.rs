//! Collects the findings of the swarm.

use std::path::Path;
use std::time::Duration;

use super::facts::ManagerFacts;
use crate::base::types::finding::Judgement;
use crate::manager::notify::judgement;
use crate::transport::client::Client;

/// Returns `None` for a manager that is too old for alerts. The reads are stale, so no leader is needed.
pub fn collect(socket: &Path, manager: &ManagerFacts, timeout: Duration) -> Option<Judgement> {
    let mut client = Client::local(socket, timeout).ok()?;
    judgement(&mut client, manager.status.as_ref()?, timeout).ok()
}
