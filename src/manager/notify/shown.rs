//! The alerts that `skep status`, `skep doctor` and the status page show.

use std::time::Duration;

use super::outage;
use crate::base::sys::time::wall_ms;
use crate::base::types::Timestamp;
use crate::base::types::alert::{self, Alert, AlertSettings};
use crate::base::types::api::StatusReport;
use crate::transport::client::{Client, ClientError};

/// The open alerts in the manager's own copy of the store, and that of a lost majority. It needs no leader.
pub fn open_alerts(client: &mut Client, status: &StatusReport, timeout: Duration) -> Result<Vec<Alert>, ClientError> {
    let mut alerts = Vec::from_iter(client.records::<Alert>("", true, timeout)?.into_iter().map(|it| it.value));
    if status.leader.is_none() {
        let settings = client.record::<AlertSettings>(AlertSettings::KEY, true, timeout)?;
        if status.leaderless_ms >= settings.map(|it| it.value).unwrap_or_default().after_ms {
            alerts.push(outage::alert(&status.name, status.leaderless_ms, Timestamp(wall_ms())));
        }
    }
    Ok(alert::open(alerts))
}
