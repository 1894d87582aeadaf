//! Kills an exclusive task when its permit ends.
//!
//! The guard is the task's keeper (`keeper`) with one more thread. So it is the ancestor of all the task's processes, and outlives
//! the shim and the shim's upgrade. It starts the task only when it has a permit.
//!
//! It listens on `guards/ID`, where the daemon writes the end of each permit as nanoseconds of `CLOCK_BOOTTIME`. That clock goes on
//! during a suspend (clock_gettime(2)). Between its start and the kill the guard touches no disk, because a hung disk is one of the
//! reasons for which a permit ends. Its socket exists until the task's processes are gone, and the daemon renews for that long.
//!
//! Not here: the end of a task whose guard has died (`task`).

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::mm::MlockAllFlags;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::layout::Layout;
use crate::executor::permits::uptime;
use crate::linux::cgroup::Cgroup;
use crate::linux::{procfs, spawn};
use skep_base::sys::socket::WithoutSigpipe;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_transport::client::connect_unix;

/// The keeper's handle of its thread `guard`.
#[derive(Clone, Debug)]
pub(super) struct Guard {
    task: ObjectId,
    cgroup: Cgroup,
    has_expired: Arc<AtomicBool>,
}

impl Guard {
    /// Makes this process the guard of the task in its working directory. Returns once the task has a permit.
    pub fn begin(task: ObjectId, cgroup: Cgroup) -> io::Result<Self> {
        // `pkill skep` must not end the one process that can stop the task.
        rustix::thread::set_name(c"task-guard")?;
        for signal in [SIGTERM, SIGINT, SIGHUP] {
            signal_hook::flag::register(signal, Arc::default())?;
        }
        let guard = Self { task, cgroup, has_expired: Arc::default() };
        fs::create_dir_all(layout().guards())?;
        let mut permits =
            Permits { listener: UnixListener::bind(layout().guard(task))?, daemon: None, end: Instant::default() };
        while permits.end <= uptime() {
            permits.wait(None)?;
        }
        let own = guard.clone();
        thread::spawn("guard", move || own.watch(permits))?;
        Ok(guard)
    }

    /// Returns whether the permit has ended, so that the guard has killed the task.
    pub fn has_expired(&self) -> bool {
        self.has_expired.load(SeqCst)
    }

    /// Keeps the code of the kill in memory. To be called once the task has started.
    pub fn pin(&self) {
        // Without the privilege, the code is read from the disk again only if memory has become short.
        let _ = rustix::mm::mlockall(MlockAllFlags::CURRENT | MlockAllFlags::ONFAULT);
        self.signal_all(0);
    }

    /// Kills what the task's main process has left. A shim that is dead or hangs would let it run on without a guard.
    pub fn kill_leftovers(&self) {
        let until = monotonic() + KILL_PATIENCE;
        // One listing may miss a process that is just getting a new parent.
        while (self.signal_all(libc::SIGKILL) || self.signal_all(libc::SIGKILL)) && monotonic() < until {
            std::thread::sleep(KILL_PAUSE);
        }
    }

    /// Tells the daemon that the task needs no more permits.
    pub fn end(self) {
        // The shim deletes it otherwise.
        let _ = fs::remove_file(layout().guard(self.task));
    }

    fn watch(self, mut permits: Permits) {
        // A guard that can no longer wait must kill too.
        while uptime() < permits.end && permits.wait(Some(permits.end)).is_ok() {}
        self.has_expired.store(true, SeqCst);
        self.signal_all(libc::SIGKILL);
        // A process that a backup has frozen dies only when it is thawed. The thaw reads the disk, so it must hold up no kill.
        let task = self.task;
        let _ = thread::spawn("thaw", move || layout().freezer().release(task));
        // The keeper may still be starting the task. It exits when the task has ended.
        loop {
            self.signal_all(libc::SIGKILL);
            std::thread::sleep(KILL_PAUSE);
        }
    }

    /// Returns whether the task has any process. Health checks and execs are only in its cgroup.
    fn signal_all(&self, signal: i32) -> bool {
        let descendants = procfs::descendants(procfs::own_pid()).into_iter().map(|process| process.pid);
        let processes: Vec<i32> = descendants.chain(self.cgroup.processes()).collect();
        for pid in &processes {
            spawn::kill(*pid, signal);
        }
        !processes.is_empty()
    }
}

/// The guard's end of its socket.
struct Permits {
    listener: UnixListener,
    daemon: Option<UnixStream>,
    /// The end of the latest permit.
    end: Instant,
}

impl Permits {
    /// Waits for one message or connection, or until the uptime `deadline`.
    fn wait(&mut self, deadline: Option<Instant>) -> io::Result<()> {
        // The timeout of `poll` would stand still during a suspend.
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
        let at = Duration::from_nanos(deadline.map_or(0, Instant::as_nanos));
        let it_value = Timespec::try_from(at).map_err(io::Error::other)?;
        timerfd_settime(
            &timer,
            TimerfdTimerFlags::ABSTIME,
            &Itimerspec { it_interval: Timespec::default(), it_value },
        )?;

        let mut polled = vec![PollFd::new(&timer, PollFlags::IN), PollFd::new(&self.listener, PollFlags::IN)];
        polled.extend(self.daemon.iter().map(|daemon| PollFd::new(daemon, PollFlags::IN)));
        rustix::io::retry_on_intr(|| poll(&mut polled, None))?;
        let is_ready: Vec<bool> = polled.iter().map(|it| !it.revents().is_empty()).collect();
        if is_ready.get(2) == Some(&true)
            && let Some(daemon) = &mut self.daemon
        {
            // The daemon writes each message in one call, so it arrives whole.
            let mut message = [0; 8];
            match daemon.read(&mut message) {
                Ok(8) => self.end = self.end.max(Instant::from_nanos(u64::from_be_bytes(message))),
                _ => self.daemon = None,
            }
        } else if is_ready[1]
            && let Ok((daemon, _)) = self.listener.accept()
        {
            self.daemon = Some(daemon);
        }
        Ok(())
    }
}

/// The daemon's end of a guard's socket.
#[derive(Debug)]
pub struct GuardLink {
    path: PathBuf,
    connection: Option<UnixStream>,
    /// The end of the last permit that the guard has been sent.
    sent: Instant,
}

impl GuardLink {
    pub fn new(path: PathBuf) -> Self {
        Self { path, connection: None, sent: Instant::default() }
    }

    /// Lets the task run until the uptime `end`. After a failure, the next call tries again.
    pub fn permit(&mut self, end: Instant) {
        if end == self.sent {
            return;
        }
        let connection = self.connection.take().map_or_else(|| connect_unix(&self.path, GUARD_TIMEOUT), Ok);
        if let Ok(connection) = connection
            && WithoutSigpipe(&connection).write_all(&end.as_nanos().to_be_bytes()).is_ok()
        {
            self.connection = Some(connection);
            self.sent = end;
        }
    }
}

/// The shim's files, from a task's directory.
fn layout() -> Layout {
    Layout { root: "../..".into() }
}

/// A guard that does not read must not hold up the permits of other tasks.
const GUARD_TIMEOUT: Duration = Duration::from_millis(20);
const KILL_PAUSE: Duration = Duration::from_millis(10);
/// A process that waits for a dead disk cannot be killed.
const KILL_PATIENCE: Duration = Duration::from_secs(10);
