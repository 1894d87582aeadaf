//! Lets root read the logs of a worker's tasks, enter them and export its volumes, on the worker's control socket.
//!
//! This needs no manager, so no manager authorizes or records it. Root can reach the tasks without skep anyway, but the
//! socket's group cannot, and is refused. The node's log names each use.

use std::time::Duration;

use bytes::Bytes;

use crate::common::operations;
use crate::common::task_host::TaskHost;
use skep_base::codec::envelope;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::order::Order as _;
use skep_base::sys::queue::{Received, Receiver, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::access::Principal;
use skep_base::types::api::Call;
use skep_base::types::object::Task;
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::workload::wire::{MAX_LOG_TASKS, Page, WorkloadAnswer, WorkloadQuery, WorkloadRead};
use skep_base::types::workload::{LogPosition, TaskFilter, TaskSummary};
use skep_base::types::{Code, NodeId, ObjectId, Status};
use skep_transport::access::audit::{self, Action};
use skep_transport::access::is_owner;
use skep_transport::net::Handover;
use skep_transport::net::handler::Incoming;
use skep_transport::stream::{Stream, relay, unexpected};
use skep_worker::linux::budget::Pool;

#[derive(Clone)]
pub struct OwnTasks {
    node: NodeId,
    hostname: String,
    tasks: TaskHost,
    streams: Pool,
}

/// A read that a worker answers by itself.
pub enum OwnRead {
    Tasks(TaskFilter),
    Task(String),
    Logs(Vec<(ObjectId, LogPosition)>),
}

impl OwnTasks {
    pub fn new(node: NodeId, hostname: String, tasks: TaskHost) -> Self {
        Self { node, hostname, tasks, streams: Pool::new(MAX_STREAMS) }
    }

    /// Returns the read in a request. A list counts only if it is stale, because it lacks the tasks of other nodes.
    pub fn read_in(&self, request: &Incoming) -> Option<OwnRead> {
        if request.call != Call::Query {
            return None;
        }
        match envelope::decode_v2(&request.body).ok()? {
            WorkloadQuery::Read { stale: true, what: WorkloadRead::Tasks { filter, .. } } => {
                Some(OwnRead::Tasks(filter))
            }
            WorkloadQuery::Read { stale: true, what: WorkloadRead::Task(task) } => Some(OwnRead::Task(task)),
            WorkloadQuery::Logs { node, tasks, .. } | WorkloadQuery::LogWindow { node, tasks, .. }
                if node == self.node && tasks.len() <= MAX_LOG_TASKS =>
            {
                Some(OwnRead::Logs(tasks))
            }
            _ => None,
        }
    }

    /// Answers root. It blocks the control socket until the task manager has answered.
    pub fn answer(&self, read: OwnRead, by: Principal, deadline: Instant) -> Result<Bytes, Status> {
        let deadline = deadline.min(monotonic() + PATIENCE);
        let answer = match read {
            OwnRead::Tasks(filter) => self.page(select(self.list(deadline)?, &filter)?),
            OwnRead::Task(word) => self.page(vec![find(self.list(deadline)?, &word)?]),
            OwnRead::Logs(tasks) => {
                // The later pages of a read get no line.
                for (task, _) in tasks.iter().filter(|(_, from)| matches!(from, LogPosition::Start { .. })) {
                    let action = Action::new("reads", "the log of task").named(task.to_string());
                    audit::Entry::begin(module_path!(), by, Some(action)).end_with("ok");
                }
                let (reply, replies) = bounded(1, Gauge::default());
                self.tasks.own_tasks()?.read_logs(tasks, Box::new(move |pages| drop(reply.try_send(pages))))?;
                WorkloadAnswer::Logs(receive(&replies, deadline)??)
            }
        };
        Ok(envelope::encode_v2(&answer).into())
    }

    /// Serves a stream on a thread of its own. Without room for it, the stream is closed.
    pub fn take_stream(&self, Handover { socket, early, principal, .. }: Handover) {
        let (Some(claim), Ok(())) = (self.streams.claim(1), socket.set_nonblocking(false)) else { return };
        let is_allowed = is_owner(&socket);
        let stream = Stream::new(socket, None, early);
        let this = self.clone();
        let serve = move || {
            stream.set_silence(Some(PATIENCE));
            let Ok(opening) = stream.receive() else { return };
            stream.begin_serving();
            stream.finish(if is_allowed { this.serve(&stream, opening, principal) } else { Err(deny(principal)) });
            drop(claim);
        };
        thread::spawn("stream", serve).map_or_else(|error| warn!("cannot serve a stream: {error}"), drop);
    }

    fn serve(&self, client: &Stream, opening: Message, by: Principal) -> Result<(), Status> {
        let Message::Open(request) = opening else { return Err(unexpected()) };
        let is_here =
            matches!(request, Request::Task { node, .. } | Request::Volumes { node, .. } if node == self.node);
        if !is_here || !request.needs_no_leader() {
            let why = "this node is a worker: it serves only its own tasks and volumes";
            return Err(Status::new(Code::FailedPrecondition, why).with_hint("run the command on a manager"));
        }
        let mut entry = audit::Entry::begin(module_path!(), by, operations::of_stream(&request).action);
        let open = || {
            let server = self.tasks.own_tasks()?.open_stream(by, request)?;
            let closing = server.clone();
            client.on_close(move || closing.close());
            server.receive().map(|first| (server, first))
        };
        let opened = open();
        if matches!(opened, Ok((_, Message::NotStarted(_)))) {
            entry.end_with("not started");
        }
        entry.end(opened.as_ref());
        let (server, first) = opened?;
        client.send(&first)?;
        relay(client, &server, "this node");
        Ok(())
    }

    fn list(&self, deadline: Instant) -> Result<Vec<Task>, Status> {
        let (reply, replies) = bounded(1, Gauge::default());
        self.tasks.own_tasks()?.list_tasks(reply)?;
        receive(&replies, deadline)
    }

    fn page(&self, tasks: Vec<Task>) -> WorkloadAnswer {
        let summary = |task: Task| {
            let name = short_name(&task);
            TaskSummary::new(task, name, self.hostname.clone(), 0)
        };
        WorkloadAnswer::Tasks(Page { items: tasks.into_iter().map(summary).collect(), after: None })
    }
}

/// Logs and returns the refusal for a caller other than root.
pub fn deny(by: Principal) -> Status {
    let status =
        Status::new(Code::PermissionDenied, "this node is a worker: only root may reach its tasks and volumes")
            .with_hint("use sudo, or run the command on a manager");
    audit::denied(by, "", &status);
    status
}

/// Returns the tasks that match. A worker knows services only by name, and none of their labels.
fn select(mut tasks: Vec<Task>, filter: &TaskFilter) -> Result<Vec<Task>, Status> {
    if !filter.labels.is_empty() || !filter.nodes.is_empty() || !filter.name_prefixes.is_empty() {
        let why = "this node is a worker: it finds its tasks only by their service, state or id";
        return Err(Status::new(Code::FailedPrecondition, why).with_hint(LISTED));
    }
    let is_of = |task: &Task, service: &String| task.service_annotations.name.eq_ignore_ascii_case(service);
    if let Some(service) = filter.services.iter().find(|service| !tasks.iter().any(|task| is_of(task, service))) {
        return Err(not_found(service));
    }
    tasks.retain(|task| {
        any(&filter.services, |service| is_of(task, service))
            && any(&filter.states, |state| task.status.state == *state)
            && any(&filter.desired_states, |state| task.desired_state == *state)
            && any(&filter.id_prefixes, |prefix| task.id.to_string().starts_with(prefix))
    });
    Ok(tasks)
}

/// Returns the task with this prefix of an id, or the newest task of the slot `SERVICE.SLOT`.
fn find(mut tasks: Vec<Task>, word: &str) -> Result<Task, Status> {
    if word.contains('.') {
        tasks.retain(|task| short_name(task).eq_ignore_ascii_case(word));
        tasks.order_by_key(|task| (!task.status.state.is_terminal(), task.status.timestamp));
    } else {
        tasks.retain(|task| task.id.to_string().starts_with(word));
        if tasks.len() > 1 {
            return Err(Status::new(Code::InvalidArgument, "the ids of several tasks begin so").with_hint(LISTED));
        }
    }
    tasks.pop().ok_or_else(|| not_found(word))
}

/// A task whose service this daemon does not know is named by its id.
fn short_name(task: &Task) -> String {
    match task.service_annotations.name.as_str() {
        "" => task.id.to_string(),
        service => format!("{service}.{}", task.slot_name()),
    }
}

fn any<T>(wanted: &[T], matches: impl FnMut(&T) -> bool) -> bool {
    wanted.is_empty() || wanted.iter().any(matches)
}

fn not_found(word: &str) -> Status {
    let why = format!("this node is a worker, and has no task of {}", audit::quoted(word));
    Status::new(Code::NotFound, why).with_hint(LISTED)
}

fn receive<T>(replies: &Receiver<T>, deadline: Instant) -> Result<T, Status> {
    match replies.recv_until(deadline) {
        Received::Item(reply) => Ok(reply),
        Received::TimedOut | Received::Closed => Err(Status::new(Code::DeadlineExceeded, "it did not answer in time")),
    }
}

const LISTED: &str = "`skep task ls --stale` lists its tasks; a manager reaches those of all nodes";
const MAX_STREAMS: usize = 64;
const PATIENCE: Duration = Duration::from_secs(5);
