//! Freezes the tasks that write to some volumes, for a limited time.
//!
//! A task is frozen through its cgroup, or with `SIGSTOP` if it has no cgroup. skep does not ask Docker or Podman to
//! pause a container, because thawing it would then depend on that engine.
//!
//! A task must never stay frozen. So each of the following can thaw the tasks on its own:
//!
//! - this process;
//! - its guard process, at the deadline or when this process has died;
//! - the shim, which checks once a second;
//! - a shim that starts or stops.
//!
//! A pause never freezes a thawed task again. So if a task is still frozen at the end, it was frozen the whole time.

use std::collections::BTreeSet;
use std::io::{self, PipeWriter};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, WaitOptions};

use crate::linux::cgroup::Cgroup;
use crate::linux::freezer::{Freezer, Handle};
use crate::linux::mark::Mark;
use crate::linux::procfs::{self, ProcessId, uptime_ms};
use crate::linux::spawn::{self, Environment};
use crate::oci::bundle::helper_command;
use crate::shim::layout::{Layout, cannot_write};
use crate::target::{Kind, Target};
use skep_base::sys::error::Context as _;
use skep_base::types::ObjectId;
use skep_base::types::duration::short_duration;
use skep_base::types::workload::backup::{Cause, Fault};

/// A pause of the tasks that write to some volumes. Dropping it thaws the tasks.
pub struct Pause {
    freezer: Freezer,
    /// The process that thaws the tasks at the deadline. It is `None` if there is no running task to freeze. The pause
    /// then has no time limit.
    guard: Option<Guard>,
    began_ms: u64,
    longest_ms: u64,
    /// The tasks that were running when the pause began.
    running: Vec<(ObjectId, Target)>,
    /// The tasks that were not running when the pause began. They must not start during the pause.
    absent: Vec<ObjectId>,
    /// The cgroups and processes that this pause has frozen.
    frozen: Vec<Handle>,
    /// The cgroups and processes that somebody else had already frozen. The end of the pause leaves them frozen.
    found_frozen: Vec<Handle>,
}

/// The process that thaws the tasks at the deadline, or when this process dies.
struct Guard {
    pid: i32,
    /// The guard's standard input. The pipe closes when this process dies, which tells the guard to thaw.
    _pipe: PipeWriter,
}

impl Pause {
    /// Freezes the tasks, and returns once all of them are frozen. The caller's current directory must be the shim's
    /// directory.
    pub fn begin(tasks: &[ObjectId], longest_ms: u64) -> Result<Self, Fault> {
        let mut running = Vec::new();
        let mut absent = Vec::new();
        for &task in tasks {
            match Target::find_if_running(task) {
                Ok(Some(target)) => running.push((task, target)),
                Ok(None) => absent.push(task),
                Err(why) => return Err(cannot_freeze(task, &why)),
            }
        }

        let freezer = Layout::current().freezer();
        let began_ms = uptime_ms();
        let mut pause = Self {
            freezer,
            guard: None,
            began_ms,
            longest_ms,
            running,
            absent,
            frozen: Vec::new(),
            found_frozen: Vec::new(),
        };
        if !pause.running.is_empty() {
            let until_ms = began_ms.saturating_add(longest_ms);
            let tasks: Vec<_> = pause.running.iter().map(|(task, _)| *task).collect();
            let guard = pause
                .guard
                .insert(Guard::start(until_ms).map_err(|error| Fault::new(Cause::Writer, error.to_string()))?);
            let guard_id = procfs::stat(guard.pid).map(|stat| stat.id);
            pause.freezer.begin(&tasks, until_ms, guard_id).map_err(|error| failed(&error))?;
            pause.freeze()?;
        }
        pause.check()?;
        Ok(pause)
    }

    /// Returns the time until the pause must end, or `None` if it has no limit.
    pub fn time_left(&self) -> Option<Duration> {
        if self.guard.is_some() {
            let elapsed_ms = uptime_ms() - self.began_ms;
            Some(Duration::from_millis(self.longest_ms.saturating_sub(elapsed_ms)))
        } else {
            // There is no guard because no task was running, so the pause delays nothing.
            None
        }
    }

    /// Fails if the pause has reached its time limit.
    pub fn check_time(&self) -> Result<(), Fault> {
        let has_reached_limit = self.time_left() == Some(Duration::ZERO);
        if !has_reached_limit {
            return Ok(());
        }
        let limit = short_duration(self.longest_ms);
        let why = format!("the backup was not done after a pause of {limit}, so its writers were resumed");
        Err(Fault::new(Cause::PauseTooLong, why).with_hint(
            "the repository may have been slow; if this repeats, allow more with the service's label skep.backup.max-pause, \
             or set skep.backup.dump and skep.backup.load, which need no pause",
        ))
    }

    /// Fails if any of the tasks could have written since [`Self::begin`]. Also fails if the pause has reached its time
    /// limit.
    pub fn check(&self) -> Result<(), Fault> {
        let is_undisturbed = self.is_undisturbed();
        // Report the time limit first. At that limit the guard thaws the tasks, which also disturbs the pause.
        self.check_time()?;
        if !is_undisturbed {
            return Err(Fault::new(Cause::Writer, "a task was started, stopped or resumed during the pause"));
        }
        Ok(())
    }

    /// Whether no task has been started, stopped or resumed since the pause began.
    fn is_undisturbed(&self) -> bool {
        for (task, target) in &self.running {
            let is_still_paused = self.freezer.is_paused(*task) && target.main.is_some_and(ProcessId::is_alive);
            if !is_still_paused {
                return false;
            }
        }
        for handle in self.frozen.iter().chain(&self.found_frozen) {
            let is_still_frozen = match handle {
                // `is_frozen` is also true for a process that has ended, which cannot write either.
                Handle::Process(_) => handle.is_frozen(),
                _ => handle.is_set(),
            };
            if !is_still_frozen {
                return false;
            }
        }
        let has_absent_task_started = self.absent.iter().any(|task| Target::find(*task).is_ok());
        !has_absent_task_started
    }

    /// Thaws the tasks, and returns for how many milliseconds they were paused.
    pub fn end(self) -> u64 {
        let began_ms = self.began_ms;
        drop(self);
        uptime_ms() - began_ms
    }

    /// Freezes the running tasks. It works in rounds, until all their processes are frozen.
    ///
    /// A parent process is stopped in an earlier round than its children. In the opposite order, a shell would notice
    /// that its job has stopped, and a parent that waits in `vfork` could not be stopped.
    fn freeze(&mut self) -> Result<(), Fault> {
        loop {
            let mut round = Vec::new();
            for (task, target) in &self.running {
                round.extend(self.next_to_freeze(*task, target).map_err(|why| cannot_freeze(*task, &why))?);
            }
            if round.is_empty() {
                return Ok(());
            }

            // Keep apart what somebody else has already frozen, so that this pause does not thaw it at the end.
            let (already_frozen, to_freeze): (Vec<_>, Vec<_>) = round.iter().cloned().partition(Handle::is_set);
            self.found_frozen.extend(already_frozen);
            self.frozen.extend(to_freeze.iter().cloned());
            self.freezer.freeze(&to_freeze).map_err(|error| failed(&error))?;

            // Freezing is asynchronous, so wait until it has taken effect.
            while !round.iter().all(Handle::is_frozen) {
                if self.check_time().is_err() {
                    let why = "a task did not freeze in time; it may be waiting for a disk";
                    return Err(Fault::new(Cause::Writer, why));
                }
                thread::sleep(FREEZE_POLL);
                for handle in &to_freeze {
                    handle.repeat().map_err(|error| failed(&error))?;
                }
            }
            self.check()?;
        }
    }

    /// Returns what the next round must freeze of one task. If the task has a cgroup, that is the cgroup. Without a
    /// cgroup, it is each unfrozen process of the task that has no unfrozen parent in the task.
    fn next_to_freeze(&self, task: ObjectId, target: &Target) -> io::Result<Vec<Handle>> {
        let is_unfrozen = |handle: &Handle| !self.frozen.contains(handle) && !self.found_frozen.contains(handle);
        if let Some(cgroup) = Handle::of_cgroup(target.pid()?, &target.cgroup_name) {
            return Ok(if is_unfrozen(&cgroup) { vec![cgroup] } else { Vec::new() });
        }

        let mut unfrozen_processes = Vec::new();
        for pid in members(task, target) {
            if let Some(process) = procfs::stat(pid)
                && !process.is_zombie
                && is_unfrozen(&Handle::Process(process.id))
            {
                unfrozen_processes.push(process);
            }
        }

        let mut handles = Vec::new();
        for process in &unfrozen_processes {
            if is_forbidden_to_signal(process.id.pid) {
                bail!("it has a process of another user, and the node has no root");
            }
            let has_unfrozen_parent = unfrozen_processes.iter().any(|other| other.id.pid == process.parent);
            if !has_unfrozen_parent {
                handles.push(Handle::Process(process.id));
            }
        }
        Ok(handles)
    }
}

impl Drop for Pause {
    /// Thaws the tasks, and then kills and reaps the guard process. Without a guard, nothing was frozen.
    fn drop(&mut self) {
        if let Some(guard) = self.guard.take() {
            self.freezer.thaw_known(&self.frozen);
            spawn::kill(guard.pid, libc::SIGKILL);
            let _ =
                rustix::io::retry_on_intr(|| rustix::process::waitpid(Pid::from_raw(guard.pid), WaitOptions::empty()));
        }
    }
}

impl Guard {
    /// Starts the guard process. It runs outside the shim's systemd unit, so that it survives a `systemctl kill` of
    /// that unit.
    fn start(until_ms: u64) -> io::Result<Self> {
        // The guard's standard input is a pipe, which closes when this process dies. Both of the guard's outputs go to
        // this process's standard error.
        let open_stdio = || {
            let (reader, writer) = io::pipe()?;
            let clone_stderr = || io::stderr().as_fd().try_clone_to_owned();
            io::Result::Ok((writer, [reader.into(), clone_stderr()?, clone_stderr()?]))
        };
        let (pipe, stdio) = open_stdio().context("cannot start the guard of the pause")?;

        let environment = Environment { dir: ".".into(), ..Environment::default() };
        let command = helper_command(&["thaw", &until_ms.to_string()]);
        let pid = spawn::spawn_attached(&command, &environment, &Cgroup::of_helpers(), stdio)?;
        Ok(Self { pid, _pipe: pipe })
    }
}

/// The main function of the guard process, which thaws the tasks if its parent does not. It thaws them when the
/// system's uptime reaches `until_ms`. It thaws them earlier if the parent dies, which closes the guard's standard
/// input.
pub fn guard(until_ms: u64) {
    // Exempt the guard from the OOM killer. The error is ignored, because only root may do this.
    let _ = fs::write("/proc/self/oom_score_adj", "-1000");
    let freezer = Layout::current().freezer();
    loop {
        let left_ms = until_ms.saturating_sub(uptime_ms());
        if left_ms == 0 {
            break;
        }
        // Wait for at most a minute, and then read the clock again.
        let timeout = Timespec::try_from(Duration::from_millis(left_ms.min(60_000))).ok();
        let has_parent_ended = wait_for_end_of_stdin(timeout.as_ref());
        if has_parent_ended {
            freezer.thaw();
            return;
        }
    }

    // The deadline has come.
    freezer.thaw();
    // A parent process that was stuck could still freeze a task after the deadline. So wait until the parent has ended,
    // and then thaw once more.
    while !wait_for_end_of_stdin(None) {}
    freezer.interrupt();
}

/// Waits until the guard's standard input is closed. Returns `false` if the timeout or a signal comes first.
fn wait_for_end_of_stdin(timeout: Option<&Timespec>) -> bool {
    // The parent never writes to the pipe, so the pipe becomes ready only when it is closed.
    let stdin = io::stdin();
    let ready_count = poll(&mut [PollFd::new(&stdin, PollFlags::IN)], timeout);
    ready_count.is_ok_and(|count| count > 0)
}

/// Whether a process with this pid exists, but this process lacks the permission to send it a signal.
fn is_forbidden_to_signal(pid: i32) -> bool {
    let Some(pid) = Pid::from_raw(pid) else { return false };
    rustix::process::test_kill_process(pid) == Err(rustix::io::Errno::PERM)
}

/// Returns the pids of all processes of a task, for a task that cannot be frozen through a cgroup. The result includes
/// the task's health check and its `skep exec` sessions.
fn members(task: ObjectId, target: &Target) -> BTreeSet<i32> {
    // The target of a container already knows all of its processes.
    let Kind::Process(record) = &target.kind else { return target.processes().into_iter().collect() };

    // Find the helper processes. The helper of a `skep exec` session has the task's directory as its working directory.
    let task_dir = Layout::current().task(task);
    let canonical_task_dir = task_dir.canonicalize().ok();
    let is_exec_session = |pid: &i32| {
        let proc_dir = Path::new("/proc").join(pid.to_string());
        fs::read(proc_dir.join("comm")).is_ok_and(|name| name == b"skep-helper\n")
            && fs::read_link(proc_dir.join("cwd")).is_ok_and(|cwd| Some(cwd) == canonical_task_dir)
    };
    let mut helpers: Vec<_> = procfs::processes().map(|stat| stat.id.pid).filter(is_exec_session).collect();
    if let Some(mark) = Mark::of_probes(&task_dir) {
        helpers.extend(mark.processes().map(|process| process.pid));
    }

    // Collect the helpers with their descendants, and the task's own processes.
    let mut pids = BTreeSet::new();
    for pid in helpers {
        pids.extend(procfs::descendants(pid).into_iter().map(|process| process.pid));
        pids.insert(pid);
    }
    pids.extend(target.processes());
    pids.extend(record.cgroup.processes());
    pids
}

fn cannot_freeze(task: ObjectId, why: &io::Error) -> Fault {
    Fault::new(Cause::Writer, format!("cannot freeze task {task}: {why}"))
        .with_hint("set the service's label skep.backup to stop, or set skep.backup.dump and skep.backup.load")
}

fn failed(error: &io::Error) -> Fault {
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    Fault::new(
        if is_full { Cause::DiskFull } else { Cause::Writer },
        cannot_write("freeze the tasks", error).to_string(),
    )
}

const FREEZE_POLL: Duration = Duration::from_millis(1);
