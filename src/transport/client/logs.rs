//! The output of tasks, merged in time order.
//!
//! Logs stay on the nodes. The reader asks each node for pages through its manager, and only once it needs them, so
//! a slow reader costs the swarm nothing. After the first pages it asks for as much as its link carries in a few seconds.
//! In follow mode, a new round of reads starts every [`FOLLOW_PERIOD`].
//!
//! A task that the swarm has removed is read to its end. Its node keeps the log for that (`worker::tasks::followers`).
//!
//! Nodes keep a long line in parts. The reader joins them, so that no other task's line comes between.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use super::{Client, ClientError, GRACE};
use skep_base::codec::frame::FrameKind;
use skep_base::codec::{envelope, request};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::{Call, Filter};
use skep_base::types::object::TaskState;
use skep_base::types::workload::wire::{
    LEAN_READS_LEVEL, LOG_WINDOW_BYTES, LogPages, MAX_LOG_TASKS, WorkloadAnswer, WorkloadQuery,
};
use skep_base::types::workload::{LogLine, LogPage, LogPosition, TaskFilter, log_details};
use skep_base::types::{Code, NodeId, ObjectId, Status};

/// Which lines to read.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct LogOptions {
    /// Keep reading new lines and new tasks, until the service or the task is removed and its tasks have ended.
    pub follow: bool,
    /// Read only this many lines from the end of each task's log.
    pub tail: Option<u64>,
    /// Only lines at or after this time, in nanoseconds since 1970.
    pub since_ns: u64,
    /// List the tasks from this manager's local state, so that logs can be read without a leader.
    pub stale: bool,
}

/// What a read of logs yields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogEvent {
    /// A line of a task.
    Line {
        /// The task that wrote the line.
        task: ObjectId,
        /// The task's name, `SERVICE.SLOT`.
        name: String,
        /// The name of the task's node.
        node_name: String,
        /// The line. It is partial if the task has written no line break after it, or if it is too long to hold: the
        /// reader has 32 MiB for the long lines of all tasks together.
        line: LogLine,
    },
    /// A node did not answer, so its lines are missing. Reported once for each outage.
    NodeUnavailable {
        /// The name of the node.
        node_name: String,
        /// Why the request to the node failed.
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
    /// Tasks whose next page must be read before another line is yielded, because the page may hold an earlier line.
    unread: BTreeSet<ObjectId>,
    notices: VecDeque<LogEvent>,
    /// Nodes that did not answer, and when to ask them again.
    unavailable: BTreeMap<NodeId, Instant>,
    /// When the tasks are next polled for new lines; `None` while a poll is running.
    next_round: Option<Instant>,
    /// The bytes of the lines that are being joined, or were joined and are not yielded yet.
    joined_bytes: usize,
    /// The services are gone, and the filter names the tasks that they have left.
    is_finishing: bool,
    /// How many bytes the next read asks for, from all its nodes together. With 0 it asks each for one answer.
    window_bytes: usize,
}

type NodeAnswer = (NodeId, Result<LogPages, Status>);

#[derive(Debug)]
struct Source {
    name: String,
    node: NodeId,
    node_name: String,
    position: LogPosition,
    /// The buffered lines, each with the bytes that it adds to [`Logs::joined_bytes`].
    lines: VecDeque<(LogLine, usize)>,
    /// For each stream, a line whose end has not been read.
    unfinished: Vec<LogLine>,
    more: bool,
    round_end: Option<RoundEnd>,
    /// Lines before this time are skipped. Reset to 0 after the first round: followed lines are new, whatever the
    /// node's clock says.
    since_ns: u64,
    has_ended: bool,
    /// The task had ended before its last page was read.
    is_exhausted: bool,
}

/// The end of the task's log when the first page was fetched. A round of reads stops there, so it terminates even if
/// the task keeps writing.
#[derive(Clone, Copy, Debug)]
enum RoundEnd {
    Position(u64),
    /// A time on the node's clock, for an executor that reports no offset in the log.
    Time(u64),
}

impl Source {
    fn take_page(&mut self, page: LogPage, is_following: bool, joined_bytes: &mut usize) {
        let first_end = page.end.map_or(RoundEnd::Time(page.read_at_ns), RoundEnd::Position);
        let is_within_round = match *self.round_end.get_or_insert(first_end) {
            RoundEnd::Position(end) => page.next < end,
            // A timestamp in the future means that the clock was set back after the line was written.
            RoundEnd::Time(end_ns) => page
                .lines
                .last()
                .is_some_and(|line| self.has_ended || line.time_ns <= end_ns || line.time_ns > page.read_at_ns),
        };
        self.more = page.more && is_within_round;
        self.is_exhausted = self.has_ended && !page.more;
        self.position = LogPosition::Resume(page.next);
        let since_ns = self.since_ns;
        for line in page.lines.into_iter().filter(|line| line.time_ns >= since_ns) {
            self.join(line, joined_bytes);
        }
        if !self.more {
            // A `since_ns` in the future applies to the next round too.
            self.since_ns = if since_ns > page.read_at_ns { since_ns } else { 0 };
            if self.is_exhausted || !is_following {
                self.give_up_unfinished();
            }
        }
    }

    fn join(&mut self, part: LogLine, joined_bytes: &mut usize) {
        let begun = self.unfinished.iter().position(|line| line.stream == part.stream);
        if begun.is_none() && !part.is_partial {
            return self.lines.push_back((part, 0));
        }
        *joined_bytes += part.text.len();
        let mut line = match begun {
            Some(index) => self.unfinished.remove(index),
            None => LogLine::new(part.time_ns, part.stream, Vec::new()),
        };
        line.text.extend(part.text);
        line.is_partial = part.is_partial;
        if line.is_partial && *joined_bytes < MAX_JOINED_BYTES {
            self.unfinished.push(line);
        } else {
            self.push_joined(line);
        }
    }

    fn buffered_bytes(&self) -> usize {
        self.lines.iter().map(|(line, _)| size_of::<LogLine>() + line.text.len()).sum()
    }

    fn give_up_unfinished(&mut self) {
        for line in std::mem::take(&mut self.unfinished) {
            self.push_joined(line);
        }
    }

    fn push_joined(&mut self, line: LogLine) {
        let bytes = line.text.len();
        self.lines.push_back((line, bytes));
    }
}

impl Client {
    /// Reads the logs of the tasks that match, on a connection of its own. `timeout` bounds each request.
    pub fn logs(&self, filter: TaskFilter, options: LogOptions, timeout: Duration) -> Result<Logs, ClientError> {
        let mut logs = Logs::new(Self::connect(self.target.clone(), timeout)?, filter, options, timeout);
        logs.begin()?;
        Ok(logs)
    }

    /// Works like [`Self::logs`], and lends this client's connection to the reader while `read` runs.
    #[doc(hidden)]
    pub fn read_logs<T>(
        &mut self,
        filter: TaskFilter,
        options: LogOptions,
        timeout: Duration,
        read: impl FnOnce(&mut Logs) -> T,
    ) -> Result<T, ClientError> {
        self.connection(monotonic() + timeout)?;
        let connection = self.connection.take().expect("it was just made");
        let client = Self::connected(self.target.clone(), connection, self.hello.clone());
        let mut logs = Logs::new(client, filter, options, timeout);
        let result = logs.begin().map(|()| read(&mut logs));
        // A connection to another manager would not fit this client's hello.
        if logs.client.hello == self.hello {
            self.connection = logs.client.connection;
        }
        result
    }

    /// The nodes whose daemons do not answer an empty read now. The managers declare a node down only much later.
    #[doc(hidden)]
    pub fn silent_nodes(&mut self, nodes: &[NodeId], timeout: Duration) -> Result<Vec<NodeId>, ClientError> {
        let mut silent = Vec::new();
        for nodes in nodes.chunks(NODES_AT_ONCE) {
            let answers = self.ask_nodes(nodes.iter().map(|node| (*node, Vec::new())).collect(), 0, timeout);
            let answers = answers.inspect_err(|_| self.connection = None)?;
            silent.extend(answers.into_iter().filter(|(_, answer)| answer.is_err()).map(|(node, _)| node));
        }
        Ok(silent)
    }

    fn ask_nodes(
        &mut self,
        by_node: BTreeMap<NodeId, Vec<(ObjectId, LogPosition)>>,
        window_bytes: usize,
        timeout: Duration,
    ) -> Result<Vec<NodeAnswer>, ClientError> {
        let timeout = timeout.min(NODE_TIMEOUT);
        let bytes = (window_bytes / by_node.len().max(1)) as u32;
        let has_window = bytes > 0 && self.hello.feature_level >= LEAN_READS_LEVEL;
        // The link may have become slower since its speed was measured.
        let transfer_time = if has_window { 10 * WINDOW_TIME } else { Duration::ZERO };
        let deadline = monotonic() + timeout + GRACE + transfer_time;
        let deadline_ms = (timeout.as_millis() as u32).max(1);
        let patience = self.target.patience();
        let connection = self.connection(deadline)?;
        connection.set_patience(patience);
        let mut open = BTreeMap::new();
        for (node, tasks) in by_node {
            let query = if has_window {
                WorkloadQuery::LogWindow { node, tasks, bytes }
            } else {
                WorkloadQuery::Logs { node, tasks, relayed: false }
            };
            let body = envelope::encode_v2(&query);
            open.insert(connection.open(&request::encode(Call::Query, deadline_ms, None, &body), deadline)?, node);
        }
        let mut answers = Vec::new();
        while !open.is_empty() {
            let (header, body) = connection.receive(Some(deadline))?;
            let answer = match header.kind {
                FrameKind::Answer => match envelope::decode_v2(&body).map_err(ClientError::undecodable)? {
                    WorkloadAnswer::Logs(pages) => Ok(log_details::detach(pages)),
                    _ => return Err(ClientError::garbled("an answer that holds no logs")),
                },
                FrameKind::Error => Err(ClientError::refusal(&body).into_status()),
                _ => continue,
            };
            answers.extend(open.remove(&header.stream).map(|node| (node, answer)));
        }
        Ok(answers)
    }
}

impl Iterator for Logs {
    type Item = Result<LogEvent, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_event().transpose()
    }
}

impl Logs {
    const fn new(client: Client, filter: TaskFilter, options: LogOptions, timeout: Duration) -> Self {
        Self {
            client,
            filter,
            options,
            timeout,
            sources: BTreeMap::new(),
            heads: BinaryHeap::new(),
            unread: BTreeSet::new(),
            notices: VecDeque::new(),
            unavailable: BTreeMap::new(),
            next_round: None,
            joined_bytes: 0,
            is_finishing: false,
            window_bytes: 0,
        }
    }

    /// Whether lines are still missing from a node that [`LogEvent::NodeUnavailable`] has named.
    #[doc(hidden)]
    pub fn misses_node(&self, node_name: &str) -> bool {
        let is_missing = |source: &Source| !source.is_exhausted && self.unavailable.contains_key(&source.node);
        self.sources.values().any(|source| source.node_name == node_name && is_missing(source))
    }

    fn begin(&mut self) -> Result<(), ClientError> {
        self.begin_round(self.options.tail)?;
        // Resolve names to ids, because another service may take over a name while logs are followed.
        // A worker knows services only by their names.
        if self.options.follow && self.client.hello.raft_id.is_some() {
            for service in &mut self.filter.services {
                *service = self.client.service(service, self.options.stale, self.timeout)?.service.id.to_string();
            }
        }
        self.client.forget_reads();
        Ok(())
    }

    fn next_event(&mut self) -> Result<Option<LogEvent>, ClientError> {
        if let Some(at) = self.next_round.take() {
            std::thread::sleep(at.since(monotonic()));
            // Use stale reads, so that following works without a leader.
            self.options.stale = true;
            match self.begin_round(None) {
                Err(ClientError::Refused(status)) if status.code == Code::NotFound => self.begin_finishing()?,
                result => result?,
            }
            // The tasks of a node that is down do not end.
            self.options.follow &= !self.is_finishing || !self.unread.is_empty();
            self.options.follow &= self.filter.id_prefixes.is_empty() || !self.unread.is_empty() || self.awaits_start();
            self.options.follow &= self.filter.labels.is_empty() || !self.sources.is_empty() || self.has_services();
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

    /// Follows the tasks of a removed service while they stop.
    fn begin_finishing(&mut self) -> Result<(), ClientError> {
        // The tasks of the services that are left would never end.
        if self.filter.services.len() > 1 || !self.filter.nodes.is_empty() {
            self.options.follow = false;
            return Ok(());
        }
        let live = self.sources.iter().filter(|(_, source)| !source.is_exhausted).map(|(id, _)| id.to_string());
        self.filter = TaskFilter::default().with_id_prefixes(live.take(MAX_FINISHING).collect());
        self.is_finishing = true;
        // An empty filter would match every task.
        if self.filter.id_prefixes.is_empty() { Ok(()) } else { self.begin_round(None) }
    }

    /// Whether the task whose logs are followed, if selected by id, may still produce lines.
    fn awaits_start(&mut self) -> bool {
        let ended = self.client.tasks_as(&self.filter, true, self.timeout, |it| it.task.status.state.is_terminal());
        ended.is_ok_and(|ended| ended.contains(&false))
    }

    /// Whether any service matches the filter's labels.
    fn has_services(&mut self) -> bool {
        let filter = Filter { labels: self.filter.labels.clone(), ..Filter::default() };
        !self.client.services(&filter, true, self.timeout).is_ok_and(|services| services.is_empty())
    }

    /// Lists the tasks and marks those that may have new lines. `tail` applies to tasks that are new to this reader.
    fn begin_round(&mut self, tail: Option<u64>) -> Result<(), ClientError> {
        let listed = self.client.tasks_as(&self.filter, self.options.stale, self.timeout, |summary| {
            let status = &summary.task.status;
            // An orphaned or rejected task has no log that could be reached.
            let has_log = status.state >= TaskState::Starting && status.state <= TaskState::Failed;
            let never_ran = status.state == TaskState::Shutdown && status.applied_by.is_none();
            if !has_log || never_ran {
                return None;
            }
            let node = summary.task.node_id?;
            Some((summary.task.id, node, status.state.is_terminal(), summary.name, summary.node_name))
        })?;
        let mut known = std::mem::take(&mut self.sources);
        let now = monotonic();
        for (id, node, has_ended, name, node_name) in listed.into_iter().flatten() {
            let source = known.remove(&id).unwrap_or_else(|| Source {
                name,
                node,
                node_name: if node_name.is_empty() { node.to_string() } else { node_name },
                position: LogPosition::Start { tail, since_ns: self.options.since_ns },
                lines: VecDeque::new(),
                unfinished: Vec::new(),
                more: false,
                round_end: None,
                since_ns: self.options.since_ns,
                has_ended,
                is_exhausted: false,
            });
            self.sources.insert(id, Source { has_ended, ..source });
        }
        known.retain(|_, removed| !removed.is_exhausted && !self.unavailable.contains_key(&removed.node));
        self.sources.extend(known.into_iter().map(|(id, removed)| (id, Source { has_ended: true, ..removed })));
        for (id, source) in &mut self.sources {
            source.round_end = None;
            if !source.is_exhausted && self.unavailable.get(&source.node).is_none_or(|retry_at| *retry_at <= now) {
                self.unread.insert(*id);
            }
        }
        self.joined_bytes = self.sources.values().flat_map(|it| &it.unfinished).map(|line| line.text.len()).sum();
        Ok(())
    }

    fn take_earliest(&mut self) -> Option<LogEvent> {
        let Reverse((_, task)) = self.heads.pop()?;
        let source = self.sources.get_mut(&task)?;
        let (line, joined_bytes) = source.lines.pop_front()?;
        self.joined_bytes -= joined_bytes;
        match source.lines.front() {
            Some((next, _)) => self.heads.push(Reverse((next.time_ns, task))),
            None if source.more => drop(self.unread.insert(task)),
            None => {}
        }
        Some(LogEvent::Line { task, name: source.name.clone(), node_name: source.node_name.clone(), line })
    }

    /// Asks several nodes at once for pages of the unread tasks, and of those that will soon be unread.
    fn read_pages(&mut self) -> Result<(), ClientError> {
        let mut by_node: BTreeMap<NodeId, Vec<(ObjectId, LogPosition)>> = BTreeMap::new();
        let share_bytes = LOG_WINDOW_BYTES / self.sources.len().max(1);
        let is_low = |source: &Source| source.more && !source.lines.is_empty() && source.buffered_bytes() < share_bytes;
        let low = self.sources.iter().filter(|(_, source)| is_low(source)).map(|(id, _)| id);
        for id in self.unread.iter().chain(low) {
            let source = &self.sources[id];
            if by_node.len() < NODES_AT_ONCE || by_node.contains_key(&source.node) {
                let tasks = by_node.entry(source.node).or_default();
                if tasks.len() < MAX_LOG_TASKS {
                    tasks.push((*id, source.position));
                }
            }
        }
        let timeout = self.timeout;
        let retry_span = if self.client.has_several_managers() { timeout } else { Duration::ZERO };
        // A task that writes alone must not fill the reader's memory with lines that other tasks' lines precede.
        let asked_count: usize = by_node.values().map(Vec::len).sum();
        let window_bytes = self.window_bytes.min(ALL_BUFFERS_BYTES / self.sources.len().max(1) * asked_count);
        let began = monotonic();
        let answers = self.client.read(retry_span, |client, _| {
            client.ask_nodes(by_node.clone(), window_bytes, timeout).map_err(|error| {
                let error = client.fail_over(error);
                client.connection = None;
                error
            })
        })?;
        self.size_window(&answers, monotonic().since(began));
        if self.client.has_several_managers() && answers.iter().any(|(_, answer)| answer.is_err()) {
            // It may be the manager that is cut off. A read that needs the majority then goes on to another.
            let _ = self.client.query(super::managers::majority_probe(), false, timeout.min(NODE_TIMEOUT));
        }
        for (node, answer) in answers {
            match answer {
                Ok(mut pages) if pages.iter().any(|(id, _)| by_node[&node].iter().any(|(asked, _)| asked == id)) => {
                    pages.retain(|(id, _)| by_node[&node].iter().any(|(asked, _)| asked == id));
                    self.take_pages(node, pages);
                }
                Ok(_) => self.give_up(node, "it answered for none of its tasks".to_owned()),
                Err(status) if status.code == Code::PermissionDenied => return Err(ClientError::Refused(status)),
                Err(status) => self.give_up(node, status.message),
            }
        }
        Ok(())
    }

    /// Chooses the next window from how long the `answers` took. It stays closed while no log has more to read.
    fn size_window(&mut self, answers: &[NodeAnswer], took: Duration) {
        let pages = || answers.iter().flat_map(|(_, answer)| answer).flatten().map(|(_, page)| page);
        let bytes: usize = pages().map(envelope::encoded_len).sum();
        let round_trip = self.client.connection.as_ref().and_then(|connection| connection.fastest_exchange);
        let transfer_time = took.saturating_sub(round_trip.unwrap_or_default()).max(Duration::from_millis(1));
        let carried_bytes = bytes as f64 * WINDOW_TIME.div_duration_f64(transfer_time);
        self.window_bytes =
            if pages().any(|page| page.more) { LOG_WINDOW_BYTES.min(carried_bytes as usize) } else { 0 };
    }

    fn take_pages(&mut self, node: NodeId, pages: LogPages) {
        self.unavailable.remove(&node);
        for (id, page) in pages {
            let Some(source) = self.sources.get_mut(&id).filter(|source| source.node == node) else { continue };
            source.take_page(page, self.options.follow, &mut self.joined_bytes);
            // A task that was read ahead has its place among the heads.
            if !self.unread.remove(&id) {
                continue;
            }
            match source.lines.front() {
                Some((line, _)) => self.heads.push(Reverse((line.time_ns, id))),
                None if source.more => drop(self.unread.insert(id)),
                None => {}
            }
        }
    }

    fn give_up(&mut self, node: NodeId, reason: String) {
        let mut node_name = String::new();
        for (id, source) in self.sources.iter_mut().filter(|(_, source)| source.node == node) {
            if !self.options.follow {
                source.give_up_unfinished();
            }
            if self.unread.remove(id) {
                self.heads.extend(source.lines.front().map(|(line, _)| Reverse((line.time_ns, *id))));
            }
            source.more = false;
            node_name.clone_from(&source.node_name);
        }
        if self.unavailable.insert(node, monotonic() + RETRY_NODE).is_none() {
            self.notices.push_back(LogEvent::NodeUnavailable { node_name, reason });
        }
    }
}

/// The interval between two rounds of reads while following.
const FOLLOW_PERIOD: Duration = Duration::from_millis(200);
/// The timeout for one node's answer. A slow node delays the lines of all others.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a node that did not answer is asked again.
const RETRY_NODE: Duration = Duration::from_secs(5);
/// The most nodes asked concurrently. Their answers together fit in a manager's send queue for one connection.
const NODES_AT_ONCE: usize = 32;
/// As many ids fit into a query. Further tasks of a removed service are read once more.
const MAX_FINISHING: usize = 1000;
/// A window should cross the link in this time, so that a slow link delays no line for long.
const WINDOW_TIME: Duration = Duration::from_secs(3);
/// About the most that is buffered for all tasks together, unless one answer for each is more.
const ALL_BUFFERS_BYTES: usize = 16 << 20;
const MAX_JOINED_BYTES: usize = 32 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::LogStream::{self, Stderr, Stdout};

    fn source() -> Source {
        Source {
            name: String::new(),
            node: NodeId(1),
            node_name: String::new(),
            position: LogPosition::Resume(0),
            lines: VecDeque::new(),
            unfinished: Vec::new(),
            more: false,
            round_end: None,
            since_ns: 0,
            has_ended: false,
            is_exhausted: false,
        }
    }

    /// Builds a line, which is partial unless `text` ends with a line break.
    fn line(stream: LogStream, text: &str) -> LogLine {
        LogLine::new(1, stream, text.trim_end().into()).with_is_partial(!text.ends_with('\n'))
    }

    #[track_caller]
    fn check(source: &mut Source, is_following: bool, mut joined_bytes: usize, page: &[LogLine], expected: &[LogLine]) {
        source.take_page(LogPage::new(page.to_vec(), 1, false), is_following, &mut joined_bytes);
        assert_eq!(source.lines.drain(..).map(|(line, _)| line).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_parts_of_a_line_are_joined_across_pages_and_around_the_other_stream() {
        let source = &mut source();
        check(source, true, 0, &[line(Stdout, "a"), line(Stderr, "x\n"), line(Stdout, "b")], &[line(Stderr, "x\n")]);
        check(source, true, 0, &[line(Stdout, "c\n"), line(Stdout, "d")], &[line(Stdout, "abc\n")]);
        check(source, false, 0, &[line(Stdout, "e")], &[line(Stdout, "de")]);
    }

    #[test]
    fn a_line_that_is_too_long_to_hold_is_yielded_in_parts() {
        let parts = [line(Stdout, "a"), line(Stdout, "b"), line(Stdout, "c\n")];
        check(&mut source(), true, MAX_JOINED_BYTES - 2, &parts, &[line(Stdout, "ab"), line(Stdout, "c\n")]);
    }

    #[test]
    fn a_round_ends_with_what_was_written_after_it_began_whatever_the_clock_did() {
        let goes_on = |end: Option<u64>, time_ns: u64, next: u64| {
            let mut source = source();
            for (read_at_ns, time_ns, next) in [(100, 1, 1), (200, time_ns, next)] {
                let lines = vec![LogLine::new(time_ns, Stdout, Vec::new())];
                source.take_page(
                    LogPage::new(lines, next, true).with_read_at_ns(read_at_ns).with_end(end),
                    false,
                    &mut 0,
                );
            }
            source.more
        };
        assert!(goes_on(Some(9), 150, 8) && !goes_on(Some(9), 50, 9));
        assert!(goes_on(None, 50, 8) && !goes_on(None, 150, 8) && goes_on(None, 9000, 8));
    }
}
