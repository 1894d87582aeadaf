//! Reads the findings and alerts that commands and the status page show, including the alerts that cannot be stored.

use std::collections::BTreeMap;
use std::time::Duration;

use super::outage;
use skep_base::sys::time::wall_ms;
use skep_base::types::alert::{self, Alert, AlertKind, AlertSettings, Subject};
use skep_base::types::api::{Answer, MemberReport, QueryKind, StatusReport};
use skep_base::types::finding::{Cause, Finding, Judgement, SiteState};
use skep_base::types::names::name_list;
use skep_base::types::{MemberRole, Timestamp};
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
        let mut lost = Finding::from(outage::alert(&status.name, status.leaderless_ms, Timestamp(wall_ms())));
        if let Answer::Members(members) = client.query(QueryKind::Members, true, timeout)? {
            name_absent_voters(&mut lost, &members);
        }
        judgement.findings.insert(0, lost);
    }
    Ok(judgement)
}

/// Counts the sites by state, such as `1 down, 2 up`. Returns `None` if there are no sites.
pub fn site_counts(judgement: &Judgement) -> Option<String> {
    let mut counts = BTreeMap::<SiteState, usize>::new();
    for site in &judgement.sites {
        *counts.entry(site.state).or_default() += 1;
    }
    let mut parts: Vec<String> = counts.iter().map(|(state, count)| format!("{count} {}", state.name())).collect();
    if judgement.omitted_sites > 0 {
        parts.push(format!("{} more", judgement.omitted_sites));
    }
    (!counts.is_empty()).then(|| parts.join(", "))
}

/// The subject of a lost majority is the manager that reports it. Those that it misses are added to `affects`.
fn name_absent_voters(finding: &mut Finding, members: &[MemberReport]) {
    let absent = members.iter().filter(|member| member.role == MemberRole::Voter && !member.reachable);
    let mut names: Vec<&String> = absent.map(|member| &member.name).collect();
    if names.is_empty() {
        return;
    }
    names.sort();
    finding.summary += &format!("; it cannot reach {}", name_list(&names));
    finding.affects =
        names.into_iter().map(|name| Subject { node: Some(name.clone()), ..Subject::default() }).collect();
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
