//! Plans the fewest moves that spread a service as if it were placed anew.

use std::collections::BTreeMap;

use super::load::{Loads, holds_resources};
use super::spread::Placer;
use crate::volumes;
use skep_base::types::object::{Availability, NodeState, Service, Task};
use skep_base::types::{NodeId, Selector};
use skep_consensus::store::State;

/// The tasks to replace, each with the node that its replacement would get now.
pub fn plan<'a>(state: &'a State, service: &Service, now_ms: u64) -> Vec<(&'a Task, NodeId)> {
    let mut on_node: BTreeMap<NodeId, Vec<&Task>> = BTreeMap::new();
    let is_movable = |task: &&Task| task.is_wanted() && holds_resources(task) && !stays_with_data(state, task);
    for task in state.tasks(Selector::Service(service.id)).filter(is_movable) {
        // A paused node keeps its tasks, and those of a drained or down node move anyway.
        let node = task.node_id.and_then(|id| state.node(id));
        let node =
            node.filter(|it| it.status.state == NodeState::Ready && it.spec.availability == Availability::Active);
        node.inspect(|node| on_node.entry(node.id).or_default().push(task));
    }
    let Some(first) = on_node.values().flatten().next() else { return Vec::new() };
    let sample = Task { node_id: None, spec: service.spec.task.clone(), ..(*first).clone() };
    let mut loads = Loads::of_state(state);
    for task in on_node.values().flatten() {
        loads.count(task, -1);
    }
    let former = on_node.iter().map(|(node, tasks)| (*node, tasks.len() as i64)).collect();
    let mut placer = Placer::preferring(state, &loads, &sample, now_ms, former);
    let mut destinations = Vec::new();
    for _ in 0..on_node.values().map(Vec::len).sum() {
        let Some((node, _)) = placer.place(&mut loads, &sample) else { break };
        // A task that is there already stays.
        if on_node.get_mut(&node).and_then(Vec::pop).is_none() {
            destinations.push(node);
        }
    }
    on_node.into_values().flatten().zip(destinations).collect()
}

fn stays_with_data(state: &State, task: &Task) -> bool {
    !volumes::claims(state, task).is_empty() || volumes::unpinned::of_task(state, task).is_some()
}
