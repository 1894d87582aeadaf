//! Preallocates the next segment and removes old segments, off the write path.
//!
//! A segment is allocated, zeroed and synced before it is used. A write then changes only existing blocks, so its sync
//! does not wait for the file system's journal. A full disk shows here, one segment early. Preallocation is tried once
//! and may fail. When the segment is needed, a second attempt uses the space reserved for a full disk and then waits
//! for space.
//!
//! Zeroing writes as many bytes as the log itself, and delays the log's syncs. So it is paced, and speeds up only as
//! needed to finish before the current segment is full.
//!
//! A file named [`SPARE`] is complete; an unfinished one has another name. So a start can reuse the previous run's
//! spare, after checking that it is still all zeros, instead of waiting for a new one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::append::{Appender, aligned};
use super::error::{IoContext, WalError};
use super::format::SECTOR_BYTES;
use super::{reserve, segment};
use skep_base::sys::files::{DIRECT_ALIGN, Disk, File};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{self, Receiver, Sender};
use skep_base::sys::thread::{self, Thread};

/// The name of a segment that is not in use yet.
pub(super) const SPARE: &str = "spare";
/// The name of a preallocated segment that is still being zeroed.
pub(super) const UNFINISHED: &str = "spare.part";

/// Bytes zeroed between two syncs.
const SYNC_BYTES: u64 = 1 << 20;
/// Bytes zeroed by one write.
const PIECE_BYTES: u64 = 128 << 10;
/// The pause before each write while zeroing is ahead of schedule.
const PAUSE: Duration = Duration::from_millis(5);

/// Supplies the next segment and removes old ones.
#[derive(Debug)]
pub(super) struct Preallocator {
    files: SegmentFiles,
    /// An unused preallocated segment that an earlier run left.
    left: Option<Arc<dyn File>>,
    /// `None` in simulations, which have one thread. Segments are then created on demand.
    worker: Option<Worker>,
    when_full: WhenFull,
}

/// Called when the disk is full and the reserved space is used up. The callback does the waiting, and returns true to
/// retry.
struct WhenFull(Option<Box<dyn FnMut() -> bool + Send>>);

impl std::fmt::Debug for WhenFull {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WhenFull")
    }
}

#[derive(Debug)]
struct Worker {
    jobs: Option<Sender<Job>>,
    made: Receiver<io::Result<Arc<dyn File>>>,
    /// Whether a segment was requested and not yet taken.
    ordered: bool,
    thread: Option<Thread>,
}

#[derive(Debug)]
enum Job {
    Make,
    RemoveOld,
}

#[derive(Clone, Debug)]
struct SegmentFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes: u64,
    /// How many bytes of the next segment should be zeroed by now.
    due: Arc<AtomicU64>,
    /// Cancels the preallocation in progress.
    stop: Arc<AtomicBool>,
    /// Segments before this one are to be removed; zero for none.
    old: Arc<AtomicU64>,
    /// The last value of `old` for which removal failed. Prevents repeated warnings.
    stuck: Arc<AtomicU64>,
}

impl Preallocator {
    /// Reuses an earlier run's spare segment if it is intact, and removes it otherwise.
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path, bytes: u64, threaded: bool) -> Result<Self, WalError> {
        let files = SegmentFiles {
            disk,
            dir: dir.to_owned(),
            bytes,
            due: Arc::default(),
            stop: Arc::default(),
            old: Arc::default(),
            stuck: Arc::default(),
        };
        let left = files.existing_spare().doing("look at", &files.spare())?;
        let worker = if threaded { Some(Worker::start(files.clone()).doing("start a thread for", dir)?) } else { None };
        Ok(Self { files, left, worker, when_full: WhenFull(None) })
    }

    /// Sets the callback for a full disk. Without a callback, a full disk is an error.
    pub(super) fn when_full(&mut self, ask: Box<dyn FnMut() -> bool + Send>) {
        self.when_full = WhenFull(Some(ask));
    }

    /// Requests preallocation of the next segment. The previous preallocated file must have been taken and renamed.
    pub(super) fn order(&mut self) {
        if let Some(worker) = &mut self.worker {
            self.files.due.store(0, Relaxed);
            worker.ordered = worker.send(Job::Make).is_ok();
        }
    }

    /// Reports that `bytes` of the current segment are used. The next segment should be ready at 80 % use.
    pub(super) fn used(&self, bytes: u64) {
        self.files.due.store(bytes + bytes / 4, Relaxed);
    }

    /// Returns the zeroed and synced file [`SPARE`], waiting until it is ready. Uses the reserved space on a full disk,
    /// because log writes cannot be refused.
    pub(super) fn take(&mut self) -> Result<Arc<dyn File>, WalError> {
        self.used(self.files.bytes);
        if let Some(file) = self.left.take() {
            return Ok(file);
        }
        if let Some(worker) = self.worker.as_mut().filter(|worker| worker.ordered) {
            worker.ordered = false;
            match worker.made.recv() {
                Some(Ok(file)) => return Ok(file),
                Some(Err(error)) => {
                    warn!("cannot preallocate the next log segment: {error}")
                }
                None => {}
            }
        }
        if self.worker.is_none()
            && let Some(file) = self.files.existing_spare().doing("look at", &self.files.spare())?
        {
            return Ok(file);
        }
        let files = self.files.clone();
        self.with_room_for(files.bytes, || files.make()).doing("make", &files.spare())
    }

    /// As [`Self::take`], for the first segment after a start, which is short if the disk is full. Each start begins a
    /// segment, so whole ones would use up the reserve in two restarts.
    pub(super) fn take_at_start(&mut self) -> Result<Arc<dyn File>, WalError> {
        self.used(self.files.bytes);
        if let Some(file) = self.left.take() {
            return Ok(file);
        }
        let made = match self.files.make() {
            Err(error) if reserve::is_full(&error) => {
                let short = SegmentFiles { bytes: self.files.bytes.min(SHORT_SEGMENT_BYTES), ..self.files.clone() };
                self.with_room_for(short.bytes, || short.make())
            }
            made => made,
        };
        made.doing("make", &self.files.spare())
    }

    /// Runs `act`. On a full disk, retries after freeing the reserved space, and then waits for space. Waiting is safe
    /// because the write has not been reported durable.
    pub(super) fn with_room<T>(&mut self, act: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.with_room_for(0, act)
    }

    fn with_room_for<T>(&mut self, bytes: u64, mut act: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let Self { files, when_full, .. } = self;
        loop {
            match reserve::with_reserve_for(files.disk.as_ref(), &files.dir, bytes, &mut act) {
                Err(error) if reserve::is_full(&error) && when_full.0.as_mut().is_some_and(|ask| ask()) => {}
                result => return result,
            }
        }
    }

    /// Returns a function that removes all segments before a given sequence, on the calling thread.
    pub(super) fn remover(&self) -> impl Fn(u64) + Send + 'static {
        let files = self.files.clone();
        move |sequence| {
            files.old.fetch_max(sequence, Relaxed);
            files.remove_old();
        }
    }

    /// Schedules the removal of all segments before `sequence`. The removal is not synced. If segments reappear after a
    /// crash, the next call removes them.
    pub(super) fn remove_below(&self, sequence: u64) {
        self.files.old.fetch_max(sequence, Relaxed);
        let sent = self.worker.as_ref().is_some_and(|worker| worker.send(Job::RemoveOld).is_ok());
        if !sent {
            self.files.remove_old();
        }
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        if let Some(worker) = &mut self.worker {
            worker.jobs = None;
            self.files.stop.store(true, Relaxed);
            if let Some(thread) = worker.thread.take() {
                // The helper thread must have stopped writing the preallocated segment before the log is reopened.
                thread.join(Duration::from_secs(10));
            }
        }
    }
}

impl Worker {
    fn start(files: SegmentFiles) -> io::Result<Self> {
        // At most one `Make` is queued. If removals fill the queue, the caller removes the segments itself.
        let (jobs, inbox) = queue::bounded(8, Gauge::default());
        let (outbox, made) = queue::bounded(1, Gauge::default());
        let thread = thread::spawn("wal-ahead", move || {
            while let Some(job) = inbox.recv() {
                match job {
                    Job::Make => {
                        // The queue is full only if a segment was requested twice, and then one result is enough.
                        let _ = outbox.try_send(files.make());
                    }
                    Job::RemoveOld => files.remove_old(),
                }
            }
        })?;
        Ok(Self { jobs: Some(jobs), made, ordered: false, thread: Some(thread) })
    }

    fn send(&self, job: Job) -> Result<(), Job> {
        match &self.jobs {
            Some(jobs) => jobs.try_send(job).map_err(|full| full.0),
            None => Err(job),
        }
    }
}

impl SegmentFiles {
    fn spare(&self) -> PathBuf {
        self.dir.join(SPARE)
    }

    fn unfinished(&self) -> PathBuf {
        self.dir.join(UNFINISHED)
    }

    /// Returns the existing preallocated segment if it is intact. Its zeros were synced before it was renamed.
    fn existing_spare(&self) -> io::Result<Option<Arc<dyn File>>> {
        self.remove_if_there(&self.unfinished())?;
        let file = match self.disk.open(&self.spare()) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let is_whole = || Ok(file.len()? == self.bytes && self.is_zero(file.as_ref())?);
        if is_whole().unwrap_or_else(|error: io::Error| {
            warn!("making another spare segment, this one cannot be read: {error}");
            false
        }) {
            return Ok(Some(file));
        }
        // The preallocated segment has the wrong size, has a header already, or is unreadable. It holds no entries.
        self.remove_if_there(&self.spare())?;
        Ok(None)
    }

    fn is_zero(&self, file: &dyn File) -> io::Result<bool> {
        let mut chunk = vec![0; self.bytes.min(256 << 10) as usize];
        let mut offset = 0;
        while offset < self.bytes {
            let len = (self.bytes - offset).min(chunk.len() as u64) as usize;
            file.read_at(offset, &mut chunk[..len])?;
            if !chunk[..len].chunks(SECTOR_BYTES).all(segment::is_zero) {
                return Ok(false);
            }
            offset += len as u64;
        }
        Ok(true)
    }

    fn make(&self) -> io::Result<Arc<dyn File>> {
        let unfinished = self.unfinished();
        self.remove_if_there(&unfinished)?;
        let file = self.disk.create(&unfinished)?;
        match self.fill(&file).and_then(|()| self.disk.rename(&unfinished, &self.spare())) {
            Ok(()) => Ok(file),
            Err(error) => {
                let _ = self.disk.remove(&unfinished);
                Err(error)
            }
        }
    }

    fn fill(&self, file: &Arc<dyn File>) -> io::Result<()> {
        file.allocate(self.bytes)?;
        let piece = self.bytes.min(PIECE_BYTES) as usize;
        let mut memory = vec![0; piece + DIRECT_ALIGN];
        let zeros = &aligned(&mut memory)[..piece];
        let mut appender = Appender::new(self.disk.as_ref(), &self.unfinished(), file.clone(), self.bytes);
        while appender.end() < self.bytes {
            if appender.end() > self.due.load(Relaxed) {
                std::thread::sleep(PAUSE);
            }
            if self.stop.load(Relaxed) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let len = (self.bytes - appender.end()).min(zeros.len() as u64);
            appender.append(&zeros[..len as usize])?;
            // Sync often, so that a concurrent sync of the log waits for only a little data.
            if appender.end().is_multiple_of(SYNC_BYTES) || appender.end() == self.bytes {
                file.sync_data()?;
                // Remove old segments now, not after zeroing. Otherwise a process that is repeatedly killed soon after
                // its start would leave one more segment each time.
                self.remove_old();
            }
        }
        Ok(())
    }

    fn remove_if_there(&self, path: &Path) -> io::Result<()> {
        match self.disk.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn remove_old(&self) {
        let sequence = self.old.swap(0, Relaxed);
        if sequence == 0 {
            return;
        }
        let names = match self.disk.list(&self.dir) {
            Ok(names) => names,
            Err(error) => return self.defer_removal(sequence, "list", &self.dir, &error),
        };
        for old in segment::sequences(&names).into_iter().take_while(|old| *old < sequence) {
            let path = self.dir.join(segment::name(old));
            // Another thread may be removing the same segments.
            if let Err(error) = self.remove_if_there(&path) {
                // Keep the later segments too: `inspect` would report a gap as damage.
                return self.defer_removal(sequence, "remove", &path, &error);
            }
            reserve::reclaim_segment(self.disk.as_ref(), &self.dir, self.bytes);
        }
    }

    /// Leaves the segments before `sequence` for the next call.
    fn defer_removal(&self, sequence: u64, doing: &str, path: &Path, error: &io::Error) {
        self.old.fetch_max(sequence, Relaxed);
        if self.stuck.swap(sequence, Relaxed) != sequence {
            warn!("keeping old log segments: cannot {doing} {}: {error}", path.display());
        }
    }
}

/// A segment of this length has room for the votes of a start, and for the commands that free space.
const SHORT_SEGMENT_BYTES: u64 = 128 << 10;
