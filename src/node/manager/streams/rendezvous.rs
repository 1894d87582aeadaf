//! The threads that wait for a node's answer to a record in its assignments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Receiver, Sender, bounded};
use skep_base::types::NodeId;
use skep_base::types::workload::stream::TaskUsage;
use skep_base::types::workload::wire::Assignment;
use skep_transport::stream::Stream;

/// Clones share it. No method blocks.
#[derive(Clone, Debug, Default)]
pub struct Rendezvous(Arc<Mutex<BTreeMap<u128, Waiter>>>);

#[derive(Debug)]
enum Waiter {
    Stream(NodeId, Sender<Stream>),
    /// With the nodes that may still answer.
    Usage(BTreeSet<NodeId>, Sender<NodeUsage>),
}

pub type NodeUsage = (NodeId, Result<Vec<TaskUsage>, String>);

/// Dropping it voids the ticket.
pub struct Ticket<T> {
    rendezvous: Rendezvous,
    pub number: u128,
    pub answers: Receiver<T>,
}

/// A request to the `net` thread, which holds the streams of assignments and the links to the other managers.
#[derive(Debug)]
pub struct NodesRequest {
    pub records: Vec<(NodeId, Assignment)>,
    pub reply: Sender<NodesReply>,
}

#[derive(Debug, Default)]
pub struct NodesReply {
    /// The nodes that were sent their record.
    pub here: BTreeSet<NodeId>,
    /// The managers that answer, with their addresses.
    pub peers: Vec<(NodeId, String)>,
    pub has_leader: bool,
}

impl Rendezvous {
    pub fn expect_stream(&self, node: NodeId) -> Ticket<Stream> {
        let (sender, answers) = bounded(1, Gauge::default());
        self.insert(OsEntropy.next_u128(), Waiter::Stream(node, sender), answers)
    }

    /// The ticket's number fits 64 bits.
    pub fn expect_usage(&self, nodes: &[NodeId]) -> Ticket<NodeUsage> {
        let (sender, answers) = bounded(nodes.len().max(1), Gauge::default());
        self.insert(OsEntropy.next_u64().into(), Waiter::Usage(nodes.iter().copied().collect(), sender), answers)
    }

    /// Returns whether `node` had this ticket. It works once.
    pub fn deliver(&self, ticket: u128, node: NodeId, stream: &Stream) -> bool {
        let mut waiters = lock(&self.0);
        let is_own = matches!(waiters.get(&ticket), Some(Waiter::Stream(expected, _)) if *expected == node);
        let waiter = is_own.then(|| waiters.remove(&ticket)).flatten();
        drop(waiters);
        matches!(waiter, Some(Waiter::Stream(_, sender)) if sender.try_send(stream.clone()).is_ok())
    }

    /// Only the first answer of a node that was asked counts.
    pub fn deliver_usage(&self, request: u64, node: NodeId, usage: Result<Vec<TaskUsage>, String>) {
        let sender = match lock(&self.0).get_mut(&request.into()) {
            Some(Waiter::Usage(nodes, sender)) => nodes.remove(&node).then(|| sender.clone()),
            _ => None,
        };
        // The queue has a place for each node.
        let _ = sender.map(|sender| sender.try_send((node, usage)));
    }

    fn insert<T>(&self, number: u128, waiter: Waiter, answers: Receiver<T>) -> Ticket<T> {
        lock(&self.0).insert(number, waiter);
        Ticket { rendezvous: self.clone(), number, answers }
    }
}

impl<T> Drop for Ticket<T> {
    fn drop(&mut self) {
        lock(&self.rendezvous.0).remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_works_once_and_only_for_its_node() {
        let rendezvous = Rendezvous::default();
        let (socket, _other) = std::os::unix::net::UnixStream::pair().unwrap();
        let ticket = rendezvous.expect_stream(NodeId(1));
        let stream = Stream::new(socket, None, Vec::new());
        let deliver = |number, node| rendezvous.deliver(number, NodeId(node), &stream);
        assert!(!deliver(ticket.number, 2) && !deliver(ticket.number ^ 1, 1));
        assert!(deliver(ticket.number, 1) && !deliver(ticket.number, 1));
        let expired = rendezvous.expect_stream(NodeId(1)).number;
        assert!(!deliver(expired, 1));
    }
}
