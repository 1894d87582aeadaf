//! Judges the entry nodes and the floating address.

use std::net::IpAddr;

use super::{Facts, front, is_down};
use crate::constraint::host;
use crate::constraint::is_described;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Availability, Node};
use skep_base::types::workload::addresses::is_relative;
use skep_base::types::workload::https::FloatingIp;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault, EntryReport, FloatingState};
use skep_base::types::workload::https::status::{Cause, EntryStatus, HttpsStatus, Problem, Scope, Severity, is_public};

/// Returns the state of each entry node, and the problems that belong to no single node.
pub(super) fn status(facts: &Facts<'_>) -> HttpsStatus {
    let Some(settings) = &facts.settings else {
        let hint = "turn it on with `skep https enable --email ADDRESS`";
        let problems = vec![error(Cause::HttpsOff, "HTTPS is off, so no route is served".to_owned(), hint)];
        return HttpsStatus { problems, ..HttpsStatus::default() };
    };
    let floating_ip = settings.floating_ip.as_ref();
    let mut entry_nodes: Vec<_> = facts.entry_nodes.iter().map(|node| of_node(facts, node, floating_ip)).collect();
    entry_nodes.order_by(|one, other| one.name.cmp(&other.name));

    let mut problems = Vec::new();
    if entry_nodes.is_empty() {
        problems.push(error(
            Cause::NoEntryNode,
            format!("no node matches {}, so there is no entry node", settings.entry_constraints.join(" and ")),
            "label a node with `skep node update`, or run `skep https enable --unset constraint`",
        ));
    } else if let Some(floating_ip) = floating_ip {
        problems.extend(of_holders(&entry_nodes, floating_ip.address));
    }
    problems.extend(front::default_certificate_problem(facts));
    HttpsStatus { settings: Some(settings.clone()), entry_nodes, problems, dns: None }
}

/// Returns the problems of the entry nodes that affect every route. While one entry node serves, the fault of another
/// is only a warning.
pub(super) fn shared_problems(status: &HttpsStatus) -> Vec<Problem> {
    let is_served = status.entry_nodes.iter().any(|node| node.is_serving);
    let mut node_problems = Vec::new();
    for node in &status.entry_nodes {
        // Only the gravest problem of each node is considered, and that is the first in its list.
        let Some(problem) = node.problems.first() else { continue };
        let affects_routes = match problem.severity {
            Severity::Error => true,
            Severity::Pending => !is_served,
            Severity::Warning => false,
        };
        if affects_routes {
            node_problems.push(problem);
        }
    }

    let mut problems = status.problems.clone();
    for problem in node_problems.into_iter().take(NAMED_NODES) {
        // A failed hook stays an error even while other nodes serve: traffic for the floating address is not arriving.
        let other_node_takes_over = is_served && problem.cause != Cause::HookFailed;
        let severity = if other_node_takes_over { Severity::Warning } else { problem.severity };
        problems.push(Problem { severity, ..problem.clone() });
    }
    problems
}

/// Judges one entry node.
fn of_node(facts: &Facts<'_>, node: &Node, floating_ip: Option<&FloatingIp>) -> EntryStatus {
    let name = &node.description.hostname;
    let mut status = EntryStatus {
        id: node.id,
        name: name.clone(),
        addresses: addresses(node, floating_ip.map(|floating| floating.address)),
        ..EntryStatus::default()
    };
    if let Some(problem) = obstacle(node) {
        // HAProxy and keepalived go on without a daemon.
        if node.is_unattended()
            && let Some(report) = facts.reports.get(&node.id)
        {
            status.is_serving = report.fault.is_none();
            status.holds_floating_ip = matches!(report.floating, Some(FloatingState::Holding { .. }));
        }
        return EntryStatus { problems: vec![problem], ..status };
    }
    let report = match current_report(facts, node) {
        Ok(report) => report,
        Err(problem) => return EntryStatus { problems: vec![problem], ..status },
    };
    status.version = report.version.clone();
    status.prefers_http1 = report.prefers_http1;
    status.is_serving = report.fault.is_none();
    status.holds_floating_ip = matches!(report.floating, Some(FloatingState::Holding { .. }));
    status.problems = of_report(name, report);
    if node.spec.availability == Availability::Drain || node.description.is_shutting_down() {
        let text = format!("entry node {name} is drained or shuts down, so it fails the health path");
        let hint = format!("to end a drain, run `skep node update --availability active {name}`");
        status.problems.push(Problem { severity: Severity::Warning, ..error(Cause::NodeLeaving, text, &hint) });
    }
    status
}

/// Returns the problems that an entry node has found itself, the gravest first.
pub fn of_report(name: &str, report: &EntryReport) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(fault) = &report.fault {
        problems.push(of_fault(name, "haproxy", fault));
    }
    match &report.floating {
        Some(FloatingState::Holding { hook_error: Some(why) }) => {
            let text = format!("entry node {name} holds the floating address, but the hook has failed: {why}");
            problems.push(error(Cause::HookFailed, text, "run the hook by hand on that node, and mend it"));
        }
        Some(FloatingState::Failed(fault)) => problems.push(of_fault(name, "keepalived", fault)),
        _ => {}
    }
    if report.has_lossy_reloads {
        let text = format!("HAProxy on {name} lacks idle-close-on-response, so a change of routes can fail a request");
        let problem = error(Cause::LossyReloads, text, "install HAProxy 2.6 or later there");
        problems.push(Problem { severity: Severity::Warning, ..problem });
    }
    problems
}

/// Returns why the node cannot serve at all, so that there is no point in waiting for its report.
fn obstacle(node: &Node) -> Option<Problem> {
    let name = &node.description.hostname;
    let (cause, what, remedy) = if node.is_unattended() {
        (Cause::NodeDown, "is down, and serves only the routes that it had", "start its daemon")
    } else if is_down(node) {
        (Cause::NodeDown, "is down", "start it")
    } else if !is_described(node) {
        // The node has not described itself yet, so nothing is known against it.
        return None;
    } else if node.description.facts().executors.is_empty() {
        (Cause::NoExecutors, "runs no executors, and so no HAProxy", "start it with an executor")
    } else {
        return None;
    };
    let hint =
        format!("{remedy}, or take its address out of DNS and choose others with `skep https enable --constraint`");
    Some(error(cause, format!("entry node {name} {what}"), &hint))
}

/// Returns the node's report if it reflects the current settings. Otherwise returns the problem `NoReport`.
///
/// A report about older settings may be left from an earlier period with HTTPS on, so it is normally ignored. After
/// [`REPORT_TIMEOUT_MS`], such a report is accepted if it has a fault. The fault may be what keeps the node from
/// applying the new settings.
fn current_report<'a>(facts: &'a Facts<'_>, node: &Node) -> Result<&'a EntryReport, Problem> {
    let is_late = facts.now.0 >= facts.settings_written_at.0 + REPORT_TIMEOUT_MS;
    if let Some(report) = facts.reports.get(&node.id) {
        let is_current = report.applied >= facts.settings_version;
        let explains_delay = is_late && report.fault.is_some();
        if is_current || explains_delay {
            return Ok(report);
        }
    }
    let name = &node.description.hostname;
    let text = format!("entry node {name} has not reported that it follows the settings");
    if is_late {
        Err(error(Cause::NoReport, text, &format!("see `skep doctor` and the daemon's log on {name}")))
    } else {
        Err(Problem { severity: Severity::Pending, ..error(Cause::NoReport, text, "") })
    }
}

/// Turns a node's fault into a problem with a hint. `program` is `haproxy` or `keepalived`, which is also the name of
/// the package.
fn of_fault(node: &str, program: &str, fault: &EntryFault) -> Problem {
    let install = if program == "keepalived" { "`skep install --https --floating`" } else { "`skep install --https`" };
    let (cause, hint) = match fault.cause {
        EntryCause::ProgramMissing => (
            Cause::ProgramMissing,
            format!("on {node}, run {install}, or only `apt-get install {program}` or `dnf install {program}`"),
        ),
        EntryCause::ProgramUnfit => (Cause::ProgramUnfit, format!("install a current package {program} on {node}")),
        EntryCause::PortInUse => (
            Cause::PortInUse,
            format!(
                "give that program on {node} another port, or stop it for good: `systemctl disable --now UNIT`, which `systemctl status PID` names"
            ),
        ),
        EntryCause::NotPermitted => (Cause::NotPermitted, format!("run skep as root on {node}")),
        EntryCause::NoShim => (Cause::NoShim, format!("see `skep doctor` on {node}")),
        EntryCause::Failed => (Cause::ProgramFailed, format!("see the shim's log on {node}")),
    };
    error(cause, format!("entry node {node}: {}", fault.detail), &hint)
}

/// Returns a problem unless exactly one entry node holds the floating address.
fn of_holders(nodes: &[EntryStatus], address: IpAddr) -> Option<Problem> {
    let holders: Vec<_> = nodes.iter().filter(|node| node.holds_floating_ip).map(|node| node.name.as_str()).collect();
    match holders[..] {
        // If no node serves, the nodes' own faults already explain why none holds the address.
        [] if nodes.iter().any(|node| node.is_serving) => Some(error(
            Cause::FloatingIpUnheld,
            format!("no entry node holds the floating address {address}"),
            "a node takes it within seconds if it serves, is not drained, and runs keepalived",
        )),
        [] | [_] => None,
        _ => Some(error(
            Cause::FloatingIpSplit,
            format!("several entry nodes hold the floating address {address}: {}", holders.join(", ")),
            "let VRRP (IP protocol 112) pass between them; `skep install --https --floating` opens it in a node's firewall",
        )),
    }
}

/// Returns the public addresses of the node's links, followed by the address at which the swarm knows the node.
fn addresses(node: &Node, floating_ip: Option<IpAddr>) -> Vec<String> {
    let mut link_ips: Vec<IpAddr> = node.description.link_addresses().map(|link| link.addr()).collect();
    link_ips.retain(|ip| Some(*ip) != floating_ip);
    let public_ips = link_ips.iter().filter(|ip| is_public(**ip));
    let mut addresses: Vec<_> = public_ips.take(MAX_ADDRESSES).map(IpAddr::to_string).collect();

    // A loopback or similar address is of no use to clients, so an address of a network interface is shown instead.
    let mut swarm_address = host(node).to_owned();
    if swarm_address.parse().is_ok_and(is_relative)
        && let Some(usable_ip) = link_ips.iter().find(|ip| !is_relative(**ip))
    {
        swarm_address = usable_ip.to_string();
    }
    if !swarm_address.is_empty() && !addresses.contains(&swarm_address) {
        addresses.push(swarm_address);
    }
    addresses
}

fn error(cause: Cause, text: String, hint: &str) -> Problem {
    Problem { cause, scope: Scope::Entry, severity: Severity::Error, text, hint: hint.to_owned() }
}

/// How long a node may take to report after a change of the settings, before that is an error.
const REPORT_TIMEOUT_MS: u64 = 20_000;
/// The most entry nodes whose problems are listed with each route.
const NAMED_NODES: usize = 3;
const MAX_ADDRESSES: usize = 4;
