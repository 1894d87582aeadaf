//! Passes a read of task logs to the node that has them, and the answer back.
//!
//! The manager that holds the node's assignment stream sends the read down that stream, and the node answers with a call of
//! its own. Any other manager asks all its peers, and passes on the answer of the one that has the node. No leader is needed,
//! and nothing is kept between two reads: the reader asks again for more.
//!
//! A distant reader would spend a round trip on each page. So it may ask for a [`Window`], which its manager fills.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use skep_base::codec::envelope;
use skep_base::sys::time::Instant;
use skep_base::types::workload::wire::{
    Assignment, LOG_WINDOW_BYTES, LogPages, MAX_LOG_TASKS, WorkloadAnswer, WorkloadQuery,
};
use skep_base::types::workload::{LogPage, LogPosition, log_details};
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
    request: LogRead<C>,
    /// Managers that were asked and have not answered; 0 if the node itself was asked.
    peers_left: usize,
    /// The failure of a peer that may have the node. It tells more than the other peers' [`not_connected`].
    failure: Option<Status>,
}

/// A caller's read of logs.
#[derive(Debug, PartialEq, Eq)]
pub struct LogRead<C> {
    pub caller: C,
    pub node: NodeId,
    pub tasks: Vec<(ObjectId, LogPosition)>,
    pub deadline: Instant,
    pub window: Option<Window>,
}

/// The pages that have been collected for one answer.
#[derive(Debug, PartialEq, Eq)]
pub struct Window {
    pages: BTreeMap<ObjectId, LogPage>,
    bytes: usize,
    wanted_bytes: usize,
}

/// What to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect<C> {
    Answer {
        caller: C,
        result: Result<Bytes, Status>,
    },
    /// Begin this read, which goes on to fill its window.
    ReadOn(LogRead<C>),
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
        request: LogRead<C>,
        send: impl FnOnce(NodeId, &Assignment) -> bool,
        peers: Vec<NodeId>,
    ) -> Option<Effect<C>> {
        if self.reads.len() >= MAX_READS || request.tasks.len() > MAX_LOG_TASKS {
            let status = Status::new(Code::ResourceExhausted, "too many logs are being read").with_hint("try again");
            return Some(request.fail(status));
        }
        self.next_id += 1;
        let read = self.next_id;
        let LogRead { node, deadline, .. } = request;
        let is_here = send(node, &Assignment::ReadLogs { request: read, tasks: request.tasks.clone() });
        if !is_here && peers.is_empty() {
            return Some(request.fail(not_connected()));
        }
        let query = || envelope::encode_v2(&WorkloadQuery::Logs { node, tasks: request.tasks.clone(), relayed: true });
        let query = (!is_here).then(query);
        let peers_left = if is_here { 0 } else { peers.len() };
        self.reads.insert(read, Read { request, peers_left, failure: None });
        self.deadlines.insert((deadline, read));
        query.map(|query| Effect::AskPeers { read, peers, query: query.into(), deadline })
    }

    /// Returns an empty window of about `bytes`, or `None` if the windows of other reads leave no room for it.
    pub fn window(&self, bytes: usize) -> Option<Window> {
        let wanted_bytes = bytes.min(LOG_WINDOW_BYTES);
        let open = self.reads.values().filter_map(|read| read.request.window.as_ref());
        let reserved: usize = open.map(|window| window.wanted_bytes).sum();
        (reserved + wanted_bytes <= ALL_WINDOWS_BYTES).then(|| Window {
            pages: BTreeMap::new(),
            bytes: 0,
            wanted_bytes,
        })
    }

    /// Who waits for a read.
    pub fn caller(&self, read: u64) -> Option<&C> {
        self.reads.get(&read).map(|waiting| &waiting.request.caller)
    }

    /// A node answers a read. Only the node that was asked can.
    pub fn node_answered(&mut self, from: NodeId, read: u64, result: Result<LogPages, Status>) -> Option<Effect<C>> {
        self.reads.get(&read).filter(|waiting| waiting.request.node == from && waiting.peers_left == 0)?;
        self.finish(read, result)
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
            result => self.finish(read, result.and_then(|body| decode_pages(&body))),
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

    fn finish(&mut self, read: u64, result: Result<LogPages, Status>) -> Option<Effect<C>> {
        let Read { request, .. } = self.reads.remove(&read)?;
        self.deadlines.remove(&(request.deadline, read));
        Some(match result {
            Ok(pages) => request.take(pages),
            Err(status) => request.fail(status),
        })
    }
}

impl<C> LogRead<C> {
    /// Takes the node's answer, and either passes it on or asks for the next pages.
    fn take(mut self, pages: LogPages) -> Effect<C> {
        let Some(window) = &mut self.window else { return answer(self.caller, pages) };
        let pages = log_details::detach(pages);
        let added_bytes = envelope::encoded_len(&pages);
        let mut has_advanced = false;
        for (id, mut page) in pages {
            let Some(index) = self.tasks.iter().position(|(asked, _)| *asked == id) else { continue };
            // The task goes last, because the node has no room for a page of each.
            let (_, from) = self.tasks.remove(index);
            if page.more {
                self.tasks.push((id, LogPosition::Resume(page.next)));
            }
            has_advanced |= !page.more || from != LogPosition::Resume(page.next);
            if let Some(earlier) = window.pages.remove(&id) {
                let later = std::mem::replace(&mut page.lines, earlier.lines);
                page.lines.extend(later);
            }
            window.pages.insert(id, page);
        }
        window.bytes += added_bytes;
        if has_advanced && !self.tasks.is_empty() && window.bytes < window.wanted_bytes {
            return Effect::ReadOn(self);
        }
        let pages = std::mem::take(&mut window.pages).into_iter().collect();
        answer(self.caller, log_details::attach(pages))
    }

    /// Ends the read. The pages that it has collected still go to the caller, whose next read meets the failure.
    fn fail(self, status: Status) -> Effect<C> {
        match self.window {
            Some(Window { pages, .. }) if !pages.is_empty() => {
                answer(self.caller, log_details::attach(pages.into_iter().collect()))
            }
            _ => Effect::Answer { caller: self.caller, result: Err(status) },
        }
    }
}

fn answer<C>(caller: C, pages: LogPages) -> Effect<C> {
    Effect::Answer { caller, result: Ok(envelope::encode_v2(&WorkloadAnswer::Logs(pages)).into()) }
}

fn decode_pages(body: &[u8]) -> Result<LogPages, Status> {
    match envelope::decode_v2(body) {
        Ok(WorkloadAnswer::Logs(pages)) => Ok(pages),
        _ => Err(Status::new(Code::Internal, "another manager has sent an answer that holds no logs")),
    }
}

pub fn not_connected() -> Status {
    Status::new(Code::Unavailable, "it is not connected to a manager")
}

const MAX_READS: usize = 1024;
const ALL_WINDOWS_BYTES: usize = 4 * LOG_WINDOW_BYTES;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::{LogLine, LogStream};

    const DEADLINE: Instant = Instant::from_nanos(5);

    fn begin(broker: &mut LogBroker<char>, is_here: bool, peers: u128) -> Option<Effect<char>> {
        let read = LogRead { caller: 'c', node: NodeId(9), tasks: Vec::new(), deadline: DEADLINE, window: None };
        broker.begin(read, |_, _| is_here, (0..peers).map(NodeId).collect())
    }

    fn code(effect: Option<Effect<char>>) -> Option<Result<(), Code>> {
        match effect? {
            Effect::Answer { result, .. } => Some(result.map(drop).map_err(|status| status.code)),
            Effect::AskPeers { .. } | Effect::ReadOn(_) => None,
        }
    }

    /// Reads a log of ten lines of 1,000 bytes, one in each page. The node fails at `failing_line`. Returns the times of the
    /// lines in the answer, and where the log goes on.
    fn check_window(bytes: usize, failing_line: u64) -> (Vec<u64>, u64, bool) {
        let mut broker = LogBroker::default();
        let tasks = vec![(ObjectId(1), LogPosition::Resume(0))];
        let mut read =
            LogRead { caller: 'c', node: NodeId(9), tasks, deadline: DEADLINE, window: broker.window(bytes) };
        loop {
            let LogPosition::Resume(at) = read.tasks[0].1 else { panic!("{read:?}") };
            assert_eq!(broker.begin(read, |_, _| true, Vec::new()), None);
            let line = LogLine::new(at, LogStream::Stdout, vec![b'x'; 1000]).with_is_partial(true);
            let pages = log_details::attach(vec![(ObjectId(1), LogPage::new(vec![line], at + 1, at < 9))]);
            let result = if at == failing_line { Err(not_connected()) } else { Ok(pages) };
            read = match broker.node_answered(NodeId(9), at + 1, result).unwrap() {
                Effect::ReadOn(read) => read,
                Effect::Answer { result, .. } => {
                    let (_, page) = log_details::detach(decode_pages(&result.unwrap()).unwrap()).remove(0);
                    assert!(page.lines.iter().all(|line| line.is_partial));
                    return (page.lines.iter().map(|line| line.time_ns).collect(), page.next, page.more);
                }
                other @ Effect::AskPeers { .. } => panic!("{other:?}"),
            };
        }
    }

    #[test]
    fn a_window_is_filled_until_it_is_full_or_the_log_ends_or_the_node_fails() {
        assert_eq!(check_window(2500, 99), (vec![0, 1, 2], 3, true));
        assert_eq!(check_window(50_000, 99), ((0..10).collect(), 10, false));
        assert_eq!(check_window(50_000, 2), (vec![0, 1], 2, true));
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
        let no_pages = envelope::encode_v2(&WorkloadAnswer::Logs(Vec::new())).into();
        for (read, last, expected) in [(1, Ok(no_pages), Ok(())), (2, Err(not_connected()), Err(Code::Unavailable))] {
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
