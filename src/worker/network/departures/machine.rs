//! Decides which notices to send on one overlay, and whether all nodes have dropped a task. Reads no clock and does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use rustc_hash::FxHashSet;

use skep_base::sys::time::Instant;
use skep_base::types::workload::network::{EndpointState, Overlay};
use skep_base::types::{NodeId, ObjectId};

#[derive(Debug, Default)]
pub struct Ledger {
    /// This node's tasks, each with whether this node has dropped it.
    own: BTreeMap<ObjectId, bool>,
    /// By their addresses on the overlay.
    peers: BTreeMap<Ipv4Addr, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// Its tasks that this node has dropped.
    dropped_here: BTreeSet<ObjectId>,
    /// This node's tasks that it has dropped.
    dropped_there: BTreeSet<ObjectId>,
    /// When it is sent `dropped_here`, and how often that was sent before.
    next_notice: Option<(Instant, usize)>,
}

impl Ledger {
    /// `overlay` is as the managers have sent it. A stopping task is dropped only if this node `is_current` with its service.
    pub fn set(&mut self, now: Instant, node: NodeId, overlay: &Overlay, is_current: &dyn Fn(ObjectId) -> bool) {
        // The clients of a service without a virtual address keep the addresses of its tasks for a moment.
        let balanced = overlay.services.iter().filter(|it| it.virtual_ip.is_some() && is_current(it.id));
        let balanced: BTreeSet<_> = balanced.map(|service| service.id).collect();
        let mut dropped = BTreeMap::<NodeId, BTreeSet<ObjectId>>::new();
        for endpoint in overlay.endpoints.iter().filter(|it| it.state == EndpointState::Stopping) {
            if endpoint.service.is_some_and(|service| balanced.contains(&service)) {
                dropped.entry(endpoint.node).or_default().insert(endpoint.task);
            }
        }
        let is_dropped = |task: &ObjectId| dropped.get(&node).is_some_and(|tasks| tasks.contains(task));
        // An unhealthy task may have recovered, and the notice that takes it back may be lost.
        let returned: Vec<_> =
            self.own.iter().filter(|(task, was)| **was && !is_dropped(task)).map(|it| *it.0).collect();
        let own = overlay.endpoints.iter().filter(|endpoint| endpoint.node == node);
        self.own = own.map(|endpoint| (endpoint.task, is_dropped(&endpoint.task))).collect();
        let others = || overlay.nodes.iter().filter(|other| other.id != node);
        let addresses: FxHashSet<Ipv4Addr> = others().map(|other| other.address).collect();
        self.peers.retain(|address, _| addresses.contains(address));
        for other in others() {
            let peer = self.peers.entry(other.address).or_default();
            peer.dropped_there.retain(|task| !returned.contains(task));
            let tasks = dropped.remove(&other.id).unwrap_or_default();
            if tasks != peer.dropped_here {
                // An empty notice only takes back earlier ones, which is needless for tasks that have ended.
                let has_news =
                    !tasks.is_empty() || overlay.endpoints.iter().any(|it| peer.dropped_here.contains(&it.task));
                peer.dropped_here = tasks;
                peer.next_notice = has_news.then_some((now, 0));
            }
        }
    }

    /// When [`Self::take_notices`] has something.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.peers.values().filter_map(|peer| Some(peer.next_notice?.0)).min()
    }

    /// The datagrams to send now.
    pub fn take_notices(&mut self, now: Instant) -> Vec<(Ipv4Addr, Vec<u8>)> {
        let mut notices = Vec::new();
        for (address, peer) in &mut self.peers {
            let Some((_, sent)) = peer.next_notice.take_if(|(at, _)| *at <= now) else { continue };
            let pause = if peer.dropped_here.is_empty() { None } else { PAUSES.get(sent) };
            peer.next_notice = pause.map(|pause| (now + *pause, sent + 1));
            let ids = peer.dropped_here.iter().take(MAX_TASKS).flat_map(|task| task.0.to_be_bytes());
            notices.push((*address, HEADER.iter().copied().chain(ids).collect()));
        }
        notices
    }

    /// A notice replaces the sender's earlier ones.
    pub fn on_notice(&mut self, from: Ipv4Addr, datagram: &[u8]) {
        if let Some((peer, ids)) = self.peers.get_mut(&from).zip(datagram.strip_prefix(HEADER)) {
            peer.dropped_there = ids.as_chunks().0.iter().map(|id| ObjectId(u128::from_be_bytes(*id))).collect();
        }
    }

    /// `None` unless it is a task of this node on this overlay.
    pub fn is_dropped_by_all(&self, task: ObjectId) -> Option<bool> {
        Some(*self.own.get(&task)? && self.peers.values().all(|peer| peer.dropped_there.contains(&task)))
    }
}

/// It ends with the version of the format.
const HEADER: &[u8] = b"skep\x01";
/// Further tasks are named when some of these have ended.
const MAX_TASKS: usize = 256;
pub const MAX_NOTICE_BYTES: usize = HEADER.len() + 16 * MAX_TASKS;
/// Before a notice is repeated. A task that stops at once is gone by then.
const PAUSES: [Duration; 2] = [Duration::from_millis(400), Duration::from_millis(600)];

#[cfg(test)]
mod tests {
    use super::*;
    use EndpointState::{Ready, Starting, Stopping};
    use skep_base::types::workload::network::{OverlayEndpoint, OverlayNode, OverlayService};

    const TASK: ObjectId = ObjectId(20);

    /// Nodes 1 to 3. The task is on node 1.
    #[derive(Default)]
    struct Nodes {
        ledgers: [Ledger; 3],
        now: Instant,
    }

    fn address(node: u8) -> Ipv4Addr {
        [10, 0, 1, node].into()
    }

    fn overlay(state: EndpointState) -> Overlay {
        let node = |id: u8| OverlayNode::new(NodeId(id.into()), String::new(), address(id));
        let id = ObjectId(10);
        let names = Vec::new();
        let virtual_ip = Some(address(10));
        let service = OverlayService::new(id, names, virtual_ip);
        let node_id = NodeId(1);
        let names = Vec::new();
        let task = OverlayEndpoint::new(TASK, Some(id), node_id, address(20), names, state);
        Overlay::sample().with_nodes([1, 2, 3].map(node).into()).with_services(vec![service]).with_endpoints(vec![task])
    }

    impl Nodes {
        fn set(&mut self, nodes: &[u8], overlay: &Overlay) -> &mut Self {
            for node in nodes {
                self.ledgers[usize::from(node - 1)].set(self.now, NodeId((*node).into()), overlay, &|_| true);
            }
            self
        }

        /// Loses the notices that are due.
        fn lose(&mut self) -> &mut Self {
            for ledger in &mut self.ledgers {
                let _ = ledger.take_notices(self.now);
            }
            self
        }

        /// Delivers the notices that are due, and returns whether the task may stop.
        fn check(&mut self) -> bool {
            for node in [2, 3] {
                for (to, notice) in self.ledgers[usize::from(node - 1)].take_notices(self.now) {
                    assert_eq!(to, address(1));
                    self.ledgers[0].on_notice(address(node), &notice);
                }
            }
            self.ledgers[0].is_dropped_by_all(TASK) == Some(true)
        }
    }

    #[test]
    fn a_task_waits_for_every_node_in_any_order() {
        for order in [[1, 2, 3], [3, 2, 1]] {
            let mut nodes = Nodes::default();
            nodes.set(&order, &overlay(Ready));
            assert_eq!(order.map(|node| nodes.set(&[node], &overlay(Stopping)).check()), [false, false, true]);
        }
    }

    #[test]
    fn a_node_that_lags_or_has_failed_to_apply_the_stop_has_not_dropped_the_task() {
        let mut nodes = Nodes::default();
        assert!(!nodes.set(&[1, 2], &overlay(Stopping)).set(&[3], &overlay(Starting)).check());
        nodes.ledgers[2].set(nodes.now, NodeId(3), &overlay(Stopping), &|_| false);
        assert!(!nodes.check());
    }

    #[test]
    fn a_lost_notice_is_repeated_twice() {
        let mut nodes = Nodes::default();
        assert!(!nodes.set(&[1, 2, 3], &overlay(Stopping)).lose().check());
        nodes.now = nodes.now + PAUSES[0];
        assert_eq!(nodes.lose().ledgers[1].next_deadline(), Some(Instant::default() + PAUSES[0] + PAUSES[1]));
        nodes.now = nodes.now + PAUSES[1];
        assert!(nodes.check());
        assert_eq!(nodes.ledgers[1].next_deadline(), None);
    }

    #[test]
    fn a_task_that_has_ended_causes_no_further_notice() {
        let mut nodes = Nodes::default();
        assert!(nodes.set(&[1, 2, 3], &overlay(Stopping)).check());
        nodes.set(&[2], &overlay(Stopping).with_endpoints(Vec::new()));
        assert_eq!(nodes.ledgers[1].next_deadline(), None);
    }

    #[test]
    fn a_task_that_was_ready_again_needs_new_notices() {
        let mut nodes = Nodes::default();
        assert!(nodes.set(&[1, 2, 3], &overlay(Stopping)).check());
        assert!(!nodes.set(&[3], &overlay(Ready)).check());
        assert!(nodes.set(&[3], &overlay(Stopping)).check());
        assert!(!nodes.set(&[1, 2, 3], &overlay(Ready)).lose().set(&[1], &overlay(Stopping)).check());
    }

    #[test]
    fn a_task_that_clients_find_by_its_address_is_never_dropped_early() {
        let mut overlay = overlay(Stopping);
        overlay.services[0].virtual_ip = None;
        assert!(!Nodes::default().set(&[1, 2, 3], &overlay).check());
    }

    #[test]
    fn only_a_notice_from_a_node_counts() {
        let mut nodes = Nodes::default();
        let notice = [HEADER, &TASK.0.to_be_bytes()].concat();
        nodes.set(&[1, 2], &overlay(Stopping));
        nodes.ledgers[0].on_notice(address(20), &notice);
        nodes.ledgers[0].on_notice(address(3), &notice[1..]);
        assert!(!nodes.check());
        nodes.ledgers[0].on_notice(address(3), &notice);
        assert!(nodes.check());
    }
}
