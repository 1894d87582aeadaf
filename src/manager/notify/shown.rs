//! Reads the findings and alerts that commands and the status page show, including the alerts that cannot be stored.

use std::time::Duration;

use super::outage;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::alert::{self, Alert, AlertKind, AlertSettings};
use skep_base::types::api::StatusReport;
use skep_base::types::finding::{Cause, Judgement};
use skep_transport::client::{Client, ClientError};

/// Returns the open alerts that the connected manager knows: the stored alerts, and those that cannot be stored.
///
/// This works without a leader.
pub fn open_alerts(client: &mut Client, status: &StatusReport, timeout: Duration) -> Result<Vec<Alert>, ClientError> {
    let records = client.records::<Alert>("", true, timeout)?;
    let mut alerts: Vec<Alert> = records.into_iter().map(|record| record.value).collect();
    refresh(&mut alerts, client.findings(timeout)?);
    if status.leader.is_none() {
        let record = client.record::<AlertSettings>(AlertSettings::KEY, true, timeout)?;
        let settings = record.map(|record| record.value).unwrap_or_default();
        if status.leaderless_ms >= settings.after_ms {
            alerts.push(outage::alert(&status.name, status.leaderless_ms, Timestamp(wall_ms())));
        }
    }
    Ok(alert::open(alerts))
}

/// Returns what is wrong now, as the connected manager sees it. This works without a leader.
pub fn judgement(client: &mut Client, status: &StatusReport, timeout: Duration) -> Result<Judgement, ClientError> {
    let mut judgement = client.findings(timeout)?;
    if status.leader.is_none() && status.leaderless_ms >= outage::ELECTION_MS {
        let lost = outage::alert(&status.name, status.leaderless_ms, Timestamp(wall_ms()));
        judgement.findings.insert(0, lost.into());
    }
    Ok(judgement)
}

/// Updates a copy of the stored alerts from the present findings.
///
/// Usually this only gives the alerts about disks their present numbers. But if the leader has no disk space, it cannot
/// rewrite or end any stored alert. Then every alert is updated, and the alerts without a finding are removed.
fn refresh(alerts: &mut Vec<Alert>, judgement: Judgement) {
    let leader_disk_is_full = judgement.findings.iter().any(|finding| finding.cause == Cause::NoRoom);
    if leader_disk_is_full && judgement.omitted_findings == 0 {
        alerts.retain(|alert| judgement.findings.iter().any(|finding| finding.alert == Some(alert.id)));
    }
    for finding in judgement.findings {
        // Skip the findings that have no alert.
        let Some(id) = finding.alert else { continue };
        let Some(since) = finding.since else { continue };
        if finding.cause == Cause::NoRoom {
            // The alert about the leader's full disk cannot be stored, so add it to the list.
            let alert = Alert { id, key: finding.key.clone(), since, ..Alert::default() };
            alerts.push(alert.described_by(finding));
        } else if let Some(alert) = alerts.iter_mut().find(|alert| alert.id == id)
            && (leader_disk_is_full || alert.kind == AlertKind::DiskFull)
        {
            *alert = alert.clone().described_by(finding);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::ObjectId;
    use skep_base::types::finding::Finding;

    fn alert(id: u128, cause: Cause, detail: &str) -> Alert {
        Alert { id: ObjectId(id), kind: cause.kind(), cause, detail: detail.to_owned(), ..Alert::default() }
    }

    fn check(found: &[Alert]) -> Vec<String> {
        let mut alerts = vec![alert(1, Cause::DiskNearlyFull, "762MiB"), alert(2, Cause::CrashLoop, "crashes")];
        let findings = found.iter().cloned().map(Finding::from).collect();
        refresh(&mut alerts, Judgement { findings, ..Judgement::default() });
        alerts.into_iter().map(|alert| alert.detail).collect()
    }

    #[test]
    fn a_leader_without_room_shows_its_own_alert_and_no_outdated_one() {
        assert_eq!(check(&[alert(1, Cause::DiskNearlyFull, "90MiB")]), ["90MiB", "crashes"]);
        assert_eq!(check(&[alert(3, Cause::NoRoom, "no room"), alert(1, Cause::DiskFull, "0B")]), ["0B", "no room"]);
    }
}
