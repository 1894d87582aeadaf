//! `skep doctor --all`: has every node run `skep doctor`, and merges what they find.
//!
//! Plain `skep doctor` does the same if it follows a context, because the machine that it runs on is then of no interest.
//!
//! Each manager judges the whole swarm. One of them speaks for it, and the others add only what that one does not see.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::json;
use skep_daemon::findings::{Finding, Scope, Severity, exit, line, rows};

use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::{Answer, Filter, QueryKind};
use skep_base::types::object::{Node, NodeState};
use skep_base::types::{Code, Kind, Object, Role, Status};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{Ended, Failure};
use skep_deploy::command::outside;
use skep_deploy::command::ui::Text;
use skep_manager::notify::judgement;

/// What one node has found, or the finding that it has not answered.
#[derive(Debug)]
struct Report {
    node: String,
    findings: Vec<Finding>,
}

/// What the manager that was asked knows of the way to a node.
#[derive(Clone, Copy, Debug, Default)]
struct Way {
    was_dropped: bool,
    is_down: bool,
    is_worker: bool,
    has_executors: bool,
    has_leader: bool,
}

/// Runs `skep doctor` without `--all` for the swarm of a context. Only an admin may have the nodes checked, so any other
/// user gets the findings that `skep status` shows.
pub fn run_for_context(context: &mut CommandContext) -> Ended {
    let swarm = match context.selected.as_ref().and_then(|selected| selected.name.as_ref()) {
        Some(name) => format!("the swarm of context {name}"),
        None => "the swarm".to_owned(),
    };
    let is_admin = context.client.restricted_user(context.timeout)?.is_none();
    context.ui.note(if is_admin {
        format!("skep: checking every node of {swarm}, and not this machine")
    } else {
        format!("skep: showing the findings of {swarm}; no machine is checked, because that needs an admin")
    });
    if is_admin {
        return run(context);
    }

    let mut findings = findings_of_swarm(context)?;
    findings.extend(call_from_outside(context));
    context.ui.report(&rows(&findings), Text::of(findings.iter().map(line)))?;
    Ok(exit(&findings))
}

/// Returns the failures that the user may see, as the check `alerts` of a manager reports them.
fn findings_of_swarm(context: &mut CommandContext) -> Result<Vec<Finding>, Failure> {
    let Answer::Status(status) = context.query(QueryKind::Status)? else { return Err(unexpected()) };
    let judged = judgement(&mut context.client, &status, context.timeout)?;
    let finding = |severity, text, hint| Finding { check: "alerts".into(), scope: Scope::Swarm, severity, text, hint };
    let mut findings = Vec::new();
    for failure in judged.findings {
        findings.push(finding(Severity::Warn, failure.headline(wall_ms()), failure.hint));
    }
    if findings.is_empty() {
        findings.push(finding(Severity::Ok, "nothing that this user may see fails".to_owned(), String::new()));
    }
    Ok(findings)
}

/// Runs `skep doctor --all`.
pub fn run(context: &mut CommandContext) -> Ended {
    let client = &mut context.client;
    let timeout = context.timeout;
    let Answer::Status(status) = client.query(QueryKind::Status, true, timeout)? else { return Err(unexpected()) };
    let attempted = || "cannot ask the nodes".to_owned();
    if status.voters == 0 {
        let why = "this node is no running manager";
        let hint = "use a manager, or log in to a node and run `skep doctor` there";
        return Err(Failure::refused(Code::FailedPrecondition, why).with_hint(hint).while_attempting(attempted));
    }
    let as_node = |object| if let Object::Node(node) = object { Some(*node) } else { None };
    let mut nodes: Vec<_> =
        client.list_as(Kind::Node, &Filter::default(), true, timeout, as_node)?.into_iter().flatten().collect();
    // The first that answers speaks for the swarm.
    nodes.order_by_key(|node| (Some(node.id) != status.leader, node.id != status.node_id));
    let way = |node: &Node| Way {
        was_dropped: node.was_dropped(),
        is_down: node.status.state == NodeState::Down,
        is_worker: node.role == Role::Worker,
        has_executors: node.description.instance().is_some(),
        has_leader: status.leader.is_some(),
    };
    let asked = nodes.iter().filter(|node| !node.has_never_connected()).map(|node| node.id).collect();
    let mut answers = client.dialer().doctor::<Vec<Finding>>(asked, PATIENCE, context.is_limited.then_some(timeout));
    if let Some(Err(denial)) = answers.get(&status.node_id)
        && denial.code == Code::PermissionDenied
    {
        return Err(Failure::from(denial.clone()).while_attempting(attempted));
    }
    let report = |node: &Node| {
        let findings = match answers.remove(&node.id) {
            Some(Ok(findings)) => findings,
            other => vec![silence(way(node), other.and_then(Result::err))],
        };
        Report { node: name(node, &nodes), findings }
    };
    let mut reports: Vec<_> = nodes.iter().map(report).collect();
    let mut swarm = take_swarm(&mut reports);
    swarm.extend(call_from_outside(context));
    reports.order_by(|one, other| one.node.cmp(&other.node));
    let of_nodes = reports.iter().map(|report| (Some(&report.node), &report.findings));
    let mut all = Vec::new();
    for (node, findings) in [(None, &swarm)].into_iter().chain(of_nodes) {
        all.extend(rows(findings).as_array().into_iter().flatten().cloned().map(|mut row| {
            row["node"] = json!(node);
            row
        }));
    }
    context.ui.report(&json!(all), text(&swarm, &reports))?;
    Ok(exit(swarm.iter().chain(reports.iter().flat_map(|report| &report.findings))))
}

/// The one check that runs on this machine.
fn call_from_outside(context: &mut CommandContext) -> Option<Finding> {
    let unreached = outside::call_entry_node(context, &Filter::default())?;
    let hint = unreached.hint().to_owned();
    Some(Finding {
        check: "outside".into(),
        scope: Scope::Swarm,
        severity: Severity::Warn,
        text: unreached.text(),
        hint,
    })
}

/// The id, if the hostname does not tell the node from the others.
fn name(node: &Node, all: &[Node]) -> String {
    let name = &node.description.hostname;
    let is_shared = all.iter().any(|other| other.id != node.id && other.description.hostname == *name);
    if name.is_empty() || is_shared { node.id.to_string() } else { name.clone() }
}

/// Why there is no answer. `error` is `None` for a node that was not asked, because it has never connected.
fn silence(way: Way, error: Option<Status>) -> Finding {
    const THERE: &str = "run `skep doctor` on that machine";
    let Way { was_dropped, is_down, is_worker, has_executors, has_leader } = way;
    let (severity, text, hint) = match error {
        None => (
            Severity::Warn,
            "not asked: it has begun to join, and has never connected".to_owned(),
            "approve it or repeat its join, or remove it with `skep node rm --force NODE`".to_owned(),
        ),
        _ if was_dropped => (
            Severity::Fail,
            "a recovery or restore has dropped this manager".to_owned(),
            format!(
                "clear its machine with `{}`, join it as a new node, and remove this one with `skep node rm NODE`",
                skep_manager::control::CLEAR_NODE
            ),
        ),
        _ if is_down => (
            Severity::Fail,
            "the node is down".to_owned(),
            format!("start it, or {THERE}; if it is gone for good, remove it with `skep node rm --force NODE`"),
        ),
        Some(error) if error.code == Code::Unimplemented => {
            (Severity::Warn, format!("not asked: {}", error.message), THERE.to_owned())
        }
        Some(error) if error.code != Code::Unavailable => {
            (Severity::Fail, format!("no result: {}", error.message), THERE.to_owned())
        }
        Some(_) if is_worker && !has_leader => (
            Severity::Warn,
            "not asked: without a leader, no worker is connected to a manager".to_owned(),
            format!("bring a majority of the managers back, or {THERE}"),
        ),
        Some(_) if is_worker && !has_executors => {
            (Severity::Warn, "not asked: a worker without executors takes no requests".to_owned(), THERE.to_owned())
        }
        Some(_) => (
            Severity::Fail,
            "the node does not answer".to_owned(),
            format!("check that it runs and reaches the managers; {THERE}"),
        ),
    };
    Finding { check: "daemon".into(), scope: Scope::Node, severity, text, hint }
}

/// Takes the findings about the swarm out of the first report that has any. Another manager keeps those that are graver, because
/// it may reach other managers. What a node says of itself is not repeated for the swarm.
fn take_swarm(reports: &mut [Report]) -> Vec<Finding> {
    let is_shared = |finding: &Finding| finding.scope == Scope::Swarm;
    let all = reports.iter().flat_map(|report| &report.findings);
    let own: BTreeSet<_> =
        all.filter(|it| !is_shared(it) && it.severity > Severity::Ok).map(|it| it.text.clone()).collect();
    let mut swarm = Vec::new();
    for Report { findings, .. } in reports {
        findings.retain(|it| !is_shared(it) || !own.contains(&it.text));
        if swarm.is_empty() {
            (swarm, *findings) = std::mem::take(findings).into_iter().partition(is_shared);
        }
        let is_known =
            |it: &Finding| swarm.iter().any(|known| known.check == it.check && known.severity >= it.severity);
        findings.retain(|it| !is_shared(it) || it.severity > Severity::Ok && !is_known(it));
    }
    swarm
}

/// A line for the swarm and for each node that is well. Then the problems, each once below all the nodes that have it.
fn text(swarm: &[Finding], reports: &[Report]) -> Text {
    let of_swarm = (!swarm.is_empty()).then(|| ("the swarm".to_owned(), swarm));
    let of_nodes = reports.iter().map(|report| (report.node.clone(), report.findings.as_slice()));
    let mut text = Text::new();
    let mut problems = BTreeMap::<String, (usize, Vec<String>)>::new();
    for (name, findings) in of_swarm.into_iter().chain(of_nodes) {
        if findings.iter().all(|finding| finding.severity == Severity::Ok) {
            text.line(format!("ok    {name:<12} all {} checks pass", findings.len()));
        }
        for finding in findings.iter().filter(|finding| finding.severity > Severity::Ok) {
            let position = problems.len();
            let (_, names) = problems.entry(line(finding)).or_insert((position, Vec::new()));
            names.extend((names.last() != Some(&name)).then(|| name.clone()));
        }
    }
    let mut problems: Vec<_> = problems.into_iter().collect();
    problems.order_by_key(|(_, (position, _))| *position);
    let mut sections: Vec<(Vec<String>, Text)> = Vec::new();
    for (line, (_, names)) in problems {
        match sections.iter_mut().find(|(known, _)| *known == names) {
            Some((_, lines)) => lines.line(line),
            None => sections.push((names, line.into())),
        }
    }
    for (names, lines) in sections {
        text.section(format!("{}:", names.join(", ")));
        text.append(&lines);
    }
    text
}

/// For one node: longer than it gives its checks.
const PATIENCE: Duration = Duration::from_secs(35);

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(check: &'static str, scope: Scope, severity: Severity, text: &str) -> Finding {
        Finding { check: check.into(), scope, severity, text: text.to_owned(), hint: String::new() }
    }

    /// The text for the nodes `n1`, `n2` and so on, each of which has a daemon that answers.
    fn check(found: Vec<Vec<Finding>>) -> String {
        let report = |(index, mut findings): (usize, Vec<Finding>)| {
            findings.push(finding("daemon", Scope::Node, Severity::Ok, "it answers"));
            Report { node: format!("n{}", index + 1), findings }
        };
        let mut reports: Vec<_> = found.into_iter().enumerate().map(report).collect();
        let swarm = take_swarm(&mut reports);
        text(&swarm, &reports).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_finding_about_the_swarm_is_shown_once_although_the_managers_word_it_differently() {
        let old = |text| vec![finding("backups", Scope::Swarm, Severity::Warn, text)];
        assert_eq!(
            check(vec![old("61s"), old("62s")]),
            "ok n1 all 1 checks pass ok n2 all 1 checks pass the swarm: warn backups 61s"
        );
    }

    #[test]
    fn a_manager_that_sees_worse_than_the_leader_is_heard() {
        let members = |severity, text| vec![finding("members", Scope::Swarm, severity, text)];
        let text = check(vec![members(Severity::Ok, "all"), members(Severity::Warn, "not n3")]);
        assert!(text.starts_with("ok the swarm") && text.ends_with("n2: warn members not n3"), "{text}");
    }

    #[test]
    fn a_problem_is_shown_once_below_all_nodes_that_have_it() {
        let path = || finding("paths", Scope::Node, Severity::Warn, "n9 is silent");
        let proxy = |scope, severity| finding("https", scope, severity, "n2 lacks haproxy");
        let found =
            vec![vec![path(), proxy(Scope::Swarm, Severity::Warn)], vec![path(), proxy(Scope::Node, Severity::Fail)]];
        assert_eq!(check(found), "n1, n2: warn paths n9 is silent n2: FAIL https n2 lacks haproxy");
    }

    #[test]
    fn a_node_fails_only_if_it_should_have_answered() {
        let check = |state: NodeState, code: Option<Code>, has_leader| {
            let is_down = state == NodeState::Down;
            let way = Way { is_down, is_worker: true, has_executors: true, has_leader, ..Way::default() };
            let Finding { severity, text, .. } = silence(way, code.map(|code| Status::new(code, "late")));
            format!("{} {text}", severity.name())
        };
        assert_eq!(check(NodeState::Down, Some(Code::Unavailable), true), "fail the node is down");
        assert_eq!(
            check(NodeState::Ready, None, true),
            "warn not asked: it has begun to join, and has never connected"
        );
        assert_eq!(check(NodeState::Ready, Some(Code::DeadlineExceeded), true), "fail no result: late");
        assert!(
            check(NodeState::Ready, Some(Code::Unavailable), false).starts_with("warn not asked: without a leader")
        );
    }
}
