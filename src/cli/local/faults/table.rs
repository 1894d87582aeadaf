//! The result of `faults`, as a table and as JSON.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::targets::{Kind, Target};
use super::trial::{Fault, Outcome};
use skep_deploy::command::ui::Text;

/// A fault, with an outcome for each target.
pub type Finding = (Fault, Vec<Outcome>);

pub fn json(targets: &[Target], findings: &[Finding]) -> Value {
    let mut rows = Vec::new();
    for (fault, outcomes) in findings {
        for (target, outcome) in shown(targets, outcomes) {
            let kind = match target.kind {
                Kind::Site => "site",
                Kind::HttpPort(_) | Kind::TcpPort(_) => "port",
                Kind::Command { .. } => "command",
                Kind::Service(_) => "service",
            };
            let reason = Some(outcome.reasons.join("\n")).filter(|reason| !reason.is_empty());
            rows.push(json!({
                "fault": fault.action(), "node": fault.victim(), "kind": kind, "target": target.label,
                "outage_ms": outcome.outage_ms, "lasted": outcome.has_lasted, "came_back": !outcome.is_lost, "reason": reason,
            }));
        }
    }
    Value::Array(rows)
}

pub fn text(targets: &[Target], findings: &[Finding]) -> Text {
    let rows: Vec<Vec<(String, String)>> = findings.iter().map(|finding| rows_of(targets, finding)).collect();
    let width = rows.iter().flatten().map(|(label, _)| label.chars().count()).max().unwrap_or(0) + 1;
    let line = |fault: &str, label: &str, outage: &str| format!("{fault:<10} {label:<width$} {outage}");
    let mut text = Text::of([line("FAULT", "TARGET", "LONGEST OUTAGE")]);
    for ((fault, outcomes), rows) in findings.iter().zip(rows) {
        for (index, (label, outage)) in rows.iter().enumerate() {
            text.line(line(&if index == 0 { fault.to_string() } else { String::new() }, label, outage));
        }
        let reasons: BTreeSet<&String> = outcomes.iter().flat_map(|outcome| &outcome.reasons).collect();
        for reason in reasons {
            text.line(format!("{:13}{reason}", ""));
        }
    }
    text
}

/// Returns the label and the outage of each row of one fault.
fn rows_of(targets: &[Target], (fault, outcomes): &Finding) -> Vec<(String, String)> {
    let mut rows = Vec::new();
    for (target, outcome) in shown(targets, outcomes) {
        let span = match outcome.outage_ms {
            0 => "none".to_owned(),
            span_ms => format!("{}.{} s", span_ms / 1000, span_ms % 1000 / 100),
        };
        let outage = match fault.victim() {
            _ if outcome.is_lost => "did not come back".to_owned(),
            Some(victim) if outcome.has_lasted => format!("until {victim} returned ({span})"),
            _ => span,
        };
        rows.push((
            if target.is_service() { format!("service {}", target.label) } else { target.label.clone() },
            outage,
        ));
    }
    if rows.is_empty() {
        rows.push(("all services".to_owned(), "none".to_owned()));
    }
    rows
}

/// A service has a row only if it was without a task.
fn shown<'a>(targets: &'a [Target], outcomes: &'a [Outcome]) -> impl Iterator<Item = (&'a Target, &'a Outcome)> {
    targets
        .iter()
        .zip(outcomes)
        .filter(|(target, outcome)| !target.is_service() || outcome.outage_ms > 0 || outcome.is_lost)
}
