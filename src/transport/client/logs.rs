//! The output of tasks, merged in time order.
//!
//! Logs stay on the nodes. The reader asks each node for pages through its manager and holds one page for each task, so a
//! slow reader costs the swarm nothing. Following is a new round of reads every [`FOLLOW_PERIOD`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use super::{Client, ClientError, GRACE};
use crate::codec::frame::FrameKind;
use crate::codec::{envelope, request};
use crate::sys::time::{Instant, monotonic};
use crate::types::api::Call;
use crate::types::object::TaskState;
use crate::types::workload::wire::{LogPages, MAX_LOG_TASKS, WorkloadAnswer, WorkloadQuery};
use crate::types::workload::{LogLine, LogPosition, TaskFilter};
use crate::types::{Code, NodeId, ObjectId, Status};

/// Which lines to read.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct LogOptions {
    /// Go on with new lines and new tasks, until the service or the task is removed.
    pub follow: bool,
    /// Only the last so many lines of each task.
    pub tail: Option<u64>,
    /// Only lines at or after this time, in nanoseconds since 1970.
    pub since_ns: u64,
    /// Let this manager list the tasks alone, so that logs can be read without a leader.
    pub stale: bool,
}

/// What a read of logs yields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogEvent {
    /// A line of a task.
    Line {
        /// The task.
        task: ObjectId,
        /// Its name, `SERVICE.SLOT`.
        name: String,
        /// The name of its node.
        node_name: String,
        /// The line.
        line: LogLine,
    },
    /// A node did not answer, so its lines are missing. Reported once for each outage.
    NodeUnavailable {
        /// The name of the node.
        node_name: String,
        /// Why.
        reason: String,
    },
    /// While following: all lines so far have been yielded, and the next call waits for more.
    CaughtUp,
}

/// The lines of some tasks; see [`Client::logs`].
#[derive(Debug)]
pub struct Logs {
    client: Client,
    filter: TaskFilter,
    options: LogOptions,
    timeout: Duration,
    sources: BTreeMap<ObjectId, Source>,
    /// The time of the first buffered line of each task that has one.
    heads: BinaryHeap<Reverse<(u64, ObjectId)>>,
    /// Tasks whose next page must be read before another line is yielded: it may hold an earlier one.
    unread: BTreeSet<ObjectId>,
    notices: VecDeque<LogEvent>,
    /// Nodes that did not answer, and when to ask them again.
    unavailable: BTreeMap<NodeId, Instant>,
    /// When the next round begins; `None` during a round.
    next_round: Option<Instant>,
}

type NodeAnswer = (NodeId, Result<LogPages, Status>);

#[derive(Debug)]
struct Source {
    name: String,
    node: NodeId,
    node_name: String,
    position: LogPosition,
    lines: VecDeque<LogLine>,
    more: bool,
    /// When the round's first page was read, by the node's clock. The round ends there, however fast the task writes.
    until_ns: Option<u64>,
    has_ended: bool,
    /// The task had ended before its last page was read.
    is_exhausted: bool,
}

impl Client {
    /// Reads the logs of the tasks that match, on a connection of its own. `timeout` bounds each request.
    pub fn logs(&self, filter: TaskFilter, options: LogOptions, timeout: Duration) -> Result<Logs, ClientError> {
        let mut logs = Logs {
            client: Self::connect(self.target.clone(), timeout)?,
            filter,
            options,
            timeout,
            sources: BTreeMap::new(),
            heads: BinaryHeap::new(),
            unread: BTreeSet::new(),
            notices: VecDeque::new(),
            unavailable: BTreeMap::new(),
            next_round: None,
        };
        logs.begin_round(logs.options.tail)?;
        // A name may pass to another service while it is followed.
        for service in &mut logs.filter.services {
            *service = logs.client.service(service, logs.options.stale, timeout)?.service.id.to_string();
        }
        Ok(logs)
    }
}

impl Iterator for Logs {
    type Item = Result<LogEvent, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_event().transpose()
    }
}

impl Logs {
    fn next_event(&mut self) -> Result<Option<LogEvent>, ClientError> {
        if let Some(at) = self.next_round.take() {
            std::thread::sleep(at.since(monotonic()));
            // Following goes on without a leader.
            self.options.stale = true;
            match self.begin_round(None) {
                Err(ClientError::Refused(status)) if status.code == Code::NotFound => self.options.follow = false,
                result => result?,
            }
            self.options.follow &= self.filter.id_prefixes.is_empty() || !self.unread.is_empty() || self.awaits_start();
        }
        while !self.unread.is_empty() {
            self.read_pages()?;
        }
        if let Some(notice) = self.notices.pop_front() {
            return Ok(Some(notice));
        }
        if let Some(line) = self.take_earliest() {
            return Ok(Some(line));
        }
        self.next_round = self.options.follow.then(|| monotonic() + FOLLOW_PERIOD);
        Ok(self.next_round.map(|_| LogEvent::CaughtUp))
    }

    /// Whether a task that is followed by its id may still produce lines.
    fn awaits_start(&mut self) -> bool {
        let ended = self.client.tasks_as(&self.filter, true, self.timeout, |it| it.task.status.state.is_terminal());
        ended.is_ok_and(|ended| ended.contains(&false))
    }

    /// Lists the tasks and marks those that may have new lines. `tail` applies to tasks that are new to this reader.
    fn begin_round(&mut self, tail: Option<u64>) -> Result<(), ClientError> {
        let listed = self.client.tasks_as(&self.filter, self.options.stale, self.timeout, |summary| {
            let status = &summary.task.status;
            // An orphaned or rejected task has no log that could be reached.
            let has_log = status.state >= TaskState::Starting && status.state <= TaskState::Failed;
            let never_ran = status.state == TaskState::Shutdown && status.applied_by.is_none();
            let node = summary.task.node_id.filter(|_| has_log && !never_ran)?;
            Some((summary.task.id, node, status.state.is_terminal(), summary.name, summary.node_name))
        })?;
        let (mut known, now) = (std::mem::take(&mut self.sources), monotonic());
        for (id, node, has_ended, name, node_name) in listed.into_iter().flatten() {
            let mut source = known.remove(&id).unwrap_or_else(|| Source {
                name,
                node,
                node_name: if node_name.is_empty() { node.to_string() } else { node_name },
                position: LogPosition::Start { tail, since_ns: self.options.since_ns },
                lines: VecDeque::new(),
                more: false,
                until_ns: None,
                has_ended,
                is_exhausted: false,
            });
            (source.has_ended, source.until_ns) = (has_ended, None);
            if !source.is_exhausted && self.unavailable.get(&node).is_none_or(|retry_at| *retry_at <= now) {
                self.unread.insert(id);
            }
            self.sources.insert(id, source);
        }
        Ok(())
    }

    fn take_earliest(&mut self) -> Option<LogEvent> {
        let Reverse((_, task)) = self.heads.pop()?;
        let source = self.sources.get_mut(&task)?;
        let line = source.lines.pop_front()?;
        match source.lines.front() {
            Some(next) => self.heads.push(Reverse((next.time_ns, task))),
            None if source.more => drop(self.unread.insert(task)),
            None => {}
        }
        Some(LogEvent::Line { task, name: source.name.clone(), node_name: source.node_name.clone(), line })
    }

    /// Asks several nodes at once for pages of the unread tasks.
    fn read_pages(&mut self) -> Result<(), ClientError> {
        let mut by_node: BTreeMap<NodeId, Vec<(ObjectId, LogPosition)>> = BTreeMap::new();
        for id in &self.unread {
            let source = &self.sources[id];
            if by_node.len() < NODES_AT_ONCE || by_node.contains_key(&source.node) {
                let tasks = by_node.entry(source.node).or_default();
                if tasks.len() < MAX_LOG_TASKS {
                    tasks.push((*id, source.position));
                }
            }
        }
        let answers = self.ask_nodes(by_node);
        if answers.is_err() {
            self.client.connection = None;
        }
        for (node, answer) in answers? {
            match answer {
                Ok(pages) if pages.iter().any(|(id, _)| self.unread.contains(id)) => self.take_pages(node, pages),
                Ok(_) => self.give_up(node, "it answered for none of its tasks".to_owned()),
                Err(status) => self.give_up(node, status.message),
            }
        }
        Ok(())
    }

    fn ask_nodes(
        &mut self,
        by_node: BTreeMap<NodeId, Vec<(ObjectId, LogPosition)>>,
    ) -> Result<Vec<NodeAnswer>, ClientError> {
        let patience = self.timeout.min(NODE_TIMEOUT);
        let (deadline, deadline_ms) = (monotonic() + patience + GRACE, (patience.as_millis() as u32).max(1));
        let connection = self.client.connection(deadline)?;
        let mut open = BTreeMap::new();
        for (node, tasks) in by_node {
            let body = envelope::encode_v2(&WorkloadQuery::Logs { node, tasks, relayed: false });
            open.insert(connection.open(&request::encode(Call::Query, deadline_ms, None, &body), deadline)?, node);
        }
        let mut answers = Vec::new();
        while !open.is_empty() {
            let (header, body) = connection.receive(Some(deadline))?;
            let answer = match header.kind {
                FrameKind::Answer => match envelope::decode_v2(&body).map_err(ClientError::undecodable)? {
                    WorkloadAnswer::Logs(pages) => Ok(pages),
                    _ => return Err(ClientError::garbled("an answer that holds no logs")),
                },
                FrameKind::Error => Err(ClientError::refusal(&body).into_status()),
                _ => continue,
            };
            answers.extend(open.remove(&header.stream).map(|node| (node, answer)));
        }
        Ok(answers)
    }

    fn take_pages(&mut self, node: NodeId, pages: LogPages) {
        self.unavailable.remove(&node);
        for (id, page) in pages {
            let Some(source) = self.sources.get_mut(&id).filter(|source| source.node == node) else { continue };
            if !self.unread.remove(&id) {
                continue;
            }
            self.heads.extend(page.lines.first().map(|line| Reverse((line.time_ns, id))));
            let until_ns = *source.until_ns.get_or_insert(page.read_at_ns);
            source.more =
                page.more && page.lines.last().is_some_and(|line| source.has_ended || line.time_ns <= until_ns);
            source.is_exhausted = source.has_ended && !page.more;
            (source.lines, source.position) = (page.lines.into(), LogPosition::Resume(page.next));
        }
    }

    fn give_up(&mut self, node: NodeId, reason: String) {
        let mut node_name = String::new();
        for (id, source) in self.sources.iter_mut().filter(|(_, source)| source.node == node) {
            self.unread.remove(id);
            source.more = false;
            node_name.clone_from(&source.node_name);
        }
        if self.unavailable.insert(node, monotonic() + RETRY_NODE).is_none() {
            self.notices.push_back(LogEvent::NodeUnavailable { node_name, reason });
        }
    }
}

/// Between two rounds of reads while following.
const FOLLOW_PERIOD: Duration = Duration::from_millis(200);
/// A node that takes longer holds up the lines of all others.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// Before a node that did not answer is asked again.
const RETRY_NODE: Duration = Duration::from_secs(5);
/// Their answers together stay below what a manager queues for one connection.
const NODES_AT_ONCE: usize = 32;
