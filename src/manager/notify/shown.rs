//! The findings and alerts that commands and the status page show: those of the store, and those that cannot be stored.

use std::time::Duration;

use super::outage;
use crate::base::sys::time::wall_ms;
use crate::base::types::Timestamp;
use crate::base::types::alert::{self, Alert, AlertSettings};
use crate::base::types::api::StatusReport;
use crate::base::types::finding::{Finding, Judgement, SiteState};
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

/// Returns what is wrong now, as the connected manager sees it. It needs no leader.
pub fn judgement(client: &mut Client, status: &StatusReport, timeout: Duration) -> Result<Judgement, ClientError> {
    let Some(mut judgement) = client.findings(timeout)? else {
        let findings = open_alerts(client, status, timeout)?.into_iter().map(Finding::from).collect();
        return Ok(Judgement { findings, ..Judgement::default() });
    };
    if status.leader.is_none() && status.leaderless_ms >= ELECTION_MS {
        let lost = outage::alert(&status.name, status.leaderless_ms, Timestamp(wall_ms()));
        judgement.findings.insert(0, lost.into());
        // No failure can be stored now, so the store does not show that a site is up.
        for site in judgement.sites.iter_mut().filter(|site| site.state == SiteState::Up) {
            site.state = SiteState::Unknown;
        }
    }
    Ok(judgement)
}

/// An ordinary election is shorter.
const ELECTION_MS: u64 = 3000;
