//! Promise 8: where a node sends traffic, at every step.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::SimNode;
use skep_base::types::object::{Availability, NodeState, TaskState};
use skep_base::types::workload::IngressPort;
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;

#[derive(Default)]
pub(super) struct Traffic {
    were_healthy: BTreeSet<ObjectId>,
    /// The tasks that have served while their node had not heard that the store shows it.
    unknown: BTreeSet<ObjectId>,
    /// For each informed node, its backends that should get no traffic, and since when.
    stale_since_ms: BTreeMap<NodeId, BTreeMap<ObjectId, u64>>,
    /// The ingress ports that the nodes which hear nothing had at their last step.
    kept: BTreeMap<NodeId, Vec<IngressPort>>,
}

impl Traffic {
    pub fn ran(&mut self, now_ms: u64, state: &State, node: &SimNode) {
        self.were_healthy.extend(node.live().filter(|it| it.status.state == TaskState::Running).map(|it| it.task.id));
        for process in node.live().filter(|it| it.status.state == TaskState::Running) {
            let id = process.task.id;
            if node.has_heard_running(id) {
                self.unknown.remove(&id);
            } else {
                self.unknown.insert(id);
            }
        }
        let former = self.stale_since_ms.remove(&node.id).unwrap_or_default();
        let mut stale = BTreeMap::new();
        for id in node.ingress_ports.iter().flat_map(|port| &port.backends).map(|backend| backend.task) {
            assert!(self.were_healthy.contains(&id), "promise 8: traffic goes to {id}, which was never healthy");
            if node.is_informed() && !may_get_traffic(state, id) && !serves_unknown(state, node, id) {
                let since_ms = *stale.entry(id).or_insert(former.get(&id).copied().unwrap_or(now_ms));
                assert!(now_ms - since_ms < DRAIN_MS, "promise 8: node {} is too slow to take {id} out", node.id);
            }
        }
        self.stale_since_ms.insert(node.id, stale);
        if node.stream.is_some() && !node.is_deaf {
            self.kept.remove(&node.id);
        } else {
            let kept = self.kept.entry(node.id).or_insert_with(|| node.ingress_ports.clone());
            // Promise 29: a node that has booted alone leads its ports only to its own tasks.
            let mut backends = node.ingress_ports.iter().flat_map(|port| &port.backends);
            if node.has_booted_alone() && backends.all(|backend| backend.node == node.id) {
                kept.clone_from(&node.ingress_ports);
            }
            // Promise 27: a node adds its own healthy tasks to its ports, and takes those out again that no longer serve.
            let without_added = |ports: &[IngressPort]| {
                let mut ports = ports.to_vec();
                for port in &mut ports {
                    port.backends.retain(|backend| backend.node != node.id || !self.unknown.contains(&backend.task));
                }
                ports
            };
            let has_kept = without_added(kept) == without_added(&node.ingress_ports);
            assert!(has_kept, "promise 8: node {} is cut off, and has not kept its ports", node.id);
        }
    }
}

/// Whether a task of this node is healthy, and its status has not reached the store, as during an outage.
fn serves_unknown(state: &State, node: &SimNode, id: ObjectId) -> bool {
    node.processes.get(&id).is_some_and(|process| process.status.state == TaskState::Running)
        && state.task(id).is_some_and(|task| task.status.state < TaskState::Running)
}

/// Whether a task is healthy, and is either wanted or was given up only because its node has lost its daemon.
pub(super) fn may_get_traffic(state: &State, id: ObjectId) -> bool {
    let Some(task) = state.task(id).filter(|task| task.is_serving()) else { return false };
    let is_awaited = task.desired_state == TaskState::Shutdown && task.annotations.labels.contains_key("skep.awaited");
    let node = task.node_id.and_then(|id| state.node(id)).filter(|node| node.spec.availability != Availability::Drain);
    let answers = node.is_some_and(|node| match node.unattended() {
        Some(report) => !report.failed_tasks.contains(&id),
        None => node.status.state != NodeState::Down,
    });
    task.is_wanted() || is_awaited && answers
}

/// The longest time that a node waits for a task's connections before the stop signal. By then no other node may send new ones.
const DRAIN_MS: u64 = 2000;

mod broken {
    use super::super::tests::running;
    use super::*;
    use crate::spec::Spec;
    use crate::world::World;
    use skep_base::types::object::PublishMode;

    fn published() -> World {
        running(&Spec::replicated("a", 1).publish(PublishMode::Ingress, 80)).0
    }

    #[test]
    #[should_panic(expected = "never healthy")]
    fn a_port_that_leads_to_a_task_that_was_never_healthy() {
        let mut world = published();
        world.node(1).ingress_ports[0].backends[0].task = ObjectId(1);
        world.run(1);
    }

    #[test]
    #[should_panic(expected = "is too slow to take")]
    fn a_port_that_leads_to_a_task_that_was_stopped() {
        let mut world = published();
        let ingress_ports = world.node(1).ingress_ports.clone();
        world.scale("a", 0);
        world.run(1000);
        world.node(1).ingress_ports = ingress_ports;
        world.run(3000);
    }

    #[test]
    #[should_panic(expected = "has not kept its ports")]
    fn a_node_that_drops_its_ports_when_it_is_cut_off() {
        let mut world = published();
        world.cut(1);
        world.run(1);
        world.node(1).ingress_ports.clear();
        world.run(1);
    }
}
