//! Finds out whether the other nodes have room for the tasks, with the scheduler's own filter.

use std::collections::{BTreeMap, BTreeSet};

use super::view::View;
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::object::{Node, Task};
use skep_base::types::{Lineage, NodeId};
use skep_consensus::store::State;
use skep_deploy::command::exit::{Failure, refusal};
use skep_manager::scheduler::{Needs, NodeLoad, holds_resources};
use skep_manager::volumes;

/// The loads of the other nodes, with the tasks that the plan has given them so far.
pub struct Room {
    loads: BTreeMap<NodeId, NodeLoad>,
    /// It is empty, so the filter knows nothing of records, such as the encryption of traffic. The wait for the services covers that.
    state: State,
}

impl Room {
    pub fn of(view: &View) -> Self {
        let mut loads = BTreeMap::<NodeId, NodeLoad>::new();
        for task in view.tasks.iter().filter(|task| holds_resources(task)) {
            if let Some(node) = task.node_id {
                loads.entry(node).or_default().claim(task, &task.assigned_generic_resources, 1);
            }
        }
        Self { loads, state: State::new(Lineage(0)) }
    }

    /// Returns the other nodes, those with the fewest tasks first.
    pub fn candidates<'v>(&self, view: &'v View) -> Vec<&'v Node> {
        let mut nodes: Vec<&Node> = view.others.iter().collect();
        nodes.order_by_key(|node| {
            (self.loads.get(&node.id).map_or(0, |it| it.tasks), node.description.hostname.clone())
        });
        nodes
    }

    /// Says why the node cannot take all of these tasks, in words that follow its name.
    pub fn obstacle(&self, tasks: &[&Task], node: &Node) -> Option<String> {
        let mut load = self.loads.get(&node.id).cloned().unwrap_or_default();
        for task in tasks {
            if let Some(obstacle) = Needs::without_volumes(&self.state, task).obstacle(node, &load) {
                return Some(obstacle.predicate(1, wall_ms()));
            }
            load.claim(task, &[], 1);
        }
        None
    }

    pub fn take(&mut self, tasks: &[&Task], node: NodeId) {
        for task in tasks {
            self.loads.entry(node).or_default().claim(task, &[], 1);
        }
    }

    /// Places the tasks that mount none of the `pinned` names. Returns a problem for each service that does not fit.
    pub fn place_others(&mut self, view: &View, pinned: &BTreeSet<String>) -> Vec<Failure> {
        let mut problems = BTreeMap::new();
        for task in view.own_tasks().filter(|task| !task.is_global() && !mounts_any(task, pinned)) {
            let mut reasons = Vec::new();
            let mut chosen = None;
            for node in self.candidates(view) {
                let Some(obstacle) = self.obstacle(&[task], node) else {
                    chosen = Some(node.id);
                    break;
                };
                reasons.push(format!("{} {obstacle}", node.description.hostname));
            }
            if let Some(node) = chosen {
                self.take(&[task], node);
                continue;
            }
            let service = &task.service_annotations.name;
            let why = format!("no other node can run a task of service {service}: {}", listed_reasons(&reasons));
            let hint = format!("add a node with `skep node add`, or change or scale down {service}");
            problems.insert(service, refusal(why, hint));
        }
        problems.into_values().collect()
    }
}

pub fn mounts_any(task: &Task, names: &BTreeSet<String>) -> bool {
    volumes::names(task).iter().any(|name| names.contains(name))
}

/// Joins the first few reasons, of which each is about one node.
pub fn listed_reasons(reasons: &[String]) -> String {
    match reasons.split_at_checked(MAX_REASONS) {
        _ if reasons.is_empty() => "the swarm has no other node".to_owned(),
        Some((first, others @ [_, ..])) => format!("{}; and {} more", first.join("; "), others.len()),
        _ => reasons.join("; "),
    }
}

const MAX_REASONS: usize = 4;
