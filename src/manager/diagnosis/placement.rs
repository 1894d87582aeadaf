//! Says why a task has no node, from the obstacles that the scheduler's own filter returns.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;

use super::Outline;
use crate::orchestrator::view::View;
use crate::scheduler::{self, Loads, Needs, Obstacle};
use crate::volumes;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{NodeId, Revision};

/// Why a task has no node.
#[derive(Clone)]
pub(super) struct Placement {
    /// A predicate, such as `0 of 5 nodes: 3 lack node.labels.disk==ssd, 2 are drained`.
    pub text: String,
    pub outlines: Vec<Outline>,
}

/// Finds placements when they are first asked for, because each looks at every node.
#[derive(Default)]
pub(super) struct Placements {
    loads: OnceCell<Loads>,
    known: RefCell<BTreeMap<SpecAndNode, Placement>>,
}

/// Tasks that have the same spec version and assigned node, and no volume, have the same obstacles.
type SpecAndNode = (Option<Revision>, Option<NodeId>);

impl Placements {
    pub fn of(&self, view: &View<'_>, task: &Task) -> Placement {
        let find = || find(view, self.loads.get_or_init(|| Loads::of_state(view.state)), task);
        if !volumes::names(task).is_empty() {
            return find();
        }
        self.known.borrow_mut().entry((task.spec_version, task.node_id)).or_insert_with(find).clone()
    }

    /// Returns why the service would get no node for a new task.
    pub fn of_new_task(&self, view: &View<'_>) -> Placement {
        let spec = &view.service.spec;
        self.of(
            view,
            &Task { spec: spec.task.clone(), service_annotations: spec.annotations.clone(), ..Task::default() },
        )
    }
}

fn find(view: &View<'_>, loads: &Loads, task: &Task) -> Placement {
    let needs = Needs::of(view.state, task);
    let mut groups = BTreeMap::<String, (usize, Obstacle<'_>)>::new();
    let mut kinds = BTreeMap::<&'static str, usize>::new();
    for node in needs.nodes(view.state) {
        let Some(obstacle) = needs.obstacle(node, loads.of(node.id)) else {
            return Placement { text: describe_fit(view, task), outlines: vec![PENDING] };
        };
        *kinds.entry(obstacle.kind()).or_default() += 1;
        let (count, closest) = groups.entry(obstacle.group_key()).or_insert((0, obstacle.clone()));
        *count += 1;
        if obstacle.closeness() > closest.closeness() {
            *closest = obstacle;
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.order_by_key(|(count, _)| std::cmp::Reverse(*count));
    let mut outlines: Vec<_> = kinds.into_iter().map(|(obstacle, nodes)| Outline::NoNode { obstacle, nodes }).collect();
    if outlines.is_empty() {
        outlines.push(PENDING);
    }
    Placement { text: describe_obstacles(view.now_ms, task, &needs, &groups), outlines }
}

/// Says why a task waits although a node could take it.
fn describe_fit(view: &View<'_>, task: &Task) -> String {
    let mut services = view.state.services();
    match services.find(|other| Some(other.id) != task.service_id && scheduler::is_updating(other)) {
        Some(other) if !task.status.error.is_empty() => {
            let name = &other.spec.annotations.name;
            format!("fits a node, but an update keeps the room that it frees; {name} is being updated")
        }
        _ => "is being scheduled".to_owned(),
    }
}

/// Each of the `groups` has a number of nodes, and the obstacle of the one that comes closest to taking the task.
fn describe_obstacles(now_ms: u64, task: &Task, needs: &Needs<'_>, groups: &[(usize, Obstacle<'_>)]) -> String {
    let total: usize = groups.iter().map(|(count, _)| count).sum();
    let parts: Vec<String> =
        groups.iter().take(MAX_OBSTACLES).map(|(count, obstacle)| obstacle.describe(*count, now_ms)).collect();
    if let Some(volume) = &needs.ties.unpinned {
        let obstacle = parts.concat();
        let obstacle = obstacle.trim_start_matches("1 ");
        let cause = match needs.ties.claims.first() {
            Some(claim) if claim.node != volume.node => {
                format!("but {} is pinned to {}", claim.name, claim.hostname)
            }
            _ => format!("which {obstacle}"),
        };
        let ways_out = volume.ways_out(task);
        return format!("waits for volume {} on node {}, {cause}; {ways_out}", volume.name, volume.hostname);
    }
    match needs.ties.claims.first() {
        Some(Claim { name, hostname, .. }) if total == 0 => format!(
            "volume {name} is pinned to node {hostname}, which was removed from the swarm; `skep volume restore \
                     {name} --node NODE` brings back its backup; `skep volume release {name} --node NODE` starts with what \
                     that node has, which is nothing unless you have copied the old files there"
        ),
        Some(Claim { name, hostname, .. }) => {
            format!("volume {name} is pinned to node {hostname}, which {}", parts.concat().trim_start_matches("1 "))
        }
        None => format!("0 of {total} {}: {}", if total == 1 { "node" } else { "nodes" }, parts.join(", ")),
    }
}

const PENDING: Outline = Outline::InState(TaskState::Pending);
const MAX_OBSTACLES: usize = 20;
