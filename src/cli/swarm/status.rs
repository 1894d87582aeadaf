//! `skep status`: what a manager or a worker says of itself, and the sites and findings that a manager knows.

use serde_json::{Value, json};

use skep_base::sys::time::wall_ms;
use skep_base::types::MemberRole;
use skep_base::types::api::{
    Answer, CertificateReport, MemberReport, QueryKind, RaftState, ReportedState, StatusReport,
};
use skep_base::types::duration::short_duration;
use skep_base::types::finding::{Cause, FindingKey, Judgement};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{Ended, Exit};
use skep_deploy::command::objects::{micros, word};
use skep_deploy::command::ui::Text;
use skep_deploy::stack::name_list;
use skep_manager::notify::{judgement, open_alerts, site_counts};

/// `skep status`.
pub fn status(context: &mut CommandContext) -> Ended {
    context.client.remember_reads();
    if context.is_remote() {
        context.ahead(|context| {
            let _ = context.query(QueryKind::Status);
            let _ = context.client.findings(context.timeout);
            let _ = context.client.restricted_user(context.timeout);
        });
    }
    let Answer::Status(report) = context.query(QueryKind::Status)? else { return Err(unexpected()) };
    // A worker has no findings, nor has a manager that is locked or is joining.
    let found = (report.voters > 0).then(|| judgement(&mut context.client, &report, context.timeout));
    let found = match found {
        Some(Err(error)) if report.is_in(ReportedState::Ready) => {
            context.ui.warn(&format!("cannot tell whether the sites are up: {error}"));
            None
        }
        other => other.and_then(Result::ok),
    };
    let mut voters = Voters { all: report.voters, reachable: report.reachable, behind: 0 };
    if let Some(found) = found.as_ref().filter(|found| found.findings.iter().any(|it| it.cause == Cause::ManagerBehind))
        && let Ok(Answer::Members(members)) = context.query(QueryKind::Members)
    {
        voters = Voters::of(&members, found);
    }
    let document = |context: &mut CommandContext| {
        let mut document = json!(report);
        document["tolerates_now"] = json!(voters.tolerates_now());
        document["behind"] = json!(voters.behind);
        if report.voters > 0
            && let Ok(alerts) = open_alerts(&mut context.client, &report, context.timeout)
        {
            document["alerts"] = json!(alerts);
        }
        if let Some(found) = &found {
            document["findings"] = json!(found.findings);
            document["sites"] = json!(found.sites);
        }
        document
    };
    let text = |context: &mut CommandContext| {
        let mut text = found.as_ref().map(|found| judgement_text(found, wall_ms())).unwrap_or_default();
        text.section(status_text(&report, voters));
        if found.is_some()
            && report.is_in(ReportedState::Ready)
            && let Some(line) = backups_line(context)
        {
            text.section(line);
        }
        text
    };
    context.ui.clone().report_from(context, document, text)?;
    Ok(status_exit(&report.state))
}

/// Returns a line if the swarm has pinned data while backups are off. Only an admin gets it, who can turn them on.
fn backups_line(context: &mut CommandContext) -> Option<String> {
    if context.client.restricted_user(context.timeout).ok()?.is_some() {
        return None;
    }
    let status = context.client.backup_status(true, context.timeout).ok()?;
    let names = name_list(status.saved().filter(|part| part.node.is_some()).map(|part| &part.name));
    if status.settings.is_some() || names.is_empty() {
        return None;
    }
    Some(format!("backups   off: the data in {names} has no backup; `skep backup enable` turns them on"))
}

/// A manager that has not joined yet, or leads without serving, is of no use to anyone, whoever it takes for the leader.
pub fn status_exit(state: &str) -> Exit {
    if ReportedState::from_name(state) == Some(ReportedState::Ready) { Exit::Done } else { Exit::Unavailable }
}

fn status_text(report: &StatusReport, voters: Voters) -> Text {
    let named = |id: String, name: &str| if name.is_empty() { id } else { format!("{id} ({name})") };
    if report.role == RaftState::Worker {
        return worker_text(report, &named(report.node_id.to_string(), &report.name));
    }
    let leader = match report.leader {
        Some(leader) => named(leader.to_string(), &report.leader_name),
        None => format!("none for {}", short_duration(report.leaderless_ms)),
    };
    // Before there is a certificate there are neither of these.
    let known = |id: u128, text: String| if id == 0 { "none yet".to_owned() } else { text };
    let mut rows = vec![
        ("node", named(known(report.node_id.0, report.node_id.to_string()), &report.name)),
        ("cluster", known(report.cluster_id.0, report.cluster_id.to_string())),
        ("state", report.state.clone()),
    ];
    // One that is locked or has not joined knows nothing of the swarm: zeros would look like a swarm without managers.
    if report.voters > 0 {
        rows.extend([
            ("role", word(&json!(report.role))),
            ("leader", leader),
            ("term", report.term.to_string()),
            ("commit", report.commit.to_string()),
            ("applied", report.applied.to_string()),
            ("revision", report.revision.to_string()),
            ("voters", format!("{} ({})", voters.tolerance(), voters.counts())),
        ]);
    }
    rows.push(("version", report.version.clone()));
    let mut text = Text::new();
    for (key, value) in rows {
        text.field(key, value);
    }
    if let Some(certificate) = &report.certificate {
        text.field("identity", certificate_text(certificate));
    }
    for warning in &report.warnings {
        text.field("warning", warning);
    }
    if !report.links.is_empty() {
        let rows: Vec<Value> = report
            .links
            .iter()
            .map(|link| {
                json!({
                    "peer": link.node_id,
                    "addr": link.addr,
                    "connected": link.alive,
                    "rtt": micros(link.rtt_us),
                    "clock": format!("{:+} ms", link.clock_offset_ms),
                    "sync": micros(link.sync_us),
                })
            })
            .collect();
        let columns = [
            ("PEER", "peer"),
            ("ADDR", "addr"),
            ("CONNECTED", "connected"),
            ("RTT", "rtt"),
            ("CLOCK", "clock"),
            ("SYNC", "sync"),
        ];
        text.section(Text::table(&columns, &rows));
    }
    text
}

/// Returns the sites and the findings with an empty line after them, or nothing if there are none.
fn judgement_text(found: &Judgement, now_ms: u64) -> Text {
    let mut text = Text::new();
    if let Some(counts) = site_counts(found) {
        text.field("sites", counts);
    }
    for finding in found.findings.iter().take(NAMED_FINDINGS) {
        text.field(finding.impact.name(), finding.headline(now_ms));
        text.field("", format!("hint: {}", finding.hint));
    }
    let unnamed = found.findings.len().saturating_sub(NAMED_FINDINGS) + found.omitted_findings;
    if unnamed > 0 {
        text.field("", format!("{unnamed} more things are wrong; see `skep alert ls`"));
    }
    text
}

/// The numbers of voters.
#[derive(Clone, Copy)]
pub(super) struct Voters {
    pub all: u32,
    reachable: u32,
    /// They are reachable, but confirm no write.
    behind: u32,
}

impl Voters {
    pub fn of(members: &[MemberReport], found: &Judgement) -> Self {
        let mut voters = Self { all: 0, reachable: 0, behind: 0 };
        for member in members.iter().filter(|member| member.role == MemberRole::Voter) {
            let key = FindingKey::Lag(member.node_id).to_string();
            voters.all += 1;
            voters.reachable += u32::from(member.reachable);
            voters.behind += u32::from(member.reachable && found.findings.iter().any(|finding| finding.key == key));
        }
        voters
    }

    /// Whether all voters take part.
    pub const fn is_complete(self) -> bool {
        self.reachable >= self.all && self.behind == 0
    }

    /// How many more voters may fail before the majority is lost. The report's `tolerates` assumes that all take part.
    const fn tolerates_now(self) -> u32 {
        self.reachable.saturating_sub(self.behind + self.all / 2 + 1)
    }

    /// Says how many more voters may fail, or that the majority is lost.
    pub fn tolerance(self) -> String {
        let s = if self.all == 1 { "" } else { "s" };
        let margin = match self.tolerates_now() {
            _ if self.reachable <= self.all / 2 + self.behind => "no majority".to_owned(),
            more if !self.is_complete() => format!("tolerates {more} more"),
            failures => format!("tolerates {failures}"),
        };
        format!("{} voter{s}, {margin}", self.all)
    }

    pub fn counts(self) -> String {
        match self.behind {
            0 => format!("{} reachable", self.reachable),
            behind => format!("{} reachable, {behind} behind", self.reachable),
        }
    }
}

/// A worker has no log to speak of.
fn worker_text(report: &StatusReport, node: &str) -> Text {
    let manager = match &report.manager {
        Some((manager, addr)) => format!("{manager} at {addr}"),
        None => "none".to_owned(),
    };
    let certificate = report.certificate.as_ref().map(certificate_text).unwrap_or_default();
    let mut text = Text::new();
    for (key, value) in [
        ("node", node.to_owned()),
        ("cluster", report.cluster_id.to_string()),
        ("state", report.state.clone()),
        ("role", "worker".to_owned()),
        ("manager", manager),
        ("identity", certificate),
        ("version", report.version.clone()),
    ] {
        text.field(key, value);
    }
    for warning in &report.warnings {
        text.field("warning", warning);
    }
    text
}

fn certificate_text(certificate: &CertificateReport) -> String {
    let CertificateReport { role, expires_at, renews_at, .. } = certificate;
    format!("{} certificate until {expires_at}, renewed about {renews_at}", role.name())
}

const NAMED_FINDINGS: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::finding::{Finding, Site, SiteState};

    #[test]
    fn sites_are_counted_and_many_findings_are_cut_short() {
        let finding = Finding { summary: "a\x1b[2J".to_owned(), hint: "b".to_owned(), ..Finding::default() };
        let sites = [SiteState::Up, SiteState::Down, SiteState::Up].map(|state| Site { state, ..Site::default() });
        let text =
            judgement_text(&Judgement { findings: vec![finding; 12], sites: sites.into(), ..Judgement::default() }, 0);
        assert!(text.starts_with("sites     1 down, 2 up\n") && text.ends_with("`skep alert ls`\n"), "{text}");
        assert!(text.matches("hint: b").count() == 10 && text.contains("2 more") && !text.contains('\x1b'), "{text}");
        assert_eq!(judgement_text(&Judgement::default(), 0), "");
    }

    #[test]
    fn voters_that_are_down_or_behind_count_against_the_failures_that_are_tolerated() {
        for (all, reachable, behind, expected) in [
            (1, 1, 0, "1 voter, tolerates 0 (1 reachable)"),
            (3, 3, 0, "3 voters, tolerates 1 (3 reachable)"),
            (3, 2, 0, "3 voters, tolerates 0 more (2 reachable)"),
            (5, 4, 0, "5 voters, tolerates 1 more (4 reachable)"),
            (4, 2, 0, "4 voters, no majority (2 reachable)"),
            (3, 3, 1, "3 voters, tolerates 0 more (3 reachable, 1 behind)"),
            (3, 2, 1, "3 voters, no majority (2 reachable, 1 behind)"),
        ] {
            let voters = Voters { all, reachable, behind };
            assert_eq!(format!("{} ({})", voters.tolerance(), voters.counts()), expected);
        }
    }
}
