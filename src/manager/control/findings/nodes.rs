//! Judges the nodes. A lost node is one finding, which names the services that wait for it.

use std::collections::BTreeMap;

use super::round::{Failure, Round, Timer, Verdict, list};
use super::services::{Effects, serving_tasks, subject_of};
use crate::base::types::alert::Subject;
use crate::base::types::finding::{Cause, Finding, Impact, node_key};
use crate::base::types::object::{Availability, Node, NodeState};
use crate::base::types::{ObjectId, Role};
use crate::consensus::store::State;
use crate::manager::control::workload::lost;
use crate::manager::volumes;

pub(super) fn judge<'a>(round: &mut Round<'a>, effects: &Effects<'a>) {
    for node in round.state.nodes() {
        judge_node(round, node, effects.held_up.get(&node.id));
    }
}

fn judge_node<'a>(round: &mut Round<'a>, node: &'a Node, held_up: Option<&BTreeMap<&'a str, ObjectId>>) {
    let key = node_key(node.id);
    let changed_ms = round.clock.node_updated_ms(node);
    if node.takes_traffic() {
        round.verdicts.insert(key, Verdict::Well(changed_ms));
        return;
    }
    // A drained worker is out of service. A manager still counts for the majority.
    if node.spec.availability == Availability::Drain && node.role == Role::Worker && held_up.is_none() {
        return;
    }
    let since_ms = round.since(Timer::Failing(key.clone()), changed_ms);
    let verdict = match round.has_lasted(since_ms) {
        true => {
            Verdict::Failing(Box::new(lost_node(round.state, node, held_up.cloned().unwrap_or_default(), since_ms)))
        }
        false => Verdict::Unclear,
    };
    round.verdicts.insert(key, verdict);
}

fn lost_node<'a>(state: &'a State, node: &Node, held_up: BTreeMap<&'a str, ObjectId>, since_ms: u64) -> Failure<'a> {
    let name = &node.description.hostname;
    let id = node.id;
    let is_manager = node.role == Role::Manager;
    let what = match (node.description.is_shutting_down(), node.status.state) {
        (true, NodeState::Down) => "was shut down, and has not come back",
        (true, _) => "has not finished its shutdown",
        (false, _) => "is down",
    };
    let mut summary = format!("{} {name} {what}", if is_manager { "manager" } else { "node" });
    if !held_up.is_empty() {
        let names: Vec<&str> = held_up.keys().copied().collect();
        summary += &format!("; it holds up {}", list(&names));
    }
    let subject = Subject { node: Some(name.clone()), ..Subject::default() };
    let reference = lost::reference(state, id).unwrap_or_default();
    let removal = if is_manager {
        format!("`skep node rm --force {reference}` removes a manager that is gone for good")
    } else {
        format!("`skep node rm {reference}` removes a node that is gone for good")
    };
    let mut draft = Finding::new(Cause::NodeDown, subject, summary, removal);
    for service in held_up.values().filter_map(|task| state.service(state.task(*task)?.service_id?)) {
        if !service.spec.mode.is_job() && serving_tasks(state, service).next().is_none() {
            draft.impact = Impact::Down;
        }
        draft.held_up.push(subject_of(service));
    }
    draft.held_up.truncate(MAX_HELD_UP);
    let complete = move |finding: &mut Finding, _| {
        let mut steps = vec!["start the machine, or run `skep doctor` on it".to_owned()];
        let pinned = held_up.values().filter_map(|task| state.task(*task));
        let pinned = pinned.filter_map(|task| Some((task, volumes::claims(state, task).into_iter().next()?)));
        for (task, claim) in pinned.take(NAMED_VOLUMES) {
            let no_copy = || format!("volume {} is on that node, and has no backup", claim.name);
            let step = lost::remedy(state, task).map_or_else(no_copy, |remedy| remedy.dated());
            if !steps.contains(&step) {
                steps.push(step);
            }
        }
        finding.hint = format!("{}; {}", steps.join("; "), finding.hint);
    };
    Failure { since_ms, draft, complete: Some(Box::new(complete)) }
}

const NAMED_VOLUMES: usize = 5;
const MAX_HELD_UP: usize = 50;
