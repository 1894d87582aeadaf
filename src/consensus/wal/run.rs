//! The log's thread: writes all queued requests with one sync, and reports them as durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{io, mem};

use super::{Persist, Wal, WalError, format};
use skep_base::sys::metrics::{Counter, Histogram, Metrics};
use skep_base::sys::queue::Receiver;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::Index;

/// A request to the log's thread.
#[derive(Debug)]
pub enum Request<R> {
    /// Make `batch` durable, then hand back `release`.
    Persist {
        /// The data to persist.
        batch: Persist,
        /// The output that must wait until `batch` is durable, such as acknowledgements to peers.
        release: R,
    },
    /// Remove segments that hold only entries before this one; see [`Wal::compact`].
    Compact {
        /// The first entry to keep.
        keep_from: Index,
    },
}

/// What a sync made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durable {
    /// The highest Ready number; all before it are durable too.
    pub number: u64,
    /// Bytes written.
    pub bytes: u64,
    /// How long writing and syncing took.
    pub took: Duration,
}

/// Lets other threads observe the progress of the log's thread. Clones observe the same thread.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<ProgressState>);

#[derive(Debug, Default)]
struct ProgressState {
    /// When the current write began, in nanoseconds of the monotonic clock plus one; zero while nothing is being
    /// written.
    busy_since: AtomicU64,
    turns: AtomicU64,
    given_up: AtomicBool,
}

impl Progress {
    /// When the current write began; `None` if the thread is idle. Requests queued since then have waited less.
    pub fn oldest_unsynced(&self) -> Option<Instant> {
        self.0.busy_since.load(Relaxed).checked_sub(1).map(Instant::from_nanos)
    }

    /// The number of finished request groups. The thread is stalled if it is busy and this number does not rise.
    pub fn progress(&self) -> u64 {
        self.0.turns.load(Relaxed)
    }

    /// Makes a write stop waiting for space on a full disk. Call this at shutdown.
    pub fn give_up(&self) {
        self.0.given_up.store(true, Relaxed);
    }

    fn begin(&self, now: Instant) {
        self.0.busy_since.store(now.as_nanos().saturating_add(1), Relaxed);
    }

    fn end(&self) {
        self.0.busy_since.store(0, Relaxed);
        self.0.turns.fetch_add(1, Relaxed);
    }
}

/// Starts the thread `wal`. Each iteration persists the queued requests with one [`Wal::write`], and calls `on_durable`
/// with their `release` values in request order. The thread ends when all senders of `inbox` are dropped. If the log
/// fails, the process aborts, or a node from `Node::builder` ends.
pub fn spawn<R: Send + 'static>(
    wal: Wal,
    inbox: Receiver<Request<R>>,
    metrics: &Metrics,
    on_durable: impl FnMut(Durable, Vec<R>) + Send + 'static,
) -> io::Result<Thread> {
    let counts = Counts::new(metrics);
    thread::spawn("wal", move || {
        let pulse = wal.pulse();
        if let Err(error) = run(wal, &inbox, &counts, on_durable) {
            if pulse.0.given_up.load(Relaxed) {
                warn!("stopped while the log was blocked, so the last writes are not in it: {error}");
                return;
            }
            // The state of the disk is unknown, and a retried sync could falsely report success (LWN 752063,
            // "PostgreSQL's fsync() surprise"). The next start recovers from the disk.
            thread::fail(&format!(
                "the log failed, so this manager stops; the next start checks what the disk holds: {error}"
            ));
        }
    })
}

struct Counts {
    sync_seconds: Histogram,
    syncs: Counter,
    bytes: Counter,
    batches: Counter,
}

impl Counts {
    fn new(metrics: &Metrics) -> Self {
        Self {
            sync_seconds: metrics.histogram("skep_wal_sync_seconds"),
            syncs: metrics.counter("skep_wal_syncs_total"),
            bytes: metrics.counter("skep_wal_bytes_total"),
            batches: metrics.counter("skep_wal_batches_total"),
        }
    }
}

fn run<R>(
    mut wal: Wal,
    inbox: &Receiver<Request<R>>,
    counts: &Counts,
    mut on_durable: impl FnMut(Durable, Vec<R>),
) -> Result<(), WalError> {
    let pulse = wal.pulse();
    wal.when_full(wait_for_space(pulse.clone(), wal.relief()));
    let mut group = Group::default();
    while let Some(request) = inbox.recv() {
        let began = monotonic();
        pulse.begin(began);
        group.push(request);
        while group.bytes < GROUP_BYTES {
            let Some(request) = inbox.try_recv() else { break };
            group.push(request);
        }
        if !group.batch.is_empty() {
            let written = wal.write(&group.batch)?;
            let took = monotonic().since(began);
            if written.batches > 0 {
                counts.sync_seconds.record(took);
                counts.syncs.add(written.batches);
                counts.bytes.add(written.bytes);
                counts.batches.add(written.batches);
            }
            let durable = Durable { number: written.number, bytes: written.bytes, took };
            on_durable(durable, mem::take(&mut group.releases));
            group.batch.clear();
        }
        if let Some(keep_from) = group.keep_from.take() {
            wal.compact(keep_from)?;
        }
        group.bytes = 0;
        pulse.end();
    }
    wal.close()
}

/// Returns the full-disk callback, which pauses and retries until shutdown. Exiting would not help, and this way the
/// operator need not restart the manager after freeing space. Each pause counts as progress for the watchdog.
fn wait_for_space(
    pulse: Progress,
    mut relieve: impl FnMut() + Send + 'static,
) -> impl FnMut() -> bool + Send + 'static {
    let mut logged_at = None;
    move || {
        let now = monotonic();
        if logged_at.is_none_or(|at| now.since(at) > FULL_LOG_INTERVAL) {
            logged_at = Some(now);
            error!("the disk is full: the log waits until there is room");
        }
        pulse.end();
        pulse.begin(now);
        relieve();
        std::thread::sleep(FULL_PAUSE);
        !pulse.0.given_up.load(Relaxed)
    }
}

/// The pause between retries on a full disk.
const FULL_PAUSE: Duration = Duration::from_millis(100);
/// The interval between log messages about a full disk.
const FULL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The requests that one iteration writes together.
struct Group<R> {
    batch: Vec<Persist>,
    releases: Vec<R>,
    keep_from: Option<Index>,
    bytes: usize,
}

/// A group takes no more requests once it has this many bytes. This bounds the latency of its first request.
const GROUP_BYTES: usize = 1 << 20;

impl<R> Default for Group<R> {
    fn default() -> Self {
        Self { batch: Vec::new(), releases: Vec::new(), keep_from: None, bytes: 0 }
    }
}

impl<R> Group<R> {
    fn push(&mut self, request: Request<R>) {
        match request {
            Request::Persist { batch, release } => {
                // Requests without entries count too, so that a steady stream of them also fills the group.
                self.bytes += 64 + batch.entries.iter().map(format::entry_bytes).sum::<usize>();
                self.batch.push(batch);
                self.releases.push(release);
            }
            Request::Compact { keep_from } => self.keep_from = self.keep_from.max(Some(keep_from)),
        }
    }
}
