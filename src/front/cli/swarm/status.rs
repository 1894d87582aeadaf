//! `skep status`: what a manager or a worker says of itself, and the open alerts that a manager knows.

use serde_json::{Value, json};

use crate::base::sys::time::wall_ms;
use crate::base::types::alert::Alert;
use crate::base::types::api::{Answer, CertificateReport, QueryKind, RaftState, StatusReport};
use crate::base::types::duration::short_duration;
use crate::front::command::context::{CommandContext, unexpected};
use crate::front::command::escape::clean;
use crate::front::command::exit::{Ended, Exit};
use crate::front::command::output::{micros, table, word};
use crate::manager::notify::open_alerts;

/// `skep status`.
pub fn status(context: &mut CommandContext) -> Ended {
    let Answer::Status(report) = context.query(QueryKind::Status)? else { return Err(unexpected()) };
    // A worker has no alerts, nor has a manager that is locked, is joining or is too old.
    let alerts = (report.voters > 0).then(|| open_alerts(&mut context.client, &report, context.timeout).ok()).flatten();
    if context.out.json {
        let mut document = json!(report);
        document["tolerates_now"] = json!(tolerates_now(report.voters, report.reachable));
        if let Some(alerts) = &alerts {
            document["alerts"] = json!(alerts);
        }
        context.out.document(&document)?;
    } else {
        context.out.text(&(status_text(&report) + &alerts_text(&alerts.unwrap_or_default(), wall_ms())))?;
    }
    Ok(status_exit(&report.state))
}

/// A manager that has not joined yet, or leads without serving, is of no use to anyone, whoever it takes for the leader.
pub fn status_exit(state: &str) -> Exit {
    if state == "ready" { Exit::Done } else { Exit::Unavailable }
}

fn status_text(report: &StatusReport) -> String {
    let named = |id: String, name: &str| if name.is_empty() { id } else { format!("{id} ({})", clean(name)) };
    if report.role == RaftState::Worker {
        return worker_text(report, &named(report.node_id.to_string(), &report.name));
    }
    let leader = match report.leader {
        Some(leader) => named(leader.to_string(), &report.leader_name),
        None => format!("none for {}", short_duration(report.leaderless_ms)),
    };
    let voters = voters_text(report.voters, report.reachable);
    // Before there is a certificate there are neither of these.
    let known = |id: u128, text: String| if id == 0 { "none yet".to_owned() } else { text };
    let mut rows = vec![
        ("node", named(known(report.node_id.0, report.node_id.to_string()), &report.name)),
        ("cluster", known(report.cluster_id.0, report.cluster_id.to_string())),
        ("state", clean(&report.state)),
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
            ("voters", voters),
        ]);
    }
    rows.push(("version", clean(&report.version)));
    let mut text = String::new();
    for (key, value) in rows {
        text.push_str(&format!("{key:<9} {value}\n"));
    }
    if let Some(certificate) = &report.certificate {
        text.push_str(&format!("{:<9} {}\n", "identity", certificate_text(certificate)));
    }
    for warning in &report.warnings {
        text.push_str(&format!("warning   {}\n", clean(warning)));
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
        text.push('\n');
        text.push_str(&table(&columns, &rows));
    }
    text
}

/// They come last, where a terminal still shows them.
fn alerts_text(alerts: &[Alert], now_ms: u64) -> String {
    let mut text = if alerts.is_empty() { String::new() } else { "\n".to_owned() };
    for Alert { summary, hint, since, .. } in alerts.iter().take(NAMED_ALERTS) {
        let age = short_duration(now_ms.saturating_sub(since.0));
        text.push_str(&format!("alert     for {age}: {}\n          hint: {}\n", clean(summary), clean(hint)));
    }
    if alerts.len() > NAMED_ALERTS {
        text.push_str(&format!("alert     {} more are open; `skep alert ls` lists all\n", alerts.len() - NAMED_ALERTS));
    }
    text
}

/// How many more voters may fail before the majority is lost. The report's `tolerates` assumes that all are up.
const fn tolerates_now(voters: u32, reachable: u32) -> u32 {
    reachable.saturating_sub(voters / 2 + 1)
}

fn voters_text(voters: u32, reachable: u32) -> String {
    let s = if voters == 1 { "" } else { "s" };
    let margin = match tolerates_now(voters, reachable) {
        _ if reachable <= voters / 2 => "no majority".to_owned(),
        more if reachable < voters => format!("tolerates {more} more"),
        failures => format!("tolerates {failures}"),
    };
    format!("{voters} voter{s}, {margin} ({reachable} reachable)")
}

/// A worker has no log to speak of.
fn worker_text(report: &StatusReport, node: &str) -> String {
    let manager = match &report.manager {
        Some((manager, addr)) => format!("{manager} at {}", clean(addr)),
        None => "none".to_owned(),
    };
    let certificate = report.certificate.as_ref().map(certificate_text).unwrap_or_default();
    let mut text = String::new();
    for (key, value) in [
        ("node", node.to_owned()),
        ("cluster", report.cluster_id.to_string()),
        ("state", clean(&report.state)),
        ("role", "worker".to_owned()),
        ("manager", manager),
        ("identity", certificate),
        ("version", clean(&report.version)),
    ] {
        text.push_str(&format!("{key:<9} {value}\n"));
    }
    for warning in &report.warnings {
        text.push_str(&format!("warning   {}\n", clean(warning)));
    }
    text
}

fn certificate_text(certificate: &CertificateReport) -> String {
    let CertificateReport { role, expires_at, renews_at, .. } = certificate;
    format!("{} certificate until {expires_at}, renewed about {renews_at}", role.name())
}

const NAMED_ALERTS: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_alerts_are_cut_short_and_none_add_nothing() {
        let alert = Alert { summary: "a\x1b[2J".to_owned(), hint: "b".to_owned(), ..Alert::default() };
        let text = alerts_text(&vec![alert; 12], 0);
        assert!(text.matches("hint: b").count() == 10 && text.contains("2 more") && !text.contains('\x1b'), "{text}");
        assert_eq!(alerts_text(&[], 0), "");
    }

    #[test]
    fn voters_that_are_down_count_against_the_failures_that_are_tolerated() {
        for (voters, reachable, expected) in [
            (1, 1, "1 voter, tolerates 0 (1 reachable)"),
            (3, 3, "3 voters, tolerates 1 (3 reachable)"),
            (3, 2, "3 voters, tolerates 0 more (2 reachable)"),
            (5, 4, "5 voters, tolerates 1 more (4 reachable)"),
            (4, 2, "4 voters, no majority (2 reachable)"),
        ] {
            assert_eq!(voters_text(voters, reachable), expected);
        }
    }
}
