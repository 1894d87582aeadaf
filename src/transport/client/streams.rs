//! Opens streams, and the requests that operators make on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::{Client, ClientError, Connection, Target, TlsTarget};
use crate::stream::{Stream, naming, unexpected};
use skep_base::image::lookup::{Answers, FoundImage};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Received, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::object::{Sensitive, Task};
use skep_base::types::workload::stream::{MachineUsage, Message, Request, TaskAction, TaskUsage, VolumeAction};
use skep_base::types::workload::survey::{Query, Survey};
use skep_base::types::workload::trend::{Subject, Trend};
use skep_base::types::workload::volumes::transfer;
use skep_base::types::{Code, NodeId, Status};

/// Opens streams to a client's manager. Any thread may use a clone.
#[derive(Clone, Debug)]
pub struct Dialer(Target);

/// For each node that was asked: what its tasks use, or why that is not known.
pub(crate) type SwarmUsage = BTreeMap<NodeId, Result<Vec<TaskUsage>, String>>;

impl Client {
    /// Leads to this client's manager.
    #[doc(hidden)]
    pub fn dialer(&self) -> Dialer {
        Dialer(self.target.clone())
    }
}

impl Dialer {
    pub fn tls(target: TlsTarget) -> Self {
        Self(Target::Tls(Box::new(target)))
    }

    /// Connects and sends a request. `timeout` is for connecting.
    pub fn request(&self, request: Request, timeout: Duration) -> Result<Stream, Status> {
        if is_change(&request) {
            self.0.announce_change();
        }
        self.open(&Message::Open(request), timeout)
    }

    /// As [`Self::request`], with any first message.
    pub fn open(&self, opening: &Message, timeout: Duration) -> Result<Stream, Status> {
        let may_be_worker = matches!(opening, Message::Open(request) if request.needs_no_leader());
        let stream = self.connect(may_be_worker, timeout)?;
        stream.begin_requesting();
        stream.send(opening).map_err(of_manager)?;
        Ok(stream)
    }

    /// Connects to the manager that has asked for it with this ticket. The manager then sends a request.
    pub fn dial_back(&self, ticket: u128, timeout: Duration) -> Result<Stream, Status> {
        let stream = self.connect(false, timeout)?;
        stream.send(&Message::Open(Request::DialBack { ticket }))?;
        stream.begin_serving();
        Ok(stream)
    }

    /// Asks the node of a task to do something with it.
    pub fn reach(&self, task: &Task, action: TaskAction, timeout: Duration) -> Result<Stream, Status> {
        let node = task.node_id.ok_or_else(|| Status::new(Code::FailedPrecondition, "the task has no node yet"))?;
        self.request(Request::Task { node, task: task.id, action }, timeout)
    }

    /// As [`Self::reach`], for an action that is answered with JSON.
    pub fn ask<T: DeserializeOwned>(&self, task: &Task, action: TaskAction, timeout: Duration) -> Result<T, Status> {
        receive_json(&self.reach(task, action, timeout)?)
    }

    pub fn ask_for_volumes<T: DeserializeOwned>(
        &self,
        node: NodeId,
        action: VolumeAction,
        timeout: Duration,
    ) -> Result<T, Status> {
        receive_json(&self.request(Request::Volumes { node, action }, timeout)?)
    }

    /// Asks the nodes for their data, and waits at most `timeout` for them all.
    pub fn survey(
        &self,
        query: &Query,
        nodes: &BTreeSet<NodeId>,
        timeout: Duration,
    ) -> BTreeMap<NodeId, Result<Survey, String>> {
        let dialer = self.clone();
        let query = query.clone();
        ask_nodes("survey", nodes.iter().copied().collect(), timeout, move |node| {
            dialer.ask_for_volumes(node, query.action(), timeout)
        })
    }

    /// Has the manager ask the registries. `timeout` is for connecting.
    pub fn look_up_images(
        &self,
        images: BTreeMap<String, Sensitive>,
        reads_config: bool,
        timeout: Duration,
    ) -> Result<Answers<FoundImage>, Status> {
        receive_json(&self.request(Request::LookUpImages { images, reads_config }, timeout)?)
    }

    /// Asks nodes what their tasks use, and waits at most `timeout` for them.
    pub fn usage(&self, nodes: Vec<NodeId>, timeout: Duration) -> Result<SwarmUsage, Status> {
        let silent = |node: &NodeId| (*node, Err("it is not connected to a manager".to_owned()));
        let mut usage: SwarmUsage = nodes.iter().map(silent).collect();
        let timeout_ms = timeout.as_millis().try_into().unwrap_or(u32::MAX);
        let stream = self.request(Request::Usage { nodes, timeout_ms }, timeout)?;
        loop {
            match stream.receive().map_err(of_manager)? {
                Message::NodeUsage(node, tasks) => drop(usage.insert(node, tasks)),
                Message::Done => return Ok(usage),
                _ => return Err(unexpected()),
            }
        }
    }

    /// Asks nodes for their memory and disk space, and waits at most `timeout` for them all.
    pub fn machine_usage(
        &self,
        nodes: Vec<NodeId>,
        timeout: Duration,
    ) -> BTreeMap<NodeId, Result<MachineUsage, String>> {
        self.poll_nodes("machine-usage", nodes, timeout, move |node| Request::MachineUsage { node })
    }

    /// Asks nodes for their figures of the last day, and waits at most `timeout` for them all.
    pub fn trend(
        &self,
        nodes: Vec<NodeId>,
        subject: Subject,
        timeout: Duration,
    ) -> BTreeMap<NodeId, Result<Trend, String>> {
        self.poll_nodes("trend", nodes, timeout, move |node| Request::Trend { node, subject: subject.clone() })
    }

    /// Sends each node a request that the status page repeats every few seconds.
    ///
    /// Over ssh the nodes are asked in turn. Beyond sshd's `MaxSessions`, each stream would be a new login, and a firewall
    /// may lock out a laptop that logs in so often.
    pub(super) fn poll_nodes<T: DeserializeOwned + Send + 'static>(
        &self,
        name: &str,
        nodes: Vec<NodeId>,
        timeout: Duration,
        request: impl Fn(NodeId) -> Request + Clone + Send + 'static,
    ) -> BTreeMap<NodeId, Result<T, String>> {
        let dialer = self.clone();
        let ask = move |node: NodeId| -> Result<T, Status> { receive_json(&dialer.request(request(node), timeout)?) };
        if self.0.uses_ssh() {
            return nodes.into_iter().flat_map(|node| ask_nodes(name, vec![node], timeout, ask.clone())).collect();
        }
        ask_nodes(name, nodes, timeout, ask)
    }

    /// Connects another client in the same way, with the same rights.
    pub fn client(&self, timeout: Duration) -> Result<Client, ClientError> {
        Client::connect(self.0.clone(), timeout)
    }

    fn connect(&self, may_be_worker: bool, timeout: Duration) -> Result<Stream, Status> {
        let deadline = monotonic() + timeout;
        let stream = match &self.0 {
            Target::Tls(target) => Connection::tls_stream(target, deadline),
            Target::Any(managers) => managers.stream(deadline),
            other => other
                .connect(deadline)
                .and_then(|(connection, hello)| connection.request_stream(&hello, may_be_worker, deadline)),
        };
        stream.map_err(ClientError::into_status)
    }

    /// Waits at most `limit` for all the nodes, or without one `patience` for those that are asked at once.
    pub fn doctor<T: DeserializeOwned + Send + 'static>(
        &self,
        nodes: Vec<NodeId>,
        patience: Duration,
        limit: Option<Duration>,
    ) -> BTreeMap<NodeId, Result<T, Status>> {
        let dialer = self.clone();
        let timeout = limit.unwrap_or(patience * nodes.len().div_ceil(ASKED_AT_ONCE) as u32);
        let ask =
            move |node| Ok(dialer.request(Request::Doctor { node }, patience).and_then(|it| receive_json::<T>(&it)));
        let late = |why| Err(Status::new(Code::DeadlineExceeded, why));
        let answers = ask_nodes("doctor", nodes, timeout, ask).into_iter();
        answers.map(|(node, answer)| (node, answer.unwrap_or_else(late))).collect()
    }

    /// Has these nodes run a test of their paths at the same time. `test` is its JSON.
    pub fn test_paths<T: DeserializeOwned + Send + 'static>(
        &self,
        nodes: Vec<NodeId>,
        test: String,
        patience: Duration,
    ) -> BTreeMap<NodeId, Result<T, String>> {
        let dialer = self.clone();
        let ask = move |node| receive_json(&dialer.request(Request::TestPaths { node, test: test.clone() }, patience)?);
        ask_nodes("paths", nodes, patience, ask)
    }
}

/// Whether a request changes what the swarm stores. What a command does in a task is not known.
fn is_change(request: &Request) -> bool {
    use transfer::Action::{DeleteCopy, DeleteReplaced, Reinstate, Retire, Write};
    match request {
        Request::Volumes { action: VolumeAction::Transfer(action), .. } => {
            matches!(
                **action,
                Write { .. } | Reinstate { .. } | Retire { .. } | DeleteReplaced { .. } | DeleteCopy { .. }
            )
        }
        Request::Volumes { action, .. } => matches!(action, VolumeAction::Remove(_) | VolumeAction::Adopt(_)),
        other => matches!(other, Request::Push { .. } | Request::Collect),
    }
}

/// Calls `ask` for many nodes at once, on threads with this name. Returns an answer or a reason for each node after at most `timeout`.
pub fn ask_nodes<T: Send + 'static>(
    name: &str,
    nodes: Vec<NodeId>,
    timeout: Duration,
    ask: impl Fn(NodeId) -> Result<T, Status> + Clone + Send + 'static,
) -> BTreeMap<NodeId, Result<T, String>> {
    let deadline = monotonic() + timeout;
    let waiting = Arc::new(Mutex::new(nodes.clone().into_iter()));
    let (sender, answers) = bounded(nodes.len().max(1), Gauge::default());
    for _ in 0..nodes.len().min(ASKED_AT_ONCE) {
        let ask = ask.clone();
        let waiting = waiting.clone();
        let sender = sender.clone();
        let run = move || {
            // A closure, so that the lock is released before the node is asked.
            let next = || lock(&waiting).next();
            while let Some(node) = next()
                && monotonic() < deadline
            {
                // The queue has a place for each node.
                let _ = sender.try_send((node, ask(node).map_err(|status| status.message)));
            }
        };
        // Without any thread, the nodes are silent.
        let _ = thread::spawn(name, run);
    }
    let mut all = BTreeMap::new();
    while all.len() < nodes.len()
        && let Received::Item((node, answer)) = answers.recv_until(deadline)
    {
        all.insert(node, answer);
    }
    for node in nodes {
        all.entry(node).or_insert_with(|| Err("it has not answered in time".to_owned()));
    }
    all
}

pub(super) fn receive_json<T: DeserializeOwned>(stream: &Stream) -> Result<T, Status> {
    match stream.receive().map_err(of_manager)? {
        Message::Json(text) => serde_json::from_slice(text.as_bytes()).map_err(|_| unexpected()),
        _ => Err(unexpected()),
    }
}

/// For the errors of a stream that a [`Dialer`] has opened.
pub fn of_manager(status: Status) -> Status {
    naming("the manager", status)
}

/// A quarter of the streams that a manager serves.
const ASKED_AT_ONCE: usize = 64;
