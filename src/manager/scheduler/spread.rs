//! Chooses among the nodes that can take a task.
//!
//! The nodes form a tree with a level for each spread preference. A task goes down the branches that have the fewest tasks of
//! its service, and at the leaf to the node of the lowest [`Rank`].

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::filter::Needs;
use super::load::Loads;
use super::spares;
use crate::constraint::Key;
use skep_base::types::NodeId;
use skep_base::types::object::{GenericResource, Node, Task};
use skep_consensus::store::State;

/// Places tasks that have one spec, each in logarithmic time.
pub(super) struct Placer<'a> {
    state: &'a State,
    task: &'a Task,
    needs: Needs<'a>,
    preferences: Vec<Key>,
    now_ms: u64,
    /// How many replicas each node had before a rebalance took them all out.
    former: BTreeMap<NodeId, i64>,
    /// The nodes that keep the task's image.
    keepers: Vec<NodeId>,
    root: Branch<'a>,
}

/// Lower is better, field by field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_failing: bool,
    replicas: i64,
    /// In a rebalance, one more replica here would be a move.
    is_move: bool,
    /// The node's place among those that keep the image.
    keeper: usize,
    tasks: i64,
    node: NodeId,
}

#[derive(Default)]
struct Branch<'a> {
    /// Replicas on all nodes below, also on those that take no more.
    replicas: i64,
    children: BTreeMap<Cow<'a, str>, Branch<'a>>,
    candidates: BTreeSet<Rank>,
}

/// Does what [`Placer::place`] would, without looking at every node, if one of the least loaded has no replica yet. That node
/// has the lowest [`Rank`]. `None` says nothing about the other nodes.
pub(super) fn place_quickly(
    state: &State,
    loads: &mut Loads,
    task: &Task,
    now_ms: u64,
) -> Option<(NodeId, Vec<GenericResource>)> {
    if task.node_id.is_some() || task.spec.placement.as_ref().is_some_and(|it| !it.preferences.is_empty()) {
        return None;
    }
    if !spares::preferred_nodes(state, task).is_empty() {
        return None;
    }
    let needs = Needs::of(state, task);
    let service = task.service_id;
    let is_fresh = |id: &NodeId| loads.of(*id).replicas(service) == 0 && !loads.of(*id).is_failing(service, now_ms);
    let node = loads
        .least_loaded()
        .take(QUICK_NODES)
        .filter(is_fresh)
        .filter_map(|id| state.node(id))
        .find(|node| needs.obstacle(node, loads.of(node.id)).is_none())?;
    let generic = needs.generic_resources(node, loads.of(node.id));
    loads.claim(node.id, task, &generic, 1);
    Some((node.id, generic))
}

/// As [`Placer::place`], with one node to choose from.
pub(super) fn place_on(
    state: &State,
    loads: &mut Loads,
    task: &Task,
    id: NodeId,
) -> Option<(NodeId, Vec<GenericResource>)> {
    let needs = Needs::of(state, task);
    let node = state.node(id).filter(|node| needs.obstacle(node, loads.of(id)).is_none())?;
    let generic = needs.generic_resources(node, loads.of(id));
    loads.claim(id, task, &generic, 1);
    Some((id, generic))
}

/// Drained and down nodes are among the least loaded, and are looked at again for every task.
const QUICK_NODES: usize = 256;

impl<'a> Placer<'a> {
    pub fn new(state: &'a State, loads: &Loads, task: &'a Task, now_ms: u64) -> Self {
        Self::preferring(state, loads, task, now_ms, BTreeMap::new())
    }

    /// Among equals, prefers nodes that have fewer replicas than `former` says.
    pub fn preferring(
        state: &'a State,
        loads: &Loads,
        task: &'a Task,
        now_ms: u64,
        former: BTreeMap<NodeId, i64>,
    ) -> Self {
        let preferences = task.spec.placement.iter().flat_map(|placement| &placement.preferences);
        let preferences = preferences.filter_map(|text| Key::of_preference(text)).collect();
        let keepers = spares::preferred_nodes(state, task);
        let mut placer = Self {
            state,
            task,
            needs: Needs::of(state, task),
            preferences,
            now_ms,
            former,
            keepers,
            root: Branch::default(),
        };
        for node in placer.needs.nodes(state) {
            placer.offer(node, loads, loads.of(node.id).replicas(task.service_id), None);
        }
        placer
    }

    pub fn has_candidate(&self) -> bool {
        self.root.best().is_some()
    }

    /// Chooses a node and adds the task to its load. Returns the node and the generic resources that the task gets there.
    pub fn place(&mut self, loads: &mut Loads, task: &Task) -> Option<(NodeId, Vec<GenericResource>)> {
        let best = self.root.best()?;
        let node = self.state.node(best.node)?;
        let generic = self.needs.generic_resources(node, loads.of(node.id));
        loads.claim(node.id, task, &generic, 1);
        self.offer(node, loads, 1, Some(best));
        Some((node.id, generic))
    }

    /// Counts more replicas on a node, and replaces its rank with the present one if it can take another task.
    fn offer(&mut self, node: &'a Node, loads: &Loads, more_replicas: i64, former_rank: Option<Rank>) {
        let mut branch = &mut self.root;
        for key in &self.preferences {
            branch = branch.children.entry(key.value(node)).or_default();
            branch.replicas += more_replicas;
        }
        if let Some(rank) = former_rank {
            branch.candidates.remove(&rank);
        }
        let load = loads.of(node.id);
        let service = self.task.service_id;
        if self.needs.obstacle(node, load).is_none() {
            let replicas = load.replicas(service);
            branch.candidates.insert(Rank {
                is_failing: load.is_failing(service, self.now_ms),
                replicas,
                is_move: replicas >= self.former.get(&node.id).copied().unwrap_or(0),
                keeper: spares::position(&self.keepers, node.id),
                tasks: load.tasks,
                node: node.id,
            });
        }
    }
}

impl Branch<'_> {
    fn best(&self) -> Option<Rank> {
        let of_children = self.children.values().filter_map(|child| Some((child.replicas, child.best()?)));
        let best_child = of_children.min_by_key(|(replicas, rank)| (rank.is_failing, *replicas, *rank));
        best_child.map(|(_, rank)| rank).or_else(|| self.candidates.first().copied())
    }
}
