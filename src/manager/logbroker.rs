//! Passes a read of task logs to the node that has them, and the answer back.
//!
//! The manager that holds the node's assignment stream sends the read down that stream, and the node answers with a call of
//! its own. Any other manager asks all its peers, and passes on the answer of the one that has the node. No leader is needed,
//! and nothing is buffered here: the reader asks again for more.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use skep_base::codec::envelope;
use skep_base::sys::time::Instant;
use skep_base::types::workload::LogPosition;
use skep_base::types::workload::wire::{Assignment, LogPages, MAX_LOG_TASKS, WorkloadAnswer, WorkloadQuery};
use skep_base::types::{Code, NodeId, ObjectId, Status};

/// The reads that wait for an answer. `C` names the caller of one.
#[derive(Debug)]
pub struct LogBroker<C> {
    reads: BTreeMap<u64, Read<C>>,
    deadlines: BTreeSet<(Instant, u64)>,
    next_id: u64,
}

#[derive(Debug)]
struct Read<C> {
    caller: C,
    node: NodeId,
    deadline: Instant,
    /// Managers that were asked and have not answered; 0 if the node itself was asked.
    peers_left: usize,
    /// The failure of a peer that may have the node. It tells more than the other peers' [`not_connected`].
    failure: Option<Status>,
}

/// A caller's read of logs.
#[derive(Debug)]
pub struct LogRead<C> {
    pub caller: C,
    pub node: NodeId,
    pub tasks: Vec<(ObjectId, LogPosition)>,
    pub deadline: Instant,
}

/// What to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect<C> {
    Answer {
        caller: C,
        result: Result<Bytes, Status>,
    },
    /// Ask each of these managers this query. Their answers go to [`LogBroker::peer_answered`].
    AskPeers {
        read: u64,
        peers: Vec<NodeId>,
        query: Bytes,
        deadline: Instant,
    },
}

impl<C> Default for LogBroker<C> {
    fn default() -> Self {
        Self { reads: BTreeMap::new(), deadlines: BTreeSet::new(), next_id: 0 }
    }
}

impl<C> LogBroker<C> {
    /// Begins a read. `send` queues a record for a node, and says whether that node is connected here. `peers` are the
    /// managers to ask otherwise.
    pub fn begin(
        &mut self,
        LogRead { caller, node, tasks, deadline }: LogRead<C>,
        send: impl FnOnce(NodeId, &Assignment) -> bool,
        peers: Vec<NodeId>,
    ) -> Option<Effect<C>> {
        if self.reads.len() >= MAX_READS || tasks.len() > MAX_LOG_TASKS {
            let status = Status::new(Code::ResourceExhausted, "too many logs are being read").with_hint("try again");
            return Some(Effect::Answer { caller, result: Err(status) });
        }
        self.next_id += 1;
        let read = self.next_id;
        let is_here = send(node, &Assignment::ReadLogs { request: read, tasks: tasks.clone() });
        if !is_here && peers.is_empty() {
            return Some(Effect::Answer { caller, result: Err(not_connected()) });
        }
        let peers_left = if is_here { 0 } else { peers.len() };
        self.reads.insert(read, Read { caller, node, deadline, peers_left, failure: None });
        self.deadlines.insert((deadline, read));
        let query = || envelope::encode_v2(&WorkloadQuery::Logs { node, tasks, relayed: true }).into();
        (!is_here).then(|| Effect::AskPeers { read, peers, query: query(), deadline })
    }

    /// Who waits for a read.
    pub fn caller(&self, read: u64) -> Option<&C> {
        self.reads.get(&read).map(|waiting| &waiting.caller)
    }

    /// A node answers a read. Only the node that was asked can.
    pub fn node_answered(&mut self, from: NodeId, read: u64, result: Result<LogPages, Status>) -> Option<Effect<C>> {
        self.reads.get(&read).filter(|waiting| waiting.node == from && waiting.peers_left == 0)?;
        self.finish(read, result.map(|pages| envelope::encode_v2(&WorkloadAnswer::Logs(pages)).into()))
    }

    /// The first answer with logs counts. The read fails when all peers have failed.
    pub fn peer_answered(&mut self, read: u64, result: Result<Bytes, Status>) -> Option<Effect<C>> {
        let waiting = self.reads.get_mut(&read)?;
        match result {
            // `Internal` is the node's own word that it cannot read them.
            Err(status) if status.code != Code::Internal && waiting.peers_left > 1 => {
                waiting.peers_left -= 1;
                waiting.failure = waiting.failure.take().or((status.code != Code::Unavailable).then_some(status));
                None
            }
            Err(status) if status.code == Code::Unavailable => {
                let status = waiting.failure.take().unwrap_or(status);
                self.finish(read, Err(status))
            }
            result => self.finish(read, result),
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Ends one read whose time is over, if there is one.
    pub fn expire(&mut self, now: Instant) -> Option<Effect<C>> {
        let (_, read) = *self.deadlines.first().filter(|(at, _)| *at <= now)?;
        self.finish(read, Err(Status::new(Code::DeadlineExceeded, "it did not answer in time")))
    }

    fn finish(&mut self, read: u64, result: Result<Bytes, Status>) -> Option<Effect<C>> {
        let Read { caller, deadline, .. } = self.reads.remove(&read)?;
        self.deadlines.remove(&(deadline, read));
        Some(Effect::Answer { caller, result })
    }
}

pub fn not_connected() -> Status {
    Status::new(Code::Unavailable, "it is not connected to a manager")
}

const MAX_READS: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Instant = Instant::from_nanos(5);

    fn begin(broker: &mut LogBroker<char>, is_here: bool, peers: u128) -> Option<Effect<char>> {
        let read = LogRead { caller: 'c', node: NodeId(9), tasks: Vec::new(), deadline: DEADLINE };
        broker.begin(read, |_, _| is_here, (0..peers).map(NodeId).collect())
    }

    fn code(effect: Option<Effect<char>>) -> Option<Result<(), Code>> {
        match effect? {
            Effect::Answer { result, .. } => Some(result.map(drop).map_err(|status| status.code)),
            Effect::AskPeers { .. } => None,
        }
    }

    #[test]
    fn only_the_node_that_was_asked_can_answer() {
        let mut broker = LogBroker::default();
        assert_eq!(begin(&mut broker, true, 2), None);
        assert_eq!(code(broker.node_answered(NodeId(8), 1, Ok(Vec::new()))), None);
        assert_eq!(code(broker.node_answered(NodeId(9), 1, Ok(Vec::new()))), Some(Ok(())));
        assert_eq!(broker.next_deadline(), None);
    }

    #[test]
    fn a_read_fails_only_when_no_manager_has_the_node_or_its_time_is_over() {
        let mut broker = LogBroker::default();
        for (read, last, expected) in [(1, Ok(Bytes::new()), Ok(())), (2, Err(not_connected()), Err(Code::Unavailable))]
        {
            assert!(matches!(begin(&mut broker, false, 2), Some(Effect::AskPeers { .. })));
            assert_eq!(code(broker.peer_answered(read, Err(not_connected()))), None);
            assert_eq!(code(broker.peer_answered(read, last)), Some(expected));
        }
        assert_eq!(code(begin(&mut broker, false, 0)), Some(Err(Code::Unavailable)));
        begin(&mut broker, true, 0);
        assert_eq!(code(broker.expire(Instant::from_nanos(4))), None);
        assert_eq!(code(broker.expire(DEADLINE)), Some(Err(Code::DeadlineExceeded)));
    }
}
