//! The context of a running job: restic, the stream to the requester, and the node's directories.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::executor::stores::StoreSetup;
use crate::restic::Restic;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::backup::order::{Event, Phase, Progress, Reply};
use skep_base::types::workload::backup::{Cause, Fault};
use skep_transport::stream::Stream;

/// What every job needs to do its work and to talk to its requester.
pub struct Context<'a> {
    pub restic: Restic,
    pub stream: &'a Stream,
    /// The node's data directory, as a canonical path.
    pub data_dir: &'a Path,
    pub setup: &'a StoreSetup,
    /// The progress that was last sent, and when it was sent.
    reported: Mutex<Option<(Instant, Progress)>>,
}

impl<'a> Context<'a> {
    pub fn new(restic: Restic, stream: &'a Stream, data_dir: &'a Path, setup: &'a StoreSetup) -> Self {
        Self { restic, stream, data_dir, setup, reported: Mutex::default() }
    }

    /// Reports the job's progress: at once for a new phase, and otherwise at most twice a second.
    ///
    /// It never blocks, so a requester that does not read cannot make the job miss a deadline.
    pub fn progress(&self, phase: Phase, done_bytes: u64, total_bytes: u64) {
        let now = monotonic();
        let progress = Progress { phase, done_bytes, total_bytes };
        let mut reported = lock(&self.reported);
        let is_due = match &*reported {
            None => true,
            Some((sent_at, last_sent)) => {
                let is_new_phase = last_sent.phase != phase;
                let has_waited_enough = now.since(*sent_at) >= PROGRESS_EVERY;
                is_new_phase || (*last_sent != progress && has_waited_enough)
            }
        };
        if is_due && is_ready(self.stream, PollFlags::OUT) {
            *reported = Some((now, progress.clone()));
            // The error is ignored, because a lost stream cancels the job anyway.
            let _ = self.send(&Event::Progress(progress));
        }
    }

    pub fn send(&self, event: &Event) -> Result<(), Fault> {
        self.stream.send_event(event)
    }

    /// Sends an event, and waits for the requester's reply.
    pub fn ask(&self, event: &Event) -> Result<Reply, Fault> {
        self.send(event).and_then(|()| self.stream.receive_reply())
    }

    pub fn is_cancelled(&self) -> bool {
        is_lost(self.stream)
    }

    /// Fails if the job was cancelled.
    pub fn check(&self) -> Result<(), Fault> {
        if self.is_cancelled() { Err(Fault::new(Cause::Interrupted, "the job was cancelled")) } else { Ok(()) }
    }
}

/// Whether either end has closed the stream. It reads nothing from the stream.
pub fn is_lost(stream: &Stream) -> bool {
    stream.is_closed() || is_ready(stream, PollFlags::RDHUP)
}

/// Whether one of the events in `interest` is pending on the stream. It does not wait.
fn is_ready(stream: &Stream, interest: PollFlags) -> bool {
    matches!(poll(&mut [PollFd::new(stream, interest)], Some(&Timespec::default())), Ok(1..))
}

const PROGRESS_EVERY: Duration = Duration::from_millis(500);
