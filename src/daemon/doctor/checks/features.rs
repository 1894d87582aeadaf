//! The checks of alerts, backups, HTTPS and the placement of services.
//!
//! Most of them only warn, because the node itself may be well.

use super::{Facts, Found, Severity, fail, ok, warn};
use skep_base::types::duration::short_duration;
use skep_base::types::finding::{Cause, Finding};
use skep_base::types::workload::backup::status::BackupStatus;
use skep_base::types::workload::https::status::{self, Problem};
use skep_deploy::command::placement::{ADD_RUNTIME, rebalance_advice};

/// Shows the swarm's findings, except those about receivers.
pub(super) fn open_alerts(facts: &Facts) -> Vec<Found> {
    let Some(judgement) = &facts.alerts else { return Vec::new() };
    if judgement.findings.is_empty() {
        return ok("nothing fails");
    }
    let mut found = finding_warnings(facts, |finding| finding.cause != Cause::ReceiverFails);
    let unnamed = found.len().saturating_sub(NAMED) + judgement.omitted_findings;
    if unnamed > 0 {
        found.truncate(NAMED);
        found.extend(warn(format!("{unnamed} more things are wrong"), "see `skep alert ls`"));
    }
    found
}

/// Shows the receivers of alerts that fail.
pub(super) fn receivers(facts: &Facts) -> Vec<Found> {
    finding_warnings(facts, |finding| finding.cause == Cause::ReceiverFails)
}

fn finding_warnings(facts: &Facts, is_wanted: impl Fn(&Finding) -> bool) -> Vec<Found> {
    let findings = facts.alerts.iter().flat_map(|judgement| &judgement.findings);
    findings
        .filter(|finding| is_wanted(finding))
        .flat_map(|finding| warn(finding.headline(facts.now_ms), &finding.hint))
        .collect()
}

/// Warns if this node needs restic and cannot run it.
pub(super) fn restic(facts: &Facts) -> Vec<Found> {
    let restic = facts.backups.restic_fault.iter();
    let restic = restic
        .flat_map(|it| warn(format!("this node makes no backup: {}", it.message), it.hint.as_deref().unwrap_or("")));
    restic.collect()
}

/// Shows the problems of the swarm's backups.
pub(super) fn backups(facts: &Facts) -> Vec<Found> {
    facts.backups.status.iter().flat_map(judge_backups).collect()
}

fn judge_backups(status: &BackupStatus) -> Vec<Found> {
    let problems: Vec<_> = status.parts.iter().flat_map(|part| &part.problems).collect();
    let named = problems.iter().take(NAMED).flat_map(|it| warn(&it.text, it.hint.as_deref().unwrap_or("")));
    let mut found: Vec<_> = named.collect();
    if problems.len() > NAMED {
        found.extend(warn(format!("there are {} more problems", problems.len() - NAMED), "see `skep backup ls`"));
    }
    if status.is_on_standby {
        let text = "this swarm was restored and is on standby, so it makes no backup";
        found.extend(warn(text, "unless this is a drill, run `skep backup resume`"));
    } else if status.settings.is_none() {
        if status.saved().any(|part| part.node.is_some()) {
            found.extend(ok("off, so no pinned volume has a backup; `skep backup enable` turns them on"));
        }
    } else {
        let oldest = status.saved().map(|part| part.last_good().and(part.age_ms)).collect::<Option<Vec<_>>>();
        match oldest.and_then(|ages| ages.into_iter().max()) {
            _ if !found.is_empty() => {}
            Some(age_ms) => {
                found = ok(format!("the oldest of the last good backups is {} old", short_duration(age_ms)))
            }
            None => found = ok("the first backup is under way"),
        }
    }
    found
}

/// Checks this node as an entry node. A fault of this node fails the check.
pub(super) fn own_entry(facts: &Facts) -> Vec<Found> {
    let of_own = |problem: &Problem| {
        let severity = if problem.severity == status::Severity::Error { Severity::Fail } else { Severity::Warn };
        (severity, problem.text.clone(), problem.hint.clone())
    };
    let mut found = match facts.https.own.as_deref() {
        None => Vec::new(),
        Some([]) => ok("this entry node serves ports 80 and 443"),
        Some(problems) => problems.iter().map(of_own).collect(),
    };
    if facts.https.prefers_http1 {
        found.extend(ok(format!("this entry node prefers HTTP/1.1: {}", status::WHY_HTTP1)));
    }
    found
}

/// Names the rules that keep all visitors from this entry node. They may be meant, as behind a tunnel.
pub(super) fn firewall(facts: &Facts) -> Vec<Found> {
    let chains = facts.https.closed_ports.iter();
    let hint = |remedy: String| format!("unless visitors come through a tunnel, become root on that node and {remedy}");
    chains.flat_map(|chain| warn(&chain.text, hint(chain.remedy(str::to_owned)))).collect()
}

/// Shows the problems of the routes and of the other entry nodes.
pub(super) fn https(facts: &Facts) -> Vec<Found> {
    let others = &facts.https.others;
    let mut found: Vec<_> = others.iter().take(NAMED).flat_map(|problem| warn(&problem.text, &problem.hint)).collect();
    if others.len() > NAMED {
        found.extend(warn(format!("there are {} more problems", others.len() - NAMED), "see `skep https status`"));
    }
    found
}

/// Names the services that can run nowhere, and those that run on only one node.
pub(super) fn placement(facts: &Facts) -> Vec<Found> {
    let placement = &facts.placement;
    let mut found = Vec::new();
    if !placement.without_runtime.is_empty() {
        let names = placement.without_runtime.join(", ");
        found.extend(fail(format!("no node runs containers, so these services cannot start: {names}"), ADD_RUNTIME));
    }
    for service in &placement.on_one_node {
        let (text, hint) = rebalance_advice(service);
        found.extend(warn(text, hint));
    }
    found
}

/// At most this many problems of one check are named.
const NAMED: usize = 10;
