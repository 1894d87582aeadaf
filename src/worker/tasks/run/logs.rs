//! The thread `logs`, which reads the logs of tasks for a manager.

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
    link: u64,
    request: u64,
    tasks: Vec<(ObjectId, LogPosition, Holder)>,
}

/// The executor that has a task, if one does.
type Holder = Option<Arc<dyn Executor>>;
/// With the number of the connection that asked.
pub(super) type LogAnswer = (u64, NodeCall);

impl Runner {
    pub(super) fn read_logs(&mut self, request: u64, tasks: Vec<(ObjectId, LogPosition)>) -> Result<(), Status> {
        let is_own_probe = tasks == Instance::probe(Some(self.connector.instance()));
        let tasks = if is_own_probe { Vec::new() } else { tasks };
        for (id, from) in &tasks {
            self.machine.followers.read(uptime(), *id, *from);
        }
        let with_executor =
            |(id, from)| (id, from, self.machine.holder(id).map(|holder| self.executors[holder].0.clone()));
        let read = LogRead { link: self.links, request, tasks: tasks.into_iter().map(with_executor).collect() };
        // A probe names no task of this node, and must not wait behind a slow read.
        let result = if read.tasks.iter().all(|(.., holder)| holder.is_none()) {
            read_pages(&read)
        } else if let Err(Full(_)) = self.log_reads.try_send(read) {
            Err(Status::new(Code::Internal, "too many of its logs are being read"))
        } else {
            return Ok(());
        };
        let Some(link) = &mut self.link else { return Ok(()) };
        link.stream.call(&NodeCall::Logs { request, result }).map_err(ClientError::into_status)
    }
}

/// The thread ends when the sender is dropped.
pub(super) fn spawn_log_reader(wake: Wake, metrics: &Metrics) -> io::Result<(Sender<LogRead>, Receiver<LogAnswer>)> {
    let (reads, inbox) = bounded::<LogRead>(LOG_READS, metrics.queue("log_reads"));
    let (answers, outbox) = bounded(LOG_READS, metrics.queue("log_answers"));
    thread::spawn("logs", move || {
        while let Some(read) = inbox.recv() {
            // An answer without room is dropped, and its reader hears that the node did not answer.
            let _ = answers.try_send((read.link, NodeCall::Logs { request: read.request, result: read_pages(&read) }));
            wake.wake();
        }
    })?;
    Ok((reads, outbox))
}

fn read_pages(read: &LogRead) -> Result<LogPages, Status> {
    let share = (LOG_ANSWER_BYTES / read.tasks.len().max(1)).max(SMALLEST_PAGE_BYTES);
    let mut pages = Vec::new();
    let mut bytes = 0;
    for (id, from, executor) in &read.tasks {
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
