//! The thread that watches how full the disk is, reserves disk space for the log, and checks that the log's files are
//! still there.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::common::sockets::SocketAnchor;
use skep_base::sys::metrics::Metrics;
use skep_base::sys::queue::{Received, Sender, bounded};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::monotonic;
use skep_base::types::api::{DiskLevel, DiskSpace};
use skep_base::types::object::Profile;
use skep_consensus::raft::Event;
use skep_consensus::raft::run::{Handle, Input};
use skep_consensus::store::{State, Store};
use skep_consensus::wal::{FileMonitor, LogReader, Loss, Reserve};

/// The check intervals for a disk with plenty of free space, and for one with little.
const PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(200));
/// The free space above which the longer interval is safe, because this much cannot be written within it.
const fn plenty_bytes(profile: Profile) -> u64 {
    match profile {
        Profile::Sdcard => 200 << 20,
        _ => 2 << 30,
    }
}

/// Checks the disk once, then starts the thread. The thread ends when the sender is dropped.
pub fn spawn(
    reserve: Reserve,
    log: LogReader,
    socket: SocketAnchor,
    profile: Profile,
    store: Arc<Store>,
    raft: Handle,
    metrics: &Metrics,
) -> io::Result<(Sender<()>, Thread)> {
    let (sender, stop) = bounded::<()>(1, metrics.queue("space"));
    let free = metrics.gauge("skep_disk_free_bytes");
    let held = metrics.gauge("skep_disk_reserve_bytes");
    let level = metrics.gauge("skep_disk_level");
    let mut last = DiskSpace::default();
    let mut failing = false;
    let mut files = Files { monitor: FileMonitor::new(log.clone()), log, loss: None };
    let mut has_told_of_socket = false;
    let mut look = move || -> Duration {
        if let Some(path) = (last.is_log_lost() && !has_told_of_socket).then(|| socket.substitute()).flatten() {
            error!(
                "the control socket was removed too; use `skep backup save FILE --stale --unencrypted --socket {path}`"
            );
            has_told_of_socket = true;
        }
        let space = match files.check(&raft) {
            Some(lost) => Ok(lost),
            None => reserve.check(last.level, store.view(State::all_bytes)),
        };
        match space {
            Ok(space) => {
                failing = false;
                free.set(space.free_bytes);
                held.set(space.reserve_bytes);
                level.set(space.level as u64);
                log_change(&last, &space);
                let pause = if space.free_bytes > plenty_bytes(profile) { PAUSES.0 } else { PAUSES.1 };
                // Raft does not need the exact numbers while the level stays `Ok`.
                if space.level != DiskLevel::Ok || last.level != space.level || last.dir.is_empty() {
                    raft.internal(Input::Event(Event::DiskSpace(space.clone())));
                }
                last = space;
                pause
            }
            Err(error) => {
                if !std::mem::replace(&mut failing, true) {
                    warn!("cannot read the free space of the log's disk: {error}");
                }
                PAUSES.0
            }
        }
    };
    let mut pause = look();
    let thread = thread::spawn("space", move || {
        while !matches!(stop.recv_until(monotonic() + pause), Received::Closed) {
            pause = look();
        }
    })?;
    Ok((sender, thread))
}

/// Acts on files of the log that were removed or replaced.
struct Files {
    monitor: FileMonitor,
    log: LogReader,
    /// What the last check found.
    loss: Option<Loss>,
}

impl Files {
    /// Checks that the log's files still exist, and requests a snapshot if one can replace a lost file. Returns a disk
    /// report for raft if the loss cannot be repaired.
    fn check(&mut self, raft: &Handle) -> Option<DiskSpace> {
        let loss = self.monitor.check();
        match &loss {
            _ if loss == self.loss => {}
            None => info!("the log is complete again"),
            Some(Loss::OpenSegment(path)) => {
                error!("{} is no longer the file that was opened", path.display())
            }
            Some(Loss::Replaceable(path)) => {
                error!("{} was removed or replaced: writing a snapshot that makes it unnecessary", path.display());
                raft.internal(Input::Event(Event::Retire { upto: self.log.last().index }));
            }
        }
        self.loss = loss;
        let Some(Loss::OpenSegment(path)) = &self.loss else { return None };
        Some(DiskSpace::log_lost(path.parent().unwrap_or(Path::new("")).display().to_string()))
    }
}

fn log_change(before: &DiskSpace, now: &DiskSpace) {
    if !before.is_log_lost()
        && let Some((message, hint)) = now.log_loss()
    {
        error!("{message}; {hint}");
        return;
    }
    if now.level == before.level || before.is_log_lost() && now.level == DiskLevel::Ok {
        return;
    }
    let DiskSpace { free_bytes, needed_bytes, dir, .. } = now;
    match now.level {
        DiskLevel::Ok => {
            info!("there is room on the disk of {dir} again: {free_bytes} bytes are free")
        }
        DiskLevel::Low => warn!(
            "the disk of {dir} is almost full, {free_bytes} bytes are free: this manager takes no changes until \
             {needed_bytes} more bytes are free"
        ),
        DiskLevel::Full => error!(
            "the disk of {dir} is full, {free_bytes} bytes are free: this manager appends nothing to its log until \
             {needed_bytes} more bytes are free"
        ),
    }
}
