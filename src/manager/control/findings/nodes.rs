//! Judges the nodes and their disks.
//!
//! A node that is down gets one finding, which names the services that wait for the node. Those services get no
//! findings of their own for the tasks that wait.

use std::collections::BTreeMap;

use super::round::{LastingFailure, Round, Timer, Verdict, Wait, list};
use super::services::{HeldUpServices, ServiceTroubles, service_named, subject_of};
use crate::control::CLEAR_NODE;
use crate::control::workload::lost;
use crate::controller::Clock;
use crate::diagnosis::{is_down, serving_tasks};
use crate::previews;
use crate::{records, volumes};
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact};
use skep_base::types::floor;
use skep_base::types::founding::Mending;
use skep_base::types::object::{Availability, Node, NodeState};
use skep_base::types::workload::disk::DiskReport;
use skep_base::types::{NodeId, Role, Selector};
use skep_consensus::store::State;

/// Adds a verdict on whether each node is up.
pub(super) fn judge<'a>(round: &mut Round<'a>, troubles: &ServiceTroubles<'a>) {
    for node in round.state.nodes() {
        judge_node(round, node, troubles.held_up.get(&node.id));
        judge_role(round, node);
    }
}

/// Adds a verdict on the disks of each node. A node has a `DiskReport` only while one of its disks is nearly full.
pub(super) fn judge_disks(round: &mut Round<'_>) {
    let reports: BTreeMap<NodeId, DiskReport> =
        records::list::<DiskReport>(round.state).map(|report| (report.node, report)).collect();
    for node in round.state.nodes() {
        let verdict = verdict_on_disks(round, node, reports.get(&node.id));
        round.verdicts.insert(FindingKey::Disk(node.id), verdict);
    }
}

fn judge_node<'a>(round: &mut Round<'a>, node: &'a Node, held_up: Option<&HeldUpServices<'a>>) {
    let key = FindingKey::Node(node.id);
    let changed_ms = round.clock.node_updated_ms(node);
    if node.takes_traffic() {
        round.verdicts.insert(key, Verdict::Well(changed_ms));
        return;
    }
    // It is no failure if a drained worker is down and no service waits for it. A drained manager is still judged,
    // because it counts towards the majority.
    if node.spec.availability == Availability::Drain && node.role == Role::Worker && held_up.is_none() {
        return;
    }

    let since_ms = round.run_timer(Timer::Failing(key.clone()), Some(changed_ms));
    let verdict = match round.wait_from(since_ms) {
        Wait::Over => {
            let held_up = held_up.cloned().unwrap_or_default();
            Verdict::Failing(Box::new(lost_node(round.clock, round.state, node, held_up, since_ms)))
        }
        Wait::Pending => Verdict::Unclear,
    };
    round.verdicts.insert(key, verdict);
}

fn judge_role(round: &mut Round<'_>, node: &Node) {
    let key = FindingKey::Role(node.id);
    let finding = match records::get::<Mending>(round.state, &node.id.to_string()) {
        Some(mending) => Some(lost_log(round.state, node, &mending)),
        None => node.description.was_rolled_back().then(|| lost_role(round.state, node)),
    };
    if finding.is_some() || round.open.contains_key(&key) {
        round.conclude(key, round.clock.node_updated_ms(node), finding);
    }
}

fn lost_log(state: &State, node: &Node, mending: &Mending) -> Finding {
    let name = &node.description.hostname;
    let times = if mending.count > 1 { format!(" {} times", mending.count) } else { String::new() };
    let mut summary = format!("founder {name} has given up its log{times}, because {}", mending.defect.clause());
    let mut hint = format!("its card may be failing: look for errors in `dmesg` on {name}, and replace the card");
    if node.description.was_rolled_back() && mending.promoted_at.is_some() {
        let reference = lost::reference(state, node.id).unwrap_or_default();
        summary += ", and does not vote";
        hint += &format!("; skep promotes it once a day at most, and `skep node promote {reference}` does so now");
    }
    Finding::new(Cause::ManagerMended, Subject { node: Some(name.clone()), ..Subject::default() }, summary, hint)
}

fn lost_role(state: &State, node: &Node) -> Finding {
    let name = &node.description.hostname;
    let reference = lost::reference(state, node.id).unwrap_or_default();
    let summary = format!("node {name} is no longer a manager, because its disk has gone back in time");
    let hint = format!(
        "`skep node promote {reference}` makes it a manager again, and `skep node demote {reference}` keeps it as a worker"
    );
    Finding::new(Cause::ManagerRolledBack, Subject { node: Some(name.clone()), ..Subject::default() }, summary, hint)
}

/// Describes a node that is down. The impact is `Down` if a service waits for the node and has no serving task.
fn lost_node<'a>(
    clock: &Clock,
    state: &'a State,
    node: &Node,
    held_up: HeldUpServices<'a>,
    since_ms: u64,
) -> LastingFailure<'a> {
    let subject = Subject { node: Some(node.description.hostname.clone()), ..Subject::default() };
    let is_unattended = node.is_unattended();
    let mut draft = if is_unattended {
        let summary = lost_daemon_summary(state, node, &held_up);
        Finding::new(Cause::NodeDown, subject, summary, lost::daemon_advice(node)).named("daemon")
    } else {
        let summary = lost_node_summary(node, &held_up);
        Finding::new(Cause::NodeDown, subject, summary, removal_hint(state, node)).named("machine")
    };
    for task in held_up.values().filter_map(|id| state.task(*id)) {
        let Some(service) = task.service_id.and_then(|id| state.service(id)) else { continue };
        let subject = subject_of(service);
        let is_of_preview = subject.stack.as_ref().is_some_and(|stack| previews::is_preview(state, stack));
        if !is_of_preview && is_down(clock, state, service) {
            draft.impact = Impact::Down;
        }
        draft.held_up.push(subject);
    }
    draft.held_up.truncate(MAX_HELD_UP);
    if is_unattended {
        return LastingFailure { since_ms, draft, complete: None };
    }

    let first_step = if node.was_dropped() {
        format!("its data directory cannot rejoin, so clear the machine with `{CLEAR_NODE}`, and join it as a new node")
    } else if floor::check_node(&node.description).is_err() {
        "its skep is too old for this swarm, so run `sudo ./skep install` there with the present binary".to_owned()
    } else {
        "start the machine, or run `skep doctor` on it".to_owned()
    };
    let complete = move |finding: &mut Finding, _may_scan_tasks: bool| {
        finding.hint = format!("{}; {}", recovery_steps(state, first_step.clone(), &held_up).join("; "), finding.hint);
    };
    LastingFailure { since_ms, draft, complete: Some(Box::new(complete)) }
}

fn lost_node_summary(node: &Node, held_up: &HeldUpServices<'_>) -> String {
    let noun = if node.role == Role::Manager { "manager" } else { "node" };
    let condition = match (node.description.is_shutting_down(), node.status.state) {
        _ if node.was_dropped() => "was dropped by a recovery or restore",
        (true, NodeState::Down) => "was shut down, and has not come back",
        (true, _) => "has not finished its shutdown",
        (false, _) => "is down",
    };
    let mut summary = format!("{noun} {} {condition}", node.description.hostname);
    if !held_up.is_empty() {
        let names: Vec<&str> = held_up.keys().copied().collect();
        summary += &format!("; it holds up {}", list(&names));
    }
    summary
}

fn lost_daemon_summary(state: &State, node: &Node, held_up: &HeldUpServices<'_>) -> String {
    let mut summary = format!("the daemon of {} is down, and its machine runs", node.description.hostname);
    let serves = |name: &&str| service_named(state, name).is_some_and(|it| serving_tasks(state, it).next().is_some());
    let (serving, waiting): (Vec<&str>, Vec<&str>) = held_up.keys().copied().partition(serves);
    if !waiting.is_empty() {
        summary += &format!("; it holds up {}", list(&waiting));
    }
    if !serving.is_empty() {
        summary += &format!("; nothing restarts or backs up its tasks of {}", list(&serving));
    }
    summary
}

fn removal_hint(state: &State, node: &Node) -> String {
    let reference = lost::reference(state, node.id).unwrap_or_default();
    if node.role == Role::Manager {
        format!("`skep node rm --force {reference}` removes a manager that is gone for good")
    } else {
        format!("`skep node rm {reference}` removes a node that is gone for good")
    }
}

/// Returns advice for a node that is down: first how to bring the node back, and then how to recover its pinned
/// volumes.
fn recovery_steps(state: &State, first_step: String, held_up: &HeldUpServices<'_>) -> Vec<String> {
    let mut steps = vec![first_step];
    let tasks = held_up.values().filter_map(|task| state.task(*task));
    let tasks_with_claim = tasks.filter_map(|task| Some((task, volumes::claims(state, task).into_iter().next()?)));
    for (task, claim) in tasks_with_claim.take(MAX_NAMED_VOLUMES) {
        let step = match lost::remedy(state, task).or_else(|| lost::later_remedy(state, task)) {
            Some(remedy) => remedy.dated(),
            None => format!("volume {} is on that node, and has no backup", claim.name),
        };
        if !steps.contains(&step) {
            steps.push(step);
        }
    }
    let tasks = held_up.values().filter_map(|task| state.task(*task));
    for volume in tasks.filter_map(|task| volumes::unpinned::of_task(state, task)).take(MAX_NAMED_VOLUMES) {
        let name = volume.name;
        let step = format!("volume {name} has no backup, and `skep volume release {name}` starts without it");
        if !steps.contains(&step) {
            steps.push(step);
        }
    }
    steps
}

fn verdict_on_disks<'a>(round: &mut Round<'a>, node: &Node, report: Option<&DiskReport>) -> Verdict<'a> {
    if !node.takes_traffic() {
        return Verdict::Unclear;
    }
    let changed_ms = round.clock.node_updated_ms(node);
    let Some(report) = report else { return Verdict::Well(changed_ms) };

    let name = &node.description.hostname;
    let subject = Subject { node: Some(name.clone()), ..Subject::default() };
    let cause = if report.has_full_disk() { Cause::DiskFull } else { Cause::DiskNearlyFull };
    let mut finding = Finding::new(cause, subject, report.summary(name), report.hint());
    finding.detail = report.detail();
    finding.affects = services_on(round.state, node);

    let stored_ms = records::meta(round.state, report).map(|meta| meta.created_at.0.max(changed_ms));
    round.track_failure(&FindingKey::Disk(node.id), stored_ms, finding)
}

/// Returns the services that have a task on the node, in the order of their names.
fn services_on(state: &State, node: &Node) -> Vec<Subject> {
    let tasks = state.tasks(Selector::Node(node.id.into())).filter(|task| task.is_wanted());
    let services = tasks.filter_map(|task| state.service(task.service_id?));
    let by_name: BTreeMap<_, _> = services.map(|service| (&service.spec.annotations.name, service)).collect();
    by_name.into_values().take(MAX_AFFECTED).map(subject_of).collect()
}

const MAX_AFFECTED: usize = 200;
const MAX_NAMED_VOLUMES: usize = 5;
const MAX_HELD_UP: usize = 50;
