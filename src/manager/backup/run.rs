//! Runs each backup job on a thread of its own, which talks to the job's node. `queue` limits the number of jobs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use super::machine::JobRunner;
use crate::controller::JobThreads;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Receiver, Sender, bounded};
use skep_base::types::NodeId;
use skep_base::types::workload::backup::order::{Event, Order, Outcome, Reply};
use skep_base::types::workload::backup::{Cause, Fault};
use skep_transport::stream::Stream;

/// A shared slot for the function that runs an order on a node. The slot is empty when the controllers start. The
/// manager's stream service starts later, and fills the slot with [`Link::serve_with`].
#[derive(Clone, Default)]
pub struct Link(Arc<OnceLock<Box<Perform>>>);

/// Runs an order on a node, and blocks until the job has ended.
type Perform = dyn Fn(NodeId, Order, &Conversation) -> Result<Outcome, Fault> + Send + Sync;

/// Runs the backup jobs of one term of the leader. Dropping it ends the jobs.
pub struct BackupRunner {
    link: Link,
    threads: JobThreads<u64, Event>,
    /// The number of jobs whose threads are running.
    running: Gauge,
    jobs: BTreeMap<u64, Handle>,
}

/// What a job's thread uses to pass the node's events to the controller, and to receive the controller's replies.
pub struct Conversation {
    id: u64,
    threads: JobThreads<u64, Event>,
    replies: Receiver<Reply>,
    stream: Arc<Mutex<Option<Stream>>>,
}

/// The controller's handle of a running job. Dropping it ends the job.
struct Handle {
    replies: Option<Sender<Reply>>,
    stream: Arc<Mutex<Option<Stream>>>,
}

impl Link {
    /// Sets the function that runs orders. `perform` opens the order's stream, and blocks until the job has ended.
    pub fn serve_with(
        &self,
        perform: impl Fn(NodeId, Order, &Conversation) -> Result<Outcome, Fault> + Send + Sync + 'static,
    ) {
        self.0.get_or_init(|| Box::new(perform));
    }
}

impl BackupRunner {
    /// Creates the runner. The runner calls `wake` after each event of a job. `wake` must not own anything that keeps
    /// the controllers' thread from ending.
    pub fn new(link: Link, wake: impl Fn() + Send + Sync + 'static, running: Gauge) -> Self {
        Self { link, threads: JobThreads::new("backup", wake), running, jobs: BTreeMap::new() }
    }
}

impl JobRunner for BackupRunner {
    fn start(&mut self, id: u64, node: NodeId, order: Order) {
        let (reply_sender, replies) = bounded(2, Gauge::default());
        let conversation = Conversation { id, threads: self.threads.clone(), replies, stream: Arc::default() };
        self.jobs.insert(id, Handle { replies: Some(reply_sender), stream: conversation.stream.clone() });

        let link = self.link.clone();
        let running_jobs = self.running.clone();
        let run_job = move || {
            running_jobs.add(1);
            let result = match link.0.get() {
                Some(perform) => perform(node, order, &conversation),
                // The manager's stream service has not started yet, so no node can be reached.
                None => Err(cancelled()),
            };
            if let Some(stream) = lock(&conversation.stream).take() {
                stream.close();
            }
            running_jobs.sub(1);
            Event::Ended(result)
        };
        if let Err(error) = self.threads.spawn(id, run_job) {
            let fault = Fault::new(Cause::Other, format!("the leader cannot start a thread: {error}"));
            self.threads.report(id, Event::Ended(Err(fault)));
        }
    }

    fn reply(&mut self, id: u64, reply: Reply) {
        // The error is ignored. A job waits for one reply at a time, so sending fails only if the job has ended.
        if let Some(Handle { replies: Some(replies), .. }) = self.jobs.get(&id) {
            let _ = replies.try_send(reply);
        }
    }

    fn cancel(&mut self, id: u64) {
        self.jobs.remove(&id);
    }

    fn take_events(&mut self) -> Vec<(u64, Event)> {
        self.threads.take_events()
    }

    fn has_events(&self) -> bool {
        self.threads.has_events()
    }
}

impl Conversation {
    /// Registers the job's stream, so that cancelling the job closes it. If the job was already cancelled, the stream
    /// is closed at once.
    pub fn attach(&self, stream: &Stream) {
        *lock(&self.stream) = Some(stream.clone());
        if self.replies.is_closed() {
            stream.close();
        }
    }

    /// Passes the node's events to the controller, and the controller's replies to the node, until the job ends.
    pub fn follow(&self, stream: &Stream) -> Result<Outcome, Fault> {
        loop {
            match stream.receive_event()? {
                Event::Ended(result) => return result,
                event @ (Event::Progress(_) | Event::Resumed) => self.threads.report_latest(self.id, event),
                event @ (Event::ReadyToPause | Event::Copied | Event::Staged) => {
                    self.threads.report_latest(self.id, event);
                    // The node waits for the controller's reply to these events.
                    let reply = self.replies.recv().ok_or_else(cancelled)?;
                    stream.send_reply(&reply)?;
                }
            }
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // Close the reply channel before the stream. If the job's thread calls `attach` at the same time, then either
        // `attach` sees the closed channel and closes the stream, or the line below finds the stream and closes it.
        self.replies = None;
        if let Some(stream) = lock(&self.stream).take() {
            stream.close();
        }
    }
}

fn cancelled() -> Fault {
    Fault::new(Cause::Interrupted, "the leader has ended the job")
}
