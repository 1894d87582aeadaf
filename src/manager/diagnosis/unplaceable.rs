//! Finds the services that no node can run or serve, so that a deploy fails at once and does not wait for its deadline.

use std::collections::BTreeMap;

use crate::allocator::port_name;
use crate::orchestrator::view::View;
use crate::scheduler::{Needs, NodeLoad, Obstacle, host_ports};
use crate::volumes;
use skep_base::types::Selector;
use skep_base::types::object::{Node, NodeState, PortConfig, Task, TaskState};
use skep_consensus::store::State;

/// Says why no node could run the service's current `tasks`, even if it were empty. Returns `None` if any node could, or if
/// its obstacle may pass by itself.
pub(super) fn reason(view: &View<'_>, tasks: &[&Task]) -> Option<String> {
    if view.settings.is_stopped || tasks.iter().any(|task| task.status.state > TaskState::Pending) {
        return None;
    }
    let is_global = view.service.spec.mode.is_global();
    let sample = volumes::sample(view.service, 0);
    let needs = Needs::of(view.state, if is_global { &sample } else { tasks.first()? });
    let mut groups = BTreeMap::<String, Vec<Obstacle<'_>>>::new();
    for node in view.state.nodes() {
        let obstacle = needs.obstacle(node, &NodeLoad::default())?;
        match obstacle {
            Obstacle::Down { .. }
            | Obstacle::NotReady
            | Obstacle::Paused
            | Obstacle::Drained
            | Obstacle::ExecutorUnavailable(_)
            | Obstacle::VolumeInUse(_)
            | Obstacle::VolumeHeld(_) => return None,
            // The node has yet to look for it.
            Obstacle::Device(path) if node.description.has_device(path).is_none() => return None,
            // The node has yet to make its key.
            Obstacle::NoTunnel(_) if node.description.tunnel_error().is_none() => return None,
            _ => groups.entry(obstacle.group_key()).or_default().push(obstacle),
        }
    }
    // A global service may be meant for a kind of node that the swarm does not have at present.
    let is_choice = |obstacle: &Obstacle<'_>| matches!(obstacle, Obstacle::Constraint(_) | Obstacle::Device(_));
    if is_global && groups.values().flatten().all(is_choice) && !view.probes().has_routes() {
        return None;
    }
    let describe = |group: &Vec<Obstacle<'_>>| {
        Some(group.iter().max_by_key(|obstacle| obstacle.closeness())?.describe(group.len(), view.now_ms))
    };
    let reasons: Vec<String> = groups.values().filter_map(describe).collect();
    Some(format!("no node of the swarm can run its tasks: {}", reasons.join(", ")))
}

/// Describes the first of the `ports` that no node can serve.
pub(super) fn closed_port<'a>(state: &State, ports: impl Iterator<Item = &'a PortConfig>) -> Option<String> {
    let ready_nodes = || state.nodes().filter(|node| node.status.state == NodeState::Ready);
    for port in ports.map(port_name) {
        if let Some(error) = ready_nodes().next()?.description.port_error(&port)
            && ready_nodes().all(|node| node.description.port_error(&port).is_some())
            && !ready_nodes().any(|node| has_task_at_port(state, node, &port))
        {
            return Some(format!("no node can serve its port {port}: {error}"));
        }
    }
    None
}

/// A former task in host mode holds the port until it has stopped, which may take its whole grace period.
fn has_task_at_port(state: &State, node: &Node, port: &str) -> bool {
    let unended = state.tasks(Selector::Node(node.id.into())).filter(|task| !task.status.state.is_terminal());
    unended.flat_map(host_ports).any(|held| port_name(held) == port)
}
