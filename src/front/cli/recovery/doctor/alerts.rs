//! Collects the open alerts, and the receivers that do not get them.

use std::path::Path;
use std::time::Duration;

use super::facts::ManagerFacts;
use crate::base::types::alert::Alert;
use crate::base::types::receiver::{Delivery, DeliveryFailure};
use crate::manager::notify::open_alerts;
use crate::transport::client::Client;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlertFacts {
    pub open: Vec<Alert>,
    /// Each with the name of its receiver.
    pub failures: Vec<(String, DeliveryFailure)>,
}

impl AlertFacts {
    /// `None` for a manager that is too old for alerts. The reads are stale, so no leader is needed.
    pub fn collect(socket: &Path, manager: &ManagerFacts, timeout: Duration) -> Option<Self> {
        let mut client = Client::local(socket, timeout).ok()?;
        let open = open_alerts(&mut client, manager.status.as_ref()?, timeout).ok()?;
        let deliveries = client.records::<Delivery>("", true, timeout).unwrap_or_default();
        let failures = deliveries.into_iter().filter_map(|it| Some((it.value.receiver, it.value.failure?)));
        Some(Self { open, failures: failures.collect() })
    }
}
