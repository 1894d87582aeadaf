//! Serves the node's own control socket, so that a person can reach its tasks without a manager.
//!
//! The caller has authorized each request. A request that is dropped fails: its stream closes, or its caller times out.

use std::os::unix::net::UnixStream;

use super::logs::LogReply;
use super::{Runner, TaskManager};
use skep_base::sys::error::describe;
use skep_base::sys::queue::Sender;
use skep_base::types::access::Principal;
use skep_base::types::object::Task;
use skep_base::types::workload::LogPosition;
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::{Code, ObjectId, Status};
use skep_transport::stream::Stream;

/// The requests that wait for the thread `tasks`.
#[derive(Default)]
pub(super) struct LocalCalls(Vec<LocalCall>);

enum LocalCall {
    Stream(Stream),
    Logs(Vec<(ObjectId, LogPosition)>, LogReply),
    Tasks(Sender<Vec<Task>>),
}

impl std::fmt::Debug for LocalCalls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("LocalCalls").field(&self.0.len()).finish()
    }
}

impl TaskManager {
    /// Returns the requester's end of a stream on which `request` is served.
    pub fn open_stream(&self, principal: Principal, request: Request) -> Result<Stream, Status> {
        let (near, far) = UnixStream::pair()
            .map_err(|error| Status::new(Code::Unavailable, format!("cannot open a stream: {}", describe(&error))))?;
        self.call(LocalCall::Stream(Stream::new(far, None, Vec::new())))?;
        let stream = Stream::new(near, None, Vec::new());
        stream.begin_requesting();
        stream.send(&Message::OpenFor(principal, request))?;
        Ok(stream)
    }

    /// Reads a page of each task's log, and gives the pages to `reply` on another thread.
    pub fn read_logs(&self, tasks: Vec<(ObjectId, LogPosition)>, reply: LogReply) -> Result<(), Status> {
        self.call(LocalCall::Logs(tasks, reply))
    }

    /// Sends `reply` the tasks that the executors hold, with their names and states and without their specs.
    pub fn list_tasks(&self, reply: Sender<Vec<Task>>) -> Result<(), Status> {
        self.call(LocalCall::Tasks(reply))
    }

    fn call(&self, call: LocalCall) -> Result<(), Status> {
        let mut state = self.shared.lock();
        if state.stop.is_some() || state.local_calls.0.len() >= MAX_CALLS {
            return Err(Status::new(Code::Unavailable, "this node is stopping or overloaded"));
        }
        state.local_calls.0.push(call);
        self.shared.wake.wake();
        Ok(())
    }
}

impl Runner {
    pub(super) fn serve_local_calls(&mut self) {
        let calls = std::mem::take(&mut self.shared.lock().local_calls);
        for call in calls.0 {
            match call {
                LocalCall::Stream(stream) => self.streams.accept(stream, self.helpers(), self.recorder.trends.clone()),
                LocalCall::Logs(tasks, reply) => self.read_logs_locally(tasks, reply),
                // The caller may have timed out.
                LocalCall::Tasks(reply) => drop(reply.try_send(self.machine.held_tasks())),
            }
        }
    }
}

const MAX_CALLS: usize = 64;
