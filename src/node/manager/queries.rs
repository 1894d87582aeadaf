//! The `queries` thread: answers reads of services and tasks, which may take too long for the `net` thread.

use std::io;
use std::sync::Arc;

use super::event_sink::Completion;
use super::own_view::OwnView;
use crate::common::operations::Ruled as _;
use skep_base::codec::envelope;
use skep_base::sys::metrics::Metrics;
use skep_base::sys::queue::{Sender, bounded};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::access::Principal;
use skep_base::types::workload::LogPosition;
use skep_base::types::workload::wire::{LogPages, WorkloadAnswer, WorkloadRead};
use skep_base::types::{Code, ObjectId, Status};
use skep_consensus::store::{State, Store};
use skep_manager::control::scope::Scope;
use skep_manager::control::{findings, workload};
use skep_transport::net::NetHandle;
use skep_transport::net::handler::StreamId;

/// The limit on queued reads; more are refused. It also bounds the answers, of up to a megabyte each, that wait for the
/// `net` thread.
const QUEUE: usize = 256;

/// A query that may be answered from the local store: its ReadIndex round has completed, or it needs none.
#[derive(Debug)]
pub struct Query {
    pub stream: StreamId,
    pub by: Principal,
    pub what: Question,
    pub deadline: Instant,
}

#[derive(Debug)]
pub enum Question {
    Read(WorkloadRead),
    /// The logs of this node's tasks, while there is no leader.
    OwnLogs(Vec<(ObjectId, LogPosition)>),
}

/// The thread ends when the sender is dropped.
pub fn spawn(
    store: Arc<Store>,
    own_view: OwnView,
    net: NetHandle<Completion>,
    metrics: &Metrics,
) -> io::Result<(Sender<Query>, Thread)> {
    let (queries, inbox) = bounded::<Query>(QUEUE, metrics.queue("queries"));
    let thread = thread::spawn("queries", move || {
        while let Some(Query { stream, by, what, deadline }) = inbox.recv() {
            match what {
                _ if monotonic() >= deadline => {
                    let late = Status::new(Code::DeadlineExceeded, "other reads were answered until its time was over");
                    reply(&net, stream, Err(late.with_hint("give it more time: `--timeout 30s`")));
                }
                Question::Read(what) => reply(&net, stream, answer(&store.snapshot(), &own_view, by, &what)),
                Question::OwnLogs(tasks) => {
                    let for_pages = net.clone();
                    let send = move |pages: Result<LogPages, Status>| {
                        reply(&for_pages, stream, pages.map(WorkloadAnswer::Logs))
                    };
                    if let Err(status) = own_view.tasks().own_tasks().and_then(|it| it.read_logs(tasks, Box::new(send)))
                    {
                        reply(&net, stream, Err(status));
                    }
                }
            }
        }
    })?;
    Ok((queries, thread))
}

fn reply(net: &NetHandle<Completion>, stream: StreamId, answer: Result<WorkloadAnswer, Status>) {
    let result = answer.map(|answer| envelope::encode_v2(&answer).into());
    // If the queue is full, the answer is dropped and the caller times out.
    let _ = net.send(Completion::Answered { stream, result });
}

fn answer(state: &State, own_view: &OwnView, by: Principal, what: &WorkloadRead) -> Result<WorkloadAnswer, Status> {
    if what.rule().shows_tasks {
        return read(&own_view.for_reading(state.clone()), by, what);
    }
    if !matches!(what, WorkloadRead::Findings) {
        return read(state, by, what);
    }
    let judgement = match Scope::of(state, by)? {
        Some(scope) => scope.judgement(own_view.judgement(state)),
        None => own_view.judgement(state),
    };
    Ok(WorkloadAnswer::Findings(findings::encode(judgement)))
}

pub(super) fn read(state: &State, by: Principal, what: &WorkloadRead) -> Result<WorkloadAnswer, Status> {
    match Scope::of(state, by)? {
        Some(scope) => scope.read(state, wall_ms(), what).inspect_err(|status| scope.log_denial(status)),
        None => workload::read(state, wall_ms(), what),
    }
}
