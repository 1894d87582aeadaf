//! The thread `logs`, which reads the logs of tasks for a manager, or for a caller on the control socket.

use std::io;
use std::sync::Arc;

use super::Runner;
use crate::executor::Executor;
use crate::executor::permits::uptime;
use skep_base::sys::metrics::Metrics;
use skep_base::sys::queue::{Full, Receiver, Sender, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::wall_ms;
use skep_base::sys::wake::Wake;
use skep_base::types::workload::instance::Instance;
use skep_base::types::workload::wire::{LOG_ANSWER_BYTES, LogPages, NodeCall};
use skep_base::types::workload::{LogPage, LogPosition, log_details};
use skep_base::types::{Code, ObjectId, Status};
use skep_transport::client::ClientError;

pub(super) struct LogRead {
    reader: Reader,
    tasks: Vec<(ObjectId, LogPosition, Holder)>,
}

enum Reader {
    Manager { link: u64, request: u64 },
    Local(LogReply),
}

/// Takes the answer to a read on the node's control socket. It must not block.
pub type LogReply = Box<dyn FnOnce(Result<LogPages, Status>) + Send>;

/// The executor that has a task, if one does.
type Holder = Option<Arc<dyn Executor>>;
/// With the number of the connection that asked.
pub(super) type LogAnswer = (u64, NodeCall);

impl Runner {
    pub(super) fn read_logs(&mut self, request: u64, tasks: Vec<(ObjectId, LogPosition)>) -> Result<(), Status> {
        let is_own_probe = tasks == Instance::probe(Some(self.connector.instance()));
        let tasks = if is_own_probe { Vec::new() } else { tasks };
        let read = self.begin_log_read(Reader::Manager { link: self.links, request }, tasks);
        // A probe names no task of this node, and must not wait behind a slow read.
        let result = if read.tasks.iter().all(|(.., holder)| holder.is_none()) {
            read_pages(&read.tasks)
        } else if let Err(Full(_)) = self.log_reads.try_send(read) {
            Err(too_many_reads())
        } else {
            return Ok(());
        };
        let Some(link) = &mut self.link else { return Ok(()) };
        link.stream.call(&NodeCall::Logs { request, result }).map_err(ClientError::into_status)
    }

    pub(super) fn read_logs_locally(&mut self, tasks: Vec<(ObjectId, LogPosition)>, reply: LogReply) {
        let read = self.begin_log_read(Reader::Local(reply), tasks);
        if let Err(Full(LogRead { reader: Reader::Local(reply), .. })) = self.log_reads.try_send(read) {
            reply(Err(too_many_reads()));
        }
    }

    fn begin_log_read(&mut self, reader: Reader, tasks: Vec<(ObjectId, LogPosition)>) -> LogRead {
        for (id, from) in &tasks {
            self.machine.followers.read(uptime(), *id, *from);
        }
        let with_executor =
            |(id, from)| (id, from, self.machine.holder(id).map(|holder| self.executors[holder].0.clone()));
        LogRead { reader, tasks: tasks.into_iter().map(with_executor).collect() }
    }
}

fn too_many_reads() -> Status {
    Status::new(Code::Internal, "too many of its logs are being read")
}

/// The thread ends when the sender is dropped.
pub(super) fn spawn_log_reader(wake: Wake, metrics: &Metrics) -> io::Result<(Sender<LogRead>, Receiver<LogAnswer>)> {
    let (reads, inbox) = bounded::<LogRead>(LOG_READS, metrics.queue("log_reads"));
    let (answers, outbox) = bounded(LOG_READS, metrics.queue("log_answers"));
    thread::spawn("logs", move || {
        while let Some(read) = inbox.recv() {
            let result = read_pages(&read.tasks);
            match read.reader {
                Reader::Manager { link, request } => {
                    // An answer without room is dropped, and its reader hears that the node did not answer.
                    let _ = answers.try_send((link, NodeCall::Logs { request, result }));
                    wake.wake();
                }
                Reader::Local(reply) => reply(result),
            }
        }
    })?;
    Ok((reads, outbox))
}

fn read_pages(tasks: &[(ObjectId, LogPosition, Holder)]) -> Result<LogPages, Status> {
    let share = (LOG_ANSWER_BYTES / tasks.len().max(1)).max(SMALLEST_PAGE_BYTES);
    let mut pages = Vec::new();
    let mut bytes = 0;
    for (id, from, executor) in tasks {
        let page =
            executor.as_ref().map_or_else(|| Ok(LogPage::default()), |executor| executor.logs(*id, *from, share));
        let page =
            page.map_err(|error| Status::new(Code::Internal, format!("the log of task {id} cannot be read: {error}")))?;
        bytes += skep_base::codec::envelope::encoded_len(&page);
        pages.push((*id, page.with_read_at_ns((wall_ms() + 1).saturating_mul(1_000_000))));
        if bytes >= LOG_ANSWER_BYTES {
            break;
        }
    }
    Ok(log_details::attach(pages))
}

const LOG_READS: usize = 64;
const SMALLEST_PAGE_BYTES: usize = 4 << 10;
